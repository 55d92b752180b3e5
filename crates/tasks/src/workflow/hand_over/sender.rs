//! The sender of a hand-over, without IO.
//!
//! Its driver repeats these calls, in this order. Only [`HandOverSender::answered`] may come at any time, so a bucket
//! that does not answer holds up no other.
//! ```text
//! cleanup ─▶ (delete at the source) ─▶ cleaned ─▶ skipped ─▶ (select) ─▶ selected ─▶ (send the offers)
//! ```
//! If the source fails, the driver begins again with `cleanup`.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::limits::ENTRY_BYTES_TARGET;
use z4_types::{BucketId, DurationMs, Millis, PlantedBug, QueueName};

use super::schedule::TargetSchedule;
use super::{HandOverOffer, HandOverSource, SourceRow, SourceRowId};
use crate::outcome::{CommandRefusal, OfferResult};

/// How long a quarantined row is left out of offers. Each offer writes it to the log again.
const PARKED_FOR: DurationMs = DurationMs::from_secs(10);
/// The queue must join each batch before an offer is sent, and that must fit into the offer's timeout.
const BATCHES_PER_OFFER: usize = 64;

/// Hands the rows of one source to their queues. See the documentation of the module.
#[derive(Debug)]
pub struct HandOverSender {
    source: HandOverSource,
    /// A bucket is missing if we do not know its receipt.
    buckets: BTreeMap<BucketId, Phase>,
    schedule: TargetSchedule,
    /// The rows that were quarantined, and when they are offered again.
    parked: BTreeMap<SourceRowId, Millis>,
    /// When the current select began.
    now: Millis,
    /// Used only by the planted bug.
    selected_too_early: Vec<SourceRow>,
}

#[derive(Debug)]
enum Phase {
    /// The rows of the receipt with this version are deleted.
    Ready(u64),
    /// An offer with this version is in flight. Without a version, it only asks for the receipt.
    Offered(Option<u64>),
    Answered(OfferResult),
    Deleting(OfferResult),
}

/// What to change at the source before the next select.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SourceCleanup {
    /// The rows to delete. They may be gone already.
    pub taken: Vec<SourceRowId>,
    /// The rows that must not be selected again, each with its error.
    pub refused: Vec<(SourceRowId, String)>,
}

impl HandOverSender {
    /// Creates a sender that knows no receipt.
    #[must_use]
    pub fn new(source: HandOverSource) -> Self {
        Self {
            source,
            buckets: BTreeMap::new(),
            schedule: TargetSchedule::default(),
            parked: BTreeMap::new(),
            now: Millis(0),
            selected_too_early: Vec::new(),
        }
    }

    /// Returns what the answers so far mean for the source.
    pub fn cleanup(&mut self) -> SourceCleanup {
        let mut cleanup = SourceCleanup::default();
        for phase in self.buckets.values_mut() {
            if let Phase::Answered(taken) | Phase::Deleting(taken) = phase {
                cleanup.taken.extend(&taken.receipt.rows);
                cleanup.refused.extend(taken.refused.iter().map(|(row, why)| (*row, why.to_string())));
                *phase = Phase::Deleting(std::mem::take(taken));
            }
        }
        cleanup
    }

    /// Notes that the source has committed the last [`HandOverSender::cleanup`].
    pub fn cleaned(&mut self) {
        for phase in self.buckets.values_mut() {
            if let Phase::Deleting(taken) = phase {
                *phase = Phase::Ready(taken.receipt.version);
            }
        }
    }

    /// Returns the queues to leave out of the select, because their rows would only take the room of others.
    pub fn skipped(&mut self, now: Millis) -> BTreeSet<QueueName> {
        self.now = now;
        self.parked.retain(|_, until| now < *until);
        self.schedule.skipped(now, |bucket| matches!(self.buckets.get(&bucket), Some(Phase::Offered(_))))
    }

    /// Returns the offers for the selected rows, at most one for each bucket. Rows that are in none must be selected
    /// again.
    pub fn selected(&mut self, mut rows: Vec<SourceRow>) -> Vec<HandOverOffer> {
        if PlantedBug::SelectBeforeDelete.is_on() {
            self.select_too_early(&mut rows);
        }

        rows.sort_by_key(|row| row.id);
        if self.has_parked_rows() {
            self.remove_parked(&mut rows);
        }

        self.schedule.selected(&rows, self.now);
        let mut by_bucket = BTreeMap::<_, Vec<_>>::new();
        for row in rows {
            by_bucket.entry(BucketId::of(&row.queue)).or_default().push(row);
        }
        by_bucket.into_iter().filter_map(|(bucket, rows)| self.offer(bucket, rows)).collect()
    }

