//! A shard with tasks: the state machine of `z4-tasks`, and the work that only its leader does. The hard idea here
//! is how a new task reaches a waiting consumer with a single commit.
//!
//! # The problem
//! A consumer, Alice, is waiting for a task of the queue `mail`. Now somebody pushes one. Two facts must be
//! written to the Raft log: the task itself, and the *lease*, which says that this task belongs to Alice for the
//! next 30 seconds. Both must be *committed*, that is, on the disks of a majority. If only the leader knew about
//! the lease and died, the next leader would give the same task to somebody else.
//!
//! # The simplest solution
//! Do one after the other:
//! ```text
//! push ──> entry 1: create the task ──commit──> answer the producer
//!                                          └──> Alice is waiting ──> entry 2: lease it to her ──commit──> deliver it
//! ```
//!
//! # Why that is not enough
//! A commit is the slowest thing that we do. The entry travels to other hosts, they write it to their disks with
//! `fsync`, and their answers travel back. Everything else takes microseconds. With two commits, every task needs
//! twice as long to reach its consumer, and all disks have twice as much to do.
//!
//! Could one entry say "create task 7, and lease task 7 to Alice"? Then the leader would have to know the result
//! of commands that are not applied yet. Perhaps the task will be refused, because its key is taken. Perhaps a
//! more urgent task from an earlier entry must go first, or the queue will have used up its rate.
//!
//! # Our solution
//! The leader does not say which task. It writes: "Alice takes up to 5 tasks of `mail`". The state machine chooses
//! the tasks when it applies this command, and every replica chooses the same ones. So the command can be written
//! before the tasks exist. The leader only has to estimate how many there will be, and for that it counts the
//! creates on their way.
//!
//! When the driver asks for the next entry (`TaskShard::entry`), everything that is waiting goes into it: first
//! what is due because of the time, then the requests in their order, and last the leases. So the leases find the
//! tasks that the same entry has just created:
//! ```text
//! push ──> entry 1: create the task, lease up to 5 tasks to Alice ──commit──> answer the producer, deliver the task
//! ```
//!
//! # An example
//! Alice can take 5 tasks. Two producers push one task each at the same time.
//! ```text
//! entry 41   create t1 in mail · create t2 in mail · lease up to 2 tasks of mail to Alice
//! apply      t1 and t2 exist, and the lease finds both: each producer gets its answer, and Alice gets t1 and t2
//! entry 42   nobody pushes anything, so there is none. Alice can still take 3 tasks
//! ```
//! If t2 had been refused, the lease would have found only t1, and Alice could still take 4 tasks. If there had been
//! more tasks than expected, the next entry would contain another lease. A wrong estimate costs time, but never a task.
//!
//! # If the leader dies in between
//! - *Before entry 41 is committed.* Perhaps the next leader has the entry and commits it, perhaps it is lost.
//!   Task and lease share the same fate. The producer has no answer and repeats its push with the same request id,
//!   which creates the task only if it does not exist.
//! - *After that, but before Alice has received the tasks.* The next leader has applied the entry, so it knows
//!   that they belong to Alice. She connects to it and lists the leases that she has received. These two are not
//!   among them, so they are given back and delivered again at once. If she does not come back,
//!   her leases run out (`expiry.rs`).
//!
//! # Invariants
//! - `inflight` has one item for each entry that was proposed in this leadership and is not applied yet, in log order.
//! - Every request is answered exactly once: with its outcome, or with `Unknown` if leadership was lost.
//! # Not here
//! - What commands do: `z4-tasks`. It chooses the tasks for a lease in `apply/lease.rs`.
//! - Which consumers are waiting, and how many tasks each can take: `delivery.rs`.
//!
//! Sources: ADR-0005, ADR-0013, ADR-0032.

