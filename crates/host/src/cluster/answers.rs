//! Answers the transport's questions about other hosts: who may connect, where messages go, and what to answer.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use z4_registry::{Command, Refusal, Registry};
use z4_transport::{Arrival, Boxed, Handler, Identity, Purpose, Reason};
use z4_types::{ClusterId, HostId, Kind, ShardId};

use super::{ASK, Cluster};
use crate::ask::{Answer, Greeting, Question};
use crate::error::Error;
use crate::registry_shard::SHARD;

/// Passes the transport's questions on to the [`Cluster`], which is created after the transport. Until then all
/// hosts may connect, but their messages are dropped.
#[derive(Default)]
pub(crate) struct Answers(OnceLock<Weak<Cluster>>);

impl Answers {
    /// Sets the cluster that answers from now on.
    pub(crate) fn attach(&self, cluster: &Arc<Cluster>) {
        // This is called only once, when the host starts.
        let _ = self.0.set(Arc::downgrade(cluster));
    }

    fn cluster(&self) -> Option<Arc<Cluster>> {
        self.0.get()?.upgrade()
    }
}

impl Handler for Answers {
    fn admit(&self, peer: &Identity, purpose: Purpose) -> Result<(), z4_transport::Refusal> {
        let Some(cluster) = self.cluster() else { return Ok(()) };
        match purpose {
            // Whether a question may be asked is decided later, when it is known.
            Purpose::Ask => Ok(()),
            Purpose::Lane(_) | Purpose::Calls => cluster.admit(peer),
        }
    }

    fn frame(&self, from: &HostId, arrival: Arrival) {
        if let Some(cluster) = self.cluster().filter(|cluster| cluster.hears(from)) {
            cluster.runner.receive(from.clone(), arrival.body, Box::new(arrival.room));
        }
    }

    fn answer(&self, from: Identity, question: Bytes) -> Boxed<'static, Bytes> {
        let cluster = self.cluster();
        Box::pin(async move {
            let answer = match (cluster, Question::decode(&question)) {
                (None, _) => Answer::Failed(Kind::Unavailable, "the host is starting or stopping".into()),
                (_, Err(error)) => Answer::Failed(Kind::Unsupported, error.to_string()),
                (Some(cluster), Ok(question)) => cluster.answer(from, question).await,
            };
            Bytes::from(answer.encode())
        })
    }

    fn refused(&self, by: &HostId, refusal: &z4_transport::Refusal) {
        let Some(cluster) = self.cluster() else { return };
        if refusal.reason == Reason::Removed && !cluster.removed.swap(true, Relaxed) {
            tracing::error!(
                %by,
                "this host was removed from the cluster: {refusal}; stop it, and empty its directories before you add it again"
            );
        }
    }
}

impl Cluster {
    async fn answer(self: &Arc<Self>, from: Identity, question: Question) -> Answer {
        match question {
            Question::Greet => self.greet(&from),
            Question::Adopt(registry) => self.be_adopted(registry).await,
            Question::Join { address } => self.let_join(&from, address).await,
            Question::Propose(..)
            | Question::Query(..)
            | Question::Call(..)
            | Question::HandOver(..)
            | Question::Move(..)
            | Question::Link(..)
            | Question::Registry
                if from.cluster != self.identity().cluster =>
            {
                Answer::Failed(Kind::Invalid, format!("host {} belongs to another cluster", from.host))
            }
            Question::Propose(SHARD, request) if Command::decode(&request.command).is_err() => {
                let text = format!("host {} does not know this kind of change; upgrade it", self.config.host);
                Answer::Failed(Kind::Unsupported, text)
            }
            Question::Propose(shard, request) => match self.vet(&from) {
                Ok(()) => self.say(self.machines.propose(shard, request, None).await),
                Err(refusal) => Self::turned_away(from.host, &refusal),
            },
            Question::Query(shard, question) => match self.vet(&from) {
                Ok(()) => self.say(self.machines.query(shard, question, None).await),
                Err(refusal) => Self::turned_away(from.host, &refusal),
            },
            Question::Call(SHARD, _) => {
                Answer::Failed(Kind::Invalid, "the registry takes no such calls".into())
            }
            Question::Call(shard, call) => match self.vet(&from) {
                Ok(()) => self.say(self.machines.serve(shard, call, None).await),
                Err(refusal) => Self::turned_away(from.host, &refusal),
            },
            Question::Registry => match self.vet(&from) {
                Ok(()) => Answer::Registry((*self.registry()).clone()),
                Err(refusal) => Self::turned_away(from.host, &refusal),
            },
            Question::HandOver(shard, replica) => match self.vet(&from) {
                Ok(()) => self.hand_over(shard, replica),
                Err(refusal) => Self::turned_away(from.host, &refusal),
            },
            Question::Move(shard, step) => match self.vet(&from) {
                Ok(()) => self
                    .step_here(shard, *step)
                    .await
                    .map_or_else(|error| self.failed(error), Answer::MoveState),
                Err(refusal) => Self::turned_away(from.host, &refusal),
            },
            Question::Link(shard, step) => match self.vet(&from) {
                Ok(()) => {
                    self.link_here(shard, step).await.map_or_else(|error| self.failed(error), Answer::Linked)
                }
                Err(refusal) => Self::turned_away(from.host, &refusal),
            },
            Question::Clock => Answer::Clock(self.clock.wall()),
            Question::Disk => Answer::Disk(
                self.own_disk(),
                self.all_hanging().remove(&self.config.host).unwrap_or_default(),
            ),
            Question::Leaders => Answer::Leaders(
                self.runner
                    .leaders()
                    .all()
                    .into_iter()
                    .map(|(shard, leader)| (shard, leader.replica))
                    .collect(),
            ),
        }
    }

