//! Sets of names, as ranges of bytes.
//!
//! A queue, the pattern `mail/*`, a prefix of keys and one of etcd's ranges are all the same thing: the names from one
//! up to another. So there is one test for all of them, and it asks whether a range lies *inside* the set. To overlap
//! is not enough.

/// The names from the first one up to, but without, the second. `None` stands for no end.
pub(crate) type Range = (Vec<u8>, Option<Vec<u8>>);

/// A set of names: of queues, of keys or of shards.
///
/// Invariant: its ranges are in order, not empty, and do not touch each other.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NameSet(Vec<Range>);

impl NameSet {
    /// Returns the set of all names.
    #[must_use]
    pub fn all() -> Self {
        Self(vec![(Vec::new(), None)])
    }

    /// Returns the ranges in order, as `(start, end)`. The end is exclusive, and None means that the range has no end.
    #[must_use]
    pub fn ranges(&self) -> &[(Vec<u8>, Option<Vec<u8>>)] {
        &self.0
    }

    /// Returns whether the set has every name.
    #[must_use]
    pub fn is_all(&self) -> bool {
        matches!(&self.0[..], [(from, None)] if from.is_empty())
    }

    /// Returns whether the set has no name.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether `name` is in the set.
    #[must_use]
    pub fn contains(&self, name: &[u8]) -> bool {
        self.end_after(name).is_some_and(|end| end.is_none_or(|end| name < end))
    }

    /// Returns whether all names of `other` are in the set.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        other.0.iter().all(|(from, to)| {
            self.end_after(from)
                .is_some_and(|end| end.is_none_or(|end| to.as_deref().is_some_and(|to| to <= end)))
        })
    }

    /// Returns the names that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let common =
            |a: &Range, b: &Range| (a.0.clone().max(b.0.clone()), a.1.iter().chain(&b.1).min().cloned());
        self.0.iter().flat_map(|a| other.0.iter().map(move |b| common(a, b))).collect()
    }

    /// Returns the end of the last range that begins at or before `name`, if there is such a range.
    fn end_after(&self, name: &[u8]) -> Option<Option<&[u8]>> {
        let before = self.0.partition_point(|(from, _)| &from[..] <= name);
        Some(self.0[before.checked_sub(1)?].1.as_deref())
    }
}

/// Unites ranges in any order.
impl FromIterator<(Vec<u8>, Option<Vec<u8>>)> for NameSet {
    fn from_iter<All: IntoIterator<Item = Range>>(ranges: All) -> Self {
        let mut ranges: Vec<Range> =
            ranges.into_iter().filter(|(from, to)| to.as_ref().is_none_or(|to| from < to)).collect();
        ranges.sort();
        ranges.dedup_by(|(from, to), (_, end)| {
            let touches = end.as_ref().is_none_or(|end| *from <= *end);
            if touches {
                *end = end.take().zip(to.take()).map(|(end, to)| end.max(to));
            }
            touches
        });
        Self(ranges)
    }
}

/// Returns the range of one name.
pub(crate) fn only(name: &[u8]) -> Range {
    (name.into(), Some([name, &[0]].concat()))
}

/// Returns the range of the names that begin with `prefix`.
pub(crate) fn beginning_with(prefix: &[u8]) -> Range {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX);
    (prefix.into(), last.map(|last| [&prefix[..last], &[prefix[last] + 1]].concat()))
}
