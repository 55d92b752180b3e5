//! Checks reads, of tasks that exist and of tasks that do not.
//!
//! A linearizable read shows the final result of all calls that were open when the host died. So if the read agrees
//! with the model, the model takes over what it shows.

use z4_tasks::{LeaseInfo, TaskInfo};
use z4_types::{Millis, TaskId, TaskState, TaskStates};

use super::{ClientModel, End, Lease, read_tag};
use crate::checks::{CheckResult, Violation, ensure};
use crate::report::CoverageCounts;

impl ClientModel {
    /// Checks that a task which a read did not find can have ended by `now`, and notes that it has.
    pub fn absent(&mut self, id: TaskId, now: Millis, reached: &mut CoverageCounts) -> CheckResult {
        let Some(task) = self.tasks.get_mut(&id) else { return Ok(()) };
        if task.end.is_some() {
            return Ok(());
        }
        let expired = task.expires_at.is_some_and(|at| at <= now.max(self.latest));
        let promise_kept = task.maybe_acked || task.maybe_cancelled || expired;
        ensure!(
            promise_kept,
            "P8",
            "task {id} (tag {}) is missing: it was created, and neither acked, cancelled nor expired",
            task.tag
        );
        if task.maybe_acked {
            reached.reach("unanswered ack took effect");
        } else if expired {
            reached.reach("task expired");
        }
        task.end = Some(End::Gone);
        Ok(())
    }

    /// Checks a recent task: it must have had a reason to end, and a confirmed ack must show.
    fn seen_finished(&mut self, info: &TaskInfo, reached: &mut CoverageCounts) -> CheckResult {
        let TaskInfo { id, state, .. } = *info;
        let is_acked = self.tasks[&id].end == Some(End::Acked);
        ensure!(
            !is_acked || state == TaskState::Done,
            "P5",
            "task {id} is {state:?} although its ack returned OK"
        );

        reached.reach("recent task read");
        self.absent(id, info.ended_at.unwrap_or_default(), reached)
    }

    /// Checks a task that a linearizable read has returned, and updates what is known about it.
    pub fn seen(
        &mut self,
        queue: Option<usize>,
        info: &TaskInfo,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let id = info.id;
        let Some(tag) = read_tag(&info.payload) else {
            return Err(Violation::new("T1", format!("task {id} has a payload that nobody pushed")));
        };
        self.know(id, tag)?;
        let wanted = &self.wanted[&tag];
        ensure!(
            wanted.task.payload == info.payload,
            "T1",
            "task {id} has a different payload than the one that was pushed"
        );
        ensure!(
            queue.is_none_or(|queue| queue == wanted.queue),
            "T1",
            "task {id} is in another queue than the one it was pushed to"
        );
        if !TaskStates::OPEN.contains(info.state) {
            return self.seen_finished(info, reached);
        }

        let (latest, timeless) = (self.latest, self.timeless);
        let task = self.tasks.get_mut(&id).expect("known by now");
        ensure!(
            task.end != Some(End::Acked),
            "P5",
            "task {id} (tag {tag}) exists although its ack had returned OK"
        );
        ensure!(
            task.end.is_none(),
            "P5",
            "task {id} (tag {tag}) exists although it had ended: {:?}",
            task.end
        );
        ensure!(
            info.max_attempts == task.max_attempts,
            "T1",
            "task {id} has another limit of attempts than the one that was pushed"
        );
        ensure!(
            info.deliveries >= task.deliveries && info.failures >= task.failures,
            "P8",
            "task {id} has {} deliveries and {} failures, but there were already {} and {}",
            info.deliveries,
            info.failures,
            task.deliveries,
            task.failures
        );
        let is_dead = info.state == TaskState::Dead;
        ensure!(is_dead || !task.dead, "P4", "dead task {id} came back: {:?}", info.state);
        ensure!(!is_dead || info.failures >= info.max_attempts, "P4", "task {id} died too early");
        if let Some(lease) = task.lease.filter(|lease| lease.sure && info.deliveries == task.deliveries) {
            match info.state {
                TaskState::Leased => {
                    // After an outage, the leader may have extended the lease.
                    let held = |found: &LeaseInfo| {
                        !lease.over && found.token == lease.token && (timeless || found.until >= lease.until)
                    };
                    ensure!(
                        info.lease.as_ref().is_some_and(held),
                        "P3",
                        "task {id} is leased as {:?}, but the consumer has {lease:?}",
                        info.lease
                    );
                }
                TaskState::Waiting => {
                    ensure!(
                        lease.over || lease.until <= latest || timeless,
                        "P3",
                        "task {id} is waiting, but token {} is valid until {}",
                        lease.token,
                        lease.until
                    );
                    ensure!(
                        !lease.over || timeless || task.due == Some(info.due),
                        "P8",
                        "task {id} is due at {} but must be due at {:?}",
                        info.due,
                        task.due
                    );
                }
                TaskState::Dead => {}
                TaskState::Done | TaskState::Cancelled | TaskState::Expired => {
                    unreachable!("the task is open")
                }
                // The tasks of plain queues do not wait for others.
                TaskState::Blocked => {
                    ensure!(false, "T1", "task {id} waits for others: {:?}", info.state)
                }
            }
        } else if task.lease.is_none() && info.deliveries == 0 {
            let waits = info.state == TaskState::Waiting && (timeless || Some(info.due) == task.due);
            ensure!(waits, "P8", "task {id} is {:?} but must be waiting until {:?}", info.state, task.due);
        }
        if is_dead && !task.dead {
            reached.reach("task dead");
        }
        // If the task of a lease was never sent, the lease is undone and does not count as a delivery. Only deliveries
        // that a consumer received are certain.
        let leased = info.state == TaskState::Leased;
        let maybe = u32::from(leased);
        task.deliveries = task.deliveries.max(info.deliveries - maybe);
        task.failures = info.failures;
        // An ack that is still on its way can count even after the lease has ended.
        task.maybe_acked &= self.patient;
        task.maybe_cancelled &= self.patient;
        task.dead = is_dead;
        task.expires_at = info.expires_at;
        task.due = Some(info.due);
        task.lease = match info.lease {
            Some(LeaseInfo { until, token, .. }) => {
                let held = task.lease.filter(|lease| lease.ours && lease.token == token);
                let sure = held.is_some_and(|lease| lease.sure || !self.patient);
                let ours = held.is_some();
                Some(Lease { token, until, ours, sure, over: false, is_settled: false, counted: None })
            }
            // The effect of the earlier lease is included in `failures` by now.
            None => task.lease.map(|lease| Lease { sure: true, over: true, counted: Some(false), ..lease }),
        };
        Ok(())
    }
}
