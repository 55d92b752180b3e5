//! Delivery: which consumers wait for tasks, how many tasks they can take, and which leases to propose for them.
//!
//! The consumers of a queue form a line. Those that can take a task take turns, so that the work is spread evenly.
//! Often several are asked and only the first gets a task. The others then get their places back.
//! When a lease is proposed, the consumer's credit is reduced. When it is applied, the consumer gets back what it did
//! not use. Nothing here is replicated: a new leader starts with the consumers that connect to it.
//!
//! # Invariants
//! - A consumer has a turn in its line if and only if it is hungry: it has credit, and it had memory left for
//!   deliveries when that was last checked.
//! - `Line::asked` and `Line::coming` count what is proposed and not applied yet: tasks that leases ask for, and
//!   tasks that creates make due. A new line may lack some of them. That costs a round trip, but no task is lost.
//! - If a lease may be useful for a line, the line is on the agenda. So everything that makes a consumer hungry or a
//!   task due must mark the line.
//! # Not here
//! - Which task is next: the state machine decides, in the same way on every replica.
//! - Task types, retries and failing consumers: `delivery/routing.rs`.
//! - Credit that the consumers of one worker share: `delivery/credit_groups.rs`.
//! - How much memory deliveries can use: `memory_budget.rs`.

mod credit_groups;
mod health;
mod routing;
#[cfg(test)]
mod tests;
mod timers;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use z4_tasks::TypeHash;
use z4_tasks::command::Command;
use z4_types::limits::{CONSUMER_OUTBOX_BYTES_MAX, ENTRY_BYTES_TARGET};
use z4_types::{BucketId, BucketSet, DurationMs, Millis, QueueName};

use super::agenda::{DeliveryAgenda, LineId};
use super::memory_budget::{DeliveryBudget, TaskSizeEstimate, room};
use super::requests::{ConsumerCounts, ConsumerInfo, ConsumerOptions, Delivery, LeaseRecall};
use credit_groups::CreditGroups;
use routing::Turn;
pub(super) use timers::ROUND_MAX;
use timers::{TimerRounds, Timers};
use waiting::WaitingConsumer;
use z4_host::{Error, MemoryBudget, MemoryPermit};

/// One log entry leases at most this many tasks, for all queues together. This limits the work of applying it.
const LEASED_PER_ENTRY_MAX: u64 = 4_096;
/// A consumer that wants a single delivery gets at most this much memory, because it cannot come back for the
/// rest. This is enough for the largest request of LeaseTasks, and for what the tasks need besides their payload.
const ONCE_BYTES_MAX: usize = 17 << 20;
/// How long deliveries pause when they use too much memory. Then the driver checks again, because nothing tells it
/// when clients have read some of the data.
const OUTBOX_RETRY: DurationMs = DurationMs(10);
/// Up to this many consumers that have not read their tasks are checked again at every opportunity. For each
/// further group of this size, the pause between two checks is one millisecond longer.
const SATED_CHEAP: usize = 64;
/// One log entry checks the queues of at most this many starved consumers. Others may have emptied them all.
const WOKEN_PER_ENTRY_MAX: usize = 1_024;

/// The id of a consumer. It is unique on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId(pub u64);

/// Receives the tasks of a consumer. Called on the driver's thread, so it must not block.
pub trait DeliverySink: Send {
    /// Takes tasks. Returns false if the consumer is gone. The tasks are then given back at once.
    fn deliver(&mut self, tasks: Vec<Delivery>) -> bool;
    /// Takes a message about tasks that were delivered before. Only managed consumers get these.
    fn recall(&mut self, _recall: LeaseRecall) {}
    /// Called when this leader stops serving the consumer, even if the consumer wants no more tasks.
    fn closed(&mut self, why: Error);
}

struct Line {
    queue: QueueName,
    bucket: BucketId,
    /// The consumers of the queue.
    members: BTreeSet<ConsumerId>,
    /// Those that could take a task now, in the order of their turns.
    turns: BTreeMap<u64, ConsumerId>,
    /// Invariant: above all keys of `turns`.
    next_turn: u64,
    /// How many of the members are failing (`health.rs`).
    failing: usize,
    /// How many of the members are in a credit group.
    sharing: usize,
    /// How many of the members are polls.
    polls: usize,
    /// Until this elapsed time, leases name the types of their consumers.
    filters_until: Millis,
    asked: u64,
    /// How many tasks that are due now will be created by commands that are proposed but not applied yet.
    coming: u64,
    timers: Timers,
    weights: TaskSizeEstimate,
}

