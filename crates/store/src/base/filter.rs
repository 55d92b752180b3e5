//! Bloom filters: they tell with one small read that a run does not have a key.
//!
//! The filter of a run is cut into pages, and all bits of a key are in one of them. So a lookup needs one page, which
//! is cached like any other block. Only heavily used filters are loaded completely (`Run::may_have`).
//!
//! Sources: Putze, Sanders and Singler, "Cache-, Hash- and Space-Efficient Bloom Filters" (2007); Kirsch and
//! Mitzenmacher, "Less Hashing, Same Performance" (2006); Dayan, Athanassoulis and Idreos, "Monkey" (SIGMOD 2017).

/// The bits of a page, in bytes.
pub(super) const PAGE_BYTES: usize = 1024;
/// With [`PROBES`], one absent key in 120 seems to be present.
const BITS_PER_KEY: usize = 10;
const PROBES: u64 = 6;
/// Small runs get more bits per key, which costs little memory and cuts their false positives to one in a thousand.
const SMALL_KEYS_MAX: usize = 100_000;
const SMALL_BITS_PER_KEY: usize = 16;

/// Returns the hash of a key, from which its page and its bits follow.
pub(super) fn hash(key: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key)
}

/// Returns the pages of a filter for the keys with these hashes, one after the other.
pub(super) fn build(hashes: &[u64]) -> Vec<u8> {
    let as_small = hashes.len().min(SMALL_KEYS_MAX) * SMALL_BITS_PER_KEY;
    let pages = as_small.max(hashes.len() * BITS_PER_KEY).div_ceil(PAGE_BYTES * 8);
    let mut bytes = vec![0; pages * PAGE_BYTES];
    for &hash in hashes {
        let page = &mut bytes[page_of(hash, pages as u64) as usize * PAGE_BYTES..];
        bits(hash).for_each(|bit| page[bit / 8] |= 1 << (bit % 8));
    }
    bytes
}

/// Returns the number of the page that knows about a key.
pub(super) fn page_of(hash: u64, pages: u64) -> u64 {
    ((hash >> 32) * pages) >> 32
}

/// Returns false if the key is certainly absent.
pub(super) fn may_have(page: &[u8], hash: u64) -> bool {
    bits(hash).all(|bit| page[bit / 8] & 1 << (bit % 8) != 0)
}

fn bits(hash: u64) -> impl Iterator<Item = usize> {
    let (first, step) = (hash & 0xFFFF, (hash >> 16) & 0xFFFF | 1);
    (0..PROBES).map(move |probe| (first + probe * step) as usize % (PAGE_BYTES * 8))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_has_all_its_keys_and_few_others() {
        let hashes: Vec<u64> = (0..400_000u32).map(|key| hash(&key.to_be_bytes())).collect();
        for (keys, one_mistake_in) in [(50_000, 800), (200_000, 80)] {
            let (present, absent) = hashes.split_at(keys);
            let bytes = build(present);
            let pages: Vec<_> = bytes.chunks(PAGE_BYTES).collect();
            let has = |hash: &&u64| may_have(pages[page_of(**hash, pages.len() as u64) as usize], **hash);
            assert_eq!(present.iter().filter(has).count(), present.len());
            assert!(absent.iter().filter(has).count() < absent.len() / one_mistake_in);
        }
    }
}
