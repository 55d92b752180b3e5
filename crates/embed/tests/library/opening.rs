//! New replicas that cannot be opened at first.

use tokio::sync::watch;
use z4_embed::{
    ApplyOutcome, Bytes, Config, Host, LogPosition, MachineCatalog, PlacementRules, ReplicaFault, RowMachine,
    RowReader, RowStore, ShardTime,
};
use z4_testkit::until;

/// A machine that fails to open and counts the attempts, until the test sets the count to None.
struct Unreadable(watch::Sender<Option<u32>>);

impl RowMachine for Unreadable {
    fn apply(
        &mut self,
        _: &mut dyn RowStore,
        _: &LogPosition,
        _: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        Ok(ApplyOutcome::default())
    }

    fn query(&self, _: &dyn RowReader, _: ShardTime, _: &Bytes) -> Result<Bytes, ReplicaFault> {
        Ok(Bytes::new())
    }

    fn reload(&mut self, _: &dyn RowReader) -> Result<(), ReplicaFault> {
        let fails = self.0.send_if_modified(|failures| failures.as_mut().map(|count| *count += 1).is_some());
        if fails { Err(ReplicaFault::corrupt("a planned failure")) } else { Ok(()) }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_cannot_be_opened_delays_no_other_and_is_tried_again() {
    z4_testkit::begin_test();
    let (dir, failures) = (tempfile::tempdir().expect("a directory"), watch::Sender::new(Some(0)));
    let counted = failures.clone();
    let machines = MachineCatalog::new()
        .with_inline("broken", move |_| Unreadable(counted.clone()))
        .with_inline("healthy", |_| Unreadable(watch::Sender::new(None)));
    let mut config = Config::new("a", dir.path(), "127.0.0.1:0").with_machines(machines);
    config.sizes.segment_bytes = 1 << 20;
    let host = Host::start(config).await.expect("starts");
    let broken = host.create_shard("broken", "broken", PlacementRules::new()).await.expect("creates");
    until("opening has failed", || async { failures.borrow().filter(|count| *count > 0) }).await;
    let healthy = host.create_shard("healthy", "healthy", PlacementRules::new()).await.expect("creates");
    until("the other shard answers", || async { healthy.propose("").await.ok() }).await;
    failures.send_replace(None);
    until("the shard answers", || async { broken.propose("").await.ok() }).await;
}
