//! Restarts one host after the other under Patroni, and checks that its PostgreSQL stays the primary.
//!
//! Patroni remembers the highest Raft term that it has seen in any answer, and refuses hosts that report a lower one.
//! If it refuses all of them, it cannot renew its lease, and makes PostgreSQL read-only. So we first raise the term,
//! and let an operator ask for the status of the hosts. z4 once reported its real term only after that, and 1 after
//! each start.
//!
//! If the store is secured, Patroni logs in with a password, as a user who may use only its own keys.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::{Value, json};
use z4_testkit::{Process, ReservedPort, say};

use super::store::{HOSTS, Store, WAIT, ask};
use super::tools;

/// How many leaders are killed to raise the term.
const ELECTIONS: usize = 3;
/// How long Patroni's lease lasts, in seconds. This is its default.
const LEASE_SECONDS: u64 = 30;
/// The name and the password with which Patroni logs in, if the store is secured.
const USER: &str = "patroni";
const PASSWORD: &str = "chosen";
/// The options of `setpriv` that make root another user, who can still read the tools in root's home folder.
const NOT_ROOT: [&str; 6] = [
    "--reuid=65534",
    "--regid=65534",
    "--clear-groups",
    "--securebits=+no_setuid_fixup",
    "--inh-caps=+dac_override",
    "--ambient-caps=+dac_override",
];

/// Runs the test.
pub(super) async fn run(store: &mut Store) -> Result<()> {
    for _ in 0..ELECTIONS {
        let killed = store.kill_leader().await?;
        store.start(killed).await?;
    }
    let mut patroni = Patroni::start(store).await?;
    patroni.sql("CREATE TABLE written AS SELECT 'before' AS moment").await?;
    let login = store.is_secured().then(|| format!("--user={USER}:{PASSWORD}"));
    let mut status = store.etcdctl(&["endpoint", "status"])?;
    status.args(login);
    tools::output(status).await?;
    patroni.use_store(1).await?;
    let status = store.call(0, "maintenance/status", "{}").await?;
    say!(
        "PostgreSQL is the primary, and the store is in term {}",
        status["raftTerm"].as_str().unwrap_or("0")
    );

    for at in 0..HOSTS {
        store.restart(at).await?;
    }
    say!("all hosts were restarted, one after the other");
    patroni.outlive_lease().await?;
    patroni.use_store(2).await?;
    patroni.sql("INSERT INTO written VALUES ('after')").await?;
    say!("PostgreSQL has stayed the primary for longer than its lease, and accepts writes");
    Ok(())
}

/// Returns Patroni's settings for the store. If that is secured, creates the user first.
async fn connection(store: &Store) -> Result<Value> {
    if !store.is_secured() {
        return Ok(json!({"hosts": store.addresses}));
    }
    let operator = format!("--user=operator:{}", store.add_user("operator", "admin").await?);
    for line in [
        format!("user add {USER}:{PASSWORD} {operator}"),
        format!("role add service {operator}"),
        format!("role grant-permission service --prefix readwrite /service/ {operator}"),
        format!("user grant-role {USER} service {operator}"),
    ] {
        tools::output(store.etcdctl(&line.split(' ').collect::<Vec<_>>())?).await?;
    }
    let (hosts, ca) = (&store.addresses, store.ca_file());
    Ok(json!({"hosts": hosts, "protocol": "https", "cacert": ca, "username": USER, "password": PASSWORD}))
}

/// Patroni and its PostgreSQL. Dropping this ends both.
struct Patroni {
    process: Process,
    /// The folder with the programs of PostgreSQL.
    postgresql: PathBuf,
    data: PathBuf,
    api: ReservedPort,
    sql: ReservedPort,
}

