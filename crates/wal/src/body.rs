//! Encodes entries. The same bytes go to the log on disk and to followers.
//!
//! A body contains its own length and one checksum per entry, and does not depend on where it is stored. So what was
//! encoded for the log can be sent to a follower as it is, and a single entry can be read back. Each checksum also
//! covers the shard's number, which is not in the bytes: an entry is never accepted in the log of another shard.
//!
//! `docs/FORMATS.md`, "WAL segment and record", "Body", draws the layout.

use bytes::Bytes;
use z4_types::{EntryKind, Index, LogEntry, ShardId, Term};

/// Encoded log entries start with a header: how many entries follow, and their total length. This is the length of
/// the header in bytes.
pub(crate) const HEADER: usize = 8;
/// Length in bytes of the header of a single log entry.
pub(crate) const ENTRY_HEADER: usize = 28;
/// How many bytes of a log entry's header are covered by the entry's checksum.
const CHECKED: usize = 24;

/// A log entry inside a buffer; its data is not copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryView<'a> {
    pub(crate) index: Index,
    pub(crate) term: Term,
    pub(crate) kind: EntryKind,
    pub(crate) data: &'a [u8],
    /// The stored checksum of the entry. [`EntryView::is_valid`] verifies it.
    pub(crate) crc: u32,
}

impl<'a> EntryView<'a> {
    /// Reads the log entry at the start of `bytes`. Does not verify its checksum. If there is no entry, the error
    /// says why.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, &'static str> {
        let Some((header, rest)) = bytes.split_at_checked(ENTRY_HEADER) else {
            return Err("an entry's header is cut off");
        };
        let length = u32_at(header, 16) as usize;
        let Some(data) = rest.get(..length) else { return Err("an entry's data is cut off") };
        let kind = match header[20] {
            0 => EntryKind::Normal,
            1 => EntryKind::Membership,
            _ => return Err("an entry has an unknown kind"),
        };
        if header[21..24] != [0; 3] {
            return Err("an entry uses reserved bytes");
        }
        let (index, term) = (Index(u64_at(header, 0)), Term(u64_at(header, 8)));
        Ok(Self { index, term, kind, data, crc: u32_at(header, CHECKED) })
    }

    /// Returns whether the entry's checksum is right. The checksum also covers the number of the shard.
    pub(crate) fn is_valid(&self, shard: ShardId) -> bool {
        let header = header(self.index, self.term, self.kind, self.data.len());
        self.crc == checksum(shard, &header, self.data)
    }

    /// Returns the length of the log entry in bytes, including its header.
    pub(crate) fn len(&self) -> usize {
        ENTRY_HEADER + self.data.len()
    }

    /// Copies the log entry out of the buffer.
    pub(crate) fn to_entry(self) -> LogEntry {
        LogEntry {
            index: self.index,
            term: self.term,
            kind: self.kind,
            data: Bytes::copy_from_slice(self.data),
        }
    }
}

/// Returns how many bytes [`encode`] will append for `entries`.
#[must_use]
pub fn encoded_len(entries: &[LogEntry]) -> usize {
    HEADER + entries.iter().map(|e| ENTRY_HEADER + e.data.len()).sum::<usize>()
}

/// Encodes `entries` of `shard` and appends them to `out`.
///
/// # Panics
/// Panics if there are no entries, if their indexes are not consecutive, or if they take 4 GiB or more. Callers limit
/// their batches to much less.
pub fn encode(shard: ShardId, entries: &[LogEntry], out: &mut Vec<u8>) {
    assert!(!entries.is_empty(), "a body has at least one entry");
    let bytes = encoded_len(entries) - HEADER;
    out.reserve(HEADER + bytes);
    out.extend_from_slice(&u32_of(entries.len()).to_le_bytes());
    out.extend_from_slice(&u32_of(bytes).to_le_bytes());
    let mut expected = entries[0].index;
    for entry in entries {
        assert_eq!(entry.index, expected, "the entries of a body have consecutive indexes");
        expected = expected.next();
        let header = header(entry.index, entry.term, entry.kind, entry.data.len());
        out.extend_from_slice(&header);
        out.extend_from_slice(&checksum(shard, &header, &entry.data).to_le_bytes());
        out.extend_from_slice(&entry.data);
    }
}

/// Decodes the entries at the start of `bytes`, which [`encode`] has written. Returns them and their total length
/// in bytes. The entries share the memory of `bytes`.
///
/// # Errors
/// Returns a reason if `bytes` does not start with complete entries of `shard` with valid checksums.
pub fn decode(shard: ShardId, bytes: &Bytes) -> Result<(Vec<LogEntry>, usize), &'static str> {
    let views = views(bytes)?;
    let mut entries = Vec::with_capacity(views.count());
    let mut at = HEADER;
    for view in views {
        if !view.is_valid(shard) {
            return Err("an entry's checksum does not match");
        }
        let data = bytes.slice(at + ENTRY_HEADER..at + view.len());
        entries.push(LogEntry { index: view.index, term: view.term, kind: view.kind, data });
        at += view.len();
    }
    Ok((entries, at))
}

/// Checks the structure of the encoded log entries at the start of `bytes`, and returns the entries without copying
/// them. Does not verify checksums.
pub(crate) fn views(bytes: &[u8]) -> Result<EntryViews<'_>, &'static str> {
    if bytes.len() < HEADER {
        return Err("a body's header is cut off");
    }
    let (count, length) = (u32_at(bytes, 0), u32_at(bytes, 4) as usize);
    let Some(entries) = bytes[HEADER..].get(..length) else { return Err("a body is cut off") };
    let mut rest = entries;
    let mut expected = None;
    for _ in 0..count {
        let view = EntryView::parse(rest)?;
        if expected.is_some_and(|e| e != view.index) {
            return Err("the indexes of a body are not consecutive");
        }
        expected = Some(view.index.next());
        rest = &rest[view.len()..];
    }
    if count == 0 || !rest.is_empty() {
        return Err("the count and the length of a body disagree");
    }
    Ok(EntryViews { rest: entries })
}

/// Encoded log entries whose structure [`views`] has checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryViews<'a> {
    rest: &'a [u8],
}

impl<'a> Iterator for EntryViews<'a> {
    type Item = EntryView<'a>;

    fn next(&mut self) -> Option<EntryView<'a>> {
        if self.rest.is_empty() {
            return None;
        }
        let view = EntryView::parse(self.rest).expect("the structure was checked when the body was opened");
        self.rest = &self.rest[view.len()..];
        Some(view)
    }
}

fn header(index: Index, term: Term, kind: EntryKind, length: usize) -> [u8; CHECKED] {
    let mut header = [0; CHECKED];
    header[0..8].copy_from_slice(&index.0.to_le_bytes());
    header[8..16].copy_from_slice(&term.0.to_le_bytes());
    header[16..20].copy_from_slice(&u32_of(length).to_le_bytes());
    header[20] = match kind {
        EntryKind::Normal => 0,
        EntryKind::Membership => 1,
    };
    header
}

fn checksum(shard: ShardId, header: &[u8; CHECKED], data: &[u8]) -> u32 {
    // One call for all small parts: each call has a fixed cost, which is noticeable with entries of 300 bytes.
    let mut start = [0; 4 + CHECKED];
    start[..4].copy_from_slice(&shard.0.to_le_bytes());
    start[4..].copy_from_slice(header);
    crc32c::crc32c_append(crc32c::crc32c(&start), data)
}

fn u32_of(n: usize) -> u32 {
    u32::try_from(n).expect("a body stays below 4 GiB")
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
