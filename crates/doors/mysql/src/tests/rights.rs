//! A user sees only what it may, over the MySQL port and over gRPC, whichever host has the rows.

use std::time::Duration;

use z4_access::{AccessCommand, GrantTarget, Role, RoleScope, Verb};
use z4_client::{KeyPolicy, LeaseOptions, NewTask, PullOptions, QueuePatch, Verdict};
use z4_sql::Table;
use z4_testkit::{TIMEOUT, until_blocking};
use z4_types::TaskId;

use super::hosts::{ENDLESS, Member, ask, begin, code, dated};
use super::secured::secured;
use super::tables::{all_of, fill};

/// Checks the results of statements through both doors of each host.
#[track_caller]
fn check(hosts: &[Member], (user, token): (&str, &str), cases: &[(&str, &str)]) {
    for host in hosts {
        let client = &mut host.log_in(user, token);
        let api = z4_client::Client::builder([host.host.address()]).tls(host.host.client_tls()).token(token);
        let api = api.timeout(TIMEOUT).build().expect("a client");
        for (statement, expected) in cases {
            assert_eq!(ask(client, statement), *expected, "{statement}");
            let text = |cell: &z4_proto::v1::query_response::Cell| {
                cell.value.as_ref().map_or("NULL".into(), |value| String::from_utf8_lossy(value).into_owned())
            };
            match host.host.block_on(api.sql(statement, false)) {
                Ok(result) => {
                    let rows = result
                        .rows
                        .iter()
                        .map(|row| row.cells.iter().map(text).collect::<Vec<_>>().join(","));
                    assert_eq!(rows.collect::<Vec<_>>().join(";"), *expected, "over gRPC: {statement}");
                }
                Err(error) => assert!(
                    expected.starts_with("error") && error.to_string().contains(expected),
                    "over gRPC: {statement}: {error}"
                ),
            }
        }
    }
}

/// Pushes a task with the payload `hello`, and finishes it with the result `sent`.
fn finished(host: &Member, queue: &str) -> TaskId {
    host.call(host.api.create_queue(queue, QueuePatch::new().retention(Duration::from_secs(3_600), None)));
    let id = host.push(queue, [NewTask::new("hello")])[0];
    let leased = host.call(host.api.lease(LeaseOptions::one(queue)));
    host.call(host.api.settle(&[leased[0].settle(Verdict::AckWith { result: "sent".into() })]));
    id
}

#[test]
fn rows_and_payloads_of_others_do_not_exist() {
    let hosts = secured::<3>();
    let host = &hosts[0];
    fill(host);
    let [open, closed, other] = ["own/open", "own/closed", "other"].map(|queue| finished(host, queue));
    host.push("own/closed", [dated(7).key("k", KeyPolicy::Fail)]);
    let grants = [
        (GrantTarget::Queues("own/*".into()), Verb::Read),
        (GrantTarget::Queues("own/open".into()), Verb::ReadPayloads),
        // This one is of no use without `read`.
        (GrantTarget::Queues("other".into()), Verb::ReadPayloads),
        (GrantTarget::key_prefix(b"k/1"), Verb::Read),
        (GrantTarget::Keys { key: b"k/33".into(), end: Vec::new() }, Verb::Read),
    ];
    let role = Role { grants: grants.map(|(target, verb)| (target, [verb].into_iter().collect())).into() };
    host.change_users(AccessCommand::CreateRole { name: "some".into(), role });
    let by_id = |id: TaskId| format!("SELECT queue, payload, result FROM tasks WHERE id = '{id}'");
    check(
        &hosts,
        ("ann", &host.add_user("ann", &["some"], &[])),
        &[
            ("SELECT name FROM queues ORDER BY name", "own/closed;own/open"),
            ("SELECT COUNT(*) FROM all_tasks", "3"),
            ("SELECT LEFT(queue, 4) FROM tasks LIMIT 1000", "own/;own/;own/"),
            ("SELECT COUNT(*) FROM queues q JOIN all_tasks t ON t.queue = q.name", "3"),
            ("SELECT COUNT(*) FROM all_tasks WHERE metadata->>'$.n' = '1'", "0"),
            ("SELECT COUNT(*) FROM `groups` WHERE queue NOT LIKE 'own/%'", "0"),
            ("SELECT (SELECT COUNT(*) FROM schedules), (SELECT COUNT(*) FROM slots)", "0,0"),
            ("SELECT COUNT(*) FROM events WHERE queue NOT LIKE 'own/%'", "0"),
            // This fails if it sees more than one row.
            ("SELECT (SELECT name FROM queues WHERE name <> 'own/closed')", "own/open"),
            ("SELECT COUNT(*), MIN(`key`), MAX(`key`) FROM kv", "11,k/10,k/33"),
            (
                "SELECT `key` FROM kv WHERE `key` > 'k/18' AND LENGTH(value) > 0 ORDER BY `key` LIMIT 2",
                "k/19;k/33",
            ),
            ("SELECT `key` FROM kv WHERE `key` = 'k/20'", ""),
            (&by_id(open), "own/open,hello,sent"),
            (&by_id(closed), "own/closed,NULL,NULL"),
            (&by_id(other), ""),
            ("SELECT task_key, payload FROM tasks WHERE queue = 'own/closed' AND task_key = 'k'", "k,NULL"),
            ("SELECT queue FROM all_tasks WHERE payload = 'hello' OR result LIKE 's%'", "own/open"),
            ("SELECT COUNT(payload), SUM(LENGTH(result)) FROM all_tasks", "1,4"),
            ("SELECT * FROM all_tasks WHERE queue = 'other'", "error 1142"),
            ("SELECT * FROM all_tasks WHERE queue = 'missing'", "error 1142"),
            ("SELECT * FROM tasks WHERE queue = 'mail' AND task_key = 'k'", "error 1142"),
            ("SELECT COUNT(*) FROM events WHERE queue IN ('own/open', 'mail')", "error 1142"),
            ("SELECT * FROM queues WHERE name = 'mail'", "error 1142"),
            ("SELECT * FROM hosts", "error 1142"),
        ],
    );
    let client = &mut host.log_in("bob", &host.add_user("bob", &["some"], &[]));
    let plan = ask(
        client,
        "EXPLAIN SELECT t.id FROM queues q JOIN all_tasks t ON t.queue = q.name WHERE q.waiting >= 0",
    );
    assert!(!plan.starts_with("error") && !plan.contains("mail") && !plan.contains("other"), "{plan}");
    assert!(ask(client, "EXPLAIN SELECT * FROM all_tasks WHERE queue = 'mail'").contains("not allowed"));
    let refusal = client.query("SELECT * FROM events WHERE queue = 'mail'").expect_err("is refused").message;
    assert!(refusal.contains("`read` on queue mail"), "{refusal}");
    assert!(host.metric("rows_read_total") < 200, "hidden rows do not count against the limit");
}

