//! The base's part of a vacuum: removes all rows from the files that were deleted or overwritten before it began.
//!
//! Such a row can be in three places: below a newer run of its section, in the manifest if its key is the start of a
//! section, and in the unused part of a file. So a vacuum first merges the sections, and then moves the runs out of
//! all files with unused parts. A section that has not changed since the last vacuum is not merged again.
//!
//! # Caveats
//! - It waits while a run that it needs is damaged, and while the disk has no room for a merge.
//!
//! Sources: ADR-0074.

use std::collections::BTreeSet;

use z4_types::ShardId;

use super::Base;
use super::compaction::PendingMerge;
use super::manifest::Manifest;
use super::plan::{Candidate, Job, Merge, Planner, intact_files};
use super::section::Section;

/// How far a vacuum has come.
#[derive(Default)]
pub(super) enum VacuumPhase {
    #[default]
    Idle,
    /// A section is clean if its oldest run has at least this number.
    Merging(u64),
    /// The files with these numbers have to go.
    Moving(BTreeSet<u64>),
}

impl Base {
    pub(crate) fn begin_vacuum(&self) {
        // A merge that is under way has read older rows, but its runs could get numbers that count as clean.
        let mut writing = self.writing.lock();
        writing.pending_merge = writing.pending_merge.map(|_| PendingMerge::Outdated);
        writing.vacuum = VacuumPhase::Merging(self.directory.next_number());
    }

    pub(crate) fn is_vacuuming(&self) -> bool {
        self.writing.lock().vacuum.is_running()
    }
}

impl VacuumPhase {
    pub(super) fn is_running(&self) -> bool {
        !matches!(self, Self::Idle)
    }

    /// Moves on if the current phase is complete. Returns the next job, if one can be done now.
    pub(super) fn next_job(&mut self, planner: Planner, manifest: &Manifest) -> Option<Job> {
        if let Self::Merging(first_clean) = *self {
            let dirty = dirty_sections(manifest, first_clean);
            if !dirty.is_empty() {
                return merges(planner, &dirty);
            }

            let mut files: BTreeSet<u64> = manifest.files.keys().copied().collect();
            for clean in intact_files(manifest).iter().filter(|file| file.used == file.bytes) {
                files.remove(&clean.number);
            }
            *self = Self::Moving(files);
        }

        let Self::Moving(files) = self else { return None };
        files.retain(|number| manifest.files.contains_key(number));
        if files.is_empty() {
            *self = Self::Idle;
            return None;
        }

        let movable = intact_files(manifest).into_iter().filter(|file| files.contains(&file.number));
        let taken = planner.fill(movable.map(|file| Candidate {
            work: file.number,
            reads: file.used,
            writes: file.used,
        }));
        (!taken.is_empty()).then(|| Job::Move(taken.into_iter().collect()))
    }
}

/// A section that may hold a deleted row or its key.
struct DirtySection<'m> {
    shard: ShardId,
    position: usize,
    section: &'m Section,
}

fn dirty_sections(manifest: &Manifest, first_clean: u64) -> Vec<DirtySection<'_>> {
    let mut dirty = Vec::new();
    for (&shard, stored) in &manifest.shards {
        for (position, section) in stored.sections.iter().enumerate() {
            let oldest = &section.runs[0].summary;
            let may_start_at_deleted_key = position > 0 && section.start != oldest.first;
            let may_hold_deleted_data = section.runs.len() > 1 || may_start_at_deleted_key;
            if may_hold_deleted_data && oldest.number < first_clean {
                dirty.push(DirtySection { shard, position, section });
            }
        }
    }
    dirty
}

fn merges(planner: Planner, dirty: &[DirtySection<'_>]) -> Option<Job> {
    let candidate = |&DirtySection { shard, position, section }: &DirtySection<'_>| Candidate {
        work: Merge { shard, sections: position..position + 1, first_run: 0 },
        reads: section.size(),
        writes: section.size() - section.garbage(),
    };
    let merges = planner.fill(dirty.iter().filter(|dirty| !dirty.section.is_damaged()).map(candidate));
    (!merges.is_empty()).then_some(Job::Merge(merges))
}
