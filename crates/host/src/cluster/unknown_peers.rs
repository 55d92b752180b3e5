//! Decides which hosts may send messages to the Raft groups of this host: only members of the cluster.
//!
//! The registry lists the members. But a host that was offline has an old registry, and does not know newer members. It
//! cannot simply wait for a newer registry either: perhaps only the new members can give it one. So an unknown host
//! gets a chance to prove that it is a member. It is refused, but it is also asked for its own registry. If that
//! registry lists it, and is a later state of ours ([`Registry::continues`]), the host may connect when it tries again.
//!
//! ```text
//! an unknown host connects ──> refused, and asked for its registry ──> is it a later state of ours that lists the host?
//!                                                                        yes: its next connection is accepted
//! ```
//! Attackers can make up any number of hosts. So at most [`ASKED_MAX`] unknown hosts are asked at a time, and we
//! remember only a single registry, until our own has caught up with it.
//!
//! A host that is its cluster's only member has the newest registry by definition. If an unknown host knows better, it
//! has joined another copy of this host, and must never connect. If our own files were copied, we refuse all calls too
//! (ADR-0076).
//!
//! # Invariants
//! - Messages from a host that no registry lists never reach a Raft group.
//! # Caveats
//! - If thousands of unknown hosts connect, a real new member may have to wait long until it is asked. This only
//!   matters if no other host can tell us about it.
//! - Hosts are identified by what they say. Without certificates, an attacker can use the name of a member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use z4_registry::{HostRecord, Registry};
use z4_transport::{HandshakeRefusal, HostIdentity, RefusalReason};
use z4_types::{ClusterIncarnation, HostId};

use super::{Cluster, QUESTION_TIMEOUT};
use crate::error::START_EMPTY;
use crate::peer_requests::{PeerRequest, PeerResponse, read_registry};
use crate::registry_shard::SHARD;

/// How many unknown hosts are asked for their registries at the same time.
const ASKED_MAX: usize = 4;
/// After an unknown host was asked for its registry, wait this long before another one is asked in its place.
const PAUSE: Duration = Duration::from_secs(1);

/// For how long we warn of another life after we have last seen it, nanoseconds.
const OTHER_LIFE_NS: u64 = 10_000_000_000;

/// Unknown hosts that are being asked, and the newest registry that one of them has shown. See the documentation
/// of the module.
pub(super) struct UnknownPeers {
    places: Arc<Semaphore>,
    /// A later state of our registry, which another host has shown. None once ours has caught up.
    shown: RwLock<Option<Arc<Registry>>>,
    /// The addresses of some hosts that have connected before this one had a cluster.
    callers: RwLock<BTreeMap<HostId, String>>,
    /// A warning about the last host that has shown another life of our cluster, and its monotonic time.
    other_life: RwLock<Option<(String, u64)>>,
}

impl Default for UnknownPeers {
    fn default() -> Self {
        Self {
            places: Arc::new(Semaphore::new(ASKED_MAX)),
            shown: RwLock::default(),
            callers: RwLock::default(),
            other_life: RwLock::default(),
        }
    }
}

impl UnknownPeers {
    pub(super) fn callers(&self) -> BTreeMap<HostId, String> {
        self.callers.read().clone()
    }

    fn note_caller(&self, peer: &HostIdentity) {
        let mut callers = self.callers.write();
        if callers.len() < ASKED_MAX {
            callers.insert(peer.host.clone(), peer.address.clone());
        }
    }

    /// Returns the registry that another host has shown, unless `own` has caught up with it.
    pub(super) fn shown(&self, own: &Registry) -> Option<Arc<Registry>> {
        let shown = self.shown.read().clone()?;
        if own.continues(&shown) {
            *self.shown.write() = None;
            return None;
        }
        Some(shown)
    }
}

impl Cluster {
    /// Decides whether `peer` may send messages to the Raft groups here. If not, asks `peer` for its registry.
    /// `peer` must have the right cluster id.
    ///
    /// # Errors
    /// The refusal that is sent to the other host.
    pub(super) fn admit(self: &Arc<Self>, peer: &HostIdentity) -> Result<(), HandshakeRefusal> {
        let refusal = match self.vet(peer) {
            Err(refusal) if refusal.reason != RefusalReason::Removed => refusal,
            Err(refusal) => return Err(refusal),
            Ok(()) => return self.admit_holder(peer),
        };
        if self.registry().is_known() {
            self.ask_for_registry(peer);
        } else {
            self.unknown_peers.note_caller(peer);
        }
        Err(refusal)
    }

