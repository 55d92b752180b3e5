//! The compaction planner: decides what to merge and what to move next. It reads only the manifest.
//!
//! | when | what | so that |
//! |---|---|---|
//! | the runs on top of a run are three times its size | they are merged with it | lookups have few runs to ask |
//! | a fifth of a section is garbage | all its runs are merged | deleted rows leave the disk |
//! | a section has about twice the usual size | all its runs are merged, and it is cut | no merge takes long |
//! | neighbours are small together | they become one | the manifest stays short |
//! | a ninth of all files is unused | the runs in the emptiest ones move | those files can be removed |
//! | there are many small files | their runs move | few files are open |
//!
//! By the first rule, a run grows fourfold with each merge. So a row is written once more each time that its table
//! grows fourfold. By the second and the fifth, the files take at most 1.4 times the size of the rows.
//!
//! Sources: size-tiered merging within key ranges, as in Raju et al., "PebblesDB" (SOSP 2017); ADR-0034.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use z4_types::ShardId;

use super::filter;
use super::manifest::Manifest;
use super::section::Section;
use super::write::SMALL_PART;

/// A run is merged with the newer ones when they have this many times its size.
const GROWTH: u64 = 3;
/// With this many runs in a section, it is enough that the newer ones have the same size.
const RUNS_MANY: usize = 10;
/// With this many runs in a section, merging is behind.
const RUNS_MAX: usize = 24;
/// Space is reclaimed if the garbage of a section, or the unused part of all files, is their size divided by this.
const GARBAGE_PART: u64 = 5;
const UNUSED_PART: u64 = 9;
/// The same for both, while the disk is nearly full.
const TIGHT_PART: u64 = 20;
/// The disk is nearly full if it has no room for this many sections. That is twice the host's reserve.
const TIGHT_SECTIONS: u64 = 32;
const SMALL_FILES_MAX: usize = 32;

/// Work for one commit.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Job {
    /// Sorted by shard and section.
    Merge(Vec<Merge>),
    /// Copy the runs of the files with these numbers to a new file.
    Move(BTreeSet<u64>),
}

/// One merge within a shard.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Merge {
    pub(super) shard: ShardId,
    pub(super) sections: Range<usize>,
    /// The position of the oldest run that is merged. If it is not 0, there is one section.
    pub(super) first_run: usize,
}

/// What decisions depend on besides the manifest, bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Planner {
    pub(super) section_bytes: u64,
    pub(super) free_bytes: u64,
}

/// Something that could be part of a job, and the bytes that it reads and writes.
pub(super) struct Candidate<T> {
    pub(super) work: T,
    pub(super) reads: u64,
    pub(super) writes: u64,
}

/// How many `bytes` a file has, and how many of them are `used` by runs.
pub(super) struct FileUse {
    pub(super) number: u64,
    pub(super) used: u64,
    pub(super) bytes: u64,
}

impl Planner {
    /// Returns whether the disk is nearly full. Then less garbage is tolerated.
    pub(super) fn is_tight(self) -> bool {
        self.free_bytes < TIGHT_SECTIONS * self.section_bytes
    }

    /// Returns the most urgent work, if there is any for which the disk has room.
    pub(super) fn next(self, manifest: &Manifest) -> Option<Job> {
        // Moves are sure to free files, so they come first if space matters. Otherwise merges do, because they may end
        // the runs that would be moved.
        if self.is_tight() || self.is_mostly_waste(manifest.used_bytes(), manifest.file_bytes()) {
            self.moves(manifest).or_else(|| self.merges(manifest))
        } else {
            self.merges(manifest).or_else(|| self.moves(manifest))
        }
    }

    /// Returns whether so much work has piled up that checkpoints must help.
    pub(super) fn is_behind(self, manifest: &Manifest) -> bool {
        let mut sections = manifest.shards.values().flat_map(|stored| &stored.sections);
        sections.any(|section| section.runs.len() >= RUNS_MAX)
            || self.is_mostly_waste(manifest.live_bytes(), manifest.file_bytes())
    }

    fn is_mostly_waste(self, needed: u64, taken: u64) -> bool {
        taken > 2 * needed + TIGHT_SECTIONS * self.section_bytes
    }

    /// Takes candidates in their order, until the job is large enough.
    pub(super) fn fill<T>(self, candidates: impl Iterator<Item = Candidate<T>>) -> Vec<T> {
        // The old runs stay until the commit, and others write to the disk meanwhile. So a job gets half of the room.
        let mut room = self.free_bytes / 2;
        let mut read = 0;
        let mut taken = Vec::new();
        for Candidate { work, reads, writes } in candidates {
            // A job must be short: checkpoints wait for it if the disk is nearly full, or if merging is behind.
            if writes <= room && read < 2 * self.section_bytes {
                taken.push(work);
                read += reads;
                room -= writes;
            }
        }
        taken
    }

