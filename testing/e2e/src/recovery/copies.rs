//! Starts copies of a cluster's directories next to the original, and checks that they cannot harm it (ADR-0076).

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use z4_testkit::{Servers, Signal, say};

use super::{Cluster, WAIT, push, tools};

/// How long we watch for something that must not happen. Backups are due every second.
const QUIET: Duration = Duration::from_secs(3);

pub(crate) async fn copies(programs: &Path) -> Result<()> {
    super::disasters::all_passed([
        whole_cluster(programs, false).await.context("a plain cluster"),
        whole_cluster(programs, true).await.context("a secured cluster"),
        single_host(programs).await.context("a single host"),
        unreachable_original(programs).await.context("an unreachable original"),
        same_addresses(programs).await.context("copies at the original's addresses"),
    ])
}

async fn whole_cluster(programs: &Path, is_secured: bool) -> Result<()> {
    let mut original = prepare(programs, 3, is_secured)?;
    original.servers.start().await?;
    let copied = push(&original.client()?, 100).await?;
    let mut copy = copy_of(&mut original, 3).await?;

    // Snapshots are rarely simultaneous. The two early ones are a majority, but must not outvote the late one.
    let copied = [copied, push(&original.client()?, 10).await?].concat();
    original.settled().await?;
    original.servers[2].stop()?;
    let copy_again = format!("rm -r peer3 && cp -a '{}' .", original.folder(2).display());
    tools::shell(copy.servers.folder(), &copy_again).await?;
    original.servers[2].start()?;
    original.servers[2].serving(z4_testkit::TIMEOUT).await?;

    for host in 0..3 {
        copy.servers[host].start()?;
    }
    let mut confirmed = [copied.clone(), push(&original.client()?, 100).await?].concat();
    for host in 0..3 {
        exits(&mut copy, host, "the original is running").await?;
        let server = &copy.servers[host];
        original
            .says("status", &format!("a copy of host {} at {}", server.id, server.peer.address()))
            .await?;
    }

    // A supervisor restarts the copy just when the original is down.
    original.servers[0].kill()?;
    copy.servers[0].start()?;
    exits(&mut copy, 0, "an earlier start").await?;
    original.servers[0].start()?;

    fork(&mut copy, &original, &copied).await?;
    confirmed.extend(push(&original.client()?, 100).await?);
    original.settled().await?;
    original.has(&confirmed).await?;
    say!("three copies were refused and then forked; the original has all {} tasks", confirmed.len());
    Ok(())
}

async fn single_host(programs: &Path) -> Result<()> {
    let mut original = prepare(programs, 3, false)?;
    original.servers.start().await?;
    let confirmed = push(&original.client()?, 100).await?;
    original.settled().await?;

    // A cloned machine advertises the address of the original.
    let mut copy = copy_of(&mut original, 1).await?;
    copy.servers[0].set("Z4_PEER_ADVERTISE_ADDR", original.servers[0].peer.address());
    copy.servers[0].start()?;
    exits(&mut copy, 0, "the original is running").await?;
    original.says("status", "a copy of host peer1").await?;

    copy.servers[0].command.env_remove("Z4_PEER_ADVERTISE_ADDR");
    fork(&mut copy, &original, &confirmed).await?;
    drop(copy);

    // The setting is refused on the original.
    original.servers[0].stop()?;
    original.servers[0].set("Z4_FORK", "staging");
    original.servers[0].start()?;
    exits(&mut original, 0, "is not a copy").await?;
    original.servers[0].command.env_remove("Z4_FORK");

    // Only the operator knows whether a stopped host will come back.
    let mut moved = copy_of(&mut original, 1).await?;
    moved.servers[0].start()?;
    exits(&mut moved, 0, "its files were copied").await?;
    moved.servers[0].set("Z4_ASSUME_MOVED", "true");
    moved.servers.start().await?;
    original.says("status", "remove Z4_ASSUME_MOVED").await?;
    original.says("info", &moved.servers[0].service.address()).await?;

    // If it comes back all the same, it is the duplicate.
    original.servers[0].start()?;
    moved.says("status", &format!("a copy of host peer1 at {}", original.servers[0].peer.address())).await?;
    let later = push(&moved.client()?, 100).await?;
    moved.settled().await?;
    moved.has(&[confirmed, later].concat()).await?;
    say!("a single copy was refused and forked, and another one has replaced its original");
    Ok(())
}

