//! Compaction: removing old revisions.
//!
//! To compact means to forget everything before some revision. We do it in two steps. First we store the number of the
//! revision. From then on, older revisions cannot be read. This takes no time. Then we remove the rows that nobody can
//! read any more. This is called *sweeping*. It starts with the oldest changes and does about a hundred at a time, so
//! that no request has to wait for it. Each change contains or names the version it replaced, so sweeping does not have
//! to search for anything.
//!
//! ```text
//! revision       3        4        5        6        7        8
//! changes        a new    b new    a=2      b=2      a=3      b deleted
//! old versions   a=1 until 5, b=1 until 6, a=2 until 7, b=2 until 8
//!
//! compact 7, then sweep: changes 3 to 6 are removed, with a=1 (replaced in 5) and b=1 (replaced in 6);
//!                        change 7 stays for watchers, but a=2 (replaced in 7) is removed if it has its own row
//! ```
//! The leader proposes a sweep whenever there is something to remove. If many changes were written since the last
//! sweep, the next one removes more. So old versions cannot pile up.
//!
//! Compaction also happens automatically, according to the [`RevisionRetention`]. To know how old a revision is, the
//! machine stores a *mark* every ten seconds: the time and the revision.
//!
//! # Invariants
//! - No change row is older than the `swept` revision. All changes of the `compacted` revision and later ones exist.

use z4_machine::{Millis, ReplicaFault, RowReader, RowStore};
use z4_types::DurationMs;

use crate::Error;
use crate::changes;
use crate::machine::State;
use crate::pair::Revision;
use crate::request::RevisionRetention;
use crate::response::ResponseBody;
use crate::rows::{self, EXISTENCE, MARK, Meta, RETENTION, SWEEP, UPDATE, scan};
use crate::unchanged_ranges::CompactedSummary;
use crate::write::Write;

/// A sweep, which deletes the rows of compacted history, removes at least this many changes, if there are any.
const SWEPT_MIN: u64 = if cfg!(test) { 5 } else { 64 };
/// If there were many changes since the last sweep, a sweep removes more: this many of each kind for each new one.
const SWEPT_PER_CHANGE: u64 = 2;
/// A sweep stops after this many changes of each kind. The next sweeps make up for the rest.
const SWEPT_MAX: u64 = if cfg!(test) { 200 } else { 16_384 };
/// The time between two marks, which record when a revision was current. Because of this gap, history can be kept
/// this much longer than configured.
const MARKS_APART: DurationMs = DurationMs(10_000);
/// One sweep reads at most this many marks, which record when a revision was current.
const MARKS_MAX: usize = 100;

impl State {
    /// Stores a new mark, which records the current time and revision, if the last mark is old enough.
    pub(crate) fn mark(&mut self, rows: &mut dyn RowStore, now: Millis) {
        if self.retention.age_ms > 0 && (self.first_mark.is_none() || now >= self.meta.marked + MARKS_APART) {
            self.meta.marked = now;
            rows.put(&rows::mark(now), &self.meta.revision.0.to_le_bytes());
            self.first_mark.get_or_insert(now);
        }
    }

    /// Returns when the next sweep is needed, which removes the rows of compacted history.
    pub(crate) fn next_sweep(&self) -> Option<Millis> {
        if self.meta.swept < self.meta.compacted || self.is_too_long() {
            return Some(Millis(0));
        }
        let first = self.first_mark.filter(|_| self.retention.age_ms > 0)?;
        Some(first + DurationMs(self.retention.age_ms))
    }

    /// Returns whether there are clearly more revisions than the retention allows.
    fn is_too_long(&self) -> bool {
        let keep = self.retention.revisions;
        keep > 0 && self.meta.revision.0 - self.meta.compacted.0 > keep.saturating_add(keep / 8 + SWEPT_MIN)
    }
}

impl Meta {
    fn compact_to(&mut self, revision: Revision) {
        if self.swept == self.compacted {
            // Until now there was nothing to sweep, so this interval does not count.
            self.written = 0;
        }
        self.compacted = self.compacted.max(revision);
    }
}

