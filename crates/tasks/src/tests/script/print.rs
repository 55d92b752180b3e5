//! Prints the results of commands.

use std::fmt::Write as _;

use super::Runner;
use super::line::Line;
use super::numbers::number;
use crate::command::{Command, OnDependencyFailure, TargetTask, TaskRef};
use crate::outcome::{CommandOutcome, CommandRefusal, CreatedTask, SettleResult, UpdatedTask};
use crate::{LeaseInfo, TaskInfo, hydrate};

impl Runner {
    pub(super) fn config(&mut self, line: &Line<'_>) {
        let Some(config) = self.machine.config(&line.queue()) else { return self.say("no such queue") };
        let set: Vec<&str> = config.settings.fields().names().collect();
        let effective = &config.effective;
        let mut text = format!("etag={} set=[{}]", config.etag, set.join(" "));
        write!(
            text,
            " lease={} max={} prio={} keep={}:{:?} ttl={:?} backlog={:?}",
            effective.lease_duration.0,
            effective.max_attempts,
            effective.priority.0,
            effective.retention.age.0,
            effective.retention.count,
            effective.ttl.map(|ttl| ttl.0),
            effective.max_backlog
        )
        .expect("to a string");
        if let Some(paused) = config.paused {
            write!(text, " paused since={} note={:?} by={:?}", paused.since.0, paused.note, paused.author)
                .expect("to a string");
            if let Some(until) = paused.until {
                write!(text, " until={}", until.0).expect("to a string");
            }
        }
        self.say(text);
    }

    fn updated(&mut self, target: &TargetTask, result: &Result<UpdatedTask, CommandRefusal>) {
        let text = match result {
            Ok(UpdatedTask { etag, next_try, .. }) => format!("etag={etag} due at {}", next_try.0),
            Err(refusal) => refused(refusal),
        };
        self.say(format_args!("task {} {text}", name(target)));
    }

