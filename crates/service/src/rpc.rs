//! RPCs between hosts: functions that run on the host with the right replica.
//!
//! An RPC has a name, and arguments and an answer that `serde` can write. On this host it is simply called. For another
//! host, both are encoded with `postcard`, and go over the peer port. Each module offers its RPCs when the service
//! starts.
//!
//! # Changing an RPC
//! `postcard` writes no field names, so what is sent under a name must never change. Instead, an RPC has one name for
//! each cluster version: `tasks.get@2`, `tasks.get@3`, and so on. A host serves all that it supports, and calls the one
//! of its cluster. Mark a new field with [`z4_types::SinceVersion`], and it is left out under the older names
//! (ADR-0040).

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use z4_host::{
    ClaimPurpose, Error, Idempotency, LocalReplicas, PoolClaim, PoolKind, PoolPermit, ReadView, Route,
    RouteAttempt, RouteDestination, reply,
};
use z4_task_shard::{ShardReadContext, TaskProposal, ViewRows, WriteRequest, read_tasks};
use z4_tasks::command::Command;
use z4_tasks::outcome::CommandOutcome;
use z4_tasks::{Tenant, decode};
use z4_types::{
    BucketId, BucketSet, ClusterVersion, Failure, HostId, Millis, QueueName, ReplicaFault, RequestId,
    ShardId, with_wire_version,
};

use crate::admission::{Admitted, EncodedCommand, Proposable};
use crate::call::CallContext;
use crate::refusals::defect;
use crate::service::Service;
use crate::storage_ledger::StorageArea;

/// A function with the arguments `A` and the answer `R`. See the documentation of the module.
pub(crate) struct Rpc<A, R> {
    name: &'static str,
    run: Run<A, R>,
}

type Run<A, R> = for<'a> fn(RpcContext<'a>, A) -> BoxFuture<'a, Result<R, Error>>;

/// What can be sent to another host.
pub(crate) trait RpcMessage: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> RpcMessage for T {}

/// The names that a caller may use, as they are sent: see [`z4_access::NameSet::ranges`].
pub(crate) type NameRanges = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// Where an RPC runs.
#[derive(Clone, Copy)]
pub(crate) struct RpcContext<'a> {
    pub(crate) service: &'a Service,
    pub(crate) shard: ShardId,
    /// Whether another host has sent the RPC.
    pub(crate) is_sent: bool,
    /// Whose shares the RPC uses.
    pub(crate) claim: PoolClaim,
}

/// An encoded command for a task shard.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub(crate) encoded: Admitted<Bytes>,
    /// See [`TaskProposal`].
    pub(crate) grows: bool,
    pub(crate) due_now: Option<(QueueName, u32)>,
    /// How much memory to count for the command, and whether it may use the reserve. None for z4's own small commands.
    pub(crate) weight: Option<(usize, bool)>,
    /// See [`TaskProposal`].
    pub(crate) tenant: Option<Arc<Tenant>>,
    /// The memory that this host has reserved for it.
    #[serde(skip)]
    pub(crate) held: Option<Arc<PoolPermit>>,
    /// The request id of a push, or of its first task. Only the log needs it.
    #[serde(skip)]
    pub(crate) request: Option<RequestId>,
}

static PROPOSE: Rpc<Proposal, CommandOutcome> =
    Rpc::new("tasks.propose", |context, proposal| Box::pin(context.propose(proposal)));

pub(crate) fn offer(service: &Service) {
    PROPOSE.offer(service);
}

impl<A: RpcMessage, R: RpcMessage> Rpc<A, R> {
    pub(crate) const fn new(name: &'static str, run: Run<A, R>) -> Self {
        Self { name, run }
    }

    /// Lets other hosts run this RPC here.
    pub(crate) fn offer(&'static self, service: &Service) {
        #[cfg(test)]
        tests::note_schema::<A, R>(self.name);

        for version in served_versions() {
            let shared = service.clone();
            service.handle().router().offer(&name_in(version, self.name), move |claim, shard, arguments| {
                let service = shared.clone();
                async move {
                    let context = RpcContext { service: &service, shard, is_sent: true, claim };
                    let running = (self.run)(context, read(version, &arguments)?);
                    Ok(written(version, &running.await?))
                }
            });
        }
    }

