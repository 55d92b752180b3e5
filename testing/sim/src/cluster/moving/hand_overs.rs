//! Runs real senders for an outbox table, and for the follow-ups and dead letters of each bucket.
//!
//! Each source has two senders that race. Any of them can die at any moment, and offers arrive late or twice.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use z4_env::Rng;
use z4_host::ReplySender;
use z4_task_shard::{ShardReadContext, read_tasks};
use z4_tasks::command::Command;
use z4_tasks::outcome::CommandOutcome;
use z4_tasks::{HandOverSender, HandOverSource, SourceRow, SourceRowId};
use z4_types::{BucketId, Millis, QueueName};

use super::Scenario;

/// The outbox table, and all senders.
pub(super) struct HandOvers {
    table: BTreeMap<SourceRowId, SourceRow>,
    drivers: Vec<Driver>,
}

struct Driver {
    source: HandOverSource,
    sender: HandOverSender,
    waits_for: Wait,
    offers: Vec<(QueueName, Receiver<CommandOutcome>)>,
}

enum Wait {
    Nothing,
    Delete(Receiver<CommandOutcome>),
    Select(Receiver<Vec<SourceRow>>),
}

impl HandOvers {
    pub(super) fn new(queues: &[QueueName]) -> Self {
        let sources = queues
            .iter()
            .map(|queue| HandOverSource::Bucket(BucketId::of(queue)))
            .chain([HandOverSource::Outbox(1)]);
        Self {
            table: BTreeMap::new(),
            drivers: sources.flat_map(|source| [source; 2]).map(Driver::new).collect(),
        }
    }

    pub(super) fn is_table_empty(&self) -> bool {
        self.table.is_empty()
    }
}

impl Driver {
    fn new(source: HandOverSource) -> Self {
        Self { source, sender: HandOverSender::new(source), waits_for: Wait::Nothing, offers: Vec::new() }
    }
}

/// Returns a reply, and where its answer arrives. After an error, that is disconnected.
fn answer<T: Send + 'static>() -> (ReplySender<T>, Receiver<T>) {
    let (sender, receiver) = channel();
    (Box::new(move |answer| drop(answer.map(|answer| sender.send(answer)))), receiver)
}

impl Scenario {
    /// Commits a row to the outbox table. Its number is random, because transactions commit out of order.
    pub(super) fn insert_into_outbox(&mut self) {
        let follow_up = self.follow_up();
        self.judge.promises.make(&follow_up.task);
        let id = SourceRowId { number: self.world.rng.next_u64(), tag: 0 };
        self.hand_overs.table.insert(id, SourceRow { id, queue: follow_up.queue, task: follow_up.task });
    }

    /// Lets one sender take a step.
    pub(super) fn hand_over(&mut self) {
        let at = self.world.rng.below(self.hand_overs.drivers.len() as u64) as usize;
        let mut driver = self.hand_overs.drivers.swap_remove(at);
        if self.world.rng.chance(1, if self.world.healed { 500 } else { 30 }) {
            driver = Driver::new(driver.source);
        }

        let now = Millis(self.world.now() / 1_000_000);
        driver.offers.retain(|(queue, answer)| {
            match answer.try_recv() {
                Err(TryRecvError::Empty) => return true,
                Ok(CommandOutcome::Taken(taken)) => driver.sender.answered(queue, Some(*taken), now),
                _ => driver.sender.answered(queue, None, now),
            }
            false
        });

        driver.waits_for = match std::mem::replace(&mut driver.waits_for, Wait::Nothing) {
            Wait::Nothing => self.delete(&mut driver, now),
            Wait::Delete(answer) => match answer.try_recv() {
                Ok(_) => self.select(&mut driver, now),
                Err(TryRecvError::Empty) => Wait::Delete(answer),
                Err(TryRecvError::Disconnected) => Wait::Nothing,
            },
            Wait::Select(answer) => match answer.try_recv() {
                Err(TryRecvError::Empty) => Wait::Select(answer),
                rows => self.offer(&mut driver, rows.unwrap_or_default()),
            },
        };
        self.hand_overs.drivers.push(driver);
    }

    fn delete(&mut self, driver: &mut Driver, now: Millis) -> Wait {
        let taken = driver.sender.cleanup().taken;
        match driver.source {
            HandOverSource::Outbox(_) => self.hand_overs.table.retain(|id, _| !taken.contains(id)),
            HandOverSource::Bucket(bucket) if !taken.is_empty() => {
                let (reply, answer) = answer();
                self.ask(bucket, &Command::ForgetOutgoing(bucket, taken), reply);
                return Wait::Delete(answer);
            }
            // A real sender sleeps too while there is nothing to send.
            HandOverSource::Bucket(bucket) if !self.judge.has_outgoing(Some(bucket)) => return Wait::Nothing,
            HandOverSource::Bucket(_) => {}
        }
        self.select(driver, now)
    }

    fn select(&mut self, driver: &mut Driver, now: Millis) -> Wait {
        driver.sender.cleaned();
        let skipped = driver.sender.skipped(now);
        let (reply, answer) = answer();

        let HandOverSource::Bucket(bucket) = driver.source else {
            let rows = self.hand_overs.table.values().filter(|row| !skipped.contains(&row.queue));
            reply(Ok(rows.take(3).cloned().collect()));
            return Wait::Select(answer);
        };

        let look = move |tasks: ShardReadContext<'_>| match tasks.shard.machine().serves(bucket) {
            true => z4_tasks::outgoing(&tasks.rows(), bucket, &skipped, None, tasks.now.wall),
            false => Ok(Vec::new()),
        };
        if let Some((shard, shell)) = self.leader_of(bucket) {
            shell.read(shard, read_tasks(shard, reply, look));
        }
        Wait::Select(answer)
    }

    fn offer(&mut self, driver: &mut Driver, rows: Vec<SourceRow>) -> Wait {
        for offer in driver.sender.selected(rows) {
            let (reply, answer) = answer();
            driver.offers.push((offer.queue.clone(), answer));

            let bucket = BucketId::of(&offer.queue);
            let command = Command::Offer(Box::new(offer));
            // The sender gives up on a late offer, or has repeated it.
            let fate = self.world.rng.below(8);
            if fate <= 1 {
                self.send_late(bucket, command.clone());
            }
            if fate >= 1 {
                self.ask(bucket, &command, reply);
            }
        }
        Wait::Nothing
    }
}