mod ack_batching;
mod agenda;
mod backup_barrier;
mod containable;
mod delivery;
mod disk_full;
mod expiry;
mod firing;
mod jobs;
mod lease_owners;
mod memory_budget;
mod metrics;
mod moves;
mod notices;
mod pollers;
mod probes;
mod rates;
mod reads;
mod requests;
mod responses;
mod result_waiters;
#[cfg(test)]
mod tests;
mod watchers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use z4_multiraft::{
    BugContainment, RefusableWrite as _, RefusalReason, ReplicaFault, StateMachine, WriteAdmission,
};
use z4_store::ShardStore;
use z4_tasks::command::{Command, LeaseVerdict, Settlement};
use z4_tasks::outcome::{CommandOutcome, LeaseResult, LeasedTask};
use z4_tasks::{EntryBuilder, EntryCompressor, TaskMachine, TenantUsage, changes_tasks, encode};
use z4_types::limits::ENTRY_BYTES_TARGET;
use z4_types::{
    BucketId, BucketSet, ClusterVersion, ErrorKind, Index, LeaseToken, LogEntry, Millis, QueueName, ShardId,
    ShardTime, TaskId, Term, VersionGate,
};

use crate::rows::{ShardRows, ShardRowsRef};
use crate::type_stats::RunningTasks;
use delivery::{Backlog, Consumers, ParkedTypes, ProposedLease};
use expiry::Outages;
use jobs::JobWaiters;
use lease_owners::{LeaseOwners, ScopedOwner};
use memory_budget::{DELIVERY_OVERHEAD, metadata_weight};
use notices::NoticeWaiter;
use pollers::Pollers;
use rates::Activity;
use result_waiters::ResultWaiters;
use z4_host::{Error, HostWrite, MemoryBudget, ReplySender};

pub use delivery::{ConsumerId, DeliverySink};
pub use metrics::TaskMetrics;
pub use rates::QueueRates;
pub use requests::{
    ConsumerCounts, ConsumerInfo, ConsumerOptions, ConsumerOrigin, Delivery, DisconnectReason, EventsRequest,
    LeaseRecall, QueueCounts, QueueExplanation, ResolvedQueueConfig, TaskExplanation, TaskProposal,
    WriteRequest,
};
pub use result_waiters::TaskWaitState;
use watchers::Watchers;
pub use watchers::{WatcherId, WatcherWaker};

/// Tasks are read from the database in batches of this many. Each batch first gets memory reserved.
const PIECE_TASKS: usize = 64;
/// How many tasks of a command are probed for unknown damage, while all shards wait. A log entry also ends with the
/// command that brings it to this many, because a short command can change many tasks.
const PROBED_TASKS_MAX: usize = 1_024;

/// A command that waits for the next log entry.
struct Pending {
    encoded: Bytes,
    waiter: Waiter,
}

/// Who gets the outcome of a command.
enum Waiter {
    Caller {
        due_now: Option<(QueueName, u32)>,
        reply: ReplySender<CommandOutcome>,
        user: u64,
        _permit: Option<Arc<dyn Send + Sync>>,
    },
    Lease(ProposedLease),
    /// The leader's own settlements. Those that are over the work budget are proposed again.
    Settlements(Vec<Settlement>),
    /// Nobody waits: the command creates the task of a schedule.
    Slot,
    /// Nobody waits: the command ends what is overdue.
    Advance,
    Nobody,
}

