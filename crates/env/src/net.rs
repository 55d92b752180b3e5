//! The network between hosts, as the drivers use it. A message may get lost, repeated or reordered, but never damaged.
//!
//! The real implementation is `z4-transport`, which uses TCP; the simulated one is in `z4-sim`.

use z4_types::HostId;

/// A message from one host to another. Urgent ones (heartbeats, votes) do not wait behind large ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// Whether the message is urgent.
    pub urgent: bool,
    /// The content, in a format that only the sender and the receiver know.
    pub body: Vec<u8>,
}

/// Sends messages between hosts. Raft can cope with lost messages, so a full queue drops them instead of making the
/// caller wait.
pub trait PeerNetwork: Send {
    /// Queues `frame` for the host `to`. Returns false if the queue was full and the message was dropped.
    fn send(&mut self, to: &HostId, frame: Frame) -> bool;
}
