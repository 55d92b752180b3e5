//! A remedy: the log entry that says how to apply an earlier one (`docs/FORMATS.md`, "Remedies and the bug log").

use std::collections::BTreeSet;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;
use z4_machine::bug_log::BugLog;
use z4_types::{ByteReader, EntryKind, Index, LogEntry, ReplicaFault, put_len, put_u32, put_u64};

/// The first bytes of a remedy. Entries with commands begin with a cluster version, which is never 0.
const MAGIC: &[u8] = b"\0remedy\x01";

/// What to leave out so that an entry can be applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Remedy {
    /// The entry that has failed.
    pub(crate) index: Index,
    /// The state digest before that entry.
    pub(crate) digest: u64,
    /// The positions of the commands that are rejected.
    pub(crate) rejected: BTreeSet<u32>,
    /// The bug log from that entry on.
    pub(crate) log: BugLog,
}

/// Returns whether an entry is a remedy. State machines never see these.
#[must_use]
pub fn is_remedy(entry: &LogEntry) -> bool {
    entry.kind == EntryKind::Normal && entry.data.starts_with(MAGIC)
}

impl Remedy {
    /// Returns a remedy that leaves out nothing new yet.
    pub(super) fn new(index: Index, digest: u64, mut log: BugLog) -> Self {
        log.note_remedy(digest);
        Self { index, digest, rejected: BTreeSet::new(), log }
    }

    /// Returns a hash of what replicas must agree on. Messages and line numbers may differ between builds.
    pub(crate) fn fingerprint(&self) -> u64 {
        let mut bytes = self.header();
        for record in &self.log.records {
            record.culprit.scope.put(&mut bytes);
        }
        xxh3_64(&bytes)
    }

    pub(crate) fn encode(&self) -> Bytes {
        [self.header(), self.log.encode()].concat().into()
    }

    /// Reads an entry for which [`is_remedy`] holds.
    pub(crate) fn decode(entry: &LogEntry) -> Result<Self, ReplicaFault> {
        let mut reader = ByteReader::new(&entry.data[MAGIC.len()..]);
        let index = Index(reader.u64("index")?);
        let digest = reader.u64("digest")?;
        let rejected =
            (0..reader.u32("commands")?).map(|_| reader.u32("position")).collect::<Result<_, _>>()?;
        Ok(Self { index, digest, rejected, log: BugLog::decode(Some(reader.rest()))? })
    }

    fn header(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        put_u64(&mut out, self.index.0);
        put_u64(&mut out, self.digest);
        put_len(&mut out, self.rejected.len());
        for position in &self.rejected {
            put_u32(&mut out, *position);
        }
        out
    }
}
