//! Answers a call to a state machine with the replica on this host, whether the caller is here or on another host.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use z4_multiraft::{FeedCursor, FeedUpdate, ProposalMode, QUERY_ANSWERS_BYTES_MAX};
use z4_types::{Index, RequestId, ShardId};

use super::{LocalReplicas, applied};
use crate::error::Error;
use crate::machine::HostMachine;
use crate::peer_requests::{EntryEvents, MachineAnswer, MachineOperation, ProposeRequest, Query};
use crate::pool::{ClaimPurpose, PoolClaim, PoolPermit};
use crate::request::CommandRequest;

/// How long a replica waits for new events before it answers that there are none.
pub(crate) const EVENTS_WAIT: Duration = Duration::from_secs(2);

/// How many entries' events are taken from the feed for one answer.
const NEWS_MAX: usize = 1_024;
/// The pauses of a stale read whose replica is behind, milliseconds. Followers are usually one message behind, so a
/// short wait is cheaper than asking a replica that is farther away.
const BEHIND_PAUSES_MS: [u64; 8] = [1, 1, 2, 4, 8, 16, 32, 64];

impl LocalReplicas {
    /// Reserves the memory for a call. Changes of the registry need none, because they must work however busy a host
    /// is.
    pub(crate) fn reserve_for(
        &self,
        claim: PoolClaim,
        shard: ShardId,
        wanted: &MachineOperation,
    ) -> Result<Option<Arc<PoolPermit>>, Error> {
        match wanted {
            MachineOperation::Propose(_) if shard == ShardId(0) => Ok(None),
            MachineOperation::Propose(propose) => {
                let purpose = if propose.grows { ClaimPurpose::Load } else { ClaimPurpose::Ack };
                self.reserve(claim.to(purpose), propose.command.len()).map(Some)
            }
            MachineOperation::Query(query) | MachineOperation::OpenStream(query) => {
                self.reserve(claim, query.questions.iter().map(Bytes::len).sum()).map(Some)
            }
            MachineOperation::Events(_) => self.reserve(claim, 0).map(Some),
            // Open streams have limits of their own.
            MachineOperation::ReadStream(_)
            | MachineOperation::KeepStream(_)
            | MachineOperation::CloseStream(_) => Ok(None),
        }
    }

    /// Makes one attempt to answer a call with the replica on this host.
    pub(crate) async fn serve(
        &self,
        shard: ShardId,
        wanted: MachineOperation,
        held: Option<Arc<PoolPermit>>,
    ) -> Result<MachineAnswer, Error> {
        let (index, answers, entries) = match wanted {
            MachineOperation::Propose(ProposeRequest {
                command,
                grows,
                id_high,
                id_low,
                batch,
                at_commit,
            }) => {
                let id = Some(RequestId(u128::from(id_high) << 64 | u128::from(id_low)));
                let answer = self
                    .propose(
                        ProposalMode { batch, at_commit },
                        shard,
                        CommandRequest { command, grows, id },
                        held,
                    )
                    .await?;
                (answer.index, vec![answer.bytes], Vec::new())
            }
            MachineOperation::Query(query) => {
                let (index, answers) = Box::pin(self.serve_query(shard, query, held)).await?;
                (index, answers, Vec::new())
            }
            MachineOperation::Events(after) => {
                let (index, entries) = Box::pin(self.serve_events(shard, Index(after))).await?;
                (index, Vec::new(), entries)
            }
            MachineOperation::OpenStream(query) => return Box::pin(self.open_stream(shard, query)).await,
            MachineOperation::ReadStream(place) => return Box::pin(self.streams.read(shard, place)).await,
            MachineOperation::KeepStream(id) => {
                return self.streams.keep(id).map(|_| MachineAnswer::default());
            }
            MachineOperation::CloseStream(id) => {
                self.streams.close(id);
                return Ok(MachineAnswer::default());
            }
        };
        let term = self.runner.leaders().of(shard).map_or(0, |leader| leader.term.0);
        Ok(MachineAnswer { index: index.0, term, answers, entries, ..MachineAnswer::default() })
    }