impl Patroni {
    /// Starts Patroni, and waits until it has created a database and made it the primary.
    async fn start(store: &Store) -> Result<Self> {
        let (postgresql, folder) = (tools::install("postgresql")?, store.folder().join("patroni"));
        std::fs::create_dir(&folder)?;
        std::fs::set_permissions(&folder, Permissions::from_mode(0o777))?;
        let (data, api, sql) = (folder.join("data"), ReservedPort::reserve(), ReservedPort::reserve());
        let settings = json!({
            "scope": "trial",
            "name": "first",
            "etcd3": connection(store).await?,
            "restapi": {"listen": api.address(), "connect_address": api.address()},
            "bootstrap": {"dcs": {"ttl": LEASE_SECONDS, "loop_wait": 1}, "initdb": ["no-sync", {"locale": "C"}]},
            "postgresql": {
                "listen": sql.address(),
                "connect_address": sql.address(),
                "bin_dir": postgresql,
                "data_dir": data,
                "pgpass": folder.join("pgpass"),
                "parameters": {"unix_socket_directories": ""},
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "copy"}},
            },
        });
        // JSON is valid YAML.
        std::fs::write(folder.join("patroni.yml"), settings.to_string())?;
        let mut command = unprivileged(&tools::install("patroni")?.join("patroni"));
        command.current_dir(&folder).env("HOME", &folder).arg("patroni.yml");
        let process = Process::new(command, folder.join("patroni.log"));
        let mut patroni = Self { process, postgresql, data, api, sql };
        patroni.process.start()?;
        let api = patroni.api.address();
        let leads = async |_: &Process| ask(&api, "GET /primary", "").await.map(|(status, _)| status == 200);
        patroni.process.until(WAIT, "PostgreSQL is the primary", leads).await?;
        Ok(patroni)
    }

    /// Changes a setting, and waits until PostgreSQL has it. For that, Patroni must write to the store and see the
    /// change.
    async fn use_store(&self, megabytes: u32) -> Result<()> {
        let value = format!("{megabytes}MB");
        let change = json!({"postgresql": {"parameters": {"work_mem": value}}}).to_string();
        let is_changed = async || {
            let (status, answer) = ask(&self.api.address(), "PATCH /config", &change).await?;
            ensure!(status == 200, "Patroni returned {status}: {answer}");
            Ok(self.sql("SHOW work_mem").await?.trim() == value)
        };
        let changed = WAIT.until("PostgreSQL has a changed setting", is_changed).await;
        changed.map_err(|error| anyhow!("{error}; {}", self.process.log_tail()))
    }

    /// Waits until Patroni has used the store for longer than its lease lasts. Fails if it gives up the primary's role.
    async fn outlive_lease(&mut self) -> Result<()> {
        let (api, mut first_seen) = (self.api.address(), None);
        let was_demoted = |process: &Process| process.log().to_lowercase().contains("demot");
        let is_decided = async |process: &Process| {
            let state: Value = serde_json::from_str(&ask(&api, "GET /patroni", "").await?.1)?;
            let seen = state["dcs_last_seen"].as_u64().context("Patroni has never seen the store")?;
            anyhow::Ok(was_demoted(process) || seen > *first_seen.get_or_insert(seen) + LEASE_SECONDS)
        };
        self.process.until(WAIT, "it has renewed its lease", is_decided).await?;
        ensure!(!was_demoted(&self.process), "Patroni has demoted the primary; {}", self.process.log_tail());
        Ok(())
    }

    async fn sql(&self, statement: &str) -> Result<String> {
        let mut psql = Command::new(self.postgresql.join("psql"));
        psql.args(["--no-psqlrc", "--tuples-only", "--command", statement]);
        psql.arg(format!("postgresql://postgres@{}/postgres", self.sql.address()));
        tools::output(psql).await
    }
}

impl Drop for Patroni {
    fn drop(&mut self) {
        // PostgreSQL outlives Patroni, and Patroni would start it again. Each step fails only if there is nothing to
        // end.
        drop(self.process.kill());
        let mut stop = unprivileged(&self.postgresql.join("pg_ctl"));
        drop(stop.args(["stop", "--mode=immediate", "--pgdata"]).arg(&self.data).output());
    }
}

/// Returns a command that does not run as root, because PostgreSQL refuses that.
fn unprivileged(program: &Path) -> Command {
    if !rustix::process::geteuid().is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command.args(NOT_ROOT).arg(program);
    command
}
