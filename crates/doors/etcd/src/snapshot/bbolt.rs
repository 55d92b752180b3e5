//! Writes bbolt files, the format in which etcd stores its data.
//!
//! A bbolt file consists of pages of 4 KiB. It has several *buckets*, which are sorted maps from bytes to bytes. Each
//! bucket is a tree: leaf pages have the entries, and branch pages have the first key of each page below them. The
//! first page says where everything is.
//!
//! ```text
//! page 0, 1: meta    2: free pages (none)    3: names of the buckets    4…: leaves of a bucket, then its branches, then the next bucket
//! ```
//! The file is written from front to back, so it can be sent while it is made, however large it is. But the first pages
//! contain numbers that are only known at the end. So it has to be made twice: the first time only for these numbers.
//!
//! # Invariants
//! - The same entries make the same file.
//!
//! Sources: `page.go`, `bucket.go` and `db.go` of go.etcd.io/bbolt 1.3.

/// The size of a page in bytes. The file contains this number, so it can be read on every machine.
pub(super) const PAGE_BYTES: usize = 4096;
/// The size of a page header in bytes: id, kind, number of elements, and number of further pages that belong to
/// this one.
const HEADER_BYTES: usize = 16;
/// The size of an element of a leaf or branch page in bytes, without its key and value.
const ELEMENT_BYTES: usize = 16;
/// The number of pages in front of the first bucket.
const HEAD_PAGES: u64 = 4;
const FREE_PAGES_AT: u64 = 2;
const ROOT_AT: u64 = 3;

const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREE_PAGES: u16 = 0x10;
/// Marks an element of a leaf whose value is a bucket.
const BUCKET: u32 = 0x01;

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;

/// Writes a database file in the format of bbolt, etcd's storage engine. The first pages are written last: see
/// [`Head`].
#[derive(Debug)]
pub(super) struct Writer {
    next_page: u64,
    /// Complete pages that were not taken yet.
    out: Vec<u8>,
    /// The finished buckets by name, with their first pages.
    buckets: Vec<(&'static str, u64)>,
    leaf: Elements,
    /// The finished pages at one level of the tree: the first key and the number of each. The branch pages above them
    /// are written next.
    level: Vec<(Vec<u8>, u64)>,
}

/// The contents of the first pages of the file. They are known only when all other pages are written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Head {
    buckets: Vec<(&'static str, u64)>,
    pages: u64,
}

/// The elements of a page that is still being filled.
#[derive(Debug, Default)]
struct Elements {
    /// For each element its flags, its page, and the lengths of its key and value.
    list: Vec<(u32, u64, u32, u32)>,
    first_key: Vec<u8>,
    /// The keys and values of all elements, one after the other.
    data: Vec<u8>,
}

impl Elements {
    fn bytes(&self) -> usize {
        HEADER_BYTES + self.list.len() * ELEMENT_BYTES + self.data.len()
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.list.is_empty() || self.bytes() + ELEMENT_BYTES + bytes <= PAGE_BYTES
    }

    fn push(&mut self, flags: u32, page: u64, key: &[u8], value: &[u8]) {
        if self.list.is_empty() {
            self.first_key = key.to_vec();
        }
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("keys and values are below 4 GiB");
        self.list.push((flags, page, length(key), length(value)));
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    /// Appends the page to `out`. Returns how many pages it takes, because a large value continues on further pages.
    fn write(&self, kind: u16, id: u64, out: &mut Vec<u8>) -> u64 {
        let pages = self.bytes().div_ceil(PAGE_BYTES);
        let end = out.len() + pages * PAGE_BYTES;
        let count = u16::try_from(self.list.len()).expect("a page has less than 256 elements");
        header(id, kind, count, pages - 1, out);
        let mut data_at = self.list.len() * ELEMENT_BYTES;
        for (number, (flags, page, key, value)) in self.list.iter().enumerate() {
            // Positions count from the element itself.
            let position = u32::try_from(data_at - number * ELEMENT_BYTES).expect("it is within some pages");
            if kind == BRANCH {
                [position, *key].iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
                out.extend_from_slice(&page.to_le_bytes());
            } else {
                let numbers = [*flags, position, *key, *value];
                numbers.iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
            }
            data_at += (*key + *value) as usize;
        }
        out.extend_from_slice(&self.data);
        out.resize(end, 0);
        pages as u64
    }
}

fn header(id: u64, kind: u16, count: u16, further_pages: usize, out: &mut Vec<u8>) {
    let further_pages = u32::try_from(further_pages).expect("values are below 4 GiB");
    out.extend_from_slice(&id.to_le_bytes());
    out.extend_from_slice(&kind.to_le_bytes());
    out.extend_from_slice(&count.to_le_bytes());
    out.extend_from_slice(&further_pages.to_le_bytes());
}

impl Writer {
    pub(super) fn new() -> Self {
        let (out, buckets, level) = (Vec::new(), Vec::new(), Vec::new());
        Self { next_page: HEAD_PAGES, out, buckets, leaf: Elements::default(), level }
    }

    /// Adds an entry to the current bucket. Its key must be larger than that of the entry before.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8]) {
        if !self.leaf.has_room(key.len() + value.len()) {
            self.end_leaf();
        }
        self.leaf.push(0, 0, key, value);
    }

    fn end_leaf(&mut self) {
        let leaf = std::mem::take(&mut self.leaf);
        let page = self.write(LEAF, &leaf);
        self.level.push((leaf.first_key, page));
    }

