//! Checks requests as far as that is possible without the store.
//!
//! Most of it is simple, for example that a key must not be empty. Transactions are harder. All changes of a
//! transaction belong to one revision, so it must not set a key twice, or set a key that it also deletes. We check this
//! for both branches and for all nested transactions before anything runs.
//!
//! ```text
//! then: put a, txn { then: put b, else: put b }, delete c..e       allowed: only one of the two puts of b runs
//! then: put a, txn { then: put a }                                 refused
//! then: delete a..c, put b                                         refused
//! then: delete a..c, delete b                                      allowed: the second one finds nothing
//! ```
//! # Caveats
//! - As in etcd, a nested transaction may delete a key that an earlier nested one has set.

use std::collections::{BTreeMap, BTreeSet};

use crate::Error;
use crate::request::{
    Delete, KeyRange, Put, TXN_OPERATIONS_MAX, TXN_OPERATIONS_TOTAL_MAX, Txn, TxnOperation,
};

impl Put {
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.key.is_empty() {
            return Err(Error::EmptyKey);
        }
        if self.keep_value && !self.value.is_empty() {
            return Err(Error::ValueProvided);
        }
        if self.keep_lease && self.lease != 0 {
            return Err(Error::LeaseProvided);
        }
        Ok(())
    }
}

impl Txn {
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.check_parts(TXN_OPERATIONS_MAX, &mut 0)?;
        check_branch(&self.then)?;
        check_branch(&self.otherwise)
    }

    /// Checks each condition and operation of the transaction on its own. `max` is the number of operations that the
    /// outer transactions have left.
    fn check_parts(&self, max: usize, total: &mut usize) -> Result<(), Error> {
        let most = self.compares.len().max(self.then.len()).max(self.otherwise.len());
        *total += self.compares.len() + self.then.len() + self.otherwise.len();
        if most > max || *total > TXN_OPERATIONS_TOTAL_MAX {
            return Err(Error::TooManyOperations);
        }
        self.compares.iter().try_for_each(|compare| compare.range.check())?;
        self.then.iter().chain(&self.otherwise).try_for_each(|operation| match operation {
            TxnOperation::Put(put) => put.check(),
            TxnOperation::Delete(delete) => delete.range.check(),
            TxnOperation::Range(range) => range.range.check(),
            TxnOperation::Txn(txn) => txn.check_parts(max - most, total),
        })
    }
}

/// Checks that a branch writes no key twice. Most large ones only set keys, and then it is enough to sort these.
fn check_branch(operations: &[TxnOperation]) -> Result<(), Error> {
    let mut keys = Vec::with_capacity(operations.len());
    for operation in operations {
        let TxnOperation::Put(put) = operation else { return Written::of(operations).map(drop) };
        keys.push(&put.key[..]);
    }
    keys.sort_unstable();
    if keys.windows(2).any(|two| two[0] == two[1]) { Err(Error::DuplicateKey) } else { Ok(()) }
}

/// The keys that some operations set, and the ranges that they delete.
#[derive(Default)]
struct Written<'t> {
    set: BTreeSet<&'t [u8]>,
    deleted: Deleted<'t>,
}

impl<'t> Written<'t> {
    /// Collects the keys of a branch, including both branches of nested transactions.
    fn of(operations: &'t [TxnOperation]) -> Result<Self, Error> {
        let mut all = Self::default();
        for operation in operations {
            if let TxnOperation::Delete(Delete { range, .. }) = operation {
                all.deleted.add(range);
            }
        }
        for operation in operations {
            if let TxnOperation::Txn(txn) = operation {
                let (then, otherwise) = (Self::of(&txn.then)?, Self::of(&txn.otherwise)?);
                // Both branches may set the same key, because only one of them runs.
                all.set_all(then.set.union(&otherwise.set).copied())?;
                all.deleted.add_all(then.deleted);
                all.deleted.add_all(otherwise.deleted);
            }
        }
        all.set_all(operations.iter().filter_map(|operation| match operation {
            TxnOperation::Put(put) => Some(&put.key[..]),
            _ => None,
        }))?;
        Ok(all)
    }

    fn set_all(&mut self, keys: impl Iterator<Item = &'t [u8]>) -> Result<(), Error> {
        for key in keys {
            if self.deleted.contains(key) || !self.set.insert(key) {
                return Err(Error::DuplicateKey);
            }
        }
        Ok(())
    }
}

/// A position between keys: before this key or, with `true`, directly after it. None stands for the end, after all
/// keys.
type Boundary<'t> = Option<(&'t [u8], bool)>;

/// Ranges of keys, with the start and end of each. Invariant: they do not overlap or touch.
#[derive(Default)]
struct Deleted<'t>(BTreeMap<&'t [u8], Boundary<'t>>);

fn is_before(a: Boundary<'_>, b: Boundary<'_>) -> bool {
    a.is_some_and(|a| b.is_none_or(|b| a < b))
}

impl<'t> Deleted<'t> {
    fn add(&mut self, range: &'t KeyRange) {
        if !range.is_empty() {
            let end = match &range.end[..] {
                [] => Some((&range.key[..], true)),
                [0] => None,
                end => Some((end, false)),
            };
            self.add_span(&range.key, end);
        }
    }

    fn add_all(&mut self, other: Self) {
        other.0.into_iter().for_each(|(from, end)| self.add_span(from, end));
    }

