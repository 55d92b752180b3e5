//! Random numbers for request ids and jitter.
//!
//! The standard library asks the operating system for a random key when it makes a hasher. We hash a counter with that
//! key, which gives numbers that nobody else gets, without another dependency. Do not use them for secrets.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

static KEY: OnceLock<RandomState> = OnceLock::new();
static COUNTER: AtomicU64 = AtomicU64::new(0);

fn draw() -> (u64, u64) {
    if let Some(simulation) = z4_net::simulation::current() {
        return (simulation.random(), simulation.random());
    }
    let key = KEY.get_or_init(RandomState::new);
    let number = COUNTER.fetch_add(1, Ordering::Relaxed);
    (key.hash_one((number, 0u8)), key.hash_one((number, 1u8)))
}

/// Returns a new request id: 128 random bits as 32 hexadecimal digits.
#[must_use]
pub fn request_id() -> String {
    let (high, low) = draw();
    format!("{high:016x}{low:016x}")
}

/// Returns a new request id that follows the last one from this function. Hosts store such ids next to each other,
/// which costs them less than random ones.
pub(crate) fn next_request_id() -> String {
    static FIRST: OnceLock<(u64, u64)> = OnceLock::new();
    // The statics would be shared by all simulations of a process.
    if z4_net::simulation::current().is_some() {
        return request_id();
    }
    let (high, low) = FIRST.get_or_init(draw);
    format!("{high:016x}{:016x}", low.wrapping_add(COUNTER.fetch_add(1, Ordering::Relaxed)))
}

/// Returns a random number below `bound`. If `bound` is 0, returns 0.
pub(crate) fn below(bound: u64) -> u64 {
    ((u128::from(draw().0) * u128::from(bound)) >> 64) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_are_32_hex_digits_and_differ() {
        let ids: std::collections::BTreeSet<String> =
            (0..500).flat_map(|_| [request_id(), next_request_id()]).collect();
        assert_eq!(ids.len(), 1_000);
        assert!(ids.iter().all(|id| id.len() == 32 && id.bytes().all(|b| b.is_ascii_hexdigit())));
    }
}
