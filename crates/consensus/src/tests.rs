//! Tests of a single replica and of whole clusters.
//!
//! `world.rs` simulates a cluster in one value: a crash loses the unsynced part of a disk, and the network loses,
//! repeats, delays and reorders messages. `checks.rs` checks the invariants after every call. `seeds.rs` runs random
//! scenarios, and `scripts.rs` plays through particular ones.

mod checks;
mod codec;
mod early_election;
mod recovery;
mod rng;
mod scripts;
mod seeds;
mod single;
mod slow_replicas;
mod world;

/// Returns the position of the entry `index` of `term`.
pub(crate) fn at(term: u64, index: u64) -> crate::LogPosition {
    crate::LogPosition { term: z4_types::Term(term), index: z4_types::Index(index) }
}
