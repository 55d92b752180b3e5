//! What the clients of plain queues know for certain, and whether everything that they see agrees with it.
//!
//! The model never looks into the host. A call can succeed, fail, or have an unknown outcome because the host died
//! first. A task is recognized by the tag in its payload. So the model notices if a create request made a task twice,
//! or made one although it failed. What a read shows is the truth: after it, everything about the task is known again.
//!
//! Shard time is known only roughly. `latest` is a time that it cannot have reached yet. A delivery tells a time
//! that it has certainly reached: the end of the lease minus the lease duration.
//!
//! # Invariants
//! - A task that has ended does not come back. A task ends only for a reason that the model knows of.
//! # Not here
//! - Which of many due tasks comes first: `z4-tasks` has a model of its own for that. Here only the order within a
//!   delivery is checked.

use std::collections::BTreeMap;

use z4_tasks::QueueStats;
use z4_tasks::command::{DueTime, NewTask};
use z4_tasks::outcome::CommandRefusal;
use z4_types::limits::{MAX_ATTEMPTS_DEFAULT, REQUEST_WINDOW_MS};
use z4_types::{BucketId, LeaseToken, Millis, TaskId};

use crate::checks::{CheckResult, Violation, ensure};
use crate::report::CoverageCounts;

mod leases;
mod reads;
#[cfg(test)]
mod tests;

/// The client's number for a task, which is at the start of the task's payload. It stays the same when the create
/// request is repeated or the host restarts.
pub type TaskTag = u64;

/// Size of a tag, bytes.
pub const TAG_BYTES: usize = 8;

/// A task that a client has asked to create.
#[derive(Debug, Clone)]
struct RequestedTask {
    queue: usize,
    task: NewTask,
    /// Whether the task has a request id, so that it can be sent again.
    named: bool,
    /// How many create requests may have created the task: those that succeeded, are in progress, or have an unknown
    /// outcome.
    possible: u32,
    ids: Vec<TaskId>,
}

/// A lease, as its consumer knows it.
#[derive(Debug, Clone, Copy)]
struct Lease {
    token: LeaseToken,
    until: Millis,
    /// Whether the consumer has received the task. If not, the host may take the lease back by itself.
    ours: bool,
    /// Whether the consumer has received the task, and all its settlements were answered.
    sure: bool,
    /// Whether the lease is over.
    over: bool,
    /// Whether a settlement is known to have ended it. If not, its ack may still count.
    is_settled: bool,
    /// Whether the end of the lease counted as a failure. None if that is not known.
    counted: Option<bool>,
}

/// Why a task has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Acked,
    Cancelled,
    Gone,
}

#[derive(Debug, Clone)]
struct Task {
    tag: TaskTag,
    queue: usize,
    /// When the task is due next, if that is known.
    due: Option<Millis>,
    expires_at: Option<Millis>,
    max_attempts: u32,
    deliveries: u32,
    failures: u32,
    lease: Option<Lease>,
    dead: bool,
    end: Option<End>,
    /// Whether the client has acked the task, but does not know whether this took effect.
    maybe_acked: bool,
    maybe_cancelled: bool,
}

/// How many calls of a kind have certainly changed the counters, and how many may have.
#[derive(Debug, Clone, Copy, Default)]
struct Count {
    sure: u64,
    unknown: u64,
}

/// What clients know about the tasks of plain queues, which have no groups, limits or other settings. It is used to
/// check what clients are told. See the module documentation.
#[derive(Debug, Default)]
pub struct ClientModel {
    wanted: BTreeMap<TaskTag, RequestedTask>,
    tasks: BTreeMap<TaskId, Task>,
    tokens: BTreeMap<BucketId, LeaseToken>,
    logged: BTreeMap<BucketId, Millis>,
    latest: Millis,
    acks: Count,
    nacks: Count,
    cancels: Count,
    unknown_creates: u64,
    deliveries: u64,
    /// Whether a call with an unknown outcome can still take effect after a later read. This is so in clusters,
    /// where not all hosts have died.
    patient: bool,
    /// Whether the wall clock was set. Then times from before and after that cannot be compared.
    timeless: bool,
}

impl ClientModel {
    /// Returns the model for one shard of a cluster. It must be told everything in the order of the shard's log.
    #[must_use]
    pub fn of_cluster() -> Self {
        Self { patient: true, ..Self::default() }
    }

