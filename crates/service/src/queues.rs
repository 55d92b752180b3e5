//! Calls about queues: their settings, groups, policies and counters. Reads are linearizable, and none creates a queue.

mod basic_info;
mod dead_letters;
mod events;
mod failures;
mod forecast;
mod list;
mod patterns;
mod purge;
mod requeue;
mod webhook;

pub(crate) use webhook::names_a_receiver;

use futures_util::future::join_all;
use z4_access::{GrantTarget, Resource, TargetKind, Verb};
use z4_host::{Error, Idempotency};
use z4_registry::RegistryCommand;
use z4_task_shard::{QueueCounts, QueueExplanation, ResolvedQueueConfig, ShardReadContext, ShardRowsRef};
use z4_tasks::command::{Command, PauseQueue, SetGroup, SetMode, SetQueue};
use z4_tasks::{GroupCursor, GroupInfo, GroupPage, QueueSettings, SettingFields, check_pattern};
use z4_types::{BucketId, ClusterVersion, Failure, Millis, QueueName, ReplicaFault};

use crate::audit::set_fields;
use crate::call::CallContext;
use crate::leader_jobs::tell_policies;
use crate::refusals::{after_change, of_queue, valid};
use crate::rpc::{Rpc, RpcContext, RpcMessage, outcome};
use crate::service::Service;
pub use events::EVENTS_WAIT_MAX;
pub use list::{QueuePage, QueueStatus};
pub use purge::PurgeProgress;
pub(crate) use purge::reserved_keys_token;

/// How long a change of a policy waits until this host's registry shows it. After that, the call returns anyway.
const SEEN_MAX: std::time::Duration = std::time::Duration::from_secs(3);

/// How many policies a user can have who may configure only some queues.
const TENANT_POLICIES_MAX: usize = z4_types::limits::POLICIES_MAX / 10;
const TENANT_POLICY_BYTES_MAX: usize = z4_registry::POLICIES_BYTES_MAX / 10;

/// The calls about queues. See [`CallContext::queues`].
#[derive(Clone, Copy)]
pub struct QueueApi<'a>(pub(crate) CallContext<'a>);

pub(crate) static SETUP: Rpc<QueueName, (Millis, ResolvedQueueConfig)> =
    Rpc::new("queues.setup", |context, queue| {
        Box::pin(context.read_queue(queue, |tasks, queue| {
            Ok(Some(tasks.shard.setup(queue)).filter(|setup| setup.exists))
        }))
    });

pub(crate) static COUNTS: Rpc<QueueName, (Millis, QueueCounts)> =
    Rpc::new("queues.counts", |context, queue| {
        Box::pin(context.read_queue(queue, |tasks, queue| {
            tasks.shard.counts(&ShardRowsRef(tasks.store), queue, tasks.now)
        }))
    });

static EXPLAIN: Rpc<QueueName, (Millis, QueueExplanation)> = Rpc::new("queues.explain", |context, queue| {
    Box::pin(context.read_queue(queue, |tasks, queue| tasks.shard.held(&tasks.rows(), queue, tasks.now)))
});

static GROUP: Rpc<(QueueName, String), (Millis, GroupInfo)> =
    Rpc::new("queues.group", |context, (queue, group)| {
        Box::pin(
            context.read_queue(queue, move |tasks, queue| Ok(tasks.shard.machine().group(queue, &group))),
        )
    });

pub(crate) static GROUPS: Rpc<(QueueName, Option<GroupCursor>, usize), (Millis, GroupPage)> =
    Rpc::new("queues.groups", |context, (queue, after, limit)| {
        Box::pin(context.read_queue(queue, move |tasks, queue| {
            Ok(tasks.shard.machine().groups(queue, after.as_ref(), limit))
        }))
    });

