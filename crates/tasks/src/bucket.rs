//! One bucket of a shard, with its queues, their tasks and its counters.
//!
//! A bucket is a small state machine of its own. Its rows do not refer to the shard, and it creates its own task ids,
//! lease tokens and etags. So a bucket can move to another shard: copy its rows ([`key::ranges`]), and open it there.
//!
//! All data is in rows. In memory there are only the counters, the queue records with their settings (a few words
//! for each queue), and the position of the first row of some indexes ([`crate::rows::head`]). Counters and records
//! that have changed are written once, at the end of an entry.
//!
//! # Invariants
//! - Between entries, the data in memory is equal to the rows. [`Bucket::check`] verifies this; the simulator calls
//!   it regularly.
//! - Opening a bucket takes one read for each queue, each group and each leased task of a queue with groups. It reads
//!   no waiting or finished task.
//! # Caveats
//! - After a [`ReplicaFault`], memory and rows may differ. The replica must roll back, and open its rows again.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use z4_machine::ReadExt as _;
use z4_machine::bug_log::{Quarantine, WorkScope};
use z4_types::limits::{QUEUES_PER_SHARD_MAX, REQUEST_WINDOW_MS};
use z4_types::{BucketId, ClusterVersion, DurationMs, LeaseToken, Millis, QueueName, ShardTime, TaskId};

use crate::clock::{BucketTime, Elapsed};
use crate::containment::budget::{WorkBudget, WorkKind};
use crate::counts::tally::ActivityCounts;
use crate::events::Streams;
use crate::fair::{Groups, LimitStatus};
use crate::groups::GroupIndex;
use crate::groups::chunks::Chunks;
use crate::lifecycle::lease_absence::LeaseAbsences;
use crate::lifecycle::notifications::Notifications;
use crate::lifecycle::retention::EvictionOrder;
use crate::lifecycle::shared_leases::SharedLeases;
use crate::queue::Queue;
use crate::queue::paused::PauseInfo;
use crate::queue::table::{QUEUES_PER_BUCKET_MAX, Queues};
use crate::request_ids::RequestIds;
use crate::rows::head::{IndexHead, IndexPoint, locate, sooner};
use crate::rows::{Meta, QueueRecord, key};
use crate::schedule::slots::ScheduleWatches;
use crate::settings::{EffectiveSettings, Policies};
use crate::workflow::dependencies::PendingEndings;
use crate::workflow::results::ResultReaders;
use crate::workflow::unique_keys::KeyWindows;
use crate::{EndedAttempt, ReplicaFault, RowReader, RowStore};

/// How much later than possible an idle shard may delete old data. Nobody waits for that, and each log entry costs a
/// sync.
const EVICTION_SLACK: DurationMs = DurationMs::from_secs(60);

/// Numbers of queues, groups and schedules, which are limited for a whole shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ResourceCounts {
    pub(crate) queues: usize,
    /// Groups that have tasks, or that had some until a short time ago.
    pub(crate) groups: usize,
    pub(crate) schedules: u64,
    /// The size of the recent tasks.
    pub(crate) recent_bytes: u64,
}

impl ResourceCounts {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            queues: self.queues + other.queues,
            groups: self.groups + other.groups,
            schedules: self.schedules + other.schedules,
            recent_bytes: self.recent_bytes + other.recent_bytes,
        }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            queues: self.queues - other.queues,
            groups: self.groups - other.groups,
            schedules: self.schedules - other.schedules,
            recent_bytes: self.recent_bytes - other.recent_bytes,
        }
    }
}

/// When something has to happen in a bucket without a command from a client, by the wall clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Deadlines {
    /// When the next lease or TTL ends. This is in the past if earlier entries have left work over.
    pub(crate) urgent: Option<Millis>,
    /// When old data can be deleted. Nobody waits for this, so it may also be done later.
    pub(crate) eviction: Option<Millis>,
    /// Whether old events still have to be deleted.
    pub(crate) owes_events: bool,
    /// When the waiting times of many groups are over, so that their tasks can be delivered. This is known only in
    /// memory, so no row may depend on it.
    pub(crate) recheck: Option<Millis>,
}

impl Deadlines {
    /// Returns whether rows have to be changed at `now` because time has passed. An `Advance` command does that.
    pub(crate) fn are_due(&self, now: Millis) -> bool {
        self.owes_events || [self.urgent, self.eviction].into_iter().flatten().any(|at| at <= now)
    }

