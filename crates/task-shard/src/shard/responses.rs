//! Answers: when an entry has been applied, each result goes to its caller, and leased tasks go to their consumers.
//!
//! # Invariants
//! - Leased tasks that no consumer gets are given back with the next entry.

use z4_tasks::outcome::CommandRefusal;
use z4_tasks::{TaskNotification, TypeHash};

use super::lease_owners::ScopedOwner;
use super::*;

/// How long a task waits whose body is damaged. A repair takes less.
const UNREADABLE_DELAY: z4_types::DurationMs = z4_types::DurationMs(5_000);
/// The pause after the timers of the whole shard were rejected. They are still due, and would be proposed at once.
const REJECTED_ADVANCE_DELAY: z4_types::DurationMs = z4_types::DurationMs(1_000);

impl TaskShard {
    pub(super) fn answer(
        &mut self,
        store: &ShardStore,
        waiter: Waiter,
        outcome: CommandOutcome,
    ) -> Result<(), ReplicaFault> {
        match (waiter, outcome) {
            (Waiter::Caller { due_now, reply, _permit, .. }, outcome) => {
                if let Some((queue, due_now)) = due_now {
                    self.consumers.came(&queue, due_now);
                }
                match &outcome {
                    CommandOutcome::Settled(results) => self.metrics.settled(results),
                    CommandOutcome::MoveState(_) => self.step_applied(),
                    _ => {}
                }
                reply(match outcome {
                    CommandOutcome::BucketMoved(bucket) => Err(Error::BucketMoved(bucket)),
                    CommandOutcome::Rejected => Err(Error::rejected(self.shard)),
                    CommandOutcome::OverBudget => Err(Error::Overloaded(z4_host::RETRY_AFTER)),
                    outcome => Ok(outcome),
                });
            }
            (Waiter::Lease(asked), CommandOutcome::Leased(leased)) => self.hand_over(store, asked, leased)?,
            (Waiter::Lease(asked), CommandOutcome::BucketMoved(_) | CommandOutcome::Rejected) => {
                self.consumers.answered(&asked, 0, 0)
            }
            (Waiter::Settlements(settlements), CommandOutcome::Rejected) => {
                for settlement in settlements {
                    self.note_unsettled(settlement.id, settlement.token, true);
                }
            }
            (Waiter::Settlements(settlements), CommandOutcome::Settled(results)) => {
                let deferred = settlements
                    .into_iter()
                    .zip(results)
                    .filter(|(_, result)| *result == Err(CommandRefusal::OverBudget));
                self.settle(deferred.map(|(settlement, _)| settlement).collect());
            }
            (Waiter::Slot, outcome) => {
                self.firing = self.firing.saturating_sub(1);
                if let CommandOutcome::SlotFired(fired) = outcome {
                    self.metrics.fired(fired);
                }
            }
            (Waiter::Advance, outcome) => {
                self.advancing = false;
                if outcome == CommandOutcome::Rejected {
                    self.advance_from = self.machine.time().elapsed + REJECTED_ADVANCE_DELAY;
                }
            }
            (Waiter::Nobody, _) => {}
            _ => unreachable!("an outcome is of its command's kind"),
        }
        Ok(())
    }

    /// Proposes settlements for which no caller waits, if there are any.
    pub(super) fn settle(&mut self, settlements: Vec<Settlement>) {
        if !settlements.is_empty() {
            self.pend(encode(&Command::Settle(settlements.clone())), Waiter::Settlements(settlements));
        }
    }

    /// Tells consumers and waiting callers what the last entry means for them.
    pub(super) fn pass_on_news(&mut self, is_leading: bool) {
        let mut revoked: BTreeMap<ConsumerId, Vec<_>> = BTreeMap::new();
        for news in self.machine.take_news() {
            match news {
                TaskNotification::Revoked(queue, owner, token, why) => {
                    if let Some(stream) = self.owners.stream(&ScopedOwner::new(&queue, owner)) {
                        revoked.entry(stream).or_default().push((token, why));
                    }
                }
                TaskNotification::Unsettled(task, token, is_final) if is_leading => {
                    self.note_unsettled(task, token, is_final)
                }
                TaskNotification::Unsettled(..) => {}
                TaskNotification::Paused(queue) => self.consumers.paused(&queue),
                TaskNotification::Ended(task, end) => self.results.ended(task, &end),
            }
        }
        for (stream, leases) in revoked {
            self.consumers.recall(stream, LeaseRecall::Revoked(leases));
        }
    }