    /// Runs this RPC once on `host`, without a user and without a time limit.
    pub(crate) fn run_at<'a>(
        &self,
        service: &'a Service,
        host: &HostId,
        shard: ShardId,
        arguments: A,
    ) -> BoxFuture<'a, Result<R, Error>> {
        self.run_for(PoolClaim::NO_USER, service, attempt_on(service, host, shard), arguments)
    }

    fn run_for<'a>(
        &self,
        claim: PoolClaim,
        service: &'a Service,
        at: RouteAttempt,
        arguments: A,
    ) -> BoxFuture<'a, Result<R, Error>> {
        match at.host {
            None => (self.run)(RpcContext { service, shard: at.shard, is_sent: false, claim }, arguments),
            Some(host) => Box::pin(self.send(claim, service, &host, at.shard, &arguments)),
        }
    }

    /// Sends this RPC to another host, at once.
    pub(crate) fn send(
        &self,
        claim: PoolClaim,
        service: &Service,
        host: &HostId,
        shard: ShardId,
        arguments: &A,
    ) -> impl Future<Output = Result<R, Error>> + Send + use<A, R> {
        // A version becomes current only when all hosts can run it.
        let version = service.handle().registry().version_in_use().number();
        let name = name_in(version, self.name);
        let answer =
            service.handle().router().call_for(claim, host, &name, shard, written(version, arguments));
        async move { read(version, &answer.await?) }
    }
}

/// Returns the attempt for `host`, which may be this one.
fn attempt_on(service: &Service, host: &HostId, shard: ShardId) -> RouteAttempt {
    let is_other = *host != service.handle().identity().host;
    RouteAttempt { shard, host: is_other.then(|| host.clone()) }
}

/// Returns the name that an RPC has in a cluster version.
fn name_in(version: u8, name: &str) -> String {
    format!("{name}@{version}")
}

/// Returns the cluster versions in which other hosts may call an RPC.
fn served_versions() -> impl Iterator<Item = u8> {
    ClusterVersion::OLDEST.number()..=ClusterVersion::NEWEST.number()
}

fn written(version: u8, value: &impl Serialize) -> Bytes {
    let bytes = with_wire_version(version, || postcard::to_vec(value));
    bytes.expect("the lengths of all lists are known").into()
}

fn read<T: DeserializeOwned>(version: u8, bytes: &[u8]) -> Result<T, Error> {
    // If bytes are left over, the sender has another type, and what we have read may be nonsense.
    let value = with_wire_version(version, || postcard::from_bytes_exact(bytes));
    value.map_err(|_| unreadable(std::any::type_name::<T>()))
}

/// Logs the error too, because background work only tries again.
fn unreadable(unreadable_type: &str) -> Error {
    tracing::warn!(
        unreadable_type,
        "cannot read a message from another host; does it run an unreleased build?"
    );
    Error::unreadable()
}

