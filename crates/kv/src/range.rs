//! Reads ranges of keys: at any revision, filtered, sorted and limited.
//!
//! These functions need only the rows. So they can run on any thread and on any replica. A page in the order of keys
//! costs as much as its own keys, plus a few hundred rows for the count. If it is sorted by something else, we have to
//! read the whole range, but we keep only as many pairs in memory as the page needs.

use std::cmp::Ordering;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;
use z4_machine::{ReplicaFault, RowReader};

use crate::Error;
use crate::batch::BATCH_BYTES;
use crate::budget::{ANSWER_BYTES_MAX, ResponseBudget, cost};
use crate::old_revisions::{self, OldRead, VisitPair};
use crate::pair::{KeyValuePair, Revision};
use crate::request::{KeyRange, RangeQuery, SortField, SortOrder};
use crate::response::{KvResponse, ResponseBody};
use crate::rows::{self, EXISTENCE, Meta, Span, Version, scan};
use crate::{changes, counts};

/// A part of a long answer ends with the pair that makes it larger than this.
const PART_BYTES: usize = if cfg!(test) { 200 } else { 2 << 20 };

/// Reads a range. The answer is as fresh as the rows.
///
/// # Errors
/// If storage fails or rows cannot be understood.
pub fn range(rows: &dyn RowReader, request: &RangeQuery) -> Result<Result<KvResponse, Error>, ReplicaFault> {
    read(rows, &Meta::read(rows)?, request, &mut ResponseBudget::default())
}

pub(crate) fn read(
    rows: &dyn RowReader,
    meta: &Meta,
    request: &RangeQuery,
    budget: &mut ResponseBudget,
) -> Result<Result<KvResponse, Error>, ReplicaFault> {
    if let Err(error) = request.range.check() {
        return Ok(Err(error));
    }
    Ok(match revision_of(meta, request.revision) {
        Err(error) => Err(error),
        Ok(revision) => {
            let revision = revision.map(|old| OldRead { batch: budget.batch, ..old });
            let body = find(rows, meta, request, revision, None, budget)?;
            if budget.is_exceeded() {
                Err(Error::AnswerTooLarge)
            } else {
                Ok(KvResponse { revision: meta.revision, body })
            }
        }
    })
}

/// Reads the pairs of a range that follow `after`, as many as fit into a part. See [`ReadRequest::Part`].
///
/// [`ReadRequest::Part`]: crate::ReadRequest::Part
pub(crate) fn part(
    rows: &dyn RowReader,
    meta: &Meta,
    request: &RangeQuery,
    after: Option<&KeyValuePair>,
) -> Result<Result<KvResponse, Error>, ReplicaFault> {
    let revision = match request.range.check().and_then(|()| revision_of(meta, request.revision)) {
        Ok(revision) => revision,
        Err(error) => return Ok(Err(error)),
    };
    let mut rest = request.clone();
    if let Some(after) = after.filter(|_| is_by_key(request) && !request.range.end.is_empty()) {
        rest.range.key = after.key.clone();
    }
    // The pair that exceeds the budget is kept, and the page says that there are more.
    let mut budget = ResponseBudget::default();
    budget.spend(ANSWER_BYTES_MAX - PART_BYTES);
    Ok(Ok(KvResponse {
        revision: meta.revision,
        body: find(rows, meta, &rest, revision, after, &mut budget)?,
    }))
}

/// Returns a hash of all pairs at a revision. It is the same on every replica, even if one of them has compacted more.
pub(crate) fn hash(
    rows: &dyn RowReader,
    meta: &Meta,
    revision: i64,
) -> Result<Result<KvResponse, Error>, ReplicaFault> {
    let old = match revision_of(meta, revision) {
        Ok(old) => old,
        Err(error) => return Ok(Err(error)),
    };
    let (mut hash, mut row) = (0, Vec::new());
    let all = KeyRange::prefix(b"");
    visit(rows, &all, old, &mut |key, version| {
        row.clear();
        version.write(&mut row);
        hash = xxh3_64_with_seed(&row, xxh3_64_with_seed(key, hash));
        Ok(true)
    })?;
    // A value in its own row never changes, so the revision stands for it.
    let hash = u32::try_from(hash >> 32).expect("the upper half of the bits");
    Ok(Ok(KvResponse {
        revision: meta.revision,
        body: ResponseBody::Hash {
            hash,
            revision: old.map_or(meta.revision, |old| old.revision),
            compacted: meta.compacted,
        },
    }))
}