/// What the leases of one log entry can still take.
struct EntryRoom {
    tasks: u64,
    /// A lease that names its consumer's types has up to 8 KB, so the limit on tasks does not bound the entry's size.
    filter_bytes: usize,
}

impl EntryRoom {
    fn is_full(&self) -> bool {
        self.tasks == 0 || self.filter_bytes == 0
    }
}

/// A lease that was proposed.
#[derive(Debug)]
pub(crate) struct ProposedLease {
    pub(crate) consumer: ConsumerId,
    line: LineId,
    pub(crate) tasks: u32,
    pub(crate) bytes: u64,
    /// Whether it tests a failing consumer.
    is_probe: bool,
    /// The memory that is reserved for the tasks of the lease.
    pub(crate) reserved: MemoryPermit,
}

/// The tasks of a queue, as far as they matter for its consumers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Backlog {
    /// When the earliest task is due, or None if there is none.
    pub(crate) next_due: Option<Millis>,
    /// Number of waiting tasks, whether or not they are due.
    pub(crate) waiting: u64,
    /// About how many of them are due. It decides only how they are shared among several consumers.
    pub(crate) due: u64,
    /// Whether the queue has a rate limit. If its burst is small, every delay lowers the rate.
    pub(crate) has_rate: bool,
    /// Whether the cluster version has filters for leases.
    pub(crate) can_filter: bool,
    pub(crate) parked: Option<ParkedTypes>,
}

/// What a consumer can expect from a queue in which tasks wait for consumers of their types.
#[derive(Debug, Clone)]
pub(crate) struct ParkedTypes {
    /// The types whose parked tasks can be delivered, in ascending order.
    pub(crate) types: Vec<TypeHash>,
    /// When the next task that is not parked is due.
    pub(crate) next_other_due: Option<Millis>,
}

/// All consumers of a shard.
pub(crate) struct Consumers {
    by_id: BTreeMap<ConsumerId, WaitingConsumer>,
    /// Consumers that take no more tasks. They are in no line, but must hear of a new leader to keep their leases.
    draining: BTreeMap<ConsumerId, (QueueName, WaitingConsumer)>,
    /// The buckets in which nothing is leased, because they are about to be frozen.
    paused: BucketSet,
    lines: BTreeMap<LineId, Line>,
    names: BTreeMap<QueueName, LineId>,
    agenda: DeliveryAgenda,
    credit_groups: CreditGroups,
    pub(crate) rounds: TimerRounds,
    next_line: u64,
    /// Consumers that have credit but have not read their tasks.
    sated: BTreeSet<ConsumerId>,
    /// When the consumers in `sated` are checked again.
    sated_until: Millis,
    /// If deliveries used too much memory: when that is checked again.
    full_until: Option<Millis>,
    /// Whether the first line of the agenda has found no memory, and must go before the starved consumers.
    awaits_memory: bool,
    /// Limits the memory of all deliveries of the host.
    outbox: Arc<MemoryBudget>,
}

impl Consumers {
    /// Returns the queues that have a consumer.
    pub(crate) fn queues(&self) -> impl Iterator<Item = &QueueName> {
        self.names.keys()
    }

    pub(crate) fn new(outbox: Arc<MemoryBudget>) -> Self {
        Self {
            by_id: BTreeMap::new(),
            draining: BTreeMap::new(),
            paused: BucketSet::NONE,
            lines: BTreeMap::new(),
            names: BTreeMap::new(),
            agenda: DeliveryAgenda::default(),
            credit_groups: CreditGroups::default(),
            rounds: TimerRounds::default(),
            next_line: 0,
            sated: BTreeSet::new(),
            sated_until: Millis(0),
            full_until: None,
            awaits_memory: false,
            outbox,
        }
    }

