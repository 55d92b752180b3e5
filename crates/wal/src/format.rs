//! Encodes and decodes segment headers and records.
//!
//! These are pure functions over buffers. A record's checksum depends on its position, but its size decides where it
//! will go. So [`Encoder`] first encodes the records without position, and [`stamp`] then adds the batch number and the
//! checksum.
//!
//! # Invariants
//! - A record is valid only in the segment and at the offset it was written for. A recycled file contains old records,
//!   and their checksums were made with another segment number. Their batch numbers are lower as well, so old
//!   records are never taken for new ones, not even by chance.
//!
//! `docs/FORMATS.md`, "WAL segment and record", draws the layout.

use std::ops::ControlFlow;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};
use z4_types::{HardState, Index, LogEntry, ShardId, Term};

use crate::body::{self, u32_at, u64_at};

/// The format version that this program writes and reads. Version 1 had another checksum, and was never released.
pub(crate) const VERSION: u32 = 2;
/// The offset of the first record in a log file, in bytes. The header of the file has the first page for itself.
pub(crate) const SEGMENT_HEADER: usize = 4096;
/// Length of a record's header in bytes. This is also the size of the smallest record.
pub(crate) const RECORD_HEADER: usize = 24;
/// Each record in a log file begins at an offset that is a multiple of this many bytes.
pub(crate) const ALIGN: usize = 8;

const MAGIC: &[u8; 8] = b"Z4WAL\r\n\0";
const HEADER_CRC: usize = SEGMENT_HEADER - 4;

const LAST: u8 = 1;
const HARD_STATE: u8 = 2;
const TRUNCATE: u8 = 4;
const BODY: u8 = 8;
const TERM_BEFORE: u8 = 16;

/// The header of a segment, which is one file of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) sequence: u64,
    pub(crate) first_batch: u64,
}

impl SegmentHeader {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut bytes = vec![0; SEGMENT_HEADER];
        bytes[0..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.first_batch.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[..HEADER_CRC]);
        bytes[HEADER_CRC..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Reads the header of log file number `sequence`. `Ok(Err(version))` means that the header is valid, but has
    /// another format version.
    pub(crate) fn parse(bytes: &[u8], sequence: u64) -> Result<Result<Self, u32>, &'static str> {
        let Some(bytes) = bytes.get(..SEGMENT_HEADER) else {
            return Err("the file is shorter than a header");
        };
        if bytes[0..8] != MAGIC[..] {
            return Err("the header does not start like a z4 log segment");
        }
        if crc32c::crc32c(&bytes[..HEADER_CRC]) != u32_at(bytes, HEADER_CRC) {
            return Err("the header's checksum does not match");
        }
        let version = u32_at(bytes, 8);
        if version != VERSION {
            return Ok(Err(version));
        }
        let found = Self { sequence: u64_at(bytes, 16), first_batch: u64_at(bytes, 24) };
        if found.sequence != sequence {
            return Err("the header belongs to another segment");
        }
        Ok(Ok(found))
    }
}

/// The kinds of records in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordKind {
    /// Entries of a shard, a new hard state (term, vote and commit index), or the removal of entries.
    Log,
    /// The shard was removed: all its earlier records are to be ignored.
    Forget,
    /// An empty record. It proves that the batch before it was synced.
    Seal,
}

/// A record of the log inside a buffer; its data is not copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordView<'a> {
    /// Distance from the start of this record to the start of the next one, in bytes.
    pub(crate) length: usize,
    pub(crate) batch: u64,
    pub(crate) shard: ShardId,
    pub(crate) kind: RecordKind,
    pub(crate) last: bool,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) truncate: Option<Index>,
    /// The term of the entry before the first one, if that is another term and the log has that entry.
    pub(crate) term_before: Option<Term>,
    pub(crate) entries: Option<body::EntryViews<'a>>,
    /// Where the log entries in this record begin, in bytes from the start of the record.
    pub(crate) entries_at: usize,
}

