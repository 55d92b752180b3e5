//! Import: brings back tasks that were exported, or that a backup has.
//!
//! A task keeps its id, except for the part that names its queue. So importing it again changes nothing, and programs
//! that have stored the id find the task. A leased task waits again. A finished one is kept only if its queue keeps
//! such tasks, and its end counts from now.
//!
//! A task that has finished since an earlier import does come back. To keep a retry from doing this, each line has a
//! request id, as in a push (`request_ids.rs`).

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use z4_types::{ByteReader, ClusterVersion, CounterFloor, DurationMs, TaskId, TaskState, labels};

use crate::bucket::Bucket;
use crate::codec::{RawTask, put_item};
use crate::command::{ExportedState, ImportTasks, NewTask, OnDependencyFailure};
use crate::events::event::EventDetails;
use crate::lifecycle::TaskEnding;
use crate::lifecycle::index::FoundTask;
use crate::outcome::{CommandOutcome, CommandRefusal, CreatedTask};
use crate::request_ids::EarlierRequest;
use crate::rows::key::RequestScope;
use crate::rows::{
    AttemptHistory, Defaults, State, Texts, key, read_defaults, read_unlabelled_body, write_body,
};
use crate::workflow::batch::part::batch_part;
use crate::workflow::dependencies::OpenDependency;
use crate::workflow::unique_keys::{KeyClaim, KeyHolder, holder};
use crate::{DependencyStatuses, EventKind, ReplicaFault, RowStore};

/// An import gives a task at least this revision, whatever the clock shows. Other tasks rarely reach it.
const IMPORTED_REVISION_MIN: u32 = 1_000;

impl State {
    /// Returns whether an import may have created this task, so that its id or its counter may have been used before.
    pub(crate) fn may_be_imported(&self) -> bool {
        self.revision >= IMPORTED_REVISION_MIN
    }
}

impl ExportedState {
    fn id_in(&self, queue: u32) -> TaskId {
        TaskId::new(self.id.created_at(), queue, self.id.counter())
    }
}

impl Bucket {
    pub(super) fn import(
        &mut self,
        store: &mut dyn RowStore,
        import: &ImportTasks,
    ) -> Result<CommandOutcome, ReplicaFault> {
        if self.has_old_links(store, &import.standings)? {
            return Ok(CommandOutcome::LinksTooOld);
        }
        if let Some(queues) = self.queues_full().filter(|_| self.named(import.queue.as_str()).is_none()) {
            return Ok(CommandOutcome::Created(vec![
                Err(CommandRefusal::TooManyQueues(queues));
                import.tasks.len()
            ]));
        }
        let queue = self.intern(store, import.queue.as_str())?;
        self.tune_events(queue)?;
        let mut known_open = BTreeSet::new();
        let mut made = Vec::with_capacity(import.tasks.len());
        let mut skipped = Vec::new();
        let mut refused = Vec::new();
        self.each_within_budget(
            store,
            &Vec::from_iter(&import.tasks),
            |bucket, store, line @ (task, past)| {
                // The row is too large to be written for each task, but a dependent must see it.
                if !task.after.is_empty() {
                    bucket.skip_ids(store, std::mem::take(&mut skipped))?;
                    bucket.refuse_ids(store, queue, std::mem::take(&mut refused))?;
                }
                let next_counter = bucket.meta.next_counter;
                let result = bucket.import_once(store, queue, line, &import.standings, &mut known_open)?;

                // Tasks that are refused or missing from the file must not pass for tasks that were done.
                let counter = past.id.counter();
                match result {
                    Ok(_) => skipped.push((next_counter, counter.saturating_sub(1))),
                    Err(_) if counter < next_counter => refused.push((counter, counter)),
                    Err(_) => {}
                }
                made.push(result);
                Ok(())
            },
        )?;
        self.skip_ids(store, skipped)?;
        self.refuse_ids(store, queue, refused)?;

        made.resize(import.tasks.len(), Err(CommandRefusal::OverBudget));
        Ok(CommandOutcome::Created(made))
    }

    /// Imports a line, unless an earlier attempt of the same request has.
    fn import_once(
        &mut self,
        store: &mut dyn RowStore,
        queue: u32,
        line @ (task, past): &(NewTask, ExportedState),
        standings: &DependencyStatuses,
        known_open: &mut BTreeSet<TaskId>,
    ) -> Result<Result<CreatedTask, CommandRefusal>, ReplicaFault> {
        let Some(request) = task.request.filter(|_| self.version >= ClusterVersion::THIRD) else {
            return self.import_one(store, queue, line, standings, known_open);
        };
        let id = past.id_in(queue);
        let stale = match self.recall(store, RequestScope::Task, request)? {
            EarlierRequest::Answered(_) => return Ok(Ok(CreatedTask { id, existed: true })),
            EarlierRequest::TooOld(at) => Some(at),
            EarlierRequest::Unknown => None,
        };

        // A task that was there already counts too, because it can finish before the retry.
        let result = self.import_one(store, queue, line, standings, known_open)?;
        if result.is_ok() {
            self.remember(store, RequestScope::Task, request, stale, std::iter::once(id), Some(id))?;
        }
        Ok(result)
    }

