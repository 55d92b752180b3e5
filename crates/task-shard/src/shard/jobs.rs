//! Tells the leader's background work which buckets have outgoing rows or batches (`leader_jobs/jobs.rs` in
//! `z4-service`).
//!
//! That work waits here, as a long poll does. So a shard without either costs nothing.

use z4_host::{Error, ReplySender};
use z4_types::{BucketId, BucketSet};

/// Whoever waits for the buckets with new work.
#[derive(Default)]
pub(super) struct JobWaiters {
    waiting: Option<ReplySender<BucketSet>>,
    /// The buckets that it has not been told of yet.
    news: BucketSet,
}

impl JobWaiters {
    pub(super) fn wait(&mut self, reply: ReplySender<BucketSet>) {
        self.waiting = Some(reply);
        self.wake([]);
    }

    pub(super) fn wake(&mut self, buckets: impl IntoIterator<Item = BucketId>) {
        for bucket in buckets {
            self.news = self.news.union(&bucket.into());
        }
        if let Some(reply) = self.waiting.take_if(|_| self.news != BucketSet::NONE) {
            reply(Ok(std::mem::take(&mut self.news)));
        }
    }

    pub(super) fn close(&mut self, why: &Error) {
        if let Some(reply) = self.waiting.take() {
            reply(Err(why.clone()));
        }
    }
}
