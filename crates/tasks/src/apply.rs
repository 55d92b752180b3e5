//! Applying a log entry to the state machine.
//!
//! An entry is a list of commands. Each of them goes to the bucket that has its queue or its task, and returns an
//! outcome for the caller. The files in `apply/` contain one command each.
//!
//! Every replica applies the same entries, and must arrive at the same rows and the same outcomes. So nothing here
//! asks a clock or draws a random number; the time comes from the entry. If the caller made a mistake, the outcome
//! contains a [`Refusal`](crate::outcome::Refusal). A [`ReplicaFault`] means damage or a bug (ADR-0067).
//!
//! # Invariants
//! - Elapsed time never goes back. An entry with an earlier one is applied at the elapsed time of the entry before
//!   it. The wall clock can go back: see `clock/change.rs`.
//! - The time and memory that an entry takes are bounded by its size, by the limits in `z4_types::limits`, and by
//!   its work budget (`containment/budget.rs`).

mod ack;
mod advance;
mod cancel;
mod create;
mod delete_queue;
mod erase;
mod extend;
mod fail;
mod fire;
mod import;
mod lease;
mod link;
mod nack;
mod no_report;
mod offer;
mod pause;
mod pause_schedule;
mod purge;
mod redrive;
mod release;
mod renew;
mod requeue;
mod retroactive;
mod set_group;
mod set_queue;
mod set_schedule;
mod settle;
mod transfer;
mod update;

pub(crate) use update::Debounced;

use std::sync::Arc;

use z4_machine::bug_log::WorkScope;
use z4_types::{BUCKETS, BucketId, ShardTime};

use crate::apply::create::Arrival;
use crate::bucket::Bucket;
use crate::codec::{EntryReader, List, MalformedBytes, Raw, plain_entry};
use crate::command::Target;
use crate::containment::budget::WorkKind;
use crate::machine::Machine;
use crate::outcome::{Outcome, Refusal};
use crate::rows::{key, write_policies};
use crate::settings::Policies;
use crate::transfer::copy::Tracked;
use crate::workflow::link::Standings;
use crate::{ReplicaFault, RowStore};

/// The largest number of rows that one `Advance` handles, even if it asks for more. This takes a few milliseconds.
const ADVANCE_ROWS_MAX: u32 = 10_000;

/// How many tasks each entry looks at, and moves if needed, after a change of the wall clock. This takes a few
/// milliseconds.
const MOVED_PER_ENTRY: usize = 1_000;

impl Machine {
    /// Applies one log entry, and returns one outcome per command, in order. An empty entry, which every new leader
    /// writes, changes nothing.
    ///
    /// # Errors
    /// If the bytes are not an entry, or if storage fails. Do not use the machine after that.
    pub fn apply(&mut self, store: &mut dyn RowStore, entry: &[u8]) -> Result<Vec<Outcome>, ReplicaFault> {
        self.ended_attempts.clear();
        if entry.is_empty() {
            return Ok(Vec::new());
        }
        let Some(mut copier) = self.copier.take() else { return self.apply_entry(store, entry) };
        let outcomes = self.apply_entry(&mut Tracked { store, copier: &mut copier }, entry)?;
        self.copier = Some(copier).filter(|copier| self.is_sending(copier.attempt) && !copier.is_overrun());
        Ok(outcomes)
    }

    fn apply_entry(&mut self, store: &mut dyn RowStore, entry: &[u8]) -> Result<Vec<Outcome>, ReplicaFault> {
        let entry = plain_entry(entry)?;
        let mut commands = EntryReader::read(&entry)?;
        if store.is_cold() {
            self.prefetch_entry(store, commands.clone());
        }

        self.version = self.version.max(commands.version);
        self.start(store, commands.time)?;
        let mut outcomes = Vec::with_capacity(commands.len());
        let mut steps = Vec::new();
        while let Some(bytes) = commands.next_bytes()? {
            let position = (outcomes.len() + steps.len()) as u32;
            if self.rejected.remove(&position) {
                outcomes.push(Outcome::Rejected);
                continue;
            }

            self.running = Some(position);
            match Raw::read(bytes)? {
                command if self.is_quarantined(&command) => outcomes.push(Outcome::Rejected),
                Raw::Move(step) => steps.push((position as usize, step)),
                command => outcomes.push(self.apply_one(store, command)?),
            }
            self.running = None;
        }

        self.trim_recent(store)?;
        self.finish(store, 0)?;
        for (at, step) in steps {
            outcomes.insert(at, Outcome::MoveState(Box::new(self.take_step(store, *step)?)));
        }
        Ok(outcomes)
    }

