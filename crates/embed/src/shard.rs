//! A shard as its callers see it: propose commands, ask questions, watch for events.
//!
//! The router of the host finds a replica that answers. So the methods work in the same way on every host of the
//! cluster, with or without a replica.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use z4_multiraft::{MachineResponse, ProposalMode, pack, unpack};
use z4_registry::{PlacementRules, Registry};
use z4_types::{ErrorKind, HostId, Index, RequestId, ShardId, ShardKind};

use crate::host::HostHandle;
use crate::stream::ShardStream;
use crate::watch::ShardWatch;
use z4_host::{CommandRequest, Error, Idempotency, Route, RoutedResponse};

/// The largest command, question or batch, bytes.
const CALL_BYTES_MAX: usize = 4 << 20;
/// A batch can have this many commands or questions. Everybody else on its shard waits for it.
const BATCH_ITEMS_MAX: usize = 10_000;

/// A shard that runs a state machine of your program. Get it from [`HostHandle::create_shard`] or
/// [`HostHandle::shard`]. Clones are cheap, and stay valid while replicas move and leaders change.
///
/// # Errors
/// A call is tried again for ten seconds, so an election is a delay and not an error. [`Error::kind`] says what to do
/// if it fails all the same:
/// - `Unavailable`, `Overloaded`: nothing was done. Try again later.
/// - `OutcomeUnknown`: the command may have been applied. Repeat it with the same request id.
/// - `AlreadyExists`: the command was applied, but its answer is not available. It was lost and was too long to be kept
///   (over 1 KiB, or 1 MiB for a batch), or it is too long to be sent (32 MiB), or cannot be decoded.
/// - `Invalid`: nothing was done, because the call has more than 4 MiB or 10,000 items, the machine has refused it, or
///   its request id was used for another command.
/// - `NotFound`: the shard was deleted.
#[derive(Clone)]
pub struct Shard {
    handle: HostHandle,
    id: ShardId,
    /// The last entry that [`Shard::wait_for`] has waited for. Stale queries show at least this entry.
    waited_for: Arc<AtomicU64>,
}

/// Commands that are proposed together. They are applied in order with no other command in between, and share one
/// request id. Any list of byte strings converts into a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandBatch(pub(crate) CommandRequest);

/// The answers to a batch of commands or questions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BatchResponses {
    /// The entry that contained the commands, or the last entry that was applied when the questions were answered.
    pub index: Index,
    /// One answer for each command or question, in the same order.
    pub items: Vec<Bytes>,
}

impl HostHandle {
    /// Creates a shard that runs the state machine `kind`, and returns it. If the shard exists with the same kind and
    /// placement, nothing changes. So every host can call this at every start, also after an operator has updated the
    /// placement. The shard can be used at once: the first call waits for its leader.
    ///
    /// # Errors
    /// `Registry` if the name is taken by a shard with another kind or placement, or if no host can run the shard.
    /// `NotLeader` or `Unknown` if the registry has no leader.
    pub async fn create_shard(
        &self,
        kind: &str,
        name: &str,
        placement: PlacementRules,
    ) -> Result<Shard, Error> {
        refuse_built_in(kind)?;
        // If the registry has no leader, a host that restarts still gets the shards that it knows.
        let registry = self.registry();
        let same = registry.shard_named(name).filter(|old| old.is_created_by(kind, &placement));
        match (self.0.add_shard(kind, name, placement).await, same) {
            (Err(Error::NotLeader(_) | Error::Unknown), Some(same)) => Ok(Shard::new(self, same.id)),
            (added, _) => Ok(Shard::new(self, added?)),
        }
    }

    /// Returns the shard with this name, even if it was created on another host a moment ago.
    ///
    /// # Errors
    /// `NoShardNamed`. `BadCall` if the shard holds tasks or the registry.
    pub async fn shard(&self, name: &str) -> Result<Shard, Error> {
        let find = |registry: Arc<Registry>| registry.shard_named(name).map(|shard| (shard.id, shard.kind));
        let (id, kind) = match find(self.registry()) {
            Some(found) => found,
            None => {
                find(self.newest_registry().await?).ok_or_else(|| Error::NoShardNamed(name.to_owned()))?
            }
        };
        refuse_built_in(kind.as_str())?;
        Ok(Shard::new(self, id))
    }
}

impl Shard {
    fn new(handle: &HostHandle, id: ShardId) -> Self {
        Self { handle: handle.clone(), id, waited_for: Arc::default() }
    }

    /// Returns the id of the shard, which the registry and calls such as [`HostHandle::move_replica`] use.
    #[must_use]
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// Runs a command, and returns the answer of the state machine. The command is then on the disks of a majority. It
    /// takes effect once, even if the leader dies during the call. Dropping the future does not cancel it.
    pub async fn propose(&self, request: impl Into<CommandRequest>) -> Result<MachineResponse, Error> {
        self.send(ProposalMode::default(), request.into()).await
    }