    pub(super) fn print(&mut self, command: &Command, outcome: &CommandOutcome) {
        if self.print_schedule(outcome) {
            return;
        }
        match outcome {
            CommandOutcome::Created(results) => {
                let mut text = String::from("created");
                if let Some(Err(refusal)) = results.first()
                    && results.iter().all(|result| result.as_ref() == Err(refusal))
                {
                    return self.say(refused(refusal));
                }
                for made in results {
                    let CreatedTask { id, existed } = match made {
                        Ok(made) => made,
                        Err(refusal) => {
                            write!(text, " ({})", refused(refusal)).expect("to a string");
                            continue;
                        }
                    };
                    let there = if *existed { " (was there)" } else { "" };
                    write!(text, " {}{there}", number(id)).expect("to a string");
                }
                self.say(text);
            }
            CommandOutcome::Leased(leased) => {
                let Command::Lease { consumer, .. } = command else { panic!("an answer to a lease") };
                if leased.picks.is_empty() {
                    self.say(format_args!("{consumer} <- nothing due"));
                }
                if leased.picks.len() > 10 {
                    self.say(format_args!("{consumer} <- {} tasks", leased.picks.len()));
                }
                let bodies = hydrate(&self.store, &leased.picks).expect("reads");
                for (pick, body) in leased.picks.iter().zip(bodies) {
                    let body = body.expect("just picked");
                    assert_eq!(body.payload.len(), pick.payload_bytes as usize);
                    self.tokens.insert(pick.id, pick.token);
                    if leased.picks.len() > 10 {
                        continue;
                    }
                    if matches!(command, Command::Lease { is_managed: true, .. }) {
                        self.say(format_args!("care: {:?}", body.care));
                    }
                    self.say(format_args!(
                        "{consumer} <- task {} token={} due={} delivery={} failures={} until={}",
                        number(pick.id),
                        pick.token,
                        pick.due.0,
                        pick.deliveries,
                        pick.failures,
                        leased.until.0
                    ));
                }
            }
            CommandOutcome::Settled(results) => {
                let Command::Settle(settlements) = command else { panic!("an answer to a settle") };
                for (settlement, result) in settlements.iter().zip(results) {
                    let task = number(settlement.id);
                    let text = match result {
                        Ok(SettleResult::Acked) => "acked".into(),
                        Ok(SettleResult::Retried(at)) => format!("due again at {}", at.0),
                        Ok(SettleResult::Released(at)) => format!("released, due again at {}", at.0),
                        Ok(SettleResult::Dead) => "dead".into(),
                        Ok(SettleResult::Extended(until)) => format!("leased until {}", until.0),
                        Err(refusal) => refused(refusal),
                    };
                    self.say(format_args!("task {task} {text}"));
                }
            }
            CommandOutcome::Cancelled(results) if matches!(command, Command::SendBack(_)) => {
                self.say(results[0].as_ref().map_or_else(refused, |()| "sent back".into()));
            }
            CommandOutcome::Cancelled(results) => {
                let names: Vec<String> = match command {
                    Command::Cancel(ids) => ids.iter().map(|id| number(id).to_string()).collect(),
                    Command::CancelIf(targets) | Command::PurgeIf(targets) => {
                        targets.iter().map(name).collect()
                    }
                    _ => panic!("an answer to a cancel"),
                };
                for (name, result) in names.iter().zip(results) {
                    let text = result.as_ref().map_or_else(refused, |()| "cancelled".into());
                    self.say(format_args!("task {name} {text}"));
                }
            }
            CommandOutcome::Advanced { more, dead } => {
                self.say(if *more { "advanced, more to do" } else { "advanced" });
                if *dead > 0 {
                    self.say(format_args!("dead with it: {dead}"));
                }
            }
            CommandOutcome::QueueSet(result) => self.say(match result {
                Ok(set) => {
                    format!("{} etag={}", if set.created { "queue created" } else { "queue set" }, set.etag)
                }
                Err(refusal) => refused(refusal),
            }),
            CommandOutcome::QueueDeleted(result) => {
                self.say(result.as_ref().map_or_else(refused, |()| "queue deleted".into()));
            }
            CommandOutcome::PoliciesSet(version) => self.say(format_args!("policies of version {version}")),
            CommandOutcome::KeyFreed(result) => {
                self.say(result.as_ref().map_or_else(refused, |()| "freed".into()))
            }
            CommandOutcome::QueuePaused(result) => {
                let Command::Pause(pause) = command else { panic!("an answer to a pause") };
                let done = if pause.paused { "paused" } else { "resumed" };
                self.say(result.as_ref().map_or_else(refused, |()| done.into()));
            }
            CommandOutcome::Updated(result) => {
                let Command::UpdateTask(update) = command else { panic!("an answer to an update") };
                self.updated(&update.target, result);
            }
            CommandOutcome::MadeDue(results) => {
                let Command::RunNow(targets) = command else { panic!("an answer to a run now") };
                targets.iter().zip(results).for_each(|(target, result)| self.updated(target, result));
            }
            CommandOutcome::Redriven(results) => {
                let Command::Redrive(targets) = command else { panic!("an answer to a redrive") };
                for ((target, _), result) in targets.iter().zip(results) {
                    let text =
                        result.as_ref().map_or_else(refused, |at| format!("redriven, due at {}", at.0));
                    self.say(format_args!("task {} {text}", name(target)));
                }
            }
            CommandOutcome::GroupSet(result) => self.say(match result {
                Ok(set) => format!(
                    "group set: weight={:?} serial={:?} conc={:?} rate={:?}",
                    set.weight,
                    set.serial,
                    set.concurrency,
                    set.rate.map(|rate| (rate.billionths / 1_000_000, rate.burst))
                ),
                Err(refusal) => refused(refusal),
            }),
            CommandOutcome::ScheduleSet(_)
            | CommandOutcome::ScheduleDeleted(_)
            | CommandOutcome::SchedulePaused(_)
            | CommandOutcome::ScheduleRun(_)
            | CommandOutcome::SlotFired(_) => unreachable!("printed above"),
            CommandOutcome::BatchOpened(Ok(id)) => self.say(format_args!("opened batch {}", number(id))),
            CommandOutcome::Changed(Ok(())) => self.say("ok"),
            CommandOutcome::Requeued(Ok(requeue)) => self.say(format!(
                "requeue {} {:?}: {} of {}",
                requeue.id, requeue.state, requeue.moved, requeue.total
            )),
            CommandOutcome::Erased(Ok(progress)) => self.say(format_args!("erased {}", progress.erased)),
            CommandOutcome::Withdrawn(Ok(())) => self.say("withdrawn"),
            CommandOutcome::Withdrawn(Err(receipt)) => {
                self.say(format_args!("not withdrawn: {} taken", receipt.rows.len()));
            }
            CommandOutcome::Requeued(Err(refusal))
            | CommandOutcome::Erased(Err(refusal))
            | CommandOutcome::BatchOpened(Err(refusal))
            | CommandOutcome::Changed(Err(refusal)) => self.say(refused(refusal)),
            CommandOutcome::Rejected => unreachable!("scripts have no remedies"),
            CommandOutcome::OverBudget => unreachable!("scripts have only small tasks"),
            CommandOutcome::Taken(_) => unreachable!("`send` prints this"),
            CommandOutcome::MoveState(_)
            | CommandOutcome::BucketMoved(_)
            | CommandOutcome::Linked(_)
            | CommandOutcome::LinksTooOld => {
                unreachable!("scripts have a single shard")
            }
            CommandOutcome::Purged(result) => {
                self.say(result.as_ref().map_or_else(refused, |purged| format!("purged {}", purged.count)));
            }
        }
    }
}

