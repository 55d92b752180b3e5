//! The report card: three real hosts get one fault after the other, while clients use tasks and keys.
//!
//! The ledger of `z4-testkit` judges the tasks, and `kv_clients.rs` the keys. After each fault, the replicas must agree
//! again without help.
//!
//! # Not here
//! - Hosts that hang, and two faults at a time: `stalls.rs`. Needless elections: `leader_stability.rs`.

mod faults;
mod kv_clients;
pub(crate) mod leader_stability;
pub(crate) mod stalls;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tokio::task::JoinSet;
use z4_client::{Client, NewTask};
use z4_env::{Rng as _, SeededRng};
use z4_testkit::crash::{CrashReport, CrashTest, LoadConfig, Violation};
use z4_testkit::{Servers, TIMEOUT, say};

use super::store::WAIT;
use super::tools;
use crate::workspace;
use faults::Fault;

pub(super) const TOOLS: &[&str] = &["faketime", "eatmydata", "network"];
/// A push to this queue measures how long a fault of its leader holds up a client.
const PROBE: &str = "probe";
/// If that push takes longer than this, the logs are kept. A client needs 2.5 s to leave a silent host.
const SLOW: Duration = Duration::from_secs(3);

/// What the faults were, and what they have caused besides the answers to clients.
#[derive(Default)]
struct Tally {
    counts: BTreeMap<Fault, usize>,
    pauses: BTreeMap<Fault, Vec<Duration>>,
    /// How often a host has ended because its disk had no byte left.
    exits: usize,
}

pub(super) async fn run(programs: &Path, minutes: u64, skips_fsync: bool, seed: Option<u64>) -> Result<()> {
    let seed = workspace::seed_or_random(seed)?;
    eprintln!("report: seed {seed}");

    let mut servers = faults::start(programs, skips_fsync).await?;
    let (mut rng, began, history) = (SeededRng::new(seed), Instant::now(), kv_clients::History::default());
    let (end, mut workers, mut tally) =
        (began + Duration::from_secs(60 * minutes), JoinSet::new(), Tally::default());
    for (number, server) in (0..6).zip(servers.iter().cycle()) {
        workers.spawn(kv_clients::work(server.admin(), rng.fork(100 + number), history.clone(), end));
    }
    let client = Client::builder(servers.addresses()).timeout(TIMEOUT).build()?;

    // The shortest run is that of the quick suite, which shares the machine with other tests.
    let load = if minutes > 1 {
        LoadConfig::light(seed)
    } else {
        LoadConfig { rate: 150.0, ..LoadConfig::light(seed) }
    };
    let mut test = CrashTest::start(&mut servers, load)?;
    let mut healed = Ok(());
    for fault in Fault::ALL.into_iter().cycle() {
        if healed.is_err() || Instant::now() >= end && tally.counts.contains_key(&fault) {
            break;
        }
        healed = round(&mut test, &client, fault, &mut rng, &mut tally).await;
        healed = healed
            .and(settle(&mut test, programs, fault == Fault::FlippedBits).await)
            .with_context(|| format!("after {fault:?}"));
        eprintln!(
            "{:>5} s  {fault:?}: {} tasks acked, {} kinds of violations",
            began.elapsed().as_secs(),
            test.counts().acked,
            test.so_far().violations.len()
        );
    }
    if healed.is_ok() {
        workers.join_all().await;
    }
    test.stop_pushing();
    let serves = test.servers.check().is_ok() && client.create(PROBE, NewTask::new("last")).await.is_ok();
    let report = if serves { test.finish(TIMEOUT, |_| {}).await? } else { test.give_up() };
    let history = history.lock().clone();
    let wrong = Vec::from_iter(history.iter().flat_map(|calls| kv_clients::violations(calls)));
    let mut rows = table(&report, &history.concat(), wrong.len(), tally, began.elapsed());
    rows.insert(0, ("faults from which the cluster has not recovered".into(), healed.is_err().into()));
    say!("| figure | this run |\n|---|---|");
    rows.iter().for_each(|(figure, value)| say!("| {figure} | {value} |"));
    std::fs::write(
        workspace::target_dir()?.join("report.json"),
        serde_json::to_string_pretty(&BTreeMap::from_iter(rows))?,
    )?;
    healed.with_context(|| Vec::from_iter(servers.iter().map(|server| server.log_tail())).join("\n"))?;
    ensure!(
        report.is_clean() && wrong.is_empty(),
        "promises were broken:\n{report}  the first wrong call on a key: {:?}",
        wrong.first()
    );
    Ok(())
}

