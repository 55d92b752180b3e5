//! One waiting consumer: its credit, and the lease that it asks for when its turn has come.

use std::sync::Arc;

use z4_tasks::command::Command;
use z4_tasks::{LeaseFilter, TaskTypes};
use z4_types::limits::LEASE_TASKS_MAX;
use z4_types::{DurationMs, Millis, QueueName};

use super::credit_groups::GroupMembership;
use super::health::ConsumerHealth;
use super::{ConsumerId, ConsumerInfo, ConsumerOptions, DeliverySink, Line, LineId, ProposedLease};
use z4_host::MemoryBudget;

pub(crate) struct WaitingConsumer {
    pub(super) line: LineId,
    pub(super) name: String,
    lease: DurationMs,
    pub(super) terms: ConsumerOptions,
    /// For a consumer that wants a single delivery: whether its lease is proposed, or has found tasks.
    asked: bool,
    pub(super) tasks: u32,
    /// Set if the consumer uses the credit of a group instead of `tasks`.
    pub(super) membership: Option<GroupMembership>,
    /// How many more payload bytes the consumer can take. This is negative if the last lease found a task that was
    /// larger than the credit. The difference counts against later credit.
    bytes: i64,
    /// Whether the consumer still had unread tasks when that was last checked.
    pub(super) sated: bool,
    /// The consumer's key in [`Line::turns`], if it could take a task now.
    pub(super) turn: Option<u64>,
    /// The turn that it got when it connected or last received a task. It returns there after an empty lease.
    pub(super) earned_turn: u64,
    /// The consumer gets no task before this elapsed time.
    pub(super) rests_until: Millis,
    pub(super) health: ConsumerHealth,
    /// Since when its leases have got nothing, because they have left a retry to other consumers.
    pub(super) leaves_retry_since: Option<Millis>,
    /// The memory that the consumer's deliveries use, and what is reserved for its leases.
    pub(crate) outbox: Arc<MemoryBudget>,
    pub(crate) sink: Box<dyn DeliverySink>,
}

impl WaitingConsumer {
    /// Creates a consumer that has no credit yet.
    pub(super) fn new(
        line: LineId,
        name: String,
        lease: DurationMs,
        terms: ConsumerOptions,
        outbox: Arc<MemoryBudget>,
        sink: Box<dyn DeliverySink>,
    ) -> Self {
        Self {
            line,
            name,
            lease,
            terms,
            asked: false,
            tasks: 0,
            membership: None,
            bytes: 0,
            sated: false,
            turn: None,
            earned_turn: 0,
            rests_until: Millis(0),
            health: ConsumerHealth::default(),
            leaves_retry_since: None,
            outbox,
            sink,
        }
    }

    pub(super) fn credit(&mut self, tasks: u32, bytes: u64) {
        self.tasks = self.tasks.saturating_add(tasks);
        self.bytes = self.bytes.saturating_add_unsigned(bytes);
    }

    /// Gives back the credit that a lease has not used. It has delivered `tasks` tasks with `bytes` bytes.
    pub(super) fn answered(&mut self, asked: &ProposedLease, tasks: u32, bytes: u64) {
        self.sated = false;
        self.asked &= tasks > 0;
        self.credit(asked.tasks.saturating_sub(tasks), asked.bytes);
        self.bytes = self.bytes.saturating_sub_unsigned(bytes);
    }

    pub(crate) fn types(&self) -> &TaskTypes {
        &self.terms.types
    }

    pub(super) fn info(&self, queue: &QueueName, is_draining: bool) -> ConsumerInfo {
        ConsumerInfo {
            queue: queue.clone(),
            name: self.name.clone(),
            owner: self.terms.owner,
            origin: self.terms.origin.clone(),
            credit: 0,
            is_draining,
            held: 0,
            tasks: Vec::new(),
            is_without_stream: self.terms.once,
            consecutive_failures: self.health.consecutive_failures,
            is_failing: false,
        }
    }

    pub(super) fn can_take(&self) -> bool {
        let may_have_credit = self.membership.map_or(self.tasks > 0, |membership| !membership.is_starved());
        may_have_credit && self.bytes > 0 && !self.sated && !self.asked
    }

    /// Creates the command that leases at most `share` tasks to a consumer. They can use `room` bytes of memory.
    /// Also reduces the consumer's credit, and reserves the memory.
    pub(super) fn lease(
        &mut self,
        id: ConsumerId,
        line: &Line,
        filter: LeaseFilter,
        share: u64,
        room: usize,
    ) -> (Command, ProposedLease) {
        let most = u32::try_from(share).unwrap_or(u32::MAX).min(self.tasks).min(LEASE_TASKS_MAX);
        let (tasks, fitting) = line.weights.fit(room, most, self.terms.once);
        // Its share of the credit in bytes. A lease finds at least one task, however large that is.
        let credit = if self.terms.once {
            self.bytes.cast_unsigned()
        } else {
            (self.bytes.cast_unsigned() / u64::from(self.tasks)).saturating_mul(u64::from(tasks))
        };
        let bytes = credit.min(fitting as u64).max(1);
        self.asked = self.terms.once;
        let command = Command::Lease {
            queue: line.queue.clone(),
            consumer: self.name.clone(),
            owner: self.terms.owner,
            is_managed: self.terms.is_managed,
            in_runs: self.terms.in_runs,
            filter,
            max: tasks,
            max_bytes: bytes,
            ttl: self.lease,
        };
        self.tasks -= tasks;
        self.bytes = self.bytes.saturating_sub_unsigned(bytes);
        let reserved = self.outbox.take_always(line.weights.reserve(tasks, bytes));
        (command, ProposedLease { consumer: id, line: self.line, tasks, bytes, is_probe: false, reserved })
    }
}
