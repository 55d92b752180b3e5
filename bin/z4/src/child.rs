//! Runs `z4 server` as a child process with its own folder, for the demo and the bench.
//!
//! So they measure and kill the same program that a user runs. The kernel chooses the ports, and all settings come from
//! here, whatever is in the user's environment.
//!
//! # Invariants
//! - The server ends with its [`Child`]: dropping it kills the process and waits, so that the folder can be removed
//!   afterwards.
//! - Signals are only ever sent to our own child process.
//! # Caveats
//! - If this program itself is killed with SIGKILL, the server keeps running.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tokio::sync::mpsc;
use z4_client::Client;

/// How long to wait until a new server process prints the line with its ports.
const PORTS_MAX: Duration = Duration::from_secs(60);
/// Pause between checks whether the server is ready. It is short, because restart times are measured with it.
const ASK_EVERY: Duration = Duration::from_millis(2);
/// How long a server has to answer the question whether it is ready.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of log lines that are shown if the server does not start.
const LOG_LINES_SHOWN: usize = 20;
/// Clock ticks per second in `/proc/PID/stat`: 100 on every Linux architecture that Rust supports.
const TICKS_PER_SECOND: f64 = 100.0;

/// The ports of a server. For 0, the kernel chooses one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Ports {
    /// The port for gRPC clients.
    pub(crate) service: u16,
    /// The port for other hosts.
    pub(crate) peer: u16,
    /// The HTTP port for `/metrics` and health checks.
    pub(crate) metrics: u16,
    /// The port for MySQL clients. It is chosen anew at each start.
    pub(crate) sql: u16,
}

/// The settings with which a server process is started.
#[derive(Debug, Clone)]
pub(crate) struct Start {
    /// The folder for the server's data and log. It is created if it does not exist.
    pub(crate) dir: PathBuf,
    /// The name of the host, passed as `Z4_PEER_ID`.
    pub(crate) id: String,
    /// The ports on which the server should listen.
    pub(crate) ports: Ports,
    /// The hosts that form the cluster, passed as `Z4_INITIAL_PEERS`. If it is `None`, the server creates a
    /// cluster of its own.
    pub(crate) initial_peers: Option<String>,
    /// The zone of the host, passed in `Z4_HOST_TAGS`.
    pub(crate) zone: Option<&'static str>,
    /// The folder of a control group for the process.
    pub(crate) cgroup: Option<PathBuf>,
    /// Another build of z4 to start instead of this one.
    pub(crate) program: Option<PathBuf>,
}

impl Start {
    /// Returns the settings for a cluster of one host, with ports chosen by the kernel.
    pub(crate) fn lone(dir: &Path) -> Self {
        let (dir, ports) = (dir.to_owned(), Ports::default());
        Self { dir, id: "z4".into(), ports, initial_peers: None, zone: None, cgroup: None, program: None }
    }
}

/// A running server process.
#[derive(Debug)]
pub(crate) struct Child {
    process: std::process::Child,
    log: PathBuf,
    start: Start,
}

