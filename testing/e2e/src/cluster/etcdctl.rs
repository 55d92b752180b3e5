//! Uses the key-value store with `etcdctl`, the tool of etcd, as an operator of etcd would.
//!
//! Every command of `etcdctl help` is run, except those that only read files of etcd, and `check perf`, whose result
//! depends on the machine. Those for users and roles are in `cargo xtask e2e secured`. The cluster grows with
//! `member add`. At the end, its leader is killed while one client holds a lock, one waits for it, one is elected and
//! one watches.
//!
//! `etcdctl` is not installed by this test. Debian has version 3.4 as `etcd-client`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use z4_testkit::Process;

use super::fleet::{Fleet, FleetExt};
use super::processes::Processes;
use crate::store::WAIT;
use crate::tools::ETCDCTL_TIMEOUTS;

/// The number of hosts that are members of the cluster during the whole test.
const HOSTS: usize = 3;
/// Longest wait for anything. The slowest is the lease of a killed `etcdctl lock`, which lasts ten seconds.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How many keys the test sets: half of them before the leader is killed, half of them after that.
const PUTS: usize = 40;

/// Commands of `etcdctl` that need no other preparation than the commands before them. Each with a part of the
/// output that we expect.
const COMMANDS: [(&str, &str); 22] = [
    ("version", "API version"),
    ("put a 1", "OK"),
    ("put a 2 --prev-kv", "a\n1"),
    ("get a --print-value-only", "2"),
    ("put b/1 x", "OK"),
    ("put b/2 y", "OK"),
    ("get --prefix b/ --keys-only", "b/1"),
    ("get --prefix b/ --sort-by=MODIFY --order=DESCEND --limit=1", "b/2"),
    ("get a b/2 -w json", "\"count\":2"),
    ("get a --consistency=s --print-value-only", "2"),
    ("get a --rev=2 --print-value-only", "1"),
    ("del --prefix b/", "2"),
    ("compaction 5", "compacted revision 5"),
    ("lease list", "found"),
    ("endpoint health --cluster", "is healthy"),
    ("endpoint status -w table", "true"),
    ("endpoint hashkv", ", "),
    ("alarm list", ""),
    ("alarm disarm", ""),
    ("defrag", "Finished defragmenting"),
    ("lock once echo locked", "locked"),
    ("check datascale --load=s", "PASS"),
];

/// Runs `etcdctl` with the addresses of some hosts.
struct Etcdctl {
    program: PathBuf,
    endpoints: String,
    /// The folder in which commands that run in the background write their output.
    folder: PathBuf,
}

impl Etcdctl {
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", self.endpoints));
        command.args(ETCDCTL_TIMEOUTS).args(arguments);
        command.current_dir(&self.folder).stdin(Stdio::null());
        command
    }

    /// Runs a command of `etcdctl` and returns what it prints.
    fn run(&self, arguments: &[&str]) -> Result<String> {
        let output = self.command(arguments).output().context("cannot run etcdctl")?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if !output.status.success() {
            bail!("etcdctl {}: {}{}", arguments.join(" "), text(&output.stdout), text(&output.stderr));
        }
        // Version 3.4 prints some results as if they were errors.
        Ok(text(if output.stdout.is_empty() { &output.stderr } else { &output.stdout }))
    }

    /// Starts a command of `etcdctl` in the background.
    fn start(&self, name: &str, arguments: &[&str]) -> Result<Process> {
        let mut process = Process::new(self.command(arguments), self.folder.join(name));
        process.start()?;
        Ok(process)
    }

    /// Returns the state of each host, as `endpoint status` shows it.
    fn status(&self) -> Result<Vec<Value>> {
        let text = self.run(&["endpoint", "status", "-w", "json"])?;
        serde_json::from_str(&text).with_context(|| format!("this is not JSON: {text}"))
    }

    /// Returns the ids and names of all members that have started.
    fn started(&self) -> Result<Vec<(String, String)>> {
        let list = self.run(&["member", "list"])?;
        let members = list.lines().map(|line| line.split(", ").collect::<Vec<_>>());
        let started = members.filter(|member| member.get(1) == Some(&"started"));
        Ok(started.map(|member| (member[0].to_owned(), member[2].to_owned())).collect())
    }
}

