//! When to start an election: a random timeout, drawn again for each election from a seed.
//!
//! The engine draws its timeout from a random generator that we cannot seed. So we replace it before every tick, the
//! only time it is used. If two replicas split the votes, they almost certainly draw different timeouts for the next
//! term.
//!
//! An election needs two syncs in a row: the candidate's, and then the voter's. On slow disks that takes longer than
//! the timeout, and each election would end the one before. So the timeout grows while terms pass without a leader.

/// How many ticks a replica waits without hearing from a leader before it starts an election. A tick takes 100 ms
/// on a real host.
pub(crate) const ELECTION_TICKS: usize = 10;
/// How many different election timeouts there are, from [`ELECTION_TICKS`] upwards. There are few, because nobody
/// can write until a leader is elected, but enough that two hosts seldom start an election at once.
const SPREAD_TICKS: u64 = 6;

/// So many terms without a leader can be bad luck, such as a split vote. Each further term doubles the timeout.
const TERMS_WITHOUT_BACKOFF: u64 = 2;
/// The timeout grows at most by this factor, which is enough for syncs of three seconds.
pub(crate) const BACKOFF_MAX: usize = 8;

/// Counts the terms that a replica has seen pass without a leader.
#[derive(Debug, Default)]
pub(crate) struct ElectionBackoff {
    term: u64,
    leaderless_terms: u64,
}

impl ElectionBackoff {
    /// Call this at each tick. Terms that the replica skips, as after a restart, say nothing about its disks.
    pub(crate) fn observe(&mut self, term: u64, has_leader: bool) {
        let is_new_term = std::mem::replace(&mut self.term, term) != term;
        self.leaderless_terms = if has_leader { 0 } else { self.leaderless_terms + u64::from(is_new_term) };
    }

    /// Returns the factor for the election timeout.
    pub(crate) fn factor(&self) -> usize {
        1 << self.leaderless_terms.saturating_sub(TERMS_WITHOUT_BACKOFF).min(BACKOFF_MAX.ilog2().into())
    }
}

/// Returns the election timeout for this replica, term and attempt, in ticks.
pub(crate) fn election_timeout(seed: u64, replica: u64, term: u64, attempt: u64) -> usize {
    let mut hash = seed;
    for part in [replica, term, attempt] {
        hash = mix(hash ^ mix(part));
    }
    let draw = usize::try_from(hash % SPREAD_TICKS).expect("below a usize");
    ELECTION_TICKS + draw
}

/// Mixes the bits of a number, so that similar numbers give very different results. This is the last step of
/// splitmix64.
fn mix(x: u64) -> u64 {
    let x = x.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_stay_in_range_and_differ_between_replicas_for_some_term_soon() {
        for seed in 0..50 {
            let draws =
                |replica| (1..20).map(|term| election_timeout(seed, replica, term, 0)).collect::<Vec<_>>();
            let (one, two) = (draws(1), draws(2));
            assert!(one.iter().all(|t| (ELECTION_TICKS..2 * ELECTION_TICKS).contains(t)));
            let apart = one.iter().zip(&two).position(|(a, b)| a != b);
            assert!(apart.is_some_and(|terms| terms < 5), "seed {seed}: {one:?} {two:?}");
        }
    }
}