impl CallContext<'_> {
    /// Runs an RPC wherever `route` leads. `arguments` is called for each attempt.
    pub(crate) async fn run<A: RpcMessage, R: RpcMessage>(
        self,
        mut route: Route<'_>,
        rpc: &Rpc<A, R>,
        arguments: impl Fn() -> A + Sync,
    ) -> Result<R, Failure> {
        route.labels.rpc = Some(rpc.name);
        let response = Mutex::new(None);
        let attempt = |at| -> BoxFuture<'_, Result<(), Error>> {
            let running = rpc.run_for(route.claim, self.service(), at, arguments());
            Box::pin(async {
                let value = running.await?;
                *response.lock() = Some(value);
                Ok(())
            })
        };

        self.route_attempts(route, &attempt).await?;
        Ok(response.into_inner().expect("the successful attempt stored its response"))
    }

    /// The part of [`CallContext::run`] that does not depend on the RPC's types, so the router's loop is compiled only
    /// once.
    fn route_attempts<'a>(
        &'a self,
        route: Route<'a>,
        attempt: &'a (dyn Fn(RouteAttempt) -> BoxFuture<'a, Result<(), Error>> + Sync),
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let routed = self.handle().router().route(route, attempt).await;
            let ((), at) = routed.map_err(|error| self.service().failure(error))?;
            self.note(at.host);
            Ok(())
        })
    }

    /// Runs an RPC once on `host`, whether or not that leads anything.
    pub(crate) async fn on_host<A: RpcMessage, R: RpcMessage>(
        self,
        host: &HostId,
        shard: ShardId,
        rpc: &Rpc<A, R>,
        arguments: A,
    ) -> Result<R, Failure> {
        let at = attempt_on(self.service(), host, shard);
        self.read(rpc.run_for(self.session.claim(), self.service(), at, arguments)).await
    }

    /// Runs an RPC that only reads, on the leader of a bucket.
    pub(crate) async fn ask<A: RpcMessage + Clone, R: RpcMessage>(
        self,
        bucket: BucketId,
        rpc: &Rpc<A, R>,
        arguments: A,
    ) -> Result<R, Failure> {
        self.run(self.route(bucket, Idempotency::Reads), rpc, move || arguments.clone()).await
    }

    /// Proposes a command to a task shard. `take` extracts the answer from its outcome.
    pub(crate) async fn propose<T>(
        self,
        to: impl Into<RouteDestination>,
        repeat: Idempotency,
        proposal: Proposal,
        take: fn(CommandOutcome) -> Option<T>,
    ) -> Result<T, Failure> {
        let mut route = self.route(to, repeat);
        route.claim.purpose = proposal.purpose();
        route.labels.queue = proposal.due_now.as_ref().map(|(queue, _)| queue);
        route.labels.request = proposal.request.as_ref();

        let outcome = self.run(route, &PROPOSE, || proposal.clone()).await?;
        take(outcome).ok_or_else(|| defect("a shard returned a response of the wrong type"))
    }

    /// Encodes a command, and reserves its memory and `extra` bytes. One that `frees` data may use the reserve.
    pub(crate) fn prepare(
        self,
        command: &dyn Proposable,
        extra: usize,
        frees: bool,
    ) -> Result<Proposal, Failure> {
        let encoded = command.encode();
        let growth = encoded.growth;
        let mut proposal = Proposal::new(encoded);
        if let Some(bytes) = growth {
            self.session.count_growth(StorageArea::Queues, bytes)?;
            proposal.tenant.clone_from(&self.session.account()?.tenant);
        }
        proposal.weight = Some((proposal.encoded.len() + extra, frees));
        Ok(proposal.reserved(self.session.claim(), &self.handle().router().local)?)
    }

    /// Proposes a command about a queue. It may use reserved memory, because it is small and somebody waits for it.
    pub(crate) async fn manage<T>(
        self,
        queue: &QueueName,
        repeat: Idempotency,
        command: impl Proposable,
        take: fn(CommandOutcome) -> Option<T>,
    ) -> Result<T, Failure> {
        self.propose(BucketId::of(queue), repeat, self.prepare(&command, 0, true)?, take).await
    }
}

/// Returns the function that takes the answer out of an outcome of this kind.
macro_rules! outcome {
    ($kind:ident) => {
        |outcome| {
            if let z4_tasks::outcome::CommandOutcome::$kind(answer) = outcome { Some(answer) } else { None }
        }
    };
}
pub(crate) use outcome;

impl Proposal {
    /// Returns the proposal for a command of z4 itself.
    pub(crate) fn own(command: &Command) -> Self {
        Self::new(command.encode())
    }

    fn new(command: EncodedCommand) -> Self {
        Self {
            encoded: command.bytes,
            grows: command.growth.is_some(),
            due_now: None,
            weight: None,
            tenant: None,
            held: None,
            request: None,
        }
    }

