//! The tasks of a bucket in a salvage: each one that has a body is put into the empty indexes again.
//!
//! If its state is lost, the old indexes mostly tell whether it was waiting, dead or done. In doubt it waits: a task
//! may run twice, but must not be forgotten.

use std::collections::{BTreeMap, BTreeSet};

use z4_machine::DamagedRows;
use z4_types::{Millis, SalvageLosses, TaskId, TaskState};

use super::traces::{Trace, Traces, is_body_lost};
use super::{has_gap, prefix};
use crate::bucket::Bucket;
use crate::codec::{RawTask, on_failure_byte};
use crate::command::OnDependencyFailure;
use crate::fair::Groups;
use crate::lifecycle::Status;
use crate::lifecycle::index::{FoundTask, put_state};
use crate::lifecycle::retention::FinishedRow;
use crate::rows::{GroupMember, OwnedTexts, State, key, read_body};
use crate::workflow::dependencies::{DependencyOutcome, read_edge};
use crate::workflow::unique_keys::{KeyHolder, holder};
use crate::{LeaseOwner, ReplicaFault};

/// A bucket whose tasks are being added.
struct Indexer<'b> {
    bucket: &'b mut Bucket,
    losses: &'b mut SalvageLosses,
    traces: Traces,
    /// The rows of the edges that led to tasks of this bucket.
    edges: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The revision of a state that we had to guess. It is above all that the task has had.
    revision: u32,
}

/// Adds all tasks to a bucket whose derived rows were deleted.
pub(super) fn index_all(
    rows: &mut dyn DamagedRows,
    bucket: &mut Bucket,
    traces: Traces,
    floor: u64,
    losses: &mut SalvageLosses,
) -> Result<(), ReplicaFault> {
    let id = bucket.id;
    let revision = ((floor / 1_000_000) as u32).max(1);
    let mut this = Indexer { bucket, losses, traces, edges: BTreeMap::new(), revision };
    this.take_edges(rows)?;
    rows.each(&prefix(b'B', id), &mut |rows, row, body| {
        this.add(rows, key::read_id(row)?, &read_body(body)?)
    })?;

    for (id, trace) in std::mem::take(&mut this.traces.tasks) {
        rows.delete(&key::state(id));
        rows.delete(&key::leased(id));
        if is_body_lost(rows, id)? {
            let state = trace.phase.map(|phase| format!("; it was {}", phase.name())).unwrap_or_default();
            let key = trace.key.map(|key| format!("; its key was {key}")).unwrap_or_default();
            this.lose(rows, id, trace.phase, &format!("is lost{state}{key}"))?;
        }
    }
    rows.each(&prefix(b'R', id), &mut |rows, row, _| {
        if this.bucket.find(rows, key::read_id(row)?)?.is_none_or(|found| found.state.result_bytes.is_none())
        {
            rows.delete(row);
        }
        Ok(())
    })?;
    rows.each(&prefix(b'b', id), &mut |rows, row, _| {
        let id = key::read_id(row)?;
        let used = this.bucket.find(rows, id)?.map_or(0, |found| found.state.history.places_used());
        if *row >= key::attempt(id, used)[..] {
            rows.delete(row);
        }
        Ok(())
    })?;
    this.notify_all_dependents(rows)
}

/// Returns whether others still wait for a task in this state.
pub(super) fn is_open(phase: TaskState) -> bool {
    matches!(phase, TaskState::Waiting | TaskState::Leased | TaskState::Blocked)
}

pub(super) fn queue_name(bucket: &Bucket, number: u32) -> &str {
    bucket.queues.get(number).map_or("(name lost)", |queue| queue.name.as_str())
}