    /// Begins to apply a log entry that the leader wrote at `time`.
    pub(crate) fn start(&mut self, store: &mut dyn RowStore, time: ShardTime) -> Result<(), ReplicaFault> {
        self.active.clear();
        self.released_tallies.clear();
        self.entry_excess = 0;
        let before = self.time;
        self.time = ShardTime::new(time.elapsed.max(before.elapsed), time.ahead_ms());
        self.lift_quarantines();
        // A new shard has no tasks that could be in the wrong place.
        if self.time.ahead_ms() != before.ahead_ms() && before != ShardTime::default() {
            for id in self.in_use() {
                self.visit(store, id, |bucket, store| {
                    bucket.clock_changed(store, bucket.meta.time_at(before))
                })?;
                self.moving.insert(id);
            }
        }
        self.move_some(store)
    }

    fn apply_one(&mut self, store: &mut dyn RowStore, command: Raw<'_>) -> Result<Outcome, ReplicaFault> {
        let (of, named) = (BucketId::of, BucketId::of_name);
        Ok(match command {
            Raw::Create(create) => self.one(store, named(create.queue), |bucket, store| {
                bucket.create(store, create, &Standings::new(), Arrival::Push)
            })?,
            Raw::CreateLinked(standings, create) => {
                self.one(store, named(create.queue), |bucket, store| {
                    bucket.create(store, create, &standings, Arrival::Push)
                })?
            }
            Raw::Import(import) => {
                self.one(store, of(&import.queue), |bucket, store| bucket.import(store, &import))?
            }
            Raw::Link(step) => Outcome::Linked(self.link_step(store, step)?),
            // Leases come last in an entry, so expensive commands would starve them. They limit their own work.
            Raw::Lease(lease) => match named(lease.queue) {
                id if self.serves(id) => {
                    self.within(store, id, |bucket, store| bucket.lease(store, &lease))?
                }
                id => Outcome::BucketMoved(id),
            },
            Raw::Settle(list) => Outcome::Settled(self.each(store, list, List::next_settlement, |one| {
                (one.id.bucket(), move |bucket, store| bucket.settle(store, one))
            })?),
            Raw::Cancel(list) => Outcome::Cancelled(self.each(store, list, List::next_id, |id| {
                (id.bucket(), move |bucket, store| bucket.cancel(store, id))
            })?),
            Raw::CancelIf(list) => {
                Outcome::Cancelled(self.each(store, list, List::next_target, |target| {
                    (target.which.bucket(), move |bucket, store| bucket.cancel_if(store, &target))
                })?)
            }
            Raw::PurgeIf(list) => {
                Outcome::Cancelled(self.each(store, list, List::next_target, |target| {
                    (target.which.bucket(), move |bucket, store| bucket.purge_if(store, &target))
                })?)
            }
            Raw::Redrive(list) => {
                Outcome::Redriven(self.each(store, list, List::next_redrive, |(target, delay)| {
                    (target.which.bucket(), move |bucket, store| bucket.redrive(store, &target, delay))
                })?)
            }
            Raw::RunNow(list) => Outcome::MadeDue(self.each(store, list, List::next_target, |target| {
                (target.which.bucket(), move |bucket, store| bucket.run_now(store, target))
            })?),
            Raw::Update(update) => self.one(store, update.target.which.bucket(), |bucket, store| {
                bucket.update(store, &update).map(Outcome::Updated)
            })?,
            Raw::FreeKey { queue, key } => self.one(store, named(queue), |bucket, store| {
                bucket.free_reserved_key(store, queue, key).map(Outcome::KeyFreed)
            })?,
            Raw::SetQueue(set) => self.one(store, of(&set.queue), |bucket, store| {
                bucket.set_queue(store, &set).map(Outcome::QueueSet)
            })?,
            Raw::DeleteQueue { queue, etag } => self.one(store, named(queue), |bucket, store| {
                bucket.delete_queue(store, queue, etag).map(Outcome::QueueDeleted)
            })?,
            Raw::Pause(pause) => self.one(store, of(&pause.queue), |bucket, store| {
                bucket.pause(store, &pause).map(Outcome::QueuePaused)
            })?,
            Raw::Purge(purge) => self.one(store, of(&purge.queue), |bucket, store| {
                bucket.purge(store, &purge).map(Outcome::Purged)
            })?,
            Raw::Erase(erase) => self.one(store, of(&erase.queue), |bucket, store| {
                bucket.erase(store, &erase).map(Outcome::Erased)
            })?,
            Raw::SetGroup(set) => self.one(store, of(&set.queue), |bucket, store| {
                bucket.set_group(store, &set).map(Outcome::GroupSet)
            })?,
            Raw::SetSchedule(set) => self.one(store, of(&set.queue), |bucket, store| {
                bucket.set_schedule(store, *set).map(Outcome::ScheduleSet)
            })?,
            Raw::DeleteSchedule { queue, name, etag } => self.one(store, named(queue), |bucket, store| {
                bucket.delete_schedule(store, queue, name, etag).map(Outcome::ScheduleDeleted)
            })?,
            Raw::PauseSchedule(pause) => self.one(store, of(&pause.queue), |bucket, store| {
                bucket.pause_schedule(store, &pause).map(Outcome::SchedulePaused)
            })?,
            Raw::RunSchedule(run) => self.one(store, of(&run.queue), |bucket, store| {
                bucket.run_schedule(store, &run).map(Outcome::ScheduleRun)
            })?,
            Raw::Fire(fire) => self.one(store, of(&fire.queue), |bucket, store| {
                bucket.fire(store, &fire).map(Outcome::SlotFired)
            })?,
            Raw::Offer(offer) => self.one(store, of(&offer.queue), |bucket, store| {
                bucket.take_offer(store, *offer).map(|taken| Outcome::Taken(Box::new(taken)))
            })?,
            Raw::ForgetOutgoing(id, rows) => self.one(store, id, |bucket, store| {
                bucket.forget_outgoing(store, &rows).map(|()| Outcome::Changed(Ok(())))
            })?,
            Raw::SendBack(tasks) => {
                let send = |(target, to): (Target, _)| {
                    self.element(store, target.which.bucket(), |bucket, store| {
                        bucket.send_back(store, &target, to)
                    })
                };
                Outcome::Cancelled(tasks.into_iter().map(send).collect::<Result<_, _>>()?)
            }
            Raw::OpenBatch(open) => self.one(store, of(&open.queue), |bucket, store| {
                bucket.open_batch(store, *open).map(Outcome::BatchOpened)
            })?,
            Raw::Batch(id, step) => self.one(store, step.bucket(id), |bucket, store| {
                bucket.batch_step(store, id, step).map(Outcome::Changed)
            })?,
            Raw::Requeue(queue, step) => self.one(store, of(&queue), |bucket, store| {
                bucket.requeue(store, &queue, step).map(|answer| Outcome::Requeued(answer.map(Box::new)))
            })?,
            Raw::Advance { limit } => self.advance(store, limit)?,
            Raw::SetPolicies(policies) => self.set_policies(store, *policies)?,
            Raw::Move(_) => unreachable!("steps are applied at the end of their entry"),
        })
    }