    /// Reserves the memory for this proposal.
    pub(crate) fn reserved(self, claim: PoolClaim, local: &LocalReplicas) -> Result<Self, Error> {
        let claim = claim.to(self.purpose());
        Ok(Self { held: self.weight.map(|(bytes, _)| local.reserve(claim, bytes)).transpose()?, ..self })
    }

    fn purpose(&self) -> ClaimPurpose {
        if self.weight.is_none_or(|(_, frees)| frees) { ClaimPurpose::Ack } else { ClaimPurpose::Load }
    }
}

impl<'a> RpcContext<'a> {
    pub(crate) fn local(self) -> &'a LocalReplicas {
        &self.service.handle().router().local
    }

    /// Takes a place for a caller who waits at this leader.
    pub(crate) fn place(self, pool: PoolKind) -> Result<PoolPermit, Error> {
        Ok(self.service.pool(pool).take(self.claim, 1)?)
    }

    async fn propose(self, mut proposal: Proposal) -> Result<CommandOutcome, Error> {
        // The call or stream may have been allowed before the cluster was closed. A restore would then undo it.
        if proposal.weight.is_some() && (proposal.grows || self.service.handle().registry().is_closed()) {
            self.service.require_open().map_err(|closed| Error::Failed(closed.into()))?;
        }

        if self.is_sent {
            proposal = proposal.reserved(self.claim, self.local())?;
            // The other host may be newer, and an entry that cannot be read would stop every replica.
            decode(&proposal.encoded).ok_or_else(Error::unreadable)?;
        }
        let (Proposal { encoded, grows, due_now, tenant, held, .. }, (reply, answer)) = (proposal, reply());
        let permit = held.map(|held| held as _);
        self.local().write(
            self.shard,
            WriteRequest::Propose(TaskProposal {
                encoded: encoded.into_bytes(),
                grows,
                due_now,
                tenant,
                user: self.claim.user,
                reply,
                permit,
            }),
        );
        // If the host stops, the reply is dropped. The command may have been proposed.
        answer.await.unwrap_or(Err(Error::Unknown))
    }

    /// Reads from `buckets`, after a majority has confirmed that this host leads their shard. Returns the wall time of
    /// the answer, and the result of `look`. The shard waits for that function, so it must be quick.
    pub(crate) async fn read<T: Send + 'static>(
        self,
        buckets: impl IntoIterator<Item = BucketId> + Send + 'static,
        look: impl FnOnce(ShardReadContext<'_>) -> Result<T, ReplicaFault> + Send + 'static,
    ) -> Result<(Millis, T), Error> {
        let (permit, (reply, answer)) = (self.local().reserve(self.claim, 0)?, reply());
        let look = move |tasks: ShardReadContext<'_>| {
            drop(permit);
            if let Some(bucket) = buckets.into_iter().find(|bucket| !tasks.shard.machine().serves(*bucket)) {
                return Ok(Err(Error::BucketMoved(bucket)));
            }
            let now = tasks.now.wall;
            look(tasks).map(|found| Ok((now, found)))
        };
        self.local().read(self.shard, read_tasks(self.shard, reply, look));
        answer.await.unwrap_or(Err(Error::Stopping))?
    }

    /// Reads a frozen view of `buckets` on another thread, for reads that take longer. `read` also gets the wall time.
    pub(crate) async fn view<T: Send + 'static>(
        self,
        buckets: BucketSet,
        read: impl Fn(&ViewRows<'_>, Millis) -> Result<T, Error> + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let held: BucketSet = self.service.handle().registry().buckets.of(self.shard).collect();
        let checked = move |freshness: z4_host::ReadFreshness, view: &ReadView| {
            let served = held.without(&z4_tasks::move_state(&ViewRows(view))?.closed);
            match buckets.without(&served).first() {
                Some(bucket) => Err(Error::BucketMoved(bucket)),
                None => read(&ViewRows(view), freshness.now),
            }
        };
        self.local().read_view(self.claim, self.shard, None, checked).await
    }
}

#[cfg(test)]
mod tests;
