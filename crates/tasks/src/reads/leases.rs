//! Goes through the leases of a shard: all of them in portions, those of a bucket or a queue, or those that are
//! overdue.

use std::collections::BTreeSet;

use z4_machine::ReadExt as _;
use z4_machine::bug_log::WorkScope;
use z4_types::{BucketId, DurationMs, LeaseToken, Millis, QueueName, ShardTime, TaskId};

use super::queue_record;
use crate::clock::Elapsed;
use crate::codec::MalformedBytes;
use crate::lifecycle::shared_leases::LeaseIndex;
use crate::rows::{LeaseRow, State, key};
use crate::{LeaseOwner, ReplicaFault, RowReader, TaskMachine};

/// How many leased tasks of a queue are read while its shard waits.
const LEASED_READ_MAX: u64 = 256;

/// A lease, as it is stored in its row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredLease {
    /// The leased task.
    pub id: TaskId,
    /// The token of the lease.
    pub token: LeaseToken,
    /// When the lease ends, in the elapsed time of its bucket.
    pub(crate) until: Elapsed,
    /// The consumer that has the lease.
    pub owner: LeaseOwner,
}

/// Visits up to `limit` leases, bucket by bucket, starting with the first one after `after`. If there may be more,
/// returns the last lease that was visited.
///
/// # Errors
/// If storage fails, or a row is damaged.
pub fn leases(
    store: &dyn RowReader,
    after: Option<StoredLease>,
    limit: usize,
    mut visit: impl FnMut(StoredLease),
) -> Result<Option<StoredLease>, ReplicaFault> {
    // Tokens are unique in a bucket, so the next possible key has the next token.
    let next = |lease: StoredLease| {
        key::lease(lease.id.bucket(), lease.until, LeaseToken(lease.token.0.saturating_add(1)))
    };
    let from = after.map(next);
    let from = from.as_ref().map_or(&b"L"[..], |key| &key[..]);
    let (mut last, mut count) = (None, 0);
    LeaseIndex::of(store).try_scan(from, b"M", |key, value| {
        let lease = read(key, value)?;
        visit(lease);
        last = Some(lease);
        count += 1;
        Ok(count < limit)
    })?;
    Ok(last.filter(|_| count >= limit))
}

/// Visits the leases of a bucket by their ends, as long as `visit` returns true.
///
/// # Errors
/// If storage fails, or a row is damaged.
pub fn leases_in(
    store: &dyn RowReader,
    bucket: BucketId,
    visit: impl FnMut(StoredLease) -> bool,
) -> Result<(), ReplicaFault> {
    leases_from(&LeaseIndex::of(store), bucket, Elapsed(0), visit)
}

fn leases_from(
    index: &dyn RowReader,
    bucket: BucketId,
    from: Elapsed,
    mut visit: impl FnMut(StoredLease) -> bool,
) -> Result<(), ReplicaFault> {
    let from = key::lease(bucket, from, LeaseToken(0));
    index.try_scan(&from, &key::span(b'L', bucket)[1], |key, value| Ok(visit(read(key, value)?)))
}

/// Returns the queue of a leased task and the name of its consumer, or `None` if it is not leased.
///
/// # Errors
/// If storage fails, or a row is damaged.
pub fn holder_of(store: &dyn RowReader, id: TaskId) -> Result<Option<(QueueName, String)>, ReplicaFault> {
    let Some(value) = store.get(&key::leased(id))? else { return Ok(None) };
    let (_, texts) = State::read(id, &value)?;
    Ok(Some((queue_record(store, id.queue())?.name, texts.consumer.to_owned())))
}

/// Visits the oldest tasks of a queue that has `leased` leases, each with the name of its consumer.
pub(super) fn oldest_leased(
    store: &dyn RowReader,
    queue: u32,
    leased: u64,
    mut visit: impl FnMut(TaskId, &State, &str),
) -> Result<(), ReplicaFault> {
    let mut left = leased.min(LEASED_READ_MAX);
    if left == 0 {
        return Ok(());
    }

    store.try_scan(&key::leased(TaskId::new(Millis(0), queue, 0)), b"U", |key, value| {
        let id = key::read_id(key)?;
        let (state, texts) = State::read(id, value)?;
        visit(id, &state, texts.consumer);
        left -= 1;
        Ok(left > 0)
    })
}

impl TaskMachine {
    /// Returns the names of the consumers that hold tasks of a queue. Only its oldest leased tasks are read.
    ///
    /// # Errors
    /// If storage fails, or a row is damaged.
    pub fn holders(
        &self,
        store: &dyn RowReader,
        queue: &QueueName,
    ) -> Result<BTreeSet<String>, ReplicaFault> {
        let mut names = BTreeSet::new();
        if let Some((number, queue)) =
            self.bucket(BucketId::of(queue)).and_then(|bucket| bucket.named(queue.as_str()))
        {
            oldest_leased(store, number, queue.stats.leased, |_, _, name| {
                if !names.contains(name) {
                    names.insert(name.to_owned());
                }
            })?;
        }
        Ok(names)
    }

    /// Returns up to `limit` of the leases that an `Advance` command would end at `now`.
    ///
    /// # Errors
    /// If storage fails, or a row is damaged.
    pub fn overdue_leases(
        &self,
        store: &dyn RowReader,
        now: ShardTime,
        limit: usize,
    ) -> Result<Vec<StoredLease>, ReplicaFault> {
        let mut overdue = Vec::new();
        for bucket in self.buckets.iter().flatten() {
            if self.quarantine.covers(WorkScope::Timers(bucket.id)) {
                continue;
            }
            let elapsed = bucket.meta.time_at(now).elapsed;
            let Some(first) = bucket.first_lease(store)?.filter(|at| *at <= elapsed) else { continue };
            leases_from(&bucket.runnable(&bucket.lease_index(store), None), bucket.id, first, |lease| {
                let is_wanted = lease.until <= elapsed && overdue.len() < limit;
                overdue.extend(is_wanted.then_some(lease));
                is_wanted
            })?;
        }
        Ok(overdue)
    }

    /// Returns for how long `lease` has been spared while its holder could have extended it. See
    /// `lifecycle/lease_absence.rs`.
    #[must_use]
    pub fn absence(&self, lease: &StoredLease, now: ShardTime) -> DurationMs {
        let Some(bucket) = self.bucket(lease.id.bucket()) else { return DurationMs(0) };
        let elapsed = bucket.meta.time_at(now).elapsed;
        bucket.absences.total(lease.token, elapsed)
    }

    /// Returns each bucket that is in use, with a token that is larger than those of all its leases.
    pub fn next_tokens(&self) -> impl Iterator<Item = (BucketId, LeaseToken)> {
        self.buckets.iter().flatten().map(|bucket| (bucket.id, LeaseToken(bucket.meta.next_token)))
    }
}

fn read(key: &[u8], value: &[u8]) -> Result<StoredLease, MalformedBytes> {
    let (until, token) = key::read_lease(key)?;
    let LeaseRow { id, owner } = LeaseRow::read(key, value)?;
    Ok(StoredLease { id, token, until, owner })
}
