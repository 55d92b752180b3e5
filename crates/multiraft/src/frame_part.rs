//! What the drivers of two hosts send each other: parts, which are packed into frames (`docs/FORMATS.md`, "Driver
//! frame").
//!
//! # Invariants
//! - Any bytes can be read without a panic. The first part that cannot be understood ends the frame, but the parts
//!   before it are used.
//!
//! # Not here
//! - Checksums, and the order of frames: `z4-transport`. The content of consensus messages: `z4-consensus`.

use bytes::{Buf as _, Bytes};
use z4_consensus::Message;
use z4_types::{Index, ShardId};

use crate::hibernation::{CLAIMS_MAX, Heartbeat, IdleClaim};
use crate::host_health::{HealthReport, LinkProbe};

mod healing;
#[cfg(test)]
mod released;

pub(crate) use healing::{FailureReport, HealingMessage};

const VERSION: u8 = 1;
/// How many bytes the header of a part has: its kind, its shard, and its length.
const HEAD_BYTES: usize = 9;

const MESSAGE: u8 = 1;
const OFFER: u8 = 2;
const WANT: u8 = 3;
const CHUNK: u8 = 4;
const DIGEST: u8 = 5;
const HEARTBEAT: u8 = 6;
const COMPARE: u8 = 7;
const HEALING: u8 = 8;
const HEALTH: u8 = 9;
const PROBE: u8 = 10;

/// The frame is not from a driver of a version that this program can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a driver's frame: {0}")]
pub(crate) struct BadFrame(&'static str);

/// A message from one replica to another.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum FramePart {
    /// A message of the consensus engine.
    Message(Message),
    /// A snapshot is available. The message of the consensus engine says which one, and `stream` is the number under
    /// which its rows are sent. They have about `bytes`.
    Offer { stream: u64, bytes: u64, message: Message },
    /// The receiver of a snapshot has all chunks before `next` and wants more. If `again` is set, later chunks were
    /// lost and must be sent again.
    Want { to: u64, from: u64, stream: u64, next: u32, again: bool },
    /// A chunk with rows of a snapshot.
    Chunk { to: u64, bytes: Bytes },
    /// The digest of the sender's state at an index.
    Digest { to: u64, index: Index, digest: u64 },
    /// The same for a user's state machine, whose replicas all compare with each other. `is_backed` says whether
    /// most voters agree with the sender.
    Compare { to: u64, from: u64, index: Index, digest: u64, is_backed: bool },
    /// The heartbeat of all idle shards. It is for the host, not for one of its replicas.
    Heartbeat(Heartbeat),
    /// A message about forks or damage.
    Healing { to: u64, from: u64, what: HealingMessage },
    /// How well the sender's host does its work. It is for the host.
    Health(HealthReport),
    /// A test of the bulk lane. It is for the host.
    Probe(LinkProbe),
}

impl FramePart {
    /// Returns whether the part must not wait behind large ones.
    pub(crate) fn is_urgent(&self) -> bool {
        match self {
            Self::Message(message) => message.is_urgent(),
            Self::Chunk { .. } | Self::Probe(_) => false,
            Self::Healing { what, .. } => what.is_urgent(),
            Self::Offer { .. }
            | Self::Want { .. }
            | Self::Digest { .. }
            | Self::Compare { .. }
            | Self::Health(_)
            | Self::Heartbeat(_) => true,
        }
    }

    /// Returns the id of the replica that this part is sent to, or 0 if it is for the host.
    pub(crate) fn to(&self) -> u64 {
        match self {
            Self::Message(message) | Self::Offer { message, .. } => message.to(),
            Self::Want { to, .. }
            | Self::Chunk { to, .. }
            | Self::Digest { to, .. }
            | Self::Healing { to, .. }
            | Self::Compare { to, .. } => *to,
            Self::Heartbeat(_) | Self::Health(_) | Self::Probe(_) => 0,
        }
    }

    /// Returns the id of the replica that sends this part, if the part contains that.
    pub(crate) fn from(&self) -> Option<u64> {
        match self {
            Self::Message(message) | Self::Offer { message, .. } => Some(message.from()),
            Self::Want { from, .. } | Self::Healing { from, .. } | Self::Compare { from, .. } => Some(*from),
            Self::Chunk { .. }
            | Self::Digest { .. }
            | Self::Heartbeat(_)
            | Self::Health(_)
            | Self::Probe(_) => None,
        }
    }

