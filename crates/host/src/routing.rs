//! Takes a call to a replica that can answer it, on whichever host that is. Every call of every door goes this way.
//!
//! Writes and linearizable reads need the leader. A host with a replica knows it from Raft, and the others ask. Stale
//! reads and watchers can use any replica, so they take the nearest healthy one (`routes.rs`).
//!
//! If an attempt fails, `retries.rs` says whether to make another one. When no host is left to try, there is a pause
//! and another round. That is how a caller waits for an election, for a new shard, or for a bucket that moves. If a
//! host hangs, `failover.rs` says when to stop waiting for it.
//!
//! # Invariants
//! - A call is passed on only once. The other host answers it or refuses it, so it cannot go in circles.
//! - A call for the leader goes only to a host that somebody has named as the leader. Trying the others would find it
//!   too, but each silent one would leave the outcome unknown.
//!
//! Sources: ADR-0030.

mod call_log;
mod failover;
mod fetched_registry;
mod links;
mod machines;
mod peers;
mod retries;
mod routes;
mod streams;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::time::Instant;
use z4_registry::{HostLiveness, HostRecord, Registry, Replica, ReplicaRole};
use z4_transport::Transport;
use z4_types::{BucketId, ErrorKind, Failure, HostId, ShardId, reason};

use crate::disks::{HostDiskUsage, will_hand_over};
use crate::error::Error;
use crate::failures::{ELECTION_WAIT, not_leader};
use crate::first_calls::FirstCalls;
use crate::local::LocalReplicas;
use crate::pool::PoolClaim;
use crate::supervisor::Supervisor;
pub use call_log::CallLabels;
use call_log::CallLog;
use failover::Failover;
pub use machines::{EventCursor, RoutedResponse};
use peers::RpcHandler;
pub use retries::{Idempotency, RetryState};
use routes::Routes;
pub use streams::ResponseStream;
pub use waiting::{LongPollSlots, RetryBackoff};

/// How long a replica has for a stale read while there are others to ask.
const STALE_ANSWER: Duration = Duration::from_secs(2);

/// For how long a host with a replica only waits for Raft to name the leader. After that it asks the other hosts too,
/// because its own replica may be cut off or stopped.
const TRUST_OWN_REPLICA: Duration = Duration::from_secs(2);

/// For how long a call waits for a leader with a full disk to hand over. That usually takes a tenth of a second.
const HAND_OVER_MAX: Duration = Duration::from_secs(2);

/// What a call is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteDestination {
    /// This shard.
    Shard(ShardId),
    /// Whichever shard holds this bucket. If the bucket moves, the call follows it (ADR-0022).
    Bucket(BucketId),
}

/// Where a call has to go, and for how long it is tried.
#[derive(Debug, Clone, Copy)]
pub struct Route<'a> {
    /// What the call is about.
    pub to: RouteDestination,
    /// What happens if the call is made twice.
    pub repeat: Idempotency,
    /// When the call has to be answered.
    pub deadline: Instant,
    /// Where the call waits, if it is a client's.
    pub room: Option<&'a LongPollSlots>,
    /// Whose shares the call uses, here and on the host that answers it.
    pub claim: PoolClaim,
    /// What the log says about the call if it is delayed or fails.
    pub labels: CallLabels<'a>,
    who: EligibleReplicas,
    /// See [`Route::patient`].
    is_patient: bool,
}

/// Which replicas can answer a call. The duration is how long a replica may wait on purpose before it answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EligibleReplicas {
    Leader,
    AnyReplica(Duration),
    AnyVoter(Duration),
}

/// Where one attempt is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteAttempt {
    /// The shard to ask. For a bucket, it is the one that holds the bucket at this moment.
    pub shard: ShardId,
    /// The host to ask, or None for this one.
    pub host: Option<HostId>,
}

