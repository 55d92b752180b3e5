//! Lease: gives the next due tasks of a queue to a consumer.
//!
//! Tasks are ordered by priority, then by due time, then by creation. The rows `S` are sorted like that, so a
//! lease reads them from the front: first those of the most urgent priority, then the next one. If tasks have
//! groups, or gain priority while they wait, the scheduler in `fair.rs` decides which task is next. A task that
//! was never leased before is picked from this row alone; its body is not read. If the TTL of a task is over, it
//! is ended here and not delivered. If the consumer does not handle its type, it is parked (`lease/screening.rs`).
//!
//! # Invariants
//! - A task is never leased before its `next_try`, by the wall clock.
//! - A task is never leased twice at a time: while it is leased, it has no row among the waiting tasks.
//! - A paused queue leases nothing. Limits for concurrency and rate hold for the queue and for each group. A run
//!   of a serial group counts as one task for its concurrency.
//! - One command leases at most `LEASE_TASKS_MAX` tasks, and ends or parks at most as many of each kind.

mod screening;

use std::collections::BTreeMap;

use z4_machine::ReadExt as _;
use z4_types::limits::{
    CONSUMER_NAME_BYTES_MAX, EXPIRES_SOON_MS, LEASE_MS_MAX, LEASE_MS_MIN, LEASE_TASKS_MAX,
    TIME_LIMIT_SLACK_MS,
};
use z4_types::{DurationMs, Millis, QueueName, TaskId};

use crate::bucket::Bucket;
use crate::clock::{BucketTime, Elapsed};
use crate::codec::{RawLease, cut};
use crate::containment::budget::WorkKind;
use crate::counts::prompt::block_of;
use crate::fair::{GroupNumber, Groups, NextDelivery, ReadAhead};
use crate::groups::chunks::GroupLine;
use crate::groups::heads;
use crate::groups::parking::read_parked;
use crate::lifecycle::{Candidate, LeaseTerm, Status};
use crate::outcome::{CommandOutcome, LeaseResult, LeaseStop, LeasedTask};
use crate::queue::Line;
use crate::rows::head::{FirstRow, IndexHead, IndexPoint};
use crate::rows::prefetch::{load, load_lines, load_tasks};
use crate::rows::{ScheduledRow, State, key};
use crate::task_types::{LeaseFilter, TypeHash};
use crate::{ReplicaFault, RowReader, RowStore};
use screening::{Decision, Screening};

/// How many payload bytes of expired tasks one command ends. It chooses all tasks before it reads any of them, so it
/// cannot stop when the work budget is used up. The `Advance` that is due ends the others.
const EXPIRED_BYTES_MAX: u64 = 16 << 20;

/// How many parked lines one command visits. With a thousand parked types, that is enough for sixteen tasks.
const PARKED_VISITS_MAX: usize = 32_000;

/// How many tasks and bytes a `Lease` command may still lease.
struct Budget {
    now: Millis,
    tasks: u32,
    expired: u32,
    /// How many payload bytes the expired tasks may still have.
    expired_bytes: u64,
    bytes_max: u64,
    /// Payload bytes of the tasks chosen so far. `None` before the first task, which may be larger than `bytes_max`.
    bytes: Option<u64>,
    /// Whether a task was left out because it would have exceeded the budget.
    spent: bool,
}

/// The tasks that a lease has taken out of their lines, in order.
#[derive(Default)]
struct Selection {
    candidates: Vec<Candidate>,
    /// The type of each candidate that is to be parked, by its position.
    to_park: BTreeMap<usize, TypeHash>,
    /// A parked task that has the next turn, but whose TTL is over. The scheduler still counts it.
    expired_parked: Option<TaskId>,
    stop: Option<LeaseStop>,
}

impl Budget {
    /// Subtracts a task from the budget. Returns false if it does not fit.
    fn take(&mut self, row: &ScheduledRow) -> bool {
        let bytes = self.bytes.unwrap_or(0).saturating_add(row.payload_bytes.into());
        let fits = if row.ttl_at <= self.now {
            self.expired > 0 && self.expired_bytes > 0
        } else {
            self.tasks > 0 && (self.bytes.is_none() || bytes <= self.bytes_max)
        };
        if !fits {
            self.spent = true;
        } else if row.ttl_at <= self.now {
            self.expired -= 1;
            self.expired_bytes = self.expired_bytes.saturating_sub(row.payload_bytes.into());
        } else {
            self.tasks -= 1;
            self.bytes = Some(bytes);
        }
        fits
    }
}

