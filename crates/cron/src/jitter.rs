//! Jitter: a small delay that spreads out schedules with the same time.

use xxhash_rust::xxh3::xxh3_64_with_seed;
use z4_types::{DurationMs, Millis};

/// Returns a delay from zero to `max`, both included, for one slot (a time at which it runs) of the schedule `name`.
///
/// The delay is a hash of name and slot, so every leader and every version computes the same one. Different schedules
/// are spread evenly over the time after a common slot, and so are the slots of one schedule. Keep `max` shorter than
/// the time between two slots, or tasks may be delayed beyond the next slot.
///
#[must_use]
pub fn jitter(name: &str, slot: Millis, max: DurationMs) -> DurationMs {
    let hash = xxh3_64_with_seed(name.as_bytes(), slot.0);
    // Take the upper half of the product, which is uniform. A remainder would favour short delays.
    let scaled = (u128::from(hash) * (u128::from(max.0) + 1)) >> 64;
    DurationMs(u64::try_from(scaled).expect("the high half of a product with at most 2^64"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_is_within_its_maximum_even_and_the_same_for_ever() {
        let max = DurationMs(9);
        let mut seen = [0_u32; 10];
        for slot in 0..10_000 {
            let delay = jitter("nightly", Millis(slot * 60_000), max);
            seen[usize::try_from(delay.0).expect("small")] += 1;
        }
        assert!(seen.iter().all(|count| (850..1_150).contains(count)), "{seen:?}");
        assert_eq!(jitter("nightly", Millis(0), DurationMs(0)), DurationMs(0));
        assert!(jitter("a", Millis(u64::MAX), DurationMs(u64::MAX)) <= DurationMs(u64::MAX));
        // These values must never change, because the next leader computes the delay of a slot again.
        let minute = DurationMs::from_secs(60);
        let slot = Millis(1_774_746_000_000);
        assert_eq!(jitter("nightly", slot, minute), DurationMs(NIGHTLY));
        assert_eq!(jitter("hourly", slot, minute), DurationMs(HOURLY));
    }

    // Computed with python-xxhash.
    const NIGHTLY: u64 = 18_069;
    const HOURLY: u64 = 27_749;
}