    fn import_one(
        &mut self,
        store: &mut dyn RowStore,
        queue: u32,
        (task, past): &(NewTask, ExportedState),
        standings: &DependencyStatuses,
        known_open: &mut BTreeSet<TaskId>,
    ) -> Result<Result<CreatedTask, CommandRefusal>, ReplicaFault> {
        let (id, mut bytes) = (past.id_in(queue), Vec::new());

        // A task that cannot join its batch loses the label, or its follow-ups would be refused.
        let batch = self.batch_to_rejoin(store, id, task)?;
        let lost_batch = task.batch().filter(|_| batch.is_none() && !past.state.is_finished());
        let mut task = Cow::Borrowed(task);
        if batch != task.batch() && self.version >= ClusterVersion::SECOND {
            task.to_mut().metadata.retain(|(name, _)| name != labels::BATCH);
        }

        // A finished task is only a record, so it does without a key that another task has.
        if self.version >= ClusterVersion::THIRD
            && past.state.is_finished()
            && let Some(key) = &task.key
            && holder(store, queue, &key.name)?.is_some_and(|holder| holder.id != id)
        {
            task.to_mut().key = None;
        }

        put_item(&mut bytes, &task);

        // An exported task has its group, but a follow-up gets the group of its webhook receiver only on arrival.
        let is_follow_up = self.version >= ClusterVersion::THIRD && past.id.queue() == TaskId::PENDING_QUEUE;
        if is_follow_up
            && let Some(grouped) =
                self.with_receiver_group(queue, &RawTask::read(&mut ByteReader::new(&bytes))?)?
        {
            bytes = grouped;
        }

        let mut item = RawTask::read(&mut ByteReader::new(&bytes))?;
        self.budget.allow_new_task(&item);
        let found = self.find(store, id)?;
        // Undoing a cancel is what an import is for. And a task that is kept only by default must not be in the way of
        // a restore.
        let gives_way =
            |state: State| state.phase() == TaskState::Cancelled || state.history.recent_row.is_some();
        // A dead letter counts as cancelled once it has moved, and would move a second time.
        let has_moved = self.version >= ClusterVersion::THIRD
            && past.is_dead_letter
            && found.is_some()
            && self.has_moved(store, id)?;
        if let Some(found) =
            found.filter(|found| !gives_way(found.state) || past.state.is_finished() || has_moved)
        {
            if !has_moved && self.is_another_task(store, id, &found.state, &task, past)? {
                return Ok(Err(CommandRefusal::IdTaken(id)));
            }
            return Ok(Ok(CreatedTask { id, existed: true }));
        }

        // Looking up a predecessor can change it, and `found` would then be stale.
        if self.version >= ClusterVersion::THIRD && task.after.contains(&id) {
            return Ok(Err(CommandRefusal::AfterUnknown(id)));
        }

        // An undo must restore the batch too. Tasks from another cluster never had one here, so they can do without.
        if let Some(batch) = lost_batch
            && self.version >= ClusterVersion::THIRD
            && self.may_have_failed(store, id)?
        {
            return Ok(Err(CommandRefusal::BatchNotRejoinable(batch)));
        }

        let may_wait_for_key = past.done_dependencies.is_empty();
        let ahead = if may_wait_for_key { self.ahead_with_key(store, queue, &task)? } else { None };
        if let Some(key) = &item.key
            && ahead.is_none()
            && let KeyClaim::Refused(refusal) = self.claim(store, queue, key)?
            && !matches!(refusal, CommandRefusal::KeyUsed { id: user, .. } if user == id)
        {
            return Ok(Err(refusal));
        }
        let blockers = match self.imported_blockers(store, &task, past, standings, known_open)? {
            Ok(blockers) => blockers,
            Err(refusal) => return Ok(Err(refusal)),
        };

        // A follow-up was waiting because the queue was full, so no undo would fit within the limit. A dead or finished
        // task is not part of the backlog.
        let has_ended = blockers.is_empty() && (past.state == TaskState::Dead || past.state.is_finished());
        let may_exceed_backlog = is_follow_up || has_ended && self.version >= ClusterVersion::THIRD;
        if let Some(refusal) =
            self.too_many(queue, &Arc::clone(&self.queue(queue)?.effective), &item, false)?
            && !(may_exceed_backlog && matches!(refusal, CommandRefusal::BacklogFull { .. }))
        {
            return Ok(Err(refusal));
        }
        let history =
            found.map(|found| self.remove_for_import(store, id, found)).transpose()?.unwrap_or_default();
        self.delete_tombstone(store, id)?;
        if !self.quarantine.is_empty() {
            self.delete_unneeded_endings(store, id)?;
        }

        match (item.key, ahead) {
            (None, _) => {}
            (Some(key), Some((holder, state))) if self.can_have_next(state.phase()) => {
                self.take_key_next(store, queue, key.name, holder, id);
            }
            (Some(key), ahead) => {
                ahead.iter().try_for_each(|(holder, state)| self.take_key_from(store, *holder, state))?;
                self.take_key(store, queue, key.name, id)?;
            }
        }

        self.meta.next_counter = self.meta.next_counter.max(id.counter() + 1);
        self.meta.latest = self.meta.latest.max(id.created_at());
        let defaults = Defaults {
            imported_from: (self.version >= ClusterVersion::THIRD).then(|| past.id.queue()),
            ..if is_follow_up { self.follow_up_defaults(id, &item)? } else { Defaults::default() }
        };
        self.buffer.clear();
        write_body(&defaults, &item, &mut self.buffer);
        store.put(&key::body(id), &self.buffer);
        self.note_body(queue, &item)?;
        defaults.fill(&mut item);

        // One for each second is above the etags that the task has had before.
        let revision = (CounterFloor::floor_at(self.time().wall, 0) / 1_000_000) as u32;
        let mut state = State {
            deliveries: past.deliveries,
            failures: past.failures,
            revision,
            history,
            ..State::pristine(id, &item)
        };
        self.add_ttl(store, id, state.ttl_at);
        let stats = &mut self.queue_mut(queue)?.stats;
        (stats.pushed, stats.bytes) = (stats.pushed + 1, stats.bytes + u64::from(state.payload_bytes));
        self.emit(store, queue, id, EventKind::Created, || EventDetails::placed(&state, item.group))?;
        self.add_result_reader(store, id, &item);
        if blockers.is_empty() {
            self.resume(store, id, state, item.group, past)?;
        } else {
            self.block(store, id, &mut state, &blockers, task.on_failure)?;
        }

        let is_unfinished = !blockers.is_empty() || !past.state.is_finished();
        if let Some(batch) = batch.filter(|_| is_unfinished) {
            let is_back =
                self.version < ClusterVersion::THIRD || self.take_cancelled_member(store, batch, id)?;
            self.join_batch(store, id, batch, is_back)?;
        }
        Ok(Ok(id.into()))
    }

