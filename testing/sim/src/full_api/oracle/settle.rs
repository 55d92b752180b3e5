//! The ends of leases: what a consumer says about a task counts only while its lease is valid. Other leases end when
//! their time is over.

use z4_tasks::EventKind;
use z4_tasks::command::{LeaseVerdict, Settlement};
use z4_tasks::outcome::{CommandRefusal, SettleResult};
use z4_types::limits::{CONSUMER_ABSENCE_MS, LEASE_MS_MAX, LEASE_MS_MIN, SLOW_GROUP_MS_MAX};
use z4_types::{DurationMs, Millis, TaskId};

use super::TaskOracle;
use super::state::{LateAck, ModelTaskState, PauseState, QueueModel, after};
use crate::checks::{CheckResult, ensure};
use crate::report::CoverageCounts;

impl TaskOracle {
    pub(super) fn settled(
        &mut self,
        asked: &[Settlement],
        answers: &[Result<SettleResult, CommandRefusal>],
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        asked.iter().zip(answers).try_for_each(|(one, answer)| match answer {
            Ok(settled) => self.settled_one(one, *settled, reached),
            Err(refusal) => self.settle_refused(one, refusal, reached),
        })
    }

    /// Returns whether the lease that a settlement belongs to is valid. None if that is uncertain, or if the judge
    /// does not check the queue of the task.
    fn holds(&self, one: &Settlement) -> Option<bool> {
        let task = self.sure(one.id)?;
        Some(match task.state {
            ModelTaskState::Leased { token, until } => {
                token == one.token && (one.verdict != LeaseVerdict::Overdue || until <= self.now)
            }
            ModelTaskState::Waiting | ModelTaskState::Dead
                if matches!(one.verdict, LeaseVerdict::Ack | LeaseVerdict::AckWith { .. }) =>
            {
                match task.late_ack {
                    LateAck::Unsure => return None,
                    late_ack => late_ack == LateAck::Of(one.token),
                }
            }
            _ => false,
        })
    }

    fn settle_refused(
        &mut self,
        one: &Settlement,
        refusal: &CommandRefusal,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        ensure!(
            self.holds(one) != Some(true),
            "P3",
            "lease {} of task {} is valid, but its settlement was refused: {refusal}",
            one.token,
            one.id
        );
        if self.tasks.contains_key(&one.id) {
            reached.reach("full-API settlement refused");
        }
        Ok(())
    }

