//! Runs a real Redis as a child process, to compare z4 with it.
//!
//! It has `appendfsync always`, so it syncs before it answers, as z4 does. It writes no snapshots. A task is one
//! `LPUSH`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use z4_testkit::{Port, Process, TIMEOUT, Wait};

use super::Caller;
use crate::usage;

/// A Redis server on this machine.
pub(super) struct Redis {
    server: Process,
    port: Port,
    /// The last field, so that it is removed after the server has ended.
    _folder: TempDir,
}

/// A connection with one command at a time.
pub(super) struct Connection(BufReader<TcpStream>);

impl Redis {
    /// Starts a server with its data in a new folder inside `parent`. It may not answer yet when this returns.
    pub(super) fn start(program: &Path, parent: &Path) -> Result<Self> {
        let (folder, port) =
            (tempfile::Builder::new().prefix("z4-redis-").tempdir_in(parent)?, Port::reserve());
        let address = port.address();
        let (host, number) = address.rsplit_once(':').context("an address has a port")?;
        let mut command = Command::new(program);
        command
            .args(["--bind", host, "--port", number, "--save", "", "--auto-aof-rewrite-percentage", "0"])
            .args(["--appendonly", "yes", "--appendfsync", "always", "--dir"])
            .arg(folder.path());
        let mut server = Process::new(command, folder.path().join("redis.log"));
        server.start().context("--redis needs the path of redis-server")?;
        Ok(Self { server, port, _folder: folder })
    }

    /// Opens `count` connections.
    pub(super) async fn connect(&self, count: usize) -> Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for _ in 0..count {
            let connect = async || TcpStream::connect(self.port.address()).await.ok();
            let socket = Wait::at_most(TIMEOUT).until("Redis listens", connect).await?;
            socket.set_nodelay(true)?;
            connections.push(Connection(BufReader::new(socket)));
        }
        Ok(connections)
    }

    pub(super) fn cpu_seconds(&self) -> f64 {
        self.server.pid().map_or(f64::NAN, usage::cpu_seconds)
    }
}

impl Caller for Connection {
    async fn push(&mut self, queue: &str, payload: &Bytes) -> Result<()> {
        let head = format!("*3\r\n$5\r\nLPUSH\r\n${}\r\n{queue}\r\n${}\r\n", queue.len(), payload.len());
        self.0.write_all(&[head.as_bytes(), payload, b"\r\n"].concat()).await?;
        let mut answer = String::new();
        self.0.read_line(&mut answer).await?;
        ensure!(answer.starts_with(':'), "Redis has answered {answer:?}");
        Ok(())
    }
}
