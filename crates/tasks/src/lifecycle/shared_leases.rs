//! The index of leases by their end, in which the leases of one batch share a few rows.
//!
//! A consumer that takes a hundred tasks gets a hundred leases with the same end, the same owner and consecutive
//! tokens. A row for each would cost two writes per task. So a large batch skips ahead to a token that is a multiple of
//! [`BLOCK`]. That token is never handed out: it names a *shared row*, which lists the leases of the following tokens.
//! ```text
//!  key (end, token)    value
//!  9:00:30, 64         owner · 65: task a · 66: task b · 68: task d      shared; the task with 67 was acked
//!  9:00:45, 69         task e · owner                                    extended, so it has its own row now
//! ```
//! An entry changes a shared row in memory, and writes it once at its end. [`LeaseIndex`] hides all of this from
//! readers: it shows one row per lease, in the order of their keys.
//!
//! # Invariants
//! - A lease is either in a shared row or has its own row, never both.
//! - Between entries, no row is open, and no stored row is empty.
//! - Storage has the key of every open row, so a scan meets it.
//!
//! Sources: ADR-0085.

use std::borrow::Cow;
use std::collections::BTreeMap;

use z4_types::{BucketId, ClusterVersion, LeaseToken, TaskId};

use crate::bucket::Bucket;
use crate::clock::Elapsed;
use crate::codec::MalformedBytes;
use crate::rows::{LeaseRow, SharedLeaseRow, key};
use crate::{LeaseOwner, ReplicaFault, RowReader, RowStore, RowVisitor};

/// How many consecutive tokens belong to one shared row, including the one that names it.
pub(crate) const BLOCK: u64 = 32;

/// The smallest batch that shares rows. With this size, at most half of the tokens are skipped.
const BATCH_MIN: usize = 16;

#[cfg(test)]
thread_local! {
    /// Replaces [`BATCH_MIN`], so that the small batches of the randomized test share rows.
    pub(crate) static TEST_BATCH_MIN: std::cell::Cell<usize> = const { std::cell::Cell::new(BATCH_MIN) };
}

/// The end of a shared row's leases, and the token that names it.
type RowName = (Elapsed, LeaseToken);

/// The shared rows that the current log entry has changed.
#[derive(Debug, Default)]
pub(crate) struct SharedLeases {
    open: BTreeMap<RowName, SharedLeaseRow>,
    /// How many leases the running command may still begin, if it shares rows.
    left_in_batch: usize,
    /// A name that has no shared row. It never gets one, because a row is created with the first lease of its block.
    last_missing: Option<RowName>,
}

/// A reader that shows the index of leases as if each lease had its own row.
pub(crate) struct LeaseIndex<'a> {
    rows: &'a dyn RowReader,
    /// `None` for a reader outside the state machine, which only sees whole entries.
    changes: Option<&'a SharedLeases>,
}

fn name_of(until: Elapsed, token: LeaseToken) -> RowName {
    (until, LeaseToken(token.0 - token.0 % BLOCK))
}

impl Bucket {
    /// Returns the index of this bucket's leases, including the changes of the current entry.
    pub(crate) fn lease_index<'a>(&'a self, rows: &'a dyn RowReader) -> LeaseIndex<'a> {
        LeaseIndex { rows, changes: Some(&self.shared_leases) }
    }

    /// Announces that the running command begins up to `leases` leases. Call it with 0 when the command is done.
    pub(crate) fn expect_leases(&mut self, leases: usize) {
        #[cfg(not(test))]
        let batch_min = BATCH_MIN;
        #[cfg(test)]
        let batch_min = TEST_BATCH_MIN.get();

        let shares = leases >= batch_min && self.version >= ClusterVersion::THIRD;
        self.shared_leases.left_in_batch = if shares { leases } else { 0 };
        if shares {
            self.meta.next_token = self.meta.next_token.next_multiple_of(BLOCK);
        }
    }