    fn settled_one(
        &mut self,
        one: &Settlement,
        settled: SettleResult,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let (id, now) = (one.id, self.now);
        let Some(holds) = self.holds(one) else {
            if self.tasks.contains_key(&id) {
                // The pause of a group is not in the row of the task.
                self.slow(one, reached);
                self.doubt(id);
            }
            return Ok(());
        };
        let task = &self.tasks[&id];
        ensure!(
            holds,
            "P3",
            "lease {} was settled at {now}, but it is not valid: task {id} is {:?}",
            one.token,
            task.state
        );
        let leased_until =
            if let ModelTaskState::Leased { until, .. } = task.state { Some(until) } else { None };
        let (failures, max_attempts, due) = (task.failures + 1, task.max_attempts, task.due);
        // When the task is due if it is given back. It was due when it was leased, even if the clock was set back since
        // then.
        let returned = if task.is_dated { due } else { due.min(now) };

        if matches!(settled, SettleResult::Retried(_) | SettleResult::Released(_) | SettleResult::Dead)
            && let Some(next) = self.other_holder(id)
        {
            self.slow(one, reached);
            if one.verdict == LeaseVerdict::Unsent {
                self.give_rate_back(id);
            }
            self.yields(id, next);
            self.breaker_may_open(id);
            return Ok(());
        }

        match (&one.verdict, settled) {
            (LeaseVerdict::Ack | LeaseVerdict::AckWith { .. }, SettleResult::Acked) => {
                self.change(id, |task| task.state = ModelTaskState::Ended("its ack"));
                self.queue_of(id).stats.acked += 1;
                self.expect_event(id, EventKind::Acked);
                if leased_until.is_none() {
                    reached.reach("late ack counted");
                }
                reached.reach(match one.verdict {
                    LeaseVerdict::Ack => "full-API task acked",
                    _ => "acked with a result",
                });
            }
            (LeaseVerdict::Nack { .. }, SettleResult::Retried(at)) => {
                ensure!(
                    failures < max_attempts,
                    "P4",
                    "task {id} has failed {failures} times of at most {max_attempts} but is tried again"
                );
                self.slow(one, reached);
                self.queue_of(id).stats.failed += 1;
                self.put_back(id, at, true, reached);
                self.expect_event(id, EventKind::Failed);
                ensure!(
                    self.waits(one, at),
                    "P2",
                    "task {id} is tried again at {at}, which is not when the consumer asked"
                );
            }
            (LeaseVerdict::Nack { reason, .. }, SettleResult::Dead) => {
                let is_final = self.queue_of(id).effective.non_retryable.contains(reason);
                ensure!(
                    is_final || failures >= max_attempts,
                    "P4",
                    "task {id} has failed {failures} times of at most {max_attempts} but is dead"
                );
                if failures < max_attempts {
                    reached.reach("a reason allowed no retry");
                }
                self.slow(one, reached);
                self.queue_of(id).stats.failed += 1;
                self.dies(id, reached);
            }
            (LeaseVerdict::NackDead { .. }, SettleResult::Dead) => {
                self.queue_of(id).stats.failed += 1;
                self.dies(id, reached);
                reached.reach("nacked as dead");
            }
            (LeaseVerdict::Release { delay }, SettleResult::Released(at)) => {
                let wanted = if delay.0 == 0 { returned } else { after(now, *delay) };
                ensure!(at == wanted, "P2", "task {id} was released until {at}, not until {wanted}");
                if delay.0 > 0 || self.tasks[&id].failures > 0 {
                    self.put_back(id, at, false, reached);
                } else {
                    self.change(id, |task| (task.state, task.due) = (ModelTaskState::Waiting, at));
                }
                self.expect_event(id, EventKind::Released);
            }
            (LeaseVerdict::Unsent, SettleResult::Released(at)) => {
                ensure!(
                    at == returned,
                    "P2",
                    "task {id} was not sent; it must be due at {returned} again, not at {at}"
                );
                self.change(id, |task| task.deliveries -= 1);
                self.give_rate_back(id);
                if self.tasks[&id].failures > 0 {
                    self.put_back(id, at, false, reached);
                } else {
                    self.change(id, |task| (task.state, task.due) = (ModelTaskState::Waiting, at));
                }
                self.expect_event(id, EventKind::Released);
                reached.reach("full-API task not sent");
            }
            (
                LeaseVerdict::Lost | LeaseVerdict::Silent | LeaseVerdict::Overdue,
                SettleResult::Retried(at),
            ) => {
                self.had_time(one, leased_until)?;
                self.change(id, |task| task.late_ack = LateAck::Of(one.token));
                ensure!(
                    failures < max_attempts && at == now,
                    "P4",
                    "task {id} of a lost consumer has failed {failures} times of at most {max_attempts} and is due at {at}, not at {now}"
                );
                self.queue_of(id).stats.lease_expired += 1;
                self.put_back(id, at, true, reached);
                self.expect_event(id, EventKind::Failed);
                reached.reach("full-API consumer lost");
            }
            (LeaseVerdict::Lost | LeaseVerdict::Silent | LeaseVerdict::Overdue, SettleResult::Dead) => {
                self.had_time(one, leased_until)?;
                self.change(id, |task| task.late_ack = LateAck::Of(one.token));
                ensure!(
                    failures >= max_attempts,
                    "P4",
                    "task {id} has failed {failures} times of at most {max_attempts} but is dead"
                );
                self.queue_of(id).stats.lease_expired += 1;
                self.dies(id, reached);
            }
            (
                LeaseVerdict::Extend { ttl } | LeaseVerdict::ExtendWith { ttl, .. },
                SettleResult::Extended(until),
            ) => {
                let of_queue = self.queue_of(id).effective.lease_duration;
                let ttl = if ttl.0 == 0 { of_queue } else { *ttl };
                let wanted = now + DurationMs(ttl.0.clamp(LEASE_MS_MIN, LEASE_MS_MAX));
                ensure!(
                    until == wanted,
                    "P3",
                    "the lease of task {id} was extended until {until}, not until {wanted}"
                );
                self.change(id, |task| task.state = ModelTaskState::Leased { token: one.token, until });
                if let LeaseVerdict::ExtendWith { .. } = one.verdict {
                    reached.reach("extended with progress");
                }
            }
            (LeaseVerdict::Spare { ttl }, SettleResult::Extended(until)) => {
                let wanted = (now + DurationMs(ttl.0.max(LEASE_MS_MIN))).max(leased_until.unwrap_or(now));
                ensure!(
                    until == wanted,
                    "P3",
                    "the lease of task {id} was spared until {until}, not until {wanted}"
                );
                self.change(id, |task| task.state = ModelTaskState::Leased { token: one.token, until });
                reached.reach("lease spared after an outage");
            }
            (verdict, settled) => ensure!(false, "P3", "task {id}: wrong answer to {verdict:?}: {settled:?}"),
        }
        if !matches!(settled, SettleResult::Extended(_)) {
            self.breaker_may_open(id);
        }
        Ok(())
    }

