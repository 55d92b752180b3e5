//! Runs the ledger as three processes. While a client pays, each of them is killed in turn, and one loses its disk.

use std::cell::Cell;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::process::{Child, Command};
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(120);

/// The addresses of the three hosts: for each other, for clients and for z4t.
struct Addresses {
    peers: [String; 3],
    http: [String; 3],
    admin: [String; 3],
    _ports: [[TcpSocket; 3]; 3],
}

impl Addresses {
    fn new() -> Self {
        let ports = [[(); 3]; 3].map(|row| row.map(|()| reserve_port()));
        let [peers, http, admin] = ports
            .each_ref()
            .map(|row| row.each_ref().map(|port| port.local_addr().expect("bound").to_string()));
        Self { peers, http, admin, _ports: ports }
    }

    async fn start(&self, own: usize, dir: &Path) -> Child {
        let (name, [a, b, c]) = (["a", "b", "c"][own], &self.peers);
        let mut command = Command::new(env!("CARGO_BIN_EXE_ledger"));
        command.args([name, "--peers", &format!("a={a},b={b},c={c}"), "--dir"]).arg(dir.join(name));
        command.args(["--http", &self.http[own], "--admin", &self.admin[own]]);
        let log = dir.join(format!("{name}.log"));
        command.stdout(Stdio::piped()).stderr(std::fs::File::create(&log).expect("a file"));
        let mut child = command.kill_on_drop(true).spawn().expect("starts");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let serves = matches!(timeout(PATIENCE, lines.next_line()).await, Ok(Ok(Some(_))));
        assert!(serves, "{}", std::fs::read_to_string(log).expect("a log"));
        child
    }

    async fn send(&self, host: usize, request: &str, body: &str) -> Option<String> {
        let mut stream = TcpStream::connect(&self.http[host % 3]).await.ok()?;
        let request = format!("{request} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        (!head[9..].starts_with('5')).then(|| format!("{} {}", &head[9..12], body.trim()))
    }

    /// Pays Ann 1, through any host that answers, and checks that this was done exactly once.
    async fn pay(&self, number: usize) {
        let (request, mut host) = (format!("PUT /transfers/{number}"), number);
        let answer = until("a transfer is answered", async || {
            host += 1;
            self.send(host, &request, "bank ann 1").await
        });
        assert_eq!(answer.await, format!("200 done: bank has -{number}, ann has {number}"));
    }
}

async fn until<T>(what: &str, mut found: impl AsyncFnMut() -> Option<T>) -> T {
    let mut turns = tokio::time::interval(Duration::from_millis(10));
    let wait = async {
        loop {
            turns.tick().await;
            if let Some(found) = found().await {
                return found;
            }
        }
    };
    timeout(PATIENCE, wait).await.expect(what)
}

/// Returns how many transfers the journal on the disk of a host has.
fn transfers_on_disk(host: &Path) -> Option<usize> {
    let replica = std::fs::read_dir(host.join("data/machines")).ok()?.next()?.ok()?;
    Some(std::fs::read_to_string(replica.path().join("files/journal")).ok()?.lines().count())
}

/// Reserves a port. The socket does not listen, so a host can. While that host is down, no other test gets its port.
fn reserve_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).and_then(|()| socket.bind(([127, 0, 0, 1], 0).into())).expect("a port");
    socket
}

#[tokio::test]
async fn every_transfer_is_booked_once_whichever_host_is_killed_or_loses_its_disk() {
    let (dir, at) = (tempfile::tempdir().expect("a directory"), Addresses::new());
    let start = |own| at.start(own, dir.path());
    let mut hosts: [Child; 3] = tokio::join!(start(0), start(1), start(2)).into();
    let operator = z4_client::Client::connect([&at.admin[0]]).expect("connects");
    let (paid, is_over) = (Cell::new(0), Cell::new(false));
    let client = async {
        while !is_over.get() {
            at.pay(paid.get() + 1).await;
            paid.set(paid.get() + 1);
        }
    };
    let faults = async {
        for (own, name, loses_disk) in [(0, "a", false), (1, "b", true), (2, "c", false), (1, "b", false)] {
            timeout(PATIENCE, operator.wait_for_shard("ledger", |_| {}))
                .await
                .expect("in time")
                .expect("is placed");
            hosts[own].kill().await.expect("it was running");
            let (disk, goal) = (dir.path().join(name), paid.get() + 50);
            if loses_disk {
                std::fs::remove_dir_all(&disk).expect("is wiped");
            }
            until("the others go on", async || (paid.get() >= goal).then_some(())).await;
            hosts[own] = start(own).await;
            until("its own files catch up", async || transfers_on_disk(&disk).filter(|count| *count >= goal))
                .await;
        }
        is_over.set(true);
    };
    tokio::join!(client, faults);

    for host in &mut hosts {
        host.kill().await.expect("it was running");
    }
    let _hosts = tokio::join!(start(0), start(1), start(2));
    let total = paid.get() + 1;
    for number in [total - 50, total - 1, total] {
        at.pay(number).await;
    }
    for host in 0..3 {
        let balance = async || {
            at.send(host, "GET /accounts/ann/stale", "").await.filter(|it| *it == format!("200 {total}"))
        };
        until("every replica has the balance", balance).await;
    }
    let refused = until("an answer", async || at.send(0, "PUT /transfers/0", "bob ann 1").await).await;
    assert_eq!(refused, "409 refused: bob has only 0");
}