    /// Decides whether `peer` may send messages, without asking it for its registry.
    ///
    /// # Errors
    /// The refusal that is sent to the other host. Its reason is `Removed` only if this is certain, because the
    /// other host then believes that it was removed for good.
    pub(super) fn vet(&self, peer: &HostIdentity) -> Result<(), HandshakeRefusal> {
        let registry = self.registry();
        if !registry.is_known() {
            // Hosts that form a cluster connect to each other before the cluster exists. There are no Raft groups
            // here yet.
            let forms = self.config.initial_peers.iter().any(|(host, _)| *host == peer.host);
            let text = || format!("host {} does not belong to a cluster yet", self.config.host);
            return if forms {
                Ok(())
            } else {
                Err(HandshakeRefusal::new(RefusalReason::UnknownHost, text()))
            };
        }
        let Err(refusal) = registry.admit(&peer.host, peer.instance) else {
            if !self.is_fenced(&registry, &peer.host) {
                return Ok(());
            }
            let text = format!("host {} was removed by a rescue", peer.host);
            return Err(HandshakeRefusal::new(self.refusal_reason(&registry, peer), text));
        };
        let shown = self.unknown_peers.shown(&registry);
        if shown.is_some_and(|shown| shown.admit(&peer.host, peer.instance).is_ok()) {
            return Ok(());
        }
        Err(HandshakeRefusal::new(self.refusal_reason(&registry, peer), refusal.to_string()))
    }

    /// Returns `Removed` only if the very directory of `peer` was given up. Its name proves nothing: the host may have
    /// been added again with a new directory, and `registry` may be too old to show that.
    fn refusal_reason(&self, registry: &Registry, peer: &HostIdentity) -> RefusalReason {
        let is_fenced = self.fenced.read().get(&peer.host) == Some(&peer.instance);
        match registry.host(&peer.host) {
            None => RefusalReason::UnknownHost,
            Some(known) if known.is_former(peer.instance) || is_fenced => RefusalReason::Removed,
            Some(_) => RefusalReason::WrongInstance,
        }
    }

    /// Returns whether `peer` is not a member yet, and has an address that we can believe before DNS confirms it. A
    /// mistyped address must still fail the check that a joining host can be reached (ADR-0091).
    pub(super) fn is_expected_newcomer(&self, peer: &HostIdentity) -> bool {
        let config = &self.config;
        let is_member = self.registry().host(&peer.host).is_some_and(|known| known.is_member());
        let is_listed =
            config.initial_peers.iter().any(|(host, address)| (host, address) == (&peer.host, &peer.address));
        let is_sibling = domain(&config.host, &config.advertise)
            .is_some_and(|own| domain(&peer.host, &peer.address) == Some(own));
        !is_member && peer.cluster_name == config.cluster_name && (is_listed || is_sibling)
    }

    /// Returns whether messages from `host` are passed on to the Raft groups. This is checked for each message,
    /// because `host` may have connected before this host knew its cluster.
    pub(super) fn hears(&self, host: &HostId) -> bool {
        if self.is_muted.load(Relaxed) {
            return false;
        }
        let speaks = |registry: &Registry| {
            registry.host(host).is_some_and(|known| known.is_member() || registry.holds_replicas(host))
                && !self.is_fenced(registry, host)
        };
        let registry = self.registry();
        speaks(&registry) || self.unknown_peers.shown(&registry).is_some_and(|shown| speaks(&shown))
    }

    pub(super) fn ask_for_registry(self: &Arc<Self>, peer: &HostIdentity) {
        let Ok(place) = Arc::clone(&self.unknown_peers.places).try_acquire_owned() else { return };
        let (this, peer) = (Arc::downgrade(self), peer.clone());
        tokio::spawn(async move {
            if let Some(cluster) = this.upgrade() {
                cluster.look_at_registry_of(&peer).await;
                cluster.compare_lives(&peer.host, &peer.address).await;
            }
            sleep(PAUSE).await;
            drop(place);
        });
    }

