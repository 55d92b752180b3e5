//! Commands and queries that compute for as long as the test likes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};

use tempfile::TempDir;
use z4_embed::{
    ApplyOutcome, Bytes, Config, Host, LogPosition, LongQuery, MachineCatalog, PlacementRules, ReplicaFault,
    RowMachine, RowReader, RowStore, ShardTime,
};
use z4_testkit::until;

/// A machine whose queries, and whose commands unless they are empty, go on until it is released.
#[derive(Clone, Default)]
struct Endless {
    running: Arc<AtomicU32>,
    is_released: Arc<AtomicBool>,
}

impl Endless {
    fn work(&self, rows: &dyn RowReader) {
        self.running.fetch_add(1, SeqCst);
        while !self.is_released.load(SeqCst) && rows.get(b"key").is_ok() {}
        self.running.fetch_sub(1, SeqCst);
    }

    async fn runs(&self, count: u32) {
        until(&format!("{count} calls are running"), || async { self.running.load(SeqCst) == count }).await;
    }

    async fn start(&self) -> (TempDir, Host) {
        z4_testkit::begin_test();
        let dir = tempfile::tempdir().expect("a directory");
        let [inline, threaded] = [self.clone(), self.clone()];
        let machines = MachineCatalog::new()
            .with_inline("inline", move |_| inline.clone())
            .with("threaded", move |_| threaded.clone());
        let mut config = Config::new("a", dir.path(), "127.0.0.1:0").with_machines(machines);
        config.sizes.segment_bytes = 1 << 20;
        (dir, Host::start(config).await.expect("starts"))
    }
}

impl RowMachine for Endless {
    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        _: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        if !command.is_empty() {
            self.work(rows);
        }
        Ok(ApplyOutcome::default())
    }

    fn query(&self, _: &dyn RowReader, _: ShardTime, _: &Bytes) -> Result<Bytes, ReplicaFault> {
        unreachable!("all queries are long")
    }

    fn long_query(&self, _: ShardTime, _: &Bytes) -> Option<LongQuery> {
        let this = self.clone();
        Some(Box::new(move |rows| {
            this.work(rows);
            Ok(Bytes::new())
        }))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_that_compute_without_end_do_not_hold_up_another_one() {
    let machine = Endless::default();
    let (_dir, host) = machine.start().await;
    let mut calls = Vec::new();
    for (count, name) in (1..).zip(["first", "second"]) {
        let busy = host.create_shard("inline", name, PlacementRules::new()).await.expect("creates");
        calls.push(tokio::spawn(async move { busy.propose("work").await.map(drop) }));
        machine.runs(count).await;
    }

    let other = host.create_shard("inline", "other", PlacementRules::new()).await.expect("creates");
    other.propose("").await.expect("is answered meanwhile");

    machine.is_released.store(true, SeqCst);
    for call in calls {
        call.await.expect("no panic").expect("is answered in the end");
    }
    other.propose("").await.expect("is answered afterwards");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_stops_when_its_caller_has_gone() {
    let machine = Endless::default();
    let (_dir, host) = machine.start().await;
    for kind in ["inline", "threaded"] {
        let shard = host.create_shard(kind, kind, PlacementRules::new()).await.expect("creates");
        let call = tokio::spawn(async move { shard.query("").await.map(drop) });
        machine.runs(1).await;
        call.abort();

        // After a minute, a query of a threaded machine would end anyway.
        let wait = z4_testkit::Poller::at_most(std::time::Duration::from_secs(40));
        wait.until("the query has ended", || async { machine.running.load(SeqCst) == 0 }).await.expect(kind);
    }
}
