//! Questions that hosts ask each other, besides the messages of their replicas: who are you, join this cluster, may I
//! join, please propose this, what time is it. The bytes are described in `docs/FORMATS.md`, "Questions between
//! hosts".
//!
//! # Not here
//! - Asking and answering: `cluster/`. Who asks: the handshake of the connection tells.

use bytes::Bytes;
use z4_multiraft::Fullness;
use z4_registry::{Refusal, Registry};
use z4_tasks::{LinkAnswer, LinkStep, MoveState, MoveStep};
use z4_types::{HostId, Index, Kind, Millis, RequestId, ShardId, ShardKind};

use crate::disks::{Hanging, HostDisk};
use crate::machine_calls::Request;
use crate::shard_call::Call;

const VERSION: u8 = 1;

/// A question from one host to another.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a call has only one, and none is stored")]
pub(crate) enum Question {
    /// Asks the other host who it is.
    Greet,
    /// Tells the other host that it is now a member of the cluster with this registry.
    Adopt(Registry),
    /// Asks the other host to make the asking host a member of the cluster.
    Join {
        /// The address at which other hosts reach the asking host, as host:port.
        address: String,
    },
    /// Asks the leader of a shard to propose a command.
    Propose(ShardId, Request),
    /// Asks the leader of a shard to answer a question about its data.
    Query(ShardId, Bytes),
    /// Asks the other host's replica of a shard to answer a call.
    Call(ShardId, Call),
    /// Asks for the leaders of all shards of which the other host has replicas.
    Leaders,
    /// Asks for the time on the other host's wall clock.
    Clock,
    /// Asks for the registry that the other host knows. Only members get an answer.
    Registry,
    /// Asks how full the other host's disk is.
    Disk,
    /// Asks the other host to hand over a shard to the replica with this id, if it leads the shard.
    HandOver(ShardId, u64),
    /// Asks the leader of a task shard to propose a step of moving buckets.
    Move(ShardId, Box<MoveStep>),
    /// Asks the leader of a task shard to propose a step of linking tasks.
    Link(ShardId, LinkStep),
}

/// An answer to another host's [`Question`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a call has only one, and none is stored")]
pub(crate) enum Answer {
    /// What the other host says about itself, in reply to `Greet`.
    Greeting(Greeting),
    /// The other host has done what it was asked to do.
    Done,
    /// The answer of a state machine.
    Answered(z4_multiraft::Answer),
    /// The host that asked is a member of the cluster with this registry.
    Registry(Registry),
    /// The registry has refused the change.
    Refused(Refusal),
    /// Another host leads the shard. The value is the name of that host and its address for other hosts, if they
    /// are known.
    Elsewhere(Option<(HostId, String)>),
    /// The command was proposed, but the result is not known.
    Unknown,
    /// The other host has done nothing, for this reason.
    Failed(Kind, String),
    /// The leader of each shard, as a replica id.
    Leaders(Vec<(ShardId, u64)>),
    /// The time of the host's wall clock.
    Clock(Millis),
    /// The state of a task shard after a step of moving buckets.
    MoveState(Box<MoveState>),
    /// The answer of a task shard to a step of linking tasks.
    Linked(LinkAnswer),
    /// How full the host's disk is, and which of its state machines hang.
    Disk(HostDisk, Hanging),
}

/// What a host says about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Greeting {
    /// Whether the host belongs to a cluster. The handshake tells which one.
    pub(crate) member: bool,
    /// The instance id of the asker according to this host's registry, or 0.
    pub(crate) your_instance: u64,
    /// Whether the host knows a leader of shard 0.
    pub(crate) led: bool,
}

