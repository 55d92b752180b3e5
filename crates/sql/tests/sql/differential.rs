//! Compares our answers with MySQL's: the names of the columns, and every cell as text. Doubles count as numbers.
//!
//! The statements are in `tests/corpus`, and MySQL's answers are recorded beside them. `cargo xtask e2e sql-corpus`
//! asks a running MySQL instead, records its answers anew, and also compares tens of thousands of generated statements.

use std::collections::BTreeMap;

use regex::RegexSet;
use z4_sql::Type;

use crate::fixture::{Client, ResultSet, expand, lines};
use crate::mysql;

/// Read when the test runs, so that a new statement needs no compiler.
fn corpus(name: &str) -> String {
    std::fs::read_to_string(path(name)).unwrap()
}

fn path(name: &str) -> String {
    format!("{}/tests/corpus/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Returns the statements of a file in which each has a remark.
fn remarked(file: &str) -> impl Iterator<Item = (&str, &str)> {
    lines(file).map(|line| line.split_once(" -- ").expect("the line has a remark"))
}

fn same_rows(sql: &str, ours: &ResultSet, theirs: &str) -> bool {
    let ordered = sql
        .rsplit_once("ORDER BY")
        .is_some_and(|(_, rest)| rest.matches('(').count() == rest.matches(')').count());
    let is_choice = ["CASE ", "IF(", "COALESCE(", "GREATEST("].iter().any(|choice| sql.contains(choice));
    let cell = |(at, cell): (usize, &String)| match (
        ours.columns.get(at).map(|column| column.ty),
        cell.parse::<f64>(),
    ) {
        (Some(Type::Double), Ok(number)) => format!("{:.13e}", number + 0.0),
        // Whether MySQL shows the zeros at the end of a choice depends on its plan.
        (Some(Type::Decimal(_)), Ok(_)) if is_choice && cell.contains('.') => {
            cell.trim_end_matches('0').trim_end_matches('.').to_owned()
        }
        (Some(Type::Decimal(_)), Ok(0.0)) => cell.replace('-', ""),
        _ => cell.clone(),
    };
    let normal = |rows: &[Vec<String>]| {
        let mut rows: Vec<Vec<_>> =
            rows.iter().map(|row| row.iter().enumerate().map(cell).collect()).collect();
        if !ordered {
            rows.sort();
        }
        rows
    };
    let rows: Vec<_> =
        theirs.lines().skip(1).map(|row| row.split('\t').map(str::to_owned).collect()).collect();
    !theirs.is_empty() && normal(&ours.rows) == normal(&rows)
}

fn same_names(ours: &ResultSet, theirs: &str) -> bool {
    let names = theirs.lines().next().unwrap_or_default().split('\t');
    ours.columns.iter().zip(names).all(|(column, name)| {
        column.name == name || ["payload", "value->"].iter().any(|bytes| column.name.contains(bytes))
    })
}

fn compare(recorded: &str) {
    let answers: BTreeMap<_, _> = recorded.split(">>> ").filter_map(|entry| entry.split_once('\n')).collect();
    let theirs = |sql: &str| {
        *answers.get(sql).unwrap_or_else(|| panic!("run `cargo xtask e2e sql-corpus` to record {sql}"))
    };
    let (mut client, mut wrong) = (Client::new(), Vec::new());
    let equal = corpus("equal.sql");
    assert!(lines(&equal).count() >= 400);
    for sql in lines(&equal) {
        match client.run(sql, &[]) {
            Ok((_, ours)) if !same_rows(sql, &ours, theirs(sql)) => {
                wrong.push(format!("{sql}\n  z4: {:?}\n  MySQL: {:?}", ours.rows, theirs(sql)))
            }
            Ok((_, ours)) if !same_names(&ours, theirs(sql)) => {
                wrong.push(format!("{sql}\n  names: {:?}", theirs(sql).lines().next()))
            }
            Ok(_) => {}
            Err(error) => wrong.push(format!("{sql}\n  z4: {error}")),
        }
    }
    for (sql, remark) in remarked(&corpus("different.sql")) {
        let (_, ours) = client.run(sql, &[]).unwrap_or_else(|error| panic!("{sql}: {error}"));
        if same_rows(sql, &ours, theirs(sql)) || !remark.starts_with(&format!("{}: ", ours.rows[0][0])) {
            wrong.push(format!("{sql}\n  does not differ as listed: {:?}", ours.rows));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn answers_equal_the_recorded_answers_of_mysql() {
    compare(&corpus("answers.txt"));
}

#[test]
fn what_is_not_answered_is_refused_by_name() {
    let (mut client, mut wrong) = (Client::new(), Vec::new());
    for (sql, name) in remarked(&corpus("refused.sql")) {
        match client.run(sql, &[]) {
            Err(error) if format!("{} {error}", error.code).contains(name) => {}
            other => wrong.push(format!("{sql}: {other:?}")),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_recorded_sessions_of_drivers_get_the_same_kinds_of_answers() {
    for session in corpus("recorded.sql").split("\n\n") {
        let mut client = Client::new();
        for (sql, expected) in remarked(session) {
            let found = match client.run(sql, &[]) {
                Ok((_, answer)) => format!("columns: {}", answer.columns.len()),
                Err(error) => format!("error: {}", error.code),
            };
            assert_eq!(found, expected, "{sql}");
        }
    }
}

#[test]
fn what_grafana_metabase_and_dbeaver_send_is_answered() {
    let (mut client, mut wrong) = (Client::new(), Vec::new());
    for (sql, expected) in remarked(&corpus("tools.sql")) {
        let rows = client.run(sql, &[]).map(|(_, answer)| answer.rows);
        if !rows.as_ref().is_ok_and(|rows| {
            rows.iter().any(|row| row.join("|").contains(expected))
                || rows.is_empty() && expected == "nothing"
        }) {
            wrong.push(format!("{sql}: {rows:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
#[ignore = "needs a running MySQL: cargo xtask e2e sql-corpus"]
fn answers_equal_those_of_a_live_mysql() {
    let (equal, different) = (corpus("equal.sql"), corpus("different.sql"));
    let statements: Vec<_> = lines(&equal).chain(remarked(&different).map(|line| line.0)).collect();
    let answers = statements.iter().zip(mysql::ask("corpus", &statements));
    let recorded: String = answers.map(|(sql, answer)| format!(">>> {sql}\n{answer}")).collect();
    std::fs::write(path("answers.txt"), &recorded).unwrap();
    compare(&recorded);
}

#[test]
#[ignore = "needs a running MySQL: cargo xtask e2e sql-corpus"]
fn every_form_with_every_type_is_refused_or_equals_a_live_mysql() {
    combine("forms", "values", |form| format!("SELECT {form} AS v FROM tasks WHERE id = 't05'"));
}

#[test]
#[ignore = "needs a running MySQL: cargo xtask e2e sql-corpus"]
fn every_query_with_every_condition_is_refused_or_equals_a_live_mysql() {
    combine("queries", "conditions", expand);
}

/// Compares each line of one file with each line of another in place of its `$A` and its `$B`.
fn combine(name: &str, fillings: &str, statement: fn(&str) -> String) {
    let [forms, values] = [name, fillings].map(|name| corpus(&format!("{name}.txt")));
    let excused = RegexSet::new(remarked(&corpus("excused.txt")).map(|line| line.0)).unwrap();
    let fill = |form: String, hole| {
        if form.contains(hole) {
            lines(&values).map(|value| form.replace(hole, value)).collect()
        } else {
            vec![form]
        }
    };
    let all: Vec<_> = lines(&forms)
        .flat_map(|form| fill(statement(form), "$A"))
        .flat_map(|form| fill(form, "$B"))
        .filter(|sql| !excused.is_match(sql))
        .collect();
    let mut client = Client::new();
    let answered = all.iter().filter_map(|sql| {
        let (_, answer) =
            client.run(sql, &[]).inspect_err(|error| assert_ne!(error.code, 1105, "{sql}: {error}")).ok()?;
        Some((sql.as_str(), answer))
    });
    let (statements, ours): (Vec<_>, Vec<_>) = answered.unzip();
    let (mut wrong, mut failed) = (Vec::new(), 0);
    for ((sql, ours), theirs) in statements.iter().zip(ours).zip(mysql::ask(name, &statements)) {
        if theirs.is_empty() || theirs == "v\n" {
            failed += 1;
        } else if !same_rows(sql, &ours, &theirs) {
            wrong.push(format!("{sql}: z4 {:?}, MySQL {theirs:?}", ours.rows));
        }
    }
    assert!(statements.len() - failed > all.len() / 2, "most statements are compared");
    println!(
        "{name}: {} statements, {} answered, of which MySQL refuses {failed}",
        all.len(),
        statements.len()
    );
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
}