    async fn serve_query(
        &self,
        shard: ShardId,
        Query { questions, stale }: Query,
        held: Option<Arc<PoolPermit>>,
    ) -> Result<(Index, Vec<Bytes>), Error> {
        let mut pauses = BEHIND_PAUSES_MS.into_iter();
        let (index, answers) = loop {
            match (self.query(shard, questions.clone(), stale.map(Index), held.clone()).await, pauses.next())
            {
                (Err(Error::Behind { .. }), Some(pause)) => sleep(Duration::from_millis(pause)).await,
                (answered, _) => break answered?,
            }
        };
        let bytes: usize = answers.iter().map(Bytes::len).sum();
        if bytes > QUERY_ANSWERS_BYTES_MAX {
            return Err(Error::BadCall(format!(
                "the responses exceed the limit of {QUERY_ANSWERS_BYTES_MAX} bytes; request less at a time"
            )));
        }
        Ok((index, answers))
    }

    /// Returns events from the feed in memory, or from the rows if the feed does not reach back far enough.
    async fn serve_events(&self, shard: ShardId, after: Index) -> Result<(Index, Vec<EntryEvents>), Error> {
        let mut place =
            self.on_driver(shard, move |machine, _| Ok(machine.feed().watch(Some(after)))).await?;
        let (news, applied) = match timeout(EVENTS_WAIT, poll_fn(|context| place.poll_next(context))).await {
            Ok(Some(first @ FeedUpdate::Events { .. })) => (with_following(first, &mut place), after),
            Ok(Some(FeedUpdate::Missed(_))) => {
                self.on_driver(shard, move |machine, store| {
                    Ok((machine.history(store, after)?, store.meta().applied))
                })
                .await?
            }
            Ok(None) => return Err(Error::NoReplica(shard)),
            // This replica may be cut off, and the others may have news.
            Err(_) if self.elected(shard).is_none() || self.is_cut_off() => {
                return Err(Error::NotLeader(shard));
            }
            Err(_) => (Vec::new(), after),
        };
        let index = match news.last() {
            Some(FeedUpdate::Events { index, .. }) => *index,
            Some(FeedUpdate::Missed(_)) => after,
            None => applied.max(after),
        };
        let entries = news.into_iter().map(|news| match news {
            FeedUpdate::Events { index, events } => EntryEvents { index: index.0, events: events.to_vec() },
            FeedUpdate::Missed(index) => EntryEvents { index: index.0, events: Vec::new() },
        });
        Ok((index, entries.collect()))
    }

    /// Looks at a replica on the driver's thread. A replica that has stopped or hangs counts as missing: it would
    /// make a watcher believe that nothing happens.
    async fn on_driver<T: Send + 'static>(
        &self,
        shard: ShardId,
        look: impl FnOnce(&z4_multiraft::ReplicatedMachine, &z4_store::ShardStore) -> Result<T, Error>
        + Send
        + 'static,
    ) -> Result<T, Error> {
        let look = move |driver: &mut _| {
            let (_, shown) = applied(driver, shard, Index(0))?;
            let HostMachine::Other(machine) = shown.machine else { return Err(Error::NoReplica(shard)) };
            look(machine, shown.store)
        };
        self.look_at(shard, look).await?
    }
}

/// Returns `first` and the events that are waiting behind it.
fn with_following(first: FeedUpdate, place: &mut FeedCursor) -> Vec<FeedUpdate> {
    let mut news = vec![first];
    while news.len() < NEWS_MAX
        && let Poll::Ready(Some(next @ FeedUpdate::Events { .. })) =
            place.poll_next(&mut Context::from_waker(Waker::noop()))
    {
        news.push(next);
    }
    news
}