    /// Returns the answer to a host that is not a member. If the host may have been added just now, the answer
    /// allows it to ask again.
    fn turned_away(host: HostId, refusal: &z4_transport::Refusal) -> Answer {
        match refusal.reason {
            Reason::Removed => Answer::Refused(Refusal::Removed(host)),
            _ => Answer::Failed(Kind::Unavailable, refusal.text.clone()),
        }
    }

    fn greet(&self, from: &Identity) -> Answer {
        let known = self.registry().host(&from.host).map_or(0, |host| host.instance);
        let led = self.runner.leaders().of(ShardId(0)).is_some_and(|leader| leader.replica > 0);
        Answer::Greeting(Greeting { member: self.identity().is_member(), your_instance: known, led })
    }

    async fn be_adopted(self: &Arc<Self>, registry: Registry) -> Answer {
        if registry.name != self.config.cluster_name {
            let text = format!(
                "host {} is configured for cluster {:?}, not {:?}: set its Z4_CLUSTER_NAME",
                self.config.host, self.config.cluster_name, registry.name
            );
            return Answer::Failed(Kind::Invalid, text);
        }
        if let Err(refusal) = registry.admit(&self.config.host, self.identity().instance) {
            return Answer::Refused(refusal);
        }
        match self.become_member(registry, false).await {
            Ok(()) => Answer::Done,
            Err(error) => self.failed(error),
        }
    }

    /// Makes the host that asks a member of the cluster, if this host leads shard 0.
    async fn let_join(self: &Arc<Self>, from: &Identity, address: String) -> Answer {
        let identity = self.identity();
        if !identity.is_member() {
            let text = format!("host {} does not belong to a cluster itself", identity.host);
            return Answer::Failed(Kind::Unavailable, text);
        }
        if from.cluster_name != identity.cluster_name
            || from.cluster != ClusterId(0) && from.cluster != identity.cluster
        {
            let text = format!(
                "host {} belongs to cluster {:?} ({}), but this is cluster {:?} ({}); check Z4_CLUSTER_NAME and the data \
                 directories",
                from.host, from.cluster_name, from.cluster, identity.cluster_name, identity.cluster
            );
            return Answer::Failed(Kind::Invalid, text);
        }
        if !self.leads(SHARD) {
            return self.failed(Error::NotLeader(SHARD));
        }
        if let Err(why) = self.reach(from, &address).await {
            return Answer::Failed(Kind::Invalid, why);
        }
        let command = match self.admission(&from.host, from.instance, address) {
            Ok(command) => command,
            Err(refusal) => return Answer::Refused(refusal),
        };
        match self.change_here(&command).await {
            Ok(()) => Answer::Registry((*self.registry()).clone()),
            Err(error) => self.failed(error),
        }
    }

    /// Checks that `host` can be reached at its address. If nobody could reach it, it would be a useless member.
    ///
    /// # Errors
    /// The text for the other host, with what to do.
    async fn reach(&self, host: &Identity, address: &str) -> Result<(), String> {
        let found = match self.ask(address, Some(&host.host), &Question::Greet, ASK).await {
            Ok((found, _)) if found.instance == host.instance => return Ok(()),
            Ok(_) => "another host answers there".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(format!(
            "host {} cannot be reached from host {} at {address}, its Z4_PEER_ADVERTISE_ADDR; set it to an address at which \
             the other hosts reach its peer port: {found}",
            host.host, self.config.host
        ))
    }

    /// Returns the command that brings `host` into the cluster with the data directory `instance`: as a new
    /// member, or as a member that has lost its disk.
    ///
    /// # Errors
    /// `WrongInstance` if the host's other data directory is still in use.
    pub(super) fn admission(
        &self,
        host: &HostId,
        instance: u64,
        address: String,
    ) -> Result<Command, Refusal> {
        let registry = self.registry();
        let other = registry
            .host(host)
            .filter(|known| known.is_member() && known.instance != 0 && known.instance != instance);
        if other.is_none() {
            return Ok(Command::AddHost { host: host.clone(), address, instance: Some(instance) });
        }
        let lives = self.transport().is_ok_and(|transport| {
            let status = transport.status();
            status.peers.get(host).is_some_and(|peer| peer.from_urgent.connected || peer.from_bulk.connected)
        });
        if lives || *host == self.config.host {
            return Err(Refusal::WrongInstance(host.clone()));
        }
        Ok(Command::ReplaceHost { host: host.clone(), instance, address })
    }

    fn say(&self, answer: Result<z4_multiraft::Answer, Error>) -> Answer {
        answer.map_or_else(|error| self.failed(error), Answer::Answered)
    }

    /// Converts an error into an answer for another host.
    fn failed(&self, error: Error) -> Answer {
        match error {
            Error::Registry(refusal) => Answer::Refused(refusal),
            Error::NotLeader(shard) => Answer::Elsewhere(self.leader_of(shard)),
            Error::Unknown => Answer::Unknown,
            error => Answer::Failed(error.kind(), error.to_string()),
        }
    }
}