impl Child {
    /// Starts a server. Returns as soon as its ports are known. The server may still be recovering its data then.
    ///
    /// # Errors
    /// If the server does not start, or ends before its ports are known. The message contains the end of its log.
    pub(crate) async fn start(start: Start) -> Result<Self> {
        let Start { dir, ports, .. } = &start;
        fs::create_dir_all(dir)?;
        let log = dir.join("server.log");
        let stderr = File::options().create(true).append(true).open(&log)?;
        let program = start.program.clone().map_or_else(std::env::current_exe, Ok);
        let program = program.context("cannot find the path of this program")?;
        let mut command = match &start.cgroup {
            None => Command::new(&program),
            Some(group) => {
                // The shell enters the control group and then becomes the server, so the server is in it from the
                // beginning.
                let mut shell = Command::new("/bin/sh");
                shell.args(["-c", "echo $$ > \"$0\"/cgroup.procs && exec \"$@\""]).arg(group).arg(&program);
                shell
            }
        };
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("Z4_")) {
            command.env_remove(name);
        }
        command
            .args(["server", "--print-ports"])
            .env("Z4_PEER_ID", &start.id)
            .env("Z4_SERVICE_PORT", ports.service.to_string())
            .env("Z4_PEER_PORT", ports.peer.to_string())
            .env("Z4_METRICS_PORT", ports.metrics.to_string())
            .env("Z4_SQL_PORT", "0")
            .env("Z4_DB_DATA_DIR", dir.join("db"))
            .env("Z4_PEER_DATA_DIR", dir.join("peer"))
            // Avoids a configuration file in the current folder.
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(stderr);
        command.envs(start.zone.map(|zone| ("Z4_HOST_TAGS", format!("zone={zone}"))));
        if ports.peer != 0 {
            command.env("Z4_PEER_ADVERTISE_ADDR", format!("127.0.0.1:{}", ports.peer));
        }
        match &start.initial_peers {
            None => command.env("Z4_BOOTSTRAP_CLUSTER", "true"),
            Some(peers) => command.env("Z4_INITIAL_PEERS", peers),
        };
        let mut process = command.spawn().with_context(|| format!("cannot start {}", program.display()))?;
        let stdout = process.stdout.take().expect("stdout is piped");
        let mut child = Self { process, log, start };
        let (sender, mut lines) = mpsc::unbounded_channel();
        // Keep reading until the end. Otherwise the server would block on a full pipe, or fail because of a closed one.
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                drop(sender.send(line));
            }
        });
        let told = async {
            while let Some(line) = lines.recv().await {
                if let Some(ports) = serde_json::from_str(&line).ok().as_ref().and_then(read_ports) {
                    return Some(ports);
                }
            }
            None
        };
        match tokio::time::timeout(PORTS_MAX, told).await {
            Ok(Some(ports)) => child.start.ports = ports,
            _ => bail!("the server did not print its ports\n{}", child.explain()),
        }
        Ok(child)
    }

    /// Returns the address for gRPC clients, `host:port`.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.start.ports.service)
    }

    /// Returns the address for MySQL clients.
    pub(crate) fn sql_address(&self) -> String {
        format!("127.0.0.1:{}", self.start.ports.sql)
    }

    /// Returns the settings with which the server can be started again, with the same data and ports.
    pub(crate) fn again(&self) -> Start {
        self.start.clone()
    }

    /// Returns the name of the host.
    pub(crate) fn id(&self) -> &str {
        &self.start.id
    }

    /// Returns the process id of the server.
    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Waits until the server answers calls and all its shards have a leader.
    ///
    /// # Errors
    /// If the server ends, or is not ready in time. The message contains the end of its log.
    pub(crate) async fn serving(&mut self, within: Duration) -> Result<()> {
        let client = Client::builder([self.address()]).timeout(ASK_TIMEOUT).fail_fast(true).build()?;
        let begin = Instant::now();
        loop {
            // This call asks every shard, so it succeeds when all of them have a leader that has applied its log.
            let last = match client.list_queues(1, "").await {
                Ok(_) => return Ok(()),
                Err(error) => error,
            };
            if let Some(status) = self.ended()? {
                bail!("the server ended unexpectedly ({status})\n{}", self.explain());
            }
            if begin.elapsed() > within {
                bail!("the server is not ready after {within:?}: {last}\n{}", self.explain());
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
    }

    /// Returns the exit status of the server if it has ended.
    ///
    /// # Errors
    /// If the system cannot tell.
    pub(crate) fn ended(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.process.try_wait()?)
    }

    /// Kills the server with SIGKILL and waits until it has ended.
    ///
    /// # Errors
    /// If it had already ended. A server should never end by itself.
    pub(crate) fn kill(&mut self) -> Result<()> {
        if let Some(status) = self.ended()? {
            bail!("the server ended unexpectedly ({status})\n{}", self.explain());
        }
        self.process.kill()?;
        self.process.wait()?;
        Ok(())
    }

    /// Stops the server with SIGTERM and waits until it has ended.
    ///
    /// # Errors
    /// If it had already ended, or if its exit code is not zero.
    pub(crate) fn stop(&mut self) -> Result<()> {
        if let Some(status) = self.ended()? {
            bail!("the server ended unexpectedly ({status})\n{}", self.explain());
        }
        // The standard library can only send SIGKILL.
        let told = Command::new("kill").args(["-TERM", &self.pid().to_string()]).status()?;
        let status = self.process.wait()?;
        if !told.success() || !status.success() {
            bail!("the server failed while stopping ({status})\n{}", self.explain());
        }
        Ok(())
    }

    /// Returns the last lines of the server's log.
    pub(crate) fn explain(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let tail = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
        format!("last lines of its log:\n  {}", tail.join("\n  "))
    }

    /// Returns how much memory the server uses, or zeros if it has ended.
    pub(crate) fn memory(&self) -> Memory {
        memory(self.pid())
    }

    /// Returns how much CPU time the server has used, seconds, or zero if it has ended.
    pub(crate) fn cpu_seconds(&self) -> f64 {
        cpu_seconds(self.pid())
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        // This fails only if the process has already ended.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Memory used by a process, bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Memory {
    /// The memory that the process uses at the moment.
    pub(crate) now: u64,
    /// The most memory that the process has used so far.
    pub(crate) peak: u64,
}

/// Returns how much memory a process uses, or zeros if it has ended.
pub(crate) fn memory(pid: u32) -> Memory {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    Memory { now: status_bytes(&text, "VmRSS:"), peak: status_bytes(&text, "VmHWM:") }
}

/// Returns how much CPU time a process has used, seconds, or zero if it has ended.
pub(crate) fn cpu_seconds(pid: u32) -> f64 {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat_cpu_seconds(&text).unwrap_or_default()
}

/// Returns how much disk space the files in `dir` take, bytes. Holes in files do not count.
pub(crate) fn disk_bytes(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;

    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    let sizes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => disk_bytes(&entry.path()),
        // `st_blocks` counts units of 512 bytes, whatever block size the file system has.
        Ok(meta) => meta.blocks() * 512,
        Err(_) => 0,
    });
    sizes.sum()
}