impl Bucket {
    pub(super) fn lease(
        &mut self,
        store: &mut dyn RowStore,
        command: &RawLease<'_>,
        filter: &LeaseFilter,
    ) -> Result<CommandOutcome, ReplicaFault> {
        let BucketTime { wall, elapsed } = self.time();
        let named = self.named(command.queue);
        let ttl = match command.ttl {
            DurationMs(0) => match named {
                Some((_, queue)) => queue.effective.lease_duration,
                None => self.resolve(command.queue, None).lease_duration,
            },
            ttl => ttl,
        };
        let until = elapsed + DurationMs(ttl.0.clamp(LEASE_MS_MIN, LEASE_MS_MAX));
        let shown_until = self.time().wall_at(until);
        let (queue, room) = match named {
            Some((number, queue))
                if queue.room(elapsed) > 0 && !self.is_reordering(queue) && !self.policies.is_held =>
            {
                (number, queue.room(elapsed))
            }
            _ => {
                let queue = QueueName::new(command.queue).expect("validated when the entry was read");
                return Ok(CommandOutcome::Leased(LeaseResult {
                    queue,
                    until: shown_until,
                    picks: Vec::new(),
                    stop: None,
                }));
            }
        };
        let expired_bytes = match self.is_metered() {
            true if self.budget.is_used_up_for(WorkKind::Background) => 0,
            true => EXPIRED_BYTES_MAX,
            false => u64::MAX,
        };
        let mut budget = Budget {
            now: wall,
            tasks: command.max.min(LEASE_TASKS_MAX).min(room),
            // A task whose TTL may have become longer is left to the `Advance` that is due (`retroactive.rs`).
            expired: if self.queue(queue)?.effective.retroactive { 0 } else { LEASE_TASKS_MAX },
            expired_bytes,
            bytes_max: command.max_bytes,
            bytes: None,
            spent: false,
        };
        let consumer = cut(command.consumer, CONSUMER_NAME_BYTES_MAX);
        let mut screening = Screening::new(filter, consumer, expired_bytes > 0);
        let mut selection = Selection::default();
        let record = self.queue(queue)?;
        if record.groups.is_some() || record.effective.ageing.is_some() || !filter.types.is_all() {
            let takes_runs = self.takes_runs(queue, command)?;
            self.choose(store, queue, takes_runs, &mut screening, &mut budget, &mut selection)?;
        } else {
            for line in record.lines.iter().filter(|line| line.waiting > 0) {
                collect(store, queue, line, &screening, &mut budget, &mut selection)?;
                if budget.spent {
                    break;
                }
            }
        }
        let Selection { candidates, to_park, expired_parked, stop } = selection;
        if store.is_cold() {
            self.prefetch_chosen(store, &candidates);
        }

        self.expect_leases(candidates.len() - to_park.len());
        let mut picks = Vec::with_capacity(candidates.len());
        for (position, candidate) in candidates.into_iter().enumerate() {
            if let Some(task_type) = to_park.get(&position) {
                self.park(store, &candidate, *task_type)?;
            } else if candidate.row.ttl_at <= wall {
                self.expire(store, candidate.id, candidate.group)?;
            } else if !self.die_if_out_of_attempts(store, &candidate)? {
                picks.push(self.deliver(store, &candidate, until, &RawLease { consumer, ..*command })?);
            }
            self.budget.end_step(store);
        }
        self.expect_leases(0);

        if let Some(id) = expired_parked {
            self.expire(store, id, None)?;
        }
        if let Some(first) = picks.first() {
            self.failpoint("lease", queue)?;
            self.queue_mut(queue)?.took(picks.len() as u64, first.token, elapsed);
        }
        let name = self.queue(queue)?.name.clone();
        Ok(CommandOutcome::Leased(LeaseResult { queue: name, until: shown_until, picks, stop }))
    }

