//! The second table of the report card: for how long a host that hangs interrupts service.
//!
//! Each round has a new cluster, so that no fault depends on the one before. It makes a fault on the leader of a queue
//! or on a follower. While the fault lasts, pushes and puts must succeed, all timers must fire, and `z4t status` must
//! name the host. Afterwards the cluster must recover without help, and the ledger must find no broken promise.
//!
//! Only the long form judges the times, because that needs a quiet machine.
//!
//! # Not here
//! - The faults: `stalls/faults.rs`. The clients that measure: `stalls/probes.rs`.

mod disks;
mod etcd;
mod faults;
mod operator;
mod probes;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use z4_testkit::crash::{CrashTest, LoadConfig};
use z4_testkit::{Poller, Servers, TIMEOUT, assert_latency, http, say};

use super::{PROBE, keep_logs};
use crate::store::WAIT;
use crate::{tools, workspace};
pub(crate) use disks::WITH_WATCHDOG;
use faults::{FaultCluster, ROWS, Row};
use probes::{Pauses, Probes};

pub(crate) const TOOLS: &[&str] = &["network", "etcd"];

/// The longest pause after `kill -9` of a leader. Other faults may take twice as long.
const KILL_MAX: Duration = Duration::from_millis(480);

/// The limit for faults that only a client's own timeouts can find.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// How long a fault goes on if service does not come back. The watchdog must not thaw a disk before that.
const FAULT_MAX: Duration = Duration::from_secs(60);

/// How soon service must be back, and an impaired host named, even with unoptimized servers.
const REACTION_MAX: Duration = Duration::from_secs(30);

/// The rounds of the short form.
const QUICK: [&str; 3] = ["frozen-disk:leader", "packets:leader", "hung-reads:leader"];

/// What a round has found.
#[derive(Default)]
struct Findings {
    pauses: Pauses,
    status: String,
}

