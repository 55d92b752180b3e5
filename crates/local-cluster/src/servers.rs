//! `z4 server` as child processes on this machine, with their data in a temporary folder.
//!
//! So tests and benchmarks use the same program that a user runs. All settings come from here, whatever the user's
//! environment says. A server keeps its data and its ports when it is started again.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write as _;
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use z4_client::{Client, ClientBuilder, ClientTls, ClusterSecret, SecretSource};
use z4_proto::v1::tasks_client::TasksClient;
use z4_proto::{gather, v1};

use crate::port::ReservedPort;
use crate::process::Process;
use crate::wait::{Poller, TIMEOUT};

/// How often we ask whether a server is ready. The pause is short, because it adds to the measured time of a restart.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long a server has to answer one question.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// One `z4 server`. It has all methods of its [`Process`].
#[derive(Debug)]
pub struct Server {
    process: Process,
    /// How the holder of the secret connects, if the server has one.
    admin_tls: Option<ClientTls>,
    /// The name of the host: `peer1`, `peer2`, and so on.
    pub id: String,
    /// The port for gRPC clients.
    pub service: ReservedPort,
    /// The port for other hosts.
    pub peer: ReservedPort,
    /// The port for `/metrics` and health checks.
    pub metrics: ReservedPort,
    /// The port for MySQL clients.
    pub sql: ReservedPort,
}

impl Server {
    fn new(mut command: Command, id: String, folder: &Path) -> Self {
        isolate(&mut command);
        let [service, peer, metrics, sql] = [(); 4].map(|()| ReservedPort::reserve());
        let ports = [("SERVICE", &service), ("PEER", &peer), ("METRICS", &metrics), ("SQL", &sql)];
        command
            .arg("server")
            .env("Z4_PEER_ID", &id)
            .envs(ports.map(|(name, port)| (format!("Z4_{name}_PORT"), port.number().to_string())))
            .env("Z4_PEER_ADVERTISE_ADDR", peer.address())
            .env("Z4_DB_DATA_DIR", folder.join(&id).join("db"))
            .env("Z4_PEER_DATA_DIR", folder.join(&id).join("peer"));
        Self {
            process: Process::new(command, folder.join(format!("{id}.log"))),
            admin_tls: None,
            id,
            service,
            peer,
            metrics,
            sql,
        }
    }

    /// Sets an environment variable, such as `Z4_REPLICATION`, for the next start.
    pub fn set(&mut self, variable: &str, value: impl AsRef<OsStr>) {
        self.command.env(variable, value);
    }

    /// Returns a client of this server that may do everything. It uses the secret, if the server has one.
    ///
    /// # Panics
    /// Panics if the file of the secret was removed or damaged.
    #[must_use]
    pub fn admin(&self) -> Client {
        self.admin_builder().build().expect("the secret can be read")
    }

    /// Returns the client of [`Server::admin`] with a timeout of [`TIMEOUT`], for calls that must succeed.
    ///
    /// # Panics
    /// Panics if the file of the secret was removed or damaged.
    #[must_use]
    pub fn patient_admin(&self) -> Client {
        self.admin_builder().timeout(TIMEOUT).build().expect("the secret can be read")
    }

    /// Returns a builder for the client of [`Server::admin`].
    pub fn admin_builder(&self) -> ClientBuilder {
        self.admin_tls.iter().cloned().fold(Client::builder([self.service.address()]), ClientBuilder::tls)
    }

    /// Does the same as [`leads`], also if the server is secured.
    ///
    /// # Errors
    /// If the server does not answer, or knows no leader.
    pub async fn leads(&self, queue: &str) -> Result<bool> {
        let Some(tls) = &self.admin_tls else { return leads(&self.service.address(), queue).await };
        answers_itself(gather::secured_channel(&endpoint(&self.service.address())?, tls), queue).await
    }

    /// Waits until the server answers calls and all its shards have a leader.
    ///
    /// # Errors
    /// If the server ends, or is not ready after `limit`. The message contains the end of its log.
    pub async fn serving(&mut self, limit: Duration) -> Result<()> {
        let address = self.service.address();
        let client = self.admin_builder().timeout(ASK_TIMEOUT).fail_fast(true).build()?;
        let is_ready = async |_: &Process| {
            // The client would back off from a closed port, and notice too late that it has opened.
            TcpStream::connect(&address).await?;
            // This call asks every shard, so it succeeds when all of them have a leader that has applied its log.
            client.list_queues(1, "").await?;
            anyhow::Ok(true)
        };
        self.until(Poller::at_most(limit).every(POLL_INTERVAL), "it is ready", is_ready).await
    }
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

/// Some servers and their folder. It can be used as a slice of [`Server`]s. Dropping it kills them and removes the
/// folder.
#[derive(Debug)]
pub struct Servers {
    all: Vec<Server>,
    /// The last field, so that it is removed after the processes have ended.
    folder: TempDir,
}

impl Servers {
    /// Prepares `count` servers that form a cluster by themselves once they are started. Their folder is created inside
    /// `parent`. `program` returns the command for `z4`, without `server`.
    ///
    /// # Errors
    /// If the folder cannot be created.
    pub fn new(parent: &Path, count: usize, program: impl Fn() -> Command) -> Result<Self> {
        let mut servers = Self::unformed(parent, count, program)?;
        if let [only] = &mut *servers {
            only.set("Z4_BOOTSTRAP_CLUSTER", "true");
            // On a known port, a new host would first listen for some seconds whether an older cluster calls it.
            only.set("Z4_PEER_PORT", "0");
            only.command.env_remove("Z4_PEER_ADVERTISE_ADDR");
        } else {
            let peers: Vec<_> =
                servers.iter().map(|each| format!("{}={}", each.id, each.peer.address())).collect();
            servers.iter_mut().for_each(|each| each.set("Z4_INITIAL_PEERS", peers.join(",")));
        }
        Ok(servers)
    }

