//! Takes a call to a replica that can answer it, on whichever host that is.
//!
//! Writes and linearizable reads need the leader. A host with a replica knows the leader from Raft. Any other host asks
//! the one that answered last time, or else the nearest replica, which names the leader. Stale reads and watchers can
//! use any replica, so they take the nearest healthy one (`routes.rs`).
//!
//! If an attempt fails, the next replica is tried at once. When all have failed, there is a pause and another round.
//! That is how a caller waits for an election, for a new shard, or for a replica that moves.
//!
//! # Invariants
//! - No attempt starts after [`PATIENCE`], and none takes longer than [`ANSWER`]. Shards remember request ids for
//!   longer than both together, so a proposal that is repeated here takes effect once.
//! - If any attempt of a proposal may have been done, the caller is not told that nothing was done.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use z4_multiraft::Answer;
use z4_registry::{Liveness, Registry, Replica, Role};
use z4_types::{HostId, Kind, ShardId};

use super::{Handle, REQUEST_OVERHEAD};
use crate::ask::{self, Question};
use crate::budget::Permit;
use crate::error::{Error, RETRY_AFTER};
use crate::machine_calls::ANSWER;
use crate::shard_call::{Call, EVENTS_WAIT, decode_news};

/// For how long a call is tried again.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a replica has for a stale read while there are others to ask.
const STALE_ANSWER: Duration = Duration::from_secs(2);
/// The pause after a round is an eighth of the time that the call has taken, within these limits. So a short election
/// delays little, and a thousand shards without a leader cause little traffic.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// For how long a host with a replica only waits for Raft to name the leader. After that it asks the other hosts too,
/// because its own replica may be cut off or stopped.
const TRUST_OWN_REPLICA: Duration = Duration::from_secs(2);
/// How often a call that waits for the leader checks whether another one was elected.
const LEADER_CHECK: Duration = Duration::from_millis(200);

/// One call on its way to an answer.
struct Routed<'a> {
    handle: &'a Handle,
    shard: ShardId,
    call: Call,
    held: Option<Arc<Permit>>,
    started_ns: u64,
    /// The hosts that have failed in this round.
    tried: Vec<HostId>,
    /// The leader, according to the host that was asked last.
    hint: Option<HostId>,
    /// Whether a proposal may have been done without an answer.
    in_doubt: bool,
    /// Whether a learner has had no news for a watcher, so that a voter must confirm that.
    needs_voter: bool,
}

impl Handle {
    /// Returns the answer to `call`, and the host that gave it.
    pub(crate) async fn call(&self, shard: ShardId, call: Call) -> Result<(Answer, HostId), Error> {
        let (budget, bytes) = (&self.shared.budget, call.payload().len() + REQUEST_OVERHEAD);
        let frees = matches!(call, Call::Propose { grows: false, .. });
        let permit = if frees { budget.take_freeing(bytes) } else { budget.take(bytes) };
        let held = Some(Arc::new(permit.ok_or(Error::Overloaded(RETRY_AFTER))?));
        let started_ns = self.shared.clock.monotonic_ns();
        let mut routed = Routed {
            handle: self,
            shard,
            call,
            held,
            started_ns,
            tried: Vec::new(),
            hint: None,
            in_doubt: false,
            needs_voter: false,
        };
        match routed.run().await {
            Err(error) if routed.in_doubt && error != Error::AnswerNotKept => Err(Error::Unknown),
            answered => answered,
        }
    }
}

fn is_learner(replica: &Replica) -> bool {
    replica.role != Role::Voter && replica.observed != Some(Role::Voter)
}

