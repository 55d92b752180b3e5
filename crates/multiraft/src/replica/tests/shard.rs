//! Up to three replicas on disks in memory. Messages, writes and jobs take no time, and there are no snapshots.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use z4_consensus::Membership;
use z4_env::MemoryDisk;
use z4_machine::{ApplyOutcome, LogPosition, RowMachine, RowReader};
use z4_store::{ShardStore, Store};
use z4_types::{
    EntryKind, HardState, HostId, Index, LogEntry, Millis, ReplicaFault, ShardId, ShardTime, Term,
};
use z4_wal::{LogFragment, SalvagedShardLog};

use crate::frame_part::FramePart;
use crate::worker::tests::hosts::NoReadBack;
use crate::{IncidentKind, Replica, ReplicaConfig, ReplicatedMachine};

const SHARD: ShardId = ShardId(1);

/// A machine for entries without commands.
struct Idle;

impl RowMachine for Idle {
    fn apply(
        &mut self,
        _: &mut dyn z4_machine::RowStore,
        _: &LogPosition,
        _: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        unreachable!("all entries are empty")
    }
    fn query(&self, _: &dyn RowReader, _: ShardTime, _: &Bytes) -> Result<Bytes, ReplicaFault> {
        unreachable!("nobody asks")
    }
}

/// Returns empty entries of term 1.
pub(super) fn log(indexes: RangeInclusive<u64>) -> Vec<LogEntry> {
    indexes
        .map(|index| LogEntry {
            index: Index(index),
            term: Term(1),
            kind: EntryKind::Normal,
            data: Bytes::new(),
        })
        .collect()
}

fn rows() -> impl Iterator<Item = ([u8; 2], [u8; 300])> {
    (0..100).map(|number| ([0xF0, number], [number; 300]))
}

fn checkpoint(store: &Store, shard: &mut ShardStore) {
    let done = store.checkpoint(shard.freeze().as_slice()).expect("in memory");
    shard.installed(&done);
}

pub(super) struct Host {
    pub(super) replica: Replica<ReplicatedMachine>,
    pub(super) incidents: Vec<IncidentKind>,
    disk: MemoryDisk,
    pub(super) store: Store,
}

impl Host {
    /// Opens one of the voters 1 to 3. Its base has [`rows`] as of entry 1.
    pub(super) fn open(replica: u64, entries: Vec<LogEntry>, remains: Option<SalvagedShardLog>) -> Self {
        let disk = MemoryDisk::default();
        let store = Store::open(Arc::new(disk.clone()), z4_store::Config::new("/data")).expect("in memory");
        let mut shard = store.shard(SHARD).expect("in memory");
        shard.set_conf(Membership::of(vec![1, 2, 3]).encode());
        for (key, value) in rows() {
            shard.insert(&key, &value);
        }
        shard.set_applied(Index(1), Term(1));
        checkpoint(&store, &mut shard);
        Self::on(disk, store, replica, entries, remains)
    }

    /// Opens the replica again from its disk. It has no log, and does not know of its damage.
    pub(super) fn restart(&mut self) {
        let disk = self.disk.copy(1);
        let store = Store::open(Arc::new(disk.clone()), z4_store::Config::new("/data")).expect("in memory");
        *self = Self::on(disk, store, self.replica.consensus.replica(), Vec::new(), None);
    }

    fn on(
        disk: MemoryDisk,
        store: Store,
        replica: u64,
        entries: Vec<LogEntry>,
        remains: Option<SalvagedShardLog>,
    ) -> Self {
        let shard = store.shard(SHARD).expect("in memory");
        let config = ReplicaConfig {
            shard: SHARD,
            replica,
            election_seed: 7,
            hard_state: HardState::default(),
            entries,
            forget_from: None,
            read_back: Box::new(NoReadBack),
            remains,
        };
        let machine = ReplicatedMachine::open(Box::new(Idle), &shard).expect("nothing is damaged yet");
        let replica = Replica::open(config, shard, machine).expect("the log fits");
        Self { replica, incidents: Vec::new(), disk, store }
    }

