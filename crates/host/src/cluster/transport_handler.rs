//! Answers the transport's questions about other hosts: who may connect, where messages go, and what to answer.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use z4_registry::{Registry, RegistryCommand, RegistryRefusal};
use z4_transport::{BoxedFuture, ConnectionPurpose, HostIdentity, PeerHandler, ReceivedFrame, RefusalReason};
use z4_types::{ClusterId, ErrorKind, HostId, ShardId, ShardKind};

use super::{Cluster, QUESTION_TIMEOUT};
use crate::error::Error;
use crate::first_calls::CallName;
use crate::peer_requests::{
    ChargedUser, DiskReport, HostDescription, ImpairmentReport, LeaderRedirect, Leaders, MachineCall,
    OfShard, PeerRequest, PeerResponse, read_registry,
};
use crate::registry_shard::SHARD;

/// Passes the transport's questions on to the [`Cluster`], which is created after the transport. Until then all
/// hosts may connect, but their messages are dropped.
#[derive(Default)]
pub(crate) struct TransportHandler(OnceLock<Weak<Cluster>>);

impl TransportHandler {
    /// Sets the cluster that answers from now on.
    pub(crate) fn attach(&self, cluster: &Arc<Cluster>) {
        // This is called only once, when the host starts.
        let _ = self.0.set(Arc::downgrade(cluster));
    }

    fn cluster(&self) -> Option<Arc<Cluster>> {
        self.0.get()?.upgrade()
    }
}

impl PeerHandler for TransportHandler {
    fn admit(
        &self,
        peer: &HostIdentity,
        purpose: ConnectionPurpose,
    ) -> Result<(), z4_transport::HandshakeRefusal> {
        let Some(cluster) = self.cluster() else { return Ok(()) };
        match purpose {
            // Whether a question may be asked is decided later, when it is known.
            ConnectionPurpose::Ask => Ok(()),
            ConnectionPurpose::Lane(_) | ConnectionPurpose::Calls => cluster.admit(peer),
        }
    }

    fn is_expected_newcomer(&self, peer: &HostIdentity) -> bool {
        self.cluster().is_some_and(|cluster| cluster.is_expected_newcomer(peer))
    }

    fn frame(&self, from: &HostId, arrival: ReceivedFrame) {
        if let Some(cluster) = self.cluster().filter(|cluster| cluster.hears(from)) {
            cluster.runner.receive(from.clone(), arrival.body, Box::new(arrival.room));
        }
    }

    fn receiving(&self, from: &HostId) {
        if let Some(cluster) = self.cluster() {
            let from = from.clone();
            cluster.runner.look(move |driver| driver.receiving_from(&from));
        }
    }

    fn closed(&self, by: &HostId) {
        if let Some(cluster) = self.cluster().filter(|cluster| cluster.hears(by)) {
            let by = by.clone();
            cluster.runner.look(move |driver| driver.replace_leaders_on(&by));
        }
    }

    fn answer(&self, from: HostIdentity, question: Bytes) -> BoxedFuture<'static, Bytes> {
        let cluster = self.cluster();
        Box::pin(async move {
            let answer = match cluster {
                Some(cluster) => cluster.answer(from, question).await,
                None => Err(Error::Peer(ErrorKind::Unavailable, "the host is starting or stopping".into())),
            };
            answer.unwrap_or_else(PeerResponse::failed).into_bytes()
        })
    }

    fn refused(&self, by: &HostId, refusal: &z4_transport::HandshakeRefusal) {
        let Some(cluster) = self.cluster() else { return };
        if refusal.reason == RefusalReason::WrongInstance {
            cluster.ask_for_life(by);
        }
        if refusal.reason == RefusalReason::Removed {
            cluster.note_removal(by, refusal);
        }
    }
}

