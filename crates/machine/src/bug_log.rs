//! The bug log: the replicated row that lists a shard's recent bugs, and the work that is quarantined because of them.
//!
//! A failure is blamed on a [`WorkScope`]. If that is a client's command, the command is rejected, and quarantined only
//! if it keeps coming. Work that z4 starts by itself is quarantined at once. If many scopes of one queue fail, a single
//! wider scope takes their place, because each failure pauses the shard for a moment.
//!
//! # Invariants
//! - What is quarantined depends only on this row and on the shard's elapsed time.
//! - Only a remedy in the Raft log changes the row.
//!
//! # Not here
//! - Finding a remedy and agreeing on it: `containment.rs` in `z4-multiraft`.
//!
//! Sources: ADR-0067; `docs/FORMATS.md`, "Remedies and the bug log".

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use z4_types::{
    BucketId, ByteReader, CaughtFault, DurationMs, MalformedBytes, Millis, ReplicaFault, ShardTime, TaskId,
    cut, put_len, put_long_text, put_u32, put_u64, put_u128,
};

/// The key of the row. It is above those of all state machines.
pub const KEY: &[u8] = b"\xFDbugs";
const ROW_VERSION: u8 = 1;

/// A client's command is quarantined after this many failures.
const COMMAND_FAILURES_MAX: u32 = 3;
/// Once this many sibling scopes have failed, the next failure quarantines the scope that contains them.
const SIBLINGS_MAX: usize = 8;
/// The first quarantine is short, because the failure may depend on a transient state.
const QUARANTINE_MIN: DurationMs = DurationMs::from_secs(30);
/// The longest is eight minutes, which is how long work can stay suspended after an upgrade has fixed the bug.
const DOUBLINGS_MAX: u32 = 4;
/// A failure counts as a repeat if the last one is at most this old. That is longer than any quarantine.
const REPEAT_WINDOW: DurationMs = DurationMs::from_secs(15 * 60);

/// Beyond this many records, those without a quarantine are dropped, oldest first.
const HISTORY_MAX: usize = 64;
/// Beyond this many, quarantines end early. The row then has a few hundred KiB.
const RECORDS_MAX: usize = 512;
const MESSAGE_BYTES_MAX: usize = 300;
/// A remedy must be remembered until its own entry is applied. Only the entries in flight can fail in between.
const REMEDIES_MAX: usize = 2 * z4_types::limits::PROPOSALS_INFLIGHT_MAX;

/// Work that can be left out without stopping the rest of the shard. Queues are named by their numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkScope {
    /// The acks and other reports of a task, its timers, and telling its dependents.
    Task(TaskId),
    /// The same for all tasks of a queue, and its deliveries.
    Queue(u32),
    /// The schedules of a queue.
    Schedules(u32),
    /// Deleting the old data of a bucket.
    Cleanup(BucketId),
    /// All timers of a bucket.
    Timers(BucketId),
    /// Commands that are equal but for their request ids.
    Command {
        /// The hash of the operation and the queue, or 0 if there is no queue.
        class: u64,
        /// The hash of the command.
        content: u64,
    },
    /// All commands of a class, such as the pushes to one queue.
    CommandClass(u64),
    /// Unblocking or cancelling the dependents that a finished task has in one bucket.
    TaskDependents(TaskId, BucketId),
    /// The same for all tasks of a queue. The bug may be in another user's dependents, so the queue keeps delivering.
    QueueDependents(u32, BucketId),
}

/// The work that a failure is blamed on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedWork {
    /// What must be left out.
    pub scope: WorkScope,
    /// The name of the operation, such as `push`.
    pub operation: String,
    /// The name of the queue. Empty if there is none.
    pub queue: String,
    /// The digest of the caller's name, or 0. Only the proposer knows it.
    pub user: u64,
}

/// The failures of one scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BugRecord {
    /// What has failed last.
    pub culprit: FailedWork,
    /// Its message, which may quote users' data.
    pub message: String,
    /// Its `file:line`. Empty if that is not known.
    pub location: String,
    /// When it has failed.
    pub at: ShardTime,
    /// How often the scope has failed in a row.
    pub failures: u32,
    /// The elapsed time at which the quarantine ends. 0 if there was none.
    pub until: Millis,
}

/// See the documentation of the module.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BugLog {
    /// Oldest first. Invariant: at most one for each scope.
    pub records: Vec<BugRecord>,
    /// The state digests before the latest entries that were applied with a remedy, oldest first.
    remedied: Vec<u64>,
}

