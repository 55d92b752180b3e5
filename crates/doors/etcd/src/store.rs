//! The key-value store, as the services of this door use it.
//!
//! Commands and normal questions go to the leader of the store, from whichever host the client has chosen. Only `serializable`
//! reads and watches use the replica on this host.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};
use z4_grpc::{Call, Door};
use z4_host::{Error, Route};
use z4_kv::{Body, Command, KvAnswer, Question, decode_answer};
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_types::{Index, Kind, RequestId, ShardId};

use crate::answers::Headers;
use crate::proto::z4kv::{Answered, AskRequest};
use crate::{STORE, failures, members, relay};

/// The largest size of a command in bytes. etcd accepts 1.5 MiB.
const COMMAND_BYTES_MAX: usize = 8 << 20;
/// How long a read from this host's replica waits until the replica has all changes that clients made through this
/// host.
const OWN_CHANGES_WAIT: Duration = Duration::from_millis(500);
/// How often a read checks whether this host's replica has all changes that clients made through this host. Followers
/// usually apply a change one network delay after the leader.
const OWN_CHANGES_PAUSE: Duration = Duration::from_millis(2);
/// How long to wait before a query is repeated, if it could not be answered.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Access to the key-value store from this host, whichever host leads it. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Store {
    pub(crate) door: Door,
    seen: Arc<Seen>,
}

/// What this host knows about the key-value store from the answers that it has passed on.
#[derive(Debug, Default)]
struct Seen {
    /// The highest term in an answer of the leader, or 0. A replica on this host may know a higher one.
    term: AtomicU64,
    /// The highest index in an answer of the leader.
    index: AtomicU64,
    /// The newest revision that was created by a change through this host.
    changed: AtomicU64,
}

impl Store {
    pub(crate) fn new(door: Door) -> Self {
        Self { door, seen: Arc::default() }
    }

    /// Handles a gRPC call with one request and one response: calls `method` and converts its result.
    ///
    /// # Errors
    /// The failure of `method`, as etcd's clients expect it.
    pub(crate) async fn unary<'a, R, Reply, Answer>(
        &'a self,
        request: Request<R>,
        method: impl FnOnce(Self, Call<'a>, R) -> Answer,
    ) -> Result<Response<Reply>, Status>
    where
        Answer: Future<Output = Result<Reply, Failure>>,
    {
        self.door.unary(request, |call, request| method(self.clone(), call, request)).await
    }

    /// Returns the shard that holds the key-value store.
    ///
    /// # Errors
    /// If this host does not belong to a cluster yet.
    pub(crate) fn shard(&self) -> Result<ShardId, Failure> {
        let registry = self.door.handle().registry();
        let shard = registry.shard_named(STORE).map(|shard| shard.id);
        shard.ok_or_else(|| self.door.failure(&Error::NotJoined))
    }

    /// Returns whether this host has a replica of the store.
    pub(crate) fn is_here(&self) -> Result<bool, Failure> {
        let (shard, handle) = (self.shard()?, self.door.handle());
        Ok(handle.registry().replica_on(shard, &handle.identity().host).is_some())
    }

    /// Returns the fields that are the same in every response header of this host.
    pub(crate) fn headers(&self) -> Headers {
        let identity = self.door.handle().identity();
        // Patroni refuses a member whose term is lower than one that it has seen.
        let own = self.shard().ok().and_then(|shard| self.door.handle().term(shard)).unwrap_or_default();
        Headers {
            cluster: members::cluster_id(identity.cluster),
            member: members::member_id(&identity.host),
            term: self.seen.term.load(Relaxed).max(own.0),
        }
    }

    /// Returns whether this host knows a leader of the store.
    pub(crate) fn is_led(&self) -> bool {
        self.shard().is_ok_and(|shard| self.door.route(shard) != Route::Nowhere)
    }

    /// Returns the highest index of the log that the leader has named in an answer.
    pub(crate) fn index_seen(&self) -> Index {
        Index(self.seen.index.load(Relaxed))
    }

