//! The streams of the load generator: producers that always have requests under way, and consumers that ack every
//! batch.
//!
//! Each producer and consumer has its own connection, as separate processes would. When a producer has as many
//! unanswered requests as its window allows, it waits for an answer. If a request is refused only for the moment
//! (RESOURCE_EXHAUSTED, UNAVAILABLE), it is repeated with the same request id, after the delay that the server asks
//! for. Any other error ends the benchmark.
//!
//! # Invariants
//! - The queue of a producer never fills up, because it can hold more than the window.
//! - Nothing waits longer than [`TIMEOUT`] for an answer that must come.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status, Streaming};
use z4_proto::v1::admin_client::AdminClient;
use z4_proto::v1::pull_request::{Credit, Message, Open};
use z4_proto::{gather, v1};

use crate::login::{Bearer, Login};
use crate::report::{Micros, micros, record};
use crate::wire::{self, Frame, ID_BYTES, Leases, PullAnswer, PushAnswer, RawCodec, Reply};

/// How long the benchmark waits for an answer from the server before it fails.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// How many requests of a consumer may wait to be sent: more than two for each task that it may hold, so that the
/// queue is never full.
const CONSUMER_QUEUE: usize = 32_768;
/// How many bytes of payloads a consumer may hold at a time: the highest value that the server allows.
const CREDIT_BYTES: u64 = z4_types::limits::CONSUMER_CREDIT_BYTES_MAX;
/// How long a producer waits after a refusal that does not say how long to wait.
const RETRY_DEFAULT: Duration = Duration::from_millis(10);
/// Flow-control window of HTTP/2, bytes. Several full batches fit.
pub(super) const STREAM_WINDOW_BYTES: u32 = 8 << 20;
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;

/// Returns the nanoseconds since the first call. Producers and consumers use this to compare times.
pub(crate) fn now_ns() -> u64 {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    u64::try_from(ORIGIN.get_or_init(Instant::now).elapsed().as_nanos()).expect("584 years")
}

/// A connection to a server, on which every call has the token of its [`Login`].
pub(crate) type Channel = InterceptedService<tonic::transport::Channel, Bearer>;

/// Connects to a server at `address`, which is `host:port` and not secured.
///
/// # Errors
/// If the address is not valid, or no server is listening there.
pub(crate) async fn connect(address: &str) -> Result<Channel> {
    connect_as(address, &Login::default()).await
}

/// Does the same as [`connect`] with a login.
///
/// # Errors
/// As [`connect`].
pub(crate) async fn connect_as(address: &str, login: &Login) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .with_context(|| format!("{address:?} is no host:port"))?
        .connect_timeout(Duration::from_secs(5))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let unreachable = || format!("cannot reach {address}; is the server running there?");
    let channel = match &login.tls {
        None => gather::connect(&endpoint).await.with_context(unreachable)?,
        Some(tls) => {
            let channel = gather::secured_channel(&endpoint, tls);
            // It connects at its first call, and the handshake should not be measured.
            let mut admin = AdminClient::with_interceptor(channel.clone(), login.bearer());
            admin.ping(v1::PingRequest {}).await.with_context(unreachable)?;
            channel
        }
    };
    Ok(Channel::new(channel, login.bearer()))
}

/// Connects with tonic's own settings, like a program that has only generated code. Unlike [`connect_as`], it does not
/// join small writes, except with TLS.
///
/// # Errors
/// As [`connect`].
pub(crate) async fn connect_plainly(address: &str, login: &Login) -> Result<Channel> {
    if login.tls.is_some() {
        return connect_as(address, login).await;
    }
    let channel = Endpoint::from_shared(format!("http://{address}"))?.connect().await;
    Ok(Channel::new(channel.with_context(|| format!("cannot reach {address}"))?, login.bearer()))
}

type Opening<R> = Pin<Box<dyn Future<Output = Result<Response<Streaming<R>>, Status>> + Send>>;

/// A gRPC stream on which the benchmark sends requests and receives replies.
pub(crate) struct Link<R> {
    sender: mpsc::Sender<Frame>,
    opening: Option<Opening<R>>,
    replies: Option<Streaming<R>>,
}