    /// Flips a bit of the rows, and lets the scrub find it.
    pub(super) fn rot(&mut self, offset: u64) {
        let (file, _) = self.disk.files().into_iter().max_by_key(|(_, bytes)| *bytes).expect("the rows");
        self.disk.rot(&file, offset).expect("in memory");
        self.store.scrub(&mut |_| true);
        assert!(self.replica.finds_damage());
        assert!(!self.has_all_rows());
    }

    pub(super) fn has_all_rows(&self) -> bool {
        rows().all(|(key, value)| {
            self.replica.store.get(&key).is_ok_and(|found| found.as_deref() == Some(&value[..]))
        })
    }

    pub(super) fn applied(&self) -> Index {
        self.replica.store.meta().applied
    }

    /// Does what a driver would do, and returns what it would send.
    fn work(&mut self) -> Vec<FramePart> {
        let replica = &mut self.replica;
        let mut collected = replica.collect();
        if let Some((_, number, after_persist)) = collected.record {
            replica.consensus.persisted(number);
            collected.messages.extend(after_persist);
        }
        replica.apply(Millis(0), 0, &mut None, &|| false).expect("empty entries apply");

        let effects = std::mem::take(&mut replica.health.effects);
        self.incidents.extend(effects.incidents.iter().map(|(kind, _)| *kind));
        for work in effects.work {
            replica.repair_done(work.run(SHARD, &self.store).expect("in memory")).expect("it goes on");
        }
        if effects.wants_checkpoint {
            checkpoint(&self.store, &mut replica.store);
            replica.durable = replica.store.meta().applied;
        }

        let from = replica.consensus.replica();
        let mut parts: Vec<_> = collected.messages.into_iter().map(FramePart::Message).collect();
        for (only, what) in effects.messages {
            let receivers = (1..=3).filter(|to| *to != from && only.is_none_or(|only| only == *to));
            parts.extend(receivers.map(|to| FramePart::Healing { to, from, what: what.clone() }));
        }
        parts
    }

    fn hear(&mut self, part: FramePart) {
        match part {
            FramePart::Healing { from, what, .. } => {
                self.replica.hear_healing(from, &HostId(from.to_string()), what)
            }
            _ if self.replica.ignores(&part) => {}
            FramePart::Message(message) if message.snapshot().is_none() => {
                self.replica.step(message).expect("it goes on")
            }
            _ => {}
        }
    }
}

/// Host n has replica n + 1. Those that are missing are down.
pub(super) struct Shard {
    pub(super) hosts: Vec<Host>,
}

impl Shard {
    /// Returns a shard that host 0 leads, and in which all have applied entry 2.
    pub(super) fn healthy() -> Self {
        let mut this = Self { hosts: (1..=3).map(|id| Host::open(id, Vec::new(), None)).collect() };
        this.hosts[0].replica.consensus.campaign();
        this.pass(5);
        assert_eq!(this.leader(), Some(0));
        this
    }

    /// Returns a shard that had committed the entries up to 6, of which each log has lost one.
    pub(super) fn with_holes(holes: [u64; 3]) -> Self {
        let open = |(id, hole): (u64, u64)| {
            let pieces =
                [log(2..=hole - 1), log(hole + 1..=6)].into_iter().filter(|entries| !entries.is_empty());
            let fragments = pieces.map(|entries| LogFragment { term_before: Term(1), entries }).collect();
            let hard_state = HardState { term: Term(1), vote: 1, commit: Index(6) };
            let commits = [(hard_state.term, hard_state.commit)].into();
            Host::open(
                id,
                Vec::new(),
                Some(SalvagedShardLog { hard_state, commits, fragments, has_end: true }),
            )
        };
        Self { hosts: (1..).zip(holes).map(open).collect() }
    }

    pub(super) fn leader(&self) -> Option<usize> {
        self.hosts.iter().position(|host| host.replica.consensus.is_leader())
    }

    pub(super) fn pass(&mut self, ticks: u32) {
        for _ in 0..ticks {
            for host in &mut self.hosts {
                host.replica.consensus.tick();
                host.replica.tick_health(2, Default::default(), false).expect("it goes on");
            }

            // A tick is long enough for several round trips.
            for _ in 0..8 {
                let parts: Vec<_> = self.hosts.iter_mut().flat_map(Host::work).collect();
                for part in parts {
                    if let Some(host) = self.hosts.get_mut(part.to() as usize - 1) {
                        host.hear(part);
                    }
                }
            }
        }
    }
}