    pub(crate) fn open(
        &mut self,
        id: ConsumerId,
        queue: QueueName,
        name: String,
        lease: DurationMs,
        terms: ConsumerOptions,
        sink: Box<dyn DeliverySink>,
    ) {
        let line = *self.names.entry(queue).or_insert_with_key(|queue| {
            let line = LineId(self.next_line);
            self.next_line += 1;
            self.lines.insert(line, Line::new(queue.clone()));
            line
        });
        let joined = self.lines.get_mut(&line).expect("every name in the map has a line");
        joined.members.insert(id);
        joined.timers.is_disturbed = true;
        let outbox = self.outbox.part_for(&terms.origin.user);
        let mut consumer = WaitingConsumer::new(line, name, lease, terms, outbox, sink);
        consumer.earned_turn = joined.last_turn();
        consumer.membership = consumer.terms.credit_group.map(|group| self.credit_groups.join(id, group));
        joined.sharing += usize::from(consumer.membership.is_some());
        joined.polls += usize::from(consumer.terms.once);
        self.by_id.insert(id, consumer);
    }

    /// Stops deliveries to a consumer that stays connected.
    pub(crate) fn drain(&mut self, id: ConsumerId) {
        let Some(consumer) = self.by_id.get(&id) else { return };
        let queue = self.lines[&consumer.line].queue.clone();
        let consumer = self.close(id).expect("looked at above");
        self.draining.insert(id, (queue, consumer));
    }

    /// Stops leasing in these buckets, and resumes it in all others.
    pub(crate) fn pause(&mut self, buckets: &BucketSet) {
        let resumed = std::mem::replace(&mut self.paused, *buckets).without(buckets);
        if resumed != BucketSet::NONE {
            for (id, _) in self.lines.iter().filter(|(_, line)| resumed.contains(line.bucket)) {
                self.agenda.mark(*id);
            }
        }
    }

    pub(crate) fn close(&mut self, id: ConsumerId) -> Option<WaitingConsumer> {
        let Some(mut consumer) = self.by_id.remove(&id) else {
            return self.draining.remove(&id).map(|(_, consumer)| consumer);
        };
        self.sated.remove(&id);
        let line = self.lines.get_mut(&consumer.line).expect("every consumer is in a line");
        line.members.remove(&id);
        line.failing -= usize::from(consumer.health.is_failing());
        line.sharing -= usize::from(consumer.membership.is_some());
        line.polls -= usize::from(consumer.terms.once);
        if let Some(turn) = consumer.turn {
            line.turns.remove(&turn);
        }
        if line.members.is_empty() {
            self.names.remove(&line.queue);
            self.lines.remove(&consumer.line);
            self.agenda.forget(consumer.line);
        }
        if let Some(membership) = consumer.membership.take() {
            self.leave_credit_group(id, membership);
        }
        Some(consumer)
    }

    pub(crate) fn close_all(&mut self) -> impl Iterator<Item = WaitingConsumer> + use<> {
        let next_line = self.next_line;
        let all = std::mem::replace(self, Self { next_line, ..Self::new(Arc::clone(&self.outbox)) });
        all.by_id.into_values().chain(all.draining.into_values().map(|(_, consumer)| consumer))
    }

    /// Returns the consumers of queues in these buckets.
    pub(crate) fn in_buckets(&self, buckets: &BucketSet) -> Vec<(ConsumerId, BucketId)> {
        let taking = self.by_id.iter().map(|(id, consumer)| (*id, self.lines[&consumer.line].bucket));
        let draining = self.draining.iter().map(|(id, (queue, _))| (*id, BucketId::of(queue)));
        taking.chain(draining).filter(|(_, bucket)| buckets.contains(*bucket)).collect()
    }

    pub(crate) fn credit(&mut self, id: ConsumerId, tasks: u32, bytes: u64) {
        self.change(id, |consumer| consumer.credit(tasks, bytes));
    }

    /// Returns the number of consumers of a queue, and how many of them would take a task.
    pub(crate) fn waiting(&self, queue: &QueueName) -> ConsumerCounts {
        self.line_of(queue).map_or(ConsumerCounts::default(), |line| ConsumerCounts {
            consumers: line.members.len() as u64,
            hungry: line.hungry(),
        })
    }