impl Routed<'_> {
    async fn run(&mut self) -> Result<(Answer, HostId), Error> {
        let mut last = Error::NotLeader(self.shard);
        loop {
            self.handle.refuse_if_idle()?;
            let registry = self.handle.registry();
            if registry.is_deleted(self.shard) {
                return Err(Error::NoSuchShard(self.shard));
            }
            if self.waited() >= PATIENCE {
                return Err(self.unavailable(&registry, &last));
            }
            let Some(host) = self.next_host(&registry) else {
                if registry.shard(self.shard).is_some_and(|shard| shard.failed_at().is_some()) {
                    return Err(self.unavailable(&registry, &last));
                }
                self.tried.clear();
                sleep((self.waited() / 8).clamp(PAUSE_MIN, PAUSE_MAX)).await;
                continue;
            };
            let answered = self.attempt(&registry, &host).await;
            let has_failed = answered.as_ref().is_err_and(|error| self.is_worth_another(error));
            self.learn(&host, has_failed);
            match answered {
                Err(error) if has_failed => last = error,
                Ok(answer) if self.is_quiet_learner(&registry, &host, &answer) => self.needs_voter = true,
                answered => return Ok((answered?, host)),
            }
            self.in_doubt |= last == Error::Unknown && matches!(self.call, Call::Propose { .. });
            self.tried.push(host);
        }
    }

    /// Returns the host to ask next, or None at the end of a round.
    fn next_host(&mut self, registry: &Registry) -> Option<HostId> {
        let (own, hint) = (&self.handle.identity().host, self.hint.take());
        let is_new = |host: &&HostId| !self.tried.contains(host);
        let Some(cluster) = &self.handle.shared.cluster else { return Some(own).filter(is_new).cloned() };
        let elected = self.elected().and_then(|replica| registry.host_of_replica(self.shard, replica));
        let is_healthy = |replica: &Replica| {
            replica.is_wanted()
                && replica.stopped.is_none()
                && registry.host(&replica.host).is_some_and(|host| host.liveness == Liveness::Up)
        };
        let routes = cluster.routes();
        if self.call.needs_leader() {
            let known = [hint.as_ref(), elected.map(|host| &host.id), routes.leader(self.shard)];
            if let Some(host) = known.into_iter().flatten().find(is_new) {
                return Some(host.clone());
            }
            if registry.replica_on(self.shard, own).is_some_and(is_healthy)
                && self.waited() < TRUST_OWN_REPLICA
            {
                return None;
            }
        }
        let replicas = registry
            .replicas_of(self.shard)
            .iter()
            .filter(|replica| !self.needs_voter || !is_learner(replica))
            .map(|replica| (&replica.host, is_healthy(replica)));
        routes.nearest(own, self.shard, replicas.filter(|(host, _)| is_new(host)), self.now_ns()).cloned()
    }

    async fn attempt(&mut self, registry: &Registry, host: &HostId) -> Result<Answer, Error> {
        let (shared, shard) = (&self.handle.shared, self.shard);
        let has_others = self.tried.len() + 1 < registry.replicas_of(shard).len();
        let patience = match self.call {
            Call::Events { .. } => EVENTS_WAIT + STALE_ANSWER,
            // A question can be slow on every replica, so the third one gets the full time.
            Call::Query { stale: Some(_), .. } if has_others && self.waited() < 2 * STALE_ANSWER => {
                STALE_ANSWER
            }
            _ => ANSWER,
        };
        let Some(cluster) = shared.cluster.as_ref().filter(|_| *host != self.handle.identity().host) else {
            let served = shared.machines.serve(shard, self.call.clone(), self.held.clone());
            return timeout(patience, served).await.unwrap_or(Err(Error::Unknown));
        };
        let address = &registry.host(host).ok_or(Error::NotLeader(shard))?.address;
        let question = Question::Call(shard, self.call.clone());
        let answer = tokio::select! {
            biased;
            answer = cluster.call(host, address, &question, patience) => answer?,
            () = self.another_is_elected(registry, host), if self.call.needs_leader() => return Err(Error::Unknown),
        };
        match answer {
            ask::Answer::Answered(answer) => Ok(answer),
            ask::Answer::Elsewhere(leader) => {
                self.hint = leader.map(|(host, _)| host);
                Err(Error::NotLeader(shard))
            }
            ask::Answer::Refused(refusal) => Err(Error::Registry(refusal)),
            ask::Answer::Failed(Kind::AlreadyExists, _) => Err(Error::AnswerNotKept),
            ask::Answer::Failed(kind, text) => Err(Error::Peer(kind, format!("host {host}: {text}"))),
            _ => Err(Error::Unknown),
        }
    }

    /// Returns when the replica on this host learns of a new leader that is not on `asked`. A host that has lost power
    /// does not close its connections, and the election is over long before they time out.
    async fn another_is_elected(&self, registry: &Registry, asked: &HostId) {
        let expected =
            [None, self.elected(), registry.replica_on(self.shard, asked).map(|replica| replica.id)];
        while expected.contains(&self.elected()) {
            sleep(LEADER_CHECK).await;
        }
    }

    /// Returns whether a learner has told a watcher that nothing has happened. That proves nothing: a learner has no
    /// election timeout, so it does not notice when it is cut off from its leader.
    fn is_quiet_learner(&self, registry: &Registry, host: &HostId, answer: &Answer) -> bool {
        matches!(self.call, Call::Events { after } if after == answer.index)
            && registry.replica_on(self.shard, host).is_some_and(is_learner)
            && decode_news(answer.bytes.clone()).is_some_and(|news| news.is_empty())
    }

    /// Returns whether another replica, or the same one later, may do better than `error`.
    fn is_worth_another(&self, error: &Error) -> bool {
        match error.kind() {
            // A host that has not created its replica yet does not know the shard.
            Kind::Unavailable | Kind::OutcomeUnknown | Kind::NotFound => !matches!(error, Error::Machine(..)),
            Kind::Overloaded => !self.call.needs_leader(),
            _ => false,
        }
    }

    fn learn(&self, host: &HostId, has_failed: bool) {
        let Some(cluster) = &self.handle.shared.cluster else { return };
        if self.call.needs_leader() {
            cluster.routes().set_leader(self.shard, Some(host).filter(|_| !has_failed));
        } else if has_failed {
            cluster.routes().avoid(self.shard, host, self.now_ns());
        }
    }

    /// Returns the error for a call that no replica has answered.
    fn unavailable(&self, registry: &Registry, last: &Error) -> Error {
        let Some(shard) = registry.shard(self.shard) else { return Error::NoSuchShard(self.shard) };
        let stop = shard.replicas.iter().find_map(|replica| Some((&replica.host, replica.stopped.as_ref()?)));
        let why = match (stop, last) {
            (Some((host, stop)), _) => {
                format!("its replica on host {host} has stopped at entry {}: {}", stop.index, stop.text)
            }
            (None, Error::NotLeader(_) | Error::NoSuchShard(_)) => "it has no leader".to_owned(),
            (None, Error::Unknown) => "no answer came in time".to_owned(),
            (None, Error::Behind { at_least, .. }) => format!("no replica has applied entry {at_least}"),
            (None, error) => error.to_string(),
        };
        Error::ShardUnavailable { name: shard.name.clone(), why }
    }

    /// Returns the replica id of the leader, if this host has a replica that knows it.
    fn elected(&self) -> Option<u64> {
        self.handle.shared.runner.leaders().of(self.shard).map(|leader| leader.replica).filter(|id| *id > 0)
    }

    fn now_ns(&self) -> u64 {
        self.handle.shared.clock.monotonic_ns()
    }

    fn waited(&self) -> Duration {
        Duration::from_nanos(self.now_ns().saturating_sub(self.started_ns))
    }
}