    fn give_rate_back(&mut self, id: TaskId) {
        let now = self.now;
        let group = self.tasks[&id].group.clone();
        let queue = self.queue_of(id);
        queue.meter.give_back();
        if let Some(group) = group {
            queue.meter_of(&group, now).give_back();
        }
    }

    /// Checks that a consumer was given enough time to reconnect before its leases were ended.
    fn had_time(&self, one: &Settlement, until: Option<Millis>) -> CheckResult {
        if until.is_some_and(|until| until <= self.now) {
            return Ok(());
        }
        let met =
            self.owners.get(&(one.id.bucket(), one.token)).and_then(|owner| self.last_leased.get(owner));
        ensure!(
            met.is_some_and(|met| self.elapsed.since(*met).0 >= CONSUMER_ABSENCE_MS),
            "GONE",
            "lease {} of task {} was ended at {} because its consumer was gone, but that was last seen at {met:?}",
            one.token,
            one.id,
            self.elapsed
        );
        Ok(())
    }

    /// Returns whether `at` is a correct time for the next try of a failed task: the one that its consumer asked
    /// for, or any time from now on if it did not ask.
    fn waits(&self, one: &Settlement, at: Millis) -> bool {
        match &one.verdict {
            LeaseVerdict::Nack { delay: Some(delay), .. } => at == after(self.now, *delay),
            _ => at >= self.now,
        }
    }

    fn slow(&mut self, one: &Settlement, reached: &mut CoverageCounts) {
        if let LeaseVerdict::Nack { slow_group: Some(span), .. } = &one.verdict {
            self.rest_group(one.id, after(self.now, DurationMs(span.0.min(SLOW_GROUP_MS_MAX))));
            reached.reach("group slowed");
        }
    }

    fn rest_group(&mut self, id: TaskId, until: Millis) {
        if let Some(group) = self.tasks[&id].group.clone() {
            self.queue_of(id).rest(&group, until);
        }
    }

    /// Puts a task back into its queue when its lease has ended. If the task failed and its group is serial, the
    /// others in the group wait until it is tried again.
    fn put_back(&mut self, id: TaskId, at: Millis, failed: bool, reached: &mut CoverageCounts) {
        let task = &self.tasks[&id];
        let (queue, group) = (&self.queues[&task.queue], task.group.as_deref());
        let serial = group.filter(|group| queue.rules(group).serial);
        let is_unsure = serial.is_some_and(|group| self.is_unsure(queue, group));
        let holds = serial.is_some_and(|group| self.hold(queue, group).is_none());
        if is_unsure {
            self.doubt(id);
        }
        if holds {
            reached.reach("serial group waits for a retry");
        }
        self.change(id, |task| {
            task.state = ModelTaskState::Waiting;
            task.failures += u32::from(failed);
            if holds {
                task.held = Some(at);
            } else {
                task.is_dated &= !failed && at == task.due;
                task.due = at;
            }
        });
    }

