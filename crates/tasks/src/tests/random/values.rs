//! Generators for the values in commands: names, times, tasks and settings.
//!
//! Names come from small sets, so that commands collide. Numbers and texts are mostly small, and sometimes extreme.

use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use z4_types::{BucketId, DurationMs, Millis, Priority, QueueName, RequestId, TaskId, TaskState, labels};

use super::cluster::Cluster;
use super::kinds::{self, DueKind, WhichKind};
use crate::command::{
    DueTime, FollowUp, NewTask, OnDependencyFailure, OnKeyConflict, RetryPolicy, TargetTask, TaskRef,
    UniqueKey,
};
use crate::{BreakerSettings, ExportedTask, QueueSettings, RateLimit, Retention, Schedule, TaskInfo};

/// Three queues. The last shares its bucket with the first.
pub(super) static QUEUES: LazyLock<[QueueName; 3]> = LazyLock::new(|| {
    let mut names = (0..u32::MAX).map(|number| format!("acme/{number}"));
    let neighbour = names.find(|name| BucketId::of_name(name) == BucketId::of_name("mail")).expect("exists");
    ["mail", "acme/sms", &neighbour].map(|name| QueueName::new(name).expect("is valid"))
});

/// The names of keys, groups and schedules. The last has the greatest length allowed.
pub(super) static NAMES: LazyLock<[String; 4]> =
    LazyLock::new(|| ["a".into(), "b".into(), "c".into(), "~".repeat(255)]);

/// Every label name that `labels.rs` defines. Reading its source means that a new label cannot be forgotten here.
static LABELS: LazyLock<Vec<(u32, &str)>> = LazyLock::new(|| {
    let source = include_str!("../../../../types/src/labels.rs");
    let own = source.lines().filter_map(|line| line.strip_prefix("pub const ")?.split('"').nth(1));
    let names = Vec::from_iter(["colour", z4_types::TYPE_LABEL].into_iter().chain(own).map(|name| (1, name)));
    assert!(names.contains(&(1, labels::BATCH)), "the labels have moved to another file");
    names
});

