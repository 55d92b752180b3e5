//! Calls about the cluster: who leads a shard, changes of the registry, the clocks of other hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use z4_multiraft::DiskFullness;
use z4_registry::{Registry, RegistryCommand, RegistryRefusal};
use z4_types::alerts::{Alert, Condition};
use z4_types::{ErrorKind, Failure, HostId, ShardId, reason};

use super::HostHandle;
use crate::clocks::PeerClock;
use crate::cluster::Cluster;
use crate::desired_hosts::DesiredHosts;
use crate::disks::HostDiskUsage;
use crate::error::Error;

impl HostHandle {
    /// Returns whether this host leads `shard`, as far as it knows. The leader may have changed a moment ago.
    #[must_use]
    pub fn leads(&self, shard: ShardId) -> bool {
        self.router().local.leads(shard)
    }

    /// Returns the host that leads `shard`, as far as this host knows.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> Option<HostId> {
        if self.leads(shard) {
            return Some(self.identity().host.clone());
        }
        self.router().other_leader(&self.registry(), shard).map(|host| host.id.clone())
    }

    /// Returns the term of this host's replica of `shard`, or None if it has none.
    #[must_use]
    pub fn term(&self, shard: ShardId) -> Option<z4_types::Term> {
        self.router().local.runner.leaders().of(shard).map(|leader| leader.term)
    }

    /// Changes the registry, whichever host leads it. If there is no leader, waits some seconds for one.
    ///
    /// # Errors
    /// - `Registry`: the change was refused.
    /// - `NotLeader`, `NotJoined`, `Stopping`: nothing was done.
    /// - `Unknown`: the change may have been made.
    /// - `Peer`: an error of the leader.
    /// - `NoPeerPort`: this host cannot get a replica of the new shard, because it has no port for other hosts and
    ///   thus no controller.
    pub async fn change(&self, command: RegistryCommand) -> Result<(), Error> {
        if let RegistryCommand::CreateShard { .. } = command {
            self.cluster()?;
        }
        self.router().change(&self.signed(command)).await
    }

    /// Adds the host `host`, which waits at `address` (host:port for other hosts). If the host is a member
    /// already, nothing changes. If it does not answer, asks again until `timeout` has passed.
    ///
    /// # Errors
    /// `NoPeerPort`; `Peer` if no such host answers there; otherwise as [`HostHandle::change`].
    pub async fn add_peer(&self, host: HostId, address: String, timeout: Duration) -> Result<(), Error> {
        self.refuse_if_idle()?;
        self.cluster()?.add_peer(host, address, timeout, |command| self.signed(command)).await
    }

    /// Lets the host at `address` (host:port for other hosts) join when it starts, under whatever name it has. A
    /// `learner` gets only non-voting replicas of the registry and the key-value store, until [`HostHandle::undrain`]
    /// promotes it.
    ///
    /// # Errors
    /// `NoPeerPort`; otherwise as [`HostHandle::change`]. `Registry` if a member has this address.
    pub async fn invite(&self, address: &str, learner: bool) -> Result<(), Error> {
        self.refuse_if_idle()?;
        let command = RegistryCommand::Invite { address: address.to_owned(), learner };
        let is_known = |address: &str, registry: &Registry| {
            registry.invited.iter().any(|invited| invited.address == address)
                || registry.members().any(|host| host.address == address)
        };
        self.cluster()?.change_and_hear(self.signed(command), |registry| is_known(address, registry)).await
    }

    /// Withdraws an invitation. If there is none, nothing changes.
    ///
    /// # Errors
    /// As [`HostHandle::invite`].
    pub async fn withdraw_invitation(&self, address: &str) -> Result<(), Error> {
        self.refuse_if_idle()?;
        let command = RegistryCommand::Withdraw { address: address.to_owned() };
        let is_gone = |registry: &Registry| registry.invited.iter().all(|invited| invited.address != address);
        self.cluster()?.change_and_hear(self.signed(command), is_gone).await
    }

    /// Removes a host for good. Its replicas move to other hosts. Returns how many shards still have a replica on it.
    /// The host must keep running until [`HostHandle::shards_left_on`] returns zero. This call can be repeated.
    ///
    /// # Errors
    /// As [`HostHandle::change`].
    pub async fn remove_peer(&self, host: &HostId) -> Result<usize, Error> {
        if self.is_removed() && *host == self.identity().host {
            return Ok(0);
        }
        self.refuse_if_idle()?;

        // With `Z4_REJOIN`, it would erase its disk and come back at once.
        let is_running = self.registry().host(host).is_some_and(|known| known.is_member() && known.is_up());
        if is_running && !self.silent_hosts().contains(host) && self.desired_hosts().includes(host) {
            let why = format!(
                "host {host} is listed in Z4_DESIRED_HOSTS_FILE; to remove it, remove it from that list"
            );
            return Err(z4_registry::RegistryRefusal::Invalid(why).into());
        }

        self.change(RegistryCommand::RemoveHost { host: host.clone() }).await?;
        self.shards_left_on(host).await
    }

    /// Returns how many shards have a replica on `host`, according to the leader of the registry. When the number
    /// is zero, a removed host can be stopped.
    ///
    /// # Errors
    /// `NotLeader` if that leader cannot be asked now.
    pub async fn shards_left_on(&self, host: &HostId) -> Result<usize, Error> {
        match &self.shared.cluster {
            Some(cluster) => cluster.shards_left_on(host).await,
            None => Ok(self.registry().shards_on(host)),
        }
    }

    /// Returns whether a member confirms that this host was removed, and that all its data has moved to other hosts.
    ///
    /// That is never the case after a rescue, because a host that was given up may have the only copy of some tasks.
    pub async fn is_data_obsolete(&self) -> bool {
        let Ok(cluster) = self.cluster() else { return false };
        self.is_removed() && cluster.is_data_obsolete().await
    }

    /// Returns whether this host would find its cluster again with empty directories, instead of forming a new one.
    pub async fn can_rejoin(&self) -> bool {
        let Ok(cluster) = self.cluster() else { return false };
        cluster.can_rejoin().await
    }

    /// Returns this host's list of the hosts that the cluster should have.
    #[must_use]
    pub fn desired_hosts(&self) -> DesiredHosts {
        self.cluster().map(|cluster| cluster.desired_hosts()).unwrap_or_default()
    }

    /// Hands over the leadership of `shard` to the replica on host `to`. This host must be the leader. Returns when
    /// the hand-over has started; [`HostHandle::leader`] shows when it is done. That replica stays the preferred leader
    /// until the placement is updated, provided that the registry has a leader to record this.
    ///
    /// # Errors
    /// `NoSuchShard`; `NotLeader`; `Registry` if `to` is not a member, or has no voter of the shard that answers.
    pub async fn transfer_leader(&self, shard: ShardId, to: HostId) -> Result<(), Error> {
        /// How long the registry may take. The hand-over itself works without it.
        const RECORD: std::time::Duration = std::time::Duration::from_secs(2);
        let replica = self.begin_transfer(shard, to).await?;
        let recorded =
            tokio::time::timeout(RECORD, self.change(RegistryCommand::PreferLeader { shard, replica })).await;
        if !matches!(recorded, Ok(Ok(_))) {
            tracing::warn!(%shard, "the registry did not record the chosen leader, so leadership may move again");
        }
        Ok(())
    }

    /// Returns the id of the replica that is going to lead.
    async fn begin_transfer(&self, shard: ShardId, to: HostId) -> Result<u64, Error> {
        self.refuse_if_idle()?;
        let registry = self.registry();
        if registry.shard(shard).is_none() {
            return Err(Error::NoSuchShard(shard));
        }
        if !registry.host(&to).is_some_and(z4_registry::HostRecord::is_member) {
            return Err(RegistryRefusal::NotFound(to).into());
        }
        if !self.leads(shard) {
            return Err(Error::NotLeader(shard));
        }
        let no_voter =
            || RegistryRefusal::Invalid(format!("host {to} has no voting replica of shard {shard}"));
        let replica = registry.replica_on(shard, &to).ok_or_else(no_voter)?.id;
        if to == self.identity().host {
            return Ok(replica);
        }
        if self.shared.cluster.as_ref().is_some_and(|cluster| cluster.has_wrong_clock(&to)) {
            let what = format!(
                "the wall clock of host {to} disagrees with the majority, so it will not become leader if another host can: check that NTP is running there, see `z4t health`, and try again"
            );
            return Err(RegistryRefusal::Invalid(what).into());
        }
        match self.router().local.look(move |driver| driver.transfer_leader(shard, replica)).await? {
            Ok(()) => Ok(replica),
            Err(z4_consensus::Error::Refused(_, why)) => Err(RegistryRefusal::Invalid(format!(
                "shard {shard} cannot get host {to} as its leader: {why}"
            ))
            .into()),
            Err(z4_consensus::Error::CannotTakeOver(_, why)) => {
                let what =
                    format!("shard {shard} cannot get host {to} as its leader now: {why}; see `z4t status`");
                Err(Failure::new(ErrorKind::Unavailable, reason::PEER_FAILED, what).into())
            }
            Err(_) => Err(Error::NotLeader(shard)),
        }
    }

    /// Returns the differences between the wall clocks of the other hosts and that of this host, as measured in the
    /// last half minute.
    #[must_use]
    pub fn peer_clocks(&self) -> BTreeMap<HostId, PeerClock> {
        self.shared.cluster.as_ref().map(|cluster| cluster.peer_clocks()).unwrap_or_default()
    }

    /// Returns the texts of [`HostHandle::alerts`].
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        self.alerts().into_iter().map(|alert| alert.text).collect()
    }

    /// Returns what this host knows to be wrong: full disks, wrong wall clocks, hosts that were stopped too early. Each
    /// text is one sentence. The host works nevertheless.
    #[must_use]
    pub fn alerts(&self) -> Vec<Alert> {
        let (registry, host) = (self.registry(), &self.identity().host);
        let mut alerts = Vec::new();
        for (host, disk) in self.disks() {
            let is_full = disk.fullness >= DiskFullness::Full;
            let condition = if is_full { Condition::DiskFull } else { Condition::DiskNearlyFull };
            alerts.extend(
                disk.fullness.warning().map(|text| condition.alert(&host.0, format!("host {host}: {text}"))),
            );
        }
        if let Some(cluster) = &self.shared.cluster {
            alerts.extend(cluster.clock_alerts());
            alerts.extend(Condition::HostInMaintenance.alerts(host, cluster.leaving_warnings()));
        }
        if self.is_removed() && registry.host(host).is_some_and(|own| own.is_member()) {
            // If the belief is wrong, the other hosts still count this one, and only its own report can tell them.
            let text = format!(
                "host {host} is rejecting all calls, because another host has told it that it was removed; if `z4t host \
                 list` on another host still shows it, restart it"
            );
            alerts.push(Condition::HostDown.alert(&host.0, text));
        }
        alerts.extend(self.health_alerts());
        alerts.extend(self.progress_alerts());
        alerts.extend(registry.alerts());

        let slow = self.runner_metrics().slow_machines.lock().clone();
        let slow = slow.into_iter().filter_map(|(shard, seconds)| {
            let name = &registry.shard(shard)?.name;
            Some(format!(
                "shard {shard} ({name}): the state machine on host {host} is slow, and {seconds} s behind"
            ))
        });
        alerts.extend(Condition::ShardStuck.alerts(host, slow));
        alerts.extend(self.damage_alerts());
        alerts.extend(Condition::JobFailing.alerts(host, self.supervisor().warnings()));

        if let Some(tls) = self.tls() {
            let broken = tls
                .problem()
                .map(|why| format!("host {host} is still using its previous certificate: {why}"));
            alerts.extend(Condition::CertificateBroken.alerts(host, broken));
            let anonymous = || {
                format!("host {host} gives full access to clients without a login; remove Z4_ALLOW_ANONYMOUS")
            };
            alerts.extend(Condition::Security.alerts(host, tls.allows_anonymous().then(anonymous)));
        }
        alerts.extend(self.shared.warnings.read().iter().map(|(_, alert)| alert.clone()));
        alerts
    }

    /// Adds a warning that stays until the host stops, for example about a port that could not be opened.
    pub fn add_warning(&self, warning: String) {
        let alert = Condition::HostMisconfigured.alert(&self.identity().host.0, warning);
        self.shared.warnings.write().push(("", alert));
    }

    /// Replaces the warnings about `topic`. Without texts, it takes them back.
    pub fn set_warning(
        &self,
        condition: Condition,
        topic: &'static str,
        texts: impl IntoIterator<Item = String>,
    ) {
        let alerts = condition.alerts(&self.identity().host, texts);
        let mut warnings = self.shared.warnings.write();
        warnings.retain(|(other, _)| *other != topic);
        warnings.extend(alerts.into_iter().map(|alert| (topic, alert)));
    }

    /// Returns whether there is a warning about `topic`.
    #[must_use]
    pub fn warns_of(&self, topic: &str) -> bool {
        self.shared.warnings.read().iter().any(|(other, _)| *other == topic)
    }

    /// Returns how full the disk of each host is. Hosts that do not answer are left out.
    #[must_use]
    pub fn disks(&self) -> BTreeMap<HostId, HostDiskUsage> {
        match &self.shared.cluster {
            Some(cluster) => cluster.all_disks(),
            None => BTreeMap::from([(self.identity().host.clone(), self.disk())]),
        }
    }

    /// Returns the hosts that are down or cut off: the connection is lost, or they have not answered for half a minute.
    #[must_use]
    pub fn silent_hosts(&self) -> BTreeSet<HostId> {
        self.shared.cluster.as_ref().map(|cluster| cluster.silent_hosts()).unwrap_or_default()
    }

    /// Returns the hosts that may be serving clients or leading shards: all members, plus any running host whose
    /// removal has not finished. Use this list for calls that must reach every host.
    #[must_use]
    pub fn serving_hosts(&self) -> Vec<HostId> {
        let (registry, silent) = (self.registry(), self.silent_hosts());
        let serving =
            registry.hosts_with_data().filter(|host| host.is_member() || !silent.contains(&host.id));
        serving.map(|host| host.id.clone()).collect()
    }

    /// Returns the hosts that refuse new tasks because their disks are full.
    #[must_use]
    pub fn full_hosts(&self) -> BTreeSet<HostId> {
        crate::disks::full(&self.disks())
    }

    /// Returns the pairs of running hosts that cannot reach each other, each in the order of their names.
    #[must_use]
    pub fn cut_links(&self) -> BTreeSet<[HostId; 2]> {
        self.router().cut_links()
    }

    /// Returns this host's permit to stop (ADR-0090).
    #[must_use]
    pub fn stop_permit(&self) -> &crate::StopPermit {
        &self.router().stop_permit
    }

    /// Returns how full the disk of this host is.
    #[must_use]
    pub fn disk(&self) -> HostDiskUsage {
        HostDiskUsage::own(self.runner_metrics())
    }

    pub(super) fn cluster(&self) -> Result<&Cluster, Error> {
        self.shared.cluster.as_deref().ok_or(Error::NoPeerPort)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use z4_types::ErrorKind;

    use super::*;
    use crate::config::Config;
    use crate::running::Host;

    #[tokio::test]
    async fn a_change_is_answered_when_it_is_applied_or_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let host = Host::start_alone(&Config::single("one", dir.path()), |_| {}).expect("starts");
        assert!(host.wait_until_serving(Duration::from_secs(60)), "leads its shards");
        let handle = host.handle();
        handle.change(RegistryCommand::SetReplication { replication: 5 }).await.expect("is applied");
        assert_eq!(handle.registry().replication, 5, "and published before the answer");
        let refused =
            handle.change(RegistryCommand::SetReplication { replication: 99 }).await.expect_err("is refused");
        assert_matches!(&refused, Error::Registry(RegistryRefusal::Invalid(_)));
        assert_eq!(refused.kind(), ErrorKind::Invalid);
        let other = HostId("two".into());
        assert_eq!(handle.remove_peer(&other).await, Err(RegistryRefusal::NotFound(other.clone()).into()));
        let last = handle.remove_peer(&HostId("one".into())).await.expect_err("is refused");
        assert_matches!(last, Error::Registry(RegistryRefusal::LastVoter(_)));
        assert_eq!(handle.transfer_leader(ShardId(0), HostId("one".into())).await, Ok(()));
        let error = handle.transfer_leader(ShardId(0), other).await.expect_err("there is no such host");
        assert_eq!(error.kind(), ErrorKind::NotFound);
        assert_eq!(handle.leader(ShardId(999)), None);
        host.stop().expect("stops");
        assert_eq!(
            handle.change(RegistryCommand::SetReplication { replication: 3 }).await,
            Err(Error::Stopping)
        );
    }
}
