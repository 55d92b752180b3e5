//! Hostile and careless statements end with an error, and the engine goes on working.

use z4_sql::{STACK_BYTES, StatementLimits, limit_memory};

use crate::costs::with_large_stack;
use crate::fixture::{Client, lines};

const ENDLESS: &str = "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r)";

#[test]
fn huge_deep_and_exploding_statements_are_refused() {
    let test = || {
        let nested = |open: &str, close: &str, times| {
            format!("SELECT {}shard{} FROM queues", open.repeat(times), close.repeat(times))
        };
        let mut client = Client::new();
        for sql in [
            nested("(", ")", 10_000),
            nested("(", ")", 1000),
            nested("(SELECT ", ")", 1000),
            nested("- ", "", 4000),
            nested("", " + 1", 4900),
            nested("", " + 1", 4900).replace(" FROM", " DIV 1 FROM"),
            nested("NULLIF(", ", 1)", 40),
            nested("", ", 1", 5000),
            nested("1 UNION SELECT ", "", 2400),
            format!("SELECT '{}'", "x".repeat(2 << 20)),
            "SELECT REPEAT('x', 900000000)".to_owned(),
            "SELECT REPLACE(REPEAT('x', 100000), 'x', REPEAT('y', 100000))".to_owned(),
            nested("", " DIV 1", 4900),
            format!("SELECT 1 FROM queues {}", "q".repeat(100_000)),
        ] {
            let error = client.error(&sql);
            assert_eq!(error.code, 1041, "{sql:.60}: {error}");
        }
        assert_eq!(client.error(&format!("SELECT (1, 1{})", " + 1".repeat(4900))).code, 1235);
        // A parser that tries several readings of each level would never finish these.
        for open in [
            "(",
            "CAST(",
            "CASE ",
            "POSITION(",
            "INTERVAL ",
            "1 IN (",
            "1 IN ((SELECT ",
            "(SELECT 1 FROM (",
            "TRIM(",
            "DATE(",
            "a.b(",
            "a[",
        ] {
            for start in ["SELECT", "SELECT 1 FROM"] {
                client.error(&format!("{start} {} 1 1", open.repeat(28)));
            }
        }
        assert_eq!(client.rows(&nested("", " + 1", 300)).len(), 4);
    };
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(test).unwrap().join().unwrap();
}

#[test]
fn a_kill_ends_a_statement_that_sqlite_is_still_compiling() {
    // SQLite compiles the list once for each use. No row is read, so nothing is checked while the statement runs.
    let list = String::from_iter((0..2_000).map(|number| format!(", {number}")));
    let table = format!("SELECT version IN (version{list}) AS a FROM kv WHERE `key` = 'none'");
    let query = |uses| format!("WITH t AS ({table}) SELECT CONCAT({}'') FROM t", "a, ".repeat(uses));

    let mut client = Client::new();
    for form in ["?", "EXPLAIN ?", "SET @a = (?)"] {
        client.source.checks_left.set(Some(1_000_000));
        client.run(&form.replace('?', &query(1)), &[]).expect("is valid");
        let checks_for_one_use = 1_000_000 - client.source.checks_left.get().expect("was set");

        client.source.checks_left.set(Some(checks_for_one_use + 90));
        assert_eq!(client.error(&form.replace('?', &query(18))).code, 1317, "{form}");
    }
}