/// Returns the requested revision if it is an old one. None if it is the current one.
fn revision_of(meta: &Meta, wanted: i64) -> Result<Option<OldRead>, Error> {
    match u64::try_from(wanted) {
        Err(_) | Ok(0) => Ok(None),
        Ok(wanted) if wanted > meta.revision.0 => Err(Error::FutureRevision),
        Ok(wanted) if wanted < meta.compacted.0 => Err(Error::Compacted),
        Ok(wanted) => Ok((wanted < meta.revision.0).then(|| OldRead::at(Revision(wanted)))),
    }
}

/// Visits the pairs of a range, in the order of their keys. They are read at `revision`, or at the current
/// revision if `revision` is None.
pub(crate) fn visit(
    rows: &dyn RowReader,
    range: &KeyRange,
    revision: Option<OldRead>,
    visit: &mut VisitPair<'_>,
) -> Result<(), ReplicaFault> {
    if let (true, None) = (range.end.is_empty(), revision) {
        if let Some(row) = rows.get(&rows::present(&range.key))? {
            visit(&range.key, &Version::read(&row)?)?;
        }
        return Ok(());
    }
    let span = Span::present(range);
    match revision {
        Some(revision) => old_revisions::visit(rows, span, revision, visit),
        None => scan(rows, &span.from, &span.to, |row, value| visit(&row[1..], &Version::read(value)?)),
    }
}

/// Collects the pairs that follow `after` in the order of the request. The answer is incomplete if `budget` is exceeded
/// afterwards.
fn find(
    rows: &dyn RowReader,
    meta: &Meta,
    request: &RangeQuery,
    revision: Option<OldRead>,
    after: Option<&KeyValuePair>,
    budget: &mut ResponseBudget,
) -> Result<ResponseBody, ReplicaFault> {
    if request.count_only {
        let count = count(rows, meta, &request.range, revision)?;
        return Ok(ResponseBody::Range { pairs: Vec::new(), more: false, count });
    }
    let mut page = Page::new(request, *budget);
    let (mut seen, mut last) = (0, Vec::new());
    visit(rows, &request.range, revision, &mut |key, version| {
        seen += 1;
        if !is_wanted(request, version) {
            return Ok(true);
        }
        let needs_value = !request.keys_only || request.target == SortField::Value;
        let value = if needs_value { version.value(rows, key)? } else { [][..].into() };
        let pair = pair(key, version, Bytes::copy_from_slice(&value));
        if after.is_none_or(|after| compare(after, &pair, request.target, request.order).is_lt()) {
            page.add(pair);
        }
        if page.is_full() {
            last = key.to_vec();
        }
        Ok(!page.is_full())
    })?;
    if page.is_full() {
        last.push(0);
        let rest = KeyRange { key: last.into(), end: request.range.end.clone() };
        seen += count(rows, meta, &rest, revision)?;
    }
    let (mut pairs, more) = page.finish();
    // Values that were read only for sorting count too, because they had to be in memory.
    budget.spend(pairs.iter().map(cost).sum());
    if request.keys_only {
        pairs.iter_mut().for_each(|pair| pair.value.clear());
    }
    Ok(ResponseBody::Range { pairs, more, count: seen })
}

pub(crate) fn pair(key: &[u8], version: &Version<'_>, value: Bytes) -> KeyValuePair {
    let Version { modified, created, version, lease, .. } = *version;
    KeyValuePair { key: Bytes::copy_from_slice(key), value, created, modified, version, lease }
}

fn is_wanted(request: &RangeQuery, version: &Version<'_>) -> bool {
    let within = |revision: Revision, min: i64, max: i64| {
        let revision = i64::try_from(revision.0).unwrap_or(i64::MAX);
        (min == 0 || revision >= min) && (max == 0 || revision <= max)
    };
    within(version.modified, request.modified_min, request.modified_max)
        && within(version.created, request.created_min, request.created_max)
}