fn status_bytes(status: &str, key: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default();
    line.split_whitespace().next().and_then(|kib| kib.parse::<u64>().ok()).unwrap_or_default() * 1024
}

/// Returns the CPU time in the text of `/proc/PID/stat`: user time plus system time (fields 14 and 15). Fields are
/// counted after the process name, because that may contain spaces and brackets.
fn stat_cpu_seconds(stat: &str) -> Option<f64> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS_PER_SECOND)
}

/// Reads the line that `z4 server --print-ports` prints.
fn read_ports(line: &Value) -> Option<Ports> {
    let port = |name: &str| line.get(name).and_then(Value::as_u64).and_then(|port| u16::try_from(port).ok());
    Some(Ports {
        service: port("service_port")?,
        peer: port("peer_port").unwrap_or_default(),
        metrics: port("metrics_port").unwrap_or_default(),
        sql: port("sql_port").unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_are_read_from_the_line_that_has_them() {
        let line = serde_json::json!({"service_port": 4711, "peer_port": 12, "metrics_port": 13});
        assert_eq!(read_ports(&line), Some(Ports { service: 4711, peer: 12, metrics: 13, sql: 0 }));
        assert_eq!(read_ports(&serde_json::json!({"level": "info"})), None);
    }

    #[test]
    fn the_kernels_figures_are_read_whatever_the_program_is_called() {
        assert_eq!(status_bytes("Name:\tz4\nVmHWM:\t  2048 kB\nVmRSS:\t    12 kB\n", "VmRSS:"), 12 * 1024);
        let stat = "77 (a b) c) S 1 77 77 0 -1 4194304 100 0 0 0 150 50 0 0 20 0 4 0 100 1 1";
        assert_eq!(stat_cpu_seconds(stat), Some(2.0));
        assert_eq!(stat_cpu_seconds(""), None);
    }
}
