//! What the leader does about consumers and watchers when buckets leave or arrive.
//!
//! To a consumer, a move looks like a change of leader. Its stream ends, it connects again and lists the leases that it
//! holds, and it keeps them if it is back within two seconds (`owners.rs`).

use z4_types::{BucketId, BucketSet};

use super::TaskShard;
use crate::error::Error;

impl TaskShard {
    /// Handles a log entry that has closed or opened buckets. `before` are those that were closed before it.
    pub(super) fn buckets_changed(&mut self, before: &BucketSet) {
        let closed = self.machine.move_state().closed;
        for (id, bucket) in self.consumers.in_buckets(&closed) {
            self.owners.forget(id);
            if let Some(mut consumer) = self.consumers.close(id) {
                consumer.sink.closed(Error::BucketMoved(bucket));
            }
        }
        self.watchers.close_buckets(&closed);
        let opened = before.without(&closed);
        // Their totals jump from zero to what they were, which is no activity.
        self.activity.forget(|queue| opened.contains(BucketId::of(queue)));
        if opened.intersection(&self.machine.used_buckets()) != BucketSet::NONE {
            self.owners.expect_strangers();
        }
    }
}
