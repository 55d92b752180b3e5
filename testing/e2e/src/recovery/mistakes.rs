//! An operator purges, cancels and deletes the wrong things, and gets them back (ADR-0043).
//!
//! This has the guide's procedures "The wrong queue was purged" and "Moving in and out". The scenarios share a secured
//! cluster with a running application. An undo is always the command that was printed.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use rustix::fs::{Mode, OFlags};
use rustix::pty;
use serde_json::Value;
use z4_client::NewTask;
use z4_testkit::isolate;

use super::drill::{Application, LIVE_QUEUE};
use super::{Cluster, WAIT, tools};

pub(crate) async fn mistakes(programs: &Path) -> Result<()> {
    let (cluster, mut application) = Cluster::drill(programs, &[]).await?;

    deleted_queue(&cluster).await.context("a deleted queue")?;
    every_kind_of_task(&cluster).await.context("every kind of task")?;
    slow_answer(&cluster).await.context("a slow answer")?;
    many_dependents(&cluster).await.context("many dependents")?;
    beside_a_worker(&cluster).await.context("beside a worker")?;
    no_room(&cluster).await.context("no room for the file")?;
    hidden_payloads(&cluster).await.context("hidden payloads")?;
    dry_runs(&cluster).await.context("dry runs")?;
    live_queue(&cluster, &mut application).await.context("the application's queue")
}

