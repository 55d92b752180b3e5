//! Runs a cluster of real etcd servers as child processes, to compare z4 with it.
//!
//! etcd runs with its default settings. Only its quota is raised to the largest recommended value, because it would
//! refuse writes after 2 GiB.
//!
//! # Invariants
//! - The servers end with the [`Etcd`].

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};

const QUOTA_BYTES: u64 = 8 << 30;

/// A cluster of etcd servers on this machine.
pub(super) struct Etcd(Vec<Member>);

struct Member {
    /// The address for clients, `host:port`.
    address: String,
    command: Command,
    process: Child,
    log: PathBuf,
}

impl Etcd {
    /// Starts `count` servers with their data in `dir`. They may not answer yet when this returns.
    pub(super) fn start(program: &Path, dir: &Path, count: usize) -> Result<Self> {
        let addresses = free_addresses(2 * count).context("cannot find free ports")?;
        let (clients, peers) = addresses.split_at(count);
        let all: Vec<_> =
            peers.iter().enumerate().map(|(at, peer)| format!("etcd-{at}=http://{peer}")).collect();
        let mut members = Vec::new();
        for (at, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let log = dir.join(format!("etcd-{at}.log"));
            let mut command = Command::new(program);
            for (name, _) in
                std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD_"))
            {
                command.env_remove(name);
            }
            command
                .arg(format!("--name=etcd-{at}"))
                .arg(format!("--listen-client-urls=http://{client}"))
                .arg(format!("--advertise-client-urls=http://{client}"))
                .arg(format!("--listen-peer-urls=http://{peer}"))
                .arg(format!("--initial-advertise-peer-urls=http://{peer}"))
                .arg(format!("--initial-cluster={}", all.join(",")))
                .arg(format!("--quota-backend-bytes={QUOTA_BYTES}"))
                // Otherwise etcd would spend time on a log line for each slow request.
                .args(["--logger=zap", "--log-level=error", "--data-dir"])
                .arg(dir.join(format!("etcd-{at}")))
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(File::create(&log)?);
            let process = command.spawn().with_context(|| {
                format!("cannot start {}; --etcd needs the path of the etcd server", program.display())
            })?;
            members.push(Member { address: client.clone(), command, process, log });
        }
        Ok(Self(members))
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.0.iter().map(|member| member.address.clone()).collect()
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.0.iter().map(|member| member.process.id()).collect()
    }

    /// Kills all servers with SIGKILL, and starts them again with the same data and ports.
    pub(super) fn restart(&mut self) -> Result<()> {
        self.0.iter_mut().for_each(Member::kill);
        for member in &mut self.0 {
            member.process = member.command.spawn()?;
        }
        Ok(())
    }

    /// Checks that no server has ended.
    pub(super) fn check(&mut self) -> Result<()> {
        for member in &mut self.0 {
            if let Some(status) = member.process.try_wait()? {
                let log = fs::read_to_string(&member.log).unwrap_or_default();
                bail!("a server ended unexpectedly ({status}): {}", log.lines().last().unwrap_or_default());
            }
        }
        Ok(())
    }
}

impl Member {
    fn kill(&mut self) {
        // This fails only if the process has already ended.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
    }
}

fn free_addresses(count: usize) -> std::io::Result<Vec<String>> {
    // Keep them all open until the last one is chosen, so that no port is chosen twice.
    let drawn = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    drawn.iter().map(|drawn| Ok(drawn.local_addr()?.to_string())).collect()
}