    /// Runs a command that is about a single bucket, if this shard serves it.
    fn one(
        &mut self,
        store: &mut dyn RowStore,
        id: BucketId,
        run: impl FnOnce(&mut Bucket, &mut dyn RowStore) -> Result<Outcome, ReplicaFault>,
    ) -> Result<Outcome, ReplicaFault> {
        if !self.serves(id) {
            return Ok(Outcome::BucketMoved(id));
        }
        self.within(store, id, |bucket, store| {
            if bucket.budget.is_used_up() { Ok(Outcome::OverBudget) } else { run(bucket, store) }
        })
    }

    /// Calls a function for each element of a list, in the bucket that the element belongs to. The elements can
    /// belong to different buckets.
    fn each<'l, T, R, Run>(
        &mut self,
        store: &mut dyn RowStore,
        mut list: List<'l>,
        next: impl Fn(&mut List<'l>) -> Result<Option<T>, MalformedBytes>,
        to: impl Fn(T) -> (BucketId, Run),
    ) -> Result<Vec<Result<R, Refusal>>, ReplicaFault>
    where
        Run: FnOnce(&mut Bucket, &mut dyn RowStore) -> Result<Result<R, Refusal>, ReplicaFault>,
    {
        let mut results = Vec::with_capacity(list.len());
        while let Some(element) = next(&mut list)? {
            let (id, run) = to(element);
            results.push(self.element(store, id, run)?);
        }
        Ok(results)
    }

    /// Runs one element of a list, if this shard serves its bucket.
    fn element<R>(
        &mut self,
        store: &mut dyn RowStore,
        id: BucketId,
        run: impl FnOnce(&mut Bucket, &mut dyn RowStore) -> Result<Result<R, Refusal>, ReplicaFault>,
    ) -> Result<Result<R, Refusal>, ReplicaFault> {
        if !self.serves(id) {
            return Ok(Err(Refusal::BucketMoved(id)));
        }
        self.within(store, id, |bucket, store| {
            if bucket.budget.is_used_up() { Ok(Err(Refusal::OverBudget)) } else { run(bucket, store) }
        })
    }

