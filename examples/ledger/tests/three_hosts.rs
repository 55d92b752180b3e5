//! Runs the ledger as three processes. While a client pays, each of them is killed in turn, and one loses its disk.

use std::cell::Cell;
use std::path::Path;
use std::process::Command;

use tokio::time::timeout;
use z4_testkit::{Poller, Process, ReservedPort, TIMEOUT, http, until};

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

    /// Starts a host, and waits until it prints that it serves.
    async fn start(&self, own: usize, dir: &Path) -> Process {
        let (name, [a, b, c]) = (["a", "b", "c"][own], self.peers.each_ref().map(ReservedPort::address));
        let mut command = Command::new(env!("CARGO_BIN_EXE_ledger"));
        command.args([name, "--peers", &format!("a={a},b={b},c={c}"), "--dir"]).arg(dir.join(name));
        command.args(["--http", &self.http[own].address(), "--admin", &self.admin[own].address()]);
        let mut process = Process::new(command, dir.join(format!("{name}.log")));
        let printed = process.log().len();
        process.start().expect("starts");
        let serves = async |process: &Process| process.log()[printed..].contains("serves http");
        process.until(Poller::at_most(TIMEOUT), "it serves", serves).await.expect("serves");
        process
    }

    async fn send(&self, host: usize, request: &str, body: &str) -> Option<String> {
        let (status, body) = http(&self.http[host % 3].address(), request, &[], body).await.ok()?;
        (status < 500).then(|| format!("{status} {}", body.trim()))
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

/// Returns how many transfers the journal on the disk of a host has.
fn transfers_on_disk(host: &Path) -> Option<usize> {
    let replica = std::fs::read_dir(host.join("data/machines")).ok()?.next()?.ok()?;
    Some(std::fs::read_to_string(replica.path().join("files/journal")).ok()?.lines().count())
}

#[tokio::test]
async fn every_transfer_is_booked_once_whichever_host_is_killed_or_loses_its_disk() {
    let (dir, at) = (tempfile::tempdir().expect("a directory"), Ports::new());
    let start = |own| at.start(own, dir.path());
    let mut hosts: [Process; 3] = tokio::join!(start(0), start(1), start(2)).into();
    let operator = z4_client::Client::connect([at.admin[0].address()]).expect("connects");
    let (paid, is_over) = (Cell::new(0), Cell::new(false));
    let client = async {
        while !is_over.get() {
            at.pay(paid.get() + 1).await;
            paid.set(paid.get() + 1);
        }
    };
    let faults = async {
        for (own, name, loses_disk) in [(0, "a", false), (1, "b", true), (2, "c", false), (1, "b", false)] {
            timeout(TIMEOUT, operator.wait_for_shard("ledger", |_| {}))
                .await
                .expect("in time")
                .expect("is placed");
            hosts[own].kill().expect("it was running");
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
        host.kill().expect("it was running");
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
    let reused = until("an answer", async || at.send(0, "PUT /transfers/0", "bob ann 2").await).await;
    assert!(reused.starts_with("400 "), "{reused}");
}
