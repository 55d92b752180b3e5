//! Three hosts in one thread, with real files and a clock that is moved by hand. A test can hold back their jobs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, channel};

use bytes::Bytes;
use tempfile::TempDir;
use z4_consensus::{LogReader, Membership};
use z4_env::{Clock, RealDisk};
use z4_store::Store;
use z4_types::{HostId, Index, LogEntry, Millis, RequestId, ShardId, Term};
use z4_wal::{SalvagedShardLog, Wal};

use crate::{
    Driver, DriverSettings, MachineFactory, MachineJob, MachineResponse, MachineSetup, Proposal,
    ProposalError, ProposalMode, QueryError, Replica, ReplicaConfig, ReplicaStatus, ReplicatedMachine,
    ShardRequest, SnapshotJob,
};

pub(super) const SHARD: ShardId = ShardId(1);

#[derive(Default)]
struct Ticks(AtomicU64);

impl Clock for Ticks {
    fn wall(&self) -> Millis {
        Millis(1_000_000 + self.0.load(Relaxed) * 100)
    }
    fn monotonic_ns(&self) -> u64 {
        self.0.load(Relaxed) * 100_000_000
    }
}

pub(crate) struct NoReadBack;

impl LogReader for NoReadBack {
    fn entries(&self, _: ShardId, _: Index, _: Index, _: usize) -> Option<Vec<LogEntry>> {
        None
    }
    fn term(&self, _: ShardId, _: Index) -> Option<Term> {
        None
    }
}

pub(super) struct Host {
    pub(super) driver: Driver<ReplicatedMachine>,
    wal: Wal,
    /// Whether the jobs are held back.
    pub(super) hangs: bool,
    pub(super) jobs: Vec<MachineJob>,
    /// Whether installing a snapshot takes until this is reset.
    pub(super) installs_slowly: bool,
    pub(super) installing: Vec<SnapshotJob>,
    /// How many snapshots the host has installed since its start.
    pub(super) snapshots: usize,
}

/// Host n has replica n + 1. Host 0 is the first leader.
pub(super) struct Cluster {
    pub(super) hosts: Vec<Host>,
    clock: Arc<Ticks>,
    pub(super) dir: TempDir,
}

impl Cluster {
    pub(super) fn new(factories: [MachineFactory; 3]) -> Self {
        let mut this =
            Self { hosts: Vec::new(), clock: Arc::default(), dir: TempDir::new().expect("a directory") };
        this.hosts = factories.into_iter().enumerate().map(|(at, factory)| this.open(at, factory)).collect();
        this.hosts[0].driver.campaign(SHARD);
        assert_eq!(this.leader(), 0);
        this.pass(100);
        this
    }

    /// Ends a host without a checkpoint, and starts it again.
    pub(super) fn restart(&mut self, at: usize, factory: MachineFactory) {
        drop(self.hosts.remove(at));
        self.hosts.insert(at, self.open(at, factory));
    }

    fn open(&self, at: usize, factory: MachineFactory) -> Host {
        let (dir, disk) = (self.dir.path().join(at.to_string()), Arc::new(RealDisk));
        let store = Store::open(disk.clone(), z4_store::Config::new(&dir)).expect("opens");
        let mut rows = store.shard(SHARD).expect("opens");
        let has_lost_log = rows.meta().applied > Index(0) && !dir.join("wal").exists();
        if rows.meta().applied == Index(0) {
            rows.set_conf(Membership::of(vec![1, 2, 3]).encode());
            rows.set_applied(Index(1), Term(1));
        }
        let floor = [(SHARD, rows.meta().applied)].into();
        let (wal, mut found) = Wal::open(disk, z4_wal::Config::new(dir.join("wal")), &floor).expect("opens");
        let log = found.shards.remove(&SHARD).unwrap_or_default();
        let config = ReplicaConfig {
            remains: has_lost_log.then(SalvagedShardLog::default),
            shard: SHARD,
            replica: at as u64 + 1,
            election_seed: 7,
            hard_state: log.hard_state,
            entries: log.entries,
            forget_from: None,
            read_back: Box::new(NoReadBack),
        };
        let settings = DriverSettings { checkpoint_age_ns: u64::MAX, ..DriverSettings::default() };
        let mut driver = Driver::new(settings, self.clock.clone(), store.clone());
        let callers = ReplicatedMachine::threaded(&rows).expect("opens");
        let setup = MachineSetup { factory, store, dir: dir.join("machine") };
        driver.add(Replica::open(config, rows, callers).expect("opens").threaded(setup, |callers| callers));
        driver.set_routes(SHARD, &(0..3).map(|at| (at + 1, HostId(at.to_string()))).collect());
        Host {
            driver,
            wal,
            hangs: false,
            jobs: Vec::new(),
            installs_slowly: false,
            installing: Vec::new(),
            snapshots: 0,
        }
    }