    /// Returns when the leader should next propose an `Advance` command, which does what is due because time has
    /// passed.
    pub(crate) fn first(&self) -> Option<Millis> {
        sooner(sooner(self.urgent, self.recheck), self.eviction.map(|at| at + EVICTION_SLACK))
    }
}

/// One bucket of a shard: some of its queues, with all their tasks. See the module documentation.
#[derive(Debug)]
pub(crate) struct Bucket {
    pub(crate) id: BucketId,
    /// The time of the last log entry, as this bucket counts it. See [`Bucket::set_time`]. It is in a cell, because
    /// it is also set before a read.
    now: Cell<BucketTime>,
    pub(crate) meta: Meta,
    /// The value of `meta` that the rows contain. If `meta` has changed since, the rows must be updated.
    stored: Meta,
    /// All queues, by number. Invariant: has `meta.next_queue` places.
    pub(crate) queues: Queues,
    /// Queue numbers that can be used for new queues. Invariant: exactly the numbers below `meta.next_queue` without
    /// a queue.
    pub(crate) free: BTreeSet<u32>,
    /// The number of each queue, by the queue's name. Invariant: has every queue exactly once.
    pub(crate) names: BTreeMap<Box<str>, u32>,
    /// The policies of the shard: settings for all queues whose name matches a pattern.
    pub(crate) policies: Arc<Policies>,
    /// The settings of a queue without settings of its own. Most queues share this value.
    pub(crate) standard: Arc<EffectiveSettings>,
    /// The size of the recent tasks. Invariant: the sum over all queues.
    pub(crate) recent_bytes: u64,
    /// The formats that the shard writes. Set while a log entry is applied.
    pub(crate) version: ClusterVersion,
    /// The queues whose records have to be written. Invariant: empty between entries, no duplicates.
    dirty: Vec<u32>,
    /// The queues in which a task may be due earlier than the leader knows. Invariant: no duplicates.
    pub(crate) touched: Vec<u32>,
    /// Where to find the lease that ends first.
    pub(crate) leases: Cell<IndexHead>,
    /// Where to find the TTL that ends first.
    pub(crate) ttls: Cell<IndexHead>,
    /// The event streams of the queues.
    pub(crate) streams: Streams,
    /// The schedules of the queues in this bucket.
    pub(crate) slots: ScheduleWatches,
    /// The rows that hold waiting tasks with a group, as far as the current log entry changes them.
    pub(crate) chunks: Chunks,
    /// How much of this bucket's work budget the current log entry has used.
    pub(crate) budget: WorkBudget,
    /// A buffer for building rows. The shard lends it to the bucket for each log entry, so that it is allocated only
    /// once.
    pub(crate) buffer: Vec<u8>,
    /// A buffer for the state row of the task that is being settled.
    pub(crate) settled_row: Vec<u8>,
    /// The quarantine of the shard.
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) entry: EntryState,

    // The fields of these types are private to their features.
    pub(crate) request_ids: RequestIds,
    pub(crate) key_windows: KeyWindows,
    pub(crate) endings: PendingEndings,
    pub(crate) notifications: Notifications,
    pub(crate) evictions: EvictionOrder,
    pub(crate) group_index: GroupIndex,
    pub(crate) absences: LeaseAbsences,
    pub(crate) shared_leases: SharedLeases,
    pub(crate) result_readers: ResultReaders,
}

/// What a bucket knows about the log entry that it is applying, or has just applied.
#[derive(Debug, Default)]
pub(crate) struct EntryState {
    /// Whether the current log entry uses this bucket.
    pub(crate) is_active: bool,
    /// Whether the current log entry has a command for this bucket.
    pub(crate) has_command: bool,
    /// True while [`Bucket::finish`] runs. It stays set on failure, so that `containment/culprit.rs` can find the
    /// bucket.
    pub(crate) is_finishing: bool,
    /// The unit of work that is running. It stays set if the work fails.
    pub(crate) running: Option<WorkScope>,
    /// The queue whose record is being written. It stays set too.
    pub(crate) writing: Option<u32>,
    /// How many queues, groups and schedules the other buckets of the shard have. Set while a command is applied.
    pub(crate) elsewhere: ResourceCounts,
    /// What the last log entry did to the queues: how many tasks it created, delivered, and so on.
    pub(crate) tallies: Vec<(u32, ActivityCounts)>,
    /// The attempts that the current log entry has ended. The shard takes them at its end.
    pub(crate) ended_attempts: Vec<EndedAttempt>,
    /// Whether the current log entry has added notices for other buckets (see `link`).
    pub(crate) has_new_notices: bool,
    /// Whether the last log entry that used this bucket has added outgoing rows, or changed a batch.
    pub(crate) has_new_jobs: bool,
}