    /// Returns the token for a new lease.
    #[inline]
    pub(crate) fn next_lease_token(&mut self) -> LeaseToken {
        let names_a_row = self.shared_leases.left_in_batch > 0 && self.meta.next_token.is_multiple_of(BLOCK);
        self.meta.next_token += u64::from(names_a_row);
        self.next_token()
    }

    /// Adds a lease whose token comes from [`Bucket::next_lease_token`] to a shared row. Returns false if it needs its
    /// own row.
    #[inline]
    pub(super) fn share_lease(
        &mut self,
        store: &mut dyn RowStore,
        until: Elapsed,
        token: LeaseToken,
        lease: LeaseRow,
    ) -> bool {
        let SharedLeases { open, left_in_batch, .. } = &mut self.shared_leases;
        let Some(left) = left_in_batch.checked_sub(1) else { return false };
        *left_in_batch = left;

        // Only the first lease of a block opens a row. A later one can end earlier, because of its task's time limit.
        let name = name_of(until, token);
        let is_first = token.0 == name.1.0 + 1;
        if is_first && left > 0 {
            let row = SharedLeaseRow {
                owner: lease.owner,
                members: Vec::with_capacity(left.min(BLOCK as usize) + 1),
            };
            store.insert(&key::lease(self.id, until, name.1), &[]);
            open.insert(name, row);
        }

        let Some(row) = open.get_mut(&name) else { return false };
        debug_assert_eq!(row.owner, lease.owner, "a block belongs to one command");
        row.members.push(((token.0 % BLOCK) as u8, lease.id));
        true
    }

    /// Removes a lease from its shared row. Returns false if it has its own row.
    #[inline]
    pub(super) fn unshare_lease(
        &mut self,
        store: &dyn RowReader,
        until: Elapsed,
        token: LeaseToken,
    ) -> Result<bool, ReplicaFault> {
        let name = name_of(until, token);
        let SharedLeases { open, last_missing, .. } = &mut self.shared_leases;
        if let Some(row) = open.get_mut(&name) {
            return Ok(row.remove((token.0 % BLOCK) as u8));
        }

        // Small batches have consecutive tokens too, and would look for the same row again and again.
        let stored = if *last_missing == Some(name) { None } else { read_shared(store, self.id, name)? };
        let Some(mut row) = stored else {
            *last_missing = Some(name);
            return Ok(false);
        };
        let was_shared = row.remove((token.0 % BLOCK) as u8);
        if was_shared {
            open.insert(name, row);
        }
        Ok(was_shared)
    }

    /// Returns the owner of a lease, if the lease is in a shared row.
    pub(super) fn shared_lease_owner(
        &self,
        store: &dyn RowReader,
        until: Elapsed,
        token: LeaseToken,
    ) -> Result<Option<LeaseOwner>, ReplicaFault> {
        let name = name_of(until, token);
        let owner = |row: &SharedLeaseRow| row.has((token.0 % BLOCK) as u8).then_some(row.owner);
        match self.shared_leases.open.get(&name) {
            Some(row) => Ok(owner(row)),
            None => Ok(read_shared(store, self.id, name)?.as_ref().and_then(owner)),
        }
    }

    /// Writes the shared rows that the current entry has changed.
    pub(crate) fn write_shared_leases(&mut self, store: &mut dyn RowStore) {
        for ((until, token), row) in std::mem::take(&mut self.shared_leases.open) {
            let key = key::lease(self.id, until, token);
            if row.members.is_empty() {
                store.delete(&key);
            } else {
                self.buffer.clear();
                row.write(&mut self.buffer);
                store.put(&key, &self.buffer);
            }
        }
    }
}

