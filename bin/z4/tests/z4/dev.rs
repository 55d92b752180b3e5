//! `z4 dev`, and the helper of the client library that starts it.

#[path = "../../../../crates/client/examples/cart.rs"]
#[allow(dead_code, reason = "its `main` uses the default port")]
mod cart;

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use z4_client::{
    Client, DevServer, ErrorKind, HandlerError, LeaseOptions, NewTask, SchedulePatch, Task, TaskState,
    Verdict, WaitResult,
};
use z4_testkit::{TIMEOUT, until_blocking};

const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);

pub(crate) async fn start() -> (DevServer, Client) {
    z4_testkit::begin_test();
    let server = DevServer::start_program(crate::Z4).await.expect("starts");
    let client = Client::builder([server.address()]).timeout(TIMEOUT).build().expect("an address");
    (server, client)
}

/// Leases all tasks that are due, without waiting.
async fn due(client: &Client, queue: &str) -> Vec<Task> {
    client.lease(LeaseOptions { max_tasks: 100, ..LeaseOptions::one(queue) }).await.expect("leases")
}

#[tokio::test]
async fn remind_after_three_days() {
    let began = Instant::now();
    let (_server, client) = start().await;
    let id = client.create("reminders", NewTask::new("ann").delay(3 * DAY).keep(HOUR)).await.expect("pushes");
    let pushed = began.elapsed();
    let remind = |_: Task| async { Ok::<_, HandlerError>(()) };
    let _worker = client.consumer("reminders").run(remind).expect("starts");

    client.advance_clock(3 * DAY - HOUR).await.expect("moves");
    assert_eq!(client.wait(id, Some(Duration::ZERO)).await, Ok(WaitResult::TimedOut(TaskState::Scheduled)));
    client.advance_clock(HOUR).await.expect("moves");
    assert_eq!(client.wait(id, Some(TIMEOUT)).await, Ok(WaitResult::Done("".into())));
    println!("first push after {pushed:?}, done after {:?}", began.elapsed());
}

#[tokio::test]
async fn what_is_due_has_happened_when_the_clock_has_moved() {
    let (_server, client) = start().await;
    let terms =
        async || client.info().await.expect("answers").shards.iter().map(|shard| shard.term).collect();
    let before: Vec<_> = terms().await;
    for queue in ["retried", "leased"] {
        client.create(queue, NewTask::new("x")).await.expect("pushes");
    }
    let nack = Verdict::Nack { delay: Some(DAY), slow_group: None, reason: "later".into() };
    client.settle(&[due(&client, "retried").await[0].settle(nack)]).await.expect("settles");
    assert_eq!(due(&client, "leased").await.len(), 1);
    let short = client.create("short", NewTask::new("x").ttl(HOUR).keep(7 * DAY)).await.expect("pushes");
    let daily = SchedulePatch::new().cron("@every 24h").overlap(z4_client::OverlapPolicy::Allow);
    client.create_schedule("daily", "report", daily).await.expect("is created");

    client.advance_clock(3 * DAY + 12 * HOUR).await.expect("moves");
    assert_eq!(client.get(short).await.expect("is kept").state, TaskState::Expired);
    for (queue, count) in [("retried", 1), ("leased", 1), ("daily", 3)] {
        assert_eq!(due(&client, queue).await.len(), count, "{queue}");
    }
    assert_eq!(terms().await, before, "no election");
    assert_eq!(client.ping().await.expect("answers").warnings, [""; 0]);
    assert_eq!(client.advance_clock(40_000 * DAY).await.expect_err("is too far").field(), Some("by"));
}

#[tokio::test]
async fn a_batch_can_be_larger_than_a_log_file() {
    let (_server, client) = start().await;
    for _ in 0..3 {
        let made = client.create_batch("large", vec![NewTask::new(vec![7; 1 << 20]); 6]).await;
        assert!(made.expect("pushes").iter().all(Result::is_ok));
    }
}

#[tokio::test]
async fn an_ordinary_server_refuses_to_move_its_clock() {
    let mut server = crate::server("env");
    server.start().await.expect("starts");
    let client = Client::connect([server[0].service.address()]).expect("an address");
    let error = client.advance_clock(DAY).await.expect_err("is refused");
    assert!(error.kind() == ErrorKind::Unsupported && error.message().contains("z4 dev"), "{error}");
}

#[test]
fn it_ignores_variables_writes_no_file_and_ends_with_its_input() {
    z4_testkit::begin_test();
    let dir = tempfile::tempdir().expect("a folder");
    let mut server = Command::new(crate::Z4)
        .args(["dev", "--port", "0", "--print-ports", "--exit-with-stdin"])
        .envs([("Z4_NONSENSE", "1"), ("Z4_BIND_ADDR", "192.0.2.1"), ("Z4_CLUSTER_SECRET_FILE", "missing")])
        .current_dir(&dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("runs");
    let mut line = String::new();
    BufReader::new(server.stdout.take().expect("is piped")).read_line(&mut line).expect("reads");
    assert!(line.contains("service_port"), "{line}");
    drop(server.stdin.take());
    until_blocking("the server ends", || server.try_wait().expect("is our child").is_some());
    assert!(server.wait().expect("has ended").success());
    assert_eq!(dir.path().read_dir().expect("is there").count(), 0);
}

#[tokio::test]
async fn the_example_reminds_only_who_has_not_paid() {
    let (_server, client) = start().await;
    for command in ["add ann", "add ann", "add ben", "pay ben"] {
        cart::run(&client, command).await.expect("works");
    }
    client.advance_clock(3 * DAY + HOUR).await.expect("moves");
    let mails = Vec::from_iter(due(&client, "cart/mail").await.into_iter().map(|task| task.payload));
    assert_eq!(mails, ["to ben: here is your receipt", "to ann: your cart is waiting"]);

    let id = client.create("cart/mail", NewTask::new("hello").keep(HOUR)).await.expect("pushes");
    tokio::select! {
        ended = cart::run(&client, "work") => panic!("the worker has ended: {ended:?}"),
        waited = client.wait(id, Some(TIMEOUT)) => assert_eq!(waited, Ok(WaitResult::Done("".into()))),
    }
}
