//! The service `z4.v1.Workers`: one stream for a whole worker process (ADR-0054).
//!
//! One tokio task serves the stream. It passes requests to a [`WorkerSession`] of the service, and packs its
//! instructions into replies. It goes on while the client does not read, so that leases are kept, but it takes no new
//! tasks then.
//!
//! In a large fleet, an idle stream is *quiet*: both sides send signs of life only every few seconds (ADR-0087).
//!
//! How the stream ends decides what becomes of the running tasks:
//!
//! | the stream ends because | unless the worker comes back, its tasks |
//! |---|---|
//! | the worker says goodbye | are given back at once |
//! | it has been silent for a lease duration | are interrupted two seconds later |
//! | its connection breaks | keep their leases, or go to others after the queue's takeover delay |
//! | this host stops, refuses it, or cannot reach a leader | the same, but not within ten seconds |

mod backpressure;
mod convert;

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};
use z4_port::{ApiContext, ClientConnection, MessagePermit, MessageStream, RequestAborted, protocol};
use z4_proto::status::FailureExt as _;
use z4_proto::v1;
use z4_proto::v1::work_request::finished::Outcome;
use z4_proto::v1::workers_server::Workers;
use z4_service::{
    CALL_DEFAULT, ClaimPurpose, Delivery, PoolKind, PoolPermit, ResumedWork, Session, WorkerSession,
};
use z4_task_shard::{ConsumerOrigin, DisconnectReason};
use z4_tasks::command::LeaseVerdict;
use z4_types::limits::{CONSUMER_SILENCE_MS_MIN, LEASE_MS_DEFAULT, PROGRESS_BYTES_MAX};
use z4_types::{DurationMs, Failure, cut};
use z4_worker::dispatch::{HandlerId, RunId, WORKER_QUEUES_MAX, WorkerInstruction};

use super::consumer_counts::{ConsumerCounts, CountedConsumer, QUIET_SECONDS_MAX};
use super::pull::silence;
use crate::convert::pb_duration;
use backpressure::HeldRequests;

/// An idle stream gets an empty reply so often. A worker leaves after four seconds of silence.
const HEARTBEAT: Duration = Duration::from_millis(1_500);
/// How long an ending stream stays open while its last outcomes are stored.
const PARTING_WAIT: Duration = Duration::from_secs(1);
/// A reply with this many bytes is full. With one large task more, it is still below the 4 MiB that clients take.
const REPLY_BYTES_TARGET: usize = 1 << 20;
/// While so many instructions wait for a client that does not read, we do not read its requests either.
const UNSENT_MAX: usize = 50_000;
/// Smaller replies are covered by what every stream is charged.
const CHARGED_REPLY_BYTES_MIN: usize = 4 << 10;

/// A reply comes with its memory, which is charged until the port takes it.
type Replies = mpsc::Sender<(Result<v1::WorkReply, Status>, Option<PoolPermit>)>;

pub(crate) struct WorkersService(ApiContext, ConsumerCounts);

/// A stream that has been opened.
struct Stream {
    session: Session,
    link: Option<ClientConnection>,
    worker: WorkerSession,
    unsent: VecDeque<WorkerInstruction<Delivery>>,
    held_requests: HeldRequests,
    member: CountedConsumer,
    /// The fingerprint of each handler that takes tasks.
    fingerprints: BTreeMap<u32, u64>,
    allows_quiet: bool,
}

/// Why a stream ends: what the leaders are told, and the error for the client.
struct End(DisconnectReason, Option<Failure>);

impl WorkersService {
    pub(crate) fn new(door: ApiContext) -> Self {
        Self(door, ConsumerCounts::default())
    }
}

#[tonic::async_trait]
impl Workers for WorkersService {
    type WorkStream = BoxStream<v1::WorkReply>;

    async fn work(
        &self,
        request: Request<Streaming<v1::WorkRequest>>,
    ) -> Result<Response<Self::WorkStream>, Status> {
        let requests = MessageStream::of(&request).map_err(|failure| failure.to_status())?;
        let link = request.extensions().get::<ClientConnection>().cloned();
        let (replies, receiver) = mpsc::channel(1);
        tokio::spawn(serve(self.0.session(&request), link, self.1.clone(), requests, replies));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver).map(|(reply, _memory)| reply))))
    }
}