impl Cluster {
    async fn answer(self: &Arc<Self>, from: HostIdentity, question: Bytes) -> Result<PeerResponse, Error> {
        let question = PeerRequest::read(question)?;
        let name = CallName::of(&question);
        let answer = match question {
            PeerRequest::Greet(()) => self.require_replayed(&from).await.map(|()| self.greet(&from)),
            PeerRequest::Adopt(registry) => self.be_adopted(read_registry(&registry)?).await,
            PeerRequest::Join(address) => Box::pin(self.let_join(&from, address)).await,
            PeerRequest::ClaimIdentity(()) => self.report_identity(&from).await.map(PeerResponse::Identity),
            PeerRequest::Clock(()) => Ok(PeerResponse::Clock(self.clock.wall().0)),
            PeerRequest::Disk(()) => {
                let (disk, hanging) = (self.own_disk(), self.all_hanging().remove(&self.config.host));
                let hanging = hanging.into_iter().flatten().map(OfShard::from).collect();
                Ok(PeerResponse::Disk(DiskReport {
                    fullness: disk.fullness as u32,
                    left_bytes: disk.left,
                    hanging,
                    impairment: self.router.local.impairment().map(ImpairmentReport::of),
                    is_nearly_full: self.router.local.pools.nearly_full().is_some(),
                    links: self.router.link_report(),
                    is_stopping: self.router.stop_permit.is_claimed(),
                }))
            }
            PeerRequest::Leaders(()) if self.router.local.has_outdated_leaders() => {
                Ok(PeerResponse::Leaders(Leaders::default()))
            }
            PeerRequest::Leaders(()) => {
                let leaders = self
                    .runner
                    .leaders()
                    .all()
                    .into_iter()
                    .map(|(shard, leader)| (shard, leader.replica).into());
                Ok(PeerResponse::Leaders(Leaders { leaders: leaders.collect() }))
            }
            question => {
                self.require_member(&from)?;
                self.answer_member(question).await
            }
        };
        if let Ok(answer) = &answer {
            self.router.first_calls.served(name, &from.host, answer);
        }

        let Err(Error::NotLeader(shard)) = answer else { return answer };
        let registry = self.registry();
        let leader = self.router.other_leader(&registry, shard);
        let leader =
            leader.map(|host| LeaderRedirect { host: host.id.0.clone(), address: host.address.clone() });
        Ok(PeerResponse::Elsewhere(leader.unwrap_or_default()))
    }

    async fn answer_member(&self, question: PeerRequest) -> Result<PeerResponse, Error> {
        match question {
            PeerRequest::Registry(()) => Ok(self.tell_registry()),
            PeerRequest::HandOver(OfShard { shard, number }) => self.hand_over(ShardId(shard), number),
            PeerRequest::Leads(shard) if self.leads(ShardId(shard)) => Ok(PeerResponse::Done(())),
            PeerRequest::Leads(_) => Ok(PeerResponse::Elsewhere(LeaderRedirect::default())),
            PeerRequest::Machine(MachineCall { shard, wanted: Some(wanted), payer }) => {
                let held =
                    self.router.local.reserve_for(ChargedUser::claim(payer), ShardId(shard), &wanted)?;
                self.router.local.serve(ShardId(shard), wanted, held).await.map(PeerResponse::Machine)
            }
            PeerRequest::Service(call) => self.router.answer(call).await.map(PeerResponse::Service),
            _ => Err(Error::unreadable()),
        }
    }

    /// Refuses a host that is not a member. If it may have been added just now, the error allows it to ask again.
    fn require_member(self: &Arc<Self>, from: &HostIdentity) -> Result<(), Error> {
        // The caller may remember us as a leader, from before we lost our disk. Its client must try again, not give up.
        if !self.identity().is_member() {
            return Err(Error::Peer(
                ErrorKind::Unavailable,
                format!("host {} does not belong to a cluster yet", self.config.host),
            ));
        }
        if from.cluster != self.identity().cluster {
            return Err(Error::Peer(
                ErrorKind::Unavailable,
                format!("host {} belongs to another cluster", from.host),
            ));
        }
        self.vet(from).map_err(|refusal| match refusal.reason {
            RefusalReason::Removed => RegistryRefusal::Removed(from.host.clone()).into(),
            _ => Error::Peer(ErrorKind::Unavailable, refusal.text),
        })
    }