    /// Notes that the wall clock was set. From now on, only fixed dates are compared with it.
    pub fn clock_was_set(&mut self) {
        self.timeless = true;
    }

    /// Notes that the shard's clock cannot have reached `at` yet.
    pub fn not_later_than(&mut self, at: Millis) {
        self.latest = self.latest.max(at);
    }

    /// Returns a time that the shard's clock cannot have reached yet.
    #[must_use]
    pub fn latest(&self) -> Millis {
        self.latest
    }

    /// Returns a time that the clock of the shard with `bucket` has certainly reached.
    #[must_use]
    pub fn logged(&self, bucket: BucketId) -> Millis {
        self.logged.get(&bucket).copied().unwrap_or_default()
    }

    /// Returns how many tasks certainly exist or have existed.
    #[must_use]
    pub fn created(&self) -> u64 {
        self.tasks.len() as u64
    }

    /// Returns an upper bound on the number of tasks. Retries count too, because their request id may have expired.
    #[must_use]
    pub fn wanted(&self) -> u64 {
        self.wanted.values().map(|wanted| u64::from(wanted.possible)).sum()
    }

    /// Notes that a create request is about to be sent.
    pub fn creating(&mut self, queue: usize, tasks: &[NewTask], named: bool) {
        for task in tasks {
            let tag = read_tag(&task.payload).expect("the client wrote it");
            let wanted = self.wanted.entry(tag).or_insert_with(|| RequestedTask {
                queue,
                task: task.clone(),
                named,
                possible: 0,
                ids: Vec::new(),
            });
            wanted.possible += 1;
        }
    }

    /// Notes that a create request certainly had no effect.
    pub fn create_failed(&mut self, tasks: &[NewTask]) {
        for task in tasks {
            let tag = read_tag(&task.payload).expect("the client wrote it");
            self.wanted.get_mut(&tag).expect("sent before").possible -= 1;
        }
    }

    /// Notes that a create request may have had an effect.
    pub fn create_unknown(&mut self, tasks: &[NewTask]) {
        self.unknown_creates += tasks.len() as u64;
    }

    /// Checks the answer to a create request. Returns whether its ids were already known.
    pub fn created_ok(
        &mut self,
        tasks: &[NewTask],
        answers: &[Result<TaskId, CommandRefusal>],
    ) -> Result<bool, Violation> {
        ensure!(tasks.len() == answers.len(), "P6", "{} answers to {} tasks", answers.len(), tasks.len());
        let mut known = true;
        for (task, answer) in tasks.iter().zip(answers) {
            let tag = read_tag(&task.payload).expect("the client wrote it");
            let id = match answer {
                Ok(id) => *id,
                Err(refusal) => return Err(Violation::new("P6", format!("a create was refused: {refusal}"))),
            };
            known &= self.tasks.contains_key(&id);
            self.know(id, tag)?;
        }
        Ok(known)
    }

    /// Notes that the task with the number `tag` has the id `id`.
    fn know(&mut self, id: TaskId, tag: TaskTag) -> CheckResult {
        if let Some(task) = self.tasks.get(&id) {
            ensure!(task.tag == tag, "P6", "task {id} belongs to tag {}, but now it has tag {tag}", task.tag);
            return Ok(());
        }
        let Some(wanted) = self.wanted.get_mut(&tag) else {
            return Err(Violation::new("T1", format!("task {id} has tag {tag}, which nobody pushed")));
        };
        ensure!(wanted.possible > 0, "D2", "task {id} (tag {tag}) exists, but every create of it failed");
        for other in &wanted.ids {
            let apart =
                id.created_at().since(other.created_at()).0.max(other.created_at().since(id.created_at()).0);
            ensure!(
                wanted.named && (self.timeless || apart >= REQUEST_WINDOW_MS),
                "P6",
                "tag {tag} made two tasks, {other} and {id}, {apart} ms apart{}",
                if wanted.named { ", with the same request id" } else { ", with a single create" }
            );
        }
        ensure!(
            id.created_at() <= self.latest || self.timeless,
            "P2",
            "task {id} was created at {}, but the time is not later than {}",
            id.created_at(),
            self.latest
        );
        wanted.ids.push(id);
        let task = &wanted.task;
        let at = id.created_at();
        let known = Task {
            tag,
            queue: wanted.queue,
            due: Some(first_due(task, id)),
            expires_at: task.ttl.map(|ttl| at + ttl),
            max_attempts: task.max_attempts.unwrap_or(MAX_ATTEMPTS_DEFAULT),
            deliveries: 0,
            failures: 0,
            lease: None,
            dead: false,
            end: None,
            maybe_acked: false,
            maybe_cancelled: false,
        };
        self.tasks.insert(id, known);
        let logged = self.logged.entry(id.bucket()).or_default();
        *logged = at.max(*logged);
        Ok(())
    }

