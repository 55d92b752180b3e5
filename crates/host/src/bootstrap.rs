//! Keeps a host that has lost its disk from forming a second cluster.
//!
//! The first host of a cluster is told to form one if its directory is empty, and that setting usually stays. If the
//! host later loses its disk, it would form another cluster and accept writes that the real one never sees. So it first
//! listens whether other hosts are looking for it. If they are, it waits until they add it again
//! (`cluster/invited.rs`).
//!
//! # Caveats
//! - This cannot help if no other member reaches the host in that time.
//!
//! Sources: ADR-0025.

use std::time::Duration;

use z4_net::Listener;
use z4_transport::expected_by;

use crate::config::Config;
use crate::identity;

/// Members try to connect at least every 500 ms.
const LOOPBACK_WAIT: Duration = Duration::from_millis(700);
/// Over a network, an attempt from before this host was up may have to time out first, which takes three seconds.
pub(crate) const NETWORK_WAIT: Duration = Duration::from_secs(4);

/// Returns the time within which a running member calls `listener`, if it expects a host there.
pub(crate) fn redial_wait(listener: &Listener) -> Duration {
    let is_loopback = listener.local_addr().is_ok_and(|address| address.ip().is_loopback());
    if is_loopback { LOOPBACK_WAIT } else { NETWORK_WAIT }
}

impl Config {
    /// Turns [`Config::bootstrap`] off if the data directory is empty and a running cluster expects this host at its
    /// peer port `listener`. With an empty directory this takes up to four seconds. [`crate::Host::start`] calls it for
    /// you.
    pub async fn check_bootstrap(&mut self, listener: &Listener) {
        // A directory that cannot be read is reported when the host starts.
        let found = identity::read(&*self.disk, &self.data_dir);
        if !self.bootstrap || !found.is_ok_and(|found| found.is_none_or(|found| !found.is_member())) {
            return;
        }
        let timeout = redial_wait(listener);
        if let Some(member) =
            expected_by(listener, self.tls.as_ref(), &self.host, &self.cluster_name, timeout).await
        {
            tracing::warn!(
                "the data directory is empty, but host {} lists this host as a member of cluster {:?}; \
                 this host will not form a new cluster, and is waiting to be added again",
                member.host,
                member.cluster_name
            );
            self.bootstrap = false;
        }
    }
}
