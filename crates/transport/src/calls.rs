//! Many questions over one connection that stays open.
//!
//! [`crate::ask()`] opens a connection for each question. That is right for a host that asks to join, but a host that
//! passes thousands of calls a second on to a leader would spend its time on handshakes, and run out of ports. So
//! calls share one connection to each host. Each call has a number, and its answer comes back with that number. Answers
//! can come in any order, so a slow call delays no other.
//!
//! The lanes would not do for this. They drop messages without telling anybody, and a caller should learn at once that
//! the connection has broken, so that it can try another host.
//!
//! # Invariants
//! - A call that may have reached the handler ends with its answer or with [`Error::Unanswered`].
//! - The calls of a connection that are being answered take at most [`ROOM_BYTES`]. Further ones are refused.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;
use z4_types::HostId;
use z4_types::limits::FRAME_BYTES_MAX;

use crate::batch::Batch;
use crate::config::Config;
use crate::dial;
use crate::error::Error;
use crate::frame::{BadFrame, Kind};
use crate::handler::Handler;
use crate::hello::{Identity, Purpose, Reason, Refusal};
use crate::reader::FrameReader;
use crate::stream::Stream;

/// How many messages can wait to be written to a connection. Further senders wait.
const QUEUE_MAX: usize = 1_024;
/// The memory for the calls of one connection that are being answered, bytes.
const ROOM_BYTES: usize = 64 << 20;
/// The memory that is counted for a call besides its bytes.
const CALL_OVERHEAD: usize = 2_048;
/// The longest question or answer. The frame also has the number of the call and a status.
const BODY_BYTES_MAX: usize = FRAME_BYTES_MAX - 9;

/// The status of a message that has a question or an answer.
const OK: u8 = 0;
/// The call was refused, and the handler has not seen it.
const BUSY: u8 = 1;
/// The answer of the handler was too late or too long.
const LOST: u8 = 2;

type Reply = oneshot::Sender<Result<Bytes, Error>>;
type Call = (Bytes, Reply);

/// The connections for calls to other hosts, each with the address that it leads to.
#[derive(Default)]
pub(crate) struct Calls(Mutex<BTreeMap<HostId, (String, mpsc::Sender<Call>)>>);

impl Calls {
    /// Returns the queue of the connection to `host`. Opens the connection if there is none.
    pub(crate) fn queue(
        &self,
        config: &Config,
        runtime: &Handle,
        host: &HostId,
        address: &str,
    ) -> mpsc::Sender<Call> {
        let mut open = lock(&self.0);
        if open.get(host).is_none_or(|(known, queue)| known != address || queue.is_closed()) {
            let (queue, calls) = mpsc::channel(QUEUE_MAX);
            runtime.spawn(connect(config.clone(), host.clone(), address.to_owned(), calls));
            open.insert(host.clone(), (address.to_owned(), queue));
        }
        open[host].1.clone()
    }

    /// Closes the connections to all hosts for which `keep` returns false.
    pub(crate) fn retain(&self, keep: impl Fn(&HostId) -> bool) {
        lock(&self.0).retain(|host, _| keep(host));
    }
}

/// Puts `question` into the queue of a connection, and returns its answer.
pub(crate) async fn call(queue: mpsc::Sender<Call>, question: Bytes) -> Result<Bytes, Error> {
    if question.len() > BODY_BYTES_MAX {
        return Err(Error::Invalid(format!("a call can have at most {BODY_BYTES_MAX} bytes")));
    }
    let (reply, answer) = oneshot::channel();
    queue.send((question, reply)).await.map_err(|_| Error::Closed)?;
    // The connection ends when no sender is left.
    drop(queue);
    answer.await.unwrap_or_else(|_| Err(Error::Unanswered("the connection has ended".into())))
}

/// Connects, sends calls until the connection ends, and then refuses those that were not sent.
async fn connect(config: Config, host: HostId, address: String, mut calls: mpsc::Receiver<Call>) {
    let ended = match dial::connect(&config, &address, Some(&host), Purpose::Calls, |_| Ok(())).await {
        Ok((stream, _)) => send_calls(&config, stream, &mut calls).await.err().unwrap_or(Error::Closed),
        Err(error) => error,
    };
    calls.close();
    while let Some((_, reply)) = calls.recv().await {
        drop(reply.send(Err(Error::Unsent(ended.to_string()))));
    }
}

