//! The key-value store of a test: three hosts of z4, or three members of etcd.
//!
//! Both are asked only through etcd's JSON gateway, so a test cannot treat them differently. The hosts of z4 can
//! be secured. A test then creates the users that its programs need.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use tempfile::TempDir;
use z4_client::{ClientTls, ClusterSecret, NewUser, SecretSource, UserRole};
use z4_testkit::{Poller, Process, ReservedPort, Servers, Signal, TIMEOUT, http, https};

use super::tools;

/// The number of hosts.
pub(super) const HOSTS: usize = 3;
/// How the tests wait. Many of their checks start a program, so they should not be repeated too often.
pub(super) const WAIT: Poller =
    Poller::at_most(TIMEOUT).first_pause(Duration::from_millis(150)).every(Duration::from_millis(500));
/// The name of the file with the CA of a secured cluster.
const CA_FILE: &str = "ca.pem";

/// Three running hosts. Dropping this kills them and removes their data.
pub(super) struct Store {
    hosts: Hosts,
    /// The address for clients of each host, as `HOST:PORT`.
    pub(super) addresses: Vec<String>,
    /// The cluster secret, if the hosts have one.
    secret: Option<ClusterSecret>,
    /// Keep this field last: the folder must outlive the processes that use it.
    folder: TempDir,
}

enum Hosts {
    Z4(Servers),
    Etcd { members: Vec<Process>, _ports: Vec<[ReservedPort; 2]> },
}

impl Store {
    /// Starts z4 from the folder `programs`, and waits until it serves.
    pub(super) async fn z4(programs: &Path, is_secured: bool) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("z4-real-").tempdir()?;
        let mut servers = Servers::new(folder.path(), HOSTS, || Command::new(programs.join("z4")))?;
        let secret = is_secured.then(|| servers.secure()).transpose()?;
        if let Some(secret) = &secret {
            std::fs::write(folder.path().join(CA_FILE), secret.ca_pem())?;
        }
        servers.start().await?;
        Self { addresses: servers.addresses(), hosts: Hosts::Z4(servers), secret, folder }.formed().await
    }

    /// Starts etcd, and waits until it serves.
    pub(super) async fn etcd() -> Result<Self> {
        let program = tools::install("etcd")?.join("etcd");
        let folder = tempfile::Builder::new().prefix("z4-real-").tempdir()?;
        let ports: Vec<_> = (0..HOSTS).map(|_| [ReservedPort::reserve(), ReservedPort::reserve()]).collect();
        let url = |port: &ReservedPort| format!("http://{}", port.address());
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
        Self { hosts: Hosts::Etcd { members, _ports: ports }, addresses, secret: None, folder }.formed().await
    }

    async fn formed(mut self) -> Result<Self> {
        for at in 0..HOSTS {
            self.serving(at).await?;
        }
        Ok(self)
    }

    /// Returns the address of each host as `http://HOST:PORT`, or with `https`.
    pub(super) fn urls(&self) -> Vec<String> {
        let scheme = if self.is_secured() { "https" } else { "http" };
        self.addresses.iter().map(|address| format!("{scheme}://{address}")).collect()
    }

    /// Returns whether clients need TLS and a login.
    pub(super) fn is_secured(&self) -> bool {
        self.secret.is_some()
    }

    /// Returns the path of the file with the CA of a secured cluster.
    pub(super) fn ca_file(&self) -> String {
        self.folder().join(CA_FILE).display().to_string()
    }

    /// Creates a user of z4 with one role, and returns its token.
    pub(super) async fn add_user(&self, name: &str, role: &str) -> Result<String> {
        let roles = vec![UserRole { role: role.into(), ..UserRole::default() }];
        let user = NewUser { name: name.into(), roles, ..NewUser::default() };
        Ok(self.servers()?[0].admin().create_user(user).await?.token)
    }

    /// Signs a certificate for a user, and returns the paths of the files with it and with its key.
    pub(super) fn certificate(&self, user: &str) -> Result<[String; 2]> {
        let signed = self.secret.as_ref().context("the store is not secured")?.user_certificate(user, 1);
        let paths =
            ["pem", "key"].map(|kind| self.folder().join(format!("{user}.{kind}")).display().to_string());
        std::fs::write(&paths[0], signed.certificate)?;
        std::fs::write(&paths[1], signed.key)?;
        Ok(paths)
    }

    /// Returns a command for `etcdctl` that uses all hosts and trusts them, but does not log in.
    pub(super) fn etcdctl(&self, arguments: &[&str]) -> Result<Command> {
        let mut command = tools::etcdctl_command(&self.urls(), arguments)?;
        command.args(self.is_secured().then(|| format!("--cacert={}", self.ca_file())));
        Ok(command)
    }

    /// Returns the hosts, if they are those of z4.
    pub(super) fn servers(&self) -> Result<&Servers> {
        let Hosts::Z4(servers) = &self.hosts else { bail!("this needs z4, and not etcd") };
        Ok(servers)
    }

    /// Calls a method of the JSON gateway as an admin, such as `kv/range`, and returns its answer.
    pub(super) async fn call(&self, at: usize, method: &str, body: &str) -> Result<Value> {
        call(self.admin_tls().as_ref(), &self.addresses[at], method, body).await
    }

    fn admin_tls(&self) -> Option<ClientTls> {
        let secrets = Some(SecretSource::Text(self.secret.as_ref()?.reveal()));
        Some(ClientTls { secrets, ..ClientTls::default() })
    }

    /// Returns a temporary folder, in which a test can keep its own files too.
    pub(super) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Waits until a host says in its status that it leads the store, and returns its index.
    pub(super) async fn leader(&self) -> Result<usize> {
        let find = async || {
            for at in 0..HOSTS {
                if let Ok(status) = self.call(at, "maintenance/status", "{}").await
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

    /// Reads a key instead of the status, because the test with Patroni depends on who has asked for the status.
    async fn serving(&mut self, at: usize) -> Result<()> {
        let (tls, address) = (self.admin_tls(), self.addresses[at].clone());
        let reads = async |_: &Process| {
            call(tls.as_ref(), &address, "kv/range", r#"{"key":"AA=="}"#).await.map(|_| true)
        };
        self.host(at).until(WAIT, "it serves", reads).await
    }
}

async fn call(tls: Option<&ClientTls>, address: &str, method: &str, body: &str) -> Result<Value> {
    let request = format!("POST /v3/{method}");
    let (status, answer) = match tls {
        Some(tls) => https(tls, address, &request, &[], body).await?,
        None => ask(address, &request, body).await?,
    };
    ensure!(status == 200, "{method} returned {status}: {answer}");
    serde_json::from_str(&answer).with_context(|| format!("{method} did not return JSON: {answer}"))
}

/// Sends an HTTP request such as `GET /health`, and returns the status and the body of the answer.
pub(super) async fn ask(address: &str, request: &str, body: &str) -> Result<(u16, String)> {
    http(address, request, &[&format!("Host: {address}")], body).await
}
