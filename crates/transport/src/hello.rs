//! The messages of the handshake: who the two hosts are, what the connection is for, and whether it is accepted.
//!
//! The hello of one host and the reply of the other begin with the same *envelope*, whose layout never changes. So a
//! host of any version can read any hello, and explain why it refuses. Later versions add fields to the end of the
//! body; older readers ignore them. `docs/FORMATS.md`, "Peer protocol", draws the layout.
//!
//! # Not here
//! - Who is accepted: see [`crate::PeerHandler::admit`].

use std::fmt;
use std::ops::RangeInclusive;

use bytes::{BufMut, BytesMut};
use z4_types::{ByteReader, ClusterId, HostId, cut};

use crate::foreign::ForeignProtocol;

/// The first bytes on every connection, in both directions.
pub(crate) const MAGIC: &[u8; 6] = b"z4peer";
/// The protocol versions that this program speaks.
pub(crate) const VERSIONS: RangeInclusive<u16> = 1..=1;
/// Length in bytes of the envelope: the part of a handshake message whose layout never changes.
pub(crate) const ENVELOPE_BYTES: usize = 16;
/// The largest body of a handshake message in bytes.
pub(crate) const BODY_BYTES_MAX: usize = 4_096;
/// The largest name or address in a handshake, in bytes. A DNS name with a port has at most 259.
pub const NAME_BYTES_MAX: usize = 512;
/// The longest text of a refusal in bytes. Longer ones are cut between two characters.
const TEXT_BYTES_MAX: usize = 512;
/// The largest encoded refusal in bytes, as it is sent at the end of a connection.
pub(crate) const REFUSAL_BYTES_MAX: usize = 1 + TEXT_BYTES_MAX;

/// There are two connections to each other host, for different messages. This says which of them is meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TrafficLane {
    /// Small messages that must not wait: heartbeats and votes.
    Urgent,
    /// All messages that are not urgent: log entries and snapshots.
    Bulk,
}

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionPurpose {
    /// The host that connects sends messages, until one side closes the connection.
    Lane(TrafficLane),
    /// A single request and its answer. Such connections are also allowed for hosts that are not members yet.
    Ask,
    /// Many requests and their answers, until one side closes the connection. Only for members.
    Calls,
}

/// Identifies a host. In a handshake, each host sends its identity to the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostIdentity {
    /// The id of the host's cluster. Zero if it does not belong to one yet.
    pub cluster: ClusterId,
    /// The name that the operator gave the cluster.
    pub cluster_name: String,
    /// The name of the host.
    pub host: HostId,
    /// A random number that was chosen when the host's data directory was created. If a host comes back with the
    /// same name but a new disk, this number is different.
    pub instance: u64,
    /// The address at which other hosts can reach this host, as host:port.
    pub address: String,
}

/// The first message of a handshake, from the host that connects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The protocol versions that the connecting host speaks.
    pub versions: RangeInclusive<u16>,
    /// The host that connects.
    pub identity: HostIdentity,
    /// The host that the sender wants to reach. `None`: any host.
    pub expects: Option<HostId>,
    /// What the connection is for.
    pub purpose: ConnectionPurpose,
}

/// The answer to a [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reply {
    /// The protocol version to use. For a refusal, all versions that the host speaks.
    pub versions: RangeInclusive<u16>,
    /// The host that answers. Also set for a refusal.
    pub identity: HostIdentity,
    /// Whether the connection is accepted. If not, the reason.
    pub verdict: Result<(), HandshakeRefusal>,
}

/// Why a host refuses another one, for programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RefusalReason {
    /// The hosts belong to different clusters.
    WrongCluster,
    /// The hosts have no protocol version in common.
    VersionUnsupported,
    /// The cluster never had a host of this name.
    UnknownHost,
    /// The host was removed from the cluster.
    Removed,
    /// A host of this name is known, but with another data directory.
    WrongInstance,
    /// The host that was reached at this address is not the expected one.
    NotForYou,
    /// Too many connections or requests are open.
    Busy,
    /// The host is stopping.
    Closing,
    /// The same host has connected again for the same lane, so the old connection is closed.
    Replaced,
    /// The received data was damaged or broke the rules of the protocol.
    Broken,
    /// A reason that only later versions know.
    Other(u8),
}

/// A refusal, with a reason for programs and a text for people.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}: {text}")]
pub struct HandshakeRefusal {
    /// The reason, for programs.
    pub reason: RefusalReason,
    /// The reason as a text for people: what was found, what was expected, and what to do.
    pub text: String,
}

/// Why received bytes are not a message of the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadHandshake {
    /// The bytes belong to another protocol.
    #[error("{0}")]
    Foreign(ForeignProtocol),
    /// The body has more bytes than any version of the protocol uses.
    #[error("a hello has {0} bytes, but at most {BODY_BYTES_MAX} are allowed")]
    TooLong(usize),
    /// The checksum of the message does not match.
    #[error("a hello does not match its checksum")]
    Checksum,
    /// The body of the message ends too early, or contains a text that is too long or not UTF-8.
    #[error("a hello is incomplete or contains an invalid text")]
    Body,
}

