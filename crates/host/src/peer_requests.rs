//! Questions that hosts ask each other, besides the messages of their replicas: who are you, join this cluster, please
//! propose this, what time is it.
//!
//! They are protobuf, so a host skips the fields that only a newer version knows. Never use a number again.
//!
//! # Not here
//! - Asking and answering: `cluster/` and `routing/`. Who asks: the handshake of the connection tells.

use std::time::Duration;

use bytes::Bytes;
use prost::{Message, Oneof};
use z4_multiraft::{HostImpairment, ImpairmentCause};
use z4_registry::Registry;
use z4_types::{BucketId, ErrorKind, Failure, ShardId, TaskId, reason};

use crate::error::Error;
use crate::pool::PoolClaim;

/// A question from one host to another.
#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum PeerRequest {
    /// Asks the other host who it is.
    #[prost(message, tag = "1")]
    Greet(()),
    /// Tells the other host that it is now a member of the cluster with this registry.
    #[prost(bytes = "bytes", tag = "2")]
    Adopt(Bytes),
    /// Asks the other host to make the asking host a member, which is reached at this address.
    #[prost(string, tag = "3")]
    Join(String),
    /// Asks for the time on the other host's wall clock.
    #[prost(message, tag = "4")]
    Clock(()),
    /// Asks how full the other host's disk is.
    #[prost(message, tag = "5")]
    Disk(()),
    /// Asks for the leaders of all shards of which the other host has replicas.
    #[prost(message, tag = "6")]
    Leaders(()),
    /// Asks for the registry that the other host knows. From here on, only members get an answer.
    #[prost(message, tag = "7")]
    Registry(()),
    /// Asks the other host to hand over a shard to this replica, if it leads the shard.
    #[prost(message, tag = "8")]
    HandOver(OfShard),
    /// Asks whether the other host leads this shard.
    #[prost(uint32, tag = "9")]
    Leads(u32),
    #[prost(message, tag = "10")]
    Machine(MachineCall),
    #[prost(message, tag = "11")]
    Service(ServiceCall),
    /// Asks whether the asker's identity is in use, before the asker starts. Release 0.2.0 answers `Unsupported`.
    #[prost(message, tag = "12")]
    ClaimIdentity(()),
}

/// A call to a state machine with the trait [`z4_machine::RowMachine`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MachineCall {
    #[prost(uint32, tag = "1")]
    pub(crate) shard: u32,
    #[prost(oneof = "MachineOperation", tags = "2, 3, 4, 5, 6, 7, 8")]
    pub(crate) wanted: Option<MachineOperation>,
    #[prost(message, optional, tag = "15")]
    pub(crate) payer: Option<ChargedUser>,
}

/// The user whose shares a call uses. It gives no rights.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct ChargedUser {
    #[prost(fixed64, tag = "1")]
    pub(crate) user: u64,
    #[prost(bool, tag = "2")]
    pub(crate) is_admin: bool,
}

impl ChargedUser {
    /// Returns the payer to send with a call, if it has a user.
    pub(crate) fn of(PoolClaim { user, is_admin, .. }: PoolClaim) -> Option<Self> {
        (user != 0).then_some(Self { user, is_admin })
    }

    pub(crate) fn claim(payer: Option<Self>) -> PoolClaim {
        payer.map_or(PoolClaim::NO_USER, |Self { user, is_admin }| PoolClaim {
            user,
            is_admin,
            ..PoolClaim::NO_USER
        })
    }
}

/// What a caller wants from a state machine.
#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum MachineOperation {
    #[prost(message, tag = "2")]
    Propose(ProposeRequest),
    #[prost(message, tag = "3")]
    Query(Query),
    /// Asks for the events that follow this entry.
    #[prost(uint64, tag = "4")]
    Events(u64),
    /// Begins a stream for one question. This and the following need cluster version 2.
    #[prost(message, tag = "5")]
    OpenStream(Query),
    #[prost(message, tag = "6")]
    ReadStream(StreamPlace),
    /// Says that the reader of this stream is still there.
    #[prost(fixed64, tag = "7")]
    KeepStream(u64),
    #[prost(fixed64, tag = "8")]
    CloseStream(u64),
}

/// A stream, and how many of its items the reader has.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct StreamPlace {
    #[prost(fixed64, tag = "1")]
    pub(crate) stream: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) received: u64,
}

