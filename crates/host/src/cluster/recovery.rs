//! What a host needs to find its way back: new addresses of the others, a copy of the registry, and a list of lost
//! hosts.
//!
//! # New addresses
//! A host announces its address to the registry, which needs a leader, which needs the hosts to find each other. So
//! while a member cannot be reached, we greet every address that we know: those in the configuration, those in the
//! registry, and those that callers have named. Where the right data directory answers, we connect, until the registry
//! says the same. If a host of our cluster answers that we have never heard of, we ask it for its registry, because all
//! members that we know may have been replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::JoinSet;
use z4_multiraft::IncidentKind;
use z4_registry::{Registry, RegistryCommand};
use z4_transport::{Error as TransportError, HandshakeRefusal, RefusalReason};
use z4_types::alerts::{Alert, Condition};
use z4_types::{HostId, ShardId};

use super::replicas::blocking;
use super::{Cluster, QUESTION_TIMEOUT};
use crate::peer_requests::{PeerRequest, PeerResponse};
use crate::records::LocalState;
use crate::{Error, FencedHosts, Reachability};

const ROUND: Duration = Duration::from_millis(500);
/// Ends the address of a member whose real address another member has taken. It never resolves.
const UNKNOWN_ADDRESS_SUFFIX: &str = ".invalid:1";

pub(super) const RESCUE_UNFINISHED: &str =
    "a rescue is in progress, and no host can join until it finishes; if it was interrupted, run it again";

/// Searches for members and keeps the copy of the registry, until the host stops.
pub(super) async fn keep_in_touch(this: Weak<Cluster>) {
    let mut kept = None;
    while let Some(cluster) = this.upgrade().filter(|cluster| !cluster.is_stopped()) {
        if cluster.identity().is_member() {
            cluster.keep_registry(&mut kept).await;
            cluster
                .unresolved_addresses()
                .iter()
                .for_each(|address| cluster.speaks.resolver.refresh(address));
            cluster.search().await;
        }
        drop(cluster);
        tokio::time::sleep(ROUND).await;
    }
}

/// Writes what was damaged and repaired to the cluster's events, until the host stops.
pub(super) async fn report_incidents(this: Weak<Cluster>) {
    let mut untold = None;
    while let Some(cluster) = this.upgrade().filter(|cluster| !cluster.is_stopped()) {
        if untold.is_none() {
            untold = cluster.router.local.look(|driver| driver.take_incident()).await.ok().flatten();
        }
        if let Some(incident) = &untold {
            let kind = match incident.kind {
                IncidentKind::Damaged => "damage-found",
                IncidentKind::Repaired => "damage-repaired",
                IncidentKind::Lost => "damage-unrepaired",
            };
            let shard = incident.shard.map(|shard| format!("shard {shard} on ")).unwrap_or_default();
            let note = RegistryCommand::Note {
                kind: kind.into(),
                text: format!("{shard}host {}: {}", cluster.config.host, incident.text),
            };
            if cluster.router.change(&note).await.is_ok() {
                untold = None;
                continue;
            }
        }
        drop(cluster);
        tokio::time::sleep(ROUND).await;
    }
}

impl Cluster {
    /// Writes the registry to the manifest if its hosts, its own replicas or its users have changed.
    async fn keep_registry(self: &Arc<Self>, kept: &mut Option<Arc<Registry>>) {
        let (this, registry) = (Arc::clone(self), self.registry());
        let facts = |registry: &Registry| {
            let hosts: Vec<_> = registry
                .hosts
                .iter()
                .map(|host| (host.instance, host.address.clone(), host.status, host.secured))
                .collect();
            (
                hosts,
                registry.replicas_of(ShardId(0)).iter().map(|replica| replica.id).collect::<Vec<_>>(),
                registry.access.version,
                registry.cluster,
            )
        };
        if registry.is_known() && kept.as_ref().is_none_or(|kept| facts(kept) != facts(&registry)) {
            let bytes = registry.encode();
            // Just after a start, the log may not have been replayed yet. The copy on disk is then the newer one.
            let at_start = kept.is_none().then(|| Arc::clone(&registry));
            let write = move || {
                this.change_records(|store, _| {
                    if let Some(current) = at_start
                        && let Ok((_, Some(stored))) = crate::records::read(store)
                        && stored.sequence > current.sequence
                        && stored.continues(&current)
                    {
                        return Ok(());
                    }

                    LocalState::change(store, Vec::new(), |local| local.registry = bytes)
                })
            };
            *kept = blocking(write).await.ok().map(|()| registry);
        }
    }