/// Runs the test with the `etcdctl` at `program`.
///
/// # Errors
/// The first check that fails.
pub(crate) fn run(program: &Path, programs: &Path) -> Result<()> {
    Command::new(program).arg("version").env("ETCDCTL_API", "3").output().with_context(|| {
        format!("cannot run {}; Debian has it in the package etcd-client", program.display())
    })?;
    let fleet = &mut Processes::by_hand(programs, HOSTS + 1)?;
    let folder = tempfile::tempdir()?;
    let mut etcdctl = Etcdctl {
        program: program.to_owned(),
        endpoints: fleet.service(0),
        folder: folder.path().to_owned(),
    };
    fleet.start(0)?;
    fleet.wait("the first host serves clients", TIMEOUT, |_| {
        Ok(etcdctl.run(&["endpoint", "health"]).is_ok())
    })?;
    for at in 1..HOSTS {
        add(&etcdctl, fleet, at, &[])?;
    }
    fleet.wait("every shard has its voters", TIMEOUT, |fleet| fleet.is_placed(0, HOSTS))?;
    etcdctl.endpoints = (0..HOSTS).map(|at| fleet.service(at)).collect::<Vec<_>>().join(",");
    for (line, expected) in COMMANDS {
        let printed = etcdctl.run(&line.split(' ').collect::<Vec<_>>())?;
        ensure!(printed.contains(expected), "etcdctl {line} printed {printed:?} and not {expected:?}");
        println!("etcdctl {line}");
    }
    transaction(&etcdctl)?;
    leases(&etcdctl)?;
    learner(&etcdctl, fleet)?;
    snapshot(&etcdctl, &fleet.service(0))?;
    mirror(&etcdctl, fleet)?;
    lose_leader(&etcdctl, fleet)
}

/// Adds a host to the cluster, and starts it only after that.
fn add(etcdctl: &Etcdctl, fleet: &mut Processes, at: usize, flags: &[&str]) -> Result<()> {
    let (id, url) = (fleet.id(at), format!("--peer-urls=http://{}", fleet.peer(at)));
    etcdctl.run(&[&["member", "add", &id, &url], flags].concat())?;
    let list = etcdctl.run(&["member", "list"])?;
    ensure!(list.contains("unstarted"), "the host is not in the list: {list}");
    fleet.start(at)?;
    fleet.wait("the host has joined", TIMEOUT, |_| {
        Ok(etcdctl.started()?.iter().any(|(_, name)| *name == id))
    })?;
    println!("etcdctl member add {id} {url} {}", flags.join(" "));
    Ok(())
}

fn transaction(etcdctl: &Etcdctl) -> Result<()> {
    fs::write(etcdctl.folder.join("txn"), "mod(\"a\") > \"0\"\n\nput c 3\nget a\n\nput d 4\n\n")?;
    let input = File::open(etcdctl.folder.join("txn"))?;
    let output = etcdctl.command(&["txn"]).stdin(input).output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(text.contains("SUCCESS") && text.contains("a\n2"), "etcdctl txn printed {text}");
    println!("etcdctl txn");
    Ok(())
}

fn leases(etcdctl: &Etcdctl) -> Result<()> {
    let granted = etcdctl.run(&["lease", "grant", "600"])?;
    let id = granted.split(' ').nth(1).context("lease grant prints the id")?;
    etcdctl.run(&["put", "leased", "x", &format!("--lease={id}")])?;
    let left = etcdctl.run(&["lease", "timetolive", id, "--keys"])?;
    ensure!(left.contains("granted with TTL(600s)") && left.contains("leased"), "{left}");
    ensure!(etcdctl.run(&["lease", "keep-alive", "--once", id])?.contains("keepalived with TTL(600)"));
    ensure!(etcdctl.run(&["lease", "revoke", id])?.contains("revoked"));
    ensure!(etcdctl.run(&["get", "leased"])?.is_empty(), "the key goes with its lease");
    println!("etcdctl lease grant, timetolive, keep-alive, revoke");
    Ok(())
}

/// Adds another host as a learner, promotes it, and removes it.
fn learner(etcdctl: &Etcdctl, fleet: &mut Processes) -> Result<()> {
    add(etcdctl, fleet, HOSTS, &["--learner"])?;
    let name = fleet.id(HOSTS);
    let members = etcdctl.started()?;
    let (id, _) = members.iter().find(|(_, member)| *member == name).context("it has joined")?;
    // As in etcd, this is refused until the learner has its copy of the data. But an attempt that times out may
    // have worked, and then all further ones are refused.
    let promote =
        || Ok(etcdctl.run(&["--command-timeout=60s", "member", "promote", id])?.contains("promoted"));
    fleet.wait("the learner is promoted", TIMEOUT, |_| promote())?;
    etcdctl.run(&["member", "update", id, &format!("--peer-urls=http://{}", fleet.peer(HOSTS))])?;
    fleet.wait("it has replicas", TIMEOUT, |fleet| fleet.is_placed(0, HOSTS + 1))?;
    ensure!(etcdctl.run(&["--command-timeout=60s", "member", "remove", id])?.contains("removed"));
    ensure!(etcdctl.started()?.len() == HOSTS, "the host is no member any more");
    fleet.stop(HOSTS)?;
    println!("etcdctl member promote, update, remove");
    Ok(())
}

/// Saves a snapshot, and restores it into a folder for a real etcd.
fn snapshot(etcdctl: &Etcdctl, host: &str) -> Result<()> {
    let (program, folder) = (etcdctl.program.clone(), etcdctl.folder.clone());
    let one = Etcdctl { program, folder, endpoints: host.to_owned() };
    one.run(&["snapshot", "save", "saved.db"])?;
    let status = one.run(&["snapshot", "status", "saved.db", "-w", "json"])?;
    let status: Value = serde_json::from_str(&status).with_context(|| format!("not JSON: {status}"))?;
    ensure!(status["revision"].as_u64() > Some(5), "{status}");
    one.run(&["snapshot", "restore", "saved.db", "--data-dir", "restored"])?;
    println!("etcdctl snapshot save, status, restore");
    Ok(())
}

