//! PostgreSQL as a queue: a table of jobs, taken with `SKIP LOCKED` by prepared statements, as Oban and River do.
//!
//! A table for bare tasks has only the indexes that a queue needs, and an ack deletes the row. One for full tasks also
//! has those for keys, request ids, groups and retention, and keeps the row. It is served by priority, but not fairly.
//! Idle consumers poll every millisecond, because `NOTIFY` would make commits wait for each other.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tempfile::TempDir;
use tokio_postgres::{NoTls, Statement};
use z4_local_cluster::{Poller, Process, ReservedPort, Signal, TIMEOUT};
use z4_proto::v1::NewTask;

use super::{Broker, fresh_name};
use crate::task_shape::TaskShape;
use crate::workload::{CALL_TASKS, Consumer, Producer};

/// A table that was empty a moment ago has no statistics yet. Without the last two, plans would read all of it.
const SETTINGS: [&str; 6] = [
    "shared_buffers=1GB",
    "max_wal_size=4GB",
    "max_connections=300",
    "jit=off",
    "enable_seqscan=off",
    "enable_bitmapscan=off",
];
/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;
const POLL_EVERY: Duration = Duration::from_millis(1);

const TABLE: &str = "
    CREATE TABLE jobs (id bigserial PRIMARY KEY, priority int NOT NULL DEFAULT 0,
        run_at timestamptz NOT NULL DEFAULT now(), leased_until timestamptz, finished_at timestamptz,
        labels jsonb, key text, request_id text, tenant text, payload bytea COMPRESSION lz4);
    CREATE INDEX ON jobs (priority, run_at, id) WHERE leased_until IS NULL;
    CREATE INDEX ON jobs (leased_until) WHERE leased_until IS NOT NULL AND finished_at IS NULL;";
const FULL_INDEXES: &str = "
    CREATE UNIQUE INDEX ON jobs (key) WHERE finished_at IS NULL;
    CREATE UNIQUE INDEX ON jobs (request_id);
    CREATE INDEX ON jobs (tenant, priority, run_at) WHERE leased_until IS NULL;
    CREATE INDEX ON jobs (finished_at) WHERE finished_at IS NOT NULL;";
const PUSH: &str = "INSERT INTO jobs (payload) SELECT unnest($1::bytea[])";
const PUSH_FULL: &str = "
    INSERT INTO jobs (payload, labels, key, request_id, tenant, priority)
    SELECT * FROM unnest($1::bytea[], $2::text[]::jsonb[], $3::text[], $4::text[], $5::text[], $6::int[])
    ON CONFLICT DO NOTHING";
const LEASE: &str = "
    UPDATE jobs SET leased_until = now() + interval '30 seconds' WHERE id = ANY(ARRAY(
        SELECT id FROM jobs WHERE leased_until IS NULL AND run_at <= now()
        ORDER BY priority, run_at, id LIMIT $1 FOR UPDATE SKIP LOCKED))
    RETURNING id, payload, labels, key, tenant";
const ACK: &str = "DELETE FROM jobs WHERE id = ANY($1)";
const ACK_FULL: &str = "UPDATE jobs SET finished_at = now() WHERE id = ANY($1)";

pub(super) struct Server {
    process: Process,
    port: ReservedPort,
    /// The last field, so that it is removed after the server has ended.
    _folder: TempDir,
}

pub(super) struct Client {
    connection: tokio_postgres::Client,
    is_full: bool,
    push: Statement,
    lease: Statement,
    ack: Statement,
    held_ids: Vec<i64>,
}

