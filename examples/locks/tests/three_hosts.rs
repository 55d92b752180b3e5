//! Runs the lock service as three processes, and uses it over HTTP while each of them is killed in turn.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tokio::time::timeout;
use z4_testkit::{Poller, Process, ReservedPort, TIMEOUT, http};

/// The ports of the three hosts: for each other, for clients and for z4t.
struct Ports {
    peers: [ReservedPort; 3],
    http: [ReservedPort; 3],
    admin: [ReservedPort; 3],
}

impl Ports {
    fn new() -> Self {
        let [peers, http, admin] = [(); 3].map(|()| [(); 3].map(|()| ReservedPort::reserve()));
        Self { peers, http, admin }
    }

    /// Starts a host, and waits until it says that it is ready.
    async fn start(&self, own: usize, dir: &Path) -> Process {
        let (name, [a, b, c]) = (["a", "b", "c"][own], self.peers.each_ref().map(ReservedPort::address));
        let mut command = Command::new(env!("CARGO_BIN_EXE_locks"));
        command.args([name, "--peers", &format!("a={a},b={b},c={c}"), "--dir"]).arg(dir.join(name));
        command.args(["--http", &self.http[own].address(), "--admin", &self.admin[own].address()]);
        let mut process = Process::new(command, dir.join(format!("{name}.log")));
        let printed = process.log().len();
        process.start().expect("starts");
        let serves = async |process: &Process| process.log()[printed..].contains("serves http");
        process.until(Poller::at_most(TIMEOUT), "it serves", serves).await.expect("serves");
        process
    }

    async fn send(&self, host: usize, request: &str, key: usize, body: &str) -> (u16, Value) {
        let (address, key) = (self.http[host % 3].address(), format!("Idempotency-Key: {key}"));
        let (status, body) = http(&address, request, &[&key], body).await.expect("is answered");
        (status, serde_json::from_str(&body).expect("JSON"))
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

#[tokio::test]
async fn one_of_the_rivals_gets_the_lock_and_tokens_grow_whichever_host_is_killed() {
    let (dir, at) = (tempfile::tempdir().expect("a directory"), Ports::new());
    let start = |own| at.start(own, dir.path());
    let mut hosts: [Process; 3] = tokio::join!(start(0), start(1), start(2)).into();
    let operator = z4_client::Client::connect([at.admin[0].address()]).expect("connects");
    timeout(TIMEOUT, operator.wait_for_shard("locks", |_| {})).await.expect("in time").expect("is placed");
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

        process.kill().expect("it was running");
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

    // A watcher that has lost its place is told where it can start over.
    let (status, gone) = at.send(0, "GET /changes/1000000", 0, "").await;
    assert!(status == 410 && gone["next"].as_u64() >= after.as_u64(), "{status} {gone}");
}
