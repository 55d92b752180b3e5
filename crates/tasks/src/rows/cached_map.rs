//! A small map that remembers where it found a key, for the changes of one entry.
//!
//! An entry that creates or leases a thousand tasks of a hundred groups looks up the same hundred keys again and
//! again. So there is a small table in front of the tree. It is indexed by a number that is part of the key, such
//! as the number of the group, and says where the last key with that number was found. The tree is only searched if
//! that was another key.
//!
//! # Invariants
//! - The table is only a hint, and is always checked. It does not affect the results.

use std::collections::BTreeMap;

/// Number of places in the small table that is searched before the tree. A power of two.
const GUESSES: usize = 256;

/// A map that finds keys faster if they were used recently. The caller also passes a number with each key, such as a
/// group number. It helps to find the key again; different keys may have the same number.
#[derive(Debug)]
pub(crate) struct CachedMap<K, V> {
    entries: Vec<(K, V)>,
    /// The position of each key in `entries`.
    places: BTreeMap<K, usize>,
    /// A small table that is tried before the tree: for each number (modulo [`GUESSES`]), the position in `entries`
    /// that was found last. Empty while there is at most one entry.
    guesses: Vec<u32>,
}

impl<K: Ord + Copy, V> CachedMap<K, V> {
    /// Creates an empty map.
    pub(crate) fn new() -> Self {
        Self { entries: Vec::new(), places: BTreeMap::new(), guesses: Vec::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the value of a key. If there is none, `make` creates it.
    ///
    /// # Errors
    /// Errors of `make`.
    #[inline]
    pub(crate) fn get_or_create<E>(
        &mut self,
        key: K,
        number: u32,
        make: impl FnOnce() -> Result<V, E>,
    ) -> Result<&mut V, E> {
        let guess = self.guesses.get(number as usize % GUESSES).map_or(0, |place| *place as usize);
        let place = match self.entries.get(guess) {
            Some((found, _)) if *found == key => guess,
            _ => self.search(key, number, make)?,
        };
        Ok(&mut self.entries[place].1)
    }

    /// Finds a key in the tree, or adds it with the value that `make` returns. Returns its position in `entries`.
    fn search<E>(&mut self, key: K, number: u32, make: impl FnOnce() -> Result<V, E>) -> Result<usize, E> {
        let place = match self.places.get(&key) {
            Some(place) => *place,
            None => {
                self.entries.push((key, make()?));
                self.places.insert(key, self.entries.len() - 1);
                self.entries.len() - 1
            }
        };
        if self.entries.len() > 1 {
            self.guesses.resize(GUESSES, 0);
            self.guesses[number as usize % GUESSES] = u32::try_from(place).unwrap_or(0);
        }
        Ok(place)
    }

    /// Removes all entries, and returns them sorted by key.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = (K, V)> {
        self.places.clear();
        self.entries.sort_unstable_by_key(|(key, _)| *key);
        self.entries.drain(..)
    }
}

#[cfg(test)]
mod tests {
    use super::CachedMap;

    #[test]
    fn numbers_that_collide_change_no_answer() {
        let mut map: CachedMap<u32, u32> = CachedMap::new();
        for _ in 0..2 {
            // Only four different numbers for a thousand keys.
            for round in 0..3 {
                for key in (0..1_000).rev() {
                    let value =
                        map.get_or_create(key, key % 4, || if round == 0 { Ok(key * 2) } else { Err(key) });
                    assert_eq!(value, Ok(&mut (key * 2)));
                }
            }
            assert!(map.drain().eq((0..1_000).map(|key| (key, key * 2))));
            assert!(map.is_empty());
        }
    }
}
