//! Acks that wait for room. These tests use a one-byte storage quota to make acks wait.

use v1::work_reply::Begin;
use v1::work_request::Handler;
use z4_host::PoolKind;

use super::*;
use crate::door::work::{Work, ack, handler};

const LARGE_RESULT: usize = 2_000;

impl Secured {
    async fn limit_storage(&self, bytes: u64) {
        let quota = Quota { bytes, ..Quota::default() };
        self.change(AccessCommand::SetQuota { user: "ann".into(), quota }).await;
    }

    /// Opens a stream as Ann, whose storage quota is exhausted.
    async fn worker_over_quota(&self, handler: Handler) -> Work {
        let token = self.add_ann(&["consumer", "producer"]).await;
        self.limit_storage(1).await;
        Work::open(self.channel(), Some(&token), vec![handler], &[]).await
    }

    /// Runs the next task as Ann, and returns once its ack is waiting for her quota.
    async fn worker_with_waiting_ack(&self) -> (Work, Begin) {
        let mut work = self.worker_over_quota(handler(1, "mail/a")).await;
        let begin = work.until(|reply| reply.begin.pop()).await;
        send_waiting_ack(&mut work, &begin).await;
        (work, begin)
    }

    fn channel(&self) -> tonic::transport::Channel {
        let host = &self.hosts[0];
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", host.address()));
        z4_proto::gather::secured_channel(&endpoint.expect("an address"), &host.client_tls())
    }

    /// Takes so much of a user's share of `stream_bytes` that no waiting ack fits.
    async fn fill_stream_memory(&self, token: &str) -> z4_host::PoolPermit {
        let service = self.hosts[0].session().service().clone();
        let user = service.login(&encrypted(), Some(token.as_bytes())).await.expect("logs in");
        let pool = service.pool(PoolKind::StreamMemory);
        let mut ballast = pool.nothing(user.claim().to(z4_host::ClaimPurpose::Load));
        ballast.force(pool.size() / 4 * 3);
        ballast
    }

    async fn lease_next(&self) -> TaskId {
        let leased =
            self.admin.lease(LeaseOptions { wait: TIMEOUT / 4, ..LeaseOptions::one("mail/a") }).await;
        leased.expect("is answered").first().expect("a task is due").id
    }

    /// Waits until a task has succeeded, and checks that it ran only once.
    async fn assert_succeeds_once(&self, id: TaskId) {
        let is_done = |task: &z4_client::StoredTask| task.state == v1::TaskState::Done;
        let done = until("it is done", async || self.admin.get(id).await.ok().filter(is_done)).await;
        assert_eq!((done.deliveries, done.failures), (1, 0));
    }
}