    /// Returns whether a stored task has ended because it has arrived in another queue.
    fn has_moved(&self, store: &dyn RowStore, id: TaskId) -> Result<bool, ReplicaFault> {
        let body = store
            .get(&key::body(id))?
            .ok_or_else(|| ReplicaFault::corrupt(format!("task {id} has no body row")))?;
        let task = RawTask::read(&mut ByteReader::new(read_unlabelled_body(&body)?.raw))?;
        Ok(task.label(labels::MOVED_TO).is_some())
    }

    /// Returns whether the `stored` task only happens to have the id that an open task from another queue gets here.
    fn is_another_task(
        &self,
        store: &dyn RowStore,
        id: TaskId,
        stored: &State,
        task: &NewTask,
        past: &ExportedState,
    ) -> Result<bool, ReplicaFault> {
        if self.version < ClusterVersion::THIRD || past.id == id || past.state.is_finished() {
            return Ok(false);
        }
        let body = store
            .get(&key::body(id))?
            .ok_or_else(|| ReplicaFault::corrupt(format!("task {id} has no body row")))?;
        let own = RawTask::read(&mut ByteReader::new(read_unlabelled_body(&body)?.raw))?.to_new_task();
        let is_alike = own.payload == task.payload
            && own.metadata == task.metadata
            && (own.group == task.group || past.id.queue() == TaskId::PENDING_QUEUE && task.group.is_none())
            && own.key.as_ref().map(|key| &key.name) == task.key.as_ref().map(|key| &key.name);

        // An import on cluster version 2 has not recorded the queue.
        let is_from_elsewhere =
            read_defaults(&body)?.imported_from.is_some_and(|queue| queue != past.id.queue());
        Ok(!stored.may_be_imported() || !is_alike || is_from_elsewhere)
    }

    /// An exported task has all its options, but a follow-up has yet to get the defaults of its queue.
    fn follow_up_defaults(&self, id: TaskId, item: &RawTask<'_>) -> Result<Defaults, ReplicaFault> {
        // A stored TTL counts from the time in the id.
        let age = self.time().wall.since(id.created_at());
        let mut defaults = self.defaults(&self.queue(id.queue())?.effective, item);
        defaults.ttl = defaults.ttl.map(|ttl| DurationMs(ttl.0.saturating_add(age.0)));
        Ok(defaults)
    }

