//! Leases: every task that is delivered may be delivered (P2, P3, P5, LIMIT, PAUSE), in the right order (ORDER), and a
//! lease takes as many tasks as it can (IDLE).

use z4_tasks::EventKind;
use z4_tasks::outcome::{LeaseResult, LeaseStop, LeasedTask};
use z4_types::limits::{LEASE_MS_MAX, LEASE_MS_MIN, LEASE_TASKS_MAX};
use z4_types::{DurationMs, Millis, QueueName, TaskId};

use super::TaskOracle;
use super::state::{LateAck, ModelTaskState, PauseState, QueueModel, TaskModel};
use crate::checks::{CheckResult, ensure};
use crate::report::CoverageCounts;

impl TaskOracle {
    pub(super) fn leased(
        &mut self,
        name: &QueueName,
        max: u32,
        max_bytes: u64,
        ttl: DurationMs,
        leased: &LeaseResult,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        for pick in &leased.picks {
            let newest = self.tokens.entry(pick.id.bucket()).or_default();
            ensure!(
                pick.token > *newest,
                "P3",
                "the lease token {} of task {} is not higher than the one before, {}",
                pick.token,
                pick.id,
                newest
            );
            *newest = pick.token;
        }
        let now = self.now;
        let Some(queue) = self.queue(name) else { return Ok(()) };
        let ttl = if ttl.0 == 0 { queue.effective.lease_duration } else { ttl };
        let until = now + DurationMs(ttl.0.clamp(LEASE_MS_MIN, LEASE_MS_MAX));
        ensure!(leased.until == until, "P3", "a lease ends at {} but must end at {until}", leased.until);
        match queue.pause {
            PauseState::Asked => {
                ensure!(leased.picks.is_empty(), "PAUSE", "queue {name} is paused but delivers tasks");
                return Ok(());
            }
            PauseState::Breaker(until) => {
                let most = usize::from(until <= now);
                ensure!(
                    leased.picks.len() <= most,
                    "PAUSE",
                    "the circuit breaker of queue {name} is open until {until}, but {} tasks were delivered",
                    leased.picks.len()
                );
                if !leased.picks.is_empty() {
                    reached.reach("breaker tried a delivery");
                }
            }
            PauseState::No | PauseState::Unsure => {}
        }
        self.doubt_expired(name);
        for pick in &leased.picks {
            self.pick(name, pick, leased, reached)?;
        }

        // A lease ends early at a retry that it leaves to another consumer.
        if leased.stop == Some(LeaseStop::LeftRetry) {
            return Ok(());
        }
        self.nothing_idle(name, max, max_bytes, &leased.picks, reached)
    }

    /// Notes that expired tasks of a queue may have ended: while a lease command looks for tasks, it ends the
    /// expired ones that it finds.
    fn doubt_expired(&mut self, name: &QueueName) {
        let now = self.now;
        let expired = |id: &&TaskId| {
            let task = &self.tasks[*id];
            task.state == ModelTaskState::Waiting
                && task.expires.is_some_and(|at| at <= now)
                && task.due <= now
        };
        let expired: Vec<TaskId> = self.queues[name].open.iter().filter(expired).copied().collect();
        expired.into_iter().for_each(|id| self.doubt(id));
    }

