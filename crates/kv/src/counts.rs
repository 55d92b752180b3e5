//! Counts the keys in a range without reading all of them.
//!
//! Each page of a list also says how many keys the whole list has. etcd counts them one by one, so the first page of a
//! million keys costs as much as reading a million keys.
//!
//! We use milestones. About one key in 128 is a *marker*. For each marker, we store how many keys there are after the
//! previous marker, up to and including this one. To count a range, we count single keys until we reach a marker, then
//! we jump from marker to marker, and at the end we count single keys again. About one marker in 128 is also a marker
//! of the second level, so that we can take even longer jumps. A million keys take a few hundred steps.
//!
//! ```text
//! keys       c   d   e   f   g   h   i   j   k
//! level 1    1           3           3           2      c, f and i are markers; 2 keys come after the last marker
//! level 2                4                       5      f is also a marker of the second level
//! ```
//! The hash of a key decides whether it is a marker. So the markers depend only on the keys that exist, and we never
//! have to rebalance anything. The counts are stored as rows, so that every reader has them. The machine keeps them in
//! memory as well, because it changes them whenever a key is created or deleted.
//!
//! A marker is part of the key of its row, so it is written again whenever its count changes. That is why long keys are
//! not markers, except in the rows of cluster version 2.
//!
//! A new marker has to count the keys on one side of it, and a client can choose keys so that those are millions. So
//! from cluster version 3 on, the hash only makes a key a *candidate*. It stays an ordinary key if its command cannot
//! afford the count (see `txn_limits`). The rows then say which candidates are markers.
//!
//! # Invariants
//! - There is one count for each existing key that is a marker, and one for the keys after the last marker.
//! - A marker of the second level is also a marker of the first.

use std::collections::BTreeMap;
use std::ops::Bound;

use xxhash_rust::xxh3::xxh3_64;
use z4_machine::{ReplicaFault, RowReader, RowStore};

use crate::meter::rows_for;
use crate::rows::{COUNT, MarkerRule, PRESENT, Span, numbers, present, row, scan, unreadable};

const LEVELS: u8 = 2;
/// Some keys are markers, at which we store how many keys there are since the previous marker. On average, one key
/// in 2^7 is a marker, and one marker in 2^7 is also a marker of the next level.
const LEVEL_BITS: u32 = if cfg!(test) { 2 } else { 7 };
/// This byte comes after the level in the row keys of markers.
const MARKER: u8 = 1;
const LAST: u8 = 2;

/// The length of the longest marker. Ordinary keys are far shorter.
pub(crate) const MARKER_BYTES_MAX: usize = 1 << 10;
/// How many rows we visit on one side of a new marker before we try the other. They count as in `meter`.
const FIRST_SCAN_ROWS: u64 = if cfg!(test) { 2 } else { 1 << 10 };

/// Limits the work that a command spends on making its new keys markers.
pub(crate) trait MarkerBudget {
    /// Runs the reads for a new marker. Returns None if the key must not become a marker.
    fn limit_marker<T>(
        &mut self,
        rows: &dyn RowReader,
        read: impl FnOnce(&dyn RowReader) -> Result<T, ReplicaFault>,
    ) -> Result<Option<T>, ReplicaFault>;

    /// Like [`Self::limit_marker`], for a row that is kept in memory. Returns whether it may be visited.
    fn visit_for_marker(&mut self) -> bool;
}

impl MarkerRule {
    /// Returns on how many levels `key` is a candidate for a marker.
    fn levels_of(self, key: &[u8]) -> u8 {
        if self == Self::ShortKeys && key.len() > MARKER_BYTES_MAX {
            return 0;
        }
        let levels = xxh3_64(key).trailing_zeros() / LEVEL_BITS;
        u8::try_from(levels).map_or(LEVELS, |levels| levels.min(LEVELS))
    }
}

/// How many keys there are between the markers of one level.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Level {
    /// For each marker, how many keys there are after the previous marker, up to and including this one.
    counts: BTreeMap<Box<[u8]>, u64>,
    /// How many keys there are after the last marker.
    last: u64,
}

/// How many keys there are between markers, for all levels of markers. Kept in memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct KeyCounts([Level; LEVELS as usize]);

