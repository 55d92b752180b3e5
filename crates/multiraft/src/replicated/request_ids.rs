//! The window of request ids. It lets callers repeat a proposal whose answer was lost.
//!
//! A caller proposes "add 5", and the leader dies. Was it done? Nobody can tell. If the caller tries again, 5 may be
//! added twice. If not, perhaps it is never added. So the caller gives the proposal an id, and tries again with the
//! same id. The shard remembers the ids that it has seen, and their answers. It stores them in rows when it applies the
//! entry, so every later leader knows them too.
//!
//! A hash of the command is kept too. A caller that uses an id for a second command has made a mistake, and must not
//! take the answer to the first one for its own.
//!
//! The ids must be forgotten at some time, or they would fill the disk. A row for each id, and a second one to find the
//! oldest, would cost more than many commands do. But an entry has many commands, and their ids grow old together. So
//! there is one row per entry, and an index in memory that says which entry an id came with.
//!
//! ```text
//! rows:    entry 811: id 7 -> "12", id 9 -> "15"    entry 812: id 4 -> "16"    …        the oldest are forgotten first
//! memory:  id 4 -> 812, id 7 -> 811, id 9 -> 811
//! ```
//! The window has room for about 50,000 new ids a second. A batch has a single id, however many commands it contains.
//!
//! # Invariants
//! - An id is remembered for at least [`KEPT_MIN`] of elapsed time. If too many arrive, new ones are refused instead.
//! - The index has exactly the ids in the rows. Each id is in one row.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf as _, Bytes};
use xxhash_rust::xxh3::xxh3_64_with_seed;
use z4_store::ShardStore;
use z4_types::limits::REQUEST_WINDOW_MS;
use z4_types::{DurationMs, Index, Millis, PlantedBug, ReplicaFault, RequestId};

use super::rows::SHARED;
use super::{MachineResponse, ProposalError};

/// The prefix of the keys of all rows with request ids.
const KEYS: [u8; 2] = [SHARED, b'r'];
/// How long a request id is remembered, in elapsed time.
const KEPT: DurationMs = DurationMs(REQUEST_WINDOW_MS);
/// How many request ids are remembered. If there are more, the oldest are forgotten early. This many take about 40
/// MiB of memory.
const IDS_MAX: usize = if cfg!(test) { 1_000 } else { 1 << 20 };
/// If the rows with request ids and answers take more bytes than this, the oldest are forgotten early.
const BYTES_MAX: usize = 256 << 20;
/// The longest answer that is remembered for a request id, bytes.
const ANSWER_BYTES_MAX: usize = 1 << 10;
/// The longest list of answers that is remembered for the request id of a batch, bytes.
const BATCH_ANSWER_BYTES_MAX: usize = 1 << 20;
/// How many bytes of ids and answers one entry remembers. Beyond that it keeps only ids, because its row must fit into
/// a chunk of a snapshot. This is part of the data format.
const ROW_BYTES_MAX: usize = 24 << 20;
/// Written instead of the length of an answer that was too long to be kept.
const NOT_KEPT: u32 = u32::MAX;
/// No request id is forgotten before this age. `z4-host` repeats a proposal for less than this time.
const KEPT_MIN: DurationMs = DurationMs(20_000);
/// How many old request ids a log entry can forget, besides two for each that it adds. So no entry has to forget a
/// whole burst.
const FORGOTTEN_MIN: usize = 64;

/// A request id, with the hash of the command that it came with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Request {
    id: RequestId,
    hash: u64,
}

impl Request {
    pub(super) fn new(id: RequestId, is_batch: bool, command: &[u8]) -> Self {
        Self { id, hash: xxh3_64_with_seed(command, is_batch.into()) }
    }
}

/// The request ids that a shard remembers. See the documentation of the module.
#[derive(Debug, Default)]
pub(super) struct Requests {
    entries: BTreeMap<RequestId, Index>,
    /// The index, elapsed time and size of each row, oldest first.
    rows: VecDeque<(Index, Millis, usize)>,
    bytes: usize,
    /// The row with the request ids and answers of the entry that is being applied. It is not written yet.
    open: Vec<u8>,
}

impl Requests {
    /// Reads the remembered request ids from the rows of the shard.
    pub(super) fn load(store: &ShardStore) -> Result<Self, ReplicaFault> {
        let (mut requests, mut malformed) = (Self::default(), false);
        store.scan(&KEYS, &[KEYS[0], KEYS[1] + 1], &mut |key, row| {
            let index = key[KEYS.len()..].try_into().map(|index| Index(u64::from_be_bytes(index)));
            let at = row.split_first_chunk().map(|(at, _)| Millis(u64::from_le_bytes(*at)));
            let (Ok(index), Some(at)) = (index, at) else {
                malformed = true;
                return false;
            };
            requests.entries.extend(answers(row).map(|(request, _)| (request.id, index)));
            requests.rows.push_back((index, at, row.len()));
            requests.bytes += row.len();
            true
        })?;
        if malformed {
            Err(ReplicaFault::corrupt("a row of request ids cannot be read"))
        } else {
            Ok(requests)
        }
    }

