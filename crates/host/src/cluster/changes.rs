//! Changes the registry from any host. The change is passed on to the leader of shard 0.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use z4_multiraft::ProposalMode;
use z4_registry::{Registry, RegistryCommand};
use z4_transport::HostIdentity;
use z4_types::{ErrorKind, HostId, ShardKind};

use super::{CHANGE_TIMEOUT, Cluster, QUESTION_TIMEOUT};
use crate::error::Error;
use crate::peer_requests::{HostDescription, PeerRequest, PeerResponse};

use crate::registry_shard::{self, SHARD};

/// How long to wait before checking again whether a change has taken effect.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a call that changes the registry waits until this host's own copy shows the change, nanoseconds. After
/// that, the call returns anyway.
const SEEN_NS: u64 = 3_000_000_000;
const SEEN_PAUSE: Duration = Duration::from_millis(10);
/// How many commands of the controller are sent at once. That is enough for all shards that can move at a time.
const COMMANDS_MAX: usize = 32;

impl Cluster {
    /// Returns whether this program can run shards of `kind`.
    pub(crate) fn runs(&self, kind: ShardKind) -> bool {
        self.config.machines.has(kind)
    }

    /// Sends the controller's commands to the registry, unless those of an earlier pass are still on their way. If a
    /// command is not sent or fails, the controller returns it again in a later pass.
    pub(super) fn send_commands(self: &Arc<Self>, commands: Vec<RegistryCommand>) {
        if commands.is_empty() || self.commanding.swap(true, Relaxed) {
            return;
        }
        let sends =
            commands.into_iter().take(COMMANDS_MAX).map(|command| Arc::clone(self).send_command(command));
        let (mut sends, this) = (sends.collect::<JoinSet<()>>(), Arc::clone(self));
        tokio::spawn(async move {
            while sends.join_next().await.is_some() {}
            this.commanding.store(false, Relaxed);
        });
    }

    async fn send_command(self: Arc<Self>, command: RegistryCommand) {
        let sent = match command {
            // If this host no longer leads, it may be the one that was cut off.
            RegistryCommand::SetLiveness { .. } => self.change_here(&command).await,
            _ => self.router.change(&command).await,
        };
        if let Err(error) = sent {
            tracing::debug!(?command, %error, "the registry could not be changed; will retry");
        }
    }

    /// Changes the registry if this host leads it. Otherwise returns an error.
    ///
    /// # Errors
    /// As [`crate::HostHandle::change`].
    pub(super) async fn change_here(&self, command: &RegistryCommand) -> Result<(), Error> {
        let answer = self
            .router
            .local
            .propose(ProposalMode::default(), SHARD, registry_shard::request(command), None)
            .await?;
        registry_shard::read_answer(&answer.bytes)
    }

    /// Adds the host at `address` to the cluster. That host must have the name `host`. If it does not answer, asks
    /// again until `timeout` has passed. `signed` adds the user to the command.
    ///
    /// # Errors
    /// `Peer` if there is no such host at this address. Otherwise as [`crate::HostHandle::change`].
    pub(crate) async fn add_peer(
        &self,
        host: HostId,
        address: String,
        timeout: Duration,
        signed: impl Fn(RegistryCommand) -> RegistryCommand,
    ) -> Result<(), Error> {
        if !self.identity().is_member() {
            return Err(Error::NotJoined);
        }

        // We ask the host first, so that a wrong address or a host of another cluster never gets into the registry.
        let until =
            self.clock.monotonic_ns().saturating_add(u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX));
        let (found, greeting) = self.greet_until(&host, &address, until).await?;
        let own = self.identity();
        if greeting.member && found.cluster != own.cluster {
            let text = format!(
                "host {host} belongs to another cluster ({}); to move it here, stop it, empty its directories and start \
                 it without Z4_BOOTSTRAP_CLUSTER",
                found.cluster
            );
            return Err(Error::Peer(ErrorKind::Invalid, text));
        }
        if found.cluster_name != own.cluster_name {
            let text = format!(
                "host {host} is configured for cluster {:?}, not {:?}: set its Z4_CLUSTER_NAME",
                found.cluster_name, own.cluster_name
            );
            return Err(Error::Peer(ErrorKind::Invalid, text));
        }

        // The host will replace the operator's address with the one that it advertises.
        if found.address != address && !greeting.member {
            self.reach(&found, &found.address).await.map_err(|why| Error::Peer(ErrorKind::Invalid, why))?;
        }

        let admission = self.admission(&found, greeting, address.clone())?;
        while let Err(error) = self.require_spare_disk(&admission).await {
            if !error.kind().is_temporary() || self.clock.monotonic_ns() >= until {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
        self.router.change(&signed(admission)).await?;
        if greeting.member {
            return Ok(());
        }

        // The new host takes its replica id from the registry that we send, so ours must have the change.
        let is_placed = |registry: &Registry| {
            registry.host(&host).is_some_and(|known| known.instance == found.instance)
                && registry.replica_on(SHARD, &host).is_some()
        };
        let registry = self.wait_for(is_placed).await.ok_or_else(|| {
            let text =
                format!("host {host} was added, but this host has not seen the change yet; repeat the call");
            Error::Peer(ErrorKind::Unavailable, text)
        })?;

        loop {
            match self
                .ask(&address, Some(&host), PeerRequest::Adopt(registry.encode().into()), CHANGE_TIMEOUT)
                .await
            {
                Err(error) if error.kind() == ErrorKind::Unavailable && self.clock.monotonic_ns() < until => {
                    sleep(POLL_INTERVAL).await
                }
                answer => return answer.map(drop),
            }
        }
    }

    /// Asks a host who it is. Tries again if the host does not answer, because it may have just started.
    async fn greet_until(
        &self,
        host: &HostId,
        address: &str,
        until: u64,
    ) -> Result<(HostIdentity, HostDescription), Error> {
        loop {
            let left = Duration::from_nanos(until.saturating_sub(self.clock.monotonic_ns()));
            let answer = self
                .ask(
                    address,
                    Some(host),
                    PeerRequest::Greet(()),
                    QUESTION_TIMEOUT.min(left.max(POLL_INTERVAL)),
                )
                .await;
            let error = match answer {
                Ok((found, PeerResponse::Greeting(greeting))) => return Ok((found, greeting)),

                Ok(_) => {
                    let text = format!(
                        "host {host} is not responding to the handshake; does it run a compatible version of z4?"
                    );
                    return Err(Error::Peer(ErrorKind::Unsupported, text));
                }
                Err(Error::Peer(kind, text)) if !text.contains(address) => {
                    Error::Peer(kind, format!("{address}: {text}"))
                }
                Err(error) => error,
            };
            // A greeting changes nothing. So it can also be repeated if the answer was lost.
            if !error.kind().is_temporary() || left <= POLL_INTERVAL {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn wait_for(&self, holds: impl Fn(&Registry) -> bool) -> Option<Registry> {
        let until = self.clock.monotonic_ns() + SEEN_NS;
        loop {
            let registry = self.registry();
            if holds(&registry) {
                return Some((*registry).clone());
            }
            if self.clock.monotonic_ns() >= until {
                return None;
            }
            sleep(SEEN_PAUSE).await;
        }
    }
}