    /// Returns the queue of a consumer.
    pub(crate) fn queue_of(&self, id: ConsumerId) -> Option<&QueueName> {
        let taking = self.by_id.get(&id).map(|consumer| &self.lines[&consumer.line].queue);
        taking.or_else(|| self.draining.get(&id).map(|(queue, _)| queue))
    }

    fn line_of(&self, queue: &QueueName) -> Option<&Line> {
        self.names.get(queue).map(|line| &self.lines[line])
    }

    /// Returns whether a poll is waiting at a queue.
    pub(crate) fn has_polls(&self, queue: &QueueName) -> bool {
        self.line_of(queue).is_some_and(|line| line.polls > 0)
    }

    /// Returns the name of each consumer that takes tasks of a queue, and whether it is only a poll.
    pub(crate) fn names(&self, queue: &QueueName) -> impl Iterator<Item = (&str, bool)> {
        let members = self.names.get(queue).into_iter().flat_map(|line| &self.lines[line].members);
        members.map(|id| &self.by_id[id]).map(|consumer| (consumer.name.as_str(), consumer.terms.once))
    }

    /// Returns the streams and the waiting polls of one queue or of all. `now` is the elapsed time.
    pub(crate) fn list(&self, of: Option<&QueueName>, now: Millis) -> Vec<ConsumerInfo> {
        let taking = self.by_id.values().map(|consumer| (&self.lines[&consumer.line].queue, consumer, false));
        let draining = self.draining.values().map(|(queue, consumer)| (queue, consumer, true));
        let all = taking.chain(draining).filter(|(queue, ..)| of.is_none_or(|of| of == *queue));
        let describe = |(queue, consumer, is_draining): (_, &WaitingConsumer, bool)| ConsumerInfo {
            is_failing: !is_draining && self.is_outlier(consumer, now),
            credit: if is_draining {
                0
            } else {
                self.credit_groups.credit_of(consumer).unwrap_or(consumer.tasks)
            },
            ..consumer.info(queue, is_draining)
        };
        all.map(describe).collect()
    }

    /// Passes a message on to a consumer, if it is managed.
    pub(crate) fn recall(&mut self, id: ConsumerId, recall: LeaseRecall) {
        let found =
            self.by_id.get_mut(&id).or_else(|| self.draining.get_mut(&id).map(|(_, consumer)| consumer));
        if let Some(consumer) = found.filter(|consumer| consumer.terms.is_managed) {
            consumer.sink.recall(recall);
        }
    }

    /// Tells the consumers of a queue that it was paused.
    pub(crate) fn paused(&mut self, queue: &QueueName) {
        let members = self.names.get(queue).map(|line| self.lines[line].members.clone());
        members.into_iter().flatten().for_each(|id| self.recall(id, LeaseRecall::Paused));
    }

    /// Notes that a create request with `tasks` tasks that are due now was proposed.
    pub(crate) fn coming(&mut self, queue: &QueueName, tasks: u32) {
        let Some(line) = self.names.get(queue) else { return };
        self.lines.get_mut(line).expect("every name in the map has a line").coming += u64::from(tasks);
        self.agenda.mark(*line);
    }

    /// Notes that a create request with `tasks` tasks that are due now was applied.
    pub(crate) fn came(&mut self, queue: &QueueName, tasks: u32) {
        let Some(line) = self.names.get(queue) else { return };
        let line = self.lines.get_mut(line).expect("every name in the map has a line");
        line.coming = line.coming.saturating_sub(tasks.into());
    }

    /// Notes that a task was added to the queue. It may be due before all others.
    pub(crate) fn touched(&mut self, queue: &QueueName) {
        if let Some(line) = self.names.get(queue) {
            self.lines.get_mut(line).expect("every name in the map has a line").timers.is_touched = true;
            self.agenda.mark(*line);
        }
    }

    /// Notes that tasks were added to the queue, none of which is due yet.
    pub(crate) fn scheduled(&mut self, queue: &QueueName) {
        if let Some(line) = self.names.get(queue) {
            self.agenda.mark(*line);
        }
    }

    /// Notes that any queue may have a task that is due sooner than we knew.
    pub(crate) fn touch_all(&mut self) {
        for (id, line) in &mut self.lines {
            line.timers.is_disturbed = true;
            self.agenda.mark(*id);
        }
    }

