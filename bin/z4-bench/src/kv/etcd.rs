//! Runs a cluster of real etcd servers as child processes, to compare z4 with it.
//!
//! etcd runs with its default settings. Only its quota is raised to the largest recommended value, because it would
//! refuse writes after 2 GiB.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use tempfile::TempDir;
use z4_local_cluster::{Process, ReservedPort};

const QUOTA_BYTES: u64 = 8 << 30;

/// A cluster of etcd servers on this machine.
pub(super) struct Etcd {
    pub(super) members: Vec<Process>,
    /// For each member: its port for clients, and its port for the others.
    ports: Vec<[ReservedPort; 2]>,
    /// The last field, so that it is removed after the servers have ended.
    pub(super) folder: TempDir,
}

impl Etcd {
    /// Starts `count` servers with their data in a new folder inside `parent`. They may not answer yet when this
    /// returns.
    pub(super) fn start(program: &Path, parent: &Path, count: usize) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("z4-etcd-").tempdir_in(parent)?;
        let ports: Vec<_> = (0..count).map(|_| [ReservedPort::reserve(), ReservedPort::reserve()]).collect();
        let urls = ports.iter().map(|pair| pair.each_ref().map(|port| format!("http://{}", port.address())));
        let all: Vec<_> =
            urls.clone().enumerate().map(|(at, [_, peer])| format!("etcd-{at}={peer}")).collect();
        let mut members = Vec::new();
        for (at, [client, peer]) in urls.enumerate() {
            let mut command = Command::new(program);
            for (name, _) in
                std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD_"))
            {
                command.env_remove(name);
            }
            command
                .arg(format!("--name=etcd-{at}"))
                .arg(format!("--listen-client-urls={client}"))
                .arg(format!("--advertise-client-urls={client}"))
                .arg(format!("--listen-peer-urls={peer}"))
                .arg(format!("--initial-advertise-peer-urls={peer}"))
                .arg(format!("--initial-cluster={}", all.join(",")))
                .arg(format!("--quota-backend-bytes={QUOTA_BYTES}"))
                // Otherwise etcd would spend time on a log line for each slow request.
                .args(["--logger=zap", "--log-level=error", "--data-dir"])
                .arg(folder.path().join(format!("etcd-{at}")));
            let mut member = Process::new(command, folder.path().join(format!("etcd-{at}.log")));
            member.start().context("--etcd needs the path of the etcd server")?;
            members.push(member);
        }
        Ok(Self { members, ports, folder })
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.ports.iter().map(|[client, _]| client.address()).collect()
    }
}
