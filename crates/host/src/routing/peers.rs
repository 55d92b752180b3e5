//! Calls between members, over the connection that all calls to a host share.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use z4_registry::{Registry, RegistryRefusal};
use z4_transport::{BoxedFuture, Transport};
use z4_types::{ErrorKind, HostId, ShardId};

use super::Router;
use crate::error::Error;
use crate::first_calls::CallName;
use crate::peer_requests::{ChargedUser, PeerRequest, PeerResponse, ServiceCall};
use crate::pool::{ClaimPurpose, PoolClaim, PoolPermit};
use crate::pools::PoolKind;

/// How long a replica has to say whether it leads.
const SEARCH_MAX: Duration = Duration::from_secs(1);

/// What a forwarded call counts besides its bytes. The other host counts 2 KiB, and a consumer has two open calls.
const FORWARDED_OVERHEAD: usize = 4_352;

/// A function that other hosts can call.
pub(super) type RpcHandler =
    Arc<dyn Fn(PoolClaim, ShardId, Bytes) -> BoxedFuture<'static, Result<Bytes, Error>> + Send + Sync>;

impl Router {
    /// Lets other members call `function` under `name`, until the host stops. Calls from one host begin in their order,
    /// and a call's future is dropped if nobody waits for it any more.
    pub fn offer<Called: Future<Output = Result<Bytes, Error>> + Send + 'static>(
        &self,
        name: &str,
        function: impl Fn(PoolClaim, ShardId, Bytes) -> Called + Send + Sync + 'static,
    ) {
        let function: RpcHandler =
            Arc::new(move |claim, shard, arguments| Box::pin(function(claim, shard, arguments)));
        self.offered.write().insert(name.to_owned(), function);
    }

    /// Calls a function that another member has offered, once. The call is queued before this returns, and has no time
    /// limit.
    ///
    /// # Errors
    /// That of the function. `Unreachable` if the host has not received the call, and `Unanswered` if it may have.
    pub fn call(
        self: &Arc<Self>,
        host: &HostId,
        name: &str,
        shard: ShardId,
        arguments: Bytes,
    ) -> impl Future<Output = Result<Bytes, Error>> + Send + use<> {
        self.call_for(PoolClaim::NO_USER, host, name, shard, arguments)
    }

    /// Does the same as [`Router::call`] within the shares of a user, on both hosts.
    ///
    /// # Errors
    /// Also `Overloaded`.
    pub fn call_for(
        self: &Arc<Self>,
        claim: PoolClaim,
        host: &HostId,
        name: &str,
        shard: ShardId,
        arguments: Bytes,
    ) -> impl Future<Output = Result<Bytes, Error>> + Send + use<> {
        let sent = self.count_forwarded(claim, arguments.len()).map(|held| {
            let call = ServiceCall {
                name: name.to_owned(),
                shard: shard.0,
                arguments,
                payer: ChargedUser::of(claim),
            };
            (held, self.ask(host, shard, PeerRequest::Service(call)))
        });
        async {
            let (_held, answer) = sent?;
            let PeerResponse::Service(answer) = answer.await? else { return Err(Error::unreadable()) };
            Ok(answer)
        }
    }

    /// Keeps a user from filling the connection to another host, whose own limit is the same for all calls.
    pub(super) fn count_forwarded(&self, claim: PoolClaim, bytes: usize) -> Result<PoolPermit, Error> {
        // The pushes and workers of an open cluster count too, so that they leave room for its acks.
        let is_free = claim.user == 0 && claim.purpose != ClaimPurpose::Load;
        let bytes = if is_free { 0 } else { bytes + FORWARDED_OVERHEAD };
        Ok(self.local.pools[PoolKind::Forwarded].take(claim, bytes)?)
    }

    /// Answers another member's call to a function.
    pub(crate) async fn answer(&self, call: ServiceCall) -> Result<Bytes, Error> {
        self.refuse_if_idle()?;
        let function = self.offered.read().get(&*call.name).cloned();
        let function = function.ok_or_else(|| {
            let what = format!(
                "host {} cannot answer {} yet: it is starting, or is running a different program",
                self.own, call.name
            );
            Error::Peer(ErrorKind::Unavailable, what)
        })?;
        function(ChargedUser::claim(call.payer), ShardId(call.shard), call.arguments).await
    }

    /// Asks another member about `shard`. If it names another leader, that one is tried next.
    pub(super) fn ask(
        self: &Arc<Self>,
        host: &HostId,
        shard: ShardId,
        question: PeerRequest,
    ) -> impl Future<Output = Result<PeerResponse, Error>> + Send + use<> {
        let (this, host, registry) = (Arc::clone(self), host.clone(), self.local.registry());
        let name = CallName::of(&question);
        let called = self.transport().and_then(|transport| {
            let listed = registry.host(&host).map(|known| self.address(known));
            let address =
                &listed.or_else(|| self.peers.read().get(&host).cloned()).ok_or(Error::NotLeader(shard))?;
            Ok(transport.call(&host, address, &question.into_bytes()))
        });
        async move {
            let answer = called?.await.map_err(|error| match error.kind() {
                ErrorKind::OutcomeUnknown => Error::Unanswered(host.clone()),
                ErrorKind::Unavailable => Error::Unreachable(host.clone(), error.to_string()),
                ErrorKind::Overloaded => Error::Overloaded(crate::error::RETRY_AFTER),
                kind => Error::Peer(kind, error.to_string()),
            })?;
            let answer = PeerResponse::read(answer).map_err(|error| for_client(error, &this.own, shard))?;
            this.first_calls.made(name, &host, &answer);
            match answer {
                PeerResponse::Elsewhere(leader) => {
                    if !leader.host.is_empty() {
                        this.routes().set_leader(shard, HostId(leader.host));
                    }
                    Err(Error::NotLeader(shard))
                }
                answer => Ok(answer),
            }
        }
    }

    /// Asks the other replicas of a shard in the background whether they lead it, unless that was done a moment ago.
    pub(super) fn search_leader(self: &Arc<Self>, registry: &Registry, shard: ShardId) {
        if !self.routes().may_search(shard, self.local.clock.monotonic_ns()) {
            return;
        }
        for host in registry
            .replicas_of(shard)
            .iter()
            .map(|replica| replica.host.clone())
            .filter(|host| *host != self.own)
        {
            let (this, asked) = (Arc::clone(self), self.ask(&host, shard, PeerRequest::Leads(shard.0)));
            tokio::spawn(async move {
                if let Ok(Ok(PeerResponse::Done(()))) = tokio::time::timeout(SEARCH_MAX, asked).await {
                    this.routes().set_leader(shard, host);
                }
            });
        }
    }

    pub(crate) fn transport(&self) -> Result<Arc<Transport>, Error> {
        self.transport.read().clone().ok_or(Error::Stopping)
    }

    /// Closes all connections, and drops the offered functions, which may hold the host alive.
    pub(crate) fn close(&self) {
        drop(self.transport.write().take());
        drop(std::mem::take(&mut *self.offered.write()));
    }
}

/// Converts another host's refusal of this host. It says nothing about the call that we have passed on, so the client
/// must not hear that its request is invalid: a worker would end.
fn for_client(error: Error, own: &HostId, shard: ShardId) -> Error {
    match error {
        // In the registry, this can also be the answer to a command about this host.
        Error::Registry(RegistryRefusal::Removed(host)) if host == *own && shard != ShardId(0) => {
            Error::Removed
        }
        // Release 0.1.0 says this when it has come back with an empty disk.
        Error::Peer(ErrorKind::Invalid, text) if text == format!("host {own} belongs to another cluster") => {
            Error::Peer(ErrorKind::Unavailable, text)
        }
        error => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_of_the_forwarding_host_is_not_the_mistake_of_its_client() {
        let own = HostId("a".into());
        let kind = |error| for_client(error, &own, ShardId(1)).kind();
        assert_eq!(kind(RegistryRefusal::Removed(own.clone()).into()), ErrorKind::Unavailable);
        assert_eq!(
            kind(Error::Peer(ErrorKind::Invalid, "host a belongs to another cluster".into())),
            ErrorKind::Unavailable
        );
        assert_eq!(kind(Error::BadCall("too large".into())), ErrorKind::Invalid);
    }
}