/// Proposes a command, or a packed batch of them. See [`crate::CommandRequest`] and [`z4_multiraft::ProposalMode`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProposeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) command: Bytes,
    #[prost(bool, tag = "2")]
    pub(crate) grows: bool,
    #[prost(fixed64, tag = "3")]
    pub(crate) id_high: u64,
    #[prost(fixed64, tag = "4")]
    pub(crate) id_low: u64,
    #[prost(bool, tag = "5")]
    pub(crate) batch: bool,
    #[prost(bool, tag = "6")]
    pub(crate) at_commit: bool,
}

/// Asks any number of questions about the same state.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Query {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(crate) questions: Vec<Bytes>,
    /// If this is set, any replica that has applied that entry may answer.
    #[prost(uint64, optional, tag = "2")]
    pub(crate) stale: Option<u64>,
}

/// A call to a function that the layer above has offered. See [`crate::Router::offer`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ServiceCall {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(uint32, tag = "2")]
    pub(crate) shard: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) arguments: Bytes,
    #[prost(message, optional, tag = "15")]
    pub(crate) payer: Option<ChargedUser>,
}

/// An answer to another host's [`PeerRequest`].
#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum PeerResponse {
    #[prost(message, tag = "1")]
    Done(()),
    #[prost(message, boxed, tag = "2")]
    Failed(Box<RemoteFailure>),
    /// This host does not lead the shard.
    #[prost(message, tag = "3")]
    Elsewhere(LeaderRedirect),
    #[prost(message, tag = "4")]
    Greeting(HostDescription),
    #[prost(bytes = "bytes", tag = "5")]
    Registry(Bytes),
    /// The time of the host's wall clock, in milliseconds.
    #[prost(uint64, tag = "6")]
    Clock(u64),
    #[prost(message, tag = "7")]
    Disk(DiskReport),
    #[prost(message, tag = "8")]
    Leaders(Leaders),
    #[prost(message, tag = "9")]
    Machine(MachineAnswer),
    #[prost(bytes = "bytes", tag = "10")]
    Service(Bytes),
    #[prost(message, tag = "11")]
    Identity(IdentityReport),
}

/// What a member knows about the identity of a host that is about to start.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct IdentityReport {
    /// Whether the member is connected to a process with that identity, or has it itself.
    #[prost(bool, tag = "1")]
    pub(crate) is_connected: bool,
    /// Whether the member itself may be a copy.
    #[prost(bool, tag = "2")]
    pub(crate) may_be_copy: bool,
    /// The last entry that the identity has confirmed, for each shard that the member leads.
    #[prost(message, repeated, tag = "3")]
    pub(crate) confirmed: Vec<OfShard>,
    /// The addresses of the copies that the member has refused lately.
    #[prost(string, repeated, tag = "4")]
    pub(crate) copies: Vec<String>,
}

/// The name of the leader's host, and its address for other hosts. Both are empty if no leader is known.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaderRedirect {
    #[prost(string, tag = "1")]
    pub(crate) host: String,
    #[prost(string, tag = "2")]
    pub(crate) address: String,
}

/// What a host says about itself.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct HostDescription {
    /// Whether the host belongs to a cluster. The handshake tells which one.
    #[prost(bool, tag = "1")]
    pub(crate) member: bool,
    /// The instance id of the asker according to this host's registry, or 0.
    #[prost(fixed64, tag = "2")]
    pub(crate) your_instance: u64,
    /// Whether the host knows a leader of shard 0.
    #[prost(bool, tag = "3")]
    pub(crate) led: bool,
    /// Whether the host's program can run task shards.
    #[prost(bool, tag = "4")]
    pub(crate) runs_tasks: bool,
    /// The newest cluster version that it can run.
    #[prost(uint32, tag = "5")]
    pub(crate) version: u32,
    /// Whether it wants to join as a host of the standby.
    #[prost(bool, tag = "6")]
    pub(crate) standby: bool,
    /// The life of its cluster. 0 if it has none yet, and from 0.1.0.
    #[prost(fixed64, tag = "7")]
    pub(crate) life: u64,
    /// The counter floor of the cluster, if the asker's directory has been removed and has no replicas left. Every
    /// rescue raises the floor. Missing from 0.2.0.
    #[prost(uint64, optional, tag = "8")]
    pub(crate) floor_after_your_removal: Option<u64>,
    /// Whether the host is on hold because it may be a copy. 0.2.0 never is.
    #[prost(bool, tag = "9")]
    pub(crate) may_be_copy: bool,
}