impl Cluster<'_> {
    #[track_caller]
    pub(super) fn maybe<T>(&mut self, times: u32, generate: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.case.one_in(times).then(|| generate(self))
    }

    /// Returns a short list, most often with one item.
    #[track_caller]
    pub(super) fn list<T>(&mut self, mut generate: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let length = self.case.weighted(&[(20, 1), (6, 2), (3, 4), (1, 0)]);
        (0..length).map(|_| generate(self)).collect()
    }

    /// Returns one of the items. It shrinks to the last one, so the choice survives the removal of earlier steps.
    pub(super) fn any_of<T>(&mut self, mut items: Vec<T>) -> Option<T> {
        let from_end = self.case.below(items.len());
        items.truncate(items.len() - from_end);
        items.pop()
    }

    pub(super) fn queue(&mut self) -> QueueName {
        QUEUES[self.case.weighted(&[(4, 0), (2, 1), (1, 2)])].clone()
    }

    pub(super) fn name(&mut self) -> String {
        NAMES[self.case.weighted(&[(8, 0), (4, 1), (2, 2), (1, 3)])].clone()
    }

    pub(super) fn text(&mut self) -> String {
        let (piece, times) =
            self.case.weighted(&[(6, ("a", 1)), (3, ("", 0)), (3, ("Error: 42 \"x\"", 1)), (1, ("€", 400))]);
        piece.repeat(times)
    }

    pub(super) fn bytes(&mut self) -> Bytes {
        vec![b'~'; self.case.weighted(&[(20, 0), (10, 3), (2, 600), (1, 5_000)])].into()
    }

    pub(super) fn count(&mut self) -> u32 {
        self.case.weighted(&[(20, 1), (14, 2), (10, 5), (6, 1_000), (1, 0), (1, u32::MAX)])
    }

    pub(super) fn duration(&mut self) -> DurationMs {
        DurationMs(self.case.weighted(&[
            (20, 1_000),
            (6, 0),
            (2, 1),
            (8, 100),
            (20, 30_000),
            (10, 3_600_000),
            (2, 200_000_000),
            (1, Millis::MAX_NAMEABLE.0),
            (1, u64::MAX),
        ]))
    }

    pub(super) fn date(&mut self) -> Millis {
        let distance = self.duration();
        if self.case.one_in(3) {
            return Millis(self.now().0.saturating_sub(distance.0));
        }
        (self.now() + distance).min(Millis::MAX_NAMEABLE)
    }

    pub(super) fn due(&mut self) -> DueTime {
        match DueKind::draw(self.case) {
            DueKind::Now => DueTime::Now,
            DueKind::At => DueTime::At(self.date()),
            DueKind::After => DueTime::After(self.duration()),
        }
    }

    pub(super) fn priority(&mut self) -> Priority {
        Priority(self.case.pick(&[0, 1, 2, 128, 255]))
    }

    pub(super) fn request(&mut self) -> Option<RequestId> {
        self.case.maybe(8, |case| RequestId(1 + case.below(4) as u128))
    }

    /// Returns no etag, the current one, or a wrong one.
    pub(super) fn etag(&mut self, current: u64) -> Option<u64> {
        self.case.weighted(&[(10, None), (4, Some(current)), (1, Some(current + 1))])
    }

    /// Returns a task id: usually of a `suitable` task, otherwise of any task or batch so far, or a forged one.
    pub(super) fn id_where(&mut self, suitable: impl Fn(&TaskInfo) -> bool) -> TaskId {
        let mut ids = self.seen.ids.clone();
        if !self.case.one_in(6) && self.tasks().any(&suitable) {
            ids.retain(|id| self.task(*id).is_some_and(&suitable));
        }
        let first_queue = u32::from(BucketId::of(&QUEUES[0]).number()) << 16;
        let id = self.any_of(ids).unwrap_or(TaskId::new(self.now(), first_queue, 1));

        // These bits are in the counter, the queue number and the time.
        TaskId(
            id.0 ^ self.case.weighted(&[
                (150, 0),
                (1, 1),
                (1, 32),
                (1, 1 << 48),
                (1, 1 << 80),
                (1, 1 << 127),
            ]),
        )
    }

    pub(super) fn id(&mut self) -> TaskId {
        self.id_where(|task| !task.state.is_finished())
    }

    pub(super) fn batch_id(&mut self) -> TaskId {
        self.any_of(self.seen.batches.clone()).unwrap_or_else(|| self.id())
    }

    pub(super) fn target_where(&mut self, suitable: impl Fn(&TaskInfo) -> bool) -> TargetTask {
        let id = self.id_where(suitable);
        let which = match WhichKind::draw(self.case) {
            WhichKind::Id => TaskRef::Id(id),
            WhichKind::Key => TaskRef::Key { queue: self.queue(), key: self.name() },
        };
        TargetTask { which, etag: self.etag(self.task(id).map_or(0, |task| task.revision)) }
    }

    pub(super) fn target(&mut self) -> TargetTask {
        self.target_where(|task| !task.state.is_finished())
    }

    /// Returns labels in which any name can have any kind of value.
    pub(super) fn labels(&mut self) -> Vec<(String, String)> {
        let mut metadata = Vec::new();
        for _ in 0..self.case.weighted(&[(3, 1), (2, 3), (1, 8)]) {
            let name = self.case.weighted(&LABELS);
            let generate = self.case.weighted::<fn(&mut Self) -> String>(&[
                (2, |this| this.queue().to_string()),
                (1, Self::name),
                (1, Self::text),
                (1, |this| this.count().to_string()),
                (1, |this| this.batch_id().to_string()),
            ]);
            labels::set(&mut metadata, name, generate(self));
        }
        metadata
    }

    pub(super) fn new_task(&mut self) -> NewTask {
        let mut metadata = self.maybe(3, Self::labels).unwrap_or_default();

        // Other commands need these two labels, so they get valid values more often than by chance.
        if self.case.one_in(4) && !self.seen.batches.is_empty() {
            labels::set(&mut metadata, labels::BATCH, self.batch_id().to_string());
        }
        if self.case.one_in(4) {
            labels::set(&mut metadata, labels::DEAD_QUEUE, self.queue().to_string());
        }
        if self.case.one_in(2) {
            z4_types::set_task_type(&mut metadata, self.name());
        }

        let after = self.maybe(3, |this| this.list(Self::id)).unwrap_or_default();
        NewTask {
            payload: self.bytes(),
            metadata,
            due: self.due(),
            priority: self.maybe(5, Self::priority),
            max_attempts: self.maybe(4, Self::count),
            retry: self.maybe(8, Self::retry),
            ttl: self.maybe(8, Self::duration),
            time_limit: self.maybe(8, Self::duration),
            keep: self.maybe(8, Self::duration),
            request: self.request(),
            group: self.maybe(2, Self::name),
            key: self.maybe(2, Self::key).map(Box::new),
            on_failure: if after.is_empty() {
                OnDependencyFailure::default()
            } else {
                kinds::on_failure(self.case)
            },
            after,
        }
    }

    pub(super) fn lease_filter(&mut self) -> crate::LeaseFilter {
        let names = self.list(|this| this.maybe(2, Self::name).unwrap_or_default());
        crate::LeaseFilter {
            types: crate::TaskTypes::named(names),
            leaves: self.case.weighted(&[
                (4, crate::LeftRetries::None),
                (1, crate::LeftRetries::Own),
                (1, crate::LeftRetries::All),
            ]),
        }
    }

    fn key(&mut self) -> UniqueKey {
        let on_conflict = kinds::on_conflict(self.case);
        UniqueKey {
            name: self.name(),
            on_conflict,
            window: self.maybe(3, Self::duration).unwrap_or_default(),
            max_wait: self.maybe(3, Self::duration).filter(|_| on_conflict == OnKeyConflict::Debounce),
        }
    }

    pub(super) fn follow_up(&mut self) -> FollowUp {
        let mut task = self.new_task();
        task.after.clear();
        task.on_failure = OnDependencyFailure::default();
        FollowUp { queue: self.queue(), task }
    }

    /// Returns a line that somebody has written by hand. An import admits far more than an export writes.
    pub(super) fn task_line(&mut self) -> ExportedTask {
        let task = self.new_task();
        let date = |this: &mut Self| this.date().rfc3339_with_millis();
        let base64 = |this: &mut Self| BASE64_STANDARD.encode(this.bytes());
        ExportedTask {
            moves_to_dead_letter_queue: self.case.one_in(3),
            request_hash: None,
            sent_to: self.maybe(3, |this| this.queue().to_string()),
            id: self.id_where(|task| task.state.is_finished()).to_string(),
            queue: self.queue().to_string(),
            state: self.case.pick(&TaskState::ALL).name().into(),
            payload: self.maybe(4, Self::text),
            payload_base64: self.maybe(4, base64),
            metadata: task.metadata.into_iter().collect(),
            deliver_at: self.maybe(4, date),
            next_try: self.maybe(4, date),
            expires_at: self.maybe(4, date),
            ended_at: self.maybe(4, date),
            priority: task.priority,
            group: task.group,
            key_window_ms: task.key.as_ref().map(|key| key.window),
            key: task.key.map(|key| key.name),
            after: task.after.iter().map(TaskId::to_string).collect(),
            all_after: Vec::new(),
            runs_after_failure: task.on_failure == OnDependencyFailure::Run,
            waits_for_retry: task.on_failure == OnDependencyFailure::Wait,
            max_attempts: task.max_attempts,
            retry: task.retry,
            time_limit_ms: task.time_limit,
            keep_ms: task.keep,
            deliveries: self.maybe(2, Self::count).unwrap_or(0),
            failures: self.maybe(4, Self::count).unwrap_or(0),
            last_error: self.maybe(4, Self::text),
            progress: self.maybe(4, Self::text),
            result_base64: self.maybe(4, base64),
        }
    }

    fn retry(&mut self) -> RetryPolicy {
        let initial = self.duration();
        RetryPolicy {
            initial,
            cap: self.duration().max(initial),
            multiplier_percent: self.case.pick(&[100, 200, 10_000]),
            jitter_percent: self.case.pick(&[0, 20, 100]),
        }
    }

    pub(super) fn rate(&mut self) -> RateLimit {
        RateLimit { billionths: 10_u64.pow(self.case.pick(&[9, 8, 10, 0, 15])), burst: self.count() }
    }

    pub(super) fn flag(&mut self) -> bool {
        self.case.pick(&[true, true, false])
    }

    pub(super) fn settings(&mut self) -> QueueSettings {
        QueueSettings {
            lease_duration: self.maybe(12, Self::duration),
            retry: self.maybe(12, Self::retry),
            max_attempts: self.maybe(6, Self::count),
            non_retryable: self.maybe(12, |this| this.list(Self::text)),
            retention: self.maybe(6, |this| Retention {
                age: this.duration(),
                count: this.maybe(2, Self::count).map(u64::from),
            }),
            ttl: self.maybe(8, Self::duration),
            priority: self.maybe(12, Self::priority),
            max_backlog: self.maybe(16, Self::count).map(u64::from),
            rate: self.maybe(16, Self::rate),
            concurrency: self.maybe(16, Self::count),
            group_concurrency: self.maybe(12, Self::count),
            group_rate: self.maybe(12, Self::rate),
            group_weight: self.maybe(12, Self::count),
            group_serial: self.maybe(4, Self::flag),
            ageing: self.maybe(10, Self::duration),
            breaker: self.maybe(10, |this| BreakerSettings {
                deliveries: this.count(),
                failure_percent: this.case.pick(&[1, 50, 100]),
                window: this.duration(),
                cool_down: this.duration(),
            }),
            events: self.maybe(6, Self::count).map(u64::from),
            time_limit: self.maybe(12, Self::duration),
            takeover_delay: self.maybe(40, Self::duration),
            latency_target: self.maybe(40, Self::duration),
            tolerated_failure_percent: self.maybe(40, Self::count),
            dead_retention: self.maybe(10, Self::duration),
            dead_letter_queue: self.maybe(4, |this| this.case.pick(&*QUEUES)),
            retroactive: self.maybe(6, Self::flag),
            labels: self.maybe(40, |this| this.labels().into_iter().collect()),
            webhook: self.maybe(40, Self::text),
            webhook_hosts: self.maybe(40, Self::text),
            webhook_timeout: self.maybe(40, Self::duration),
            webhook_secret: self.maybe(40, Self::text),
            webhook_headers: self.maybe(40, Self::text),
        }
    }

    pub(super) fn schedule(&mut self) -> Schedule {
        let mut template = self.follow_up().task;
        template.due = DueTime::Now;
        template.request = None;
        template.key = None;
        Schedule {
            // Only the leader reads these two.
            cron: "@daily".into(),
            zone: "UTC".into(),
            anchor: self.date(),
            start: self.maybe(8, Self::date),
            end: self.maybe(8, Self::date),
            overlap: kinds::overlap(self.case),
            catch_up: self.duration(),
            jitter: self.maybe(4, Self::duration).unwrap_or_default(),
            template,
        }
    }
}