impl Bucket {
    /// Opens a bucket. If the store has no rows of this bucket, it is new and empty.
    ///
    /// # Errors
    /// If storage fails, if the rows were written by a newer version, or if they contradict each other.
    pub(crate) fn open(
        id: BucketId,
        store: &dyn RowReader,
        time: ShardTime,
        policies: &Arc<Policies>,
        standard: &Arc<EffectiveSettings>,
    ) -> Result<Self, ReplicaFault> {
        let meta = match store.get(&key::meta(id))? {
            Some(value) => Meta::read(&value)?,
            None => Meta::NEW,
        };
        let now = meta.time_at(time);
        let mut bucket = Self {
            id,
            now: Cell::new(now),
            stored: meta.clone(),
            queues: Queues::new(id, meta.next_queue),
            meta,
            free: BTreeSet::new(),
            names: BTreeMap::new(),
            policies: Arc::clone(policies),
            standard: Arc::clone(standard),
            recent_bytes: 0,
            version: ClusterVersion::FIRST,
            dirty: Vec::new(),
            touched: Vec::new(),
            leases: Cell::new(IndexHead::UNKNOWN),
            ttls: Cell::new(IndexHead::UNKNOWN),
            streams: Streams::default(),
            slots: ScheduleWatches::open(id, store)?,
            chunks: Chunks::new(),
            budget: WorkBudget::default(),
            buffer: Vec::new(),
            settled_row: Vec::new(),
            quarantine: Arc::default(),
            request_ids: RequestIds::new(now.elapsed),
            key_windows: KeyWindows::default(),
            endings: PendingEndings::default(),
            notifications: Notifications::default(),
            evictions: EvictionOrder::default(),
            group_index: GroupIndex::default(),
            absences: LeaseAbsences::default(),
            shared_leases: SharedLeases::default(),
            result_readers: ResultReaders::default(),
            entry: EntryState::default(),
        };
        bucket.read_queues(store)?;
        bucket.read_settings(store)?;
        bucket.read_groups(store)?;
        bucket.read_streams(store)?;
        Ok(bucket)
    }

    /// Reads the records of all queues.
    fn read_queues(&mut self, store: &dyn RowReader) -> Result<(), ReplicaFault> {
        let mut records = Vec::new();
        let [from, to] = key::span(b'Q', self.id);
        store.try_scan(&from, &to, |key, value| {
            records.push((key::read_queue(key)?, QueueRecord::read(value)?));
            Ok(true)
        })?;

        for (number, record) in records {
            if u32::from(number as u16) >= self.meta.next_queue {
                return Err(ReplicaFault::corrupt(format!(
                    "queue {number} has a number that was never assigned"
                )));
            }
            self.names.insert(record.name.as_str().into(), number);
            self.recent_bytes += record.recent.bytes;
            let kept = record.stats.finished > 0;
            let queue = Queue::from_record(record, Arc::clone(&self.standard), self.meta.latest);
            self.queues[number] = Some(queue);
            if kept {
                self.evict_by(number, Some(Millis(0)));
            }
        }
        self.free = self.queues.free().collect();
        Ok(())
    }

    /// Returns the time of the shard's last log entry.
    #[inline]
    pub(crate) fn time(&self) -> BucketTime {
        self.now.get()
    }

    /// Sets the time of this bucket to that of the shard's last log entry.
    #[inline]
    pub(crate) fn set_time(&self, time: ShardTime) {
        self.now.set(self.meta.time_at(time));
    }

    /// Returns the counts that are limited for the whole shard.
    pub(crate) fn counts(&self) -> ResourceCounts {
        ResourceCounts {
            queues: self.names.len(),
            groups: self.group_index.count(),
            schedules: self.meta.schedules,
            recent_bytes: self.recent_bytes,
        }
    }

