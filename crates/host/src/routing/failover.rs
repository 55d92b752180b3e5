//! When to stop waiting for a host that neither answers nor closes its connections.
//!
//! A call to a dead host fails by itself. A call to a host that hangs just waits, and so does a consumer. A timeout
//! does not help, because long polls and consumers wait on purpose. So we ask another question: is there a better host
//! by now? A call for the leader gives up when another host leads. A stale read gives up when its host is an outlier,
//! and another replica is well. The host that hangs may be this one.
//!
//! Thousands of calls can wait for the same replica. They share one entry in a table, and one task checks all entries.
//! A call enters the table only after it has waited for a moment, so ordinary calls never touch it.
//!
//! # Invariants
//! - Nothing here waits for the driver's thread.
//! - A slow leader keeps its calls for as long as nobody else leads.
//! # Not here
//! - Which host is an outlier: `host_health.rs` in `z4-multiraft`. Whether a call is made again: `retries.rs`.
//!
//! Sources: ADR-0045.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use z4_multiraft::HostImpairment;
use z4_types::{HostId, ShardId};

use super::{EligibleReplicas, Idempotency, Route, RouteAttempt, Router, is_healthy};
use crate::error::Error;
use crate::peer_requests::{ImpairmentReport, PeerRequest, PeerResponse};

/// How often the table is checked, and how long a call waits before it enters the table.
const CHECK_INTERVAL: Duration = Duration::from_millis(40);

/// The pause between two questions about the health of a host that calls wait for, and how long it may take to answer.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A healthy host that has just handed over still answers earlier calls, so they wait this much longer.
const GRACE: Duration = Duration::from_millis(100);

/// The same for calls that cannot be repeated. Their callers gain nothing from an early "outcome unknown".
const UNSAFE_GRACE: Duration = Duration::from_secs(5);

/// A host counts as silent after this long without a message. That is two heartbeats of the transport.
const SILENCE_MS: u64 = 2_000;

/// See the documentation of the module.
#[derive(Default)]
pub(super) struct Failover {
    awaited: Mutex<BTreeMap<Awaited, watch::Sender<bool>>>,
    /// What other hosts have answered when they were last asked about their health.
    reported: Mutex<BTreeMap<HostId, HostImpairment>>,
    /// The hosts that are being asked now.
    probed: Mutex<BTreeSet<HostId>>,
}

/// A replica that calls are waiting for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Awaited {
    shard: ShardId,
    host: HostId,
    need: Need,
}

/// What the calls need from that replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    Leader {
        /// The leader that our own replica knew when the call began. It may have been outdated even then.
        elected: Option<u64>,
        /// Whether the caller could use another host than this one.
        is_client: bool,
    },
    AnyReplica,
}

impl Router {
    /// Returns a future that ends when a client's stream should leave the leader at which it was opened.
    pub fn leader_lost(self: &Arc<Self>, at: RouteAttempt) -> impl Future<Output = ()> + Send + use<> {
        let need = self.need_leader(&at, true);
        let this = Arc::clone(self);
        async move { this.abandoned(&at, need, GRACE).await }
    }

    /// Waits for a `read` of this host's replica of `shard`, unless another replica can do it better.
    ///
    /// # Errors
    /// That of `read`. `NoReplica` if this host is an outlier.
    pub async fn unless_outlier<T>(
        &self,
        shard: ShardId,
        read: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        if self.has_better_replica(shard, &self.own) {
            return Err(Error::NoReplica(shard));
        }
        let here = RouteAttempt { shard, host: None };
        tokio::select! {
            biased;
            answer = read => answer,
            () = self.abandoned(&here, Need::AnyReplica, Duration::ZERO) => Err(Error::NoReplica(shard)),
        }
    }

