//! Finds commands whose work grows with data that they don't touch.
//!
//! The shards of the randomized test hold a few dozen tasks, so a scan that forgets its bound costs nothing there. This
//! replica gets the same entries, but each of its queues also has thousands of tasks that no command names: timers in
//! the far future, blocked tasks, finished ones, and the tombstones of cancelled timers. An entry that walks over any
//! of them reads far more than it writes.
//!
//! The ballast can change the answers, for example through a backlog limit. So they are not compared.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::{BucketId, ClusterVersion, DurationMs, QueueName, RequestId, ShardTime, TaskId};

use super::super::counting::{CountingReplica, RowCounts};
use super::values::QUEUES;
use crate::command::{Command, DueTime, NewTask, UniqueKey};
use crate::containment::budget::WORK_SCALE;
use crate::outcome::CommandOutcome;

/// How many tasks of each kind a queue gets.
const TASKS_PER_KIND: u64 = 400;
/// What an entry may read and scan without writing anything. It is well below [`TASKS_PER_KIND`].
const FREE_ACCESSES: u64 = 200;
/// What it may read and scan for each row that it writes.
const ACCESSES_PER_WRITE: u64 = 3;

/// How many scans of one index may step over many tombstones between two checkpoints. An index can have several long
/// runs, and a scan that starts before all earlier ones steps over those in the base once more.
const LONG_WALKS_PER_INDEX: usize = 3;
/// A key begins with the letter of its index and the number of its queue.
const INDEX_PREFIX_BYTES: usize = 5;

/// No case runs for this long.
const FAR_FUTURE: DurationMs = DurationMs::from_secs(20 * 365 * 86_400);

/// See the documentation of the module.
pub(super) struct BallastReplica {
    replica: CountingReplica,
    loaded: BTreeSet<QueueName>,
    /// Whether some of the ballast has a group. A queue with groups chooses its tasks in another way.
    has_groups: bool,
    /// How many scans have stepped over many tombstones since the last checkpoint, by the prefix of their index.
    long_walks: BTreeMap<Vec<u8>, usize>,
    /// Whether the dependents of purged tasks are still being notified.
    is_purge_unfinished: bool,
}

impl BallastReplica {
    pub(super) fn new(has_groups: bool) -> Self {
        Self {
            replica: CountingReplica::new(ClusterVersion::NEWEST),
            loaded: BTreeSet::new(),
            has_groups,
            long_walks: BTreeMap::new(),
            is_purge_unfinished: false,
        }
    }

    pub(super) fn apply(&mut self, entry: &[u8], commands: &[Command]) {
        let before = self.replica.counts();
        let (clock, was_moving) = (self.replica.machine.time().ahead_ms(), self.replica.machine.is_moving());
        self.replica.apply(entry, &*QUEUES);
        let RowCounts { writes, reads, scanned, .. } = self.replica.counts() - before;

        // These have to look at every task or event, and do so in portions of a fixed size.
        let follows_clock = was_moving || clock != self.replica.machine.time().ahead_ms();
        let sweeps_queue = self.is_purge_unfinished
            || commands.iter().any(|command| matches!(command, Command::Purge(_) | Command::Erase(_)));
        let is_exempt = follows_clock || sweeps_queue;
        self.is_purge_unfinished = sweeps_queue && self.has_endings();

        // A command can name many tasks, and may look up each in several rows. An id has 16 bytes.
        let command_bytes: usize = commands.iter().map(|command| crate::encode(command).len()).sum();
        let allowed = FREE_ACCESSES + ACCESSES_PER_WRITE * writes + command_bytes as u64 / 2;
        assert!(
            is_exempt || reads + scanned <= allowed,
            "the work of an entry grows with other tasks: {reads} reads and {scanned} scanned rows for {writes} writes"
        );

        // A clock change moves the place where scans begin, so they may have to learn the tombstones again.
        if follows_clock {
            self.long_walks.clear();
        }

        // The first scan has to step over a tombstone, but later ones must remember it.
        for from in self.replica.rows.long_walks.take().into_iter().filter(|_| !is_exempt) {
            let index = &from[..from.len().min(INDEX_PREFIX_BYTES)];
            let walks = self.long_walks.entry(index.to_vec()).or_default();
            *walks += 1;
            assert!(
                *walks <= LONG_WALKS_PER_INDEX,
                "scans step over the same tombstones again and again, in the index {}",
                index.escape_ascii()
            );
        }

        for queue in &*QUEUES {
            if self.replica.machine.stats(queue).is_some() && self.loaded.insert(queue.clone()) {
                self.load(queue);
            }
        }
    }

