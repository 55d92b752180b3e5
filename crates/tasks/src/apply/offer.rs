//! Offer: creates the tasks of a hand-over, and stores their receipt in the same entry (`workflow/hand_over.rs`).

use xxhash_rust::xxh3::xxh3_64_with_seed;
use z4_machine::bug_log::WorkScope;
use z4_types::{ClusterVersion, QueueName};

use super::create::Arrival;
use crate::bucket::Bucket;
use crate::codec::{StoredValue as _, encode_create, read_create};
use crate::command::NewTask;
use crate::outcome::{CommandOutcome, CommandRefusal, CreatedTask, OfferResult};
use crate::request_ids::EarlierRequest;
use crate::rows::key::{self, RequestScope};
use crate::rows::stored_texts::StoredText;
use crate::workflow::hand_over::{HandOverOffer, HandOverReceipt, HandOverSource, HandOverWithdrawal};
use crate::workflow::link::DependencyStatuses;
use crate::{ReplicaFault, RowStore};

impl CommandRefusal {
    /// Returns whether a create was refused only for lack of room or time.
    fn will_pass(&self) -> bool {
        matches!(
            self,
            Self::BacklogFull { .. } | Self::TooManyGroups(_) | Self::TooManyQueues(_) | Self::OverBudget
        )
    }
}

impl Bucket {
    pub(crate) fn take_offer(
        &mut self,
        store: &mut dyn RowStore,
        offer: HandOverOffer,
    ) -> Result<OfferResult, ReplicaFault> {
        let receipt_key = key::receipt(self.id, offer.source);
        let mut taken = OfferResult {
            receipt: HandOverReceipt::load(store, &receipt_key)?.unwrap_or_default(),
            ..OfferResult::default()
        };
        if offer.version != taken.receipt.version {
            return Ok(taken);
        }

        // Nobody can take bad rows back, so those of one source must not close the queue to the others.
        let source = match offer.source {
            HandOverSource::Bucket(bucket) => u64::from(bucket.number()),
            HandOverSource::Outbox(id) => id as u64,
        };
        let class = xxh3_64_with_seed(offer.queue.as_str().as_bytes(), source);

        let arrival =
            if matches!(offer.source, HandOverSource::Bucket(_)) { Arrival::FollowUp } else { Arrival::Push };
        let mut rows = Vec::new();
        for (row, task) in offer.rows {
            if arrival == Arrival::FollowUp && self.drop_if_batch_is_cancelled(store, &task)? {
                rows.push(row);
                continue;
            }

            let create = |bucket: &mut Self| {
                let made = bucket.create_single(store, &offer.queue, &task, arrival)?;

                // A bad row of an outbox stays in its table. A follow-up has no such place, and must not vanish.
                let is_bad = made.as_ref().is_err_and(|why| !why.will_pass());
                if is_bad && arrival == Arrival::FollowUp {
                    return bucket.create_dead(store, &offer.queue, task);
                }
                Ok(made)
            };

            // The sender parks a row that triggers a bug. Hosts of 0.2.0 could not read that answer.
            let made = if self.version >= ClusterVersion::THIRD {
                let content = xxh3_64_with_seed(&row.tag.to_le_bytes(), row.number);
                self.isolated(WorkScope::Command { class, content }, create)?
            } else {
                Some(create(self)?)
            };
            let Some(made) = made else {
                taken.obstacle = Some(CommandRefusal::RowQuarantined(row));
                break;
            };

            match made {
                Ok(_) => rows.push(row),
                // Later rows must not overtake this one.
                Err(why) if why.will_pass() => {
                    taken.obstacle = Some(why);
                    break;
                }
                Err(why) => taken.refused.push((row, why)),
            }
        }

        if !rows.is_empty() {
            taken.receipt = HandOverReceipt { version: self.next_token().0, rows };
            taken.receipt.save(store, &receipt_key);
        }
        Ok(taken)
    }

    /// Takes rows without creating their tasks. Returns the receipt if the version is old or the queue is missing.
    pub(crate) fn withdraw(
        &mut self,
        store: &mut dyn RowStore,
        withdrawal: HandOverWithdrawal,
    ) -> Result<Result<(), HandOverReceipt>, ReplicaFault> {
        let stale = match self.recall(store, RequestScope::Withdrawn, withdrawal.request)? {
            EarlierRequest::Answered(_) => return Ok(Ok(())),
            EarlierRequest::TooOld(at) => Some(at),
            EarlierRequest::Unknown => None,
        };

        let receipt_key = key::receipt(self.id, HandOverSource::Bucket(withdrawal.source));
        let earlier = HandOverReceipt::load(store, &receipt_key)?.unwrap_or_default();
        // A bucket that has never had a queue must not get rows.
        if self.named(withdrawal.queue.as_str()).is_none() {
            return Ok(Err(earlier));
        }

        // The version changes in either case. That costs a busy sender a round, in which the next try can overtake it.
        let is_current = withdrawal.version == earlier.version;
        let rows = if is_current { withdrawal.rows } else { earlier.rows };
        let receipt = HandOverReceipt { version: self.next_token().0, rows };
        receipt.save(store, &receipt_key);
        if !is_current {
            return Ok(Err(receipt));
        }
        self.remember(store, RequestScope::Withdrawn, withdrawal.request, stale, std::iter::empty(), None)
            .map(Ok)
    }

    fn create_single(
        &mut self,
        store: &mut dyn RowStore,
        queue: &QueueName,
        task: &NewTask,
        arrival: Arrival,
    ) -> Result<Result<CreatedTask, CommandRefusal>, ReplicaFault> {
        let command = encode_create(queue, None, std::slice::from_ref(task));
        match self.create(store, read_create(&command)?, &DependencyStatuses::new(), arrival)? {
            CommandOutcome::Created(mut made) => Ok(made.remove(0)),
            _ => unreachable!("a create without links has no other outcome"),
        }
    }

    /// Creates a task whose key is taken as a dead one, without the key.
    fn create_dead(
        &mut self,
        store: &mut dyn RowStore,
        queue: &QueueName,
        mut task: NewTask,
    ) -> Result<Result<CreatedTask, CommandRefusal>, ReplicaFault> {
        let key = task.surrender_key(self.version).unwrap_or_default();
        task.after.clear();
        let made = self.create_single(store, queue, &task, Arrival::FollowUp)?;

        // In a cancelled batch, it has ended already.
        if let Ok(CreatedTask { id, .. }) = made
            && let Some(found) = self.find(store, id)?.filter(|found| !found.state.phase().is_finished())
        {
            // A dead letter has no date, so it would be delivered early.
            if self.version >= ClusterVersion::THIRD && found.state.deliver_at <= self.time().wall {
                self.move_if_wanted(store, id)?;
            }
            self.kill(store, id, &found, StoredText::KeyWasTaken(&key))?;
        }
        Ok(made)
    }
}
