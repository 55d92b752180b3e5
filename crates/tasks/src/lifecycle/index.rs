//! Moves a task between its rows. All indexes and counters are changed here, so that they stay consistent.
//! ```text
//!            create            lease              ack, cancel, TTL
//!   nothing ───────▶ schedule ───────▶ lease ─────────────────────▶ nothing, or finished if it is kept
//!                        ▲               │ nack, release, lease expired
//!                        └───────────────┤
//!                                        ▼ no attempts left
//!                                      dead
//! ```
//! - A task that has to wait for other tasks is *blocked* before it gets into the schedule: see
//!   `workflow/dependencies.rs`.
//! - A task with a group has no schedule row. It is in a row of its group instead (`chunks`), and the groups are
//!   told about each move (`groups`). For lists, it also has a row by due time or is part of a count (`prompt`).
//! - A parked task is in a parked line instead of either (`groups/parking.rs`).
//!
//! # Insert or put
//! Storage has two ways to write a row. `insert` promises that the key is new. If the row is deleted before the
//! next checkpoint, nothing remains of it. `put` makes no promise, and deleting the row leaves a tombstone. So a
//! wrong `insert` would make an old row reappear. We use `insert` only where the key cannot have existed. For
//! example, the first schedule row of a task is inserted, but the one after a failure is put: a task that is
//! released in the same millisecond in which it was due gets the same key again.

use std::borrow::Cow;
use std::collections::BTreeMap;

use z4_machine::ReadExt as _;
use z4_types::{LeaseToken, Millis, TaskId, TaskState};

use crate::bucket::Bucket;
use crate::fair::GroupNumber;
use crate::groups::chunks::{self, GroupLine};
use crate::lifecycle::{Candidate, Status};
use crate::queue::decrease;
use crate::rows::signature::MetadataBloom;
use crate::rows::{GroupMember, LeaseRow, OwnedTexts, ScheduledRow, State, Texts, key, read_unlabelled_body};
use crate::{LeaseOwner, ReplicaFault, RowReader, RowStore};

/// A task that was found by its id.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FoundTask {
    pub(crate) state: State,
    /// Whether the state of the task is stored in a row of its own. New tasks have no such row yet.
    pub(crate) has_state: bool,
}

/// Returns the value of the state row of a task. Leased tasks have their state rows in another place than all other
/// tasks, so this looks in both.
pub(crate) fn state_row(store: &dyn RowReader, id: TaskId) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
    match store.get(&key::leased(id))? {
        Some(value) => Ok(Some(value)),
        None => store.get(&key::state(id)),
    }
}

/// Stores the state of a task, and updates the index that sorts tasks by date. `before` is the state that was
/// stored before, if any.
pub(crate) fn put_state(
    store: &mut dyn RowStore,
    id: TaskId,
    before: Option<&State>,
    state: &State,
    value: &[u8],
) {
    let (key, date) = (state.key(id), state.by_date(id));
    let Some(before) = before else {
        store.insert(&key, value);
        if let Some((key, dated)) = date {
            store.insert(&key, &dated.write());
        }
        return;
    };
    if before.key(id) != key {
        store.delete(&before.key(id));
    }

    // A task that ends in its first lease has never had this key, so nothing need remain of the row.
    let is_first_lease = before.phase() == TaskState::Leased && before.revision == 1;
    if is_first_lease && state.history.recent_row.is_some() {
        store.insert(&key, value);
    } else {
        store.put(&key, value);
    }

    let old_date = before.by_date(id);
    if old_date == date {
        return;
    }
    if let Some((old, _)) = old_date.filter(|(old, _)| date.is_none_or(|(key, _)| key != *old)) {
        store.delete(&old);
    }
    if let Some((key, dated)) = date {
        store.put(&key, &dated.write());
    }
}

/// Deletes the stored state of a task, and removes the task from the index that sorts tasks by date.
fn delete_state(store: &mut dyn RowStore, id: TaskId, state: &State) {
    store.delete(&state.key(id));
    if let Some((key, _)) = state.by_date(id) {
        store.delete(&key);
    }
}

