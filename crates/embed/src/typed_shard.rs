//! The caller's side of a [`TypedMachine`] state machine: the methods of a [`Shard`], with types instead of bytes.

use std::marker::PhantomData;
use std::ops::Deref;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use z4_multiraft::MachineResponse;
use z4_types::{ErrorKind, Index, RequestId};

use crate::shard::{BatchResponses, CommandBatch, Shard};
use crate::stream::ShardStream;
use crate::typed::TypedMachine;
use crate::watch::ShardWatch;
use z4_host::{CommandRequest, Error};

/// A [`Shard`] that runs the machine `M`. Besides the errors of a shard, its calls return `BadCall` if the shard does
/// not have the types of `M`.
#[derive(Debug)]
pub struct TypedShard<M> {
    shard: Shard,
    request: Option<RequestId>,
    machine: PhantomData<fn() -> M>,
}

/// An answer, with the entry of the log that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexedResponse<T> {
    /// The entry that contained the command, or the last entry that was applied when the query was answered.
    pub index: Index,
    /// The answer.
    pub value: T,
}

impl Shard {
    /// Returns this shard with the types of the machine `M`.
    #[must_use]
    pub fn typed<M: TypedMachine>(self) -> TypedShard<M> {
        TypedShard { shard: self, request: None, machine: PhantomData }
    }
}

impl<M: TypedMachine> TypedShard<M> {
    /// Returns a copy for one proposal that you may have to repeat: `shard.with_id(id).propose(&command)`. See
    /// [`CommandRequest::with_id`].
    #[must_use]
    pub fn with_id(&self, id: RequestId) -> Self {
        Self { request: Some(id), ..self.clone() }
    }

    /// Runs a command. See [`Shard::propose`].
    pub async fn propose(&self, command: &M::Command) -> Result<IndexedResponse<M::Answer>, Error> {
        let response = self.shard.propose(self.request(command)?).await?;
        let answer = decode::<Result<_, String>>(&response.bytes).map_err(applied_without_answer)?;
        let value = answer.map_err(|why| Error::BadCall(format!("the command had no effect: {why}")))?;
        Ok(IndexedResponse { index: response.index, value })
    }

    /// Runs many commands. See [`Shard::propose_batch`].
    pub async fn propose_batch(
        &self,
        commands: &[M::Command],
    ) -> Result<IndexedResponse<Vec<M::Answer>>, Error> {
        many(self.shard.propose_batch(self.batch(commands)?).await?).map_err(applied_without_answer)
    }

    /// Commits a command without waiting for its answer. See [`Shard::commit`].
    pub async fn commit(&self, command: &M::Command) -> Result<Index, Error> {
        self.shard.commit(self.request(command)?).await
    }

    /// Commits many commands. See [`Shard::commit_batch`].
    pub async fn commit_batch(&self, commands: &[M::Command]) -> Result<Index, Error> {
        self.shard.commit_batch(self.batch(commands)?).await
    }

    /// Asks the leader. See [`Shard::query`].
    pub async fn query(&self, query: &M::Query) -> Result<IndexedResponse<M::Reply>, Error> {
        one(self.shard.query(encode(query)?).await?)
    }

    /// Asks the leader many queries. See [`Shard::query_batch`].
    pub async fn query_batch(&self, queries: &[M::Query]) -> Result<IndexedResponse<Vec<M::Reply>>, Error> {
        many(self.shard.query_batch(encode_all(queries)?).await?)
    }

    /// Asks the nearest replica. See [`Shard::query_stale`].
    pub async fn query_stale(&self, query: &M::Query) -> Result<IndexedResponse<M::Reply>, Error> {
        one(self.shard.query_stale(encode(query)?).await?)
    }

    /// Asks the nearest replica many queries. See [`Shard::query_stale_batch`].
    pub async fn query_stale_batch(
        &self,
        queries: &[M::Query],
    ) -> Result<IndexedResponse<Vec<M::Reply>>, Error> {
        many(self.shard.query_stale_batch(encode_all(queries)?).await?)
    }

    /// Asks the leader for a stream of replies. See [`Shard::stream`].
    pub async fn stream(&self, query: &M::Query) -> Result<ShardStream<M::Reply>, Error> {
        Ok(self.shard.stream(encode(query)?).await?.decoded(decode))
    }

    /// Asks the nearest replica for a stream of replies. See [`Shard::stream_stale`].
    pub async fn stream_stale(&self, query: &M::Query) -> Result<ShardStream<M::Reply>, Error> {
        Ok(self.shard.stream_stale(encode(query)?).await?.decoded(decode))
    }

    /// Watches the events of all entries that follow `after`. See [`Shard::watch`].
    #[must_use]
    pub fn watch(&self, after: Index) -> ShardWatch<M::Event> {
        self.shard.watch_as(after, decode)
    }

    fn request(&self, command: &M::Command) -> Result<CommandRequest, Error> {
        Ok(CommandRequest { command: encode(command)?.into(), grows: M::grows(command), id: self.request })
    }

    fn batch(&self, commands: &[M::Command]) -> Result<CommandBatch, Error> {
        let CommandBatch(packed) = encode_all(commands)?.into();
        Ok(CommandBatch(CommandRequest { grows: commands.iter().any(M::grows), id: self.request, ..packed }))
    }
}

impl<M> Clone for TypedShard<M> {
    fn clone(&self) -> Self {
        Self { shard: self.shard.clone(), request: self.request, machine: PhantomData }
    }
}

/// For the methods that need no types, such as [`Shard::leader`] and [`Shard::wait_for`].
impl<M> Deref for TypedShard<M> {
    type Target = Shard;

    fn deref(&self) -> &Shard {
        &self.shard
    }
}

fn one<T: DeserializeOwned>(
    MachineResponse { index, bytes }: MachineResponse,
) -> Result<IndexedResponse<T>, Error> {
    Ok(IndexedResponse { index, value: decode_answer(&bytes)? })
}

fn many<T: DeserializeOwned>(
    BatchResponses { index, items }: BatchResponses,
) -> Result<IndexedResponse<Vec<T>>, Error> {
    Ok(IndexedResponse { index, value: items.iter().map(decode_answer).collect::<Result<_, _>>()? })
}

fn encode(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(value)
        .map_err(|error| Error::BadCall(format!("cannot encode the call as JSON: {error}")))
}

fn encode_all(values: &[impl Serialize]) -> Result<Vec<Vec<u8>>, Error> {
    values.iter().map(encode).collect()
}

fn decode_answer<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, Error> {
    decode::<Result<T, String>>(bytes)?.map_err(|why| wrong_type(&format!("the call was refused: {why}")))
}

fn decode<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, Error> {
    serde_json::from_slice(bytes)
        .map_err(|error| wrong_type(&format!("the shard's response has an unexpected type: {error}")))
}

/// `BadCall` would promise that nothing was done.
fn applied_without_answer(error: Error) -> Error {
    Error::Peer(
        ErrorKind::AlreadyExists,
        format!("the proposal was applied, but an answer is not available: {error}"),
    )
}

fn wrong_type(what: &str) -> Error {
    Error::BadCall(format!(
        "{what}; check the shard's kind, and that all hosts run the same version of its state machine"
    ))
}