    /// Adds the tasks that the scheduler chooses to `selection`, and counts them against the limits of their
    /// groups.
    fn choose(
        &mut self,
        store: &mut dyn RowStore,
        number: u32,
        in_runs: bool,
        screening: &mut Screening<'_>,
        budget: &mut Budget,
        selection: &mut Selection,
    ) -> Result<(), ReplicaFault> {
        self.write_lines(store);
        let (BucketTime { wall, elapsed: now }, ahead_ms) = (self.time(), self.time().ahead_ms());
        let heads = heads(store, number, self.queue(number)?)?;
        self.queue_mut(number)?;
        let queue = self.queues.get_mut(number).expect("it was just marked as changed");
        if !screening.filter.types.is_all() {
            // Parked tasks need a scheduler that lasts. If there are none, the end of the entry drops it.
            queue.groups.get_or_insert_with(|| Box::new(Groups::new(queue.effective.ageing, ahead_ms)));
            self.group_index.add_queue(number);
        }
        let fronts = &mut self.chunks.fronts;
        let mut ungrouped_only;
        let groups = match &mut queue.groups {
            Some(groups) => &mut **groups,
            // There are no groups, only ageing. The scheduler needs no memory of earlier turns for that.
            None => {
                ungrouped_only = Groups::new(queue.effective.ageing, ahead_ms);
                &mut ungrouped_only
            }
        };
        groups.set_ungrouped(heads.into_iter(), now);

        let line = |group, priority| GroupLine { queue: number, group, priority };
        if store.is_cold() {
            // A lease needs the first task of a line, and the one behind it.
            let upcoming = groups.upcoming(now).take(budget.tasks as usize);
            let lines = upcoming.map(|(group, priority, head)| (line(group, priority), head));
            let unread = lines
                .filter(|(line, head)| line.group != GroupNumber::UNGROUPED && !fronts.has(*line, *head, 2));
            load_lines(store, &Vec::from_iter(unread.map(|(line, head)| line.row(head))));
        }

        let mut ahead = ReadAhead::new();
        let mut run = None;
        let mut parked_visits = 0;
        while parked_visits < PARKED_VISITS_MAX
            && let Some(choice) = run.take().or_else(|| groups.next(&screening.filter.types, now))
        {
            parked_visits += groups.parked_visits(choice.group);
            let left = budget.tasks as usize;
            let (row, next) = match choice.parked_line() {
                Some(parked) => read_parked(store, number, choice.group, parked, choice.head)?,
                None => {
                    ahead.take(groups, &choice, left, |choice, from, count, rows| match choice.group {
                        GroupNumber::UNGROUPED => fetch(store, number, choice.priority, from, count, rows),
                        group => fronts.read(store, line(group, choice.priority), from, count, rows),
                    })?
                }
            };

            let (place, id) = (Millis(choice.head.0), TaskId(choice.head.1));
            let is_expired = row.ttl_at <= wall;
            let decision = match left {
                _ if is_expired => Decision::Accept,
                0 => Decision::Stop,
                _ => screening.decide(store, id, &row, choice.parked.is_some())?,
            };
            match decision {
                Decision::Stop => break,
                Decision::LeaveRetry => {
                    selection.stop = Some(LeaseStop::LeftRetry);
                    break;
                }
                Decision::Park(task_type) => {
                    if !groups.park(&choice, task_type, next, now)? {
                        selection.stop = Some(LeaseStop::CannotPark);
                        break;
                    }
                    selection.to_park.insert(selection.candidates.len(), task_type);
                }
                Decision::Accept if !budget.take(&row) => break,
                Decision::Accept if is_expired && choice.parked.is_some() => {
                    selection.expired_parked = Some(id);
                    break;
                }
                Decision::Accept if is_expired => {
                    groups.remove(choice.group, choice.priority, choice.head, || Ok(next), now)?;
                }
                Decision::Accept => {
                    groups.charge(&choice, next, now)?;
                    run = in_runs.then(|| groups.next_in_run(&choice, now)).flatten();
                }
            }

            let group = Some(choice.group).filter(|group| *group != GroupNumber::UNGROUPED);
            if group.is_none() && choice.parked.is_none() {
                // The tasks picked so far are removed below. Then this one is the first of its priority.
                let line = queue.lines.iter().find(|line| line.priority == choice.priority);
                let line = line.expect("it was fed");
                line.head.set(next.map_or(IndexHead::EMPTY, IndexHead::at));
            }
            let NextDelivery { priority, parked, .. } = choice;
            selection.candidates.push(Candidate { group, priority, place, id, row, parked });
        }
        // Remove the ungrouped tasks again: between two leases, the scheduler contains only groups.
        groups.set_ungrouped(std::iter::empty(), now);
        Ok(())
    }

    /// Reads together what delivering these tasks needs. Only the leader needs their bodies, and reads them later.
    fn prefetch_chosen(&self, store: &dyn RowReader, candidates: &[Candidate]) {
        let states = candidates.iter().filter(|task| task.row.has_state).map(|task| key::state(task.id));
        load(store, states, |_, _| None);

        let grouped = candidates.iter().filter(|task| task.group.is_some());
        load(store, grouped.map(|task| key::prompt(task.id.queue(), block_of(task.id))), |_, _| None);

        let expired = candidates.iter().filter(|task| task.row.ttl_at <= self.time().wall);
        load_tasks(store, &Vec::from_iter(expired.map(|task| task.id)), |_| Some(self));
    }

