//! Alerts: one list of what is wrong right now, for `z4t status`, the dashboard, the metrics and notifications.
//!
//! ```text
//!   surveys of the leaders ──▶ queues ─┐                          ┌──▶ ListAlerts ──▶ z4t status, the dashboard
//!   reports of all hosts ────▶ hosts ──┼──▶ alerts ──▶ silences ──┼──▶ /metrics ────▶ Prometheus rules
//!   this host's registry ────▶ shards ─┘                          └──▶ notifier ────▶ a task in a queue
//! ```
//! The list is computed for each call, by whichever host gets it, and shows the present. So it works without a quorum,
//! which is when it is needed most. Only what wakes people waits until a condition has held for a while: the
//! Prometheus rules, and the notifier (`alerts/notifier.rs`).
//!
//! # Invariants
//! - A caller sees the alerts of the queues that it may read, and the others only with the verb `monitor`. Those
//!   name no queue that it may not read (`alerts/redaction.rs`).
//! - What could not be checked is itself an alert.
//! # Not here
//! - The table of conditions: `z4_types::alerts`. The rules for queues: `survey/attention.rs`.
//!
//! Sources: ADR-0083.

mod hosts;
mod notifier;
mod redaction;
mod sampler;
mod signals;
mod silences;
mod tracker;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use z4_access::{Resource, TargetKind, Verb};
use z4_host::Registry;
use z4_types::alerts::{Alert, Condition, Severity};
use z4_types::values::things;
use z4_types::{Failure, HostId, Millis, ShardId};

use crate::call::CallContext;
use crate::service::Service;
use crate::survey::{AttentionReason, QueueOverview, QueueSelection, ShardSurvey, SurveyedQueue};
pub(crate) use hosts::of_host;
pub(crate) use signals::HostSignals;
pub use silences::NewSilence;

/// How many queues with alerts are listed, the most severe first.
const QUEUES_MAX: usize = 2_000;
/// A host that has not sent its report by then hangs. The cluster itself needs ten seconds to miss it.
const REPORT_WAIT: Duration = Duration::from_millis(1_500);
/// How long we wait for the queues if a host is impaired. They may not come at all, and the cause is known already.
const IMPAIRED_WAIT: Duration = Duration::from_secs(3);

/// The calls about alerts, silences and notifications.
#[derive(Clone, Copy)]
pub struct AlertApi<'a>(CallContext<'a>);

/// An alert, and whether it is silenced.
#[derive(Debug, Clone)]
pub struct ActiveAlert {
    /// What is wrong.
    pub alert: Alert,
    /// The id of a silence that mutes it.
    pub silence: Option<u64>,
    /// The facts behind an alert about a queue.
    pub source: Option<(Arc<SurveyedQueue>, AttentionReason)>,
}

/// All alerts that a caller may see.
#[derive(Debug, Default)]
pub struct AlertList {
    /// The most severe come first.
    pub alerts: Vec<ActiveAlert>,
    /// The shards whose queues could not be checked.
    unchecked_shards: Vec<ShardId>,
    /// If queues of other shards may be missing too: the highest severity that they can have.
    lacks_queues_up_to: Option<Severity>,
    /// The members that have sent no report.
    unheard_hosts: BTreeSet<HostId>,
}

pub(crate) fn start(service: &Service) {
    sampler::start(service);
    notifier::start(service);
}

impl<'a> CallContext<'a> {
    /// Returns the calls about alerts.
    #[must_use]
    pub fn alerts(self) -> AlertApi<'a> {
        AlertApi(self)
    }
}

