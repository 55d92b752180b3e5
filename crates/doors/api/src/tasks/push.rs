//! The fast way to create tasks: a stream of batches, many of which are in progress.
//!
//! One task reads the stream. It converts and encodes each batch, queues it at the shard, and reads on. Another
//! task waits for the answer to each batch. When too many batches are in progress, the stream is not read, and
//! HTTP/2 stops the client.
//!
//! # Invariants
//! - Batches reach their shard in the order of the stream, also if another host leads it.
//! - Each batch that was read is answered once, within ten seconds.
//! - If the server ends the stream, it first answers all batches that it has read, and then says why. The others
//!   were never proposed.
//!
//! # Caveats
//! - Batches that wait for a leader or for their bucket can be created in another order. So can those whose `after`
//!   names tasks of other queues.
//! - If a client does not read the answers, its stream is not read either. It loses its connection if others need
//!   the memory for their answers.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::Stream;
use tonic::Status;
use z4_port::{ClientConnection, MessagePermit, MessageStream, RequestAborted, UnreadBytes};
use z4_proto::status::FailureExt as _;
use z4_proto::v1;
use z4_service::{RespondingHost, Session};

use super::create::all;

/// How many batches of one stream can be in progress.
const WINDOW_BATCHES: u32 = 32;
/// How many bytes all unfinished batches of one stream can have together. A larger batch has to wait until it is
/// the only one.
const WINDOW_BYTES: u32 = 16 << 20;
/// How many bytes each task counts in addition to its payload.
const TASK_OVERHEAD: usize = 64;
/// How much memory the id of a task needs in an answer, bytes.
const ID_BYTES: usize = 56;

type Reply = Result<v1::PushReply, Status>;

/// The answers to the batches of a push stream, in the order in which they are sent. Until the connection takes an
/// answer, its memory counts towards the limit for answers that were not read yet.
pub(crate) struct Replies(mpsc::Receiver<(Reply, Option<UnreadBytes>)>);

impl Stream for Replies {
    type Item = Reply;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Reply>> {
        self.0.poll_recv(cx).map(|next| next.map(|(reply, _)| reply))
    }
}

/// Serves one push stream in the background, in a tokio task of its own.
pub(super) fn push(
    session: Session,
    link: Option<ClientConnection>,
    batches: MessageStream<v1::PushRequest>,
) -> Replies {
    let (replies, receiver) = mpsc::channel(WINDOW_BATCHES as usize);

    tokio::spawn(async move { read(&session, link.as_ref(), batches, &replies).await });
    Replies(receiver)
}

async fn read(
    session: &Session,
    link: Option<&ClientConnection>,
    mut batches: MessageStream<v1::PushRequest>,
    replies: &mpsc::Sender<(Reply, Option<UnreadBytes>)>,
) {
    let slots = Arc::new(Semaphore::new(WINDOW_BATCHES as usize));
    let bytes = Arc::new(Semaphore::new(WINDOW_BYTES as usize));
    let mut stopping = pin!(session.service().stopping());
    loop {
        let message = tokio::select! {
            message = batches.next() => message,
            () = replies.closed() => return,
            () = &mut stopping => Err(RequestAborted::Refused(z4_host::Error::Stopping.into())),
        };
        let (batch, share) = match message {
            Ok(Some(batch)) => batch,
            Err(RequestAborted::Refused(failure)) => {
                // First we send the answers to all batches that we have read. So the client knows that the rest
                // was never proposed.
                drop(slots.acquire_many(WINDOW_BATCHES).await);
                drop(replies.send((Err(failure.to_status()), None)).await);
                return;
            }
            // Batches in progress have clones of `replies`.
            Ok(None) | Err(RequestAborted::Gone(_)) => return,
        };
        let places = tokio::select! {
            places = places(link, &slots, &bytes, &batch) => places,
            () = replies.closed() => return,
        };
        begin(session.clone(), link.cloned(), (batch, share), replies.clone(), places).await;
    }
}

type Places = (Option<OwnedSemaphorePermit>, Option<OwnedSemaphorePermit>);

async fn places(
    link: Option<&ClientConnection>,
    slots: &Arc<Semaphore>,
    bytes: &Arc<Semaphore>,
    batch: &v1::PushRequest,
) -> Places {
    if let Some(link) = link {
        link.room().await;
    }
    let size: usize = batch.tasks.iter().map(|task| task.payload.len() + TASK_OVERHEAD).sum();
    let size = u32::try_from(size).unwrap_or(WINDOW_BYTES).min(WINDOW_BYTES);
    // The semaphores are never closed, so this never returns `None`.
    (Arc::clone(slots).acquire_owned().await.ok(), Arc::clone(bytes).acquire_many_owned(size).await.ok())
}

/// Queues a batch of tasks at its shard, and waits for the answer in the background.
async fn begin(
    session: Session,
    link: Option<ClientConnection>,
    (batch, share): (v1::PushRequest, Option<MessagePermit>),
    replies: mpsc::Sender<(Reply, Option<UnreadBytes>)>,
    places: Places,
) {
    let mut answer = Box::pin(async move {
        let reply = create(&session, batch, share).await;
        let unread = link.map(|link| link.stream(reply.ids.len() * ID_BYTES));
        // If the client is gone, nobody needs the answer.
        drop(replies.send((Ok(reply), unread)).await);
        drop(places);
    });
    // The first poll does everything up to queueing the batch. It happens here and not in the spawned task, so
    // that batches are queued in the order of the stream.
    let done = poll_fn(|cx| Poll::Ready(answer.as_mut().poll(cx).is_ready())).await;
    if !done {
        tokio::spawn(answer);
    }
}

async fn create(session: &Session, batch: v1::PushRequest, share: Option<MessagePermit>) -> v1::PushReply {
    let v1::PushRequest { seq, queue, tasks, request_id } = batch;
    let request = v1::BatchCreateTasksRequest { queue, tasks, request_id };
    let answerer = RespondingHost::default();
    match all(session.call().noting(&answerer), request, share).await {
        Ok(v1::BatchCreateTasksResponse { ids, errors, existed, .. }) => {
            let forwarded_to = answerer.address(session.service());
            v1::PushReply { seq, ids, errors, existed, failure: None, forwarded_to }
        }
        Err(failure) => v1::PushReply { seq, failure: Some(failure.to_pb()), ..v1::PushReply::default() },
    }
}
