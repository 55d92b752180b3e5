//! Request ids: so that a repeated create does not create the same tasks twice.
//!
//! If the answer to a create is lost, the client sends it again with the same request id. The first time, the
//! state machine stores its answer under this id. A repeat gets the stored answer and creates nothing, even if the
//! tasks have long been finished.
//!
//! Answers are kept for a fixed window of elapsed time. They are rows, so they survive restarts, changes of the
//! leader and snapshots. Each entry deletes some old ones: more than it adds, so that there is no lasting pile
//! after a burst. `Advance` commands delete more.
//!
//! # Invariants
//! - Whether an answer still counts depends only on its age, and not on whether it has been deleted yet.
//! - Each row with an answer is exactly once in the index by age, from which old ones are found. The tasks of one
//!   entry share a few rows there, which are written at its end (ADR-0085).

mod state;

use z4_machine::ReadExt as _;
use z4_types::limits::REQUEST_WINDOW_MS;
use z4_types::{ClusterVersion, DurationMs, PlantedBug, RequestId, TaskId};

use crate::bucket::Bucket;
use crate::clock::Elapsed;
use crate::rows::head::{IndexPoint, locate};
use crate::rows::key::{self, RequestScope};
use crate::rows::{RememberedResponse, RequestsByAge, single_answer, write_list, write_run};
use crate::{ReplicaFault, RowReader, RowStore};
pub(crate) use state::RequestIds;

/// How many old answers to requests are deleted at the end of each log entry, in addition to two for each answer
/// that the entry has stored.
const EVICTIONS_PER_ENTRY: u32 = 64;

/// How many request ids share a row of the index by age, which then has about 1 KiB.
const REQUESTS_PER_ROW: usize = 64;

/// What is known about the id of a request. Repeated requests are recognized by their id.
#[derive(Debug)]
pub(crate) enum EarlierRequest {
    /// The request was answered within the deduplication window, with this answer.
    Answered(RememberedResponse),
    /// The request was answered at this time, which is before the deduplication window. The answer has not been
    /// deleted yet.
    TooOld(Elapsed),
    /// The request id has not been used, or the answer has been deleted.
    Unknown,
}

impl Bucket {
    /// Looks up a request id, to find out whether the request is a repeated one.
    pub(crate) fn recall(
        &self,
        store: &dyn RowReader,
        scope: RequestScope,
        request: RequestId,
    ) -> Result<EarlierRequest, ReplicaFault> {
        let Some(value) = store.get(&key::request(self.id, scope, request))? else {
            return Ok(EarlierRequest::Unknown);
        };
        let remembered = RememberedResponse::read(&value)?;
        let stale = remembered.at + DurationMs(REQUEST_WINDOW_MS) <= self.time().elapsed;
        let stale =
            stale || PlantedBug::DedupLostAtRestart.is_on() && remembered.at <= self.request_ids.opened_at;
        Ok(if stale { EarlierRequest::TooOld(remembered.at) } else { EarlierRequest::Answered(remembered) })
    }

    /// Stores the answer to a request, in case the request is repeated. `run` is the first of the `ids` if they are
    /// consecutive, because then they need less space.
    pub(crate) fn remember(
        &mut self,
        store: &mut dyn RowStore,
        scope: RequestScope,
        request: RequestId,
        stale: Option<Elapsed>,
        ids: impl ExactSizeIterator<Item = TaskId>,
        run: Option<TaskId>,
    ) -> Result<(), ReplicaFault> {
        let now = self.time().elapsed;
        if let Some(at) = stale {
            self.forget_eviction(store, at, request, scope)?;
        }
        self.buffer.clear();
        let is_single = ids.len() == 1 && self.version >= ClusterVersion::THIRD;
        match (run, run.filter(|_| is_single).and_then(|id| single_answer(now, id))) {
            (_, Some(answer)) => self.buffer.extend_from_slice(&answer),
            (Some(first), None) => write_run(now, first, ids.len() as u32, &mut self.buffer),
            (None, None) => write_list(now, ids, &mut self.buffer),
        }
        // Not `insert`: this row may have existed and been deleted since the last checkpoint.
        store.put(&key::request(self.id, scope, request), &self.buffer);
        self.request_ids.stored_in_entry += 1;

        let eviction = key::eviction(self.id, now, request, scope);
        if stale == Some(now) {
            store.put(&eviction, &[]);
        } else if scope == RequestScope::Task && self.version >= ClusterVersion::THIRD {
            self.request_ids.unindexed.push(request);
            return Ok(());
        } else {
            store.insert(&eviction, &[]);
        }
        self.request_ids.head.get_mut().inserted((now.0, request.0));
        Ok(())
    }

