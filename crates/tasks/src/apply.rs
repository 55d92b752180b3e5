//! Applying a log entry to the state machine.
//!
//! An entry is a list of commands. Each of them goes to the bucket that has its queue or its task, and returns an
//! outcome for the caller. The files in `apply/` contain one command each.
//!
//! Every replica applies the same entries, and must arrive at the same rows and the same outcomes. So nothing here
//! asks a clock or draws a random number; the time comes from the entry. If the caller made a mistake, the outcome
//! contains a [`CommandRefusal`](crate::outcome::CommandRefusal). A [`ReplicaFault`] means damage or a bug (ADR-0067).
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
mod visibility;

pub(crate) use update::DebouncedTimes;

use std::sync::Arc;

use z4_machine::bug_log::WorkScope;
use z4_types::{BUCKETS, BucketId, ShardTime};

use crate::apply::create::Arrival;
use crate::bucket::Bucket;
use crate::codec::{EntryReader, MalformedBytes, RawCommand, RawList, plain_entry};
use crate::command::TargetTask;
use crate::containment::budget::WorkKind;
use crate::machine::TaskMachine;
use crate::outcome::{CommandOutcome, CommandRefusal};
use crate::rows::{key, write_policies};
use crate::settings::Policies;
use crate::transfer::copy::TrackedStore;
use crate::workflow::link::DependencyStatuses;
use crate::{ReplicaFault, RowStore};

/// The largest number of rows that one `Advance` handles, even if it asks for more. This takes a few milliseconds.
const ADVANCE_ROWS_MAX: u32 = 10_000;

/// How many tasks each entry looks at, and moves if needed, after a change of the wall clock. This takes a few
/// milliseconds.
const MOVED_PER_ENTRY: usize = 1_000;

impl TaskMachine {
    /// Applies one log entry, and returns one outcome per command, in order. An empty entry, which every new leader
    /// writes, changes nothing.
    ///
    /// # Errors
    /// If the bytes are not an entry, or if storage fails. Do not use the machine after that.
    pub fn apply(
        &mut self,
        store: &mut dyn RowStore,
        entry: &[u8],
    ) -> Result<Vec<CommandOutcome>, ReplicaFault> {
        self.ended_attempts.clear();
        if entry.is_empty() {
            return Ok(Vec::new());
        }
        let Some(mut copier) = self.copier.take() else { return self.apply_entry(store, entry) };
        let outcomes = self.apply_entry(&mut TrackedStore { store, copier: &mut copier }, entry)?;
        self.copier = Some(copier).filter(|copier| self.is_sending(copier.attempt) && !copier.is_overrun());
        Ok(outcomes)
    }

    fn apply_entry(
        &mut self,
        store: &mut dyn RowStore,
        entry: &[u8],
    ) -> Result<Vec<CommandOutcome>, ReplicaFault> {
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
                outcomes.push(CommandOutcome::Rejected);
                continue;
            }