/// The first part of a handshake message. Its layout is the same in all versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Envelope {
    versions: RangeInclusive<u16>,
    /// Length in bytes of the body that follows.
    pub body_len: usize,
    seed: u32,
    crc: u32,
}

impl HandshakeRefusal {
    /// Creates a refusal.
    #[must_use]
    pub fn new(reason: RefusalReason, text: impl Into<String>) -> Self {
        Self { reason, text: text.into() }
    }

    /// Encodes the refusal as the body of the last frame of a connection.
    pub(crate) fn encode(&self) -> BytesMut {
        let text = cut(&self.text, TEXT_BYTES_MAX);
        let mut out = BytesMut::with_capacity(1 + text.len());
        out.put_u8(self.reason.code());
        out.put_slice(text.as_bytes());
        out
    }

    /// Decodes a refusal from the body of the last frame of a connection.
    pub(crate) fn decode(body: &[u8]) -> Self {
        match body.split_first() {
            Some((code, text)) => Self::new(RefusalReason::from_code(*code), String::from_utf8_lossy(text)),
            None => Self::new(RefusalReason::Closing, "the other host gave no reason"),
        }
    }
}

impl RefusalReason {
    const ALL: [Self; 10] = [
        Self::WrongCluster,
        Self::VersionUnsupported,
        Self::UnknownHost,
        Self::Removed,
        Self::WrongInstance,
        Self::NotForYou,
        Self::Busy,
        Self::Closing,
        Self::Replaced,
        Self::Broken,
    ];

    /// Returns the number that stands for this reason in a message. The number is never zero, because zero means
    /// "accepted".
    fn code(self) -> u8 {
        match self {
            Self::WrongCluster => 1,
            Self::VersionUnsupported => 2,
            Self::UnknownHost => 3,
            Self::Removed => 4,
            Self::WrongInstance => 5,
            Self::NotForYou => 6,
            Self::Busy => 7,
            Self::Closing => 8,
            Self::Replaced => 9,
            Self::Broken => 10,
            Self::Other(code) => code,
        }
    }

    fn from_code(code: u8) -> Self {
        Self::ALL.into_iter().find(|reason| reason.code() == code).unwrap_or(Self::Other(code))
    }
}

impl fmt::Display for RefusalReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WrongCluster => f.write_str("wrong cluster"),
            Self::VersionUnsupported => f.write_str("no common version"),
            Self::UnknownHost => f.write_str("unknown host"),
            Self::Removed => f.write_str("removed host"),
            Self::WrongInstance => f.write_str("wrong instance"),
            Self::NotForYou => f.write_str("wrong host"),
            Self::Busy => f.write_str("busy"),
            Self::Closing => f.write_str("closing"),
            Self::Replaced => f.write_str("replaced"),
            Self::Broken => f.write_str("broken connection"),
            Self::Other(code) => write!(f, "reason {code}"),
        }
    }
}

impl fmt::Display for TrafficLane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Urgent => "urgent",
            Self::Bulk => "bulk",
        })
    }
}

impl HostIdentity {
    /// Returns whether all names and addresses are short enough for a handshake.
    pub(crate) fn fits(&self) -> bool {
        [&self.cluster_name, &self.host.0, &self.address].iter().all(|name| name.len() <= NAME_BYTES_MAX)
            && !self.host.0.is_empty()
    }

    fn put(&self, body: &mut BytesMut) {
        assert!(self.fits(), "identities are checked before the first hello");
        body.put_u128_le(self.cluster.0);
        body.put_u64_le(self.instance);
        put_text(body, &self.cluster_name);
        put_text(body, &self.host.0);
        put_text(body, &self.address);
    }

    fn take(body: &mut ByteReader<'_>) -> Option<Self> {
        let cluster = ClusterId(body.u128("cluster").ok()?);
        let instance = body.u64("instance").ok()?;
        let (cluster_name, host, address) = (take_text(body)?, HostId(take_text(body)?), take_text(body)?);
        Some(Self { cluster, cluster_name, host, instance, address }).filter(Self::fits)
    }
}

impl ConnectionPurpose {
    fn code(self) -> u8 {
        match self {
            Self::Lane(TrafficLane::Urgent) => 1,
            Self::Lane(TrafficLane::Bulk) => 2,
            Self::Ask => 3,
            Self::Calls => 4,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        let all = [Self::Lane(TrafficLane::Urgent), Self::Lane(TrafficLane::Bulk), Self::Ask, Self::Calls];
        all.into_iter().find(|purpose| purpose.code() == code)
    }
}

impl Hello {
    /// Encodes the first message of a handshake.
    pub(crate) fn encode(&self) -> BytesMut {
        let mut body = BytesMut::with_capacity(256);
        body.put_u8(self.purpose.code());
        self.identity.put(&mut body);
        put_text(&mut body, self.expects.as_ref().map_or("", |host| &host.0));
        seal(&self.versions, &body)
    }

