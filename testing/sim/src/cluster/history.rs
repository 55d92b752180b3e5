//! Records everything that clients of a cluster were told, each with its place in the log, and checks it at the end.
//!
//! Old and new leaders can answer at the same time, so the order in which answers arrive says little. But each answer
//! has a place in the log of its shard: the entry that caused it, or, for a read, the last entry that it saw. Two
//! checks together show that the history is linearizable:
//!
//! - Time ([`ClientHistory::told`]): a request that was sent after an answer had arrived has a later place than that
//!   answer. (A read may have the same place.)
//! - Meaning ([`ClientHistory::judge`]): sorted by place, everything that was told about a shard agrees with the model,
//!   which also checks single hosts.
//!
//! A request without an answer may have taken effect at any place after those that its client knew when it was sent.
//!
//! # Not here
//! - What agrees with what: see `model.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use z4_task_shard::Delivery;
use z4_tasks::command::{NewTask, Settlement};
use z4_tasks::outcome::{CommandRefusal, SettleResult};
use z4_tasks::{QueueStats, TaskInfo};
use z4_types::{DurationMs, Index, Millis, ShardId, TaskId};

use crate::checks::{CheckResult, Violation, ensure};
use crate::full_api::EntryCollector;
use crate::model::ClientModel;
use crate::report::CoverageCounts;

/// Something that a client was told.
pub enum ClientObservation {
    /// The answer to a create request.
    Created(Arc<[NewTask]>, Vec<Result<TaskId, CommandRefusal>>),
    /// The answer to settlements.
    Settled(Vec<Settlement>, Vec<Result<SettleResult, CommandRefusal>>),
    /// The answer to cancels.
    Cancelled(Vec<TaskId>, Vec<Result<(), CommandRefusal>>),
    /// Tasks that were delivered to a consumer of the queue with this number, and the duration of their leases.
    Delivered(usize, DurationMs, Vec<Delivery>),
    /// The answer to a get request.
    Got(TaskId, Millis, Option<Box<TaskInfo>>),
    /// All tasks of the queue with this number, and the time at which they were listed.
    Listed(usize, Millis, Vec<TaskInfo>),
    /// The counters of a shard, at the end.
    Counted(Box<QueueStats>),
}

/// A request that was not answered. It may have taken effect.
pub enum UnansweredRequest {
    /// A request to create tasks.
    Create(Arc<[NewTask]>),
    /// A request to settle tasks.
    Settle(Vec<Settlement>),
    /// A request to cancel tasks.
    Cancel(Vec<TaskId>),
}

enum FactKind {
    Told(Box<ClientObservation>),
    Unanswered(UnansweredRequest),
}

/// The order of facts that have the same log index: first what the entry did, then reads after it, then requests
/// whose effect may come later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Write,
    Read,
    Later,
}

/// A create request as it was sent: the queue, the tasks, and whether they have request ids.
type Sent = (usize, Arc<[NewTask]>, bool);

struct Fact {
    at: (Index, Rank, u64),
    latest: Millis,
    what: FactKind,
}

/// Everything that clients were told. See the module documentation.
#[derive(Default)]
pub struct ClientHistory {
    facts: BTreeMap<ShardId, Vec<Fact>>,
    /// The create requests that were sent, by shard and number, without those that certainly had no effect.
    creates: BTreeMap<ShardId, BTreeMap<u64, Sent>>,
    /// For each shard, the newest log entry that clients know of from an answer.
    known: BTreeMap<ShardId, Index>,
    next: u64,
    /// How many facts clients were told so far.
    pub facts_told: u64,
}

impl ClientHistory {
    /// Returns the newest log entry of `shard` that any client knows of. Requests that are sent now must take effect
    /// after it.
    #[must_use]
    pub fn known(&self, shard: ShardId) -> Index {
        self.known.get(&shard).copied().unwrap_or_default()
    }

    /// Notes that a create request is about to be sent.
    pub fn creating(&mut self, shard: ShardId, call: u64, queue: usize, tasks: &Arc<[NewTask]>, named: bool) {
        self.creates.entry(shard).or_default().insert(call, (queue, Arc::clone(tasks), named));
    }

    /// Notes that a create request certainly had no effect.
    pub fn create_failed(&mut self, shard: ShardId, call: u64) {
        self.creates.entry(shard).or_default().remove(&call);
    }

