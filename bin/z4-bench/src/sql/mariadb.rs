//! A MariaDB server to compare with, in a temporary folder.
//!
//! It gets the table that somebody would create for tasks: InnoDB, the id as its primary key, and an index on the queue
//! and the date. Its cache is large enough for the whole table, while z4 keeps its default. Only the ids differ from
//! z4's rows; they have the same length and order.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use z4_local_cluster::{Poller, Process, ReservedPort, TIMEOUT};
use z4_mysql::client::Client;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const TABLE: &str = "CREATE TABLE z4.tasks (
    id CHAR(26) PRIMARY KEY, namespace VARCHAR(255) NOT NULL, state VARCHAR(16) DEFAULT 'due', priority INT DEFAULT 128,
    deliver_at DATETIME(3) NOT NULL, created_at DATETIME(3) DEFAULT NOW(3), deliveries INT DEFAULT 0, failures INT DEFAULT 0,
    max_attempts INT DEFAULT 20, lease_until DATETIME(3), consumer VARCHAR(255), last_error TEXT, task_key VARCHAR(255),
    task_group VARCHAR(255), metadata JSON, payload MEDIUMBLOB, KEY (namespace, deliver_at))";

/// The server. Dropping it kills it.
pub(super) struct MariaDb {
    _process: Process,
    port: ReservedPort,
}

impl MariaDb {
    pub(super) async fn start(program: &Path, dir: &Path) -> Result<Self> {
        std::fs::create_dir(dir)?;
        let (port, dir) = (ReservedPort::reserve(), dir.canonicalize()?);
        let mut command = Command::new(program);
        command
            // Without the tables of users, it starts in an empty folder. `--user` is ignored unless we are root.
            .args([
                "--no-defaults",
                "--skip-grant-tables",
                "--user=root",
                "--skip-name-resolve",
                "--bind-address=127.0.0.1",
            ])
            .args([
                "--innodb-buffer-pool-size=1G",
                "--innodb-log-file-size=1G",
                "--default-time-zone=+00:00",
                "--socket=socket",
            ])
            .args(["datadir", "secure-file-priv"].map(|option| format!("--{option}={}", dir.display())))
            .arg(format!("--port={}", port.number()));
        let mut process = Process::new(command, dir.join("mariadb.log"));
        process.start()?;
        let connects = async |_: &Process| Client::connect(&port.address(), "root", "").map(Some);
        process.until(Poller::at_most(TIMEOUT).every(POLL_INTERVAL), "it accepts clients", connects).await?;
        Ok(Self { _process: process, port })
    }

    pub(super) fn address(&self) -> String {
        self.port.address()
    }

    /// Creates the same tasks that z4 has, and waits until they are written, so that the server is idle afterwards.
    pub(super) async fn fill(
        &self,
        queue: &str,
        count: u64,
        first_date: u64,
        payload_bytes: usize,
    ) -> Result<()> {
        let insert = format!(
            "INSERT INTO z4.tasks (id, namespace, deliver_at, metadata, payload)
             SELECT LPAD(seq, 26, '0'), '{queue}', FROM_UNIXTIME({first_date} + seq),
                 JSON_OBJECT('campaign', 'spring-welcome', 'tenant', CONCAT('tenant-', seq % 100),
                     'user_id', CONCAT('user', seq, '@example.com')),
                 REPEAT('x', {payload_bytes})
             FROM z4.seq_0_to_{}",
            count - 1
        );
        let mut client = Client::connect(&self.address(), "root", "")?;
        let filled = tokio::task::spawn_blocking(move || {
            let database = "CREATE DATABASE z4 COLLATE utf8mb4_bin";
            let statements =
                [database, TABLE, &insert, "ANALYZE TABLE z4.tasks", "FLUSH TABLES z4.tasks FOR EXPORT"];
            statements.into_iter().try_for_each(|statement| client.query(statement).map(drop))
        });
        filled.await?.context("cannot fill MariaDB")
    }
}