    /// Begins to apply a log entry. `buffer` is used for building rows, and [`Bucket::finish`] returns it.
    pub(crate) fn begin(&mut self, time: ShardTime, buffer: Vec<u8>) {
        self.entry.is_active = true;
        self.entry.has_command = false;
        self.buffer = buffer;
        self.evictions.begin_entry();
        self.request_ids.begin_entry();
        self.budget = WorkBudget::default();
        self.set_time(time);
        let unused_from = self.unused_from();
        self.chunks.begin(unused_from);
        self.entry.tallies.clear();
        self.notifications.begin_entry();
        self.entry.has_new_jobs = false;
    }

    /// Finishes applying a log entry: does a limited part of the work that is left over, and writes the records that
    /// have changed. Deletes some old data if `cleans_up` is set. Returns the buffer.
    pub(crate) fn finish(
        &mut self,
        store: &mut dyn RowStore,
        cleans_up: bool,
    ) -> Result<Vec<u8>, ReplicaFault> {
        self.entry.is_finishing = true;
        self.metered(store, WorkKind::Background, |bucket, store| {
            bucket.release_some_holds(store)?;
            bucket.process_some_endings(store)
        })?;
        self.write_lines(store);
        if cleans_up {
            self.isolated(WorkScope::Cleanup(self.id), |bucket| {
                bucket.evict_some(store)?;
                bucket.evict_some_finished(store)?;
                bucket.remove_some_events(store)
            })?;
        }

        self.write_closed_streams(store);
        self.write_records(store)?;

        (self.entry.is_active, self.entry.is_finishing) = (false, false);
        Ok(std::mem::take(&mut self.buffer))
    }

    /// Returns when the leader should next propose to lease tasks of this queue, by the wall clock. If this is in
    /// the past, a task can be leased immediately.
    ///
    /// `None` means that nothing is waiting, or that only an event can help, such as the end of a lease or a pause.
    /// When that happens, [`Bucket::take_touched`] returns the queue. In most cases this reads nothing from storage.
    ///
    /// # Errors
    /// If storage fails.
    pub(crate) fn next_due(
        &self,
        store: &dyn RowReader,
        queue: &QueueName,
    ) -> Result<Option<Millis>, ReplicaFault> {
        self.next_due_by(store, queue, Groups::next_time)
    }

    /// Like [`Bucket::next_due`], but asks `next_time` when the scheduler can deliver a task.
    #[inline]
    pub(crate) fn next_due_by(
        &self,
        store: &dyn RowReader,
        queue: &QueueName,
        next_time: fn(&Groups, Elapsed) -> Option<Elapsed>,
    ) -> Result<Option<Millis>, ReplicaFault> {
        match self.named(queue.as_str()) {
            Some((number, queue)) => {
                let time = self.time();
                let now = time.elapsed;
                let is_held = self.policies.is_held || self.quarantine.covers(WorkScope::Queue(number));
                if self.is_reordering(queue) || is_held {
                    // The queue is touched when that ends.
                    return Ok(None);
                }
                let resumed = match queue.paused(now) {
                    Some(PauseInfo { until: None, .. }) => return Ok(None),
                    Some(PauseInfo { until: Some(until), .. }) => Elapsed(until.0),
                    None if queue.is_half_open(now) && queue.served.probe != LeaseToken(0) => {
                        return Ok(None);
                    }
                    None => Elapsed(0),
                };
                let free = match queue.limits.gate(queue.stats.leased, queue.served.bucket, now) {
                    LimitStatus::Full { .. } => return Ok(None),
                    LimitStatus::Token { at } => at,
                    LimitStatus::Open => Elapsed(0),
                };
                let in_groups = queue.groups.as_ref().and_then(|groups| next_time(groups, now));
                let ungrouped = self.earliest_ungrouped(store, number)?.map(|at| time.elapsed_at(at));
                let first = sooner(ungrouped, in_groups);
                Ok(first.map(|at| time.wall_at(at.max(free).max(resumed))))
            }
            None => Ok(None),
        }
    }

    /// Returns when the first waiting task of a queue is due. Limits and pauses are ignored.
    pub(crate) fn earliest(
        &self,
        store: &dyn RowReader,
        number: u32,
    ) -> Result<Option<Millis>, ReplicaFault> {
        Ok(sooner(self.earliest_ungrouped(store, number)?, self.first_grouped(store, number)?))
    }