/// Finds a replica that can answer a call, sends the call there, and tries again if that is safe.
pub struct Router {
    /// The replicas on this host.
    pub local: LocalReplicas,
    own: HostId,
    /// The connections to other hosts. None if the host has no port for them, or was stopped.
    transport: RwLock<Option<Arc<Transport>>>,
    routes: Mutex<Routes>,
    failover: Failover,
    links: Mutex<links::LinkTable>,
    call_log: CallLog,
    /// See [`Router::has_outdated_registry`].
    is_registry_outdated: AtomicBool,
    /// The leaders of shards that have no replica here, as replica ids. Other hosts have reported them.
    pub(crate) reported_leaders: RwLock<BTreeMap<ShardId, u64>>,
    /// The new addresses of members that have moved, until the registry has them too.
    pub(crate) found: RwLock<BTreeMap<HostId, String>>,
    /// The addresses of all hosts that the transport connects to. Some may not be in our registry yet.
    pub(crate) peers: RwLock<BTreeMap<HostId, String>>,
    /// How full the disks of the hosts were at the last pass of the controller.
    pub(crate) disks: RwLock<BTreeMap<HostId, HostDiskUsage>>,
    /// The hosts to which no more clients should be sent.
    pub(crate) nearly_full: RwLock<BTreeSet<HostId>>,
    /// The functions that other hosts can call, by name.
    offered: RwLock<BTreeMap<String, RpcHandler>>,
    pub(crate) first_calls: FirstCalls,
    pub(crate) supervisor: Supervisor,
    pub(crate) stopping: AtomicBool,
    pub(crate) stop_permit: crate::StopPermit,
    /// Whether another host has said that this one was removed. A Raft group does not tell a member that.
    pub(crate) removed: AtomicBool,
}

impl From<ShardId> for RouteDestination {
    fn from(shard: ShardId) -> Self {
        Self::Shard(shard)
    }
}

impl From<BucketId> for RouteDestination {
    fn from(bucket: BucketId) -> Self {
        Self::Bucket(bucket)
    }
}

impl RouteDestination {
    /// Returns the shard to ask now.
    ///
    /// # Errors
    /// `NotJoined`, `NoTaskShards`, or `NoSuchShard` if the shard was deleted.
    pub fn shard(self, registry: &Registry) -> Result<ShardId, Error> {
        match self {
            _ if !registry.is_known() => Err(Error::NotJoined),
            Self::Shard(shard) if registry.is_deleted(shard) => Err(Error::NoSuchShard(shard)),
            Self::Shard(shard) => Ok(shard),
            Self::Bucket(bucket) => registry.buckets.holder(bucket).ok_or(Error::NoTaskShards),
        }
    }
}

impl Route<'_> {
    /// Returns the way to the leader, for a call that is tried for ten seconds.
    pub fn new(to: impl Into<RouteDestination>, repeat: Idempotency) -> Self {
        Self::until(to, repeat, Instant::now() + retries::DOUBT_MAX)
    }

    /// Returns the way to the leader, for a call with this deadline.
    pub fn until(to: impl Into<RouteDestination>, repeat: Idempotency, deadline: Instant) -> Self {
        Self {
            to: to.into(),
            repeat,
            deadline,
            room: None,
            claim: PoolClaim::NO_USER,
            labels: CallLabels::default(),
            who: EligibleReplicas::Leader,
            is_patient: false,
        }
    }

    /// Makes a stale read wait for a slow replica as long as its host is heard. This is for questions that run a user's
    /// code: one that hangs would stop each replica that it is sent to.
    #[must_use]
    pub fn patient(self) -> Self {
        Self { is_patient: true, ..self }
    }

    /// Lets any replica answer. That works without a leader.
    #[must_use]
    pub fn stale(self) -> Self {
        Self { who: EligibleReplicas::AnyReplica(Duration::ZERO), ..self }
    }
}

impl Router {
    pub(crate) fn new(local: LocalReplicas, own: HostId, transport: Option<Transport>) -> Self {
        Self {
            local,
            supervisor: Supervisor::new(own.clone()),
            own,
            transport: RwLock::new(transport.map(Arc::new)),
            routes: Mutex::default(),
            failover: Failover::default(),
            links: Mutex::default(),
            stop_permit: crate::StopPermit::default(),
            call_log: CallLog::default(),
            is_registry_outdated: AtomicBool::new(false),
            reported_leaders: RwLock::default(),
            offered: RwLock::default(),
            first_calls: FirstCalls::default(),
            found: RwLock::default(),
            peers: RwLock::default(),
            disks: RwLock::default(),
            nearly_full: RwLock::default(),
            stopping: AtomicBool::new(false),
            removed: AtomicBool::new(false),
        }
    }

