//! Decides which target queues a hand-over serves next, so that none starves another.
//!
//! Queues compete for two things: a select returns a limited number of rows, and a bucket takes one offer at a time.
//! Serving the oldest row first is not fair, because the rows of a full queue stay the oldest forever. A back-off alone
//! does not help either: with enough full queues, one of them is always due. So there are two rules.
//!
//! 1. The queues of a bucket take turns. While one waits, those behind it are left out of the selects. Turns
//!    alternate between *namespaces*, the part of a name before its first slash. So `shop/mail` does not wait behind
//!    300 queues of `greedy/`. This is start-time fair queueing.
//! 2. Queues that back off are retried in small groups. After each group, the healthy queues get as many selects as it
//!    has taken.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::{BucketId, DurationMs, Millis, QueueName};

use super::SourceRow;

/// The shortest pause for a queue that was full or did not answer.
const BACK_OFF: DurationMs = DurationMs(250);
/// The size of a group of retries. In the worst case, a healthy queue waits for this many rounds.
const RETRY_GROUP_SIZE: usize = 16;
/// A waiting queue loses its turn if selects find none of its rows for this long. They may have been purged.
const TURN_TIMEOUT: DurationMs = DurationMs::from_secs(2);
/// A queue is forgotten if selects find none of its rows for this long.
const FORGOTTEN_AFTER: DurationMs = DurationMs::from_secs(10);

/// The target queues that have had rows recently.
#[derive(Debug, Default)]
pub(super) struct TargetSchedule {
    targets: BTreeMap<QueueName, Target>,
    lines: BTreeMap<BucketId, Line>,
    /// How many selects the healthy queues get before the next group of retries.
    selects_owed: usize,
    /// How many retries of the current group have succeeded.
    recovered: usize,
}

#[derive(Debug)]
struct Target {
    bucket: BucketId,
    /// Within a bucket, the lowest position goes first.
    position: u64,
    /// Whether rows were selected since its last offer.
    is_waiting: bool,
    /// Whether an offer with its rows is in flight.
    is_in_flight: bool,
    /// Whether the current select leaves it out.
    is_skipped: bool,
    /// Whether its last offer failed.
    has_failed: bool,
    /// The earliest time for a retry. `None` if it is healthy, or in the current group of retries.
    retry_at: Option<Millis>,
    /// When it was last known to have rows.
    seen_at: Millis,
}

/// Hands out the positions for the queues of one bucket.
#[derive(Debug, Default)]
struct Line {
    /// The highest position that has had its turn.
    served: u64,
    /// The last position of each namespace, if that is above `served`.
    ends: BTreeMap<String, u64>,
}

impl Line {
    fn next_position(&mut self, queue: &QueueName) -> u64 {
        let namespace = queue.as_str().split_once('/').map_or("", |(namespace, _)| namespace);
        let end = self.ends.entry(namespace.to_owned()).or_insert(self.served);
        *end += 1;
        *end
    }

    fn serve(&mut self, position: u64) {
        self.served = self.served.max(position);
        self.ends.retain(|_, end| *end > self.served);
    }
}

impl TargetSchedule {
    /// Returns the queues to leave out of the next select. A bucket `is_busy` while an offer to it is in flight.
    pub(super) fn skipped(&mut self, now: Millis, is_busy: impl Fn(BucketId) -> bool) -> BTreeSet<QueueName> {
        self.targets.retain(|_, target| {
            // A select says nothing about the rows of a queue that it has left out.
            let has_rows = target.is_waiting || target.is_in_flight || target.has_failed;
            if target.retry_at.is_some() || (target.is_skipped && has_rows) {
                target.seen_at = now;
            }
            target.is_waiting &= now < target.seen_at + TURN_TIMEOUT;
            now < target.seen_at + FORGOTTEN_AFTER
        });
        let buckets = BTreeSet::from_iter(self.targets.values().map(|target| target.bucket));
        self.lines.retain(|bucket, _| buckets.contains(bucket));

        if self.selects_owed == 0 {
            self.start_retries(now);
        }

        let mut heads = BTreeMap::new();
        for target in self.targets.values().filter(|target| target.is_waiting) {
            let head = heads.entry(target.bucket).or_insert(target.position);
            *head = target.position.min(*head);
        }

        let mut skipped = BTreeSet::new();
        for (queue, target) in &mut self.targets {
            let is_behind = heads.get(&target.bucket).is_some_and(|head| *head < target.position);

            // The other queues of a busy bucket are still selected, because that is how they get in line.
            target.is_in_flight &= is_busy(target.bucket);
            let awaits_answer = target.is_in_flight || (target.is_waiting && is_busy(target.bucket));

            target.is_skipped = target.retry_at.is_some() || is_behind || awaits_answer;
            if target.is_skipped {
                skipped.insert(queue.clone());
            }
        }
        skipped
    }

