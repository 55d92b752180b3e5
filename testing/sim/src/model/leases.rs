//! Checks deliveries and settlements: who may have a task, and what a settlement may do.
//!
//! # Caveats
//! - A lease may not reach its consumer because that is gone. The model notices this only by the numbers in the next
//!   delivery, or in a read.

use z4_task_shard::Delivery;
use z4_tasks::command::{DueTime, LeaseVerdict, Settlement};
use z4_tasks::outcome::{CommandRefusal, SettleResult};
use z4_types::{DurationMs, Millis};

use super::{ClientModel, End, Lease, first_due, read_tag};
use crate::checks::{CheckResult, Violation, ensure};
use crate::report::CoverageCounts;

impl ClientModel {
    /// Checks a delivered task, whose lease has the duration `ttl`.
    pub fn delivered(
        &mut self,
        queue: usize,
        ttl: DurationMs,
        delivery: &Delivery,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let Delivery { pick, until, body, .. } = delivery;
        let (id, now) = (pick.id, Millis(until.0.saturating_sub(ttl.0)));
        self.deliveries += 1;
        let Some(tag) = read_tag(&body.payload) else {
            return Err(Violation::new("T1", format!("task {id} has a payload that nobody pushed")));
        };
        self.know(id, tag)?;
        let wanted = &self.wanted[&tag];
        ensure!(
            wanted.task.payload == body.payload,
            "T1",
            "task {id} has a different payload than the one that was pushed"
        );
        ensure!(
            wanted.task.metadata == body.metadata.to_vec()
                && wanted.task.priority.unwrap_or_default() == body.priority,
            "T1",
            "task {id} has different metadata or another priority than the ones that were pushed"
        );
        ensure!(
            wanted.queue == queue,
            "T1",
            "task {id} of queue {} was delivered from queue {queue}",
            wanted.queue
        );
        let bucket = id.bucket();
        let logged = self.logged.entry(bucket).or_default();
        let timeless = self.timeless;
        ensure!(
            timeless || now >= *logged,
            "P2",
            "bucket {bucket}: the time went back from {logged} to {now}"
        );
        ensure!(
            now <= self.latest || timeless,
            "P2",
            "bucket {bucket}: the time is {now}, but it cannot be later than {}",
            self.latest
        );
        *logged = now;
        let newest = self.tokens.entry(bucket).or_default();
        ensure!(
            pick.token > *newest,
            "P3",
            "task {id}: token {} is not higher than the one before, {newest}",
            pick.token
        );
        *newest = pick.token;

        let task = self.tasks.get_mut(&id).expect("known by now");
        ensure!(
            task.end != Some(End::Acked),
            "P5",
            "task {id} (tag {tag}) was delivered again after its ack had returned OK"
        );
        ensure!(
            task.end.is_none(),
            "P5",
            "task {id} (tag {tag}) was delivered after it had ended: {:?}",
            task.end
        );
        ensure!(!task.dead, "P4", "task {id} was delivered although it is dead");
        ensure!(now >= pick.due, "P2", "task {id} was delivered at {now} but is due at {}", pick.due);
        let first_due = first_due(&wanted.task, id);
        let is_dated = matches!(wanted.task.due, DueTime::At(_));
        ensure!(
            now >= first_due || timeless && (!is_dated || pick.deliveries > 1),
            "P2",
            "task {id} was delivered at {now} but is due at {first_due}"
        );
        if let Some(due) = task.due.filter(|_| !timeless) {
            ensure!(now >= due, "P2", "task {id} was delivered at {now} but is due at {due}");
            let nothing_between =
                pick.deliveries == task.deliveries + 1 && task.lease.is_none_or(|lease| lease.over);
            ensure!(
                !nothing_between || pick.due == due,
                "P8",
                "task {id} is due at {}, not at {due}",
                pick.due
            );
        }
        ensure!(
            task.expires_at.is_none_or(|at| now < at),
            "P4",
            "task {id} was delivered at {now}, after it had expired"
        );
        ensure!(
            pick.failures < task.max_attempts && pick.failures < pick.deliveries,
            "P4",
            "task {id} was delivered for the {}. time although it has failed {} times of at most {}",
            pick.deliveries,
            pick.failures,
            task.max_attempts
        );
        ensure!(
            pick.deliveries > task.deliveries && pick.failures >= task.failures,
            "P11",
            "task {id} has {} deliveries and {} failures, but before this delivery there were {} and {}",
            pick.deliveries,
            pick.failures,
            task.deliveries,
            task.failures
        );
        if let Some(before) = task.lease {
            let ended = before.over || !before.sure || before.until <= now || timeless;
            ensure!(
                ended,
                "P3",
                "task {id} was delivered at {now} with token {}, but token {} is valid until {}",
                pick.token,
                before.token,
                before.until
            );
            if pick.deliveries == task.deliveries + 1 {
                let lapsed = !before.over && before.sure;
                if lapsed {
                    reached.reach("lease expired");
                }
                if let Some(counted) = before.counted.or(lapsed.then_some(true)) {
                    let expected = task.failures + u32::from(counted);
                    ensure!(
                        pick.failures == expected,
                        "P11",
                        "task {id} has {} failures but must have {expected}",
                        pick.failures
                    );
                }
            }
        }
        if pick.deliveries > 1 {
            reached.reach("redelivered");
        } else if pick.due > id.created_at() {
            reached.reach("delayed task delivered");
        }
        (task.deliveries, task.failures) = (pick.deliveries, pick.failures);
        // The task was delivered again, so no earlier ack or cancel has ended it. An earlier ack can no longer do so,
        // because its lease is over. In a cluster, an earlier cancel request still can.
        (task.maybe_acked, task.maybe_cancelled) = (false, self.patient && task.maybe_cancelled);
        task.due = Some(pick.due);
        task.lease = Some(Lease {
            token: pick.token,
            until: *until,
            ours: true,
            sure: true,
            over: false,
            is_settled: false,
            counted: None,
        });
        Ok(())
    }