/// Deletes the rows of a task's attempts.
pub(crate) fn delete_attempts(store: &mut dyn RowStore, id: TaskId, places_used: u8) {
    for place in 0..places_used {
        store.delete(&key::attempt(id, place));
    }
}

impl Bucket {
    /// Returns a task, if it exists. If no state is stored for it, because it is new, computes the state from the
    /// task's body.
    pub(crate) fn find(&self, store: &dyn RowStore, id: TaskId) -> Result<Option<FoundTask>, ReplicaFault> {
        if let Some(value) = state_row(store, id)? {
            let (state, _) = State::read(id, &value)?;
            return Ok(Some(FoundTask { state, has_state: true }));
        }
        let Some(value) = store.get(&key::body(id))? else {
            return Ok(None);
        };
        Ok(Some(FoundTask { state: State::pristine(id, &read_unlabelled_body(&value)?), has_state: false }))
    }

    /// Looks up several tasks by id, and returns those that exist. Does the same as [`Bucket::find`] for each of
    /// them, but takes three passes over storage instead of up to three reads for each task.
    pub(crate) fn find_many(
        &self,
        store: &dyn RowReader,
        ids: &[TaskId],
    ) -> Result<BTreeMap<TaskId, FoundTask>, ReplicaFault> {
        let mut ids = ids.to_vec();
        ids.sort_unstable_by_key(key::order);
        let mut all = BTreeMap::new();
        for row in [key::leased, key::state] {
            let keys: Vec<_> = ids.iter().map(|id| row(*id)).collect();
            let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
            store.try_get_many(&keys, |at, value| {
                let (state, _) = State::read(ids[at], value)?;
                all.insert(ids[at], FoundTask { state, has_state: true });
                Ok(())
            })?;
            ids.retain(|id| !all.contains_key(id));
        }

        // The remaining tasks have never changed, so their bodies determine their states.
        let keys: Vec<_> = ids.iter().map(|id| key::body(*id)).collect();
        let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        store.try_get_many(&keys, |at, value| {
            let state = State::pristine(ids[at], &read_unlabelled_body(value)?);
            all.insert(ids[at], FoundTask { state, has_state: false });
            Ok(())
        })?;
        Ok(all)
    }

    /// Deletes all rows of a task, whatever its state is.
    pub(crate) fn remove(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
    ) -> Result<(), ReplicaFault> {
        let FoundTask { state, has_state } = found;
        self.remove_from_indexes(store, id, state)?;
        store.delete(&key::body(id));
        if !state.phase().is_finished() {
            self.queue_mut(state.queue)?.stats.forget_payload(state.payload_bytes);
        }
        if *has_state {
            delete_state(store, id, state);
            delete_attempts(store, id, state.history.places_used());
        }
        if state.result_bytes.is_some() {
            store.delete(&key::result(id));
            self.remove_pins(store, id)?;
        }
        Ok(())
    }

    /// Removes a task from the index for its state (such as the one of leased tasks), and from the index of expiry
    /// times.
    pub(crate) fn remove_from_indexes(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
    ) -> Result<(), ReplicaFault> {
        match state.phase() {
            TaskState::Waiting => self.unschedule(store, id, state)?,
            TaskState::Leased => self.end_lease(store, id, state)?,
            TaskState::Dead => decrease(&mut self.queue_mut(state.queue)?.stats.dead, "dead")?,
            TaskState::Blocked => self.remove_edges(store, id, state)?,
            TaskState::Done | TaskState::Cancelled | TaskState::Expired => match state.history.recent_row {
                Some(row) => self.forget_recent(store, id, row)?,
                None => self.forget_finished(store, state.queue, state.retained_from(), id)?,
            },
        }
        self.remove_ttl(store, id, state.ttl_at);
        self.release_slot(store, id)
    }

    /// Returns the texts that are stored with the state of a task, such as its last error. The task must have a
    /// state row.
    pub(crate) fn texts(&self, store: &dyn RowStore, id: TaskId) -> Result<OwnedTexts, ReplicaFault> {
        let value = state_row(store, id)?
            .ok_or_else(|| ReplicaFault::corrupt(format!("task {id} has no state row")))?;
        Ok(State::read(id, &value)?.1.into())
    }

