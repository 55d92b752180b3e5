//! Carries out the planner's jobs, while checkpoints go on.
//!
//! A merge takes up to a second, and a checkpoint that waits for it lets the working sets fill the memory. So a merge
//! holds the lock only to plan and to commit. In between, checkpoints add runs on top of the sections that it reads.
//! The commit puts these *late runs* on top of the merge's output.
//!
//! ```text
//!                        ▪▪ ▪▪   late run                  ▪▪    ▪▪
//!    ▪▪▪▪▪               ▪▪▪▪▪
//!  ▪▪▪▪▪▪▪▪▪           ▪▪▪▪▪▪▪▪▪                         ▪▪▪▪▪ ▪▪▪▪▪
//!  as planned          at the commit                     afterwards
//! ```
//!
//! Usually one section comes out as one section, and its late runs stay as they are. If the boundaries have changed, as
//! in the drawing, the late runs are written again. Any other change, such as a snapshot or a repair, has replaced the
//! merge's input, and the whole job is discarded.
//!
//! # Invariants
//! - At most one job is under way. So a run's number identifies it from the plan to the commit.
//! - No manifest lists the files of a job before its commit. After a crash, they are removed as leftovers.
//! - While the disk is nearly full, a job holds the lock throughout. It could take the space of a checkpoint otherwise.
//!
//! Sources: ADR-0089.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use z4_types::{ErrorKind, ShardId};

use super::cursor::MergedCursor;
use super::files::{RunFile, RunFileWriter};
use super::manifest::Manifest;
use super::plan::{Job, Merge, Planner};
use super::run::{Run, RunWriter};
use super::section::{Section, StoredShard};
use super::write::{Writer, without_first_start};
use super::{Base, Changes, Writing, free};
use crate::Error;

/// The result of [`crate::Store::prepare_merge`].
#[must_use]
pub enum MergeStep {
    /// There is nothing to do, or no room for it.
    Idle,
    /// The step is complete.
    Done,
    /// The step needs [`crate::Store::commit_merge`].
    Prepared(PreparedMerge),
}

/// A merge that has written its files, but is not committed yet. If it is dropped, the files stay on disk until the
/// store is opened again.
#[must_use]
pub struct PreparedMerge {
    output: JobOutput,
    lasting: Vec<Arc<RunFile>>,
    passing: Vec<Arc<RunFile>>,
}

/// Whether the job that is under way may still be committed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PendingMerge {
    Valid,
    Outdated,
}

/// What a job has written.
enum JobOutput {
    /// Sorted by shard and section.
    Merged(Vec<MergedSections>),
    /// The copies of runs, by their numbers.
    Moved(BTreeMap<u64, Arc<Run>>),
}

/// Neighbouring sections before and after a merge.
struct MergedSections {
    shard: ShardId,
    /// The numbers of the runs that each section had.
    inputs: Vec<Vec<u64>>,
    outputs: Vec<Section>,
}

/// A job, and what it was planned from.
struct PlannedJob {
    job: Job,
    manifest: Arc<Manifest>,
    is_vacuuming: bool,
    /// A number for the first run of each merge, which is lower than that of any late run. Empty if there can be none.
    run_numbers: Vec<u64>,
}

impl Base {
    /// Does the most urgent merges or moves in one commit. Returns false if there is nothing to do.
    pub(crate) fn maintain(&self) -> Result<bool, Error> {
        let mut writing = self.writing()?;
        let job = self.next_job(&mut writing, self.planner()?);
        job.map_or(Ok(false), |job| self.run_job(&mut writing, job))
    }

    /// Like [`Base::maintain`], but leaves out the vacuum.
    pub(super) fn catch_up(&self, writing: &mut Writing) -> Result<bool, Error> {
        let job = self.next_ordinary_job(writing, self.planner()?);
        job.map_or(Ok(false), |job| self.run_job(writing, job))
    }

    pub(super) fn is_behind(&self) -> Result<bool, Error> {
        Ok(self.planner()?.is_behind(&self.manifest()))
    }

    pub(crate) fn must_await_merge(&self) -> Result<bool, Error> {
        // After a failure, the merge can never be committed. The checkpoint has to go on and report the error.
        let writing = self.writing.lock();
        let is_merging = writing.pending_merge.is_some() && writing.ended.is_none();
        drop(writing);
        Ok(is_merging && self.is_behind()?)
    }

    pub(crate) fn prepare_merge(&self) -> Result<MergeStep, Error> {
        // The files of the last merge are freed without the lock too.
        let unread = self.writing.lock().take_unread();
        free(unread);

        let step = |has_progressed| if has_progressed { MergeStep::Done } else { MergeStep::Idle };
        let mut writing = self.writing()?;
        let planner = self.planner()?;
        let Some(job) = self.next_job(&mut writing, planner) else { return Ok(MergeStep::Idle) };
        if planner.is_tight() {
            return self.run_job(&mut writing, job).map(step);
        }

        let mut planned = self.planned(&writing, job);
        if let Job::Merge(merges) = &planned.job {
            planned.run_numbers = merges.iter().map(|_| self.directory.next_number()).collect();
        }
        writing.pending_merge = Some(PendingMerge::Valid);
        drop(writing);

        self.write_and_sync(&planned).map(MergeStep::Prepared).or_else(|error| {
            self.writing.lock().pending_merge = None;
            has_progressed(Err(error)).map(step)
        })
    }

