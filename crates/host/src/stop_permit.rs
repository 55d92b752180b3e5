//! The flags that tell other hosts whether this one wants to stop, and whether it has permission. Also what
//! this host has heard about the permits of the others.
//!
//! # Not here
//! - The protocol that grants the permission: `stopping.rs` in `z4-service`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use z4_types::HostId;

/// This host's permit to stop, and its request for one.
#[derive(Default)]
pub struct StopPermit {
    /// How many `StopClaim`s exist.
    claims: AtomicUsize,
    /// When an operator's reservation expires.
    reserved_until: Mutex<Option<Instant>>,
    /// Whether the process has been told to stop, whether or not it has the permit yet.
    is_requested: AtomicBool,
    /// The other hosts that have claimed their permits, and when we last heard so.
    claimants: Mutex<BTreeMap<HostId, Instant>>,
}

impl StopPermit {
    /// Notes that the process has been told to stop.
    pub fn request(&self) {
        self.is_requested.store(true, SeqCst);
    }

    /// Makes the other hosts count this one as stopped, until [`StopPermit::remove_claim`].
    pub fn add_claim(&self) {
        self.claims.fetch_add(1, SeqCst);
    }

    /// Withdraws one claim.
    pub fn remove_claim(&self) {
        self.claims.fetch_sub(1, SeqCst);
    }

    /// Claims the permit for `duration`.
    pub fn reserve(&self, duration: Duration) {
        *self.reserved_until.lock() = Some(Instant::now() + duration);
    }

    /// Returns whether the process has been told to stop.
    pub fn is_requested(&self) -> bool {
        self.is_requested.load(SeqCst)
    }

    /// Returns whether this host counts as stopped.
    pub fn is_claimed(&self) -> bool {
        // A claim becomes a reservation before it is dropped, so reading in this order leaves no gap.
        self.claims.load(SeqCst) > 0 || self.is_reserved()
    }

    /// Returns whether an operator's reservation is in force.
    pub fn is_reserved(&self) -> bool {
        self.reserved_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Notes that another host has claimed its permit.
    pub fn note_claim(&self, host: HostId) {
        self.claimants.lock().insert(host, Instant::now());
    }

    /// Notes what another host has answered about its claim. A claim that we heard of after `asked_at` may be newer.
    pub(crate) fn note_answer(&self, host: &HostId, is_claimed: bool, asked_at: Instant) {
        if is_claimed {
            self.note_claim(host.clone());
        } else {
            self.claimants.lock().retain(|other, heard_at| other != host || *heard_at >= asked_at);
        }
    }

    /// Returns the hosts that may stop at any moment. `own` is this host.
    pub(crate) fn stopping_hosts(&self, own: &HostId) -> BTreeSet<HostId> {
        let mut hosts =
            BTreeSet::from_iter(self.claimants.lock().keys().filter(|host| *host != own).cloned());
        hosts.extend(self.is_claimed().then(|| own.clone()));
        hosts
    }
}