    /// Makes a task wait for its next delivery. It must not be in any index, for example because its lease was just
    /// removed.
    pub(crate) fn schedule(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
    ) -> Result<(), ReplicaFault> {
        debug_assert!(matches!(found.state.status, Status::Waiting { .. }), "only a lease parks a task");
        if found.state.retry_at.is_some() {
            store.put(&key::retry(id), &[]);
        }
        match found.state.member {
            GroupMember::None => self.schedule_as(store, id, found, None, MetadataBloom::UNKNOWN),
            GroupMember::Named => {
                let group = self.group_name(store, id)?;
                self.schedule_as(store, id, found, Some(&group), MetadataBloom::UNKNOWN)
            }
            // The task was leased, and its group still counts it as leased.
            GroupMember::Leased(_) => self.schedule_in(store, id, found, None, MetadataBloom::UNKNOWN),
        }
    }

    /// Makes a task wait for its next delivery. It must not be in any index. `group` is the name of its group, if
    /// it has one.
    pub(crate) fn schedule_as(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
        group: Option<&str>,
        signature: MetadataBloom,
    ) -> Result<(), ReplicaFault> {
        if group.is_some() {
            return self.schedule_in(store, id, found, group, signature);
        }
        let FoundTask { state, has_state } = found;
        let key = key::schedule(state.queue, state.priority, state.next_try, id);
        let mut value = [0; ScheduledRow::BYTES_MAX];
        let value = state.scheduled(*has_state).write(signature, &mut value);
        if *has_state {
            store.put(&key, value);
        } else {
            store.insert(&key, value);
        }
        let queue = self.queue_mut(state.queue)?;
        queue.stats.waiting += 1;
        queue.steps.count(state.next_try, 1)?;
        let line = queue.line(state.priority);
        line.waiting += 1;
        line.head.get_mut().inserted((state.next_try.0, id.0));
        self.touch(state.queue)
    }

    /// Makes a task with a group wait for its next delivery. `group` is the group's name, or `None` if the task was
    /// leased until now.
    fn schedule_in(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
        group: Option<&str>,
        signature: MetadataBloom,
    ) -> Result<(), ReplicaFault> {
        let FoundTask { state, has_state } = found;
        let (number, passed) = self.join_group(id, state, group)?;
        let line = GroupLine { queue: state.queue, group: number, priority: state.priority };
        if let Some(head) = passed {
            self.chunks.trim(store, line, head)?;
        }
        let row = state.scheduled(*has_state);
        self.chunks.add(store, line, (state.next_try.0, id.0), &row)?;
        self.index_by_time(store, id, found, signature)
    }

    /// Counts a waiting task that has no schedule row, and lets lists find it by its due time.
    #[inline]
    pub(crate) fn index_by_time(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
        signature: MetadataBloom,
    ) -> Result<(), ReplicaFault> {
        let FoundTask { state, has_state } = found;
        let queue = self.queue_mut(state.queue)?;
        if state.is_counted_as_prompt(id) {
            queue.prompt.count(id, 1);
        } else {
            let row = state.scheduled(*has_state);
            let (key, mut value) =
                (key::timed(state.queue, state.next_try, id), [0; ScheduledRow::BYTES_MAX]);
            let value = row.write(signature, &mut value);
            if *has_state {
                store.put(&key, value);
            } else {
                store.insert(&key, value);
            }
            queue.timed.get_mut().inserted((state.next_try.0, id.0));
        }
        queue.stats.waiting += 1;
        queue.steps.count(state.next_try, 1)?;
        queue.count_grouped(state.priority, true)?;
        self.touch(state.queue)
    }

    /// Notes that a task of this queue may be due earlier than was known so far. Consumers that are waiting for
    /// tasks will then ask again.
    pub(crate) fn touch(&mut self, number: u32) -> Result<(), ReplicaFault> {
        if !std::mem::replace(&mut self.queue_mut(number)?.touched, true) {
            self.touched.push(number);
        }
        Ok(())
    }

