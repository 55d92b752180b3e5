//! Runs a real Redis as a child process, to compare z4 with it.
//!
//! It has `appendfsync always`, so it syncs before it answers, as z4 does. It writes no snapshots.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use z4_local_cluster::{Poller, Process, ReservedPort, TIMEOUT};

use crate::sync::Caller;
use crate::usage;

/// A Redis server on this machine.
pub(crate) struct Redis {
    server: Process,
    port: ReservedPort,
    /// The last field, so that it is removed after the server has ended.
    _folder: TempDir,
}

/// A connection that speaks RESP 2.
pub(crate) struct Connection(BufReader<TcpStream>);

impl Redis {
    /// Starts a server with its data in a new folder inside `parent`. It may not answer yet when this returns.
    pub(crate) fn start(program: &Path, parent: &Path) -> Result<Self> {
        let (folder, port) =
            (tempfile::Builder::new().prefix("z4-redis-").tempdir_in(parent)?, ReservedPort::reserve());
        let address = port.address();
        let (host, number) = address.rsplit_once(':').context("an address has a port")?;
        let mut command = Command::new(program);
        command
            .args(["--bind", host, "--port", number, "--save", "", "--auto-aof-rewrite-percentage", "0"])
            .args(["--appendonly", "yes", "--appendfsync", "always", "--dir"])
            .arg(folder.path());
        let mut server = Process::new(command, folder.path().join("redis.log"));
        server.start().context("install the package redis-server, or give its path with --redis")?;
        Ok(Self { server, port, _folder: folder })
    }

    /// Opens `count` connections.
    pub(crate) async fn connect(&self, count: usize) -> Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for _ in 0..count {
            let connect = async || TcpStream::connect(self.port.address()).await.ok();
            let socket = Poller::at_most(TIMEOUT).until("Redis listens", connect).await?;
            socket.set_nodelay(true)?;
            connections.push(Connection(BufReader::new(socket)));
        }
        Ok(connections)
    }

    pub(crate) fn cpu_seconds(&self) -> f64 {
        self.server.pid().map_or(f64::NAN, usage::cpu_seconds)
    }
}

impl Connection {
    /// Sends all commands at once. Returns the strings in the answer to the last one, however they are nested.
    pub(crate) async fn pipeline(&mut self, commands: &[Vec<&[u8]>]) -> Result<Vec<Bytes>> {
        let mut request = Vec::new();
        for command in commands {
            request.extend(format!("*{}\r\n", command.len()).as_bytes());
            for word in command {
                request.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
            }
        }
        self.0.write_all(&request).await?;

        let mut strings = Vec::new();
        for _ in commands {
            strings = self.answer().await?;
        }
        Ok(strings)
    }

    async fn answer(&mut self) -> Result<Vec<Bytes>> {
        let mut strings = Vec::new();
        let mut line = String::new();
        let mut values_left = 1;
        while values_left > 0 {
            values_left -= 1;
            line.clear();
            self.0.read_line(&mut line).await?;
            match line.trim_end().split_at_checked(1) {
                Some(("+" | ":", _) | ("*" | "$", "-1")) => {}
                Some(("*", count)) => values_left += count.parse::<usize>()?,
                Some(("$", length)) => {
                    let mut bytes = vec![0; length.parse::<usize>()? + 2];
                    self.0.read_exact(&mut bytes).await?;
                    bytes.truncate(bytes.len() - 2);
                    strings.push(bytes.into());
                }
                _ => bail!("Redis has answered {line:?}"),
            }
        }
        Ok(strings)
    }
}

impl Caller for Connection {
    async fn push(&mut self, queue: &str, payload: &Bytes) -> Result<()> {
        self.pipeline(&[vec![b"LPUSH", queue.as_bytes(), payload]]).await.map(drop)
    }
}
