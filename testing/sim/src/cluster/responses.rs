//! Reads what a host has sent to clients. Each answer gets its place in the log and is added to the history.
//!
//! # Caveats
//! - A view is read as soon as it arrives, from the host that sent it.

use std::sync::Arc;

use z4_host::{Error, Idempotency, RetryState};
use z4_store::ReadView;
use z4_task_shard::ViewRows;
use z4_tasks::outcome::SettleResult;
use z4_tasks::{ListFilter, QueueStats, TaskInfo};
use z4_types::{ErrorKind, Index, QueueName, ShardId};

use super::ClusterSimulation;
use super::clients::{PendingRequest, RequestKind};
use super::history::ClientObservation;
use super::messages::{CallId, Message};
use crate::checks::{CheckResult, Violation, ensure};
use crate::client::HeldLease;
use crate::full_api::FullApiWorkload;

/// How many tasks a page of a list has. There are few, so that most lists have several pages.
const PAGE: u32 = 7;
/// How many answered create requests are kept, so that they can be sent again to test that this changes nothing.
const FINISHED_MAX: usize = 16;

impl ClusterSimulation {
    /// Handles all answers and deliveries that host `at` has sent to clients.
    pub(super) fn read_messages(&mut self, at: usize) -> CheckResult {
        let messages = self.nodes[at].messages.take();
        if self.now() < self.nodes[at].cut_off_until {
            self.lose_messages(at, messages);
            return Ok(());
        }
        // The place of an answer that was caused by an entry is the next mark of its shard.
        let mut unplaced = Vec::new();
        let mut closed = Vec::new();
        for message in messages {
            match message {
                Message::Applied(shard, index) => {
                    self.nodes[at].placed.insert(shard, index);
                    for message in std::mem::take(&mut unplaced) {
                        self.read_message(at, message, Some((shard, index)))?;
                    }
                }
                message if message.tells_of_an_entry() => unplaced.push(message),
                // A leadership that was lost during a turn closes its consumers between the deliveries and the mark.
                message @ Message::Closed(_) if !unplaced.is_empty() => closed.push(message),
                message => self.read_message(at, message, None)?,
            }
        }
        // The host died while it applied an entry, after it had sent some of the answers.
        for message in unplaced {
            let call = message.call().unwrap_or(0);
            let consumer = match &message {
                Message::Delivered(id, _) => self.clients.consumers.get(id).map(|consumer| consumer.shard),
                _ => None,
            };
            let Some(shard) = self.clients.waiting.get(&call).map(|waiting| waiting.shard).or(consumer)
            else {
                continue;
            };
            let index = self.place(at, shard).next();
            self.read_message(at, message, Some((shard, index)))?;
        }
        closed.into_iter().try_for_each(|message| self.read_message(at, message, None))
    }

    /// Drops the messages from host `at` to clients, because the network between them is cut.
    fn lose_messages(&mut self, at: usize, messages: Vec<Message>) {
        for message in messages {
            if let Message::Applied(shard, index) = message {
                self.nodes[at].placed.insert(shard, index);
            } else if let Some(call) = message.call() {
                self.clients.answer_lost(call);
                self.reached.reach("answer lost on its way to a client");
            }
        }
    }

    /// Removes the request with the id `call` from those that wait for an answer, and returns it. `None` if it was
    /// given up, for example because its host has died.
    fn answered(&mut self, call: CallId) -> Option<PendingRequest> {
        self.clients.waiting.remove(&call)
    }

    fn place(&self, at: usize, shard: ShardId) -> Index {
        self.nodes[at].placed.get(&shard).copied().unwrap_or_default()
    }