#[test]
fn a_statement_that_sqlite_would_expand_exponentially_is_refused() {
    with_large_stack(|| {
        let mut client = Client::new();
        let mut failures = Vec::new();
        for doubled in ["a AND a", "a OR a", "a + a", "a IN (a, 1)", "IF(a, a, 1)", "(SELECT a + a)"] {
            for level in [
                "SELECT ? AS a FROM (#) t",
                "WITH w AS (#) SELECT ? AS a FROM w",
                "SELECT * FROM (SELECT ? AS a FROM (#) t) u",
                "SELECT 1 AS a UNION ALL SELECT ? FROM (#) t",
                "WITH RECURSIVE w AS (SELECT 1 AS a UNION ALL SELECT CAST(? AS SIGNED) FROM (#) t) SELECT a FROM w",
            ] {
                let nest = |inner: String, _| level.replace('?', doubled).replace('#', &inner);
                let query = |levels| (0..levels).fold("SELECT version > 0 AS a FROM kv".to_owned(), nest);
                client.rows(&query(3));

                // A kill ends the statements that get as far as SQLite.
                client.source.checks_left.set(Some(2_000));
                let error = client.run(&query(15), &[]).err();
                client.source.checks_left.set(None);
                if !error.is_some_and(|error| error.message.contains("reuses large expressions")) {
                    failures.push((doubled, level));
                }
            }
        }
        assert_eq!(failures, []);
    });
}

#[test]
fn the_limit_on_expansion_counts_aliases_and_leaves_room_for_long_unions() {
    with_large_stack(|| {
        let mut client = Client::new();
        let conjunction = |term: &str| (0..8).fold(term.to_owned(), |half, _| format!("({half} AND {half})"));
        let aliases = format!("SELECT {} AS a FROM kv HAVING {}", conjunction("version"), conjunction("a"));
        assert!(client.error(&aliases).message.contains("reuses large expressions"));

        // Terms without a column slow the planner down too.
        let padded = format!("SELECT version = lease{} AS a FROM kv", " AND NULL".repeat(20));
        let constants = format!("SELECT 1 FROM ({padded}) t WHERE {}", conjunction("a"));
        assert!(client.error(&constants).message.contains("reuses large expressions"));
        client.rows(&format!("SELECT CONCAT(`key`, 'it''s{}') FROM kv", " AND t1.c1".repeat(10_000)));

        for part in [
            "(SELECT * FROM all_tasks WHERE queue = 'none' LIMIT 5)",
            "SELECT 'a,b', COUNT(*), SUM(version + lease), MAX(version) - MIN(version) FROM kv",
            "SELECT 1, 2, 3, 4",
        ] {
            client.rows(&[part; 100].join(" UNION ALL "));
        }
    });
}

#[test]
fn a_kill_ends_endless_queries_and_slow_functions() {
    let mut client = Client::new();
    for sql in [
        &format!("{ENDLESS} SELECT COUNT(*) FROM r"),
        "SELECT REPEAT('a', 1000000) LIKE CONCAT('%', REPEAT('a', 500000), 'b')",
        "SELECT JSON_CONTAINS(CONCAT('[', REPEAT('0,', 50000), '1]'), CONCAT('[', REPEAT('1,', 50000), '1]'))",
    ] {
        client.source.checks_left.set(Some(100));
        assert_eq!(client.error(sql).code, 1317, "{sql}");
        client.source.checks_left.set(None);
        assert_eq!(client.rows("SELECT 1"), ["1"]);
    }
}

#[test]
fn rows_read_and_rows_returned_have_limits() {
    let mut client = Client::with(StatementLimits { rows_read_max: 100, rows_returned_max: 8 });
    assert!(
        client
            .error("SELECT COUNT(*) FROM (SELECT id $ALL) a, (SELECT id $ALL) b")
            .message
            .contains("reads too many rows")
    );
    assert!(client.error("SELECT id $ALL").message.contains("more than 8 rows"));
    assert_eq!(client.rows("SELECT id $MAIL").len(), 8);
}