/// The scopes that are quarantined at some time, each with the elapsed time at which that ends.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quarantine(BTreeMap<WorkScope, Millis>);

impl WorkScope {
    /// Returns the scope that takes the place of many like this one.
    #[must_use]
    pub fn wider(self) -> Option<Self> {
        match self {
            Self::Task(id) => Some(Self::Queue(id.queue())),
            Self::TaskDependents(id, bucket) => Some(Self::QueueDependents(id.queue(), bucket)),
            Self::Command { class: class @ 1.., .. } => Some(Self::CommandClass(class)),
            _ => None,
        }
    }

    /// Appends the scope as bytes.
    pub fn put(self, out: &mut Vec<u8>) {
        let (kind, value) = match self {
            Self::Task(id) => (1, id.0),
            Self::Queue(queue) => (2, queue.into()),
            Self::Schedules(queue) => (3, queue.into()),
            Self::Cleanup(bucket) => (4, bucket.number().into()),
            Self::Timers(bucket) => (5, bucket.number().into()),
            Self::Command { class, content } => (6, u128::from(class) << 64 | u128::from(content)),
            Self::CommandClass(class) => (7, class.into()),
            Self::TaskDependents(id, _) => (8, id.0),
            Self::QueueDependents(queue, _) => (9, queue.into()),
        };
        out.push(kind);
        put_u128(out, value);
        if let Self::TaskDependents(_, bucket) | Self::QueueDependents(_, bucket) = self {
            put_u32(out, bucket.number().into());
        }
    }

    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let kind = reader.u8("scope kind")?;
        let value = reader.u128("scope")?;
        let bucket = |number: u32| BucketId::new(number as u16).ok_or(MalformedBytes("bucket"));
        Ok(match kind {
            1 => Self::Task(TaskId(value)),
            2 => Self::Queue(value as u32),
            3 => Self::Schedules(value as u32),
            4 => Self::Cleanup(bucket(value as u32)?),
            5 => Self::Timers(bucket(value as u32)?),
            6 => Self::Command { class: (value >> 64) as u64, content: value as u64 },
            7 => Self::CommandClass(value as u64),
            8 => Self::TaskDependents(TaskId(value), bucket(reader.u32("bucket")?)?),
            9 => Self::QueueDependents(value as u32, bucket(reader.u32("bucket")?)?),
            _ => return Err(MalformedBytes("scope kind")),
        })
    }
}

impl BugLog {
    /// Records a failure, and quarantines its scope or a wider one if that is called for.
    pub fn record(&mut self, mut culprit: FailedWork, failure: &CaughtFault, now: ShardTime) {
        let is_recent = |record: &BugRecord| now.elapsed < record.at.elapsed + REPEAT_WINDOW;

        if let Some(wider) = culprit.scope.wider() {
            let is_sibling = |scope: WorkScope| scope != culprit.scope && scope.wider() == Some(wider);
            let recent = self.records.iter().filter(|record| is_recent(record));
            let was_widened = recent.clone().any(|record| record.culprit.scope == wider);
            if was_widened || recent.filter(|record| is_sibling(record.culprit.scope)).count() >= SIBLINGS_MAX
            {
                culprit.scope = wider;
            }
        }

        let earlier = self.records.extract_if(.., |record| record.culprit.scope == culprit.scope).next();
        let failures = earlier.filter(is_recent).map_or(1, |record| record.failures.saturating_add(1));
        let threshold =
            if matches!(culprit.scope, WorkScope::Command { .. }) { COMMAND_FAILURES_MAX } else { 1 };
        let until = match failures.checked_sub(threshold) {
            Some(repeats) => now.elapsed + DurationMs(QUARANTINE_MIN.0 << repeats.min(DOUBLINGS_MAX)),
            None => Millis(0),
        };

        self.make_room(now.elapsed);
        let message = cut(&failure.fault.what, MESSAGE_BYTES_MAX).to_owned();
        let location = failure.location.clone();
        self.records.push(BugRecord { culprit, message, location, at: now, failures, until });
    }

    fn make_room(&mut self, now: Millis) {
        let is_history = |record: &BugRecord| record.until <= now;
        let history = self.records.iter().filter(|record| is_history(record)).count();
        if history >= HISTORY_MAX || self.records.len() >= RECORDS_MAX {
            let oldest = self.records.iter().position(is_history).unwrap_or(0);
            self.records.remove(oldest);
        }
    }