    /// Adds the request ids of the current entry's tasks to the index by age.
    pub(crate) fn index_answers(&mut self, store: &mut dyn RowStore) {
        let now = self.time().elapsed;
        let mut requests = std::mem::take(&mut self.request_ids.unindexed);
        requests.sort_unstable();
        for row in requests.chunks(REQUESTS_PER_ROW) {
            let (last, others) = row.split_last().expect("a chunk is not empty");
            self.buffer.clear();
            RequestsByAge::write(others, &mut self.buffer);
            store.insert(&key::eviction(self.id, now, *last, RequestScope::Task), &self.buffer);
            self.request_ids.head.get_mut().inserted((now.0, last.0));
        }
    }

    /// Makes a serial queue forget the deduplication ids of the tasks before `before`, as a FIFO queue of SQS does when
    /// it is purged or deleted. Answers aren't sorted by queue, so we store a bound that lasts as long as they do.
    pub(crate) fn reset_deduplication(
        &mut self,
        store: &mut dyn RowStore,
        queue: u32,
        before: TaskId,
    ) -> Result<(), ReplicaFault> {
        // A queue with such a name may have been a FIFO queue a moment ago, and can become one again.
        let state = self.queue(queue)?;
        let may_deduplicate = state.effective.group_serial || state.name.as_str().ends_with(".fifo");
        if self.version < ClusterVersion::THIRD || !may_deduplicate {
            return Ok(());
        }

        let (scope, request) = (RequestScope::DeduplicationReset, RequestId(queue.into()));
        let stale = match self.recall(store, scope, request)? {
            EarlierRequest::Answered(RememberedResponse { at, .. }) | EarlierRequest::TooOld(at) => Some(at),
            EarlierRequest::Unknown => None,
        };
        // Tasks that don't exist yet must still be deduplicated.
        let bound = TaskId::new(self.time().wall, queue, before.counter().min(self.meta.next_counter));
        self.remember(store, scope, request, stale, std::iter::once(bound), Some(bound))
    }

    /// Returns whether a purge has ended the deduplication of the request that got this answer.
    pub(crate) fn is_deduplication_reset(
        &self,
        store: &dyn RowReader,
        answer: &RememberedResponse,
    ) -> Result<bool, ReplicaFault> {
        let Some(task) = answer.ids.first() else { return Ok(false) };
        Ok(match self.recall(store, RequestScope::DeduplicationReset, RequestId(task.queue().into()))? {
            EarlierRequest::Answered(reset) => reset.ids.iter().any(|bound| task.counter() < bound.counter()),
            EarlierRequest::TooOld(_) | EarlierRequest::Unknown => false,
        })
    }

    /// Deletes some stored answers to requests that are too old to be needed, at the end of a log entry.
    pub(crate) fn evict_some(&mut self, store: &mut dyn RowStore) -> Result<(), ReplicaFault> {
        let limit = EVICTIONS_PER_ENTRY + 2 * std::mem::take(&mut self.request_ids.stored_in_entry);
        self.evict(store, limit).map(|_| ())
    }

    /// Deletes about `limit` answers to requests that are older than the deduplication window. Those that share a row
    /// of the index go together. Returns how many it has deleted.
    pub(crate) fn evict(&mut self, store: &mut dyn RowStore, limit: u32) -> Result<u32, ReplicaFault> {
        let mut evicted = 0;
        while evicted < limit && self.evictable(store)? {
            // This can take several rounds, because a scan finds the rows before they are deleted.
            let rows = self.collect_requests(store, limit - evicted)?;
            self.summarize_tombstones(store, rows.iter().map(|row| (row.last, row.scope)))?;
            for row in &rows {
                if row.scope == RequestScope::Notice {
                    self.raise_link_floor(store, TaskId(row.last.0))?;
                }
                for request in row.requests() {
                    store.delete(&key::request(self.id, row.scope, request));
                    evicted += 1;
                }
                self.delete_row_by_age(store, row.at, row.last, row.scope);
            }
        }
        Ok(evicted)
    }