impl<'a> RecordView<'a> {
    /// Reads the record at offset `at` of a log file. If there is no valid record, the error says why. `verify`
    /// says whether to check the checksum. This is only unnecessary for bytes that we have just encoded (and it is
    /// skipped by a bug that tests activate on purpose).
    pub(crate) fn parse(
        segment: &'a [u8],
        at: usize,
        sequence: u64,
        verify: bool,
    ) -> Result<Self, &'static str> {
        // The length says what the checksum covers, so we must use it before we can trust it.
        let rest = segment.get(at..).unwrap_or_default();
        if rest.len() < RECORD_HEADER {
            return Err("the file ends before a record");
        }
        let length = u32_at(rest, 0) as usize;
        if length < RECORD_HEADER || !length.is_multiple_of(ALIGN) || length > rest.len() {
            return Err("a record has an impossible length");
        }
        let record = &rest[..length];
        if verify && u32_at(record, 4) != checksum(record, sequence, at as u64) {
            return Err("a record's checksum does not match");
        }

        // An unknown kind or flag could change the meaning of all that follows.
        let kind = match record[20] {
            1 => RecordKind::Log,
            2 => RecordKind::Forget,
            3 => RecordKind::Seal,
            _ => return Err("a record has an unknown kind"),
        };
        let flags = record[21];
        if flags & !(LAST | HARD_STATE | TRUNCATE | BODY | TERM_BEFORE) != 0 || record[22..24] != [0; 2] {
            return Err("a record uses reserved bits");
        }

        // The optional parts have no tags. They come in this order.
        let mut parts = Parts { record, at: RECORD_HEADER };
        let hard_state = if flags & HARD_STATE != 0 {
            Some(HardState { term: Term(parts.u64()?), vote: parts.u64()?, commit: Index(parts.u64()?) })
        } else {
            None
        };
        let truncate = if flags & TRUNCATE != 0 { Some(Index(parts.u64()?)) } else { None };
        let term_before = if flags & TERM_BEFORE != 0 { Some(Term(parts.u64()?)) } else { None };
        let entries = if flags & BODY != 0 { Some(body::views(&record[parts.at..])?) } else { None };
        let entries_at = parts.at + body::HEADER;

        let batch = u64_at(record, 8);
        let shard = ShardId(u32_at(record, 16));
        let last = flags & LAST != 0;
        Ok(Self { length, batch, shard, kind, last, hard_state, truncate, term_before, entries, entries_at })
    }
}

/// Reads the parts of a record one after the other.
struct Parts<'a> {
    record: &'a [u8],
    at: usize,
}

impl Parts<'_> {
    fn u64(&mut self) -> Result<u64, &'static str> {
        if self.record.len() < self.at + 8 {
            return Err("a record is cut off");
        }
        self.at += 8;
        Ok(u64_at(self.record, self.at - 8))
    }
}

/// Encodes the records of one batch. Their position in the log is added later, by [`stamp`].
pub(crate) struct Encoder<'a> {
    out: &'a mut Vec<u8>,
    last_at: Option<usize>,
}

impl<'a> Encoder<'a> {
    /// Starts to encode a new batch into `out`, reusing its memory.
    pub(crate) fn new(out: &'a mut Vec<u8>) -> Self {
        out.clear();
        Self { out, last_at: None }
    }

    pub(crate) fn log(
        &mut self,
        shard: ShardId,
        hard_state: Option<&HardState>,
        truncate: Option<Index>,
        term_before: Option<Term>,
        entries: &[LogEntry],
    ) {
        let at = self.begin(shard, 1);
        if let Some(hard_state) = hard_state {
            self.out[at + 21] |= HARD_STATE;
            for part in [hard_state.term.0, hard_state.vote, hard_state.commit.0] {
                self.out.extend_from_slice(&part.to_le_bytes());
            }
        }
        if let Some(truncate) = truncate {
            self.out[at + 21] |= TRUNCATE;
            self.out.extend_from_slice(&truncate.0.to_le_bytes());
        }
        if let Some(term) = term_before {
            self.out[at + 21] |= TERM_BEFORE;
            self.out.extend_from_slice(&term.0.to_le_bytes());
        }
        if !entries.is_empty() {
            self.out[at + 21] |= BODY;
            body::encode(shard, entries, self.out);
        }
        self.end(at);
    }

    pub(crate) fn forget(&mut self, shard: ShardId) {
        let at = self.begin(shard, 2);
        self.end(at);
    }