    /// Looks for members that cannot be reached, at all other addresses that we know.
    async fn search(self: &Arc<Self>) {
        let registry = self.registry();
        let peers = self.transport().map(|transport| transport.status().peers).unwrap_or_default();
        let is_sought = |host: &HostId| {
            peers.get(host).is_some_and(|peer| !peer.urgent.connected && peer.urgent.failures > 0)
        };
        let before = self.router.found();
        let named = self.named.lock().clone();

        // The transport already tries each member's current address. Those to join by could belong to any host.
        let listed = registry.members().map(|host| (&host.id, &host.address));
        let known = self
            .config
            .initial_peers
            .iter()
            .map(|(host, address)| (host, address))
            .chain(&named)
            .chain(listed);
        let is_tried = |host, address: &String| {
            registry.host(host).is_some_and(|host| self.router.address(host) == *address)
        };
        let mut addresses: BTreeSet<_> = known
            .filter(|(host, address)| is_sought(host) && !is_tried(host, address))
            .map(|(_, address)| address)
            .collect();
        if peers.keys().any(is_sought) {
            addresses.extend(&self.config.join);

            // If we have moved, the others may have too, and one of them may have our previous address.
            if registry.host(&self.config.host).is_some_and(|own| own.address != self.config.advertise) {
                addresses.extend(registry.members().map(|host| &host.address));
            }
        }

        let mut greetings = JoinSet::new();
        for address in addresses.into_iter().cloned() {
            let this = Arc::clone(self);
            greetings.spawn(async move {
                match this.ask(&address, None, PeerRequest::Greet(()), QUESTION_TIMEOUT).await.ok()? {
                    (peer, PeerResponse::Greeting(greeting)) => Some((peer, greeting, address)),
                    _ => None,
                }
            });
        }

        // Anybody may answer at such an address. We believe only a member with the right data directory.
        let mut found = before.clone();
        for (peer, greeting, address) in greetings.join_all().await.into_iter().flatten() {
            if peer.cluster != self.identity().cluster {
                continue;
            }
            match self.vet(&peer) {
                Ok(()) if is_sought(&peer.host) => {
                    tracing::info!(host = %peer.host, address, "a member was found at another address");
                    found.insert(peer.host, address);
                }
                Ok(()) => {}
                Err(refusal) if refusal.reason == RefusalReason::Removed => {}

                // We never connect to this host, so it has no other chance to refuse us.
                Err(_) if greeting.floor_after_your_removal.is_some() => {
                    let text = format!("host {} says so", peer.host);
                    self.note_removal(&peer.host, &HandshakeRefusal::new(RefusalReason::Removed, text));
                }
                Err(_) => self.ask_for_registry(&peer),
            }
        }

        // Once the registry has an address, we need not remember it.
        found.retain(|host, address| registry.host(host).is_some_and(|known| known.address != *address));

        // If the leader has moved too, we may be the only host that knows both addresses.
        for host in registry.members() {
            let is_connected = peers.get(&host.id).is_some_and(|peer| peer.urgent.connected);
            if is_connected
                && let Some(address) = found.get(&host.id)
                && named.get(&host.id) == Some(address)
            {
                // No two members can have the same address, so the previous owner must give it up first.
                if let Some(previous) = registry.members().find(|other| other.address == *address) {
                    let free = RegistryCommand::SetAddress {
                        host: previous.id.clone(),
                        address: format!("moved-{:x}{UNKNOWN_ADDRESS_SUFFIX}", previous.instance),
                        doors: BTreeMap::new(),
                    };
                    drop(tokio::time::timeout(ROUND, self.router.change(&free)).await);
                }

                let tell = RegistryCommand::SetAddress {
                    host: host.id.clone(),
                    address: address.clone(),
                    doors: host.doors.clone(),
                };
                drop(tokio::time::timeout(ROUND, self.router.change(&tell)).await);
            }
        }

        // Forgetting `peers_of` makes the next pass give the new addresses to the transport.
        if found != before {
            *self.router.found.write() = found;
            *self.peers_of.lock() = None;
        }
    }

    /// Returns the hosts with which we have a connection in either direction. A dead one is closed within seconds.
    pub(crate) fn connected_hosts(&self) -> BTreeSet<HostId> {
        let mut peers = self.transport().map(|transport| transport.status().peers).unwrap_or_default();
        peers.retain(|_, peer| peer.urgent.connected || peer.from_urgent.connected);
        peers.into_keys().collect()
    }

