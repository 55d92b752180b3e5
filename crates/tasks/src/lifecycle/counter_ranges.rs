//! A set of task id counters that fits in a small row, at the price of false positives.
//!
//! It is a sorted list of ranges. When there are too many, the oldest ones are merged, and the set gains the counters
//! between them. Questions are mostly about recent tasks, so those stay exact.

use crate::codec::StoredValue as _;
use crate::{ReplicaFault, RowReader, RowStore};

/// This makes a row of 1 KiB, which every log entry of a bucket may have to rewrite.
const RANGES_MAX: usize = 64;

/// The first and the last counter of a range.
pub(crate) type CounterRange = (u64, u64);

/// Returns whether the set in `row` may contain a counter.
pub(crate) fn contains(store: &dyn RowReader, row: &[u8], counter: u64) -> Result<bool, ReplicaFault> {
    let ranges = Vec::<CounterRange>::load(store, row)?.unwrap_or_default();
    Ok(ranges.iter().any(|&(first, last)| (first..=last).contains(&counter)))
}

/// Adds ranges to the set in `row`.
pub(crate) fn add(
    store: &mut dyn RowStore,
    row: &[u8],
    mut ranges: Vec<CounterRange>,
) -> Result<(), ReplicaFault> {
    ranges.retain(|(first, last)| first <= last);
    if ranges.is_empty() {
        return Ok(());
    }

    ranges.extend(Vec::<CounterRange>::load(store, row)?.unwrap_or_default());
    ranges.sort_unstable();
    ranges.dedup_by(|(first, last), (_, end)| {
        let touches = *first <= end.saturating_add(1);
        if touches {
            *end = (*end).max(*last);
        }
        touches
    });

    let (lowest, _) = ranges[0];
    ranges.drain(..ranges.len().saturating_sub(RANGES_MAX));
    ranges[0].0 = lowest;
    ranges.save(store, row);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryStore;

    #[test]
    fn a_full_set_loses_no_counter_and_keeps_the_newest_exact() {
        let mut store = MemoryStore::new();
        for counter in (0..200).map(|step| step * 77 % 200 * 2) {
            add(&mut store, b"row", vec![(counter, counter)]).expect("is in memory");
        }

        let has = |counter| contains(&store, b"row", counter).expect("is in memory");
        assert!((0..400).step_by(2).all(has));
        assert!(!(301..400).step_by(2).any(has));
        assert_eq!(
            Vec::<CounterRange>::load(&store, b"row").expect("reads").expect("exists").len(),
            RANGES_MAX
        );
    }
}
