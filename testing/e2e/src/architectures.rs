//! Runs ARM and x86 hosts in one cluster, and checks that their replicas are equal.
//!
//! Replicas could differ because checksums, hashes and compression have separate code for each processor. So `peer1`
//! runs one build, and the other hosts run the other. Both sides lead under load, and `peer1` is rebuilt from
//! snapshots. Then the builds swap places. `.ci/long arm` builds the ARM server, and runs this test with QEMU.
//!
//! # Not here
//! - ARM's weaker memory ordering, which QEMU does not emulate.

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use z4_testkit::crash::{CrashTest, LoadConfig};
use z4_testkit::{Server, Servers, TIMEOUT, say};

use crate::store::WAIT;
use crate::{mixed, tools};

/// Low enough for a debug build to keep up under emulation.
const PUSHES_PER_SECOND: f64 = 100.0;
/// How many tasks must be consumed under each leader.
const TASKS_PER_LEADER: u64 = 200;
/// Where an ELF header names the processor.
const ELF_MACHINE_OFFSET: u64 = 18;

pub(super) async fn run(native: &Path, arguments: &[String]) -> Result<()> {
    let [server] = arguments else {
        bail!("name the other architecture's z4 after `--`, or run `.ci/long arm`")
    };
    let folder = tempfile::tempdir()?;
    let foreign = folder.path();
    symlink(std::path::absolute(server)?, foreign.join("z4"))?;
    symlink(std::path::absolute(native.join("z4t"))?, foreign.join("z4t"))?;
    ensure!(architecture(native)? != architecture(foreign)?, "both servers have the same architecture");

    for (first, others) in [(foreign, native), (native, foreign)] {
        say!("peer1 runs on {}, and the other hosts on {}", architecture(first)?, architecture(others)?);
        under_load(first, others).await?;
        mixed::make_all_calls(first, others).await?;
        say!("the replicas are also equal after keys, schedules, workflows, a split, a rescue and a restore");
    }
    Ok(())
}

fn architecture(programs: &Path) -> Result<&'static str> {
    let mut machine = [0; 2];
    File::open(programs.join("z4"))
        .context("cannot open the server")?
        .read_exact_at(&mut machine, ELF_MACHINE_OFFSET)?;
    match u16::from_le_bytes(machine) {
        62 => Ok("x86"),
        183 => Ok("ARM"),
        other => bail!("unknown ELF machine {other}"),
    }
}

async fn under_load(first: &Path, others: &Path) -> Result<()> {
    let next = Cell::new(first);
    let mut servers =
        Servers::new(&std::env::temp_dir(), 3, || Command::new(next.replace(others).join("z4")))?;
    for server in servers.iter_mut() {
        server.set("Z4_TASK_SHARDS", "1");
    }
    servers.start().await?;
    let command = tools::z4t(first, ("Z4_TARGET", servers.addresses().join(",")));
    let z4t = async |words: &str| tools::with_words(command(), words).await;
    let verify = async || {
        let has_settled =
            async || z4t("shard list -o json").await.map(|shards| !shards.contains(r#""settled":false"#));
        WAIT.until("all shards have settled", has_settled).await?;
        z4t("shard verify --deep --timeout 60s").await
    };

    // The load consumes its own tasks. These stay, so that there are rows to compare and to transfer.
    z4t("task push kept hello --repeat 2000 --timeout 60s").await?;
    let mut test =
        CrashTest::start(&mut servers, LoadConfig { rate: PUSHES_PER_SECOND, ..LoadConfig::light(1) })?;
    for leader in ["peer1", "peer2"] {
        for shard in ["0", "1", "kv"] {
            let transfer = format!("shard transfer-leader {shard} {leader}");
            WAIT.until(&transfer, async || z4t(&transfer).await.map(|_| true)).await?;
        }
        z4t(&format!("kv set leader {leader}")).await?;
        let goal = test.counts().acked + TASKS_PER_LEADER;
        ensure!(test.watch(TIMEOUT, |counts| counts.acked >= goal).await?, "the load stalls under {leader}");
    }
    test.stop_pushing();
    let report = test.finish(TIMEOUT, |_| {}).await?;
    ensure!(report.is_clean(), "promises were broken:\n{report}");
    say!("after {} acked tasks:\n{}", report.acked, verify().await?);

    z4t("host drain peer1 -o json").await?;
    let snapshots_before = snapshots_received(&servers[0]).await?;
    z4t("host undrain peer1").await?;
    let has_snapshot = async || snapshots_received(&servers[0]).await.map(|count| count > snapshots_before);
    WAIT.until("peer1 has received a snapshot", has_snapshot).await?;
    say!("after rebuilding peer1 from snapshots:\n{}", verify().await?);

    // A replica that differs stops, and could have been replaced since.
    let changes = z4t("audit --after 0 --limit 1000 -o json").await?;
    ensure!(!changes.contains("replica-stopped"), "{changes}");
    servers.check()
}

async fn snapshots_received(server: &Server) -> Result<u64> {
    let (_, page) = z4_testkit::http(&server.metrics.address(), "GET /metrics", &[], "").await?;
    let count = page.lines().find_map(|line| line.strip_prefix("z4_snapshots_received_total "));
    Ok(count.context("the host does not count snapshots")?.parse()?)
}