/// An error: the bytes are not a question or an answer that this version knows.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the message of another host cannot be read: {0}; do both hosts run versions of z4 that work together?"
)]
pub(crate) struct Malformed(&'static str);

impl Question {
    /// Returns the bytes of the question.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        match self {
            Self::Greet => out.push(1),
            Self::Adopt(registry) => {
                out.push(2);
                put(&mut out, &registry.encode());
            }
            Self::Join { address } => {
                out.push(3);
                put(&mut out, address.as_bytes());
            }
            Self::Propose(shard, Request { command, grows, id }) => {
                out.push(4);
                out.extend_from_slice(&shard.0.to_le_bytes());
                out.extend_from_slice(&[u8::from(*grows), u8::from(id.is_some())]);
                out.extend_from_slice(&id.map_or(0, |id| id.0).to_le_bytes());
                put(&mut out, command);
            }
            Self::Query(shard, question) => {
                out.push(9);
                out.extend_from_slice(&shard.0.to_le_bytes());
                put(&mut out, question);
            }
            Self::Call(shard, call) => {
                out.push(20);
                out.extend_from_slice(&shard.0.to_le_bytes());
                call.encode(&mut out);
            }
            Self::Move(shard, step) => {
                out.push(40);
                out.extend_from_slice(&shard.0.to_le_bytes());
                step.write(&mut out);
            }
            Self::Link(shard, step) => {
                out.push(41);
                out.extend_from_slice(&shard.0.to_le_bytes());
                step.write(&mut out);
            }
            Self::Leaders => out.push(5),
            Self::Clock => out.push(6),
            Self::Registry => out.push(7),
            Self::Disk => out.push(8),
            Self::HandOver(shard, replica) => {
                out.push(30);
                out.extend_from_slice(&shard.0.to_le_bytes());
                out.extend_from_slice(&replica.to_le_bytes());
            }
        }
        out
    }

    /// Reads the bytes of a question.
    ///
    /// # Errors
    /// If they are not a question that this version knows.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut input = Input::versioned(bytes)?;
        let question = match input.u8()? {
            1 => Self::Greet,
            2 => Self::Adopt(input.registry()?),
            3 => Self::Join { address: input.text()? },
            4 => {
                let (shard, grows, has_id) = (ShardId(input.u32()?), input.flag()?, input.flag()?);
                let id = Some(RequestId(input.u128()?)).filter(|_| has_id);
                Self::Propose(shard, Request { command: input.copied()?, grows, id })
            }
            5 => Self::Leaders,
            6 => Self::Clock,
            7 => Self::Registry,
            8 => Self::Disk,
            30 => Self::HandOver(ShardId(input.u32()?), input.u64()?),
            9 => Self::Query(ShardId(input.u32()?), input.copied()?),
            20 => {
                let shard = ShardId(input.u32()?);
                let call = Call::decode(Bytes::copy_from_slice(std::mem::take(&mut input.0)));
                Self::Call(shard, call.ok_or(Malformed("this call to a shard is unknown"))?)
            }
            40 => {
                let (shard, step) = (ShardId(input.u32()?), MoveStep::decode(std::mem::take(&mut input.0)));
                Self::Move(shard, Box::new(step.map_err(|_| Malformed("a step of a move"))?))
            }
            41 => {
                let (shard, step) = (ShardId(input.u32()?), LinkStep::decode(std::mem::take(&mut input.0)));
                Self::Link(shard, step.map_err(|_| Malformed("a step of a link"))?)
            }
            _ => return Err(Malformed("this question is unknown")),
        };
        input.end()?;
        Ok(question)
    }
}

impl Answer {
    /// Returns the bytes of the answer.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        match self {
            Self::Greeting(Greeting { member, your_instance, led }) => {
                out.extend_from_slice(&[1, u8::from(*member)]);
                out.extend_from_slice(&your_instance.to_le_bytes());
                out.push(u8::from(*led));
            }
            Self::Done => out.push(2),
            Self::Registry(registry) => {
                out.push(3);
                put(&mut out, &registry.encode());
            }
            Self::Refused(refusal) => {
                out.push(4);
                put_refusal(&mut out, refusal);
            }
            Self::Elsewhere(leader) => {
                out.push(5);
                let (host, address) =
                    leader.as_ref().map_or(("", ""), |(host, address)| (host.0.as_str(), address));
                put(&mut out, host.as_bytes());
                put(&mut out, address.as_bytes());
            }
            Self::MoveState(state) => {
                out.push(40);
                put(&mut out, &state.encode());
            }
            Self::Linked(answer) => {
                out.push(41);
                answer.write(&mut out);
            }
            Self::Unknown => out.push(6),
            Self::Failed(kind, text) => {
                out.extend_from_slice(&[7, kind_number(*kind)]);
                put(&mut out, text.as_bytes());
            }
            Self::Leaders(leaders) => {
                out.push(8);
                out.extend_from_slice(&count(leaders.len()));
                for (shard, replica) in leaders {
                    out.extend_from_slice(&shard.0.to_le_bytes());
                    out.extend_from_slice(&replica.to_le_bytes());
                }
            }
            Self::Clock(wall) => {
                out.push(9);
                out.extend_from_slice(&wall.0.to_le_bytes());
            }
            Self::Disk(HostDisk { fullness, left }, hanging) => {
                out.extend_from_slice(&[10, *fullness as u8]);
                out.extend_from_slice(&left.to_le_bytes());
                out.extend_from_slice(&count(hanging.len()));
                for (shard, seconds) in hanging {
                    out.extend_from_slice(&shard.0.to_le_bytes());
                    out.extend_from_slice(&seconds.to_le_bytes());
                }
            }
            Self::Answered(z4_multiraft::Answer { index, bytes }) => {
                out.push(11);
                out.extend_from_slice(&index.0.to_le_bytes());
                put(&mut out, bytes);
            }
        }
        out
    }

    /// Reads the bytes of an answer.
    ///
    /// # Errors
    /// If they are not an answer that this version knows.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut input = Input::versioned(bytes)?;
        let answer = match input.u8()? {
            1 => Self::Greeting(Greeting {
                member: input.flag()?,
                your_instance: input.u64()?,
                led: input.flag()?,
            }),
            2 => Self::Done,
            3 => Self::Registry(input.registry()?),
            4 => Self::Refused(input.refusal()?),
            5 => {
                let (host, address) = (input.host()?, input.text()?);
                Self::Elsewhere((!host.0.is_empty()).then_some((host, address)))
            }
            6 => Self::Unknown,
            7 => Self::Failed(input.kind()?, input.text()?),
            8 => {
                let mut leaders = Vec::new();
                for _ in 0..input.u32()? {
                    leaders.push((ShardId(input.u32()?), input.u64()?));
                }
                Self::Leaders(leaders)
            }
            9 => Self::Clock(Millis(input.u64()?)),
            10 => {
                let fullness = input.u8()?;
                let fullness = Fullness::from_number(fullness).ok_or(Malformed("an unknown fullness"))?;
                let disk = HostDisk { fullness, left: input.u64()? };
                let hanging = (0..input.u32()?).map(|_| Ok((ShardId(input.u32()?), input.u64()?)));
                Self::Disk(disk, hanging.collect::<Result<_, Malformed>>()?)
            }
            11 => {
                let index = Index(input.u64()?);
                Self::Answered(z4_multiraft::Answer { index, bytes: input.copied()? })
            }
            40 => Self::MoveState(Box::new(
                MoveState::decode(input.bytes()?).map_err(|_| Malformed("the state of a move"))?,
            )),
            41 => Self::Linked(
                LinkAnswer::decode(std::mem::take(&mut input.0))
                    .map_err(|_| Malformed("an answer to a link"))?,
            ),
            _ => return Err(Malformed("this answer is unknown")),
        };
        input.end()?;
        Ok(answer)
    }
}