async fn serve(
    session: Session,
    link: Option<ClientConnection>,
    crowds: ConsumerCounts,
    mut requests: MessageStream<v1::WorkRequest>,
    replies: Replies,
) {
    let fail = async |failure: Option<Failure>| {
        if let Some(failure) = failure {
            drop(replies.send((Err(failure.to_status()), None)).await);
        }
    };

    let (mut first, memory) = match timeout(CALL_DEFAULT, requests.next()).await {
        Ok(Ok(Some(first))) => first,
        Ok(Err(RequestAborted::Refused(failure))) => return fail(Some(failure)).await,
        Ok(_) => return,
        Err(_) => {
            return fail(Some(protocol(
                "the stream was opened, but `open` did not follow within ten seconds",
            )))
            .await;
        }
    };
    let mut stream = match Stream::open(session, link, &crowds, &mut first) {
        Ok(stream) => stream,
        Err(failure) => return fail(Some(failure)).await,
    };

    let End(how, failure) = match stream.take(first, memory) {
        Ok(()) => stream.converse(&mut requests, &replies).await,
        Err(end) => end,
    };
    drop(stream.unsent);

    // Acks may wait for much longer than the worker should, and without counting as a connection or a fleet member.
    let mut leaving = pin!(stream.worker.leave(how));
    let (left, ()) = tokio::join!(timeout(PARTING_WAIT, &mut leaving), fail(failure));
    drop((requests, replies, stream.link, stream.member));
    if left.is_err() {
        leaving.await;
    }
}

impl Stream {
    /// Takes `open` and the handlers out of the first request.
    fn open(
        session: Session,
        link: Option<ClientConnection>,
        crowds: &ConsumerCounts,
        first: &mut v1::WorkRequest,
    ) -> Result<Self, Failure> {
        let open =
            first.open.take().ok_or_else(|| protocol("the first message of the stream must have `open`"))?;
        let (id, handlers) = (open.id.clone(), std::mem::take(&mut first.handlers));
        let origin = convert::origin(&open, link.as_ref())?;
        let resumed = convert::resumed_work(&open, &handlers, session.service().handle().wall())?;

        Self::admit(session.clone(), link, crowds, open, origin, handlers, &resumed)
            .inspect_err(|failure| WorkerSession::note_refusal(&session, &id, &resumed, failure))
    }

    /// Sets up the worker's handlers, and adopts its runs.
    fn admit(
        session: Session,
        link: Option<ClientConnection>,
        crowds: &ConsumerCounts,
        open: v1::work_request::Open,
        origin: ConsumerOrigin,
        handlers: Vec<v1::work_request::Handler>,
        resumed: &ResumedWork,
    ) -> Result<Self, Failure> {
        let worker = WorkerSession::open(session.clone(), open.id, open.epoch, origin)?;
        let mut stream = Self {
            session,
            link,
            worker,
            unsent: VecDeque::new(),
            held_requests: HeldRequests::default(),
            member: crowds.join(String::new()),
            fingerprints: BTreeMap::new(),
            allows_quiet: open.allows_quiet,
        };
        stream.set_handlers(handlers)?;

        let now = stream.session.service().handle().wall();
        stream.worker.reserve_resumed_work(resumed)?;
        for run in open.runs {
            let ticket = convert::ticket(&run.ticket, now)?;
            stream.worker.adopt(RunId(run.run), &ticket, convert::told(run.stopped()));
        }
        Ok(stream)
    }

    async fn converse(&mut self, requests: &mut MessageStream<v1::WorkRequest>, replies: &Replies) -> End {
        let service = self.session.service().clone();
        let mut stopping = pin!(service.stopping());
        let mut gone = pin!(replies.closed());
        let mut silence_max = DurationMs(LEASE_MS_DEFAULT);
        let mut silent = pin!(silence(self.link.clone(), silence_max));
        let mut heartbeat = pin!(sleep(HEARTBEAT));
        let mut owes_reply = true;
        let mut is_quiet = false;

        loop {
            self.worker.set_unsent_capacity(self.unsent.capacity());

            // The reply with a task ends the quiet time. From then on, the worker has only its lease duration.
            let lease = self.worker.shortest_lease().unwrap_or(DurationMs(LEASE_MS_DEFAULT));
            let allowed = match is_quiet {
                true => DurationMs(lease.0.max(CONSUMER_SILENCE_MS_MIN) + QUIET_SECONDS_MAX * 1_000),
                false => lease,
            };
            if std::mem::replace(&mut silence_max, allowed) != allowed {
                silent.set(silence(self.link.clone(), allowed));
            }

            // While we don't read, the worker cannot be heard. So it gets no tasks, and its silence starts over.
            let is_paused = self.held_requests.must_pause(&self.session);
            if is_paused {
                silent.set(silence(self.link.clone(), allowed));
            }

            tokio::select! {
                () = &mut stopping => return End(DisconnectReason::Displaced, Some(z4_host::Error::Stopping.into())),
                Ok(place) = replies.reserve(), if owes_reply || !self.unsent.is_empty() => {
                    let (reply, memory) = self.reply();
                    let quiet = Duration::from_secs(reply.quiet_seconds.into());
                    is_quiet = !quiet.is_zero();
                    place.send((Ok(reply), memory));
                    owes_reply = false;
                    heartbeat.as_mut().reset(Instant::now() + quiet + HEARTBEAT);
                }
                () = self.held_requests.until_room(&self.session), if is_paused => {}
                request = requests.next(), if !is_paused && self.unsent.len() < UNSENT_MAX => {
                    let taken = match request {
                        Ok(Some((request, memory))) => self.take(request, memory),
                        other => Err(End::after(other.err())),
                    };
                    if let Err(end) = taken {
                        return end;
                    }
                }
                () = &mut gone => return End(DisconnectReason::Broken, None),
                next = self.worker.next(self.unsent.is_empty() && !is_paused) => match next {
                    Ok(instructions) if self.unsent.is_empty() => self.unsent = instructions.into(),
                    Ok(instructions) => self.unsent.extend(instructions),
                    Err(failure) => return End(DisconnectReason::Displaced, Some(failure)),
                },
                () = &mut heartbeat, if !owes_reply => owes_reply = true,
                why = &mut silent, if !is_paused => return End(DisconnectReason::Silent, Some(why)),
            }
        }
    }

