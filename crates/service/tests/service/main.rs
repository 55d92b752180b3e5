//! The service on real hosts. The tests of the doors check its calls one by one; these check what no door can show.

mod labels;
mod many_queues;
mod partial_results;
mod quarantines;
mod worker_memory;

use std::time::Duration;

use z4_env::{MemoryDisk, MovableClock};
use z4_host::{Config, Host, applied};
use z4_service::{
    AttentionReason, BuiltinCaller, Deadline, HistorySpan, LeaseRequest, QueueSelection, Service, Session,
    with_tasks,
};
use z4_task_shard::TaskShard;
use z4_tasks::command::{DueTime, NewTask};
use z4_testkit::{TIMEOUT, until};
use z4_types::{ClusterVersion, Index, QueueName, TaskId};

fn queue(name: &str) -> QueueName {
    QueueName::new(name).expect("valid")
}

/// Returns the configuration of a host that touches no file.
fn in_memory() -> Config {
    z4_testkit::begin_test();
    let mut config = with_tasks(Config::new("a", "/nowhere/z4", "127.0.0.1:0"), 1);
    (config.disk, config.sizes.segment_bytes) = (std::sync::Arc::new(MemoryDisk::default()), 1 << 20);
    config
}

async fn on_a_host(test: impl AsyncFnOnce(&Session)) {
    let (_stop, stopping) = tokio::sync::watch::channel(false);
    let host = Host::start(in_memory()).await.expect("starts");
    let is_newest = async || host.handle().registry().upgrade.current.cluster() == ClusterVersion::NEWEST;
    until("the cluster has the newest version", is_newest).await;
    test(&Service::start(host.handle().clone(), stopping).session(BuiltinCaller::Anonymous)).await;
}

/// Returns whether the host's only task shard has applied its copy of the registry's policies.
async fn has_policies(host: &Host) -> bool {
    let Some(shard) = host.handle().registry().task_shards().next().map(|shard| shard.id) else {
        return false;
    };
    let recent_bytes = host.handle().router().local.look_at(shard, move |driver| {
        let tasks = applied(driver, shard, Index(0)).ok()?.1.machine.native::<TaskShard>()?;
        Some(tasks.machine().policies().recent_bytes)
    });
    recent_bytes.await.expect("the host runs").is_some_and(|bytes| bytes > 0)
}

fn deadline() -> Deadline {
    Deadline::of(None, TIMEOUT)
}