    /// Writes a page and returns its number.
    fn write(&mut self, kind: u16, elements: &Elements) -> u64 {
        let page = self.next_page;
        self.next_page += elements.write(kind, page, &mut self.out);
        page
    }

    /// Ends the current bucket, which may be empty. Buckets must be sorted by name.
    pub(super) fn end_bucket(&mut self, name: &'static str) {
        self.end_leaf();
        while self.level.len() > 1 {
            let mut branch = Elements::default();
            for (key, page) in std::mem::take(&mut self.level) {
                if !branch.has_room(key.len()) {
                    self.end_branch(std::mem::take(&mut branch));
                }
                branch.push(0, page, &key, &[]);
            }
            self.end_branch(branch);
        }
        let (_, root) = self.level.pop().expect("a bucket has at least one page");
        self.buckets.push((name, root));
    }

    fn end_branch(&mut self, branch: Elements) {
        let page = self.write(BRANCH, &branch);
        self.level.push((branch.first_key, page));
    }

    /// Returns the pages that are complete, and forgets them.
    pub(super) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    /// Finishes the file. Returns the contents of its first pages.
    pub(super) fn finish(self) -> Head {
        Head { buckets: self.buckets, pages: self.next_page }
    }
}

impl Head {
    /// Returns the size of the whole file.
    pub(super) fn file_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    /// Returns the bytes of the first pages of the file.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for id in 0..FREE_PAGES_AT {
            let start = out.len();
            header(id, META, 0, 0, &mut out);
            let meta = out.len();
            for number in [MAGIC, VERSION, PAGE_BYTES as u32, 0] {
                out.extend_from_slice(&number.to_le_bytes());
            }
            // The root bucket and its counter, the list of free pages, the number of pages, and the transaction that
            // wrote this.
            for number in [ROOT_AT, 0, FREE_PAGES_AT, self.pages, id] {
                out.extend_from_slice(&number.to_le_bytes());
            }
            let checksum = fnv1a(&out[meta..]);
            out.extend_from_slice(&checksum.to_le_bytes());
            out.resize(start + PAGE_BYTES, 0);
        }
        header(FREE_PAGES_AT, FREE_PAGES, 0, 0, &mut out);
        out.resize(3 * PAGE_BYTES, 0);
        let mut names = Elements::default();
        for (name, root) in &self.buckets {
            let bucket = [root.to_le_bytes(), [0; 8]].concat();
            names.push(BUCKET, 0, name.as_bytes(), &bucket);
        }
        assert_eq!(names.write(LEAF, ROOT_AT, &mut out), 1, "the names of the buckets fit on a page");
        out
    }
}

/// Returns the checksum (FNV-1a) that a meta page of a bbolt file needs.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number<const N: usize>(bytes: &[u8], at: usize) -> u64 {
        let mut number = [0; 8];
        number[..N].copy_from_slice(&bytes[at..at + N]);
        u64::from_le_bytes(number)
    }

    /// Reads all entries in the tree below a page, as bbolt does. This checks what [`Writer`] has written.
    fn read(file: &[u8], page: u64, entries: &mut Vec<(Vec<u8>, Vec<u8>)>) {
        let at = usize::try_from(page).expect("small") * PAGE_BYTES;
        assert_eq!(number::<8>(file, at), page);
        let (kind, count) = (number::<2>(file, at + 8), number::<2>(file, at + 10) as usize);
        for element in (0..count).map(|element| at + HEADER_BYTES + element * ELEMENT_BYTES) {
            if kind == u64::from(BRANCH) {
                let key = element + number::<4>(file, element) as usize;
                let key = &file[key..key + number::<4>(file, element + 4) as usize];
                let before = entries.len();
                read(file, number::<8>(file, element + 8), entries);
                assert_eq!(entries[before].0, key, "a branch has the first key of each page");
            } else {
                let key = element + number::<4>(file, element + 4) as usize;
                let value = key + number::<4>(file, element + 8) as usize;
                let end = value + number::<4>(file, element + 12) as usize;
                entries.push((file[key..value].to_vec(), file[value..end].to_vec()));
            }
        }
    }

    #[test]
    fn all_entries_can_be_read_again() {
        // One page, several levels, and values that take several pages.
        for (count, value_bytes) in [(0, 0), (3, 5), (20_000, 40), (40, 10_000)] {
            let entries: Vec<_> = (0..count)
                .map(|number: u32| (number.to_be_bytes().to_vec(), vec![number as u8; value_bytes]))
                .collect();
            let mut writer = Writer::new();
            writer.end_bucket("empty");
            let mut pages = Vec::new();
            for (key, value) in &entries {
                writer.put(key, value);
                pages.extend(writer.take());
            }
            writer.end_bucket("full");
            pages.extend(writer.take());
            let head = writer.finish();
            let file = [head.encode(), pages].concat();
            assert_eq!(file.len() as u64, head.file_bytes());
            let mut buckets = Vec::new();
            read(&file, ROOT_AT, &mut buckets);
            let names: Vec<_> = buckets.iter().map(|(name, _)| &name[..]).collect();
            assert_eq!(names, [&b"empty"[..], b"full"]);
            for ((_, bucket), expected) in buckets.iter().zip([Vec::new(), entries]) {
                let mut found = Vec::new();
                read(&file, number::<8>(bucket, 0), &mut found);
                assert_eq!(found, expected);
            }
        }
    }
}