    /// Removes a waiting task from the indexes of waiting tasks, for example because it is leased now.
    pub(crate) fn unschedule(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
    ) -> Result<(), ReplicaFault> {
        if state.retry_at.is_some() {
            store.delete(&key::retry(id));
        }
        if let Status::Parked(task_type) = state.status {
            return self.unschedule_parked(store, id, state, task_type);
        }
        if state.member != GroupMember::None {
            return self.unschedule_in(store, id, state);
        }
        store.delete(&key::schedule(state.queue, state.priority, state.next_try, id));
        let queue = self.queue_mut(state.queue)?;
        decrease(&mut queue.stats.waiting, "schedule")?;
        queue.steps.count(state.next_try, -1)?;
        let line = queue.line(state.priority);
        decrease(&mut line.waiting, "schedule")?;
        if line.waiting == 0 {
            line.head.set(crate::rows::head::IndexHead::EMPTY);
        } else {
            line.head.get_mut().deleted((state.next_try.0, id.0));
        }
        Ok(())
    }

    /// Like [`Bucket::unschedule`], for a task that the scheduler has already taken out of its line.
    #[inline]
    pub(crate) fn unschedule_chosen(
        &mut self,
        store: &mut dyn RowStore,
        candidate: &Candidate,
        state: &State,
    ) -> Result<(), ReplicaFault> {
        let Candidate { id, group, parked, .. } = *candidate;
        if let Some(task_type) = parked {
            return self.remove_parked_rows(
                store,
                id,
                state,
                group.unwrap_or(GroupNumber::UNGROUPED),
                task_type,
            );
        }
        let member = group.map_or(GroupMember::None, GroupMember::Leased);
        self.unschedule(store, id, &State { member, ..*state })
    }

    /// Removes a waiting task with a group from the indexes of waiting tasks.
    fn unschedule_in(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
    ) -> Result<(), ReplicaFault> {
        let number = self.group_number(store, id, state)?;
        let line = GroupLine { queue: state.queue, group: number, priority: state.priority };
        let point = (state.next_try.0, id.0);
        let is_behind = self.head_of(line).is_some_and(|head| head < point);
        if is_behind {
            self.chunks.remove(store, line, point)?;
        }
        if state.member == GroupMember::Named {
            self.leave_group(store, id, state, number)?;
        }
        // The row is shared, so it stays as long as other tasks in it are waiting.
        if !is_behind && self.head_of(line).is_none_or(|head| !chunks::is_same(head, point)) {
            self.chunks.pass(line, point);
        }
        self.unindex_by_time(store, id, state)
    }

    /// Undoes [`Bucket::index_by_time`].
    #[inline]
    pub(crate) fn unindex_by_time(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
    ) -> Result<(), ReplicaFault> {
        let queue = self.queue_mut(state.queue)?;
        if state.is_counted_as_prompt(id) {
            queue.prompt.count(id, -1);
        } else {
            store.delete(&key::timed(state.queue, state.next_try, id));
            queue.timed.get_mut().deleted((state.next_try.0, id.0));
        }
        decrease(&mut queue.stats.waiting, "group")?;
        queue.steps.count(state.next_try, -1)?;
        queue.count_grouped(state.priority, false)?;
        if queue.grouped.is_empty() {
            queue.timed.set(crate::rows::head::IndexHead::EMPTY);
        }
        Ok(())
    }

    /// Adds the row of a new lease. The task must not be in any index. `fresh` says that the lease token was never
    /// used before.
    pub(crate) fn start_lease(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        owner: LeaseOwner,
        fresh: bool,
    ) -> Result<(), ReplicaFault> {
        let (until, lease) = (state.lease().until, LeaseRow { id, owner });
        let is_shared = fresh && self.share_lease(store, until, state.token, lease);
        if !is_shared {
            let key = key::lease(self.id, until, state.token);
            let mut value = [0; LeaseRow::BYTES];
            let value = lease.write(&mut value);
            if fresh {
                store.insert(&key, value);
            } else {
                store.put(&key, value);
            }
        }
        self.leases.get_mut().inserted((state.lease().until.0, state.token.0.into()));
        self.queue_mut(state.queue)?.stats.leased += 1;
        Ok(())
    }

