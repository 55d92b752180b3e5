//! Runs programs that use unchanged client libraries of etcd against three hosts, and kills the leader under them.
//!
//! The programs are in `testing/e2e/etcd-clients`. Each gets a new cluster, and the addresses of its hosts as the first
//! argument. When it holds its locks, it prints `kill the leader`. We then make sure that the first host leads the
//! store, kill it with SIGKILL, and answer with a line on the program's standard input. The program checks what it
//! sees, and its exit code is the result. At the end the host is started again, and all replicas must agree.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::ValueEnum;

use super::fleet::{Fleet, FleetExt};
use super::processes::Processes;
use crate::{tools, workspace};

const HOSTS: usize = 3;
/// Longest wait for the cluster, and for a program.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The line with which a program asks us to kill the leader.
const KILL: &str = "kill the leader";
/// Where Debian installs the sources of Go libraries.
const DEBIAN_GOPATH: &str = "/usr/share/gocode";

/// A client of the key-value store.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Library {
    /// clientv3 and its concurrency package.
    Go,
    /// The crate etcd-client.
    Rust,
    /// The Python package etcd3.
    Etcd3,
    /// The Python package etcd3gw, which uses the JSON gateway.
    Etcd3gw,
    /// Our own client, through z4t.
    Z4t,
}

/// Tries the libraries with these names, or all if there are none.
pub(crate) fn libraries(binaries: &Path, names: &[String]) -> Result<()> {
    let named = |name: &String| {
        Library::from_str(name, true)
            .ok()
            .with_context(|| format!("{name} is none of {:?}", Library::value_variants()))
    };
    let chosen: Vec<Library> = names.iter().map(named).collect::<Result<_>>()?;
    let chosen = if chosen.is_empty() { Library::value_variants() } else { &chosen };
    chosen.iter().try_for_each(|each| library(binaries, *each))
}

/// Checks that the locks, elections and watches of a library hold when the leader is killed.
///
/// # Errors
/// If the library cannot be installed, or a check fails.
fn library(binaries: &Path, library: Library) -> Result<()> {
    let name = format!("{library:?}").to_lowercase();
    let program = match library {
        Library::Go => go()?,
        Library::Rust => rust()?,
        Library::Etcd3 | Library::Etcd3gw => python()?,
        Library::Z4t => {
            let mut shell = Command::new("sh");
            shell.arg(sources().join("z4t.sh")).env("Z4T", binaries.join("z4t"));
            shell
        }
    };
    run(binaries, &name, program)
}

fn sources() -> PathBuf {
    workspace::root().join("testing/e2e/etcd-clients")
}

/// Returns the folder for the compiled programs.
fn target() -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    workspace::root().join(target).join("etcd-clients")
}

fn go() -> Result<Command> {
    let program = target().join("concurrency");
    let mut build = Command::new("go");
    build.current_dir(sources().join("go"));
    build.envs([("GO111MODULE", "off"), ("GOPATH", DEBIAN_GOPATH), ("CGO_ENABLED", "0")]);
    build.args(["build", "-o"]).arg(&program).args(["harness.go", "concurrency.go"]);
    prepare(&mut build, "etcd-go")?;
    Ok(Command::new(program))
}

fn rust() -> Result<Command> {
    let mut build = Command::new("cargo");
    build.current_dir(sources().join("rust")).args(["build", "--quiet", "--target-dir"]).arg(target());
    prepare(&mut build, "protoc")?;
    Ok(Command::new(target().join("debug/etcd-client-check")))
}

fn python() -> Result<Command> {
    let mut program = Command::new(tools::install("etcd-python")?.join("python"));
    program.arg(sources().join("python.py"));
    Ok(program)
}

fn prepare(build: &mut Command, tool: &str) -> Result<()> {
    tools::install(tool)?;
    ensure!(build.status()?.success(), "{build:?} failed");
    Ok(())
}

fn run(binaries: &Path, name: &str, mut program: Command) -> Result<()> {
    let mut fleet = Processes::together(binaries, HOSTS)?;
    (0..HOSTS).try_for_each(|at| fleet.start(at))?;
    for at in 0..HOSTS {
        fleet.wait("every shard has its voters", TIMEOUT, |fleet| fleet.is_placed(at, HOSTS))?;
    }
    lead_from_first_host(&fleet)?;
    let addresses: Vec<String> = (0..HOSTS).map(|at| fleet.service(at)).collect();
    program.args([&addresses.join(","), name]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = program.spawn().with_context(|| format!("cannot run {program:?}"))?;
    let followed = follow(name, &mut child, &mut fleet);
    if followed.is_err() {
        child.kill()?;
    }
    let (status, was_killed) = (child.wait()?, followed?);
    ensure!(status.success(), "{name} failed ({status}); {}: {}", fleet.id(1), fleet.log_tail(1));
    ensure!(was_killed, "{name} has ended before the leader was killed");
    fleet.start(0)?;
    fleet.wait("all replicas hold the same state", TIMEOUT, |fleet| fleet.replicas_agree(0))?;
    println!("{name}: passed");
    Ok(())
}

/// Prints what a program prints until it ends, and kills the leader when it asks. Returns whether it has asked.
fn follow(name: &str, child: &mut Child, fleet: &mut Processes) -> Result<bool> {
    let output = BufReader::new(child.stdout.take().context("the output is a pipe")?);
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let (began, mut was_killed) = (Instant::now(), false);
    loop {
        let line = match lines.recv_timeout(TIMEOUT.saturating_sub(began.elapsed())) {
            Ok(line) => line,
            Err(RecvTimeoutError::Disconnected) => return Ok(was_killed),
            Err(RecvTimeoutError::Timeout) => bail!("{name} has not ended after {TIMEOUT:?}"),
        };
        println!("{name}: {line}");
        if line == KILL {
            lead_from_first_host(fleet)?;
            fleet.servers[0].kill()?;
            was_killed = true;
            writeln!(child.stdin.as_mut().context("the input is a pipe")?, "killed")?;
        }
    }
}

fn lead_from_first_host(fleet: &Processes) -> Result<()> {
    fleet.wait("the first host leads the store", TIMEOUT, |fleet| {
        let shards = fleet.shards(0)?;
        let store = shards.iter().find(|shard| shard["kind"] == "kv").context("there is no store yet")?;
        let leads = store["leader"] == fleet.id(0);
        if !leads {
            fleet.ask(0, &["shard", "transfer-leader", &store["id"].to_string(), &fleet.id(0)])?;
        }
        Ok(leads)
    })
}