async fn deleted_queue(cluster: &Cluster) -> Result<()> {
    let prepare = "
        z4t queue create bills --rate 5/s --max-attempts 3
        z4t queue group set bills acme --weight 7
        z4t schedule create bills yearly --cron '0 8 1 1 *' --time-zone Europe/Paris --payload report
        z4t schedule pause bills yearly --note audit
        z4t task push bills x --repeat 40 --group acme
        z4t queue create idle --max-attempts 9";
    shell(cluster, prepare).await?;
    let older = cluster.z4t("backup create saved").await?;
    let restore = format!("z4t restore {} --queue bills", older.trim());

    // A producer creates the queue again before the operator notices.
    shell(cluster, "z4t queue purge bills --yes; z4t schedule delete bills yearly; z4t queue delete bills")
        .await?;
    shell(cluster, "z4t task push bills early; z4t queue delete idle; z4t backup create saved").await?;
    let said = shell(cluster, &restore).await?;
    let setup = "z4t queue get bills; z4t queue group get bills acme -o json";
    let settings = ["5/s", "max-attempts", r#""weight":7"#];
    contains(&shell(cluster, setup).await?, &settings)?;
    contains(
        &cluster.z4t("schedule get bills yearly").await?,
        &["0 8 1 1 *", "Europe/Paris", "report", "audit"],
    )?;
    contains(&said, &[older.trim(), "life", "40 tasks into bills", "schedule yearly", "omits", "is paused"])?;
    ensure!(tasks(cluster, "bills").await?.len() == 41);

    // The newest backup was made too late, and a second restore has nothing to do.
    cluster.refuses("restore saved --queue bills", "choose an older backup from").await?;
    cluster.refuses("restore saved --queue idle", "choose an older backup from").await?;
    contains(&shell(cluster, &format!("! {restore}")).await?, &["nothing was restored"])?;
    contains(
        &shell(cluster, &restore.replace("bills", "idle")).await?,
        &["brought back settings max_attempts=9"],
    )?;

    // Without a backup, the two files do the same.
    let purged = shell(cluster, "z4t schedule delete bills yearly; z4t queue purge bills --yes").await?;
    undo(cluster, &shell(cluster, "z4t queue delete bills").await?).await?;
    contains(&undo(cluster, &purged).await?, &["41 tasks imported"])?;
    contains(&shell(cluster, setup).await?, &settings)
}

async fn every_kind_of_task(cluster: &Cluster) -> Result<()> {
    let prepare = "
        z4t queue create mail --retention 1h
        z4t task push mail done --key again --key-window 1s; z4t consume mail --count 1
        z4t task push mail dead --key gone; z4t consume mail --count 1 --nack broken --dead
        first=$(z4t task push mail first --key order --key-window 1h --group acme --meta bad=yes --priority 3)
        second=$(z4t task push mail second --after $first)
        third=$(z4t task push post third --after $second)
        z4t task push archive fourth --after $third --after $first";
    shell(cluster, prepare).await?;
    let reuse = async || cluster.z4t("task push mail later --key again --delay 1h").await.map(|_| true);
    WAIT.until("the window of the key ends", reuse).await?;
    let queues = "mail post archive";
    let before = tasks(cluster, queues).await?;

    for (mistake, result) in [
        ("task cancel mail --filter metadata.bad=yes", ["1 task cancelled", "3 dependents cancelled"]),
        ("queue purge mail --all --yes", ["5 tasks purged", "2 dependents cancelled"]),
    ] {
        let preview = shell(cluster, &format!("z4t {mistake} --dry-run")).await?;
        contains(&preview, &["1 dependent in post", "1 dependent in archive"])?;
        let said = shell(cluster, &format!("z4t {mistake}")).await?;
        contains(&said, &result)?;
        ensure!(tasks(cluster, "post archive").await?.is_empty());
        contains(&shell(cluster, &format!("z4t {mistake}")).await?, &["nothing was changed"])?;

        undo(cluster, &said).await?;
        let after = tasks(cluster, queues).await?;
        ensure!(after == before, "after `{mistake}` and its undo:\n{after:?}\nbefore:\n{before:?}");
        contains(&undo(cluster, &said).await?, &["0 tasks imported"])?;
    }
    Ok(())
}

/// While the question is open, a task arrives, another gets a dependent, and a worker finishes a third.
async fn slow_answer(cluster: &Cluster) -> Result<()> {
    let ids = cluster.z4t("task push slow x --repeat 5").await?;
    let last = ids.lines().last().context("no ids")?;

    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let ours = rustix::fs::open("/dev/ptmx", flags, Mode::empty())?;
    pty::unlockpt(&ours)?;
    let theirs = rustix::fs::open(pty::ptsname(&ours, Vec::new())?, flags, Mode::empty())?;
    let words = "queue purge slow --save slow.jsonl";
    let purge =
        cluster.command(words).stdin(theirs.try_clone()?).stderr(theirs).stdout(Stdio::piped()).spawn()?;

    let mut terminal = File::from(ours);
    let mut shown = Vec::new();
    while !shown.ends_with(b"[y/N] ") {
        let mut byte = [0];
        terminal.read_exact(&mut byte).context("z4t has ended without a question")?;
        shown.extend(byte);
    }
    let meanwhile =
        format!("z4t consume slow --count 1; z4t task push slow new; z4t task push next x --after {last}");
    shell(cluster, &meanwhile).await?;
    terminal.write_all(b"y\n")?;

    ensure!(purge.wait_with_output()?.stdout == b"3 tasks purged\n");
    ensure!(tasks(cluster, "slow next").await?.len() == 3);
    let mode = cluster.servers.folder().join("slow.jsonl").metadata()?.permissions().mode();
    ensure!(mode & 0o777 == 0o600, "others can read the file");
    cluster.refuses("task import slow.jsonl --life 0123", "not 0123").await?;
    contains(&cluster.z4t("task import slow.jsonl").await?, &["3 tasks imported, 0 there already"])
}

/// There are more dependents than one answer has.
async fn many_dependents(cluster: &Cluster) -> Result<()> {
    let client = cluster.client()?;
    let root = client.create("root", NewTask::new("x")).await?;
    client.create_batch("leaves", vec![NewTask::new("x").after([root]); 5_100]).await?;

    let said = shell(cluster, "z4t queue purge root --yes").await?;
    contains(&said, &["5,100 dependents in leaves"])?;
    contains(&undo(cluster, &said).await?, &["5,101 tasks imported"])
}

/// Each task is either done by the worker or brought back by the undo, and never both.
async fn beside_a_worker(cluster: &Cluster) -> Result<()> {
    let race = "
        z4t queue create busy --rate 300/s --burst 1
        z4t task push busy x --repeat 12000 > pushed
        z4t consume busy --idle 10s > worked &
        until [ -s worked ]; do sleep 0.1; done
        z4t queue purge busy --yes
        wait";
    undo(cluster, &shell(cluster, race).await?).await?;

    let ids = |lines: String| -> Result<BTreeSet<String>> {
        lines.lines().map(|line| Ok(serde_json::from_str::<Value>(line)?["id"].to_string())).collect()
    };
    let worked = ids(shell(cluster, "cat worked").await?)?;
    let back = ids(cluster.z4t("task export busy").await?)?;
    println!(
        "of 12000 tasks, a worker has done {}, and the undo has brought back {}",
        worked.len(),
        back.len()
    );
    ensure!(worked.is_disjoint(&back), "the undo has brought back tasks that were done");
    ensure!(worked.len() + back.len() == 12_000, "tasks are lost");
    Ok(())
}

async fn no_room(cluster: &Cluster) -> Result<()> {
    let client = cluster.client()?;
    client.create_batch("large", vec![NewTask::new("x"); 8_000]).await?;
    cluster.refuses("queue purge large --yes --save /proc/none/undo", "--no-save").await?;
    cluster.refuses("queue purge large --yes --save slow.jsonl", "exists already").await?;

    // After 3 MB, which is within the second page, writes fail as on a full disk. Without the trap, z4t is killed.
    for trap in ["trap '' XFSZ", "ulimit -c 0"] {
        let purge = format!("rm -f part; {trap}; ulimit -f 6000; ! z4t queue purge large --yes --save part");
        let said = shell(cluster, &purge).await?;
        let left = client.queue_stats("large").await?.waiting;
        ensure!((1..8_000).contains(&left), "{left} tasks are left after: {said}");

        // A line that the kill has torn is refused, and its task is still there.
        let imported = cluster.z4t("task import part").await;
        ensure!(imported.is_ok() || !said.contains("to undo"), "{imported:?}");
        ensure!(client.queue_stats("large").await?.waiting == 8_000);
    }

    let homeless =
        shell(cluster, "XDG_STATE_HOME=/proc/none TMPDIR=$PWD z4t queue purge large --yes").await?;
    contains(&undo(cluster, &homeless).await?, &["8,000 tasks imported"])
}

async fn hidden_payloads(cluster: &Cluster) -> Result<()> {
    let script = "
        z4t task push private x --after $(z4t task push open x)
        z4t role create cleaner --verbs read,change --queues open
        export Z4_URL=$(z4t user create janitor --role cleaner --print-url)
        unset Z4_SECRET_FILE Z4_TARGET
        z4t queue purge open --yes --save stolen || echo exit $?
        z4t queue purge open --yes";
    let said = shell(cluster, script).await?;
    let texts =
        ["exit 4", "only from a backup", "1 dependent in queues that you cannot access", "1 task purged"];
    contains(&said, &texts)?;
    ensure!(!said.contains("private") && !said.contains("to undo"), "{said}");
    contains(&cluster.z4t("audit --user janitor -o json").await?, &["purge 1 task of queue open"])
}

/// Each preview names the cluster and its loss, and a dry run leaves no trace.
async fn dry_runs(cluster: &Cluster) -> Result<()> {
    let prepare = "
        z4t schedule create plans daily --cron @daily; z4t queue policy set 'mail' --ttl 7d
        z4t set a 1; z4t set b 2; printf '\\ndel a z\\n\\n' > txn";
    shell(cluster, prepare).await?;

    // An export gets into the audit trail once a minute. So none may come between the two readings of the trail.
    let data = "z4t scan; z4t task export mail";
    let trail = "z4t audit --user '<secret>' --limit 0 -o json";
    let data_before = shell(cluster, data).await?;
    let trail_before = shell(cluster, trail).await?;

    let host = &cluster.servers[2].id;
    for (command, named) in [
        ("queue purge mail", "3 tasks of mail"),
        ("queue delete idle", "max-attempts 9"),
        ("queue set mail --retention 1s", "up to 1 finished task"),
        ("queue redrive mail", "1 task would be redriven"),
        ("queue policy set mail --lease 1m", "ttl 7d"),
        ("queue policy delete mail", "1 queue: mail"),
        ("task cancel mail --key order", "1 dependent in post"),
        ("task update mail --filter key=order --payload y", "1 task would be updated"),
        ("task update mail --key order --payload y", "changes"),
        ("task run mail --key again", "changes"),
        ("task redrive mail --key gone", "changes"),
        ("task import slow.jsonl --into mail", "3 tasks into mail"),
        ("schedule delete plans daily", "@daily"),
        ("kv txn < txn", "2 keys from a"),
        ("user remove janitor", "1 token"),
        ("role remove cleaner", "janitor"),
        ("shard delete 1", "its queues move"),
        ("shard voters 1", "0 hosts"),
        (&format!("replica delete --shard kv --host {host}"), "voter"),
        (&format!("host remove {host}"), "no host failure"),
        (&format!("host drain {host}"), "no host failure"),
        (&format!("host keep {host}"), "cannot be used again"),
        ("upgrade finish", "already has the newest version"),
    ] {
        contains(&shell(cluster, &format!("z4t {command} --yes --dry-run")).await?, &["life ", named])?;
    }
    cluster.refuses("shard delete kv --dry-run", "delete its keys instead").await?;
    for (reading, before) in [(trail, trail_before), (data, data_before)] {
        let after = shell(cluster, reading).await?;
        ensure!(after == before, "a dry run has changed this:\n{before}\ninto this:\n{after}");
    }
    Ok(())
}

/// The producer keeps pushing while its queue is copied and purged.
async fn live_queue(cluster: &Cluster, application: &mut Application) -> Result<()> {
    cluster.z4t(&format!("queue pause {LIVE_QUEUE}")).await?;
    let enough = application.pushed() + 5;
    WAIT.until("tasks pile up", async || application.pushed() > enough).await?;

    shell(cluster, &format!("z4t task export {LIVE_QUEUE} > moved; z4t task import moved --into copy"))
        .await?;
    ensure!(tasks(cluster, "copy").await?.len() == shell(cluster, "cat moved").await?.lines().count());
    cluster.refuses("task import /dev/null", "nothing was imported").await?;

    let purge = format!("z4t queue purge {LIVE_QUEUE} --yes; z4t queue resume {LIVE_QUEUE}");
    undo(cluster, &shell(cluster, &purge).await?).await?;
    application.has_lost_nothing().await
}

/// Runs commands as an admin would type them, and returns both their outputs.
async fn shell(cluster: &Cluster, script: &str) -> Result<String> {
    let folder = cluster.servers.folder();
    let mut command = Command::new("sh");
    isolate(&mut command)
        .envs(cluster.variables.iter().cloned())
        .env("PATH", format!("{}:{}", cluster.programs.display(), std::env::var("PATH")?))
        .env("Z4_TARGET", cluster.running().join(","))
        .env("XDG_STATE_HOME", folder.join("ann's state"))
        .current_dir(folder)
        .args(["-ec", &format!("exec 2>&1\n{script}")]);
    tools::output(command).await
}

/// Runs the command that z4t has printed.
async fn undo(cluster: &Cluster, said: &str) -> Result<String> {
    let command = said.lines().find_map(|line| line.strip_prefix("to undo: "));
    shell(cluster, command.with_context(|| format!("no undo in: {said}"))?).await
}

/// Returns the tasks of some queues, without the times that an import sets anew for finished ones.
async fn tasks(cluster: &Cluster, queues: &str) -> Result<Vec<Value>> {
    let mut tasks = Vec::new();
    for line in cluster.z4t(&format!("task export {queues}")).await?.lines() {
        let mut task: Value = serde_json::from_str(line)?;
        if task["state"] == "done" {
            task["ended_at"].take();
            task["key_window_ms"].take();
        }
        tasks.push(task);
    }
    Ok(tasks)
}

fn contains(said: &str, texts: &[&str]) -> Result<()> {
    for text in texts {
        ensure!(said.contains(text), "{text:?} is missing in:\n{said}");
    }
    Ok(())
}