    /// See [`crate::HostHandle::newer_members`].
    pub(crate) fn newer_members(&self) -> Vec<HostId> {
        let registry = self.registry();
        // A rescue that has continued our own registry has already given up the one that was shown.
        let shown = self.unknown_peers.shown(&registry).filter(|shown| shown.continues(&registry));
        let Some(shown) = shown else { return Vec::new() };

        let mut newer = self.connected_hosts();
        newer.retain(|id| shown.hosts_with_data().any(|host| host.id == *id));
        newer.retain(|id| registry.hosts_with_data().all(|host| host.id != *id));
        newer.into_iter().collect()
    }

    pub(crate) async fn look_for(&self, host: &HostId) -> Result<Reachability, Error> {
        let registry = self.registry();
        let Some(known) = registry.host(host) else {
            return Ok(Reachability::Unknown("it is not known here".into()));
        };
        // What runs at that address is the original, which can never reach this cluster.
        if self.is_forking() && !self.connected_hosts().contains(host) {
            return Ok(Reachability::Stopped);
        }
        let address = self.router.address(known);
        let greeting = PeerRequest::Greet(()).into_bytes();
        let answer = self.transport()?.ask(&address, Some(host), greeting, QUESTION_TIMEOUT).await;

        if self.connected_hosts().contains(host) {
            return Ok(Reachability::Running);
        }
        Ok(match answer {
            Ok(answer) => match PeerResponse::read(answer.body) {
                Ok(PeerResponse::Greeting(greeting)) if !greeting.member => Reachability::Empty,
                _ if [0, answer.from.instance].contains(&known.instance) => Reachability::Running,
                // Our registry may be too old to know that directory.
                _ => Reachability::Unknown(
                    "it responds with a different data directory from the registered one".into(),
                ),
            },
            Err(error) if error.is_port_closed() => Reachability::Stopped,
            Err(TransportError::Unresolved { .. }) => {
                Reachability::Unknown(format!("DNS does not resolve {address}"))
            }
            Err(TransportError::Deadline(_)) => {
                Reachability::Unknown(format!("nothing answers at {address}"))
            }
            Err(error) => Reachability::Unknown(error.to_string()),
        })
    }

    fn unresolved_addresses(&self) -> Vec<String> {
        let registry = self.registry();
        let addresses = registry.members().map(|host| self.router.address(host));
        let is_placeholder = |address: &str| address.ends_with(UNKNOWN_ADDRESS_SUFFIX);
        addresses.filter(|address| !is_placeholder(address) && self.speaks.resolver.fails(address)).collect()
    }

    /// Returns warnings about DNS, other lives, copies, and a rescue that was interrupted before the registry knew it.
    pub(crate) fn recovery_alerts(&self) -> Vec<Alert> {
        let registry = self.registry();
        let mut warnings =
            Vec::from_iter(self.has_begun_rescue(&registry).then(|| RESCUE_UNFINISHED.to_owned()));
        warnings.extend(self.other_life_warning());
        warnings.extend(self.copy_warnings());
        let mut alerts = Condition::RecoveryNeeded.alerts(&self.config.host, warnings);

        let unresolved = self.unresolved_addresses();
        if !unresolved.is_empty() {
            let text = format!(
                "host {} cannot resolve {} in time, and uses the last known IP addresses; if those hosts are running, repair \
                 DNS before you restart any host",
                self.config.host,
                unresolved.join(", ")
            );
            alerts.push(Condition::NetworkBroken.alert("", text));
        }
        alerts
    }

    /// Returns whether a rescue has given up a host that `registry` still has as a member.
    pub(super) fn has_begun_rescue(&self, registry: &Registry) -> bool {
        registry.members().any(|host| self.is_fenced(registry, &host.id))
    }

    pub(crate) async fn fence(self: &Arc<Self>, lost: FencedHosts) -> Result<(), Error> {
        let this = Arc::clone(self);
        blocking(move || {
            this.change_records(|_, _| this.opener.fence(&lost))?;
            this.fenced.write().extend(lost);
            *this.peers_of.lock() = None;
            Ok(())
        })
        .await
    }

    /// Returns whether a rescue has given up the data directory that `registry` has for `host`.
    pub(super) fn is_fenced(&self, registry: &Registry, host: &HostId) -> bool {
        let fenced = self.fenced.read();
        fenced
            .get(host)
            .is_some_and(|lost| registry.host(host).is_some_and(|known| [0, *lost].contains(&known.instance)))
    }
}