    /// Returns when the first waiting task without a group is due.
    pub(crate) fn earliest_ungrouped(
        &self,
        store: &dyn RowReader,
        number: u32,
    ) -> Result<Option<Millis>, ReplicaFault> {
        let mut earliest = None;
        for line in self.queue(number)?.lines.iter().filter(|line| line.waiting > 0) {
            let first = locate(
                store,
                &line.head,
                |(at, id)| key::schedule(number, line.priority, Millis(at), TaskId(id)),
                &key::schedule_end(number, line.priority),
                |key| key::read_schedule(key).map(|(at, id)| (at.0, id.0)),
            )?;
            earliest = sooner(earliest, first);
        }
        Ok(earliest)
    }

    /// Returns the queues in which a task may be due earlier than before, since the last call. Each queue is
    /// returned once.
    pub(crate) fn take_touched(&mut self) -> Vec<u32> {
        let touched = std::mem::take(&mut self.touched);
        for &number in &touched {
            if let Some(queue) = &mut self.queues[number] {
                queue.touched = false;
            }
        }
        touched
    }

    /// Returns when something has to happen in this bucket without a command from a client.
    ///
    /// # Errors
    /// If storage fails.
    pub(crate) fn deadlines(&self, store: &dyn RowReader) -> Result<Deadlines, ReplicaFault> {
        let time = self.time();
        let recheck = self.next_recheck().map(|at| time.wall_at(at));
        let mut deadlines = Deadlines { recheck, ..Deadlines::default() };

        if !self.quarantine.covers(WorkScope::Timers(self.id)) {
            let at_once = self.meta.moves.is_pending()
                || self.has_endings(store)?
                || self.group_index.has_needless_holds();
            let lease = self.first_lease(store)?.map(|at| time.wall_at(at));
            deadlines.urgent = sooner(sooner(lease, self.first_ttl(store)?), at_once.then_some(time.wall));
        }

        if !self.quarantine.covers(WorkScope::Cleanup(self.id)) {
            let request = self.first_request(store)?.map(|at| at + DurationMs(REQUEST_WINDOW_MS));
            let windows = sooner(sooner(request, self.first_key_end(store)?), self.next_forgotten_group());
            let finished = self.first_eviction(store)?.map(|(at, _)| at);
            deadlines.eviction = sooner(windows.map(|at| time.wall_at(at)), finished);
            deadlines.urgent = sooner(deadlines.urgent, self.next_removal());
            deadlines.owes_events = self.next_removal().is_some();
        }
        Ok(deadlines)
    }

    /// Returns when the first lease ends, in elapsed time.
    pub(crate) fn first_lease(&self, store: &dyn RowReader) -> Result<Option<Elapsed>, ReplicaFault> {
        let from = |(until, token): IndexPoint| key::lease(self.id, Elapsed(until), LeaseToken(token as u64));
        locate(
            &self.runnable(&self.lease_index(store), Some(&self.leases)),
            &self.leases,
            from,
            &key::span(b'L', self.id)[1],
            |key| key::read_lease(key).map(|(until, token)| (until.0, token.0.into())),
        )
    }

    /// Returns when the first TTL ends.
    pub(crate) fn first_ttl(&self, store: &dyn RowReader) -> Result<Option<Millis>, ReplicaFault> {
        let from = |(at, id): IndexPoint| key::by_time(b'X', self.id, Millis(at), TaskId(id));
        locate(
            &self.runnable(store, Some(&self.ttls)),
            &self.ttls,
            from,
            &key::span(b'X', self.id)[1],
            |key| key::read_ttl(key).map(|(at, id)| (at.0, id.0)),
        )
    }

    /// Returns a queue and its number by name, if it exists.
    pub(crate) fn named(&self, name: &str) -> Option<(u32, &Queue)> {
        let number = *self.names.get(name)?;
        self.queues.get(number).map(|queue| (number, queue))
    }

    /// Returns the number of queues in the shard if no more can be created, and `None` if there is room.
    pub(crate) fn queues_full(&self) -> Option<usize> {
        let all = self.names.len() + self.entry.elsewhere.queues;
        (all >= QUEUES_PER_SHARD_MAX || self.names.len() >= QUEUES_PER_BUCKET_MAX).then_some(all)
    }