async fn push(session: &Session, name: &str, task: NewTask) -> TaskId {
    let made = session.call_until(deadline()).tasks().push(queue(name), None, &[task]).await;
    made.expect("answers").remove(0).expect("is created").id
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_in_memory_keeps_a_task_over_a_restart_and_delivers_it_when_its_clock_is_moved() {
    const WEEK: u64 = 7 * 86_400;
    let (clock, (_stop, stopping)) = (MovableClock::default(), tokio::sync::watch::channel(false));
    let config = Config { clock: std::sync::Arc::new(clock.clone()), ..in_memory() };
    let start = async || {
        let host = Host::start(config.clone()).await.expect("starts");
        (Service::start(host.handle().clone(), stopping.clone()).session(BuiltinCaller::Anonymous), host)
    };
    let (session, host) = start().await;
    let task = NewTask { due: DueTime::After(z4_types::DurationMs::from_secs(WEEK)), ..NewTask::default() };
    session.call().tasks().push(queue("mail"), None, &[task]).await.expect("is pushed");
    host.shutdown().await.expect("stops");
    drop(session);

    let (session, _host) = start().await;
    let lease = async |wait| {
        let call = session.call_until(Deadline::of(None, wait));
        call.tasks()
            .lease(LeaseRequest { wait, ..LeaseRequest::new(queue("mail")) })
            .await
            .expect("leases")
            .len()
    };
    assert_eq!(lease(Duration::ZERO).await, 0);
    clock.advance(Duration::from_secs(WEEK));
    assert_eq!(lease(TIMEOUT).await, 1);
    assert!(!std::path::Path::new("/nowhere").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_survey_follows_a_moved_clock_and_writes_nothing() {
    let (clock, (_stop, stopping)) = (MovableClock::default(), tokio::sync::watch::channel(false));
    let config = Config { clock: std::sync::Arc::new(clock), ..in_memory() };
    let host = Host::start(config).await.expect("starts");
    let session = Service::start(host.handle().clone(), stopping).session(BuiltinCaller::Anonymous);
    // A background job writes them soon after the start, and that entry must not be blamed on the survey.
    until("the shard has its first policies", async || has_policies(&host).await).await;

    let after = |minutes: u64| NewTask {
        due: DueTime::After(z4_types::DurationMs::from_secs(60 * minutes)),
        ..NewTask::default()
    };
    session.call().tasks().push(queue("mail"), None, &[after(30), after(90)]).await.expect("is pushed");
    let look_after = async |seconds| {
        session.call().cluster().advance_clock(Duration::from_secs(seconds)).await.expect("moves");
        let selection = QueueSelection { limit: 1, ..QueueSelection::default() };
        let mail = session.call().queues().overview(&selection).await.expect("answers").queues.remove(0);
        (mail.numbers.due.due, mail.numbers.due.in_60_minutes, Vec::from_iter(mail.attention()))
    };
    assert_eq!(look_after(100).await, (0, 1, vec![]));
    assert_eq!(look_after(1_730).await, (1, 1, vec![AttentionReason::NoConsumer]));
    let last = async || host.handle().replicas().await.expect("runs").pop().expect("has the task shard").last;
    let written = last().await;
    assert_eq!(look_after(50).await, (1, 1, vec![AttentionReason::NoConsumer, AttentionReason::Late]));

    let steps = session
        .call()
        .queues()
        .history(Some(&queue("mail")), HistorySpan::Hour)
        .await
        .expect("answers")
        .steps;
    let known: Vec<_> = steps.iter().filter(|step| step.due == 1).collect();
    assert!(known.len() >= 5 && known.is_sorted_by(|a, b| a.lateness < b.lateness), "{steps:?}");
    assert!(steps.len() < 20, "the half hour that was skipped is a gap: {steps:?}");
    assert_eq!(last().await, written);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_poll_without_a_wait_finds_nothing_while_tasks_are_due() {
    on_a_host(async |session| {
        let tasks = vec![NewTask::default(); 100];
        session.call().tasks().push(queue("mail"), None, &tasks).await.expect("is pushed");
        let poll = async |deadline| {
            let leased = session.call_until(deadline).tasks().lease(LeaseRequest::new(queue("mail"))).await;
            leased.map(|tasks| tasks.len())
        };
        let answers = futures_util::future::join_all((0..24).map(|_| poll(deadline()))).await;
        assert_eq!(answers, vec![Ok(1); 24]);

        // The driver stands still for longer than a poll's pause between two checks.
        let (release, released) = std::sync::mpsc::channel::<()>();
        let hang = session.service().handle().router().local.look(move |_| released.recv());
        let answer = tokio::select! {
            biased;
            _ = hang => unreachable!("the driver has not been released"),
            answer = poll(deadline().sooner(Duration::from_millis(400))) => answer,
        };
        assert!(answer.is_err(), "{answer:?}");
        drop(release);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_whose_lease_is_not_stored_in_time_fails_instead_of_finding_nothing() {
    on_a_host(async |session| {
        push(session, "mail", NewTask::default()).await;
        let poll = async |deadline| {
            let lease = LeaseRequest { wait: Duration::from_millis(1), ..LeaseRequest::new(queue("mail")) };
            session.call_until(deadline).tasks().lease(lease).await.map(|tasks| tasks.len())
        };

        let (release, released) = std::sync::mpsc::channel::<()>();
        let hang = session.service().handle().router().local.look(move |_| released.recv());
        let answer = tokio::select! {
            biased;
            _ = hang => unreachable!("the driver has not been released"),
            answer = poll(deadline().sooner(Duration::from_millis(100))) => answer,
        };
        assert_eq!(answer.map_err(|failure| failure.kind), Err(z4_types::ErrorKind::OutcomeUnknown));

        drop(release);
        push(session, "mail", NewTask::default()).await;
        assert_eq!(poll(deadline()).await, Ok(1));
    })
    .await;
}
