//! Calls to shards that run a state machine of the trait [`z4_machine::Apply`]: propose a command, ask a question,
//! watch for changes.
//!
//! Proposals and normal questions work on every host. They are passed on to the leader, and repeated if it is
//! lost. Stale questions and watches use the replica on this host. They see the state at one entry of the log,
//! which may be a little behind the leader.
//!
//! # Example
//! Follow the state of a shard without missing a change:
//! ```no_run
//! # use z4_host::{Error, Handle, News};
//! # use z4_types::ShardId;
//! # async fn follow(handle: Handle, shard: ShardId) -> Result<(), Error> {
//! let mut watch = handle.watch(shard, None).await?;
//! loop {
//!     match watch.next().await? {
//!         // This comes first, and again if events were missed: read the whole state, then continue from there.
//!         News::Missed(index) => {
//!             let state = handle.query_stale(shard, "all", index).await?;
//!             watch.skip_to(state.index);
//!             println!("the state is {:?}", state.bytes);
//!         }
//!         News::Events { events, .. } => println!("then these changes came: {events:?}"),
//!     }
//! }
//! # }
//! ```

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use tokio::sync::oneshot;
use z4_multiraft::{Answer, FeedCursor, News};
use z4_types::{Index, RequestId, ShardId};

use super::stale::applied;
use super::{Handle, REQUEST_OVERHEAD, WATCHERS_MAX};
use crate::budget::Permit;
use crate::error::{Error, RETRY_AFTER};
use crate::machine::HostMachine;
use crate::machine_calls::{Attempts, Request};

/// Receives the events of a shard from the replica on this host. The documentation of [`Handle::watch`] has more.
pub struct Watch {
    handle: Handle,
    shard: ShardId,
    place: FeedCursor,
}

impl Handle {
    /// Runs a command on the state machine of a shard, and returns its answer. If the leader is lost, the command
    /// is repeated at the next leader for some seconds. It takes effect only once all the same. Dropping the
    /// future does not cancel the command.
    ///
    /// # Errors
    /// - `NotLeader`: there was no leader. Nothing was done.
    /// - `Overloaded`, `DiskFull`, `Stopping`, `NotJoined`, `Removed`, `NoSuchShard`: nothing was done.
    /// - `Unknown`: the command may have been executed. Set [`Request::id`] if you want to be able to repeat the
    ///   call and find out.
    /// - `AnswerNotKept`: this id was used before. The command was executed then, but its answer was too long to
    ///   be kept.
    /// - `Peer`: an error from the host that leads the shard.
    pub async fn propose(&self, shard: ShardId, request: impl Into<Request> + Send) -> Result<Answer, Error> {
        let mut request = request.into();
        // An entry that the registry cannot read would stop every host, and again after each restart.
        if shard == crate::registry_shard::SHARD && z4_registry::Command::decode(&request.command).is_err() {
            return Err(Error::BadCall("shard 0 is the registry; use Handle::change to change it".into()));
        }
        let held = self.hold(&request)?;
        if let Some(cluster) = &self.shared.cluster {
            return cluster.propose(shard, request, held).await;
        }
        let machines = &self.shared.machines;
        request.id.get_or_insert_with(|| machines.request_id());
        let mut attempts = Attempts::new(&*machines.clock);
        loop {
            match machines.propose(shard, request.clone(), held.clone()).await {
                Err(error) => attempts.again(error).await?,
                answer => return answer,
            }
        }
    }

    /// Returns a new request id, for a caller that wants to repeat a proposal itself.
    #[must_use]
    pub fn request_id(&self) -> RequestId {
        self.shared.machines.request_id()
    }

    /// Asks the state machine of a shard. The read is linearizable: the answer includes every command that was answered
    /// before this call.
    ///
    /// # Errors
    /// As [`Handle::propose`], but never `Unknown`. `Storage` if a read that takes long fails.
    pub async fn query(&self, shard: ShardId, question: impl Into<Bytes> + Send) -> Result<Answer, Error> {
        let question = question.into();
        let held = Some(Arc::new(self.permit(question.len())?));
        match &self.shared.cluster {
            Some(cluster) => cluster.query(shard, question, held).await,
            None => self.shared.machines.query(shard, question, held).await,
        }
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
    ) -> Result<Answer, Error> {
        let question = question.into();
        let held = Some(Arc::new(self.permit(question.len())?));
        self.shared.machines.query_stale(shard, question, at_least, held).await
    }

    /// Watches a shard through the replica on this host. `heard` is the last entry whose events the watcher has
    /// received, perhaps from another host. Use None for a new watcher.
    ///
    /// Few events are kept for slow watchers. So the first news, and any later one, can be [`News::Missed`]. Read
    /// the state then, and continue with [`Watch::skip_to`].
    ///
    /// # Errors
    /// `NoReplica`, `NoSuchShard`, `Overloaded`, `Stopping`, `NotJoined`, `Removed`.
    pub async fn watch(&self, shard: ShardId, heard: Option<Index>) -> Result<Watch, Error> {
        self.refuse_if_idle()?;
        let (sender, feed) = oneshot::channel();
        self.shared.runner.look(move |driver| {
            let feed = applied(driver, shard, Index(0)).and_then(|(_, shown)| match shown.machine {
                HostMachine::Other(machine) => Ok(Arc::clone(machine.feed())),
                HostMachine::Tasks(_) => Err(Error::NoSuchShard(shard)),
            });
            drop(sender.send(feed));
        });
        let feed = feed.await.unwrap_or(Err(Error::Stopping))?;
        if self.shared.watchers.fetch_add(1, Relaxed) >= WATCHERS_MAX {
            self.shared.watchers.fetch_sub(1, Relaxed);
            return Err(Error::Overloaded(RETRY_AFTER));
        }
        Ok(Watch { handle: self.clone(), shard, place: feed.watch(heard) })
    }

    /// Reserves memory for a request.
    fn hold(&self, request: &Request) -> Result<Option<Arc<Permit>>, Error> {
        self.refuse_if_idle()?;
        let (budget, bytes) = (&self.shared.budget, request.command.len() + REQUEST_OVERHEAD);
        let permit = if request.grows { budget.take(bytes) } else { budget.take_freeing(bytes) };
        permit.map(|permit| Some(Arc::new(permit))).ok_or(Error::Overloaded(RETRY_AFTER))
    }
}

impl Watch {
    /// Waits for the next news. Dropping the future loses nothing.
    ///
    /// # Errors
    /// `NoReplica` if the replica was removed from this host: continue on another one. `Stopping`.
    pub async fn next(&mut self) -> Result<News, Error> {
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

impl Drop for Watch {
    fn drop(&mut self) {
        self.handle.shared.watchers.fetch_sub(1, Relaxed);
    }
}