    pub(crate) fn commit_merge(&self, merge: PreparedMerge) -> Result<bool, Error> {
        let mut writing = self.writing()?;
        let pending = writing.pending_merge.take().expect("the merge is from this base");
        let writer = Writer {
            lasting: RunFileWriter::resume(&self.directory, merge.lasting),
            passing: RunFileWriter::resume(&self.directory, merge.passing),
            rows: 0,
        };
        match pending {
            PendingMerge::Valid => has_progressed(self.commit_output(&mut writing, writer, merge.output)),
            // Dropping the writer removes the files.
            PendingMerge::Outdated => Ok(true),
        }
    }

    fn next_job(&self, writing: &mut Writing, planner: Planner) -> Option<Job> {
        if writing.pending_merge.is_some() {
            return None;
        }
        // A vacuum comes last, so that the space of its old runs is given back as it goes.
        self.next_ordinary_job(writing, planner)
            .or_else(|| writing.vacuum.next_job(planner, &self.manifest()))
    }

    fn next_ordinary_job(&self, writing: &mut Writing, planner: Planner) -> Option<Job> {
        if writing.pending_merge.is_some() || writing.is_tidy && !planner.is_tight() {
            return None;
        }
        let job = planner.next(&self.manifest());
        writing.is_tidy = job.is_none() && !planner.is_tight();
        job
    }

    fn planned(&self, writing: &Writing, job: Job) -> PlannedJob {
        let is_vacuuming = writing.vacuum.is_running();
        PlannedJob { job, manifest: self.manifest(), is_vacuuming, run_numbers: Vec::new() }
    }

    /// Carries out a job without releasing the lock. Returns false if the disk had no room for it.
    fn run_job(&self, writing: &mut Writing, job: Job) -> Result<bool, Error> {
        let mut writer = Writer::new(&self.directory);
        let output = self.planned(writing, job).write(&mut writer);
        has_progressed(output.and_then(|output| self.commit_output(writing, writer, output)))
    }

    fn write_and_sync(&self, planned: &PlannedJob) -> Result<PreparedMerge, Error> {
        let mut writer = Writer::new(&self.directory);
        let output = planned.write(&mut writer)?;
        writer.lasting.sync()?;
        writer.passing.sync()?;
        Ok(PreparedMerge { output, lasting: writer.lasting.suspend(), passing: writer.passing.suspend() })
    }

    /// Commits the output of a job, or discards it if its input has been replaced.
    fn commit_output(
        &self,
        writing: &mut Writing,
        mut writer: Writer<'_>,
        output: JobOutput,
    ) -> Result<(), Error> {
        let manifest = self.manifest();
        let changes = match output {
            JobOutput::Merged(merges) => with_merges(&mut writer, &manifest, &merges)?,
            JobOutput::Moved(copies) => with_copies(&manifest, copies),
        };
        changes.map_or(Ok(()), |changes| self.commit(writing, writer, changes, false))
    }
}

/// Returns whether it is worth planning the next job at once.
fn has_progressed(result: Result<(), Error>) -> Result<bool, Error> {
    match result {
        // Somebody else has taken the space. Nothing has changed, and the next call plans anew.
        Err(error) if error.kind() == ErrorKind::Overloaded => Ok(false),
        // The run is marked now, so the next call leaves it alone.
        Err(error) if error.kind() == ErrorKind::Corrupt => Ok(true),
        result => result.map(|()| true),
    }
}

impl PlannedJob {
    fn write(&self, writer: &mut Writer<'_>) -> Result<JobOutput, Error> {
        match &self.job {
            Job::Merge(merges) => {
                let mut numbers = self.run_numbers.iter().copied();
                let merged = merges.iter().map(|merge| self.merge(writer, merge, numbers.next()));
                merged.collect::<Result<_, _>>().map(JobOutput::Merged)
            }
            Job::Move(files) => self.copy_runs(writer, files).map(JobOutput::Moved),
        }
    }

    fn merge(
        &self,
        writer: &mut Writer<'_>,
        merge: &Merge,
        number: Option<u64>,
    ) -> Result<MergedSections, Error> {
        let inputs = &self.manifest.shards[&merge.shard].sections[merge.sections.clone()];
        let outputs = if merge.first_run > 0 {
            writer.passing.reserved_number = number;
            vec![writer.merge_newest(&inputs[0], merge.first_run)?]
        } else {
            writer.lasting.reserved_number = number;
            let mut outputs = writer.merge_all(inputs)?;
            // The old start may be a deleted key, which must not outlive a vacuum.
            if let Some(first) = outputs.first_mut().filter(|_| !self.is_vacuuming) {
                first.start.clone_from(&inputs[0].start);
            }
            outputs
        };

        let inputs = inputs.iter().map(|section| run_numbers(section).collect()).collect();
        Ok(MergedSections { shard: merge.shard, inputs, outputs })
    }

