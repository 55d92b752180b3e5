//! Silences, acknowledgements, and the choice of the notification queue.
//!
//! Whoever may configure a queue may silence it. Other alerts need the verb `operate`. The registry writes all of these
//! changes to the audit trail.

use z4_access::{Resource, TargetKind, Verb};
use z4_registry::{AlertCommand, AlertMatcher, RegistryCommand, SILENCES_MAX, Silence};
use z4_types::alerts::{AlertScope, Condition};
use z4_types::limits::QUEUE_NAME_BYTES_MAX;
use z4_types::queue_settings::HIDDEN;
use z4_types::{ClusterVersion, DurationMs, ErrorKind, Failure, QueueName, reason};

use super::AlertApi;
use crate::survey::{AttentionReason, QueueSelection};

/// A silence is not meant to be forgotten. What is normal for good belongs into the queue's settings.
const DURATION_MAX: DurationMs = DurationMs::from_secs(366 * 86_400);
/// Silences are part of the registry, which every host has in memory.
const NOTE_BYTES_MAX: usize = 300;
const AUTHOR_BYTES_MAX: usize = 128;
/// A user who may configure only some queues can use this many silences, and only while half of all are free.
const TENANT_SILENCES_MAX: usize = 25;
/// An acknowledgement looks for its queue among this many, whose names contain that of the queue.
const SIMILAR_QUEUES_MAX: usize = 10_000;

/// A silence that somebody asks for.
#[derive(Debug, Clone, Default)]
pub struct NewSilence {
    /// The alerts to mute.
    pub matcher: AlertMatcher,
    /// Why.
    pub note: String,
    /// Who asks. If the caller has logged in as a user, that name counts instead.
    pub author: String,
    /// For how long.
    pub duration: DurationMs,
}

