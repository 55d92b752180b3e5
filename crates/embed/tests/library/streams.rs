//! Queries that answer with a stream, for readers that are slow, go away, or lose their host.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use z4_embed::{
    ApplyOutcome, Bytes, ErrorKind, HostHandle, LogPosition, MachineCatalog, PlacementRules, ReplicaFault,
    RowMachine, RowReader, RowStore, Shard, ShardTime, StreamQuery,
};
use z4_testkit::until;
use z4_testkit_hosts::TestHosts;

/// Together the items are larger than any single answer can be.
const ITEMS: usize = 300;
const ITEM_BYTES: usize = 64 << 10;

/// Keeps its last command. A stream reads that anew for each item, and counts the items here.
struct Echo(Arc<AtomicUsize>);

impl RowMachine for Echo {
    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        _: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        rows.put(b"last", command);
        Ok(ApplyOutcome::default())
    }

    fn query(&self, _: &dyn RowReader, _: ShardTime, _: &Bytes) -> Result<Bytes, ReplicaFault> {
        Ok(Bytes::new())
    }

    fn stream_query(&self, _: ShardTime, question: &Bytes) -> Option<StreamQuery> {
        if question == "unknown" {
            return None;
        }
        let sent = Arc::clone(&self.0);
        let panics = question == "panic";
        Some(Box::new(move |rows, send| {
            for number in 0..ITEMS {
                send(item(number, &rows.get(b"last")?.unwrap_or_default()))?;
                sent.fetch_add(1, Relaxed);
                assert!(!panics, "as it was asked to");
            }
            Ok(())
        }))
    }
}

fn item(number: usize, last: &[u8]) -> Bytes {
    [&number.to_le_bytes()[..], last, &vec![0; ITEM_BYTES]].concat().into()
}

/// Returns two hosts, and a shard on the first one as host number `caller` sees it.
async fn start(caller: usize, sent: &Arc<AtomicUsize>) -> (TestHosts, Shard) {
    let hosts = TestHosts::new(2).configure(|config| {
        let sent = Arc::clone(sent);
        config.machines = MachineCatalog::new().with("echo", move |_| Echo(Arc::clone(&sent)));
        config.task_shards = 0;
    });
    let hosts = hosts.form();
    let host = HostHandle::from(hosts[caller].handle());
    let shard = host.create_shard("echo", "echo", PlacementRules::new().voters(1).pin("a")).await;
    (hosts, shard.expect("is created"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_shows_one_state_and_waits_for_its_reader_while_commands_go_on() {
    for caller in 0..2 {
        let sent = Arc::default();
        let (_hosts, shard) = start(caller, &sent).await;
        let old = shard.propose("old").await.expect("is applied");
        let mut stream = shard.stream("").await.expect("opens");
        let new = shard.propose("new").await.expect("is applied");
        assert!((old.index..new.index).contains(&stream.index()));

        for number in 0..ITEMS {
            assert!(stream.next().await == Ok(Some(item(number, b"old"))), "item {number}");
            assert!(sent.load(Relaxed) <= number + 16, "the query is at most 1 MiB ahead");
        }
        assert_eq!(stream.next().await, Ok(None));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_that_do_not_read_stop_nothing_and_dropped_ones_make_room() {
    let (_hosts, shard) = start(1, &Arc::default()).await;
    let mut idle = Vec::new();
    for _ in 0..32 {
        idle.push(shard.stream("").await.expect("opens"));
    }
    assert_eq!(shard.stream("").await.err().map(|error| error.kind()), Some(ErrorKind::Overloaded));
    shard.propose("new").await.expect("is applied");
    shard.query("").await.expect("is answered");

    idle.pop();
    until("there is room again", async || shard.stream("").await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_stream_ends_with_an_error() {
    let (mut hosts, shard) = start(1, &Arc::default()).await;
    assert_eq!(shard.stream("unknown").await.err().map(|error| error.kind()), Some(ErrorKind::Invalid));
    let mut stream = shard.stream("panic").await.expect("opens");
    stream.next().await.expect("the first item was sent");
    assert_eq!(stream.next().await.expect_err("has panicked").kind(), ErrorKind::Internal);

    let mut stream = shard.stream_stale("").await.expect("the replica goes on");
    hosts[0].stop();
    hosts[0].start();
    assert_eq!(stream.next().await.expect_err("is lost").kind(), ErrorKind::Unavailable);
}
