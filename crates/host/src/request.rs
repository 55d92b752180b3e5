//! A command for a state machine, as callers give it to a host.

use bytes::Bytes;
use z4_types::RequestId;

/// A command for the state machine of a shard, and how to treat it.
///
/// ```
/// # use {z4_host::CommandRequest, z4_types::RequestId};
/// let request = CommandRequest::from("add 5").with_id(RequestId(7));
/// assert!(request.grows);
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandRequest {
    /// The command. Only the state machine understands it.
    pub command: Bytes,
    /// Whether the command takes disk space for good. If so, it is refused while the disk is full.
    pub grows: bool,
    /// Proposals with the same id are executed once and get the same answer; another command with that id is
    /// refused. Without an id, this call gets a random one.
    pub id: Option<RequestId>,
}

impl CommandRequest {
    /// Sets the request id. A caller that got no answer can then send the same request again, through any host. A
    /// shard remembers an id for ten minutes, and for at least twenty seconds if it gets very many.
    #[must_use]
    pub fn with_id(mut self, id: RequestId) -> Self {
        self.id = Some(id);
        self
    }

    /// Marks the command as one that does not make the data grow, such as a delete.
    #[must_use]
    pub fn freeing(mut self) -> Self {
        self.grows = false;
        self
    }
}

impl<C: Into<Bytes>> From<C> for CommandRequest {
    /// Returns a request without an id, for a command that takes disk space.
    fn from(command: C) -> Self {
        Self { command: command.into(), grows: true, id: None }
    }
}
