//! The key-value store of a trial: three hosts of z4, or three members of etcd.
//!
//! Both are asked only through etcd's JSON gateway, so a trial cannot treat them differently.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;
use z4_testkit::{PATIENCE, Port, Process, Servers, Signal, Wait, http};

use super::tools;

/// The number of hosts.
pub(super) const HOSTS: usize = 3;
/// How the trials wait. Many of their checks start a program, so they should not be repeated too often.
pub(super) const WAIT: Wait = Wait::at_most(PATIENCE).every(Duration::from_millis(250));

/// Three running hosts. Dropping this kills them and removes their data.
pub(super) struct Store {
    hosts: Hosts,
    /// The address for clients of each host, as `HOST:PORT`.
    pub(super) addresses: Vec<String>,
    /// Keep this field last: the folder must outlive the processes that use it.
    folder: TempDir,
}

enum Hosts {
    Z4(Servers),
    Etcd { members: Vec<Process>, _ports: Vec<[Port; 2]> },
}

impl Store {
    /// Starts z4 from the folder `programs`, and waits until it serves.
    pub(super) async fn z4(programs: &Path) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("z4-real-").tempdir()?;
        let mut servers = Servers::new(folder.path(), HOSTS, || Command::new(programs.join("z4")))?;
        servers.start().await?;
        Self { addresses: servers.addresses(), hosts: Hosts::Z4(servers), folder }.formed().await
    }

    /// Starts etcd, and waits until it serves.
    pub(super) async fn etcd() -> Result<Self> {
        let program = tools::install("etcd")?.join("etcd");
        let folder = tempfile::Builder::new().prefix("z4-real-").tempdir()?;
        let ports: Vec<_> = (0..HOSTS).map(|_| [Port::reserve(), Port::reserve()]).collect();
        let url = |port: &Port| format!("http://{}", port.address());
        let peers: Vec<_> = (0..HOSTS).map(|at| format!("etcd{at}={}", url(&ports[at][1]))).collect();
        let mut members = Vec::new();
        for (at, [client, peer]) in ports.iter().enumerate() {
            let (name, client, peer) = (format!("etcd{at}"), url(client), url(peer));
            let mut command = Command::new(&program);
            command.current_dir(folder.path()).args(["--name", &name, "--initial-cluster", &peers.join(",")]);
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            members.push(Process::new(command, folder.path().join(format!("{name}.log"))));
        }
        members.iter_mut().try_for_each(Process::start)?;
        let addresses = ports.iter().map(|[client, _]| client.address()).collect();
        Self { hosts: Hosts::Etcd { members, _ports: ports }, addresses, folder }.formed().await
    }

    async fn formed(mut self) -> Result<Self> {
        for at in 0..HOSTS {
            self.serving(at).await?;
        }
        Ok(self)
    }

    /// Returns the address of each host as `http://HOST:PORT`.
    pub(super) fn urls(&self) -> Vec<String> {
        self.addresses.iter().map(|address| format!("http://{address}")).collect()
    }

    /// Returns a temporary folder, in which a trial can keep its own files too.
    pub(super) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Waits until a host says in its status that it leads the store, and returns its index.
    pub(super) async fn leader(&self) -> Result<usize> {
        let find = async || {
            for (at, address) in self.addresses.iter().enumerate() {
                if let Ok(status) = call(address, "maintenance/status", "{}").await
                    && status["leader"] == status["header"]["member_id"]
                {
                    return Some(at);
                }
            }
            None
        };
        WAIT.until("the store has a leader", find).await
    }

    /// Kills the leader with SIGKILL, waits until another host leads, and returns the index of the killed one.
    pub(super) async fn kill_leader(&mut self) -> Result<usize> {
        let leader = self.leader().await?;
        self.host(leader).kill()?;
        self.leader().await?;
        Ok(leader)
    }

    /// Starts a host again, and waits until it serves.
    pub(super) async fn start(&mut self, at: usize) -> Result<()> {
        self.host(at).start()?;
        self.serving(at).await
    }

    /// Stops a host as an operator would, starts it again, and waits until it serves.
    pub(super) async fn restart(&mut self, at: usize) -> Result<()> {
        // Not `Process::stop`, because etcd does not end with exit code 0.
        self.host(at).signal(Signal::TERM)?;
        self.host(at).wait()?;
        self.start(at).await
    }

    /// Checks that no host has ended by itself.
    pub(super) fn check(&mut self) -> Result<()> {
        (0..HOSTS).try_for_each(|at| self.host(at).check())
    }

    /// Returns the process of a host.
    pub(super) fn host(&mut self, at: usize) -> &mut Process {
        match &mut self.hosts {
            Hosts::Z4(servers) => &mut servers[at],
            Hosts::Etcd { members, .. } => &mut members[at],
        }
    }

    /// Reads a key instead of the status, because the trial with Patroni depends on who has asked for the status.
    async fn serving(&mut self, at: usize) -> Result<()> {
        let address = self.addresses[at].clone();
        let reads = async |_: &Process| call(&address, "kv/range", r#"{"key":"AA=="}"#).await.map(|_| true);
        self.host(at).until(WAIT, "it serves", reads).await
    }
}

/// Calls a method of the JSON gateway, such as `kv/range`, and returns its answer.
pub(super) async fn call(address: &str, method: &str, body: &str) -> Result<Value> {
    let (status, answer) = ask(address, &format!("POST /v3/{method}"), body).await?;
    ensure!(status == 200, "{method} returned {status}: {answer}");
    serde_json::from_str(&answer).with_context(|| format!("{method} did not return JSON: {answer}"))
}

/// Sends an HTTP request such as `GET /health`, and returns the status and the body of the answer.
pub(super) async fn ask(address: &str, request: &str, body: &str) -> Result<(u16, String)> {
    http(address, request, &[&format!("Host: {address}")], body).await
}
