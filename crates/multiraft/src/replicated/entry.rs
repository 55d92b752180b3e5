//! The bytes of an entry: the time when it was proposed, and its commands (`docs/FORMATS.md`, "Shards of other kinds").
//!
//! # Invariants
//! - Any bytes can be read without a panic. Commands are slices of the entry, so reading it allocates nothing.

use bytes::{Buf as _, Bytes};
use z4_types::{ClusterVersion, Millis, ReplicaFault, RequestId, ShardTime};

/// How many bytes the header of an entry has: two versions, the elapsed time, and how far the wall clock is ahead of
/// it.
const HEAD_BYTES: usize = 21;
/// A flag: the command has a request id.
const REQUEST: u8 = 1;
/// A flag: the command is a list of commands.
const BATCH: u8 = 2;

/// Collects commands for one entry.
pub(super) struct EntryBuilder(Vec<u8>);

impl EntryBuilder {
    pub(super) fn new(time: ShardTime, (cluster, machine): (ClusterVersion, u32)) -> Self {
        let mut out = Vec::with_capacity(1_024);
        out.push(cluster.number());
        out.extend_from_slice(&machine.to_le_bytes());
        out.extend_from_slice(&time.elapsed.0.to_le_bytes());
        out.extend_from_slice(&time.ahead_ms().to_le_bytes());
        Self(out)
    }

    pub(super) fn push(&mut self, request: Option<RequestId>, is_batch: bool, command: &[u8]) {
        let length = u32::try_from(command.len()).expect("a command is far below 4 GiB");
        self.0.extend_from_slice(&length.to_le_bytes());
        let flags = if is_batch { BATCH } else { 0 };
        match request {
            Some(request) => {
                self.0.push(flags | REQUEST);
                self.0.extend_from_slice(&request.0.to_le_bytes());
            }
            None => self.0.push(flags),
        }
        self.0.extend_from_slice(command);
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.len() == HEAD_BYTES
    }

    /// Returns the bytes of the entry.
    pub(super) fn finish(self) -> Bytes {
        self.0.into()
    }
}

/// A command in an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedCommand {
    /// The request id of the proposal.
    pub request: Option<RequestId>,
    /// Whether `command` is a list of commands. See [`unpack`](super::unpack).
    pub is_batch: bool,
    /// The command.
    pub command: Bytes,
}

/// Iterates over the commands of an entry.
#[derive(Debug, Clone)]
pub struct EntryCommands {
    /// When the entry was proposed.
    pub time: ShardTime,
    /// The version of the machine that the leader has allowed.
    pub version: u32,
    pub(super) cluster_version: ClusterVersion,
    rest: Bytes,
}

impl EntryCommands {
    /// Reads the header of an entry.
    ///
    /// # Errors
    /// `Corrupt` if the bytes are not an entry of a version that this program knows.
    pub fn read(entry: &Bytes) -> Result<Self, ReplicaFault> {
        let mut rest = entry.clone();
        let cluster_version = rest.try_get_u8().ok().and_then(ClusterVersion::new).ok_or_else(malformed)?;
        if rest.len() < HEAD_BYTES - 1 {
            return Err(malformed());
        }
        let version = rest.get_u32_le();
        let time = ShardTime::new(Millis(rest.get_u64_le()), rest.get_i64_le());
        if time.elapsed.max(time.wall) > Millis::MAX_NAMEABLE {
            return Err(malformed());
        }
        Ok(Self { time, version, cluster_version, rest })
    }

    fn command(&mut self) -> Option<LoggedCommand> {
        let length = self.rest.try_get_u32_le().ok()? as usize;
        let flags = self.rest.try_get_u8().ok()?;
        let request = match flags & !BATCH {
            0 => None,
            REQUEST => Some(RequestId(self.rest.try_get_u128_le().ok()?)),
            _ => return None,
        };
        let command = (length <= self.rest.len()).then(|| self.rest.split_to(length))?;
        Some(LoggedCommand { request, is_batch: flags & BATCH != 0, command })
    }
}

impl Iterator for EntryCommands {
    type Item = Result<LoggedCommand, ReplicaFault>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let command = self.command();
        if command.is_none() {
            self.rest.clear();
        }
        Some(command.ok_or_else(malformed))
    }
}

fn malformed() -> ReplicaFault {
    ReplicaFault::corrupt("an entry cannot be read; was it written by a newer version?")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_its_golden_bytes_and_reads_back() {
        let time = ShardTime::new(Millis(0x0102), -1);
        let mut entry = EntryBuilder::new(time, (ClusterVersion::FIRST, 9));
        entry.push(None, false, b"ab");
        entry.push(Some(RequestId(3)), true, b"");
        let entry = entry.finish();
        #[rustfmt::skip]
        let golden = [
            1, 9, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0,
            255, 255, 255, 255, 255, 255, 255, 255,
            2, 0, 0, 0, 0, b'a', b'b',
            0, 0, 0, 0, 3, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
        ];
        assert_eq!(entry[..], golden);
        let commands = EntryCommands::read(&entry).expect("reads");
        assert_eq!(commands.time, time);
        let commands: Result<Vec<_>, _> = commands.collect();
        let single = LoggedCommand { request: None, is_batch: false, command: "ab".into() };
        let batch = LoggedCommand { request: Some(RequestId(3)), is_batch: true, command: Bytes::new() };
        assert_eq!(commands, Ok(vec![single, batch]));
    }

    #[test]
    fn whatever_the_bytes_reading_ends() {
        let mut entry = EntryBuilder::new(ShardTime::default(), Default::default());
        entry.push(Some(RequestId(7)), false, b"command");
        entry.push(None, false, b"x");
        let entry = entry.finish();
        for cut in 0..entry.len() {
            let commands = EntryCommands::read(&entry.slice(..cut));
            let whole = commands.map_or(0, |commands| commands.filter(Result::is_ok).count());
            assert!(whole < 2, "cut at {cut}");
        }
        for at in 0..entry.len() {
            let mut bytes = entry.to_vec();
            bytes[at] ^= 0xff;
            if let Ok(commands) = EntryCommands::read(&bytes.into()) {
                assert!(commands.count() <= 3);
            }
        }
    }
}