    /// Returns what is quarantined at the elapsed time `now`.
    #[must_use]
    pub fn quarantine(&self, now: Millis) -> Quarantine {
        let current = self.records.iter().filter(|record| now < record.until);
        Quarantine(current.map(|record| (record.culprit.scope, record.until)).collect())
    }

    /// Notes that the entry after the state with this digest is applied with a remedy.
    pub fn note_remedy(&mut self, digest: u64) {
        if self.remedied.len() >= REMEDIES_MAX {
            self.remedied.remove(0);
        }
        self.remedied.push(digest);
    }

    /// Returns whether [`BugLog::note_remedy`] was called for this digest lately.
    #[must_use]
    pub fn has_remedy(&self, digest: u64) -> bool {
        self.remedied.contains(&digest)
    }

    /// Returns the value of the row.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![ROW_VERSION];
        put_len(&mut out, self.remedied.len());
        for digest in &self.remedied {
            put_u64(&mut out, *digest);
        }

        put_len(&mut out, self.records.len());
        for BugRecord { culprit, message, location, at, failures, until } in &self.records {
            culprit.scope.put(&mut out);
            put_u64(&mut out, culprit.user);
            for text in [&culprit.operation, &culprit.queue, message, location] {
                put_long_text(&mut out, text);
            }
            for time in [at.wall, at.elapsed, *until] {
                put_u64(&mut out, time.0);
            }
            put_u32(&mut out, *failures);
        }
        out
    }

    /// Reads the value of the row. A shard that has never had a bug has no row.
    ///
    /// # Errors
    /// If the bytes are not a bug log.
    pub fn decode(row: Option<&[u8]>) -> Result<Self, ReplicaFault> {
        let mut log = Self::default();
        let Some(mut reader) = row.map(ByteReader::new) else { return Ok(log) };
        if reader.u8("bug log version")? != ROW_VERSION {
            return Err(MalformedBytes("bug log version").into());
        }

        for _ in 0..reader.u32("remedies")? {
            log.remedied.push(reader.u64("digest")?);
        }
        for _ in 0..reader.u32("records")? {
            log.records.push(BugRecord {
                culprit: FailedWork {
                    scope: WorkScope::read(&mut reader)?,
                    user: reader.u64("user")?,
                    operation: reader.long_text("operation")?.to_owned(),
                    queue: reader.long_text("queue")?.to_owned(),
                },
                message: reader.long_text("message")?.to_owned(),
                location: reader.long_text("location")?.to_owned(),
                at: ShardTime {
                    wall: Millis(reader.u64("wall time")?),
                    elapsed: Millis(reader.u64("elapsed time")?),
                },
                until: Millis(reader.u64("end of the quarantine")?),
                failures: reader.u32("failures")?,
            });
        }
        reader.end("bytes behind the bug log")?;
        Ok(log)
    }
}

impl Quarantine {
    /// Returns whether nothing is quarantined, which is nearly always the case.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether `scope`, or a wider scope that contains it, is quarantined.
    #[inline]
    #[must_use]
    pub fn covers(&self, scope: WorkScope) -> bool {
        !self.is_empty() && self.contains(scope)
    }

    #[cold]
    fn contains(&self, scope: WorkScope) -> bool {
        let by_task = matches!(scope, WorkScope::TaskDependents(id, _) if self.contains(WorkScope::Task(id)));
        by_task || self.0.contains_key(&scope) || scope.wider().is_some_and(|wider| self.contains(wider))
    }

    /// Returns whether any command of this class is quarantined. If not, commands need not be hashed.
    #[must_use]
    pub fn affects_class(&self, class: u64) -> bool {
        let commands =
            WorkScope::Command { class, content: 0 }..=WorkScope::Command { class, content: u64::MAX };
        self.covers(WorkScope::CommandClass(class)) || self.0.range(commands).next().is_some()
    }

    /// Returns what is still quarantined at the elapsed time `now`.
    #[must_use]
    pub fn remaining(&self, now: Millis) -> Self {
        let mut remaining = self.clone();
        remaining.0.retain(|_, until| now < *until);
        remaining
    }

    /// Returns the scopes.
    pub fn scopes(&self) -> impl Iterator<Item = WorkScope> {
        self.0.keys().copied()
    }

    /// Returns the elapsed time at which the next quarantine ends.
    #[must_use]
    pub fn next_end(&self) -> Option<Millis> {
        self.0.values().copied().min()
    }
}
