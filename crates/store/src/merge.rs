//! Merges several frozen layers into one sorted sequence of changes for the base.

use std::collections::btree_map;
use std::iter::Peekable;

use crate::delta::{Key, LayerRef, Slot};

/// Merges layers of changes, oldest first, into the changes that the database file needs. Each key comes once, in
/// ascending order. Rows that were created and deleted within these layers are left out.
pub(crate) fn merged_changes(layers: &[LayerRef]) -> impl Iterator<Item = (&[u8], BaseChange<'_>)> {
    let sources = layers
        .iter()
        .map(|at| Source { rows: at.layer.rows().peekable(), maybe_in_base: at.maybe_in_base })
        .collect();
    MergedChanges { sources }
}

struct MergedChanges<'l> {
    /// The layers that are being merged, oldest first.
    sources: Vec<Source<'l>>,
}

struct Source<'l> {
    rows: Peekable<btree_map::Iter<'l, Key, Slot>>,
    maybe_in_base: bool,
}

/// What a checkpoint has to do with a key in the database file.
pub(crate) enum BaseChange<'l> {
    /// Add or replace a row.
    Put(&'l [u8]),
    /// Remove the row, if it exists.
    Remove,
}

impl<'l> Iterator for MergedChanges<'l> {
    type Item = (&'l [u8], BaseChange<'l>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let key =
                self.sources.iter_mut().filter_map(|source| source.rows.peek().map(|(key, _)| *key)).min()?;
            let mut newest: Option<(&'l Slot, bool)> = None;
            for source in &mut self.sources {
                let Some((_, slot)) = source.rows.next_if(|(at, _)| *at == key) else { continue };
                newest = match newest {
                    None => Some((slot, slot.is_fresh() && !source.maybe_in_base)),
                    // The rules of `combine` in `delta/layer.rs`, without copying the values.
                    Some((_, true)) if slot.value().is_none() => None,
                    Some((_, fresh)) => Some((slot, fresh)),
                };
            }
            let Some((slot, _)) = newest else { continue };
            let change = slot.value().map_or(BaseChange::Remove, BaseChange::Put);
            return Some((key.as_slice(), change));
        }
    }
}
