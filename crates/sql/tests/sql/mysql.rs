//! Asks a running MySQL about the rows of the fixture, through its command-line client.
//!
//! `Z4_MYSQL` holds the command, for example `mysql -h 127.0.0.1 -u root`. The server needs its tables of time zones.
//! The rows go into a new database, which is dropped at the end.

use std::io::Write;
use std::process::{Command, Stdio};

use regex::{Captures, Regex};
use z4_sql::{Type, Value};

use crate::fixture::{DATA, NOW_MS, expand};

/// Returns for each statement a line of column names and a line for each row, or nothing if it failed.
pub(crate) fn ask(purpose: &str, statements: &[&str]) -> Vec<String> {
    let database = format!("z4_{purpose}_{}", std::process::id());
    let mut script = format!(
        "CREATE DATABASE {database} COLLATE utf8mb4_bin;\nUSE {database};\n\
         SET NAMES utf8mb4 COLLATE utf8mb4_bin, time_zone = '+00:00', timestamp = {NOW_MS} / 1000;\n\
         SET sql_mode = 'STRICT_TRANS_TABLES,NO_ZERO_DATE,NO_ZERO_IN_DATE';\n{}",
        load()
    );
    // MySQL's JSON functions refuse bytes, and fail on a text that is not JSON. Ours give NULL for both.
    let bytes = Regex::new(r"\b(payload|value)(->>?)('[^']*')").unwrap();
    let as_json =
        |column: &str| format!("IF(JSON_VALID(CAST({column} AS CHAR)), CAST({column} AS CHAR), NULL)");
    for statement in statements {
        let statement = expand(statement).replace("JSON_VALID(payload", "JSON_VALID(CAST(payload AS CHAR)");
        let statement =
            statement.replace("JSON_LENGTH(payload", &format!("JSON_LENGTH({}", as_json("payload")));
        let statement = bytes.replace_all(&statement, |found: &Captures<'_>| {
            let value = format!("JSON_EXTRACT({}, {})", as_json(&found[1]), &found[3]);
            if &found[2] == "->>" { format!("JSON_UNQUOTE({value})") } else { value }
        });
        script += &format!("{statement}\n;\nSELECT '#end';\n");
    }
    script += &format!("DROP DATABASE {database};\n");

    let command = std::env::var("Z4_MYSQL").expect("set Z4_MYSQL to a command like: mysql -u root");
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
    script + "CREATE VIEW all_tasks AS SELECT * FROM tasks;\n"
}
