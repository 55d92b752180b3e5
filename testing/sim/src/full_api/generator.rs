//! Chooses the next command of a client, at random but with respect to what exists.
//!
//! Ids, etags and states come from the judge, which knows the end of the log better than any client could. They are
//! still often outdated when the command is applied. Some commands are meant to be refused.

mod schedules;

use bytes::Bytes;
use z4_env::{Rng, SeededRng};
use z4_tasks::command::{
    Command, DueTime, LeaseVerdict, OnDependencyFailure, OnKeyConflict, PauseQueue, PurgeCursor, PurgeQueue,
    RetryPolicy, SetGroup, SetMode, SetQueue, TargetTask, TaskRef, UniqueKey, UpdateTask,
};
use z4_tasks::{
    BreakerSettings, GroupFields, GroupPatch, GroupSettings, Policies, QueueSettings, RateLimit, Retention,
    SettingFields, SettingsPatch,
};
use z4_types::{DurationMs, Millis, Priority, QueueName, TaskId, TaskState, TaskStates};

use super::oracle::TaskOracle;
use super::oracle::state::ModelTaskState;
use crate::model::TaskTag;
use crate::swarm::{WorkloadConfig, half};

/// The number of the random stream that chooses the [`QueueFeatures`] of a simulation. This number was chosen so that
/// old seeds in the regression files, from before there were full-API queues, still have none.
const FEATURES_STREAM: u64 = 25_047;

/// An action that a client can choose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum ClientAction {
    Create,
    Again,
    Open,
    Close,
    Credit,
    Settle,
    SetQueue,
    DeleteQueue,
    SetPolicies,
    Pause,
    Resume,
    Purge,
    Cancel,
    CancelIf,
    Redrive,
    Update,
    RunNow,
    SetGroup,
    SetSchedule,
    DeleteSchedule,
    PauseSchedule,
    ResumeSchedule,
    RunSchedule,
    RunAgain,
    FireAgain,
}

/// Which features of queues a simulation uses, and how often.
#[derive(Debug, Clone, Default)]
pub struct QueueFeatures {
    /// The number of full-API queues, on which clients use every kind of command. 0 if the simulation has none.
    pub queues: u64,
    /// Number of groups in a queue.
    pub groups: u64,
    /// Number of different keys in a queue.
    pub keys: u64,
    /// Chance that a new task waits for other tasks to end, percent.
    pub after: u64,
    /// Number of schedules of a queue.
    pub schedules: u64,
    /// Chance that a client does something after an event of the simulation, percent.
    pub often: u64,
    /// What clients do, and how often, as weights.
    pub weights: Vec<(ClientAction, u64)>,
    /// Chance that each single setting of a queue is set, percent.
    pub settings: u64,
    /// Chance that a change has a condition on an etag, and chance that this etag is wrong, percent.
    pub etags: (u64, u64),
}

impl QueueFeatures {
    /// Chooses the features for the random seed `seed`. This uses a random stream of its own, so that old seeds
    /// without full-API queues still behave as before.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        use ClientAction;
        let rng = &mut SeededRng::new(seed).fork(FEATURES_STREAM);
        if !rng.chance(3, 5) {
            return Self::default();
        }
        let mut weights = vec![
            (ClientAction::Create, 20 + rng.below(30)),
            (ClientAction::Again, half(rng, 4)),
            (ClientAction::Open, 4),
            (ClientAction::Close, half(rng, 2)),
            (ClientAction::Credit, 6 + rng.below(12)),
            (ClientAction::Settle, 15 + rng.below(25)),
            (ClientAction::SetQueue, 1 + rng.below(5)),
            (ClientAction::DeleteQueue, half(rng, 1)),
            (ClientAction::SetPolicies, half(rng, 1)),
            (ClientAction::Pause, half(rng, 2)),
            (ClientAction::Resume, 2 + rng.below(4)),
            (ClientAction::Purge, half(rng, 2)),
            (ClientAction::Cancel, half(rng, 3)),
            (ClientAction::CancelIf, half(rng, 3)),
            (ClientAction::Redrive, half(rng, 4)),
            (ClientAction::Update, half(rng, 5)),
            (ClientAction::RunNow, half(rng, 4)),
            (ClientAction::SetGroup, half(rng, 4)),
        ];
        let mut features = Self {
            queues: 1 + rng.below(3),
            groups: half(rng, 6),
            keys: half(rng, 12),
            schedules: 0,
            after: 0,
            often: 20 + rng.below(60),
            weights: Vec::new(),
            settings: 4 + rng.below(20),
            etags: (rng.below(80), rng.below(60)),
        };
        // These are newer. They are drawn last, so that older seeds get the same numbers as before for everything else.
        features.schedules = half(rng, 4);
        if features.schedules > 0 {
            weights.extend([
                (ClientAction::SetSchedule, 3 + rng.below(6)),
                (ClientAction::DeleteSchedule, half(rng, 2)),
                (ClientAction::PauseSchedule, half(rng, 4)),
                (ClientAction::ResumeSchedule, 1 + rng.below(3)),
                (ClientAction::RunSchedule, half(rng, 6)),
                (ClientAction::RunAgain, 3),
                (ClientAction::FireAgain, half(rng, 3)),
            ]);
        }
        features.after = half(rng, 40);
        Self { weights, ..features }
    }
}