    /// Checks the answer to a settlement.
    pub fn settled(
        &mut self,
        settlement: &Settlement,
        answer: &Result<SettleResult, CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let Settlement { id, token, verdict, .. } = settlement;
        let (latest, timeless) = (self.latest, self.timeless);
        let Some(task) = self.tasks.get_mut(id) else {
            return Err(Violation::new(
                "T1",
                format!("a settlement of task {id}, which was never delivered"),
            ));
        };
        let current = task.lease.as_mut().filter(|lease| lease.token == *token);
        let settled = match answer {
            Ok(settled) => settled,
            Err(CommandRefusal::NotFound(_)) => return self.absent(*id, latest, reached),
            Err(refusal) => {
                let lost = matches!(refusal, CommandRefusal::LeaseLost { .. });
                ensure!(lost, "T1", "task {id}: wrong answer to {verdict:?}: {refusal}");
                reached.reach("stale settlement refused");
                if let Some(lease) = current {
                    let ended = lease.over || !lease.sure || lease.until <= latest || task.dead || timeless;
                    ensure!(
                        ended,
                        "P3",
                        "task {id}: token {token} was refused but is valid until {}",
                        lease.until
                    );
                }
                return Ok(());
            }
        };
        let Some(lease) = current else {
            return Err(Violation::new(
                "P3",
                format!(
                    "task {id}: {verdict:?} was accepted with token {token}, but the lease is {:?}",
                    task.lease
                ),
            ));
        };
        let is_late_ack =
            !lease.is_settled && matches!(verdict, LeaseVerdict::Ack | LeaseVerdict::AckWith { .. });
        ensure!(
            !lease.over || is_late_ack,
            "P3",
            "task {id}: {verdict:?} was accepted, but token {token} was already settled"
        );

        ensure!(
            task.end.is_none(),
            "P5",
            "task {id}: {verdict:?} was accepted, but the task has ended: {:?}",
            task.end
        );
        lease.is_settled = !matches!(settled, SettleResult::Extended(_));
        let attempts_left = task.failures + 1 < task.max_attempts;
        match (verdict, settled) {
            (LeaseVerdict::Ack | LeaseVerdict::AckWith { .. }, SettleResult::Acked) => {
                self.acks.sure += 1;
                // A late ack also counts for a task that has died of its lease.
                (lease.over, task.end, task.dead) = (true, Some(End::Acked), false);
            }
            (LeaseVerdict::Nack { .. }, SettleResult::Retried(at)) => {
                self.nacks.sure += 1;
                ensure!(
                    attempts_left,
                    "P4",
                    "task {id} is tried again although it has failed {} times",
                    task.failures + 1
                );
                (lease.over, lease.counted, task.due) = (true, Some(true), Some(*at));
            }
            (LeaseVerdict::Nack { .. }, SettleResult::Dead) => {
                self.nacks.sure += 1;
                ensure!(
                    !attempts_left,
                    "P4",
                    "task {id} is dead although it has failed only {} times",
                    task.failures + 1
                );
                (lease.over, task.dead) = (true, true);
                task.expires_at = None;
                reached.reach("task dead");
            }
            (LeaseVerdict::Release { delay }, SettleResult::Released(at)) => {
                ensure!(
                    delay.0 > 0 || timeless || task.due.is_none_or(|due| due == *at),
                    "P11",
                    "task {id} was released until {at}, but it is due at {:?}",
                    task.due
                );
                (lease.over, lease.counted, task.due) = (true, Some(false), Some(*at));
            }
            (
                LeaseVerdict::Extend { .. } | LeaseVerdict::ExtendWith { .. },
                SettleResult::Extended(until),
            ) => lease.until = *until,
            _ => {
                return Err(Violation::new(
                    "P3",
                    format!("task {id}: {verdict:?} is answered by {settled:?}"),
                ));
            }
        }
        Ok(())
    }

