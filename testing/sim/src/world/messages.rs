//! Reads the answers and deliveries of the host, in the order in which it sent them, and checks each.
//!
//! # Caveats
//! - A view is read at once, so it shows exactly what the earlier answers have told.

use z4_store::ReadView;
use z4_task_shard::{Delivery, ViewRows};
use z4_tasks::ListFilter;
use z4_types::{DurationMs, Millis, ShardId};

use super::{CheckResult, Error, HostSimulation, SettleResult, Violation, ensure};
use crate::client::{HeldLease, Message, PendingCall};
use crate::full_api::FullApiWorkload;

/// How many tasks a page of a list has. There are few, so that most lists have several pages.
const PAGE: u32 = 7;
/// How many answered create requests are kept, so that they can be sent again to test that this changes nothing.
const FINISHED_MAX: usize = 16;

impl HostSimulation {
    pub(super) fn read_messages(&mut self) -> CheckResult {
        let shell = self.shell.as_ref().expect("messages come from a host that ran");
        self.model.not_later_than(shell.latest());
        if (1..=self.swarm.host.task_shards).any(|shard| self.digests.tap.has_stepped(ShardId(shard))) {
            self.model.clock_was_set();
        }
        for message in self.clients.messages.take() {
            self.read_message(message)?;
        }
        self.follow_full_api()
    }

    fn answered(&mut self, call: u64) -> PendingCall {
        self.clients.waiting.remove(&call).expect("a call is answered once")
    }

    fn read_message(&mut self, message: Message) -> CheckResult {
        match message {
            Message::Created(call, answer) => {
                let PendingCall::Create(create) = self.answered(call) else {
                    unreachable!("call {call} is a create")
                };
                self.note(format_args!("created {call}: {answer:?}"));
                match answer {
                    Ok(ids) => {
                        if self.model.created_ok(&create.tasks, &ids)? {
                            self.reached.reach("repeat answered as before");
                            if create.life < self.life {
                                self.reached.reach("repeat answered as before, after a restart");
                            }
                        }
                        if create.named && self.clients.finished.len() < FINISHED_MAX {
                            self.clients.finished.push(create);
                        }
                    }
                    Err(Error::Unknown) => self.model.create_unknown(&create.tasks),
                    Err(error) => {
                        if error == Error::DiskFull {
                            self.reached.reach("full disk refused a create");
                        }
                        self.model.create_failed(&create.tasks);
                        if create.named {
                            self.clients.unfinished.push(create);
                        }
                    }
                }
            }
            Message::Settled(call, answer) => {
                let PendingCall::Settle(asked) = self.answered(call) else {
                    unreachable!("call {call} is a settle")
                };
                self.note(format_args!("settled {call}: {answer:?}"));
                match answer {
                    Ok(answers) => {
                        ensure!(answers.len() == asked.len(), "P3", "{} answers to {asked:?}", answers.len());
                        for (settlement, answer) in asked.iter().zip(&answers) {
                            self.model.settled(settlement, answer, &mut self.reached)?;
                            let full = self.shell.as_ref().is_some_and(|shell| shell.is_nearly_full());
                            if full && *answer == Ok(SettleResult::Acked) {
                                self.reached.reach("ack while the disk is full");
                            }
                            if let Ok(SettleResult::Extended(_)) = answer {
                                self.clients
                                    .held
                                    .push(HeldLease { id: settlement.id, token: settlement.token });
                            }
                        }
                    }
                    Err(Error::Unknown) => asked.iter().for_each(|s| self.model.settle_unknown(s)),
                    Err(_) => {
                        self.clients
                            .held
                            .extend(asked.iter().map(|s| HeldLease { id: s.id, token: s.token }));
                    }
                }
            }
            Message::Cancelled(call, answer) => {
                let PendingCall::Cancel(ids) = self.answered(call) else {
                    unreachable!("call {call} is a cancel")
                };
                self.note(format_args!("cancelled {call}: {answer:?}"));
                match answer {
                    Ok(answers) => {
                        for (id, answer) in ids.iter().zip(&answers) {
                            self.model.cancelled(*id, answer, &mut self.reached)?;
                        }
                    }
                    Err(Error::Unknown) => ids.iter().for_each(|id| self.model.cancel_unknown(*id)),
                    Err(_) => {}
                }
            }
            Message::Got(call, answer) => {
                let PendingCall::Get(id) = self.answered(call) else { unreachable!("call {call} is a get") };
                self.note(format_args!("got {call}: {answer:?}"));
                match answer {
                    Ok((_, Some(info))) => self.model.seen(None, &info, &mut self.reached)?,
                    Ok((now, None)) => self.model.absent(id, now, &mut self.reached)?,
                    Err(_) => {}
                }
            }
            Message::Viewed(call, answer) => {
                let PendingCall::List(queue) = self.answered(call) else {
                    unreachable!("call {call} is a list")
                };
                self.note(format_args!("viewed {call}"));
                if let Ok((now, view)) = answer {
                    self.read_list(queue, now, &view)?;
                }
            }
            Message::Counted(call, answer) => {
                self.answered(call);
                self.note(format_args!("counted {call}: {answer:?}"));
                let plain = answer.into_iter().flatten().filter(|(queue, _)| !FullApiWorkload::owns(queue));
                for (_, stats) in plain {
                    self.counted = self.counted.plus(&stats);
                }
            }
            Message::Delivered(queue, lease, tasks) => self.read_deliveries(queue, lease, &tasks)?,
            Message::Closed(consumer) => {
                self.note(format_args!("closed {consumer:?}"));
                self.clients.consumers.remove(&consumer);
            }
        }
        Ok(())
    }