impl<R: Reply + Sync> Link<R> {
    /// Creates a stream for a method of the task service. The first call of `next` opens it.
    pub(crate) fn open(channel: Channel, method: &'static str, capacity: usize) -> Self {
        let (sender, requests) = mpsc::channel(capacity);
        let opening = async move {
            let mut grpc = Grpc::new(channel).max_decoding_message_size(z4_proto::MESSAGE_BYTES_MAX);
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let path = PathAndQuery::from_static(method);
            grpc.streaming(Request::new(ReceiverStream::new(requests)), path, RawCodec::<R>::default()).await
        };
        Self { sender, opening: Some(Box::pin(opening)), replies: None }
    }

    /// Queues a request.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the stream has ended or the queue is full.
    pub(crate) fn send(&self, frame: Frame) -> Result<(), Status> {
        self.sender
            .try_send(frame)
            .map_err(|error| Status::unavailable(format!("the stream takes no frame: {error}")))
    }

    /// Returns a handle with which other parts of the benchmark can queue requests.
    pub(crate) fn sender(&self) -> mpsc::Sender<Frame> {
        self.sender.clone()
    }

    /// Waits for the next reply. Can be cancelled safely.
    ///
    /// # Errors
    /// The status of the stream, or `UNAVAILABLE` if it ended without one.
    pub(crate) async fn next(&mut self) -> Result<R, Status> {
        if let Some(opening) = &mut self.opening {
            let opened = opening.as_mut().await;
            self.opening = None;
            self.replies = Some(opened?.into_inner());
        }
        match &mut self.replies {
            Some(replies) => match replies.message().await? {
                Some(reply) => Ok(reply),
                None => Err(Status::unavailable("the server ended the stream")),
            },
            None => Err(Status::unavailable("the stream is over")),
        }
    }

    /// Waits for the next reply like [`Link::next`], but fails if none comes within [`TIMEOUT`].
    ///
    /// # Errors
    /// As `next`, or `DEADLINE_EXCEEDED` if nothing came.
    pub(crate) async fn must_come(&mut self) -> Result<R, Status> {
        match tokio::time::timeout(TIMEOUT, self.next()).await {
            Ok(reply) => reply,
            Err(_) => Err(Status::deadline_exceeded(format!("the server was silent for {TIMEOUT:?}"))),
        }
    }
}

/// Path of the push stream.
pub(crate) const PUSH: &str = "/z4.v1.Tasks/Push";
/// Path of the pull stream.
pub(crate) const PULL: &str = "/z4.v1.Tasks/Pull";

/// The tasks of one push request, already encoded.
#[derive(Debug, Clone)]
pub(crate) struct Batch {
    /// The number of tasks in the batch.
    pub(crate) count: u32,
    /// Encoded tasks that are only in this request.
    pub(crate) fresh: Vec<u8>,
    /// The name of the queue, and encoded tasks that are the same in every request.
    pub(crate) body: Bytes,
}

/// What a producer has done, and how long it took.
#[derive(Debug)]
pub(crate) struct PushedStats {
    /// Number of tasks that were created.
    pub(crate) tasks: u64,
    /// How often the server refused a request temporarily, so that it was repeated.
    pub(crate) refusals: u64,
    /// Time from sending a request to its OK, including repetitions.
    pub(crate) latency: Micros,
    /// The id of one task from each request.
    pub(crate) samples: Vec<[u8; ID_BYTES]>,
}

impl Default for PushedStats {
    fn default() -> Self {
        Self { tasks: 0, refusals: 0, latency: micros(), samples: Vec::new() }
    }
}

impl PushedStats {
    /// Adds the result of another producer.
    ///
    /// # Errors
    /// Never, because both histograms grow as needed.
    pub(crate) fn add(&mut self, other: Self) -> Result<()> {
        self.tasks += other.tasks;
        self.refusals += other.refusals;
        self.latency.add(other.latency).context("histograms of one shape add up")?;
        self.samples.extend(other.samples);
        Ok(())
    }
}

