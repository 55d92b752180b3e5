//! Keeps the number of read-only layers small, without long pauses.
//!
//! Each view leaves a layer behind, and each layer makes reads slower. So layers are merged. This happens on the thread
//! that applies changes, where merging the changes of one second would hold up all requests for ten milliseconds.
//!
//! Therefore only small layers are merged at once. The others move into the oldest layer row by row, a few rows with
//! each new change. That has to wait while a view uses them, but usually the view ends or a checkpoint takes them all.
//!
//! # Caveats
//! - If views overlap without a break and no checkpoint comes, large layers are merged at once after all.

use std::sync::Arc;

use super::Layer;

/// Layers with up to this many rows are small. Merging two takes about a fifth of a millisecond.
const SMALL_ROWS_MAX: usize = 1_024;
/// A small layer is merged with the next newer one unless it is this many times as large.
const RATIO: usize = 4;
/// How many layers there may be, not counting the small ones on top, of which there are at most six.
const LAYERS_MAX: usize = 16;
/// More than one, so that merging catches up with the changes.
const ROWS_MOVED_PER_CHANGE: usize = 2;

/// Merges what is cheap or necessary after layers were added. `layers` are sorted oldest first.
pub(crate) fn tidy(layers: &mut Vec<Arc<Layer>>) {
    let is_large = |at: &Arc<Layer>| at.len() > SMALL_ROWS_MAX;
    while let [.., older, newer] = &layers[..]
        && !is_large(older)
        && !is_large(newer)
        && newer.len() * RATIO > older.len()
    {
        merge_with_next(layers, layers.len() - 2);
    }
    while let Some(last) = layers.iter().rposition(is_large).filter(|last| *last >= LAYERS_MAX) {
        let smallest = (0..last).min_by_key(|at| layers[*at].len() + layers[at + 1].len());
        merge_with_next(layers, smallest.expect("there are many layers"));
    }
}

/// Does the share of merging that is due for one change.
#[inline]
pub(crate) fn merge_a_little(layers: &mut Vec<Arc<Layer>>) {
    if let [oldest, next, ..] = &mut layers[..] {
        Layer::move_rows(oldest, next, ROWS_MOVED_PER_CHANGE);
        if next.len() == 0 {
            layers.remove(1);
        }
    }
}

fn merge_with_next(layers: &mut Vec<Arc<Layer>>, at: usize) {
    let (older, newer) = (layers.remove(at), layers.remove(at));
    layers.insert(at, older.merge_newer(newer));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const LARGE: usize = SMALL_ROWS_MAX + 1;

    /// Returns a layer that overwrites and deletes some rows of the one before it.
    fn layer(number: usize, rows: usize) -> Arc<Layer> {
        let mut layer = Layer::default();
        for key in (number * 100..).take(rows) {
            match (key + number) % 5 {
                0 => layer.delete(&key.to_be_bytes(), || false),
                _ => layer.put(&key.to_be_bytes(), &number.to_be_bytes()),
            }
        }
        Arc::new(layer)
    }

    fn seen(layers: &[Arc<Layer>]) -> BTreeMap<Vec<u8>, Option<Vec<u8>>> {
        let mut rows = BTreeMap::new();
        for (key, slot) in layers.iter().flat_map(|at| at.rows()) {
            rows.insert(key.as_slice().to_vec(), slot.value().map(<[u8]>::to_vec));
        }
        rows
    }

    #[test]
    fn large_layers_are_merged_row_by_row_once_no_view_uses_them() {
        let mut layers = vec![layer(0, LARGE), layer(1, LARGE), layer(2, LARGE)];
        let view = layers.clone();
        tidy(&mut layers);
        merge_a_little(&mut layers);
        assert!(layers.iter().map(|at| at.len()).eq([LARGE; 3]));
        let expected = seen(&view);
        drop(view);
        for count in [3, 2, 1] {
            (0..LARGE * 2 / 5).for_each(|_| merge_a_little(&mut layers));
            assert_eq!((layers.len(), &seen(&layers)), (count, &expected));
        }
    }

    #[test]
    fn views_that_never_end_do_not_pile_up_layers() {
        let all: Vec<_> = (0..100).map(|number| layer(number, [LARGE, 50, 3][number % 3])).collect();
        let mut layers = Vec::new();
        for added in &all {
            layers.push(added.clone());
            tidy(&mut layers);
            assert!(layers.len() <= LAYERS_MAX + 6);
        }
        assert_eq!(seen(&layers), seen(&all));
    }
}