    fn add_span(&mut self, mut from: &'t [u8], mut end: Boundary<'t>) {
        // Merges the new range with all ranges that it overlaps.
        while let Some((other, other_end)) = self.last_until(end)
            && !is_before(other_end, Some((from, false)))
        {
            self.0.remove(other);
            from = from.min(other);
            end = if is_before(end, other_end) { other_end } else { end };
        }
        self.0.insert(from, end);
    }

    /// Returns the last range that begins at or before a place.
    fn last_until(&self, place: Boundary<'t>) -> Option<(&'t [u8], Boundary<'t>)> {
        let range = match place {
            Some((key, _)) => self.0.range(..=key).next_back(),
            None => self.0.last_key_value(),
        };
        range.map(|(from, end)| (*from, *end))
    }

    fn contains(&self, key: &[u8]) -> bool {
        let last = self.0.range(..=key).next_back();
        last.is_some_and(|(_, end)| is_before(Some((key, false)), *end))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::request::{ComparisonOp, ExpectedValue, RangeQuery, TxnCondition};
    use crate::tests::fixed;

    fn put(key: &'static str) -> TxnOperation {
        TxnOperation::Put(Put { key: key.into(), ..Put::default() })
    }

    fn delete(key: &'static str, end: &'static str) -> TxnOperation {
        TxnOperation::Delete(Delete { range: KeyRange::new(key, end), previous: false })
    }

    fn txn(then: Vec<TxnOperation>, otherwise: Vec<TxnOperation>) -> TxnOperation {
        TxnOperation::Txn(Txn { compares: Vec::new(), then, otherwise })
    }

    #[track_caller]
    fn check(then: Vec<TxnOperation>, expected: Result<(), Error>) {
        let other_branch = Txn { otherwise: then.clone(), ..Txn::default() };
        assert_eq!(other_branch.check(), expected, "as the other branch");
        assert_eq!(Txn { then, ..Txn::default() }.check(), expected);
    }

    #[test]
    fn a_transaction_can_write_a_key_only_once() {
        let twice = Err(Error::DuplicateKey);
        check(vec![put("a"), put("b"), delete("c", "e"), put("e")], Ok(()));
        check(vec![put("a"), put("a")], twice);
        check(vec![put("b"), delete("a", "c")], twice);
        check(vec![delete("a", ""), put("a")], twice);
        check(vec![delete("b", "\0"), put("c")], twice);
        check(vec![delete("b", "a"), put("b")], Ok(()));
        check(vec![delete("a", "c"), delete("b", "")], Ok(()));
        check(vec![txn(vec![put("a")], vec![put("a")])], Ok(()));
        check(vec![txn(vec![put("a")], vec![]), txn(vec![], vec![put("a")])], twice);
        check(vec![put("a"), txn(vec![txn(vec![], vec![put("a")])], vec![])], twice);
        check(vec![delete("a", ""), txn(vec![put("a")], vec![])], twice);
        check(vec![txn(vec![delete("a", "")], vec![]), put("a")], twice);
        check(vec![txn(vec![delete("a", "")], vec![]), txn(vec![put("a")], vec![])], twice);
        check(vec![txn(vec![put("a")], vec![]), txn(vec![delete("a", "")], vec![])], Ok(()));
    }

    #[test]
    fn operations_are_counted_for_each_branch_including_nested_ones() {
        let read = || TxnOperation::Range(RangeQuery { range: KeyRange::key("a"), ..RangeQuery::default() });
        let compare = TxnCondition {
            range: KeyRange::key("a"),
            result: ComparisonOp::Equal,
            expected: ExpectedValue::Version(0),
        };
        let reads = |count| (0..count).map(|_| read()).collect::<Vec<_>>();
        let full = Txn { compares: vec![compare; 128], then: reads(128), otherwise: reads(128) };
        assert_eq!(full.check(), Ok(()));
        check(reads(129), Err(Error::TooManyOperations));
        let nested = |outer, inner| {
            let mut then = reads(outer - 1);
            then.push(txn(reads(inner), vec![]));
            then
        };
        check(nested(101, 27), Ok(()));
        check(nested(101, 28), Err(Error::TooManyOperations));
        let wide = |inner| (0..64).map(|_| txn(reads(inner), vec![])).collect::<Vec<_>>();
        check(wide(63), Ok(()));
        check(wide(64), Err(Error::TooManyOperations));
        let mut deep = txn(vec![], vec![]);
        for _ in 0..1_000 {
            deep = txn(vec![deep], vec![]);
        }
        check(vec![deep], Err(Error::TooManyOperations));
    }

    proptest! {
        #![proptest_config(fixed(500))]
        #[test]
        fn keys_in_deleted_ranges_are_found_however_the_ranges_overlap(spans in prop::collection::vec((0_u8..12, 0_u8..14), 0..12)) {
            let ranges: Vec<KeyRange> = spans.iter().map(|(key, end)| match end {
                12 => KeyRange::key(vec![b'a' + key]),
                13 => KeyRange::new(vec![b'a' + key], "\0"),
                end => KeyRange::new(vec![b'a' + key], vec![b'a' + end]),
            }).collect();
            let mut deleted = Deleted::default();
            ranges.iter().for_each(|range| deleted.add(range));
            for key in (0..14).flat_map(|key| [vec![b'a' + key], vec![b'a' + key, 0]]) {
                let expected = ranges.iter().any(|range| range.contains(&key));
                prop_assert_eq!(deleted.contains(&key), expected, "{:?}", key);
            }
        }
    }
}
