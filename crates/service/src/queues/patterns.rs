//! Tells callers who give a pattern, such as `mail/*`, where the name of one queue belongs.
//!
//! Roles, policies and our clients' consumers take patterns, so people expect it of every call. But `mail/*` is also a
//! valid name. So we object only if there is no such queue.

use z4_types::{BucketId, ErrorKind, Failure, QueueName, reason};

use super::{QueueApi, SETUP};
use crate::refusals::pattern_advice;

impl QueueApi<'_> {
    /// Refuses a pattern. This is for calls that take a queue which does not exist for an empty one. The caller has
    /// checked the rights.
    pub(crate) async fn refuse_pattern(self, queue: &QueueName) -> Result<(), Failure> {
        let Some(advice) = pattern_advice(queue) else { return Ok(()) };
        // In a box, so that the futures of all other calls stay small.
        match Box::pin(self.0.ask(BucketId::of(queue), &SETUP, queue.clone())).await {
            Err(failure) if failure.kind == ErrorKind::NotFound => {
                Err(Failure::invalid("queue", reason::QUEUE_NAME_INVALID, advice))
            }
            found => found.map(drop),
        }
    }
}