    /// Copies all runs out of `files`.
    fn copy_runs(
        &self,
        writer: &mut Writer<'_>,
        files: &BTreeSet<u64>,
    ) -> Result<BTreeMap<u64, Arc<Run>>, Error> {
        let runs = self.manifest.runs().filter(|run| files.contains(&run.file.number));
        runs.map(|run| Ok((run.summary.number, run.copy_to(&mut writer.lasting)?))).collect()
    }
}

impl MergedSections {
    /// Returns the position of the merged sections, if they are still neighbours and unchanged except for late runs.
    fn find(&self, sections: &[Section]) -> Option<usize> {
        let is_continuation = |(section, numbers): (&Section, &Vec<u64>)| {
            run_numbers(section).take(numbers.len()).eq(numbers.iter().copied())
        };
        sections
            .windows(self.inputs.len())
            .position(|found| found.iter().zip(&self.inputs).all(is_continuation))
    }

    /// Returns the output with the late runs of `current` on top.
    fn with_late_runs(&self, writer: &mut Writer<'_>, current: &[Section]) -> Result<Vec<Section>, Error> {
        let late = current.iter().zip(&self.inputs).flat_map(|(section, known)| &section.runs[known.len()..]);
        let late = Section { start: current[0].start.clone(), runs: late.cloned().collect() };
        let mut outputs = self.outputs.clone();
        match &mut outputs[..] {
            _ if late.runs.is_empty() => {}
            // The late runs become the oldest ones, so their tombstones have to go.
            [] => outputs = writer.merge_all(&[late])?,
            [only] if current.len() == 1 && only.start == late.start => only.runs.extend(late.runs),
            sections => distribute(writer, &late.runs, sections)?,
        }
        Ok(outputs)
    }
}

fn run_numbers(section: &Section) -> impl Iterator<Item = u64> {
    section.runs.iter().map(|run| run.summary.number)
}

/// Merges `runs`, and adds the rows of each section to it as one run.
fn distribute(writer: &mut Writer<'_>, runs: &[Arc<Run>], sections: &mut [Section]) -> Result<(), Error> {
    let size: u64 = runs.iter().map(|run| run.summary.size).sum();
    let garbage: u64 = runs.iter().map(|run| run.summary.garbage).sum();
    let mut rows = MergedCursor::seek(runs.iter(), &[], 0)?;

    // A vacuum lets a section start at its first key, and a late key can be lower.
    if let Some((lowest, _)) = rows.entry().filter(|(key, _)| *key < &sections[0].start[..]) {
        sections[0].start = lowest.to_vec();
    }

    for at in 0..sections.len() {
        let is_inside = |key: &[u8]| sections.get(at + 1).is_none_or(|next| key < &next.start[..]);
        let mut run = RunWriter::default();
        while let Some((key, value)) = rows.entry().filter(|(key, _)| is_inside(key)) {
            run.push(&mut writer.passing, key, value)?;
            rows.advance()?;
        }
        let share_of_garbage = garbage.saturating_mul(run.size()) / size;
        sections[at].runs.extend(run.finish(&mut writer.passing, share_of_garbage)?);
    }
    Ok(())
}

/// Returns the shards of `manifest` with `merges` in them, or `None` if the input of one has been replaced.
fn with_merges(
    writer: &mut Writer<'_>,
    manifest: &Manifest,
    merges: &[MergedSections],
) -> Result<Option<Changes>, Error> {
    let mut changes = Changes::new();
    for merges in merges.chunk_by(|one, other| one.shard == other.shard) {
        let Some(current) = manifest.shards.get(&merges[0].shard) else { return Ok(None) };
        let mut sections = Vec::new();
        let mut rest = &current.sections[..];
        for merge in merges {
            let Some(at) = merge.find(rest) else { return Ok(None) };
            let end = at + merge.inputs.len();
            sections.extend_from_slice(&rest[..at]);
            sections.extend(merge.with_late_runs(writer, &rest[at..end])?);
            rest = &rest[end..];
        }
        sections.extend_from_slice(rest);

        let stored = StoredShard { meta: current.meta.clone(), sections: without_first_start(sections) };
        changes.insert(merges[0].shard, Some(Arc::new(stored)));
    }
    Ok(Some(changes))
}

/// Returns the shards of `manifest` with `copies` in place of their originals, or `None` if an original is gone.
fn with_copies(manifest: &Manifest, mut copies: BTreeMap<u64, Arc<Run>>) -> Option<Changes> {
    let mut changes = Changes::new();
    for (shard, current) in &manifest.shards {
        if !current.runs().any(|run| copies.contains_key(&run.summary.number)) {
            continue;
        }
        let mut sections = current.sections.clone();
        for run in sections.iter_mut().flat_map(|section| &mut section.runs) {
            if let Some(copy) = copies.remove(&run.summary.number) {
                *run = copy;
            }
        }
        changes.insert(*shard, Some(Arc::new(StoredShard { meta: current.meta.clone(), sections })));
    }
    copies.is_empty().then_some(changes)
}