    fn pick(
        &mut self,
        name: &QueueName,
        pick: &LeasedTask,
        leased: &LeaseResult,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let now = self.now;
        let id = pick.id;
        self.leases.insert((id.bucket(), pick.token), (id, leased.until));
        let Some(task) = self.sure(id) else {
            ensure!(self.tasks.contains_key(&id), "T1", "task {id} was delivered but never created");
            return Ok(());
        };
        ensure!(
            task.state.is_open(),
            "P5",
            "task {id} was delivered although it had ended ({:?})",
            task.state
        );
        let on = &task.waits.on;
        ensure!(
            task.state != ModelTaskState::Blocked,
            "AFTER",
            "task {id} was delivered although it waits for {on:?}"
        );
        ensure!(
            task.state == ModelTaskState::Waiting,
            "P3",
            "task {id} was delivered although it is {:?}",
            task.state
        );
        ensure!(task.due <= now, "P2", "task {id} was delivered at {now} but is due at {}", task.due);
        ensure!(
            task.queue == *name,
            "T1",
            "task {id} of queue {} was delivered from queue {name}",
            task.queue
        );
        let found = (pick.due, pick.deliveries, pick.failures, u64::from(pick.payload_bytes));
        let known = (task.due, task.deliveries + 1, task.failures, task.payload);
        ensure!(
            found == known,
            "P4",
            "task {id} was delivered with due, deliveries, failures and bytes {found:?}, but they must be {known:?}"
        );
        let group = task.group.clone();
        self.in_order(name, id)?;
        self.within_limits(name, id, group.as_deref(), reached)?;
        self.change(id, |task| {
            task.deliveries += 1;
            task.late_ack = LateAck::None;
            task.state = ModelTaskState::Leased { token: pick.token, until: leased.until };
            task.held = None;
        });
        self.expect_event(id, EventKind::Leased);
        let stats = &mut self.queue_of(id).stats;
        stats.deliveries += 1;
        stats.redelivered += u64::from(pick.deliveries > 1);
        reached.reach("full-API task delivered");
        Ok(())
    }

    /// Checks that one more task of the queue and of its group may be leased.
    fn within_limits(
        &mut self,
        name: &QueueName,
        id: TaskId,
        group: Option<&str>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let now = self.now;
        let out = self.leased_count(name, None);
        let in_group = group.map_or(0, |group| self.leased_count(name, Some(group)));
        if let Some((by, priority, until)) =
            group.and_then(|group| self.surely_held(&self.queues[name], group))
        {
            ensure!(
                self.tasks[&id].priority == priority && until <= now || self.doubted.contains(&by),
                "ORDER",
                "task {id} was delivered although task {by} holds up its group until {until}"
            );
        }
        let queue = self.queues.get_mut(name).expect("looked at above");
        if let Some(limit) = queue.effective.concurrency {
            ensure!(
                out < u64::from(limit),
                "LIMIT",
                "task {id} was delivered although {out} tasks of queue {name} are leased and the limit is {limit}"
            );
            reached.reach("delivered within a concurrency limit");
        }
        ensure!(queue.meter.take(now), "LIMIT", "task {id} exceeds the rate of queue {name}");
        if queue.effective.rate.is_some() {
            reached.reach("delivered within a rate limit");
        }
        let Some(group) = group else { return Ok(()) };
        let rules = queue.rules(group);
        ensure!(
            !rules.serial || in_group == 0,
            "LIMIT",
            "task {id} was delivered although group {group} of queue {name} is serial and has {in_group} leased tasks"
        );
        if let Some(limit) = rules.concurrency {
            ensure!(
                in_group < u64::from(limit),
                "LIMIT",
                "task {id} was delivered although {in_group} tasks of group {group} of queue {name} are leased and the limit is {limit}"
            );
            reached.reach("delivered within a group's concurrency limit");
        }
        ensure!(
            !queue.rests(group, now),
            "LIMIT",
            "task {id} was delivered although group {group} of queue {name} is stopped until {}",
            queue.rests[group]
        );
        ensure!(
            queue.meter_of(group, now).take(now),
            "LIMIT",
            "task {id} exceeds the rate of group {group} of queue {name}"
        );
        if rules.serial {
            reached.reach("serial group delivered");
        }
        if rules.rate.is_some() {
            reached.reach("delivered within a group's rate limit");
        }
        Ok(())
    }

    /// Returns how many tasks of a queue or of one of its groups are certainly leased.
    fn leased_count(&self, name: &QueueName, group: Option<&str>) -> u64 {
        let open = self.queues[name].open.iter().filter_map(|id| self.sure(*id));
        let of_it = open.filter(|task| group.is_none() || task.group.as_deref() == group);
        of_it.filter(|task| matches!(task.state, ModelTaskState::Leased { .. })).count() as u64
    }

