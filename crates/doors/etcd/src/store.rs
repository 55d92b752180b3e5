//! The key-value store for one request of a client. This module gives the answers of `z4-service` the words of etcd.

use std::time::Duration;

use tokio::time::sleep;
use tonic::{Request, Response, Status};
use z4_host::HostHandle;
use z4_kv::{Command, KeyRange, KvResponse, ReadRequest, ResponseBody};
use z4_port::ApiContext;
use z4_service::{BuiltinCaller, CallContext, Deadline, Resource, Service, Session, Verb, defect};
use z4_types::{Failure, RequestId};

use crate::responses::Headers;
use crate::stream_memory::StreamMemory;
use crate::{failures, members};

/// How long to wait before a query is repeated, if it could not be answered.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(500);

/// A caller's access to the key-value store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Store {
    door: ApiContext,
    pub(crate) session: Session,
    pub(crate) memory: StreamMemory,
    /// When the request has to be answered. None for a stream or a lock: then each call has the default deadline.
    deadline: Option<Deadline>,
}

impl Store {
    /// Returns the access for a client that has not said who it is. [`Store::of`] gives that of a request.
    pub(crate) fn new(door: ApiContext) -> Self {
        let memory = StreamMemory::new(door.service());
        Self { session: door.service().session(BuiltinCaller::Anonymous), memory, door, deadline: None }
    }

    /// Returns the access for whoever has sent `request`, without a deadline.
    pub(crate) fn of<R>(&self, request: &Request<R>) -> Self {
        Self {
            door: self.door.clone(),
            session: self.door.session(request),
            memory: self.memory.clone(),
            deadline: None,
        }
    }

    /// Returns the access for what the door needs to know itself.
    pub(crate) fn own(&self) -> Self {
        Self { session: self.service().session(BuiltinCaller::Host), ..self.clone() }
    }

    /// Returns this access with a deadline in at most `span`.
    pub(crate) fn within(self, span: Duration) -> Self {
        Self { deadline: Some(self.call().deadline.sooner(span)), ..self }
    }

    /// Returns this access without a deadline.
    pub(crate) fn patient(self) -> Self {
        Self { deadline: None, ..self }
    }

    /// Handles a gRPC call with one request and one response: calls `method` and converts its result.
    ///
    /// # Errors
    /// The failure of `method`, as etcd's clients expect it.
    pub(crate) async fn unary<R, Reply, Replied: Future<Output = Result<Reply, Failure>>>(
        &self,
        request: Request<R>,
        method: impl FnOnce(Self, R) -> Replied,
    ) -> Result<Response<Reply>, Status> {
        let store = Self { deadline: Some(z4_port::deadline(&request, Duration::ZERO)), ..self.of(&request) };
        method(store, request.into_inner()).await.map(Response::new).map_err(failures::status)
    }

    pub(crate) fn call(&self) -> CallContext<'_> {
        self.deadline.map_or_else(|| self.session.call(), |deadline| self.session.call_until(deadline))
    }

    pub(crate) fn service(&self) -> &Service {
        self.session.service()
    }

    /// Returns the host, if the caller is logged in. As in etcd, every user may see the members and their state:
    /// clients need that to find the other hosts.
    pub(crate) fn inspect(&self) -> Result<&HostHandle, Failure> {
        self.session.require_login().map(|()| self.service().handle())
    }

    /// Returns the host, if the caller may change the cluster. The change itself must go through
    /// [`CallContext::cluster`], so that the audit trail names the caller.
    pub(crate) fn operate(&self) -> Result<&HostHandle, Failure> {
        self.session.authorize(Verb::Operate, Resource::Cluster).map(|()| self.service().handle())
    }

    /// Checks that the caller may read all keys in `range`.
    pub(crate) fn may_read(&self, range: &KeyRange) -> Result<(), Failure> {
        self.session.authorize(Verb::Read, Resource::Keys(&range.key, &range.end))
    }

    /// Returns whether this host has a replica of the store.
    pub(crate) fn is_here(&self) -> bool {
        let handle = self.service().handle();
        self.service()
            .key_store()
            .is_ok_and(|shard| handle.registry().replica_on(shard, &handle.identity().host).is_some())
    }

    /// Returns the fields that are the same in every response header of this host.
    pub(crate) fn headers(&self) -> Headers {
        let (service, handle) = (self.service(), self.service().handle());
        // Patroni refuses a member whose term is lower than one that it has seen.
        let own = service.key_store().ok().and_then(|shard| handle.term(shard)).unwrap_or_default();
        Headers {
            cluster: members::cluster_id(handle.identity().cluster),
            member: members::member_id(&handle.identity().host),
            term: service.key_store_seen().0.max(own).0,
        }
    }

    /// Returns whether this host knows a leader of the store.
    pub(crate) fn is_led(&self) -> bool {
        self.service().key_store().is_ok_and(|shard| self.service().handle().leader(shard).is_some())
    }

    /// Runs a command (a change of the key-value store) on the leader.
    pub(crate) async fn run(&self, command: &Command) -> Result<KvResponse, Failure> {
        self.run_once(command, None).await
    }

    /// Runs a command, unless one with the request id that the client has chosen was run before.
    pub(crate) async fn run_once(
        &self,
        command: &Command,
        id: Option<RequestId>,
    ) -> Result<KvResponse, Failure> {
        self.call().keys().run(command, id).await?.map_err(failures::refused)
    }

    /// Runs a read-only query on the leader. The answer includes every change that was confirmed before.
    pub(crate) async fn ask(&self, question: &ReadRequest) -> Result<KvResponse, Failure> {
        self.call().keys().ask(question).await?.map_err(failures::refused)
    }

    /// Runs a read-only query on the leader. As long as there is no leader, tries again.
    pub(crate) async fn ask_with_retries(&self, question: &ReadRequest) -> Result<KvResponse, Failure> {
        loop {
            match self.ask(question).await {
                Err(failure) if self.is_worth_retrying(&failure) => sleep(RETRY_AFTER).await,
                answer => return answer,
            }
        }
    }

    /// Returns whether a call can still succeed on this host. Otherwise the client must learn that it needs another
    /// one.
    pub(crate) fn is_worth_retrying(&self, failure: &Failure) -> bool {
        let service = self.service();
        failure.kind.is_temporary() && !service.is_stopping() && !service.handle().is_removed()
    }

    /// Asks the nearest healthy replica. This works without a leader, but the answer can be old.
    pub(crate) async fn ask_stale(&self, question: &ReadRequest) -> Result<KvResponse, Failure> {
        self.call().keys().ask_stale(question).await?.map_err(failures::refused)
    }

    /// Asks the replica on this host, or the nearest one if there is none.
    pub(crate) async fn ask_here(&self, question: &ReadRequest) -> Result<KvResponse, Failure> {
        self.call().keys().ask_own(question).await?.map_err(failures::refused)
    }

    /// Returns the current revision of the store, and the oldest revision that can still be read.
    pub(crate) async fn status(&self) -> Result<z4_kv::RevisionStatus, Failure> {
        match self.ask(&ReadRequest::Status).await?.body {
            ResponseBody::Status(status) => Ok(status),
            body => Err(unexpected(&body)),
        }
    }
}

/// Returns the failure for an answer that does not fit its request. This cannot happen without a bug.
pub(crate) fn unexpected(body: &ResponseBody) -> Failure {
    defect(&format!("the store returned a response of the wrong type: {body:?}"))
}
