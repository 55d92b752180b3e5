//! The end of a simulation with full-API queues. All settings and pauses are removed and dead tasks are redriven.
//! Schedules fire what they were waiting for, and are then paused. Once all tasks are delivered and acked, the queues
//! are deleted if possible.
//!
//! # Not here
//! - Time, and starting hosts: the simulations do that. They call [`FullApiWorkload::calm`] until nothing is left to
//!   do.

use std::collections::BTreeMap;

use z4_tasks::command::{
    Command, LeaseVerdict, PauseQueue, PauseSchedule, SetGroup, SetMode, SetQueue, Settlement, TargetTask,
};
use z4_tasks::{
    GroupFields, GroupPatch, GroupSettings, Policies, QueueSettings, SettingFields, SettingsPatch,
};
use z4_types::{DurationMs, Millis, QueueName, ShardId, TaskId};

use super::clients::Context;
use super::oracle::TaskOracle;
use super::oracle::schedules::ScheduleModel;
use super::oracle::state::{self, ModelTaskState, QueueModel};
use super::reference_shard::ReferenceShard;
use super::{FullApiWorkload, HostAccess};
use crate::checks::{CheckResult, ensure};
use crate::report::CoverageCounts;

/// For how many tasks each consumer gets credit: more than it can ever use.
const PLENTY: u32 = 10_000;
/// How many dead tasks one command redrives.
const REDRIVEN_MAX: usize = 20;

/// When each schedule must create its next task before it is paused, by its queue and its name.
pub(super) type PendingSlots = BTreeMap<(QueueName, String), Millis>;

impl FullApiWorkload {
    /// Disconnects all consumers of full-API queues, on which clients use every kind of command.
    pub fn close_all(&mut self, hosts: &mut dyn HostAccess) {
        let Self { clients, twins, ledger, .. } = self;
        clients.close_all(&mut Context { hosts, twins, ledger });
    }

    /// Returns how many tasks have not ended yet, plus how many schedules must still create a task.
    #[must_use]
    pub fn open(&self) -> usize {
        let queues = self.twins.values().flat_map(|twin| twin.judge.queues.values());
        let awake = |queue: &QueueModel| queue.schedules.values().filter(|one| is_awake(one)).count();
        queues.map(|queue| queue.open.len() + awake(queue)).sum()
    }

    /// Returns the number of deliveries, of settlements, and of tasks that are left. As long as one of them changes,
    /// there is progress.
    #[must_use]
    pub fn progress(&self) -> (u64, usize, usize) {
        // A lease that is spared after an outage gets a new etag, but that is no progress.
        let steps = |task: &state::TaskModel| match task.state {
            ModelTaskState::Leased { token, .. } => token.0,
            _ => task.etag,
        };
        let etags: u64 = self.twins.values().flat_map(|twin| twin.judge.tasks.values()).map(steps).sum();
        let queues = self.twins.values().flat_map(|twin| twin.judge.queues.values());
        let schedules = queues.flat_map(|queue| queue.schedules.values());
        let slots: u64 = schedules.map(|one| one.info.etag + one.rows).sum();
        (etags + slots, self.open(), self.clients.held.len())
    }

    /// Describes which tasks and schedules are left, for an error message.
    #[must_use]
    pub fn left(&self) -> String {
        let queues = self.twins.values().flat_map(|twin| &twin.judge.queues);
        let said = queues.map(|(name, queue)| {
            let awake = queue.schedules.values().filter(|one| is_awake(one));
            let slots: Vec<_> = awake.map(|one| (&one.info.name, one.info.next, one.info.buffered)).collect();
            format!("{} of {name}, {:?}, slots {slots:?}; ", queue.open.len(), queue.pause)
        });
        said.collect()
    }

