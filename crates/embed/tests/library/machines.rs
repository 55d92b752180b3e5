//! Users' state machines that hang and panic on real threads. `multiraft/src/worker/tests.rs` has the details.

use std::path::Path;
use std::sync::Arc;

use tokio::sync::RwLock;
use z4_embed::{
    ApplyOutcome, Bytes, Config, Host, LogPosition, MachineCatalog, PlacementRules, ReplicaFault, RowMachine,
    RowReader, RowStore, ShardTime,
};
use z4_testkit::until;

/// The places where a user's code runs. Each is also the kind of a machine that has trouble there.
const PLACES: [&str; 6] = ["new", "reload", "apply", "query", "alarm", "drop"];

/// Stores the length of its last command. It calls its function with the name of each place that it gets to.
struct Troubled(Arc<dyn Fn(&str) + Send + Sync>);

impl RowMachine for Troubled {
    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        _: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        rows.put(b"length", command.len().to_string().as_bytes());
        (self.0)("apply");
        Ok(ApplyOutcome::default())
    }

    fn query(&self, rows: &dyn RowReader, _: ShardTime, _: &Bytes) -> Result<Bytes, ReplicaFault> {
        (self.0)("query");
        Ok(rows.get(b"length")?.unwrap_or_default().into_owned().into())
    }

    fn reload(&mut self, _: &dyn RowReader) -> Result<(), ReplicaFault> {
        (self.0)("reload");
        Ok(())
    }

    fn alarm(
        &self,
        _: &dyn RowReader,
        _: &z4_embed::LeaderTime,
    ) -> Result<Option<z4_embed::ScheduledCommand>, ReplicaFault> {
        (self.0)("alarm");
        Ok(None)
    }
}

impl Drop for Troubled {
    fn drop(&mut self) {
        (self.0)("drop");
    }
}

