//! Etags of queues and schedules: numbers that tell whether something has changed.
//!
//! A caller reads an etag, and later says "change this only if it still has etag 7". Each change increases the
//! etag by one.
//!
//! Suppose that a queue is deleted and created again under the same name. If its etags started from 1 again, a
//! caller could mistake the new queue for the old one. So the bucket remembers the highest etag of anything that
//! was deleted, and new queues and schedules start above it. Etag 0 means that nothing was ever set.
//!
//! # Not here
//! - Etags of tasks. They can start from 0, because task ids are never used twice.

use z4_types::PlantedBug;

use crate::bucket::Bucket;

impl Bucket {
    /// Returns the next etag for a thing that has changed. `before` is its current etag, or 0 if it is new.
    pub(crate) fn etag_after(&self, before: u64) -> u64 {
        let is_first = before == 0 && !PlantedBug::EtagUsedAgain.is_on();
        if is_first { self.meta.spent_etag + 1 } else { before + 1 }
    }

    /// Notes that something with this etag was deleted, so that a new thing with the same name gets a higher one.
    pub(crate) fn spend_etag(&mut self, etag: u64) {
        self.meta.spent_etag = self.meta.spent_etag.max(etag);
    }
}
