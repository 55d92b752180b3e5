//! Turns sorted rows into runs and sections: for checkpoints (flushes), merges (compactions) and snapshots.
//!
//! A checkpoint adds one run to each section in which something has changed, and reads none of the old ones, except for
//! a few samples. Rows behind the last key of a section become sections of their own if there are enough of them. So
//! rows that arrive in the order of their keys, such as the bodies of tasks, are written once and never merged.

use std::iter::Peekable;
use std::sync::Arc;

use z4_types::PlantedBug;

use super::block::shared_bytes;
use super::cursor::MergedCursor;
use super::files::{Directory, RunFileWriter};
use super::filter;
use super::run::{Run, RunWriter, size};
use super::section::{Lookup, Section, StoredShard};
use crate::Error;
use crate::merge::BaseChange;

/// A section is small if it has less than the usual size divided by this number.
pub(super) const SMALL_PART: u64 = 8;
/// At least one in this many changes is looked up, to learn how much it hides. Each lookup can read a block, which
/// has a few dozen rows. So a much smaller number would read most of a section that is being drained.
const SAMPLE_EVERY_MAX: u64 = 256;
/// More are looked up if one sample could stand for more than the section's size divided by this number.
const SAMPLE_PART: u64 = 64;
/// Two neighbours whose keys share this many bytes less than those before them belong to different kinds of rows.
const SEAM_BYTES: usize = 2;

/// The files of the next commit.
pub(crate) struct Writer<'d> {
    /// For the oldest run of a section, which tends to stay. Files are deleted soonest if their runs end together.
    pub(super) lasting: RunFileWriter<'d>,
    /// For the runs on top of it, which are soon merged.
    pub(super) passing: RunFileWriter<'d>,
    /// How many rows and tombstones checkpoints have written.
    pub(super) rows: u64,
}

impl<'d> Writer<'d> {
    pub(super) fn new(directory: &'d Directory) -> Self {
        Self { lasting: RunFileWriter::new(directory), passing: RunFileWriter::new(directory), rows: 0 }
    }

    /// Writes `changes`, whose keys ascend. Returns the sections of `old` with them.
    pub(super) fn add<'c>(
        &mut self,
        old: &StoredShard,
        changes: impl Iterator<Item = BaseChange<'c>>,
    ) -> Result<Vec<Section>, Error> {
        let mut changes = changes.peekable();
        let mut sections = Vec::new();
        let small = self.lasting.directory.section_bytes / SMALL_PART;
        for at in 0..old.sections.len().max(1) {
            let mut section = old.sections.get(at).cloned().unwrap_or_default();
            let is_inside = |key: &[u8]| old.sections.get(at + 1).is_none_or(|next| key < &next.start[..]);
            let on_top = self.add_on_top(old, &section, &mut changes, is_inside)?;
            section.runs.extend(on_top);

            // Behind the last key there is nothing to hide, so tombstones are dropped.
            let mut behind = SectionSplitter::default();
            while let Some(change) = changes.next_if(|change| is_inside(change.key)) {
                if let Some(value) = change.value {
                    behind.push(self, change.key, value)?;
                    self.rows += 1;
                }
            }

            // A few rows are not worth a section of their own.
            let mut behind = behind.finish(self)?;
            if matches!(&behind[..], [only] if only.size() < small) {
                section.runs.append(&mut behind.remove(0).runs);
            }
            if !section.runs.is_empty() {
                sections.push(section);
            }
            sections.append(&mut behind);
        }
        Ok(without_first_start(sections))
    }

    /// Writes the changes up to the last key of `section` as one run.
    fn add_on_top<'c>(
        &mut self,
        old: &StoredShard,
        section: &Section,
        changes: &mut Peekable<impl Iterator<Item = BaseChange<'c>>>,
        is_inside: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<Arc<Run>>, Error> {
        // Looking up every key would read the whole section. So we estimate the garbage from samples.
        let largest = section.runs.iter().map(|run| run.summary.largest).max().unwrap_or(1);
        let every = (section.size() / SAMPLE_PART / largest).clamp(1, SAMPLE_EVERY_MAX);

        let mut run = RunWriter::default();
        let mut lookup = Lookup::new(old);
        let mut garbage = 0;
        while let Some(BaseChange { key, value, is_fresh }) =
            changes.next_if(|change| is_inside(change.key) && !section.is_before(change.key))
        {
            run.push(&mut self.passing, key, value)?;
            self.rows += 1;
            if value.is_none() {
                garbage += size(key, None);
            }
            if !is_fresh && filter::hash(key).is_multiple_of(every) {
                // Damage must not stop a checkpoint, which all shards share.
                garbage += lookup.get(key).ok().flatten().map_or(0, |hidden| every * size(key, Some(hidden)));
            }
        }
        run.finish(&mut self.passing, garbage)
    }

    /// Merges the runs of `section` from the position `first` on, which is not the oldest, into one.
    pub(super) fn merge_newest(&mut self, section: &Section, first: usize) -> Result<Section, Error> {
        let (kept, runs) = section.runs.split_at(first);
        let mut merged = MergedCursor::seek(runs.iter(), &[], 0)?;
        let mut run = RunWriter::default();
        while let Some((key, value)) = merged.entry() {
            // Tombstones stay, because older runs may have their keys.
            if value.is_some() || !PlantedBug::MergeDropsTombstones.is_on() {
                run.push(&mut self.passing, key, value)?;
            }
            merged.advance()?;
        }

        // What this merge has dropped was counted as garbage. The rest of it goes with the older runs.
        let dropped = runs.iter().map(|run| run.summary.size).sum::<u64>() - run.size();
        let garbage = runs.iter().map(|run| run.summary.garbage).sum::<u64>().saturating_sub(dropped);
        let runs = kept.iter().cloned().chain(run.finish(&mut self.passing, garbage)?).collect();
        Ok(Section { start: section.start.clone(), runs })
    }

    /// Writes the rows of neighbouring sections again, as sections with one run and no garbage.
    pub(super) fn merge_all(&mut self, sections: &[Section]) -> Result<Vec<Section>, Error> {
        let mut cutter = SectionSplitter::default();
        for section in sections {
            let mut merged = MergedCursor::seek(section.runs.iter(), &[], 0)?;
            let mut passed = 0u8;
            while let Some((key, value)) = merged.entry() {
                match value {
                    Some(value) => cutter.push(self, key, value)?,
                    // A writer offers its core after each block, but tombstones fill none.
                    None if passed.is_multiple_of(64) => z4_env::share_cpu(),
                    None => {}
                }
                passed = passed.wrapping_add(1);
                merged.advance()?;
            }
        }
        cutter.finish(self)
    }
}

