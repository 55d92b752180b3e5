//! Finds the number of a group by its name.
//!
//! There may be a million groups. A tree of names would be slow, because each comparison on the way down reads a
//! name from another place in memory. So the tree is sorted by the hashes of the names. Most queues use the same
//! groups again and again. For these there is a small table in front of the tree.
//!
//! # Not here
//! - The names themselves. The groups have them, and the caller says whether a number belongs to a name.

use std::collections::BTreeMap;
use std::hash::Hasher;

use super::small_vec::SmallVec;

/// The largest number of entries in the small table that is tried first when a group is looked up by name.
const GUESSES_MAX: usize = 1 << 17;

/// The numbers of groups, by the hashes of their names.
#[derive(Debug, Default)]
pub(super) struct GroupNames {
    /// All group numbers, by the hash of their names. Invariant: contains every number once. Nothing depends on the
    /// order of the hashes, so any hash function will do.
    all: BTreeMap<u64, SmallVec<u32>>,
    /// A small table that is tried first: for each value of a cheaper hash, the group number that was found last.
    /// This number may belong to another name, so it is always checked.
    guesses: Vec<u32>,
}

impl GroupNames {
    /// Returns the number of the group with this name, if there is one. Different names can have the same hash, so
    /// `is` must return whether the group with a certain number really has this name.
    pub(super) fn find(&self, name: &str, is: impl Fn(u32) -> bool) -> Option<u32> {
        self.all.get(&hash(name))?.iter().copied().find(|number| is(*number))
    }

    /// Like [`GroupNames::find`], but faster if the same name is looked up again, because the result is remembered.
    #[inline]
    pub(super) fn find_again(&mut self, name: &str, is: impl Fn(u32) -> bool) -> Option<u32> {
        let place = cheap_hash(name) & self.guesses.len().wrapping_sub(1);
        match self.guesses.get(place) {
            Some(number) if is(*number) => Some(*number),
            _ => {
                let found = self.find(name, is)?;
                let places = (self.all.len() * 8).next_power_of_two().min(GUESSES_MAX);
                if self.guesses.len() < places {
                    // The table was too small. In a larger one, all numbers have other places, so we start with an
                    // empty one.
                    self.guesses = vec![0; places];
                }
                let place = cheap_hash(name) & (self.guesses.len() - 1);
                self.guesses[place] = found;
                Some(found)
            }
        }
    }

    /// Adds a group that is not there yet.
    pub(super) fn insert(&mut self, name: &str, number: u32) {
        self.all.entry(hash(name)).or_default().insert(0, number);
    }

    /// Removes the name of a group.
    pub(super) fn remove(&mut self, name: &str, number: u32) {
        let hash = hash(name);
        let numbers = self.all.get_mut(&hash).expect("every group is in the map");
        numbers.remove(numbers.iter().position(|other| *other == number).expect("with its number"));
        if numbers.is_empty() {
            self.all.remove(&hash);
        }
    }

    #[cfg(test)]
    pub(super) fn numbers(&self) -> std::collections::BTreeSet<u32> {
        self.all.values().flat_map(|numbers| numbers.iter().copied()).collect()
    }
}

/// Returns a hash of a name that takes only a few instructions to compute. Different names usually have different
/// hashes, but it is easy to find names with the same one.
fn cheap_hash(name: &str) -> usize {
    let name = name.as_bytes();
    let (first, last) = match (name.first_chunk(), name.last_chunk()) {
        (Some(first), Some(last)) => (u64::from_le_bytes(*first), u64::from_le_bytes(*last)),
        _ => (name.iter().fold(0, |all, byte| all << 8 | u64::from(*byte)), 0),
    };
    let mixed = (first ^ last.rotate_left(29)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed >> 40) as usize
}

fn hash(name: &str) -> u64 {
    let mut hasher = std::hash::DefaultHasher::new();
    hasher.write(name.as_bytes());
    hasher.finish()
}
