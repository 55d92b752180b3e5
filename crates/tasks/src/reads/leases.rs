//! Goes through the leases of a shard: all of them in portions, those of a bucket, or those whose time is over.

use z4_types::{BucketId, Duration, Millis, TaskId, Time, Token};

use crate::codec::Malformed;
use crate::rows::{LeaseRow, key};
use crate::{Fault, Machine, Owner, Read};

/// A lease, as it is stored in its row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// The leased task.
    pub id: TaskId,
    /// The token of the lease.
    pub token: Token,
    /// When the lease ends, in the elapsed time of its bucket.
    pub until: Millis,
    /// The consumer that has the lease.
    pub owner: Owner,
}

/// Visits up to `limit` leases, bucket by bucket, starting with the first one after `after`. If there may be more,
/// returns the last lease that was visited.
///
/// # Errors
/// If storage fails, or a row is damaged.
pub fn leases(
    store: &dyn Read,
    after: Option<Lease>,
    limit: usize,
    mut visit: impl FnMut(Lease),
) -> Result<Option<Lease>, Fault> {
    // Tokens are unique in a bucket, so the next possible key has the next token.
    let next =
        |lease: Lease| key::lease(lease.id.bucket(), lease.until, Token(lease.token.0.saturating_add(1)));
    let from = after.map(next);
    let from = from.as_ref().map_or(&b"L"[..], |key| &key[..]);
    let (mut last, mut count, mut malformed) = (None, 0, None);
    store.scan(from, Some(b"M"), &mut |key, value| {
        match read(key, value) {
            Ok(lease) => {
                visit(lease);
                (last, count) = (Some(lease), count + 1);
            }
            Err(error) => malformed = Some(error),
        }
        malformed.is_none() && count < limit
    })?;
    malformed.map_or(Ok(last.filter(|_| count >= limit)), |error| Err(error.into()))
}

/// Visits the leases of a bucket by their ends, as long as `visit` returns true.
///
/// # Errors
/// If storage fails, or a row is damaged.
pub fn leases_in(store: &dyn Read, bucket: BucketId, visit: impl FnMut(Lease) -> bool) -> Result<(), Fault> {
    leases_from(store, bucket, Millis(0), visit)
}

fn leases_from(
    store: &dyn Read,
    bucket: BucketId,
    from: Millis,
    mut visit: impl FnMut(Lease) -> bool,
) -> Result<(), Fault> {
    let mut malformed = None;
    store.scan(
        &key::lease(bucket, from, Token(0)),
        Some(&key::span(b'L', bucket)[1]),
        &mut |key, value| read(key, value).map_err(|error| malformed = Some(error)).is_ok_and(&mut visit),
    )?;
    malformed.map_or(Ok(()), |error| Err(error.into()))
}

impl Machine {
    /// Returns up to `limit` of the leases that an `Advance` command would end at `now`.
    ///
    /// # Errors
    /// If storage fails, or a row is damaged.
    pub fn overdue_leases(&self, store: &dyn Read, now: Time, limit: usize) -> Result<Vec<Lease>, Fault> {
        let mut overdue = Vec::new();
        for bucket in self.buckets.iter().flatten() {
            let elapsed = bucket.meta.time_at(now).elapsed;
            let Some(first) = bucket.first_lease(store)?.filter(|at| *at <= elapsed) else { continue };
            leases_from(store, bucket.id, first, |lease| {
                let is_wanted = lease.until <= elapsed && overdue.len() < limit;
                overdue.extend(is_wanted.then_some(lease));
                is_wanted
            })?;
        }
        Ok(overdue)
    }

    /// Returns for how long `lease` has been spared while its holder could have extended it. See `absence.rs`.
    #[must_use]
    pub fn absence(&self, lease: &Lease, now: Time) -> Duration {
        let Some(bucket) = self.bucket(lease.id.bucket()) else { return Duration(0) };
        let elapsed = bucket.meta.time_at(now).elapsed;
        bucket.absences.get(&lease.token).map_or(Duration(0), |absence| absence.total(elapsed))
    }

    /// Returns each bucket that is in use, with a token that is larger than those of all its leases.
    pub fn next_tokens(&self) -> impl Iterator<Item = (BucketId, Token)> {
        self.buckets.iter().flatten().map(|bucket| (bucket.id, Token(bucket.meta.next_token)))
    }
}

fn read(key: &[u8], value: &[u8]) -> Result<Lease, Malformed> {
    let (until, token) = key::read_lease(key)?;
    let LeaseRow { id, owner } = LeaseRow::read(key, value)?;
    Ok(Lease { id, token, until, owner })
}
