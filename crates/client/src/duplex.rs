//! A gRPC stream in both directions as one value: requests are sent without waiting, and answers are received in a
//! `select!`.
//!
//! The call that opens such a stream returns when the server sends its headers. A server may do that only after the
//! first request. So we must not wait for the call before we send: requests are queued from the start, and the stream
//! is opened as a part of receiving.
//!
//! # Invariants
//! - `recv` is cancel safe: nothing is lost if it is dropped.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

type Opening<Rep> = Pin<Box<dyn Future<Output = Result<Response<Streaming<Rep>>, Status>> + Send>>;

pub(crate) struct Duplex<Req: Send + 'static, Rep: Send + 'static> {
    /// The queue of requests to the server. None after we have closed our side of the stream.
    sender: Option<mpsc::Sender<Req>>,
    farewell: Farewell<Req>,
    inbound: Inbound<Rep>,
}

/// The request that is sent last if the stream is dropped without being closed. It tells the server that the stream
/// was dropped. With HTTP/2 alone, this looks the same as closing it.
type Farewell<Req> = Arc<Mutex<Option<Req>>>;

/// The queue of requests to the server.
pub(crate) struct Outgoing<Req> {
    requests: ReceiverStream<Req>,
    farewell: Farewell<Req>,
}

impl<Req> Stream for Outgoing<Req> {
    type Item = Req;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Req>> {
        let request = ready!(Pin::new(&mut self.requests).poll_next(cx));
        Poll::Ready(request.or_else(|| take(&self.farewell)))
    }
}

fn take<Req>(farewell: &Farewell<Req>) -> Option<Req> {
    farewell.lock().take()
}

/// How long a dropped stream is kept, so that its last request can arrive. HTTP/2 throws away requests that are on
/// their way when a stream is reset.
const FAREWELL_TIME: Duration = Duration::from_secs(5);

enum Inbound<Rep> {
    Opening(Opening<Rep>),
    Open(Box<Streaming<Rep>>),
    Ended,
}

/// Why a request was not queued. It contains the request, so that it is not lost.
#[derive(Debug)]
pub(crate) enum NotSent<Req> {
    /// The queue is full, because the server does not read.
    Full(Req),
    /// The stream has ended.
    Closed(Req),
}

impl<Req: Send + 'static, Rep: Send + 'static> Duplex<Req, Rep> {
    /// Returns a stream that is opened (with `open`) when `recv` is first called. Its queue has room for
    /// `capacity` requests. If the stream is dropped without being closed, `farewell` is sent as the last request.
    pub(crate) fn new<Open>(
        capacity: usize,
        farewell: Option<Req>,
        open: impl FnOnce(Outgoing<Req>) -> Open,
    ) -> Self
    where
        Open: Future<Output = Result<Response<Streaming<Rep>>, Status>> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(capacity);
        let farewell = Arc::new(Mutex::new(farewell));
        let outgoing = Outgoing { requests: ReceiverStream::new(receiver), farewell: Arc::clone(&farewell) };
        Self { sender: Some(sender), farewell, inbound: Inbound::Opening(Box::pin(open(outgoing))) }
    }

    /// Queues a request.
    pub(crate) fn try_send(&self, request: Req) -> Result<(), NotSent<Req>> {
        let Some(sender) = &self.sender else { return Err(NotSent::Closed(request)) };
        sender.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(request) => NotSent::Full(request),
            mpsc::error::TrySendError::Closed(request) => NotSent::Closed(request),
        })
    }

    /// Returns a handle for sending requests. If the queue is full, the handle waits until there is room.
    pub(crate) fn sender(&self) -> Option<mpsc::Sender<Req>> {
        self.sender.clone()
    }

    /// Closes our side of the stream. The server then closes its side.
    pub(crate) fn close(&mut self) {
        drop(take(&self.farewell));
        self.sender = None;
    }

    /// Waits for the next answer. None if the server has ended the stream.
    pub(crate) async fn recv(&mut self) -> Result<Option<Rep>, Status> {
        self.inbound.recv().await
    }
}

impl<Req: Send + 'static, Rep: Send + 'static> Drop for Duplex<Req, Rep> {
    fn drop(&mut self) {
        self.sender = None;
        let is_given_up = self.farewell.lock().is_some();
        let mut inbound = std::mem::replace(&mut self.inbound, Inbound::Ended);
        if let (true, Ok(runtime)) = (is_given_up, Handle::try_current()) {
            let ended = async move { while matches!(inbound.recv().await, Ok(Some(_))) {} };
            runtime.spawn(async move { drop(timeout(FAREWELL_TIME, ended).await) });
        }
    }
}

impl<Rep: 'static> Inbound<Rep> {
    async fn recv(&mut self) -> Result<Option<Rep>, Status> {
        loop {
            let received = match self {
                Self::Opening(opening) => match opening.as_mut().await {
                    Ok(response) => {
                        *self = Self::Open(Box::new(response.into_inner()));
                        continue;
                    }
                    Err(status) => Err(status),
                },
                Self::Open(stream) => stream.message().await,
                Self::Ended => return Ok(None),
            };
            if !matches!(received, Ok(Some(_))) {
                *self = Self::Ended;
            }
            return received;
        }
    }
}
