//! The tables show what the shards have, however many pages that takes, and read no more than they must.

use std::time::Duration;

use z4_client::{KeyPolicy, LeaseOptions, NewTask, QueuePatch, SchedulePatch, Verdict};
use z4_kv::{Command, Put};
use z4_sql::Table;

use super::hosts::{MAIL, Member, ask, dated, one};

/// Gives every table some rows. Groups, events and keys need more than one page.
pub(super) fn fill(host: &Member) {
    host.call(host.api.create_queue("mail", QueuePatch::new().events_kept(5_000).rate(2.5, None)));
    host.push("mail", (0..1_500).map(|n| dated(n).group(format!("g{n}")).metadata("n", n.to_string())));
    for name in ["first", "second"] {
        host.call(host.api.create_schedule(
            "reports",
            name,
            SchedulePatch::new().cron("@yearly").payload("x"),
        ));
        host.call(host.api.run_schedule("reports", name));
    }
    let handle = host.host.handle();
    let store = handle.registry().shard_named("kv").expect("a store").id;
    for n in 0..40 {
        let put = Put { key: format!("k/{n:02}").into(), value: vec![b'v'; 10_000].into(), ..Put::default() };
        host.call(handle.propose(
            store,
            z4_host::CommandRequest { command: Command::Put(put).encode(), grows: true, id: None },
        ));
    }
}

pub(super) fn all_of(table: Table) -> String {
    match table {
        Table::Tasks => format!("SELECT * {MAIL}"),
        table => format!("SELECT * FROM `{}`", table.name()),
    }
}

#[test]
fn every_table_has_each_of_its_rows_once() {
    let host = one();
    fill(&host);
    let client = &mut host.client();
    for (table, count) in Table::ALL.into_iter().zip([1_500, 1_502, 2, 1_500, 2, 2, 1_500, 0, 1, 4, 4, 40]) {
        let mut rows = client.query(&all_of(table)).expect("answers");
        rows.sort();
        assert!(rows.is_sorted_by(|a, b| a < b), "{table:?} has a row twice");
        assert_eq!(rows.len(), count, "{table:?}");
    }
    assert_eq!(
        ask(client, "SELECT waiting, due, rate_per_second, lease_ms FROM queues WHERE name = 'mail'"),
        "1500,1500,2.5,30000"
    );
    assert_eq!(
        ask(client, "SELECT schedule, fate FROM slots WHERE namespace = 'reports'"),
        "first,fired;second,fired"
    );
    assert_eq!(
        ask(client, "SELECT `key`, version FROM kv WHERE `key` > 'k/07' AND `key` <= 'k/09'"),
        "k/08,1;k/09,1"
    );
    assert_eq!(ask(client, "SELECT `key` FROM kv WHERE `key` > 'k/37'"), "k/38;k/39");
    assert_eq!(
        ask(client, "SELECT payload FROM all_tasks WHERE queue = 'mail' ORDER BY deliver_at DESC LIMIT 2"),
        "1499;1498"
    );
    assert_eq!(ask(client, "SELECT DISTINCT type FROM events"), "created");
}

#[test]
fn a_shard_with_hundreds_of_queues_shows_them_all() {
    let host = one();
    host.call(async {
        let mut created = tokio::task::JoinSet::new();
        for n in 0..600 {
            let api = host.api.clone();
            created.spawn(async move { api.create(&format!("q{n}"), NewTask::new("x")).await });
        }
        created.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()
    });
    assert_eq!(ask(&mut host.client(), "SELECT COUNT(*), COUNT(DISTINCT name) FROM queues"), "600,600");
}