    pub(crate) fn get_mut(&mut self, id: ConsumerId) -> Option<&mut WaitingConsumer> {
        self.by_id.get_mut(&id)
    }

    /// Returns the elapsed time at which [`Consumers::ask_all`] should be called next.
    pub(crate) fn next_look(&self) -> Option<Millis> {
        let starved = self.credit_groups.has_ready().then_some(Millis(0));
        let next = self.full_until.or(starved).or_else(|| self.agenda.first());
        let sated = (!self.sated.is_empty()).then_some(self.sated_until);
        next.into_iter().chain(sated).min()
    }

    /// Returns the leases that a log entry at the elapsed time `now` should contain. `backlog` returns the tasks
    /// of a queue, and is told whether it matters how many of them are due.
    ///
    /// # Errors
    /// Those of `backlog`.
    pub(crate) fn ask_all<E>(
        &mut self,
        now: Millis,
        mut backlog: impl FnMut(&QueueName, bool) -> Result<Backlog, E>,
    ) -> Result<Vec<(Command, ProposedLease)>, E> {
        self.look_at_sated(now);
        let mut out = Vec::new();
        // The first line finds out whether there is still too little memory.
        self.full_until = None;
        self.agenda.advance(now);
        let mut entry = EntryRoom { tasks: LEASED_PER_ENTRY_MAX, filter_bytes: ENTRY_BYTES_TARGET };
        let (mut marks_left, mut wakes_left) = (self.agenda.marks(), WOKEN_PER_ENTRY_MAX);
        loop {
            // Starved consumers go first, or a busy queue would take all new credit of their group.
            let may_wake = !std::mem::take(&mut self.awaits_memory) && wakes_left > 0;
            let id = if may_wake && let Some(id) = self.wake_starved() {
                wakes_left -= 1;
                id
            } else if marks_left > 0
                && let Some(id) = self.agenda.next()
            {
                marks_left -= 1;
                id
            } else {
                break;
            };
            let Some(line) = self.lines.get(&id) else { continue };
            if line.hungry() == 0 || self.paused.contains(line.bucket) {
                continue;
            }

            // A lease that asks for too many tasks holds up the other consumers, or the other queues of a group.
            let found = backlog(&line.queue, line.hungry() > 1 || line.sharing > 0)?;
            self.ask(id, &found, now, &mut entry, &mut out);
            if entry.is_full() || self.full_until.is_some() {
                break;
            }
        }

        if out.iter().any(|(_, lease)| self.lines[&lease.line].timers.has_only_timers(now)) {
            self.postpone_to_next_round(now);
        }
        Ok(out)
    }

    /// Notes a lease for timers, and moves the lines whose timers come due during its round to the next one. Otherwise
    /// each of them would wake the driver, and end the wait of acks.
    fn postpone_to_next_round(&mut self, now: Millis) {
        let Some(next_round) = self.rounds.begin(now) else { return };
        let waiting = self.agenda.before(next_round).filter(|id| self.lines[id].timers.is_dense(now));
        for id in waiting.collect::<Vec<_>>() {
            self.agenda.at(id, next_round);
        }
    }

