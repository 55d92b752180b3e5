//! Work that triggers a bug must not hold up the healthy work that the leader sends along with it.

use z4_host::failpoint;
use z4_service::{LeaseRequest, Session};
use z4_tasks::command::{FollowUp, LeaseVerdict, NewTask, Settlement, TargetTask, TaskRef};
use z4_tasks::{PauseInfo, WaitReason};
use z4_testkit::{TIMEOUT, until};
use z4_types::{BucketId, TaskId};

use super::{deadline, on_a_host, push, queue};

/// Leases a task of a queue, and reports this verdict.
async fn work(session: &Session, name: &str, verdict: LeaseVerdict) {
    let lease = LeaseRequest { wait: TIMEOUT / 2, ..LeaseRequest::new(queue(name)) };
    let delivery = session.call_until(deadline()).tasks().lease(lease).await.expect("answers").pop();
    let pick = delivery.unwrap_or_else(|| panic!("queue {name} delivers nothing")).pick;
    let settlements = vec![Settlement::new(pick.id, pick.token, verdict)];
    session
        .call_until(deadline())
        .tasks()
        .settle(settlements)
        .await
        .expect("answers")
        .remove(0)
        .expect("is settled");
}

/// Runs a task in a queue, whose ack creates these tasks in the queue `next`.
async fn follow_up(session: &Session, name: &str, payloads: &[&'static str]) {
    let follow_ups = payloads.iter().map(|&payload| FollowUp {
        queue: queue("next"),
        task: NewTask { payload: payload.into(), ..NewTask::default() },
    });
    push(session, name, NewTask::default()).await;
    work(session, name, LeaseVerdict::AckThen { result: "".into(), follow_ups: follow_ups.collect() }).await;
}

fn after(id: TaskId) -> NewTask {
    NewTask { after: [id].into(), ..NewTask::default() }
}

/// Ends tasks of a queue, whose dependents then trigger a bug. Returns when that has been contained.
async fn fail_dependents(session: &Session, name: &str, count: usize) {
    let tasks = || session.call_until(deadline()).tasks();
    let made = tasks().push(queue(name), None, &vec![NewTask::default(); count]).await.expect("answers");
    let ids = || made.iter().flatten().map(|made| made.id);
    tasks()
        .push(queue("failpoint.dependent.check"), None, &Vec::from_iter(ids().map(after)))
        .await
        .expect("answers");

    tasks().cancel(ids().map(|id| TargetTask::id(id, None)).collect()).await.expect("answers");
    let bugs =
        || session.service().recent_bugs().into_iter().filter(|bug| bug.queue.as_deref() == Some(name));
    until("the quarantine widens", async || bugs().count() > 8).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_keeps_delivering_when_its_dependents_fail() {
    failpoint::arm_process();
    on_a_host(async |session| {
        fail_dependents(session, "mail", 10).await;

        let id = push(session, "mail", NewTask::default()).await;
        assert_eq!(
            session.call().tasks().explain(TaskRef::Id(id)).await.expect("answers").1.why,
            WaitReason::Next
        );
        let dependent = push(session, "mail", after(id)).await;
        work(session, "mail", LeaseVerdict::Ack).await;
        assert_eq!(
            session.call().tasks().explain(TaskRef::Id(dependent)).await.expect("answers").1.why,
            WaitReason::Next
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_page_of_quarantined_notices_holds_up_no_other_queue() {
    failpoint::arm_process();
    on_a_host(async |session| {
        // Notices are stored in the order of their buckets.
        let mut names = ["a", "b"];
        names.sort_by_key(|name| BucketId::of_name(name));
        let [earlier, later] = names;
        fail_dependents(session, earlier, 1_100).await;
        let awaited =
            async || session.call().queues().counts(&queue(earlier)).await.expect("answers").stats.awaited;
        until("all links have become notices", async || awaited().await == 0).await;

        let id = push(session, later, NewTask::default()).await;
        push(session, "next", after(id)).await;
        work(session, later, LeaseVerdict::Ack).await;
        work(session, "next", LeaseVerdict::Ack).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_ups_overtake_one_that_fails_and_it_is_kept() {
    failpoint::arm_process();
    on_a_host(async |session| {
        follow_up(session, "mail", &["before", "failpoint.push.check", "after"]).await;

        for _ in 0..2 {
            work(session, "next", LeaseVerdict::Ack).await;
        }
        let outgoing =
            async || session.call().queues().counts(&queue("mail")).await.expect("answers").stats.outgoing;
        until("only the failing one is left", async || outgoing().await == 1).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_is_explained_by_its_quarantine() {
    failpoint::arm_process();
    on_a_host(async |session| {
        let expiring = NewTask { ttl: Some(z4_types::DurationMs(1)), ..NewTask::default() };
        let id = push(session, "failpoint.timer.check", expiring).await;

        until("the quarantine is named", async || {
            let (_, explained) = session.call().tasks().explain(TaskRef::Id(id)).await.expect("answers");
            matches!(explained.why, WaitReason::QueuePaused(paused) if paused.author == PauseInfo::BY_QUARANTINE)
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_failing_follow_ups_do_not_close_their_queue_to_other_sources() {
    failpoint::arm_process();
    on_a_host(async |session| {
        // Each row fails three times before the next is tried, and the ninth widens the quarantine.
        follow_up(session, "mail", &["failpoint.push.check"; 9]).await;
        until("the quarantine widens", async || session.service().recent_bugs().len() > 8).await;

        follow_up(session, "other", &["good"]).await;
        work(session, "next", LeaseVerdict::Ack).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_link_is_reported_as_a_bug_and_not_as_an_outage() {
    failpoint::arm_process();
    on_a_host(async |session| {
        let id = push(session, "failpoint.link.check", NewTask::default()).await;

        let made = session.call_until(deadline()).tasks().push(queue("next"), None, &[after(id)]).await;
        assert_eq!(made.expect_err("is rejected").kind, z4_types::ErrorKind::Internal);
        let bug = until("the bug is known", async || session.service().recent_bugs().pop()).await;
        assert_eq!(bug.queue.as_deref(), Some("failpoint.link.check"));
    })
    .await;
}
