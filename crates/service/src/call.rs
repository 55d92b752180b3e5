//! One call of a client: who makes it, and by when it must be answered.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout_at;
use z4_access::{Resource, Verb};
use z4_host::{Error, HostHandle, Idempotency, RetryBackoff, Route, RouteDestination};
use z4_registry::RegistryCommand;
use z4_types::{Failure, HostId, QueueName};

use crate::deadline::Deadline;
use crate::service::Service;
use crate::session::Session;

/// One call of a client. See the documentation of the crate.
#[derive(Clone, Copy)]
pub struct CallContext<'a> {
    /// Who makes the call.
    pub session: &'a Session,
    /// When the call has to be answered.
    pub deadline: Deadline,
    answerer: Option<&'a RespondingHost>,
    /// Whether this is a part of a change that is in the audit trail already.
    pub(crate) is_audited: bool,
}

/// Learns which other host has answered a call, so that the client can go there next time. See [`CallContext::noting`].
#[derive(Debug, Default)]
pub struct RespondingHost(Mutex<Option<HostId>>);

impl Session {
    /// Begins a call with the default deadline.
    #[must_use]
    pub fn call(&self) -> CallContext<'_> {
        self.call_until(Deadline::of(None, Duration::ZERO))
    }

    /// Begins a call with this deadline.
    #[must_use]
    pub fn call_until(&self, deadline: Deadline) -> CallContext<'_> {
        CallContext { session: self, deadline, answerer: None, is_audited: false }
    }
}

impl RespondingHost {
    /// Returns the address for clients of the other host. Empty if this host has answered, if several have, or if
    /// the other host is nearly full.
    #[must_use]
    pub fn address(&self, service: &Service) -> String {
        let host = self.0.lock().take().filter(|host| !service.handle().is_nearly_full(host));
        host.map(|host| service.address_of(&host)).unwrap_or_default()
    }
}

impl<'a> CallContext<'a> {
    /// Returns this call with another deadline.
    #[must_use]
    pub fn until(self, deadline: Deadline) -> Self {
        Self { deadline, ..self }
    }

    /// Lets `answerer` learn where this call is answered.
    #[must_use]
    pub fn noting(self, answerer: &'a RespondingHost) -> Self {
        Self { answerer: Some(answerer), ..self }
    }

    /// Returns the service.
    #[must_use]
    pub fn service(self) -> &'a Service {
        self.session.service()
    }

    /// Waits until it is time to look again for something that has not happened yet.
    ///
    /// # Errors
    /// `failure` if the deadline is too close, or the host stops. `Overloaded` if too many calls wait.
    pub async fn pause(self, pauses: &mut RetryBackoff, failure: Failure) -> Result<(), Failure> {
        if pauses.wait(self.deadline.at(), Some((self.service().room(), self.session.claim()))).await? {
            Ok(())
        } else {
            Err(failure)
        }
    }

    /// Changes the registry if `check_share` passes. This host makes a user's changes one at a time, so that each
    /// check sees the earlier changes. Concurrent calls can exceed a share by only one for each other host.
    pub(crate) async fn change_within_share(
        self,
        command: RegistryCommand,
        check_share: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let locks = &self.service().0.share_checks;
        let lock = Arc::clone(&locks[self.session.claim().user as usize % locks.len()]);
        let turn = self.read(async { Ok(lock.lock_owned().await) }).await?;
        check_share()?;

        // This goes on if the caller hangs up.
        let handle = self.session.signed_handle().clone();
        let changing = tokio::spawn(async move {
            let changed = handle.change(command).await;
            drop(handle.newest_registry().await);
            drop(turn);
            changed
        });
        self.write(async { changing.await.unwrap_or(Err(Error::Unknown)) }).await
    }

    /// Waits for a read of the host, but not longer than the deadline.
    ///
    /// # Errors
    /// The error of `read`, or that the deadline has passed.
    pub async fn read<T>(self, read: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
        let read = timeout_at(self.deadline.at(), read).await.unwrap_or(Err(Error::Expired));
        read.map_err(|error| self.service().failure(error))
    }

    /// Waits for a change by the host, but not longer than the deadline.
    pub(crate) async fn write<T>(self, write: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
        let written = timeout_at(self.deadline.at(), write).await.unwrap_or(Err(Error::Unknown));
        written.map_err(|error| self.service().failure(error))
    }

    /// Returns the way to the leader of `to`, for a part of this call.
    pub fn route(self, to: impl Into<RouteDestination>, repeat: Idempotency) -> Route<'a> {
        let mut route = Route::until(to, repeat, self.deadline.at());
        route.room = Some(self.service().room());
        route.claim = self.session.claim();
        route
    }

    pub(crate) fn handle(self) -> &'a HostHandle {
        self.service().handle()
    }

    pub(crate) fn authorize(self, verb: Verb, resource: Resource<'_>) -> Result<(), Failure> {
        self.session.authorize(verb, resource)
    }

    /// Returns whether the caller may see the payloads and results in `queue`.
    #[must_use]
    pub fn shows_payloads(self, queue: &QueueName) -> bool {
        self.session.allows(Verb::ReadPayloads, Resource::Queue(queue.as_str()))
    }

    /// Returns this call for parts that go to other shards than the one that the client has asked about.
    pub(crate) fn aside(self) -> Self {
        Self { answerer: None, ..self }
    }

    pub(crate) fn note(self, host: Option<HostId>) {
        if let Some(answerer) = self.answerer {
            *answerer.0.lock() = host;
        }
    }
}
