//! Serves one connection of HTTP/2: accepts its calls, runs them, and sends the answers.
//!
//! ```text
//!   socket ──► h2 ──► the connection's task ──► Inbound ──► the call's task ──answer──► h2 ──► socket
//!                     takes every frame at once             reads when it is ready
//! ```
//! hyper would do all this for us, except for what `inbound.rs` is about (ADR-0028).
//!
//! Only streams, calls that wait and large requests get a task of their own. The others run in the connection's task.
//! So all calls that arrive together wake the driver once, and their answers wake one task and take one write
//! (ADR-0035).
//!
//! # Invariants
//! - Between two turns of the socket (`frames.rs`), every frame of a request is taken out of the library.
//! - A client that doesn't read cannot make responses pile up. A response that waits for its flow-control window keeps
//!   its call's slots, and only a few refusals can wait. While the socket is full, only a few new calls are read.

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use h2::server::{Builder, SendResponse};
use h2::{Ping, PingPong, Reason, SendStream};
use http_body::Body as _;
use tokio::task::coop::unconstrained;
use tokio::time::sleep;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};

use crate::calls::Calls;
use crate::connections::ClientConnection;
use crate::eager_poll::EagerPoller;
use crate::inbound::InboundBody;
use crate::response::{AnswerBody, FREE_BYTES};
use crate::socket::Socket;

/// How many bytes a client can send ahead on one stream. That is half of what it can send on a connection, so a
/// stream that is not read does not stop the others. With a round trip of 0.2 ms, this allows 320 MB/s.
const STREAM_WINDOW_BYTES: u32 = 64 << 10;
/// How many bytes a client can send ahead on one connection. The size of the pool `connections` allows for this.
const CONNECTION_WINDOW_BYTES: u32 = 128 << 10;
/// The largest frame, bytes. With more than the default of 16 KiB, a batch needs fewer frames. A frame must fit into
/// a window.
const FRAME_BYTES: u32 = 64 << 10;
/// How many bytes the headers of a request can have.
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// How many calls can be open on one connection. With few, calls could have to wait in the client behind its long
/// polls, without an error, and an ack could come too late.
const STREAMS_MAX: u32 = 8_192;
/// How often a connection is tested. If a client loses its network or power, we notice it after this time plus
/// `KEEP_ALIVE_TIMEOUT`.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(20);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves a connection until it is closed. After `stop` it takes no new calls, and closes when the others have ended.
pub(crate) async fn serve(
    socket: Socket,
    calls: &Arc<Calls>,
    stop: impl Future<Output = ()>,
) -> Result<(), h2::Error> {
    let (link, turn, mut stop) = (socket.link().clone(), socket.turn().clone(), pin!(stop));
    let mut builder = Builder::new();
    builder
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX);
    let mut connection = tokio::select! {
        connection = builder.handshake::<_, Bytes>(socket) => connection?,
        () = &mut stop => return Ok(()),
    };
    let mut silence = pin!(silence(connection.ping_pong().expect("it is taken only here"), link.clone()));
    let (mut requests, mut is_stopping) = (FuturesUnordered::new(), false);
    let (mut short, rounds) = (FuturesUnordered::new(), EagerPoller::new());
    let mut round = |cx: &mut Context<'_>, has_calls: &mut bool| {
        if !is_stopping && stop.as_mut().poll(cx).is_ready() {
            is_stopping = true;
            connection.graceful_shutdown();
        }
        *has_calls |= run(&mut short, cx);
        while let Poll::Ready(accepted) = connection.poll_accept(cx)? {
            let Some((request, respond)) = accepted else { return Poll::Ready(Ok(())) };
            turn.count_call();
            let (head, frames) = request.into_parts();
            let (body, filling) = InboundBody::new(frames);
            let is_short = filling.is_none() && calls.is_short(head.uri.path());
            requests.extend(filling);
            let request = Request::from_parts(head, Body::new(body));
            if is_short {
                // It begins in the next round. tokio's budget is for one call, and would stop most of many.
                short.push(unconstrained(call(calls, link.clone(), request, respond)));
                *has_calls = true;
                cx.waker().wake_by_ref();
            } else {
                let (calls, link) = (Arc::clone(calls), link.clone());
                tokio::spawn(async move { call(&calls, link, request, respond).await });
            }
        }
        while requests.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
        if turn.begin_next() {
            cx.waker().wake_by_ref();
        }
        silence.as_mut().poll(cx).map(Ok)
    };
    poll_fn(|cx| z4_host::wake_afterwards(|| rounds.poll(cx, &mut round))).await
}

