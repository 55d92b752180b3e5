//! Random numbers for request ids and jitter.
//!
//! The standard library asks the operating system for a random key when it makes a hasher. We hash a counter with that
//! key, which gives numbers that nobody else gets, without another dependency. Do not use them for secrets.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;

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
/// which costs them less than random ones (ADR-0086).
pub(crate) fn next_request_id() -> String {
    static SEQUENCE: Mutex<IdSequence> = Mutex::new(IdSequence { second: 0, process: 0, last: 0 });

    // The static would be shared by all simulations of a process.
    if z4_net::simulation::current().is_some() {
        return request_id();
    }
    let process = std::process::id();
    let id = SEQUENCE.lock().advance(UNIX_EPOCH.elapsed().unwrap_or_default(), process);
    format!("{id:032x}")
}

/// Ascending request ids: the time in seconds, a random prefix, and a counter with a random start.
#[derive(Clone)]
struct IdSequence {
    /// When the random parts were drawn.
    second: u64,
    /// The process that drew them.
    process: u32,
    /// The last id that was returned.
    last: u128,
}

impl IdSequence {
    /// Returns the next id. `now` is the time since the Unix epoch.
    fn advance(&mut self, now: Duration, process: u32) -> u128 {
        // Neither a forked child nor a process that was restored from a snapshot may continue the sequence. They also
        // inherit the key, so only the process id and the exact time tell them apart.
        if (self.second, self.process) != (now.as_secs(), process) {
            let random = |part: u8| KEY.get_or_init(RandomState::new).hash_one((now, process, part));
            let upper = (now.as_secs() << 32) | (random(0) >> 32);
            let last = (u128::from(upper) << 64) | u128::from(random(1) >> 1);
            *self = Self { second: now.as_secs(), process, last };
        }

        self.last += 1;
        self.last
    }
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

    #[test]
    fn ids_ascend_and_copies_of_a_process_do_not_share_them() {
        let now = Duration::from_secs(1_800_000_000);
        let mut parent = IdSequence { second: 0, process: 0, last: 0 };
        let first = parent.advance(now, 1);

        let forked = parent.clone().advance(now, 2);
        let restored = [1, 2].map(|nanos| parent.clone().advance(now + Duration::new(1, nanos), 1));
        assert_eq!(parent.advance(now + Duration::from_millis(999), 1), first + 1);
        assert_ne!(forked, first + 1);
        assert_ne!(restored[0], restored[1]);
        assert!(restored.iter().all(|id| *id > first + 1));
    }
}