/// A shard with tasks. See the documentation of the module.
pub struct TaskShard {
    shard: ShardId,
    machine: TaskMachine,
    pub(crate) gate: VersionGate,
    /// The queues that store far more than a quota allows. Their schedules are paused instead of fired (ADR-0050).
    pub over_quota: BTreeSet<QueueName>,
    pending: VecDeque<Pending>,
    /// For the first of the `pending` commands, if a turn has probed them: how many tasks each changes (`probes.rs`).
    probed: VecDeque<usize>,
    compressor: EntryCompressor,
    /// The elapsed time until which the acks in `pending` wait for other commands (`ack_batching.rs`).
    acks_held_until: Option<Millis>,
    flow: ack_batching::PushBurst,
    /// Who waits for the results of the log entry that was built last. Its index is not known yet.
    packed: Vec<Waiter>,
    inflight: VecDeque<(Index, Term, Vec<Waiter>)>,
    /// Steps that freeze buckets. Each waits until the entry with this index has been applied (`moves.rs`).
    freezes: VecDeque<(Index, Pending)>,
    /// The number of the chunk that callers wait for, and the elapsed time until which they do (`moves.rs`).
    awaited_chunk: Option<(u64, Millis)>,
    consumers: Consumers,
    owners: LeaseOwners,
    pollers: Pollers,
    running: RunningTasks,
    shares: TenantUsage,
    outages: Outages,
    results: ResultWaiters,
    watchers: Watchers,
    courier: NoticeWaiter,
    jobs: JobWaiters,
    /// The backups that are taking their views, each with the elapsed time until which it may (`backup_barrier.rs`).
    holds: Vec<(u64, Millis)>,
    /// Whether an Advance command, which ends leases that have run out, is proposed and not applied yet. One is
    /// enough.
    advancing: bool,
    /// The elapsed time before which no Advance command is proposed, because the last one was rejected.
    advance_from: Millis,
    /// The leases whose reports were refused during a quarantine, and whether one was final (`containable.rs`).
    unsettled: BTreeMap<(TaskId, LeaseToken), bool>,
    /// How many commands of schedules are proposed and not applied yet. While there are any, schedules propose no
    /// further ones.
    firing: usize,
    /// How far a test has moved the clock. Schedules may catch up for that much longer, so that they miss nothing.
    clock_moved: z4_types::DurationMs,
    metrics: Arc<TaskMetrics>,
    activity: Activity,
    /// Limits the memory of all deliveries of the host.
    outbox: Arc<MemoryBudget>,
    /// What the shard accepts, depending on the free disk space.
    admission: WriteAdmission,
    /// Whether the host is stopping. What comes due is then left to the next leader, or a slow host would never be
    /// done.
    is_stopping: bool,
}

/// The tasks of a lease that can be delivered.
#[derive(Default)]
struct HandedOver {
    deliveries: Vec<Delivery>,
    /// The size of the largest metadata of these tasks, bytes.
    metadata: usize,
    payload_bytes: u64,
}

impl TaskShard {
    /// Opens a task shard, and loads its state from its rows.
    ///
    /// # Errors
    /// If storage fails or the rows cannot be understood.
    pub fn open(
        shard: ShardId,
        store: &ShardStore,
        metrics: Arc<TaskMetrics>,
        outbox: Arc<MemoryBudget>,
    ) -> Result<Self, ReplicaFault> {
        Ok(Self {
            shard,
            machine: TaskMachine::open(&ShardRowsRef(store))?,
            pending: VecDeque::new(),
            probed: VecDeque::new(),
            compressor: EntryCompressor::default(),
            acks_held_until: None,
            flow: ack_batching::PushBurst::default(),
            gate: Arc::new(Default::default),
            over_quota: Default::default(),
            packed: Vec::new(),
            inflight: VecDeque::new(),
            freezes: VecDeque::new(),
            awaited_chunk: None,
            consumers: Consumers::new(Arc::clone(&outbox)),
            owners: LeaseOwners::default(),
            pollers: Pollers::default(),
            running: RunningTasks::default(),
            shares: TenantUsage::default(),
            outages: Outages::default(),
            results: ResultWaiters::default(),
            watchers: Watchers::default(),
            courier: NoticeWaiter::default(),
            jobs: JobWaiters::default(),
            holds: Vec::new(),
            advancing: false,
            advance_from: Millis(0),
            unsettled: BTreeMap::new(),
            firing: 0,
            clock_moved: z4_types::DurationMs(0),
            metrics,
            activity: Activity::default(),
            outbox,
            admission: WriteAdmission::All,
            is_stopping: false,
        })
    }

    /// Returns the state machine, for checks.
    #[must_use]
    pub fn machine(&self) -> &TaskMachine {
        &self.machine
    }

    pub(crate) fn machine_mut(&mut self) -> &mut TaskMachine {
        &mut self.machine
    }

    /// Returns how many tasks of a queue were created, delivered and acknowledged per second over the last minute, as
    /// far as this host was the leader. `now` is the wall time.
    pub fn rates(&mut self, queue: &QueueName, now: Millis) -> QueueRates {
        self.activity.rates(queue, self.time().elapsed_at(now), &self.machine)
    }