    fn merges(self, manifest: &Manifest) -> Option<Job> {
        let mut due = Vec::new();
        for (&shard, stored) in &manifest.shards {
            let mut at = 0;
            while let Some(section) = stored.sections.get(at) {
                let sections = at..at + self.small_neighbours(&stored.sections[at..]).max(1);
                at = sections.end;

                // A damaged section cannot be read until it is repaired.
                if section.is_damaged() {
                    continue;
                }
                let first_run = if sections.len() > 1 { Some(0) } else { self.first_to_merge(section) };
                let Some(first_run) = first_run else { continue };

                // Garbage is sure to go only if the oldest run takes part.
                let runs = stored.sections[sections.clone()].iter().flat_map(|each| &each.runs[first_run..]);
                let reads: u64 = runs.map(|run| run.summary.size).sum();
                let garbage = if first_run == 0 { section.garbage() } else { 0 };

                // A section of nothing but garbage is as urgent as one with too many runs.
                let urgency = section.runs.len() as u64 + RUNS_MAX as u64 * garbage / reads;
                let work = Merge { shard, sections, first_run };
                due.push((urgency, Candidate { work, reads, writes: reads - garbage }));
            }
        }

        // Urgency decides which merges are done. They are then carried out in one pass over each shard.
        due.sort_by_key(|(urgency, _)| Reverse(*urgency));
        let mut merges = self.fill(due.into_iter().map(|(_, candidate)| candidate));
        merges.sort_by_key(|merge| (merge.shard, merge.sections.start));
        (!merges.is_empty()).then_some(Job::Merge(merges))
    }

    /// Returns how many of the first sections are small together, and have rows of one kind.
    fn small_neighbours(self, sections: &[Section]) -> usize {
        let kind = |section: &Section| section.runs[0].summary.first.first().copied();
        let mut size = 0;
        let fits = |section: &&Section| {
            size += section.size();
            self.is_small(size) && kind(section) == kind(&sections[0]) && !section.is_damaged()
        };
        sections.iter().take_while(fits).count()
    }

    fn is_small(self, bytes: u64) -> bool {
        bytes < self.section_bytes / SMALL_PART
    }

    /// Returns the position of the oldest run that should be merged with all newer ones, if there is one.
    fn first_to_merge(self, section: &Section) -> Option<usize> {
        let size = section.size();
        let runs = section.runs.len();

        // Scattered rows fill all their sections equally fast. Different limits keep them from being cut all at once.
        let size_max = self.section_bytes * 3 / 2 + filter::hash(&section.start) % self.section_bytes;
        let part = if self.is_tight() { TIGHT_PART } else { GARBAGE_PART };
        let needs_rewrite = size > size_max || section.garbage() * part >= size;

        // A single run may be one huge row, which would be written again for ever.
        let whole = (runs > 1 && needs_rewrite).then_some(0);

        // Waiting until the newer runs have outgrown a run limits how often its rows are written.
        let growth = if runs < RUNS_MANY { GROWTH } else { 1 };
        let mut newer = size;
        let outgrown = section.runs.iter().position(|run| {
            newer -= run.summary.size;
            newer >= growth * run.summary.size
        });

        // With too many runs, checkpoints are waiting. Then the smaller merge comes first.
        if runs >= RUNS_MAX { outgrown.or(whole) } else { whole.or(outgrown) }
    }

    fn moves(self, manifest: &Manifest) -> Option<Job> {
        // While there is room, less than a section of unused space is not worth a commit.
        let part = if self.is_tight() { TIGHT_PART } else { UNUSED_PART };
        let slack = if self.is_tight() { 0 } else { self.section_bytes };
        let unused = manifest.file_bytes() - manifest.used_bytes();

        let mut files = intact_files(manifest);
        if unused > manifest.file_bytes() / part + slack {
            // The emptiest files free the most space for each byte that is copied.
            files.retain(|file| (file.bytes - file.used) * part >= file.bytes);
            files.sort_by_key(|file| file.used * 1024 / file.bytes);
        } else {
            files.retain(|file| self.is_small(file.bytes));
            if files.len() <= SMALL_FILES_MAX {
                return None;
            }
        }

        // A single file that is all used would only change its name.
        let taken =
            self.fill(files.iter().map(|file| Candidate { work: file, reads: file.used, writes: file.used }));
        let gains = taken.len() > 1 || taken.iter().any(|file| file.used < file.bytes);
        gains.then(|| Job::Move(taken.iter().map(|file| file.number).collect()))
    }
}

/// Returns the files that have no damaged run, so that all their runs can be copied.
pub(super) fn intact_files(manifest: &Manifest) -> Vec<FileUse> {
    let mut files = BTreeMap::new();
    for run in manifest.runs() {
        let number = run.file.number;
        let file = files.entry(number).or_insert(FileUse { number, used: 0, bytes: run.file.bytes() });
        file.used += run.summary.bytes;
    }
    for run in manifest.runs().filter(|run| run.damage.get().is_some()) {
        files.remove(&run.file.number);
    }
    files.into_values().collect()
}
