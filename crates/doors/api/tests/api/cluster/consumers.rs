//! What workers, pull streams and long polls see when their leader changes or their bucket moves.

use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;
use z4_client::{ConnectionState, NewTask, PullOptions, QueuePatch, StopReason, TaskPatch};
use z4_proto::convert::pb_duration;
use z4_proto::reason;
use z4_proto::status::FailureExt as _;
use z4_proto::v1::pull_request::{Credit, Drain, Message, Open, Settle};
use z4_proto::v1::{self, events_client::EventsClient, tasks_client::TasksClient};
use z4_server_sim::world::simulated_test;
use z4_testkit::{TIMEOUT, until};
use z4_types::{DurationMs, ErrorKind, Failure, ShardId};

use super::machines::{Cluster, NAMES};
use super::split::{moving_queues, settled};

type Stream = (mpsc::Sender<v1::PullRequest>, Streaming<v1::PullReply>);

pub(super) async fn connect(cluster: &Cluster, at: usize) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{}", cluster.machines[at].address())).expect("valid");
    z4_proto::gather::connect(&endpoint.initial_stream_window_size(64 << 10)).await.expect("connects")
}

/// Opens a stream at the leader and sends `messages`. Its leases outlast the stream and the test.
async fn pull(cluster: &Cluster, queue: &str, messages: Vec<Message>) -> Stream {
    let lease_duration = Some(pb_duration(DurationMs::from_secs(3_600)));
    let open = Open { queue: queue.into(), keep_leases: true, lease_duration, ..Open::default() };
    let (sender, requests) = mpsc::channel(8);
    for message in std::iter::once(Message::Open(open)).chain(messages) {
        sender.try_send(v1::PullRequest { message: Some(message) }).expect("there is room");
    }
    let mut tasks = TasksClient::new(connect(cluster, cluster.leader(queue).await).await);
    (sender, tasks.pull(ReceiverStream::new(requests)).await.expect("opens").into_inner())
}

/// Returns a stream of which the server knows that it wants no more tasks.
pub(super) async fn draining(cluster: &Cluster, queue: &str) -> Stream {
    until("the stream is draining", || async {
        let messages = vec![Message::Drain(Drain {}), Message::Settle(Settle::default())];
        let (sender, mut replies) = pull(cluster, queue, messages).await;
        for _ in ["opened", "settled"] {
            replies.message().await.ok()??;
        }
        Some((sender, replies))
    })
    .await
}

pub(super) async fn end_of(stream: &mut Stream) -> Failure {
    let end = timeout(TIMEOUT, stream.1.message()).await.expect("the stream ends");
    Failure::from_status(&end.expect_err("says why"))
}

#[test]
fn a_draining_consumer_is_told_to_reconnect_when_the_leader_changes() {
    simulated_test(|| async {
        let (cluster, queue) = (Cluster::start().await, &moving_queues(1)[0]);
        let mut stream = draining(&cluster, queue).await;
        // Whoever leads now, one of these is a change.
        for host in &NAMES[..2] {
            until("it leads", || async { cluster.client(0).transfer_leader(2, host).await.ok() }).await;
        }
        assert_eq!(end_of(&mut stream).await.kind, ErrorKind::Unavailable);
    });
}

#[test]
fn a_managed_stream_learns_of_a_cancel_and_of_a_pause() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let client = cluster.client(0);
        let id = client.create("mail", NewTask::text("ann")).await.expect("creates");
        let options = PullOptions { managed: true, ..PullOptions::new("mail") };
        let mut stream = client.pull(options).await.expect("opens");
        let tasks = stream.next_batch().await.expect("delivers").expect("is open");

        client.cancel(&[id]).await.expect("cancels");
        assert_eq!(stream.next_batch().await.expect("has news").map(|tasks| tasks.len()), Some(0));
        assert_eq!(stream.take_revoked(), [(tasks[0].token, StopReason::Cancelled)]);
        assert!(!stream.take_paused());

        client.pause_queue("mail", "", "").await.expect("pauses");
        assert_eq!(stream.next_batch().await.expect("has news").map(|tasks| tasks.len()), Some(0));
        assert_eq!([stream.take_paused(), stream.take_paused()], [true, false]);
        assert_eq!(stream.take_revoked(), []);
    });
}

#[test]
fn a_patch_can_remove_all_metadata() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let client = cluster.client(0);
        let id =
            client.create("mail", NewTask::text("ann").metadata("tenant", "acme")).await.expect("creates");
        client.update(id, TaskPatch::new().clear_metadata()).await.expect("updates");
        assert_eq!(client.get(id).await.expect("exists").metadata.len(), 0);
    });
}