    fn propose(&mut self, mut proposal: TaskProposal) {
        if proposal.grows && self.admission != WriteAdmission::All {
            return (proposal.reply)(Err(Error::DiskFull));
        }
        if let Some(tenant) = &proposal.tenant
            && let Err(refusal) = self.shares.admit(&self.machine, tenant, &proposal.encoded)
        {
            return (proposal.reply)(Err(Error::Failed(refusal.into())));
        }

        if self.admission == WriteAdmission::BareOnly {
            proposal = disk_full::spare(proposal);
        }
        let TaskProposal { encoded, due_now, reply, user, permit, .. } = proposal;
        self.pend(encoded, Waiter::Caller { due_now, reply, user, _permit: permit });
    }

    fn pend(&mut self, encoded: Bytes, waiter: Waiter) {
        self.pending.push_back(Pending { encoded, waiter });
    }

    /// Returns whether schedules may create tasks now. They have to wait while the disk is full. If that takes too
    /// long, they skip the tasks.
    fn may_fire(&self) -> bool {
        self.firing == 0 && self.admission == WriteAdmission::All && !self.is_stopping
    }

    /// Adds the commands for schedules that are due.
    fn fire_slots(
        &mut self,
        rows: &ShardRowsRef<'_>,
        now: Millis,
        entry: &mut EntryBuilder,
    ) -> Result<(), ReplicaFault> {
        if !self.may_fire() || self.machine.next_slot(rows)?.is_none_or(|at| at > now) {
            return Ok(());
        }
        let mut due = self.machine.due_slots(rows, now, firing::SCHEDULES_PER_PASS)?;
        for slot in &mut due {
            slot.catch_up.0 += self.clock_moved.0;
            self.activity.watch(&slot.queue, &self.machine);
        }
        let (paused, due): (Vec<_>, _) =
            due.into_iter().partition(|slot| self.over_quota.contains(&slot.queue));
        for command in paused.into_iter().map(firing::pause_for_quota).chain(firing::firings(due, now)) {
            entry.push(&command);
            self.packed.push(Waiter::Slot);
            self.firing += 1;
        }
        Ok(())
    }

    /// Ends the leases of consumers that are gone, after everything that they have sent.
    fn end_leases_of_the_gone(&mut self, rows: &ShardRowsRef<'_>, now: Millis) -> Result<(), ReplicaFault> {
        if self.owners.tick(now) {
            let machine = &self.machine;
            // The rows of a bucket that has left or not yet arrived are not ours to change.
            let queue_of = |task: z4_types::TaskId| {
                machine.queue_of(task).filter(|_| machine.serves(task.bucket())).map(|(queue, _)| queue)
            };
            let words = self.owners.look(rows, now, queue_of, |queue| takeover_delay(machine, queue))?;
            self.settle(words);
        }
        Ok(())
    }

    /// Returns commands that lease tasks to waiting consumers: tasks that are due already, and those that this log
    /// entry makes due.
    fn ask_for_consumers(
        &mut self,
        rows: &ShardRowsRef<'_>,
        now: ShardTime,
    ) -> Result<Vec<(Command, ProposedLease)>, ReplicaFault> {
        let machine = &self.machine;
        let can_filter = machine.version() >= ClusterVersion::THIRD;
        self.consumers.ask_all(now.elapsed, |queue, is_shared| {
            let next_due = machine.next_due(rows, queue)?.map(|at| now.elapsed_at(at));
            let waiting = machine.stats(queue).map_or(0, |stats| stats.waiting);
            let is_counted = is_shared && next_due.is_some_and(|at| at <= now.elapsed);
            let due = if is_counted { machine.due_at_most(rows, queue, now.wall)? } else { waiting };
            let parked = machine.parked(rows, queue)?.map(|parked| ParkedTypes {
                types: parked.ready.into_iter().map(|(task_type, _)| task_type).collect(),
                next_other_due: parked.next_other_due.map(|at| now.elapsed_at(at)),
            });
            Ok(Backlog { next_due, waiting, due, has_rate: machine.has_rate(queue), can_filter, parked })
        })
    }
}

fn takeover_delay(machine: &TaskMachine, queue: &QueueName) -> Option<z4_types::DurationMs> {
    machine.config(queue)?.effective.takeover_delay
}

