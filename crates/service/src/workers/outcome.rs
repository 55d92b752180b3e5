//! A run's outcome, and the memory that it takes until it is stored.
//!
//! Most outcomes are stored right away, so they stay in their request's buffer. During a burst, or if an ack has to
//! wait for room, we copy the outcome to the pool `stream_bytes`, where it is *kept*. If that pool is low, a waiting
//! ack is *shed* instead: we hold on to its lease, and the worker resends the ack on its next stream.
//!
//! Sources: ADR-0092.

use std::sync::Arc;

use bytes::Bytes;
use z4_host::PoolPermit;
use z4_tasks::command::{AttemptReport, LeaseVerdict};
use z4_types::DurationMs;

/// How a run has ended.
#[derive(Clone)]
pub(super) struct Outcome {
    pub(super) verdict: LeaseVerdict,
    pub(super) report: AttemptReport,
    memory: OutcomeMemory,
}

#[derive(Clone)]
enum OutcomeMemory {
    InRequest { _permit: Arc<dyn Send + Sync> },
    Kept { _permit: Arc<PoolPermit> },
    Shed,
}

impl Outcome {
    pub(super) fn new(verdict: LeaseVerdict, report: AttemptReport, request: Arc<dyn Send + Sync>) -> Self {
        Self { verdict, report, memory: OutcomeMemory::InRequest { _permit: request } }
    }

    pub(super) fn is_in_request(&self) -> bool {
        matches!(self.memory, OutcomeMemory::InRequest { .. })
    }

    /// Returns whether it has a result or follow-ups. Other outcomes are small, so shedding them would gain nothing.
    pub(super) fn has_contents(&self) -> bool {
        matches!(self.verdict, LeaseVerdict::AckWith { .. } | LeaseVerdict::AckThen { .. })
    }

    pub(super) fn is_shed(&self) -> bool {
        matches!(self.memory, OutcomeMemory::Shed)
    }

    /// Copies the result and the payloads. As slices, they would keep the whole buffer of their request alive.
    pub(super) fn keep(&mut self, permit: PoolPermit) {
        let detach = |bytes: &mut Bytes| *bytes = Bytes::copy_from_slice(bytes);
        if let LeaseVerdict::AckWith { result } | LeaseVerdict::AckThen { result, .. } = &mut self.verdict {
            detach(result);
        }
        if let LeaseVerdict::AckThen { follow_ups, .. } = &mut self.verdict {
            follow_ups.iter_mut().for_each(|follow_up| detach(&mut follow_up.task.payload));
        }
        self.memory = OutcomeMemory::Kept { _permit: Arc::new(permit) };
    }

    /// Frees the ack's memory by replacing it with a release, which we store only if the worker says goodbye.
    pub(super) fn shed(&mut self) {
        let verdict = LeaseVerdict::Release { delay: DurationMs(0) };
        *self = Self { verdict, report: AttemptReport::default(), memory: OutcomeMemory::Shed };
    }
}