    /// Handles a request. Its `memory` stays counted until its outcomes are stored.
    fn take(&mut self, request: v1::WorkRequest, memory: Option<MessagePermit>) -> Result<(), End> {
        let memory = self.held_requests.hold(memory);
        self.worker.set_copies_outcomes(self.held_requests.must_copy(&self.session));

        let v1::WorkRequest { open, handlers, begun, progress, finished, goodbye } = request;
        if open.is_some() {
            return Err(protocol("this stream is already open").into());
        }
        self.set_handlers(handlers)?;

        for run in begun {
            self.worker.begun(RunId(run));
        }
        for progress in progress.into_iter().filter(|progress| !progress.text.is_empty()) {
            self.worker.progress(RunId(progress.run), cut(&progress.text, PROGRESS_BYTES_MAX).to_owned());
        }
        for finished in finished {
            let run = RunId(finished.run);
            let was_ack = matches!(finished.outcome, Some(Outcome::Ack(_)));
            let (verdict, report) = convert::outcome(finished)?;
            if was_ack && let LeaseVerdict::NackDead { reason } = &verdict {
                self.worker.warn_of_refused_ack(reason);
                self.unsent.push_back(WorkerInstruction::AckRefused(run));
            }
            self.worker.finished(run, verdict, report, memory.clone())?;
        }
        if goodbye { Err(End(DisconnectReason::Goodbye, None)) } else { Ok(()) }
    }

    fn set_handlers(&mut self, handlers: Vec<v1::work_request::Handler>) -> Result<(), Failure> {
        if handlers.len() > WORKER_QUEUES_MAX {
            return Err(protocol(&format!("a worker can have at most {WORKER_QUEUES_MAX} handlers")));
        }
        if handlers.is_empty() {
            return Ok(());
        }

        for handler in handlers {
            if handler.draining {
                self.fingerprints.remove(&handler.number);
            } else {
                self.fingerprints.insert(handler.number, convert::fingerprint(&handler));
            }
            self.worker.set_handler(HandlerId(handler.number), convert::handler(handler))?;
        }
        self.update_crowd();
        Ok(())
    }

    /// Counts the worker among those that can stand in for it: they have the same queues and task types. They also have
    /// the same user, because rights decide which queues a pattern finds.
    fn update_crowd(&mut self) {
        let handlers = self.fingerprints.values().copied().fold(0, u64::wrapping_add);
        self.member.move_to(format!("{}/{handlers}", self.session.claim().user));
    }

    /// Packs the oldest instructions into a reply.
    fn reply(&mut self) -> (v1::WorkReply, Option<PoolPermit>) {
        let mut reply =
            v1::WorkReply { spread: self.member.new_spread().map(pb_duration), ..Default::default() };
        if self.allows_quiet && self.unsent.is_empty() && self.worker.is_idle() {
            reply.quiet_seconds = self.member.next_quiet_seconds() as u32;
        }

        let now = self.session.service().handle().wall();
        let mut bytes = 0;
        while bytes < REPLY_BYTES_TARGET
            && let Some(instruction) = self.unsent.pop_front()
        {
            bytes += convert::add(&mut reply, instruction, now, |handler| self.worker.take_failure(handler));
        }
        if self.unsent.is_empty() {
            self.unsent.shrink_to_fit();
        }
        if !reply.ended.is_empty() {
            reply.ended.iter().for_each(|ended| _ = self.fingerprints.remove(&ended.handler));
            self.update_crowd();
        }

        let memory = (bytes >= CHARGED_REPLY_BYTES_MIN).then(|| {
            let pool = self.session.service().pool(PoolKind::StreamMemory);
            let mut memory = pool.nothing(self.session.claim().to(ClaimPurpose::Load));
            memory.force(bytes);
            memory
        });
        (reply, memory)
    }
}

impl End {
    /// Returns the end of a stream whose requests have ended without a goodbye.
    fn after(broken: Option<RequestAborted>) -> Self {
        match broken {
            Some(RequestAborted::Refused(failure)) => failure.into(),
            _ => Self(DisconnectReason::Broken, None),
        }
    }
}

impl From<Failure> for End {
    /// A worker that we refuse has not crashed, and may go on at another host.
    fn from(failure: Failure) -> Self {
        Self(DisconnectReason::Displaced, Some(failure))
    }
}