    /// Appends the part to a frame. An empty frame first gets its version.
    pub(crate) fn encode(&self, shard: ShardId, frame: &mut Vec<u8>) {
        if frame.is_empty() {
            frame.push(VERSION);
        }

        let kind = match self {
            Self::Message(_) => MESSAGE,
            Self::Offer { .. } => OFFER,
            Self::Want { .. } => WANT,
            Self::Chunk { .. } => CHUNK,
            Self::Digest { .. } => DIGEST,
            Self::Compare { .. } => COMPARE,
            Self::Heartbeat(_) => HEARTBEAT,
            Self::Healing { .. } => HEALING,
            Self::Health(_) => HEALTH,
            Self::Probe(_) => PROBE,
        };

        // The body is encoded in place to save a copy, so its length is filled in afterwards.
        frame.push(kind);
        frame.extend_from_slice(&shard.0.to_le_bytes());
        let length_at = frame.len();
        frame.extend_from_slice(&[0; 4]);

        match self {
            Self::Message(message) => message.encode(frame),
            Self::Health(report) => report.put(frame),
            Self::Probe(probe) => probe.put(frame),
            Self::Healing { to, from, what } => {
                frame.extend_from_slice([*to, *from].map(u64::to_le_bytes).as_flattened());
                what.put(shard, frame);
            }
            Self::Offer { stream, bytes, message } => {
                frame.extend_from_slice([*stream, *bytes].map(u64::to_le_bytes).as_flattened());
                message.encode(frame);
            }
            Self::Want { to, from, stream, next, again } => {
                for number in [to, from, stream] {
                    frame.extend_from_slice(&number.to_le_bytes());
                }
                frame.extend_from_slice(&next.to_le_bytes());
                frame.push(u8::from(*again));
            }
            Self::Chunk { to, bytes } => {
                frame.extend_from_slice(&to.to_le_bytes());
                frame.extend_from_slice(bytes);
            }
            Self::Digest { to, index, digest } => {
                for number in [*to, index.0, *digest] {
                    frame.extend_from_slice(&number.to_le_bytes());
                }
            }
            Self::Compare { to, from, index, digest, is_backed } => {
                frame.extend_from_slice([*to, *from, index.0, *digest].map(u64::to_le_bytes).as_flattened());
                frame.push(u8::from(*is_backed));
            }
            Self::Heartbeat(Heartbeat { digest, known, claims }) => {
                frame.extend_from_slice(&digest.to_le_bytes());
                frame.extend_from_slice(&known.to_le_bytes());
                for claim in claims {
                    frame.extend_from_slice(&claim.shard.0.to_le_bytes());
                    frame.extend_from_slice(&claim.hash.to_le_bytes());
                }
            }
        }

        let length = frame.len() - length_at - 4;
        let length = u32::try_from(length).expect("a part is far below 4 GiB");
        frame[length_at..length_at + 4].copy_from_slice(&length.to_le_bytes());
    }
}

/// Iterates over the parts of a frame.
pub(crate) struct FrameParts {
    rest: Bytes,
}

impl FrameParts {
    /// Starts to read a frame.
    ///
    /// # Errors
    /// If the frame has another version.
    pub(crate) fn new(mut frame: Bytes) -> Result<Self, BadFrame> {
        if frame.try_get_u8() != Ok(VERSION) {
            return Err(BadFrame("unknown version"));
        }
        Ok(Self { rest: frame })
    }

    fn next_part(&mut self) -> Result<(ShardId, FramePart), BadFrame> {
        if self.rest.len() < HEAD_BYTES {
            return Err(BadFrame("cut in a part's head"));
        }
        let (kind, shard) = (self.rest.get_u8(), ShardId(self.rest.get_u32_le()));
        let length = self.rest.get_u32_le() as usize;
        if length > self.rest.len() {
            return Err(BadFrame("cut in a part"));
        }
        let mut bytes = self.rest.split_to(length);
        let part = read(kind, shard, &mut bytes).ok_or(BadFrame("a part that is none"))?;
        if bytes.is_empty() { Ok((shard, part)) } else { Err(BadFrame("a part that is too long")) }
    }
}