    fn read_message(&mut self, at: usize, message: Message, place: Option<(ShardId, Index)>) -> CheckResult {
        match message {
            Message::Applied(..) => unreachable!("marks are not read"),
            Message::Created(call, answer) => {
                let Some(waiting) = self.answered(call) else { return Ok(()) };
                self.note(format_args!("created {call} by {at} at {place:?}: {answer:?}"));
                let RequestKind::Create(create) = &waiting.asked else {
                    unreachable!("call {call} is a create")
                };
                match answer {
                    Ok(ids) => {
                        ids.iter().flatten().for_each(|id| self.clients.learn(*id));
                        let told = ClientObservation::Created(Arc::clone(&create.tasks), ids);
                        self.tell(&waiting, place, told)?;
                        if create.named && self.clients.finished.len() < FINISHED_MAX {
                            self.clients.finished.push(create.clone());
                        }
                    }
                    Err(error) => {
                        if self.failed(at, &waiting, &error) {
                            self.history.create_failed(waiting.shard, call);
                            if !waiting.given_up {
                                self.clients.again(create.clone());
                            }
                        } else {
                            self.clients.lost(&mut self.history, waiting);
                        }
                    }
                }
            }
            Message::Settled(call, answer) => {
                let Some(waiting) = self.answered(call) else { return Ok(()) };
                self.note(format_args!("settled {call} by {at} at {place:?}: {answer:?}"));
                let RequestKind::Settle(asked) = &waiting.asked else {
                    unreachable!("call {call} is a settle")
                };
                match answer {
                    Ok(answers) => {
                        for (one, answer) in asked.iter().zip(&answers) {
                            if let Ok(SettleResult::Extended(_)) = answer {
                                self.clients.held.push(HeldLease { id: one.id, token: one.token });
                            }
                        }
                        self.tell(&waiting, place, ClientObservation::Settled(asked.clone(), answers))?;
                    }
                    Err(error) => {
                        if !self.failed(at, &waiting, &error) {
                            self.clients.lost(&mut self.history, waiting);
                        } else if !waiting.given_up {
                            self.clients.hold(asked);
                        }
                    }
                }
            }
            Message::Cancelled(call, answer) => {
                let Some(waiting) = self.answered(call) else { return Ok(()) };
                self.note(format_args!("cancelled {call} by {at} at {place:?}: {answer:?}"));
                let RequestKind::Cancel(asked) = &waiting.asked else {
                    unreachable!("call {call} is a cancel")
                };
                match answer {
                    Ok(answers) => {
                        self.tell(&waiting, place, ClientObservation::Cancelled(asked.clone(), answers))?
                    }
                    Err(error) => {
                        if !self.failed(at, &waiting, &error) {
                            self.clients.lost(&mut self.history, waiting);
                        }
                    }
                }
            }
            Message::Got(call, answer) => {
                let Some(waiting) = self.answered(call) else { return Ok(()) };
                self.note(format_args!("got {call} by {at}: {answer:?}"));
                let RequestKind::Get(id) = waiting.asked else { unreachable!("call {call} is a get") };
                match answer {
                    Ok((now, info)) => {
                        let place = (waiting.shard, self.place(at, waiting.shard));
                        self.reached.reach("read served");
                        self.tell(&waiting, Some(place), ClientObservation::Got(id, now, info))?;
                    }
                    Err(error) => {
                        self.failed(at, &waiting, &error);
                    }
                }
            }
            Message::Viewed(call, answer) => {
                let Some(waiting) = self.answered(call) else { return Ok(()) };
                let RequestKind::List(queue) = waiting.asked else { unreachable!("call {call} is a list") };
                match answer {
                    Ok((now, view)) => {
                        let name = self.clients.queues[queue].0.clone();
                        let place = (waiting.shard, self.place(at, waiting.shard));
                        let Some(tasks) = self.read_list(at, &name, &view)? else { return Ok(()) };
                        self.note(format_args!("listed {} of {name} by {at} at {place:?}", tasks.len()));
                        self.tell(&waiting, Some(place), ClientObservation::Listed(queue, now, tasks))?;
                        if self.scanning {
                            self.scanned += 1;
                        }
                    }
                    Err(error) => {
                        self.failed(at, &waiting, &error);
                    }
                }
            }
            Message::Counted(call, answer) => {
                let Some(waiting) = self.answered(call) else { return Ok(()) };
                match answer {
                    Ok(stats) => {
                        let none = QueueStats::default();
                        let plain = stats.iter().filter(|(queue, _)| !FullApiWorkload::owns(queue));
                        let sum = plain.fold(none, |sum, (_, stats)| sum.plus(stats));
                        self.note(format_args!("counted {} by {at}: {sum:?}", waiting.shard));
                        self.counted.insert(waiting.shard, sum);
                        if self.scanning {
                            let place = (waiting.shard, self.place(at, waiting.shard));
                            self.tell(&waiting, Some(place), ClientObservation::Counted(Box::new(sum)))?;
                            self.scanned += 1;
                        }
                    }
                    Err(error) => {
                        self.failed(at, &waiting, &error);
                    }
                }
            }
            Message::Delivered(id, tasks) => {
                let Some((shard, index)) = place else { unreachable!("it tells of an entry") };
                for task in &tasks {
                    self.note(format_args!(
                        "delivered {:?} until {} by {at} at {index}",
                        task.pick, task.until
                    ));
                    self.clients.learn(task.pick.id);
                    self.clients.held.push(HeldLease { id: task.pick.id, token: task.pick.token });
                }
                let Some(consumer) = self.clients.consumers.get(&id) else {
                    return Err(Violation::new("STATE", format!("tasks for {id:?}, which is closed")));
                };
                let told = ClientObservation::Delivered(consumer.queue, consumer.lease, tasks);
                let latest = self.latest;
                self.history.told(shard, index, Index(0), latest, told)?;
            }
            Message::Closed(id) => {
                if let Some(consumer) = self.clients.consumers.remove(&id) {
                    self.clients.not_leader(consumer.shard, consumer.node);
                }
            }
        }
        Ok(())
    }

