//! `cargo xtask real`: trials with real processes, real faults, and the real programs that people use with z4.
//!
//! An imitation of a program can pass where the program fails, because we write the imitation and the server from the
//! same beliefs. So these trials use the programs themselves. Each trial does what once showed a fault in z4.
//!
//! A trial can be wrong too. With `--etcd`, one for a client of etcd runs against three members of a real etcd, where it must pass as well.
//!
//! The programs are installed on first use, by `testing/e2e/real-programs/install`. If that fails, the trial fails.
//!
//! # Not here
//! - Client libraries, and all commands of `etcdctl`: `cargo xtask cluster clients` and `cargo xtask cluster etcdctl`.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use z4_testkit::{run_until_signal, say};

use crate::workspace::Programs;
use store::Store;

pub mod cluster;
mod coredns;
pub mod crash;
pub mod foreign;
mod gateway;
mod helm;
mod json;
mod kubernetes;
mod monitoring;
mod patroni;
mod pushers;
mod recovery;
mod report;
mod secured;
mod store;
mod tools;
mod upgrade;
pub mod workspace;

/// Options of `real`.
#[derive(clap::Args)]
pub struct Arguments {
    /// The trials to run.
    #[arg(default_values = ["gateway", "coredns", "secured", "json", "monitoring", "patroni", "kubernetes", "migration", "damage", "disasters", "backup", "upgrade", "releases"])]
    trials: Vec<Trial>,
    /// Use a real etcd instead of z4, to check the trials themselves.
    #[arg(long, conflicts_with = "programs")]
    etcd: bool,
    /// Give z4 a cluster secret, so that the programs need TLS and a login. Only for json, patroni and kubernetes.
    #[arg(long, conflicts_with = "etcd")]
    secured: bool,
    /// For json: send ten times as many random requests, and also ones that the OpenAPI file forbids. For damage: 200 rounds.
    /// For backup: five million tasks.
    #[arg(long)]
    long: bool,
    /// For report: how long to make faults.
    #[arg(long, default_value_t = 1)]
    minutes: u64,
    /// For report: plant a bug, to see the report fail. The hosts skip fsync.
    #[arg(long)]
    skip_fsync: bool,
    /// Set by `in_namespaces`.
    #[arg(long, hide = true)]
    is_isolated: bool,
    #[command(flatten)]
    programs: Programs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Trial {
    /// Send the same HTTP requests to z4 and to etcd, and compare the answers.
    Gateway,
    /// Use old Go clients: CoreDNS 1.8.4 and Debian's etcdctl.
    Coredns,
    /// Use a secured cluster with etcdctl, grpcurl and Prometheus, and scan its TLS with sslyze. Not with --etcd.
    Secured,
    /// Use JSON over HTTP with connectrpc, schemathesis and the workers of the guide. Not with --etcd.
    Json,
    /// Let Prometheus watch a cluster, and make the fault of each alert in deploy/. Not with --etcd.
    Monitoring,
    /// Restart one host after the other under a PostgreSQL that Patroni manages.
    Patroni,
    /// Give kube-apiserver many large objects, kill the leader meanwhile, and restart the apiserver.
    Kubernetes,
    /// Move a kube-apiserver from etcd to z4 by a snapshot. Not with --etcd, like all below.
    Migration,
    /// Damage the files of one, two or three hosts, again and again.
    Damage,
    /// Move all hosts, start one from an old disk, destroy all copies of a task, and lose a majority.
    Disasters,
    /// Back up to MinIO beside pushes and a split, and restore into one host and into five.
    Backup,
    /// Measure what the scrub costs pushes. Use it with a release build.
    Scrub,
    /// Upgrade three hosts under load. With --long, to a build with new formats, back, and forward again.
    Upgrade,
    /// Read the recorded data and backups of all releases.
    Releases,
    /// Record the data and a backup of this release.
    Record,
    /// Install, upgrade and scale the Helm chart on a real kubelet. Needs root and Docker.
    Helm,
    /// The report card: check tasks and keys under all kinds of faults. Needs root.
    Report,
}

/// Runs the trials, each with a new cluster. A failed trial does not stop the others.
///
/// # Errors
/// If a trial has failed.
pub fn run(arguments: &Arguments) -> Result<()> {
    let is_plain = |trial: &Trial| matches!(trial, Trial::Gateway | Trial::Coredns);
    ensure!(
        !arguments.secured || !arguments.trials.iter().any(is_plain),
        "gateway and coredns cannot run with --secured; name the trials, as in `real --secured patroni kubernetes`"
    );
    let z4 = if arguments.etcd { None } else { Some(arguments.programs.folder()?) };
    let mut failed = Vec::new();
    for trial in &arguments.trials {
        if arguments.etcd && !is_plain(trial) && !matches!(trial, Trial::Patroni | Trial::Kubernetes) {
            say!("== {} is left out, because it is about z4 alone", format!("{trial:?}").to_lowercase());
            continue;
        }
        let (name, began) = (format!("{trial:?}").to_lowercase(), Instant::now());
        if let (Trial::Helm | Trial::Report, Some(programs), false) = (trial, &z4, arguments.is_isolated) {
            let needed = if *trial == Trial::Helm { helm::TOOLS } else { report::TOOLS };
            needed.iter().try_for_each(|tool| tools::install(tool).map(drop))?;
            let has_passed =
                run_until_signal(in_namespaces(&name, programs, arguments))?.context("interrupted")?;
            failed.extend((!has_passed).then_some(name));
            continue;
        }
        say!("== {name}, against {}", if arguments.etcd { "etcd" } else { "z4" });
        let work = async {
            let programs = z4.as_deref().unwrap_or(Path::new(""));
            match trial {
                Trial::Monitoring => monitoring::run(programs).await,
                Trial::Migration => kubernetes::migrate(programs).await,
                Trial::Damage => recovery::damage(programs, arguments.long).await,
                Trial::Disasters => recovery::disasters(programs).await,
                Trial::Backup => recovery::backup(programs, arguments.long).await,
                Trial::Scrub => recovery::scrub(programs).await,
                Trial::Upgrade => upgrade::run(programs, arguments.long).await,
                Trial::Releases => recovery::releases(programs).await,
                Trial::Record => recovery::record(programs).await,
                Trial::Helm => helm::run(programs).await,
                Trial::Report => report::run(programs, arguments.minutes, arguments.skip_fsync).await,
                _ => with_store(*trial, z4.as_deref(), arguments).await,
            }
        };
        match run_until_signal(work).transpose().context("interrupted")? {
            Ok(()) => say!("{name}: passed in {} s", began.elapsed().as_secs()),
            Err(error) => {
                say!("{name}: FAILED after {} s: {error:#}", began.elapsed().as_secs());
                failed.push(name);
            }
        }
    }
    if arguments.is_isolated {
        std::process::exit(failed.len() as i32);
    }
    ensure!(failed.is_empty(), "these trials have failed: {}", failed.join(", "));
    Ok(())
}

/// Runs a trial that gets three running hosts: those of the programs in `z4`, or else of etcd.
async fn with_store(trial: Trial, z4: Option<&Path>, arguments: &Arguments) -> Result<()> {
    let mut store = match z4 {
        Some(programs) => Store::z4(programs, arguments.secured || trial == Trial::Secured).await?,
        None => Store::etcd().await?,
    };
    match trial {
        Trial::Gateway => gateway::run(&mut store).await,
        Trial::Coredns => coredns::run(&mut store).await,
        Trial::Secured => secured::run(&mut store).await,
        Trial::Json => json::run(&mut store, arguments.long).await,
        Trial::Patroni => patroni::run(&mut store).await,
        Trial::Kubernetes => kubernetes::run(&mut store).await,
        _ => unreachable!("it starts its own hosts"),
    }?;
    store.check()
}

/// Runs a trial with a network, mounts and processes of its own, which all end with it. Returns whether it has passed.
async fn in_namespaces(trial: &str, programs: &Path, arguments: &Arguments) -> Result<bool> {
    ensure!(rustix::process::geteuid().is_root(), "{trial} mounts file systems, so run it as root");
    let (folder, mut command) = (tempfile::tempdir()?, tokio::process::Command::new("unshare"));
    command.args("--net --mount --uts --pid --fork --kill-child --mount-proc sh -ec".split(' '));
    command
        .args([r#"ip link set lo up; mount -t tmpfs z4 /dev/shm; "$@"; exit"#, "sh"])
        .arg(std::env::current_exe()?);
    command
        .args(["real", trial, "--is-isolated", "--minutes", &arguments.minutes.to_string(), "--programs"])
        .arg(programs);
    command
        .args(arguments.skip_fsync.then_some("--skip-fsync"))
        .env("TMPDIR", folder.path())
        .kill_on_drop(true);
    Ok(command.status().await?.success())
}
