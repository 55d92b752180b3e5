//! Hides the names of queues, and of their users, in warnings and bug reports.
//!
//! The verb `monitor` shows the health of the cluster, but says nothing about queues. Some warnings name a queue, or
//! quote an error that can name any queue. A caller who may not read all queues learns only what kind of problem it is.

use z4_access::{Resource, Verb};
use z4_types::alerts::{Alert, Condition};
use z4_types::host_state_text;

use crate::bugs::BugSummary;
use crate::cluster::HostReport;
use crate::session::Session;

const DETAILS_HIDDEN: &str = "to see the details, you need the permission `read` on all queues";

impl Session {
    /// Returns this host's warnings, without the details that the caller may not see.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        if !self.allows(Verb::Monitor, Resource::Cluster) {
            return Vec::new();
        }
        self.redact_alerts(self.service().handle().alerts()).into_iter().map(|alert| alert.text).collect()
    }

    /// Removes the queue and the user from a bug, unless the caller may read that queue.
    #[must_use]
    pub fn redact_bug(&self, bug: BugSummary) -> BugSummary {
        let queues = bug.queue.as_deref().map_or(Resource::Queues("*"), Resource::Queue);
        if self.allows(Verb::Read, queues) { bug } else { BugSummary { queue: None, user: None, ..bug } }
    }

    pub(crate) fn redact_alerts(&self, mut alerts: Vec<Alert>) -> Vec<Alert> {
        if !self.reads_all_queues() {
            for alert in &mut alerts {
                alert.text = text_without_names(alert);
            }
            alerts.dedup();
        }
        alerts
    }

    pub(crate) fn redact_report(&self, mut report: HostReport) -> HostReport {
        if self.reads_all_queues() {
            return report;
        }

        // In cluster version 2, a report has only texts. Those that we don't know ourselves could name anything.
        let known = report.alerts.clone().unwrap_or_else(|| self.service().handle().alerts());
        let impaired = host_state_text(&report.host.0, "impaired");
        for text in report.warnings.iter_mut().filter(|text| !text.starts_with(&impaired)) {
            *text = match known.iter().find(|alert| alert.text == *text) {
                Some(alert) => text_without_names(alert),
                None => format!("host {} has a warning; {DETAILS_HIDDEN}", report.host),
            };
        }
        report.warnings.dedup();
        HostReport { alerts: report.alerts.map(|alerts| self.redact_alerts(alerts)), ..report }
    }

    fn reads_all_queues(&self) -> bool {
        self.allows(Verb::Read, Resource::Queues("*"))
    }
}

fn text_without_names(alert: &Alert) -> String {
    let problem = match alert.condition {
        Condition::BugHit => "a shard hit a bug in z4, which you can report with `z4t bug-report`".to_owned(),
        Condition::JobFailing => format!("on host {}, a background job has failed", alert.subject),
        Condition::OutboxStuck => "the outbox is stuck".to_owned(),
        Condition::OutboxBadRows => "the outbox has bad rows".to_owned(),
        _ => return alert.text.clone(),
    };
    format!("{problem}; {DETAILS_HIDDEN}")
}