    /// Lets the hosts work and talk for some ticks.
    pub(super) fn pass(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.clock.0.fetch_add(1, Relaxed);
            for from in [0, 1, 2].repeat(8) {
                self.hosts[from].work();
                for (to, frame) in self.hosts[from].driver.take_frames() {
                    let to = &mut self.hosts[to.0.parse::<usize>().expect("a number")];
                    to.driver
                        .receive(&HostId(from.to_string()), frame.body.into())
                        .expect("the host goes on");
                }
            }
        }
    }

    pub(super) fn until<T>(&mut self, what: &str, mut found: impl FnMut(&mut Self) -> Option<T>) -> T {
        let step = |_| {
            found(self).or_else(|| {
                self.pass(1);
                None
            })
        };
        (0..1_000)
            .find_map(step)
            .unwrap_or_else(|| panic!("never: {what}: {:?}", [0, 1, 2].map(|at| self.status(at))))
    }

    pub(super) fn leader(&mut self) -> usize {
        self.until("a leader", |this| (0..3).find(|at| this.status(*at).leading))
    }

    pub(super) fn status(&self, at: usize) -> ReplicaStatus {
        self.hosts[at].driver.status().remove(0)
    }

    pub(super) fn stopped(&self, at: usize) -> Option<(Index, String)> {
        self.hosts[at].driver.stopped().next().map(|(_, index, why)| (index, why))
    }

    pub(super) fn send(
        &mut self,
        at: usize,
        id: u128,
        command: &str,
    ) -> Receiver<Result<MachineResponse, ProposalError>> {
        let (sender, answer) = channel();
        let (command, reply) = (command.to_owned().into(), Box::new(move |answer| drop(sender.send(answer))));
        let proposal = Proposal {
            command,
            grows: true,
            request: Some(RequestId(id)),
            mode: ProposalMode::default(),
            user: 0,
            reply,
        };
        self.hosts[at].driver.input(ShardRequest::Write(SHARD, proposal));
        answer
    }

    pub(super) fn propose(&mut self, id: u128, command: &str) -> MachineResponse {
        let leader = self.leader();
        let answer = self.send(leader, id, command);
        self.until("an answer", |_| answer.try_recv().ok()).expect("is applied")
    }

    pub(super) fn ask(&mut self, at: usize, question: &'static str) -> Result<Bytes, QueryError> {
        let (sender, answer) = channel();
        let shown = self.hosts[at].driver.applied(SHARD).expect("can be read");
        shown.machine.ask(
            shown.store,
            shown.now,
            vec![question.into()],
            Box::new(move |it| drop(sender.send(it))),
        );
        self.until("an answer", |_| answer.try_recv().ok()).map(|(_, mut answers)| answers.remove(0))
    }

    pub(super) fn checkpoint(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.driver.want_checkpoint());
        self.pass(1);
    }

    /// Checks that all replicas catch up, have equal digests, and have counted `count` commands.
    pub(super) fn assert_all_count(&mut self, count: &str) {
        self.until("all catch up", |this| {
            let leader = this.leader();
            (0..3).all(|at| this.hosts[at].driver.has_passed(SHARD, this.status(leader).last)).then_some(())
        });
        assert!((0..3).all(|at| self.status(at).digest == self.status(0).digest));
        (0..3).for_each(|at| assert_eq!(self.ask(at, "").expect("answers"), count));
    }
}

impl Host {
    pub(super) fn work(&mut self) {
        let (store, driver) = (self.driver.store().clone(), &mut self.driver);
        driver.advance();
        let batch = driver.prepare().expect("prepares");
        driver.log_orders().into_iter().for_each(|order| crate::threads::obey(&mut self.wal, order));
        if let Some(batch) = batch {
            self.wal.append(&batch).and_then(|()| self.wal.sync()).expect("writes");
            driver.persisted().expect("goes on");
        }
        driver.apply().expect("applies");
        self.jobs.extend(driver.machine_jobs());
        while !self.hangs
            && let Some(job) = self.jobs.pop()
        {
            driver.machine_done(job.run()).expect("the host goes on");
        }
        for work in std::mem::take(&mut self.installing).into_iter().chain(driver.snapshot_work()) {
            if matches!(work, SnapshotJob::Install(_)) {
                if self.installs_slowly {
                    self.installing.push(work);
                    continue;
                }
                self.snapshots += 1;
            }
            driver.snapshot_done(work.run(&store)).expect("goes on");
        }
        if let Some(frozen) = driver.checkpoint_due() {
            let done = store.checkpoint(&frozen).expect("writes");
            driver.checkpointed(frozen, Some(&done)).expect("goes on");
        }
    }
}