    /// Delivers leased tasks to their consumer. If there is not enough memory for all of them, the others go back
    /// to the queue. If the consumer is gone, all of them do.
    fn hand_over(
        &mut self,
        store: &ShardStore,
        mut asked: ProposedLease,
        leased: LeaseResult,
    ) -> Result<(), ReplicaFault> {
        let LeaseResult { until, mut picks, stop, .. } = leased;
        self.put_off_unreadable(store, &mut picks);
        let largest = picks.iter().map(|pick| pick.payload_bytes).max();
        let mut gone = true;
        let mut held = HandedOver::default();
        if let Some(consumer) = self.consumers.get_mut(asked.consumer) {
            let own = Arc::clone(&consumer.outbox);
            held = match self.hold(store, &own, &mut asked.reserved, until, &picks) {
                // This read has found the damage. The tasks go back, and the next lease sorts them out.
                Err(_) if store.is_damaged() => HandedOver::default(),
                held => held?,
            };
        }
        self.give_back_other_types(&asked, &mut held, &mut picks);
        let handed = held.deliveries.len();
        self.consumers.answered(
            &asked,
            u32::try_from(handed).expect("a lease has fewer than 2^32 tasks"),
            held.payload_bytes,
        );
        self.consumers.plan_next_turn(&asked, handed > 0, stop, self.machine.time().elapsed);
        let Some(largest) = largest else { return Ok(()) };
        self.consumers.learn(&asked, largest as usize, held.metadata);
        self.note_types(asked.consumer, &held.deliveries);
        if let Some(consumer) = self.consumers.get_mut(asked.consumer) {
            gone = handed > 0 && !consumer.sink.deliver(held.deliveries);
        }
        match picks.first() {
            Some(first) if gone => self.running.unsent(first.id.queue(), first.token),
            Some(first) => self.owners.granted(asked.consumer, first.token),
            None => {}
        }
        let back = picks.split_off(if gone { 0 } else { handed });
        self.metrics.delivered(self.machine.time().wall, &picks);
        if gone {
            self.consumers.drain(asked.consumer);
        }
        if !back.is_empty() {
            let release = |pick: &LeasedTask| Settlement::new(pick.id, pick.token, LeaseVerdict::Unsent);
            self.settle(back.iter().map(release).collect());
        }
        Ok(())
    }

    /// Gives back the tasks whose type the consumer does not handle. From now on, its leases park such tasks.
    fn give_back_other_types(
        &mut self,
        asked: &ProposedLease,
        held: &mut HandedOver,
        picks: &mut Vec<LeasedTask>,
    ) {
        let Some(types) = self.consumers.get_mut(asked.consumer).map(|consumer| consumer.types()) else {
            return;
        };
        if types.is_all() || self.machine.version() < ClusterVersion::THIRD {
            return;
        }
        let is_other = |task: &mut Delivery| !types.contains(TypeHash::of(type_of(task)));
        let others = Vec::from_iter(held.deliveries.extract_if(.., is_other).map(|task| task.pick));
        if others.is_empty() {
            return;
        }

        held.payload_bytes -= others.iter().map(|pick| u64::from(pick.payload_bytes)).sum::<u64>();
        picks.retain(|pick| others.binary_search_by_key(&pick.token, |other| other.token).is_err());
        self.consumers.found_other_type(asked, self.machine.time().elapsed);
        self.settle(
            others.iter().map(|pick| Settlement::new(pick.id, pick.token, LeaseVerdict::Unsent)).collect(),
        );
    }

    /// Remembers the consumer and the types of tasks that are being delivered, for the statistics.
    fn note_types(&mut self, consumer: ConsumerId, deliveries: &[Delivery]) {
        let Some(first) = deliveries.first().map(|delivery| delivery.pick.id) else { return };
        let Some((queue, _)) = self.machine.queue_of(first) else { return };
        let types = deliveries.iter().map(|delivery| (delivery.pick.token, type_of(delivery)));
        self.running.delivered(
            &self.metrics.work,
            (first.queue(), queue),
            consumer,
            types,
            self.machine.time().wall,
        );
    }