            self.running = Some(position);
            match RawCommand::read(bytes)? {
                command if self.is_quarantined(&command) => outcomes.push(CommandOutcome::Rejected),
                RawCommand::Move(step) => steps.push((position as usize, step)),
                command => outcomes.push(self.apply_one(store, command)?),
            }
            self.running = None;
        }

        self.trim_recent(store)?;
        self.finish(store, 0)?;
        for (at, step) in steps {
            outcomes.insert(at, CommandOutcome::MoveState(Box::new(self.take_step(store, *step)?)));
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

    fn apply_one(
        &mut self,
        store: &mut dyn RowStore,
        command: RawCommand<'_>,
    ) -> Result<CommandOutcome, ReplicaFault> {
        let (of, named) = (BucketId::of, BucketId::of_name);
        Ok(match command {
            RawCommand::Create(create) => self.one(store, named(create.queue), |bucket, store| {
                bucket.create(store, create, &DependencyStatuses::new(), Arrival::Push)
            })?,
            RawCommand::CreateLinked(standings, create) => {
                self.one(store, named(create.queue), |bucket, store| {
                    bucket.create(store, create, &standings, Arrival::Push)
                })?
            }
            RawCommand::Import(import) => {
                self.one(store, of(&import.queue), |bucket, store| bucket.import(store, &import))?
            }
            RawCommand::Link(step) => CommandOutcome::Linked(self.link_step(store, step)?),
            // Leases come last in an entry, so expensive commands would starve them. They limit their own work.
            RawCommand::Lease(lease, filter) => match named(lease.queue) {
                id if self.serves(id) => {
                    self.within(store, id, |bucket, store| bucket.lease(store, &lease, &filter))?
                }
                id => CommandOutcome::BucketMoved(id),
            },
            RawCommand::Settle(list) => {
                CommandOutcome::Settled(self.each(store, list, RawList::next_settlement, |one| {
                    (one.id.bucket(), move |bucket, store| bucket.settle(store, one))
                })?)
            }
            RawCommand::Cancel(list) => {
                CommandOutcome::Cancelled(self.each(store, list, RawList::next_id, |id| {
                    (id.bucket(), move |bucket, store| bucket.cancel(store, id))
                })?)
            }
            RawCommand::CancelIf(list) => {
                CommandOutcome::Cancelled(self.each(store, list, RawList::next_target, |target| {
                    (target.which.bucket(), move |bucket, store| bucket.cancel_if(store, &target))
                })?)
            }
            RawCommand::PurgeIf(list) => {
                CommandOutcome::Cancelled(self.each(store, list, RawList::next_target, |target| {
                    (target.which.bucket(), move |bucket, store| bucket.purge_if(store, &target))
                })?)
            }
            RawCommand::Redrive(list) => CommandOutcome::Redriven(self.each(
                store,
                list,
                RawList::next_redrive,
                |(target, delay)| {
                    (target.which.bucket(), move |bucket, store| bucket.redrive(store, &target, delay))
                },
            )?),
            RawCommand::RunNow(list) => {
                CommandOutcome::MadeDue(self.each(store, list, RawList::next_target, |target| {
                    (target.which.bucket(), move |bucket, store| bucket.run_now(store, target))
                })?)
            }
            RawCommand::Update(update) => {
                self.one(store, update.target.which.bucket(), |bucket, store| {
                    bucket.update(store, &update).map(CommandOutcome::Updated)
                })?
            }
            RawCommand::FreeKey { queue, key } => self.one(store, named(queue), |bucket, store| {
                bucket.free_reserved_key(store, queue, key).map(CommandOutcome::KeyFreed)
            })?,
            RawCommand::SetQueue(set) => self.one(store, of(&set.queue), |bucket, store| {
                bucket.set_queue(store, &set).map(CommandOutcome::QueueSet)
            })?,
            RawCommand::DeleteQueue { queue, etag } => self.one(store, named(queue), |bucket, store| {
                bucket.delete_queue(store, queue, etag).map(CommandOutcome::QueueDeleted)
            })?,
            RawCommand::Pause(pause) => self.one(store, of(&pause.queue), |bucket, store| {
                bucket.pause(store, &pause).map(CommandOutcome::QueuePaused)
            })?,
            RawCommand::Purge(purge) => self.one(store, of(&purge.queue), |bucket, store| {
                bucket.purge(store, &purge).map(CommandOutcome::Purged)
            })?,
            RawCommand::Erase(erase) => self.one(store, of(&erase.queue), |bucket, store| {
                bucket.erase(store, &erase).map(CommandOutcome::Erased)
            })?,
            RawCommand::SetGroup(set) => self.one(store, of(&set.queue), |bucket, store| {
                bucket.set_group(store, &set).map(CommandOutcome::GroupSet)
            })?,
            RawCommand::SetSchedule(set) => self.one(store, of(&set.queue), |bucket, store| {
                bucket.set_schedule(store, *set).map(CommandOutcome::ScheduleSet)
            })?,
            RawCommand::DeleteSchedule { queue, name, etag } => {
                self.one(store, named(queue), |bucket, store| {
                    bucket.delete_schedule(store, queue, name, etag).map(CommandOutcome::ScheduleDeleted)
                })?
            }
            RawCommand::PauseSchedule(pause) => self.one(store, of(&pause.queue), |bucket, store| {
                bucket.pause_schedule(store, &pause).map(CommandOutcome::SchedulePaused)
            })?,
            RawCommand::RunSchedule(run) => self.one(store, of(&run.queue), |bucket, store| {
                bucket.run_schedule(store, &run).map(CommandOutcome::ScheduleRun)
            })?,
            RawCommand::Fire(fire) => self.one(store, of(&fire.queue), |bucket, store| {
                bucket.fire(store, &fire).map(CommandOutcome::SlotFired)
            })?,
            RawCommand::Offer(offer) => self.one(store, of(&offer.queue), |bucket, store| {
                bucket.take_offer(store, *offer).map(|taken| CommandOutcome::Taken(Box::new(taken)))
            })?,
            RawCommand::Withdraw(withdrawal) => self.one(store, of(&withdrawal.queue), |bucket, store| {
                bucket.withdraw(store, withdrawal).map(CommandOutcome::Withdrawn)
            })?,
            RawCommand::ForgetOutgoing(id, rows) => self.one(store, id, |bucket, store| {
                bucket.forget_outgoing(store, &rows).map(|()| CommandOutcome::Changed(Ok(())))
            })?,
            RawCommand::SendBack(tasks) => {
                let send = |(target, to): (TargetTask, _)| {
                    self.element(store, target.which.bucket(), |bucket, store| {
                        bucket.send_back(store, &target, to)
                    })
                };
                CommandOutcome::Cancelled(tasks.into_iter().map(send).collect::<Result<_, _>>()?)
            }
            RawCommand::OpenBatch(open) => self.one(store, of(&open.queue), |bucket, store| {
                bucket.open_batch(store, *open).map(CommandOutcome::BatchOpened)
            })?,
            RawCommand::Batch(id, step) => self.one(store, step.bucket(id), |bucket, store| {
                bucket.batch_step(store, id, step).map(CommandOutcome::Changed)
            })?,
            RawCommand::Requeue(queue, step) => self.one(store, of(&queue), |bucket, store| {
                bucket
                    .requeue(store, &queue, step)
                    .map(|answer| CommandOutcome::Requeued(answer.map(Box::new)))
            })?,
            RawCommand::Advance { limit } => self.advance(store, limit)?,
            RawCommand::SetPolicies(policies) => self.set_policies(store, *policies)?,
            RawCommand::Move(_) => unreachable!("steps are applied at the end of their entry"),
        })
    }

    /// Runs a command that is about a single bucket, if this shard serves it.
    fn one(
        &mut self,
        store: &mut dyn RowStore,
        id: BucketId,
        run: impl FnOnce(&mut Bucket, &mut dyn RowStore) -> Result<CommandOutcome, ReplicaFault>,
    ) -> Result<CommandOutcome, ReplicaFault> {
        if !self.serves(id) {
            return Ok(CommandOutcome::BucketMoved(id));
        }
        self.within(store, id, |bucket, store| {
            if bucket.budget.is_used_up() { Ok(CommandOutcome::OverBudget) } else { run(bucket, store) }
        })
    }

    /// Calls a function for each element of a list, in the bucket that the element belongs to. The elements can
    /// belong to different buckets.
    fn each<'l, T, R, Run>(
        &mut self,
        store: &mut dyn RowStore,
        mut list: RawList<'l>,
        next: impl Fn(&mut RawList<'l>) -> Result<Option<T>, MalformedBytes>,
        to: impl Fn(T) -> (BucketId, Run),
    ) -> Result<Vec<Result<R, CommandRefusal>>, ReplicaFault>
    where
        Run: FnOnce(&mut Bucket, &mut dyn RowStore) -> Result<Result<R, CommandRefusal>, ReplicaFault>,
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
        run: impl FnOnce(&mut Bucket, &mut dyn RowStore) -> Result<Result<R, CommandRefusal>, ReplicaFault>,
    ) -> Result<Result<R, CommandRefusal>, ReplicaFault> {
        if !self.serves(id) {
            return Ok(Err(CommandRefusal::BucketMoved(id)));
        }
        self.within(store, id, |bucket, store| {
            if bucket.budget.is_used_up() { Ok(Err(CommandRefusal::OverBudget)) } else { run(bucket, store) }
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
    fn advance(&mut self, store: &mut dyn RowStore, limit: u32) -> Result<CommandOutcome, ReplicaFault> {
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
        Ok(CommandOutcome::Advanced { more, dead })
    }

    /// Replaces the policies, unless they are newer. The registry sends every list to every shard,
    /// and a list can arrive late, twice or out of order.
    fn set_policies(
        &mut self,
        store: &mut dyn RowStore,
        policies: Policies,
    ) -> Result<CommandOutcome, ReplicaFault> {
        if policies.replace(&self.policies) {
            self.replace_policies(store, policies)?;
        }
        Ok(CommandOutcome::PoliciesSet(self.policies.version))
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
