//! The replica's side of a query that answers with a stream.
//!
//! The query runs on a thread of its own, and writes its items into a small buffer, the *pipe*. It blocks while that is
//! full. The reader says how many items it has, and gets those that follow. Items leave the pipe only when the reader
//! has confirmed them in this way, so a read whose answer was lost can simply be repeated.
//!
//! A stream holds a view, which keeps old files and rows from being freed. So it is closed when its reader falls
//! silent, or after an hour. That takes the view away even from a query that hangs.
//!
//! # Invariants
//! - There are at most [`STREAMS_MAX`] pipes, including those whose query has not returned after they were closed.
//! - A stream that lacks an item ends with an error.
//!
//! # Not here
//! - The reader's side: `routing/streams.rs`.
//!
//! Sources: ADR-0047.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;
use z4_multiraft::{AppliedState, ReplicaFault, StreamSink};
use z4_store::ReadView;
use z4_types::{ErrorKind, Index, ShardId};

use super::LocalReplicas;
use crate::error::{Error, RETRY_AFTER};
use crate::machine::HostMachine;
use crate::peer_requests::{MachineAnswer, Query, StreamPlace};

/// How many streams a host serves at a time. Each has a thread and a view. More callers are refused.
const STREAMS_MAX: usize = 32;
/// A query waits while its pipe has this many bytes.
const PIPE_BYTES: usize = 1 << 20;
/// The largest item, bytes. It is the same as for commands and questions.
const ITEM_BYTES_MAX: usize = 4 << 20;
/// How long a read waits for an item before it answers that there is none yet.
const READ_WAIT: Duration = Duration::from_secs(2);
/// A stream is closed if its reader is silent for this long, which is several of its keep-alives.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// A stream is closed after this time in any case, so that a forgotten one does not hold disk space for ever.
const AGE_MAX: Duration = Duration::from_secs(3_600);

/// The open streams of a host.
pub(crate) struct Streams {
    open: Mutex<BTreeMap<u64, OpenStream>>,
    permits: Arc<Semaphore>,
    /// It begins at a random number, so that a reader does not get another's stream after a restart.
    next_id: AtomicU64,
}

struct OpenStream {
    reader: ReadEnd,
    /// Tells the task that would close the stream that the reader is there.
    keep_alive: mpsc::Sender<()>,
}

/// Closes a pipe when it is dropped.
struct ReadEnd(Arc<Pipe>);

/// The buffer between a query and its reader.
pub(crate) struct Pipe {
    state: Mutex<State>,
    has_room: Condvar,
    has_news: Notify,
    _permit: OwnedSemaphorePermit,
}

#[derive(Default)]
struct State {
    has_begun: bool,
    /// The rows that the query reads. Invariant: None once there is an `end`.
    view: Option<Arc<ReadView>>,
    /// How many items the reader has confirmed.
    confirmed: u64,
    /// The items after those, and the memory that they take.
    items: VecDeque<Bytes>,
    bytes: usize,
    /// What follows the last item, once that is known.
    end: Option<End>,
}

enum End {
    Complete,
    Failed(String),
    Closed,
}

impl LocalReplicas {
    /// Makes one attempt to begin a stream at the replica on this host.
    pub(super) async fn open_stream(&self, shard: ShardId, mut query: Query) -> Result<MachineAnswer, Error> {
        let question = query.questions.pop().ok_or_else(Error::unreadable)?;
        let reader = self.streams.new_pipe()?;
        let pipe = Arc::clone(&reader.0);
        let (reply, begun) = oneshot::channel();
        let ask = move |shown: Result<AppliedState<'_, HostMachine>, Error>| match shown {
            Ok(AppliedState { machine: HostMachine::Other(machine), .. }) => machine.ask_for_stream(
                question,
                pipe,
                Box::new(move |found| drop(reply.send(found.map_err(|why| Error::from_unasked(why, shard))))),
            ),
            shown => drop(reply.send(Err(shown.err().unwrap_or(Error::NoSuchShard(shard))))),
        };

        match query.stale.map(Index) {
            Some(at_least) => {
                self.send_stale(shard, at_least, ask);
            }
            None => self.read(
                shard,
                Box::new(move |shown| {
                    ask(shown.map_err(|why| Error::from_refused(why, shard)));
                    Ok(())
                }),
            ),
        }

        let (index, _) = begun.await.unwrap_or(Err(Error::Stopping))?;
        if !reader.0.state.lock().has_begun {
            let what =
                "the state machine has no stream for this query; use `query`, or implement `stream_query`";
            return Err(Error::BadCall(what.into()));
        }
        Ok(MachineAnswer { index: index.0, stream: self.streams.add(reader), ..MachineAnswer::default() })
    }
}

