//! Refuses a second process with the identity of a running member, and names it in the warnings.
//!
//! Most copies ask before they start (`copies.rs`). Two kinds do not: those that run release 0.2.0, and an original
//! that comes back after its copy has taken its place. Their handshakes give them away, because they advertise another
//! address than the member that is connected.

use std::collections::BTreeMap;
use std::sync::Arc;

use z4_transport::{HandshakeRefusal, HostIdentity, RefusalReason};
use z4_types::HostId;

use super::Cluster;
use crate::Error;
use crate::peer_requests::{IdentityReport, OfShard};

/// How long a duplicate is remembered. Kubernetes restarts a failing container at least this often.
const REMEMBERED_NS: u64 = 300_000_000_000;
/// If a member is heard this long after a duplicate has appeared, both are alive. Earlier bytes were in flight.
const OVERLAP_NS: u64 = 1_000_000_000;
/// Further duplicates are refused while the member is connected, but not remembered.
const DUPLICATES_MAX: usize = 16;

/// The duplicates that were refused lately, by name and address.
#[derive(Default)]
pub(super) struct Duplicates(BTreeMap<(HostId, String), Sighting>);

/// When a duplicate was seen, in monotonic time.
struct Sighting {
    first_ns: u64,
    last_ns: u64,
    /// Whether it has kept connecting while the member was alive. Then it stays refused while the member restarts.
    has_overlapped: bool,
}

impl Duplicates {
    /// Returns whether `peer` may take the place of a member that had another address. `heard_ns` is when that member
    /// was last heard, if it is still connected.
    fn may_replace(&mut self, peer: &HostIdentity, heard_ns: Option<u64>, now_ns: u64) -> bool {
        let Some(heard_ns) = heard_ns else {
            return !self.recent(now_ns).get(&key(peer)).is_some_and(|seen| seen.has_overlapped);
        };
        if let Some(seen) = self.note(peer, now_ns) {
            seen.has_overlapped |= heard_ns > seen.first_ns + OVERLAP_NS;
        }
        false
    }

    fn note(&mut self, peer: &HostIdentity, now_ns: u64) -> Option<&mut Sighting> {
        let all = self.recent(now_ns);
        if all.len() < DUPLICATES_MAX && !all.contains_key(&key(peer)) {
            tracing::warn!(host = %peer.host, address = peer.address, "refused a host that is a copy of an existing member");
            all.insert(key(peer), Sighting { first_ns: now_ns, last_ns: now_ns, has_overlapped: false });
        }
        let seen = all.get_mut(&key(peer))?;
        seen.last_ns = now_ns;
        Some(seen)
    }

    fn recent(&mut self, now_ns: u64) -> &mut BTreeMap<(HostId, String), Sighting> {
        self.0.retain(|_, seen| now_ns < seen.last_ns + REMEMBERED_NS);
        &mut self.0
    }
}

fn key(peer: &HostIdentity) -> (HostId, String) {
    (peer.host.clone(), peer.address.clone())
}

impl Cluster {
    /// Accepts `peer` as the holder of its identity, unless another process holds it.
    pub(super) fn admit_holder(&self, peer: &HostIdentity) -> Result<(), HandshakeRefusal> {
        if self.named.lock().get(&peer.host) == Some(&peer.address) {
            return Ok(());
        }

        // The registered address always wins, because a duplicate may have been first after our own restart.
        let is_registered =
            self.registry().host(&peer.host).is_none_or(|known| known.address == peer.address);
        // Before the first admission, a connection can only be one that was accepted while this host was starting.
        let has_holder = self.named.lock().contains_key(&peer.host);
        let heard_ns = self.last_heard_ns(&peer.host).filter(|_| has_holder);

        let mut duplicates = self.duplicates.lock();
        if !is_registered && !duplicates.may_replace(peer, heard_ns, self.clock.monotonic_ns()) {
            let text = format!(
                "host {} is already a member at another address, so this one is a copy; stop it",
                peer.host
            );
            return Err(HandshakeRefusal::new(RefusalReason::WrongInstance, text));
        }
        duplicates.0.remove(&key(peer));
        self.named.lock().insert(peer.host.clone(), peer.address.clone());
        Ok(())
    }