/// Lets the calls go on that can. Returns whether one has ended. A call that panics is dropped, which resets its
/// stream.
fn run(calls: &mut FuturesUnordered<impl Future<Output = ()>>, cx: &mut Context<'_>) -> bool {
    let before = calls.len();
    while let Ok(Poll::Ready(Some(()))) | Err(_) =
        catch_unwind(AssertUnwindSafe(|| calls.poll_next_unpin(cx)))
    {}
    calls.len() < before
}

/// Returns when the client has neither answered a ping nor sent anything else in time. On a slow link, the ping can
/// wait behind megabytes of responses, while the client's window updates show that it is reading them.
async fn silence(mut pings: PingPong, link: ClientConnection) {
    loop {
        sleep(KEEP_ALIVE_EVERY).await;
        tokio::select! {
            biased;
            Ok(_) = pings.ping(Ping::opaque()) => {}
            () = link.silent_for(KEEP_ALIVE_TIMEOUT) => return,
        }
    }
}

/// Answers one call. It is dropped as soon as its client cancels it.
async fn call(
    calls: &Calls,
    link: ClientConnection,
    request: Request<Body>,
    mut respond: SendResponse<Bytes>,
) {
    let answer = {
        // In a box, so that a stream does not keep this memory for as long as it is open.
        let mut answering = Box::pin(calls.answer(link, request));
        poll_fn(|cx| match answering.as_mut().poll(cx) {
            Poll::Ready(answer) => Poll::Ready(Some(answer)),
            Poll::Pending => respond.poll_reset(cx).map(|_| None),
        })
        .await
    };
    let Some((head, mut body)) = answer.map(Response::into_parts) else { return };
    let is_empty = body.is_end_stream();
    let sent = match respond.send_response(Response::from_parts(head, ()), is_empty) {
        Ok(mut stream) if !is_empty => send(&mut body, &mut stream).await,
        sent => sent.map(drop),
    };
    if let Err(error) = sent {
        tracing::debug!(%error, "a response was only partly sent");
    }
}

/// Sends the body of an answer, as fast as the client reads it.
async fn send(body: &mut AnswerBody, stream: &mut SendStream<Bytes>) -> Result<(), h2::Error> {
    loop {
        let frame = poll_fn(|cx| match Pin::new(&mut *body).poll_frame(cx) {
            Poll::Ready(frame) => Poll::Ready(Ok(frame)),
            Poll::Pending => stream.poll_reset(cx).map(|reset| Err(h2::Error::from(reset?))),
        });
        let mut data = match frame.await? {
            None => return stream.send_data(Bytes::new(), true),
            Some(Err(_)) => {
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Ok(());
            }
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) => data,
                Err(frame) => return stream.send_trailers(frame.into_trailers().unwrap_or_default()),
            },
        };

        // A large piece counts as unread until the library drops it, so it needs room for only one byte. That shows
        // that all earlier data has gone out. Other data may count only while its call lasts, so it waits here.
        let mut missing = if data.len() > FREE_BYTES { 1 } else { data.len() };
        while missing > 0 {
            stream.reserve_capacity(missing);
            if stream.capacity() == 0 && !body.keep_waiting() {
                stream.send_reset(Reason::ENHANCE_YOUR_CALM);
                return Ok(());
            }
            while stream.capacity() == 0 {
                poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or(Reason::CANCEL)??;
            }

            let room = stream.capacity().min(missing);
            missing -= room;
            if missing > 0 {
                stream.send_data(data.split_to(room), false)?;
            }
        }

        let is_last = body.is_end_stream();
        stream.send_data(data, is_last)?;
        if is_last {
            return Ok(());
        }
    }
}