#[test]
fn a_sort_may_use_memory_up_to_the_limit() {
    // The limit holds for the whole process, so the test runs itself again in a process of its own.
    if std::env::var_os("Z4_TEST_ALONE").is_none() {
        let mut again = std::process::Command::new(std::env::current_exe().unwrap());
        assert!(
            again
                .arg(std::thread::current().name().unwrap())
                .env("Z4_TEST_ALONE", "1")
                .status()
                .unwrap()
                .success()
        );
        return;
    }
    limit_memory(64 << 20);
    let mut client = Client::new();
    let wide = "CONCAT(n, SPACE(10000)) AS wide";
    for query in [
        format!("SELECT {wide} FROM r ORDER BY 1"),
        format!("SELECT COUNT(DISTINCT wide) FROM (SELECT {wide} FROM r) t"),
    ] {
        let error = client.error(&format!("{ENDLESS} {query}"));
        assert!(error.message.contains("more memory"), "{error}");
    }

    // Each cursor keeps its bounds until the statement ends. SQLite's own copies of six bounds would still fit.
    let bounds = "SELECT CAST(REPEAT('a', 4000000 + 0 * shard) AS BINARY) bound FROM queues LIMIT 1";
    let subqueries = |count| {
        let subquery = "EXISTS(SELECT 1 FROM kv WHERE kv.key < t.bound), ";
        format!("SELECT {}1 FROM ({bounds}) t", subquery.repeat(count))
    };
    assert_eq!(client.rows(&subqueries(1)).len(), 1);
    assert!(client.error(&subqueries(6)).message.contains("more memory"));

    let ten_megabytes =
        format!("{ENDLESS} SELECT COUNT(*) FROM (SELECT {wide} FROM r LIMIT 1000) t GROUP BY wide");
    assert_eq!(client.rows(&ten_megabytes), ["1"; 1000]);

    // Find the lowest limit that is enough for a statement. A share of that limit is not.
    let fits = |mib: &u64| {
        limit_memory(mib << 20);
        client.run(&ten_megabytes, &[]).is_ok()
    };
    (8..64).step_by(4).find(fits).expect("it has fitted above");
    z4_sql::share_memory(true);
    assert!(client.error(&ten_megabytes).message.contains("more memory"));
}

#[test]
fn a_panic_of_the_source_fails_only_its_statement() {
    let mut client = Client::new();
    assert_eq!(client.error("SELECT * FROM tasks WHERE id = 'panic'").code, 1105);
    assert_eq!(client.rows("SELECT id FROM tasks WHERE id = 't01'"), ["t01"]);
}

#[test]
fn a_statement_with_a_word_missing_never_causes_an_internal_error() {
    let mut client = Client::new();
    for sql in lines(include_str!("../corpus/tools.sql")).chain(lines(include_str!("../corpus/refused.sql")))
    {
        let words: Vec<_> = sql.split(' ').collect();
        for gap in 0..words.len().min(12) {
            for broken in [words[..gap].join(" "), [&words[..gap], &words[gap + 1..]].concat().join(" ")] {
                client.source.checks_left.set(Some(1000));
                assert_ne!(client.run(&broken, &[]).err().map(|error| error.code), Some(1105), "{broken}");
            }
        }
    }
}

#[test]
fn a_kill_ends_the_preparing_of_a_statement() {
    let Client { mut engine, session, source } = Client::new();
    source.checks_left.set(Some(20));
    let sql = format!("SELECT 1{}", ", SPACE(8000000)".repeat(100));
    assert_eq!(engine.prepare(&session, &sql, source).unwrap_err().code, 1317);
}

#[test]
fn huge_bounds_are_not_copied() {
    let mut client = Client::new();
    for filter in [
        "id = SPACE(256)",
        "queue IN ('a', 'b') AND task_key = SPACE(256)",
        "queue IN (SPACE(256), SPACE(257)) AND $APRIL",
    ] {
        client.rows(&format!("SELECT id FROM tasks WHERE {filter}"));
        assert_eq!(client.source.scans.take(), [], "{filter}");
    }
    assert!(client.rows("EXPLAIN SELECT * FROM kv WHERE `key` = SPACE(100000)")[0].len() < 1000);
}

