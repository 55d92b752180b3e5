//! Create: adds new tasks to a queue.
//!
//! If the caller repeats a request, for example because the answer was lost, it gets the ids of the tasks that the
//! first request created. A new task gets the queue's present settings for everything that it does not specify
//! itself. Later changes of the settings do not affect it.

use std::collections::BTreeSet;
use std::sync::Arc;

use z4_machine::failpoint;
use z4_types::limits::MAX_ATTEMPTS_DEFAULT;
use z4_types::{ClusterVersion, DurationMs, Priority, QueueName, TaskId, TaskState};

use crate::bucket::Bucket;
use crate::clock::Elapsed;
use crate::codec::{ByteReader, RawCreate, RawList, RawTask, put_item};
use crate::command::{CreatePrecondition, OnDependencyFailure, OnKeyConflict, RetryPolicy};
use crate::events::event::{EventDetails, EventKind};
use crate::lifecycle::index::FoundTask;
use crate::outcome::{CommandOutcome, CommandRefusal, CreatedTask};
use crate::request_ids::EarlierRequest;
use crate::rows::key::{self, RequestScope};
use crate::rows::{Defaults, State, Texts, write_body};
use crate::settings::EffectiveSettings;
use crate::workflow::dependencies::{OpenDependency, final_end};
use crate::workflow::link::DependencyStatuses;
use crate::workflow::unique_keys::KeyClaim;
use crate::{ReplicaFault, RowStore};

/// In the stored answer to a batch, this stands in place of a task id if the task was refused.
const REFUSED: TaskId = TaskId(0);

/// How new tasks reach their queue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// From a client or an outbox.
    Push,
    /// From a bucket. Their batch already counts them, so it cannot refuse them.
    FollowUp,
}

impl Bucket {
    pub(crate) fn create(
        &mut self,
        store: &mut dyn RowStore,
        command: RawCreate<'_>,
        standings: &DependencyStatuses,
        arrival: Arrival,
    ) -> Result<CommandOutcome, ReplicaFault> {
        if self.has_old_links(store, standings)? {
            return Ok(CommandOutcome::LinksTooOld);
        }
        if let Some(refusal) = command.condition.and_then(|condition| self.unmet(command.queue, condition)) {
            return refuse_all(command.items, &refusal);
        }
        let (mut stale, mut known) = (None, Vec::new());
        if let Some(request) = command.request {
            match self.recall(store, RequestScope::Batch, request)? {
                // The id was used for a batch of another size, so this is not a repeat of it.
                EarlierRequest::Answered(answer) if answer.ids.len() != command.items.len() => {
                    let refusal =
                        CommandRefusal::RequestReused { then: answer.ids.len(), now: command.items.len() };
                    return Ok(CommandOutcome::Created(vec![Err(refusal); command.items.len()]));
                }
                EarlierRequest::Answered(answer) if !answer.ids.contains(&REFUSED) => {
                    return Ok(CommandOutcome::Created(
                        answer.ids.into_iter().map(|id| Ok(id.into())).collect(),
                    ));
                }
                // Some tasks were refused then: try these again, and repeat the answer for the others.
                EarlierRequest::Answered(answer) => (stale, known) = (Some(answer.at), answer.ids),
                EarlierRequest::TooOld(at) => stale = Some(at),
                EarlierRequest::Unknown => {}
            }
        }
        if let Some(queues) = self.queues_full().filter(|_| !self.names.contains_key(command.queue)) {
            // This answer is not stored: the same request can succeed later, when there is room.
            return refuse_all(command.items, &CommandRefusal::TooManyQueues(queues));
        }
        let mut items = command.items;
        let mut created = Vec::with_capacity(items.len());
        // Consecutive ids are stored in fewer bytes.
        let mut in_a_row = known.is_empty();
        let mut new = false;
        let mut queue = None;
        let mut known_open = BTreeSet::new();
        while let Some(item) = items.next_item()? {
            if let Some(id) = known.get(created.len()).filter(|id| **id != REFUSED) {
                created.push(Ok(CreatedTask::from(*id)));
                continue;
            }
            let mut item_stale = None;
            if let Some(request) = item.request {
                match self.recall(store, RequestScope::Task, request)? {
                    EarlierRequest::Answered(answer)
                        if self.is_outside_window(answer.at, command.condition)
                            || (command.condition.is_some()
                                && self.is_deduplication_reset(store, &answer)?) =>
                    {
                        item_stale = Some(answer.at)
                    }
                    EarlierRequest::Answered(answer) => {
                        let first = answer.ids.first();
                        let first = first.ok_or_else(|| {
                            ReplicaFault::corrupt("the stored answer to a request has no task")
                        })?;
                        created.push(Ok(CreatedTask::from(*first)));
                        (in_a_row, new) = (false, true);
                        continue;
                    }
                    EarlierRequest::TooOld(at) => item_stale = Some(at),
                    EarlierRequest::Unknown => {}
                }
            }
            // This comes after the request ids, so that a task which exists is never reported as refused.
            if self.budget.is_used_up() {
                created.push(Err(CommandRefusal::OverBudget));
                in_a_row = false;
                continue;
            }
            if self.version >= ClusterVersion::THIRD
                && arrival == Arrival::Push
                && let Some(batch) = item.batch()
                && !self.accepts_members(store, batch)?
            {
                created.push(Err(CommandRefusal::BatchFinished(batch)));
                in_a_row = false;
                continue;
            }

            // The queue is created here and not earlier, so that an empty batch or a repeated one creates none.
            let (number, effective) = match &queue {
                Some((number, effective)) => (*number, effective),
                None => {
                    let number = self.intern(store, command.queue)?;
                    self.tune_events(number)?;
                    let found = queue.insert((number, Arc::clone(&self.queue(number)?.effective)));
                    (number, &found.1)
                }
            };
            self.budget.allow_new_task(&item);
            let made = self.create_or_find(store, number, effective, item, standings, &mut known_open)?;
            self.budget.end_step(store);
            let made = match made {
                Ok(made) => made,
                Err(refusal) => {
                    created.push(Err(refusal));
                    in_a_row = false;
                    continue;
                }
            };
            failpoint::reach("push", || item.payload)?;
            if let Some(request) = item.request {
                let id = made.id;
                self.remember(store, RequestScope::Task, request, item_stale, std::iter::once(id), Some(id))?;
            }
            in_a_row &= !made.existed;
            created.push(Ok(made));
            new = true;
        }
        // If all tasks were refused, nothing needs to be stored: a repeat cannot create anything twice.
        if let Some(request) = command.request
            && new
        {
            let first = created.first().and_then(|result| result.as_ref().ok()).map(|made| made.id);
            let ids = created.iter().map(|result| result.as_ref().map_or(REFUSED, |made| made.id));
            self.remember(store, RequestScope::Batch, request, stale, ids, first.filter(|_| in_a_row))?;
        }
        Ok(CommandOutcome::Created(created))
    }

