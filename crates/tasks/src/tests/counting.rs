//! A state machine on the real store, which counts the work of each log entry.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::ops::Sub;
use std::sync::Arc;

use z4_env::MemoryDisk;
use z4_store::{Config, ShardStore, Store};
use z4_types::{ClusterVersion, QueueName, ShardId, ShardTime};

use crate::command::Command;
use crate::outcome::CommandOutcome;
use crate::{EntryBuilder, ReplicaFault, RowReader, RowStore, RowVisitor, TaskMachine};

/// A scan that steps over more tombstones than this is a long walk.
const SHORT_WALK_MAX: u64 = 200;

/// Accesses to storage.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RowCounts {
    /// Inserts, puts and deletes.
    pub(super) writes: u64,
    /// Searches in storage: one for each key that is looked up, and one for each scan.
    pub(super) reads: u64,
    /// The rows that scans have visited.
    pub(super) scanned: u64,
    /// The tombstones that scans have stepped over.
    pub(super) tombstones: u64,
}

impl Sub for RowCounts {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            writes: self.writes - earlier.writes,
            reads: self.reads - earlier.reads,
            scanned: self.scanned - earlier.scanned,
            tombstones: self.tombstones - earlier.tombstones,
        }
    }
}

pub(super) struct CountingRows {
    store: Store,
    shard: ShardStore,
    writes: u64,
    reads: Cell<u64>,
    scanned: Cell<u64>,
    /// The keys at which long walks over tombstones have begun.
    pub(super) long_walks: RefCell<Vec<Vec<u8>>>,
}

pub(super) struct CountingReplica {
    pub(super) machine: TaskMachine,
    pub(super) rows: CountingRows,
    pub(super) version: ClusterVersion,
}

impl CountingReplica {
    pub(super) fn new(version: ClusterVersion) -> Self {
        let store = Store::open(Arc::new(MemoryDisk::default()), Config::new("/data")).expect("opens");
        let shard = store.shard(ShardId(1)).expect("is new");
        let rows = CountingRows {
            store,
            shard,
            writes: 0,
            reads: Cell::new(0),
            scanned: Cell::new(0),
            long_walks: RefCell::default(),
        };
        Self { machine: TaskMachine::open(&rows).expect("is empty"), rows, version }
    }

    /// Returns all work so far.
    pub(super) fn counts(&self) -> RowCounts {
        let CountingRows { shard, writes, reads, scanned, .. } = &self.rows;
        let tombstones = shard.tombstones_scanned();
        RowCounts { writes: *writes, reads: reads.get(), scanned: scanned.get(), tombstones }
    }

    pub(super) fn entry(&self, time: ShardTime, command: &Command) -> bytes::Bytes {
        let mut entry = EntryBuilder::new(time).with_version(self.version);
        entry.push(command);
        entry.finish()
    }

    /// Applies an entry as a leader does: in a savepoint, and followed by a look at what is due next in `queues`.
    pub(super) fn apply(&mut self, entry: &[u8], queues: &[QueueName]) -> Vec<CommandOutcome> {
        let savepoint = self.rows.shard.savepoint();
        let outcomes = self.machine.apply(&mut self.rows, entry).expect("applies");
        self.rows.shard.release(savepoint);

        self.machine.take_touched().for_each(drop);
        self.machine.next_deadline(&self.rows).expect("reads");
        for queue in queues {
            self.machine.next_due(&self.rows, queue).expect("reads");
        }
        outcomes
    }

    /// Writes all rows to the base. Deleting them afterwards leaves tombstones.
    pub(super) fn checkpoint(&mut self) {
        let CountingRows { store, shard, .. } = &mut self.rows;
        let done = store.checkpoint(shard.freeze().as_slice()).expect("the disk works");
        shard.installed(&done);
    }
}

impl RowReader for CountingRows {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        self.reads.update(|reads| reads + 1);
        Ok(self.shard.get(key).expect("the disk works"))
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        self.reads.update(|reads| reads + 1);
        let mut count = |key: &[u8], value: &[u8]| {
            self.scanned.update(|scanned| scanned + 1);
            visit(key, value)
        };

        let tombstones = self.shard.tombstones_scanned();
        self.shard.scan(from, to.unwrap_or(&[u8::MAX]), &mut count).expect("the disk works");
        if self.shard.tombstones_scanned() - tombstones > SHORT_WALK_MAX {
            self.long_walks.borrow_mut().push(from.to_vec());
        }
        Ok(())
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        self.reads.update(|reads| reads + keys.len() as u64);
        self.shard.get_many(keys, found).expect("the disk works");
        Ok(())
    }
}

impl RowStore for CountingRows {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.writes += 1;
        self.shard.insert(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.writes += 1;
        self.shard.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.writes += 1;
        self.shard.delete(key);
    }
}
