//! Links: how a task waits for a task of another bucket.
//!
//! # The problem
//! Task `b` must run after task `a`, but their queues are in different buckets. These may be in different shards, so
//! the entry that ends `a` cannot change `b`. And once `a` is acked it is gone, so nobody can look up later how it has
//! ended.
//!
//! # Our solution
//! The bucket of `a` promises to tell. This promise is a *link*, and the message that keeps it is a *notice*.
//! ```text
//! bucket of a   Link: a is open, link 7 ───── ack of a: link 7 becomes a notice ───────────── Forget
//!                          │                                   │                            ↑
//! bucket of b              └─▶ CreateLinked: b is blocked      └─▶ Notify: b is due ────────┘
//! ```
//! In the bucket of `a`, a link is an ordinary edge (`workflow/dependencies.rs`) whose dependent is only a number and a
//! bucket. So it ends like any other edge, also if `a` is redriven. Notices are rows. They are sent until they are
//! handled, so they can arrive twice or late, which does no harm.
//!
//! A notice can also arrive *early*: `a` ends at once, and its notice overtakes the create of `b`. Then `b` would wait
//! for ever. So a bucket remembers each notice for ten minutes, and creates nothing with a link that has ended. The
//! host then asks again, and learns that `a` has ended. When a notice is forgotten, all older links from its bucket
//! count as ended. So even a create that is hours late cannot be stuck.
//!
//! # Invariants
//! - For each edge from another bucket, that bucket has the link or its notice.
//! - The notices from one bucket to another are handled in the order of their links. So if a task fails, is redriven
//!   and succeeds, the tasks that waited for the first attempt learn of the failure.
//! # Not here
//! - Applying the steps: `apply/link.rs`. Sending them: `leader_jobs/links.rs` in `z4-service`.
//!
//! Sources: ADR-0026.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use z4_machine::ReadExt as _;
use z4_types::{BucketId, BucketSet, TaskId};

use crate::machine::TaskMachine;
use crate::rows::key;
use crate::{ReplicaFault, RowReader};

/// A command that links tasks of different buckets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DependencyLinkCommand {
    /// Asks how these tasks stand, and links those that are open to this other bucket.
    Link(BucketId, Vec<TaskId>),
    /// Tells the tasks that wait for these links. It may handle only some of the notices.
    Notify(Vec<DependencyNotice>),
    /// Deletes notices that were handled.
    Forget(Vec<DependencyNotice>),
}

/// The answer to a [`DependencyLinkCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DependencyLinkResult {
    /// Answer to `Link`. It leaves out the tasks of buckets that this shard does not serve.
    Standings(DependencyStatuses),
    /// Answer to `Notify` and `Forget`: the notices that need not be sent here again.
    Handled(Vec<DependencyNotice>),
}

/// How some tasks stood when their buckets were asked.
pub type DependencyStatuses = BTreeMap<TaskId, DependencyStatus>;

/// How a task stands, from the view of a new task that is to wait for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DependencyStatus {
    /// The task has not ended. The link with this number will tell when it has.
    Open(u64),
    /// The task was acked.
    Done,
    /// The task is dead, was cancelled or has expired.
    Failed,
    /// The task does not exist.
    Unknown,
    /// The task has finished, but its outcome is no longer known. Needs cluster version 3.
    Forgotten,
}

/// A message to another bucket that a task has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DependencyNotice {
    /// The task that has ended.
    pub task: TaskId,
    /// The bucket that has asked for the link.
    pub to: BucketId,
    pub(crate) link: u64,
    /// All links of the task below this number have ended too. Higher ones were made after a redrive.
    pub(crate) bound: u64,
    /// Whether the task was acked. Otherwise it has failed.
    pub(crate) is_done: bool,
}

impl DependencyNotice {
    /// Returns the unsent notice for the same link, if the rows of its task's bucket have one.
    ///
    /// # Errors
    /// If storage fails.
    pub fn stored(self, store: &dyn RowReader) -> Result<Option<Self>, ReplicaFault> {
        let row = store.get(&key::notice(self.task.bucket(), self.to, self.link))?;
        Ok(row.map(|value| Self::read_row(&value)).transpose()?.filter(|stored| stored.task == self.task))
    }

