//! Asks a running MariaDB about the rows of the fixture, through its command-line client.
//!
//! `Z4_MARIADB` holds the command, for example `mariadb -h 127.0.0.1 -u root`. The rows go into a new database, which is
//! dropped at the end.

use std::io::Write;
use std::process::{Command, Stdio};

use regex_lite::Regex;
use z4_sql::{Type, Value};

use crate::fixture::{DATA, NOW_MS, expand};

/// Returns for each statement a line of column names and a line for each row, or nothing if it failed.
pub(crate) fn ask(purpose: &str, statements: &[&str]) -> Vec<String> {
    let database = format!("z4_{purpose}_{}", std::process::id());
    let mut script = format!(
        "CREATE DATABASE {database} COLLATE utf8mb4_bin;\nUSE {database};\n\
         SET NAMES utf8mb4 COLLATE utf8mb4_bin, time_zone = '+00:00', timestamp = {NOW_MS} / 1000;\n{}",
        load()
    );
    // MariaDB has no arrows.
    let [long, short] = ["->>", "->"].map(|arrow| Regex::new(&format!(r"([\w.]+){arrow}('[^']*')")).unwrap());
    for statement in statements {
        let statement = expand(statement);
        let statement = long.replace_all(&statement, "JSON_UNQUOTE(JSON_EXTRACT($1, $2))");
        script += &format!("{}\n;\nSELECT '#end';\n", short.replace_all(&statement, "JSON_EXTRACT($1, $2)"));
    }
    script += &format!("DROP DATABASE {database};\n");

    let command = std::env::var("Z4_MARIADB").expect("set Z4_MARIADB to a command like: mariadb -u root");
    let mut words = command.split_whitespace();
    let mut client = Command::new(words.next().unwrap());
    client.args(words).args([
        "--batch",
        "--quick",
        "--force",
        "--comments",
        "--default-character-set=utf8mb4",
    ]);
    let mut client =
        client.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut input = client.stdin.take().unwrap();
    std::thread::spawn(move || input.write_all(script.as_bytes()));
    let output = client.wait_with_output().unwrap().stdout;
    let answers: Vec<_> =
        String::from_utf8_lossy(&output).split_terminator("#end\n#end\n").map(str::to_owned).collect();
    assert_eq!(answers.len(), statements.len(), "does `{command}` connect?");
    answers
}

fn load() -> String {
    let mut script = String::new();
    for (table, rows) in DATA.iter() {
        let type_name = |ty| match ty {
            Type::Int => "BIGINT",
            Type::Double => "DOUBLE",
            Type::DateTime(_) => "DATETIME(3)",
            Type::Json => "JSON",
            Type::Blob => "BLOB",
            _ => "VARCHAR(100)",
        };
        let columns: Vec<_> =
            table.columns().iter().map(|(name, ty)| format!("`{name}` {}", type_name(*ty))).collect();
        script += &format!("CREATE TABLE `{}` ({});\n", table.name(), columns.join(", "));
        for row in rows {
            let assign = |(name, value): (&&str, &Value<'_>)| {
                let mut text = Vec::new();
                value.write_text(Type::DateTime(3), &mut text);
                format!(
                    "`{name}` = '{}'",
                    String::from_utf8_lossy(&text).replace('\\', "\\\\").replace('\'', "''")
                )
            };
            let values: Vec<_> = row.iter().filter(|cell| *cell.1 != Value::Null).map(assign).collect();
            script += &format!("INSERT INTO `{}` SET {};\n", table.name(), values.join(", "));
        }
    }
    script
}
