//! What the driver has to do next, and when a message may be sent.
//!
//! A vote is a promise, and so is the acknowledgement of an entry. If a crash makes a replica forget its promise, two
//! leaders may be elected, or a committed entry may get lost. So such a message must wait until what it promises is on
//! the disk. There are three kinds of messages:
//!
//! * **Sent at once** ([`Ready::messages`]): appends, heartbeats and snapshots of a leader, and answers to heartbeats.
//!   A leader may send entries before they are on its own disk, because it counts itself only once they are.
//! * **Sent after the write** ([`Ready::after_persist`]): everything else, if this `Ready` has something to write.
//! * **Held back here**: everything else, if this `Ready` has nothing to write but an earlier write is pending. Such a
//!   message may depend on that write; for example, it may acknowledge entries that arrived twice. It comes out as one
//!   of the `messages` after [`Node::persisted`](crate::Node::persisted) was called for the earlier number.
//!
//! So the driver has a simple rule: send `messages` now, and `after_persist` once `number` is durable.
//!
//! There is one exception that the engine does not handle. A replica that is the only voter wins its election before
//! anything is written. If it crashed then, it could lead the same term again and put other entries at the same
//! indexes. So a leader's messages also wait until its *term* is durable.
//!
//! # Invariants
//! - Until the newest number is durable, only messages of the first kind are sent.
//! - `after_persist` is empty if `number` is `None`.
//!
//! Sources: Ongaro's thesis §10.2.1 (a leader writes in parallel); raft-rs 0.7 `raw_node.rs`: `ready`,
//! `advance_append_async`, `on_persist_ready`. In this mode the engine has no "light ready": when our own write
//! advances the commit index, that comes with the next `ready`, messages included.

use std::collections::VecDeque;

use raft::eraftpb::{Message as RaftMessage, MessageType};
use z4_types::{HardState, Index, LogEntry};

use crate::message::{Message, SnapshotMeta};

/// What the driver has to do now, in this order. See the crate's essay.
#[derive(Debug, Default)]
pub struct Ready {
    /// Messages to send at once.
    pub messages: Vec<Message>,
    /// A received snapshot. Install its data, and drop committed entries of earlier `Ready`s that are not applied
    /// yet. The log record of this `Ready` must also remove the log from the snapshot's index on. All of this must
    /// happen before `number` is reported as durable.
    pub snapshot: Option<SnapshotMeta>,
    /// Pass this to [`Node::persisted`](crate::Node::persisted) once `snapshot`, `hard_state` and `entries` are
    /// durable. `None` means that there is nothing to write. If you write several at once, report only the newest
    /// number.
    pub number: Option<u64>,
    /// The hard state to write, in one record with `entries`. Its commit index matters too: a replica that has an entry
    /// proposed under a new membership must also know durably that the old membership was replaced.
    pub hard_state: Option<HardState>,
    /// Entries to write. They replace existing ones with the same or a higher index.
    pub entries: Vec<LogEntry>,
    /// Messages to send once `number` is durable.
    pub after_persist: Vec<Message>,
    /// Entries to apply, in order. A majority has them on disk, and so does this replica.
    pub committed: Vec<LogEntry>,
    /// Reads that can be answered once their index is applied.
    pub reads: Vec<ReadState>,
}

/// A read for which a quorum has confirmed that this replica is still the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadState {
    /// The context that was passed to [`Node::read_index`](crate::Node::read_index).
    pub context: u64,
    /// The read can be answered as soon as the entry with this index is applied.
    pub index: Index,
}

/// Decides when each message may be sent; see the module's essay.
#[derive(Default)]
pub(crate) struct Outbox {
    /// The newest [`Ready::number`] whose data is not durable yet, or 0.
    unpersisted: u64,
    /// The newest [`Ready::number`] whose data has a new term or vote that is not durable yet, or 0.
    promise: u64,
    /// Messages that are held back, each with the [`Ready::number`] that has to be durable first.
    held: VecDeque<(u64, Vec<Message>)>,
    /// Messages that can go out with the next `Ready`.
    released: Vec<Message>,
}

impl Outbox {
    /// Puts the messages from raft-rs into the lists of `out`: to be sent at once, or once its data is durable.
    /// `promises` says whether `out` has a new term or vote to write.
    pub(crate) fn route(
        &mut self,
        out: &mut Ready,
        promises: bool,
        at_once: Vec<RaftMessage>,
        after_persist: Vec<RaftMessage>,
    ) {
        if let Some(number) = out.number {
            self.unpersisted = number;
            if promises {
                self.promise = number;
            }
        }
        out.messages = std::mem::take(&mut self.released);
        let mut later = Vec::new();
        for message in at_once {
            let to = if self.promise == 0 { &mut out.messages } else { &mut later };
            to.push(Message(message));
        }
        for message in after_persist {
            let free = self.unpersisted == 0 || message.get_msg_type() == MessageType::MsgHeartbeatResponse;
            let to = if free { &mut out.messages } else { &mut later };
            to.push(Message(message));
        }
        if out.number.is_some() {
            out.after_persist = later;
        } else if !later.is_empty() {
            self.held.push_back((self.unpersisted, later));
        }
    }

    /// Records that the data of every [`Ready`] up to `number` is durable, and releases the messages that waited
    /// for it.
    pub(crate) fn persisted(&mut self, number: u64) {
        assert!(number <= self.unpersisted, "only a number that was handed out can be durable");
        if number == self.unpersisted {
            self.unpersisted = 0;
        }
        if number >= self.promise {
            self.promise = 0;
        }
        while self.held.front().is_some_and(|(wait, _)| *wait <= number) {
            let (_, messages) = self.held.pop_front().expect("looked at above");
            self.released.extend(messages);
        }
    }

    /// Returns whether the data of every [`Ready`] so far is durable.
    pub(crate) fn is_persisted(&self) -> bool {
        self.unpersisted == 0
    }

    pub(crate) fn has_released(&self) -> bool {
        !self.released.is_empty()
    }
}