    /// Returns why the condition of a create does not hold.
    fn unmet(&self, name: &str, condition: CreatePrecondition) -> Option<CommandRefusal> {
        match self.named(name) {
            Some((_, queue)) => self.changed(&queue.name, Some(condition.etag)),
            None => Some(CommandRefusal::QueueNotFound(
                QueueName::new(name).expect("validated when the entry was read"),
            )),
        }
    }

    fn is_outside_window(&self, answered_at: Elapsed, condition: Option<CreatePrecondition>) -> bool {
        condition.is_some_and(|condition| answered_at + condition.request_window <= self.time().elapsed)
    }

    /// Creates a task. If its key is already taken, the key policy can also demand that the existing task is
    /// returned.
    fn create_or_find(
        &mut self,
        store: &mut dyn RowStore,
        number: u32,
        effective: &EffectiveSettings,
        item: RawTask<'_>,
        standings: &DependencyStatuses,
        known_open: &mut BTreeSet<TaskId>,
    ) -> Result<Result<CreatedTask, CommandRefusal>, ReplicaFault> {
        let mut replaced = None;
        let mut is_unused = false;
        if let Some(key) = &item.key {
            let claim = self.claim(store, number, key)?;
            if let KeyClaim::Kept(id) | KeyClaim::Debounced(id) | KeyClaim::Coalesced(id) = claim
                && let Some(refusal) = self.refuse_merge(store, id, &item, standings)?
            {
                return Ok(Err(refusal));
            }
            match claim {
                KeyClaim::Unused => is_unused = true,
                KeyClaim::Free => {}
                KeyClaim::From(id) => replaced = self.find(store, id)?.map(|found| (id, found)),
                KeyClaim::Kept(id) => return Ok(Ok(CreatedTask { id, existed: true })),
                ref claim @ (KeyClaim::Debounced(id) | KeyClaim::Coalesced(id)) => {
                    let mut item = item;
                    self.defaults(effective, &item).fill(&mut item);
                    self.debounce(store, id, &item, matches!(claim, KeyClaim::Debounced(_)))?;
                    return Ok(Ok(CreatedTask { id, existed: true }));
                }
                // Such a task waits for the one with its key. It cannot wait for others as well.
                KeyClaim::Behind(id, until) if item.after.is_some() => {
                    return Ok(Err(CommandRefusal::KeyLeased { key: key.name.into(), id, until }));
                }
                KeyClaim::Behind(id, _) => {
                    let made = self.create_behind(store, number, effective, &item, key.name, id)?;
                    return Ok(made.map(CreatedTask::from));
                }
                KeyClaim::Refused(refusal) => return Ok(Err(refusal)),
            }
        }

        // A dead task does not have to be cancelled: it can give up its key instead.
        if let (Some(key), Some((id, found))) = (item.key, replaced)
            && found.state.phase() != TaskState::Dead
            && let Some(conflict) = self.replacement_conflict(store, id, &item)?
        {
            return Ok(Err(CommandRefusal::KeyConflict { key: key.name.into(), id, conflict }));
        }

        let going = replaced.map(|(id, _)| id);
        let blockers = match self.blockers(store, &item, going, standings, known_open)? {
            Ok(blockers) => blockers,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let leaves = replaced.is_some_and(|(_, found)| found.state.phase() != TaskState::Dead);
        if let Some(refusal) = self.too_many(number, effective, &item, leaves)? {
            return Ok(Err(refusal));
        }

        // Nothing can refuse the task any more, so we can change rows.
        if let Some((id, found)) = replaced {
            known_open.remove(&id);
            known_open.remove(&final_end(id));
            self.give_way(store, id, &found, &item)?;
        }
        if let Some(key) = &item.key {
            let id = self.next_id(number);
            if is_unused {
                self.take_unused_key(store, number, key.name, id);
            } else {
                self.take_key(store, number, key.name, id)?;
            }
        }
        Ok(Ok(self.create_one(store, number, effective, item, &blockers)?.into()))
    }

    /// Frees the key of a waiting or dead task for the `new` one.
    fn give_way(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
        new: &RawTask<'_>,
    ) -> Result<(), ReplicaFault> {
        // The other policies get here only for a dead task, and do not mean to give it up.
        let replaces = new.key.is_some_and(|key| key.on_conflict == OnKeyConflict::Replace);
        let is_needed =
            self.is_needed(store, id)? && (!replaces || self.replacement_conflict(store, id, new)?.is_some());
        // Cancelling a dead letter would stop it on its way to the dead-letter queue.
        let is_moving = self.version >= ClusterVersion::THIRD && self.refuse_if_moving(store, id)?.is_some();
        if is_needed || is_moving {
            return self.take_key_from(store, id, &found.state);
        }

        let common_batch = self.batch_of(store, id)?.filter(|batch| new.batch() == Some(*batch));
        self.cancel_one(store, id, found)?;
        if let Some(batch) = common_batch {
            // The new task takes its place there, so the batch can still succeed.
            self.count_in_part(store, batch, |counts| counts.cancelled -= 1)?;
            self.take_cancelled_member(store, batch, id)?;
        }
        Ok(())
    }

    /// Creates a task that waits until `holder`, the leased task with the same key, has ended.
    fn create_behind(
        &mut self,
        store: &mut dyn RowStore,
        number: u32,
        effective: &EffectiveSettings,
        item: &RawTask<'_>,
        key: &str,
        holder: TaskId,
    ) -> Result<Result<TaskId, CommandRefusal>, ReplicaFault> {
        if let Some(refusal) = self.too_many(number, effective, item, false)? {
            return Ok(Err(refusal));
        }
        let mut task = item.to_new_task();
        // The new task runs whether the other one succeeds or fails.
        (task.after, task.on_failure) = (vec![holder], OnDependencyFailure::Run);
        let mut bytes = Vec::with_capacity(item.raw.len() + 32);
        put_item(&mut bytes, &task);
        let item = RawTask::read(&mut ByteReader::new(&bytes))?;
        let id = self.next_id(number);
        self.take_key_next(store, number, key, holder, id);
        self.create_one(store, number, effective, item, &[OpenDependency { id: holder, link: None }]).map(Ok)
    }

    /// Returns a refusal if the queue is full, or if the shard has too many groups for a new one. `leaves` is set if
    /// another task of the queue is about to end, which makes room for this one.
    pub(super) fn too_many(
        &self,
        number: u32,
        effective: &EffectiveSettings,
        item: &RawTask<'_>,
        leaves: bool,
    ) -> Result<Option<CommandRefusal>, ReplicaFault> {
        if let Some(group) = item.group
            && let Some(groups) = self.groups_full(number, group)?
        {
            return Ok(Some(CommandRefusal::TooManyGroups(groups)));
        }
        let Some(limit) = effective.max_backlog else { return Ok(None) };
        let queue = self.queue(number)?;
        let is_full = queue.stats.backlog() - u64::from(leaves) >= limit;
        Ok(is_full.then(|| CommandRefusal::BacklogFull { queue: queue.name.clone(), limit }))
    }

    /// Creates a task on behalf of z4, for example for a schedule. Refuses if the queue is full, or the shard has
    /// too many groups.
    pub(super) fn create_in(
        &mut self,
        store: &mut dyn RowStore,
        queue: u32,
        item: RawTask<'_>,
    ) -> Result<Result<TaskId, CommandRefusal>, ReplicaFault> {
        let effective = Arc::clone(&self.queue(queue)?.effective);
        if let Some(refusal) = self.too_many(queue, &effective, &item, false)? {
            return Ok(Err(refusal));
        }
        self.create_one(store, queue, &effective, item, &[]).map(Ok)
    }

    fn create_one(
        &mut self,
        store: &mut dyn RowStore,
        queue: u32,
        effective: &EffectiveSettings,
        item: RawTask<'_>,
        blockers: &[OpenDependency],
    ) -> Result<TaskId, ReplicaFault> {
        let grouped = self.with_receiver_group(queue, &item)?;
        let mut item = match &grouped {
            Some(bytes) => RawTask::read(&mut ByteReader::new(bytes))?,
            None => item,
        };

        let id = self.next_id(queue);
        self.meta.next_counter += 1;
        self.meta.latest = self.meta.latest.max(id.created_at());
        let defaults = self.defaults(effective, &item);
        self.buffer.clear();
        write_body(&defaults, &item, &mut self.buffer);
        store.insert(&key::body(id), &self.buffer);
        self.note_body(queue, &item)?;
        defaults.fill(&mut item);
        let mut state = State::pristine(id, &item);
        self.add_ttl(store, id, state.ttl_at);
        match item.after.filter(|_| !blockers.is_empty()) {
            Some(after) => {
                self.block(store, id, &mut state, blockers, after.on_failure)?;
            }
            None => {
                // Leases and acks don't read the body, so they must find these two in another row.
                let has_durations = item.time_limit.is_some() || item.keep.is_some();
                let waits_with_them = self.version >= ClusterVersion::THIRD && state.own_durations().fits();
                let has_state = has_durations && !waits_with_them;
                if has_state {
                    self.write_state(store, id, None, &state, Texts::default());
                }
                self.schedule_as(store, id, &FoundTask { state, has_state }, item.group, item.signature())?;
            }
        }
        let stats = &mut self.queue_mut(queue)?.stats;
        stats.pushed += 1;
        stats.bytes += u64::from(state.payload_bytes);
        let name = item.key.map(|key| key.name);
        let facts = || EventDetails { key: name, ..EventDetails::placed(&state, item.group) };
        self.emit(store, queue, id, EventKind::Created, facts)?;

        self.add_result_reader(store, id, &item);
        if let Some(batch) = item.batch() {
            self.join_batch(store, id, batch, false)?;
        }
        Ok(id)
    }

    /// Returns the settings that a new task takes from its queue: those that its creator did not specify, and that
    /// differ from z4's built-in defaults.
    pub(super) fn defaults(&self, effective: &EffectiveSettings, item: &RawTask<'_>) -> Defaults {
        if std::ptr::eq(effective, &*self.standard) {
            // The most common case: nobody has set anything for this queue.
            return Defaults::default();
        }
        let now = self.time().wall;
        Defaults {
            priority: Some(effective.priority)
                .filter(|priority| item.priority.is_none() && *priority != Priority::default()),
            // The TTL counts from the time the task is due. Otherwise it could expire before anybody could lease
            // it.
            ttl: effective
                .ttl
                .filter(|_| item.ttl.is_none())
                .map(|ttl| DurationMs(item.deliver_at(now).since(now).0.saturating_add(ttl.0))),
            max_attempts: Some(effective.max_attempts)
                .filter(|max| item.max_attempts.is_none() && *max != MAX_ATTEMPTS_DEFAULT),
            retry: Some(effective.retry)
                .filter(|retry| item.retry.is_none() && *retry != RetryPolicy::default()),
            imported_from: None,
        }
    }
}

fn refuse_all(mut items: RawList<'_>, refusal: &CommandRefusal) -> Result<CommandOutcome, ReplicaFault> {
    let mut refused = Vec::with_capacity(items.len());
    while items.next_item()?.is_some() {
        refused.push(Err(refusal.clone()));
    }
    Ok(CommandOutcome::Created(refused))
}