/// Returns the stored shared row with this name. The key can also belong to the row of a single lease.
fn read_shared(
    store: &dyn RowReader,
    bucket: BucketId,
    (until, token): RowName,
) -> Result<Option<SharedLeaseRow>, ReplicaFault> {
    let key = key::lease(bucket, until, token);
    let value = store.get(&key)?.filter(|value| SharedLeaseRow::is_shared(value));
    Ok(value.map(|value| SharedLeaseRow::read(&key, &value)).transpose()?)
}

/// Returns the tasks and owners in a stored row of the index, whether it is shared or not.
pub(crate) fn leases_in_row(key: &[u8], value: &[u8]) -> Result<Vec<LeaseRow>, MalformedBytes> {
    if !SharedLeaseRow::is_shared(value) {
        return Ok(vec![LeaseRow::read(key, value)?]);
    }
    let SharedLeaseRow { owner, members } = SharedLeaseRow::read(key, value)?;
    Ok(members.into_iter().map(|(_, id)| LeaseRow { id, owner }).collect())
}

impl<'a> LeaseIndex<'a> {
    /// Returns the index in rows that hold only whole entries, such as a view.
    pub(crate) fn of(rows: &'a dyn RowReader) -> Self {
        Self { rows, changes: None }
    }

    /// Returns the leases of a shared row with their keys, the last one first.
    fn expand(&self, key: &[u8], value: &[u8]) -> Result<Vec<([u8; 19], LeaseRow)>, MalformedBytes> {
        let (bucket, (until, first)) = (key::read_bucket(key)?, key::read_lease(key)?);
        let row = match self.changes.and_then(|changes| changes.open.get(&(until, first))) {
            Some(open) => Cow::Borrowed(open),
            None => Cow::Owned(SharedLeaseRow::read(key, value)?),
        };
        let lease = |&(offset, id): &(u8, TaskId)| {
            (
                key::lease(bucket, until, LeaseToken(first.0 + u64::from(offset))),
                LeaseRow { id, owner: row.owner },
            )
        };
        Ok(row.members.iter().rev().map(lease).collect())
    }
}

impl RowReader for LeaseIndex<'_> {
    fn get(&self, _: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        unreachable!("the index of leases is only scanned")
    }

    fn get_many(&self, _: &[&[u8]], _: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        unreachable!("the index of leases is only scanned")
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        // The lease at `from` may be in the shared row of its block, which sorts before it.
        let mut start = from.to_vec();
        if key::read_lease(from).is_ok() {
            *start.last_mut().expect("ends with a token") &= !(BLOCK as u8 - 1);
        }

        let mut emit = |key: &[u8], value: &[u8]| key < from || visit(key, value);
        // A lease that has left a shared row can have a key between those of its members. So the members are held back
        // until the next stored row is known.
        let mut held: Vec<([u8; 19], LeaseRow)> = Vec::new();
        let mut goes_on = true;
        let mut malformed = None;
        self.rows.scan(&start, to, &mut |key, value| {
            goes_on = emit_before(&mut held, Some(key), &mut emit);
            if goes_on && SharedLeaseRow::is_shared(value) {
                match self.expand(key, value) {
                    Ok(leases) => held = leases,
                    Err(error) => (malformed, goes_on) = (Some(error), false),
                }
            } else if goes_on {
                goes_on = emit(key, value);
            }
            goes_on
        })?;
        if goes_on {
            emit_before(&mut held, to, &mut emit);
        }
        malformed.map_or(Ok(()), |error| Err(error.into()))
    }
}

/// Emits the held leases whose keys are below `end`. Returns false as soon as `emit` does.
fn emit_before(
    held: &mut Vec<([u8; 19], LeaseRow)>,
    end: Option<&[u8]>,
    emit: &mut impl FnMut(&[u8], &[u8]) -> bool,
) -> bool {
    while let Some((key, lease)) = held.pop_if(|(key, _)| end.is_none_or(|end| key[..] < *end)) {
        if !emit(&key, lease.write(&mut [0; LeaseRow::BYTES])) {
            return false;
        }
    }
    true
}