    /// Notes the answer to the offer for `queue`. `None`: it has failed, or its outcome is unknown.
    pub fn answered(&mut self, queue: &QueueName, answer: Option<OfferResult>, now: Millis) {
        let bucket = BucketId::of(queue);
        let Some(Phase::Offered(version)) = self.buckets.remove(&bucket) else { return };

        if let Some(OfferResult { obstacle: Some(CommandRefusal::RowQuarantined(row)), .. }) = answer {
            self.parked.insert(row, now + PARKED_FOR);
        }
        if answer.as_ref().is_none_or(|taken| taken.obstacle.is_some()) {
            self.schedule.back_off(queue, now);
        } else if version.is_some() {
            self.schedule.succeeded(queue, now);
        }
        self.buckets.extend(answer.map(|taken| (bucket, Phase::Answered(taken))));
    }

    /// Notes that the offer for `queue` failed without any effect, for example because of a quota. The receipt is still
    /// known, so the other queues of the bucket lose no round.
    pub fn rejected(&mut self, queue: &QueueName, now: Millis) {
        let bucket = BucketId::of(queue);
        if let Some(Phase::Offered(Some(version))) = self.buckets.remove(&bucket) {
            self.buckets.insert(bucket, Phase::Ready(version));
        }
        self.schedule.back_off(queue, now);
    }

