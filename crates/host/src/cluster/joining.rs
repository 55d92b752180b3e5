//! Finds a cluster for a host that does not belong to one. It forms one with its initial peers, asks to join one,
//! or waits until an operator adds it.
//!
//! # Forming a cluster together
//! All initial peers compute the same registry from their configuration. So a host could simply start with it. But
//! there is a danger: a host that has lost its disk looks like a new one. If it started again with its old replica
//! ids, it would have forgotten how it has voted.
//!
//! So the host asks the others first:
//! - If one of them knows a leader, the cluster exists already. The host asks to join. It gets new replica ids and
//!   starts empty, even if the registry knows no old disk: that may have been lost before it was recorded. There are
//!   two exceptions for a host without a recorded disk, in which it starts its first replicas now. Either the leader
//!   saw this very directory before it formed the cluster, so the host is merely late. Or some shard needs the host's
//!   vote.
//! - If all others answer and none of them knows this host, the host starts.
//! - A silent peer may have the only copy of the data, so the host waits for it. Only if the operator has chosen so is
//!   it enough, after a while, that most have answered (ADR-0041).
//!
//! A cluster that has grown has members that are not in the list. They keep connecting to this host, so it asks them
//! too.
//!
//! # Caveats
//! - If all initial peers have lost their disks, and no later member reaches them in time, they form a second cluster.
//! - A host that loses its disk before the registry has recorded it starts again under its old replica ids if its vote
//!   is needed, or if nobody knows a leader. Recording takes a moment after the first start, or as long as the registry
//!   has no leader.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use z4_registry::Registry;
use z4_types::{ClusterId, ErrorKind, HostId};

use super::upgrade::require_supported;
use super::{CHANGE_TIMEOUT, Cluster, QUESTION_TIMEOUT};
use crate::bootstrap::NETWORK_WAIT;
use crate::error::Error;
use crate::identity::is_fork_named;
use crate::peer_requests::{HostDescription, PeerRequest, PeerResponse, read_registry};

/// How long a host without a cluster waits before it asks the configured hosts again.
const ROUND: Duration = Duration::from_millis(300);
/// How long the host waits for answers of all initial peers, nanoseconds. After that, answers from most of them may be
/// enough.
const ALL_NS: u64 = 10_000_000_000;
/// How many hosts are asked, one after the other, to find the leader.
const HOPS_MAX: usize = 4;
/// While a host cannot form or join a cluster, it repeats the same log message after this many attempts.
const SAY_ROUNDS: u32 = 30;

/// What the host should do next, according to the answers of the other initial peers.
enum Decision {
    /// Form the cluster: enough hosts have answered, and none of them knows this host. These are their instance ids.
    Begin(BTreeMap<HostId, u64>),
    /// The cluster exists already. This is the address of a member.
    Lives(String),
    /// The host has to wait, for this reason.
    Wait(String),
}

/// Tries to form or join a cluster until the host belongs to one or stops.
pub(super) async fn seek(this: Weak<Cluster>) {
    let Some(started) = this.upgrade().map(|cluster| cluster.clock.monotonic_ns()) else { return };
    let mut said = None;
    for round in 0_u32.. {
        let Some(cluster) = this.upgrade().filter(|cluster| !cluster.is_stopped()) else { return };
        if cluster.identity().is_member() {
            return;
        }
        let waited = cluster.clock.monotonic_ns() - started;
        let is_unwanted =
            cluster.config.desired_hosts.excludes(&cluster.config.host) && !cluster.config.standby;
        let outcome = if is_unwanted {
            Err(format!(
                "host {} does not join the cluster until it is listed in Z4_DESIRED_HOSTS_FILE; on Kubernetes, set the \
                 chart's value `replicas` instead of using `kubectl scale`",
                cluster.config.host
            ))
        } else if !cluster.config.initial_peers.is_empty() {
            cluster.form_or_join(waited).await
        } else if !cluster.config.join.is_empty() {
            cluster.join_any().await
        } else {
            Err(format!(
                "this host is waiting to be added to cluster {:?}: z4t -t MEMBER:PORT host add {} {}; to create a new cluster \
                 instead, start it with --bootstrap-cluster",
                cluster.config.cluster_name, cluster.config.host, cluster.config.advertise
            ))
        };
        match outcome {
            Ok(()) => return,
            Err(why) if said.as_ref() != Some(&why) || round.is_multiple_of(SAY_ROUNDS) && round > 0 => {
                tracing::info!("{why}");
                said = Some(why);
            }
            Err(_) => {}
        }
        drop(cluster);
        sleep(ROUND).await;
    }
}

