//! The table of conditions: everything that z4 reports as wrong with a queue, a host, a user or the cluster.
//!
//! A *condition* is a kind of problem, such as `disk_full`. An *alert* is a condition that holds for one subject right
//! now. `z4t status`, the dashboard, the metric `z4_alerts` and notifications all show alerts, and have no list of
//! their own. A test compares the Prometheus rules and the guide with this table.
//!
//! # Invariants
//! - The names of conditions, severities and rules never change, because users match on them.
//! # Not here
//! - When a condition holds: `service/src/survey/attention.rs` for queues, and `service/src/alerts/hosts.rs` for the
//!   rest.
//!
//! Sources: ADR-0083.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{DurationMs, HostId};

/// How soon somebody should act. The order is ascending.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Severity {
    /// It is expected, or too recent to judge. Nobody is notified.
    Info,
    /// It can wait until working hours.
    Warning,
    /// Work is not getting done, and somebody has to act now.
    Critical,
}

/// What a condition is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlertScope {
    /// The cluster as a whole.
    Cluster,
    /// One host.
    Host,
    /// One user.
    User,
    /// One queue.
    Queue,
}

/// One row of the table.
#[derive(Debug, Clone, Copy)]
pub struct ConditionSpec {
    /// Its name in metrics, silences and notifications.
    pub name: &'static str,
    /// What it is about.
    pub scope: AlertScope,
    /// The highest severity that its alerts can have.
    pub severity: Severity,
    /// The Prometheus rule that covers it.
    pub rule: &'static str,
    /// How long it must hold before anybody is notified. This is also the `for` of its rule.
    pub delay: DurationMs,
}

