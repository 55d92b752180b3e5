//! Leases: keys that disappear when their owner does.
//!
//! A program that holds a lock can crash. Then somebody has to remove the lock. So the program attaches the key of its
//! lock to a *lease*, which lasts for some seconds, and keeps renewing the lease. When it stops doing so, the lease
//! ends, and its keys are deleted in one revision.
//!
//! The time when a lease ends is stored in a row. So a new leader knows how much time is left. In etcd, all leases
//! start again with their full time when the leader changes.
//!
//! The leader proposes a command to end the leases that are due. A renewal that comes before this command in the log is
//! still in time. A new leader waits for [`LEADER_GRACE`] first, because nobody could renew a lease while there was no
//! leader. It does the same after a stall. The stored end does not move, so graces do not add up.
//!
//! # Invariants
//! - Each lease has an `L` row, an `X` row with the same end, and an `A` row for each key that is attached to it.

use bytes::Bytes;
use z4_machine::{LeaderTime, Millis, ReplicaFault, RowReader, ShardTime};
use z4_types::DurationMs;

use crate::Error;
use crate::budget::{ANSWER_BYTES_MAX, LIST_PART_BYTES, PAIR_BYTES};
use crate::machine::{State, read_lease};
use crate::pair::LeaseId;
use crate::request::{LEASE_SECONDS_MAX, LEASE_SECONDS_MIN};
use crate::response::{KvResponse, ResponseBody};
use crate::rows::{self, LEASE_END, Meta, scan};
use crate::write::Write;

/// How long a leader waits after its election, or after a stall, before it ends any lease.
pub const LEADER_GRACE: DurationMs = DurationMs(2_000);
/// How many leases one command ends at most. The next such command follows after a short pause.
const ENDED_LEASES_MAX: usize = 32;
/// Once a lease is this late, catching up matters more than the latency of requests. Then a command ends up to
/// `LATE_LEASES_MAX` leases.
const LATE: DurationMs = DurationMs(500);
const LATE_LEASES_MAX: usize = 500;
/// Once a command has deleted this many keys of ended leases, it ends no further lease.
const ENDED_KEYS_MAX: u64 = 500;
/// The same for the bytes of those keys and their values, from cluster version 3 on.
const ENDED_BYTES_MAX: usize = 4 << 20;
/// How many bits of a new lease id are a counter. The other bits are the time.
const COUNTER_BITS: u32 = 21;

impl Write<'_> {
    pub(crate) fn grant(
        &mut self,
        wanted: LeaseId,
        seconds: i64,
    ) -> Result<Result<ResponseBody, Error>, ReplicaFault> {
        let id = if wanted == LeaseId(0) { self.free_id()? } else { wanted };
        if read_lease(self.rows, id)?.is_some() {
            return Ok(Err(Error::LeaseExists));
        }
        let seconds = seconds.clamp(LEASE_SECONDS_MIN, LEASE_SECONDS_MAX);
        self.lasts_from_now(id, seconds);
        Ok(Ok(ResponseBody::Lease { id, seconds }))
    }

    /// Returns a new id. Because of the time in it, it was never used before, not even in an earlier cluster.
    fn free_id(&mut self) -> Result<LeaseId, ReplicaFault> {
        loop {
            self.state.meta.granted += 1;
            self.save_meta();
            let counter = self.state.meta.granted % (1 << COUNTER_BITS);
            // Clients read it as a signed number, which should be positive.
            let id = LeaseId((self.at.time.elapsed.0 << COUNTER_BITS | counter) & i64::MAX.cast_unsigned());
            if id != LeaseId(0) && read_lease(self.rows, id)?.is_none() {
                return Ok(id);
            }
        }
    }

    pub(crate) fn renew(&mut self, id: LeaseId) -> Result<ResponseBody, ReplicaFault> {
        let Some((seconds, end)) = read_lease(self.rows, id)? else {
            return Ok(ResponseBody::Lease { id, seconds: 0 });
        };
        self.rows.delete(&rows::lease_end(end, id));
        self.lasts_from_now(id, seconds);
        Ok(ResponseBody::Lease { id, seconds })
    }

    fn lasts_from_now(&mut self, id: LeaseId, seconds: i64) {
        let end = self.at.time.elapsed + DurationMs::from_secs(seconds.cast_unsigned());
        let row = [seconds.cast_unsigned().to_le_bytes(), end.0.to_le_bytes()].concat();
        self.rows.put(&rows::lease(id), &row);
        self.rows.put(&rows::lease_end(end, id), &[]);
        let first = self.state.first_end.get().map_or(end, |first| first.min(end));
        self.state.first_end.set(Some(first));
    }

    pub(crate) fn revoke(&mut self, id: LeaseId) -> Result<Result<ResponseBody, Error>, ReplicaFault> {
        let Some((_, end)) = read_lease(self.rows, id)? else { return Ok(Err(Error::LeaseNotFound)) };
        self.end(id, end)?;
        Ok(Ok(ResponseBody::Done))
    }

    /// Ends a lease and deletes its keys. Returns how many keys it had.
    fn end(&mut self, id: LeaseId, end: Millis) -> Result<u64, ReplicaFault> {
        let keys = self.delete_attached(id)?;
        self.rows.delete(&rows::lease(id));
        self.rows.delete(&rows::lease_end(end, id));
        Ok(keys)
    }

    /// Ends the leases that are due, each in a revision of its own. Returns the events of these revisions.
    pub(crate) fn end_leases(&mut self) -> Result<Vec<Bytes>, ReplicaFault> {
        let mut due = Vec::new();
        let behind = rows::lease_end(self.at.time.elapsed + DurationMs(1), LeaseId(0));
        scan(self.rows, &[LEASE_END], &behind, |row, _| {
            let (end, id) = read_end(row)?;
            due.push((end, id));
            let is_late = end + LATE < self.at.time.elapsed;
            Ok(due.len() < if is_late { LATE_LEASES_MAX } else { ENDED_LEASES_MAX })
        })?;
        self.rest();
        let (mut events, mut keys) = (Vec::new(), 0);
        for (end, id) in due {
            let has_many_bytes = self.state.work.is_strict() && self.deleted_bytes >= ENDED_BYTES_MAX;
            if keys >= ENDED_KEYS_MAX || has_many_bytes {
                break;
            }
            keys += self.end(id, end)?;
            events.extend(self.end_revision()?);
        }
        Ok(events)
    }
}

