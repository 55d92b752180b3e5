//! Which conditions reach the scans, and what happens without them.

use std::assert_matches;

use z4_sql::{ScanBounds, ScanOrder, ScanRequest, Table, Value};

use crate::fixture::{Client, START_MS};

const DAY_MS: u64 = 86_400_000;

fn scans(sql: &str) -> Vec<ScanRequest> {
    let mut client = Client::new();
    client.rows(sql);
    client.source.scans.take().into_iter().filter(|scan| scan.table != Table::Queues).collect()
}

fn bounds(sql: &str) -> Vec<ScanBounds> {
    scans(sql).into_iter().map(|scan| scan.bounds).collect()
}

fn times(queue: &str, from_ms: u64, to_ms: u64) -> ScanBounds {
    ScanBounds::Times {
        queue: queue.to_owned(),
        from_ms: START_MS as u64 + from_ms,
        to_ms: START_MS as u64 + to_ms,
    }
}

#[test]
fn the_range_reaches_the_scan_to_the_millisecond() {
    for (range, from_ms, to_ms) in [
        ("BETWEEN '2022-04-16' AND '2022-04-17'", 0, DAY_MS),
        ("> '2022-04-16' AND deliver_at < 20220417", 1, DAY_MS - 1),
        (">= '2022-04-16 00:00:00.0005' AND '2022-04-16 00:00:00.0025' >= deliver_at", 1, 2),
        ("= FROM_UNIXTIME(1650067201)", 1000, 1000),
        (">= CURDATE() AND deliver_at <= CURDATE() + INTERVAL 1 DAY AND $APRIL", 0, DAY_MS),
    ] {
        let sql = format!("SELECT id FROM tasks WHERE namespace = 'mail' AND deliver_at {range}");
        assert_eq!(bounds(&sql), [times("mail", from_ms, to_ms)], "{range}");
    }
    assert_eq!(bounds("SELECT id $MAIL AND deliver_at > '2023-01-01'"), []);
}

#[test]
fn a_queue_may_come_from_in_or_a_join_or_a_parameter() {
    for from in [
        "tasks WHERE queue IN ('sms', 'mail', 'sms', NULL)",
        "tasks WHERE (queue = 'mail' OR namespace = 'sms')",
        "tasks WHERE (queue <=> 'mail' OR 'sms' <=> queue)",
        "tasks WHERE CAST(queue AS BINARY) IN ('sms', 'mail')",
        "all_tasks WHERE (CAST(queue AS BINARY) = 'mail' OR BINARY queue = BINARY 'sms')",
        "tasks WHERE queue IN (SELECT name FROM queues WHERE waiting > 0)",
        "tasks t JOIN queues q ON t.queue = q.name WHERE q.waiting > 0",
        "(SELECT * FROM tasks) t WHERE queue IN ('mail', 'sms')",
    ] {
        let mut found = bounds(&format!("SELECT id FROM {from} AND deliver_at = '2022-04-16'"));
        found.sort_by_key(|bounds| format!("{bounds:?}"));
        assert_eq!(found, [times("mail", 0, 0), times("sms", 0, 0)], "{from}");
    }
    let mut client = Client::new();
    let parameters = [Value::Text("sms"), Value::DateTime(START_MS * 1000), Value::Text("2022-04-17")];
    client.run("SELECT id FROM tasks WHERE queue = ? AND deliver_at BETWEEN ? AND ?", &parameters).unwrap();
    assert_eq!(client.source.scans.take()[0].bounds, times("sms", 0, DAY_MS));
}

#[test]
fn several_ranges_are_read_in_the_queues_of_a_subquery() {
    let ranges = "(deliver_at = '2022-04-16' OR deliver_at BETWEEN '2022-04-17' AND '2022-04-18')";
    for operator in ["IN", "="] {
        let queues = format!("queue {operator} (SELECT name FROM queues WHERE waiting = 8)");
        let found = bounds(&format!("SELECT id FROM tasks WHERE {ranges} AND {queues}"));
        assert_eq!(found, [times("mail", 0, 0), times("mail", DAY_MS, 2 * DAY_MS)], "{queues}");
    }
}