    /// Checks the answer to a cancel request.
    pub fn cancelled(
        &mut self,
        id: TaskId,
        answer: &Result<(), CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        if answer.is_err() {
            return self.absent(id, self.latest, reached);
        }
        reached.reach("task cancelled");
        self.cancels.sure += 1;
        let task = self.tasks.get_mut(&id).expect("the client knew it");
        ensure!(task.end.is_none(), "P5", "task {id} was cancelled although it had ended: {:?}", task.end);
        task.end = Some(End::Cancelled);
        Ok(())
    }

    /// Notes that a cancel request was not answered.
    pub fn cancel_unknown(&mut self, id: TaskId) {
        self.cancels.unknown += 1;
        self.tasks.get_mut(&id).expect("the client knew it").maybe_cancelled = true;
    }

    /// Returns the tasks that must exist at `latest`, whatever the calls with an unknown outcome did.
    pub fn certain(&self, latest: Millis) -> impl Iterator<Item = TaskId> + '_ {
        let latest = latest.max(self.latest);
        self.tasks.iter().filter(move |(_, task)| task.is_certain(latest)).map(|(id, _)| *id)
    }

    /// Returns the tasks of `queue` that may still be open.
    pub fn open(&self, queue: usize) -> impl Iterator<Item = TaskId> + '_ {
        self.tasks
            .iter()
            .filter(move |(_, task)| task.queue == queue && task.end.is_none())
            .map(|(id, _)| *id)
    }

    /// Returns all tasks that were ever known.
    pub fn ids(&self) -> impl Iterator<Item = TaskId> + '_ {
        self.tasks.keys().copied()
    }

    /// Compares the sum of all counters with what is known. Call it after all tasks were delivered.
    pub fn check_counters(&self, sum: &QueueStats) -> CheckResult {
        let created = self.created();
        let within = |name, found: u64, count: Count| {
            ensure!(
                count.sure <= found && found <= count.sure + count.unknown,
                "P4",
                "the counter says {found} {name}, but there were {}, and at most {} more",
                count.sure,
                count.unknown
            );
            Ok(())
        };
        within("creates", sum.pushed, Count { sure: created, unknown: self.unknown_creates })?;
        within("acks", sum.acked, self.acks)?;
        within("nacks", sum.failed, self.nacks)?;
        within("cancels", sum.cancelled, self.cancels)?;
        let ends = sum.acked + sum.expired + sum.cancelled;
        ensure!(
            sum.pushed == ends + sum.waiting + sum.leased + sum.dead,
            "P4",
            "the counters do not add up: {sum:?}"
        );
        ensure!(
            sum.waiting + sum.leased == 0,
            "LIVE",
            "all tasks were delivered, but {} are waiting and {} are leased",
            sum.waiting,
            sum.leased
        );
        ensure!(
            sum.deliveries >= self.deliveries,
            "P4",
            "there were {} deliveries, but the counter says {}",
            self.deliveries,
            sum.deliveries
        );
        let dead = self.tasks.values().filter(|task| task.dead && task.end.is_none()).count() as u64;
        ensure!(sum.dead == dead, "P4", "the counter says {} dead tasks, but there are {dead}", sum.dead);
        Ok(())
    }
}

impl Task {
    fn is_certain(&self, latest: Millis) -> bool {
        let may_be_gone =
            self.maybe_acked || self.maybe_cancelled || self.expires_at.is_some_and(|at| at <= latest);
        self.end.is_none() && !may_be_gone
    }
}

/// Returns the earliest time at which a task may be delivered.
fn first_due(task: &NewTask, id: TaskId) -> Millis {
    match task.due {
        DueTime::Now => id.created_at(),
        DueTime::At(due) => due,
        DueTime::After(delay) => id.created_at() + delay,
    }
}

/// Returns the tag at the start of a payload.
pub(crate) fn read_tag(payload: &[u8]) -> Option<TaskTag> {
    payload.first_chunk().map(|bytes| TaskTag::from_le_bytes(*bytes))
}