/// Decodes an `X` row, which says when a lease ends.
fn read_end(row: &[u8]) -> Result<(Millis, LeaseId), ReplicaFault> {
    let (numbers, _) = row[1..].as_chunks::<8>();
    let [end, id] = numbers else { return Err(rows::unreadable("lease's end")) };
    Ok((Millis(u64::from_be_bytes(*end)), LeaseId(u64::from_be_bytes(*id))))
}

/// Returns when the first lease ends. None if there are no leases.
pub(crate) fn first_end(rows: &dyn RowReader) -> Result<Option<Millis>, ReplicaFault> {
    let mut first = None;
    scan(rows, &[LEASE_END], &[LEASE_END + 1], |row, _| {
        first = Some(read_end(row)?.0);
        Ok(false)
    })?;
    Ok(first)
}

/// Returns when the next lease has to be ended.
pub(crate) fn next_alarm(
    state: &State,
    rows: &dyn RowReader,
    lead: &LeaderTime,
) -> Result<Option<Millis>, ReplicaFault> {
    if state.first_end.get().is_some_and(|first| first <= lead.now.elapsed) {
        // The lease that ended first may have been renewed or revoked.
        state.first_end.set(first_end(rows)?);
    }
    Ok(state.first_end.get().map(|first| first.max(lead.since + LEADER_GRACE)))
}

/// Returns the state of a lease.
pub(crate) fn look(
    rows: &dyn RowReader,
    meta: &Meta,
    now: ShardTime,
    id: LeaseId,
    with_keys: bool,
) -> Result<Result<KvResponse, Error>, ReplicaFault> {
    let (keys, bytes) = if with_keys { keys(rows, id, &[], ANSWER_BYTES_MAX)? } else { Default::default() };
    if bytes > ANSWER_BYTES_MAX {
        return Ok(Err(Error::AnswerTooLarge));
    }
    state_with_keys(rows, meta, now, id, keys).map(Ok)
}

/// Returns the state of a lease with its keys, if they are as quick to read as a short range.
pub(crate) fn look_if_small(
    rows: &dyn RowReader,
    meta: &Meta,
    now: ShardTime,
    id: LeaseId,
) -> Result<Option<KvResponse>, ReplicaFault> {
    let (keys, bytes) = keys(rows, id, &[], crate::short_ranges::BYTES_MAX)?;
    (bytes <= crate::short_ranges::BYTES_MAX).then(|| state_with_keys(rows, meta, now, id, keys)).transpose()
}

/// Returns the state of a lease, with some of its keys that follow `after`.
pub(crate) fn keys_after(
    rows: &dyn RowReader,
    meta: &Meta,
    now: ShardTime,
    id: LeaseId,
    after: &[u8],
) -> Result<KvResponse, ReplicaFault> {
    let (keys, _) = keys(rows, id, &[after, &[0]].concat(), LIST_PART_BYTES)?;
    state_with_keys(rows, meta, now, id, keys)
}

/// Returns the keys of a lease from `first` on, and their size. Stops after the key that exceeds `bytes_max`.
fn keys(
    rows: &dyn RowReader,
    id: LeaseId,
    first: &[u8],
    bytes_max: usize,
) -> Result<(Vec<Bytes>, usize), ReplicaFault> {
    let (mut keys, mut bytes) = (Vec::new(), 0);
    let span = rows::attached_to(id);
    scan(rows, &[&span.from[..], first].concat(), &span.to, |row, _| {
        keys.push(Bytes::copy_from_slice(&row[span.from.len()..]));
        bytes += row.len() - span.from.len() + PAIR_BYTES;
        Ok(bytes <= bytes_max)
    })?;
    Ok((keys, bytes))
}

fn state_with_keys(
    rows: &dyn RowReader,
    meta: &Meta,
    now: ShardTime,
    id: LeaseId,
    keys: Vec<Bytes>,
) -> Result<KvResponse, ReplicaFault> {
    let (left_seconds, seconds) = match read_lease(rows, id)? {
        None => (-1, 0),
        Some((seconds, end)) => ((end.since(now.elapsed).0 / 1_000).cast_signed(), seconds),
    };
    Ok(KvResponse {
        revision: meta.revision,
        body: ResponseBody::LeaseState { id, left_seconds, seconds, keys },
    })
}

/// Returns all leases.
pub(crate) fn all(rows: &dyn RowReader, meta: &Meta) -> Result<KvResponse, ReplicaFault> {
    let mut leases = Vec::new();
    scan(rows, &[LEASE_END], &[LEASE_END + 1], |row, _| {
        leases.push(read_end(row)?.1);
        Ok(true)
    })?;
    Ok(KvResponse { revision: meta.revision, body: ResponseBody::Leases(leases) })
}