/// Shards have one replica here, so that no election can end the streams.
#[test]
fn after_a_move_draining_consumers_are_told_and_unsent_tasks_are_given_back() {
    simulated_test(|| async {
        const COUNT: u64 = 7;
        let (cluster, queue) = (Cluster::replicated(1).await, &moving_queues(1)[0]);
        let client = cluster.client(0);
        let leased = async || client.get_queue(queue).await.ok().map(|queue| queue.leased);
        // This consumer reads nothing. So HTTP/2 takes the first tasks, and the others wait at the server.
        let stuck =
            pull(&cluster, queue, vec![Message::Credit(Credit { tasks: 100, bytes: 32 << 20 })]).await;
        for _ in 0..COUNT {
            client.create(queue, NewTask::new(vec![1_u8; 512 << 10])).await.expect("created");
        }
        until("all are leased", || async { leased().await.filter(|count| *count == COUNT) }).await;
        let mut stream = draining(&cluster, queue).await;

        client.split_shard("tasks-2", "half").await.expect("splits");
        assert_eq!(end_of(&mut stream).await.reason, reason::BUCKET_MOVED);
        drop(stuck);
        until("some are given back", || async { leased().await.filter(|count| *count < COUNT) }).await;
    });
}

#[test]
fn long_polls_end_although_their_bucket_moves_again_and_again() {
    simulated_test(|| async {
        let (cluster, queue) = (Cluster::start().await, &moving_queues(1)[0]);
        let client = cluster.client(0);
        client.create_queue(queue, QueuePatch::new().events_kept(10)).await.expect("made");
        let wait = Some(pb_duration(DurationMs::from_secs(5)));
        let poll = async |at| {
            let channel = connect(&cluster, at).await;
            let (mut tasks, mut events) = (TasksClient::new(channel.clone()), EventsClient::new(channel));
            let lease = v1::LeaseTasksRequest { queue: queue.clone(), wait, ..Default::default() };
            let list = v1::ListEventsRequest { queue: queue.clone(), wait, ..Default::default() };
            let (leased, listed) = tokio::join!(tasks.lease_tasks(lease), events.list_events(list));
            // An election can end a poll as well.
            for status in leased.err().into_iter().chain(listed.err()) {
                assert!(
                    matches!(
                        Failure::from_status(&status).kind,
                        ErrorKind::Unavailable | ErrorKind::OutcomeUnknown
                    ),
                    "{status}"
                );
            }
        };
        let moves = async {
            for round in 0..u32::MAX {
                let name = format!("half-{round}");
                client.split_shard("tasks-2", &name).await.expect("splits");
                settled(&cluster, 0, 3).await;
                // The leader of the registry may change meanwhile.
                while let Err(error) = client.delete_shard(&name).await {
                    if error.kind() == ErrorKind::NotFound {
                        break;
                    }
                    assert_eq!(error.kind(), ErrorKind::OutcomeUnknown, "{error}");
                }
                settled(&cluster, 0, 2).await;
            }
        };
        // A poll that begins anew with each move lasts until the server's deadline of 70 seconds.
        let polls = timeout(TIMEOUT / 2, async { tokio::join!(poll(0), poll(1), poll(2)) });
        tokio::select! {
            ended = polls => assert!(ended.is_ok(), "the polls still wait"),
            () = moves => {}
        }
    });
}

/// Without leaders, a pattern finds no queues. That must not look like having no work.
#[test]
fn a_worker_knows_when_its_host_has_no_leaders_even_if_no_queue_is_open() {
    for source in ["mail", "nothing/*"] {
        simulated_test(move || async move {
            let mut cluster = Cluster::start().await;
            let consumer = cluster.client(0).consumer(source).run(|_| async { Ok(()) }).expect("starts");
            let mut connection = consumer.connection();
            connection.wait_for(|state| *state == ConnectionState::Open).await.expect("it runs");

            cluster.kill(1);
            cluster.kill(2);
            for words in ["has no leader", "open the stream on another host"] {
                let says_so = |state: &ConnectionState| matches!(state, ConnectionState::Broken(error) if error.message().contains(words));
                timeout(TIMEOUT, connection.wait_for(says_so)).await.expect(words).expect("it runs");
            }
        });
    }
}

/// The search for queues waits for an election once, and not for each pattern.
#[test]
fn a_shard_without_a_leader_does_not_keep_many_patterns_from_the_other_shards() {
    simulated_test(|| async {
        let mut cluster = Cluster::replicated(1).await;
        let mut leaders = Vec::new();
        for number in 0..20 {
            let queue = format!("t{number}/jobs");
            leaders.push((cluster.leader(&queue).await, queue));
        }
        // The first host must stay up, because it has the only voter of the registry.
        leaders.sort_unstable();
        let ((up, queue), (down, lost_queue)) = (&leaders[0], &leaders[leaders.len() - 1]);
        assert!(up < down, "the shards are on two hosts");
        let client = cluster.client(*up);
        for each in [queue, lost_queue] {
            client.create(each, NewTask::new("first")).await.expect("created");
        }
        let shard = ShardId(client.get_queue(lost_queue).await.expect("exists").shard);
        cluster.kill(*down);
        let host = cluster.machines[*up].handle();
        until("the leader is missed", || async { host.leader(shard).is_none().then_some(()) }).await;

        let patterns = (0..20).map(|number| format!("t{number}/*"));
        let builder = patterns.fold(client.consumer("other/*"), |builder, pattern| builder.and(pattern));
        let consumer = builder.total(1).run(|_| async { Ok(()) }).expect("starts");
        timeout(std::time::Duration::from_secs(5), consumer.ended()).await.expect("the task runs");
    });
}