impl Cluster {
    /// Forms a cluster with the initial peers, or joins theirs if it exists.
    ///
    /// # Errors
    /// The reason why the host has to wait.
    async fn form_or_join(self: &Arc<Self>, waited_ns: u64) -> Result<(), String> {
        let registry = self.config.first_registry().map_err(|error| error.to_string())?;
        let most_are_enough = self.config.bootstrap_with_majority && waited_ns >= ALL_NS;

        // On one machine, a quick first start matters more than members that are not in the list.
        let name = z4_net::machine(&self.config.advertise);
        let is_local = name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let has_listened = is_local || Duration::from_nanos(waited_ns) >= NETWORK_WAIT;

        match self.look_around(&registry, most_are_enough).await {
            Decision::Begin(_) if !has_listened => Err("checking whether the cluster already exists".into()),
            Decision::Begin(instances) => {
                *self.first_instances.lock() = instances;
                self.become_member(registry, true).await.map_err(|error| error.to_string())
            }
            Decision::Lives(address) => self.join(&address).await.map_err(|error| error.to_string()),
            Decision::Wait(why) => Err(why),
        }
    }

    async fn look_around(self: &Arc<Self>, registry: &Registry, most_are_enough: bool) -> Decision {
        let mut others = self.unknown_peers.callers();
        others.extend(self.config.initial_peers.iter().cloned());
        others.remove(&self.config.host);

        // All are asked at once, so that their timeouts do not add up.
        let mut asked = JoinSet::new();
        for (host, address) in others {
            let this = Arc::clone(self);
            asked.spawn(async move {
                let answer = this.ask(&address, Some(&host), PeerRequest::Greet(()), QUESTION_TIMEOUT).await;
                (host, address, answer)
            });
        }

        let mut instances = BTreeMap::new();
        let mut silent = Vec::new();
        let mut known = None;
        while let Some(answered) = asked.join_next().await {
            let Ok((host, address, answer)) = answered else { continue };
            let knows_us =
                matches!(answer, Ok((_, PeerResponse::Greeting(HostDescription { your_instance: 1.., .. }))));
            if registry.host(&host).is_none() && !knows_us {
                continue;
            }

            if let Ok((_, PeerResponse::Greeting(greeting))) = &answer
                && let Err(refusal) = require_supported(&host, greeting)
            {
                return Decision::Wait(refusal.to_string());
            }

            match answer {
                // The id comes from the first list of peers, whose addresses may have changed since.
                Ok((from, PeerResponse::Greeting(HostDescription { your_instance: 1.., .. })))
                    if from.cluster != registry.cluster && from.cluster_name == registry.name =>
                {
                    self.speaks.set_cluster(from.cluster);
                    return Decision::Lives(address);
                }
                Ok((from, _)) if from.cluster != registry.cluster => {
                    return Decision::Wait(format!(
                        "host {host} at {address} belongs to another cluster, or is forming another \
                         cluster, {} ({}): give all hosts the same Z4_INITIAL_PEERS, Z4_CLUSTER_NAME, \
                         Z4_TASK_SHARDS, Z4_REPLICATION and Z4_AWAIT_RESTORE; or to join that cluster, use \
                         Z4_JOIN instead",
                        from.cluster_name, from.cluster
                    ));
                }
                // A founder that has never started needs no admission, so it must notice the hold itself.
                Ok((_, PeerResponse::Greeting(HostDescription { may_be_copy: true, .. }))) => {
                    return Decision::Wait(format!(
                        "host {host} may be a copy, and no host can join while it is on hold; see `z4t status`"
                    ));
                }
                Ok((_, PeerResponse::Greeting(HostDescription { member: true, led: true, .. }))) => {
                    return Decision::Lives(address);
                }
                Ok((from, PeerResponse::Greeting(HostDescription { your_instance, .. }))) => {
                    instances.insert(host.clone(), from.instance);
                    if your_instance != 0 {
                        known = Some(host);
                    }
                }
                Ok(_) | Err(_) => silent.push(host),
            }
        }

        silent.sort();
        let silent: Vec<String> = silent.into_iter().map(|host| host.0).collect();
        let heard = 1 + instances.len();
        let all = self.config.initial_peers.len();

        // We may have voted with that other disk, so we must not use the first replica ids again.
        if let Some(host) = known {
            return Decision::Wait(format!(
                "host {host} remembers this host with a different disk, which is lost or not registered yet: waiting for a leader to readmit this host"
            ));
        }

        if heard == all || most_are_enough && 2 * heard > all {
            return Decision::Begin(instances);
        }
        Decision::Wait(format!(
            "waiting for {} to form the cluster together. A host that is not responding may have data from \
             an existing cluster; if you are sure that none does, set Z4_BOOTSTRAP_WITH_MAJORITY=true",
            silent.join(", ")
        ))
    }