impl Server {
    pub(super) async fn start(parent: &Path) -> Result<Self> {
        let programs = programs().context("PostgreSQL is missing; install the package postgresql")?;
        let folder = tempfile::Builder::new().prefix("z4-postgresql-").tempdir_in(parent)?;
        let owner = folder.path().metadata()?.uid();
        let user = if owner == 0 { NOBODY } else { owner };
        std::os::unix::fs::chown(&folder, Some(user), None)?;
        let command = |program| {
            let mut command = Command::new(programs.join(program));
            command.uid(user).current_dir(&folder).args(["-D", "data"]);
            command
        };

        let made = command("initdb").args(["--no-sync", "--locale=C", "--username=postgres"]).output()?;
        ensure!(made.status.success(), "initdb has failed: {}", String::from_utf8_lossy(&made.stderr));

        let port = ReservedPort::reserve();
        let address = port.address();
        let (host, number) = address.rsplit_once(':').context("an address has a port")?;
        let mut process = Process::new(command("postgres"), folder.path().join("postgresql.log"));
        process
            .command
            .args(["-h", host, "-p", number, "-k", ""])
            .args(SETTINGS.map(|one| format!("--{one}")));
        process.start()?;

        let server = Self { process, port, _folder: folder };
        let answers =
            Poller::at_most(TIMEOUT).until("PostgreSQL answers", async || server.connect().await.ok());
        answers.await.with_context(|| server.process.log_tail())?;
        Ok(server)
    }

    async fn connect(&self) -> Result<tokio_postgres::Client> {
        let url = format!("postgresql://postgres@{}", self.port.address());
        let (client, connection) = tokio_postgres::connect(&url, NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // A kill would leave its other processes behind, and their shared memory.
        drop(self.process.signal(Signal::QUIT).and_then(|()| self.process.wait()));
    }
}

/// Returns the folder with the programs of the newest version.
fn programs() -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
    versions.map(|version| version.path().join("bin")).filter(|bin| bin.join("initdb").exists()).max()
}

impl Broker for Server {
    const NAME: &str = "PostgreSQL";
    const HAS_FULL_TASKS: bool = true;

    async fn create_queue(&self, shape: TaskShape) -> Result<String> {
        let (kind, indexes) = if shape.is_full() { ("full", FULL_INDEXES) } else { ("bare", "") };
        let table = fresh_name(kind);
        self.connect().await?.batch_execute(&[TABLE, indexes].concat().replace("jobs", &table)).await?;
        Ok(table)
    }

    async fn producer(&self, table: &str) -> Result<Client> {
        let connection = self.connect().await?;
        let is_full = table.starts_with("full");
        let prepare = async |text: &str| connection.prepare(&text.replace("jobs", table)).await;
        let push = prepare(if is_full { PUSH_FULL } else { PUSH }).await?;
        let lease = prepare(&LEASE.replace("$1", &CALL_TASKS.to_string())).await?;
        let ack = prepare(if is_full { ACK_FULL } else { ACK }).await?;
        Ok(Client { connection, is_full, push, lease, ack, held_ids: Vec::new() })
    }

    async fn consumer(&self, table: &str) -> Result<Client> {
        self.producer(table).await
    }

    /// Each connection has a process of its own, which takes its figures along when it ends.
    fn cpu_seconds(&self) -> f64 {
        f64::NAN
    }
}

impl Producer for Client {
    async fn push(&mut self, tasks: Vec<NewTask>) -> Result<()> {
        let payloads: Vec<&[u8]> = tasks.iter().map(|task| &task.payload[..]).collect();
        let inserted = if self.is_full {
            let labels: Vec<_> =
                tasks.iter().flat_map(|task| serde_json::to_string(&task.metadata)).collect();
            let keys: Vec<_> = tasks.iter().map(|task| &task.key).collect();
            let requests: Vec<_> = tasks.iter().map(|task| &task.request_id).collect();
            let tenants: Vec<_> = tasks.iter().map(|task| &task.group).collect();
            let priorities: Vec<_> = tasks.iter().map(|task| task.priority().cast_signed()).collect();
            self.connection
                .execute(&self.push, &[&payloads, &labels, &keys, &requests, &tenants, &priorities])
                .await?
        } else {
            self.connection.execute(&self.push, &[&payloads]).await?
        };
        ensure!(inserted == tasks.len() as u64, "some tasks were taken for duplicates");
        Ok(())
    }
}

impl Consumer for Client {
    async fn next(&mut self) -> Result<Vec<Bytes>> {
        if !self.held_ids.is_empty() {
            self.connection.execute(&self.ack, &[&self.held_ids]).await?;
        }
        loop {
            let rows = self.connection.query(&self.lease, &[]).await?;
            if !rows.is_empty() {
                self.held_ids = rows.iter().map(|row| row.get(0)).collect();
                return Ok(rows.iter().map(|row| Bytes::copy_from_slice(row.get(1))).collect());
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
}