    fn read_deliveries(&mut self, queue: usize, lease: DurationMs, tasks: &[Delivery]) -> CheckResult {
        let order = |task: &Delivery| (task.body.priority, task.pick.due, task.pick.id);
        for two in tasks.windows(2) {
            ensure!(
                order(&two[0]) < order(&two[1]),
                "T10",
                "task {} was delivered before {}, which must come first",
                two[0].pick.id,
                two[1].pick.id
            );
        }
        for task in tasks {
            self.note(format_args!("delivered {:?} until {}", task.pick, task.until));
            if let Some(bound) = self.none_due_before {
                ensure!(
                    task.pick.due >= bound,
                    "LIVE",
                    "task {} was delivered too late: it was due at {}, before {bound}",
                    task.pick.id,
                    task.pick.due
                );
            }
            self.model.delivered(queue, lease, task, &mut self.reached)?;
            self.clients.held.push(HeldLease { id: task.pick.id, token: task.pick.token });
        }
        Ok(())
    }

    /// Reads all tasks of a queue from a view, page by page, and compares them with the model.
    fn read_list(&mut self, queue: usize, now: Millis, view: &ReadView) -> CheckResult {
        let name = self.clients.queues[queue].clone();
        let rows = ViewRows(view);
        let mut after = None;
        let mut listed = Vec::new();
        let found = loop {
            match z4_tasks::list(&rows, &name, ListFilter::default(), after.as_ref(), PAGE) {
                Ok(page) => {
                    listed.extend(page.tasks);
                    after = page.next;
                }
                Err(fault) => return self.unless_excused(&fault.what),
            }
            if after.is_none() {
                break z4_tasks::queue(&rows, &name);
            }
        };
        let open = match found {
            Ok(info) => info.map_or(0, |info| info.stats.waiting + info.stats.leased + info.stats.dead),
            Err(fault) => return self.unless_excused(&fault.what),
        };
        self.note(format_args!("listed {} of {name}", listed.len()));
        ensure!(
            open == listed.len() as u64,
            "STATE",
            "queue {name} has {open} tasks according to its counters, but {} are listed",
            listed.len()
        );
        for info in &listed {
            self.model.seen(Some(queue), info, &mut self.reached)?;
        }
        let mut ids: Vec<_> = listed.iter().map(|info| info.id).collect();
        ids.sort_unstable();
        let missing: Vec<_> = self.model.open(queue).filter(|id| ids.binary_search(id).is_err()).collect();
        for id in missing {
            self.model.absent(id, now, &mut self.reached)?;
        }
        Ok(())
    }

    /// Accepts a failed read if there was a disk error. Otherwise returns a violation.
    fn unless_excused(&self, what: &str) -> CheckResult {
        if !self.disk.is_up() || self.has_eio() {
            return Ok(());
        }
        Err(Violation::new("FAULT", format!("a read failed although the disk had no error: {what}")))
    }
}
