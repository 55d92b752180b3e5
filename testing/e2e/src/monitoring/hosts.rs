//! Three hosts whose certificates, disks and clocks a test can spoil.
//!
//! z4 does not know that it is being tested. All hosts have certificates from `openssl`. `peer2` reads its clock
//! through libfaketime. `peer3` has its data on a small file system that only it can see. The fsync of `peer1` can
//! hang.
//!
//! # Caveats
//! - That file system needs a user namespace, and is gone when `peer3` ends. So `peer3` must not be restarted.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use z4_client::{Client, ClientTls, SecretSource};
use z4_testkit::{Servers, TIMEOUT};

use crate::store::{HOSTS, WAIT};
use crate::tools;

/// For how long a healthy certificate is valid.
pub(super) const CERTIFICATE_DAYS: u32 = 90;
/// The host whose clock can be set.
const WITH_CLOCK: usize = 1;
/// The host whose disk can be filled.
const WITH_DISK: usize = 2;
/// Mounts the small file system on the data directory, and then runs its arguments.
const ON_SMALL_DISK: &str =
    r#"mkdir -p "$Z4_DB_DATA_DIR" && mount -t tmpfs -o size=300m z4 "$Z4_DB_DATA_DIR" && exec "$@""#;

/// How full the small disk is.
#[derive(Clone, Copy)]
pub(super) enum Disk {
    Empty,
    NearlyFull,
    Full,
}

/// The running hosts.
pub(super) struct Hosts {
    pub(super) servers: Servers,
    /// A client that may do everything.
    pub(super) admin: Client,
    /// How `admin` connects.
    pub(super) tls: ClientTls,
}

impl Hosts {
    /// Starts z4 from the folder `programs`, and waits until the cluster has formed.
    pub(super) async fn start(programs: &Path) -> Result<Self> {
        let mut probe = Command::new("unshare");
        probe.args(["--map-root-user", "--mount", "true"]);
        tools::output(probe).await.context("this test needs user namespaces, for a disk that it can fill")?;
        let made = std::cell::Cell::new(0);
        let program = || {
            let mut command = Command::new("env");
            if made.replace(made.get() + 1) == WITH_DISK {
                command.args(["unshare", "--map-root-user", "--mount", "sh", "-c", ON_SMALL_DISK, "sh"]);
            }
            command.arg(programs.join("z4"));
            command
        };
        let mut servers = Servers::new(&std::env::temp_dir(), HOSTS, program)?;
        let folder = servers.folder().to_owned();

        openssl(&folder, "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out ca.key").await?;
        openssl(&folder, "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out host.key").await?;
        let is_ca = "-addext basicConstraints=critical,CA:TRUE";
        openssl(&folder, &format!("req -x509 -key ca.key -subj /CN=ca -days 365 {is_ca} -out ca.pem"))
            .await?;
        for server in servers.iter_mut() {
            let certificate = folder.join(format!("{}.pem", server.id));
            issue(&certificate, CERTIFICATE_DAYS).await?;
            server.set("Z4_TLS_CERT", certificate);
            server.set("Z4_FAILPOINTS", "true");
            server.set("Z4_TLS_KEY", folder.join("host.key"));
            server.set("Z4_TLS_CA", folder.join("ca.pem"));
        }
        crate::slow_calls::preload(&mut servers).await?;
        let faked = &mut servers[WITH_CLOCK];
        faked.set("LD_PRELOAD", tools::install("faketime")?.join("libfaketimeMT.so.1"));
        faked.set("FAKETIME_TIMESTAMP_FILE", folder.join("clock"));
        for variable in ["FAKETIME_CACHE_DURATION", "FAKETIME_DONT_FAKE_MONOTONIC"] {
            faked.set(variable, "1");
        }

        // Whoever has the certificate of a host is an admin. That of the last host is never spoiled.
        let file = |name: &str| SecretSource::File(folder.join(name));
        let certificate = Some((file("peer3.pem"), file("host.key")));
        let tls = ClientTls { ca: Some(file("ca.pem")), certificate, ..ClientTls::default() };
        let admin = Client::builder(servers.addresses()).tls(tls.clone()).timeout(TIMEOUT).build()?;
        let mut hosts = Self { servers, admin, tls };
        hosts.set_clock(0)?;
        hosts.servers.iter_mut().try_for_each(|server| server.start())?;
        for server in hosts.servers.iter_mut() {
            let (address, tls) = (server.metrics.address(), &hosts.tls);
            let is_ready = async |_: &z4_testkit::Process| {
                z4_testkit::https(tls, &address, "GET /readyz", &[], "")
                    .await
                    .map(|(status, _)| status == 200)
            };
            server.until(WAIT, "it is ready", is_ready).await?;
        }
        Ok(hosts)
    }