/// A producer of the benchmark, which pushes batches over a connection of its own.
#[derive(Debug, Clone)]
pub(crate) struct Producer {
    /// The connection of the producer.
    pub(crate) channel: Channel,
    /// How many requests the producer may send before the first one is answered.
    pub(crate) window: usize,
    /// If set, the producer waits here while too many tasks are not acked yet.
    pub(crate) gate: Option<Arc<Semaphore>>,
    /// Counts the created tasks, to show the progress.
    pub(crate) progress: Arc<AtomicU64>,
    /// Whether to keep one task id of each request, to look these tasks up later.
    pub(crate) sample: bool,
}

struct InFlight {
    since: Instant,
    count: u32,
    frame: Frame,
}

impl Producer {
    /// Pushes the batches that `next` returns until that is `None`, then waits for all answers.
    ///
    /// # Errors
    /// If a request is refused for good, or the stream breaks.
    pub(crate) async fn run(
        self,
        frame_tasks: u32,
        mut next: impl FnMut() -> Option<Batch>,
    ) -> Result<PushedStats> {
        let mut link = Link::<PushAnswer>::open(self.channel.clone(), PUSH, self.window + 8);
        let mut in_flight: BTreeMap<u64, InFlight> = BTreeMap::new();
        let (mut pushed, mut seq, mut more) = (PushedStats::default(), 0, true);
        while more || !in_flight.is_empty() {
            let room = more && in_flight.len() < self.window;
            tokio::select! {
                biased;
                () = self.pass(frame_tasks), if room => {
                    let Some(batch) = next() else {
                        more = false;
                        continue;
                    };
                    seq += 1;
                    let frame = wire::push_frame(seq, &z4_client::request_id(), &batch.fresh, &batch.body);
                    link.send(frame.clone())?;
                    in_flight.insert(seq, InFlight { since: Instant::now(), count: batch.count, frame });
                }
                answer = link.must_come(), if !in_flight.is_empty() => {
                    let answer = answer.context("push stream")?;
                    let sent = in_flight.remove(&answer.seq).context("an answer to a frame nobody sent")?;
                    if let Some(failure) = &answer.failure {
                        tokio::time::sleep(delay_of(failure)?).await;
                        pushed.refusals += 1;
                        link.send(sent.frame.clone())?;
                        in_flight.insert(answer.seq, sent);
                        continue;
                    }
                    if let Some(failure) = answer.refused.first() {
                        bail!("a task was refused: {} {}", failure.reason, failure.message);
                    }
                    ensure!(answer.created == sent.count, "{} ids for {} tasks", answer.created, sent.count);
                    record(&mut pushed.latency, sent.since.elapsed());
                    pushed.tasks += u64::from(sent.count);
                    self.progress.fetch_add(u64::from(sent.count), Ordering::Relaxed);
                    if self.sample {
                        pushed.samples.extend(answer.sample);
                    }
                }
            }
        }
        Ok(pushed)
    }

    async fn pass(&self, tasks: u32) {
        if let Some(gate) = &self.gate {
            // The consumers add these permits again when they ack the tasks.
            gate.acquire_many(tasks).await.expect("nobody closes the gate").forget();
        }
    }
}

/// Returns how long to wait before a request is repeated that the server has refused.
fn delay_of(failure: &v1::Failure) -> Result<Duration> {
    let again = [tonic::Code::ResourceExhausted as i32, tonic::Code::Unavailable as i32];
    ensure!(again.contains(&failure.code), "a batch was refused: {} {}", failure.reason, failure.message);
    Ok(failure.retry_delay.and_then(|delay| Duration::try_from(delay).ok()).unwrap_or(RETRY_DEFAULT))
}

/// Tells the consumers of a queue when to stop.
#[derive(Debug)]
pub(crate) struct ConsumeTarget {
    settled: AtomicU64,
    wanted: AtomicU64,
    reached: watch::Sender<bool>,
}