    fn has_endings(&self) -> bool {
        let mut buckets = self.replica.machine.buckets.iter().flatten();
        buckets.any(|bucket| bucket.has_endings(&self.replica.rows).expect("reads"))
    }

    /// Adds the ballast of a queue. Its ids come from a distant range, so that later tasks get the ids that the
    /// commands of the test expect.
    fn load(&mut self, queue: &QueueName) {
        let scale = WORK_SCALE.replace(1);
        let next_counter = self.swap_next_counter(queue, (self.loaded.len() as u64) << 32);

        let group = self.has_groups.then(|| "a".to_owned());
        // With the TTL of a policy, the ballast would expire, and commands would be right to read it.
        let ttl = Some(DurationMs(2 * FAR_FUTURE.0));
        let timer = |number: u64| NewTask {
            due: DueTime::After(DurationMs(FAR_FUTURE.0 + number)),
            ttl,
            ..NewTask::default()
        };
        let waiting = self.push(queue, |number| NewTask {
            key: Some(Box::new(UniqueKey { name: format!("ballast {number}"), ..UniqueKey::default() })),
            request: Some(RequestId(u128::from(next_counter) << 64 | u128::from(number))),
            ..timer(number)
        });
        self.push(queue, |number| NewTask { group: group.clone(), ..timer(number) });
        self.push(queue, |_| NewTask {
            after: waiting.iter().take(1).copied().collect(),
            ttl,
            ..NewTask::default()
        });

        let soon =
            |number: u64| NewTask { due: DueTime::After(DurationMs(number * 1_000)), ..NewTask::default() };
        let mut cancelled = self.push(queue, |number| NewTask { keep: Some(FAR_FUTURE), ..soon(number) });
        cancelled.extend(self.push(queue, |number| NewTask { group: group.clone(), ..soon(number) }));
        self.replica.checkpoint();
        self.run(&Command::Cancel(cancelled));

        // A lookup in the index of request ids may pass all rows of the same millisecond, so we move on to the next.
        self.run(&Command::Cancel(Vec::new()));

        // A checkpoint makes the store forget the empty ranges of its base.
        self.replica.rows.long_walks.take();
        self.long_walks.clear();

        self.swap_next_counter(queue, next_counter);
        WORK_SCALE.set(scale);
    }

    fn swap_next_counter(&mut self, queue: &QueueName, next: u64) -> u64 {
        let bucket = self.replica.machine.buckets[usize::from(BucketId::of(queue).number())].as_mut();
        std::mem::replace(&mut bucket.expect("has the queue").meta.next_counter, next)
    }

    /// Pushes one kind of ballast, and returns the ids of the tasks that were created.
    fn push(&mut self, queue: &QueueName, task: impl Fn(u64) -> NewTask) -> Vec<TaskId> {
        let tasks = (0..TASKS_PER_KIND).map(task).collect();
        match self.run(&Command::Create { queue: queue.clone(), request: None, tasks }) {
            CommandOutcome::Created(made) => made.into_iter().flatten().map(|task| task.id).collect(),
            other => panic!("{other:?} is not the answer to a create"),
        }
    }

    /// Applies a command in a millisecond of its own.
    fn run(&mut self, command: &Command) -> CommandOutcome {
        let before = self.replica.machine.time();
        let entry =
            self.replica.entry(ShardTime::new(before.elapsed + DurationMs(1), before.ahead_ms()), command);
        self.replica.apply(&entry, &[]).remove(0)
    }
}