    /// Decodes the first message of a handshake from the body that follows `envelope`.
    ///
    /// # Errors
    /// Fails if the message is damaged or incomplete.
    pub(crate) fn decode(envelope: &Envelope, body: &[u8]) -> Result<Self, BadHandshake> {
        envelope.check(body)?;
        let body = &mut ByteReader::new(body);
        let mut read = || {
            let purpose = ConnectionPurpose::from_code(body.u8("purpose").ok()?)?;
            let identity = HostIdentity::take(body)?;
            let expects = Some(take_text(body)?).filter(|name| !name.is_empty()).map(HostId);
            Some(Self { versions: envelope.versions.clone(), identity, expects, purpose })
        };
        read().ok_or(BadHandshake::Body)
    }
}

impl Reply {
    /// Encodes the reply in a handshake.
    pub(crate) fn encode(&self) -> BytesMut {
        let mut body = BytesMut::with_capacity(256);
        let (code, text) = match &self.verdict {
            Ok(()) => (0, ""),
            Err(refusal) => (refusal.reason.code(), cut(&refusal.text, TEXT_BYTES_MAX)),
        };
        body.put_u8(code);
        self.identity.put(&mut body);
        put_text(&mut body, text);
        seal(&self.versions, &body)
    }

    /// Decodes the reply in a handshake from the body that follows `envelope`.
    ///
    /// # Errors
    /// Fails if the message is damaged or incomplete.
    pub(crate) fn decode(envelope: &Envelope, body: &[u8]) -> Result<Self, BadHandshake> {
        envelope.check(body)?;
        let body = &mut ByteReader::new(body);
        let mut read = || {
            let code = body.u8("verdict").ok()?;
            let identity = HostIdentity::take(body)?;
            let text = take_text(body)?;
            let verdict = if code == 0 {
                Ok(())
            } else {
                Err(HandshakeRefusal::new(RefusalReason::from_code(code), text))
            };
            Some(Self { versions: envelope.versions.clone(), identity, verdict })
        };
        read().ok_or(BadHandshake::Body)
    }
}

impl Envelope {
    /// Reads the first part of a handshake message, which has the same layout in all versions.
    ///
    /// # Errors
    /// Fails if the data belongs to another protocol or announces a body that is too long.
    pub(crate) fn read(bytes: &[u8; ENVELOPE_BYTES]) -> Result<Self, BadHandshake> {
        if &bytes[..6] != MAGIC {
            return Err(BadHandshake::Foreign(ForeignProtocol::of(bytes)));
        }
        let half = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
        let body_len = usize::from(half(10));
        if body_len > BODY_BYTES_MAX {
            return Err(BadHandshake::TooLong(body_len));
        }
        let crc = u32::from_le_bytes([bytes[12], bytes[13], bytes[14], bytes[15]]);
        Ok(Self { versions: half(6)..=half(8), body_len, seed: crc32c::crc32c(&bytes[..12]), crc })
    }

    fn check(&self, body: &[u8]) -> Result<(), BadHandshake> {
        if crc32c::crc32c_append(self.seed, body) == self.crc { Ok(()) } else { Err(BadHandshake::Checksum) }
    }
}

/// Returns the highest protocol version that both hosts speak.
pub(crate) fn common(ours: &RangeInclusive<u16>, theirs: &RangeInclusive<u16>) -> Option<u16> {
    let highest = *ours.end().min(theirs.end());
    (ours.contains(&highest) && theirs.contains(&highest)).then_some(highest)
}

fn seal(versions: &RangeInclusive<u16>, body: &[u8]) -> BytesMut {
    let mut out = BytesMut::with_capacity(ENVELOPE_BYTES + body.len());
    out.put_slice(MAGIC);
    out.put_u16_le(*versions.start());
    out.put_u16_le(*versions.end());
    out.put_u16_le(u16::try_from(body.len()).expect("names and texts are bounded"));
    let crc = crc32c::crc32c_append(crc32c::crc32c(&out), body);
    out.put_u32_le(crc);
    out.put_slice(body);
    out
}

fn put_text(body: &mut BytesMut, text: &str) {
    body.put_u16_le(u16::try_from(text.len()).expect("names and texts are bounded"));
    body.put_slice(text.as_bytes());
}

fn take_text(body: &mut ByteReader<'_>) -> Option<String> {
    let len = body.u16("length").ok()?;
    body.text(len.into(), "text").ok().map(String::from)
}

#[cfg(test)]
mod tests;
