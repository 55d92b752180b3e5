//! Hands a shard's notices to the task that sends them to other buckets (`cluster/links.rs`).
//!
//! That task waits here, as a long poll does. So a shard without notices costs nothing.

use z4_tasks::{DependencyNotice, ReplicaFault, RowReader, TaskMachine};
use z4_types::BucketSet;

use z4_host::{Error, ReplySender};

/// How many notices are sent at a time. They take 35 bytes each.
const NOTICES_MAX: usize = 1_024;

/// Whoever waits for the notices of a shard.
#[derive(Default)]
pub(super) struct NoticeWaiter {
    /// The buckets that the courier is busy with, and the reply that gets notices for all others.
    waiting: Option<(BucketSet, ReplySender<Vec<DependencyNotice>>)>,
    /// Whether the rows may have notices that the courier has not been given yet.
    may_have_notices: bool,
    /// The end of the latest page that was full. Later pages begin after it.
    cursor: Option<DependencyNotice>,
}

impl NoticeWaiter {
    pub(super) fn wait(&mut self, busy: BucketSet, reply: ReplySender<Vec<DependencyNotice>>) {
        self.waiting = Some((busy, reply));
        self.may_have_notices = true;
    }

    /// Notes that a log entry has added notices, or has opened buckets that may have some.
    pub(super) fn wake(&mut self) {
        self.may_have_notices = true;
    }

    pub(super) fn must_look(&self) -> bool {
        self.may_have_notices && self.waiting.is_some()
    }

    /// Answers the courier if there are notices for it.
    pub(super) fn look(&mut self, machine: &TaskMachine, rows: &dyn RowReader) -> Result<(), ReplicaFault> {
        let Some((busy, _)) = self.waiting.as_ref().filter(|_| self.may_have_notices) else { return Ok(()) };
        let notices = match self.cursor {
            Some(last) => machine.notices_after(rows, last, busy, NOTICES_MAX)?,
            None => machine.notices(rows, busy, NOTICES_MAX)?,
        };
        if notices.len() == NOTICES_MAX {
            self.cursor = notices.last().copied();
        }

        self.may_have_notices = false;
        if let Some((_, reply)) = self.waiting.take_if(|_| !notices.is_empty()) {
            reply(Ok(notices));
        }
        Ok(())
    }

    pub(super) fn close(&mut self, why: &Error) {
        if let Some((_, reply)) = self.waiting.take() {
            reply(Err(why.clone()));
        }
    }
}
