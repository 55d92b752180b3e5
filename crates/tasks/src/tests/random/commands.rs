//! Generators for commands. Each returns `None` where a door would refuse the request.

use z4_types::limits::REQUEST_WINDOW_MS;
use z4_types::{DurationMs, LeaseToken, QueueName, RequestId, TaskState, TaskStates, labels};

use super::cluster::{Cluster, RECENT_BYTES_DEFAULT};
use super::kinds::{self, CommandKind, VerdictKind};
use super::values::{NAMES, QUEUES};
use crate::command::{
    AttemptOutput, AttemptReport, Command, CreatePrecondition, ImportTasks, LeaseVerdict, NewTask,
    PauseQueue, PauseSchedule, PurgeQueue, RunSchedule, SetGroup, SetQueue, SetSchedule, Settlement,
    TargetTask, UpdateTask,
};
use crate::{
    FailureCause, GroupFields, GroupPatch, GroupSettings, LeaseOwner, OpenBatch, Policies, ScheduleInfo,
    SettingFields, SettingsPatch,
};

/// Enough tasks to exceed the work that one entry does on the side, and to split the rows of a group.
const BULK_TASKS: usize = 140;

impl Cluster<'_> {
    /// Returns any command. What a host does in preparation, such as linking tasks, is proposed at once.
    pub(super) fn command(&mut self) -> Option<Command> {
        let kind = self.command_kind();
        let queue = self.queue_for(kind);
        let queue_etag = self.replica_of(&queue).machine.config(&queue).map_or(0, |config| config.etag);
        Some(match kind {
            CommandKind::Create => {
                Command::Create { tasks: self.pushed_tasks(&queue)?, request: self.request(), queue }
            }
            CommandKind::CreateLinked => {
                let tasks = self.pushed_tasks(&queue)?;
                let standings = self.link(&queue, tasks.iter());
                Command::CreateLinked { standings, queue, request: self.request(), tasks }
            }
            CommandKind::CreateIf => {
                let tasks = self.pushed_tasks(&queue)?;
                let etag = self.etag(queue_etag).unwrap_or(queue_etag);
                let request_window = self.duration().min(DurationMs(REQUEST_WINDOW_MS));
                Command::CreateIf(queue, CreatePrecondition { etag, request_window }, tasks)
            }
            CommandKind::Import => self.import(queue)?,
            CommandKind::OpenBatch => self.open_batch(queue)?,

            CommandKind::Lease => Command::Lease {
                queue,
                consumer: self.name(),
                owner: LeaseOwner(self.case.below(3) as u64),
                is_managed: self.case.one_in(2),
                in_runs: self.case.one_in(3),
                filter: self.maybe(2, Self::lease_filter).unwrap_or_default(),
                max: self.count(),
                max_bytes: self.maybe(8, Self::count).map_or(u64::MAX, u64::from),
                ttl: self.duration(),
            },
            CommandKind::Settle => Command::Settle(self.settlements()),

            CommandKind::Cancel => Command::Cancel(self.list(Self::id)),
            CommandKind::CancelIf => Command::CancelIf(self.list(Self::target)),
            CommandKind::PurgeIf => {
                // Dead tasks are rare, and only they can be moving.
                let only_dead = self.case.one_in(2);
                let is_suitable = |task: &crate::TaskInfo| !only_dead || task.state == TaskState::Dead;
                Command::PurgeIf(self.list(|this| this.target_where(is_suitable)))
            }
            CommandKind::RunNow => Command::RunNow(self.list(Self::target)),
            CommandKind::Redrive => Command::Redrive(
                self.list(|this| (this.target_where(|task| task.state == TaskState::Dead), this.duration())),
            ),
            CommandKind::UpdateTask => self.update_task()?,
            CommandKind::SendBack => {
                Command::SendBack(self.list(Self::dead_letter).into_iter().collect::<Option<_>>()?)
            }
            CommandKind::FreeKey => Command::FreeKey { queue, key: self.name() },
            CommandKind::Erase => self.erase(queue)?,
            CommandKind::Purge => self.purge(queue),

            CommandKind::SetQueue => self.set_queue(queue, queue_etag)?,
            CommandKind::DeleteQueue => Command::DeleteQueue { queue, etag: self.etag(queue_etag) },
            CommandKind::SetGroup => self.set_group(queue)?,
            CommandKind::SetPolicies => self.set_policies()?,
            CommandKind::Pause => Command::Pause(PauseQueue {
                queue,
                paused: !self.flag(),
                note: self.text(),
                author: self.text(),
            }),

            CommandKind::SetSchedule => self.set_schedule(queue)?,
            CommandKind::DeleteSchedule => {
                let name = self.name();
                Command::DeleteSchedule { etag: self.schedule_etag(&queue, &name), queue, name }
            }
            CommandKind::PauseSchedule => self.pause_schedule(queue),
            CommandKind::RunSchedule => {
                Command::RunSchedule(RunSchedule { queue, name: self.name(), request: self.request() })
            }

            CommandKind::Advance => Command::Advance { limit: self.count() },
            CommandKind::Fire => self.fire(&queue)?,
            CommandKind::Link => self.link_step(&queue)?,
            CommandKind::Offer => self.any_offer(queue)?,
            CommandKind::ForgetOutgoing => self.forget_outgoing(&queue)?,
            CommandKind::Withdraw => self.withdraw(&queue)?,
            CommandKind::Batch => self.batch_step(&queue)?,
            CommandKind::Requeue => self.requeue_step(queue)?,
            CommandKind::Move => {
                // These steps are for one particular shard.
                self.take_move_steps(&queue);
                return None;
            }
        })
    }

    /// Every seed keeps tasks flowing through their life cycle, because most other commands need that.
    fn command_kind(&mut self) -> CommandKind {
        let mut kind = match self.case.below(8) {
            0 => CommandKind::Create,
            1 => CommandKind::Lease,
            2 | 3 => CommandKind::Settle,
            _ => CommandKind::draw(self.case),
        };
        if !self.case.one_in(10) {
            while let Some(earlier) = self.missing_prerequisite(kind) {
                kind = earlier;
            }
        }
        kind
    }

    /// Returns the command that has to come first, if this one has nothing to act on.
    fn missing_prerequisite(&self, kind: CommandKind) -> Option<CommandKind> {
        let lacks = |state| self.tasks().all(|task| task.state != state);
        let has_no_queue = !QUEUES.iter().any(|queue| self.suits(kind, queue));
        match kind {
            CommandKind::Redrive if lacks(TaskState::Dead) => Some(CommandKind::Settle),
            CommandKind::Settle if lacks(TaskState::Leased) => Some(CommandKind::Lease),
            CommandKind::Batch if self.seen.batches.is_empty() => Some(CommandKind::OpenBatch),
            CommandKind::Lease if has_no_queue => Some(CommandKind::Create),
            _ if has_no_queue => Some(CommandKind::SetSchedule),
            _ => None,
        }
    }

    fn queue_for(&mut self, kind: CommandKind) -> QueueName {
        let drawn = self.queue();
        std::iter::once(&drawn)
            .chain(&*QUEUES)
            .find(|queue| self.suits(kind, queue))
            .unwrap_or(&drawn)
            .clone()
    }

    fn suits(&self, kind: CommandKind, queue: &QueueName) -> bool {
        match kind {
            CommandKind::Lease => self
                .tasks()
                .any(|task| task.queue == *queue && task.next_try().is_some_and(|at| at <= self.now())),
            CommandKind::Fire | CommandKind::RunSchedule | CommandKind::PauseSchedule => {
                NAMES.iter().any(|name| self.stored_schedule(queue, name).is_some())
            }
            _ => true,
        }
    }

    fn pushed_tasks(&mut self, queue: &QueueName) -> Option<Vec<NewTask>> {
        let mut tasks = self.list(Self::new_task);
        tasks.retain(|task| task.check().is_ok());
        for id in tasks.iter().filter_map(NewTask::batch) {
            self.batch(id).filter(|batch| !batch.is_cancelled && batch.finished.is_none())?;
            self.join_batch(id, queue)?;
        }
        if self.case.one_in(400) && self.seen.ids.len() < BULK_TASKS {
            tasks = tasks.into_iter().cycle().take(BULK_TASKS).collect();
        }
        Some(tasks)
    }

    fn import(&mut self, queue: QueueName) -> Option<Command> {
        if self.seen.exported.is_empty() {
            self.export();
        }
        let mut lines =
            self.maybe(3, |this| this.list(Self::task_line)).unwrap_or(self.seen.exported.clone());
        if self.case.one_in(4) {
            lines = vec![self.any_of(lines)?];
        }
        let mut tasks = Vec::from_iter(lines.into_iter().filter_map(|line| line.into_task(self.now()).ok()));
        if !self.case.one_in(4) {
            // Like the service, we give each line an id of its own. Those of pushes and ballast are far lower.
            for (task, _) in &mut tasks {
                task.request = Some(RequestId(u128::MAX - u128::from(self.next_number())));
            }
        }
        let standings = self.link(&queue, tasks.iter().map(|(task, _)| task));
        (!tasks.is_empty()).then(|| Command::Import(Box::new(ImportTasks { queue, standings, tasks })))
    }

    fn open_batch(&mut self, queue: QueueName) -> Option<Command> {
        let open = OpenBatch {
            queue,
            request: self.request(),
            description: self.text(),
            on_success: self.maybe(3, Self::follow_up),
            on_end: self.maybe(3, Self::follow_up),
            tasks: self.maybe(2, |this| this.list(Self::follow_up)).unwrap_or_default(),
            is_closed: self.case.one_in(4),
        };
        open.check().ok()?;
        Some(Command::OpenBatch(Box::new(open)))
    }

    fn settlements(&mut self) -> Vec<Settlement> {
        let mut settlements = self.list(|this| {
            let is_late = this.case.one_in(6);
            let id = this.id_where(|task| {
                if is_late { task.deliveries > 0 && !task.state.is_finished() } else { task.lease.is_some() }
            });
            let token = this.seen.tokens.get(&id).copied().filter(|_| !this.case.one_in(30));
            let report = this.maybe(4, Self::report).unwrap_or_default();
            Settlement { id, token: token.unwrap_or(LeaseToken(0)), verdict: this.verdict(), report }
        });
        settlements.retain(|settlement| settlement.check().is_ok());
        settlements
    }

    fn report(&mut self) -> AttemptReport {
        let output = self.maybe(2, |this| AttemptOutput {
            cause: this.maybe(2, |this| FailureCause::of(&this.text(), "")),
            stack_trace: this.text(),
            log: this.text(),
        });
        AttemptReport { run_micros: self.duration().0, output: output.map(Box::new) }
    }

    fn verdict(&mut self) -> LeaseVerdict {
        match VerdictKind::draw(self.case) {
            VerdictKind::Ack => LeaseVerdict::Ack,
            VerdictKind::AckWith => LeaseVerdict::AckWith { result: self.bytes() },
            VerdictKind::AckThen => {
                LeaseVerdict::AckThen { result: self.bytes(), follow_ups: self.list(Self::follow_up) }
            }
            VerdictKind::AckIfLeased => LeaseVerdict::AckIfLeased,
            VerdictKind::Nack => LeaseVerdict::Nack {
                delay: self.maybe(2, Self::delay),
                slow_group: self.maybe(5, Self::duration),
                reason: self.text(),
            },
            VerdictKind::NackDead => LeaseVerdict::NackDead { reason: self.text() },
            VerdictKind::Release => LeaseVerdict::Release { delay: self.delay() },
            VerdictKind::Unsent => LeaseVerdict::Unsent,
            VerdictKind::Lost => LeaseVerdict::Lost,
            VerdictKind::Silent => LeaseVerdict::Silent,
            VerdictKind::Overdue => LeaseVerdict::Overdue,
            VerdictKind::Renew => LeaseVerdict::Renew { ttl: self.duration() },
            VerdictKind::Spare => LeaseVerdict::Spare { ttl: self.duration() },
            VerdictKind::Alone => LeaseVerdict::Alone { ttl: self.duration(), is_alone: self.flag() },
            VerdictKind::Extend => LeaseVerdict::Extend { ttl: self.duration() },
            VerdictKind::ExtendWith => {
                LeaseVerdict::ExtendWith { ttl: self.duration(), progress: self.text() }
            }
            VerdictKind::Throttle => LeaseVerdict::Throttle { pause: self.delay() },
            VerdictKind::Withhold => LeaseVerdict::Withhold { span: self.delay() },
        }
    }

    fn delay(&mut self) -> DurationMs {
        self.maybe(2, Self::duration).unwrap_or_default()
    }

    fn update_task(&mut self) -> Option<Command> {
        let update = UpdateTask {
            target: self.target(),
            due: self.maybe(2, Self::due),
            priority: self.maybe(3, Self::priority),
            payload: self.maybe(3, Self::bytes),
            metadata: self.maybe(3, Self::labels),
        };
        update.check().ok()?;
        Some(Command::UpdateTask(Box::new(update)))
    }

    /// The door sends back only tasks whose labels name an origin.
    fn dead_letter(&mut self) -> Option<(TargetTask, QueueName)> {
        let id = self.id_where(|task| !task.state.is_finished() && labels::origin(&task.metadata).is_some());
        let origin = labels::origin(&self.task(id)?.metadata).filter(|origin| QUEUES.contains(origin))?;
        Some((TargetTask::id(id, None), origin))
    }

    fn purge(&mut self, queue: QueueName) -> Command {
        let states = self.maybe(2, |this| this.list(|this| this.case.pick(&TaskState::ALL)));
        Command::Purge(PurgeQueue {
            states: states.map_or(TaskStates::ALL, |states| TaskStates::of(&states)),
            before: self.maybe(5, Self::id).unwrap_or(self.replica_of(&queue).machine.next_id(&queue)),
            limit: self.count(),
            after: self.maybe(2, |this| this.seen.purge_cursor.clone()).flatten(),
            queue,
        })
    }

    fn set_queue(&mut self, queue: QueueName, etag: u64) -> Option<Command> {
        let clear =
            self.maybe(4, |this| if this.flag() { SettingFields::ALL } else { this.settings().fields() });
        let patch = SettingsPatch { set: self.settings(), clear: clear.unwrap_or_default() };
        let set = SetQueue { queue, mode: kinds::set_mode(self.case), etag: self.etag(etag), patch };
        set.check().ok()?;
        Some(Command::SetQueue(Box::new(set)))
    }

    fn set_group(&mut self, queue: QueueName) -> Option<Command> {
        let set = GroupSettings {
            weight: self.maybe(3, Self::count),
            serial: self.maybe(2, Self::flag),
            concurrency: self.maybe(3, Self::count),
            rate: self.maybe(3, Self::rate),
        };
        let clear = GroupFields(self.case.below(usize::from(GroupFields::ALL.0) + 1) as u8);
        let set = SetGroup { queue, group: self.name(), patch: GroupPatch { set, clear } };
        set.check().ok()?;
        Some(Command::SetGroup(set))
    }

    fn set_policies(&mut self) -> Option<Command> {
        let list = self.list(|this| (this.case.pick(&["*", "mail", "acme/*"]).to_owned(), this.settings()));
        let policies = Policies {
            version: self.next_number(),
            list: list.into_iter().collect(),
            floor: self.shards[0].leader.machine.policies().floor,
            is_held: self.case.one_in(20),
            // A small share stands in for a shard with many recent tasks.
            recent_bytes: self.case.weighted(&[(3, RECENT_BYTES_DEFAULT), (2, 2_000), (1, 1)]),
        };
        policies.check().ok()?;
        Some(Command::SetPolicies(policies))
    }

    fn set_schedule(&mut self, queue: QueueName) -> Option<Command> {
        let name = self.name();
        let current = self.stored_schedule(&queue, &name);
        let seen = current.as_ref().and_then(|info| info.next);
        let unchanged = current.filter(|_| self.case.one_in(6));
        let set = SetSchedule {
            mode: kinds::set_mode(self.case),
            etag: self.schedule_etag(&queue, &name),
            seen,
            next: if unchanged.is_some() { seen } else { self.slot_after(self.now()) },
            schedule: unchanged.map_or_else(|| self.schedule(), |info| info.schedule),
            queue,
            name,
        };
        set.check().ok()?;
        Some(Command::SetSchedule(Box::new(set)))
    }

    fn pause_schedule(&mut self, queue: QueueName) -> Command {
        let name = self.name();
        Command::PauseSchedule(PauseSchedule {
            etag: self.schedule_etag(&queue, &name),
            paused: self.flag(),
            note: self.text(),
            author: self.text(),
            next: self.slot_after(self.now()),
            queue,
            name,
        })
    }

    fn schedule_etag(&mut self, queue: &QueueName, name: &str) -> Option<u64> {
        self.etag(self.stored_schedule(queue, name).map_or(0, |info| info.etag))
    }

    pub(super) fn stored_schedule(&self, queue: &QueueName, name: &str) -> Option<ScheduleInfo> {
        crate::schedule(&self.replica_of(queue).store, queue, name).expect("reads")
    }
}