    /// Returns the batch of an imported task, if it can join that.
    fn batch_to_rejoin(
        &self,
        store: &dyn RowStore,
        id: TaskId,
        task: &NewTask,
    ) -> Result<Option<TaskId>, ReplicaFault> {
        let Some(batch) = task.batch() else { return Ok(None) };
        if self.version >= ClusterVersion::THIRD {
            return Ok(self.accepts_members(store, batch)?.then_some(batch));
        }
        let was_cancelled = self.phase(store, id)? == Some(TaskState::Cancelled);
        Ok(batch_part(store, self.id, batch)?.filter(|_| was_cancelled).map(|_| batch))
    }

    /// For a debounced or coalesced task, returns the one that it has waited behind, if that still has their key.
    fn ahead_with_key(
        &self,
        store: &dyn RowStore,
        queue: u32,
        task: &NewTask,
    ) -> Result<Option<(TaskId, State)>, ReplicaFault> {
        let (Some(key), &[ahead], OnDependencyFailure::Run) = (&task.key, &task.after[..], task.on_failure)
        else {
            return Ok(None);
        };
        if self.version < ClusterVersion::SECOND
            || holder(store, queue, &key.name)? != Some(KeyHolder::open(ahead))
        {
            return Ok(None);
        }

        if self.version >= ClusterVersion::THIRD {
            let state = self.find(store, ahead)?.map(|found| found.state);
            return Ok(state.filter(|state| state.phase() != TaskState::Blocked).map(|state| (ahead, state)));
        }

        // One that has failed since and holds up its serial group would lose that place.
        let holds_group = |state: &State| state.holds_group_until().is_some();
        Ok(self
            .find(store, ahead)?
            .filter(|found| found.has_state && !holds_group(&found.state))
            .map(|found| (ahead, found.state)))
    }

    /// Removes a finished task that comes back, and returns its new history. A cancelled one keeps its attempts.
    fn remove_for_import(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        mut found: FoundTask,
    ) -> Result<AttemptHistory, ReplicaFault> {
        let mut kept = AttemptHistory::default();
        if found.state.phase() == TaskState::Cancelled {
            kept = AttemptHistory { recent_row: None, ..found.state.history };
            kept.undo_attempt(store, id)?;
            // So their rows are not deleted.
            found.state.history.recorded = 0;
        }
        self.remove(store, id, &found).map(|()| kept)
    }

    /// Gives a task that waits for no other the state that it had.
    fn resume(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        mut state: State,
        group: Option<&str>,
        past: &ExportedState,
    ) -> Result<(), ReplicaFault> {
        let texts = Texts { last_error: &past.last_error, progress: &past.progress, ..Texts::default() };
        if past.state == TaskState::Dead {
            if past.is_dead_letter && self.version >= ClusterVersion::THIRD {
                self.move_if_wanted(store, id)?;
            }
            return self.restore_dead(store, id, state, past.at, texts);
        }

        // In a serial group, a task that has failed stays ahead of those that came after it.
        let queue = self.queue(state.queue)?;
        let is_retry = past.state == TaskState::Waiting && past.deliveries > 0;
        let keeps_place = is_retry
            && self.version >= ClusterVersion::SECOND
            && group.is_some_and(|name| queue.limits_of(name).serial);
        let hold = queue.groups.as_ref().and_then(|groups| groups.get(groups.number(group?)?)?.hold());
        if keeps_place && hold.is_none() && past.at > self.time().wall {
            self.hold_up(store, id, None, &mut state, past.at, texts)?;
        } else {
            let due = if keeps_place { state.next_try } else { past.at };
            self.wait_again(store, id, None, &mut state, due, texts)?;
        }

        if !past.state.is_finished() {
            return Ok(());
        }
        let ending = TaskEnding { result: past.result.as_deref(), ..TaskEnding::of(past.state) };
        self.end(store, id, &FoundTask { state, has_state: true }, ending)
    }

    /// Returns the open dependencies of an imported task. Those that were done before its export stay done.
    fn imported_blockers(
        &mut self,
        store: &mut dyn RowStore,
        task: &NewTask,
        past: &ExportedState,
        standings: &DependencyStatuses,
        known_open: &mut BTreeSet<TaskId>,
    ) -> Result<Result<Vec<OpenDependency>, CommandRefusal>, ReplicaFault> {
        let mut pending =
            NewTask { after: task.after.clone(), on_failure: task.on_failure, ..NewTask::default() };
        pending.after.retain(|id| !past.done_dependencies.contains(id));
        let mut bytes = Vec::new();
        put_item(&mut bytes, &pending);
        self.blockers(store, &RawTask::read(&mut ByteReader::new(&bytes))?, None, standings, known_open)
    }
}