impl Indexer<'_> {
    /// Takes the edges out of the rows, apart from the links that other buckets rely on.
    fn take_edges(&mut self, rows: &mut dyn DamagedRows) -> Result<(), ReplicaFault> {
        for letter in *b"Aa" {
            rows.each(&prefix(letter, self.bucket.id), &mut |rows, row, value| {
                if letter == b'A' && key::read_edge(row)?.1.bucket() != self.bucket.id {
                    self.bucket.queue_mut(key::read_queue(row)?)?.stats.awaited += 1;
                } else {
                    self.edges.insert(row.to_vec(), value.to_vec());
                    rows.delete(row);
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    fn add(
        &mut self,
        rows: &mut dyn DamagedRows,
        id: TaskId,
        item: &RawTask<'_>,
    ) -> Result<(), ReplicaFault> {
        let trace = self.traces.tasks.remove(&id).unwrap_or_default();
        let (mut state, texts, is_guess) = self.take_state(rows, id, item, &trace)?;

        // If the indexes are whole and know nothing of the task, then what is lost is the deletion of its body.
        let is_old_body = rows.is_doubtful(&key::body(id));
        let would_have_trace = || item.group.is_none() && !has_gap(rows, id.bucket(), b"LSdf");
        if is_old_body && trace.phase.is_none() && would_have_trace() {
            rows.delete(&key::body(id));
            return Ok(());
        }

        // The edges come first: a task that has none left is not blocked, and so cannot share its key.
        if state.phase() == TaskState::Blocked {
            self.add_edges(rows, id, item, &mut state)?;
        }
        if let Some(asked) = item.key.filter(|_| !state.phase().is_finished()) {
            self.take_key(rows, id, &state, asked.name)?;
        }
        if is_guess {
            self.note(
                "task-reset",
                id,
                &format!(
                    "may lose its lease, attempts, result and changes; it will be {}",
                    state.phase().name()
                ),
            );
        } else if is_old_body && !trace.is_pristine {
            self.note("task-reset", id, "may go back to an older payload");
        }
        if state.result_bytes.is_some() && rows.get(&key::result(id))?.is_none() {
            state.result_bytes = None;
            self.note("result-lost", id, "loses its result");
        }

        self.index(rows, id, item, &mut state, &texts)?;
        if !state.phase().is_finished() {
            self.bucket.add_result_reader(rows, id, item);
        }
        if state.revision > 0 {
            let mut value = Vec::new();
            state.write(texts.as_texts(), &mut value);
            put_state(rows, id, None, &state, &value);
        }
        Ok(())
    }

    /// Deletes the state rows of a task. Returns the state that it gets, and whether that is a guess.
    fn take_state(
        &self,
        rows: &mut dyn DamagedRows,
        id: TaskId,
        item: &RawTask<'_>,
        trace: &Trace,
    ) -> Result<(State, OwnedTexts, bool), ReplicaFault> {
        let pristine = State::pristine(id, item);
        let mut state = pristine;
        let mut texts = OwnedTexts::default();

        // If both rows exist, one is outdated. The certain one comes last.
        let mut places = [key::leased(id), key::state(id)];
        places.sort_by_key(|row| !rows.is_doubtful(row));
        let mut is_guess = rows.is_doubtful(&places[0]) && !trace.is_pristine;
        for row in places {
            let Some(value) = rows.get(&row)?.map(|value| value.into_owned()) else { continue };
            let (stored, stored_texts) = State::read(id, &value)?;
            state = stored;
            texts = stored_texts.into();
            is_guess = rows.is_doubtful(&row);
            rows.delete(&row);
        }

        // The body may be older or newer than the state.
        let State { priority, payload_bytes, has_key, member, .. } = pristine;
        state = State { priority, payload_bytes, has_key, member, ..state.unparked() };
        if is_guess {
            self.guess(&mut state, item, trace);
        }
        Ok((state, texts, is_guess))
    }

    /// Corrects a state that is new or outdated by what the indexes have said.
    fn guess(&self, state: &mut State, item: &RawTask<'_>, trace: &Trace) {
        let was_dead = state.phase() == TaskState::Dead;
        let otherwise =
            if state.revision == 0 && item.after.is_some() { TaskState::Blocked } else { state.phase() };
        let now = self.bucket.time().wall;
        state.status = match trace.phase.unwrap_or(otherwise) {
            TaskState::Waiting | TaskState::Leased => Status::WAITING,
            TaskState::Blocked => Status::Blocked { blockers: 0 },
            TaskState::Dead => Status::Dead { since: now },
            outcome => Status::Finished { outcome, at: now },
        };
        state.deliver_at = trace.deliver_at.unwrap_or(state.deliver_at);
        state.next_try = trace.next_try.unwrap_or(state.next_try.max(state.deliver_at));
        state.revision = state.revision.max(self.revision);
        state.retry_at = None;
        state.result_bytes = state.result_bytes.filter(|_| state.phase() == TaskState::Done);

        // The number of its row is set when the task is indexed.
        let was_recent = trace.is_recent || state.history.recent_row.is_some();
        state.history.recent_row = (was_recent && state.phase().is_finished()).then_some(0);
        state.history.is_unrecorded &= state.phase().is_finished();

        // After the end of a task, its TTL says when it is deleted.
        if state.phase().is_finished() && state.keep.0 > 0 {
            state.ttl_at = (now + state.keep).min(Millis::MAX_NAMEABLE);
        } else if was_dead || !is_open(state.phase()) {
            state.ttl_at = Millis::NEVER;
        }
    }

    /// Only a task and one that is blocked behind it can share a key. Otherwise the newer one stays, as after a
    /// coalesce.
    fn take_key(
        &mut self,
        rows: &mut dyn DamagedRows,
        id: TaskId,
        state: &State,
        name: &str,
    ) -> Result<(), ReplicaFault> {
        let earlier = holder(rows, state.queue, name)?.filter(|holder| holder.is_open());
        let mut partner = None;
        for other in earlier.into_iter().flat_map(|KeyHolder { id, next, .. }| [Some(id), next]).flatten() {
            let Some(found) = self.bucket.find(rows, other)? else { continue };
            let phases = [found.state.phase(), state.phase()];
            let can_share = phases.iter().any(|phase| self.bucket.can_have_next(*phase))
                && phases.contains(&TaskState::Blocked);
            if partner.is_none() && can_share {
                partner = Some(other);
            } else {
                self.bucket.remove_result_reader(rows, other)?;
                self.bucket.remove(rows, other, &found)?;
                self.lose(
                    rows,
                    other,
                    None,
                    &format!("is dropped, because the newer task {id} has its key {name}"),
                )?;
            }
        }

        match partner {
            None => self.bucket.take_key(rows, state.queue, name, id)?,
            Some(next) if state.phase() != TaskState::Blocked => {
                self.bucket.take_key_next(rows, state.queue, name, id, next)
            }
            Some(leased) => self.bucket.take_key_next(rows, state.queue, name, leased, id),
        }
        Ok(())
    }

    /// Gives a blocked task its edges back. If it has none, it waits like any other.
    fn add_edges(
        &mut self,
        rows: &mut dyn DamagedRows,
        id: TaskId,
        item: &RawTask<'_>,
        state: &mut State,
    ) -> Result<(), ReplicaFault> {
        let bucket = self.bucket.id;
        let row_of = |predecessor: TaskId| match predecessor.bucket() == bucket {
            true => key::edge(predecessor, id).to_vec(),
            false => key::linked_edge(bucket, predecessor, id),
        };
        let predecessors: BTreeSet<_> = item.after.iter().flat_map(|after| after.awaited()).collect();
        let policy = on_failure_byte(item.after.map_or(OnDependencyFailure::Run, |after| after.on_failure));
        let is_certain = |row: &Vec<u8>| self.edges.contains_key(row) && !rows.is_doubtful(row);
        let certain = predecessors.iter().copied().map(row_of).filter(is_certain).count();
        let has_all = certain > 0 && certain == state.blockers() as usize;

        // An edge too many does no harm: if its predecessor has ended, the task is told so again.
        let mut blockers = 0;
        for predecessor in predecessors {
            let row = row_of(predecessor);
            let is_here = predecessor.bucket() == bucket;
            let value = match self.edges.remove(&row) {
                Some(value) => value,
                None if has_all || !rows.is_doubtful(&row) => continue,
                None if is_here => vec![policy],
                // Every notice ends link 0.
                None => [&[policy], &0_u64.to_le_bytes()[..]].concat(),
            };
            if is_here {
                let Ok(queue) = self.bucket.queue_mut(predecessor.queue()) else { continue };
                queue.stats.awaited += 1;
            }
            rows.put(&row, &value);
            blockers += 1;
        }

        state.status = if blockers == 0 { Status::WAITING } else { Status::Blocked { blockers } };
        Ok(())
    }

    /// Adds a task to the indexes and the counts.
    fn index(
        &mut self,
        rows: &mut dyn DamagedRows,
        id: TaskId,
        item: &RawTask<'_>,
        state: &mut State,
        texts: &OwnedTexts,
    ) -> Result<(), ReplicaFault> {
        let bucket = &mut *self.bucket;
        let time = bucket.time();
        bucket.meta.latest = bucket.meta.latest.max(id.created_at());
        bucket.meta.next_counter = bucket.meta.next_counter.max(id.counter() + 1);
        bucket.add_ttl(rows, id, state.ttl_at);

        let queue = bucket.queue_mut(state.queue)?;
        if !state.phase().is_finished() {
            queue.stats.bytes += u64::from(state.payload_bytes);
        }
        match state.phase() {
            TaskState::Waiting => {
                let found = FoundTask { state: *state, has_state: state.revision > 0 };
                bucket.schedule_as(rows, id, &found, item.group, item.signature())?;
                if state.retry_at.is_some() {
                    rows.put(&key::retry(id), &[]);
                }
                if let Some(until) = state.holds_group_until()
                    && item.group.is_some()
                {
                    bucket.hold_group(rows, id, state, until)?;
                }
            }
            TaskState::Leased => {
                if let Some(name) = item.group {
                    let limits = queue.limits_of(name);
                    let groups = queue.groups.get_or_insert_with(|| {
                        Box::new(Groups::new(queue.effective.ageing, time.ahead_ms()))
                    });
                    state.member = GroupMember::Leased(groups.count_leased(name, limits, time.elapsed)?);
                }
                let owner = self.traces.owners.get(&id).copied().unwrap_or(LeaseOwner::NONE);
                bucket.start_lease(rows, id, state, owner, false)?;
            }
            TaskState::Blocked => queue.stats.blocked += 1,
            TaskState::Dead => queue.stats.dead += 1,
            _ if state.history.recent_row.is_some() => {
                bucket.add_recent(rows, id, state, texts.as_texts().bytes())?
            }
            TaskState::Done | TaskState::Cancelled | TaskState::Expired => {
                queue.stats.finished += 1;
                rows.put(
                    &key::finished(state.queue, state.retained_from(), id),
                    &FinishedRow::of(state).write(),
                );
            }
        }
        Ok(())
    }

    /// Gives an ending to each task that others still wait for, but that has ended or is lost.
    fn notify_all_dependents(&mut self, rows: &mut dyn DamagedRows) -> Result<(), ReplicaFault> {
        let mut bounds = BTreeMap::new();
        rows.each(&prefix(b'Y', self.bucket.id), &mut |_, row, _| {
            bounds.extend([key::read_ending(row)?]);
            Ok(())
        })?;

        rows.each(&prefix(b'A', self.bucket.id), &mut |rows, row, value| {
            let (predecessor, dependent) = key::read_edge(row)?;
            let task = crate::task_of(predecessor);
            let phase = self.bucket.phase(rows, predecessor)?;
            let has_ending =
                bounds.get(&predecessor).is_some_and(|bound| dependent.counter() < bound.counter());
            if has_ending || phase.is_some_and(is_open) {
                return Ok(());
            }

            // A task that has left no trace would pass for one that is done.
            if phase == Some(TaskState::Done)
                && !is_body_lost(rows, task)?
                && !self.bucket.is_outcome_forgotten(rows, task, self.bucket.version)?
            {
                return self.bucket.notify_dependents(
                    rows,
                    predecessor,
                    predecessor.queue(),
                    DependencyOutcome::Done,
                );
            }
            if dependent.bucket() != self.bucket.id {
                self.note(
                    "task-awaited",
                    task,
                    "counts as failed, which can cancel tasks of other queues that wait for it",
                );
            } else if read_edge(value)? != OnDependencyFailure::Run {
                self.note(
                    "task-cancelled",
                    dependent,
                    &format!("is cancelled along with its dependent tasks, because it waits for {task}"),
                );
            }
            self.bucket.notify_dependents(rows, predecessor, predecessor.queue(), DependencyOutcome::Failed)
        })
    }

    fn lose(
        &mut self,
        rows: &mut dyn DamagedRows,
        id: TaskId,
        phase: Option<TaskState>,
        text: &str,
    ) -> Result<(), ReplicaFault> {
        // Whoever waits for its result must not think that it is done.
        if !phase.is_some_and(TaskState::is_finished) {
            self.bucket.delete_tombstone(rows, id)?;
            self.bucket.write_tombstone(rows, id, TaskState::Cancelled)?;
        }
        *self.losses.tasks.entry(queue_name(self.bucket, id.queue()).to_owned()).or_default() += 1;
        self.note("task-lost", id, text);
        Ok(())
    }

    fn note(&mut self, kind: &str, id: TaskId, text: &str) {
        self.losses.add(kind, queue_name(self.bucket, id.queue()), &id.to_string(), text);
    }
}