fn name(target: &TargetTask) -> String {
    match &target.which {
        TaskRef::Id(id) => number(id).to_string(),
        TaskRef::Key { queue, key } => format!("{queue}:{key}"),
    }
}

pub(super) fn refused(refusal: &CommandRefusal) -> String {
    match refusal {
        CommandRefusal::NotFound(_) => "refused: not found".into(),
        CommandRefusal::TooManyQueues(queues) => format!("refused: {queues} queues already"),
        CommandRefusal::RequestReused { then, now } => {
            format!("refused: the request was of {then} tasks, not {now}")
        }
        CommandRefusal::LeaseLost { token, .. } => format!("refused: lease {token} is lost"),
        CommandRefusal::TaskChanged { etag, given, .. } => format!("refused: etag is {etag}, not {given}"),
        CommandRefusal::TaskLeased { until, .. } => format!("refused: leased until {}", until.0),
        CommandRefusal::KeyTaken { key, id } => format!("refused: task {} has key {key}", number(id)),
        CommandRefusal::KeyLeased { key, id, until } => {
            format!("refused: task {} has key {key}, leased until {}", number(id), until.0)
        }
        CommandRefusal::KeyUsed { key, id, until } => {
            format!("refused: task {} keeps key {key} until {}", number(id), until.0)
        }
        CommandRefusal::TaskBlocked { blockers, first, .. } => {
            format!("refused: waits for {blockers}, first {}", number(first))
        }
        CommandRefusal::AfterUnknown(id) => format!("refused: task {} is not there", number(id)),
        CommandRefusal::AfterFuture(id) => format!("refused: task {} is not created yet", number(id)),
        CommandRefusal::AfterElsewhere(id) => format!("refused: task {} is elsewhere", number(id)),
        CommandRefusal::AfterFailed(id) => format!("refused: task {} has failed", number(id)),
        CommandRefusal::KeyConflict { key, id, conflict } => {
            format!("refused: task {} has key {key}: {conflict:?}", number(id))
        }
        CommandRefusal::AfterForgotten(id) => {
            format!("refused: the outcome of task {} is forgotten", number(id))
        }
        CommandRefusal::BatchNotRejoinable(id) => {
            format!("refused: batch {} has finished without it", number(id))
        }
        CommandRefusal::IdTaken(_) => "refused: another task has its id".into(),
        CommandRefusal::TaskDead(_) => "refused: dead".into(),
        CommandRefusal::TaskNotDead(_) => "refused: not dead".into(),
        other => format!("refused: {other}"),
    }
}

pub(super) fn describe(info: &TaskInfo) -> String {
    let mut text = format!("task {} in {}: ", number(info.id), info.queue);
    text += info.state.name();
    if let Some(LeaseInfo { until, token, consumer }) = &info.lease {
        write!(text, " until={} token={token} by={consumer}", until.0).expect("to a string");
    }
    if info.blockers > 0 {
        write!(text, " by {}", info.blockers).expect("to a string");
    }
    if let Some(at) = info.ended_at {
        write!(text, " since={}", at.0).expect("to a string");
    }
    write!(
        text,
        " at={} prio={} created={} deliveries={} failures={}/{}",
        info.deliver_at.0,
        info.priority.0,
        info.created_at.0,
        info.deliveries,
        info.failures,
        info.max_attempts
    )
    .expect("to a string");
    if let Some(next) = info.next_try().filter(|next| *next != info.deliver_at) {
        write!(text, " next={}", next.0).expect("to a string");
    }
    if let Some(group) = &info.group {
        write!(text, " group={group}").expect("to a string");
    }
    if !info.after.is_empty() {
        let after: Vec<String> = info.after.iter().map(|id| number(id).to_string()).collect();
        let policy = if info.on_failure == OnDependencyFailure::Run { "(run)" } else { "" };
        write!(text, " after={}{policy}", after.join(",")).expect("to a string");
    }
    if info.interruptions > 0 {
        write!(text, " interruptions={}", info.interruptions).expect("to a string");
    }
    if let Some(at) = info.expires_at {
        write!(text, " expires={}", at.0).expect("to a string");
    }
    if let Some(error) = &info.last_error {
        let cut: String = error.chars().take(40).collect();
        write!(text, " error={cut:?}({})", error.len()).expect("to a string");
    }
    if let Some(progress) = &info.progress {
        write!(text, " progress={progress}").expect("to a string");
    }
    if let Some(bytes) = info.result_bytes {
        write!(text, " result={bytes}").expect("to a string");
    }
    if let Some(key) = &info.key {
        write!(text, " key={key}").expect("to a string");
    }
    for (key, value) in &info.metadata {
        write!(text, " {key}:{value}").expect("to a string");
    }
    if !info.payload.is_empty() {
        let cut = &info.payload[..info.payload.len().min(20)];
        write!(text, " payload={}({})", String::from_utf8_lossy(cut), info.payload.len())
            .expect("to a string");
    }
    text
}