    /// Waits for an attempt, unless there is a better host. Returns None if it is still waiting at `until`.
    pub(super) async fn await_attempt<T>(
        &self,
        route: Route<'_>,
        at: &RouteAttempt,
        until: Instant,
        mut attempt: Pin<&mut impl Future<Output = Result<T, Error>>>,
    ) -> Option<Result<T, Error>> {
        let need = match route.who {
            EligibleReplicas::Leader => self.need_leader(at, route.room.is_some()),
            EligibleReplicas::AnyReplica(_) | EligibleReplicas::AnyVoter(_) => Need::AnyReplica,
        };

        // Calls to this host rely on their first poll for their order. Unlike `select!`, this never yields before it.
        if let Ok(answer) = timeout_at(until.min(Instant::now() + CHECK_INTERVAL), attempt.as_mut()).await {
            return Some(answer);
        }

        // The rest is boxed, because it is rare and would make every call larger.
        let grace = if route.repeat == Idempotency::Unsafe { UNSAFE_GRACE } else { GRACE };
        tokio::select! {
            biased;
            answer = attempt => Some(answer),
            () = Box::pin(self.abandoned(at, need, grace)) => Some(Err(Error::Unanswered(self.host_of(at).clone()))),
            () = Box::pin(self.timed_out(route, at, until)) => None,
        }
    }

    /// Waits until `until`, or longer for a [patient](Route::patient) call.
    async fn timed_out(&self, route: Route<'_>, at: &RouteAttempt, until: Instant) {
        let is_heard = |host| {
            let peers = self.transport().map(|transport| transport.status().peers).unwrap_or_default();
            peers.get(host).and_then(|peer| peer.last_contact_ms).is_some_and(|age| age < SILENCE_MS)
        };
        sleep_until(until).await;
        while route.is_patient && Instant::now() < route.deadline && at.host.as_ref().is_none_or(is_heard) {
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Checks the table until the future is dropped.
    pub(crate) async fn watch_awaited(self: Arc<Self>) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let entries = {
                let mut table = self.failover.awaited.lock();
                table.retain(|_, calls| !calls.is_closed());
                Vec::from_iter(table.keys().cloned())
            };

            for awaited in entries.iter().filter(|awaited| self.should_abandon(awaited)) {
                if let Some(calls) = self.failover.awaited.lock().remove(awaited) {
                    calls.send_replace(true);
                }
            }

            // Impaired hosts are asked too, so that we learn at once when they are well again.
            let mut hosts = BTreeSet::from_iter(entries.into_iter().map(|awaited| awaited.host));
            hosts.extend(self.failover.reported.lock().keys().cloned());
            hosts.remove(&self.own);
            for host in hosts {
                self.probe(host);
            }
        }
    }

    /// Returns all impaired hosts that this one knows of, including itself.
    pub(crate) fn impaired_hosts(&self) -> BTreeMap<HostId, HostImpairment> {
        let mut hosts = self.local.runner.health().others();
        hosts.extend(self.failover.reported.lock().clone());
        hosts.extend(self.local.impairment().map(|own| (self.own.clone(), own)));
        hosts
    }

    /// Notes what another host has said about its health.
    pub(crate) fn note_health(&self, host: &HostId, report: Option<ImpairmentReport>) {
        let mut reported = self.failover.reported.lock();
        match report.and_then(ImpairmentReport::read) {
            Some(impairment) => reported.insert(host.clone(), impairment),
            None => reported.remove(host),
        };
    }

    pub(super) fn is_outlier(&self, host: &HostId) -> bool {
        self.impaired_hosts().get(host).is_some_and(|impairment| impairment.is_outlier)
    }

    /// Returns whether most voters of a shard are silent, and may be working without this host. Those whose port
    /// is closed do not count: if most are down, a client gains nothing from another host.
    #[must_use]
    pub fn is_isolated(&self, shard: ShardId) -> bool {
        let registry = self.local.registry();
        let (Ok(transport), Some(shard)) = (self.transport(), registry.shard(shard)) else {
            return false;
        };

        let peers = transport.status().peers;
        let others = shard.voters().filter_map(|voter| peers.get(&voter.host));
        let unheard = others.filter(|peer| peer.last_contact_ms.is_none_or(|age| age >= SILENCE_MS));
        unheard.filter(|peer| !peer.urgent.is_port_closed).count() > shard.voters().count() / 2
    }