    /// Returns the answer to a request, if its id is remembered.
    pub(super) fn find(
        &self,
        store: &ShardStore,
        request: Request,
    ) -> Result<Option<Result<MachineResponse, ProposalError>>, ReplicaFault> {
        let id = request.id;
        let Some(index) = self.entries.get(&id) else { return Ok(None) };
        let is_open = !self.open.is_empty() && self.rows.back().is_none_or(|(last, ..)| last < index);
        let found = if is_open {
            answer(&self.open, request)
        } else {
            store.get(&key(*index))?.and_then(|row| answer(&row, request))
        };
        let found = found
            .ok_or_else(|| ReplicaFault::corrupt(format!("the answer to request {:x} is missing", id.0)))?;
        Ok(Some(found.map(|bytes| MachineResponse { index: *index, bytes })))
    }

    /// Remembers the answer to a request in the entry that is being applied.
    pub(super) fn remember(
        &mut self,
        Request { id, hash }: Request,
        index: Index,
        now: Millis,
        answer: &[u8],
        is_batch: bool,
    ) {
        if self.open.is_empty() {
            self.open.extend_from_slice(&now.0.to_le_bytes());
        }
        self.open.extend_from_slice(&id.0.to_le_bytes());
        self.open.extend_from_slice(&hash.to_le_bytes());
        let answer_max = if is_batch { BATCH_ANSWER_BYTES_MAX } else { ANSWER_BYTES_MAX };
        if answer.len() > answer_max || self.open.len() + answer.len() > ROW_BYTES_MAX {
            self.open.extend_from_slice(&NOT_KEPT.to_le_bytes());
        } else {
            self.open.extend_from_slice(&(answer.len() as u32).to_le_bytes());
            self.open.extend_from_slice(answer);
        }
        self.entries.insert(id, index);
    }

    /// Writes the row for the entry that was applied, and forgets ids that are old or too many.
    pub(super) fn end_entry(
        &mut self,
        store: &mut ShardStore,
        index: Index,
        now: Millis,
    ) -> Result<(), ReplicaFault> {
        let mut left = FORGOTTEN_MIN;
        if !self.open.is_empty() {
            store.insert(&key(index), &self.open);
            self.rows.push_back((index, now, self.open.len()));
            self.bytes += self.open.len();
            left += 2 * answers(&self.open).count();
            self.open.clear();
        }
        while let Some((oldest, at, bytes)) = self.rows.front().copied()
            && now.since(at) >= self.kept()
            && left > 0
        {
            let key = key(oldest);
            for (request, _) in store.get(&key)?.iter().flat_map(|row| answers(row)) {
                self.entries.remove(&request.id);
                left = left.saturating_sub(1);
            }
            store.delete(&key);
            self.rows.pop_front();
            self.bytes -= bytes;
        }
        Ok(())
    }

    /// Returns until when there is no room for another id, because even the oldest one is too young to be forgotten.
    pub(super) fn crowded_until(&self) -> Millis {
        self.rows.front().filter(|_| self.is_full()).map_or(Millis(0), |(_, at, _)| *at + KEPT_MIN)
    }

    fn is_full(&self) -> bool {
        self.entries.len() >= IDS_MAX || self.bytes >= BYTES_MAX
    }

    /// Returns the age at which request ids can be forgotten.
    fn kept(&self) -> DurationMs {
        match self.is_full() {
            true => KEPT_MIN,
            false if PlantedBug::RequestForgotten.is_on() => DurationMs(2_000),
            false => KEPT,
        }
    }
}

fn key(index: Index) -> [u8; 10] {
    let mut key = [0; 10];
    key[..2].copy_from_slice(&KEYS);
    key[2..].copy_from_slice(&index.0.to_be_bytes());
    key
}

/// Returns the answer to a request from a row, or None if its id is not in the row.
fn answer(row: &[u8], request: Request) -> Option<Result<Bytes, ProposalError>> {
    Some(match answers(row).find(|(each, _)| each.id == request.id)? {
        (first, _) if first != request => Err(ProposalError::IdReused),
        (_, answer) => answer.map(Bytes::copy_from_slice).ok_or(ProposalError::AnswerNotKept),
    })
}

/// Iterates over the requests in a row and their answers. Answers that were too long are None.
fn answers(row: &[u8]) -> impl Iterator<Item = (Request, Option<&[u8]>)> {
    let mut rest = row.get(8..).unwrap_or_default();
    std::iter::from_fn(move || {
        let request =
            Request { id: RequestId(rest.try_get_u128_le().ok()?), hash: rest.try_get_u64_le().ok()? };
        let length = rest.try_get_u32_le().ok()?;
        if length == NOT_KEPT {
            return Some((request, None));
        }
        let (answer, behind) = rest.split_at_checked(length as usize)?;
        rest = behind;
        Some((request, Some(answer)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_long_answers_in_one_entry_still_fit_into_a_snapshot() {
        let (mut requests, long) = (Requests::default(), vec![7; BATCH_ANSWER_BYTES_MAX]);
        let request = |id| Request::new(RequestId(id), true, b"");
        (0..40).for_each(|id| requests.remember(request(id), Index(2), Millis(0), &long, true));
        assert!(requests.open.len() < z4_types::limits::FRAME_BYTES_MAX);
        assert_eq!(answer(&requests.open, request(39)), Some(Err(ProposalError::AnswerNotKept)));
    }
}