    fn tell_registry(&self) -> PeerResponse {
        PeerResponse::Registry(self.registry().encode().into())
    }

    /// Refuses to say that we know no disk of `from` while our log may still tell of one. A host that has lost its disk
    /// would take that for a new cluster, and vote under its old replica ids.
    async fn require_replayed(&self, from: &HostIdentity) -> Result<(), Error> {
        let seems_new = self.registry().host(&from.host).is_some_and(|host| host.instance == 0);
        if !seems_new || self.router.local.elected(SHARD).is_some() {
            return Ok(());
        }

        let replicas = self.router.local.look(|driver| driver.status()).await?;
        if replicas.iter().any(|replica| replica.shard == SHARD && replica.applied < replica.commit) {
            return Err(Error::Peer(ErrorKind::Unavailable, "the host is still replaying its log".into()));
        }
        Ok(())
    }

    fn greet(&self, from: &HostIdentity) -> PeerResponse {
        let registry = self.registry();
        let is_former = registry.host(&from.host).is_some_and(|host| host.is_former(from.instance));
        // A disk that was replaced loses its replicas at once, before their successors have the data.
        let was_replaced = registry.host(&from.host).is_some_and(|host| host.former.contains(&from.instance));
        let is_copied = !was_replaced || registry.shards.iter().all(|shard| registry.is_placed(shard));
        let has_left = is_former && is_copied && registry.admit(&from.host, from.instance).is_err();
        PeerResponse::Greeting(HostDescription {
            member: self.identity().is_member(),
            your_instance: registry.host(&from.host).map_or(0, |host| host.instance),
            led: self.router.local.elected(SHARD).is_some() && !self.router.removed.load(Relaxed),
            runs_tasks: self.runs(ShardKind::TASKS),
            standby: self.config.standby,
            life: registry.first_instance,
            floor_after_your_removal: has_left.then_some(registry.policies.floor),
            version: self.config.machines.versions().number,
            may_be_copy: self.may_be_copy(),
        })
    }

    async fn be_adopted(self: &Arc<Self>, registry: Registry) -> Result<PeerResponse, Error> {
        if registry.name != self.config.cluster_name {
            let text = format!(
                "host {} is configured for cluster {:?}, not {:?}: set its Z4_CLUSTER_NAME",
                self.config.host, self.config.cluster_name, registry.name
            );
            return Err(Error::Peer(ErrorKind::Invalid, text));
        }
        self.require_own_fork(registry.cluster)?;
        registry.admit(&self.config.host, self.identity().instance)?;
        Box::pin(self.become_member(registry, false)).await.map(PeerResponse::Done)
    }

    /// Makes the host that asks a member of the cluster, if this host leads shard 0.
    async fn let_join(self: &Arc<Self>, from: &HostIdentity, address: String) -> Result<PeerResponse, Error> {
        let identity = self.identity();
        if !identity.is_member() {
            let text = format!("host {} does not itself belong to a cluster", identity.host);
            return Err(Error::Peer(ErrorKind::Unavailable, text));
        }
        if from.cluster_name != identity.cluster_name
            || from.cluster != ClusterId(0) && from.cluster != identity.cluster
        {
            let text = format!(
                "host {} belongs to cluster {:?} ({}), but this is cluster {:?} ({}); check Z4_CLUSTER_NAME and the data \
                 directories",
                from.host, from.cluster_name, from.cluster, identity.cluster_name, identity.cluster
            );
            return Err(Error::Peer(ErrorKind::Invalid, text));
        }
        if !self.leads(SHARD) {
            return Err(Error::NotLeader(SHARD));
        }

        // If the caller and another host have just lost their disks, we still lead for a second. Our entry would then
        // wait in the log, and change the members in the middle of the rescue.
        self.router.local.read_view(crate::PoolClaim::NO_USER, SHARD, None, |_, _| Ok(())).await?;

        let greeting =
            self.reach(from, &address).await.map_err(|why| Error::Peer(ErrorKind::Invalid, why))?;
        let command = Box::new(self.admission(from, greeting, address)?);
        self.require_spare_disk(&command).await?;
        // With a user, the change is in the audit trail.
        self.change_here(&RegistryCommand::By { user: "<host>".to_owned(), command }).await?;
        Ok(self.tell_registry())
    }