    /// Records something that a client was told, with its place in the log, `index`. `floor` is the newest entry
    /// that any client knew of when the request was sent, and `latest` is a time that the shard cannot have reached
    /// yet.
    ///
    /// # Errors
    /// A violation of linearizability (LIN) if the answer is older than `floor`.
    pub fn told(
        &mut self,
        shard: ShardId,
        index: Index,
        floor: Index,
        latest: Millis,
        told: ClientObservation,
    ) -> CheckResult {
        let is_read = matches!(
            told,
            ClientObservation::Got(..) | ClientObservation::Listed(..) | ClientObservation::Counted(_)
        );
        let pushed = matches!(told, ClientObservation::Delivered(..));
        ensure!(
            index > floor || index == floor && (is_read || pushed),
            "LIN",
            "shard {shard}: an answer shows entry {index}, but entry {floor} was already known when the request was sent"
        );
        let known = self.known.entry(shard).or_default();
        *known = index.max(*known);
        let told = match told {
            ClientObservation::Delivered(queue, ttl, tasks) => {
                let without = |task: Delivery| Delivery { held: None, ..task };
                ClientObservation::Delivered(queue, ttl, tasks.into_iter().map(without).collect())
            }
            other => other,
        };
        self.facts_told += 1;
        let rank = if is_read { Rank::Read } else { Rank::Write };
        self.put(shard, (index, rank), latest, FactKind::Told(Box::new(told)));
        Ok(())
    }

    /// Records a request that will not be answered. `floor` is the newest log entry that any client knew of when the
    /// request was sent.
    pub fn unanswered(&mut self, shard: ShardId, floor: Index, call: UnansweredRequest) {
        self.put(shard, (floor, Rank::Later), Millis(0), FactKind::Unanswered(call));
    }

    fn put(&mut self, shard: ShardId, at: (Index, Rank), latest: Millis, what: FactKind) {
        self.next += 1;
        let at = (at.0, at.1, self.next);
        self.facts.entry(shard).or_default().push(Fact { at, latest, what });
    }

    /// Compares everything that clients were told with the model, shard by shard. `tap` has the log entries of all
    /// shards. Returns how many tasks existed.
    ///
    /// # Errors
    /// The first violation.
    pub fn judge(&mut self, tap: &EntryCollector, reached: &mut CoverageCounts) -> Result<u64, Violation> {
        let mut tasks = 0;
        let nothing = BTreeMap::new();
        for (shard, facts) in &mut self.facts {
            facts.sort_by_key(|fact| fact.at);
            let mut model = ClientModel::of_cluster();
            if tap.has_stepped(*shard) {
                model.clock_was_set();
            }
            for (queue, tasks, named) in self.creates.get(shard).unwrap_or(&nothing).values() {
                model.creating(*queue, tasks, *named);
            }
            for fact in facts.iter() {
                model.not_later_than(fact.latest);
                judge(&mut model, &fact.what, reached).map_err(|violation| {
                    let (index, what) = (fact.at.0, violation.what);
                    Violation::new(violation.promise, format!("at entry {index} of shard {shard}: {what}"))
                })?;
            }
            tasks += model.created();
        }
        Ok(tasks)
    }
}

fn judge(model: &mut ClientModel, what: &FactKind, reached: &mut CoverageCounts) -> CheckResult {
    let told = match what {
        FactKind::Unanswered(UnansweredRequest::Create(tasks)) => {
            model.create_unknown(tasks);
            return Ok(());
        }
        FactKind::Unanswered(UnansweredRequest::Settle(all)) => {
            all.iter().for_each(|one| model.settle_unknown(one));
            return Ok(());
        }
        FactKind::Unanswered(UnansweredRequest::Cancel(all)) => {
            all.iter().for_each(|id| model.cancel_unknown(*id));
            return Ok(());
        }
        FactKind::Told(told) => &**told,
    };
    match told {
        ClientObservation::Created(tasks, answers) => {
            if model.created_ok(tasks, answers)? {
                reached.reach("repeat answered as before");
            }
        }
        ClientObservation::Settled(asked, answers) => {
            ensure!(answers.len() == asked.len(), "P3", "{} answers to {asked:?}", answers.len());
            for (one, answer) in asked.iter().zip(answers) {
                model.settled(one, answer, reached)?;
            }
        }
        ClientObservation::Cancelled(asked, answers) => {
            for (id, answer) in asked.iter().zip(answers) {
                model.cancelled(*id, answer, reached)?;
            }
        }
        ClientObservation::Delivered(queue, ttl, tasks) => {
            for task in tasks {
                model.delivered(*queue, *ttl, task, reached)?;
            }
        }
        ClientObservation::Got(id, now, None) => model.absent(*id, *now, reached)?,
        ClientObservation::Got(_, _, Some(info)) => model.seen(None, info, reached)?,
        ClientObservation::Listed(queue, now, tasks) => {
            for info in tasks {
                model.seen(Some(*queue), info, reached)?;
            }
            let mut ids: Vec<_> = tasks.iter().map(|info| info.id).collect();
            ids.sort_unstable();
            let missing: Vec<_> = model.open(*queue).filter(|id| ids.binary_search(id).is_err()).collect();
            for id in missing {
                model.absent(id, *now, reached)?;
            }
        }
        ClientObservation::Counted(stats) => model.check_counters(stats)?,
    }
    Ok(())
}