/// All kinds of errors. Their numbers in messages start with 1.
const KINDS: [Kind; 10] = [
    Kind::Invalid,
    Kind::Unsupported,
    Kind::NotFound,
    Kind::AlreadyExists,
    Kind::Conflict,
    Kind::Unavailable,
    Kind::Overloaded,
    Kind::OutcomeUnknown,
    Kind::Corrupt,
    Kind::Internal,
];

fn kind_number(kind: Kind) -> u8 {
    let at = KINDS.iter().position(|each| *each == kind).unwrap_or(KINDS.len() - 1);
    at as u8 + 1
}

fn put_refusal(out: &mut Vec<u8>, refusal: &Refusal) {
    let (number, texts, tail): (u8, Vec<&str>, Vec<u8>) = match refusal {
        Refusal::Invalid(text) => (1, vec![text], Vec::new()),
        Refusal::NotFound(host) => (2, vec![&host.0], Vec::new()),
        Refusal::AlreadyMember { host, address } => (3, vec![&host.0, address], Vec::new()),
        Refusal::AddressInUse { address, host } => (4, vec![address, &host.0], Vec::new()),
        Refusal::LastVoter(host) => (5, vec![&host.0], Vec::new()),
        Refusal::WrongInstance(host) => (6, vec![&host.0], Vec::new()),
        Refusal::Removed(host) => (7, vec![&host.0], Vec::new()),
        Refusal::StillMoving(shard) => (8, Vec::new(), shard.0.to_le_bytes().to_vec()),
        Refusal::DiskNeeded { host, shard } => (9, vec![&host.0], shard.0.to_le_bytes().to_vec()),
        Refusal::TooManyHosts(hosts) => (10, Vec::new(), (*hosts as u64).to_le_bytes().to_vec()),
        Refusal::NoPolicy(pattern) => (11, vec![pattern], Vec::new()),
        Refusal::TooManyPolicies(policies) => (12, Vec::new(), (*policies as u64).to_le_bytes().to_vec()),
        Refusal::TooManyShards(shards) => (13, Vec::new(), (*shards as u64).to_le_bytes().to_vec()),
        Refusal::ShardExists { name, existing, requested } => {
            (14, vec![name, existing, requested], Vec::new())
        }
        Refusal::NoShard(shard) => (15, Vec::new(), shard.0.to_le_bytes().to_vec()),
        Refusal::Unplaceable { name, why } => (16, vec![name, why], Vec::new()),
        Refusal::ReplicaExists { host, shard } => (17, vec![&host.0], shard.0.to_le_bytes().to_vec()),
        Refusal::NoReplica { host, shard } => (18, vec![&host.0], shard.0.to_le_bytes().to_vec()),
        Refusal::TooManyMoves => (19, Vec::new(), Vec::new()),
        Refusal::ChangesGone { oldest } => (20, Vec::new(), oldest.to_le_bytes().to_vec()),
        Refusal::UnknownKind { kind, known } => (21, vec![known, kind.as_str()], Vec::new()),
        // A newer version may have refusals without a number here. At least their text is kept.
        other => return put_refusal(out, &Refusal::Invalid(other.to_string())),
    };
    out.push(number);
    texts.iter().for_each(|text| put(out, text.as_bytes()));
    out.extend_from_slice(&tail);
}

