//! Calls to shards that run a state machine of the trait [`z4_machine::RowMachine`]: propose a command, ask a question,
//! watch for changes.
//!
//! Proposals and normal questions work on every host. They are passed on to the leader, and repeated if it is
//! lost. Stale questions and watches use the replica on this host. They see the state at one entry of the log,
//! which may be a little behind the leader.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;
use z4_multiraft::{FeedCursor, FeedUpdate, MachineResponse};
use z4_types::{Index, ShardId};

use super::HostHandle;
use crate::error::{Error, RETRY_AFTER};
use crate::local::applied;
use crate::machine::HostMachine;
use crate::request::CommandRequest;

/// Receives the events of a shard from the replica on this host. The documentation of [`HostHandle::watch`] has more.
pub struct EventWatch {
    handle: HostHandle,
    shard: ShardId,
    place: FeedCursor,
    _counted: OwnedSemaphorePermit,
}

impl HostHandle {
    /// Runs a command on the state machine of a shard, and returns its answer. If the leader is lost, the command
    /// is repeated at the next leader for some seconds. It takes effect only once all the same. Dropping the
    /// future does not cancel the command.
    ///
    /// # Errors
    /// - `NotLeader`: there was no leader. Nothing was done.
    /// - `Overloaded`, `DiskFull`, `Stopping`, `NotJoined`, `Removed`, `NoSuchShard`: nothing was done.
    /// - `Unknown`: the command may have been executed. Set [`CommandRequest::id`] if you want to be able to repeat the
    ///   call and find out.
    /// - `AnswerNotKept`: this id was used before. The command was executed then, but its answer was too long to
    ///   be kept.
    /// - `Peer`: an error from the host that leads the shard.
    pub async fn propose(
        &self,
        shard: ShardId,
        request: impl Into<CommandRequest> + Send,
    ) -> Result<MachineResponse, Error> {
        self.router().propose_with_retries(shard, request.into()).await
    }

    /// Asks the state machine of a shard. The read is linearizable: the answer includes every command that was answered
    /// before this call.
    ///
    /// # Errors
    /// As [`HostHandle::propose`], but never `Unknown`. `Storage` if a read that takes long fails.
    pub async fn query(
        &self,
        shard: ShardId,
        question: impl Into<Bytes> + Send,
    ) -> Result<MachineResponse, Error> {
        self.router().query_with_retries(shard, question.into()).await
    }

    /// Asks the replica on this host. This works without a leader, but the answer can be old. The replica must
    /// have applied the entry `at_least`; use `Index(0)` if any state will do.
    ///
    /// # Errors
    /// `NoReplica`, `Behind`, `NoSuchShard`, `Overloaded`, `Stopping`, `NotJoined`, `Removed`, `Storage`.
    pub async fn query_stale(
        &self,
        shard: ShardId,
        question: impl Into<Bytes> + Send,
        at_least: Index,
    ) -> Result<MachineResponse, Error> {
        self.refuse_if_idle()?;
        let (local, question) = (&self.router().local, question.into());
        let held = local.reserve(crate::PoolClaim::NO_USER, question.len())?;
        let (index, mut answers) = local.query(shard, vec![question], Some(at_least), Some(held)).await?;
        Ok(MachineResponse { index, bytes: answers.pop().expect("each question has an answer") })
    }

    /// Watches a shard through the replica on this host. `heard` is the last entry whose events the watcher has
    /// received, perhaps from another host. Use None for a new watcher.
    ///
    /// Few events are kept for slow watchers. So the first news, and any later one, can be [`FeedUpdate::Missed`]. Read
    /// the state then, and continue with [`EventWatch::skip_to`].
    ///
    /// # Errors
    /// `NoReplica`, `NoSuchShard`, `Overloaded`, `Stopping`, `NotJoined`, `Removed`.
    pub async fn watch(&self, shard: ShardId, heard: Option<Index>) -> Result<EventWatch, Error> {
        self.refuse_if_idle()?;
        let feed = self.router().local.look_at(shard, move |driver| {
            match applied(driver, shard, Index(0))?.1.machine {
                HostMachine::Other(machine) => Ok(Arc::clone(machine.feed())),
                HostMachine::Native(_) => Err(Error::NoSuchShard(shard)),
            }
        });
        let feed = feed.await??;
        let counted = Arc::clone(&self.shared.watchers)
            .try_acquire_owned()
            .map_err(|_| Error::Overloaded(RETRY_AFTER))?;
        Ok(EventWatch { handle: self.clone(), shard, place: feed.watch(heard), _counted: counted })
    }
}

impl EventWatch {
    /// Waits for the next news. Dropping the future loses nothing.
    ///
    /// # Errors
    /// `NoReplica` if the replica was removed from this host: continue on another one. `Stopping`.
    pub async fn next(&mut self) -> Result<FeedUpdate, Error> {
        let news = poll_fn(|context| self.place.poll_next(context)).await;
        news.ok_or_else(|| {
            if self.handle.is_stopping() { Error::Stopping } else { Error::NoReplica(self.shard) }
        })
    }

    /// Skips the events of all entries up to `index`, because the caller has read the state at that entry.
    pub fn skip_to(&mut self, index: Index) {
        self.place.skip_to(index);
    }
}
