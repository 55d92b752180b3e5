//! The reader's side of a query that answers with a stream.
//!
//! A stream is opened like any other query. But its state exists only on the host that has answered, so all further
//! calls go there, whoever leads by then. The reader asks for more only when it has used up what it has. A task in the
//! background tells the host that a slow reader is still there, and closes the stream when the reader is dropped.
//!
//! # Not here
//! - The buffer and the limits: `local/streams.rs`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use z4_types::{ErrorKind, Index};

use super::machines::AnsweredCall;
use super::{Route, RouteAttempt, Router};
use crate::error::Error;
use crate::peer_requests::{
    MachineAnswer, MachineCall, MachineOperation, PeerRequest, PeerResponse, Query, StreamPlace,
};

/// How often the host of a stream hears that its reader is still there.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// For how long a call to the host of a stream is tried, as other calls to shards are.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a call is repeated after a broken connection.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The items of an answer. Dropping it ends the query.
pub struct ResponseStream {
    router: Arc<Router>,
    at: RouteAttempt,
    index: Index,
    place: StreamPlace,
    /// The items that were received, and not returned yet.
    items: VecDeque<Bytes>,
    /// Dropping this closes the stream. None after the last item was received.
    open: Option<oneshot::Sender<()>>,
}

impl ResponseStream {
    /// Returns the last entry in the state that all items show.
    #[must_use]
    pub fn index(&self) -> Index {
        self.index
    }

    /// Returns the next item, or None if the answer is complete. Dropping the future loses nothing.
    ///
    /// # Errors
    /// `Unavailable` if the stream is lost, and `Internal` if the query has failed.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        while self.items.is_empty() && self.open.is_some() {
            let page = self.router.call_stream(&self.at, MachineOperation::ReadStream(self.place)).await?;
            self.place.received += page.answers.len() as u64;
            self.items = page.answers.into();
            if page.is_last {
                self.open = None;
            }
        }
        Ok(self.items.pop_front())
    }
}

impl Router {
    /// Asks a question whose answer is a stream. `stale` is as for [`Router::query`].
    ///
    /// # Errors
    /// As [`Router::route`]. `Invalid` if the machine has no stream for the question.
    pub async fn stream(
        self: &Arc<Self>,
        route: Route<'_>,
        question: Bytes,
        stale: Option<Index>,
    ) -> Result<ResponseStream, Error> {
        let route = if stale.is_some() { route.stale() } else { route };
        let query = Query { questions: vec![question], stale: stale.map(|index| index.0) };
        let AnsweredCall { answer, at, .. } =
            self.call_machine(route, MachineOperation::OpenStream(query)).await?;

        let (open, dropped) = oneshot::channel();
        tokio::spawn(Arc::clone(self).keep_stream(at.clone(), answer.stream, dropped));
        Ok(ResponseStream {
            router: Arc::clone(self),
            at,
            index: Index(answer.index),
            place: StreamPlace { stream: answer.stream, received: 0 },
            items: VecDeque::new(),
            open: Some(open),
        })
    }

    /// Keeps a stream open until its reader is `dropped`. Failures are left to the next read.
    async fn keep_stream(self: Arc<Self>, at: RouteAttempt, stream: u64, mut dropped: oneshot::Receiver<()>) {
        while timeout(KEEP_ALIVE, &mut dropped).await.is_err() {
            drop(self.call_stream(&at, MachineOperation::KeepStream(stream)).await);
        }
        drop(self.call_stream(&at, MachineOperation::CloseStream(stream)).await);
    }

    async fn call_stream(
        self: &Arc<Self>,
        at: &RouteAttempt,
        wanted: MachineOperation,
    ) -> Result<MachineAnswer, Error> {
        let Some(host) = &at.host else { return self.local.serve(at.shard, wanted, None).await };
        let question =
            PeerRequest::Machine(MachineCall { shard: at.shard.0, wanted: Some(wanted), payer: None });
        let attempts = async {
            loop {
                match self.ask(host, at.shard, question.clone()).await {
                    Ok(PeerResponse::Machine(answer)) => return Ok(answer),
                    Ok(_) => return Err(Error::unreadable()),
                    Err(Error::Unanswered(_) | Error::Unreachable(..) | Error::Overloaded(_)) => {
                        sleep(RETRY_PAUSE).await
                    }
                    Err(error) => return Err(error),
                }
            }
        };
        timeout(CALL_TIMEOUT, attempts).await.unwrap_or_else(|_| {
            Err(Error::Peer(
                ErrorKind::Unavailable,
                format!("host {host}, which serves the stream, is not responding; repeat the query"),
            ))
        })
    }
}