/// Returns the number of keys in a range.
pub(crate) fn count(
    rows: &dyn RowReader,
    meta: &Meta,
    range: &KeyRange,
    revision: Option<OldRead>,
) -> Result<u64, ReplicaFault> {
    if range.end.is_empty() {
        let mut count = 0;
        visit(rows, range, revision, &mut |_, _| {
            count += 1;
            Ok(true)
        })?;
        return Ok(count);
    }
    let to = (range.end != [0][..]).then_some(&range.end[..]);
    let mut count = if range.is_empty() { 0 } else { counts::count(rows, meta.markers, &range.key, to)? };
    if let Some(OldRead { revision, .. }) = revision {
        // Subtract the keys that were created since then, and add those that were deleted.
        let (mut came, mut went) = (0, 0);
        let since = changes::row_key(EXISTENCE, revision.next(), 0);
        changes::scan(rows, &since, Revision(u64::MAX), |_, _, part| {
            for change in changes::of(part) {
                let change = change?;
                if range.contains(change.key) {
                    *(if change.deleted { &mut went } else { &mut came }) += 1;
                }
            }
            Ok(true)
        })?;
        count = count + went - came;
    }
    Ok(count)
}

/// Collects the pairs of a page.
struct Page<'r> {
    request: &'r RangeQuery,
    limit: usize,
    pairs: Vec<KeyValuePair>,
    /// What `pairs` cost together.
    bytes: usize,
    /// What they cost after the last cut.
    kept_bytes: usize,
    /// The budget of the answer before this page.
    budget: ResponseBudget,
    /// Whether there were more pairs than the limit.
    dropped: bool,
}

impl<'r> Page<'r> {
    fn new(request: &'r RangeQuery, budget: ResponseBudget) -> Self {
        let limit = usize::try_from(request.limit).unwrap_or(0);
        let limit = if limit == 0 { usize::MAX } else { limit };
        Self { request, limit, pairs: Vec::new(), bytes: 0, kept_bytes: 0, budget, dropped: false }
    }

    /// Returns whether the scan can stop, because the pairs come in the right order and the page has one more than it
    /// can keep.
    fn is_full(&self) -> bool {
        let before_last = self.bytes - self.pairs.last().map_or(0, cost);
        is_by_key(self.request) && (self.pairs.len() > self.limit || !self.budget.has_room_for(before_last))
    }

    fn add(&mut self, pair: KeyValuePair) {
        self.bytes += cost(&pair);
        self.pairs.push(pair);
        // From time to time, the pairs are sorted and those over the limit are dropped. So memory stays limited.
        let are_many = self.pairs.len() >= self.limit.saturating_mul(2).max(64);
        let are_large = self.bytes > (2 * self.kept_bytes + BATCH_BYTES).min(2 * ANSWER_BYTES_MAX);
        if !is_by_key(self.request) && (are_many || are_large) {
            self.cut();
        }
    }

    fn cut(&mut self) {
        if !is_by_key(self.request) {
            let RangeQuery { target, order, .. } = *self.request;
            self.pairs.sort_by(|a, b| compare(a, b, target, order));
        }
        // The first pair that does not fit stays. Unless better pairs push it over the limit, the answer is too large.
        let mut kept = 0;
        self.bytes = 0;
        while kept < self.pairs.len().min(self.limit) && self.budget.has_room_for(self.bytes) {
            self.bytes += cost(&self.pairs[kept]);
            kept += 1;
        }
        self.kept_bytes = self.bytes;
        self.dropped |= self.pairs.len() > kept;
        self.pairs.truncate(kept);
    }

    /// Returns the pairs, and whether there were more.
    fn finish(mut self) -> (Vec<KeyValuePair>, bool) {
        self.cut();
        (self.pairs, self.dropped)
    }
}

/// Returns whether the request needs only the first keys of its range, or only their number.
pub(crate) fn stops_early(request: &RangeQuery) -> bool {
    let filters = [request.modified_min, request.modified_max, request.created_min, request.created_max];
    let is_first_page = request.limit > 0 && is_by_key(request) && filters == [0; 4];
    request.count_only || is_first_page
}

fn is_by_key(request: &RangeQuery) -> bool {
    request.target == SortField::Key && request.order == SortOrder::Ascending
}

fn compare(a: &KeyValuePair, b: &KeyValuePair, target: SortField, order: SortOrder) -> Ordering {
    let by_target = match target {
        SortField::Key => a.key.cmp(&b.key),
        SortField::Version => a.version.cmp(&b.version),
        SortField::Created => a.created.cmp(&b.created),
        SortField::Modified => a.modified.cmp(&b.modified),
        SortField::Value => a.value.cmp(&b.value),
    };
    let by_target = if order == SortOrder::Descending { by_target.reverse() } else { by_target };
    by_target.then_with(|| a.key.cmp(&b.key))
}