impl Streams {
    pub(super) fn new(random: u64) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(STREAMS_MAX));
        Arc::new(Self { open: Mutex::default(), permits, next_id: random.into() })
    }

    /// Returns the items that follow `place`. There are none if the query is slow.
    pub(super) async fn read(&self, shard: ShardId, place: StreamPlace) -> Result<MachineAnswer, Error> {
        let pipe = self.keep(place.stream)?;
        loop {
            let news = pipe.has_news.notified();
            let page = pipe.page(shard, place.received)?;
            let has_news = page.is_last || !page.answers.is_empty();
            if has_news || timeout(READ_WAIT, news).await.is_err() {
                return Ok(page);
            }
        }
    }

    /// Notes that the reader of a stream is still there.
    pub(super) fn keep(&self, id: u64) -> Result<Arc<Pipe>, Error> {
        let open = self.open.lock();
        let stream = open.get(&id).ok_or_else(closed)?;
        // If the channel is full, it says the same already.
        let _ = stream.keep_alive.try_send(());
        Ok(Arc::clone(&stream.reader.0))
    }

    pub(super) fn close(&self, id: u64) {
        self.open.lock().remove(&id);
    }

    /// Closes all streams and refuses new ones, so that a host that stops does not wait for their threads.
    pub(crate) fn close_all(&self) {
        self.permits.close();
        self.open.lock().clear();
    }

    fn new_pipe(&self) -> Result<ReadEnd, Error> {
        let refused =
            |_| if self.permits.is_closed() { Error::Stopping } else { Error::Overloaded(RETRY_AFTER) };
        Ok(ReadEnd(Arc::new(Pipe {
            state: Mutex::default(),
            has_room: Condvar::new(),
            has_news: Notify::new(),
            _permit: Arc::clone(&self.permits).try_acquire_owned().map_err(refused)?,
        })))
    }

    /// Keeps a pipe open for as long as its reader is heard from. Returns the id of the stream.
    fn add(self: &Arc<Self>, reader: ReadEnd) -> u64 {
        let id = self.next_id.fetch_add(1, Relaxed);
        let (keep_alive, mut heard) = mpsc::channel(1);
        self.open.lock().insert(id, OpenStream { reader, keep_alive });

        let this = Arc::clone(self);
        tokio::spawn(async move {
            let silence = async { while timeout(SILENCE_MAX, heard.recv()).await == Ok(Some(())) {} };
            let _ = timeout(AGE_MAX, silence).await;
            this.close(id);
        });
        id
    }
}

impl Pipe {
    /// Drops the items that the reader has `received`, and returns the others.
    fn page(&self, shard: ShardId, received: u64) -> Result<MachineAnswer, Error> {
        let mut state = self.state.lock();
        while state.confirmed < received
            && let Some(item) = state.items.pop_front()
        {
            state.confirmed += 1;
            state.bytes -= weight(&item);
        }
        self.has_room.notify_one();

        match &state.end {
            // The reader has given this read up long ago, and has made later ones.
            _ if state.confirmed != received => Err(closed()),
            Some(End::Closed) => Err(closed()),
            Some(End::Failed(why)) if state.items.is_empty() => Err(Error::Machine(shard, why.clone())),
            end => Ok(MachineAnswer {
                answers: state.items.iter().cloned().collect(),
                is_last: matches!(end, Some(End::Complete)),
                ..MachineAnswer::default()
            }),
        }
    }

    /// Only the first end counts, because a query may ignore that an item was refused, and return as if all was well.
    fn finish(&self, end: End) {
        let mut state = self.state.lock();
        state.end.get_or_insert(end);
        state.view = None;
        self.has_room.notify_one();
        self.has_news.notify_waiters();
    }
}

impl StreamSink for Pipe {
    fn begin(&self, view: Arc<ReadView>) {
        let mut state = self.state.lock();
        state.has_begun = true;
        state.view = state.end.is_none().then_some(view);
    }

    fn send(&self, item: Bytes) -> Result<(), ReplicaFault> {
        if item.len() > ITEM_BYTES_MAX {
            let bytes = item.len();
            self.finish(End::Failed(format!(
                "an item of a stream has {bytes} bytes, but the limit is {ITEM_BYTES_MAX}"
            )));
        }

        let mut state = self.state.lock();
        self.has_room.wait_while(&mut state, |state| state.end.is_none() && state.bytes >= PIPE_BYTES);
        if state.end.is_some() {
            return Err(ReplicaFault { kind: ErrorKind::Unavailable, what: "the stream was closed".into() });
        }
        state.bytes += weight(&item);
        state.items.push_back(item);
        self.has_news.notify_waiters();
        Ok(())
    }

    fn end(&self, result: Result<(), String>) {
        self.finish(result.map_or_else(End::Failed, |()| End::Complete));
    }
}

impl Drop for ReadEnd {
    fn drop(&mut self) {
        self.0.finish(End::Closed);
    }
}

/// Returns the memory that an item takes. Empty ones must fill the pipe too.
fn weight(item: &Bytes) -> usize {
    item.len() + size_of::<Bytes>()
}

fn closed() -> Error {
    let what = "the stream was closed, because its host stopped or became unreachable, or because it was open for \
         an hour; repeat the query";
    Error::Peer(ErrorKind::Unavailable, what.into())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn opened(streams: &Arc<Streams>) -> (Arc<Pipe>, u64) {
        let reader = streams.new_pipe().expect("there is room");
        (Arc::clone(&reader.0), streams.add(reader))
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_is_closed_when_its_reader_is_silent_and_at_last_in_any_case() {
        let streams = Streams::new(0);
        let (silent, _) = opened(&streams);
        let (kept, id) = opened(&streams);
        for seconds in (7..3_700).step_by(7) {
            tokio::time::sleep(Duration::from_secs(7)).await;
            drop(streams.keep(id));
            assert_eq!(silent.send("a".into()).is_ok(), seconds < 30);
            assert_eq!(kept.send("a".into()).is_ok(), seconds < 3_600);
        }
    }

    #[tokio::test]
    async fn a_read_can_be_repeated_and_a_refused_item_fails_the_stream() {
        let streams = Streams::new(0);
        let (pipe, stream) = opened(&streams);
        pipe.send("a".into()).expect("has room");
        pipe.send(vec![0; ITEM_BYTES_MAX + 1].into()).expect_err("is too large");
        pipe.end(Ok(()));

        let read = |received| streams.read(ShardId(1), StreamPlace { stream, received });
        for _ in 0..2 {
            let page = read(0).await.expect("has an item");
            assert_eq!((page.answers, page.is_last), (vec![Bytes::from("a")], false));
        }
        assert_matches!(read(1).await, Err(Error::Machine(..)));
    }
}