    /// Makes attempts until one is answered. `attempt` works on [`Router::local`], or calls [`Router::call`]. Returns
    /// the answer, and where it was given. Dropping the future does not undo what was proposed.
    ///
    /// # Errors
    /// That of the last attempt, or `NotLeader` if there was nobody to ask. If the kind is `Unavailable` or
    /// `Overloaded`, nothing was done.
    pub async fn route<T, Tried: Future<Output = Result<T, Error>>>(
        self: &Arc<Self>,
        route: Route<'_>,
        mut attempt: impl FnMut(RouteAttempt) -> Tried,
    ) -> Result<(T, RouteAttempt), Error> {
        let mut retries = RetryState::new(route.repeat);
        let mut pauses = RetryBackoff::default();
        let began = Instant::now();
        // The hosts that have failed in this round, and the last error.
        let mut tried = Vec::new();
        let mut last = None;

        let error = loop {
            let (shard, next) = match self.next_attempt(route, &tried) {
                Ok(next) => next,
                Err(error) => break error,
            };

            // The others have elected a leader by now, and the client can ask one of them. The short wait is for a host
            // that has stood still itself, and is about to hear them again.
            let is_retry = last.is_some() || next.is_none();
            let has_waited = is_retry && began.elapsed() >= ELECTION_WAIT;
            if has_waited
                && route.room.is_some()
                && route.who == EligibleReplicas::Leader
                && self.is_isolated(shard)
            {
                break self.unanswered(route, shard, last);
            }

            if let Some((at, until)) = next {
                let attempted = {
                    // Every future around the attempt would copy it, unless it is pinned.
                    let attempt = pin!(attempt(at.clone()));
                    self.await_attempt(route, &at, until, attempt).await
                };
                let error = match attempted {
                    Some(Ok(answer)) => {
                        if last.is_some() || !pauses.total.is_zero() {
                            self.log_delayed(&route, began.elapsed(), at.host.as_ref(), last.as_ref());
                        }
                        return Ok((answer, at));
                    }
                    Some(Err(error)) => error,
                    // The earlier failure says more than that the time is over.
                    None if route.repeat == Idempotency::Reads => last.take().unwrap_or(Error::Expired),
                    None => at.host.clone().map_or(Error::Unknown, Error::Unanswered),
                };

                // Another replica may be less busy. But if the caller has chosen the shard, only it can follow a moved
                // bucket.
                let is_busy = route.who != EligibleReplicas::Leader && error.kind() == ErrorKind::Overloaded;
                let has_left =
                    matches!((route.to, &error), (RouteDestination::Shard(_), Error::BucketMoved(_)));
                let next_leader_has_room =
                    error == Error::DiskFull && began.elapsed() < HAND_OVER_MAX && self.will_hand_over(&at);
                let may_succeed = retries.failed(&error, began.elapsed()) || is_busy || next_leader_has_room;
                if !may_succeed || has_left {
                    break error;
                }

                // If our network is at fault, the client is served sooner by another host than by our next attempt.
                let host = self.note_failure(route, at, &error);
                if route.room.is_some()
                    && route.who == EligibleReplicas::Leader
                    && self.cannot_forward_to(&host)
                {
                    break error;
                }

                tried.push(host);
                last = Some(error);
                if Instant::now() < route.deadline {
                    continue;
                }
            }

            // Nobody is left to ask in this round. The wait is boxed, because it is rare and would make every call
            // larger.
            tried.clear();
            match Box::pin(self.end_round(route, shard, &mut pauses)).await {
                Ok(true) => {}
                Ok(false) => break self.unanswered(route, shard, last),
                Err(error) => break error,
            }
        };

        self.log_failed(&route, began.elapsed(), &error);

        // If any attempt may have been done, the caller must hear that, whatever the last error was.
        Err(retries.give_up(error))
    }