#[test]
fn ignoring_case_is_limited_by_the_size_of_the_classes() {
    let mut client = Client::new();
    let statement = |class: &str, count: usize, flags: &str| {
        format!("SELECT REGEXP_LIKE('a', REPEAT('{class}', {count}), '{flags}')")
    };
    for class in [r"[\\s\\S]", r"\\p{Any}", r"\\P{Any}", r"[^\\D]", r"[a[\\D]]", r"[\\D&&a]", "[[:graph:]]"] {
        assert_eq!(client.error(&statement(class, 12, "i")).code, 1235, "{class}");
        assert_eq!(client.rows(&statement(class, 12, "c")), ["0"], "{class}");
    }
    for class in ["[a-z]", "[^,]", r"[\\w.]", "."] {
        assert_eq!(client.rows(&statement(class, 40, "i")), ["0"], "{class}");
    }
    assert_eq!(client.rows(&statement(r"[\\s\\S]?", 2, "i")), ["1"]);
}

#[test]
fn nesting_or_repeating_a_large_expression_does_not_multiply_the_compilers_memory() {
    with_large_stack(|| {
        let mut client = Client::new();
        let mut peak = |sql: String| allocation_counter::measure(|| drop(client.run(&sql, &[]))).bytes_max;

        let large = format!("(SELECT version IN ({}) FROM kv)", ["1"; 5_000].join(","));
        let alone = peak(format!("SELECT {large} FROM kv"));
        for level in [
            "SUM(1) OVER (ORDER BY #)",
            "SUM(1) OVER (PARTITION BY #)",
            "(SELECT SUM(1) OVER (ORDER BY #) FROM kv)",
            "(SELECT SUM(1) OVER w FROM kv WINDOW w AS (ORDER BY #))",
            "(WITH w AS (SELECT # AS a) SELECT a FROM w)",
            "(SELECT a FROM (SELECT # AS a) t)",
            "(SELECT 1 FROM kv WHERE # ORDER BY 1)",
            "(SELECT 1 FROM kv GROUP BY version HAVING #)",
            "(SELECT GROUP_CONCAT(1 ORDER BY #) FROM kv)",
        ] {
            let nested = (0..10).fold(large.clone(), |inner, _| level.replace('#', &inner));
            for verb in ["SELECT", "EXPLAIN SELECT"] {
                let bytes = peak(format!("{verb} {nested} FROM kv"));
                assert!(bytes < 2 * alone, "{verb} {level} takes {bytes} bytes instead of {alone}");
            }
        }

        // Each position compiles the argument again.
        let argument = format!("(SELECT 1 WHERE EXISTS(SELECT 1 AS {}))", "a".repeat(500_000));
        let positions = ["1"; 400].join(",");
        let bytes = peak(format!("EXPLAIN SELECT GROUP_CONCAT({argument} ORDER BY {positions}) FROM kv"));
        assert!(bytes < 80 << 20, "EXPLAIN takes {bytes} bytes");
    });
}

#[test]
fn a_statement_may_be_large_or_have_large_values_but_not_both() {
    with_large_stack(|| {
        let mut client = Client::new();
        let compare = |times: usize, bytes: usize| {
            let values = format!("SELECT REPEAT('a', {bytes} + 0 * version) AS x FROM kv LIMIT 1 OFFSET 0");
            let uses = "a, ".repeat(times);
            let inner = format!(
                "SELECT COALESCE({uses}NULL) AS a FROM (SELECT (x = x) = NULL AS a FROM ({values}) b) c"
            );
            format!("SELECT COALESCE({uses}1) FROM ({inner}) d")
        };
        assert_eq!(client.rows(&compare(2, 8_000_000)), ["1"]);
        assert_eq!(client.rows(&compare(60, 1_000)), ["1"]);
        let error = client.error(&compare(60, 8_000_000));
        assert!(error.message.contains("too large"), "{error:?}");
        assert_eq!(client.rows(&compare(2, 8_000_000)), ["1"], "the lower limit has ended");

        let numbers = Vec::from_iter((0..5_000).map(|number| number.to_string())).join(",");
        let uses = "a, ".repeat(40);
        let constants = format!(
            "WITH t AS (SELECT version IN (version, {numbers}) AS a FROM kv) SELECT CONCAT({uses}'') FROM t"
        );
        assert!(client.error(&constants).message.contains("reuses large expressions"));
    });
}
