//! Commands for whole queues in the model.

use z4_types::{QueueName, TaskId, TaskStates};

use super::{Model, State, Task};
use crate::EffectiveSettings;
use crate::command::{PurgeQueue, SetMode, SetQueue};
use crate::outcome::{CommandRefusal, PurgeResult, SetQueueResult};

impl Model {
    pub(super) fn effective(&self, queue: &QueueName) -> EffectiveSettings {
        let own = self.queues.get(queue).map(|queue| &queue.settings);
        self.policies.resolve(queue.as_str(), own)
    }

    pub(super) fn set(&mut self, set: &SetQueue) -> Result<SetQueueResult, CommandRefusal> {
        let exists = self.queues.contains_key(&set.queue);
        match set.mode {
            SetMode::Create if exists => return Err(CommandRefusal::QueueExists(set.queue.clone())),
            SetMode::Update if !exists => return Err(CommandRefusal::QueueNotFound(set.queue.clone())),
            SetMode::Create => {}
            SetMode::Update | SetMode::Upsert => self.same(&set.queue, set.etag)?,
        }
        let spent = self.spent;
        let queue = self.make(&set.queue);
        let mut settings = queue.settings.clone();
        settings.patch(&set.patch);
        if !exists || settings != queue.settings {
            queue.etag = if queue.etag == 0 { spent + 1 } else { queue.etag + 1 };
        }
        queue.settings = settings;
        Ok(SetQueueResult { created: !exists, etag: queue.etag })
    }

    fn same(&self, queue: &QueueName, given: Option<u64>) -> Result<(), CommandRefusal> {
        let etag = self.queues.get(queue).map_or(0, |queue| queue.etag);
        match given {
            Some(given) if given != etag => {
                Err(CommandRefusal::QueueChanged { queue: queue.clone(), etag, given })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn delete(&mut self, queue: &QueueName, etag: Option<u64>) -> Result<(), CommandRefusal> {
        if !self.queues.contains_key(queue) {
            return Err(CommandRefusal::QueueNotFound(queue.clone()));
        }
        self.same(queue, etag)?;
        let tasks = self.tasks.iter().filter(|task| task.queue == *queue).count() as u64;
        if tasks > 0 {
            return Err(CommandRefusal::QueueNotEmpty { queue: queue.clone(), tasks });
        }
        if let Some((_, name)) = self.schedules.keys().find(|(of, _)| of == queue) {
            return Err(CommandRefusal::QueueHasSchedules { queue: queue.clone(), schedule: name.clone() });
        }
        let gone = self.queues.remove(queue).expect("looked at above");
        self.spent = self.spent.max(gone.etag);
        self.slowed.retain(|(of, _), _| of != queue);
        self.deliveries.retain(|(of, _), _| of != queue);
        self.windows.retain(|(of, _), _| of != queue);
        Ok(())
    }

    pub(super) fn purge(&mut self, purge: &PurgeQueue) -> Result<PurgeResult, CommandRefusal> {
        if !self.queues.contains_key(&purge.queue) {
            return Err(CommandRefusal::QueueNotFound(purge.queue.clone()));
        }
        let goes = |task: &Task| {
            let is_asked = purge.states.contains(task.state.name());
            task.queue == purge.queue && task.id.counter() < purge.before.counter() && is_asked
        };
        let gone: Vec<(TaskId, State)> =
            self.tasks.iter().filter(|task| goes(task)).map(|task| (task.id, task.state)).collect();
        self.tasks.retain(|task| !goes(task));
        for &(id, state) in &gone {
            if !matches!(state, State::Finished { .. }) {
                self.gone.purge(id, self.now);
            }
            if !matches!(state, State::Dead | State::Finished { .. }) {
                self.notify_dependents(id, false);
            }
        }
        if purge.states.and(TaskStates::FINISHED) == TaskStates::FINISHED {
            self.windows
                .retain(|(of, _), (id, _)| *of != purge.queue || id.counter() >= purge.before.counter());
        }
        Ok(PurgeResult { count: gone.len() as u32, next: None })
    }
}