    /// Returns the shard of a call. Also returns where to try next and until when, unless the round is over.
    fn next_attempt(
        &self,
        route: Route<'_>,
        tried: &[HostId],
    ) -> Result<(ShardId, Option<(RouteAttempt, Instant)>), Error> {
        self.refuse_if_idle()?;
        let registry = self.local.registry();
        let shard = route.to.shard(&registry)?;
        let is_new = |host: &&HostId| !tried.contains(host);
        let at = |host: &HostId| RouteAttempt {
            shard,
            host: Some(host).filter(|host| **host != self.own).cloned(),
        };

        let wait = match route.who {
            EligibleReplicas::AnyReplica(wait) | EligibleReplicas::AnyVoter(wait) => wait,
            EligibleReplicas::Leader if tried.is_empty() && self.local.leads(shard) => {
                return Ok((shard, Some((at(&self.own), route.deadline))));
            }
            EligibleReplicas::Leader => {
                // Our own replica knows the leader best. Without one, we depend on what others have said.
                let elected = self.local.elected(shard);
                let reported = self.reported_leader(shard);
                let routes = self.routes();
                let host = |replica| Some(&registry.host_of_replica(shard, replica)?.id);
                let named = [elected.and_then(host), routes.leader(shard), reported.and_then(host)];
                return Ok((
                    shard,
                    named.into_iter().flatten().find(is_new).map(|host| (at(host), route.deadline)),
                ));
            }
        };

        let all = registry.replicas_of(shard).iter();
        let fit = all.filter(|replica| {
            is_new(&&replica.host)
                && (route.who == EligibleReplicas::AnyReplica(wait) || !is_learner(replica))
        });

        // A host that has lost its power must not use up the time of the next ones. The last one gets all that is left,
        // because a question can be slow on every replica.
        let until = match fit.clone().count() as u32 {
            0 | 1 => route.deadline,
            hosts => {
                let now = Instant::now();
                route.deadline.min(now + wait + STALE_ANSWER.min(route.deadline.duration_since(now) / hosts))
            }
        };

        let fit = fit.map(|replica| {
            (&replica.host, is_healthy(&registry, replica) && !self.is_bad_for_reads(&replica.host))
        });
        let nearest = self.routes().nearest(&self.own, shard, fit, self.local.clock.monotonic_ns());
        Ok((shard, nearest.map(|host| (at(host), until))))
    }

    /// Returns whether the leader that was asked `at`, and whose disk is full, is about to be replaced.
    fn will_hand_over(&self, at: &RouteAttempt) -> bool {
        let registry = self.local.registry();
        let Some(shard) = registry.shard(at.shard) else { return false };
        let voters: Vec<_> = shard.voters().map(|voter| &voter.host).collect();
        will_hand_over(at.host.as_ref().unwrap_or(&self.own), &voters, &self.disks.read())
    }

    /// Remembers that a host has failed, for later calls. Returns its name.
    fn note_failure(&self, route: Route<'_>, at: RouteAttempt, error: &Error) -> HostId {
        let host = at.host.unwrap_or_else(|| self.own.clone());
        match route.who {
            EligibleReplicas::Leader if matches!(error, Error::BucketMoved(_)) => {}
            EligibleReplicas::Leader => self.routes().doubt_leader(at.shard, &host),
            // Asking again costs nothing if the answer comes at once.
            _ if host == self.own && matches!(error, Error::NoReplica(_)) => {}
            _ => self.routes().avoid(at.shard, &host, self.local.clock.monotonic_ns()),
        }
        host
    }