    /// Adds the leases for the consumers of one queue. Tasks that earlier leases ask for are not counted again, and
    /// tasks of create requests that are being applied are counted already.
    fn ask(
        &mut self,
        id: LineId,
        found: &Backlog,
        now: Millis,
        entry: &mut EntryRoom,
        out: &mut Vec<(Command, ProposedLease)>,
    ) {
        let line = self.lines.get_mut(&id).expect("the caller looked");
        line.timers.is_disturbed |= line.coming > 0 || found.has_rate;
        line.timers.settle(now);
        // A lease can also end early because of its work budget, or because it leaves tasks to other consumers.
        let has_left_tasks = line.asked == 0 && found.next_due.is_some_and(|at| at <= line.timers.asked_at);
        line.timers.is_caught_up &= !has_left_tasks;
        // A queue can miss a round for lack of credit, or of room in the entry. It must not wait for the next one.
        let has_missed_round = line.asked == 0 && found.next_due.is_some_and(|at| at <= self.rounds.began_at);
        let next_round = line.timers.next_round(&self.rounds, now).filter(|_| !has_missed_round);
        if let Some((round, due)) = next_round.zip(found.next_due) {
            if due <= round {
                line.timers.held_until = round;
            }
            return self.agenda.at(id, round.max(due));
        }
        let due = found.next_due.is_some_and(|at| at <= now);
        let expected = if due { found.waiting } else { 0 };
        let wanted = (expected + line.coming).saturating_sub(line.asked);
        let mut rest = wanted.min(entry.tasks);
        // Equal shares, because we cannot know whether the tasks take long.
        let shared = (expected.min(found.due) + line.coming).saturating_sub(line.asked);
        let share = shared.min(rest).div_ceil(line.hungry()).max(1);
        if rest > 0 && line.timers.is_dense(now) {
            rest = rest.min(line.timers.begin_round(&mut self.rounds));
        }
        if found.parked.is_some() {
            line.filter_for_a_while(now);
        }

        // Consumers that are asked now get a later turn, and must not be asked twice.
        let mut turns = 0..line.next_turn;
        let mut left = wanted;
        let mut wake_at = found.next_due.filter(|_| !due);
        while rest > 0
            && !entry.is_full()
            && let line = &self.lines[&id]
            && let Some((&turn, &name)) = line.turns.range(turns.clone()).next()
        {
            turns.start = turn + 1;
            if line.sharing > 0 && self.starve_without_credit(name) {
                continue;
            }

            let line = &self.lines[&id];
            let (filter, is_probe) = match self.turn_of(name, line, found, now) {
                Turn::Lease { filter, is_probe } => (filter, is_probe),
                Turn::Wait(until) => {
                    wake_at = wake_at.into_iter().chain(until).min();
                    continue;
                }
            };

            let line = self.lines.get_mut(&id).expect("the caller looked");
            let consumer = self.by_id.get_mut(&name).expect("only open consumers have turns");
            let most = if consumer.terms.once { ONCE_BYTES_MAX } else { CONSUMER_OUTBOX_BYTES_MAX };
            let bytes = match room(&self.outbox, &consumer.outbox, line.weights.one(), most) {
                DeliveryBudget::Bytes(bytes) => bytes,
                DeliveryBudget::Sated => {
                    consumer.sated = true;
                    line.requeue(name, consumer);
                    if self.sated.is_empty() {
                        self.sated_until = now + OUTBOX_RETRY;
                    }
                    self.sated.insert(name);
                    continue;
                }
                DeliveryBudget::Full => {
                    // This consumer is the first when there is memory again. Otherwise the small tasks of others
                    // could keep a large one waiting for ever.
                    self.full_until = Some(now + OUTBOX_RETRY);
                    self.agenda.mark_first(id);
                    self.awaits_memory = true;
                    return;
                }
            };

            entry.filter_bytes = entry.filter_bytes.saturating_sub(size_of_val(filter.types.listed()));
            let most = if line.timers.is_dense(now) { share.min(rest) } else { share };
            self.credit_groups.lend(consumer);
            let (command, asked) = consumer.lease(name, line, filter, if is_probe { 1 } else { most }, bytes);
            self.credit_groups.collect(consumer);
            if is_probe {
                consumer.start_probe(now);
            }
            line.requeue(name, consumer);

            let tasks = u64::from(asked.tasks);
            (line.asked, line.timers.asked_at) = (line.asked + tasks, now);
            left = left.saturating_sub(tasks);
            rest = rest.saturating_sub(tasks);
            entry.tasks = entry.tasks.saturating_sub(tasks);
            out.push((command, ProposedLease { is_probe, ..asked }));
        }

        let line = self.lines.get_mut(&id).expect("the caller looked");
        let has_asked = left < wanted;
        if has_asked && !line.timers.has_only_timers(now) {
            self.rounds.note_busy(now);
        }
        if let Some(round) = line.timers.next_round(&self.rounds, now).filter(|_| left > 0) {
            self.agenda.at(id, round);
        } else if left > 0 && has_asked && line.hungry() > 0 {
            self.agenda.mark(id);
        } else if let Some(at) = wake_at {
            self.agenda.at(id, at);
        }
        // In other cases the line is marked later: by the answer to these leases, or by new credit.
    }