async fn send_waiting_ack(work: &mut Work, begin: &Begin) {
    work.say(ack(begin, LARGE_RESULT)).await;
    let warning = work.until(|reply| reply.warnings.pop()).await;
    assert!(warning.contains("will try again") && warning.contains("quota"), "{warning}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_ack_outlives_the_goodbye_of_its_worker() {
    let cluster = Secured::start(1).await;
    let id = cluster.push("mail/a").await;
    let (work, _) = cluster.worker_with_waiting_ack().await;

    work.say(v1::WorkRequest { goodbye: true, ..Default::default() }).await;
    work.end().await.expect("ends well");

    // The worker left with unused credit, which must not keep a new task from others.
    let later = cluster.push("mail/a").await;
    assert_eq!(cluster.lease_next().await, later);

    cluster.limit_storage(0).await;
    cluster.assert_succeeds_once(id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_goodbye_keeps_its_own_ack_and_releases_an_unfinished_task() {
    let cluster = Secured::start(1).await;
    let [finished, unfinished] = [cluster.push("mail/a").await, cluster.push("mail/a").await];
    let mut work = cluster.worker_over_quota(handler(1, "mail/a")).await;
    let begins = work.until(|reply| (reply.begin.len() == 2).then(|| reply.begin.clone())).await;

    work.say(v1::WorkRequest { goodbye: true, ..ack(&begins[0], LARGE_RESULT) }).await;
    work.end().await.expect("ends well");
    assert_eq!(cluster.lease_next().await, unfinished);

    cluster.limit_storage(0).await;
    cluster.assert_succeeds_once(finished).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_ack_outlives_a_broken_stream() {
    let cluster = Secured::start(1).await;
    let id = cluster.push("mail/a").await;
    let (work, _) = cluster.worker_with_waiting_ack().await;

    work.break_off().await;
    cluster.limit_storage(0).await;
    cluster.assert_succeeds_once(id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn orphaned_acks_make_room_for_the_next_stream_of_their_worker() {
    const RESULT_BYTES: usize = 60_000;

    let cluster = Secured::start(1).await;
    let id = cluster.push("mail/a").await;
    let token = cluster.add_ann(&["consumer"]).await;
    cluster.limit_storage(1).await;
    let mut first = Work::open(cluster.channel(), Some(&token), vec![handler(1, "mail/a")], &[]).await;
    let begin = first.until(|reply| reply.begin.pop()).await;
    first.say(ack(&begin, RESULT_BYTES)).await;
    first.until(|reply| reply.warnings.pop()).await;
    first.break_off().await;

    // A host accepts new streams up to this percentage of the user's share.
    let mut ballast = cluster.fill_stream_memory(&token).await;
    while ballast.grow_within(1 << 10, 85).is_ok() {}

    let reconnect = async || {
        Work::open(cluster.channel(), Some(&token), vec![handler(1, "mail/a")], &[&begin])
            .await
            .accepted()
            .await
    };
    let second = until("the worker has reconnected", reconnect).await;
    cluster.limit_storage(0).await;
    second.say(ack(&begin, RESULT_BYTES)).await;
    cluster.assert_succeeds_once(id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_acks_make_room_for_another_worker_that_reconnects() {
    const RESULT_BYTES: usize = 60_000;

    let cluster = Secured::start(1).await;
    let ids = [cluster.push("mail/a").await, cluster.push("mail/b").await];
    let token = cluster.add_ann(&["consumer"]).await;
    cluster.limit_storage(1).await;
    let open = async |id, queue, runs: &[&Begin]| {
        Work::open_named(id, cluster.channel(), Some(&token), vec![handler(1, queue)], runs).await
    };

    let mut waiting = open("waiting", "mail/a", &[]).await;
    let waiting_run = waiting.until(|reply| reply.begin.pop()).await;
    waiting.say(ack(&waiting_run, RESULT_BYTES)).await;
    waiting.until(|reply| reply.warnings.pop()).await;

    let mut busy = open("busy", "mail/b", &[]).await;
    let busy_run = busy.until(|reply| reply.begin.pop()).await;
    busy.break_off().await;

    // A host accepts new streams up to this percentage of the user's share.
    let mut ballast = cluster.fill_stream_memory(&token).await;
    while ballast.grow_within(1 << 10, 85).is_ok() {}

    let reconnect = async || open("busy", "mail/b", &[&busy_run]).await.accepted().await;
    let busy = until("the busy worker has reconnected", reconnect).await;
    busy.say(ack(&busy_run, 0)).await;

    // The other worker has to send its ack again.
    drop(ballast);
    cluster.limit_storage(0).await;
    let resending = open("waiting", "mail/a", &[&waiting_run]).await;
    resending.say(ack(&waiting_run, RESULT_BYTES)).await;
    for id in ids {
        cluster.assert_succeeds_once(id).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_with_runs_in_many_queues_needs_no_more_memory_to_reconnect() {
    const QUEUES: usize = 40;

    let cluster = Secured::start(1).await;
    for number in 0..QUEUES {
        cluster.push(&format!("mail/{number}")).await;
    }
    let token = cluster.add_ann(&["consumer"]).await;
    let handlers = vec![Handler { concurrency: QUEUES as u32, ..handler(1, "mail/*") }];
    let mut first = Work::open(cluster.channel(), Some(&token), handlers.clone(), &[]).await;
    let begins = first.until(|reply| (reply.begin.len() == QUEUES).then(|| reply.begin.clone())).await;

    // Leave the worker what it holds now, and a quarter more for its first extensions.
    let service = cluster.hosts[0].session().service().clone();
    let headroom = service.pool(PoolKind::StreamMemory).used() / 4;
    let mut ballast = cluster.fill_stream_memory(&token).await;
    while ballast.grow_within(1 << 10, 85).is_ok() {}
    ballast.shrink(headroom);
    first.break_off().await;

    let runs = Vec::from_iter(&begins);
    let reconnect =
        async || Work::open(cluster.channel(), Some(&token), handlers.clone(), &runs).await.accepted().await;
    until("the worker has reconnected", reconnect).await;
}

/// The worker may have moved to another host, and have leases that an outdated consumer would give back.
#[tokio::test(flavor = "multi_thread")]
async fn p3_the_orphaned_acks_of_a_broken_stream_open_no_consumer_at_a_new_leader() {
    let cluster = Secured::start(3).await;
    let id = cluster.push("mail/a").await;
    let (work, _) = cluster.worker_with_waiting_ack().await;
    work.break_off().await;

    // Whoever leads now, one of these is a change.
    let registry = cluster.hosts[0].handle().registry();
    let shard = registry.buckets.holder(BucketId::of_name("mail/a")).expect("has a shard");
    for host in ["b", "c"] {
        until("it leads", async || cluster.admin.transfer_leader(shard.0, host).await.is_ok()).await;
    }

    // Each retry of the ack extends its lease. By the third one, a consumer would have been opened.
    for _ in 0..3 {
        let lease_end = async || cluster.admin.get(id).await.expect("exists").lease_until;
        let before = lease_end().await;
        until("the ack is retried", async || lease_end().await != before).await;
    }
    let listed = cluster.admin.consumers(Some("mail/a")).await.expect("are listed").consumers;
    assert!(listed.iter().all(|consumer| consumer.without_stream), "{listed:?}");

    cluster.limit_storage(0).await;
    cluster.assert_succeeds_once(id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orphaned_ack_outlives_the_rotation_of_its_token() {
    let cluster = Secured::start(1).await;
    let id = cluster.push("mail/a").await;
    cluster.add_ann(&["consumer"]).await;
    cluster.limit_storage(1).await;
    let (token, stored) = cluster.hosts[0].session().call().users().new_token();
    let revocation = AccessCommand::RevokeToken { user: "ann".into(), id: stored.id() };
    cluster.change(AccessCommand::AddToken { user: "ann".into(), token: stored }).await;

    let mut work = Work::open(cluster.channel(), Some(&token), vec![handler(1, "mail/a")], &[]).await;
    let begin = work.until(|reply| reply.begin.pop()).await;
    work.say(v1::WorkRequest { goodbye: true, ..ack(&begin, LARGE_RESULT) }).await;
    work.end().await.expect("ends well");

    cluster.change(revocation).await;
    cluster.limit_storage(0).await;
    cluster.assert_succeeds_once(id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_orphaned_ack_of_a_removed_user_does_not_keep_its_task() {
    let cluster = Secured::start(1).await;
    let id = cluster.push("mail/a").await;
    let mut work = cluster.worker_over_quota(handler(1, "mail/a")).await;
    let begin = work.until(|reply| reply.begin.pop()).await;
    work.say(v1::WorkRequest { goodbye: true, ..ack(&begin, LARGE_RESULT) }).await;
    work.end().await.expect("ends well");

    cluster.change(AccessCommand::RemoveUser { name: "ann".into() }).await;
    assert_eq!(cluster.lease_next().await, id);
}

#[tokio::test(flavor = "multi_thread")]
async fn p18_a_waiting_ack_without_memory_frees_its_request_and_is_sent_again() {
    let cluster = Secured::start(1).await;
    let id = cluster.push("mail/a").await;
    let token = cluster.add_ann(&["consumer"]).await;
    cluster.limit_storage(1).await;
    let mut first = Work::open(cluster.channel(), Some(&token), vec![handler(1, "mail/a")], &[]).await;
    let begin = first.until(|reply| reply.begin.pop()).await;

    let service = cluster.hosts[0].session().service().clone();
    let ballast = cluster.fill_stream_memory(&token).await;

    send_waiting_ack(&mut first, &begin).await;
    assert!(service.pool(PoolKind::Requests).used() < LARGE_RESULT);
    drop(ballast);
    cluster.limit_storage(0).await;
    assert_eq!(first.end().await.expect_err("asks for a new stream").code(), tonic::Code::Unavailable);

    let second = Work::open(cluster.channel(), Some(&token), vec![handler(1, "mail/a")], &[&begin]).await;
    second.say(ack(&begin, LARGE_RESULT)).await;
    cluster.assert_succeeds_once(id).await;
}

/// Leaves an ack to a host that has lost the majority, and checks that its request is freed and that it is stored.
async fn orphan_ack_during_outage(result_bytes: usize, is_memory_low: bool) {
    let mut cluster = Secured::start(3).await;
    let id = cluster.push("mail/a").await;
    let token = cluster.add_ann(&["consumer"]).await;
    let mut work = Work::open(cluster.channel(), Some(&token), vec![handler(1, "mail/a")], &[]).await;
    let begin = work.until(|reply| reply.begin.pop()).await;
    let _ballast = if is_memory_low { Some(cluster.fill_stream_memory(&token).await) } else { None };

    (1..3).for_each(|other| cluster.hosts[other].stop());
    work.say(v1::WorkRequest { goodbye: true, ..ack(&begin, result_bytes) }).await;
    work.end().await.expect("ends well");

    let service = cluster.hosts[0].session().service().clone();
    until("the request is freed", async || service.pool(PoolKind::Requests).used() == 0).await;
    cluster.hosts[1].start();
    cluster.assert_succeeds_once(id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p18_an_orphaned_ack_frees_its_request_during_an_outage() {
    orphan_ack_during_outage(LARGE_RESULT, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orphaned_ack_without_a_result_is_never_shed() {
    orphan_ack_during_outage(0, true).await;
}

/// Only the expiry of the lease can tell whether the worker has crashed, or extends the lease through another host.
#[tokio::test(flavor = "multi_thread")]
async fn the_task_of_a_shed_ack_is_left_to_expire_after_a_broken_stream() {
    let cluster = Secured::start(1).await;
    let short_leases = QueuePatch::new().lease_duration(Duration::from_secs(2));
    cluster.admin.create_queue("mail/a", short_leases).await.expect("is created");
    let id = cluster.push("mail/a").await;
    let token = cluster.add_ann(&["consumer"]).await;
    cluster.limit_storage(1).await;
    let mut work = Work::open(cluster.channel(), Some(&token), vec![handler(1, "mail/a")], &[]).await;
    let begin = work.until(|reply| reply.begin.pop()).await;

    let _ballast = cluster.fill_stream_memory(&token).await;
    send_waiting_ack(&mut work, &begin).await;
    work.break_off().await;

    let is_due = |task: &z4_client::StoredTask| task.state == v1::TaskState::Due;
    let due = until("it is due again", async || cluster.admin.get(id).await.ok().filter(is_due)).await;
    assert_eq!((due.interruptions, due.failures), (1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_result_passes_a_waiting_ack() {
    let cluster = Secured::start(1).await;
    let ids = [cluster.push("mail/a").await, cluster.push("mail/a").await];
    let mut work = cluster.worker_over_quota(handler(1, "mail/a")).await;
    let begins = work.until(|reply| (reply.begin.len() == 2).then(|| reply.begin.clone())).await;
    send_waiting_ack(&mut work, &begins[0]).await;

    work.say(ack(&begins[1], z4_types::limits::REASON_BYTES_MAX)).await;
    assert_eq!(work.until(|reply| reply.confirmed.pop()).await, begins[1].run);

    cluster.limit_storage(0).await;
    for id in ids {
        cluster.assert_succeeds_once(id).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_ack_ends_with_its_task() {
    let cluster = Secured::start(1).await;
    let id = cluster.push("mail/a").await;
    let (mut work, begin) = cluster.worker_with_waiting_ack().await;

    assert!(cluster.admin.cancel(&[id]).await.expect("is answered")[0].is_ok());
    assert_eq!(work.until(|reply| reply.lost.pop()).await, begin.run);
}
