//! Reads several layers and the base as if they were one sorted map: the newest change of a key wins.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use crate::base::{Cursor, Lookup, StoredShard};
use crate::delta::{Key, Layer, Range, Slot};
use crate::{Error, RowVisitor};

/// A scan that begins with at least this many deleted rows remembers that their key range is empty, so that the next
/// scan can skip it.
const HIDDEN_MIN: usize = 4;

/// How the functions of this module read the base below the layers in memory, and what they may skip.
pub(crate) trait BaseAccess {
    /// Returns the rows of the base.
    fn stored(&self) -> Arc<StoredShard>;
    /// Returns whether it is known, without reading the base, that it does not have `key`.
    fn known_absent(&self, key: &[u8]) -> bool;
    /// Returns a cursor over the rows of the base with `from <= key < to`. May return `None` if there are none.
    fn cursor(&self, from: &[u8], to: Option<&[u8]>) -> Result<Option<Cursor>, Error>;
    /// Notes that there is no row with `from <= key < to`, so that later scans can skip this range.
    fn note_hidden(&self, from: &[u8], to: Option<&[u8]>);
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
pub(crate) fn scan<'l>(
    layers: impl Iterator<Item = &'l Layer>,
    access: &impl BaseAccess,
    from: &[u8],
    to: Option<&[u8]>,
    visit: &mut RowVisitor<'_>,
) -> Result<(), Error> {
    if to.is_some_and(|to| from >= to) {
        return Ok(());
    }

    let mut sources: Vec<Source<'l>> = layers.map(|layer| Source::new(layer.range(from, to))).collect();
    sources.retain(|source| source.head.is_some());
    let mut base = access.cursor(from, to)?;

    // The head of a queue has many tombstones before its first row. We count them, so that the next scan can skip them.
    let mut hidden = 0;
    let mut visited = false;
    loop {
        // There are few layers, so a search for the least key needs no heap.
        let layered = sources.iter().filter_map(|source| source.head.map(|(key, _)| key.as_slice())).min();
        let in_base = base.as_ref().and_then(Cursor::row);
        let order = match (layered, in_base) {
            (None, None) => break,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(layered), Some((key, _))) => layered.cmp(key),
        };

        // No layer has changed this row of the base.
        if order == Ordering::Greater {
            let (key, value) = in_base.expect("the base has the least key");
            if !std::mem::replace(&mut visited, true) && hidden >= HIDDEN_MIN {
                access.note_hidden(from, Some(key));
            }
            if !visit(key, value) {
                return Ok(());
            }
            base.iter_mut().try_for_each(Cursor::advance)?;
            continue;
        }

        // The newest change wins. All sources move past the key, or an older value would show up next.
        if order == Ordering::Equal {
            base.iter_mut().try_for_each(Cursor::advance)?;
        }
        let key = layered.expect("a layer has the least key");
        let mut newest: Option<&Slot> = None;
        for source in &mut sources {
            if let Some(slot) = source.take(key) {
                newest = newest.or(Some(slot));
            }
        }

        match newest.expect("some layer had the key").value() {
            None => hidden += 1,
            Some(value) => {
                if !std::mem::replace(&mut visited, true) && hidden >= HIDDEN_MIN {
                    access.note_hidden(from, Some(key));
                }
                if !visit(key, value) {
                    return Ok(());
                }
            }
        }
    }

    if !visited && hidden >= HIDDEN_MIN {
        access.note_hidden(from, to);
    }
    Ok(())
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
