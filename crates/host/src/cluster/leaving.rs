//! How a host leaves the cluster. In the registry it is removed at once, but its data moves away shard by shard.
//!
//! The host must keep running until its last replica has left its Raft group ([`z4_registry::departed`]). Take a shard
//! with two voters, one of them on the removed host. It needs both votes even for the change that removes one of
//! them. If the host was stopped earlier, nobody could lead this shard any more. There are three precautions:
//! - The operator who removes a host is told how many shards still have a replica on it.
//! - If a removed host is told to stop, it waits for some seconds until it is not needed ([`crate::Host::hand_over`]).
//! - If it was stopped too early anyway, the other hosts log what to do.
//!
//! # Not here
//! - Moving the replicas: `controller.rs`, on the host that leads each shard.

use std::time::Duration;

use z4_registry::RegistryRefusal;
use z4_types::{HostId, PlantedBug, ShardId};

use super::{Cluster, QUESTION_TIMEOUT};
use crate::desired_hosts::DesiredHosts;
use crate::error::Error;
use crate::peer_requests::{PeerRequest, PeerResponse, read_registry};

/// The shard of the registry.
const REGISTRY: ShardId = ShardId(0);
/// The time between two log messages about a host that was stopped too early.
pub(super) const LINES_GAP: Duration = Duration::from_secs(60);

impl Cluster {
    /// Returns how many shards have a replica on `host`. This asks the leader of the registry, because only it
    /// certainly knows the latest change.
    ///
    /// # Errors
    /// `NotLeader` if it cannot be asked now.
    pub(crate) async fn shards_left_on(&self, host: &HostId) -> Result<usize, Error> {
        if self.leads(REGISTRY) {
            return Ok(self.registry().shards_on(host));
        }
        let registry = self.registry();
        let leader = self.router.other_leader(&registry, REGISTRY).ok_or(Error::NotLeader(REGISTRY))?;
        match self.ask(&leader.address, Some(&leader.id), PeerRequest::Registry(()), QUESTION_TIMEOUT).await {
            Ok((_, PeerResponse::Registry(registry))) => Ok(read_registry(&registry)?.shards_on(host)),
            // This host is the one that was removed, and nobody needs it any more.
            Err(Error::Registry(RegistryRefusal::Removed(_))) if *host == self.config.host => Ok(0),
            _ => Err(Error::NotLeader(REGISTRY)),
        }
    }

    pub(crate) fn desired_hosts(&self) -> DesiredHosts {
        self.config.desired_hosts.clone()
    }

    /// See [`crate::HostHandle::is_data_obsolete`].
    pub(crate) async fn is_data_obsolete(&self) -> bool {
        let registry = self.registry();
        let others = registry.members().filter(|member| member.id != self.config.host);
        let known = others.map(|member| (&member.address, Some(&member.id)));

        // All the members that we know may have been replaced since.
        for (address, host) in
            Vec::from_iter(known.chain(self.config.join.iter().map(|address| (address, None))))
        {
            let answer = self.ask(address, host, PeerRequest::Greet(()), QUESTION_TIMEOUT).await;
            if let Ok((from, PeerResponse::Greeting(greeting))) = answer
                && from.cluster == registry.cluster
                && let Some(floor) = greeting.floor_after_your_removal
                && (floor == registry.policies.floor || PlantedBug::RejoinIgnoresRescue.is_on())
            {
                return true;
            }
        }
        false
    }

    /// See [`crate::HostHandle::can_rejoin`].
    pub(crate) async fn can_rejoin(&self) -> bool {
        if self.config.initial_peers.is_empty() {
            return !self.config.bootstrap;
        }

        let registry = self.registry();
        let is_other_member =
            |host: &HostId| *host != self.config.host && registry.members().any(|it| it.id == *host);
        for (host, address) in self.config.initial_peers.iter().filter(|(host, _)| is_other_member(host)) {
            let answer = self.ask(address, Some(host), PeerRequest::Greet(()), QUESTION_TIMEOUT).await;
            if let Ok((from, PeerResponse::Greeting(greeting))) = answer
                && from.cluster == registry.cluster
                && greeting.led
            {
                return true;
            }
        }
        false
    }

    /// Logs the warnings of [`Cluster::leaving_warnings`], but not too often.
    pub(super) fn warn_of_leaving(&self) {
        let warnings = self.leaving_warnings();
        if !warnings.is_empty() && self.leaving_lines.allow(self.clock.monotonic_ns()).is_some() {
            warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        }
    }

    /// Returns a warning for each removed host that was stopped too early, because shards without a leader still
    /// need it.
    pub(crate) fn leaving_warnings(&self) -> Vec<String> {
        let registry = self.registry();
        let Ok(transport) = self.transport() else { return Vec::new() };
        let led = self.runner.leaders().all();
        let is_led = |shard: ShardId| {
            led.get(&shard)
                .map_or_else(|| self.router.reported_leader(shard).is_some(), |leader| leader.replica > 0)
        };
        let leaving =
            registry.hosts.iter().filter(|host| !host.is_member() && registry.holds_replicas(&host.id));
        let mut peers = None;
        let mut warnings = Vec::new();
        for host in leaving.filter(|host| host.id != self.config.host) {
            let unled = registry
                .shards
                .iter()
                .filter(|shard| shard.on(&host.id).is_some() && !is_led(shard.id))
                .count();
            let peers = peers.get_or_insert_with(|| transport.status().peers);
            let is_there = peers.get(&host.id).is_some_and(|peer| peer.urgent.connected);
            if unled > 0 && !is_there {
                warnings.push(format!(
                    "host {} was removed, and stopped before its data had moved away. {unled} shards \
                     cannot elect a leader without it: start it again, and keep it running until `z4t \
                     shard list` no longer shows it",
                    host.id
                ));
            }
        }
        warnings
    }
}