    /// Notes that a settlement was not answered.
    pub fn settle_unknown(&mut self, settlement: &Settlement) {
        let Settlement { id, token, verdict, .. } = settlement;
        match verdict {
            LeaseVerdict::AckIfLeased | LeaseVerdict::Withhold { .. } | LeaseVerdict::Throttle { .. } => {
                unreachable!("no consumer of this workload sends these")
            }
            LeaseVerdict::Ack | LeaseVerdict::AckWith { .. } | LeaseVerdict::AckThen { .. } => {
                self.acks.unknown += 1
            }
            LeaseVerdict::Nack { .. } | LeaseVerdict::NackDead { .. } => self.nacks.unknown += 1,
            LeaseVerdict::Release { .. }
            | LeaseVerdict::Unsent
            | LeaseVerdict::Lost
            | LeaseVerdict::Overdue
            | LeaseVerdict::Silent
            | LeaseVerdict::Renew { .. }
            | LeaseVerdict::Spare { .. }
            | LeaseVerdict::Alone { .. }
            | LeaseVerdict::Extend { .. }
            | LeaseVerdict::ExtendWith { .. } => {}
        }
        let Some(task) = self.tasks.get_mut(id) else { return };
        let Some(lease) = task.lease.as_mut().filter(|lease| lease.token == *token && !lease.is_settled)
        else {
            return;
        };
        if lease.over {
            // Only an ack can come late.
            task.maybe_acked |= matches!(verdict, LeaseVerdict::Ack | LeaseVerdict::AckWith { .. });
            return;
        }
        lease.sure = false;
        match verdict {
            LeaseVerdict::Ack | LeaseVerdict::AckWith { .. } => task.maybe_acked = true,
            // The task may have a new due time, or may be dead.
            LeaseVerdict::Nack { .. } | LeaseVerdict::NackDead { .. } | LeaseVerdict::Release { .. } => {
                task.due = None
            }
            // Only the host itself sends the other verdicts.
            _ => {}
        }
    }
}