impl KeyCounts {
    pub(crate) fn read(rows: &dyn RowReader) -> Result<Self, ReplicaFault> {
        let mut counts = Self::default();
        for (level, into) in (1..).zip(&mut counts.0) {
            scan(rows, &[COUNT, level], &[COUNT, level + 1], |key, value| {
                let [count] = numbers(value, "count")?;
                if key[2] == LAST {
                    into.last = count;
                } else {
                    into.counts.insert(key[3..].into(), count);
                }
                Ok(true)
            })?;
        }
        Ok(counts)
    }

    /// Adds a key that was just created.
    pub(crate) fn add(
        &mut self,
        rows: &mut dyn RowStore,
        rule: MarkerRule,
        key: &[u8],
        work: &mut impl MarkerBudget,
    ) -> Result<(), ReplicaFault> {
        let mut marks = rule.levels_of(key);
        for level in 1..=LEVELS {
            let (next, count) = self.next(level, key);
            let next = next.as_deref();
            // A new marker splits the interval that it is in. The keys after it stay with the next marker.
            let behind = match level {
                _ if level > marks => None,
                1 => work.limit_marker(rows, |rows| self.keys_behind(rows, key, next, count))?,
                _ => self.0[usize::from(level - 2)].between(key, next, work),
            };
            if let Some(behind) = behind {
                self.set(rows, level, next, behind);
                self.set(rows, level, Some(key), count + 1 - behind);
            } else {
                marks = 0;
                self.set(rows, level, next, count + 1);
            }
        }
        Ok(())
    }

    /// Removes a key that was just deleted.
    pub(crate) fn remove(&mut self, rows: &mut dyn RowStore, rule: MarkerRule, key: &[u8]) {
        let marks = rule.levels_of(key);
        for level in 1..=LEVELS {
            let counts = &mut self.0[usize::from(level - 1)].counts;
            let of_marker = if level > marks { None } else { counts.remove(key) };
            if of_marker.is_some() {
                rows.delete(&row_key(level, Some(key)));
            }
            let (next, count) = self.next(level, key);
            self.set(rows, level, next.as_deref(), count + of_marker.unwrap_or(0) - 1);
        }
    }

    /// Changes the counts to [`MarkerRule::ShortKeys`]. Each long marker gives its count to the next short one.
    pub(crate) fn remove_long_markers(&mut self, rows: &mut dyn RowStore) {
        for level in 1..=LEVELS {
            let counts = &mut self.0[usize::from(level - 1)].counts;
            let long = Vec::from_iter(counts.extract_if(.., |marker, _| marker.len() > MARKER_BYTES_MAX));
            for (marker, of_marker) in long {
                rows.delete(&row_key(level, Some(&marker)));
                let (next, count) = self.next(level, &marker);
                self.set(rows, level, next.as_deref(), count + of_marker);
            }
        }
    }

    /// Returns how many of the `count` keys in the interval that ends at `next` come after the new marker `key`.
    ///
    /// Either side of `key` tells us that. We look for the cheaper side, because the other may have any number of
    /// another client's long keys.
    fn keys_behind(
        &self,
        rows: &dyn RowReader,
        key: &[u8],
        next: Option<&[u8]>,
        count: u64,
    ) -> Result<u64, ReplicaFault> {
        let after = |key: &[u8]| row(PRESENT, &[key, &[0]]);
        let previous =
            self.0[0].counts.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(key))).next_back();
        let before =
            Span { from: previous.map_or(vec![PRESENT], |(marker, _)| after(marker)), to: present(key) };
        let behind = Span { from: after(key), to: next.map_or(vec![PRESENT + 1], after) };

        let mut rows_max = FIRST_SCAN_ROWS;
        loop {
            if let Some(keys) = keys_in(rows, &behind, rows_max)? {
                return Ok(keys);
            }
            if let Some(keys) = keys_in(rows, &before, rows_max)? {
                return count.checked_sub(keys).ok_or_else(|| unreadable("count"));
            }
            rows_max *= 4;
        }
    }

    /// Returns the next marker after `key`, if there is one, and the count of the interval that ends there.
    fn next(&self, level: u8, key: &[u8]) -> (Option<Box<[u8]>>, u64) {
        let level = &self.0[usize::from(level - 1)];
        let next = level.counts.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded)).next();
        next.map_or((None, level.last), |(marker, count)| (Some(marker.clone()), *count))
    }

    fn set(&mut self, rows: &mut dyn RowStore, level: u8, marker: Option<&[u8]>, count: u64) {
        rows.put(&row_key(level, marker), &count.to_le_bytes());
        let level = &mut self.0[usize::from(level - 1)];
        match marker {
            None => level.last = count,
            Some(marker) => match level.counts.get_mut(marker) {
                Some(known) => *known = count,
                None => drop(level.counts.insert(marker.into(), count)),
            },
        }
    }
}