impl ConsumeTarget {
    /// Creates a goal: the consumers stop after `wanted` acks. Use `u64::MAX` until the number is known.
    pub(crate) fn new(wanted: u64) -> Arc<Self> {
        Arc::new(Self {
            settled: AtomicU64::new(0),
            wanted: AtomicU64::new(wanted),
            reached: watch::Sender::new(false),
        })
    }

    /// Returns the number of confirmed acks so far.
    pub(crate) fn settled(&self) -> u64 {
        self.settled.load(Ordering::Relaxed)
    }

    /// Sets the number of acks after which the consumers stop.
    pub(crate) fn set(&self, wanted: u64) {
        self.wanted.store(wanted, Ordering::SeqCst);
        self.add(0);
    }

    fn add(&self, count: u64) {
        let settled = self.settled.fetch_add(count, Ordering::SeqCst) + count;
        if settled >= self.wanted.load(Ordering::SeqCst) {
            self.reached.send_replace(true);
        }
    }
}

/// A consumer of the benchmark, which leases and acks tasks over a connection of its own.
#[derive(Debug, Clone)]
pub(crate) struct Consumer {
    /// The connection of the consumer.
    pub(crate) channel: Channel,
    /// The name of the queue from which the consumer takes tasks.
    pub(crate) queue: String,
    /// How many tasks the consumer may hold at a time.
    pub(crate) credit: u32,
    /// Tells the consumer when to stop.
    pub(crate) goal: Arc<ConsumeTarget>,
    /// Gets a permit for each acked task, so that a producer can push another one.
    pub(crate) gate: Option<Arc<Semaphore>>,
    /// How long the consumer works on each task before the ack. Must be whole milliseconds.
    pub(crate) work: Duration,
}

impl Consumer {
    /// Consumes and acks tasks until the goal is reached, and passes each batch to `seen`. Returns the times from
    /// sending acks to their OK.
    ///
    /// # Errors
    /// If an ack is refused, or the stream breaks.
    pub(crate) async fn run(self, mut seen: impl FnMut(&Leases) -> Result<()>) -> Result<Micros> {
        let mut link = Link::<PullAnswer>::open(self.channel.clone(), PULL, CONSUMER_QUEUE);
        let open = Open { queue: self.queue.clone(), ..Open::default() };
        let request = |message| wire::message(&v1::PullRequest { message: Some(message) });
        link.send(request(Message::Open(open)))?;
        link.send(request(Message::Credit(Credit { tasks: self.credit, bytes: CREDIT_BYTES })))?;
        let mut reached = self.goal.reached.subscribe();
        let mut in_flight: BTreeMap<u64, (Instant, u32)> = BTreeMap::new();
        let (mut latency, mut next_seq, mut used, mut used_bytes) = (micros(), 0, 0, 0);
        loop {
            let answer = tokio::select! {
                biased;
                answer = link.next() => answer.context("pull stream")?,
                _ = reached.wait_for(|reached| *reached) => return Ok(latency),
            };
            match answer {
                PullAnswer::Opened => {}
                PullAnswer::Draining => bail!("the server is going away"),
                PullAnswer::Tasks(leases) => {
                    seen(&leases)?;
                    next_seq += 1;
                    let (frame, count, bytes) = leases.acks(next_seq)?;
                    if !self.work.is_zero() {
                        tokio::time::sleep(self.work * count).await;
                    }
                    link.send(frame)?;
                    in_flight.insert(next_seq, (Instant::now(), count));
                    used += count;
                    used_bytes += bytes;
                    // Renew a quarter at a time. This needs few messages, and the server never waits for credit.
                    if used >= self.credit / 4 {
                        link.send(request(Message::Credit(Credit { tasks: used, bytes: used_bytes })))?;
                        (used, used_bytes) = (0, 0);
                    }
                }
                PullAnswer::Settled { seq, errors, failure } => {
                    let (since, count) = in_flight.remove(&seq).context("an answer to acks nobody sent")?;
                    let failure =
                        failure.or_else(|| errors.into_iter().next().and_then(|error| error.failure));
                    if let Some(failure) = failure {
                        bail!("an ack was refused: {} {}", failure.reason, failure.message);
                    }
                    record(&mut latency, since.elapsed());
                    if let Some(gate) = &self.gate {
                        gate.add_permits(count as usize);
                    }
                    self.goal.add(u64::from(count));
                }
            }
        }
    }
}