async fn send_calls(
    config: &Config,
    mut stream: Stream,
    calls: &mut mpsc::Receiver<Call>,
) -> Result<(), Error> {
    let (waiting, mut last) = (Mutex::new(BTreeMap::<u64, Reply>::new()), 0);
    let writing = write(&mut *stream.writer, calls, config.timing.beat, |(question, reply): Call| {
        last += 1;
        lock(&waiting).insert(last, reply);
        message(last, OK, &question)
    });
    let mut frames = FrameReader::new(&mut *stream.reader, config.timing.silence, None);
    let reading = async {
        loop {
            let (number, status, body) = read(&mut frames).await?;
            let reply = lock(&waiting).remove(&number).ok_or(BadFrame::Unexpected)?;
            drop(reply.send(match status {
                OK => Ok(body),
                BUSY => Err(Error::Refused(Refusal::new(Reason::Busy, "too many calls; try again later"))),
                _ => Err(Error::Unanswered("the answer was too late or too long".into())),
            }));
        }
    };
    tokio::select! {
        ended = writing => ended,
        ended = reading => ended,
    }
}

/// Answers the calls of a host that has just connected, until the connection ends.
pub(crate) async fn serve(config: &Config, handler: &dyn Handler, mut stream: Stream, from: Identity) {
    let (answers, mut answered) = mpsc::channel(QUEUE_MAX);
    let (room, timing) = (Arc::new(Semaphore::new(ROOM_BYTES)), &config.timing);
    let mut frames = FrameReader::new(&mut *stream.reader, timing.silence, None);
    let reading = async {
        let mut running = JoinSet::new();
        while let Ok((number, OK, question)) = read(&mut frames).await {
            while running.try_join_next().is_some() {}
            let bytes = (question.len() + CALL_OVERHEAD) as u32;
            let Ok(held) = Arc::clone(&room).try_acquire_many_owned(bytes) else {
                drop(answers.send(message(number, BUSY, &[])).await);
                continue;
            };
            let (answer, answers) =
                (timeout(timing.answer, handler.answer(from.clone(), question)), answers.clone());
            running.spawn(async move {
                let answer = match answer.await {
                    Ok(answer) if answer.len() <= BODY_BYTES_MAX => message(number, OK, &answer),
                    _ => message(number, LOST, &[]),
                };
                drop(answers.send(answer).await);
                drop(held);
            });
        }
    };
    // Whatever has ended the connection, the other host notices it and tells its callers.
    tokio::select! {
        _ = write(&mut *stream.writer, &mut answered, timing.beat, |answer| answer) => {}
        () = reading => {}
    }
}

/// Writes everything that arrives in `queue`, or a beat if nothing does, until the queue has no senders.
async fn write<T>(
    mut writer: &mut (dyn AsyncWrite + Send + Unpin),
    queue: &mut mpsc::Receiver<T>,
    beat: Duration,
    mut encode: impl FnMut(T) -> Bytes,
) -> Result<(), Error> {
    let (mut batch, mut items) = (Batch::default(), Vec::new());
    loop {
        match timeout(beat, queue.recv_many(&mut items, QUEUE_MAX)).await {
            Ok(0) => return Ok(()),
            Ok(_) => items.drain(..).for_each(|item| batch.push(Kind::Data, encode(item))),
            Err(_) => batch.push(Kind::Beat, Bytes::new()),
        }
        batch.seal();
        (&mut writer).write_all_buf(&mut batch).await?;
        writer.flush().await?;
    }
}

/// Returns the next message: the number of its call, its status and its body.
async fn read(frames: &mut FrameReader<'_>) -> Result<(u64, u8, Bytes), Error> {
    loop {
        let head = frames.head(FRAME_BYTES_MAX).await?;
        let mut body = frames.body(&head).await?;
        match (head.kind, body.try_get_u64_le(), body.try_get_u8()) {
            (Kind::Data, Ok(number), Ok(status)) => return Ok((number, status, body)),
            (Kind::Beat, ..) => {}
            _ => return Err(BadFrame::Unexpected.into()),
        }
    }
}

fn message(number: u64, status: u8, body: &[u8]) -> Bytes {
    [&number.to_le_bytes()[..], &[status], body].concat().into()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