impl Level {
    /// Returns the number of keys between two markers of the next level, including the second one. Returns None if the
    /// command cannot afford to count them.
    fn between(&self, marker: &[u8], next: Option<&[u8]>, work: &mut impl MarkerBudget) -> Option<u64> {
        let to = next.map_or(Bound::Unbounded, Bound::Included);
        let counts = self.counts.range::<[u8], _>((Bound::Excluded(marker), to));
        let keys = counts.map(|(_, count)| work.visit_for_marker().then_some(*count)).sum::<Option<u64>>()?;
        Some(keys + if next.is_none() { self.last } else { 0 })
    }
}

fn row_key(level: u8, marker: Option<&[u8]>) -> Vec<u8> {
    match marker {
        Some(marker) => row(COUNT, &[&[level, MARKER], marker]),
        None => row(COUNT, &[&[level, LAST]]),
    }
}

/// Returns the number of keys in `span`, or None if they count as more than `rows_max`.
fn keys_in(rows: &dyn RowReader, span: &Span, rows_max: u64) -> Result<Option<u64>, ReplicaFault> {
    let (mut keys, mut cost) = (0, 0);
    scan(rows, &span.from, &span.to, |key, value| {
        keys += 1;
        cost += 1 + rows_for(key.len() + value.len());
        Ok(cost <= rows_max)
    })?;
    Ok((cost <= rows_max).then_some(keys))
}

/// Returns the number of keys with `from <= key < to`. Without `to`, it counts to the last key.
pub(crate) fn count(
    rows: &dyn RowReader,
    rule: MarkerRule,
    from: &[u8],
    to: Option<&[u8]>,
) -> Result<u64, ReplicaFault> {
    let mut walk = Walk { rows, rule, at: from.to_vec(), to, count: 0 };
    // Use longer and longer steps, until the range ends before the next marker of that level.
    let mut level = 0;
    while walk.along(level, true)? {
        level += 1;
    }
    if to.is_some() {
        // Then use shorter and shorter steps until the end.
        for level in (0..level).rev() {
            walk.along(level, false)?;
        }
    }
    Ok(walk.count)
}

fn is_marker(rows: &dyn RowReader, rule: MarkerRule, level: u8, key: &[u8]) -> Result<bool, ReplicaFault> {
    if rule.levels_of(key) < level {
        return Ok(false);
    }
    Ok(rule == MarkerRule::AnyKey || rows.get(&row_key(level, Some(key)))?.is_some())
}

struct Walk<'r> {
    rows: &'r dyn RowReader,
    rule: MarkerRule,
    /// All keys before this one have been counted already.
    at: Vec<u8>,
    to: Option<&'r [u8]>,
    count: u64,
}

impl Walk<'_> {
    /// Steps along the markers of a level to the end of the range. If the level is 0, steps along the keys. With
    /// `up`, stops after the first marker of the next level and returns true. The last level has no next one.
    fn along(&mut self, level: u8, up: bool) -> Result<bool, ReplicaFault> {
        let prefix: &[u8] = if level == 0 { &[PRESENT] } else { &[COUNT, level, MARKER] };
        let mut to = prefix.to_vec();
        match self.to {
            Some(to_key) => to.extend_from_slice(to_key),
            // This includes the keys after the last marker.
            None if level > 0 => to = vec![COUNT, level + 1],
            None => to = vec![PRESENT + 1],
        }
        let from = [prefix, &self.at].concat();
        let (at, count) = (&mut self.at, &mut self.count);
        let mut stopped = false;
        let mut last: Vec<u8> = Vec::new();
        scan(self.rows, &from, &to, |row, value| {
            *count += if level == 0 { 1 } else { numbers::<1>(value, "count")?[0] };
            let key = &row[prefix.len()..];
            // The count of the keys after the last marker has no key.
            stopped = up && !key.is_empty() && is_marker(self.rows, self.rule, level + 1, key)?;
            last.clear();
            last.extend_from_slice(key);
            Ok(!stopped)
        })?;
        if !last.is_empty() {
            last.push(0);
            *at = last;
        }
        Ok(stopped)
    }
}
