//! Asks the other hosts for the time, and logs warnings about wrong clocks.
//!
//! # Not here
//! - Deciding which clocks are wrong: `crate::clocks`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use z4_types::alerts::{Alert, Condition};
use z4_types::{HostId, Millis};

use super::{Cluster, QUESTION_TIMEOUT};
use crate::clocks::{ClockSample, ClockWarning, PeerClock, PeerClocks};
use crate::first_calls::CallName;
use crate::peer_requests::{PeerRequest, PeerResponse};

/// The beginning of 2026, milliseconds. If a clock shows an earlier time, nobody has set it.
const BUILT_AFTER: Millis = Millis(1_767_225_600_000);

impl Cluster {
    /// Returns how far the wall clocks of other hosts differ from ours, for those that have answered lately.
    pub(crate) fn peer_clocks(&self) -> BTreeMap<HostId, PeerClock> {
        self.clocks.lock().known(self.clock.monotonic_ns())
    }

    /// Returns whether some clocks are not known, and those that agree with ours are no majority without them.
    pub(super) fn lacks_clocks(&self) -> bool {
        let known = self.peer_clocks();
        let hosts = self.clock_peers().len();
        known.len() + 1 < hosts && known.values().filter(|clock| !clock.off).count() < hosts / 2
    }

    /// Returns a warning for each wrong clock. It tells the operator what to do.
    pub(crate) fn clock_alerts(&self) -> Vec<Alert> {
        let clocks = self.clocks.lock();
        let wall = self.clock.wall();
        let unset = (wall < BUILT_AFTER).then(|| {
            format!(
                "the wall clock of this host shows {}, which is in the past: set it, or check that NTP \
                 runs (timedatectl, chronyc tracking); until then, tasks with a delivery date do not \
                 become due",
                wall.rfc3339()
            )
        });
        let mut alerts = Condition::ClockWrong.alerts(&self.config.host, unset);
        alerts.extend(clocks.alerts(self.clock.monotonic_ns()));
        alerts
    }

    /// Returns the wall clocks of the other hosts, each minus our monotonic clock, in nanoseconds.
    pub(super) fn walls(&self) -> Vec<i128> {
        self.clocks.lock().walls(self.clock.monotonic_ns())
    }

    /// Returns whether the wall clock of `host` differs from most others.
    pub(crate) fn has_wrong_clock(&self, host: &HostId) -> bool {
        let clocks = self.clocks.lock();
        clocks.disagrees(host, self.clock.monotonic_ns())
    }

    /// Returns the hosts that should not lead because their clocks are wrong.
    pub(super) fn hosts_with_wrong_clocks(&self) -> BTreeSet<HostId> {
        self.clocks.lock().unfit(self.clock.monotonic_ns())
    }

    /// Asks all other hosts at the same time what their clocks show.
    pub(super) async fn compare_clocks(self: &Arc<Self>) {
        let mut peers = self.clock_peers();
        peers.remove(&self.config.host);
        let mut asked = JoinSet::new();
        for (host, address) in peers.clone() {
            let this = Arc::clone(self);
            asked.spawn(async move { this.exchange(&host, &address).await.map(|exchange| (host, exchange)) });
        }
        // Hosts that do not answer are left out. The transport has logged a warning about them already.
        let heard = hear_all(&self.clocks, asked).await;
        let news = {
            let mut clocks = self.clocks.lock();
            clocks.keep(&peers);
            clocks.round(heard, self.clock.monotonic_ns())
        };
        for news in news {
            match news {
                ClockWarning::Off { peer, offset_ms, text } => tracing::warn!(%peer, offset_ms, "{text}"),
                ClockWarning::Back { peer, offset_ms } => {
                    tracing::info!(%peer, offset_ms, "the wall clocks of host {peer} and this host agree again");
                }
            }
        }
    }

    /// Returns the hosts whose clocks count here, with their addresses.
    fn clock_peers(&self) -> BTreeMap<HostId, String> {
        let registry = self.registry();
        let mut peers = self.router.peers.read().clone();
        peers.retain(|host, _| crate::clocks::counts(&registry, &self.config.host, host));
        peers
    }

    async fn exchange(&self, host: &HostId, address: &str) -> Option<ClockSample> {
        let question = PeerRequest::Clock(()).into_bytes();
        let answer = self.transport().ok()?.ask(address, Some(host), question, QUESTION_TIMEOUT).await.ok();
        // The clocks are read first, because any delay before that would look like a difference between the clocks.
        let (ours, at_ns) = (self.clock.wall(), self.clock.monotonic_ns());
        self.router.routes().measured(host, answer.as_ref().map(|answer| answer.took));
        let answer = answer?;
        match PeerResponse::read(answer.body) {
            Ok(said @ PeerResponse::Clock(theirs)) => {
                self.router.first_calls.made(CallName::of(&PeerRequest::Clock(())), host, &said);
                Some(ClockSample { theirs: Millis(theirs), ours, at_ns, took: answer.took })
            }
            // A version that does not know this question.
            _ => None,
        }
    }
}

/// Returns all replies. Each one counts as soon as it arrives, because a new leader may be waiting for it.
async fn hear_all(
    clocks: &Mutex<PeerClocks>,
    mut asked: JoinSet<Option<(HostId, ClockSample)>>,
) -> Vec<(HostId, ClockSample)> {
    let mut heard = Vec::new();
    while let Some(answered) = asked.join_next().await {
        if let Ok(Some((host, exchange))) = answered {
            clocks.lock().hear(&host, &exchange);
            heard.push((host, exchange));
        }
    }
    heard
}

#[cfg(test)]
mod tests;
