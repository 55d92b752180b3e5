//! Statements end when they must, and careless or hostile clients do not harm the host.

use std::io::Write as _;
use std::time::Duration;

use z4_testkit::until_blocking;

use super::hosts::{ENDLESS, MAIL, Member, ask, begin, code, dated, one, patient, start};
use super::sessions::prepare;
use crate::Config;
use crate::client::Client;
use crate::pb::OpenRequest;
use crate::processes::Processes;

fn busy(host: &Member) -> Client {
    let mut client = host.client();
    begin(&mut client, ENDLESS);
    until_blocking("the statement runs", || host.metric("busy_threads") == 1);
    client
}

#[track_caller]
fn comes_to_rest(host: &Member) {
    until_blocking("threads and buffers are free", || {
        host.metric("busy_threads") + host.metric("buffer_bytes") == 0
    });
}

#[test]
fn a_statement_can_be_found_and_killed_while_all_threads_are_busy() {
    let [host] = start(Config { threads: 1, ..patient() });
    let operator = &mut host.client();
    for (kill, error, afterwards) in [("KILL QUERY", 1317, "1"), ("KILL", 1927, "error 2013")] {
        let mut victim = busy(&host);
        let list = operator.query("SHOW FULL PROCESSLIST").expect("answers");
        let id = &list.iter().find(|row| row[7] == ENDLESS).expect("is listed")[0];
        assert_eq!(ask(operator, &format!("{kill} {id}")), "");
        assert_eq!(code(victim.result()), error);
        comes_to_rest(&host);
        assert_eq!(ask(&mut victim, "SELECT 1"), afterwards);
    }
    assert_eq!(ask(operator, "KILL 4711"), "error 1094");
}

#[test]
fn a_statement_ends_when_its_client_leaves_or_the_host_stops() {
    let host = one();
    drop(busy(&host));
    comes_to_rest(&host);
    let mut client = busy(&host);
    host.sql.stop();
    assert_eq!(code(client.result()), 1053);
    comes_to_rest(&host);
}

#[test]
fn the_time_limit_ends_endless_statements_and_those_that_nobody_reads() {
    let [host] = start(Config { time_limit: Duration::from_secs(2), ..patient() });
    host.push("mail", (0..2_000).map(dated));
    let mut deaf = host.client();
    begin(&mut deaf, &format!("SELECT REPEAT('x', 100000) {MAIL}"));
    assert_eq!(ask(&mut host.client(), ENDLESS), "error 3024");
    until_blocking("both have ended", || {
        host.metric("timeouts_total") == 2 && host.metric("busy_threads") == 0
    });
    assert_eq!(code(deaf.result()), 3024, "the error follows whole rows");
    comes_to_rest(&host);
}

#[test]
fn a_cross_join_ends_at_the_limit_of_rows() {
    let [host] = start(Config { rows_read_max: 10_000, ..patient() });
    host.push("mail", (0..1_000).map(dated));
    let join = format!("SELECT COUNT(*) FROM (SELECT id {MAIL}) a, (SELECT id {MAIL}) b");
    assert_eq!(ask(&mut host.client(), &join), "error 1041");
    comes_to_rest(&host);
}

#[test]
fn huge_and_deep_statements_are_refused() {
    let host = one();
    assert_eq!(ask(&mut host.client(), &format!("SELECT '{}'", "x".repeat(100_000_000))), "error 1153");
    let client = &mut host.client();
    let deep = format!("SELECT {}1{}", "(".repeat(10_000), ")".repeat(10_000));
    assert!(ask(client, &deep).starts_with("error 1"));
    assert_eq!(ask(client, "SELECT 1"), "1");
    comes_to_rest(&host);
}

#[test]
fn prepared_statements_are_limited_and_go_with_their_connection() {
    let host = one();
    let mut client = host.client();
    assert_eq!(code((0..2_000).try_for_each(|_| prepare(&mut client, "SELECT 1").map(drop))), 1461);
    assert!(host.metric("buffer_bytes") > 0);
    drop(client);
    comes_to_rest(&host);
}

#[test]
fn clients_that_hoard_prepared_statements_do_not_stop_reads() {
    let host = one();
    host.push("mail", [dated(0).payload(vec![b'x'; 1_000_000])]);
    let hoard = |_| {
        let mut client = host.client();
        for _ in 0..15 {
            let id = prepare(&mut client, "SELECT ?").expect("prepares");
            client.command(&[&[0x18], &id, &[0, 0], &vec![0; 1_000_000]]).expect("sends");
        }
        // Long data has no answer. The answer to a ping shows that the host is done with it.
        client.command(&[&[0x0e]]).expect("sends");
        client.receive().expect("answers");
        client
    };
    let _first = hoard(0);
    assert_eq!(host.metric("buffer_bytes") / 1_000_000, 4, "one connection gets only a part");
    let _others: Vec<Client> = (1..10).map(hoard).collect();
    assert_eq!(ask(&mut host.client(), &format!("SELECT LENGTH(payload) {MAIL}")), "1000000");
}

#[test]
fn a_view_that_is_never_read_expires_long_before_its_statement_would() {
    let host = one();
    let request = OpenRequest { bucket: None, stale: true, keep_ms: u64::MAX };
    host.call(host.sql.views.lend(z4_host::PoolClaim::NO_USER, z4_types::ShardId(1), request));
    until_blocking("the view has expired", || host.metric("lent_views") == 0);
}

#[test]
fn idle_connections_hold_no_thread_and_half_a_login_is_ended() {
    let host = one();
    let mut half = Client::open(&host.address).expect("connects");
    half.receive().expect("a greeting");
    half.stream.get_mut().write_all(&[80, 0]).expect("sends");
    // Both ends are in this process, which may be allowed only 1,024 files.
    let mut idle: Vec<Client> = (0..300).map(|_| host.client()).collect();
    assert_eq!(code(half.receive()), 1159);
    until_blocking("only the idle connections are left", || {
        (host.metric("connections"), host.metric("busy_threads")) == (300, 0)
    });
    assert_eq!(ask(&mut idle[0], "SELECT 1"), "1");
}

#[test]
fn connections_are_limited() {
    let (host, processes) = (one(), Processes::default());
    let mut open: Vec<_> =
        std::iter::from_fn(|| processes.add(host.host.session()).ok()).take(3_000).collect();
    assert_eq!(code(processes.add(host.host.session())), 1040);
    open.pop();
    assert!(processes.add(host.host.session()).is_ok());
}
