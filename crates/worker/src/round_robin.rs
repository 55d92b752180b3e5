//! Smooth weighted round robin, as in nginx: every rival gains its weight, and the chosen one pays for all.
//!
//! Each rival has a priority, and a balance that says how far it is behind its share. Only those of the best rank take
//! part.

use std::collections::BTreeMap;

use crate::SubscriptionPriority;

/// Returns the rival of the best rank that is furthest behind its share.
pub(crate) fn next_turn<K>(rivals: impl Iterator<Item = (K, SubscriptionPriority, i64)>) -> Option<K> {
    let chosen = rivals.min_by_key(|(_, share, owed)| (share.rank, -owed - i64::from(share.weight)));
    chosen.map(|(key, ..)| key)
}

/// Chooses like [`next_turn`], and updates the balances. `rival` returns `None` for those that want no turn.
pub(crate) fn take_turn<K: Copy + Ord, V>(
    all: &mut BTreeMap<K, V>,
    rival: impl Fn(&mut V) -> Option<(SubscriptionPriority, &mut i64)>,
) -> Option<K> {
    let rivals = all.iter_mut().filter_map(|(key, value)| {
        let (share, owed) = rival(value)?;
        Some(((*key, share.rank), share, *owed))
    });
    let (chosen, rank) = next_turn(rivals)?;

    let mut total = 0;
    for (share, owed) in all.values_mut().filter_map(&rival).filter(|(share, _)| share.rank == rank) {
        *owed += i64::from(share.weight);
        total += i64::from(share.weight);
    }
    *rival(all.get_mut(&chosen)?)?.1 -= total;
    Some(chosen)
}