/// Returns a queue name and `count` tasks with `payload` bytes each, encoded, for use in many requests.
pub(crate) fn body(queue: &str, count: u32, payload: usize) -> Bytes {
    let (mut tasks, mut scratch) = (Vec::new(), Vec::new());
    let payload = vec![b'x'; payload];
    for _ in 0..count {
        wire::put_task(&mut tasks, &mut scratch, &payload, None);
    }
    wire::push_body(queue, &tasks)
}

/// Returns a queue name and `count` encoded tasks, like [`body`], but the tasks belong to `groups` different
/// groups in turn.
pub(crate) fn grouped_body(queue: &str, count: u32, payload: usize, groups: usize) -> Bytes {
    let (mut tasks, mut scratch) = (Vec::new(), Vec::new());
    let payload = vec![b'x'; payload];
    for task in 0..count as usize {
        wire::put_grouped(&mut tasks, &mut scratch, &payload, &format!("tenant-{}", task % groups));
    }
    wire::push_body(queue, &tasks)
}

/// Returns an encoded task that is due now and has `stamp` in its payload.
pub(crate) fn stamped(stamp: u64, payload: usize) -> Vec<u8> {
    let (mut task, mut scratch) = (Vec::new(), Vec::new());
    wire::put_task(&mut task, &mut scratch, &stamped_payload(stamp, payload), None);
    task
}

/// Returns a payload of `payload` bytes that contains `stamp`, a time.
pub(crate) fn stamped_payload(stamp: u64, payload: usize) -> Vec<u8> {
    let mut bytes = vec![b'x'; payload.max(STAMP.len() + 8)];
    bytes[..8].copy_from_slice(&stamp.to_le_bytes());
    bytes[8..8 + STAMP.len()].copy_from_slice(STAMP);
    bytes
}

/// These bytes follow the stamp (a time) in a payload. They show that the payload has a stamp.
const STAMP: &[u8] = b"z4-stamp";

/// Returns the stamp (a time) in a payload, if there is one.
pub(crate) fn stamp_of(payload: &[u8]) -> Option<u64> {
    let (stamp, rest) = payload.split_first_chunk()?;
    rest.starts_with(STAMP).then(|| u64::from_le_bytes(*stamp))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::push_frame;
    use prost::Message as _;

    #[test]
    fn a_stamp_survives_and_other_payloads_have_none() {
        let frame = push_frame(1, "r", &stamped(77, 200), &body("q", 2, 200));
        let bytes = [frame.head.as_slice(), &frame.body].concat();
        let request = v1::PushRequest::decode(bytes.as_slice()).expect("a message");
        let stamps: Vec<_> = request.tasks.iter().map(|task| stamp_of(&task.payload)).collect();
        assert_eq!(stamps, [Some(77), None, None]);
        assert!(request.tasks.iter().all(|task| task.payload.len() == 200));
    }

    #[test]
    fn only_what_waiting_heals_is_sent_again() {
        let failure = |code: tonic::Code, delay: Option<i32>| v1::Failure {
            code: code as i32,
            retry_delay: delay.map(|ms| z4_proto::Duration { seconds: 0, nanos: ms * 1_000_000 }),
            ..v1::Failure::default()
        };
        let delay = |failure| delay_of(&failure).ok();
        assert_eq!(delay(failure(tonic::Code::ResourceExhausted, Some(50))), Some(Duration::from_millis(50)));
        assert_eq!(delay(failure(tonic::Code::Unavailable, None)), Some(RETRY_DEFAULT));
        assert_eq!(delay(failure(tonic::Code::InvalidArgument, None)), None);
    }

    #[test]
    fn a_goal_that_is_set_late_is_reached_at_once() {
        let goal = ConsumeTarget::new(u64::MAX);
        goal.add(5);
        assert!(!*goal.reached.borrow());
        goal.set(5);
        assert!(*goal.reached.borrow());
        assert_eq!(goal.settled(), 5);
    }
}