pub(crate) fn offer(service: &Service) {
    SETUP.offer(service);
    COUNTS.offer(service);
    EXPLAIN.offer(service);
    GROUP.offer(service);
    GROUPS.offer(service);
    dead_letters::NEXT.offer(service);
    events::EVENTS.offer(service);
    failures::FAILURES.offer(service);
    forecast::FORECAST.offer(service);
    list::NAMES.offer(service);
    list::STATUSES.offer(service);
}

impl RpcContext<'_> {
    /// Reads something about a queue. If `look` finds nothing, there is no such queue.
    async fn read_queue<T: Send + 'static>(
        self,
        queue: QueueName,
        look: impl FnOnce(ShardReadContext<'_>, &QueueName) -> Result<Option<T>, ReplicaFault> + Send + 'static,
    ) -> Result<(Millis, T), Error> {
        let asked = queue.clone();
        let (now, found) = self.read([BucketId::of(&queue)], move |tasks| look(tasks, &asked)).await?;
        Ok((now, of_queue(&queue, found)?))
    }
}

impl<'a> CallContext<'a> {
    /// Returns the calls about queues.
    #[must_use]
    pub fn queues(self) -> QueueApi<'a> {
        QueueApi(self)
    }
}

impl QueueApi<'_> {
    /// Returns the settings of a queue, the values that result from them, and where each comes from.
    pub async fn setup(self, queue: &QueueName) -> Result<ResolvedQueueConfig, Failure> {
        let mut setup = self.read(queue, &SETUP, queue.clone()).await?;
        self.hide_webhook(queue, &mut setup.config.settings);
        Ok(setup)
    }

    /// Returns the counters of a queue. This takes the same time for any backlog.
    pub async fn counts(self, queue: &QueueName) -> Result<QueueCounts, Failure> {
        self.read(queue, &COUNTS, queue.clone()).await
    }

    /// Returns what keeps the tasks of a queue from running.
    pub async fn explain(self, queue: &QueueName) -> Result<QueueExplanation, Failure> {
        self.read(queue, &EXPLAIN, queue.clone()).await
    }

    /// Returns a group. If it has no tasks and no limits of its own, it has those of its queue.
    pub async fn group(self, queue: &QueueName, group: String) -> Result<GroupInfo, Failure> {
        self.read(queue, &GROUP, (queue.clone(), group)).await
    }

    /// Returns a page with the groups of a queue.
    pub async fn groups(
        self,
        queue: &QueueName,
        after: Option<GroupCursor>,
        limit: usize,
    ) -> Result<GroupPage, Failure> {
        self.read(queue, &GROUPS, (queue.clone(), after, limit)).await
    }

    /// Creates a queue or changes its settings, and returns them. A webhook's secret that this call has made is in
    /// the answer, and cannot be read again.
    pub async fn set(self, mut set: SetQueue) -> Result<ResolvedQueueConfig, Failure> {
        let queue = self.may_configure(&set.queue)?;
        valid(set.check())?;

        self.require_version_of(&set.patch.set).await?;
        if !self.0.handle().registry().has_version(ClusterVersion::THIRD) {
            // Such a setting cannot have a value yet, and older hosts could not read that it is cleared.
            set.patch.clear = set.patch.clear.without(SettingFields::SINCE_THIRD_VERSION);
        }

        if let Some(to) = &set.patch.set.dead_letter_queue {
            self.check_dead_letter_queue(Resource::Queue(queue.as_str()), to).await?;
        }

        let new_secret = self.prepare_webhook(&mut set).await?;

        // A user above its quota may create no queue, but must be able to shorten the retention of one.
        let may_be_refused = set.mode == SetMode::Upsert && self.0.session.account()?.user.quota.bytes > 0;
        if may_be_refused && self.0.ask(BucketId::of(&queue), &SETUP, queue.clone()).await.is_ok() {
            set.mode = SetMode::Update;
        }

        let is_cleared = |name: &&str| set.patch.set.fields().names().all(|given| given != *name);
        let cleared: String =
            set.patch.clear.names().filter(is_cleared).map(|name| format!(" {name}=default")).collect();
        let text = format!("set queue {queue}{}{cleared}", set_fields(&set.patch.set));
        self.0
            .manage_audited(
                ("queue-set", text),
                &queue,
                Idempotency::Unsafe,
                Command::SetQueue(Box::new(set)),
                outcome!(QueueSet),
            )
            .await?;
        let read = self.0.ask(BucketId::of(&queue), &SETUP, queue).await;
        let (_, mut setup) = read.map_err(|failure| after_change("queue", &failure))?;
        if new_secret.is_some() {
            setup.config.settings.webhook_secret = new_secret;
        }
        Ok(setup)
    }

    /// Sets the limits of a group, and returns the group. It does not need to have tasks yet.
    pub async fn set_group(self, set: SetGroup) -> Result<GroupInfo, Failure> {
        let (queue, group) = (self.may_configure(&set.queue)?, set.group.clone());
        valid(set.check())?;
        let text = format!("set group {group} of queue {queue}{}", set_fields(&set.patch.set));
        self.0
            .manage_audited(
                ("group-set", text),
                &queue,
                Idempotency::Safe,
                Command::SetGroup(set),
                outcome!(GroupSet),
            )
            .await?;
        let read = self.0.ask(BucketId::of(&queue), &GROUP, (queue, group)).await;
        Ok(read.map_err(|failure| after_change("group", &failure))?.1)
    }

    /// Deletes a queue that has no tasks. If an etag is given, the queue must have it.
    pub async fn delete(self, queue: &QueueName, etag: Option<u64>) -> Result<(), Failure> {
        let command = Command::DeleteQueue { queue: self.may_configure(queue)?, etag };
        self.0
            .manage_audited(
                ("queue-deleted", format!("delete queue {queue}")),
                queue,
                Idempotency::Unsafe,
                command,
                outcome!(QueueDeleted),
            )
            .await
    }

    /// Pauses or resumes the deliveries of a queue.
    pub async fn pause(self, pause: PauseQueue) -> Result<(), Failure> {
        let queue = self.may_configure(&pause.queue)?;
        let (kind, verb) = if pause.paused { ("queue-paused", "pause") } else { ("queue-resumed", "resume") };
        self.0
            .manage_audited(
                (kind, format!("{verb} queue {queue}")),
                &queue,
                Idempotency::Safe,
                Command::Pause(pause),
                outcome!(QueuePaused),
            )
            .await
    }

    /// Returns the policies that this host knows: their version, and the settings for each pattern. Those that a newer
    /// version has written, and this one cannot read, are left out. So are those for no queue that the caller may read.
    pub fn policies(self) -> Result<(u64, Vec<(String, QueueSettings)>), Failure> {
        let readable = self.0.session.allowed_names(Verb::Read, TargetKind::Queues)?;
        let is_shown = |pattern: &str| {
            !GrantTarget::Queues(pattern.into()).names(TargetKind::Queues).intersection(&readable).is_empty()
        };
        let policies = &self.0.handle().registry().policies;
        let known = policies
            .list
            .iter()
            .filter(|(pattern, _)| is_shown(pattern))
            .filter_map(|(pattern, bytes)| Some((pattern.clone(), QueueSettings::decode(bytes)?)));
        Ok((policies.version, known.collect()))
    }

    /// Sets the settings for all queues whose names match `pattern`, or deletes them. If a queue has a setting of its
    /// own, that one applies instead. All shards get the change within moments.
    pub async fn set_policy(self, pattern: &str, settings: Option<&QueueSettings>) -> Result<(), Failure> {
        self.0.authorize(Verb::Configure, Resource::Queues(pattern))?;
        settings.map_or(Ok(()), |settings| valid(check_pattern(pattern).and(settings.check())))?;
        if let Some(to) = settings.and_then(|settings| settings.dead_letter_queue.as_ref()) {
            self.check_dead_letter_queue(Resource::Queues(pattern), to).await?;
        }
        if let Some(settings) = settings {
            if settings.fields().intersects(SettingFields::OF_WEBHOOK.union(SettingFields::LABELS)) {
                let what = "cannot have a webhook or queue labels; set them on each queue";
                return Err(Failure::invalid("policy", z4_types::reason::FIELD_INVALID, what));
            }
            self.require_version_of(settings).await?;
        }

        let (handle, settings) = (self.0.session.signed_handle(), settings.map(QueueSettings::encode));
        let command = match settings.clone() {
            Some(settings) => RegistryCommand::SetPolicy { pattern: pattern.to_owned(), settings },
            None => RegistryCommand::DeletePolicy { pattern: pattern.to_owned() },
        };
        let check_share =
            || settings.as_ref().map_or(Ok(()), |settings| self.check_share_of_policies(pattern, settings));
        self.0.change_within_share(command, check_share).await?;
        // From here on the change is made, and the leaders' jobs would bring it to their shards too. But a client of a
        // single host expects it to apply at once.
        let spreading = async {
            handle
                .wait_for_registry(SEEN_MAX, |registry| {
                    registry.policies.list.get(pattern) == settings.as_ref()
                })
                .await?;
            let registry = handle.registry();
            let led = registry.task_shards().map(|shard| shard.id).filter(|shard| handle.leads(*shard));
            join_all(led.map(|shard| tell_policies(self.0.service(), shard)).collect::<Vec<_>>()).await;
            Ok(())
        };
        drop(self.0.read(spreading).await);
        Ok(())
    }

    /// Refuses settings that some hosts of the cluster could not read.
    async fn require_version_of(self, settings: &QueueSettings) -> Result<(), Failure> {
        let is_new = |name: &&str| SettingFields::SINCE_THIRD_VERSION.names().any(|new| new == *name);
        let Some(name) = settings.fields().names().find(is_new) else { return Ok(()) };
        self.0.require_version(ClusterVersion::THIRD, &format!("the setting {name}")).await
    }

    /// Keeps a user who has only some queues from using up the policies of the cluster.
    fn check_share_of_policies(self, pattern: &str, settings: &[u8]) -> Result<(), Failure> {
        let is_own = |pattern: &str| self.0.session.allows(Verb::Configure, Resource::Queues(pattern));
        let policies = &self.0.handle().registry().policies.list;
        let others = || policies.iter().filter(|(known, _)| *known != pattern && is_own(known));
        let other_bytes: usize = others().map(|(known, settings)| known.len() + settings.len()).sum();

        let before = policies.get(pattern);
        let has_place = before.is_some() || others().count() < TENANT_POLICIES_MAX;
        let has_bytes = other_bytes + pattern.len() + settings.len() <= TENANT_POLICY_BYTES_MAX
            || before.is_some_and(|before| settings.len() <= before.len());
        if has_place && has_bytes || is_own("*") {
            return Ok(());
        }

        let what = format_args!(
            "would exceed your limit of {TENANT_POLICIES_MAX} policies or {TENANT_POLICY_BYTES_MAX} bytes; \
             delete a policy, or ask an admin"
        );
        Err(Failure::invalid("pattern", z4_types::reason::FIELD_INVALID, what))
    }

    async fn read<A: RpcMessage + Clone, R: RpcMessage>(
        self,
        queue: &QueueName,
        rpc: &Rpc<A, (Millis, R)>,
        arguments: A,
    ) -> Result<R, Failure> {
        self.0.authorize(Verb::Read, Resource::Queue(queue.as_str()))?;
        Ok(self.0.ask(BucketId::of(queue), rpc, arguments).await?.1)
    }

    fn may_configure(self, queue: &QueueName) -> Result<QueueName, Failure> {
        self.0.authorize(Verb::Configure, Resource::Queue(queue.as_str())).map(|()| queue.clone())
    }
}