#[test]
fn consumers_are_shown_for_the_queues_that_the_user_may_read() {
    let hosts = secured::<3>();
    let host = &hosts[0];
    let _streams = ["own/mail", "other"].map(|queue| {
        host.push(queue, [dated(0)]);
        host.call(host.api.pull(PullOptions { consumer: "sender".into(), ..PullOptions::new(queue) }))
    });
    let role =
        Role { grants: [(GrantTarget::Queues("own/*".into()), [Verb::Read].into_iter().collect())].into() };
    host.change_users(AccessCommand::CreateRole { name: "some".into(), role });
    check(
        &hosts,
        ("ann", &host.add_user("ann", &["some"], &[])),
        &[
            (
                "SELECT queue, name, draining, connected_at > '2020-01-01' FROM consumers",
                "own/mail,sender,0,1",
            ),
            ("SELECT q.name, c.name FROM queues q JOIN consumers c ON c.queue = q.name", "own/mail,sender"),
            ("SELECT name FROM consumers WHERE queue IN ('own/missing', '')", ""),
            ("SELECT * FROM consumers WHERE queue = 'other'", "error 1142"),
        ],
    );
}

#[test]
fn every_table_is_refused_to_a_role_without_the_verb() {
    let hosts = secured::<1>();
    let id = hosts[0].push("mail", [dated(0)])[0];
    let mut statements = Table::ALL.map(all_of).to_vec();
    statements.push(format!("SELECT * FROM tasks WHERE id = '{id}'"));
    let mut cases: Vec<_> = statements.iter().map(|statement| (&**statement, "error 1142")).collect();
    cases.extend([("SELECT CURRENT_USER()", "ann@%"), ("SHOW STATUS LIKE 'Ssl_cipher'", "")]);
    check(&hosts, ("ann", &hosts[0].add_user("ann", &["producer", "consumer"], &[])), &cases);
    let viewer = [
        ("SELECT name FROM hosts", "a"),
        ("SELECT payload FROM all_tasks", "NULL"),
        ("SELECT * FROM kv", "error 1142"),
    ];
    check(&hosts, ("bob", &hosts[0].add_user("bob", &["viewer"], &[])), &viewer);
}

#[test]
fn only_operators_see_and_kill_the_connections_of_others() {
    let hosts = secured::<1>();
    let host = &hosts[0];
    let [ann, bob] = ["ann", "bob"].map(|name| host.add_user(name, &["viewer"], &[]));
    let mut victim = host.log_in("ann", &ann);
    let kill = format!("KILL QUERY {}", ask(&mut victim, "SELECT CONNECTION_ID()"));
    let mut kills = |user, token: &str| {
        until_blocking("nothing runs", || host.metric("busy_threads") == 0);
        begin(&mut victim, ENDLESS);
        until_blocking("the statement runs", || host.metric("busy_threads") == 1);
        let list = "SELECT DISTINCT user FROM information_schema.PROCESSLIST";
        if user == "ann" {
            check(&hosts, ("bob", &bob), &[(list, "bob"), (&kill, "error 1094")]);
        }
        check(&hosts, (user, token), &[(&format!("{list} WHERE info LIKE 'WITH%'"), "ann")]);
        assert_eq!(ask(&mut host.log_in(user, token), &kill), "");
        assert_eq!(code(victim.result()), 1317);
    };
    kills("ann", &ann);
    let grant = AccessCommand::GrantRole {
        user: "bob".into(),
        role: "admin".into(),
        scope: RoleScope { targets: [GrantTarget::Cluster].into() },
    };
    host.change_users(grant);
    kills("bob", &bob);
    until_blocking("the audit trail has it", || {
        let changes = host.call(host.api.list_cluster_changes(0, 0)).changes;
        changes.iter().any(|change| change.user == "bob" && change.kind == "sql-killed")
    });
}