impl AlertApi<'_> {
    /// Returns the alerts that the caller may see, including silenced ones.
    ///
    /// # Errors
    /// `Denied` if the caller may neither read a queue nor monitor the cluster.
    pub async fn list(self) -> Result<AlertList, Failure> {
        let (session, handle) = (self.0.session, self.0.handle());
        let sees_cluster = self.authorize_reading()?;
        let sees_queues = session.allows(Verb::Read, Resource::Any(TargetKind::Queues));

        let mut list = AlertList::default();
        let of_hosts = async { if sees_cluster { self.of_all_hosts().await.map(Some) } else { Ok(None) } };
        let of_queues = async { if sees_queues { Some(self.of_queues().await) } else { None } };
        let (of_hosts, overview) = tokio::join!(of_hosts, of_queues);
        let mut alerts = match of_hosts? {
            Some((alerts, unheard)) => {
                list.unheard_hosts = unheard;
                alerts
            }
            None => Vec::from_iter(hosts::quota_alert(session.service(), &*session.account()?)),
        };

        let (registry, now) = (handle.registry(), handle.wall());
        let incomplete = |text: String| Condition::AlertsIncomplete.alert("", text);
        match overview {
            None => {}
            Some(Err(why)) => {
                list.lacks_queues_up_to = Some(Severity::Critical);
                alerts.push(incomplete(format!("cannot determine which queues need attention: {why}")));
            }
            Some(Ok(overview)) => {
                list.lacks_queues_up_to =
                    overview.queues.get(QUEUES_MAX - 1).and_then(SurveyedQueue::worst_severity);
                list.unchecked_shards = overview.without_leader;
                if let Some(severity) = list.lacks_queues_up_to {
                    alerts.push(
                        incomplete(format!("only the {QUEUES_MAX} worst queues are listed"))
                            .at_most(severity),
                    );
                }
                if !list.unchecked_shards.is_empty() {
                    let shards = things(list.unchecked_shards.len() as u64, "shard");
                    alerts.push(incomplete(format!(
                        "the queues of {shards} without a leader could not be checked"
                    )));
                }
                let queues = overview.queues.into_iter();
                list.alerts.extend(queues.flat_map(|queue| of_queue(queue, &registry, now)));
            }
        }

        list.alerts.splice(..0, alerts.into_iter().map(|alert| ActiveAlert::new(alert, &registry, now)));
        list.alerts.sort_by_key(|active| Reverse(active.alert.severity));
        Ok(list)
    }

    /// Returns the alerts that this host's metrics report: its own, those of the cluster as it sees them, and those of
    /// the queues in `surveys`. It asks no other host.
    ///
    /// # Errors
    /// `Denied` without the verb `monitor`.
    pub fn local(self, surveys: &[Arc<ShardSurvey>]) -> Result<Vec<ActiveAlert>, Failure> {
        self.0.authorize(Verb::Monitor, Resource::Cluster)?;
        let (service, handle) = (self.0.service(), self.0.handle());
        let (registry, now) = (handle.registry(), handle.wall());

        let mut alerts = self.0.session.redact_alerts(of_host(service));
        // From afar, a cut link looks like an outage.
        if !registry.is_standby(&handle.identity().host) {
            alerts.extend(hosts::of_cluster(handle));
        }
        alerts.extend(hosts::of_standby(handle));
        let mut all = Vec::from_iter(alerts.into_iter().map(|alert| ActiveAlert::new(alert, &registry, now)));
        for survey in surveys {
            let alerting = survey.queues().filter(|queue| queue.worst_severity().is_some());
            all.extend(alerting.flat_map(|queue| of_queue(queue.clone(), &registry, now)));
        }
        all.sort_by_key(|active| Reverse(active.alert.severity));
        Ok(all)
    }

    /// Checks that the caller may see some alerts. Returns whether those of the cluster are among them.
    fn authorize_reading(self) -> Result<bool, Failure> {
        let sees_cluster = self.0.session.allows(Verb::Monitor, Resource::Cluster);
        if !sees_cluster {
            self.0.authorize(Verb::Read, Resource::Any(TargetKind::Queues))?;
        }
        Ok(sees_cluster)
    }

    /// Returns the alerts of all hosts and of the cluster, and the members that have sent no report.
    async fn of_all_hosts(self) -> Result<(Vec<Alert>, BTreeSet<HostId>), Failure> {
        let (service, handle) = (self.0.service(), self.0.handle());
        let began = Instant::now();
        let call = self.0.until(self.0.deadline.part(2));
        let reports = call.cluster().other_reports(REPORT_WAIT).await?;
        // A host that refuses at once does not hang. It may run a program that has no reports.
        let has_timed_out = began.elapsed() >= REPORT_WAIT;

        let mut unheard = BTreeSet::from_iter(handle.registry().members().map(|host| host.id.clone()));
        unheard.remove(&handle.identity().host);
        let mut alerts = self.0.session.redact_alerts(of_host(service));
        for report in reports {
            unheard.remove(&report.host);
            hosts::add_report(&mut alerts, report);
        }
        for alert in hosts::of_cluster(handle).into_iter().chain(hosts::of_standby(handle)) {
            hosts::add_once(&mut alerts, alert);
        }
        if has_timed_out {
            alerts.extend(unheard.iter().filter_map(|host| hosts::unresponsive(handle, host)));
        }
        Ok((alerts, unheard))
    }

    /// Returns the queues that have alerts, or why they cannot be read.
    async fn of_queues(self) -> Result<QueueOverview, String> {
        let handle = self.0.handle();
        let has_queues = handle.registry().task_shards().next().is_some();
        if handle.registry().is_known() && !has_queues {
            return Ok(QueueOverview::default());
        }

        let selection = QueueSelection { has_alert: true, limit: QUEUES_MAX, ..QueueSelection::default() };
        let overview =
            async { self.0.queues().overview(&selection).await.map_err(|failure| failure.message) };
        if handle.impaired_hosts().is_empty() {
            return overview.await;
        }
        timeout(IMPAIRED_WAIT, overview).await.unwrap_or_else(|_| Err("their shards do not answer".into()))
    }
}

impl ActiveAlert {
    fn new(alert: Alert, registry: &Registry, now: Millis) -> Self {
        Self { silence: registry.alerts.silence_of(&alert, Default::default(), now), alert, source: None }
    }
}

fn of_queue(queue: SurveyedQueue, registry: &Registry, now: Millis) -> Vec<ActiveAlert> {
    let queue = Arc::new(queue);
    let active = |(attention, alert)| ActiveAlert {
        silence: registry.alerts.silence_of(&alert, queue.dead_task_marker(attention), now),
        alert,
        source: Some((Arc::clone(&queue), attention)),
    };
    queue.alerts(now).map(active).collect()
}
