//! A host falls silent. Its clients move on, and no running task fails (promise P13).
//!
//! `testing/conformance` has the other outages. This one is about what only Rust has: `z4t`, producers and watches.

use tokio::time::Instant;
use z4_client::{EventType, EventsFrom, QueuePatch, WatchEvents};
use z4_testkit::{Signal, TIMEOUT, assert_latency};

use super::*;

const LEASE: Duration = Duration::from_secs(1);

/// Starts a worker with a free place, and a task that runs until the gate is opened.
async fn running_task(cluster: &Cluster) -> (Process, TaskId) {
    let patch = QueuePatch::new().lease_duration(LEASE).events_kept(1_000);
    cluster.client.create_queue(QUEUE, patch).await.expect("created");
    let id = cluster.push(once("")).await;
    let worker = cluster.worker("jobs --parallel 2", GATED);
    cluster.has_lines("begun", 1).await;
    (worker, id)
}

/// Checks that the worker is back, and that its task ends without having begun again.
async fn ends_well(cluster: &Cluster, id: TaskId) {
    let second = cluster.push(once("")).await;
    cluster.has_lines("begun", 2).await;
    cluster.open_gate();
    cluster.done_once(id).await;
    // SIGSTOP takes a moment, so the old leader may still have leased this one. Then it counts two deliveries, but
    // begins once.
    assert_eq!(cluster.ended(second).await.state, TaskState::Done);
    assert_eq!(cluster.lines("begun"), [id.to_string(), second.to_string()]);
}

#[tokio::test]
async fn p13_a_frozen_leader_fails_no_task_and_every_client_leaves_it() {
    let mut cluster = Cluster::start(3).await;
    let (_worker, id) = running_task(&cluster).await;
    let leader = cluster.servers.leader_of(QUEUE).await.expect("a leader");
    // Each client has a connection of its own to the leader, and a deadline that is far away.
    let connect = async || {
        let builder = Client::builder([cluster.servers[leader].service.address()]);
        let client = builder.timeout(Duration::from_secs(600)).build().expect("an address");
        let _consumer = client.consumer("nothing").run(|_| async { Ok(()) });
        until("it knows all hosts", async || client.addresses_known() >= 3).await;
        client
    };
    let (caller, pusher, watcher) = (connect().await, connect().await, connect().await);
    let later = || once("").delay(Duration::from_secs(3_600));
    let producer = pusher.producer(QUEUE).timeout(Duration::from_secs(600)).build().expect("a producer");
    producer.push(later()).await.expect("pushed");
    let wish =
        WatchEvents { from: EventsFrom::Now, heartbeat: Duration::from_secs(60), ..WatchEvents::new(QUEUE) };
    let mut events = watcher.watch(WatchEvents { types: vec![EventType::Created], ..wish });
    events.next().await.expect("it is open");

    cluster.servers[leader].signal(Signal::STOP).expect("it runs");
    let frozen_at = Instant::now();
    let timed = |what: &str| {
        println!("{what} after {:?}", frozen_at.elapsed());
        assert!(frozen_at.elapsed() < TIMEOUT, "{what} has waited for a deadline");
        assert_latency(what, frozen_at.elapsed(), Duration::from_secs(30));
    };
    tokio::join!(
        async { timed(caller.get(id).await.map(|_| "a call").expect("answered")) },
        async { timed(producer.push(later()).await.map(|_| "a push").expect("answered")) },
        async {
            while events.next().await.expect("it goes on").events.is_empty() {}
            timed("a watch");
        },
        async {
            ends_well(&cluster, id).await;
            timed("the worker");
        },
    );
}

/// To the third host, two frozen ones look as if it were cut off from them.
#[tokio::test]
async fn p17_an_isolated_host_sends_a_long_poll_away_before_its_deadline() {
    let mut cluster = Cluster::start(3).await;
    let id = cluster.push(once("")).await;
    cluster.servers[1..].iter_mut().for_each(|host| host.signal(Signal::STOP).expect("it runs"));

    let address = cluster.servers[0].service.address();
    let headers = ["Content-Type: application/json", "Connect-Timeout-Ms: 600000"];
    let request = format!(r#"{{"id": "{id}", "wait": "60s"}}"#);
    let answer = z4_testkit::http(&address, "POST /z4.v1.Tasks/WaitTask", &headers, &request);
    let answer =
        tokio::time::timeout(Duration::from_secs(50), answer).await.expect("before the wait is over");
    let (status, body) = answer.expect("it answers");
    assert_eq!(status, 503, "{body}");
}

#[tokio::test]
async fn p19_host_keep_waits_for_a_host_whose_removal_was_interrupted() {
    const REPEATED: &str = r#"
z4t host remove peer3 --yes --no-wait
[[ $(z4t host list 2>&1) == *'peer3 is being removed'* ]]
[[ $(z4t host keep peer1 peer2 --yes --dry-run 2>&1) == *'peer3; its replicas'* ]]
[[ $(z4t host keep peer1 peer2 peer3 --yes 2>&1) == *'peer3 is being removed'* ]]
"#;
    let mut cluster = Cluster::start(3).await;
    // Without the second host, the third cannot give up its votes.
    cluster.servers[1].kill().expect("it runs");
    let third_is_needed = async || cluster.client.create(QUEUE, once("")).await.ok();
    until("the others serve", third_is_needed).await;
    assert_eq!(cluster.bash(REPEATED, ""), Ok(()));
}

#[tokio::test]
async fn p19_a_removed_host_that_still_runs_is_not_asked_about_the_members() {
    const THROUGH_REMOVED: &str = r#"
z4t host remove peer4 --yes
Z4_TARGET=$1 z4t host can-stop peer2 --wait 30s
z4t host remove peer3 --yes
Z4_TARGET=$1
preview=$(z4t host keep peer1 --yes --dry-run 2>&1)
[[ $preview == *'peer2; its replicas'* && $preview != *'peer3; its replicas'* ]]
"#;
    let cluster = Cluster::start(4).await;
    let targets = [3, 0].map(|at| cluster.servers[at].service.address()).join(",");
    assert_eq!(cluster.bash(THROUGH_REMOVED, &targets), Ok(()));
}