    /// Checks that no other task had to be delivered first: an older one of the same group and priority, or a more
    /// urgent one.
    fn in_order(&self, name: &QueueName, id: TaskId) -> CheckResult {
        let queue = &self.queues[name];
        let this = &self.tasks[&id];
        for other in &queue.open {
            let Some(task) = self.sure(*other).filter(|task| task.state == ModelTaskState::Waiting) else {
                continue;
            };
            if *other == id || task.due > self.now {
                continue;
            }
            let same_list = task.group == this.group && task.priority == this.priority;
            ensure!(
                !same_list || (this.due, id) < (task.due, *other),
                "ORDER",
                "task {id}, due at {}, was delivered before task {other}, due at {}",
                this.due,
                task.due
            );
            ensure!(
                task.priority >= this.priority
                    || queue.effective.ageing.is_some()
                    || !self.is_free(queue, task),
                "ORDER",
                "task {id} of priority {} was delivered before task {other} of priority {}",
                this.priority,
                task.priority
            );
        }
        Ok(())
    }

    /// Returns the failed task for which the other tasks of a serial group have to wait, with its priority and the
    /// time of its next try.
    pub(super) fn hold(&self, queue: &QueueModel, group: &str) -> Option<(TaskId, u8, Millis)> {
        queue.open.iter().find_map(|id| {
            let task = &self.tasks[id];
            let until = task.held.filter(|_| task.group.as_deref() == Some(group))?;
            Some((*id, task.priority, until))
        })
    }

    /// Like [`Self::hold`], but ignores a task whose TTL is over. Such a task is ended when its turn comes, without
    /// an event in this entry.
    fn surely_held(&self, queue: &QueueModel, group: &str) -> Option<(TaskId, u8, Millis)> {
        self.hold(queue, group).filter(|(id, _, until)| {
            *until > self.now || self.tasks[id].expires.is_none_or(|at| at > self.now)
        })
    }

    /// Returns whether the state of any task in a group is uncertain.
    pub(super) fn is_unsure(&self, queue: &QueueModel, group: &str) -> bool {
        self.doubted
            .iter()
            .any(|id| queue.open.contains(id) && self.tasks[id].group.as_deref() == Some(group))
    }

    /// Returns whether the group of a waiting task certainly allows it to be delivered.
    fn is_free(&self, queue: &QueueModel, task: &TaskModel) -> bool {
        let Some(group) = task.group.as_deref() else { return true };
        let rules = queue.rules(group);
        let most = if rules.serial { Some(1) } else { rules.concurrency };
        let out = || self.leased_count(&task.queue, Some(group));
        let hold = self.hold(queue, group);
        rules.rate.is_none()
            && !self.is_unsure(queue, group)
            && hold.is_none_or(|(_, priority, until)| priority == task.priority && until <= self.now)
            && !queue.rests(group, self.now)
            && most.is_none_or(|most| out() < u64::from(most))
    }

    /// If a lease command returned fewer tasks than it could, checks that no other task could have been delivered.
    fn nothing_idle(
        &self,
        name: &QueueName,
        max: u32,
        max_bytes: u64,
        picks: &[LeasedTask],
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let queue = &self.queues[name];
        let is_open = queue.pause == PauseState::No && queue.effective.rate.is_none();
        let out = self.leased_count(name, None);
        let has_room = queue.effective.concurrency.is_none_or(|limit| out < u64::from(limit));
        let in_doubt = self.is_reordering || queue.open.iter().any(|id| self.doubted.contains(id));
        if !is_open || !has_room || in_doubt || picks.len() as u64 >= u64::from(max.min(LEASE_TASKS_MAX)) {
            return Ok(());
        }
        let picked: u64 = picks.iter().map(|pick| u64::from(pick.payload_bytes)).sum();
        for id in &queue.open {
            let task = &self.tasks[id];
            if task.state != ModelTaskState::Waiting || task.due > self.now || !self.is_free(queue, task) {
                continue;
            }
            // Any of them may have been too large for the rest of the lease.
            if !picks.is_empty() && picked.saturating_add(task.payload) > max_bytes {
                return Ok(());
            }
        }
        let idle = queue.open.iter().find(|id| {
            let task = &self.tasks[*id];
            task.state == ModelTaskState::Waiting && task.due <= self.now && self.is_free(queue, task)
        });
        ensure!(
            idle.is_none(),
            "IDLE",
            "a lease for {max} tasks returned only {}, although task {} of queue {name} could have been delivered",
            picks.len(),
            idle.copied().unwrap_or_default()
        );
        if !picks.is_empty() {
            reached.reach("lease took all due tasks");
        }
        Ok(())
    }
}