fn read(kind: u8, shard: ShardId, bytes: &mut Bytes) -> Option<FramePart> {
    match kind {
        MESSAGE => Some(FramePart::Message(Message::decode(bytes).ok()?)),

        // The transfer of a snapshot. Whoever takes an offer relies on its mark.
        OFFER => {
            let stream = bytes.try_get_u64_le().ok()?;
            let size = bytes.try_get_u64_le().ok()?;
            let message = Message::decode(bytes).ok()?;
            message.snapshot().is_some().then_some(FramePart::Offer { stream, bytes: size, message })
        }
        WANT => {
            let mut number = || bytes.try_get_u64_le().ok();
            let to = number()?;
            let from = number()?;
            let stream = number()?;
            let next = bytes.try_get_u32_le().ok()?;
            let again = bytes.try_get_u8().ok()?;
            (again <= 1).then_some(FramePart::Want { to, from, stream, next, again: again == 1 })
        }
        CHUNK => {
            let to = bytes.try_get_u64_le().ok()?;
            Some(FramePart::Chunk { to, bytes: bytes.split_off(0) })
        }

        // Comparing and healing replicas.
        DIGEST => {
            let mut number = || bytes.try_get_u64_le().ok();
            Some(FramePart::Digest { to: number()?, index: Index(number()?), digest: number()? })
        }
        COMPARE => {
            let mut number = || bytes.try_get_u64_le().ok();
            let to = number()?;
            let from = number()?;
            let index = Index(number()?);
            let digest = number()?;
            let is_backed = bytes.try_get_u8().ok()?;
            (is_backed <= 1).then_some(FramePart::Compare {
                to,
                from,
                index,
                digest,
                is_backed: is_backed == 1,
            })
        }
        HEALING => {
            let to = bytes.try_get_u64_le().ok()?;
            let from = bytes.try_get_u64_le().ok()?;
            Some(FramePart::Healing {
                to,
                from,
                what: HealingMessage::read(shard, &bytes.split_off(0)).ok()?,
            })
        }

        // The claims have no count. The limit bounds what a peer can make us allocate.
        HEARTBEAT => {
            let digest = bytes.try_get_u64_le().ok()?;
            let known = bytes.try_get_u64_le().ok()?;
            let mut claims = Vec::new();
            while !bytes.is_empty() && claims.len() < CLAIMS_MAX {
                let shard = ShardId(bytes.try_get_u32_le().ok()?);
                claims.push(IdleClaim { shard, hash: bytes.try_get_u64_le().ok()? });
            }
            Some(FramePart::Heartbeat(Heartbeat { digest, known, claims }))
        }

        HEALTH => HealthReport::read(bytes).map(FramePart::Health),
        PROBE => LinkProbe::read(bytes).map(FramePart::Probe),
        _ => None,
    }
}

impl Iterator for FrameParts {
    type Item = Result<(ShardId, FramePart), BadFrame>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let part = self.next_part();
        if part.is_err() {
            self.rest.clear();
        }
        Some(part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts() -> Vec<(ShardId, FramePart)> {
        vec![
            (ShardId(1), FramePart::Want { to: 1, from: 2, stream: 3, next: 4, again: true }),
            (ShardId(2), FramePart::Chunk { to: 7, bytes: Bytes::from_static(b"rows") }),
            (ShardId(0), FramePart::Digest { to: 9, index: Index(256), digest: u64::MAX }),
            (ShardId(3), FramePart::Compare { to: 1, from: 2, index: Index(3), digest: 4, is_backed: true }),
        ]
    }

    fn frame() -> Vec<u8> {
        let mut frame = Vec::new();
        parts().iter().for_each(|(shard, part)| part.encode(*shard, &mut frame));
        frame
    }

    #[test]
    fn parts_survive_a_frame_and_have_their_golden_bytes() {
        let frame = frame();
        #[rustfmt::skip]
        let want = [
            1,
            3, 1, 0, 0, 0, 29, 0, 0, 0,
            1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 1,
            4, 2, 0, 0, 0, 12, 0, 0, 0,
            7, 0, 0, 0, 0, 0, 0, 0, b'r', b'o', b'w', b's',
        ];
        assert_eq!(frame[..want.len()], want);
        let read: Result<Vec<_>, _> = FrameParts::new(frame.into()).expect("our version").collect();
        assert_eq!(read, Ok(parts()));
    }

    #[test]
    fn a_heartbeat_has_its_golden_bytes() {
        let claims = vec![IdleClaim { shard: ShardId(7), hash: 3 }];
        let part = FramePart::Heartbeat(Heartbeat { digest: 3, known: 4, claims });
        let mut frame = Vec::new();
        part.encode(ShardId(0), &mut frame);
        #[rustfmt::skip]
        assert_eq!(frame, [
            1,
            6, 0, 0, 0, 0, 28, 0, 0, 0,
            3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0,
            7, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0,
        ]);
        let read: Vec<_> = FrameParts::new(frame.into()).expect("our version").collect();
        assert_eq!(read, [Ok((ShardId(0), part))]);
    }

    #[test]
    fn a_damaged_frame_gives_what_came_before_the_damage_and_then_ends() {
        let frame = frame();
        assert!(FrameParts::new(Bytes::new()).is_err() && FrameParts::new(Bytes::from_static(&[2])).is_err());
        for cut in 1..frame.len() {
            let read: Vec<_> =
                FrameParts::new(Bytes::copy_from_slice(&frame[..cut])).expect("our version").collect();
            let good = read.iter().filter(|part| part.is_ok()).count();
            assert!(good < 4 && read.len() <= good + 1, "cut at {cut}: {read:?}");
        }
        for at in 1..frame.len() {
            let mut bytes = frame.clone();
            bytes[at] ^= 0x80;
            // Whatever the bytes mean now, reading them ends.
            assert!(FrameParts::new(bytes.into()).expect("our version").count() <= 4);
        }
    }
}
