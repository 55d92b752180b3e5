//! What probes and operators are told about hosts that hang or are slow. All doors use these rules, so they agree.
//!
//! A probe causes an action, so it fails only if that action helps. A load balancer takes out a host that is not
//! *ready*. That helps if the others do better, but not if all are slow. A supervisor restarts a host that is not
//! *alive*. That can end a deadlock, but it does not mend a disk or a network.
//!
//! # Invariants
//! - Every answer comes in time, also while the driver's thread hangs.
//!
//! Sources: ADR-0045.

use std::collections::BTreeMap;
use std::time::Duration;

use z4_multiraft::{HostImpairment, ImpairmentCause};
use z4_types::HostId;
use z4_types::alerts::{Alert, Condition};

use super::HostHandle;

/// After this long, reports do without what only the driver's thread knows. That is well within a scrape's timeout.
const DRIVER_HANGS_MS: u32 = 2_000;

/// A host that has stood still for this long is not ready, even if no other one does better. Its calls time out anyway.
const UNREADY_MS: u32 = 30_000;

/// If the driver's thread has stood still for this long, a restart is worth a try.
const DEAD_MS: u32 = 60_000;

/// How often a report that waits for the driver's thread checks whether it hangs.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One cause can stop a thousand shards. The log names them all.
const STUCK_SHOWN_MAX: usize = 5;

impl HostHandle {
    /// Returns what keeps this host from making progress, if anything.
    #[must_use]
    pub fn impairment(&self) -> Option<HostImpairment> {
        self.router().local.impairment()
    }

    /// Returns all impaired hosts that this one knows of, including itself.
    #[must_use]
    pub fn impaired_hosts(&self) -> BTreeMap<HostId, HostImpairment> {
        self.router().impaired_hosts()
    }

    /// Returns whether this host's network loses large messages, while the others reach each other.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.router().local.is_cut_off()
    }

    /// Returns whether this host should get traffic.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let is_running = self.is_joined() && !self.is_stopping();
        is_running && self.reason_to_avoid().is_none() && self.shards_awaited().is_empty()
    }

    /// Returns the impairment of this host, if it is a reason to send it no traffic.
    #[must_use]
    pub fn reason_to_avoid(&self) -> Option<HostImpairment> {
        self.impairment().filter(|own| is_unready(*own))
    }

    /// Returns the impairment of this host, if it is a reason to restart it.
    #[must_use]
    pub fn reason_to_restart(&self) -> Option<HostImpairment> {
        self.impairment().filter(|own| is_dead(*own))
    }

    /// Returns whether the driver's thread has stood still for seconds.
    #[must_use]
    pub fn driver_hangs(&self) -> bool {
        self.impairment()
            .is_some_and(|own| own.cause == ImpairmentCause::Driver && own.delay_ms >= DRIVER_HANGS_MS)
    }

    /// Waits for a `read` that needs the driver's thread. Returns the default value if that thread hangs.
    ///
    /// # Errors
    /// That of `read`.
    pub async fn unless_driver_hangs<T: Default, E>(
        &self,
        read: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let hangs = async {
            while !self.driver_hangs() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            // In this order, no further reads pile up in front of a thread that hangs.
            biased;
            () = hangs => Ok(T::default()),
            answer = read => answer,
        }
    }

    /// Returns warnings about leaders and snapshots that make no progress, and about links that are down.
    pub(super) fn progress_alerts(&self) -> Vec<Alert> {
        let stuck = self.router().local.runner.health().stuck_work().into_iter().take(STUCK_SHOWN_MAX);
        let stuck = stuck.map(|(shard, text)| format!("shard {shard}: {text}"));
        let links = self.router().cut_links().into_iter().map(|[one, other]| {
            format!(
                "the link between the hosts {one} and {other} is broken, although both are running; \
                 check routes and firewalls"
            )
        });
        let own = &self.identity().host;
        [Condition::ShardStuck.alerts(own, stuck), Condition::NetworkBroken.alerts(own, links)].concat()
    }

    /// Returns warnings about this host and its links. Other hosts speak for themselves.
    pub(super) fn health_alerts(&self) -> Vec<Alert> {
        let own = &self.identity().host;
        let impaired = self.impaired_hosts();
        if let Some(impairment) = impaired.get(own) {
            let text = format!("{}: {impairment}", z4_types::host_state_text(&own.0, "impaired"));
            return vec![Condition::HostImpaired.alert(&own.0, text)];
        }

        let silent = self.silent_hosts();
        let broken = self.router().local.runner.health().broken_links();
        let unexplained = broken.iter().filter(|host| !impaired.contains_key(host) && !silent.contains(host));
        let warning = |host: &HostId| {
            // Both ends write the same sentence, so that it is shown once.
            format!(
                "large messages between the hosts {} and {} do not arrive; check the MTU",
                own.min(host),
                own.max(host)
            )
        };
        Condition::NetworkBroken.alerts(own, unexplained.map(warning))
    }
}

fn is_unready(own: HostImpairment) -> bool {
    let stops_all_calls =
        matches!(own.cause, ImpairmentCause::Log | ImpairmentCause::Checkpoint | ImpairmentCause::Driver);
    own.is_outlier || (stops_all_calls && own.delay_ms >= UNREADY_MS)
}

fn is_dead(own: HostImpairment) -> bool {
    own.cause == ImpairmentCause::Driver && own.delay_ms >= DEAD_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_fails_only_if_its_action_helps() {
        for (what, cause, delay_ms, is_outlier, expected) in [
            ("all disks are slow", ImpairmentCause::Log, 6_000, false, (false, false)),
            ("only this disk is slow", ImpairmentCause::Log, 800, true, (true, false)),
            ("the only disk hangs", ImpairmentCause::Log, 600_000, false, (true, false)),
            ("only this disk has no inodes", ImpairmentCause::Write, 300, true, (true, false)),
            ("acks still work", ImpairmentCause::Write, 600_000, false, (false, false)),
            ("memory stays full", ImpairmentCause::Checkpoint, 30_000, false, (true, false)),
            ("a short stall", ImpairmentCause::Driver, 5_000, true, (true, false)),
            ("a deadlock", ImpairmentCause::Driver, 60_000, false, (true, true)),
        ] {
            let own = HostImpairment { cause, delay_ms, is_outlier };
            assert_eq!((is_unready(own), is_dead(own)), expected, "{what}");
        }
    }
}