#[test]
fn metadata_reaches_the_scan_only_if_every_row_must_have_it() {
    for (filter, expected) in [
        ("JSON_EXTRACT(metadata, '$.user_id') = 'Ann'", &["user_id=Ann"][..]),
        (r#"'1' = metadata->>'$."a b"' AND metadata->'$.n' = '9'"#, &["a b=1", "n=9"]),
        (r#"metadata->'$.n' = JSON_EXTRACT('"9"', '$')"#, &["n=9"]),
        ("metadata->>'$.n' = 9", &[]),
        ("metadata->>'$.n' = 'a' COLLATE utf8mb4_general_ci", &[]),
        ("NOT metadata->>'$.n' = '9'", &[]),
        ("(metadata->>'$.n' = '9' OR priority = 1)", &[]),
        ("metadata->>'$.n[0]' = '9'", &[]),
        ("payload->>'$.n' = '12'", &[]),
    ] {
        let scan = &scans(&format!("SELECT id $MAIL AND {filter}"))[0];
        let mut pairs: Vec<_> = scan.metadata.iter().map(|(name, value)| format!("{name}={value}")).collect();
        pairs.sort();
        assert_eq!(pairs, expected, "{filter}");
    }
}

#[test]
fn order_and_limit_reach_the_scan_only_where_that_is_right() {
    for (rest, order, limit) in [
        ("ORDER BY deliver_at LIMIT 3", Some(ScanOrder::Ascending), Some(3)),
        ("ORDER BY deliver_at DESC LIMIT 2, 3", Some(ScanOrder::Descending), Some(5)),
        ("AND priority > 1 ORDER BY deliver_at LIMIT 3", Some(ScanOrder::Ascending), None),
        ("AND metadata->>'$.n' = '0' LIMIT 3", None, None),
        ("ORDER BY priority LIMIT 3", None, None),
    ] {
        for from in ["$MAIL", "$ALL"] {
            let scan = &scans(&format!("SELECT id {from} {rest}"))[0];
            assert_eq!((scan.order, scan.limit), (order, limit), "{from} {rest}");
        }
    }
}

#[test]
fn large_columns_are_read_only_when_asked_for() {
    let wanted =
        |sql| ["metadata", "payload"].map(|name| scans(sql)[0].wants(Table::Tasks.column(name).unwrap()));
    assert_eq!(wanted("SELECT COUNT(*) FROM (SELECT * $MAIL) t"), [false, false]);
    assert_eq!(wanted("SELECT id $MAIL AND metadata->>'$.n' = 1"), [true, false]);
    assert_eq!(wanted("SELECT * $MAIL"), [true, true]);
}

#[test]
fn an_id_or_a_key_is_a_point_read() {
    assert_eq!(bounds("SELECT * FROM tasks WHERE id = 't03'"), [ScanBounds::Id("t03".to_owned())]);
    let by_key = ScanBounds::TaskKey { queue: "mail".to_owned(), key: "k2".to_owned() };
    assert_eq!(bounds("SELECT * FROM tasks WHERE queue = 'mail' AND task_key = 'k2'"), [by_key]);
}

#[test]
fn a_key_with_a_range_also_finds_its_earlier_holders() {
    assert_matches!(bounds("SELECT * $MAIL AND task_key = 'k2'")[..], [ScanBounds::Times { .. }]);
}

#[test]
fn a_key_with_a_condition_on_dates_is_never_only_looked_up() {
    let keyed = "tasks WHERE queue = 'mail' AND task_key = 'k2'";
    for from in [
        format!("{keyed} AND YEAR(deliver_at) = 2022"),
        format!("{keyed} AND 2022 IN (SELECT YEAR(deliver_at))"),
        format!("{keyed} HAVING YEAR(deliver_at) = 2022"),
        format!("{keyed} AND (deliver_at > '2020-01-01' OR deliver_at < '2001-01-01')"),
        format!("(SELECT deliver_at AS due FROM {keyed}) t WHERE YEAR(due) = 2022"),
        format!("(SELECT YEAR(deliver_at) y FROM {keyed}) t WHERE y = 2022"),
        format!("(SELECT * FROM {keyed} UNION ALL SELECT * FROM {keyed}) t WHERE YEAR(deliver_at) = 2022"),
        "queues LEFT JOIN tasks ON queue = name AND task_key = 'k2' WHERE $APRIL".to_owned(),
        "(SELECT 'mail' queue, 'k2' task_key) k JOIN tasks USING (queue, task_key) WHERE YEAR(deliver_at) = 2022".to_owned(),
    ] {
        let error = Client::new().error(&format!("SELECT * FROM {from}"));
        assert!(error.message.contains("bound deliver_at on both sides"), "{from}: {error}");
    }
    let found = bounds(&format!("SELECT id $MAIL AND deliver_at >= (SELECT deliver_at FROM {keyed})"));
    assert!(matches!(found[0], ScanBounds::TaskKey { .. }), "the dates of another table do not count");
    let found = bounds(
        "SELECT deliver_at FROM (SELECT 'k1' k UNION SELECT 'k2') x JOIN tasks ON queue = 'mail' AND task_key = k",
    );
    assert!(matches!(found[0], ScanBounds::TaskKey { .. }), "a date that is only selected does not count");
}

#[test]
fn a_day_is_a_range() {
    for (days, count) in [
        ("DATE(deliver_at) = CURDATE()", 1),
        ("CAST(deliver_at AS DATE) BETWEEN '2022-04-16' AND '2022-04-18'", 3),
        ("'2022-04-16' <= DATE(deliver_at) AND DATE(deliver_at) <= '2022-04-17' AND task_key = 'k2'", 2),
    ] {
        let found = bounds(&format!("SELECT id FROM tasks WHERE queue = 'mail' AND {days}"));
        assert_eq!(found, [times("mail", 0, count * DAY_MS - 1)], "{days}");
    }
}

#[test]
fn a_key_a_prefix_or_a_range_bounds_kv() {
    for (filter, from, to) in
        [("= 'a'", "a", "a\0"), ("LIKE 'a/%'", "a/", "a0"), ("> 'a' AND `key` < 'b'", "a\0", "b")]
    {
        assert_eq!(
            bounds(&format!("SELECT * FROM kv WHERE `key` {filter}")),
            [ScanBounds::Keys { from: from.into(), to: Some(to.into()) }]
        );
    }
}

#[test]
fn without_bounds_nothing_is_read_and_the_error_says_what_to_add() {
    let mut client = Client::new();
    for (from, missing) in [
        ("tasks WHERE JSON_EXTRACT(metadata, '$.user_id') = 'x'", "the queue and a range of deliver_at"),
        (
            "tasks WHERE namespace = 'mail' AND JSON_EXTRACT(metadata, '$.user_id') = 'x'",
            "a range of deliver_at",
        ),
        ("tasks WHERE queue = 'mail' AND YEAR(deliver_at) = 2022", "a range of deliver_at"),
        ("tasks WHERE queue = 'mail' AND deliver_at > NOW()", "an upper bound"),
        ("tasks WHERE queue = 'mail' AND task_key = 'k2' AND deliver_at > NOW()", "an upper bound"),
        ("tasks WHERE queue LIKE 'm%' AND $APRIL", "the queue"),
    ] {
        for verb in ["SELECT", "EXPLAIN SELECT"] {
            let error = client.error(&format!("{verb} * FROM {from}"));
            assert!(error.message.contains(&format!("add {missing}, for example")), "{from}: {error}");
            assert!(error.message.contains("all_tasks"), "{error}");
            assert_eq!((error.code, client.source.scans.take()), (1235, vec![]));
        }
    }
}

#[test]
fn if_only_one_part_lacks_bounds_the_error_says_so() {
    let ranges = "(deliver_at = '2022-03-01' OR $APRIL)";
    for sql in [
        format!(
            "SELECT id FROM (SELECT * FROM tasks WHERE queue IN (SELECT name FROM queues)) t WHERE {ranges}"
        ),
        "SELECT id $MAIL UNION SELECT id FROM tasks WHERE $APRIL".to_owned(),
    ] {
        let error = Client::new().error(&sql);
        assert!(
            error.message.starts_with("one part of this query reads tasks without the queue:"),
            "{error}"
        );
    }
}

#[test]
fn explain_shows_shards_bounds_and_filters_without_reading_tasks() {
    let mut client = Client::new();
    let range = "deliver_at from 2022-04-01 00:00:00.000 to 2022-05-01 00:00:00.000";
    assert_eq!(
        client.rows("EXPLAIN SELECT id $MAIL AND priority > 1 ORDER BY state"),
        [&format!("scan|tasks|shard 1|queue 'mail', {range}"), "filter|||priority > 1", "sort|||ORDER BY"]
    );
    assert_eq!(client.source.scans.take(), []);
    let merged = ["Mail", "mail", "sms"]
        .map(|queue| format!("scan|tasks|shard 1|queue '{queue}', {range}, descending, at most 5 rows"));
    assert_eq!(client.rows("EXPLAIN SELECT id $ALL ORDER BY deliver_at DESC LIMIT 5"), merged);
    assert_eq!(
        client.rows("EXPLAIN SELECT 1 FROM tasks a JOIN tasks b ON b.id = a.consumer WHERE a.id = 't01'"),
        ["scan|tasks|shard 1|id 't01'", "scan|tasks||by id, as the query runs"]
    );
}

#[test]
fn a_preview_and_a_count_of_tasks_need_no_bounds_but_their_neighbours_do() {
    let mut client = Client::new();
    assert_eq!(client.rows("SELECT t.* FROM z4.tasks t LIMIT 0, 1000").len(), 20);
    assert_eq!(client.rows("SELECT COUNT(*) FROM `tasks`"), ["20"]);
    for sql in [
        "SELECT * FROM tasks",
        "SELECT * FROM tasks LIMIT 1001",
        "SELECT * FROM tasks WHERE priority = 1 LIMIT 5",
        "SELECT DISTINCT state FROM tasks LIMIT 5",
        "SELECT MAX(priority) FROM tasks LIMIT 5",
        "SELECT COUNT(*) OVER () FROM tasks LIMIT 5",
        "SELECT * FROM tasks, queues LIMIT 5",
    ] {
        assert!(client.error(sql).message.contains("all_tasks"), "{sql}");
    }
    client.rows("SET sql_select_limit = 3");
    assert_eq!(client.rows("SELECT * FROM tasks").len(), 3);
    assert_eq!(scans("SELECT * FROM tasks LIMIT 2").iter().map(|scan| scan.limit).max(), Some(Some(2)));
}

#[test]
fn all_tasks_reads_only_the_queues_dates_and_states_that_a_query_names() {
    assert_eq!(
        bounds("SELECT id FROM all_tasks WHERE queue = 'sms' AND deliver_at = '2022-04-16'"),
        [times("sms", 0, 0)]
    );
    assert_eq!(bounds("SELECT id FROM all_tasks WHERE deliver_at = '2022-04-16'").len(), 4);
    assert!(matches!(
        bounds("SELECT id FROM all_tasks WHERE queue = 'mail' AND task_key = 'k2'")[..],
        [ScanBounds::Times { .. }]
    ));
    for (filter, states) in [("= 'dead'", "dead"), ("IN ('due', 'dead', 'x')", "dead due"), ("<> 'dead'", "")]
    {
        for from in ["$MAIL AND", "FROM all_tasks WHERE"] {
            assert_eq!(
                scans(&format!("SELECT id {from} state {filter}"))[0].states.join(" "),
                states,
                "{from} {filter}"
            );
        }
    }
    assert_eq!(
        Client::new().rows("EXPLAIN SELECT id FROM all_tasks WHERE state = 'dead'"),
        ["scan|all_tasks|shard 1|every queue, only dead", "filter|||state = 'dead'"]
    );
}