impl AlertApi<'_> {
    /// Returns the silences that have not expired and that the caller may see, with their ids.
    ///
    /// # Errors
    /// `Denied` if the caller may neither read a queue nor monitor the cluster.
    pub fn silences(self) -> Result<Vec<(u64, Silence)>, Failure> {
        self.authorize_reading()?;
        let (registry, now) = (self.0.handle().registry(), self.0.handle().wall());
        let visible =
            registry.alerts.silences.iter().filter(|(_, it)| it.is_active(now) && self.may_see(&it.matcher));
        Ok(visible.map(|(id, silence)| (*id, silence.clone())).collect())
    }

    /// Checks that the caller may silence at least some alerts.
    ///
    /// # Errors
    /// `Denied` if not.
    pub fn authorize_silencing(self) -> Result<(), Failure> {
        if self.0.session.allows(Verb::Operate, Resource::Cluster) {
            return Ok(());
        }
        self.0.authorize(Verb::Configure, Resource::Any(TargetKind::Queues))
    }

    /// Creates a silence, or replaces the one with the same matcher.
    pub async fn silence(self, new: NewSilence) -> Result<(u64, Silence), Failure> {
        let NewSilence { matcher, note, author, duration } = new;
        self.authorize_matcher(&matcher)?;
        check_matcher(&matcher)?;
        if note.trim().is_empty() {
            return Err(Failure::invalid(
                "note",
                reason::FIELD_MISSING,
                "is empty; give a reason for your colleagues",
            ));
        }
        if duration.0 == 0 || duration > DURATION_MAX {
            return Err(Failure::invalid(
                "duration",
                reason::FIELD_INVALID,
                "must be more than 0, and at most 366 days",
            ));
        }

        let created_at = self.0.handle().wall();
        let expires_at = created_at + duration;
        self.store(Silence { matcher, note, author, created_at, expires_at, acknowledged: None }).await
    }

    /// Silences the dead tasks and dead letters of a queue until there are new ones.
    ///
    /// # Errors
    /// `NotFound` if the queue has no such alert.
    pub async fn acknowledge(
        self,
        queue: &QueueName,
        note: &str,
        author: &str,
    ) -> Result<Vec<(u64, Silence)>, Failure> {
        self.0.authorize(Verb::Configure, Resource::Queue(queue.as_str()))?;
        let selection = QueueSelection {
            name_contains: queue.to_string(),
            has_alert: true,
            limit: SIMILAR_QUEUES_MAX,
            ..QueueSelection::default()
        };
        let overview = self.0.queues().overview(&selection).await?;
        let found = overview.queues.iter().find(|surveyed| surveyed.name == *queue);
        if found.is_none() && overview.without_leader.contains(&self.0.handle().registry().shard_of(queue)) {
            let what = format!("the shard of queue {queue} has no leader; try again");
            return Err(Failure::new(ErrorKind::Unavailable, reason::NO_LEADER, what));
        }

        let mut silences = Vec::new();
        for attention in [AttentionReason::Dead, AttentionReason::DeadLetters] {
            let Some(surveyed) = found.filter(|surveyed| surveyed.severity(attention).is_some()) else {
                continue;
            };
            let dead = surveyed.troubles.as_ref().and_then(|troubles| troubles.dead);
            let now = self.0.handle().wall();
            // While the dead tasks are still being read, the marker may rise although no more of them die.
            let is_being_read =
                attention == AttentionReason::Dead && dead.is_none_or(|dead| !dead.is_complete);
            let read_at = overview.read_at.unwrap_or(now);
            let marker = if is_being_read { read_at.0 } else { surveyed.dead_task_marker(attention).level };
            let silence = Silence {
                matcher: AlertMatcher {
                    condition: attention.name().to_owned(),
                    queues: queue.to_string(),
                    ..AlertMatcher::default()
                },
                note: note.to_owned(),
                author: author.to_owned(),
                created_at: now,
                expires_at: now + attention.alert_lifetime().unwrap_or(DURATION_MAX),
                acknowledged: Some(marker),
            };
            silences.push(self.store(silence).await?);
        }

        if silences.is_empty() {
            let what =
                format!("queue {queue} has no alert about dead tasks, so there is nothing to acknowledge");
            return Err(Failure::new(ErrorKind::NotFound, reason::FIELD_INVALID, what));
        }
        Ok(silences)
    }

    /// Deletes a silence.
    ///
    /// # Errors
    /// `NotFound` if it does not exist, or the caller may not see it.
    pub async fn unsilence(self, id: u64) -> Result<(), Failure> {
        self.authorize_silencing()?;
        let registry = self.0.read(self.0.handle().newest_registry()).await?;
        let is_known =
            |silence: &&Silence| self.may_see(&silence.matcher) || self.may_change(&silence.matcher);
        let Some(silence) = registry.alerts.silences.get(&id).filter(is_known) else {
            let what = format!("there is no silence {id}; see `z4t silence list`");
            return Err(Failure::new(ErrorKind::NotFound, reason::FIELD_INVALID, what));
        };
        self.authorize_matcher(&silence.matcher)?;
        self.change(AlertCommand::Unsilence(id)).await
    }

    /// Returns the queue that gets notifications, if there is one and the caller may monitor the cluster. Its name
    /// is hidden from a caller who may not read it.
    #[must_use]
    pub fn notification_queue(self) -> Option<String> {
        let queue = self.0.handle().registry().alerts.notification_queue.clone();
        if queue.is_empty() || !self.0.session.allows(Verb::Monitor, Resource::Cluster) {
            return None;
        }
        Some(if self.0.session.allows(Verb::Read, Resource::Queue(&queue)) {
            queue
        } else {
            HIDDEN.to_owned()
        })
    }

    /// Chooses the queue that gets notifications, or turns them off.
    pub async fn set_notification_queue(self, queue: Option<&QueueName>) -> Result<(), Failure> {
        self.0.authorize(Verb::Operate, Resource::Cluster)?;
        if let Some(queue) = queue {
            // Notifications tell that queue's consumers about all other queues.
            self.0.authorize(Verb::Read, Resource::Queues("*"))?;
            self.0.authorize(Verb::Push, Resource::Queue(queue.as_str()))?;
        }
        self.change(AlertCommand::SetQueue(queue.map(ToString::to_string).unwrap_or_default())).await
    }

    async fn store(self, mut silence: Silence) -> Result<(u64, Silence), Failure> {
        if self.0.session.is_named() {
            self.0.session.name().clone_into(&mut silence.author);
        }
        check_text("note", &silence.note, NOTE_BYTES_MAX)?;
        check_text("author", &silence.author, AUTHOR_BYTES_MAX)?;

        self.change(AlertCommand::Silence(silence.clone())).await?;
        let id = self.0.handle().registry().alerts.replaced_by(&silence).ok_or_else(|| {
            let what = "the silence was created, but this host has not seen it yet; see `z4t silence list`";
            Failure::new(ErrorKind::OutcomeUnknown, reason::DEADLINE_EXCEEDED, what)
        })?;
        Ok((id, silence))
    }

    async fn change(self, command: AlertCommand) -> Result<(), Failure> {
        self.0.require_version(ClusterVersion::THIRD, "changing silences or notifications").await?;
        let check_share = || match &command {
            AlertCommand::Silence(silence) => self.check_share(silence),
            _ => Ok(()),
        };
        self.0.change_within_share(RegistryCommand::Alerts(command.clone()), check_share).await
    }

    /// Keeps a user who has only some queues from using up the silences of the cluster.
    fn check_share(self, new: &Silence) -> Result<(), Failure> {
        let (session, registry) = (self.0.session, self.0.handle().registry());
        let is_tenant = !session.allows(Verb::Configure, Resource::Queues("*"))
            && !session.allows(Verb::Operate, Resource::Cluster);
        if !is_tenant || registry.alerts.replaced_by(new).is_some() {
            return Ok(());
        }

        let active = || registry.alerts.silences.values().filter(|silence| silence.is_active(new.created_at));
        let own = active().filter(|silence| self.may_change(&silence.matcher)).count();
        if own < TENANT_SILENCES_MAX && active().count() < SILENCES_MAX / 2 {
            return Ok(());
        }
        let what = format!(
            "the limit on silences has been reached, and your queues have {own} of them; delete some, or combine them with a pattern"
        );
        Err(Failure::invalid("queues", reason::FIELD_INVALID, what))
    }

    fn authorize_matcher(self, matcher: &AlertMatcher) -> Result<(), Failure> {
        rights(matcher, [Verb::Configure, Verb::Operate])
            .try_for_each(|(verb, on)| self.0.authorize(verb, on))
    }

    fn may_change(self, matcher: &AlertMatcher) -> bool {
        rights(matcher, [Verb::Configure, Verb::Operate]).all(|(verb, on)| self.0.session.allows(verb, on))
    }

    fn may_see(self, matcher: &AlertMatcher) -> bool {
        rights(matcher, [Verb::Read, Verb::Monitor]).any(|(verb, on)| self.0.session.allows(verb, on))
    }
}