impl StateMachine for TaskShard {
    type Write = HostWrite;

    fn write(&mut self, write: HostWrite) {
        let write: WriteRequest = match write.into_native() {
            Ok(write) => write,
            Err(other) => return other.refuse(self.shard, RefusalReason::NoSuchShard),
        };
        if let WriteRequest::Open { queue, .. } | WriteRequest::Watch { queue, .. } = &write
            && let bucket = BucketId::of(queue)
            && !self.machine.serves(bucket)
        {
            return write.answer(Error::BucketMoved(bucket));
        }
        match write {
            WriteRequest::Propose(proposal) | WriteRequest::Freeze(proposal)
                if self.holds_back(&proposal) =>
            {
                (proposal.reply)(Err(Error::Peer(
                    ErrorKind::Unavailable,
                    "a backup is starting; try again".into(),
                )));
            }
            WriteRequest::Propose(proposal) => self.propose(proposal),
            WriteRequest::Freeze(proposal) => self.freeze(proposal),
            WriteRequest::Open { queue, terms, mut sink, .. }
                if self.owners.has_newer(&ScopedOwner::new(&queue, terms.owner), terms.epoch) =>
            {
                sink.closed(lease_owners::replaced().into())
            }
            WriteRequest::Open { consumer, queue, name, lease, mut terms, sink } => {
                let renewal = terms.is_managed.then_some(lease);
                let holds = self.outages.is_recent();
                let owner = ScopedOwner::new(&queue, terms.owner);
                let before =
                    self.owners.came(owner, terms.epoch, consumer, terms.held.take(), renewal, holds);
                if let Some(mut before) = before.and_then(|before| self.consumers.close(before)) {
                    before.sink.closed(lease_owners::replaced().into());
                }
                if terms.once {
                    self.pollers.polled(&queue, &name, &terms.origin);
                }
                self.consumers.open(consumer, queue, name, lease, terms, sink);
            }
            WriteRequest::Credit { consumer, tasks, bytes } => self.consumers.credit(consumer, tasks, bytes),
            WriteRequest::Close { consumer } => self.consumers.drain(consumer),
            WriteRequest::Leave { consumer, how } => {
                let takeover_delay =
                    self.consumers.queue_of(consumer).and_then(|queue| takeover_delay(&self.machine, queue));
                self.consumers.close(consumer);
                self.owners.went(consumer, how, takeover_delay);
            }
            WriteRequest::Watch { watcher, queue, bell } => self.watchers.open(watcher, queue, bell),
            WriteRequest::AwaitNotices { busy, reply } => self.courier.wait(*busy, reply),
            WriteRequest::AwaitJobs { is_first, reply } => {
                if is_first {
                    self.jobs = JobWaiters::default();
                    self.jobs.wake(self.machine.buckets_with_jobs().iter());
                }
                self.jobs.wait(reply);
            }
            WriteRequest::Unwatch { watcher } => self.watchers.close(watcher),
            WriteRequest::StopWaiting { task, waiter } => {
                if self.results.remove(task, waiter) {
                    self.machine.watch(task, false);
                }
            }
        }
    }

    fn admit(&mut self, admission: WriteAdmission) {
        self.admission = admission;
    }