/// Lets the first section start at the least key. Otherwise it could get keys below its start, and be cut there.
pub(super) fn without_first_start(mut sections: Vec<Section>) -> Vec<Section> {
    if let Some(first) = sections.first_mut() {
        first.start.clear();
    }
    sections
}

/// Cuts sorted rows into sections with one run each.
///
/// A section ends when it is full, or at a *seam*: where a long series of similar keys ends, such as the bodies of one
/// queue. More such keys will probably follow there, and then they are behind the last key of their section.
#[derive(Default)]
pub(crate) struct SectionSplitter {
    sections: Vec<Section>,
    run: RunWriter,
    start: Vec<u8>,
    /// A key that is at least a small section back, but not behind a seam.
    far: Option<Vec<u8>>,
    /// The key that will be `far` next, and the size of the rows since.
    near: Option<(Vec<u8>, u64)>,
}

impl SectionSplitter {
    /// Adds a row. Keys must ascend.
    pub(crate) fn push(&mut self, writer: &mut Writer<'_>, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let section_bytes = writer.lasting.directory.section_bytes;
        let is_seam = self.is_seam(key);
        if is_seam {
            self.far = None;
            self.near = None;
        }
        if is_seam || self.run.size() >= section_bytes {
            self.end_section(writer)?;
        }
        if self.run.last_key().is_none() {
            self.start = key.to_vec();
        }

        // Two keys take turns, so that we can look a small section back without keeping all keys.
        let (_, since) = self.near.get_or_insert_with(|| (key.to_vec(), 0));
        *since += size(key, Some(value));
        if *since >= section_bytes / SMALL_PART {
            self.far = self.near.take().map(|(key, _)| key);
        }

        self.run.push(&mut writer.lasting, key, Some(value))
    }

    fn is_seam(&self, key: &[u8]) -> bool {
        let (Some(far), Some(last)) = (&self.far, self.run.last_key()) else { return false };
        let shared = shared_bytes(last, key);
        // A single large row is no series.
        far != last && (shared == 0 || shared + SEAM_BYTES <= shared_bytes(far, last))
    }

    fn end_section(&mut self, writer: &mut Writer<'_>) -> Result<(), Error> {
        if let Some(run) = self.run.finish(&mut writer.lasting, 0)? {
            self.sections.push(Section { start: std::mem::take(&mut self.start), runs: vec![run] });
        }
        Ok(())
    }

    pub(super) fn finish(mut self, writer: &mut Writer<'_>) -> Result<Vec<Section>, Error> {
        self.end_section(writer)?;
        Ok(self.sections)
    }
}
