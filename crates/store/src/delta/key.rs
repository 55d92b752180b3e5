//! Keys of a layer. Short ones, and almost all are short, are stored inside the tree node: this saves an allocation and
//! a cache miss.
//!
//! A layer spends most of its time on comparing keys. Short ones are compared eight bytes at a time, which beats
//! `memcmp`: most differ within the first three words.

use std::cmp::Ordering;

/// Keys up to this length, in bytes, are stored inside the tree node, without an allocation of their own. Together
/// with its length and the tag of the enum, such a key takes 48 bytes.
const INLINE_MAX: usize = 46;

/// The key of a row in memory. Keys are ordered by their bytes.
#[derive(Clone)]
pub(crate) enum Key {
    /// The key is stored here. Invariant: the bytes from `len` on are zeros.
    Inline {
        len: u8,
        bytes: [u8; INLINE_MAX],
    },
    Heap(Box<[u8]>),
}

impl Key {
    #[inline]
    pub(crate) fn new(key: &[u8]) -> Self {
        if key.len() <= INLINE_MAX {
            let mut bytes = [0; INLINE_MAX];
            bytes[..key.len()].copy_from_slice(key);
            Self::Inline { len: key.len() as u8, bytes }
        } else {
            Self::Heap(key.into())
        }
    }

    /// Returns the smallest key that is greater than `key`.
    pub(crate) fn after(key: &[u8]) -> Self {
        match Self::new(key) {
            Self::Inline { len, bytes } if key.len() < INLINE_MAX => Self::Inline { len: len + 1, bytes },
            _ => Self::Heap([key, &[0]].concat().into()),
        }
    }

    #[inline]
    pub(crate) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Self::Heap(bytes) => bytes,
        }
    }

    /// Returns the four bytes from `at` on as a number, with zeros behind the end of the key.
    #[inline]
    pub(crate) fn head(&self, at: usize) -> u32 {
        let rest = match self {
            Self::Inline { bytes, .. } => &bytes[at..],
            Self::Heap(bytes) => &bytes[at..],
        };
        let padded = || std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
        u32::from_be_bytes(rest.first_chunk().copied().unwrap_or_else(padded))
    }

    /// Returns how many bytes a key of this length takes outside of its tree node.
    pub(crate) fn heap_bytes(len: usize) -> usize {
        if len <= INLINE_MAX { 0 } else { len }
    }
}

impl PartialEq for Key {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    #[inline(always)]
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Inline { len: a_len, bytes: a }, Self::Inline { len: b_len, bytes: b }) => {
                // The last word overlaps the one before it.
                for at in [0, 8, 16, 24, 32, INLINE_MAX - 8] {
                    let word =
                        |bytes: &[u8]| u64::from_be_bytes(*bytes[at..].first_chunk().expect("is within"));
                    let (a, b) = (word(a), word(b));
                    if a != b {
                        return a.cmp(&b);
                    }
                }
                // Both are equal up to the zeros that fill the shorter one, so that one is a prefix of the other.
                a_len.cmp(b_len)
            }
            _ => self.as_slice().cmp(other.as_slice()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_by_their_bytes_wherever_they_live() {
        assert_eq!(size_of::<Key>(), 48);
        let long = [5; INLINE_MAX + 1];
        let mut all = vec![long.to_vec(), long[..INLINE_MAX].to_vec(), vec![], b"a".to_vec(), vec![255]];
        // Prefixes of each other, with and without zeros at the end, around every word boundary.
        for len in [1, 7, 8, 9, 16, 39, 40, 41, INLINE_MAX - 1, INLINE_MAX, INLINE_MAX + 1] {
            for last in [0, 1, 5, 255] {
                let mut key = vec![5; len];
                key[len - 1] = last;
                all.push(key);
            }
            all.push(vec![0; len]);
        }
        all.sort_unstable();
        all.dedup();
        for a in &all {
            for b in &all {
                assert_eq!(Key::new(a).cmp(&Key::new(b)), a.cmp(b), "{a:?} {b:?}");
                assert_eq!(Key::new(a) == Key::new(b), a == b, "{a:?} {b:?}");
            }
        }
    }
}