    pub(crate) fn seal(&mut self) {
        let at = self.begin(ShardId(0), 3);
        self.end(at);
    }

    /// Marks the last record as the end of the batch. Returns false if there are no records.
    pub(crate) fn finish(self) -> bool {
        if let Some(at) = self.last_at {
            self.out[at + 21] |= LAST;
        }
        self.last_at.is_some()
    }

    fn begin(&mut self, shard: ShardId, kind: u8) -> usize {
        let at = self.out.len();
        self.out.extend_from_slice(&[0; RECORD_HEADER]);
        self.out[at + 16..at + 20].copy_from_slice(&shard.0.to_le_bytes());
        self.out[at + 20] = kind;
        self.last_at = Some(at);
        at
    }

    fn end(&mut self, at: usize) {
        self.out.resize(self.out.len().next_multiple_of(ALIGN), 0);
        let length =
            u32::try_from(self.out.len() - at).expect("a body stays below 4 GiB, and a record with it");
        self.out[at..at + 4].copy_from_slice(&length.to_le_bytes());
    }
}

/// Adds the batch number and the checksums to encoded records. This is possible as soon as we know where they go:
/// to `offset` of log file `sequence`.
pub(crate) fn stamp(records: &mut [u8], sequence: u64, offset: u64, batch: u64) {
    let mut at = 0;
    while at < records.len() {
        let length = u32_at(records, at) as usize;
        let record = &mut records[at..at + length];
        record[8..16].copy_from_slice(&batch.to_le_bytes());
        let sum = checksum(record, sequence, offset + at as u64);
        record[4..8].copy_from_slice(&sum.to_le_bytes());
        at += length;
    }
}

/// Calls `see` with every valid record after `at` that belongs to batch `least` or a later one. Tries each offset
/// at which a record could start, because the length of a damaged record may be wrong.
pub(crate) fn search<'a>(
    segment: &'a [u8],
    at: usize,
    sequence: u64,
    least: u64,
    mut see: impl FnMut(usize, RecordView<'a>) -> ControlFlow<()>,
) {
    // A batch has at least one record, so real batch numbers in this segment are not larger than this. Comparing the
    // number first saves us the checksums of nearly all old records.
    let most = least + (segment.len() / RECORD_HEADER) as u64;
    for at in (at..segment.len().saturating_sub(RECORD_HEADER - 1)).step_by(ALIGN) {
        if (least..=most).contains(&u64_at(segment, at + 8))
            && let Ok(view) = RecordView::parse(segment, at, sequence, true)
            && see(at, view).is_break()
        {
            return;
        }
    }
}

/// Returns the checksum of a record at its position in the log.
///
/// It must not be the CRC that entries use. An entry without data ends with its own CRC, and all such byte strings have
/// the same CRC. So a torn record would be valid with an old entry of a recycled file in the place of the new one.
fn checksum(record: &[u8], sequence: u64, offset: u64) -> u32 {
    let mut place = [0; 20];
    place[0..8].copy_from_slice(&sequence.to_le_bytes());
    place[8..16].copy_from_slice(&offset.to_le_bytes());
    place[16..20].copy_from_slice(&record[0..4]);
    xxh3_64_with_seed(&record[8..], xxh3_64(&place)) as u32
}

#[cfg(test)]
mod tests {
    use z4_types::EntryKind;

    use super::*;

    /// Returns the record that a new leader writes: one entry without data.
    fn election(number: u64) -> Vec<u8> {
        let entry = LogEntry {
            index: Index(number),
            term: Term(number),
            kind: EntryKind::Normal,
            data: [][..].into(),
        };
        let mut bytes = Vec::new();
        let mut encoder = Encoder::new(&mut bytes);
        encoder.log(ShardId(2), None, None, None, &[entry]);
        encoder.finish();
        stamp(&mut bytes, number, 0, number);
        bytes
    }

    #[test]
    fn a_record_that_was_torn_over_an_old_one_is_invalid() {
        let (old, new) = (election(3), election(7));
        for written in 0..=new.len() {
            let torn = [&new[..written], &old[written..]].concat();
            assert_eq!(RecordView::parse(&torn, 0, 7, true).is_ok(), torn == new, "after {written} bytes");
        }
    }
}
