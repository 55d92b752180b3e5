//! Runs the counter as three processes, and kills, wipes and restarts each of them while all are busy.
//!
//! Every request adds 1. So if each takes effect exactly once, their answers are the numbers from 1 to their count.

use std::collections::{BTreeMap, VecDeque};
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdin, Command};
use std::sync::mpsc::{Receiver, Sender, channel};

use tempfile::TempDir;
use z4_testkit::{Process, ReservedPort, Signal, TIMEOUT};

/// How many requests wait at each host.
const WINDOW: usize = 8;
/// The test fails after this many requests, or this many errors.
const REQUESTS_MAX: u64 = 300_000;
const ERRORS_MAX: usize = 30;

struct Running {
    process: Process,
    /// `None` once we have closed it.
    input: Option<ChildStdin>,
    /// For each line that was not answered yet: the request id, if it adds.
    waiting: VecDeque<Option<u64>>,
}

struct Cluster {
    hosts: [Option<Running>; 3],
    ports: [ReservedPort; 3],
    /// The lines that the hosts print, and None when one has ended.
    printed: Receiver<(usize, Option<String>)>,
    sender: Sender<(usize, Option<String>)>,
    is_loaded: bool,
    requests: u64,
    /// Requests whose host has died or failed. They are sent again, with the same id.
    lost: Vec<u64>,
    errors: Vec<String>,
    sums: BTreeMap<u64, u64>,
    dir: TempDir,
}

impl Cluster {
    fn new() -> Self {
        let (sender, printed) = channel();
        Self {
            hosts: [None, None, None],
            ports: [(); 3].map(|()| ReservedPort::reserve()),
            printed,
            sender,
            is_loaded: true,
            requests: 0,
            lost: Vec::new(),
            errors: Vec::new(),
            sums: BTreeMap::new(),
            dir: tempfile::tempdir().expect("a directory"),
        }
    }

    fn start(&mut self, own: usize) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_counter"));
        command.arg(own.to_string()).arg(self.dir.path());
        command.args(self.ports.iter().map(ReservedPort::address));
        let mut process = Process::new(command, self.dir.path().join(format!("{own}.log")));
        let (input, output) = process.start_piped().expect("starts");
        let (output, sender) = (BufReader::new(output), self.sender.clone());
        let lines = output.lines().map_while(Result::ok).map(Some).chain([None]);
        std::thread::spawn(move || lines.into_iter().try_for_each(|line| sender.send((own, line))));
        self.hosts[own] = Some(Running { process, input: Some(input), waiting: VecDeque::new() });
    }

    /// Ends a host with kill -9, or by closing its input. Then lets the others answer a hundred requests.
    fn end(&mut self, own: usize, kill: bool) {
        let host = self.hosts[own].as_mut().expect("it runs");
        if kill {
            host.process.signal(Signal::KILL).expect("it was running");
        }
        host.input = None;
        while self.hosts[own].is_some() {
            self.step();
        }
        let goal = self.sums.len() + 100;
        while self.sums.len() < goal {
            self.step();
        }
    }

    /// Returns the answer of a host to `line`. The load goes on meanwhile.
    fn ask(&mut self, own: usize, line: &str) -> String {
        self.hosts[own].as_mut().expect("it runs").send(line, None);
        let answer = std::iter::repeat_with(|| self.step()).flatten().next().expect("it has no end");
        assert!(!answer.starts_with("error"), "{line} at host {own}: {answer}");
        answer
    }

    /// Gives each host enough requests, and reads one line. Returns it if it is the answer to [`Cluster::ask`].
    fn step(&mut self) -> Option<String> {
        assert!(self.requests < REQUESTS_MAX && self.errors.len() < ERRORS_MAX, "{:?}", self.errors);
        for host in self.hosts.iter_mut().flatten().filter(|host| host.input.is_some()) {
            while host.waiting.len() < WINDOW && (self.is_loaded || !self.lost.is_empty()) {
                self.requests += u64::from(self.lost.is_empty());
                let id = self.lost.pop().unwrap_or(self.requests);
                host.send(&format!("add 1 {id}"), Some(id));
            }
        }
        let (own, line) = self.printed.recv_timeout(TIMEOUT).expect("a host answers");
        let host = self.hosts[own].as_mut().expect("it has not ended");
        let Some(line) = line else {
            assert!(host.input.is_none(), "host {own} has ended by itself; {}", host.process.log_tail());
            assert!(host.process.wait().expect("it has ended").code().is_none_or(|code| code == 0));
            self.lost.extend(host.waiting.iter().flatten());
            self.hosts[own] = None;
            return None;
        };
        match (host.waiting.pop_front().expect("it was asked"), line.parse()) {
            (None, _) => return Some(line),
            (Some(id), Ok(sum)) => assert_eq!(self.sums.insert(id, sum), None),
            (Some(id), Err(_)) => {
                self.lost.push(id);
                self.errors.push(line);
            }
        }
        None
    }
}

impl Running {
    fn send(&mut self, line: &str, id: Option<u64>) {
        writeln!(self.input.as_mut().expect("open"), "{line}").expect("it runs");
        self.waiting.push_back(id);
    }
}

#[test]
fn every_request_counts_once_through_crashes_lost_disks_and_a_rolling_restart() {
    let mut cluster = Cluster::new();
    (0..3).for_each(|own| cluster.start(own));
    (0..3).for_each(|own| drop(cluster.ask(own, "ready")));
    for fault in ["kill -9", "wipe", "restart"] {
        for own in 0..3 {
            cluster.end(own, fault != "restart");
            if fault == "wipe" {
                std::fs::remove_dir_all(cluster.dir.path().join(own.to_string())).expect("it has data");
            }
            cluster.start(own);
            let leader = cluster.ask(own, "ready");
            println!("after {fault} of host {own}: {leader}, {} requests are answered", cluster.sums.len());
        }
    }
    cluster.is_loaded = false;
    while (cluster.sums.len() as u64) < cluster.requests {
        cluster.step();
    }
    println!("{} requests, errors: {:?}", cluster.requests, cluster.errors);

    let mut sums: Vec<u64> = cluster.sums.values().copied().chain([0]).collect();
    sums.sort_unstable();
    assert!(sums.iter().copied().eq(0..=cluster.requests), "each request was counted once");
    // None of the first disks is left, and yet every host knows the first request and all events.
    for own in 0..3 {
        assert_eq!(cluster.ask(own, "add 1 1"), cluster.sums[&1].to_string());
        assert!(
            cluster.ask(own, "history") == format!("{sums:?}"),
            "host {own} has each event once, in order"
        );
    }
}