/// How full a host's disk is, and for how many seconds some of its state machines have hung.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct DiskReport {
    #[prost(uint32, tag = "1")]
    pub(crate) fullness: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) left_bytes: u64,
    #[prost(message, repeated, tag = "3")]
    pub(crate) hanging: Vec<OfShard>,
    /// Missing if the host is well, and from 0.1.0.
    #[prost(message, optional, tag = "4")]
    pub(crate) impairment: Option<ImpairmentReport>,
    /// See [`crate::ResourcePools::nearly_full`]. 0.1.0 neither sends nor reads it.
    #[prost(bool, tag = "5")]
    pub(crate) is_nearly_full: bool,
    /// 0.2.0 neither sends nor reads it.
    #[prost(message, optional, tag = "6")]
    pub(crate) links: Option<LinkReport>,
    /// Whether the host has claimed its permit to stop. 0.2.0 neither sends nor reads it.
    #[prost(bool, tag = "7")]
    pub(crate) is_stopping: bool,
}

/// A host's links to the other members, apart from the standby (ADR-0077).
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LinkReport {
    /// The members that it does not reach at the moment.
    #[prost(string, repeated, tag = "1")]
    pub(crate) unreached: Vec<String>,
    /// Those of them that other hosts do reach.
    #[prost(string, repeated, tag = "2")]
    pub(crate) cut: Vec<String>,
}

/// The fields of a [`HostImpairment`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ImpairmentReport {
    #[prost(string, tag = "1")]
    cause: String,
    #[prost(uint32, tag = "2")]
    delay_ms: u32,
    #[prost(bool, tag = "3")]
    is_outlier: bool,
}

impl ImpairmentReport {
    pub(crate) fn of(HostImpairment { cause, delay_ms, is_outlier }: HostImpairment) -> Self {
        Self { cause: cause.name().into(), delay_ms, is_outlier }
    }

    /// Returns None for a cause that only a newer version knows.
    pub(crate) fn read(self) -> Option<HostImpairment> {
        let cause = ImpairmentCause::ALL.into_iter().find(|cause| cause.name() == self.cause)?;
        Some(HostImpairment { cause, delay_ms: self.delay_ms, is_outlier: self.is_outlier })
    }
}

/// The id of the leading replica of each shard.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Leaders {
    #[prost(message, repeated, tag = "1")]
    pub(crate) leaders: Vec<OfShard>,
}

/// A number that belongs to a shard.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct OfShard {
    #[prost(uint32, tag = "1")]
    pub(crate) shard: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
}

/// The answer to a [`MachineCall`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MachineAnswer {
    /// The entry of the command, the state of the answers, or the entry after which to ask for more events.
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(crate) answers: Vec<Bytes>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) entries: Vec<EntryEvents>,
    /// The id of a stream that was opened.
    #[prost(fixed64, tag = "5")]
    pub(crate) stream: u64,
    /// Whether a stream is complete with these answers.
    #[prost(bool, tag = "6")]
    pub(crate) is_last: bool,
}

/// The events of one log entry. An empty list means that all events up to this entry were discarded.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EntryEvents {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(crate) events: Vec<Bytes>,
}

/// An error of another host: the fields of a [`Failure`], and what this host needs to act on it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RemoteFailure {
    /// The position in [`ErrorKind::ALL`].
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, tag = "2")]
    reason: String,
    #[prost(string, tag = "3")]
    message: String,
    #[prost(uint64, optional, tag = "4")]
    retry_after_ms: Option<u64>,
    #[prost(string, optional, tag = "5")]
    field: Option<String>,
    #[prost(string, optional, tag = "6")]
    task: Option<String>,
    /// The refusal of the registry, as JSON.
    #[prost(string, optional, tag = "7")]
    refusal: Option<String>,
    #[prost(uint32, optional, tag = "8")]
    moved_bucket: Option<u32>,
}

#[derive(Message)]
struct Asked {
    #[prost(oneof = "PeerRequest", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12")]
    question: Option<PeerRequest>,
}

#[derive(Message)]
struct ResponseEnvelope {
    #[prost(oneof = "PeerResponse", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11")]
    answer: Option<PeerResponse>,
}

