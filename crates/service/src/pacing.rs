//! For calls that change many tasks, batch by batch: a purge, or a change of all tasks that match a filter.
//!
//! After each batch, such a call pauses, so that the shard has most of its time for others.
//!
//! It begins new batches only in the first half of the time until its deadline. Then it answers how far it has
//! come, with a token to continue. The second half is a reserve for a slow last batch and for the answer itself.
//! If the answer came too late, the caller would think that the call has failed.
//!
//! # Caveats
//! - If a batch is not answered in time, its tasks are not counted. Doing it again does no harm.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use z4_types::{ErrorKind, Failure, reason};

use crate::call::CallContext;

/// The last tenth of a call's time is kept for the answer. From then on, the call no longer waits for the current
/// batch.
const ANSWER_PART: u32 = 10;

/// A call that handles many tasks in batches, such as a purge, and answers in time even if it is not finished.
#[derive(Clone, Copy)]
pub(crate) struct BatchPacer<'a> {
    /// The call that does the work. Its deadline is a little earlier than the caller's, so that the answer arrives
    /// in time.
    pub(crate) call: CallContext<'a>,
    /// No new batch begins after this time.
    until: Instant,
    /// Whether this is the first call, and not one that continues with a page token.
    is_first: bool,
}

impl<'a> BatchPacer<'a> {
    /// Prepares a call that works in batches. `page_token` is empty if the call does not continue an earlier one.
    pub(crate) fn of(call: CallContext<'a>, page_token: &str) -> Self {
        let deadline = call.deadline;
        Self {
            call: call.until(deadline.earlier(deadline.left() / ANSWER_PART)),
            until: deadline.part(2).at(),
            is_first: page_token.is_empty(),
        }
    }

    /// Pauses for `span`, and returns whether there is time for another batch.
    pub(crate) async fn rest(&self, span: Duration) -> bool {
        sleep_until(self.until.min(Instant::now() + span)).await;
        Instant::now() < self.until && !self.call.service().is_stopping()
    }

    /// After a failed batch, returns whether the call should still succeed, with what was done so far. The next
    /// call may then continue, or report the failure. `some` says whether anything was done. If nothing was, we
    /// report the failure; otherwise the caller might ask a broken host again and again. The exception is a first
    /// call whose batch may have been done.
    pub(crate) fn is_part(&self, failure: &Failure, some: bool) -> bool {
        let passes = failure.kind.is_temporary() || failure.reason == reason::QUEUE_NOT_FOUND;
        // Damage will fail the next call too. But first the caller and the audit trail must learn what was done.
        let is_damage = failure.kind == ErrorKind::Corrupt;
        (passes || is_damage) && (some || self.is_first && failure.kind == ErrorKind::OutcomeUnknown)
    }
}
