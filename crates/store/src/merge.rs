//! Merges several frozen layers into one sorted sequence of changes for the base.

use std::iter::Peekable;
use std::sync::Arc;

use crate::delta::{Layer, Range, Slot};

/// Merges layers of changes, oldest first, into the changes that the base needs. Each key comes once, in
/// ascending order. Rows that were created and deleted within these layers are left out.
pub(crate) fn merged_changes(layers: &[Arc<Layer>]) -> impl Iterator<Item = BaseChange<'_>> {
    MergedChanges { sources: layers.iter().map(|layer| layer.rows().peekable()).collect() }
}

/// What a checkpoint has to do with a key in the base.
pub(crate) struct BaseChange<'l> {
    pub(crate) key: &'l [u8],
    /// The new value, or `None` to remove the row if it exists.
    pub(crate) value: Option<&'l [u8]>,
    /// Whether the base certainly does not have the key.
    pub(crate) is_fresh: bool,
}

struct MergedChanges<'l> {
    /// The layers that are being merged, oldest first.
    sources: Vec<Peekable<Range<'l>>>,
}

impl<'l> Iterator for MergedChanges<'l> {
    type Item = BaseChange<'l>;

    fn next(&mut self) -> Option<Self::Item> {
        // Without views there is one layer, and nothing to compare.
        if let [only] = &mut self.sources[..] {
            let (key, slot) = only.next()?;
            return Some(BaseChange { key: key.as_slice(), value: slot.value(), is_fresh: slot.is_fresh() });
        }

        loop {
            let key = self.sources.iter_mut().filter_map(|rows| rows.peek().map(|(key, _)| *key)).min()?;
            let mut newest: Option<(&'l Slot, bool)> = None;
            for rows in &mut self.sources {
                let Some((_, slot)) = rows.next_if(|(at, _)| *at == key) else { continue };
                newest = match newest {
                    None => Some((slot, slot.is_fresh())),
                    // The rules of `combine` in `delta/layer.rs`, without copying the values.
                    Some((_, true)) if slot.value().is_none() => None,
                    Some((_, fresh)) => Some((slot, fresh)),
                };
            }
            let Some((slot, is_fresh)) = newest else { continue };
            return Some(BaseChange { key: key.as_slice(), value: slot.value(), is_fresh });
        }
    }
}