    /// Finds out whether a member that refuses our data directory belongs to another life.
    pub(super) fn ask_for_life(self: &Arc<Self>, host: &HostId) {
        let Some(known) = self.registry().host(host).cloned() else { return };
        let Ok(place) = Arc::clone(&self.unknown_peers.places).try_acquire_owned() else { return };
        let this = Arc::downgrade(self);
        tokio::spawn(async move {
            if let Some(cluster) = this.upgrade() {
                cluster.compare_lives(&known.id, &known.address).await;
            }
            drop(place);
        });
    }

    /// Returns a warning if hosts have founded this cluster a second time, and both lives are running (ADR-0041).
    pub(super) fn other_life_warning(&self) -> Option<String> {
        let (warning, seen_ns) = self.unknown_peers.other_life.read().clone()?;
        (self.clock.monotonic_ns() < seen_ns + OTHER_LIFE_NS).then_some(warning)
    }

    async fn compare_lives(&self, host: &HostId, address: &str) {
        let answer = self.ask(address, Some(host), PeerRequest::Greet(()), QUESTION_TIMEOUT).await;
        let Ok((_, PeerResponse::Greeting(greeting))) = answer else { return };
        let Some(own) = self.registry().life().filter(|own| ![0, own.0].contains(&greeting.life)) else {
            return;
        };

        let warning = format!(
            "this cluster was formed twice: its life ID is {own} here, but {} on host {host}, with \
             different data. Stop the hosts on the side that you want to discard, and then run `z4t \
             status` on the other side",
            ClusterIncarnation(greeting.life)
        );
        *self.unknown_peers.other_life.write() = Some((warning, self.clock.monotonic_ns()));
    }

    async fn look_at_registry_of(&self, peer: &HostIdentity) {
        let answer =
            self.ask(&peer.address, Some(&peer.host), PeerRequest::Registry(()), QUESTION_TIMEOUT).await;
        let Ok((_, PeerResponse::Registry(shown))) = answer else { return };
        let Ok(shown) = read_registry(&shown) else { return };

        // A host that doesn't lead may need this very peer, to elect a leader or to repair its log.
        let is_alone = self.registry().members().all(|member| member.id == self.config.host);
        if is_alone && self.leads(SHARD) {
            // After a restart, our copy of the registry can lag behind our own log.
            let Ok(newest) = self.router.read_newest_registry().await else { return };
            let is_known =
                |host: &HostRecord| host.instance == peer.instance || host.is_former(peer.instance);
            let has_both = shown.admit(&peer.host, peer.instance).is_ok()
                && shown.admit(&self.config.host, self.identity().instance).is_ok();
            if has_both && shown.cluster == newest.cluster && !newest.host(&peer.host).is_some_and(is_known) {
                return self.note_divergence(&peer.host).await;
            }
        }

        if shown.admit(&peer.host, peer.instance).is_ok() && shown.continues(&self.registry()) {
            tracing::info!(host = %peer.host, "an unknown host sent a newer copy of the registry, in which that host is a member");

            // Hosts that join at the same time show us different states, in any order.
            let mut newest = self.unknown_peers.shown.write();
            if newest.as_ref().is_none_or(|newest| !newest.continues(&shown)) {
                *newest = Some(Arc::new(shown));
            }
        }
    }

    /// Reacts to a host that has joined another copy of this host.
    async fn note_divergence(&self, later_member: &HostId) {
        // These may be the original files, and a copy must not be able to stop them.
        if !self.config.has_copied_files {
            let warning = format!(
                "host {later_member} has joined another copy of host {}, with different data. Stop the side that you \
                 want to discard",
                self.config.host
            );
            *self.unknown_peers.other_life.write() = Some((warning, self.clock.monotonic_ns()));
            return;
        }

        if self.router.removed.swap(true, Relaxed) {
            return;
        }
        tracing::error!(
            "these directories are an old copy, from before host {later_member} joined the cluster, so this host now \
             refuses all calls. What it has accepted since its start is only in these directories. Keep them, and put \
             the current ones back, or {START_EMPTY}"
        );
        let config = self.config.clone();
        drop(crate::run_blocking(move || crate::copies::record_copy(&config)).await);
    }
}

/// Returns the domain and port of an address of the form `<host>.<domain>:<port>`, as the pods of a `StatefulSet` have.
fn domain<'a>(host: &HostId, address: &'a str) -> Option<&'a str> {
    address.strip_prefix(&host.0)?.strip_prefix('.')
}