    /// Returns whether rows wait for a quarantine, so that rounds must go on even without offers.
    #[must_use]
    pub fn has_parked_rows(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Removes the parked rows, and the later ones that must not overtake them: those with the same group or key.
    fn remove_parked(&mut self, rows: &mut Vec<SourceRow>) {
        let mut held_groups = BTreeSet::new();
        let mut held_keys = BTreeSet::new();
        let mut held_queues = BTreeSet::new();
        rows.retain(|SourceRow { id, queue, task }| {
            let group = task.group.clone().map(|group| (queue.clone(), group));
            let key = task.key.as_ref().map(|key| (queue.clone(), key.name.clone()));
            let is_held = self.parked.contains_key(id)
                || group.as_ref().is_some_and(|group| held_groups.contains(group))
                || key.as_ref().is_some_and(|key| held_keys.contains(key));
            if is_held {
                held_groups.extend(group);
                held_keys.extend(key);
                held_queues.insert(queue.clone());
            }
            !is_held
        });

        // Otherwise a queue with only held rows could fill every select, and starve the other queues.
        held_queues.retain(|queue| rows.iter().all(|row| row.queue != *queue));
        for queue in held_queues {
            self.schedule.back_off(&queue, self.now);
        }
    }

    fn offer(&mut self, bucket: BucketId, rows: Vec<SourceRow>) -> Option<HandOverOffer> {
        let version = match self.buckets.get(&bucket) {
            None => None,
            Some(Phase::Ready(version)) => Some(*version),
            Some(Phase::Offered(_) | Phase::Answered(_) | Phase::Deleting(_)) => return None,
        };
        let queue = self.schedule.next_queue(&rows)?;
        self.buckets.insert(bucket, Phase::Offered(version));

        // Asking for the receipt does not use up the queue's turn.
        if version.is_some() {
            self.schedule.offered(&queue, self.now);
        }

        let mut room = match version {
            None => 0,
            // A refused offer is in the log too, so a queue that may still be full gets a single row.
            Some(_) if self.schedule.has_failed(&queue) => 1,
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
        Some(HandOverOffer { source: self.source, version: version.unwrap_or(0), queue, rows: offered })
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

    /// Runs rounds that are slower than the back-off, over queues with endless backlogs. A select is full after the
    /// first `width` queues. Returns how many offers the last queue has taken.
    fn offers_to_last(queues: &[QueueName], width: usize, is_full: impl Fn(usize, u64) -> bool) -> usize {
        let mut sender = HandOverSender::new(HandOverSource::Outbox(1));
        let mut taken = 0;
        for round in 0..1_000 {
            let now = Millis(round * 300);
            sender.cleanup();
            sender.cleaned();
            let skipped = sender.skipped(now);
            let selected = (0..).zip(queues).filter(|(_, queue)| !skipped.contains(*queue)).take(width);
            let rows = selected.map(|(number, queue)| SourceRow {
                id: SourceRowId { number, tag: 0 },
                queue: queue.clone(),
                task: NewTask::empty(),
            });

            for offer in sender.selected(rows.collect()) {
                let index = offer.rows.first().map(|(id, _)| id.number as usize);
                let obstacle =
                    index.filter(|index| is_full(*index, round)).map(|_| CommandRefusal::OverBudget);
                taken += usize::from(obstacle.is_none() && index == Some(queues.len() - 1));
                sender.answered(&offer.queue, Some(OfferResult { obstacle, ..OfferResult::default() }), now);
            }
        }
        taken
    }

    fn queues() -> impl Iterator<Item = QueueName> {
        (0..).map(|number| QueueName::new(&format!("q{number}")).expect("is valid"))
    }

    fn queues_in_one_bucket(count: usize) -> Vec<QueueName> {
        queues().filter(|queue| BucketId::of(queue).number() == 0).take(count).collect()
    }

    #[test]
    fn full_queues_with_older_rows_starve_no_other_queue() {
        for queues in [queues().take(101).collect(), queues_in_one_bucket(101)] {
            for width in [1, 1_000] {
                assert!(offers_to_last(&queues, width, |index, _| index < 100) >= 30, "width {width}");

                let recovers = |index, round| index < 100 || round < 600;
                assert!(offers_to_last(&queues, width, recovers) >= 10, "width {width}");
            }
        }
    }

    #[test]
    fn a_namespace_with_many_queues_gets_only_half_of_the_turns() {
        let mut all = queues_in_one_bucket(50);
        let mut others = queues().map(|queue| QueueName::new(&format!("shop/{queue}")).expect("is valid"));
        all.extend(others.find(|queue| BucketId::of(queue).number() == 0));
        assert!(offers_to_last(&all, 1_000, |_, _| false) >= 490);
    }

    #[test]
    fn busy_queues_of_a_bucket_take_turns() {
        assert_eq!(offers_to_last(&queues_in_one_bucket(3), 1_000, |_, _| false), 333);
    }

    #[test]
    fn a_backlog_of_many_batches_goes_in_several_offers() {
        let queue = QueueName::new("packs").expect("is valid");
        let mut sender = HandOverSender::new(HandOverSource::Outbox(1));
        sender.buckets.insert(BucketId::of(&queue), Phase::Ready(1));
        let row = |number| {
            let metadata = vec![(labels::BATCH.to_owned(), TaskId::new(Millis(1), 1, number).to_string())];
            SourceRow {
                id: SourceRowId { number, tag: 0 },
                queue: queue.clone(),
                task: NewTask { metadata, ..NewTask::empty() },
            }
        };
        assert_eq!(sender.selected((1..1_000).map(row).collect())[0].rows.len(), BATCHES_PER_OFFER);
    }

    #[test]
    fn a_quarantined_row_holds_back_only_its_group_and_is_offered_again() {
        let queue = QueueName::new("packs").expect("is valid");
        let rows = Vec::from_iter((1..).zip(["a", "b", "a"]).map(|(number, group)| SourceRow {
            id: SourceRowId { number, tag: 0 },
            queue: queue.clone(),
            task: NewTask { group: Some(group.into()), ..NewTask::empty() },
        }));
        let mut sender = HandOverSender::new(HandOverSource::Outbox(1));
        sender.buckets.insert(BucketId::of(&queue), Phase::Ready(1));
        let mut round = |now, obstacle| {
            sender.cleanup();
            sender.cleaned();
            sender.skipped(now);
            let offer = sender.selected(rows.clone()).remove(0);
            sender.answered(&queue, Some(OfferResult { obstacle, ..OfferResult::default() }), now);
            Vec::from_iter(offer.rows.iter().map(|(id, _)| id.number))
        };

        assert_eq!(round(Millis(0), Some(CommandRefusal::RowQuarantined(rows[0].id))), [1, 2, 3]);
        // The first offer after an obstacle has a single row anyway.
        for _ in 0..2 {
            assert_eq!(round(Millis(1_000), None), [2]);
        }
        assert_eq!(round(Millis(0) + PARKED_FOR, None), [1, 2, 3]);
    }
}
