//! Calls to state machines whose shard is led by another host. They are passed on to the leader, and if it is
//! lost, to the next one.
//!
//! # Not here
//! - Calls about tasks. The gRPC door passes those on to the door of the leader, over connections that it keeps open.
//! - The calls of a [`crate::Shard`], which can also go to other replicas: `handle/routing.rs`.

use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use z4_multiraft::Answer;
use z4_types::{HostId, Kind, ShardId};

use super::Cluster;
use crate::ask::{self, Question};
use crate::budget::Permit;
use crate::error::Error;
use crate::machine_calls::{ANSWER, Attempts, Request};
use crate::routes::Routes;

impl Cluster {
    /// Proposes to a shard, whichever host leads it. Repeats the proposal for some seconds until there is an answer.
    /// The command takes effect only once.
    ///
    /// # Errors
    /// `NotLeader` if there was no leader; `Unknown`; `Stopping`; `DiskFull` and the like; `Peer` with an error of
    /// another host.
    pub(crate) async fn propose(
        &self,
        shard: ShardId,
        mut request: Request,
        held: Option<Arc<Permit>>,
    ) -> Result<Answer, Error> {
        request.id.get_or_insert_with(|| self.machines.request_id());
        let mut attempts = Attempts::new(&*self.clock);
        loop {
            let answer = if self.leads(shard) {
                self.machines.propose(shard, request.clone(), held.clone()).await
            } else {
                self.ask_leader(shard, &Question::Propose(shard, request.clone())).await
            };
            match answer {
                Err(error) => attempts.again(error).await?,
                answer => return answer,
            }
        }
    }

    /// Asks the state machine of a shard, whichever host leads it. The read is linearizable.
    ///
    /// # Errors
    /// As [`Cluster::propose`], but never `Unknown`.
    pub(crate) async fn query(
        &self,
        shard: ShardId,
        question: Bytes,
        held: Option<Arc<Permit>>,
    ) -> Result<Answer, Error> {
        let mut attempts = Attempts::new(&*self.clock);
        loop {
            let answer = if self.leads(shard) {
                self.machines.query(shard, question.clone(), held.clone()).await
            } else {
                self.ask_leader(shard, &Question::Query(shard, question.clone())).await
            };
            match answer {
                // A question changes nothing, so losing the answer is the same as not having asked.
                Err(Error::Unknown) => attempts.again(Error::NotLeader(shard)).await?,
                Err(error) => attempts.again(error).await?,
                answer => return answer,
            }
        }
    }

    pub(super) fn leads(&self, shard: ShardId) -> bool {
        self.runner.leaders().of(shard).is_some_and(|leader| leader.here)
    }

    /// Asks a member of the cluster, over the connection that all such calls to it share.
    ///
    /// # Errors
    /// `Unknown` if the host may have received the question, and `Peer` or `Stopping` if it has not.
    pub(crate) async fn call(
        &self,
        host: &HostId,
        address: &str,
        question: &Question,
        patience: Duration,
    ) -> Result<ask::Answer, Error> {
        let answer = self.transport()?.call(host, address, question.encode().into());
        match tokio::time::timeout(patience, answer).await {
            Ok(Ok(answer)) => ask::Answer::decode(&answer).map_err(|_| Error::unreadable()),
            Ok(Err(error)) if error.kind() != Kind::OutcomeUnknown => {
                Err(Error::Peer(error.kind(), error.to_string()))
            }
            _ => Err(Error::Unknown),
        }
    }

    /// Returns what this host knows about the way to replicas.
    pub(crate) fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn ask_leader(&self, shard: ShardId, question: &Question) -> Result<Answer, Error> {
        let Some((host, address)) = self.leader_of(shard) else { return Err(Error::NotLeader(shard)) };
        match self.call(&host, &address, question, ANSWER).await {
            Ok(ask::Answer::Answered(answer)) => Ok(answer),
            Ok(ask::Answer::Refused(refusal)) => Err(Error::Registry(refusal)),
            // It does not lead the shard any more, or it is stopping. Nothing was proposed.
            Ok(ask::Answer::Elsewhere(_) | ask::Answer::Failed(Kind::Unavailable, _)) => {
                Err(Error::NotLeader(shard))
            }
            Ok(ask::Answer::Failed(kind, text)) => Err(Error::Peer(kind, text)),
            Ok(_) => Err(Error::Unknown),
            // The question did not reach the host. It may have just died.
            Err(Error::Peer(Kind::Unavailable | Kind::Overloaded, _)) => Err(Error::NotLeader(shard)),
            Err(error) => Err(error),
        }
    }

    /// Returns the host that leads a shard, and its peer address. None if the leader is this host or is not known.
    pub(super) fn leader_of(&self, shard: ShardId) -> Option<(HostId, String)> {
        let known = self.runner.leaders().of(shard).map(|leader| leader.replica).filter(|id| *id > 0);
        let replica = known.or_else(|| self.reported_leader(shard))?;
        let registry = self.registry();
        let host = registry.host_of_replica(shard, replica).filter(|host| host.id != self.config.host)?;
        Some((host.id.clone(), host.address.clone()))
    }
}