    /// Updates a consumer's credit after its lease was applied. `tasks` tasks with `bytes` bytes were delivered.
    pub(crate) fn answered(&mut self, asked: &ProposedLease, tasks: u32, bytes: u64) {
        if let Some(line) = self.lines.get_mut(&asked.line) {
            line.asked = line.asked.saturating_sub(u64::from(asked.tasks));
            line.timers.answered(tasks, tasks < asked.tasks && bytes < asked.bytes / 2);
            self.agenda.mark(asked.line);
        }
        // The memory that was reserved may be free again.
        self.full_until = None;
        self.sated.remove(&asked.consumer);
        self.change(asked.consumer, |consumer| consumer.answered(asked, tasks, bytes));
    }

    /// Learns the size of tasks from a lease: its largest payload and its largest metadata, in bytes.
    pub(crate) fn learn(&mut self, asked: &ProposedLease, payload: usize, metadata: usize) {
        if let Some(line) = self.lines.get_mut(&asked.line) {
            line.weights.learn(payload, metadata);
        }
    }

    /// Checks which consumers have read their tasks, and lets these get new ones.
    fn look_at_sated(&mut self, now: Millis) {
        if self.sated.len() > SATED_CHEAP && now < self.sated_until {
            return;
        }
        self.sated_until = now + OUTBOX_RETRY + DurationMs((self.sated.len() / SATED_CHEAP) as u64);
        let (by_id, lines, outbox) = (&self.by_id, &self.lines, &self.outbox);
        let ready = |id: &ConsumerId| {
            let consumer = &by_id[id];
            let one = lines[&consumer.line].weights.one();
            room(outbox, &consumer.outbox, one, CONSUMER_OUTBOX_BYTES_MAX) != DeliveryBudget::Sated
        };
        let ready: Vec<ConsumerId> = self.sated.iter().copied().filter(ready).collect();
        for id in ready {
            self.sated.remove(&id);
            self.change(id, |consumer| consumer.sated = false);
        }
    }

    /// Changes what a consumer can take, and adds it to the waiting consumers of its queue if it could take a task
    /// now. If the consumer is not known, it was closed in the meantime.
    fn change(&mut self, id: ConsumerId, change: impl FnOnce(&mut WaitingConsumer)) {
        let Some(consumer) = self.by_id.get_mut(&id) else { return };
        change(consumer);
        self.credit_groups.collect(consumer);
        if consumer.can_take() == consumer.turn.is_some() {
            return;
        }
        self.lines.get_mut(&consumer.line).expect("every consumer is in a line").requeue(id, consumer);
        if consumer.turn.is_some() {
            self.agenda.mark(consumer.line);
        }
    }
}

impl Line {
    fn new(queue: QueueName) -> Self {
        let weights = TaskSizeEstimate::default();
        Self {
            bucket: BucketId::of(&queue),
            queue,
            members: BTreeSet::new(),
            turns: BTreeMap::new(),
            next_turn: 0,
            failing: 0,
            sharing: 0,
            polls: 0,
            filters_until: Millis(0),
            asked: 0,
            coming: 0,
            timers: Timers::default(),
            weights,
        }
    }

    /// Returns how many of the queue's consumers could take a task now.
    fn hungry(&self) -> u64 {
        self.turns.len() as u64
    }

    /// Gives a consumer the last turn, or none if it cannot take a task.
    fn requeue(&mut self, id: ConsumerId, consumer: &mut WaitingConsumer) {
        let turn = self.last_turn();
        self.set_turn(id, consumer, turn);
    }

    /// Gives a consumer this turn, or none if it cannot take a task.
    fn set_turn(&mut self, id: ConsumerId, consumer: &mut WaitingConsumer, turn: u64) {
        if let Some(old) = consumer.turn.take() {
            self.turns.remove(&old);
        }
        if consumer.can_take() {
            consumer.turn = Some(turn);
            self.turns.insert(turn, id);
        }
    }

    /// Returns a new turn, which comes after all others.
    fn last_turn(&mut self) -> u64 {
        self.next_turn += 1;
        self.next_turn - 1
    }
}