    /// Pauses after a round, and lets the other hosts tell who leads. Returns false if the call should give up.
    async fn end_round(
        self: &Arc<Self>,
        route: Route<'_>,
        shard: ShardId,
        pauses: &mut RetryBackoff,
    ) -> Result<bool, Error> {
        let registry = self.local.registry();
        if registry.shard(shard).is_some_and(|shard| shard.failed_at().is_some()) {
            return Ok(false);
        }

        // We may never hear of the next leader, and the client can ask a host that does.
        if route.room.is_some() && self.local.is_cut_off() {
            return Ok(false);
        }

        let has_replica = registry.replica_on(shard, &self.own).is_some_and(|own| is_healthy(&registry, own));
        let trusts_replica = has_replica && !self.local.is_outlier() && pauses.total < TRUST_OWN_REPLICA;
        if route.who == EligibleReplicas::Leader && !trusts_replica {
            self.search_leader(&registry, shard);
        }
        Ok(pauses.wait(route.deadline, route.room.map(|room| (room, route.claim))).await?)
    }

    /// Returns the error of a call that has found nobody to answer it. `last` is that of its last attempt.
    fn unanswered(&self, route: Route<'_>, shard: ShardId, last: Option<Error>) -> Error {
        let exists = self.local.registry().shard(shard).is_some();
        match (last, route.who) {
            _ if !exists => Error::NoSuchShard(shard),
            (
                Some(Error::Unreachable(host, _) | Error::Unanswered(host)),
                EligibleReplicas::AnyReplica(_) | EligibleReplicas::AnyVoter(_),
            ) => {
                let what = format!(
                    "no host with a replica of shard {shard} responded; the last host tried was {host}"
                );
                Failure::new(ErrorKind::Unavailable, reason::NO_REPLICA, what)
                    .with_retry_after(ELECTION_WAIT)
                    .into()
            }
            (Some(error), _) if error.kind() == ErrorKind::NotFound => Error::NotLeader(shard),
            // Whoever was named as the leader is gone, so do not name it to the caller.
            (Some(Error::Unreachable(..) | Error::Unanswered(_)), _) => not_leader(shard, None).into(),
            (last, _) => last.unwrap_or(Error::NotLeader(shard)),
        }
    }

    /// Returns an error if the host is stopping or does not belong to a cluster.
    ///
    /// # Errors
    /// `Stopping`, `Removed`, `NotJoined`.
    pub fn refuse_if_idle(&self) -> Result<(), Error> {
        match () {
            () if self.stopping.load(Relaxed) => Err(Error::Stopping),
            () if self.removed.load(Relaxed) => Err(Error::Removed),
            () if !self.local.registry().is_known() => Err(Error::NotJoined),
            () => Ok(()),
        }
    }

    /// Returns the leader of a shard that has no replica on this host, as another host has reported it. It is given as
    /// a replica id.
    pub(crate) fn reported_leader(&self, shard: ShardId) -> Option<u64> {
        self.reported_leaders.read().get(&shard).copied()
    }

    /// Returns the host that leads a shard. None if the leader is this host or is not known.
    pub(crate) fn other_leader<'r>(&self, registry: &'r Registry, shard: ShardId) -> Option<&'r HostRecord> {
        let replica = self.local.elected(shard).or_else(|| self.reported_leader(shard))?;
        registry.host_of_replica(shard, replica).filter(|host| host.id != self.own)
    }

    /// Returns the address of a member's peer port.
    pub(crate) fn address(&self, host: &HostRecord) -> String {
        self.found.read().get(&host.id).unwrap_or(&host.address).clone()
    }

    pub(crate) fn note_room(&self, host: &HostId, is_nearly_full: bool) {
        if is_nearly_full {
            self.nearly_full.write().insert(host.clone());
        } else {
            self.nearly_full.write().remove(host);
        }
    }

    pub(crate) fn found(&self) -> BTreeMap<HostId, String> {
        self.found.read().clone()
    }

    /// Returns what this host knows about the way to replicas.
    pub(crate) fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock()
    }
}

fn is_learner(replica: &Replica) -> bool {
    replica.role != ReplicaRole::Voter && replica.observed != Some(ReplicaRole::Voter)
}

fn is_healthy(registry: &Registry, replica: &Replica) -> bool {
    let is_up = registry.host(&replica.host).is_some_and(|host| host.liveness == HostLiveness::Up);
    is_up && replica.is_wanted() && replica.stopped.is_none()
}