/// Generates random commands that fit the queues and tasks which exist.
pub struct CommandGenerator<'a> {
    /// The source of random numbers.
    pub rng: &'a mut SeededRng,
    /// Which features of queues the simulation uses.
    pub features: &'a QueueFeatures,
    /// How large tasks are, when they are due, and so on.
    pub work: &'a WorkloadConfig,
    /// Knows which queues and tasks exist.
    pub judge: &'a TaskOracle,
}

impl CommandGenerator<'_> {
    fn percent(&mut self, chance: u64) -> bool {
        chance > 0 && self.rng.chance(chance, 100)
    }

    /// Returns a random group for a new task. None if the simulation uses no groups.
    pub fn group(&mut self) -> Option<String> {
        let is_in = self.features.groups > 0 && self.rng.chance(3, 4);
        is_in.then(|| format!("g{}", self.rng.below(self.features.groups)))
    }

    /// Returns a random key for a new task. None if the simulation uses no keys.
    pub fn key(&mut self) -> Option<Box<UniqueKey>> {
        let has = self.features.keys > 0 && self.rng.chance(1, 2);
        has.then(|| {
            let all =
                [OnKeyConflict::Fail, OnKeyConflict::Keep, OnKeyConflict::Replace, OnKeyConflict::Debounce];
            let window = if self.rng.chance(1, 2) { 0 } else { 1 + self.rng.below(600_000) };
            Box::new(UniqueKey {
                name: format!("k{}", self.rng.below(self.features.keys)),
                on_conflict: all[self.rng.below(4) as usize],
                window: DurationMs(window),
                max_wait: None,
            })
        })
    }

    /// Returns the tasks that a new task of the queue `own` should wait for, and what should happen if one of them
    /// fails. Some are in other queues, which z4 must refuse.
    pub fn after(&mut self, own: &QueueName) -> (Vec<TaskId>, OnDependencyFailure) {
        if !self.percent(self.features.after) {
            return (Vec::new(), OnDependencyFailure::default());
        }
        let queues: Vec<&QueueName> = self.judge.queues.keys().collect();
        let mut after = Vec::new();
        // Some of them wait for the oldest open task, so that several tasks wait for the same one.
        let first = self.rng.chance(1, 3);
        for _ in 0..=self.rng.below(3) {
            let other = self.rng.chance(1, 16).then(|| self.rng.below(queues.len().max(1) as u64) as usize);
            let queue = other.and_then(|at| queues.get(at).copied()).unwrap_or(own);
            let Some(open) = self.judge.queues.get(queue).map(|queue| &queue.open) else { break };
            let oldest = open.first().copied().filter(|_| first);
            after.extend(oldest.or_else(|| self.task(queue, |state| state != ModelTaskState::Dead)));
        }
        (after, if self.rng.chance(1, 2) { OnDependencyFailure::Run } else { OnDependencyFailure::Cancel })
    }

    fn task(&mut self, queue: &QueueName, wanted: impl Fn(ModelTaskState) -> bool) -> Option<TaskId> {
        let fits = |id: &TaskId| wanted(self.judge.tasks[id].state);
        let open = &self.judge.queues.get(queue)?.open;
        let ids: Vec<TaskId> = open.iter().copied().filter(fits).collect();
        if ids.is_empty() || self.rng.chance(1, 8) {
            // This can be any task, even one that has ended or belongs to another queue.
            let count = self.judge.tasks.len() as u64;
            let any = (count > 0).then(|| self.rng.below(count) as usize)?;
            return self.judge.tasks.keys().nth(any).copied();
        }
        Some(ids[self.rng.below(ids.len() as u64) as usize])
    }

    fn etag(&mut self, id: TaskId) -> u64 {
        let known = self.judge.tasks[&id].etag;
        match self.percent(self.features.etags.1) {
            true if known > 0 && self.rng.chance(2, 3) => known - 1,
            true => known + 1,
            false => known,
        }
    }

    fn target(&mut self, queue: &QueueName, wanted: impl Fn(ModelTaskState) -> bool) -> Option<TargetTask> {
        let id = self.task(queue, wanted)?;
        let etag = if self.percent(self.features.etags.0) { Some(self.etag(id)) } else { None };
        let key = self.judge.tasks[&id].key.as_ref().filter(|_| self.rng.chance(1, 3));
        Some(match key {
            Some((key, _)) => {
                TargetTask { which: TaskRef::Key { queue: queue.clone(), key: key.clone() }, etag }
            }
            None => TargetTask::id(id, etag),
        })
    }

    fn targets(
        &mut self,
        queue: &QueueName,
        wanted: impl Fn(ModelTaskState) -> bool + Copy,
    ) -> Vec<TargetTask> {
        (0..=self.rng.below(3)).filter_map(|_| self.target(queue, wanted)).collect()
    }

    fn delay(&mut self) -> DurationMs {
        DurationMs(self.rng.below(self.work.delay_max_ms))
    }

    fn rate(&mut self) -> RateLimit {
        RateLimit { billionths: 1_000_000 << self.rng.below(16), burst: 1 + self.rng.below(8) as u32 }
    }

    fn is_set(&mut self) -> bool {
        self.percent(self.features.settings)
    }

    /// Returns random settings for a queue. Most settings are left out.
    pub fn settings(&mut self) -> QueueSettings {
        let mut set = QueueSettings::default();
        let below = |rng: &mut SeededRng, bound| 1 + rng.below(bound);
        if self.is_set() {
            set.lease_duration = Some(DurationMs(100 + self.rng.below(60_000)));
        }
        if self.is_set() {
            let initial = DurationMs(below(self.rng, 10_000));
            set.retry = Some(RetryPolicy { initial, ..RetryPolicy::default() });
        }
        if self.is_set() {
            set.max_attempts = Some(below(self.rng, 5) as u32);
        }
        if self.is_set() {
            set.non_retryable = Some(vec!["no".into()]);
        }
        if self.is_set() {
            let count = self.rng.chance(1, 2).then(|| below(self.rng, 20));
            set.retention = Some(Retention { age: DurationMs(self.rng.below(3_600_000)), count });
        }
        if self.is_set() {
            set.ttl = Some(DurationMs(below(self.rng, 3_600_000)));
        }
        if self.is_set() {
            set.priority = Some(Priority(self.rng.below(256) as u8));
        }
        if self.is_set() {
            set.max_backlog = Some(below(self.rng, 60));
        }
        if self.is_set() {
            set.rate = Some(self.rate());
        }
        if self.is_set() {
            set.concurrency = Some(below(self.rng, 8) as u32);
        }
        if self.is_set() {
            set.group_concurrency = Some(below(self.rng, 3) as u32);
        }
        if self.is_set() {
            set.group_rate = Some(self.rate());
        }
        if self.is_set() {
            set.group_weight = Some(below(self.rng, 1_000) as u32);
        }
        if self.is_set() {
            set.group_serial = Some(self.rng.chance(2, 3));
        }
        if self.is_set() {
            set.ageing = Some(DurationMs(1_000 + self.rng.below(600_000)));
        }
        if self.is_set() {
            set.events = Some(self.rng.below(40));
        }
        if self.is_set() || self.rng.chance(1, 12) {
            set.breaker = Some(BreakerSettings {
                deliveries: below(self.rng, 6) as u32,
                failure_percent: 20 + self.rng.below(81) as u8,
                window: DurationMs(1_000 + self.rng.below(600_000)),
                cool_down: DurationMs(1_000 << self.rng.below(5)),
            });
        }
        set
    }

    fn clear(&mut self) -> SettingFields {
        let mut clear = SettingFields::default();
        for name in SettingFields::ALL.names() {
            if self.rng.chance(1, 6) {
                clear = clear.union(SettingFields::named(name).expect("it is the name of one"));
            }
        }
        clear
    }

    /// Returns random task states that a purge should delete: at least one of the four that a caller can name.
    fn states(&mut self) -> TaskStates {
        let waiting = TaskStates::of(&[TaskState::Waiting, TaskState::Blocked]);
        let (leased, dead) = (TaskStates::of(&[TaskState::Leased]), TaskStates::of(&[TaskState::Dead]));
        let (drawn, kinds) = (1 + self.rng.below(15), [waiting, leased, dead, TaskStates::FINISHED]);
        let drawn = (0..).zip(kinds).filter(|(bit, _)| drawn & 1 << bit != 0);
        drawn.fold(TaskStates::NONE, |all, (_, states)| all.or(states))
    }

    /// Returns the command for an action. None if the action is not a command, or if there is nothing to do.
    pub fn command(
        &mut self,
        action: ClientAction,
        queue: &QueueName,
        tag: TaskTag,
        cursor: Option<(TaskStates, PurgeCursor)>,
    ) -> Option<Command> {
        let queue = queue.clone();
        Some(match action {
            ClientAction::SetQueue => {
                let mode = [SetMode::Upsert, SetMode::Upsert, SetMode::Update, SetMode::Create];
                let mode = mode[self.rng.below(4) as usize];
                let patch = SettingsPatch { set: self.settings(), clear: self.clear() };
                Command::SetQueue(Box::new(SetQueue { etag: self.queue_etag(&queue), queue, mode, patch }))
            }
            ClientAction::DeleteQueue => {
                // An empty queue is preferred, because there are few.
                let mut queues = self.judge.queues.iter();
                let empty = queues.find(|(_, queue)| queue.open.is_empty());
                let queue = empty.map_or(queue, |(name, _)| name.clone());
                Command::DeleteQueue { etag: self.queue_etag(&queue), queue }
            }
            ClientAction::SetPolicies => {
                let version = (self.judge.policies.version + 3).saturating_sub(self.rng.below(5));
                let patterns = ["lively/*".to_owned(), queue.as_str().to_owned()];
                let list = patterns.into_iter().map(|pattern| (pattern, self.settings())).collect();
                Command::SetPolicies(Policies { version, list, ..self.judge.policies.clone() })
            }
            ClientAction::Pause | ClientAction::Resume => Command::Pause(PauseQueue {
                queue,
                paused: action == ClientAction::Pause,
                note: format!("call {tag}"),
                author: "the simulator".into(),
            }),
            ClientAction::Purge => {
                let before = match self.task(&queue, |_| true) {
                    Some(id) if self.rng.chance(1, 2) => id,
                    _ => TaskId(u128::MAX),
                };
                let limit = 1 + self.rng.below(40) as u32;
                let states = self.states();
                let (states, after) = match cursor {
                    Some((states, after)) => (states, Some(after)),
                    None => (states, None),
                };
                Command::Purge(PurgeQueue { queue, states, before, limit, after })
            }
            ClientAction::Cancel => Command::Cancel(vec![self.task(&queue, |_| true)?]),
            ClientAction::CancelIf => Command::CancelIf(vec![self.target(&queue, |_| true)?]),
            ClientAction::Redrive => {
                let targets = self.targets(&queue, |state| state == ModelTaskState::Dead);
                Command::Redrive(targets.into_iter().map(|target| (target, self.delay())).collect())
            }
            ClientAction::Update => self.update(&queue, tag)?,
            ClientAction::RunNow => {
                Command::RunNow(self.targets(&queue, |state| {
                    matches!(state, ModelTaskState::Waiting | ModelTaskState::Blocked)
                }))
            }
            ClientAction::SetGroup => {
                let set = self.group_settings();
                let clear = GroupFields(self.rng.below(16) as u8);
                Command::SetGroup(SetGroup { queue, group: self.group()?, patch: GroupPatch { set, clear } })
            }
            ClientAction::SetSchedule | ClientAction::PauseSchedule | ClientAction::ResumeSchedule => {
                self.schedule(action, &queue, tag)?
            }
            ClientAction::DeleteSchedule | ClientAction::RunSchedule | ClientAction::FireAgain => {
                self.schedule_event(action, &queue, tag)?
            }
            _ => return None,
        })
    }

    fn queue_etag(&mut self, queue: &QueueName) -> Option<u64> {
        let known = self.judge.queues.get(queue).map_or(0, |queue| queue.etag);
        match self.rng.below(4) {
            0 => Some(known),
            1 if self.percent(self.features.etags.1) => Some(known + 1),
            _ => None,
        }
    }

    fn group_settings(&mut self) -> GroupSettings {
        let mut set = GroupSettings::default();
        if self.rng.chance(1, 3) {
            set.weight = Some(1 + self.rng.below(1_000) as u32);
        }
        if self.rng.chance(1, 3) {
            set.serial = Some(self.rng.chance(1, 2));
        }
        if self.rng.chance(1, 3) {
            set.concurrency = Some(1 + self.rng.below(4) as u32);
        }
        if self.rng.chance(1, 4) {
            set.rate = Some(self.rate());
        }
        set
    }

    fn update(&mut self, queue: &QueueName, tag: TaskTag) -> Option<Command> {
        let target = self.target(queue, |state| {
            matches!(state, ModelTaskState::Waiting | ModelTaskState::Blocked | ModelTaskState::Dead)
        })?;
        let now = self.judge.now;
        let due = match self.rng.below(5) {
            0 => Some(DueTime::Now),
            1 => Some(DueTime::After(self.delay())),
            2 => Some(DueTime::At(Millis(now.0.saturating_sub(self.delay().0)))),
            _ => None,
        };
        let priority = self.rng.chance(1, 3).then(|| Priority(self.rng.below(256) as u8));
        // Any tag will do; the payload must only start with one.
        let of_task = tag;
        let payload = self.rng.chance(1, 3).then(|| {
            let mut payload = of_task.to_le_bytes().to_vec();
            payload.resize(payload.len() + self.rng.below(100) as usize, tag as u8);
            Bytes::from(payload)
        });
        let metadata = self.rng.chance(1, 4).then(|| vec![("call".into(), tag.to_string())]);
        Some(Command::UpdateTask(Box::new(UpdateTask { target, due, priority, payload, metadata })))
    }

    /// Returns at random what a consumer reports about a lease. None if it reports nothing.
    pub fn verdict(&mut self) -> Option<LeaseVerdict> {
        let reason = if self.rng.chance(1, 3) { "no" } else { "not now" };
        let span = DurationMs(self.rng.below(20_000));
        Some(match self.rng.below(14) {
            0..4 => LeaseVerdict::Ack,
            4 => LeaseVerdict::AckWith { result: Bytes::from_static(b"done") },
            5 | 6 => LeaseVerdict::Nack {
                delay: self.rng.chance(1, 2).then_some(span),
                slow_group: self.rng.chance(1, 3).then_some(span),
                reason: reason.into(),
            },
            7 => LeaseVerdict::NackDead { reason: reason.into() },
            8 => LeaseVerdict::Release { delay: DurationMs(0) },
            9 => LeaseVerdict::Release { delay: span },
            10 => LeaseVerdict::Extend { ttl: DurationMs(100 + span.0) },
            11 => LeaseVerdict::ExtendWith { ttl: DurationMs(100 + span.0), progress: "half-way".into() },
            _ => return None,
        })
    }
}
