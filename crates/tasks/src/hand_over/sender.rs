//! The sender of a hand-over, without IO.
//!
//! Its driver repeats these calls, in this order. Only [`Sender::answered`] may come at any time, so a bucket that does
//! not answer holds up no other.
//! ```text
//! cleanup ─▶ (delete at the source) ─▶ cleaned ─▶ skipped ─▶ (select) ─▶ selected ─▶ (send the offers)
//! ```
//! If the source fails, the driver begins again with `cleanup`.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::limits::ENTRY_BYTES_TARGET;
use z4_types::{BucketId, Duration, Millis, PlantedBug, QueueName};

use super::{Offer, RowId, Source, SourceRow};
use crate::outcome::{Refusal, Taken};

/// How long a queue gets no offer after it was full or has not answered.
const BACK_OFF: Duration = Duration(250);
/// When such a queue is forgotten, because it has no rows any more.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);
/// The queue must join each batch before an offer is sent, and that must fit into the offer's timeout.
const BATCHES_PER_OFFER: usize = 64;

/// Hands the rows of one source to their queues. See the documentation of the module.
#[derive(Debug)]
pub struct Sender {
    source: Source,
    /// A bucket is missing if we do not know its receipt.
    buckets: BTreeMap<BucketId, Phase>,
    /// The queues whose last offer has failed.
    backing_off: BTreeMap<QueueName, BackOff>,
    /// Used only by the planted bug.
    selected_too_early: Vec<SourceRow>,
}

#[derive(Debug)]
struct BackOff {
    /// When the queue gets its next offer.
    until: Millis,
    /// False if the offered rows were at fault, and not the queue.
    may_be_full: bool,
}

#[derive(Debug)]
enum Phase {
    /// The rows of the receipt with this version are deleted.
    Ready(u64),
    /// An offer is in flight. These queues of the bucket have rows.
    Offered {
        queues: BTreeSet<QueueName>,
        has_rows: bool,
    },
    Answered(Taken),
    Deleting(Taken),
}

/// What to change at the source before the next select.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Cleanup {
    /// The rows to delete. They may be gone already.
    pub taken: Vec<RowId>,
    /// The rows that must not be selected again, each with its error.
    pub refused: Vec<(RowId, String)>,
}

impl Sender {
    /// Creates a sender that knows no receipt.
    #[must_use]
    pub fn new(source: Source) -> Self {
        Self {
            source,
            buckets: BTreeMap::new(),
            backing_off: BTreeMap::new(),
            selected_too_early: Vec::new(),
        }
    }

    /// Returns what the answers so far mean for the source.
    pub fn cleanup(&mut self) -> Cleanup {
        let mut cleanup = Cleanup::default();
        for phase in self.buckets.values_mut() {
            if let Phase::Answered(taken) | Phase::Deleting(taken) = phase {
                cleanup.taken.extend(&taken.receipt.rows);
                cleanup.refused.extend(taken.refused.iter().map(|(row, why)| (*row, why.to_string())));
                *phase = Phase::Deleting(std::mem::take(taken));
            }
        }
        cleanup
    }

    /// Notes that the source has committed the last [`Sender::cleanup`].
    pub fn cleaned(&mut self) {
        for phase in self.buckets.values_mut() {
            if let Phase::Deleting(taken) = phase {
                *phase = Phase::Ready(taken.receipt.version);
            }
        }
    }

    /// Returns the queues to leave out of the select, because their rows would only take the room of others.
    pub fn skipped(&mut self, now: Millis) -> BTreeSet<QueueName> {
        self.backing_off.retain(|_, back_off| now < back_off.until + FORGOTTEN_AFTER);
        let waiting = self.backing_off.iter().filter(|(_, back_off)| now < back_off.until);
        let mut skipped: BTreeSet<_> = waiting.map(|(queue, _)| queue.clone()).collect();

        for phase in self.buckets.values() {
            if let Phase::Offered { queues, .. } = phase {
                skipped.extend(queues.iter().cloned());
            }
        }
        skipped
    }