    /// Returns whether there is an answer to a request that is older than the deduplication window.
    pub(crate) fn evictable(&self, store: &dyn RowStore) -> Result<bool, ReplicaFault> {
        Ok(self
            .first_request(store)?
            .is_some_and(|at| at + DurationMs(REQUEST_WINDOW_MS) <= self.time().elapsed))
    }

    fn collect_requests(&self, store: &dyn RowStore, limit: u32) -> Result<Vec<RequestsByAge>, ReplicaFault> {
        let (at, request) = self.request_ids.head.get().low();
        let from = key::eviction(self.id, Elapsed(at), RequestId(request), RequestScope::Batch);
        let last = self.time().elapsed - DurationMs(REQUEST_WINDOW_MS);
        let mut found = Vec::new();
        let mut requests = 0;
        store.try_scan(&from, &key::span(b'E', self.id)[1], |key, value| {
            let row = RequestsByAge::read(key, value)?;
            if row.at > last {
                return Ok(false);
            }
            requests += row.others.len() + 1;
            found.push(row);
            Ok(requests < limit as usize)
        })?;
        Ok(found)
    }

    /// Removes one request, which was answered at `at`, from the index by age.
    pub(crate) fn forget_eviction(
        &mut self,
        store: &mut dyn RowStore,
        at: Elapsed,
        request: RequestId,
        scope: RequestScope,
    ) -> Result<(), ReplicaFault> {
        if at == self.time().elapsed && scope == RequestScope::Task {
            self.index_answers(store);
        }

        let may_be_shared = scope == RequestScope::Task;
        let row = if may_be_shared { self.find_row_by_age(store, at, request)? } else { None };
        let Some(row) = row else {
            self.delete_row_by_age(store, at, request, scope);
            return Ok(());
        };

        if row.last == request {
            self.delete_row_by_age(store, at, request, scope);
        }
        let rest = Vec::from_iter(row.requests().filter(|other| *other != request));
        if let Some((last, others)) = rest.split_last() {
            self.buffer.clear();
            RequestsByAge::write(others, &mut self.buffer);
            store.put(&key::eviction(self.id, at, *last, scope), &self.buffer);
            self.request_ids.head.get_mut().inserted((at.0, last.0));
        }
        Ok(())
    }

    /// Returns the row of the index that has the request id of a task. The rows of an entry don't overlap, so the scan
    /// passes only those of other entries in the same millisecond.
    fn find_row_by_age(
        &self,
        store: &dyn RowReader,
        at: Elapsed,
        request: RequestId,
    ) -> Result<Option<RequestsByAge>, ReplicaFault> {
        let from = key::eviction(self.id, at, request, RequestScope::Task);
        let to = key::eviction(self.id, at + DurationMs(1), RequestId(0), RequestScope::Batch);
        let mut found = None;
        store.try_scan(&from, &to, |key, value| {
            let row = RequestsByAge::read(key, value)?;
            let has_request = row.scope == RequestScope::Task && row.requests().any(|other| other == request);
            found = has_request.then_some(row);
            Ok(!has_request)
        })?;
        Ok(found)
    }

    fn delete_row_by_age(
        &mut self,
        store: &mut dyn RowStore,
        at: Elapsed,
        request: RequestId,
        scope: RequestScope,
    ) {
        store.delete(&key::eviction(self.id, at, request, scope));
        self.request_ids.head.get_mut().deleted((at.0, request.0));
    }

    /// Returns when the oldest remembered request was made, in elapsed time.
    pub(crate) fn first_request(&self, store: &dyn RowReader) -> Result<Option<Elapsed>, ReplicaFault> {
        let from = |(at, request): IndexPoint| {
            key::eviction(self.id, Elapsed(at), RequestId(request), RequestScope::Batch)
        };
        locate(store, &self.request_ids.head, from, &key::span(b'E', self.id)[1], |key| {
            key::read_eviction(key).map(|(at, request, _)| (at.0, request.0))
        })
    }
}