    /// If a group is no longer serial, the others in the group do not have to wait for a failed task any more, and
    /// this one waits for its next try like any other task. `perhaps`: an `Advance` stopped at its limit, so this
    /// may happen later.
    pub(super) fn release_groups(&mut self, perhaps: bool, reached: &mut CoverageCounts) {
        let is_loose = |queue: &QueueModel, id: &TaskId| {
            let task = &self.tasks[id];
            let is_serial = task.group.as_deref().is_some_and(|group| queue.rules(group).serial);
            task.held.is_some() && task.state == ModelTaskState::Waiting && !is_serial
        };
        let all = self.queues.values().flat_map(|queue| queue.open.iter().map(move |id| (queue, id)));
        let loose: Vec<TaskId> = all.filter(|(queue, id)| is_loose(queue, id)).map(|(_, id)| *id).collect();
        for id in loose {
            if perhaps {
                self.doubt(id);
                continue;
            }
            self.change(id, |task| task.due = task.held.take().unwrap_or(task.due));
            reached.reach("a group is not held up any more");
        }
    }

    fn dies(&mut self, id: TaskId, reached: &mut CoverageCounts) {
        self.change(id, |task| {
            task.state = ModelTaskState::Dead;
            task.failures += 1;
            task.expires = None;
        });
        self.expect_event(id, EventKind::Dead);
        reached.reach("full-API task dead");
    }

    /// Notes that the delivery of a task has ended. So the circuit breaker of its queue may have opened or closed,
    /// which is then read from the rows.
    fn breaker_may_open(&mut self, id: TaskId) {
        let queue = self.queue_of(id);
        if queue.has_breaker && queue.pause != PauseState::Asked {
            queue.pause = PauseState::Unsure;
        }
    }

    /// Ends the leases and tasks whose time is over. If `more` is set, the command stopped at its limit, so it is
    /// uncertain which of them have ended.
    pub(super) fn advanced(&mut self, more: bool, reached: &mut CoverageCounts) {
        let now = self.now;
        let mut open: Vec<TaskId> = self.queues.values().flat_map(|queue| &queue.open).copied().collect();
        // They are handled in the order in which the leases end, because the first failed task of a serial group
        // holds up the others.
        open.sort_by_key(|id| match self.tasks[id].state {
            ModelTaskState::Leased { until, token } => Some((until, token)),
            _ => None,
        });
        for id in open {
            let Some(task) = self.sure(id) else { continue };
            let lapses = matches!(task.state, ModelTaskState::Leased { until, .. } if until <= now);
            let expires = task.state != ModelTaskState::Dead && task.expires.is_some_and(|at| at <= now);
            if !lapses && !expires {
                continue;
            }
            // Of two tasks with a key, we do not know which one the command has found first.
            if more || self.other_holder(id).is_some() {
                self.doubt(id);
                self.breaker_may_open(id);
                continue;
            }
            if expires {
                self.change(id, |task| task.state = ModelTaskState::Ended("its TTL"));
                self.queue_of(id).stats.expired += 1;
                self.expect_event(id, EventKind::Expired);
                reached.reach("full-API task expired");
                continue;
            }
            let is_last = task.failures + 1 >= task.max_attempts;
            if let ModelTaskState::Leased { token, .. } = task.state {
                self.change(id, |task| task.late_ack = LateAck::Of(token));
            }
            self.queue_of(id).stats.lease_expired += 1;
            if is_last {
                self.dies(id, reached);
            } else {
                self.put_back(id, now, true, reached);
                self.expect_event(id, EventKind::Failed);
            }
            self.breaker_may_open(id);
            reached.reach("full-API lease expired");
        }
        self.release_groups(more, reached);
        if more {
            self.doubt_notified();
        } else {
            self.notify_all(reached);
        }
        self.spread_doubts();
    }
}