    /// Returns the buckets that have rows in this shard, by number.
    fn in_use(&self) -> Vec<BucketId> {
        self.buckets.iter().flatten().map(|bucket| bucket.id).collect()
    }

    /// After a change of the wall clock: moves some of the waiting tasks to their new places in the order by time.
    fn move_some(&mut self, store: &mut dyn RowStore) -> Result<(), ReplicaFault> {
        let mut left = MOVED_PER_ENTRY;
        // Retries come first, because a bucket delivers nothing until all of them are in their places.
        let has_retries = |id: &BucketId| {
            self.buckets[usize::from(id.number())].as_ref().is_some_and(|one| one.meta.moves.moves_retries())
        };
        let is_runnable = |id: &BucketId| !self.quarantine.covers(WorkScope::Timers(*id));
        let (retries, others): (Vec<_>, Vec<_>) =
            self.moving.iter().copied().filter(is_runnable).partition(has_retries);
        for id in retries.into_iter().chain(others) {
            let (moved, is_pending) = self.visit(store, id, |bucket, store| {
                let moved = bucket
                    .isolated(WorkScope::Timers(id), |bucket| bucket.move_some(store, left))?
                    .unwrap_or(0);
                Ok((moved, bucket.meta.moves.is_pending()))
            })?;
            if !is_pending {
                self.moving.remove(&id);
            }
            left -= moved;
            if left == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Does what is due because time has passed, such as ending leases and TTLs. Handles at most `limit` rows,
    /// counted over all buckets.
    fn advance(&mut self, store: &mut dyn RowStore, limit: u32) -> Result<Outcome, ReplicaFault> {
        let mut left = limit.min(ADVANCE_ROWS_MAX);
        let (mut more, mut dead) = (false, 0);
        let mut due = Vec::new();
        for id in self.in_use() {
            let deadlines = self.bucket(id).expect("it is in use").deadlines(store)?;
            if deadlines.are_due(self.time.wall) {
                due.push((id, deadlines.urgent.is_some_and(|at| at <= self.time.wall)));
            }
            if deadlines.recheck.is_some_and(|at| at <= self.time.wall) {
                // This changes no rows. So it does not matter that other replicas may have less to do here.
                self.recheck_groups(id, limit);
            }
        }
        // Start with a different bucket each time, so that a busy one cannot take the whole limit again and again.
        let first = self.time.elapsed.0 % u64::from(BUCKETS);
        let split = due.partition_point(|(id, _)| u64::from(id.number()) < first);
        due.rotate_left(split);
        for &(id, is_urgent) in &due {
            if left == 0 {
                more |= is_urgent;
                continue;
            }
            let advanced = self.visit(store, id, |bucket, store| {
                bucket.metered(store, WorkKind::Background, |bucket, store| bucket.advance(store, left))
            })?;
            left -= advanced.rows;
            dead += advanced.dead;
            more |= advanced.more;
        }
        // Nobody waits for this, so it comes after the urgent work of all buckets.
        for (id, _) in due {
            if left == 0 {
                break;
            }
            left -= self.visit(store, id, |bucket, store| bucket.clean_up(store, left))?;
        }
        Ok(Outcome::Advanced { more, dead })
    }

    /// Replaces the policies, unless they are newer. The registry sends every list to every shard,
    /// and a list can arrive late, twice or out of order.
    fn set_policies(
        &mut self,
        store: &mut dyn RowStore,
        policies: Policies,
    ) -> Result<Outcome, ReplicaFault> {
        if policies.replace(&self.policies) {
            self.replace_policies(store, policies)?;
        }
        Ok(Outcome::PoliciesSet(self.policies.version))
    }

    fn replace_policies(
        &mut self,
        store: &mut dyn RowStore,
        mut policies: Policies,
    ) -> Result<(), ReplicaFault> {
        policies.floor = policies.floor.max(self.policies.floor);
        let mut value = Vec::new();
        write_policies(&policies, &mut value);
        store.put(&key::POLICIES, &value);
        self.policies = Arc::new(policies);
        let policies = Arc::clone(&self.policies);
        self.in_use()
            .into_iter()
            .try_for_each(|id| self.visit(store, id, |bucket, store| bucket.adopt_policies(store, &policies)))
    }
}
