//! Hosts that start again without their disks, and restores beside a running application (P19, ADR-0041).

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use z4_client::{Client, NewBatch, NewTask};
use z4_proto::v1::PrepareRestoreRequest;
use z4_testkit::{Process, Servers, Signal, say};

use super::drill::Application;
use super::{Cluster, WAIT, payload, push, tools};

pub(crate) async fn lives(programs: &Path) -> Result<()> {
    let ended = tokio::join!(
        async {
            let lost = all_disks_lost(programs, "saved", &[]).await.context("all disks are lost");
            let linked = many_links(programs).await.context("dependencies between many queues");
            let missing = missing_part(programs).await.context("a backup that lacks a part");
            let unused = unused_store(programs).await.context("a restored store without keys");
            [
                lost,
                linked,
                missing,
                unused,
                later_member(programs).await.context("empty founders and a later member"),
            ]
        },
        async {
            let early = early_push(programs).await.context("a push before the restore");
            let users = removed_user(programs).await.context("a removed user");
            let other = other_backup(programs).await.context("another backup after an interruption");
            [
                early,
                users,
                other,
                awaited_restore(programs).await.context("a cluster that waits for its restore"),
            ]
        },
        async {
            let silent = silent_peer(programs).await.context("two empty hosts and a silent one");
            let moved = moved_queues(programs).await.context("a shard with the queues of another");
            let open = open_target(programs).await.context("a restore into a cluster without a secret");
            [silent, moved, open, unusable_place(programs).await.context("no folder for backups")]
        },
        async {
            let reopened = reopened_cluster(programs).await.context("a cluster that is reopened");
            let batch = early_batch(programs).await.context("a batch before the restore");
            let repeated = repeated_replace(programs).await.context("a repeated --replace");
            [reopened, batch, repeated, rehearsal(programs).await.context("the users of a rehearsal")]
        },
    );
    let results = ended.0.into_iter().chain(ended.1).chain(ended.2).chain(ended.3);
    let failures: Vec<_> = results.filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

/// The hosts come back empty with the same settings, and go on making backups in `place`.
pub(super) async fn all_disks_lost(
    programs: &Path,
    place: &str,
    more: &[(&'static str, String)],
) -> Result<()> {
    let schedule = [
        ("Z4_BACKUP_TO", place.into()),
        ("Z4_BACKUP_SCHEDULE", "@every 1s".into()),
        ("Z4_BACKUP_KEEP", "2".into()),
    ];
    let (mut cluster, mut application) = Cluster::drill(programs, &[&schedule, more].concat()).await?;
    let mut confirmed = push(&cluster.client()?, 500).await?;
    rotate(&cluster, place, &[]).await?;
    cluster.power_off(0..3);
    let good = backups(&cluster, place).await?;

    // A producer that has started since gives the new life something to back up.
    cluster.lose_disks(0..3)?;
    cluster.settled().await?;
    let pushed = application.pushed();
    confirmed.extend(push(&cluster.client()?, 1).await?);
    rotate(&cluster, place, &good).await?;
    ensure!(backups(&cluster, place).await?.starts_with(&good), "the new life has removed good backups");

    let newest = good.last().context("there is no backup")?;
    say!("{}", cluster.says("status", &format!("z4t restore {newest}")).await?);
    say!("{}", cluster.refuses(&format!("restore {place} --yes"), "several life IDs").await?);
    say!("{}", cluster.z4t(&format!("restore {newest} --dry-run")).await?);
    cluster.z4t(&format!("restore {newest} --yes")).await?;
    cluster.has(&confirmed).await?;
    cluster.refuses(&format!("restore {newest} --yes"), "this cluster has data").await?;
    ensure!(application.pushed() == pushed, "the old producer was accepted before the release");

    cluster.z4t("restore --release").await?;
    application.works().await?;
    let status = cluster.says("status", "last good backup: 2").await?;
    ensure!(!status.contains("from an earlier cluster"), "{status}");
    Ok(())
}

/// Returns the complete backups, the oldest first.
async fn backups(cluster: &Cluster, place: &str) -> Result<Vec<String>> {
    // This needs no running host.
    let mut command = tools::z4t(&cluster.programs, ("Z4_TARGET", "127.0.0.1:1".into()))();
    command.envs(cluster.variables.iter().cloned()).current_dir(cluster.servers.folder());

    let mut complete = Vec::new();
    for line in tools::with_words(command, &format!("backup list {place} -o json")).await?.lines() {
        let listed: Value = serde_json::from_str(line)?;
        complete
            .extend(listed["backup"].as_str().filter(|_| listed["state"] == "complete").map(str::to_owned));
    }
    Ok(complete)
}

/// Waits until the retention has removed a backup that is now the newest, apart from the `foreign` ones.
async fn rotate(cluster: &Cluster, place: &str, foreign: &[String]) -> Result<()> {
    let newest =
        async || anyhow::Ok(backups(cluster, place).await?.pop().filter(|name| !foreign.contains(name)));
    let newest = WAIT.until("there is a backup", newest).await.with_context(|| cluster.logs())?;
    WAIT.until("it is removed", async || anyhow::Ok(!backups(cluster, place).await?.contains(&newest))).await
}

/// Returns one secured host under a supervisor, with some tasks and a backup of them in `saved`.
async fn backed_up(programs: &Path, users: &[&str]) -> Result<(Cluster, Vec<String>, Vec<String>)> {
    let mut cluster = Cluster::secured(programs, 1, &[])?;
    cluster.power_on([0])?;
    cluster.settled().await?;

    let mut urls = Vec::new();
    for user in users {
        urls.push(
            cluster.z4t(&format!("user create {user} --role viewer --print-url")).await?.trim().to_owned(),
        );
    }
    let confirmed = push(&cluster.client()?, 100).await?;
    cluster.z4t("queue set alpha --max-attempts 3").await?;
    cluster.z4t("backup create saved").await?;
    Ok((cluster, confirmed, urls))
}

async fn open_target(programs: &Path) -> Result<()> {
    let (secured, _, _) = backed_up(programs, &[]).await?;
    let mut open = Servers::new(&std::env::temp_dir(), 1, || Command::new(programs.join("z4")))?;
    open.start().await?;

    let mut command = tools::z4t(programs, ("Z4_TARGET", open.addresses().join(",")))();
    command.current_dir(secured.servers.folder());
    let preview = tools::with_words(command, "restore saved --dry-run").await?;
    ensure!(preview.contains("anyone who can reach it"), "{preview}");

    let preview = secured.z4t("restore saved --replace --dry-run").await?;
    ensure!(!preview.contains("anyone who can reach it"), "{preview}");
    Ok(())
}

/// An application has begun to use the new cluster, and the first restore is killed.
async fn early_push(programs: &Path) -> Result<()> {
    let (mut cluster, mut confirmed, _) = backed_up(programs, &[]).await?;
    cluster.lose_disks([0])?;
    cluster.settled().await?;
    cluster.z4t("backup create empty").await?;
    confirmed.extend(push(&cluster.client()?, 1).await?);
    cluster.z4t("queue pause bravo").await?;
    let mut application = Application::start(&cluster).await?;

    let mut first =
        Process::new(cluster.command("restore saved --yes"), cluster.servers.folder().join("restore.log"));
    first.start()?;
    let often = WAIT.every(std::time::Duration::from_millis(1));
    first
        .until(often, "it has saved the early tasks", async |first| {
            first.log().contains("cluster's previous data is saved")
        })
        .await?;
    first.kill()?;

    cluster.says("status", "run it again").await?;
    cluster.refuses("restore empty --replace --yes", "has no data to restore").await?;
    cluster.z4t("restore saved --yes").await?;
    cluster.z4t("restore --release").await?;
    cluster.has(&confirmed).await?;
    ensure!(cluster.z4t("status").await?.contains("queue resume bravo"), "the pause is lost");
    application.has_lost_nothing().await
}

/// Somebody gives up a restore that seems to be dead, but is only suspended while it saves the early tasks.
async fn reopened_cluster(programs: &Path) -> Result<()> {
    let (mut cluster, _, _) = backed_up(programs, &[]).await?;
    cluster.lose_disks([0])?;
    cluster.settled().await?;
    let mut confirmed = push(&cluster.client()?, 1).await?;

    let folder = cluster.servers.folder();
    let mut restore = Process::new(cluster.command("restore saved --yes"), folder.join("restore.log"));
    restore.start()?;
    let often = WAIT.every(std::time::Duration::from_millis(1));
    let is_saving = async || !super::files(&folder.join("saved/before-restore"), "part").is_empty();
    often.until("it saves the early tasks", is_saving).await?;
    restore.signal(Signal::STOP)?;

    // If the signal has come too late, the release is refused.
    if cluster.z4t("restore --release").await.is_ok() {
        confirmed.extend(push(&cluster.client()?, 1).await?);
    }
    restore.signal(Signal::CONT)?;
    restore.wait()?;
    cluster.has(&confirmed).await.with_context(|| restore.log())
}

async fn early_batch(programs: &Path) -> Result<()> {
    let (mut cluster, confirmed, _) = backed_up(programs, &[]).await?;
    cluster.lose_disks([0])?;
    cluster.settled().await?;
    let client = cluster.client()?;
    let batch = NewBatch::new("early").task("early", NewTask::new("")).on_end("report", NewTask::new(""));
    let batch = client.open_batch(batch).await?;

    cluster.refuses("restore saved --yes", "unfinished batches or pending follow-ups of early").await?;
    client.get_batch(batch).await?;
    cluster.z4t("restore saved --replace --yes").await?;
    cluster.has(&confirmed).await
}

/// The first `restore --replace` has ended just before it imported the early tasks.
async fn repeated_replace(programs: &Path) -> Result<()> {
    let (mut cluster, _, _) = backed_up(programs, &[]).await?;
    let early = push(&cluster.client()?, 1).await?;
    let carried = cluster.z4t("backup create early").await?.trim().to_owned();
    cluster.lose_disks([0])?;
    cluster.settled().await?;
    cluster.z4t("restore saved --replace --yes").await?;
    let interrupted = PrepareRestoreRequest { close: false, carried: carried.clone() };
    cluster.client()?.prepare_restore(interrupted.clone()).await?;

    cluster.z4t("restore saved --replace --yes").await?;
    cluster.has(&early).await?;

    // If the saved copy is damaged, `--replace` is the only way to end the hold.
    cluster.client()?.prepare_restore(interrupted).await?;
    std::fs::write(cluster.servers.folder().join(&carried).join("1-0.part"), "")?;
    cluster.z4t("restore saved --replace --yes").await?;
    cluster.z4t("restore --release").await.map(drop)
}

/// A restore has ended just before it imported the early tasks, and the operator then chooses a newer backup.
async fn other_backup(programs: &Path) -> Result<()> {
    let (mut cluster, _, _) = backed_up(programs, &[]).await?;
    cluster.z4t("backup create newer").await?;
    cluster.lose_disks([0])?;
    cluster.settled().await?;
    let early = push(&cluster.client()?, 1).await?;
    cluster.z4t("restore saved --yes").await?;
    let carried = backups(&cluster, "saved/before-restore").await?.remove(0);
    let interrupted = PrepareRestoreRequest { close: false, carried };

    cluster.client()?.prepare_restore(interrupted.clone()).await?;
    cluster.refuses("restore newer --yes", "was not restored").await?;
    cluster.has(&early).await?;

    cluster.client()?.prepare_restore(interrupted).await?;
    cluster.z4t("restore saved --yes").await.map(drop)
}

async fn missing_part(programs: &Path) -> Result<()> {
    let (cluster, _, _) = backed_up(programs, &[]).await?;
    let backup = backups(&cluster, "saved").await?.remove(0);
    std::fs::remove_file(cluster.servers.folder().join(backup).join("1-0.part"))?;
    let list = cluster.z4t("backup list saved").await?;
    ensure!(list.contains("damaged"), "{list}");
    Ok(())
}

/// A restore raises the revision of the key-value store, which does not give it any data.
async fn unused_store(programs: &Path) -> Result<()> {
    let (cluster, _, _) = backed_up(programs, &[]).await?;
    cluster.z4t("restore saved --replace --yes").await?;
    let preview = cluster.z4t("restore saved --replace --dry-run -o json").await?;
    ensure!(preview.contains("replaced_queues") && !preview.contains("replaced_shards"), "{preview}");
    Ok(())
}

/// A rehearsal has users of its own, and makes its backups in production's location.
async fn rehearsal(programs: &Path) -> Result<()> {
    let (mut cluster, _, _) = backed_up(programs, &["ann"]).await?;
    let original = backups(&cluster, "saved").await?.remove(0);
    cluster.lose_disks([0])?;
    cluster.settled().await?;
    cluster.z4t("restore saved").await?;
    cluster.z4t("user create tester --role admin").await?;
    cluster.z4t("backup create saved").await?;

    cluster.lose_disks([0])?;
    cluster.settled().await?;
    cluster.z4t(&format!("restore {original}")).await?;
    let users = cluster.z4t("user list").await?;
    ensure!(users.contains("ann") && !users.contains("tester"), "{users}");
    Ok(())
}

/// A restore must end within one call, so it cannot afford a commit for each pair of queues. Nor may a bug in one
/// link stop it.
async fn many_links(programs: &Path) -> Result<()> {
    const QUEUES: u64 = 30;
    let cluster = Cluster::start(programs, 1, &[]).await?;
    let client = cluster.client()?;
    let mut awaited = Vec::new();
    for number in 0..QUEUES {
        awaited.push(client.create(&format!("first{number}"), NewTask::new("")).await?);
    }
    for number in 0..QUEUES {
        client.create(&format!("second{number}"), NewTask::new("").after(awaited.clone())).await?;
    }
    let bad = client.create("failpoint.link.check", NewTask::new("")).await?;
    client.create("third", NewTask::new("").after([bad, awaited[0]])).await?;
    cluster.z4t("backup create saved").await?;

    let restored = Cluster::start(programs, 1, &[("Z4_FAILPOINTS", "true".into())]).await?;
    restored.z4t(&format!("restore {} --yes", cluster.servers.folder().join("saved").display())).await?;
    let syncs = restored.metric("z4_log_fsync_seconds_count").await.context("no count of syncs")?;
    ensure!((syncs as u64) < QUEUES * QUEUES, "the restore has synced the log {syncs} times");

    let names_task = async || restored.servers[0].log().contains(&bad.to_string());
    WAIT.until("the log names the task without a link", names_task).await?;
    Ok(())
}

async fn removed_user(programs: &Path) -> Result<()> {
    let (mut cluster, _, urls) = backed_up(programs, &["ann", "bob"]).await?;
    cluster.z4t("user remove ann --yes").await?;
    cluster.z4t("backup create saved").await?;
    let older = backups(&cluster, "saved").await?.remove(0);
    cluster.lose_disks([0])?;
    cluster.settled().await?;

    let mut restore = Process::new(
        cluster.command(&format!("restore {older}")),
        cluster.servers.folder().join("restore.log"),
    );
    restore.start()?;
    ensure!(restore.wait()?.success(), "{}", restore.log());

    let log_in = async |url: &String| {
        tools::with_words(tools::z4t(programs, ("Z4_URL", url.clone()))(), "whoami").await
    };
    log_in(&urls[1]).await?;
    ensure!(log_in(&urls[0]).await.is_err(), "the token of a removed user works again");
    let said = restore.log();
    ensure!(
        said.contains("removed since the backup: ann") && said.contains("warning: bob can log in"),
        "{said}"
    );
    Ok(())
}

async fn awaited_restore(programs: &Path) -> Result<()> {
    let (mut cluster, mut application) = Cluster::drill(programs, &[]).await?;
    cluster.z4t("kv set colour blue").await?;
    cluster.z4t("backup create saved").await?;

    // First without the setting, as 0.1.0 can do it too.
    let client = Client::from_url(&application.url)?;
    client.ping().await?;
    cluster.power_off(0..3);
    let old_disk = cluster.servers.folder().join("old");
    std::fs::rename(cluster.folder(0), &old_disk)?;
    std::fs::create_dir(cluster.folder(0))?;
    cluster.lose_disks(0..3)?;
    cluster.settled().await?;
    cluster.z4t("restore saved").await?;
    cluster.z4t("restore --release").await?;
    application.works().await?;

    for server in cluster.servers.iter_mut() {
        server.set("Z4_AWAIT_RESTORE", "true");
    }
    cluster.lose_disks(0..3)?;
    cluster.settled().await?;
    cluster.says("status", "waits for `z4t restore").await?;
    cluster.says("task push early x --timeout 1s", "rejects requests until").await?;
    cluster.says("kv get colour --timeout 1s", "rejects requests until").await?;
    cluster.refuses("restore --release", "nothing was restored").await?;

    // A worker that starts now would give up if it heard that its token is wrong.
    let restarted = tools::z4t(programs, ("Z4_URL", application.url.clone()));
    let log_in = async || format!("{:?}", tools::with_words(restarted(), "whoami --timeout 1s").await);
    WAIT.until("a login is told to wait", async || log_in().await.contains("rejects requests until")).await?;

    cluster.z4t("restore saved").await?;
    cluster.z4t("restore --release").await?;
    application.works().await?;

    // The setting stays, and must not close the cluster again.
    cluster.power_off(0..3);
    cluster.power_on(0..3)?;
    application.works().await?;

    // Without it, a host computes another id, but is still let in.
    cluster.settled().await?;
    cluster.servers[2].set("Z4_AWAIT_RESTORE", "false");
    cluster.power_off([2]);
    cluster.refuses("restore saved --replace --dry-run", "host peer3 is not responding").await?;
    cluster.lose_disks([2])?;
    cluster.says("host can-stop peer1", "peer1 can stop").await?;

    // Whoever has met the successor does not go back to a host of the first life.
    client.ping().await?;
    cluster.power_off(0..3);
    std::fs::remove_dir_all(cluster.folder(0))?;
    std::fs::rename(old_disk, cluster.folder(0))?;
    cluster.power_on([0])?;
    cluster.says("ping", "peer1").await?;
    ensure!(client.ping().await.is_err(), "a client has gone back");
    Ok(())
}

async fn silent_peer(programs: &Path) -> Result<()> {
    let (mut cluster, mut application) = Cluster::drill(programs, &[]).await?;
    let confirmed = push(&cluster.client()?, 100).await?;
    cluster.settled().await?;
    two_empty_hosts_wait(&mut cluster).await?;

    cluster.power_on([2])?;
    let rescue = "rescue apply --lost peer1,peer2 --yes";
    WAIT.until(rescue, async || cluster.z4t(rescue).await.map(|_| true)).await?;
    cluster.has(&confirmed).await?;
    application.works().await
}

/// Two of three hosts may found a cluster if the operator says so. But not while a later member is looking for them.
async fn later_member(programs: &Path) -> Result<()> {
    let mut cluster = Cluster::secured(programs, 4, &[("Z4_BOOTSTRAP_WITH_MAJORITY", "true".into())])?;
    let peers = cluster.servers[..3].iter().map(|server| format!("{}={}", server.id, server.peer.address()));
    let peers = Vec::from_iter(peers).join(",");
    for server in cluster.servers.iter_mut() {
        server.set("Z4_INITIAL_PEERS", &peers);
    }
    cluster.power_on(0..2)?;
    cluster.says("kv set colour blue", "revision").await?;
    cluster.power_on(2..4)?;
    cluster.says("host list", "peer4").await?;
    cluster.settled().await?;

    two_empty_hosts_wait(&mut cluster).await?;

    // Now nobody stops them. When the third returns, they must say what has happened.
    cluster.power_off([3]);
    cluster.says("kv set colour red", "revision").await?;
    cluster.power_on([2])?;
    cluster.says("status", "formed twice").await.map(drop)
}

/// The first two hosts lose their disks while the third is down.
async fn two_empty_hosts_wait(cluster: &mut Cluster) -> Result<()> {
    cluster.power_off(0..3);
    let earlier = cluster.servers[0].log().len();
    cluster.lose_disks(0..2)?;

    // The host says every nine seconds what it waits for. So the third time is well after the ten seconds of 0.1.0.
    let log = || cluster.servers[0].log().split_off(earlier);
    let has_formed = || log().contains("is a member of a cluster");
    let has_waited = || {
        let log = log();
        let reason = log
            .lines()
            .rfind(|line| line.contains("cluster::joining"))
            .and_then(|line| line.split_once("message"));
        reason.is_some_and(|(_, reason)| log.matches(reason).count() >= 3)
    };
    WAIT.until("the hosts have decided", async || has_formed() || has_waited()).await?;
    ensure!(!has_formed(), "the empty hosts have formed a second cluster");
    Ok(())
}

async fn moved_queues(programs: &Path) -> Result<()> {
    let (cluster, mut application) = Cluster::drill(programs, &[("Z4_TASK_SHARDS", "2".into())]).await?;
    let client = cluster.client()?;
    let queues = Vec::from_iter((0..16).map(|number| format!("q{number}")));
    for queue in &queues {
        client.create_batch(queue, vec![NewTask::new(payload(queue)); 10]).await?;
    }
    let export = format!("task export --timeout 60s {}", queues.join(" "));
    let expected = cluster.z4t(&export).await?;
    cluster.z4t("backup create saved").await?;

    // First a shard has all queues, and then one that the backup does not know has half of them.
    for (change, shard) in
        [("shard delete tasks-2 --yes", "tasks-1"), ("shard split tasks-1 --name later", "later")]
    {
        cluster.z4t(change).await?;
        cluster.settled().await?;
        say!("{}", cluster.z4t(&format!("restore saved --shard {shard} --yes")).await?.trim());
        ensure!(cluster.z4t(&export).await? == expected, "the restore of {shard} has lost tasks");
        application.works().await?;
        cluster.settled().await?;
    }
    cluster.refuses("restore saved --shard tasks-2 --yes", "its queues now belong to other shards").await?;

    let (other, ..) = backed_up(programs, &[]).await?;
    let foreign = other.servers.folder().join("saved");
    cluster
        .refuses(&format!("restore {} --shard tasks-1 --yes", foreign.display()), "another cluster")
        .await?;
    cluster.refuses(&format!("restore {} --yes", foreign.display()), "this cluster has data").await.map(drop)
}

async fn unusable_place(programs: &Path) -> Result<()> {
    let mut cluster = Cluster::secured(programs, 3, &[("Z4_BACKUP_TO", "file/saved".into())])?;
    let file = cluster.servers.folder().join("file");
    std::fs::write(&file, "")?;
    cluster.servers.start().await?;
    say!("{}", cluster.says("status", "scheduled backups have never worked").await?);

    std::fs::remove_file(file)?;
    let status = cluster.says("status", "everything is healthy").await?;
    ensure!(status.contains("last good backup: 2"), "{status}");
    Ok(())
}
