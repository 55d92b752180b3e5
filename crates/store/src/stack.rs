//! Reads several layers and the base as if they were one sorted map: the newest change of a key wins.
//!
//! A deleted row leaves a tombstone, which a scan has to step over. Queues delete long runs of rows, and scan the same
//! places again and again. So a scan remembers each long run of tombstones as an empty range, and later scans jump
//! over it (`empty_ranges.rs`).

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use crate::base::{Cursor, Lookup, StoredShard};
use crate::delta::{Key, Layer, Range, Slot};
use crate::{Error, RowVisitor};

/// A scan that begins with at least this many tombstones remembers that their key range is empty.
const LEADING_RUN_MIN: u64 = 4;
/// The same for tombstones that follow a row. Jumping over those takes another seek, which costs about this many steps.
const INNER_RUN_MIN: u64 = 16;

/// How the functions of this module read the base below the layers in memory, and what they may skip.
pub(crate) trait BaseAccess {
    /// Whether [`BaseAccess::cursor`] remembers the tombstones that it passes, and skips them the next time.
    const REMEMBERS_SEEKS: bool;

    /// Returns the rows of the base.
    fn stored(&self) -> Arc<StoredShard>;
    /// Returns whether it is known, without reading the base, that it does not have `key`.
    fn known_absent(&self, key: &[u8]) -> bool;
    /// Returns a cursor over the rows of the base with `from <= key < to`. May return `None` if there are none.
    fn cursor(&self, from: &[u8], to: Option<&[u8]>) -> Result<Option<Cursor>, Error>;
    /// Returns the end of a known range without rows that contains `key`. The inner `None` means that it has no end.
    fn hidden_until(&self, key: &[u8]) -> Option<Option<Key>>;
    /// Notes that there is no row with `from <= key < to`, but this many tombstones, so that later scans can skip them.
    fn note_hidden(&self, from: &[u8], to: Option<&[u8]>, tombstones: u64);
    /// Counts tombstones that a scan has stepped over.
    fn count_tombstones(&self, tombstones: u64);
}

/// Reads one row from the layers and the base. `layers` are sorted newest first.
pub(crate) fn get<'l>(
    layers: impl Iterator<Item = &'l Layer>,
    access: &impl BaseAccess,
    key: &[u8],
) -> Result<Option<Cow<'l, [u8]>>, Error> {
    if let Some(slot) = find(layers, key) {
        return Ok(slot.value().map(Cow::Borrowed));
    }
    if access.known_absent(key) {
        return Ok(None);
    }
    Ok(Lookup::new(&access.stored()).get(key)?.map(|value| Cow::Owned(value.to_vec())))
}

pub(crate) fn find<'l>(mut layers: impl Iterator<Item = &'l Layer>, key: &[u8]) -> Option<&'l Slot> {
    let key = Key::new(key);
    layers.find_map(|layer| layer.get(&key))
}

/// Reads the rows with the given keys, which must be sorted.
pub(crate) fn get_many<'l, L: Iterator<Item = &'l Layer>>(
    layers: impl Fn() -> L,
    access: &impl BaseAccess,
    keys: &[&[u8]],
    found: &mut dyn FnMut(usize, &[u8]),
) -> Result<(), Error> {
    let stored = access.stored();
    if keys.len() > 1 && stored.is_cold() {
        stored.load_rows(keys.iter().copied().filter(|key| find(layers(), key).is_none()));
    }

    let mut base = Lookup::new(&stored);
    for (at, key) in keys.iter().enumerate() {
        debug_assert!(at == 0 || keys[at - 1] <= *key, "get_many takes sorted keys");
        let value = match find(layers(), key) {
            Some(slot) => slot.value(),
            None if access.known_absent(key) => None,
            None => base.get(key)?,
        };
        if let Some(value) = value {
            found(at, value);
        }
    }
    Ok(())
}

