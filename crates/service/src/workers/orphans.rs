//! The sessions on this host that keep the waiting acks of a broken stream (ADR-0092).
//!
//! Such a session normally learns from a leader that its worker has reconnected. But its acks can take so much memory
//! that this host refuses the new stream, which then never reaches a leader. So a new stream ends it directly.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Identifies one of a worker's streams. The field order sorts each worker's streams together, by age.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StreamId {
    pub(super) user: u64,
    pub(super) worker: String,
    pub(super) epoch: u32,
}

/// The orphaned sessions by stream. Removing an entry signals to its session that the worker has reconnected.
#[derive(Default)]
pub(crate) struct OrphanedSessions(Mutex<BTreeMap<StreamId, oneshot::Sender<()>>>);

struct Registration<'a>(&'a OrphanedSessions, &'a StreamId);

impl OrphanedSessions {
    /// Waits until the worker of a stream opens a newer one on this host.
    pub(super) async fn until_reconnected(&self, stream: &StreamId) {
        let (sender, dropped) = oneshot::channel();
        self.0.lock().insert(stream.clone(), sender);
        let _registration = Registration(self, stream);
        _ = dropped.await;
    }

    /// Ends the sessions of the same worker's earlier streams.
    pub(super) fn end_older_than(&self, stream: &StreamId) {
        let first = StreamId { epoch: 0, ..stream.clone() };
        self.0.lock().extract_if(&first..stream, |_, _| true).for_each(drop);
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let Self(sessions, stream) = self;
        sessions.0.lock().remove(stream);
    }
}