    fn entry(&mut self, store: &ShardStore, now: ShardTime) -> Result<Option<Bytes>, ReplicaFault> {
        assert!(
            self.packed.is_empty(),
            "the driver tells the index of an entry before it asks for the next one"
        );
        let rows = ShardRowsRef(store);
        let mut entry = EntryBuilder::new(now).with_version((self.gate)().0);
        self.courier.look(&self.machine, &rows)?;
        self.activity.advance(now.elapsed, &self.machine);
        self.expire_holds(now.elapsed);
        self.advance(&rows, now, &mut entry)?;
        self.fire_slots(&rows, now.wall, &mut entry)?;
        self.end_leases_of_the_gone(&rows, now.elapsed)?;
        let mut leases = Vec::new();
        if entry.commands() == 0 && self.has_only_acks() {
            leases = self.ask_for_consumers(&rows, now)?;
            if leases.is_empty() && self.hold_acks(now.elapsed) {
                return Ok(None);
            }
        }
        self.acks_held_until = None;
        let is_open = self.wait_for_copy(now.elapsed).is_none();
        let mut probed = 0;
        let probes_in_turns = !self.probed.is_empty();
        while is_open
            && probed < PROBED_TASKS_MAX
            && let Some(next) = self.pending.front()
        {
            if entry.commands() > 0 && entry.bytes() + next.encoded.len() > ENTRY_BYTES_TARGET {
                break;
            }
            if probes_in_turns && self.probed.is_empty() && changes_tasks(&next.encoded) {
                break;
            }

            let next = self.pending.pop_front().expect("looked at above");
            match self.probe(store, &next) {
                Ok(tasks) => probed += tasks,
                Err(damage) => {
                    next.waiter.fail(&Error::damaged(self.shard, &damage.what));
                    continue;
                }
            }
            entry.push_encoded(&next.encoded);
            if let Waiter::Caller { due_now: Some((queue, due_now)), .. } = &next.waiter {
                self.activity.watch(queue, &self.machine);
                self.consumers.coming(queue, *due_now);
            }
            self.packed.push(next.waiter);
        }
        if leases.is_empty() {
            leases = self.ask_for_consumers(&rows, now)?;
        }
        for (command, asked) in leases {
            if let Command::Lease { queue, .. } = &command {
                self.activity.watch(queue, &self.machine);
            }
            entry.push(&command);
            self.packed.push(Waiter::Lease(asked));
        }
        self.flow.note(&self.packed, now.elapsed);
        Ok((entry.commands() > 0).then(|| entry.finish()))
    }

    fn must_read_ahead(&self, store: &ShardStore) -> bool {
        self.must_probe_ahead(store)
    }

    fn read_ahead(&mut self, store: &ShardStore) {
        self.probe_ahead(store);
    }

    fn compress(&mut self, entry: Bytes) -> Bytes {
        self.compressor.compress(entry)
    }

    fn proposed(&mut self, index: Index, term: Term) {
        self.inflight.push_back((index, term, std::mem::take(&mut self.packed)));
    }

    fn apply(&mut self, store: &mut ShardStore, entry: &LogEntry, leading: bool) -> Result<(), ReplicaFault> {
        let closed = self.machine.move_state().closed;
        let quarantine_end = self.machine.quarantine().next_end();
        let outcomes = self.machine.apply(&mut ShardRows(store), &entry.data)?;
        if quarantine_end != self.machine.quarantine().next_end() {
            self.consumers.touch_all();
        }
        let ours = leading
            && self
                .inflight
                .front()
                .is_some_and(|(index, term, _)| (*index, *term) == (entry.index, entry.term));
        let own_waiters =
            self.inflight.front().filter(|_| ours).into_iter().flat_map(|(.., waiters)| waiters);
        let with_new_timers: BTreeSet<_> = own_waiters.filter_map(Waiter::queue_of_timers).collect();
        for queue in self.machine.take_touched() {
            if with_new_timers.contains(queue) {
                self.consumers.scheduled(queue);
            } else {
                self.consumers.touched(queue);
            }
        }
        for queue in self.machine.take_eventful() {
            self.watchers.happened(queue);
        }
        self.pass_on_news(leading);
        if self.machine.take_new_notices() || closed != self.machine.move_state().closed {
            self.courier.wake();
            self.courier.look(&self.machine, &ShardRowsRef(store))?;
        }
        self.jobs.wake(self.machine.buckets_with_new_jobs());
        if closed != self.machine.move_state().closed {
            self.jobs.wake(self.machine.buckets_with_jobs().iter());
        }

        if !ours {
            // The entry comes from another leader, or is applied again. Nobody here waits for it.
            self.forget_erased_errors(&outcomes);
            return Ok(());
        }
        let (.., waiters) = self.inflight.pop_front().expect("looked at above");
        assert_eq!(waiters.len(), outcomes.len(), "one outcome per command");
        self.metrics.applied(self.machine.tallies());
        self.count_ended_attempts();
        self.forget_erased_errors(&outcomes);
        for (waiter, outcome) in waiters.into_iter().zip(outcomes) {
            self.answer(store, waiter, outcome)?;
        }
        self.propose_freezes(entry.index);
        if closed != self.machine.move_state().closed {
            self.buckets_changed(&closed);
        }
        Ok(())
    }