fn count(count: usize) -> [u8; 4] {
    u32::try_from(count).expect("what hosts say is short").to_le_bytes()
}

fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&count(bytes.len()));
    out.extend_from_slice(bytes);
}

/// The bytes of a message. Fields are read from the front.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn versioned(bytes: &'a [u8]) -> Result<Self, Malformed> {
        match bytes.split_first() {
            Some((&VERSION, rest)) => Ok(Self(rest)),
            Some(_) => Err(Malformed("another version")),
            None => Err(Malformed("no bytes")),
        }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (head, tail) = self.0.split_first_chunk::<N>().ok_or(Malformed("cut short"))?;
        self.0 = tail;
        Ok(*head)
    }

    fn u8(&mut self) -> Result<u8, Malformed> {
        self.array().map(|[byte]| byte)
    }

    fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_le_bytes)
    }

    fn u128(&mut self) -> Result<u128, Malformed> {
        self.array().map(u128::from_le_bytes)
    }

    fn flag(&mut self) -> Result<bool, Malformed> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed("neither yes nor no")),
        }
    }

    fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let length = self.u32()? as usize;
        let (head, tail) = self.0.split_at_checked(length).ok_or(Malformed("cut short"))?;
        self.0 = tail;
        Ok(head)
    }

    fn copied(&mut self) -> Result<Bytes, Malformed> {
        self.bytes().map(Bytes::copy_from_slice)
    }

    fn text(&mut self) -> Result<String, Malformed> {
        String::from_utf8(self.bytes()?.to_vec()).map_err(|_| Malformed("text that is not UTF-8"))
    }

    fn host(&mut self) -> Result<HostId, Malformed> {
        self.text().map(HostId)
    }

    fn registry(&mut self) -> Result<Registry, Malformed> {
        let registry = Registry::decode(self.bytes()?)
            .map_err(|_| Malformed("this version cannot read the registry"))?;
        registry.check().map_err(|_| Malformed("the registry breaks its own rules"))?;
        Ok(registry)
    }

    fn kind(&mut self) -> Result<Kind, Malformed> {
        let number = usize::from(self.u8()?);
        number.checked_sub(1).and_then(|at| KINDS.get(at)).copied().ok_or(Malformed("an unknown kind"))
    }

    fn refusal(&mut self) -> Result<Refusal, Malformed> {
        Ok(match self.u8()? {
            1 => Refusal::Invalid(self.text()?),
            2 => Refusal::NotFound(self.host()?),
            3 => Refusal::AlreadyMember { host: self.host()?, address: self.text()? },
            4 => Refusal::AddressInUse { address: self.text()?, host: self.host()? },
            5 => Refusal::LastVoter(self.host()?),
            6 => Refusal::WrongInstance(self.host()?),
            7 => Refusal::Removed(self.host()?),
            8 => Refusal::StillMoving(ShardId(self.u32()?)),
            9 => Refusal::DiskNeeded { host: self.host()?, shard: ShardId(self.u32()?) },
            10 => Refusal::TooManyHosts(usize::try_from(self.u64()?).unwrap_or(usize::MAX)),
            11 => Refusal::NoPolicy(self.text()?),
            12 => Refusal::TooManyPolicies(usize::try_from(self.u64()?).unwrap_or(usize::MAX)),
            13 => Refusal::TooManyShards(usize::try_from(self.u64()?).unwrap_or(usize::MAX)),
            14 => {
                Refusal::ShardExists { name: self.text()?, existing: self.text()?, requested: self.text()? }
            }
            15 => Refusal::NoShard(ShardId(self.u32()?)),
            16 => Refusal::Unplaceable { name: self.text()?, why: self.text()? },
            17 => Refusal::ReplicaExists { host: self.host()?, shard: ShardId(self.u32()?) },
            18 => Refusal::NoReplica { host: self.host()?, shard: ShardId(self.u32()?) },
            19 => Refusal::TooManyMoves,
            20 => Refusal::ChangesGone { oldest: self.u64()? },
            21 => Refusal::UnknownKind {
                known: self.text()?,
                kind: ShardKind::new(&self.text()?).map_err(|_| Malformed("a kind of shard"))?,
            },
            _ => return Err(Malformed("this reason for a refusal is unknown")),
        })
    }

    fn end(self) -> Result<(), Malformed> {
        if self.0.is_empty() { Ok(()) } else { Err(Malformed("bytes left over")) }
    }
}

#[cfg(test)]
mod tests;
