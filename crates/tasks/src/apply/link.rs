//! Link, Notify and Forget: the steps by which a task waits for a task of another bucket. `workflow/link.rs` explains
//! them.

use std::iter::once;

use z4_machine::ReadExt as _;
use z4_types::{BucketId, Millis, PlantedBug, RequestId, TaskId, TaskState};

use crate::bucket::Bucket;
use crate::clock::Elapsed;
use crate::codec::{ByteReader, on_failure_byte};
use crate::command::OnDependencyFailure;
use crate::machine::TaskMachine;
use crate::rows::key::{self, RequestScope};
use crate::rows::{Meta, RememberedResponse};
use crate::workflow::dependencies::{DependencyOutcome, read_linked_edge, task_of};
use crate::workflow::link::{
    DependencyLinkCommand, DependencyLinkResult, DependencyNotice, DependencyStatus, DependencyStatuses,
};
use crate::workflow::results;
use crate::{ReplicaFault, RowReader, RowStore};

/// How many waiting tasks one `Notify` tells. This takes a few milliseconds.
const TOLD_PER_NOTIFY: usize = 2_000;

impl TaskMachine {
    pub(super) fn link_step(
        &mut self,
        store: &mut dyn RowStore,
        step: DependencyLinkCommand,
    ) -> Result<DependencyLinkResult, ReplicaFault> {
        match step {
            DependencyLinkCommand::Link(to, mut tasks) => {
                tasks.retain(|task| self.serves(task.bucket()) && task.bucket() != to);
                let mut standings = DependencyStatuses::new();
                for task in tasks {
                    self.within(store, task.bucket(), |bucket, store| {
                        // The caller asks again for the tasks that are missing in the answer.
                        if !bucket.budget.is_used_up() {
                            standings.insert(task, bucket.link(store, task, to)?);
                        }
                        Ok(())
                    })?;
                }
                Ok(DependencyLinkResult::Standings(standings))
            }
            DependencyLinkCommand::Notify(mut notices) => {
                notices.retain(|notice| self.serves(notice.to));
                let (mut handled, mut left) = (Vec::new(), TOLD_PER_NOTIFY);
                for notice in notices {
                    if notice.is_result_query() {
                        let is_needed = results::has_reader(store, notice.to, notice.task)?;
                        handled.push(DependencyNotice { is_done: !is_needed, ..notice });
                        continue;
                    }

                    let told = self.within(store, notice.to, |bucket, store| {
                        bucket.isolated(notice.scope(), |bucket| bucket.notify(store, notice, left))
                    })?;
                    // A quarantined notice stays at its sender, and holds up no other.
                    let Some(told) = told else { continue };
                    left -= told;
                    if left == 0 {
                        break;
                    }
                    handled.push(notice);
                }
                Ok(DependencyLinkResult::Handled(handled))
            }
            DependencyLinkCommand::Forget(mut notices) => {
                notices.retain(|notice| self.serves(notice.task.bucket()));
                for notice in &notices {
                    let row = key::notice(notice.task.bucket(), notice.to, notice.link);
                    if store.get(&row)?.is_some() {
                        store.delete(&row);
                    }
                    if notice.is_result_query() {
                        results::unpin(store, *notice)?;
                    }
                }
                Ok(DependencyLinkResult::Handled(notices))
            }
        }
    }
}

impl Bucket {
    fn link(
        &mut self,
        store: &mut dyn RowStore,
        task: TaskId,
        to: BucketId,
    ) -> Result<DependencyStatus, ReplicaFault> {
        match self.phase_for_dependent(store, task)? {
            None => return Ok(DependencyStatus::Unknown),
            Some(TaskState::Done) if self.is_outcome_forgotten(store, task_of(task), self.version)? => {
                return Ok(DependencyStatus::Forgotten);
            }
            Some(TaskState::Done) => {
                return self.pin_result(store, task, to).map(|()| DependencyStatus::Done);
            }
            Some(TaskState::Dead | TaskState::Cancelled | TaskState::Expired) => {
                return Ok(DependencyStatus::Failed);
            }
            Some(TaskState::Waiting | TaskState::Leased | TaskState::Blocked) => {}
        }
        let link = self.next_link();
        let dependent = TaskId::new(Millis(0), u32::from(to.number()) << 16, link);
        store.insert(&key::edge(task, dependent), &[on_failure_byte(OnDependencyFailure::Run)]);
        self.queue_mut(task.queue())?.stats.awaited += 1;
        self.failpoint("link", task.queue())?;
        Ok(DependencyStatus::Open(link))
    }

    /// Turns a link of a task that has ended into a notice. `dependent` is the other end of the link's edge.
    pub(crate) fn end_link(
        &mut self,
        store: &mut dyn RowStore,
        (task, dependent): (TaskId, TaskId),
        bound: TaskId,
        ending: DependencyOutcome,
    ) -> Result<(), ReplicaFault> {
        self.remove_edge(store, task, dependent)?;
        let (to, link) = (dependent.bucket(), dependent.counter());
        let notice = DependencyNotice {
            task,
            to,
            link,
            bound: bound.counter(),
            is_done: ending == DependencyOutcome::Done,
        };
        self.add_notice(store, notice);
        if ending == DependencyOutcome::Done {
            self.pin_result(store, task, to)?;
        }
        Ok(())
    }