/// Visits the rows with `from <= key < to` in order, or with `from <= key` if `to` is `None`. `layers` are sorted
/// newest first.
pub(crate) fn scan<'l, L: Iterator<Item = &'l Layer>>(
    layers: impl Fn() -> L,
    access: &impl BaseAccess,
    from: &[u8],
    to: Option<&[u8]>,
    visit: &mut RowVisitor<'_>,
) -> Result<(), Error> {
    let mut run = TombstoneRun { start: Some(from), is_leading: true, ..TombstoneRun::default() };
    let mut start = access.hidden_until(from).unwrap_or_else(|| Some(Key::new(from)));

    // Each round continues behind a range that is known to be empty.
    'seek: while let Some(from) = start.take().filter(|from| to.is_none_or(|to| from.as_slice() < to)) {
        let from = from.as_slice();
        let mut sources: Vec<Source<'l>> = layers()
            .map(|layer| Source::new(layer.range(from, to)))
            .filter(|source| source.head.is_some())
            .collect();
        let mut base = access.cursor(from, to)?;

        loop {
            // There are few layers, so a search for the least key needs no heap.
            let layered =
                sources.iter().filter_map(|source| source.head.map(|(key, _)| key.as_slice())).min();
            let in_base = base.as_ref().and_then(Cursor::row);
            let order = match (layered, in_base) {
                (None, None) => break 'seek,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(layered), Some((key, _))) => layered.cmp(key),
            };

            let (key, value) = if order == Ordering::Greater {
                in_base.expect("the base has the least key")
            } else {
                // The newest change wins. All sources move past the key, or an older value would show up next.
                let key = layered.expect("a layer has the least key");
                let slots = sources.iter_mut().filter_map(|source| source.take(key));
                let newest = slots.reduce(|newer, _| newer).expect("some layer has the key");
                let Some(value) = newest.value() else {
                    if run.add(key)
                        && let Some(end) = access.hidden_until(key)
                    {
                        (start, run.has_jumped) = (end, true);
                        continue 'seek;
                    }
                    if order == Ordering::Equal {
                        run.in_base += advance(&mut base, access, to)?;
                    }
                    continue;
                };
                (key, value)
            };

            run.end(access, Some(key));
            if !visit(key, value) {
                return Ok(());
            }
            if order != Ordering::Less {
                advance(&mut base, access, to)?;
            }
        }
    }
    run.end(access, to);
    Ok(())
}

/// Moves the base's cursor to its next row, and returns how many tombstones it has passed.
#[inline]
fn advance<A: BaseAccess>(base: &mut Option<Cursor>, access: &A, to: Option<&[u8]>) -> Result<u64, Error> {
    let cursor = base.as_mut().expect("the base has a row");
    let stopped_at = cursor.advance(if A::REMEMBERS_SEEKS { INNER_RUN_MIN } else { u64::MAX })?;
    let skipped = cursor.skipped();
    access.count_tombstones(skipped);
    let Some(key) = stopped_at else { return Ok(skipped) };

    // The rest of a long run is left to a seek, so that only the first scan has to step over it.
    *base = access.cursor(key.as_slice(), to)?;
    Ok(skipped + base.as_ref().map_or(0, Cursor::skipped))
}

/// The tombstones that a scan has met since its last row.
#[derive(Default)]
struct TombstoneRun<'k> {
    /// The key of the first one, or the start of the scan.
    start: Option<&'k [u8]>,
    /// The key of the last one in the layers.
    last: &'k [u8],
    in_layers: u64,
    /// The base's cursor passes its own tombstones without showing them.
    in_base: u64,
    /// Whether the scan has not found any row yet.
    is_leading: bool,
    /// Whether the run includes a range that was known to be empty.
    has_jumped: bool,
}

impl<'k> TombstoneRun<'k> {
    /// Adds a tombstone of the layers. Returns whether it is time to look for a known empty range again.
    #[inline]
    fn add(&mut self, key: &'k [u8]) -> bool {
        self.start.get_or_insert(key);
        self.last = key;
        self.in_layers += 1;
        self.in_layers % INNER_RUN_MIN == 1
    }