/// The copy cannot ask the original, but it can reach its backups and the receiver of its webhooks.
async fn unreachable_original(programs: &Path) -> Result<()> {
    let receiver = TcpListener::bind("127.0.0.1:0")?;
    receiver.set_nonblocking(true)?;
    let mut original = prepare(programs, 1, false)?;
    let place = original.servers.folder().join("saved");
    let configure = |cluster: &mut Cluster| {
        cluster.servers[0].command.env("Z4_BACKUP_TO", &place).envs([
            ("Z4_BACKUP_SCHEDULE", "@every 1s"),
            ("Z4_BACKUP_KEEP", "2"),
            ("Z4_WEBHOOK_ALLOW", "127.0.0.0/8"),
        ]);
    };
    configure(&mut original);
    original.servers.start().await?;
    original.z4t(&format!("queue create hooks --webhook http://{}/", receiver.local_addr()?)).await?;

    let mut copy = copy_of(&mut original, 1).await?;
    configure(&mut copy);
    let confirmed = push(&original.client()?, 100).await?;
    let newest = backups(&place).pop_last();
    WAIT.until("all backups are new", async || backups(&place).first() > newest.as_ref()).await?;
    original.z4t("backup create saved").await?;
    original.servers[0].stop()?;
    let saved = backups(&place);

    let is_quiet = async || {
        tokio::time::sleep(QUIET).await;
        let now = backups(&place);
        ensure!(now == saved, "the copy has changed the backups from {saved:?} to {now:?}");
        ensure!(receiver.accept().is_err(), "the copy has called the webhook");
        Ok(())
    };
    copy.servers.start().await?;
    copy.z4t("task push hooks hello").await?;
    is_quiet().await?;
    copy.says("status", "may be a copy").await?;
    copy.refuses("backup create by-hand --timeout 2s", "may be a copy").await?;

    copy.servers[0].stop()?;
    copy.servers[0].set("Z4_FORK", "staging");
    copy.servers[0].start()?;
    until_forked(&copy).await?;
    is_quiet().await?;

    let restored = Cluster::start(programs, 1, &[]).await?;
    restored.z4t(&format!("restore {} --yes", place.display())).await?;
    restored.has(&confirmed).await?;

    // A released fork prunes only its own backups.
    copy.z4t("restore --release --yes").await?;
    WAIT.until("the fork calls the webhook", async || receiver.accept().is_ok()).await?;
    let first = WAIT.until("it makes a backup", async || (&backups(&place) - &saved).pop_first()).await?;
    WAIT.until("it prunes that backup", async || !backups(&place).contains(&first)).await?;
    ensure!(backups(&place).is_superset(&saved), "the fork has pruned the original's backups");
    say!("a copy has left the backups alone, and a restore has all {} tasks", confirmed.len());
    Ok(())
}

/// Each host's files are replaced with a copy. To the hosts, that looks like a staging network with the same addresses.
async fn same_addresses(programs: &Path) -> Result<()> {
    let mut cluster = Cluster::start(programs, 3, &[]).await?;
    let confirmed = push(&cluster.client()?, 100).await?;
    cluster.servers.iter_mut().try_for_each(|server| server.stop())?;
    let copy_all = "for host in peer1 peer2 peer3; do cp -a $host new && rm -r $host && mv new $host; done";
    tools::shell(cluster.servers.folder(), copy_all).await?;
    cluster.servers.start().await?;
    cluster.settled().await?;
    cluster.has(&confirmed).await?;

    // An empty host would not be on hold.
    cluster.servers[2].stop()?;
    tools::shell(cluster.servers.folder(), "rm -r peer3").await?;
    cluster.servers[2].start()?;
    let is_refused = async || cluster.servers[2].log().contains("no host can join");
    WAIT.until("the empty host is refused", is_refused).await.with_context(|| cluster.logs())?;

    // The operator's word for one host is enough for all.
    cluster.servers[0].stop()?;
    cluster.servers[0].set("Z4_ASSUME_MOVED", "true");
    cluster.servers[0].start()?;
    let has_ended = async || cluster.servers[1].log().contains("no longer on hold");
    WAIT.until("the other host's hold ends", has_ended).await.with_context(|| cluster.logs())?;
    cluster.servers[2].serving(z4_testkit::TIMEOUT).await?;
    cluster.settled().await?;
    cluster.has(&confirmed).await?;
    say!("copies on hold have refused an empty host, until the operator said that they had moved");
    Ok(())
}