    /// Tells a host that is about to start whether its identity is in use.
    pub(super) async fn report_identity(
        self: &Arc<Self>,
        from: &HostIdentity,
    ) -> Result<IdentityReport, Error> {
        if self.is_stopped() {
            return Err(Error::Stopping);
        }
        let registry = self.registry();
        let mut report = IdentityReport { may_be_copy: self.may_be_copy(), ..Default::default() };

        // A directory that was removed or replaced is refused later, with a better explanation.
        if from.cluster != self.identity().cluster || self.vet(from).is_err() {
            return Ok(report);
        }

        let now_ns = self.clock.monotonic_ns();
        report.is_connected = from.host == self.config.host || self.last_heard_ns(&from.host).is_some();
        if report.is_connected {
            self.duplicates.lock().note(from, now_ns);
            return Ok(report);
        }

        self.duplicates.lock().0.remove(&key(from));
        report.copies =
            self.duplicates.lock().recent(now_ns).keys().map(|(_, address)| address.clone()).collect();

        let host = from.host.clone();
        let confirmed = self.router.local.look(move |driver| {
            let of_shard = |shard: &z4_registry::ShardRecord| {
                let replica = shard.on(&host)?.id;
                let members = driver.members(shard.id).filter(|members| members.leading)?;
                let progress = members.progress.iter().find(|peer| peer.replica == replica)?;
                Some(OfShard::from((shard.id, progress.matched.0)))
            };
            Vec::from_iter(registry.shards.iter().filter_map(of_shard))
        });
        report.confirmed = confirmed.await?;
        Ok(report)
    }

    /// Returns when `host` was last heard, or None if it is not connected.
    fn last_heard_ns(&self, host: &HostId) -> Option<u64> {
        let peer = self.transport().ok()?.status().peers.remove(host)?;
        let age_ns = peer.last_contact_ms.unwrap_or(0).saturating_mul(1_000_000);
        let is_connected = peer.urgent.connected || peer.from_urgent.connected;
        is_connected.then(|| self.clock.monotonic_ns().saturating_sub(age_ns))
    }

    /// Returns whether the directories have the id of a fork, and the registry does not have it yet.
    pub(crate) fn is_forking(&self) -> bool {
        crate::identity::is_fork_of(self.identity().cluster, self.opener.published.read().cluster)
    }

    /// Returns the hosts that belong to a fork: this one and its initial peers.
    pub(crate) fn fork_hosts(&self) -> Vec<HostId> {
        self.config.initial_peers.iter().map(|(host, _)| host).chain([&self.config.host]).cloned().collect()
    }

    pub(super) fn copy_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.copy_hold());
        // All members write the same sentence, so that it is shown once.
        for (host, address) in self.duplicates.lock().recent(self.clock.monotonic_ns()).keys() {
            warnings.push(format!(
                "a copy of host {host} at {} was refused in the last five minutes; stop it, or start it with Z4_FORK",
                address.escape_debug()
            ));
        }
        if self.config.assume_moved {
            let host = &self.config.host;
            warnings
                .push(format!("remove Z4_ASSUME_MOVED from host {host}, because a copy of the host could inherit this setting and start unchecked"));
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn peer(port: usize) -> HostIdentity {
        HostIdentity {
            cluster: z4_types::ClusterId(1),
            cluster_name: "z4".into(),
            host: HostId("a".into()),
            instance: 1,
            address: format!("new:{port}"),
        }
    }

    #[test]
    fn a_host_that_has_moved_waits_only_for_its_dead_connection() {
        let mut duplicates = Duplicates::default();
        assert!(!duplicates.may_replace(&peer(1), Some(0), SECOND));
        assert!(!duplicates.may_replace(&peer(1), Some(0), 4 * SECOND));
        assert!(duplicates.may_replace(&peer(1), None, 5 * SECOND));
    }

    #[test]
    fn a_duplicate_stays_refused_while_the_member_restarts() {
        let mut duplicates = Duplicates::default();
        assert!(!duplicates.may_replace(&peer(1), Some(0), SECOND));
        assert!(!duplicates.may_replace(&peer(1), Some(3 * SECOND), 4 * SECOND));
        assert!(!duplicates.may_replace(&peer(1), None, 60 * SECOND));
    }

    #[test]
    fn the_table_is_bounded() {
        let mut duplicates = Duplicates::default();
        assert!((0..100).all(|port| !duplicates.may_replace(&peer(port), Some(0), 0)));
        assert_eq!(duplicates.recent(0).len(), DUPLICATES_MAX);
        assert!(duplicates.recent(REMEMBERED_NS).is_empty());
    }
}