/// Runs the `chosen` rounds, each given as `FAULT`, `FAULT:leader` or `FAULT:follower`.
pub(crate) async fn run(programs: &Path, is_long: bool, chosen: &[String]) -> Result<()> {
    let names = Vec::from_iter(ROWS.iter().map(|row| row.name).chain(["etcd"]));
    let chosen = match chosen {
        [] if is_long => names.clone(),
        [] => QUICK.to_vec(),
        _ => chosen.iter().map(String::as_str).collect(),
    };
    let rounds: Vec<_> = chosen.iter().map(|word| word.split_once(':').unwrap_or((word, ""))).collect();
    for (name, role) in &rounds {
        ensure!(names.contains(name), "there is no fault {name}; choose from: {}", names.join(" "));
        ensure!(["", "leader", "follower"].contains(role), "write {name}:leader or {name}:follower");
    }

    say!("| fault | on | longest push, ms | longest put, ms | latest timer, ms | `z4t status` |");
    say!("|---|---|--:|--:|--:|---|");
    let mut failures = Vec::new();
    let mut records = Vec::new();
    for (name, only) in rounds {
        let Some(row) = ROWS.iter().find(|row| row.name == name) else {
            say!("| frozen-disk, with etcd | leader | | {} | | |", etcd::longest_put().await?.as_millis());
            continue;
        };
        for role in ["leader", "follower"].into_iter().filter(|role| only.is_empty() || only == *role) {
            let (record, verdict) = judge(programs, row, role, is_long).await?;
            records.push(record);
            failures.extend(verdict.err().map(|why| format!("{name}:{role}: {why:#}")));
        }
    }

    let target = workspace::target_dir()?;
    std::fs::create_dir_all(&target)?;
    std::fs::write(target.join("stalls.json"), serde_json::to_string_pretty(&records)?)?;
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Runs a round and prints its row. Returns its figures, and whether it has passed.
async fn judge(programs: &Path, row: &Row, role: &str, is_long: bool) -> Result<(Value, Result<()>)> {
    let mut stage = FaultCluster::start(programs, row).await?;
    let mut found = Findings::default();
    let outcome = round(programs, &mut stage, row, role == "leader", &mut found).await;

    let Findings { pauses, status } = found;
    let [push, put, timer] = [pauses.push, pauses.put, pauses.timer].map(|pause| pause.as_millis() as u64);
    say!("| {} | {role} | {push} | {put} | {timer} | {status} |", row.name);

    let limit = match row.name {
        "kill" => KILL_MAX,
        _ if row.is_silent() => SILENCE_MAX,
        _ => 2 * KILL_MAX,
    };
    let longest = pauses.push.max(pauses.put).max(pauses.timer);
    let is_slow = longest > limit;
    if is_slow || outcome.is_err() {
        keep_logs(&stage.servers, &format!("{}-{role}", row.name))?;
    }

    let verdict = outcome.and_then(|()| {
        assert_latency("the interruption", longest, REACTION_MAX);
        ensure!(!(is_long && is_slow), "service was interrupted for more than {limit:?}");
        Ok(())
    });
    let record = json!({
        "fault": row.name, "on": role, "push_ms": push, "put_ms": put, "timer_ms": timer, "status": status,
        "passed": verdict.is_ok(),
    });
    Ok((record, verdict))
}

async fn round(
    programs: &Path,
    stage: &mut FaultCluster,
    row: &Row,
    is_leader: bool,
    found: &mut Findings,
) -> Result<()> {
    let FaultCluster { servers, faults } = stage;
    let (leader, follower) = gather_leaders(servers).await?;
    let victim = if is_leader { leader } else { follower };
    let bystander =
        (0..servers.len()).find(|at| ![leader, follower].contains(at)).context("too few hosts")?;

    let load = LoadConfig {
        rate: 100.0,
        delay: Duration::from_millis(100),
        lease: Duration::from_secs(1),
        careless: false,
        ..LoadConfig::light(1)
    };
    let mut test = CrashTest::start(servers, load)?;
    let probes = Probes::start(test.servers, victim).await?;
    test.outage_begins();
    faults.begin(test.servers, row, victim, bystander).await?;

    // All of this must happen while the fault lasts.
    let served = Poller::at_most(FAULT_MAX).until("service goes on", async || probes.are_done()).await;
    found.pauses = probes.end();
    let witness = if is_leader { follower } else { leader };
    found.status = status(programs, test.servers, witness).await?;
    served?;
    if row.impairs() {
        found.status = until_named(programs, test.servers, victim, witness).await?;
    }
    if row.has_operator {
        operator::works_beside(programs, test.servers, victim, witness).await?;
    }
    if row.is_silent() {
        // Service can resume a moment before the connections to the silent host time out.
        let is_named = async || {
            let said = status(programs, test.servers, witness).await?;
            ensure!(said.contains(&test.servers[victim].id), "it says: {said}");
            Ok(Some(said))
        };
        found.status = Poller::at_most(SILENCE_MAX).until("status names the host", is_named).await?;
    }
    if row.restarts() {
        test.servers[victim].serving(REACTION_MAX).await?;
    }

    test.stop_pushing();
    faults.end(test.servers).await?;
    super::settle(&mut test, programs, false).await?;
    let report = test.finish(TIMEOUT, |_| {}).await?;
    ensure!(report.is_clean(), "promises were broken:\n{report}");
    Ok(())
}

/// Lets one host lead both the probes' queue and the keys, if it can. Returns it, and a follower of that queue.
async fn gather_leaders(servers: &Servers) -> Result<(usize, usize)> {
    let admin = servers[0].admin();
    let position = |host: &str| servers.iter().position(|server| server.id == host);
    let gather = async || {
        let shard = admin.get_shard(&admin.get_queue(PROBE).await?.shard.to_string()).await?;
        let keys =
            admin.list_shards().await?.into_iter().find(|shard| shard.kind == "kv").context("no keys")?;
        // This also keeps the balancing from moving them.
        admin.transfer_leader(shard.id, &shard.leader).await?;
        if keys.replicas.iter().any(|replica| replica.host == shard.leader) {
            admin.transfer_leader(keys.id, &shard.leader).await?;
        }
        let follower = shard.replicas.iter().find(|replica| replica.host != shard.leader);
        anyhow::Ok(position(&shard.leader).zip(follower.and_then(|replica| position(&replica.host))))
    };
    WAIT.until("the leaders are chosen", gather).await
}

/// Waits until the `victim` and a `witness` both say that the victim is impaired. Returns what the witness says.
async fn until_named(programs: &Path, servers: &Servers, victim: usize, witness: usize) -> Result<String> {
    let host = &servers[victim];
    let is_named = async || {
        for (port, path, code, text) in [
            (&host.metrics, "/readyz", 503, "impaired"),
            (&host.metrics, "/healthz", 200, "ok"),
            (&host.metrics, "/metrics", 200, "z4_host_impaired"),
            (&host.service, "/health", 503, "impaired"),
            (&host.service, "/livez", 200, "ok"),
        ] {
            let answer = http(&port.address(), &format!("GET {path}"), &[], "").await?;
            ensure!(answer.0 == code && answer.1.contains(text), "{path} answers {answer:?}");
        }

        let mut said = String::new();
        for asked in [victim, witness] {
            said = status(programs, servers, asked).await?;
            ensure!(
                said.contains(&format!("host {} is impaired", host.id)),
                "{} says: {said}",
                servers[asked].id
            );
        }
        Ok(Some(said))
    };
    let began = Instant::now();
    let said = WAIT.until("the host is named", is_named).await?;
    assert_latency("naming the impaired host", began.elapsed(), REACTION_MAX);
    Ok(said)
}

/// Returns what `z4t status` says about hosts, in one line.
async fn status(programs: &Path, servers: &Servers, asked: usize) -> Result<String> {
    let z4t = tools::z4t(programs, ("Z4_TARGET", servers[asked].service.address()));
    let status: Value = serde_json::from_str(&tools::with_words(z4t(), "status -o json").await?)?;
    let list = |name: &str| status[name].as_array().cloned().unwrap_or_default();

    let mut lines = Vec::from_iter(list("warnings").iter().filter_map(Value::as_str).map(str::to_owned));
    for problem in list("problems") {
        let [place, trouble] = ["place", "trouble"].map(|field| problem[field].as_str().unwrap_or_default());
        if lines.is_empty() || place.starts_with("peer") {
            lines.push(format!("{place}: {trouble}"));
        }
    }
    Ok(if lines.is_empty() { "everything is healthy".into() } else { lines.join("; ") })
}