    fn tell(
        &mut self,
        waiting: &PendingRequest,
        place: Option<(ShardId, Index)>,
        told: ClientObservation,
    ) -> CheckResult {
        let Some((shard, index)) = place else { unreachable!("answers that tell of entries have a place") };
        ensure!(
            shard == waiting.shard,
            "STATE",
            "a request to shard {} was answered by shard {shard}",
            waiting.shard
        );
        if waiting.given_up {
            self.reached.reach("answer after it was given up");
        }
        self.history.told(shard, index, waiting.floor, self.latest, told)
    }

    /// Handles a request that a host has refused. Returns whether the request certainly had no effect. The rule of the
    /// real router decides that, so the history checks it.
    fn failed(&mut self, at: usize, waiting: &PendingRequest, error: &Error) -> bool {
        let mut retries = RetryState::new(Idempotency::Safe);
        let goes_on = retries.failed(error, std::time::Duration::ZERO);
        let is_in_doubt = retries.give_up(error.clone()).kind() == ErrorKind::OutcomeUnknown;
        // Clients of a moved bucket look at the registry instead.
        if goes_on && !matches!(error, Error::BucketMoved(_)) {
            self.reached.reach(if is_in_doubt {
                "outcome unknown after a change of leader"
            } else {
                "refused by a host that does not lead"
            });
            self.clients.not_leader(waiting.shard, at);
        }
        !is_in_doubt
    }

    /// Reads all tasks of a queue from a view. Returns `None` if the disk has failed meanwhile.
    fn read_list(
        &self,
        at: usize,
        name: &QueueName,
        view: &ReadView,
    ) -> Result<Option<Vec<TaskInfo>>, Violation> {
        let rows = ViewRows(view);
        let mut after = None;
        let mut listed = Vec::new();
        let found = loop {
            match z4_tasks::list(&rows, name, ListFilter::default(), after.as_ref(), PAGE) {
                Ok(page) => {
                    listed.extend(page.tasks);
                    after = page.next;
                }
                Err(fault) => return self.unless_excused(at, &fault),
            }
            if after.is_none() {
                break z4_tasks::queue(&rows, name);
            }
        };
        let open = match found {
            Ok(info) => info.map_or(0, |info| info.stats.waiting + info.stats.leased + info.stats.dead),
            Err(fault) => return self.unless_excused(at, &fault),
        };
        ensure!(
            open == listed.len() as u64,
            "STATE",
            "queue {name} has {open} tasks according to its counters, but {} are listed",
            listed.len()
        );
        Ok(Some(listed))
    }

    /// Decides whether a failed read is a bug. Returns `None` if there was a good reason: an injected disk error, or
    /// a full disk, after which the database had to be opened again. Otherwise returns an error.
    fn unless_excused<T>(&self, at: usize, fault: &z4_tasks::ReplicaFault) -> Result<Option<T>, Violation> {
        let node = &self.nodes[at];
        let lost = fault.kind == ErrorKind::Unavailable && node.has_errors();
        if !node.disk.is_up() || node.has_eio() || lost {
            return Ok(None);
        }
        Err(Violation::new("FAULT", format!("a read failed for no reason: {}", fault.what)))
    }
}

impl Message {
    /// Returns whether this message was caused by a log entry. If so, the mark of that entry follows it (see
    /// `messages.rs`).
    fn tells_of_an_entry(&self) -> bool {
        match self {
            Self::Created(_, answer) => answer.is_ok(),
            Self::Settled(_, answer) => answer.is_ok(),
            Self::Cancelled(_, answer) => answer.is_ok(),
            Self::Delivered(..) => true,
            _ => false,
        }
    }
}