    /// Does the same as [`Servers::new`], but the servers know nothing of each other, and wait until they are added.
    ///
    /// # Errors
    /// If the folder cannot be created.
    pub fn unformed(parent: &Path, count: usize, program: impl Fn() -> Command) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("z4-").tempdir_in(parent);
        let folder = folder.with_context(|| format!("cannot create a folder in {}", parent.display()))?;
        let all = (1..=count).map(|number| Server::new(program(), format!("peer{number}"), folder.path()));
        Ok(Self { all: all.collect(), folder })
    }

    /// Gives all servers a new cluster secret for their next start, and returns it. It is in [`Servers::secret_file`].
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn secure(&mut self) -> Result<ClusterSecret> {
        let (secret, file) = (ClusterSecret::generate(), self.secret_file());
        let mut options = File::options();
        let mut opened = options.write(true).create(true).truncate(true).mode(0o600).open(&file)?;
        writeln!(opened, "{}", secret.reveal())?;
        for server in self.iter_mut() {
            server.set("Z4_CLUSTER_SECRET_FILE", &file);
            server.admin_tls =
                Some(ClientTls { secrets: Some(SecretSource::File(file.clone())), ..ClientTls::default() });
        }
        Ok(secret)
    }

    /// Returns the file into which [`Servers::secure`] writes the secret.
    #[must_use]
    pub fn secret_file(&self) -> PathBuf {
        self.folder().join("cluster.secret")
    }

    /// Starts all servers, and waits until each is ready.
    ///
    /// # Errors
    /// If a server ends, or is not ready after [`TIMEOUT`].
    pub async fn start(&mut self) -> Result<()> {
        self.iter_mut().try_for_each(|server| server.start())?;
        for server in self.iter_mut() {
            server.serving(TIMEOUT).await?;
        }

        // A new cluster serves for a moment with the previous version, and without keeping finished tasks.
        for server in self.iter_mut() {
            let client = server.admin_builder().timeout(ASK_TIMEOUT).build()?;
            let has_version = async |_: &Process| {
                let state = client.get_upgrade(Default::default()).await?;
                let have_reported = state.hosts.iter().all(|host| !host.release.is_empty());
                anyhow::Ok(have_reported && !state.under_way.contains("is finishing"))
            };
            server
                .until(Poller::at_most(TIMEOUT).every(POLL_INTERVAL), "it has its version", has_version)
                .await?;
        }
        Ok(())
    }

    /// Returns the address for gRPC clients of every server, also of those that are not running.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.iter().map(|server| server.service.address()).collect()
    }

    /// Returns the process ids of the running servers.
    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.iter().filter_map(|server| server.pid())
    }

    /// Returns the index of the running server that leads the shard of `queue`.
    ///
    /// # Errors
    /// If none does within [`TIMEOUT`].
    pub async fn leader_of(&self, queue: &str) -> Result<usize> {
        let find = async || {
            for (at, server) in self.iter().enumerate().filter(|(_, server)| server.pid().is_some()) {
                if let Ok(Ok(true)) = tokio::time::timeout(ASK_TIMEOUT, server.leads(queue)).await {
                    return Some(at);
                }
            }
            None
        };
        Poller::at_most(TIMEOUT).until(&format!("a host leads the shard of queue {queue}"), find).await
    }

    /// Checks that no server has ended by itself.
    ///
    /// # Errors
    /// If one has. The message contains the end of its log.
    pub fn check(&mut self) -> Result<()> {
        self.iter_mut().try_for_each(|server| server.check())
    }

    /// Returns the folder with the data and the logs of all servers.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Kills the servers but keeps their folder, and returns its path.
    #[must_use]
    pub fn keep(self) -> PathBuf {
        self.folder.keep()
    }
}

impl Deref for Servers {
    type Target = [Server];

    fn deref(&self) -> &[Server] {
        &self.all
    }
}

impl DerefMut for Servers {
    fn deref_mut(&mut self) -> &mut [Server] {
        &mut self.all
    }
}

/// Keeps the user's own settings from a command: the variables that begin with `Z4_`, and the contexts of `z4t`. Set
/// yours afterwards.
pub fn isolate(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("Z4_")) {
        command.env_remove(name);
    }
    // That is where z4t saves what it purges.
    command.env("XDG_STATE_HOME", std::env::temp_dir().join("z4-tests"));
    command.env("XDG_CONFIG_HOME", "/nonexistent")
}

/// Asks the host at `address`, which is not secured, whether it leads the shard of `queue`.
///
/// # Errors
/// If the host does not answer, or knows no leader.
pub async fn leads(address: &str, queue: &str) -> Result<bool> {
    answers_itself(endpoint(address)?.connect().await?, queue).await
}

fn endpoint(address: &str) -> Result<Endpoint> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?)
}

async fn answers_itself(channel: Channel, queue: &str) -> Result<bool> {
    let mut tasks = TasksClient::new(channel);
    let forwarded_to = match tasks.get_queue(v1::GetQueueRequest { queue: queue.into() }).await {
        Ok(answer) => answer.into_inner().forwarded_to,
        // An error does not tell which host it comes from. So lease a task instead; a queue that does not exist has
        // none.
        Err(status) if status.code() == tonic::Code::NotFound => {
            let request = v1::LeaseTasksRequest { queue: queue.into(), max_tasks: 1, ..Default::default() };
            tasks.lease_tasks(request).await?.into_inner().forwarded_to
        }
        Err(status) => return Err(status.into()),
    };
    Ok(forwarded_to.is_empty())
}