    /// Takes the next step towards the end of the simulation: removes limits and pauses, then consumes and acks
    /// tasks. Call it only when no calls are waiting for an answer.
    pub fn calm(&mut self, hosts: &mut dyn HostAccess) {
        let Self { clients, twins, ledger, pending, left, .. } = self;
        let context = &mut Context { hosts, twins, ledger };
        let pending = pending.get_or_insert_with(|| pending_slots(twins));
        for (queue, shard) in clients.queues.clone() {
            let Some(twin) = twins.get(&shard) else { continue };
            for command in undo_commands(&twin.judge, &queue, pending) {
                clients.send(context, shard, command);
            }
            let Some(known) = twin.judge.queues.get(&queue) else { continue };
            if !known.open.is_empty() {
                clients.serve(context, &queue, shard, PLENTY);
            } else if !known.schedules.values().any(is_awake) && !left.contains(&queue) {
                // This is tried only once, because it may fail: the queue may still have schedules or keep
                // finished tasks.
                let delete = Command::DeleteQueue { queue: queue.clone(), etag: None };
                if clients.send(context, shard, delete) {
                    left.insert(queue);
                }
            }
        }
        let mut by_shard: BTreeMap<ShardId, Vec<Settlement>> = BTreeMap::new();
        for held in std::mem::take(&mut clients.held) {
            let ack = Settlement::new(held.id, held.token, LeaseVerdict::Ack);
            by_shard.entry(clients.shard_of(held.id)).or_default().push(ack);
        }
        for (shard, acks) in by_shard {
            clients.send_settle(context, shard, acks);
        }
    }

    /// Compares everything that clients were told with the log, and checks that nothing is left.
    ///
    /// # Errors
    /// The first violation.
    pub fn end(&mut self, reached: &mut CoverageCounts) -> CheckResult {
        if !self.is_on() {
            return Ok(());
        }
        self.ledger.check(&self.twins)?;
        for twin in self.twins.values_mut() {
            twin.check()?;
            for (name, queue) in &twin.judge.queues {
                let left = queue.open.len();
                ensure!(left == 0, "LIVE", "queue {name} still has {left} tasks at the end");
            }
        }
        reached.reach("full-API queues drained");
        Ok(())
    }
}

/// Returns whether a schedule will create another task.
fn is_awake(one: &ScheduleModel) -> bool {
    one.info.next.is_some() || one.info.buffered.is_some()
}

/// Returns when each schedule should next create a task. Schedules without such a time are left out.
fn pending_slots(twins: &BTreeMap<ShardId, ReferenceShard>) -> PendingSlots {
    let queues = twins.values().flat_map(|twin| &twin.judge.queues);
    let schedules = queues.flat_map(|(queue, known)| known.schedules.iter().map(move |one| (queue, one)));
    schedules
        .filter_map(|(queue, (name, one))| Some(((queue.clone(), name.clone()), one.info.next?)))
        .collect()
}

/// Returns the commands that remove whatever keeps the tasks of a queue from being delivered, such as pauses and
/// limits.
fn undo_commands(judge: &TaskOracle, name: &QueueName, pending: &PendingSlots) -> Vec<Command> {
    let mut commands = Vec::new();
    if !judge.policies.list.is_empty() {
        let version = judge.policies.version + 1;
        commands.push(Command::SetPolicies(Policies {
            version,
            list: BTreeMap::new(),
            ..judge.policies.clone()
        }));
    }
    let Some(queue) = judge.queues.get(name) else { return commands };
    if queue.settings != QueueSettings::default() {
        let patch = SettingsPatch { set: QueueSettings::default(), clear: SettingFields::ALL };
        let set = SetQueue { queue: name.clone(), mode: SetMode::Update, etag: None, patch };
        commands.push(Command::SetQueue(Box::new(set)));
    }
    if queue.pause != state::PauseState::No {
        let (note, author) = ("the end".to_owned(), String::new());
        commands.push(Command::Pause(PauseQueue { queue: name.clone(), paused: false, note, author }));
    }
    for (group, set) in &queue.groups {
        if *set != GroupSettings::default() {
            let patch = GroupPatch { set: GroupSettings::default(), clear: GroupFields::ALL };
            commands.push(Command::SetGroup(SetGroup { queue: name.clone(), group: group.clone(), patch }));
        }
    }
    for (schedule, one) in &queue.schedules {
        let slot = pending.get(&(name.clone(), schedule.clone()));
        // The slot that it was waiting for when all faults ended must fire by itself first.
        if is_awake(one) && slot.is_none_or(|slot| one.passed >= *slot) {
            commands.push(Command::PauseSchedule(PauseSchedule {
                queue: name.clone(),
                name: schedule.clone(),
                etag: None,
                paused: true,
                note: "the end".to_owned(),
                author: String::new(),
                next: None,
            }));
        }
    }
    let is_dead = |id: &&TaskId| judge.tasks[*id].state == ModelTaskState::Dead;
    let dead = queue.open.iter().filter(is_dead).take(REDRIVEN_MAX);
    let dead: Vec<_> = dead.map(|id| (TargetTask::id(*id, None), DurationMs(0))).collect();
    if !dead.is_empty() {
        commands.push(Command::Redrive(dead));
    }
    commands
}