    /// Returns the shard of a queue, and the index of the host that leads it.
    pub(super) async fn leader_of(&self, queue: &str) -> Result<(u32, usize)> {
        let find = async || {
            let shard = self.admin.get_queue(queue).await?.shard;
            let leader = self.admin.get_shard(&shard.to_string()).await?.leader;
            anyhow::Ok(self.servers.iter().position(|server| server.id == leader).map(|at| (shard, at)))
        };
        WAIT.until("the queue has a leader", find).await
    }

    /// Starts a standby, and kills it as soon as it has joined.
    pub(super) async fn lose_standby(&self) -> Result<()> {
        let program = self.servers[0].command.get_args().next().context("`env` runs z4")?;
        let mut standby = Servers::unformed(self.servers.folder(), 1, || Command::new(program))?;
        standby[0]
            .command
            .env("Z4_PEER_ID", "far")
            .env("Z4_STANDBY", "true")
            .env("Z4_JOIN", self.servers[0].peer.address())
            .env("Z4_TLS_CERT", self.certificate(WITH_DISK))
            .env("Z4_TLS_KEY", self.servers.folder().join("host.key"))
            .env("Z4_TLS_CA", self.servers.folder().join("ca.pem"));
        standby[0].start()?;

        let has_joined = async |_: &z4_testkit::Process| {
            self.admin.cluster_info().await.map(|info| info.members.iter().any(|host| host.standby))
        };
        standby[0].until(WAIT, "the standby has joined", has_joined).await
    }

    /// Kills a host with SIGKILL.
    pub(super) fn kill(&mut self, at: usize) -> Result<()> {
        let pid = self.servers[at].pid().context("it is not running")?;
        // libfaketime removes these only if the process ends by itself. Hosts that do not use it have none.
        for file in ["faketime_shm", "sem.faketime_sem"] {
            drop(std::fs::remove_file(format!("/dev/shm/{file}_{pid}")));
        }
        self.servers[at].kill()
    }

    /// Gives a host a new certificate.
    pub(super) async fn issue_certificate(&self, at: usize, days: u32) -> Result<()> {
        issue(&self.certificate(at), days).await
    }

    /// Overwrites the file with a host's certificate.
    pub(super) fn break_certificate(&self, at: usize) -> Result<()> {
        Ok(std::fs::write(self.certificate(at), "not a certificate")?)
    }

    /// Sets the clock of `peer2` this many seconds ahead of the real one.
    pub(super) fn set_clock(&self, ahead_seconds: u32) -> Result<()> {
        let [new, clock] = ["clock.new", "clock"].map(|name| self.servers.folder().join(name));
        std::fs::write(&new, format!("+{ahead_seconds}\n"))?;
        Ok(std::fs::rename(new, clock)?)
    }

    /// Changes the size of a foreign file on the disk of `peer3`.
    pub(super) fn fill_disk(&self, disk: Disk) -> Result<()> {
        let server = &self.servers[WITH_DISK];
        let inside = self.servers.folder().join(&server.id).join("db/ballast");
        let file = File::create(format!(
            "/proc/{}/root{}",
            server.pid().context("it has ended")?,
            inside.display()
        ))?;
        // On a disk of this size, z4 reserves 32 MiB, and warns below twice that.
        let free: u64 = match disk {
            Disk::Empty => return Ok(()),
            Disk::NearlyFull => 52 << 20,
            Disk::Full => 20 << 20,
        };
        let space = fstatvfs(&file)?;
        Ok(fallocate(&file, FallocateFlags::empty(), 0, space.f_bavail * space.f_frsize - free)?)
    }

    fn certificate(&self, at: usize) -> PathBuf {
        self.servers.folder().join(format!("{}.pem", self.servers[at].id))
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        drop(self.kill(WITH_CLOCK));
    }
}

/// Writes a certificate for a host. The keys and the CA are in the same folder.
async fn issue(file: &Path, days: u32) -> Result<()> {
    let folder = file.parent().context("a file has a folder")?;
    let uses = "-addext subjectAltName=IP:127.0.0.1 -addext extendedKeyUsage=serverAuth";
    let line = format!(
        "req -x509 -key host.key -CA ca.pem -CAkey ca.key -subj /CN=host -days {days} {uses} -out new.pem"
    );
    openssl(folder, &line).await?;
    Ok(std::fs::rename(folder.join("new.pem"), file)?)
}

async fn openssl(folder: &Path, line: &str) -> Result<()> {
    let mut command = Command::new(tools::install("openssl")?.join("openssl"));
    // The usual settings would make every certificate a CA.
    command.current_dir(folder).env("OPENSSL_CONF", "/dev/null").args(line.split(' '));
    tools::output(command).await.map(drop)
}