    /// Returns the offers for the selected rows, at most one for each bucket. Rows that are in none must be selected
    /// again.
    pub fn selected(&mut self, mut rows: Vec<SourceRow>) -> Vec<Offer> {
        if PlantedBug::SelectBeforeDelete.is_on() {
            self.select_too_early(&mut rows);
        }

        rows.sort_by_key(|row| row.id);
        let mut by_bucket = BTreeMap::<_, Vec<_>>::new();
        for row in rows {
            by_bucket.entry(BucketId::of(&row.queue)).or_default().push(row);
        }
        by_bucket.into_iter().filter_map(|(bucket, rows)| self.offer(bucket, rows)).collect()
    }

    /// Notes the answer to the offer for `queue`. `None`: it has failed, or its outcome is unknown.
    pub fn answered(&mut self, queue: &QueueName, answer: Option<Taken>, now: Millis) {
        let bucket = BucketId::of(queue);
        let Some(Phase::Offered { has_rows, .. }) = self.buckets.remove(&bucket) else { return };

        if answer.as_ref().is_none_or(|taken| taken.obstacle.is_some()) {
            let may_be_full =
                answer.as_ref().is_none_or(|taken| taken.obstacle != Some(Refusal::RowQuarantined));
            self.backing_off.insert(queue.clone(), BackOff { until: now + BACK_OFF, may_be_full });
        } else if has_rows {
            self.backing_off.remove(queue);
        }
        self.buckets.extend(answer.map(|taken| (bucket, Phase::Answered(taken))));
    }

    fn offer(&mut self, bucket: BucketId, rows: Vec<SourceRow>) -> Option<Offer> {
        let queues: BTreeSet<_> = rows.iter().map(|row| row.queue.clone()).collect();
        let version = match self.buckets.get_mut(&bucket) {
            None => None,
            Some(Phase::Ready(version)) => Some(*version),
            Some(Phase::Offered { queues: known, .. }) => {
                known.extend(queues);
                return None;
            }
            Some(Phase::Answered(_) | Phase::Deleting(_)) => return None,
        };
        self.buckets.insert(bucket, Phase::Offered { queues, has_rows: version.is_some() });

        // The queues of a bucket take turns by their oldest rows.
        let queue = rows.first()?.queue.clone();
        let mut room = match version {
            None => 0,
            // A refused offer is in the log too, so a queue that may still be full gets a single row.
            Some(_) if self.backing_off.get(&queue).is_some_and(|back_off| back_off.may_be_full) => 1,
            Some(_) => ENTRY_BYTES_TARGET,
        };
        let mut offered = Vec::new();
        let mut batches = BTreeSet::new();
        for row in rows {
            if row.queue == queue && room > 0 && batches.len() < BATCHES_PER_OFFER {
                batches.extend(row.task.batch());
                room = room.saturating_sub(row.task.weight() + 1);
                offered.push((row.id, row.task));
            }
        }
        Some(Offer { source: self.source, version: version.unwrap_or(0), queue, rows: offered })
    }

    /// The planted bug: keeps rows while their receipt is read and deleted, to save a select.
    fn select_too_early(&mut self, rows: &mut Vec<SourceRow>) {
        let phase = |row: &SourceRow| self.buckets.get(&BucketId::of(&row.queue));
        self.selected_too_early.extend(rows.iter().filter(|row| phase(row).is_none()).cloned());
        rows.extend(
            self.selected_too_early.extract_if(.., |row| matches!(phase(row), Some(Phase::Ready(_)))),
        );
        rows.sort_by_key(|row| row.id);
        rows.dedup_by_key(|row| row.id);
    }
}

#[cfg(test)]
mod tests {
    use z4_types::{TaskId, labels};

    use super::*;
    use crate::command::NewTask;

    #[test]
    fn a_backlog_of_many_batches_goes_in_several_offers() {
        let queue = QueueName::new("packs").expect("is valid");
        let mut sender = Sender::new(Source::Outbox(1));
        sender.buckets.insert(BucketId::of(&queue), Phase::Ready(1));
        let row = |number| {
            let metadata = vec![(labels::BATCH.to_owned(), TaskId::new(Millis(1), 1, number).to_string())];
            SourceRow {
                id: RowId { number, tag: 0 },
                queue: queue.clone(),
                task: NewTask { metadata, ..NewTask::empty() },
            }
        };
        assert_eq!(sender.selected((1..1_000).map(row).collect())[0].rows.len(), BATCHES_PER_OFFER);
    }
}
