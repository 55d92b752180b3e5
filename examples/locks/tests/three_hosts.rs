//! Runs the lock service as three processes, and uses it over HTTP while each of them is killed in turn.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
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
        let mut command = Command::new(env!("CARGO_BIN_EXE_locks"));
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

    async fn send(&self, host: usize, request: &str, key: usize, body: &str) -> (u16, Value) {
        let mut stream = TcpStream::connect(&self.http[host % 3]).await.expect("connects");
        let head = format!("Idempotency-Key: {key}\r\nContent-Length: {}", body.len());
        stream
            .write_all(format!("{request} HTTP/1.0\r\n{head}\r\n\r\n{body}").as_bytes())
            .await
            .expect("sends");
        let mut answer = String::new();
        timeout(PATIENCE, stream.read_to_string(&mut answer)).await.expect("in time").expect("is answered");
        let (head, body) = answer.split_once("\r\n\r\n").expect("HTTP");
        (head[9..12].parse().expect("a status"), serde_json::from_str(body).expect("JSON"))
    }

    async fn claim(
        &self,
        host: usize,
        key: usize,
        holder: &str,
        version: usize,
        ttl_ms: u32,
    ) -> (u16, Value) {
        let body = json!({ "holder": holder, "version": version, "ttl_ms": ttl_ms });
        self.send(host, "PUT /locks/door", key, &body.to_string()).await
    }
}

/// Reserves a port. The socket does not listen, so a host can. While that host is down, no other test gets its port.
fn reserve_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).and_then(|()| socket.bind(([127, 0, 0, 1], 0).into())).expect("a port");
    socket
}

#[tokio::test]
async fn one_of_the_rivals_gets_the_lock_and_tokens_grow_whichever_host_is_killed() {
    let (dir, at) = (tempfile::tempdir().expect("a directory"), Addresses::new());
    let start = |own| at.start(own, dir.path());
    let mut hosts: [Child; 3] = tokio::join!(start(0), start(1), start(2)).into();
    let operator = z4_client::Client::connect([&at.admin[0]]).expect("connects");
    timeout(PATIENCE, operator.wait_for_shard("locks", |_| {})).await.expect("in time").expect("is placed");
    assert_eq!(at.send(0, "PUT /locks/door", 0, "{}").await.0, 400);

    let mut history = Vec::new();
    for (own, process) in hosts.iter_mut().enumerate() {
        let (version, key, holders) = (2 * own, 10 * own, ["ann", "bob", "cat"]);
        let take = |host, rival: usize| at.claim(host, key + rival, holders[rival], version, 3_600_000);
        let answers: [_; 3] = tokio::join!(take(0, 0), take(1, 1), take(2, 2)).into();
        let winner = answers.iter().position(|(status, _)| *status == 200).expect("somebody wins");
        let held = json!({ "name": "door", "version": version + 1, "holder": holders[winner] });
        for (rival, answer) in answers.iter().enumerate() {
            assert_eq!(*answer, (if rival == winner { 200 } else { 409 }, held.clone()));
        }

        process.kill().await.expect("it was running");
        assert_eq!(take(own + 1, winner).await, (200, held.clone()), "the same key gets the same answer");
        assert_eq!(at.claim(own + 1, key + 3, "dan", version + 1, 0).await, (409, held.clone()));
        let free = json!({ "name": "door", "version": version + 2, "holder": null });
        assert_eq!(at.claim(own + 2, key + 4, holders[winner], version + 1, 0).await, (200, free.clone()));
        *process = start(own).await;
        assert_eq!(at.send(own, "GET /locks/door", 0, "").await, (200, free.clone()));
        history.extend([held, free]);
    }

    let mut after = json!(0);
    for (host, lock) in history.iter().enumerate() {
        let (_, changes) = at.send(host, &format!("GET /changes/{after}"), 0, "").await;
        assert_eq!(changes["locks"], json!([lock]));
        after = changes["next"].clone();
    }
}