    /// Records the result of a select. New queues line up in the order of their rows.
    pub(super) fn selected(&mut self, rows: &[SourceRow], now: Millis) {
        if rows.is_empty() {
            self.selects_owed = 0;
            for target in self.targets.values_mut().filter(|target| !target.is_skipped) {
                target.is_waiting = false;
            }
        }

        let mut has_retries = false;
        for run in rows.chunk_by(|a, b| a.queue == b.queue) {
            let target = self.target(&run[0].queue, now);
            target.is_waiting = target.retry_at.is_none();
            has_retries |= target.has_failed;
        }
        self.selects_owed = if has_retries {
            (self.selects_owed + 1).min(RETRY_GROUP_SIZE)
        } else {
            self.selects_owed.saturating_sub(1)
        };
    }

    /// Returns the queue whose turn it is, among the selected rows for one bucket.
    pub(super) fn next_queue(&self, rows: &[SourceRow]) -> Option<QueueName> {
        let queues = rows.chunk_by(|a, b| a.queue == b.queue).map(|run| &run[0].queue);
        queues.min_by_key(|queue| self.targets.get(*queue).map(|target| target.position)).cloned()
    }

    /// Moves a queue behind the others of its namespace.
    pub(super) fn offered(&mut self, queue: &QueueName, now: Millis) {
        let Target { bucket, position, .. } = *self.target(queue, now);
        let line = self.lines.entry(bucket).or_default();
        line.serve(position);
        let position = line.next_position(queue);

        let target = self.target(queue, now);
        target.position = position;
        target.is_in_flight = true;
        target.is_waiting = false;
    }

    pub(super) fn succeeded(&mut self, queue: &QueueName, now: Millis) {
        let had_failed = std::mem::take(&mut self.target(queue, now).has_failed);
        self.recovered += usize::from(had_failed);
    }

    pub(super) fn back_off(&mut self, queue: &QueueName, now: Millis) {
        let target = self.target(queue, now);
        target.has_failed = true;
        target.is_waiting = false;
        target.retry_at = Some(now + BACK_OFF);
    }

    pub(super) fn has_failed(&self, queue: &QueueName) -> bool {
        self.targets.get(queue).is_some_and(|target| target.has_failed)
    }

    /// Ends the back-off of the queues that have been due the longest.
    fn start_retries(&mut self, now: Millis) {
        // A bucket gets no more retries while some are still in its line, or all failed queues would pile up there.
        let is_in_line =
            |target: &&Target| target.has_failed && target.retry_at.is_none() && target.is_skipped;
        let retrying =
            BTreeSet::from_iter(self.targets.values().filter(is_in_line).map(|target| target.bucket));

        // The groups grow while retries succeed, so thousands of queues recover quickly after an outage.
        let count = RETRY_GROUP_SIZE + 2 * std::mem::take(&mut self.recovered);
        let mut due = Vec::from_iter(
            self.targets.iter_mut().filter(|(_, target)| target.retry_at.is_some_and(|at| at <= now)),
        );
        due.retain(|(_, target)| !retrying.contains(&target.bucket));
        due.sort_by_key(|(_, target)| target.retry_at);

        for (queue, target) in due.into_iter().take(count) {
            target.position = self.lines.entry(target.bucket).or_default().next_position(queue);
            target.retry_at = None;
        }
    }

    fn target(&mut self, queue: &QueueName, now: Millis) -> &mut Target {
        let target = self.targets.entry(queue.clone()).or_insert_with(|| {
            let bucket = BucketId::of(queue);
            Target {
                bucket,
                position: self.lines.entry(bucket).or_default().next_position(queue),
                is_waiting: false,
                is_in_flight: false,
                is_skipped: false,
                has_failed: false,
                retry_at: None,
                seen_at: now,
            }
        });
        target.seen_at = now;
        target
    }
}