#[test]
fn tasks_are_shown_in_every_state_and_found_by_id_and_key() {
    let host = one();
    host.call(host.api.create_queue("mail", QueuePatch::new().retention(Duration::from_secs(3_600), None)));
    let ids = host
        .push("mail", (0..5).map(|n| dated(n).key(format!("k{n}"), KeyPolicy::Fail).metadata("a\"", "ü\n")));
    host.push("mail", [dated(5).after([ids[4]])]);
    let lease = LeaseOptions {
        max_tasks: 4,
        consumer: "w".into(),
        lease: Some(Duration::from_secs(600)),
        ..LeaseOptions::one("mail")
    };
    let leased = host.call(host.api.lease(lease));
    host.call(host.api.settle(&[
        leased[0].settle(Verdict::AckWith { result: "sent".into() }),
        leased[1].settle(Verdict::NackDead { reason: "never".into() }),
        leased[2].settle(Verdict::Nack {
            delay: Some(Duration::from_secs(600)),
            slow_group: None,
            reason: "later".into(),
        }),
    ]));
    let client = &mut host.client();
    let columns = "payload, state, failures, consumer, last_error, result, blocked";
    let rows = [
        "0,done,0,NULL,NULL,sent,0",
        "1,dead,1,NULL,never,NULL,0",
        "2,scheduled,1,NULL,later,NULL,0",
        "3,leased,0,w,NULL,NULL,0",
        "4,due,0,NULL,NULL,NULL,0",
        "5,blocked,0,NULL,NULL,NULL,1",
    ];
    assert_eq!(ask(client, &format!("SELECT {columns} {MAIL} ORDER BY deliver_at")), rows.join(";"));
    for (id, row) in ids.iter().zip(rows) {
        assert_eq!(
            ask(client, &format!("SELECT id, queue, {columns} FROM tasks WHERE id = '{id}'")),
            format!("{id},mail,{row}")
        );
    }
    for state in z4_sql::TASK_STATES {
        let before = host.metric("rows_read_total");
        let found = ask(
            client,
            &format!("SELECT {columns} FROM all_tasks WHERE queue = 'mail' AND state = '{state}'"),
        );
        assert_eq!(found, rows.into_iter().find(|row| row.contains(state)).unwrap_or_default());
        // Scheduled and due tasks are stored together.
        let stored = if ["scheduled", "due"].contains(&state) { 2 } else { u64::from(!found.is_empty()) };
        assert_eq!(
            host.metric("rows_read_total") - before,
            stored,
            "tasks that were read to find the {state} ones"
        );
    }
    let by_key = "SELECT deliver_at, metadata FROM tasks WHERE queue = 'mail' AND task_key = 'k4'";
    assert_eq!(ask(client, by_key), r#"2022-04-16 00:00:00.004,{"a\"": "ü\n"}"#);
    for nothing in ["id = 'nonsense'", "id = '7zzzzzzzzzzzzzzzzzzzzzzzzz'", "queue = '' AND task_key = 'k4'"]
    {
        assert_eq!(ask(client, &format!("SELECT id FROM tasks WHERE {nothing}")), "");
    }
}

#[test]
fn bounds_order_and_limit_reach_the_storage() {
    let host = one();
    host.push("mail", (0..3_000).map(|n| dated(n * 7 % 3_000).priority(n as u8 % 3)));
    let check = |statement: &str, expected: &str, rows_read: u64| {
        let before = host.metric("rows_read_total");
        assert_eq!(ask(&mut host.client(), statement), expected);
        assert_eq!(host.metric("rows_read_total") - before, rows_read, "{statement}");
    };
    let second = "deliver_at >= '2022-04-16 00:00:01' AND deliver_at < '2022-04-16 00:00:02'";
    check(&format!("SELECT COUNT(*) FROM tasks WHERE namespace = 'mail' AND {second}"), "1000", 1_000);
    check(&format!("SELECT payload {MAIL} ORDER BY deliver_at LIMIT 2"), "0;1", 2);
    check(&format!("SELECT payload {MAIL} ORDER BY deliver_at DESC LIMIT 2"), "2999;2998", 2);
    check("SELECT * FROM tasks WHERE namespace = 'mail'", "error 1235", 0);
    let backwards: Vec<String> = (0..3_000).rev().map(|n| n.to_string()).collect();
    check(&format!("SELECT payload {MAIL} ORDER BY deliver_at DESC"), &backwards.join(";"), 3_000);
}

#[test]
fn a_search_in_metadata_goes_on_after_empty_pages_and_counts_what_it_skips() {
    let host = one();
    let task = |n: u64| {
        dated(n).metadata("even", n.is_multiple_of(2).to_string()).metadata("n", (n % 999).to_string())
    };
    host.push("mail", (0..3_000).map(|n| task(n * 7 % 3_000)));
    let (client, search) =
        (&mut host.client(), format!("SELECT payload {MAIL} AND metadata->>'$.n' = '900'"));
    assert_eq!(ask(client, &format!("{search} ORDER BY deliver_at")), "900;1899;2898");
    assert_eq!(host.metric("rows_read_total"), 3_000);
    assert_eq!(ask(client, &format!("{search} ORDER BY deliver_at DESC LIMIT 2")), "2898;1899");
    assert_eq!(ask(client, &format!("{search} AND metadata->>'$.even' = 'false'")), "1899");
}

#[test]
fn large_tasks_of_one_millisecond_are_read_in_both_directions() {
    let host = one();
    let size = |n: usize| if n % 100 == 7 { 600_000 } else { 1 };
    let mut ids = host.push("mail", (0..700).map(|n| NewTask::new(vec![b'x'; size(n)])));
    for order in ["ASC", "DESC"] {
        let rows = host
            .client()
            .query(&format!("SELECT id, payload {MAIL} ORDER BY deliver_at {order}"))
            .expect("answers");
        assert!(rows.iter().map(|row| row[0].clone()).eq(ids.iter().map(ToString::to_string)), "{order}");
        assert_eq!(rows.iter().map(|row| row[1].len()).sum::<usize>(), (0..700).map(size).sum::<usize>());
        ids.reverse();
    }
}

#[test]
fn grpc_answers_like_the_mysql_port() {
    let host = one();
    host.push("mail", [dated(7)]);
    let answer = host.call(host.api.sql(&format!("SELECT payload AS p, consumer {MAIL}"), true));
    let cells: Vec<_> = answer.rows[0].cells.iter().map(|cell| cell.value.as_deref()).collect();
    assert_eq!((&*answer.columns[0].name, &cells[..]), ("p", &[Some(&b"7"[..]), None][..]));
    assert!(answer.freshness.contains("host a, index "), "{}", answer.freshness);
    let refused = host.call(async { host.api.sql("DELETE FROM tasks", false).await.err().ok_or("no error") });
    assert!(refused.message().ends_with("(MySQL error 1290)"), "{refused}");
}

#[test]
fn adjacent_large_values_can_be_read() {
    let host = one();
    let handle = host.host.handle();
    let store = handle.registry().shard_named("kv").expect("a store").id;
    for n in 0..17 {
        let put =
            Put { key: format!("k/{n:02}").into(), value: vec![b'v'; 1 << 20].into(), ..Put::default() };
        host.call(handle.propose(store, Command::Put(put).encode()));
    }
    assert_eq!(ask(&mut host.client(), "SELECT COUNT(*), MIN(LENGTH(value)) FROM kv"), "17,1048576");
}
