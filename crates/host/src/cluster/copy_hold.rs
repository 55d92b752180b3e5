//! The hold of a host that may be a copy: it makes no backups, polls no outbox and calls no webhooks (ADR-0076).
//!
//! A host starts on hold if its files were copied and no member could confirm that it is the original. That
//! confirmation can also come later: a member that is not on hold connects to it at its registered address.
//!
//! # Invariants
//! - A host on hold lets no host join. An empty host has nothing to be suspicious of, so it would do the work that is
//!   on hold, and then end the holds of all others.
//! # Not here
//! - Deciding on the hold at the start: `copies.rs`.

use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use z4_registry::HostRecord;

use super::{Cluster, QUESTION_TIMEOUT};
use crate::error::COPY_ADVICE;
use crate::peer_requests::{PeerRequest, PeerResponse};

/// The time between two searches for a member that is not on hold. It is shorter than an election, so a leader that is
/// still on hold delays few webhooks.
const ROUND: Duration = Duration::from_millis(500);

const FORK_UNFINISHED: &str = "forking this copy into a separate cluster; start a copy of each host in Z4_INITIAL_PEERS with the same Z4_FORK";

/// Ends the hold of this host as soon as a member confirms it.
pub(super) async fn seek_confirmation(this: Weak<Cluster>) {
    while let Some(cluster) = this.upgrade().filter(|cluster| cluster.may_be_copy() && !cluster.is_stopped())
    {
        let registry = cluster.registry();
        for member in Vec::from_iter(registry.members()) {
            if cluster.is_confirmed_by(member).await {
                return cluster.end_hold(member).await;
            }
        }
        drop(cluster);
        tokio::time::sleep(ROUND).await;
    }
}

impl Cluster {
    /// Returns whether this host has started on hold, and no member has confirmed it since.
    pub(super) fn may_be_copy(&self) -> bool {
        self.config.copy_suspicion.is_some() && !self.is_confirmed.load(Relaxed)
    }

    /// See [`crate::HostHandle::copy_hold`].
    pub(crate) fn copy_hold(&self) -> Option<String> {
        if self.is_forking() {
            return Some(FORK_UNFINISHED.into());
        }
        let why = self.config.copy_suspicion.as_ref().filter(|_| self.may_be_copy())?;
        Some(format!(
            "host {} may be a copy, so its backups, outbox and webhooks are on hold: {why}. {COPY_ADVICE}",
            self.config.host
        ))
    }

    /// Checks that this host may admit another one.
    ///
    /// # Errors
    /// The text for the other host, with what to do.
    pub(super) fn require_no_hold(&self) -> Result<(), String> {
        // In an unfinished fork, the host would get the original's cluster id. It may even be one of the original's.
        self.copy_hold().map_or(Ok(()), |why| Err(format!("no host can join yet: {why}")))
    }

    async fn is_confirmed_by(&self, member: &HostRecord) -> bool {
        // Any copy can connect to a member. Only the holder of the address can receive the member's own connection.
        let peer = self.transport().ok().and_then(|transport| transport.status().peers.remove(&member.id));
        if !peer.is_some_and(|peer| peer.urgent.connected && peer.from_urgent.connected) {
            return false;
        }

        let address = self.router.address(member);
        let answer = self.ask(&address, Some(&member.id), PeerRequest::Greet(()), QUESTION_TIMEOUT).await;
        let Ok((from, PeerResponse::Greeting(greeting))) = answer else { return false };
        let is_member = greeting.member && from.cluster == self.identity().cluster && self.vet(&from).is_ok();
        is_member && !greeting.may_be_copy
    }

    async fn end_hold(&self, member: &HostRecord) {
        let config = self.config.clone();
        drop(crate::run_blocking(move || crate::copies::record_original(&config)).await);
        self.is_confirmed.store(true, Relaxed);
        tracing::info!(by = %member.id, "this host is no longer on hold, because a member has confirmed it");
    }
}