    fn containable(&mut self) -> Option<&mut dyn BugContainment> {
        Some(self)
    }

    /// Reads the rows of a snapshot. Nobody waits for answers, because this replica is not the leader.
    fn reload(&mut self, store: &ShardStore) -> Result<(), ReplicaFault> {
        self.machine = TaskMachine::open(&ShardRowsRef(store))?;
        // The snapshot may have skipped an erasure.
        self.metrics.work.forget_errors(|queue| self.machine.stats(queue).is_some());
        Ok(())
    }

    fn renew(&mut self, store: &mut ShardStore, renewal: z4_types::CounterFloor) -> Result<(), ReplicaFault> {
        self.machine.renew(&mut ShardRows(store), renewal)
    }

    fn describe(&self, keys: &[z4_store::KeyRange]) -> String {
        self.machine.describe(keys)
    }

    fn lead(&mut self) {
        assert!(self.inflight.is_empty(), "a new leader has proposed nothing");
        self.outages.begin(BucketSet::ALL, None);
        self.owners.inherit_leases();
    }

    fn follow(&mut self) {
        for (.., waiters) in self.inflight.drain(..) {
            for waiter in waiters {
                waiter.fail(&Error::Unknown);
            }
        }
        let refused = Error::from_refused(RefusalReason::NotLeader, self.shard);
        // Damage may have interrupted the building of an entry.
        self.packed.drain(..).for_each(|waiter| waiter.fail(&refused));
        self.holds.clear();
        self.unsettled.clear();
        self.probed.clear();
        for pending in self.pending.drain(..).chain(self.freezes.drain(..).map(|(_, freeze)| freeze)) {
            pending.waiter.fail(&refused);
        }
        for mut consumer in self.consumers.close_all() {
            consumer.sink.closed(refused.clone());
        }
        (self.owners, self.outages) = Default::default();
        self.close_results(&BucketSet::ALL, |_| refused.clone());
        self.machine.stop_copying();
        self.watchers.close_all(&refused);
        self.courier.close(&refused);
        self.jobs.close(&refused);
        (self.advancing, self.firing) = (false, 0);
        self.activity.clear();
        self.running.forget(&BucketSet::ALL);
    }

    fn clock_moved(&mut self, by: z4_types::DurationMs) {
        self.clock_moved.0 += by.0;
    }

    fn stalled(&mut self) {
        self.outages.begin(BucketSet::ALL, self.inflight.back().map(|(index, ..)| *index));
        self.owners.stalled();
    }

    fn stop(&mut self) {
        self.is_stopping = true;
        self.close_results(&BucketSet::ALL, |_| Error::Stopping);
        for mut consumer in self.consumers.close_all() {
            consumer.sink.closed(Error::Stopping);
        }
        self.watchers.close_all(&Error::Stopping);
        self.courier.close(&Error::Stopping);
        self.jobs.close(&Error::Stopping);
    }

    fn deadline(&mut self, store: &ShardStore, now: ShardTime) -> Result<Option<Millis>, ReplicaFault> {
        self.consumers.rounds.observe(now, self.machine.time().elapsed);
        let held = self.wait_for_copy(now.elapsed).or(self.acks_held_until.filter(|_| self.has_only_acks()));
        if (!self.pending.is_empty() && held.is_none())
            || self.courier.must_look()
            || self.outages.must_note(self.first_inflight())
        {
            return Ok(Some(Millis(0)));
        }
        let rows = ShardRowsRef(store);
        let at = self.next_advance(&rows, now)?;
        let slot = if self.may_fire() { self.machine.next_slot(&rows)? } else { None };
        let looks = [self.consumers.next_look(), self.owners.next_look(), held]
            .into_iter()
            .flatten()
            .map(|at| now.wall_at(at));
        Ok(at.into_iter().chain(slot).chain(looks).min())
    }

    fn time(&self) -> ShardTime {
        self.machine.time()
    }
}