    /// Checks that `host` can be reached at its address. If nobody could reach it, it would be a useless member.
    ///
    /// # Errors
    /// The text for the other host, with what to do.
    pub(super) async fn reach(&self, host: &HostIdentity, address: &str) -> Result<HostDescription, String> {
        let found = match self.ask(address, Some(&host.host), PeerRequest::Greet(()), QUESTION_TIMEOUT).await
        {
            Ok((found, PeerResponse::Greeting(greeting))) if found.instance == host.instance => {
                return Ok(greeting);
            }
            Ok(_) => "another host answers there".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(format!(
            "host {} cannot be reached from host {} at {address}, its Z4_PEER_ADVERTISE_ADDR; set it to an \
             address at which the other hosts can reach its peer port: {found}",
            host.host, self.config.host
        ))
    }

    /// Returns the command that brings a host into the cluster: as a new member, or as a member that has lost its disk.
    ///
    /// # Errors
    /// `WrongInstance` if the host's other data directory is still in use. `Invalid` if its program does not fit,
    /// or if no host can join at the moment.
    pub(super) fn admission(
        &self,
        peer: &HostIdentity,
        greeting: HostDescription,
        address: String,
    ) -> Result<RegistryCommand, RegistryRefusal> {
        let (registry, host) = (self.registry(), &peer.host);
        let mut required = z4_registry::FormatVersions::oldest();
        required.raise(&registry.upgrade.wanted);
        if greeting.version < required.number {
            return Err(RegistryRefusal::Invalid(format!(
                "host {host} runs a version that is too old: this cluster needs z4 {} or later",
                required.release
            )));
        }
        if !greeting.runs_tasks && registry.task_shards().next().is_some() {
            return Err(RegistryRefusal::Invalid(format!(
                "this cluster has task shards, and the program on host {host} cannot run them; enable them in that program with z4_service::with_tasks"
            )));
        }
        self.require_no_hold().map_err(RegistryRefusal::Invalid)?;

        // A rescue removes hosts by their names. So it would also remove an empty one that has just taken such a name.
        let is_being_rescued = registry.recovery.is_settling && self.is_fenced(&registry, host);
        let is_admitted_already =
            registry.admit(host, peer.instance).is_ok() && !self.is_fenced(&registry, host);
        if is_being_rescued || self.has_begun_rescue(&registry) && !is_admitted_already {
            return Err(RegistryRefusal::Invalid(super::recovery::RESCUE_UNFINISHED.into()));
        }
        if greeting.standby && registry.host(host).is_none_or(|known| !known.is_member()) {
            return Ok(RegistryCommand::AddStandby { host: host.clone(), address, instance: peer.instance });
        }

        // Such a host has lost no disk; the registry has just not recorded it yet. New replicas would leave its shards
        // without a spare voter for a while.
        let has_first_disk = greeting.member || self.is_first_instance(host, peer.instance);
        if has_first_disk && registry.host(host).is_some_and(|known| known.instance == 0) {
            return Ok(RegistryCommand::AddHost {
                host: host.clone(),
                address,
                instance: Some(peer.instance),
            });
        }
        let command = registry.admission(host, peer.instance, address);
        let lives = || {
            let peers = self.transport().map(|transport| transport.status().peers).unwrap_or_default();
            peers.get(host).is_some_and(|peer| peer.from_urgent.connected || peer.from_bulk.connected)
        };
        if matches!(command, RegistryCommand::ReplaceHost { .. }) && (lives() || *host == self.config.host) {
            return Err(RegistryRefusal::WrongInstance(host.clone()));
        }
        Ok(command)
    }
}