    /// Runs many commands for about the price of one, and returns their answers.
    pub async fn propose_batch(&self, batch: impl Into<CommandBatch>) -> Result<BatchResponses, Error> {
        BatchResponses::read(self.send(ProposalMode { batch: true, at_commit: false }, batch.into().0).await?)
    }

    /// Puts a command on the disks of a majority, and returns its index without waiting for the state machine. The
    /// command will be applied, and every later [`Shard::query`] includes it.
    ///
    /// With a request id of your own it does wait, because only the machine knows whether the id is new.
    pub async fn commit(&self, request: impl Into<CommandRequest>) -> Result<Index, Error> {
        let request = request.into();
        Ok(self.send(ProposalMode { batch: false, at_commit: request.id.is_none() }, request).await?.index)
    }

    /// Does the same as [`Shard::commit`] for many commands.
    pub async fn commit_batch(&self, batch: impl Into<CommandBatch>) -> Result<Index, Error> {
        let CommandBatch(request) = batch.into();
        Ok(self.send(ProposalMode { batch: true, at_commit: request.id.is_none() }, request).await?.index)
    }

    /// Asks the state machine on the leader. The read is linearizable: the answer includes every command that was
    /// confirmed to anybody before this call.
    pub async fn query(&self, question: impl AsRef<[u8]>) -> Result<MachineResponse, Error> {
        self.query_batch([question]).await?.into_only()
    }