    /// Leases a task, and describes it for its consumer.
    fn deliver(
        &mut self,
        store: &mut dyn RowStore,
        candidate: &Candidate,
        until: Elapsed,
        command: &RawLease<'_>,
    ) -> Result<LeasedTask, ReplicaFault> {
        let Candidate { place, id, row, .. } = *candidate;
        let state = self.lease_one(store, candidate, until, command)?;
        Ok(LeasedTask {
            id,
            token: state.token,
            deliver_at: state.deliver_at,
            due: place,
            deliveries: state.deliveries,
            failures: state.failures,
            interruptions: state.interruptions,
            has_time_limit: state.has_deadline(),
            max_attempts: state.policy.map(|(attempts, _)| attempts),
            payload_bytes: row.payload_bytes,
            expires_soon: row.ttl_at <= self.time().wall + DurationMs(EXPIRES_SOON_MS),
            time_limit: self.time_limit_of(&state)?,
        })
    }

    /// Returns the task's time limit, which defaults to the queue's.
    fn time_limit_of(&self, state: &State) -> Result<Option<DurationMs>, ReplicaFault> {
        let own = Some(state.time_limit).filter(|limit| limit.0 > 0);
        Ok(own.or(self.queue(state.queue)?.effective.time_limit))
    }

    /// Sets the deadline of an attempt that begins now, if there is a time limit, and ends the lease no later. If the
    /// task `may_wait` at its consumer, it gets a little longer.
    #[inline(always)]
    pub(crate) fn start_attempt(&self, state: &mut State, may_wait: bool) -> Result<(), ReplicaFault> {
        if let Some(limit) = self.time_limit_of(state)? {
            let slack = DurationMs(if may_wait { TIME_LIMIT_SLACK_MS } else { 0 });
            let deadline = (self.time().elapsed + limit + slack).min(Elapsed::MAX_NAMEABLE);
            state.status = Status::Leased(LeaseTerm { until: state.lease().until.min(deadline), deadline });
        }
        Ok(())
    }
}

/// Reads up to `count` waiting tasks without a group, starting at `from`.
fn fetch(
    store: &dyn RowReader,
    queue: u32,
    priority: u8,
    from: IndexPoint,
    count: usize,
    rows: &mut Vec<(IndexPoint, ScheduledRow)>,
) -> Result<(), ReplicaFault> {
    let end = rows.len() + count;
    let from = key::schedule(queue, priority, Millis(from.0), TaskId(from.1));
    store.try_scan(&from, &key::schedule_end(queue, priority), |key, value| {
        let (at, id) = key::read_schedule(key)?;
        rows.push(((at.0, id.0), ScheduledRow::read(value)?));
        Ok(rows.len() < end)
    })
}

/// Adds the due tasks of one priority to `selection`, as far as the budget allows. Notes in `line` which task comes
/// next.
fn collect(
    store: &dyn RowReader,
    queue: u32,
    line: &Line,
    screening: &Screening<'_>,
    budget: &mut Budget,
    selection: &mut Selection,
) -> Result<(), ReplicaFault> {
    let candidates = &mut selection.candidates;
    let (at, id) = match line.head.get().first() {
        FirstRow::Nothing => return Ok(()),
        FirstRow::At((at, _)) if Millis(at) > budget.now => return Ok(()),
        FirstRow::At(point) | FirstRow::From(point) => point,
    };
    let from = key::schedule(queue, line.priority, Millis(at), TaskId(id));
    let mut next = IndexHead::EMPTY;
    let first = candidates.len();
    store.try_scan(&from, &key::schedule_end(queue, line.priority), |key, value| {
        let (place, id) = key::read_schedule(key)?;
        let row = ScheduledRow::read(value)?;
        if place <= budget.now && budget.take(&row) {
            candidates.push(Candidate { group: None, priority: line.priority, place, id, row, parked: None });
            return Ok(true);
        }
        next = IndexHead::at((place.0, id.0));
        Ok(false)
    })?;

    for position in first..candidates.len() {
        let Candidate { place, id, row, .. } = candidates[position];
        if row.ttl_at > budget.now && screening.leaves(store, id, &row)? {
            candidates.truncate(position);
            selection.stop = Some(LeaseStop::LeftRetry);
            next = IndexHead::at((place.0, id.0));
            budget.spent = true;
            break;
        }
    }

    // The tasks picked here are removed by the caller. Then the one at which the scan stopped is the first.
    line.head.set(next);
    Ok(())
}