    /// Links are numbered by the counter of the task ids, so the bound of an ending applies to them too.
    pub(crate) fn next_link(&mut self) -> u64 {
        let link = self.meta.next_counter;
        self.meta.next_counter += 1;
        link
    }

    pub(crate) fn add_notice(&mut self, store: &mut dyn RowStore, notice: DependencyNotice) {
        self.buffer.clear();
        notice.write(&mut self.buffer);
        store.insert(&key::notice(self.id, notice.to, notice.link), &self.buffer);
        self.entry.has_new_notices = true;
    }

    /// Tells up to `limit` tasks that wait for the task of a notice. Returns how many.
    fn notify(
        &mut self,
        store: &mut dyn RowStore,
        notice: DependencyNotice,
        limit: usize,
    ) -> Result<usize, ReplicaFault> {
        // Without a budget we act as if `limit` were reached, so the notice is sent again.
        if self.budget.is_used_up() {
            return Ok(limit);
        }

        self.remember_notice(store, notice)?;
        let mut waiting = Vec::new();
        let [first, end] = [0, u128::MAX].map(|id| key::linked_edge(self.id, notice.task, TaskId(id)));
        store.try_scan(&first, &end, |key, value| {
            let (_, id) = key::read_linked_edge(key)?;
            let (_, link) = read_linked_edge(value)?;
            if link < notice.bound {
                waiting.push(id);
            }
            Ok(waiting.len() < limit)
        })?;

        let ending = if notice.is_done { DependencyOutcome::Done } else { DependencyOutcome::Failed };
        let done = self.each_within_budget(store, &waiting, |bucket, store, id| {
            bucket.process_edge(store, notice.task, id, ending)
        })?;
        Ok(if done < waiting.len() { limit } else { done })
    }

    /// Remembers the bound of a notice as long as a request id, and in the same rows.
    fn remember_notice(
        &mut self,
        store: &mut dyn RowStore,
        notice: DependencyNotice,
    ) -> Result<(), ReplicaFault> {
        let earlier = self.notice_of(store, notice.task)?;
        if earlier.is_none_or(|(_, bound)| bound < notice.bound) {
            let (task, bound) = (RequestId(notice.task.0), TaskId(notice.bound.into()));
            self.remember(
                store,
                RequestScope::Notice,
                task,
                earlier.map(|(at, _)| at),
                once(bound),
                Some(bound),
            )?;
            // The bucket may have no queue yet. It has rows now, so its counters must be stored.
            self.meta.next_counter = self.meta.next_counter.max(Meta::NEW.next_counter + 1);
        }
        Ok(())
    }

    /// Called before the notice of a task is forgotten. From then on, all links below its bound count as ended.
    pub(crate) fn raise_link_floor(
        &self,
        store: &mut dyn RowStore,
        task: TaskId,
    ) -> Result<(), ReplicaFault> {
        let floor = self.link_floor(store, task.bucket())?;
        if let Some((_, bound)) = self.notice_of(store, task)?.filter(|(_, bound)| *bound > floor) {
            store.put(&key::link_floor(self.id, task.bucket()), &bound.to_le_bytes());
        }
        Ok(())
    }

    /// Returns whether the notice of one of these links may have arrived already.
    pub(super) fn has_old_links(
        &self,
        store: &dyn RowReader,
        standings: &DependencyStatuses,
    ) -> Result<bool, ReplicaFault> {
        for (&task, &standing) in standings {
            let DependencyStatus::Open(link) = standing else { continue };
            let bound = self.notice_of(store, task)?.map_or(0, |(_, bound)| bound);
            if link < bound.max(self.link_floor(store, task.bucket())?) {
                return Ok(!PlantedBug::EarlyNoticeLost.is_on());
            }
        }
        Ok(false)
    }

    /// Returns when the last notice of a task has arrived, and its bound.
    fn notice_of(&self, store: &dyn RowReader, task: TaskId) -> Result<Option<(Elapsed, u64)>, ReplicaFault> {
        let row = store.get(&key::request(self.id, RequestScope::Notice, RequestId(task.0)))?;
        let notice = row.map(|value| RememberedResponse::read(&value)).transpose()?;
        Ok(notice.and_then(|notice| Some((notice.at, notice.ids.first()?.0 as u64))))
    }

    /// Returns the highest bound of the forgotten notices from another bucket, or 0.
    fn link_floor(&self, store: &dyn RowReader, from: BucketId) -> Result<u64, ReplicaFault> {
        let row = store.get(&key::link_floor(self.id, from))?;
        Ok(row.map_or(Ok(0), |value| ByteReader::new(&value).u64("link floor"))?)
    }
}
