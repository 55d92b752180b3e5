//! Whether this host believes that it was removed. It learns that only from the refusals of other hosts.
//!
//! A member of release 0.2.0 can be wrong about it while its registry is outdated, so the belief can end again.
//!
//! # Invariants
//! - Only the host that has refused can withdraw its refusal. Another host may just not know of the removal yet.
//! # Not here
//! - Deciding whether another host was removed: `unknown_peers.rs`.

use std::sync::atomic::Ordering::Relaxed;

use z4_transport::HandshakeRefusal;
use z4_types::HostId;

use super::Cluster;

impl Cluster {
    /// Notes that the host `by` has refused this one as removed.
    pub(super) fn note_removal(&self, by: &HostId, refusal: &HandshakeRefusal) {
        let mut removed_by = self.removed_by.lock();
        removed_by.insert(by.clone());
        if !self.router.removed.swap(true, Relaxed) {
            tracing::error!(
                %by,
                "this host was removed from the cluster: {refusal}; stop it, and empty its directories before you add it again"
            );
        }
    }

    /// Serves again once every host that has refused this one accepts its connections.
    pub(super) fn review_removal(&self) {
        let refusers = self.removed_by.lock().clone();
        if refusers.is_empty() {
            return;
        }
        let Ok(transport) = self.transport() else { return };
        let peers = transport.status().peers;
        let accepts = |host| peers.get(host).is_some_and(|peer| peer.urgent.connected && peer.bulk.connected);
        let withdrawn = Vec::from_iter(refusers.iter().filter(|host| accepts(*host)));

        // A refusal that has arrived meanwhile may be overlooked, but it is repeated at each attempt to connect.
        let mut removed_by = self.removed_by.lock();
        removed_by.retain(|host| !withdrawn.contains(&host));
        if removed_by.is_empty() && self.router.removed.swap(false, Relaxed) {
            tracing::warn!(
                "this host was not removed after all: the hosts that said so have accepted it again"
            );
        }
    }
}