    /// Returns whether large calls do not get from here to `host`, although they would from other hosts.
    pub(super) fn cannot_forward_to(&self, host: &HostId) -> bool {
        let is_link_broken = self.local.runner.health().broken_links().contains(host);
        self.local.is_cut_off() || (is_link_broken && !self.is_outlier(host))
    }

    pub(super) fn host_of<'a>(&'a self, at: &'a RouteAttempt) -> &'a HostId {
        at.host.as_ref().unwrap_or(&self.own)
    }

    fn need_leader(&self, at: &RouteAttempt, is_client: bool) -> Need {
        Need::Leader { elected: at.host.as_ref().and_then(|_| self.local.elected(at.shard)), is_client }
    }

    /// Waits until a call should give up. A host that is not known to be an outlier gets the `grace`.
    async fn abandoned(&self, at: &RouteAttempt, need: Need, grace: Duration) {
        let host = self.host_of(at);
        let awaited = Awaited { shard: at.shard, host: host.clone(), need };
        let mut verdict = self.failover.awaited.lock().entry(awaited).or_default().subscribe();
        drop(verdict.wait_for(|gives_up| *gives_up).await);

        // The news that it is an outlier can come after the election.
        let is_outlier = async {
            while !self.is_outlier(host) {
                sleep(CHECK_INTERVAL).await;
            }
        };
        drop(timeout(grace, is_outlier).await);
    }

    fn should_abandon(self: &Arc<Self>, &Awaited { shard, ref host, need }: &Awaited) -> bool {
        let Need::Leader { elected: elected_before, is_client } = need else {
            return self.has_better_replica(shard, host);
        };

        // Our own replica answers by itself when it steps down, as long as it is well.
        let is_outlier = self.is_outlier(host);
        if *host == self.own && !is_outlier {
            return false;
        }
        if *host != self.own && is_client && self.cannot_forward_to(host) {
            return true;
        }

        let registry = self.local.registry();
        let replica_on = |host| registry.replica_on(shard, host).map(|replica| replica.id);
        if let elected @ Some(_) = self.local.elected(shard) {
            return elected != elected_before && elected != replica_on(host);
        }
        if !is_outlier {
            return false;
        }

        // We have no replica, or it hangs, so only the other hosts can tell who leads now.
        self.search_leader(&registry, shard);
        let named = self.routes().leader(shard).filter(|named| *named != host).cloned();
        let Some(successor) = named.as_ref().and_then(replica_on) else { return false };
        // From there, the error of a stream takes the host that its client should go to.
        self.reported_leaders.write().insert(shard, successor);
        true
    }

    fn has_better_replica(&self, shard: ShardId, host: &HostId) -> bool {
        if !self.is_bad_for_reads(host) {
            return false;
        }
        let registry = self.local.registry();
        let mut replicas = registry.replicas_of(shard).iter();
        replicas.any(|replica| is_healthy(&registry, replica) && !self.is_outlier(&replica.host))
    }

    /// Returns whether stale reads should avoid `host`. If our own network is at fault, our replicas fall behind. But
    /// they answer, and the answers of others might not get here.
    pub(super) fn is_bad_for_reads(&self, host: &HostId) -> bool {
        self.is_outlier(host) && !self.local.is_cut_off()
    }

    /// Asks a host about its health in the background, unless that was done a moment ago.
    fn probe(self: &Arc<Self>, host: HostId) {
        if !self.failover.probed.lock().insert(host.clone()) {
            return;
        }
        let asked = self.ask(&host, ShardId(0), PeerRequest::Disk(()));
        let this = Arc::clone(self);
        tokio::spawn(async move {
            // A host that does not answer at all is not impaired but silent, which the transport reports.
            let report = match timeout(PROBE_TIMEOUT, asked).await {
                Ok(Ok(PeerResponse::Disk(report))) => report.impairment,
                _ => None,
            };
            this.note_health(&host, report);
            sleep(PROBE_INTERVAL).await;
            this.failover.probed.lock().remove(&host);
        });
    }
}
