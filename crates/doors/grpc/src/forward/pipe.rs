//! Forwards a stream to the host that leads its shard, and sends that host's answers to the client.
//!
//! ```text
//!   client ──requests──► Messages ──each with its share──► Frames ──► leader
//!      ▲                                                                 │
//!      └── body of our answer ◄── Splice ◄── frames, as they arrive ─────┘
//! ```
//!
//! Answers are not decoded here. A decoded message would have to be kept until the client's socket takes it, and
//! nothing would limit the memory for many slow clients. Undecoded frames stay in the windows of HTTP/2.
//!
//! If the shard gets another leader, the stream ends with NOT_LEADER. The client opens a new stream, which is
//! forwarded to the new leader.
//!
//! # Invariants
//! - Until the leader has answered, it has only received the first request. So another host can be tried.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::Frame;
use prost::Name;
use tokio::sync::mpsc;
use tokio::time::timeout_at;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::HeaderMap;
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_types::{HostId, Kind};

use super::{Destination, Leader, Pauses, leader, named, wire};
use crate::budget::Share;
use crate::call::Call;
use crate::failures;
use crate::messages::Messages;
use crate::meter::Broken;

/// How many requests of a stream can wait to be sent to the other host.
const FRAMES_MAX: usize = 4;

/// Which host has served a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Served {
    /// This host leads the shard, so the caller has to serve the stream.
    Here,
    /// Another host has served the stream, and the stream has ended.
    Elsewhere,
}

/// Does the work of [`Call::serve_stream`].
pub(crate) async fn stream<R, Gone>(
    call: Call<'_>,
    to: Destination,
    (first, goodbye): (&R, &R),
    requests: &mut Messages<R>,
    gone: impl Fn() -> Gone,
) -> Result<Served, Broken>
where
    R: Name + Default,
    Gone: Future<Output = ()>,
{
    let mut pauses = Pauses::default();
    loop {
        let failure = match leader(call, to.shard(call.handle()))? {
            Leader::Here => return Ok(Served::Here),
            Leader::Nobody(failure) => failure,
            Leader::At(host, address) => {
                match pipe(call, (&host, &address), (first, goodbye), requests, gone()).await {
                    Ok(()) => return Ok(Served::Elsewhere),
                    Err(Piped::Broken(broken)) => return Err(broken),
                    Err(Piped::Refused(failure)) => failure,
                }
            }
        };
        // Nothing was done, so we can try again, unless the failure is one that never goes away.
        if !matches!(failure.kind, Kind::Unavailable | Kind::OutcomeUnknown) {
            return Err(failure.into());
        }
        pauses.wait(call, failure).await?;
    }
}

/// Why a stream was not forwarded.
enum Piped {
    /// The other host could not be reached, or refused. Nothing was done.
    Refused(Failure),
    /// The connection to the client broke while the stream was forwarded.
    Broken(Broken),
}

/// Forwards a stream to the leader, until the client, the leader or this host ends it.
async fn pipe<R: Name + Default>(
    call: Call<'_>,
    (host, address): (&HostId, &str),
    (first, goodbye): (&R, &R),
    requests: &mut Messages<R>,
    gone: impl Future<Output = ()>,
) -> Result<(), Piped> {
    let splice = requests.splice().cloned();
    let splice = splice.ok_or_else(|| Piped::Refused(failures::defect("a stream cannot be spliced")))?;
    let channel = call.door.peers().stream(host, address).map_err(|full| {
        Piped::Refused(full.with_leader(host.0.clone(), call.door.for_clients(host, address)))
    })?;
    let (frames, body) = mpsc::channel(FRAMES_MAX);
    let in_order = Arc::new(AtomicBool::new(false));
    let goodbye = Some(wire::frame(goodbye));
    let body = Frames { frames: body, in_order: Arc::clone(&in_order), goodbye, ended: false };
    // This cannot fail, because the channel is new and empty.
    drop(frames.try_send((wire::frame(first), None)));
    let (path, _) = call.door.schema().method_for::<R>();
    let request = wire::request(call, path, Body::new(body));
    let answer = match timeout_at(call.deadline.at(), wire::send(&channel, request)).await {
        Ok(Ok(answer)) => answer.into_body(),
        Ok(Err(status)) => {
            return Err(Piped::Refused(named(true, Failure::from_status(&status), host, address)));
        }
        Err(_) => return Err(Piped::Refused(failures::read_expired())),
    };
    let what = format!("the stream from the leader, host {host} at {address}, broke; open it again");
    let broken = Failure::new(Kind::Unavailable, reason::NO_LEADER, what);
    if !splice.set(Body::new(Theirs { body: answer, broken: Some(broken), ended: false })) {
        return Ok(());
    }
    tokio::select! {
        () = gone => Ok(()),
        () = call.door.stopping() => Ok(()),
        read = pump(requests, &frames, &in_order) => read.map_err(Piped::Broken),
    }
}

/// Forwards the requests of a stream until the client closes its side.
async fn pump<R: Name + Default>(
    requests: &mut Messages<R>,
    frames: &mpsc::Sender<(Bytes, Option<Share>)>,
    in_order: &AtomicBool,
) -> Result<(), Broken> {
    while let Some((request, share)) = requests.next().await? {
        if frames.send((wire::frame(&request), share)).await.is_err() {
            // The leader has ended the stream. The client sees that in the answer.
            return Ok(());
        }
    }
    in_order.store(true, Relaxed);
    Ok(())
}

/// The body of the request to the leader. It returns the client's messages, and gives back the memory counted for each.
struct Frames {
    frames: mpsc::Receiver<(Bytes, Option<Share>)>,
    /// Whether the client has closed its side of the stream.
    in_order: Arc<AtomicBool>,
    /// A last message for the leader, if the client has not closed its side. The client may continue through
    /// another host, so the leader must not think that the client has left.
    goodbye: Option<Bytes>,
    ended: bool,
}

impl http_body::Body for Frames {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        // HTTP/2 has taken the message, so it no longer counts here. The windows of HTTP/2 are a separate part of
        // the sum.
        if let Some((bytes, _share)) = ready!(self.frames.poll_recv(cx)) {
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        self.ended = true;
        let goodbye = self.goodbye.take().filter(|_| !self.in_order.load(Relaxed));
        Poll::Ready(goodbye.map(|bytes| Ok(Frame::data(bytes))))
    }
}

/// The body of the leader's answer. If the connection breaks, the client still gets a proper gRPC status.
struct Theirs {
    body: Body,
    broken: Option<Failure>,
    ended: bool,
}

impl http_body::Body for Theirs {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Ok(frame)) = frame {
            self.ended = frame.is_trailers();
            return Poll::Ready(Some(Ok(frame)));
        }
        self.ended = true;
        let Some(failure) = self.broken.take() else { return Poll::Ready(None) };
        let failure = failure.with_retry_after(failures::ELECTION_WAIT);
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(Status::from(failure).add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }
}
