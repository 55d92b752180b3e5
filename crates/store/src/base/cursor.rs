//! Reads several runs in key order, as if they were one: the newest entry of a key wins.

use std::sync::Arc;

use super::block::Value;
use super::run::{Run, RunCursor, bound};
use super::section::StoredShard;
use crate::Error;
use crate::delta::Key;

/// How many blocks of each run a scan takes through the cache: enough for a page of a list.
const CACHED_BLOCKS: u32 = 32;

/// Walks over the rows and tombstones of some runs of one section.
#[derive(Default)]
pub(super) struct MergedCursor {
    /// The cursors that are not at their end, each with its age; the newest run has 0. Invariant: sorted by key, and
    /// then by age. There are few, and mostly the first stays first, so this is faster than a heap.
    cursors: Vec<(usize, RunCursor)>,
}

impl MergedCursor {
    /// Starts at the first key that is `from` or greater. `runs` are sorted oldest first.
    pub(super) fn seek<'r>(
        runs: impl DoubleEndedIterator<Item = &'r Arc<Run>>,
        from: &[u8],
        cached_blocks: u32,
    ) -> Result<Self, Error> {
        let mut cursors = Vec::new();
        for (age, run) in runs.rev().enumerate().filter(|(_, run)| &run.summary.last[..] >= bound(from)) {
            cursors.extend(RunCursor::seek(run, from, cached_blocks)?.map(|cursor| (age, cursor)));
        }
        cursors.sort_by(|(_, one), (_, other)| one.key().cmp(other.key()));
        Ok(Self { cursors })
    }

    #[inline]
    pub(super) fn entry(&self) -> Option<(&[u8], Value<'_>)> {
        self.cursors.first().map(|(_, cursor)| (cursor.key(), cursor.value()))
    }

    /// Moves to the next key. After an error, the cursor must be dropped.
    #[inline]
    pub(super) fn advance(&mut self) -> Result<(), Error> {
        while matches!(&self.cursors[..], [(_, newest), (_, older), ..] if newest.key() == older.key()) {
            self.advance_one(1)?;
        }
        self.advance_one(0)
    }

    #[inline]
    fn advance_one(&mut self, mut at: usize) -> Result<(), Error> {
        if !self.cursors[at].1.advance()? {
            self.cursors.remove(at);
            return Ok(());
        }
        while let [(age, cursor), (next_age, next), ..] = &self.cursors[at..]
            && (cursor.key(), age) > (next.key(), next_age)
        {
            self.cursors.swap(at, at + 1);
            at += 1;
        }
        Ok(())
    }
}

/// Walks over the rows of a shard within a range of keys.
pub(crate) struct Cursor {
    stored: Arc<StoredShard>,
    section: usize,
    merged: MergedCursor,
    to: Option<Key>,
    /// Whether `merged` is at a row within the range.
    has_row: bool,
    /// How many tombstones the last seek or advance has passed.
    skipped: u64,
}

impl Cursor {
    /// Returns a cursor at the first row with `from <= key < to`.
    pub(crate) fn seek(stored: Arc<StoredShard>, from: &[u8], to: Option<&[u8]>) -> Result<Self, Error> {
        let (section, to) = (stored.position(from), to.map(Key::new));
        let mut this =
            Self { stored, section, merged: MergedCursor::default(), to, has_row: false, skipped: 0 };
        this.enter(from)?;
        this.find_row(u64::MAX)?;
        Ok(this)
    }

    /// Returns the current row; `None` at the end.
    #[inline]
    pub(crate) fn row(&self) -> Option<(&[u8], &[u8])> {
        let (key, value) = self.merged.entry().filter(|_| self.has_row)?;
        Some((key, value?))
    }

    /// Returns how many tombstones the cursor has passed on its way to the current row.
    #[inline]
    pub(crate) fn skipped(&self) -> u64 {
        self.skipped
    }

    /// Returns a key before which the cursor has no more rows, or would have none if its range were longer. `None` if
    /// the shard has no more rows at all.
    pub(crate) fn empty_until(&self) -> Option<&[u8]> {
        let unread =
            self.runs().iter().map(|run| &run.summary.first[..]).filter(|first| self.is_beyond(first));
        let next = self.stored.sections.get(self.section + 1).map(|section| &section.start[..]);
        unread.chain(next).chain(self.merged.entry().map(|(key, _)| key)).min()
    }

    /// Moves to the next row. There must be a current one. If more than `tombstones_max` are in the way, it gives up
    /// and returns the key that it has reached. After that, or after an error, the cursor must be dropped.
    #[inline]
    pub(crate) fn advance(&mut self, tombstones_max: u64) -> Result<Option<Key>, Error> {
        self.merged.advance()?;
        self.find_row(tombstones_max)
    }

    fn runs(&self) -> &[Arc<Run>] {
        self.stored.sections.get(self.section).map_or(&[], |section| &section.runs)
    }

    #[inline]
    fn is_beyond(&self, key: &[u8]) -> bool {
        self.to.as_ref().is_some_and(|to| key >= to.as_slice())
    }

    fn enter(&mut self, from: &[u8]) -> Result<(), Error> {
        let runs = self.runs().iter().filter(|run| !self.is_beyond(&run.summary.first));
        self.merged = MergedCursor::seek(runs, from, CACHED_BLOCKS)?;
        Ok(())
    }

    /// Passes tombstones and the ends of sections, but not the end of the range.
    #[inline]
    fn find_row(&mut self, tombstones_max: u64) -> Result<Option<Key>, Error> {
        self.skipped = 0;
        self.has_row = loop {
            match self.merged.entry() {
                Some((key, _)) if self.is_beyond(key) => break false,
                Some((_, Some(_))) => break true,
                Some((key, None)) if self.skipped == tombstones_max => return Ok(Some(Key::new(key))),
                Some((_, None)) => {
                    self.skipped += 1;
                    self.merged.advance()?;
                }
                None => match self.stored.sections.get(self.section + 1) {
                    Some(next) if !self.is_beyond(&next.start) => {
                        self.section += 1;
                        self.enter(&[])?;
                    }
                    _ => break false,
                },
            }
        };
        Ok(None)
    }
}