macro_rules! conditions {
    ($($(#[$doc:meta])* $kind:ident($name:literal, $scope:ident, $severity:ident, $rule:literal, $seconds:literal),)*) => {
        /// A kind of problem. Hosts send it by position, so a new one goes last.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Condition {
            $($(#[$doc])* $kind,)*
        }

        impl Condition {
            /// All conditions.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Returns its row of the table.
            #[must_use]
            pub fn spec(self) -> ConditionSpec {
                match self {
                    $(Self::$kind => ConditionSpec {
                        name: $name,
                        scope: AlertScope::$scope,
                        severity: Severity::$severity,
                        rule: $rule,
                        delay: DurationMs::from_secs($seconds),
                    },)*
                }
            }
        }
    };
}

conditions! {
    /// Shards have no leader, or all their replicas have stopped.
    ShardsUnavailable("shards_unavailable", Cluster, Critical, "Z4ShardsUnavailable", 30),
    /// A host is missing, or does not answer.
    HostDown("host_down", Host, Warning, "Z4HostDown", 120),
    /// A host hangs, or is very slow.
    HostImpaired("host_impaired", Host, Warning, "Z4HostImpaired", 120),
    /// A disk is too full for new tasks.
    DiskFull("disk_full", Host, Critical, "Z4DiskFull", 60),
    /// A disk will soon be full.
    DiskNearlyFull("disk_nearly_full", Host, Warning, "Z4DiskNearlyFull", 300),
    /// Shards lack working replicas, or have them in the wrong place.
    ShardsDegraded("shards_degraded", Cluster, Warning, "Z4ShardsDegraded", 300),
    /// A leader, a snapshot or a state machine makes no progress.
    ShardStuck("shard_stuck", Cluster, Warning, "Z4ClusterWorkStuck", 300),
    /// Running hosts cannot reach or resolve each other.
    NetworkBroken("network_broken", Cluster, Warning, "Z4ClusterWorkStuck", 300),
    /// A background job keeps failing, or has panicked.
    JobFailing("job_failing", Host, Warning, "Z4ClusterWorkStuck", 300),
    /// A host has found damaged data.
    DamageFound("damage_found", Host, Warning, "Z4DamageFound", 0),
    /// A command or a timer has hit a bug in z4.
    BugHit("bug_hit", Cluster, Warning, "Z4BugHit", 0),
    /// One of a host's shared threads is saturated.
    HostBusy("host_busy", Host, Warning, "Z4HostBusy", 900),
    /// A host's wall clock differs from the others.
    ClockWrong("clock_wrong", Host, Warning, "Z4ClockWrong", 300),
    /// A host's certificate expires soon.
    CertificateExpires("certificate_expires", Host, Warning, "Z4CertificateExpires", 600),
    /// A host cannot use its certificate or secret files.
    CertificateBroken("certificate_broken", Host, Warning, "Z4CertificateFilesBroken", 600),
    /// Scheduled backups fail, or the last backup is too old.
    BackupOverdue("backup_overdue", Cluster, Warning, "Z4BackupOverdue", 300),
    /// A standby host lags.
    StandbyBehind("standby_behind", Host, Warning, "Z4StandbyBehind", 120),
    /// Rows wait in the outbox, or a host cannot use its database.
    OutboxStuck("outbox_stuck", Cluster, Critical, "Z4OutboxStuck", 180),
    /// Rows of the outbox were refused.
    OutboxBadRows("outbox_bad_rows", Cluster, Warning, "Z4OutboxHasBadRows", 300),
    /// One of a host's shared pools is full.
    PoolFull("pool_full", Host, Warning, "Z4CallsRefused", 300),
    /// Queues refuse tasks because of their limits.
    TasksRefused("tasks_refused", Cluster, Warning, "Z4CallsRefused", 300),
    /// A user has reached a quota.
    QuotaReached("quota_reached", User, Warning, "Z4CallsRefused", 300),
    /// A host lacks memory, file descriptors, a port or a working log.
    HostMisconfigured("host_misconfigured", Host, Warning, "Z4ConfigurationNeedsAttention", 600),
    /// Logins, tokens or secrets need attention.
    Security("security", Cluster, Warning, "Z4ConfigurationNeedsAttention", 600),
    /// A host is drained, is still a learner, or was stopped before it had left.
    HostInMaintenance("host_in_maintenance", Host, Warning, "Z4MaintenanceUnfinished", 3_600),
    /// An upgrade has begun, and has not finished.
    UpgradeUnfinished("upgrade_unfinished", Cluster, Warning, "Z4MaintenanceUnfinished", 3_600),
    /// A restore, a rescue or a fork is unfinished, or a host may be a copy.
    RecoveryNeeded("recovery_needed", Cluster, Warning, "Z4RecoveryNeeded", 300),
    /// Some queues could not be checked.
    AlertsIncomplete("alerts_incomplete", Cluster, Warning, "Z4MetricsIncomplete", 300),

    /// Tasks are due, and nobody consumes the queue.
    NoConsumer("no_consumer", Queue, Critical, "Z4QueueLate", 120),
    /// Too many tasks fail.
    Failing("failing", Queue, Critical, "Z4QueueFailing", 180),
    /// Too many tasks keep losing their workers.
    Interrupted("interrupted", Queue, Critical, "Z4QueueFailing", 180),
    /// Too many tasks expire.
    Expiring("expiring", Queue, Critical, "Z4QueueFailing", 180),
    /// A task has been running for far too long.
    Stuck("stuck", Queue, Warning, "Z4QueueStuckOrFull", 300),
    /// A task has been due for longer than the queue's latency target.
    Late("late", Queue, Critical, "Z4QueueLate", 120),
    /// The queue has reached its backlog limit.
    Full("full", Queue, Warning, "Z4QueueStuckOrFull", 300),
    /// Follow-ups or dead letters cannot get into their queue.
    OutgoingStuck("outgoing_stuck", Queue, Warning, "Z4QueueStuckOrFull", 300),
    /// A batch was never closed.
    BatchOpen("batch_open", Queue, Warning, "Z4QueueStuckOrFull", 300),
    /// A schedule skips runs.
    ScheduleSkips("schedule_skips", Queue, Warning, "Z4ScheduleSkipped", 0),
    /// Other tasks wait for a dead task of this queue.
    Blocked("blocked", Queue, Warning, "Z4QueueStuckOrFull", 300),
    /// The queue is paused.
    Paused("paused", Queue, Warning, "Z4QueuePaused", 3_600),
    /// A schedule is paused.
    SchedulePaused("schedule_paused", Queue, Warning, "Z4QueuePaused", 3_600),
    /// Tasks have died recently.
    Dead("dead", Queue, Warning, "Z4QueueHasDeadTasks", 300),
    /// Dead letters wait in a queue that nobody consumes.
    DeadLetters("dead_letters", Queue, Warning, "Z4QueueHasDeadTasks", 300),
}

/// A condition that holds for one subject right now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// The kind of problem.
    pub condition: Condition,
    /// Invariant: at most the severity of the condition.
    pub severity: Severity,
    /// The name of the queue, host or user. Empty if the condition is about the cluster.
    pub subject: String,
    /// What is wrong. With a `place` it is a phrase, and otherwise a whole sentence.
    pub text: String,
    /// What to show in front of `text`, such as `mail` or `3 shards`.
    pub place: String,
    /// The command to run next, if `text` does not say what to do.
    pub next: String,
}

impl Severity {
    /// Returns its name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

impl AlertScope {
    /// Returns its name in lower case, which is also the label for the subject in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Host => "host",
            Self::User => "user",
            Self::Queue => "queue",
        }
    }
}

impl Condition {
    /// Returns the condition with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|condition| condition.spec().name == name)
    }

    /// Returns whether its alerts can be acknowledged, which silences them until more tasks die.
    #[must_use]
    pub fn can_be_acknowledged(self) -> bool {
        matches!(self, Self::Dead | Self::DeadLetters)
    }

    /// Returns an alert with this condition's severity. `subject` is dropped if the condition is about the cluster.
    #[must_use]
    pub fn alert(self, subject: &str, text: impl Into<String>) -> Alert {
        let ConditionSpec { scope, severity, .. } = self.spec();
        let subject = if scope == AlertScope::Cluster { "" } else { subject }.to_owned();
        Alert {
            condition: self,
            severity,
            subject,
            text: text.into(),
            place: String::new(),
            next: String::new(),
        }
    }

    /// Returns an alert for each of a host's warnings.
    pub fn alerts(self, host: &HostId, texts: impl IntoIterator<Item = String>) -> Vec<Alert> {
        texts.into_iter().map(|text| self.alert(&host.0, text)).collect()
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.spec().name)
    }
}

impl Alert {
    /// Lowers the severity to `severity`.
    #[must_use]
    pub fn at_most(self, severity: Severity) -> Self {
        Self { severity: self.severity.min(severity), ..self }
    }

    /// Adds where the problem is, and the command to run next.
    #[must_use]
    pub fn at(self, place: impl Into<String>, next: impl Into<String>) -> Self {
        Self { place: place.into(), next: next.into(), ..self }
    }

    /// Returns the text together with its place.
    #[must_use]
    pub fn sentence(&self) -> String {
        match self.condition.spec().scope {
            _ if self.place.is_empty() => self.text.clone(),
            AlertScope::Cluster => format!("{}: {}", self.place, self.text),
            scope => format!("{} {}: {}", scope.name(), self.place, self.text),
        }
    }
}
