//! No statement takes much memory, or runs for long without asking whether it must end (P10, P18).
//!
//! These tests count allocations and checks, so the speed of the machine does not matter. They try every keyword of
//! the parser and every documented function, so they also cover new ones.

use allocation_counter::measure;
use sqlparser::keywords::ALL_KEYWORDS;
use z4_sql::{STACK_BYTES, Value};

use crate::fixture::Client;

const REFERENCE: &str = include_str!("../../../../docs/reference/sql-dialect.md");
const INTERRUPTED: u16 = 1317;
const LIMIT: u16 = 1041;

pub(crate) fn with_large_stack(test: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(test).unwrap().join().unwrap();
}

/// Returns the most bytes that a statement holds at once, outside of SQLite.
fn peak_bytes(client: &mut Client, sql: &str, parameters: &[Value<'_>]) -> u64 {
    measure(|| drop(client.run(sql, parameters))).bytes_max
}

#[test]
fn p18_no_keyword_makes_the_parser_take_exponential_time() {
    with_large_stack(|| {
        let mut client = Client::new();
        let mut failures = Vec::new();
        for (start, open, close) in [
            ("", "?(", ")"),
            ("", "a.?(", ")"),
            ("", "? ", ""),
            ("", "(1 ? (", "))"),
            ("", "?(SELECT ", ")"),
            ("", "?<", ">"),
            ("1 FROM", "?(", ")"),
            ("1 FROM", "(? (", "))"),
            ("1 FROM", "(a ? ", ")"),
        ] {
            for keyword in ALL_KEYWORDS {
                for close in [close, ""] {
                    let open = open.replace('?', keyword).repeat(16);
                    let sql = format!("SELECT {start} {open}1{}", close.repeat(16));
                    if measure(|| drop(client.run(&sql, &[]))).count_total > 500_000 {
                        failures.push(sql);
                    }
                }
            }
        }
        assert_eq!(failures, [""; 0]);
    });
}

#[test]
fn p18_the_parser_has_a_budget_and_can_be_killed() {
    with_large_stack(|| {
        let mut client = Client::new();
        let nested = format!("{}1{}", "a.ceil(".repeat(18), ")".repeat(18));
        assert_eq!(client.error(&format!("SELECT {nested}")).code, LIMIT);

        // A long statement has a larger budget.
        client.source.checks_left.set(Some(10));
        assert_eq!(client.error(&format!("SELECT {}{nested} (", "1,".repeat(10_000))).code, INTERRUPTED);
    });
}

#[test]
fn p18_a_single_call_asks_repeatedly_whether_it_must_end() {
    let deep = |open: &str, close: &str| {
        format!("CONCAT(REPEAT('{open}', 90), '[', REPEAT('0,', 50000), '0]', REPEAT('{close}', 90))")
    };
    let mut failures = Vec::new();
    for call in [
        "REGEXP_SUBSTR(REPEAT('a', 3000), CONCAT(REPEAT('(a?)', 480), 'b'))".to_owned(),
        "REPEAT('a', 1000) REGEXP CONCAT(REPEAT('(?:', 50), 'a|b', REPEAT(')?|b', 49), '){50}c')".to_owned(),
        format!("JSON_EXTRACT({}, CONCAT('$', REPEAT('[0]', 90)))", deep("[", "]")),
        format!("JSON_EXTRACT({}, CONCAT('$', REPEAT('[*]', 90)))", deep("[", "]")),
        format!("JSON_VALID({})", deep(r#"{"b":0,"a":"#, "}")),
        format!("CAST({} AS JSON) = CAST('1' AS JSON)", deep("[", "]")),
        "REPEAT('a', 1000000) = 'a' COLLATE utf8mb4_0900_as_ci".to_owned(),
        "REPEAT('a', 1000000) LIKE 'b' COLLATE utf8mb4_0900_as_ci".to_owned(),
    ] {
        let mut client = Client::new();
        client.source.checks_left.set(Some(50));
        if client.run(&format!("SELECT {call}"), &[]).err().map(|error| error.code) != Some(INTERRUPTED) {
            failures.push(call);
        }
    }
    assert_eq!(failures, [""; 0]);
}

#[test]
fn p10_groups_of_a_pattern_take_little_memory_and_none_is_kept() {
    let pattern = "CONCAT(REPEAT('()', 1000), 'a*(?:b{30000})?')";
    let mut client = Client::new();
    for (call, expected) in [
        (format!("REGEXP_SUBSTR('aaa', {pattern})"), Ok("aaa")),
        (format!("REGEXP_REPLACE('aaa', {pattern}, 'b', 1, 1)"), Ok("b")),
        (format!("REGEXP_REPLACE('aaa', {pattern}, '$1')"), Err(LIMIT)),
        ("'a' REGEXP CONCAT('(?:', REPEAT('$|', 900), 'b{30000})')".to_owned(), Ok("1")),
    ] {
        let cost = measure(|| {
            let result = client.run(&format!("SELECT {call}"), &[]);
            let value = result.as_ref().map(|(_, result)| result.rows[0][0].as_str());
            assert_eq!(value.map_err(|error| error.code), expected, "{call}");
        });
        assert!(cost.bytes_max < 16 << 20, "{call}: {cost:?}");
        assert!(cost.bytes_current < 4 << 20, "{call}: {cost:?}");
    }
}

#[test]
fn p10_a_collation_key_ends_at_the_size_of_the_largest_value() {
    let sql = "SELECT REPEAT('\u{FDFA}', 300000) = 'a' COLLATE utf8mb4_0900_as_ci";
    let peak = measure(|| assert_eq!(Client::new().error(sql).code, LIMIT)).bytes_max;
    assert!(peak < 32 << 20, "{peak} bytes");
}

#[test]
fn p10_the_memory_of_every_function_is_proportional_to_its_arguments() {
    const BYTES: usize = 30_000;
    let texts = [
        ",".repeat(BYTES),
        "\u{FDFA}".repeat(BYTES / 3),
        "%M".repeat(BYTES / 2),
        format!("[{}0]", "0,".repeat(BYTES / 2)),
        format!("{{{}\"\":0}}", "\"\":0,".repeat(BYTES / 5)),
    ];
    let is_name = |word: &&str| !word.is_empty() && word.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    let names = Vec::from_iter(REFERENCE.split('`').filter(is_name));
    assert!(names.len() > 100, "the reference lists the functions");

    let mut client = Client::new();
    let mut failures = Vec::new();
    for name in names {
        for arguments in ["?", "?, ?", "?, '$[*]'", "?, 2", "?, ?, ?", "?, '(.)', '$1'", "NOW(), ?"] {
            let sql = format!("SELECT {name}({arguments})");
            for text in &texts {
                let parameters = vec![Value::Text(text); arguments.matches('?').count()];
                let peak = peak_bytes(&mut client, &sql, &parameters);
                if peak > 40 * BYTES as u64 {
                    failures.push(format!("{sql} of {text:.9}: {peak} bytes"));
                }
            }
        }
    }
    assert_eq!(failures, [""; 0]);
}
