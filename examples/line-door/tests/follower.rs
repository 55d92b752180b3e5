//! The door on three real hosts.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use z4_testkit::until_blocking;
use z4_testkit_hosts::{DoorContext, TestHosts};
use z4_types::ShardId;

fn ask(address: &str, line: &str) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(address).expect("connects"), String::new());
    writeln!(stream, "{line}").expect("sends");
    BufReader::new(stream).read_line(&mut answer).expect("is answered");
    answer.trim_end().to_owned()
}

#[test]
fn a_follower_pushes_and_leases_also_after_the_leader_has_died() {
    let open =
        |DoorContext { service, listener }| drop(tokio::spawn(line_door::serve(service, listener.into())));
    let mut hosts = TestHosts::with_doors(3, open).configure(|config| config.task_shards = 1).form();
    hosts.wait_for_preferred_leaders();
    let leader = || hosts.iter().position(|host| host.host().leads(ShardId(1)));
    let leader = until_blocking("the task shard has a leader", leader);
    let [first, second] = [1, 2].map(|step| hosts[(leader + step) % 3].address());

    let id = ask(&first, "push mail hello world");
    let leased = ask(&second, "lease mail");
    let lease = leased.strip_suffix(" hello world").filter(|lease| lease.starts_with(&id)).expect(&leased);
    assert!(ask(&first, "ack nonsense 1").starts_with("error Invalid"));
    ask(&first, "push mail later");

    hosts[leader].kill();
    // A call that was sent to the leader in the moment of its death has an unknown outcome.
    let later = until_blocking("a lease is answered", || {
        Some(ask(&first, "lease mail")).filter(|line| !line.starts_with("error OutcomeUnknown"))
    });
    assert!(later.ends_with(" later"), "the call waits for the election: {later}");
    assert_eq!(ask(&second, &format!("ack {lease}")), "ok");
    hosts.stop();
}