    /// Returns this notice as it must be sent for a task that stands so, or None if the task is open.
    #[must_use]
    pub fn if_ended(self, standing: DependencyStatus) -> Option<Self> {
        (!matches!(standing, DependencyStatus::Open(_)))
            .then_some(Self { is_done: standing == DependencyStatus::Done, ..self })
    }
}

impl TaskMachine {
    /// Returns up to `limit` notices that have to be sent, without those for the buckets `busy`. Send them in this
    /// order.
    ///
    /// # Errors
    /// If storage fails.
    pub fn notices(
        &self,
        store: &dyn RowReader,
        busy: &BucketSet,
        limit: usize,
    ) -> Result<Vec<DependencyNotice>, ReplicaFault> {
        self.notices_between(store, [&key::NOTICES[0], &key::NOTICES[1]], busy, limit)
    }

    /// Like [`TaskMachine::notices`], but begins after the pair of buckets that `last` was sent between, and wraps
    /// around. So notices that are never handled, because of a quarantine, cannot fill every page.
    ///
    /// # Errors
    /// If storage fails.
    pub fn notices_after(
        &self,
        store: &dyn RowReader,
        last: DependencyNotice,
        busy: &BucketSet,
        limit: usize,
    ) -> Result<Vec<DependencyNotice>, ReplicaFault> {
        let cursor = key::notice(last.task.bucket(), last.to, u64::MAX);
        let mut notices = self.notices_between(store, [&cursor, &key::NOTICES[1]], busy, limit)?;
        if notices.len() < limit {
            notices.extend(self.notices_between(
                store,
                [&key::NOTICES[0], &cursor],
                busy,
                limit - notices.len(),
            )?);
        }
        Ok(notices)
    }

    fn notices_between(
        &self,
        store: &dyn RowReader,
        [first, end]: [&[u8]; 2],
        busy: &BucketSet,
        limit: usize,
    ) -> Result<Vec<DependencyNotice>, ReplicaFault> {
        let mut notices = Vec::new();
        let mut from = (!self.policies.is_held).then(|| first.to_vec());
        while let Some(start) = from.take().filter(|start| **start < *end) {
            store.try_scan(&start, end, |_, value| {
                let notice = DependencyNotice::read_row(value)?;
                if !self.serves(notice.task.bucket()) || busy.contains(notice.to) {
                    from = Some(key::notice(notice.task.bucket(), notice.to, u64::MAX));
                    return Ok(false);
                }
                notices.push(notice);
                Ok(notices.len() < limit)
            })?;
        }
        Ok(notices)
    }

    /// Returns the notices that tasks of this shard wait for, from the row `from` on, and the row to go on with. After
    /// a rescue, their links may be lost, so they must be asked for again.
    ///
    /// # Errors
    /// If storage fails.
    pub fn awaited_notices(
        &self,
        store: &dyn RowReader,
        from: &[u8],
        limit: usize,
    ) -> Result<(Vec<DependencyNotice>, Option<Vec<u8>>), ReplicaFault> {
        let (mut rows, mut notices) = (Vec::new(), Vec::new());
        store.scan(from.max(b"a"), Some(b"b"), &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            rows.len() <= limit
        })?;
        let next = rows.get(limit).map(|(key, _)| key.clone());
        for (key, value) in rows.iter().take(limit) {
            let ((task, waiting), (_, link)) =
                (key::read_linked_edge(key)?, crate::workflow::dependencies::read_linked_edge(value)?);
            let notice =
                DependencyNotice { task, to: waiting.bucket(), link, bound: link + 1, is_done: false };
            notices.extend(self.serves(notice.to).then_some(notice));
        }
        Ok((notices, next))
    }

    /// Returns whether a log entry has added notices since the last call.
    pub fn take_new_notices(&mut self) -> bool {
        std::mem::take(&mut self.has_new_notices)
    }
}
