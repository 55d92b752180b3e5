//! Reads the buckets of a bbolt file, in which etcd keeps its data. Every function returns None if the file is
//! malformed.
//!
//! The file is a B+ tree of pages. A page has a header of 16 bytes, and then 16 bytes for each child or pair. The root
//! is a tree whose values are the roots of the buckets. A small bucket has its only page right in that value.

const MAGIC: usize = 0xed0c_daed;
const HEADER: usize = 16;
const BRANCH: usize = 1;
const LEAF: usize = 2;

pub(crate) type Pairs<'a> = Vec<(&'a [u8], &'a [u8])>;

/// Returns the pairs of a bucket, in the order of their keys.
pub(crate) fn bucket<'a>(file: &'a [u8], name: &str) -> Option<Pairs<'a>> {
    let size = number(file, HEADER + 8, 4).filter(|size| *size >= 512)?;
    // The first two pages name the root. The one with the later transaction counts.
    let metas = [HEADER, size + HEADER].into_iter().filter(|at| number(file, *at, 4) == Some(MAGIC));
    let meta = metas.max_by_key(|at| number(file, at + 48, 8))?;
    let page = |id: usize| file.get(id.checked_mul(size)?..);
    let walk = |root| {
        let (mut pages, mut pairs): (Vec<&[u8]>, Pairs<'a>) = (vec![root], Vec::new());
        // A tree with more pages than the file has a cycle.
        for _ in 0..=file.len() / size {
            let Some(this) = pages.pop() else { return Some(pairs) };
            let elements = (0..number(this, 10, 2)?).map(|index| HEADER + 16 * index);
            match number(this, 8, 2)? {
                BRANCH => {
                    for at in elements.rev() {
                        pages.push(page(number(this, at + 8, 8)?)?);
                    }
                }
                LEAF => {
                    for at in elements {
                        let (key, rest) = this
                            .get(at + number(this, at + 4, 4)?..)?
                            .split_at_checked(number(this, at + 8, 4)?)?;
                        pairs.push((key, rest.get(..number(this, at + 12, 4)?)?));
                    }
                }
                _ => return None,
            }
        }
        None
    };
    let (_, head) =
        walk(page(number(file, meta + 16, 8)?)?)?.into_iter().find(|(key, _)| *key == name.as_bytes())?;
    walk(match number(head, 0, 8)? {
        0 => head.get(16..)?,
        root => page(root)?,
    })
}

fn number(bytes: &[u8], at: usize, length: usize) -> Option<usize> {
    Some(bytes.get(at..at + length)?.iter().rev().fold(0, |number, byte| number << 8 | usize::from(*byte)))
}