/// Forks `copy`, and checks that it has the `tasks`, holds them until its release, and survives a crash.
async fn fork(copy: &mut Cluster, original: &Cluster, tasks: &[String]) -> Result<()> {
    for server in copy.servers.iter_mut() {
        server.set("Z4_FORK", "staging");
        server.start()?;
    }
    until_forked(copy).await?;
    copy.has(tasks).await?;
    let own_life = life(copy).await?;
    ensure!(own_life != life(original).await?, "the fork has the life of the original");

    let mut worker =
        z4_testkit::Process::new(copy.command("consume alpha"), copy.servers.folder().join("worker.log"));
    worker.start()?;
    tokio::time::sleep(QUIET).await;
    ensure!(!worker.log().contains("<<alpha>>"), "a held fork has delivered a task");
    copy.z4t("restore --release --yes").await?;
    WAIT.until("the fork delivers", async || worker.log().contains("<<alpha>>")).await?;
    drop(worker);

    copy.servers.iter_mut().try_for_each(|server| server.kill())?;
    copy.servers.start().await?;
    copy.settled().await?;
    ensure!(life(copy).await? == own_life, "a restart has forked again");
    Ok(())
}

async fn until_forked(copy: &Cluster) -> Result<()> {
    let is_forked = async || {
        let status = copy.z4t("status").await?;
        ensure!(status.contains("restore --release") && !status.contains("forking this copy"), "{status}");
        Ok(true)
    };
    WAIT.until("the fork has finished", is_forked).await.with_context(|| copy.logs())
}

fn prepare(programs: &Path, hosts: usize, is_secured: bool) -> Result<Cluster> {
    if is_secured {
        return Cluster::secured(programs, hosts, &[]);
    }
    let servers = Servers::new(&std::env::temp_dir(), hosts, || Command::new(programs.join("z4")))?;
    Ok(Cluster::of(servers, programs, &[]))
}

/// Copies the first `hosts` and the secret at one moment, and gives the copies addresses of their own.
async fn copy_of(original: &mut Cluster, hosts: usize) -> Result<Cluster> {
    let secret = original.servers.secret_file();
    let copy = prepare(&original.programs, hosts, secret.exists())?;
    if secret.exists() {
        std::fs::copy(secret, copy.servers.secret_file())?;
    }

    let signal = |cluster: &mut Cluster, signal| {
        let mut running = cluster.servers[..hosts].iter_mut().filter(|server| server.pid().is_some());
        running.try_for_each(|server| server.signal(signal))
    };
    signal(original, Signal::STOP)?;
    for host in 0..hosts {
        tools::shell(copy.servers.folder(), &format!("cp -a '{}' .", original.folder(host).display()))
            .await?;
    }
    signal(original, Signal::CONT)?;
    Ok(copy)
}

/// Waits until a host has refused to start for this `reason`.
async fn exits(cluster: &mut Cluster, host: usize, reason: &str) -> Result<()> {
    let server = &mut cluster.servers[host];
    let refused =
        WAIT.until(&format!("{} says {reason:?}", server.id), async || server.log().contains(reason)).await;
    refused.with_context(|| server.log_tail())?;
    ensure!(!server.wait()?.success(), "{} has exited without an error", server.id);
    Ok(())
}

async fn life(cluster: &Cluster) -> Result<serde_json::Value> {
    Ok(serde_json::from_str::<serde_json::Value>(&cluster.z4t("status -o json").await?)?["life"].take())
}

fn backups(place: &Path) -> BTreeSet<std::ffi::OsString> {
    std::fs::read_dir(place).into_iter().flatten().flatten().map(|entry| entry.file_name()).collect()
}