/// Copies some keys of the cluster to another prefix in the same cluster, with `etcdctl make-mirror`.
fn mirror(etcdctl: &Etcdctl, fleet: &Processes) -> Result<()> {
    etcdctl.run(&["put", "from/1", "x"])?;
    let to = fleet.service(0);
    let _mirror =
        etcdctl.start("mirror", &["make-mirror", "--prefix", "from/", "--dest-prefix", "to/", &to])?;
    let has = |key: &str| Ok(etcdctl.run(&["get", key])?.contains(key));
    fleet.wait("old keys are copied", TIMEOUT, |_| has("to/1"))?;
    etcdctl.run(&["put", "from/2", "x"])?;
    fleet.wait("new keys are copied", TIMEOUT, |_| has("to/2"))?;
    println!("etcdctl make-mirror");
    Ok(())
}

/// Kills the leader while some clients of etcd are active: one holds a lock, one waits for it, one has won an
/// election, and one watches keys.
fn lose_leader(etcdctl: &Etcdctl, fleet: &mut Processes) -> Result<()> {
    // The watcher may connect after the first put, so it starts from the current revision.
    let current: Value = serde_json::from_str(&etcdctl.run(&["get", "a", "-w", "json"])?)?;
    let from = format!("--rev={}", current["header"]["revision"]);
    let watch = etcdctl.start("watch", &["watch", &from, "--prefix", "seen/"])?;

    let held = etcdctl.start("held", &["lock", "jobs"])?;
    fleet.wait("the first client has the lock", TIMEOUT, |_| Ok(held.log().contains("jobs/")))?;
    let waiting = etcdctl.start("waiting", &["lock", "jobs"])?;
    let mut elected = etcdctl.start("elected", &["elect", "boss", "one"])?;
    fleet.wait("the first candidate leads", TIMEOUT, |_| Ok(elected.log().contains("one")))?;
    let candidate = etcdctl.start("candidate", &["elect", "boss", "two"])?;
    let observer = etcdctl.start("observer", &["elect", "--listen", "boss"])?;
    fleet.wait("all wait", TIMEOUT, |_| {
        let waiting = etcdctl.run(&["get", "--prefix", "jobs/", "--keys-only"])?;
        let candidates = etcdctl.run(&["get", "--prefix", "boss/", "--keys-only"])?;
        Ok(waiting.matches("jobs/").count() == 2 && candidates.matches("boss/").count() == 2)
    })?;
    let put = |number: usize| etcdctl.run(&["put", &format!("seen/{number:03}"), "x"]);
    for number in 0..PUTS / 2 {
        put(number)?;
    }

    let is_leader = |host: &Value| host["Status"]["leader"] == host["Status"]["header"]["member_id"];
    let leader = WAIT.until_blocking("the store has a leader", || {
        etcdctl.status().map(|hosts| hosts.iter().position(is_leader))
    })?;
    fleet.servers[leader].kill()?;
    for number in PUTS / 2..PUTS {
        // etcdctl does not repeat a put whose outcome is unknown.
        fleet.wait("keys can be set again", TIMEOUT, |_| Ok(put(number).is_ok()))?;
    }
    ensure!(!waiting.log().contains("jobs/"), "two clients have the lock");
    drop(held);
    fleet.wait("the second client has the lock", TIMEOUT, |_| Ok(waiting.log().contains("jobs/")))?;
    // It resigns. If it were killed, its lease would last for a minute.
    elected.stop()?;
    fleet.wait("the second candidate leads", TIMEOUT, |_| Ok(candidate.log().contains("two")))?;
    fleet.wait("everybody hears of it", TIMEOUT, |_| Ok(observer.log().contains("two")))?;
    let seen = || {
        let text = watch.log();
        let mut keys: Vec<String> =
            text.lines().filter(|line| line.starts_with("seen/")).map(str::to_owned).collect();
        // A put that was repeated is seen twice, one after the other.
        keys.dedup();
        keys
    };
    fleet.wait("the watcher has seen everything", TIMEOUT, |_| Ok(seen().len() >= PUTS))?;
    let expected: Vec<String> = (0..PUTS).map(|number| format!("seen/{number:03}")).collect();
    ensure!(seen() == expected, "the watcher has seen {:?}", seen());
    fleet.start(leader)?;
    fleet.wait("all replicas hold the same state", TIMEOUT, |fleet| fleet.replicas_agree(leader))?;
    let status = etcdctl.status()?;
    let next = status.iter().find(|host| !is_leader(host)).context("somebody follows")?;
    let id = next["Status"]["header"]["member_id"].as_u64().context("it has an id")?;
    ensure!(etcdctl.run(&["move-leader", &format!("{id:x}")])?.contains("transferred"));
    println!("etcdctl lock, elect, watch, while the leader was killed; then move-leader");
    Ok(())
}