    /// Decodes an answer of the leader, and notes its term and its index.
    fn read(&self, answered: &Answered) -> Result<KvAnswer, Failure> {
        self.seen.term.fetch_max(answered.term, Relaxed);
        self.seen.index.fetch_max(answered.index, Relaxed);
        decode(&answered.answer)
    }

    /// Runs a command (a change of the key-value store) on the leader.
    pub(crate) async fn run(&self, call: Call<'_>, command: &Command) -> Result<KvAnswer, Failure> {
        self.run_once(call, command, None).await
    }

    /// Runs a command, unless one with the request id that the client has chosen was run before.
    pub(crate) async fn run_once(
        &self,
        call: Call<'_>,
        command: &Command,
        id: Option<RequestId>,
    ) -> Result<KvAnswer, Failure> {
        // Invalid commands should not get into the log.
        command.check().map_err(failures::refused)?;
        let bytes = command.encode();
        if bytes.len() > COMMAND_BYTES_MAX {
            return Err(failures::failure(Kind::Invalid, "request is too large"));
        }
        let request =
            relay::once(bytes, command.grows(), id.unwrap_or_else(|| self.door.handle().request_id()));
        let answer = self.read(&relay::run(call, self.shard()?, request).await?)?;
        self.seen.changed.fetch_max(answer.revision.0, Relaxed);
        Ok(answer)
    }

    /// Runs a read-only query on the leader. The answer includes every change that was confirmed before.
    pub(crate) async fn ask(&self, call: Call<'_>, question: &Question) -> Result<KvAnswer, Failure> {
        let question = AskRequest { question: question.encode() };
        self.read(&relay::ask(call, self.shard()?, question).await?)
    }

    /// Runs a read-only query on the leader. As long as there is no leader, tries again.
    pub(crate) async fn ask_patiently(&self, question: &Question) -> Result<KvAnswer, Failure> {
        loop {
            match self.ask(Call::begin(&self.door, false), question).await {
                Err(failure) if may_pass(&failure) && !self.door.is_stopping() => sleep(RETRY_AFTER).await,
                answer => return answer,
            }
        }
    }

    /// Asks the replica on this host. This works without a leader, but the answer can be old. It usually includes the changes
    /// that were made through this host. If there is no replica here, the leader is asked.
    pub(crate) async fn ask_here(&self, call: Call<'_>, question: &Question) -> Result<KvAnswer, Failure> {
        let changed = self.seen.changed.load(Relaxed);
        let until = call.deadline.within(OWN_CHANGES_WAIT);
        loop {
            let asked = self.door.handle().query_stale(self.shard()?, question.encode(), Index(0));
            let answer = match call.read(asked).await {
                Err(failure) if failure.reason == reason::NO_REPLICA => {
                    return self.ask(call, question).await;
                }
                answer => decode(&answer?.bytes),
            };
            let is_old = answer.as_ref().is_ok_and(|answer| answer.revision.0 < changed);
            if !is_old || Instant::now() >= until {
                return answer;
            }
            sleep(OWN_CHANGES_PAUSE).await;
        }
    }

    /// Returns the current revision of the store, and the oldest revision that can still be read.
    pub(crate) async fn status(&self, call: Call<'_>) -> Result<z4_kv::Status, Failure> {
        match self.ask(call, &Question::Status).await?.body {
            Body::Status(status) => Ok(status),
            body => Err(unexpected(&body)),
        }
    }
}

/// Returns whether the failure is temporary, so that the same query may succeed a moment later.
pub(crate) fn may_pass(failure: &Failure) -> bool {
    matches!(failure.kind, Kind::Unavailable | Kind::Overloaded | Kind::OutcomeUnknown)
}

/// Decodes an answer of the store. If it is an error, returns a failure with etcd's error text.
pub(crate) fn decode(bytes: &bytes::Bytes) -> Result<KvAnswer, Failure> {
    let answer = decode_answer(bytes).map_err(|error| z4_grpc::defect(&error.to_string()))?;
    answer.map_err(failures::refused)
}

/// Returns the failure for an answer that does not fit its request. This cannot happen without a bug.
pub(crate) fn unexpected(body: &Body) -> Failure {
    z4_grpc::defect(&format!("the store has given an answer to another request: {body:?}"))
}