    /// Returns the number of a queue. Creates the queue if it does not exist.
    pub(crate) fn intern(&mut self, store: &mut dyn RowStore, name: &str) -> Result<u32, ReplicaFault> {
        if let Some(&number) = self.names.get(name) {
            return Ok(number);
        }
        // The bucket may have had queues that a rescue or a restore has forgotten.
        self.raise_counters(store)?;
        let number = self.free.pop_first().unwrap_or_else(|| {
            self.meta.next_queue += 1;
            self.queues.grow()
        });
        // Put, because another queue may have had the same name earlier.
        store.put(&key::name_from(self.id, name), &number.to_le_bytes());
        let effective = self.resolve(name, None);
        let mut queue =
            Queue::new(QueueName::new(name).expect("validated when the entry was read"), effective);
        // The record is written at the end of the entry, with its counters.
        queue.dirty = true;
        self.dirty.push(number);
        self.queues[number] = Some(queue);
        self.names.insert(name.into(), number);
        Ok(number)
    }

    /// Deletes a queue that has no tasks. Another queue can get its number.
    pub(crate) fn forget_queue(&mut self, store: &mut dyn RowStore, number: u32) -> Result<(), ReplicaFault> {
        self.forget_groups(store, number)?;
        self.forget_stream(store, number)?;
        let Some(queue) = self.queues[number].take() else { return Ok(()) };
        let name = queue.name.as_str();
        store.delete(&key::name(&queue.name));
        store.delete(&key::queue(number));
        if queue.config.is_some() {
            store.delete(&key::config(number));
        }
        self.names.remove(name);
        self.free.insert(number);
        self.dirty.retain(|dirty| *dirty != number);
        self.touched.retain(|touched| *touched != number);
        Ok(())
    }

    /// Returns a queue by its number.
    ///
    /// # Errors
    /// If there is no such queue, although a row refers to it.
    #[inline]
    pub(crate) fn queue(&self, number: u32) -> Result<&Queue, ReplicaFault> {
        self.queues.get(number).ok_or_else(|| missing_queue(number))
    }

    /// Returns a queue for changing it. Its record is written at the end of the current log entry.
    ///
    /// # Errors
    /// If there is no such queue, although a row refers to it.
    #[inline]
    pub(crate) fn queue_mut(&mut self, number: u32) -> Result<&mut Queue, ReplicaFault> {
        let queue = self.queues.get_mut(number).ok_or_else(|| missing_queue(number))?;
        if !queue.dirty {
            queue.dirty = true;
            self.dirty.push(number);
        }
        Ok(queue)
    }

    /// Returns the smallest queue number of this bucket.
    pub(crate) fn first_queue(&self) -> u32 {
        u32::from(self.id.number()) << 16
    }

    /// Returns the id that the next new task of this queue gets.
    pub(crate) fn next_id(&self, queue: u32) -> TaskId {
        TaskId::new(self.time().wall, queue, self.meta.next_counter)
    }

    /// Writes the counters of the bucket and the records of its queues, if they have changed.
    ///
    /// # Errors
    /// If storage fails, or if the counts by due time contradict each other.
    pub(crate) fn write_records(&mut self, store: &mut dyn RowStore) -> Result<(), ReplicaFault> {
        self.write_shared_leases(store);
        self.index_answers(store);

        let now = self.time().wall;
        for number in std::mem::take(&mut self.dirty) {
            let Some(queue) = &mut self.queues[number] else { continue };
            self.entry.writing = Some(number);
            queue.dirty = false;
            let counted = ActivityCounts::of(queue);
            let new = counted.since(std::mem::replace(&mut queue.told, counted));
            if new != ActivityCounts::default() {
                self.entry.tallies.push((number, new));
            }
            queue.steps.write(store, number, now)?;
            queue.prompt.write(store, number, queue.groups_counted)?;
            queue.write_recent(store, number);
            self.write_groups(store, number)?;
            self.write_stream(store, number);
            let Some(queue) = &mut self.queues[number] else { continue };
            self.buffer.clear();
            queue.write(&mut self.buffer);
            store.put(&key::queue(number), &self.buffer);
            self.failpoint("record", number)?;
        }
        self.entry.writing = None;
        if self.meta != self.stored {
            self.buffer.clear();
            self.meta.write(&mut self.buffer);
            store.put(&key::meta(self.id), &self.buffer);
            self.stored.clone_from(&self.meta);
        }
        Ok(())
    }
}

#[cold]
fn missing_queue(number: u32) -> ReplicaFault {
    ReplicaFault::corrupt(format!("queue {number} does not exist, but a row refers to it"))
}
