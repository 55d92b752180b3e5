//! Smooth weighted round robin, as in nginx. In each round, every candidate's balance grows by its weight, and the
//! winner's balance shrinks by the sum of the weights.
//!
//! Each candidate has a priority, and a balance that says how far it is behind its share. Only the best-ranked
//! candidates compete.

use std::collections::BTreeMap;

use crate::SubscriptionPriority;

/// Returns the candidate of the best rank that is furthest behind its share.
pub(crate) fn next_turn<K>(candidates: impl Iterator<Item = (K, SubscriptionPriority, i64)>) -> Option<K> {
    let chosen = candidates.min_by_key(|(_, share, owed)| (share.rank, -owed - i64::from(share.weight)));
    chosen.map(|(key, ..)| key)
}

/// Chooses like [`next_turn`], and updates the balances. `candidate` returns `None` for those that want no turn.
pub(crate) fn take_turn<K: Copy + Ord, V>(
    all: &mut BTreeMap<K, V>,
    candidate: impl Fn(&mut V) -> Option<(SubscriptionPriority, &mut i64)>,
) -> Option<K> {
    let candidates = all.iter_mut().filter_map(|(key, value)| {
        let (share, owed) = candidate(value)?;
        Some(((*key, share.rank), share, *owed))
    });
    let (chosen, rank) = next_turn(candidates)?;

    let mut total = 0;
    for (share, owed) in all.values_mut().filter_map(&candidate).filter(|(share, _)| share.rank == rank) {
        *owed += i64::from(share.weight);
        total += i64::from(share.weight);
    }
    *candidate(all.get_mut(&chosen)?)?.1 -= total;
    Some(chosen)
}
