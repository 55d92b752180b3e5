//! Starts and stops a host from async code, in a few lines.
//!
//! # Not here
//! - The steps one by one, for a server that must answer health checks before it has joined: `running.rs`.

use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use z4_net::{HostTls, Listener, SecretSource, TlsConfig, machine};
use z4_types::{ErrorKind, HostId, ReplicaFault};

use crate::blocking::{run_blocking, run_thread_body};
use crate::config::Config;
use crate::error::BootError;
use crate::handle::HostHandle;
use crate::machines::MachineCatalog;
use crate::running::{Host, Network};

/// How often a new host checks whether it has joined its cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a host that stops tries to hand over its leaderships.
const HAND_OVER_MAX: Duration = Duration::from_secs(3);

impl Config {
    /// Returns the configuration of the host named `host`. It keeps all its data below `dir`, and other hosts reach it
    /// at `address` (host:port). Without [`Config::with_peers`] or [`Config::with_join`] it forms a cluster alone.
    #[must_use]
    pub fn new(host: &str, dir: impl AsRef<Path>, address: &str) -> Self {
        Self { advertise: address.to_owned(), ..Self::single(host, dir.as_ref()) }
    }

    /// Names the hosts that form the cluster together, including this one, each with its address. Give all of them the
    /// same list, at every start. A host that has lost its disk uses the list to join again, and one that is not on it
    /// joins too.
    #[must_use]
    pub fn with_peers(
        mut self,
        peers: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Self {
        self.initial_peers = peers.into_iter().map(|(host, at)| (HostId(host.into()), at.into())).collect();
        self.bootstrap = false;
        self
    }

    /// Lets the host join a running cluster through one of the members at these addresses.
    #[must_use]
    pub fn with_join(mut self, members: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.join = members.into_iter().map(Into::into).collect();
        self.bootstrap = false;
        self
    }

    /// Lets the host join as a part of the standby: it gets a copy of every shard, and no vote. Use it with
    /// [`Config::with_join`]. For `z4t rescue takeover`, the standby's hosts must run `z4-service` and `z4-api`.
    #[must_use]
    pub fn with_standby(mut self) -> Self {
        self.standby = true;
        self.bootstrap = false;
        self
    }

    /// Sets the first tags of the host, such as `("zone", "a")`. Placements refer to them.
    #[must_use]
    pub fn with_tags(
        mut self,
        tags: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Self {
        self.tags = tags.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        self
    }

    /// Secures the host with the cluster secret in `file`, which `z4 secret new` has printed. Then only hosts with that
    /// secret can connect. The file is read again when it changes.
    ///
    /// # Errors
    /// If the file has no secret.
    pub fn with_secret(mut self, file: impl AsRef<Path>) -> Result<Self, BootError> {
        let (secrets, names) =
            (Some(SecretSource::File(file.as_ref().into())), vec![machine(&self.advertise).into()]);
        self.tls = Some(HostTls::open(TlsConfig {
            host: self.host.0.clone(),
            secrets,
            names,
            ..TlsConfig::default()
        })?);
        Ok(self)
    }

    /// Sets the state machines that the host can run.
    #[must_use]
    pub fn with_machines(mut self, machines: MachineCatalog) -> Self {
        self.machines = machines;
        self
    }
}

impl Host {
    /// Starts a host that listens at its address, and returns when it belongs to its cluster. A host that has joined
    /// before returns at once. A new one waits for its peers as long as it takes, and logs what it waits for; drop the
    /// future to give up.
    ///
    /// # Errors
    /// See [`BootError`].
    pub async fn start(config: Config) -> Result<Self, BootError> {
        match Listener::bind(&config.advertise).await {
            Ok(listener) => Self::start_on(config, listener).await,
            Err(error) => Err(BootError::Listen { address: config.advertise, error }),
        }
    }

    /// Does the same as [`Host::start`] with a port that is open already. Use it if the host listens at another address
    /// than the one that others connect to, as in a container.
    ///
    /// # Errors
    /// See [`BootError`].
    pub async fn start_on(config: Config, listener: impl Into<Listener>) -> Result<Self, BootError> {
        Self::start_and_join(config, listener.into()).await
    }

    /// Boxed, so that this crate compiles the future instead of each caller (ADR-0071).
    fn start_and_join(mut config: Config, listener: Listener) -> BoxFuture<'static, Result<Self, BootError>> {
        Box::pin(async move {
            if let (Some(name), Ok(bound)) = (config.advertise.strip_suffix(":0"), listener.local_addr()) {
                config.advertise = format!("{name}:{}", bound.port());
            } else {
                config.check_bootstrap(&listener).await;
            }
            config.check_copy(&listener).await?;
            let network = Network { runtime: tokio::runtime::Handle::current(), listener };
            let host = run_blocking(move || Self::start_with(&config, network, |_| {}))
                .await
                .map_err(panicked)??;
            while !host.is_joined() && !host.is_removed() {
                tokio::select! {
                    fault = host.failed() => return Err(fault.into()),
                    () = tokio::time::sleep(POLL_INTERVAL) => {}
                }
            }
            Ok(host)
        })
    }

    /// Does the same as [`Host::hand_over`], without blocking the thread.
    ///
    /// # Errors
    /// If the hand-over panics.
    pub async fn resign(self: Arc<Self>, timeout: Duration) -> Result<(), ReplicaFault> {
        run_thread_body(async move { self.hand_over_on_thread(timeout).await }).await.map_err(panicked)
    }

    /// Hands over the leadership of all shards, so that nobody has to wait for an election, and stops the host.
    ///
    /// # Errors
    /// If the host had already stopped on its own, returns the reason.
    pub async fn shutdown(self) -> Result<(), ReplicaFault> {
        let stop = async move {
            self.hand_over_on_thread(HAND_OVER_MAX).await;
            self.stop_on_thread().await
        };
        run_thread_body(stop).await.map_err(panicked)?
    }
}

/// A host has all methods of its handle. Clone the handle to use them in other tasks.
impl Deref for Host {
    type Target = HostHandle;

    fn deref(&self) -> &HostHandle {
        self.handle()
    }
}

fn panicked(error: tokio::task::JoinError) -> ReplicaFault {
    ReplicaFault {
        kind: ErrorKind::Internal,
        what: format!("the host could not be started or stopped: {error}"),
    }
}
