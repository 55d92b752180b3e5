//! Any host answers, from one view of each shard, and a statement ends properly when hosts die.

use z4_sql::Table;
use z4_testkit::until_blocking;
use z4_types::BucketId;

use super::hosts::{MAIL, Member, ask, begin, code, dated, patient, start};
use super::tables::{all_of, fill};
use crate::client::Client;

/// Returns three hosts. The first one leads `mail`, which has 2,000 tasks.
fn three() -> [Member; 3] {
    let mut hosts = start(patient());
    hosts[0].push("mail", (0..2_000).map(dated));
    // A shard's leadership soon moves to its preferred host, and then stays there.
    let shard =
        hosts[0].host.host().registry().buckets.holder(BucketId::of_name("mail")).expect("has a shard");
    hosts.swap(0, shard.0 as usize % 3);
    until_blocking("the preferred host leads", || hosts[0].host.handle().leads(shard));
    hosts
}

/// Returns a client whose statement is stuck in its first pages: the result is far larger than the socket's buffers.
fn halfway(host: &Member) -> Client {
    let mut client = host.client();
    begin(&mut client, &format!("SELECT id, REPEAT('x', 50000) {MAIL}"));
    client.until_eof().expect("the columns");
    client
}

#[test]
fn every_host_gives_the_same_answers_and_returns_its_views() {
    let hosts: [Member; 3] = start(patient());
    fill(&hosts[0]);
    for table in
        [Table::Tasks, Table::Queues, Table::Groups, Table::Schedules, Table::Slots, Table::Events, Table::Kv]
    {
        let [a, b, c] = hosts.each_ref().map(|host| host.client().query(&all_of(table)).expect("answers"));
        assert!(!a.is_empty() && a == b && b == c, "{table:?}");
    }
    until_blocking("no view is lent", || hosts.iter().all(|host| host.metric("lent_views") == 0));
}

#[test]
fn a_statement_sees_one_state_of_a_shard_and_does_not_hold_up_writes() {
    let hosts = three();
    let clients = [halfway(&hosts[0]), halfway(&hosts[1])];
    hosts[2].push("mail", (5_000..5_010).map(dated));
    for mut client in clients {
        assert_eq!(client.until_eof().expect("the rows").len(), 2_000);
        assert_eq!(ask(&mut client, &format!("SELECT COUNT(*) {MAIL}")), "2010");
    }
}

#[test]
fn a_leader_that_dies_during_a_statement_gives_an_error_and_the_next_statement_works() {
    let [mut leader, second, _third] = three();
    let mut client = halfway(&second);
    leader.kill();
    assert_eq!(code(client.until_eof()), 1205);
    until_blocking("another host leads", || ask(&mut client, &format!("SELECT COUNT(*) {MAIL}")) == "2000");
}

#[test]
fn a_view_expires_if_the_host_that_reads_it_dies() {
    let mut hosts = three();
    let mut client = hosts[1].client();
    assert_eq!(ask(&mut client, "SET max_execution_time = 10000"), "");
    begin(&mut client, &format!("SELECT id, REPEAT('x', 50000) {MAIL}"));
    client.until_eof().expect("the columns");
    assert_eq!(hosts[0].metric("lent_views"), 1);
    hosts[1].kill();
    until_blocking("the view has expired", || hosts.iter().all(|host| host.metric("lent_views") == 0));
}

#[test]
fn stale_statements_work_without_a_majority_and_say_what_they_have_read() {
    let [mut leader, mut other, last] = three();
    let (client, count) = (&mut last.client(), format!("SELECT COUNT(*) {MAIL}"));
    assert_eq!(ask(client, "SET z4_stale = 1"), "");
    until_blocking("the last host has the tasks", || ask(client, &count) == "2000");
    leader.kill();
    other.kill();
    until_blocking("the others are gone", || {
        ask(client, "SELECT COUNT(*) FROM hosts WHERE reachable") == "1"
    });
    assert_eq!(ask(client, &count), "2000");
    let freshness = ask(client, "SELECT @@z4_freshness");
    assert!(
        freshness.contains(&format!("host {}, index ", last.host.handle().identity().host)),
        "{freshness}"
    );
    assert_eq!(ask(client, "SET z4_stale = 0"), "");
    let error = client.query(&count).expect_err("there is no leader");
    assert!(error.code == 1205 && error.message.contains("SET z4_stale = 1"), "{error}");
}

#[test]
fn statements_see_every_queue_once_while_buckets_move() {
    let hosts: [Member; 3] = start(patient());
    for number in 0..30 {
        hosts[0].push(&format!("q{number}"), (0..10).map(dated));
    }
    let mut clients = hosts.each_ref().map(Member::client);
    let count = "SELECT COUNT(*), COUNT(DISTINCT name), SUM(waiting) FROM queues";
    assert_eq!(ask(&mut clients[2], "SET z4_stale = 1"), "");
    until_blocking("the last host has all queues", || ask(&mut clients[2], count) == "30,30,300");
    let handle = hosts[0].host.handle();
    let new = hosts[0].call(handle.add_shard("tasks", "more", z4_host::PlacementRules::new()));
    until_blocking("all buckets have moved", || {
        let is_done = handle.registry().buckets.progress(new).is_done();
        clients.iter_mut().for_each(|client| assert_eq!(ask(client, count), "30,30,300"));
        is_done
    });
    assert_eq!(ask(&mut clients[0], "SELECT COUNT(DISTINCT shard) FROM queues"), "3");
}