    /// Does the same as [`Shard::query`] for many questions. All answers show the same state.
    pub async fn query_batch(
        &self,
        questions: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<BatchResponses, Error> {
        self.ask(None, questions).await
    }

    /// Asks the nearest healthy replica. This works without a leader, but the answer can be old, even older than the
    /// one before. Its index says how old, and [`Shard::wait_for`] sets a limit.
    pub async fn query_stale(&self, question: impl AsRef<[u8]>) -> Result<MachineResponse, Error> {
        self.query_stale_batch([question]).await?.into_only()
    }

    /// Does the same as [`Shard::query_stale`] for many questions. All answers show the same state.
    pub async fn query_stale_batch(
        &self,
        questions: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<BatchResponses, Error> {
        self.ask(Some(Index(self.waited_for.load(Relaxed))), questions).await
    }

    /// Asks the leader for an answer of any size, which [`RowMachine::stream_query`](crate::RowMachine::stream_query)
    /// sends item by item, as fast as you read. All items show the same state, which is as new as that of
    /// [`Shard::query`].
    pub async fn stream(&self, question: impl AsRef<[u8]>) -> Result<ShardStream, Error> {
        self.open_stream(None, Bytes::copy_from_slice(question.as_ref())).await
    }

    /// Does the same as [`Shard::stream`] at the nearest healthy replica. See [`Shard::query_stale`].
    pub async fn stream_stale(&self, question: impl AsRef<[u8]>) -> Result<ShardStream, Error> {
        let at_least = Index(self.waited_for.load(Relaxed));
        self.open_stream(Some(at_least), Bytes::copy_from_slice(question.as_ref())).await
    }

    /// Waits until a replica has applied the entry `index`; it is the nearest one, unless that lags behind. From then
    /// on, all stale queries through this value and its clones include that entry.
    pub async fn wait_for(&self, index: Index) -> Result<(), Error> {
        self.ask(Some(index), [b""; 0]).await?;
        self.waited_for.fetch_max(index.0, Relaxed);
        Ok(())
    }

    /// Returns the host that leads the shard, as a majority has just confirmed. Waits for an election to end.
    pub async fn leader(&self) -> Result<HostId, Error> {
        Ok(self.read(None, Vec::new()).await?.host.unwrap_or_else(|| self.handle.id().clone()))
    }

    /// Watches the events of all entries that follow `after`. Pass the index of a query to get every change since its
    /// answer, the index of the last events that you have handled to continue, or `Index(0)` to begin with the first.
    #[must_use]
    pub fn watch(&self, after: Index) -> ShardWatch {
        self.watch_as(after, |event| Ok(event.clone()))
    }

    pub(crate) fn watch_as<E>(&self, after: Index, decode: fn(&Bytes) -> Result<E, Error>) -> ShardWatch<E> {
        ShardWatch::new(self.handle.clone(), self.id, after, decode)
    }

    async fn open_stream(&self, stale: Option<Index>, question: Bytes) -> Result<ShardStream, Error> {
        check_size(question.len())?;
        let opened = self
            .handle
            .0
            .router()
            .stream(Route::new(self.id, Idempotency::Reads).patient(), question, stale)
            .await;
        opened.map(ShardStream::new).map_err(|error| self.handle.simplified(error, self.id))
    }

    async fn send(&self, mode: ProposalMode, request: CommandRequest) -> Result<MachineResponse, Error> {
        check_size(request.command.len())?;
        if mode.batch {
            check_count(unpack(request.command.clone()).map_or(0, |commands| commands.len()))?;
        }
        let answered =
            self.handle.0.router().propose(Route::new(self.id, Idempotency::Safe), request, mode).await;
        answered.map_err(|error| self.handle.simplified(error, self.id))?.into_only()
    }

    async fn ask(
        &self,
        stale: Option<Index>,
        questions: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<BatchResponses, Error> {
        let questions =
            questions.into_iter().map(|question| Bytes::copy_from_slice(question.as_ref())).collect();
        let RoutedResponse { index, answers, .. } = self.read(stale, questions).await?;
        Ok(BatchResponses { index, items: answers })
    }

    async fn read(&self, stale: Option<Index>, questions: Vec<Bytes>) -> Result<RoutedResponse, Error> {
        check_size(questions.iter().map(|question| question.len() + size_of::<u32>()).sum())?;
        check_count(questions.len())?;
        let route = Route::new(self.id, Idempotency::Reads);
        let route = if questions.is_empty() { route } else { route.patient() };
        let answered = self.handle.0.router().query(route, questions, stale).await;
        answered.map_err(|error| self.handle.simplified(error, self.id))
    }
}

fn check_count(items: usize) -> Result<(), Error> {
    if items > BATCH_ITEMS_MAX {
        return Err(Error::BadCall(format!(
            "the batch has {items} items, but at most {BATCH_ITEMS_MAX} are allowed; split it into smaller ones"
        )));
    }
    Ok(())
}

fn check_size(bytes: usize) -> Result<(), Error> {
    if bytes > CALL_BYTES_MAX {
        return Err(Error::BadCall(format!(
            "the call has {bytes} bytes, but at most {CALL_BYTES_MAX} are allowed; split it into smaller ones"
        )));
    }
    Ok(())
}

impl HostHandle {
    /// Returns one error for all the ways in which no replica of `shard` has answered.
    pub(crate) fn simplified(&self, error: Error, shard: ShardId) -> Error {
        let registry = self.registry();
        let Some(shard) = registry.shard(shard) else { return error };
        let stop = shard.replicas.iter().find_map(|replica| Some((&replica.host, replica.stopped.as_ref()?)));
        let why = match (stop, error) {
            (_, Error::Unanswered(_)) => return Error::Unknown,
            (_, error @ (Error::Stopping | Error::Removed | Error::Machine(..))) => return error,
            (_, error) if error != Error::Expired && error.kind() != ErrorKind::Unavailable => return error,
            (Some((host, stop)), _) => {
                format!("its replica on host {host} has stopped at entry {}: {}", stop.index, stop.text)
            }
            (None, Error::NotLeader(_)) => "it has no leader".to_owned(),
            (None, Error::Expired) => "no response arrived in time".to_owned(),
            (None, Error::Behind { at_least, .. }) => format!("no replica has applied entry {at_least}"),
            (None, error) => error.to_string(),
        };
        Error::ShardUnavailable { name: shard.name.clone(), why }
    }
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Shard").field(&self.id.0).finish()
    }
}

impl CommandBatch {
    /// Sets the request id of the whole batch. See [`CommandRequest::with_id`].
    #[must_use]
    pub fn with_id(self, id: RequestId) -> Self {
        Self(self.0.with_id(id))
    }

    /// Marks the batch as one that takes no disk space for good. See [`CommandRequest::freeing`].
    #[must_use]
    pub fn freeing(self) -> Self {
        Self(self.0.freeing())
    }
}

impl<C: IntoIterator<Item: AsRef<[u8]>>> From<C> for CommandBatch {
    fn from(commands: C) -> Self {
        Self(pack(commands).into())
    }
}

impl BatchResponses {
    fn read(MachineResponse { index, bytes }: MachineResponse) -> Result<Self, Error> {
        Ok(Self { index, items: unpack(bytes).ok_or_else(Error::unreadable)? })
    }

    fn into_only(mut self) -> Result<MachineResponse, Error> {
        Ok(MachineResponse { index: self.index, bytes: self.items.pop().ok_or_else(Error::unreadable)? })
    }
}

/// Returns an error for the built-in kinds. A command that their machines cannot read would stop all replicas.
fn refuse_built_in(kind: &str) -> Result<(), Error> {
    if kind == "kv" {
        return Err(Error::BadCall(
            "the kind kv is z4's key-value store; use an etcd client, or choose another kind for your state machine".into(),
        ));
    }
    if [ShardKind::REGISTRY, ShardKind::TASKS].iter().any(|own| own.as_str() == kind) {
        return Err(Error::BadCall(format!(
            "shards of kind {kind} do not accept commands from applications"
        )));
    }
    Ok(())
}
