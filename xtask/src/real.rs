//! `cargo xtask real`: runs real programs that were written for etcd against three hosts of z4.
//!
//! An imitation of a program can pass where the program fails, because we write the imitation and the server from the
//! same beliefs. So these trials use the programs themselves. Each trial does what once showed a fault in z4.
//!
//! A trial can be wrong too. With `--etcd` it runs against three members of a real etcd, where it must pass as well.
//!
//! The programs are installed on first use, by `xtask/real-programs/install`. If that fails, the trial fails.
//!
//! # Not here
//! - Client libraries, and all commands of `etcdctl`: `cargo xtask cluster clients` and `cargo xtask cluster etcdctl`.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use z4_testkit::{run_until_signal, say};

use crate::workspace::Programs;
use store::Store;

mod coredns;
mod gateway;
mod json;
mod kubernetes;
mod monitoring;
mod patroni;
mod recovery;
mod secured;
mod store;
mod tools;

/// Options of `real`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The trials to run.
    #[arg(default_values = ["gateway", "coredns", "secured", "json", "monitoring", "patroni", "kubernetes", "migration", "damage", "disasters", "backup"])]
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
}

/// Runs the trials, each with a new cluster. A failed trial does not stop the others.
///
/// # Errors
/// If a trial has failed.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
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
