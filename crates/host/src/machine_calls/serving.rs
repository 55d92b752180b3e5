//! Answers a [`Call`] with the replica on this host, whether the caller is here or on another host.
//!
//! # Not here
//! - Choosing the replica, and trying the next one: `handle/routing.rs`.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use z4_multiraft::{Answer, FeedCursor, News, pack, unpack};
use z4_types::{Index, ShardId};

use super::{MachineCalls, Request, storage};
use crate::budget::Permit;
use crate::error::Error;
use crate::handle::applied;
use crate::machine::HostMachine;
use crate::shard_call::{Call, EVENTS_WAIT, encode_news};

/// The answers to the questions of one call can have this many bytes together.
const ANSWERS_BYTES_MAX: usize = 16 << 20;
/// How many entries' events are taken from the feed for one answer.
const NEWS_MAX: usize = 1_024;
/// The pauses of a stale read whose replica is behind, milliseconds. Followers are usually one message behind, so a
/// short wait is cheaper than asking a replica that is farther away.
const BEHIND_PAUSES_MS: [u64; 8] = [1, 1, 2, 4, 8, 16, 32, 64];

impl MachineCalls {
    /// Makes one attempt to answer `call` with the replica on this host.
    pub(crate) async fn serve(
        &self,
        shard: ShardId,
        call: Call,
        held: Option<Arc<Permit>>,
    ) -> Result<Answer, Error> {
        match call {
            Call::Propose { mode, grows, id, command } => {
                self.propose_as(mode, shard, Request { command, grows, id: Some(id) }, held).await
            }
            Call::Query { stale, questions } => self.serve_query(shard, stale, questions, held).await,
            Call::Events { after } => self.serve_events(shard, after).await,
        }
    }

    async fn serve_query(
        &self,
        shard: ShardId,
        stale: Option<Index>,
        questions: Bytes,
        held: Option<Arc<Permit>>,
    ) -> Result<Answer, Error> {
        let mut pauses = BEHIND_PAUSES_MS.into_iter();
        let (index, answers) = loop {
            let questions = unpack(questions.clone()).ok_or_else(Error::unreadable)?;
            match (self.query_many(shard, questions, stale, held.clone()).await, pauses.next()) {
                (Err(Error::Behind { .. }), Some(pause)) => sleep(Duration::from_millis(pause)).await,
                (answered, _) => break answered?,
            }
        };
        let bytes: usize = answers.iter().map(Bytes::len).sum();
        if bytes > ANSWERS_BYTES_MAX {
            return Err(Error::BadCall(format!(
                "the answers have {bytes} bytes, but at most {ANSWERS_BYTES_MAX} are allowed; ask for less at a time"
            )));
        }
        Ok(Answer { index, bytes: pack(answers) })
    }

    /// Returns events from the feed in memory, or from the rows if the feed does not reach back far enough.
    async fn serve_events(&self, shard: ShardId, after: Index) -> Result<Answer, Error> {
        let mut place =
            self.on_driver(shard, move |machine, _| Ok(machine.feed().watch(Some(after)))).await?;
        let (news, applied) = match timeout(EVENTS_WAIT, poll_fn(|context| place.poll_next(context))).await {
            Ok(Some(first @ News::Events { .. })) => (with_following(first, &mut place), after),
            Ok(Some(News::Missed(_))) => {
                self.on_driver(shard, move |machine, store| {
                    Ok((machine.history(store, after).map_err(storage)?, store.meta().applied))
                })
                .await?
            }
            Ok(None) => return Err(Error::NoReplica(shard)),
            // This replica may be cut off, and the others may have news.
            Err(_) if self.runner.leaders().of(shard).is_none_or(|leader| leader.replica == 0) => {
                return Err(Error::NotLeader(shard));
            }
            Err(_) => (Vec::new(), after),
        };
        let index = match news.last() {
            Some(News::Events { index, .. }) => *index,
            Some(News::Missed(_)) => after,
            None => applied.max(after),
        };
        Ok(Answer { index, bytes: encode_news(&news) })
    }

    /// Looks at a replica on the driver's thread. A replica that has stopped or hangs counts as missing: it would
    /// make a watcher believe that nothing happens.
    async fn on_driver<T: Send + 'static>(
        &self,
        shard: ShardId,
        look: impl FnOnce(&z4_multiraft::Replicated, &z4_store::ShardStore) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (reply, found) = oneshot::channel();
        self.runner.look(move |driver| {
            let is_stuck = driver.is_stopped(shard);
            drop(reply.send(applied(driver, shard, Index(0)).and_then(|(_, shown)| match shown.machine {
                HostMachine::Other(machine) if !is_stuck => look(machine, shown.store),
                _ => Err(Error::NoReplica(shard)),
            })));
        });
        found.await.unwrap_or(Err(Error::Stopping))
    }
}

/// Returns `first` and the events that are waiting behind it.
fn with_following(first: News, place: &mut FeedCursor) -> Vec<News> {
    let mut news = vec![first];
    while news.len() < NEWS_MAX
        && let Poll::Ready(Some(next @ News::Events { .. })) =
            place.poll_next(&mut Context::from_waker(Waker::noop()))
    {
        news.push(next);
    }
    news
}