    /// Adds the attempts that the last entry has ended to the statistics of their types and consumers.
    pub(super) fn count_ended_attempts(&mut self) {
        let machine = &self.machine;
        let queue_of = |id| machine.queue_of(id).map(|(queue, _)| queue);
        let judge = |consumer, outcome, failed_type| {
            self.consumers.attempt_ended(consumer, outcome, failed_type, machine.time().elapsed)
        };
        self.running.ended(
            &self.metrics.work,
            machine.ended_attempts(),
            queue_of,
            judge,
            machine.time().wall,
        );
    }

    /// Drops this host's examples of errors for the queues in which tasks were erased. A former leader has some too.
    pub(super) fn forget_erased_errors(&self, outcomes: &[CommandOutcome]) {
        for outcome in outcomes {
            if let CommandOutcome::Erased(Ok(progress)) = outcome {
                self.metrics.work.forget_errors(|queue| *queue == progress.queue);
            }
        }
    }

    /// Gives back the tasks whose bodies are damaged, with a delay, so that they do not hold up the others.
    fn put_off_unreadable(&mut self, store: &ShardStore, picks: &mut Vec<LeasedTask>) {
        if picks.is_empty() || !store.is_damaged() {
            return;
        }
        let unreadable =
            picks.extract_if(.., |pick| z4_tasks::hydrate(&ShardRowsRef(store), &[*pick]).is_err());
        let verdict = LeaseVerdict::Release { delay: UNREADABLE_DELAY };
        let back: Vec<_> =
            unreadable.map(|pick| Settlement::new(pick.id, pick.token, verdict.clone())).collect();
        self.settle(back);
    }

    /// Reads the content of as many of the first `picks` as there is memory for: the memory that was `reserved`,
    /// and what is free. If nothing else is being delivered, a single task can have any size.
    fn hold(
        &self,
        store: &ShardStore,
        own: &Arc<MemoryBudget>,
        reserved: &mut z4_host::MemoryPermit,
        until: Millis,
        picks: &[LeasedTask],
    ) -> Result<HandedOver, ReplicaFault> {
        let mut held = HandedOver { deliveries: Vec::with_capacity(picks.len()), ..HandedOver::default() };
        for piece in picks.chunks(PIECE_TASKS) {
            let alone = held.deliveries.is_empty() && self.outbox.used() == reserved.bytes();
            // Tasks that are larger than we thought must not take a user beyond its share.
            let room = reserved.bytes().saturating_add(self.outbox.free().saturating_sub(own.used_by_user()));
            let mut bytes = 0;
            let fitting = piece.iter().enumerate().take_while(|(at, pick)| {
                bytes += pick.payload_bytes as usize + DELIVERY_OVERHEAD;
                bytes <= room || (alone && *at == 0)
            });
            let fitting = &piece[..fitting.count()];
            // Leases are the last commands of an entry, so these tasks still exist.
            let bodies: Option<Vec<_>> =
                z4_tasks::hydrate(&ShardRowsRef(store), fitting)?.into_iter().collect();
            let bodies = bodies.ok_or_else(|| ReplicaFault::corrupt("a leased task has no body"))?;
            let metadata = || bodies.iter().map(metadata_weight);
            let payload: usize = bodies.iter().map(|body| body.payload.len()).sum();
            let weight = payload + fitting.len() * DELIVERY_OVERHEAD + metadata().sum::<usize>();
            held.metadata = held.metadata.max(metadata().max().unwrap_or(0));
            held.payload_bytes += payload as u64;
            reserved.shrink(weight);
            let permit = Arc::new(own.take_always(weight));
            let deliveries = fitting.iter().zip(bodies).map(|(pick, body)| Delivery {
                pick: *pick,
                until,
                body,
                held: Some(Arc::clone(&permit)),
            });
            held.deliveries.extend(deliveries);
            if fitting.len() < piece.len() {
                break;
            }
        }
        Ok(held)
    }
}

fn type_of(task: &Delivery) -> &str {
    task.body.metadata.task_type().unwrap_or_default()
}

impl Waiter {
    /// Returns the queue in which the command creates tasks, if none of them is due at once.
    pub(super) fn queue_of_timers(&self) -> Option<&QueueName> {
        match self {
            Self::Caller { due_now: Some((queue, 0)), .. } => Some(queue),
            _ => None,
        }
    }

    pub(super) fn fail(self, error: &Error) {
        match self {
            Self::Caller { reply, .. } => reply(Err(error.clone())),
            Self::Lease(_) | Self::Settlements(_) | Self::Slot | Self::Advance | Self::Nobody => {}
        }
    }
}