/// Pairs one verb with the queues that a matcher can select, and the other with the cluster if it selects anything
/// else.
fn rights(
    matcher: &AlertMatcher,
    [on_queues, on_cluster]: [Verb; 2],
) -> impl Iterator<Item = (Verb, Resource<'_>)> {
    let of_condition = Condition::named(&matcher.condition).map(|condition| condition.spec().scope);
    let scope = matcher.subject().map(|(scope, _)| scope).or(of_condition);
    let pattern = if matcher.queues.is_empty() { "*" } else { &matcher.queues };
    let queues = scope
        .is_none_or(|scope| scope == AlertScope::Queue)
        .then_some((on_queues, Resource::Queues(pattern)));
    queues.into_iter().chain((scope != Some(AlertScope::Queue)).then_some((on_cluster, Resource::Cluster)))
}

/// Refuses a matcher that could never match, because its author would believe that the alert is muted.
fn check_matcher(matcher: &AlertMatcher) -> Result<(), Failure> {
    let AlertMatcher { condition, queues, host, user } = matcher;
    let invalid = |field, what: String| Err(Failure::invalid(field, reason::FIELD_INVALID, what));
    if [queues, host, user].iter().filter(|name| !name.is_empty()).count() > 1 {
        return invalid(
            "queues",
            "give only one of queue, host and user, because no alert is about more than one".into(),
        );
    }
    if !queues.is_empty() && z4_tasks::check_pattern(queues).is_err() {
        return invalid("queues", format!("{queues:?} matches no queue; give a name, `acme/*` or `*`"));
    }
    check_text("host", host, QUEUE_NAME_BYTES_MAX)?;
    check_text("user", user, QUEUE_NAME_BYTES_MAX)?;
    if condition.is_empty() {
        return Ok(());
    }

    let Some(spec) = Condition::named(condition).map(Condition::spec) else {
        let names = Vec::from_iter(Condition::ALL.iter().map(ToString::to_string)).join(", ");
        return invalid("condition", format!("is unknown; use one of {names}"));
    };
    match matcher.subject() {
        Some((scope, _)) if scope != spec.scope => invalid(
            "condition",
            format!("{condition} is about a {}, not a {}", spec.scope.name(), scope.name()),
        ),
        _ => Ok(()),
    }
}

fn check_text(field: &str, text: &str, bytes_max: usize) -> Result<(), Failure> {
    if text.len() > bytes_max || text.contains(char::is_control) {
        let what = format!("must be a single line of at most {bytes_max} bytes");
        return Err(Failure::invalid(field, reason::FIELD_INVALID, what));
    }
    Ok(())
}