    /// Returns whether `host` had the directory `instance` already when this host formed the cluster.
    pub(super) fn is_first_instance(&self, host: &HostId, instance: u64) -> bool {
        self.first_instances.lock().get(host) == Some(&instance)
    }

    /// Asks the configured members, one after the other, to let this host join.
    ///
    /// # Errors
    /// Why the last of these members did not let this host join.
    async fn join_any(self: &Arc<Self>) -> Result<(), String> {
        let mut why = String::new();
        for address in self.config.join.clone() {
            match self.join(&address).await {
                Ok(()) => return Ok(()),
                Err(error) => {
                    why = format!("this host cannot join the cluster through {address} yet: {error}")
                }
            }
        }
        Err(why)
    }

    /// Keeps an empty host that is meant for a fork out of any other cluster, where it would replace its original.
    pub(super) fn require_own_fork(&self, cluster: ClusterId) -> Result<(), Error> {
        let Some(name) = self.config.fork.as_ref().filter(|name| !is_fork_named(cluster, name)) else {
            return Ok(());
        };
        let text = format!(
            "host {} has Z4_FORK={name}, but cluster {cluster} is not that fork; check its volumes and Z4_JOIN, or \
             remove Z4_FORK",
            self.config.host
        );
        Err(Error::Peer(ErrorKind::Invalid, text))
    }

    /// Asks the host at `address` to make this host a member. If that host does not lead the registry, asks the
    /// one that does.
    async fn join(self: &Arc<Self>, address: &str) -> Result<(), Error> {
        let (mut address, mut expects) = (address.to_owned(), None);
        for _ in 0..HOPS_MAX {
            // Greet first, because a cluster that is too old would add us although we can never serve it.
            let (from, answer) =
                self.ask(&address, expects.as_ref(), PeerRequest::Greet(()), QUESTION_TIMEOUT).await?;
            if let PeerResponse::Greeting(greeting) = answer {
                require_supported(&from.host, &greeting)?;
            }
            self.require_own_fork(from.cluster)?;

            let question = PeerRequest::Join(self.config.advertise.clone());
            let (from, answer) = self.ask(&address, expects.as_ref(), question, CHANGE_TIMEOUT).await?;
            match answer {
                PeerResponse::Registry(registry) => {
                    return self.become_member(read_registry(&registry)?, false).await;
                }
                PeerResponse::Elsewhere(leader) if leader.host.is_empty() => {
                    return Err(Error::Peer(ErrorKind::Unavailable, "the cluster has no leader now".into()));
                }
                PeerResponse::Elsewhere(leader) => {
                    (expects, address) = (Some(HostId(leader.host)), leader.address)
                }
                _ => {
                    let text = format!(
                        "host {} is too old to let other hosts join through it; upgrade it",
                        from.host
                    );
                    return Err(Error::Peer(ErrorKind::Unsupported, text));
                }
            }
        }
        Err(Error::Peer(ErrorKind::Unavailable, "the cluster is electing a new leader".into()))
    }
}