impl Write<'_> {
    pub(crate) fn compact(&mut self, revision: i64) -> Result<Result<ResponseBody, Error>, ReplicaFault> {
        let meta = &mut self.state.meta;
        Ok(match u64::try_from(revision) {
            Ok(revision) if revision > meta.revision.0 => Err(Error::FutureRevision),
            Ok(revision) if revision > meta.compacted.0 => {
                meta.compact_to(Revision(revision));
                self.save_meta();
                let mut forgotten = CompactedSummary::read(self.rows)?;
                forgotten.requested = Revision(revision);
                forgotten.write(self.rows);
                Ok(ResponseBody::Done)
            }
            _ => Err(Error::Compacted),
        })
    }

    pub(crate) fn retain(&mut self, retention: RevisionRetention) {
        self.state.retention = retention;
        let row = [retention.revisions.to_le_bytes(), retention.age_ms.to_le_bytes()].concat();
        self.rows.put(RETENTION, &row);
        // No marks were stored while there was no limit for the age.
        if self.state.meta.revision > self.state.meta.compacted.max(Revision(1)) {
            self.state.mark(self.rows, self.at.time.elapsed);
            self.save_meta();
        }
    }

    /// Compacts the history as the retention says, and removes some of the rows that cannot be read any more.
    pub(crate) fn sweep(&mut self) -> Result<(), ReplicaFault> {
        self.drop_old()?;
        if self.state.is_too_long() {
            let meta = &mut self.state.meta;
            meta.compact_to(Revision(meta.revision.0 - self.state.retention.revisions));
        }
        let max = (SWEPT_PER_CHANGE * self.state.meta.written).clamp(SWEPT_MIN, SWEPT_MAX);
        let mut swept = self.sweep_changes(EXISTENCE, max)?.min(self.sweep_changes(UPDATE, max)?);
        let meta = self.state.meta;
        if meta.swept < swept && swept == meta.compacted && !self.sweep_compacted(max)? {
            // The next sweep has to go on with this revision.
            swept = Revision(swept.0 - 1);
        }
        let meta = &mut self.state.meta;
        (meta.swept, meta.written) = (swept, meta.written.saturating_sub(SWEPT_MAX / SWEPT_PER_CHANGE));
        if swept < meta.compacted {
            self.rest();
        }
        self.save_meta();
        Ok(())
    }

    /// Compacts the history up to the newest mark that is older than the configured age. A mark records when a
    /// revision was current.
    fn drop_old(&mut self) -> Result<(), ReplicaFault> {
        let age = DurationMs(self.state.retention.age_ms);
        for _ in 0..MARKS_MAX {
            let is_old = |at: Millis| age.0 > 0 && at + age <= self.at.time.elapsed;
            let Some(first) = self.state.first_mark.filter(|first| is_old(*first)) else { break };
            let (_, revision) = first_mark(self.rows)?.ok_or_else(|| rows::unreadable("mark"))?;
            self.state.meta.compact_to(revision);
            self.rows.delete(&rows::mark(first));
            self.state.first_mark = first_mark(self.rows)?.map(|(at, _)| at);
            if self.state.first_mark.is_none() && revision < self.state.meta.revision {
                // The last revisions came too soon for a mark of their own, and there may never be another write.
                self.state.mark(self.rows, self.at.time.elapsed.min(first + MARKS_APART));
            }
        }
        Ok(())
    }

    /// Removes changes of one kind that are older than the compacted revision, and the versions that they have
    /// replaced. Returns the revision of the oldest change that may be left.
    fn sweep_changes(&mut self, letter: u8, max: u64) -> Result<Revision, ReplicaFault> {
        let (from, compacted) = (self.state.meta.swept, self.state.meta.compacted);
        let step = Step::read(self.rows, &changes::row_key(letter, from, 0), compacted, compacted, max)?;
        step.parts.iter().chain(&step.replaced).for_each(|row| self.rows.delete(row));
        if !step.deleted.is_empty() {
            let mut forgotten = CompactedSummary::read(self.rows)?;
            step.deleted.iter().for_each(|(key, revision)| forgotten.add(key, *revision));
            forgotten.write(self.rows);
        }
        Ok(step.stopped_in.unwrap_or(compacted))
    }

    /// Removes some of the versions that the compacted revision itself has replaced or deleted. Returns whether all are
    /// gone.
    ///
    /// They cannot wait for the next compaction. On a full disk, a large delete is the last revision until its space is
    /// free. Its changes stay for watchers, so a row has to remember how far we have come.
    fn sweep_compacted(&mut self, max: u64) -> Result<bool, ReplicaFault> {
        let compacted = self.state.meta.compacted;
        for letter in [EXISTENCE, UPDATE] {
            let reached = self.rows.get(&[SWEEP, letter])?.unwrap_or_default().into_owned();
            let from = reached.max(changes::row_key(letter, compacted, 0).to_vec());
            let step = Step::read(self.rows, &from, compacted.next(), compacted, max)?;
            step.replaced.iter().for_each(|row| self.rows.delete(row));
            if let Some(last) = step.parts.last() {
                self.rows.put(&[SWEEP, letter], &[&last[..], &[0]].concat());
            }
            if step.stopped_in.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The rows that one step of sweeping has found.
#[derive(Default)]
struct Step {
    /// The row keys of the parts with the changes.
    parts: Vec<Vec<u8>>,
    /// The row keys of the anchors and large values that these changes have replaced or deleted.
    replaced: Vec<Vec<u8>>,
    /// The keys that these changes have deleted, each with its revision.
    deleted: Vec<(Vec<u8>, Revision)>,
    /// The revision of the last part, if there may be more parts.
    stopped_in: Option<Revision>,
}

impl Step {
    /// Reads parts from the row key `from` up to the revision `until`, and stops when they have `max` changes.
    fn read(
        rows: &dyn RowReader,
        from: &[u8],
        until: Revision,
        compacted: Revision,
        max: u64,
    ) -> Result<Self, ReplicaFault> {
        let (mut step, mut seen) = (Self::default(), 0);
        changes::scan(rows, from, until, |revision, row, part| {
            for change in changes::of(part) {
                let change = change?;
                seen += change.weight();
                step.deleted.extend(change.deleted.then(|| (change.key.to_vec(), revision)));
                // A version that the compacted revision has both made and deleted is still needed for its event.
                if change.before < compacted {
                    step.replaced.extend(change.anchor(revision));
                    step.replaced.extend(change.before_apart.then(|| rows::value(change.before, change.key)));
                }
            }
            step.parts.push(row.to_vec());
            step.stopped_in = (seen >= max).then_some(revision);
            Ok(seen < max)
        })?;
        Ok(step)
    }
}

/// Returns the time and the revision of the oldest mark. A mark records when a revision was current.
pub(crate) fn first_mark(rows: &dyn RowReader) -> Result<Option<(Millis, Revision)>, ReplicaFault> {
    let mut first = None;
    scan(rows, &[MARK], &[MARK + 1], |row, value| {
        let at = row[1..].try_into().map_err(|_| rows::unreadable("mark"))?;
        let [revision] = rows::numbers(value, "mark")?;
        first = Some((Millis(u64::from_be_bytes(at)), Revision(revision)));
        Ok(false)
    })?;
    Ok(first)
}