impl PeerRequest {
    /// Returns a name for this kind of question, or that of the function which it calls.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Greet(_) => "greet",
            Self::Adopt(_) => "adopt",
            Self::Join(_) => "join",
            Self::Clock(_) => "clock",
            Self::Disk(_) => "disk",
            Self::Leaders(_) => "leaders",
            Self::Registry(_) => "registry",
            Self::HandOver(_) => "hand-over",
            Self::Leads(_) => "leads",
            Self::ClaimIdentity(_) => "claim-identity",
            Self::Machine(call) => match call.wanted {
                Some(MachineOperation::Propose(_)) => "machine.propose",
                Some(MachineOperation::Query(_)) => "machine.query",
                Some(MachineOperation::Events(_)) => "machine.events",
                Some(MachineOperation::OpenStream(_)) => "machine.open_stream",
                Some(MachineOperation::ReadStream(_)) => "machine.read_stream",
                Some(MachineOperation::KeepStream(_)) => "machine.keep_stream",
                Some(MachineOperation::CloseStream(_)) => "machine.close_stream",
                None => "machine",
            },
            Self::Service(call) => &call.name,
        }
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        Asked { question: Some(self) }.encode_to_vec().into()
    }

    /// Reads a question. Fails if this version does not know it.
    pub(crate) fn read(bytes: Bytes) -> Result<Self, Error> {
        Asked::decode(bytes).ok().and_then(|asked| asked.question).ok_or_else(Error::unreadable)
    }
}

impl PeerResponse {
    pub(crate) fn into_bytes(self) -> Bytes {
        ResponseEnvelope { answer: Some(self) }.encode_to_vec().into()
    }

    /// Reads an answer. If the other host has failed, returns its error.
    pub(crate) fn read(bytes: Bytes) -> Result<Self, Error> {
        match ResponseEnvelope::decode(bytes).ok().and_then(|said| said.answer) {
            Some(Self::Failed(failed)) => Err(failed.into_error()),
            answer => answer.ok_or_else(Error::unreadable),
        }
    }

    /// Returns the answer that tells another host about an error.
    pub(crate) fn failed(error: Error) -> Self {
        let (refusal, moved_bucket) = match &error {
            Error::Registry(refusal) => (serde_json::to_string(refusal).ok(), None),
            Error::BucketMoved(bucket) => (None, Some(bucket.number().into())),
            _ => (None, None),
        };
        let Failure { kind, reason, message, retry_after, field, task, .. } = error.into();
        Self::Failed(Box::new(RemoteFailure {
            kind: ErrorKind::ALL.iter().position(|each| *each == kind).unwrap_or(0) as u32,
            reason: reason.into_owned(),
            message,
            retry_after_ms: retry_after.map(|wait| wait.as_millis() as u64),
            field,
            task: task.map(|id| id.to_string()),
            refusal,
            moved_bucket,
        }))
    }
}

impl RemoteFailure {
    fn into_error(self) -> Error {
        if let Some(refusal) = self.refusal.and_then(|json| serde_json::from_str(&json).ok()) {
            return Error::Registry(refusal);
        }
        if let Some(bucket) = self.moved_bucket.and_then(|number| BucketId::new(number.try_into().ok()?)) {
            return Error::BucketMoved(bucket);
        }
        let kind = ErrorKind::ALL.get(self.kind as usize).copied().unwrap_or(ErrorKind::Internal);
        match (kind, &*self.reason) {
            (_, reason::OUTCOME_UNKNOWN) => Error::Unknown,
            (_, reason::DISK_FULL) => Error::DiskFull,
            (_, reason::PEER_FAILED) => Error::Peer(kind, self.message),
            (ErrorKind::AlreadyExists, reason::INTERNAL) => Error::AnswerNotKept,
            _ => Error::from(Failure {
                retry_after: self.retry_after_ms.map(Duration::from_millis),
                field: self.field,
                task: self.task.and_then(|id| id.parse::<TaskId>().ok()).map(Box::new),
                ..Failure::new(kind, self.reason, self.message)
            }),
        }
    }
}

impl From<(ShardId, u64)> for OfShard {
    fn from((shard, number): (ShardId, u64)) -> Self {
        Self { shard: shard.0, number }
    }
}

impl From<OfShard> for (ShardId, u64) {
    fn from(OfShard { shard, number }: OfShard) -> Self {
        (ShardId(shard), number)
    }
}

/// Reads a registry that another host has sent, and checks it.
pub(crate) fn read_registry(bytes: &[u8]) -> Result<Registry, Error> {
    Registry::decode(bytes).ok().filter(|registry| registry.check().is_ok()).ok_or_else(Error::unreadable)
}

#[cfg(test)]
mod released;
#[cfg(test)]
mod tests;