    /// Ends the run at the row `next`, or at the end of the scan. Remembers the run if it is long.
    #[inline]
    fn end(&mut self, access: &impl BaseAccess, next: Option<&[u8]>) {
        let Some(start) = self.start else { return };
        let run = std::mem::take(self);
        access.count_tombstones(run.in_layers);

        let tombstones = run.in_layers + run.in_base;
        let is_long = tombstones >= if run.is_leading { LEADING_RUN_MIN } else { INNER_RUN_MIN };
        if run.in_base >= INNER_RUN_MIN {
            access.note_hidden(start, next, tombstones);
        } else if is_long || (run.has_jumped && tombstones > 1) {
            // New rows mostly come after the last tombstone, so the range ends there and they need not split it.
            access.note_hidden(start, Some(Key::after(run.last).as_slice()), tombstones);
        }
    }
}

struct Source<'l> {
    rows: Range<'l>,
    head: Option<(&'l Key, &'l Slot)>,
}

impl<'l> Source<'l> {
    fn new(mut rows: Range<'l>) -> Self {
        let head = rows.next();
        Self { rows, head }
    }

    /// If the next row of the layer has this key, returns it and moves to the one after it.
    fn take(&mut self, key: &[u8]) -> Option<&'l Slot> {
        let (_, slot) = self.head.filter(|(at, _)| at.as_slice() == key)?;
        self.head = self.rows.next();
        Some(slot)
    }
}

#[cfg(test)]
mod tests {
    use z4_env::MemoryDisk;
    use z4_types::ShardId;

    use super::*;
    use crate::{Config, ShardStore, Store};

    const ROWS: u16 = 3_000;

    /// Returns the keys of all rows, and how many tombstones the scan has stepped over.
    fn scan_all(rows: &ShardStore) -> (Vec<u16>, u64) {
        let (mut keys, before) = (Vec::new(), rows.tombstones_scanned());
        let mut visit = |key: &[u8], _: &[u8]| {
            keys.push(u16::from_be_bytes([key[0], key[1]]));
            true
        };
        rows.scan(&[], &[u8::MAX], &mut visit).expect("in memory");
        (keys, rows.tombstones_scanned() - before)
    }

    #[test]
    fn only_the_first_scan_steps_over_a_long_run_wherever_it_is_stored() {
        let kept_rows: [&[u16]; 5] = [&[], &[0], &[ROWS - 1], &[0, ROWS - 1], &[0, 1_000, 2_000]];
        for (kept, is_in_base) in kept_rows.into_iter().flat_map(|kept| [(kept, false), (kept, true)]) {
            let store =
                Store::open(Arc::new(MemoryDisk::default()), Config::new("/data")).expect("in memory");
            let mut rows = store.shard(ShardId(1)).expect("in memory");
            let checkpoint = |rows: &mut ShardStore| {
                let done = store.checkpoint(rows.freeze().as_slice()).expect("in memory");
                rows.installed(&done);
            };

            (0..ROWS).for_each(|key| rows.insert(&key.to_be_bytes(), b""));
            checkpoint(&mut rows);
            (0..ROWS).filter(|key| !kept.contains(key)).for_each(|key| rows.delete(&key.to_be_bytes()));
            if is_in_base {
                checkpoint(&mut rows);
            }

            assert_eq!(scan_all(&rows).0, kept);
            let (keys, tombstones) = scan_all(&rows);
            assert_eq!(keys, kept);
            assert!(tombstones < 100, "{tombstones} tombstones around {kept:?}, in the base: {is_in_base}");

            // A new row in the middle of a run must not be skipped with it.
            rows.put(&500_u16.to_be_bytes(), b"");
            assert!(scan_all(&rows).0.contains(&500));
            checkpoint(&mut rows);
            assert!(scan_all(&rows).0.contains(&500));
        }
    }
}