    /// Returns who has the lease of a leased task.
    pub(crate) fn owner(
        &self,
        store: &dyn RowStore,
        id: TaskId,
        state: &State,
    ) -> Result<LeaseOwner, ReplicaFault> {
        if let Some(owner) = self.shared_lease_owner(store, state.lease().until, state.token)? {
            return Ok(owner);
        }
        let key = key::lease(self.id, state.lease().until, state.token);
        let row =
            store.get(&key)?.ok_or_else(|| ReplicaFault::corrupt(format!("task {id} lost its lease row")))?;
        Ok(LeaseRow::read(&key, &row)?.owner)
    }

    /// Ends the lease of a task that will not be delivered again.
    pub(crate) fn end_lease(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
    ) -> Result<(), ReplicaFault> {
        self.remove_lease(store, state)?;
        self.end_group_lease(id, state)
    }

    /// Removes the lease row of a task. Its group still counts the task as leased, until it waits again or
    /// [`Bucket::end_group_lease`] is called.
    pub(crate) fn remove_lease(
        &mut self,
        store: &mut dyn RowStore,
        state: &State,
    ) -> Result<(), ReplicaFault> {
        if !self.unshare_lease(store, state.lease().until, state.token)? {
            store.delete(&key::lease(self.id, state.lease().until, state.token));
        }
        self.absences.clear(state.token);
        self.leases.get_mut().deleted((state.lease().until.0, state.token.0.into()));
        let queue = self.queue_mut(state.queue)?;
        // Consumers may be waiting because the concurrency limit was reached. They have to look again.
        let was_full = queue.limits.concurrency.is_some_and(|limit| queue.stats.leased >= limit.into());
        decrease(&mut queue.stats.leased, "lease")?;
        if queue.served.probe == state.token {
            // The circuit breaker has tried this delivery to see whether the queue works again, but it ended
            // without a result. Another one has to be tried.
            queue.served.probe = LeaseToken(0);
            return self.touch(state.queue);
        }
        if was_full || state.member != GroupMember::None { self.touch(state.queue) } else { Ok(()) }
    }

    /// Counts a task as dead. If a schedule was waiting for this task to end, it can now create its next one.
    pub(crate) fn count_dead(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
    ) -> Result<(), ReplicaFault> {
        self.queue_mut(state.queue)?.stats.dead += 1;
        self.release_slot(store, id)
    }

    /// Adds a new task to the index of expiry times, if the task has a TTL.
    pub(crate) fn add_ttl(&mut self, store: &mut dyn RowStore, id: TaskId, ttl_at: Millis) {
        if ttl_at != Millis::NEVER {
            store.insert(&key::ttl(ttl_at, id), &[]);
            self.ttls.get_mut().inserted((ttl_at.0, id.0));
        }
    }

    /// Removes a task from the index of expiry times, if the task has a TTL.
    pub(crate) fn remove_ttl(&mut self, store: &mut dyn RowStore, id: TaskId, ttl_at: Millis) {
        if ttl_at != Millis::NEVER {
            store.delete(&key::ttl(ttl_at, id));
            self.ttls.get_mut().deleted((ttl_at.0, id.0));
        }
    }

    /// Changes when a task expires.
    pub(crate) fn set_ttl(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &mut State,
        ttl_at: Millis,
    ) {
        self.remove_ttl(store, id, state.ttl_at);
        state.ttl_at = ttl_at;
        if ttl_at != Millis::NEVER {
            // Put, because the task may have had the same TTL before.
            store.put(&key::ttl(ttl_at, id), &[]);
            self.ttls.get_mut().inserted((ttl_at.0, id.0));
        }
    }

    /// Stores the state of a task, with a revision that is one higher than in `state`. `before` is the state that
    /// was stored before, if any.
    pub(crate) fn write_state(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        before: Option<&State>,
        state: &State,
        texts: Texts<'_>,
    ) {
        self.buffer.clear();
        let state = State { revision: state.revision.saturating_add(1), ..*state };
        state.write(texts, &mut self.buffer);
        put_state(store, id, before, &state, &self.buffer);
    }

    /// Returns a lease token that this bucket has never used.
    pub(crate) fn next_token(&mut self) -> LeaseToken {
        let token = LeaseToken(self.meta.next_token);
        self.meta.next_token += 1;
        token
    }
}