async fn round(
    test: &mut CrashTest<'_>,
    client: &Client,
    fault: Fault,
    rng: &mut SeededRng,
    tally: &mut Tally,
) -> Result<()> {
    test.watch(Duration::from_millis(500 + rng.below(2_000)), |_| false).await?;
    client.create(PROBE, NewTask::new("before")).await?;
    let leader = test.servers.leader_of(PROBE).await?;
    let (victim, client) = (if rng.chance(1, 2) { leader } else { rng.below(3) as usize }, client.clone());
    test.outage_begins();
    let began = Instant::now();
    fault.begin(test.servers, victim, rng).await?;
    let probe =
        tokio::spawn(
            async move { client.create(PROBE, NewTask::new("during")).await.map(|_| began.elapsed()) },
        );
    tokio::time::sleep(Duration::from_millis(
        if fault == Fault::Blackout { 0 } else { 4_000 } + rng.below(3_000),
    ))
    .await;
    fault.end(test.servers, victim).await?;
    // A supervisor would do this.
    if fault == Fault::FullDisk && test.servers[victim].check().is_err() {
        test.servers[victim].wait()?;
        test.servers[victim].start()?;
        tally.exits += 1;
    }
    let pause = probe.await??;
    if pause > SLOW {
        keep_logs(test.servers, &format!("{fault:?}-{}", tally.counts.values().sum::<usize>()))?;
    }
    tally.pauses.entry(fault).or_default().extend((victim == leader).then_some(pause));
    *tally.counts.entry(fault).or_default() += 1;
    Ok(())
}

/// Copies the logs of all hosts to where they outlast the test.
fn keep_logs(servers: &Servers, round: &str) -> Result<()> {
    let folder = workspace::target_dir()?.join("report-card").join(round);
    std::fs::create_dir_all(&folder)?;
    for server in servers.iter() {
        std::fs::write(folder.join(format!("{}.log", server.id)), server.log())?;
    }
    eprintln!("the logs of this round are in {}", folder.display());
    Ok(())
}

/// Waits until the cluster could take another fault.
async fn settle(test: &mut CrashTest<'_>, programs: &Path, is_damaged: bool) -> Result<()> {
    test.servers.check()?;
    let z4t = tools::z4t(programs, ("Z4_TARGET", test.servers.addresses().join(",")));
    let is_well = async || {
        for host in 1..=test.servers.len() {
            tools::with_words(z4t(), &format!("host can-stop peer{host}")).await?;
        }
        tools::with_words(z4t(), if is_damaged { "shard verify --deep" } else { "shard verify" })
            .await
            .map(|_| true)
    };
    WAIT.until("all replicas work and agree", is_well).await?;
    test.outage_ends();
    Ok(())
}

fn table(
    report: &CrashReport,
    calls: &[kv_clients::Call],
    not_linearizable: usize,
    mut tally: Tally,
    took: Duration,
) -> Vec<(String, u64)> {
    let faults = |fault| tally.counts.get(&fault).copied().unwrap_or(0);
    let others = [Violation::TokenReused, Violation::Phantom, Violation::Unanswered, Violation::Other];
    let rows = [
        ("tasks lost", report.count(Violation::Lost)),
        ("tasks delivered after their ack", report.count(Violation::Redelivered)),
        ("tasks delivered early", report.count(Violation::Early)),
        ("tasks created twice", report.count(Violation::Duplicated)),
        ("calls on keys that are not linearizable, including lost writes", not_linearizable),
        ("other violations", others.map(|violation| report.count(violation)).iter().sum()),
        ("seconds", took.as_secs() as usize),
        ("tasks pushed, delivered and acked", report.acked as usize),
        ("deliveries that were repeated before an ack (2 % are on purpose)", report.redelivered as usize),
        ("calls on keys", calls.len()),
        ("of those, writes without an answer", calls.iter().filter(|call| call.revision.is_none()).count()),
        ("kills", faults(Fault::Kill)),
        ("freezes", faults(Fault::Freeze)),
        ("partitions", faults(Fault::Partition)),
        ("power cuts of one host", faults(Fault::PowerCut)),
        ("power cuts of all hosts", faults(Fault::Blackout)),
        ("clock steps, of up to two days", faults(Fault::ClockStep)),
        ("full disks", faults(Fault::FullDisk)),
        ("of those, the host ended and was started again", tally.exits),
        ("flipped bits in all data files of a host", faults(Fault::FlippedBits)),
        ("changes of members: a host with a new disk", faults(Fault::NewDisk)),
    ];
    let mut rows = Vec::from(rows.map(|(figure, value)| (figure.to_owned(), value as u64)));
    for (fault, what) in [
        (Fault::Kill, "is killed"),
        (Fault::PowerCut, "loses power"),
        (Fault::Partition, "is cut off"),
        (Fault::Freeze, "freezes"),
    ] {
        let pauses = tally.pauses.entry(fault).or_default();
        pauses.sort();
        for (which, pause) in [("median", pauses.get(pauses.len() / 2)), ("longest", pauses.last())] {
            rows.extend(pause.map(|pause| {
                (format!("ms for a push when its leader {what}, {which}"), pause.as_millis() as u64)
            }));
        }
    }
    rows
}