/// Starts a host with the kind "healthy", and with `kinds`, whose machines call `trouble` at their place.
async fn start(
    dir: &Path,
    kinds: &[&'static str],
    trouble: impl Fn() + Clone + Send + Sync + 'static,
) -> Host {
    z4_testkit::begin_test();
    let _ = tracing_subscriber::fmt().with_test_writer().try_init();
    let machines = kinds.iter().chain(&["healthy"]).fold(MachineCatalog::new(), |machines, &kind| {
        let trouble = trouble.clone();
        let visit = Arc::new(move |place: &str| (place == kind).then(&trouble).unwrap_or_default());
        machines.with(kind, move |_| {
            visit("new");
            Troubled(visit.clone())
        })
    });
    let mut config = Config::new("a", dir, "127.0.0.1:0").with_machines(machines);
    (config.sizes.segment_bytes, config.sizes.log_segments_max) = (1 << 20, 4);
    Host::start(config).await.expect("starts")
}

/// Creates a shard for each place and calls it. Returns when the health report names the `stopped` ones with `why`.
async fn provoke(host: &Host, stopped: &[&str], why: &str) {
    for kind in PLACES {
        let shard = host.create_shard(kind, kind, PlacementRules::new()).await.expect("creates");
        tokio::spawn(async move {
            shard.propose(vec![0; 300_000]).await?;
            shard.query("").await
        });
    }
    for name in stopped {
        let names_it = |warning: &String| warning.contains(&format!("({name})")) && warning.contains(why);
        until(name, || async { host.warnings().into_iter().find(names_it) }).await;
    }
}

/// Writes to a healthy shard until the first log files, which have the entries of the others, were given back.
async fn outlive_the_log(host: &Host, dir: &Path) {
    let healthy = host.create_shard("healthy", "healthy", PlacementRules::new()).await.expect("creates");
    let wal = Config::single("a", dir).peer_dir.join("wal");
    let files = std::fs::read_dir(wal).expect("is there").map(|file| file.expect("is listed").path());
    let newest =
        files.filter(|path| path.extension().is_some_and(|end| end == "wal")).max().expect("a log file");
    until("the log moves on", || async {
        healthy.propose(vec![0; 100_000]).await.expect("is not delayed");
        (!newest.exists()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn machines_that_hang_delay_neither_other_shards_nor_checkpoints_nor_the_stop() {
    let (dir, gate) = (tempfile::tempdir().expect("a directory"), Arc::new(RwLock::new(())));
    let _closed = Arc::clone(&gate).write_owned().await;
    let host = start(dir.path(), &PLACES, move || drop(gate.blocking_read())).await;
    provoke(&host, &["apply", "query", "alarm"], "is hung").await;
    // A machine may take minutes to open.
    provoke(&host, &["new", "reload"], "slow").await;
    outlive_the_log(&host, dir.path()).await;
    host.shutdown().await.expect("stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mended_machine_goes_on_at_the_entry_that_panicked_whatever_happened_in_between() {
    let dir = tempfile::tempdir().expect("a directory");
    let host = start(dir.path(), &PLACES, || panic!("a bug")).await;
    provoke(&host, &["new", "reload", "apply", "alarm"], "panicked: a bug").await;
    for name in ["apply", "query"] {
        let error = host.shard(name).await.expect("exists").query("").await.expect_err("fails");
        assert!(error.to_string().contains("panicked: a bug"), "{error}");
    }
    outlive_the_log(&host, dir.path()).await;
    host.shutdown().await.expect("stops");

    let host = start(dir.path(), &[], || {}).await;
    let says_so = |warning: &String| warning.contains("no state machine for the kind apply");
    until("the missing kind is named", || async { host.warnings().into_iter().find(says_so) }).await;
    outlive_the_log(&host, dir.path()).await;
    host.shutdown().await.expect("stops");

    let host = start(dir.path(), &PLACES, || {}).await;
    let is_well = || !host.warnings().iter().any(|warning| warning.contains("state machine"));
    until("all replicas run", || async { is_well().then_some(()) }).await;
    assert_eq!(host.shard("apply").await.expect("exists").query("").await.expect("answers").bytes, "300000");
}

#[test]
fn the_code_in_the_guide_is_the_whole_example() {
    let blocks =
        include_str!("../../../../docs/state-machines/writing-a-state-machine.md").split("```rust\n").skip(1);
    let shown: Vec<&str> = blocks.filter_map(|block| block.split("```").next()).collect();
    let example = include_str!("../../examples/guide.rs").split_once("\n\n").expect("it has a comment").1;
    assert_eq!(shown.join("\n"), example);
}

/// A machine that adds its commands. The old build knows only small numbers, and the new one all.
struct Adder<N>(std::marker::PhantomData<fn() -> N>);

impl<N: serde::Serialize + serde::de::DeserializeOwned + Into<u64> + 'static> z4_embed::TypedMachine
    for Adder<N>
{
    type Command = N;
    type Answer = ();
    type Query = ();
    type Reply = u64;
    type Event = ();

    fn apply(&self, context: &mut z4_embed::CommandContext<'_, ()>, number: N) -> Result<(), ReplicaFault> {
        context.put("sum", &(context.get("sum")?.unwrap_or(0) + number.into()))
    }

    fn query(&self, table: &z4_embed::TableReader<'_>, (): ()) -> Result<u64, ReplicaFault> {
        Ok(table.get("sum")?.unwrap_or(0))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_is_refused_never_gets_into_the_log_and_an_id_is_for_one_command() {
    z4_testkit::begin_test();
    let dir = tempfile::tempdir().expect("a directory");
    let old =
        MachineCatalog::new().with("adder", |_| z4_embed::JsonMachine(Adder::<u8>(std::marker::PhantomData)));
    let host =
        Host::start(Config::new("a", dir.path(), "127.0.0.1:0").with_machines(old)).await.expect("starts");
    let new = host
        .create_shard("adder", "sum", PlacementRules::new())
        .await
        .expect("creates")
        .typed::<Adder<u64>>();
    let once = new.with_id(z4_embed::RequestId(7));
    let first = once.propose(&1).await.expect("both builds know it").index;
    let refused = [
        new.propose(&1_000).await.err(),
        new.propose_batch(&[1, 1_000]).await.err(),
        new.commit(&1_000).await.err(),
    ];
    assert_eq!(new.query(&()).await.expect("answers").index, first, "the log has not grown");
    let reused =
        [once.propose(&2).await.err(), once.commit(&2).await.err(), once.propose_batch(&[1]).await.err()];
    for error in refused.into_iter().chain(reused) {
        assert_eq!(error.map(|error| error.kind()), Some(z4_embed::ErrorKind::Invalid));
    }
    assert_eq!(once.propose(&1).await.expect("is a repeat").index, first);
    assert_eq!(new.query(&()).await.expect("answers").value, 1);
}

/// Counts its commands, adds their numbers, and stores their documents one level deeper than it has got them.
struct Totals;

impl z4_embed::TypedMachine for Totals {
    type Command = (f64, serde_json::Value);
    /// The inverse of the sum.
    type Answer = f64;
    type Query = ();
    type Reply = (u32, f64);
    type Event = ();

    fn apply(
        &self,
        context: &mut z4_embed::CommandContext<'_, ()>,
        (number, document): Self::Command,
    ) -> Result<f64, ReplicaFault> {
        let (count, sum) = self.query(&context.table(), ())?;
        context.put("count", &(count + 1))?;
        context.put("sum", &(sum + number))?;
        context.put("document", &[[document]])?;
        Ok(1.0 / (sum + number))
    }

    fn query(&self, table: &z4_embed::TableReader<'_>, (): ()) -> Result<(u32, f64), ReplicaFault> {
        table.get::<serde_json::Value>("document")?;
        Ok((table.get("count")?.unwrap_or(0), table.get("sum")?.unwrap_or(0.0)))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_would_store_unreadable_json_has_no_effect() {
    z4_testkit::begin_test();
    let dir = tempfile::tempdir().expect("a directory");
    let machines = MachineCatalog::new().with("totals", |_| z4_embed::JsonMachine(Totals));
    let host = Host::start(Config::new("a", dir.path(), "127.0.0.1:0").with_machines(machines))
        .await
        .expect("starts");
    let shard = host.create_shard("totals", "totals", PlacementRules::new()).await.expect("creates");
    let shard = shard.typed::<Totals>();
    let nested = |depth| (0..depth).fold(serde_json::Value::Null, |inner, _| vec![inner].into());
    let outcome = async |command| shard.propose(&command).await.map(drop).map_err(|error| error.kind());

    assert_eq!(outcome((f64::MAX, nested(125))).await, Ok(()));
    assert_eq!(outcome((f64::MAX, nested(0))).await, Err(z4_embed::ErrorKind::Invalid));
    assert_eq!(outcome((0.0, nested(126))).await, Err(z4_embed::ErrorKind::Invalid));
    assert_eq!(shard.query(&()).await.expect("answers").value, (1, f64::MAX));

    // Here only the answer is infinite.
    assert_eq!(outcome((-f64::MAX, nested(0))).await, Err(z4_embed::ErrorKind::AlreadyExists));
    assert_eq!(shard.query(&()).await.expect("answers").value, (2, 0.0));
}
