//! A stream of tasks in batches, for consumers that do not want a handler for each task.
//!
//! The server sends only as many tasks as the consumer has asked for, its *credit*. The stream takes care of that:
//! whenever a task is settled, it asks for another one. So at most [`PullOptions::tasks`] are held at any time.
//!
//! # Not here
//! - Connecting again, extending leases, settling again after a failure: a [`Consumer`](crate::Consumer) does these.
//!
//! # Caveats
//! - A settlement is not done when it was sent, but when it was confirmed: see [`PullStream::flush`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::timeout;
use z4_proto::reason;
use z4_proto::v1::{self, pull_reply, pull_request};
use z4_types::limits::CONSUMER_NAME_BYTES_MAX;
use z4_types::{ErrorKind, LeaseToken, TaskId};

use crate::call::{HOPS_MAX, Idempotency, deadline, learn};
use crate::client::tasks;
use crate::duplex::Duplex;
use crate::endpoints::RouteKey;
use crate::task::{fitting, pb_duration};
use crate::tls::FailedAddresses;
use crate::{Client, Error, Settlement, StopReason, Task, Verdict, random};

/// How many requests can wait to be sent. If there are more, sending has to wait.
const REQUESTS_QUEUED_MAX: usize = 64;

/// The name of this machine, for the list of consumers. It is empty if the system does not tell it.
pub(crate) static MACHINE: LazyLock<String> = LazyLock::new(|| {
    let uname = |_| std::process::Command::new("uname").arg("-n").output().map(|output| output.stdout);
    let name = std::fs::read("/proc/sys/kernel/hostname").or_else(uname).unwrap_or_default();
    z4_types::cut(String::from_utf8_lossy(&name).trim(), CONSUMER_NAME_BYTES_MAX).to_owned()
});

/// Which tasks to pull; see [`Client::pull`].
#[derive(Debug, Clone)]
pub struct PullOptions {
    /// The name of the queue.
    pub queue: String,
    /// Name of the consumer, which is shown with the tasks that it holds. If it is empty, the server chooses a name.
    pub consumer: String,
    /// The duration of the leases, 100 ms to 12 h. None for the queue's default.
    pub lease: Option<Duration>,
    /// How many tasks to hold at the same time, at most 10,000.
    pub tasks: u32,
    /// How many bytes of payload to hold at the same time, at most 64 MiB. The last task may exceed this.
    pub bytes: u64,
    /// How many tasks to take in total. None for no limit.
    pub total: Option<u64>,
    /// The id of this consumer. If it opens another stream with the same id before its leases expire, it keeps
    /// them. [`PullOptions::new`] uses a random id.
    pub id: String,
    /// For a consumer that reconnects: the leases that it knows of. The server gives back the tasks of all its
    /// other leases, because they were lost on their way. `None` to keep all leases.
    pub held: Option<Vec<LeaseToken>>,
    /// Whether leases stay valid when the stream ends. This is for consumers that disconnect and settle later.
    pub keep_leases: bool,
    /// Whether you follow [`Task::care`], [`PullStream::take_revoked`] and [`PullStream::take_paused`]. In return,
    /// leases do not run out while the stream is open, and a crash is a failure only of a task that ran alone
    /// (ADR-0032). This cannot be combined with `keep_leases`.
    pub managed: bool,
}

impl PullOptions {
    /// Returns a request for the tasks of `queue`, for a consumer that holds up to 1,000 tasks and 16 MiB of
    /// payloads at a time.
    #[must_use]
    pub fn new(queue: impl Into<String>) -> Self {
        Self {
            queue: queue.into(),
            consumer: String::new(),
            lease: None,
            tasks: 1_000,
            bytes: 16 << 20,
            total: None,
            id: random::request_id(),
            held: None,
            keep_leases: false,
            managed: false,
        }
    }

    fn open_request(&self) -> v1::PullRequest {
        request(pull_request::Message::Open(pull_request::Open {
            queue: self.queue.clone(),
            consumer: self.consumer.clone(),
            lease_duration: self.lease.map(pb_duration),
            id: self.id.clone(),
            held: self
                .held
                .as_ref()
                .map(|held| pull_request::Leases { tokens: held.iter().map(|token| token.0).collect() }),
            keep_leases: self.keep_leases,
            managed: self.managed,
            machine: MACHINE.clone(),
            process: std::process::id(),
            epoch: next_epoch(),
            task_types: Vec::new(),
        }))
    }
}

/// Returns a number that grows with each call. It follows the clock, so that another process can take over a consumer's
/// id.
fn next_epoch() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    NEXT.fetch_max(now.as_micros().try_into().unwrap_or(0), Ordering::Relaxed);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn request(message: pull_request::Message) -> v1::PullRequest {
    v1::PullRequest { message: Some(message) }
}

/// Returns the last request of a stream that is dropped without being closed.
fn detach() -> v1::PullRequest {
    request(pull_request::Message::Detach(pull_request::Detach {}))
}

fn credit(tasks: u32, bytes: u64) -> v1::PullRequest {
    request(pull_request::Message::Credit(pull_request::Credit { tasks, bytes }))
}

fn settle(seq: u64, settlements: Vec<v1::Settlement>) -> v1::PullRequest {
    request(pull_request::Message::Settle(pull_request::Settle { seq, settlements }))
}

/// A stream of tasks of one queue.
pub struct PullStream {
    link: Duplex<v1::PullRequest, v1::PullReply>,
    queue: Arc<str>,
    consumer: String,
    address: String,
    timeout: Duration,
    /// Batches of tasks that arrived while we waited for another message. They are limited, because the server
    /// sends only as many tasks as we have asked for.
    arrived: VecDeque<Vec<Task>>,
    /// Settlements that the server has not answered, by the number of their frame.
    unconfirmed: BTreeMap<u64, Vec<Settlement>>,
    /// How many more tasks we can ask for, if the total is limited.
    left: u64,
    refused: Vec<(TaskId, Error)>,
    revoked: Vec<(LeaseToken, StopReason)>,
    paused: bool,
    confirmed: u64,
    next_seq: u64,
    ended: bool,
}

impl std::fmt::Debug for PullStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PullStream").field("queue", &self.queue).field("consumer", &self.consumer).finish()
    }
}

impl PullStream {
    /// Opens a stream at the leader, if we can reach it. If the first host would only forward the stream to the
    /// leader, we close it and open one at the leader instead.
    pub(crate) async fn open(client: &Client, pull: PullOptions) -> Result<Self, Error> {
        let (endpoints, about) = (client.endpoints(), RouteKey::Queue(&pull.queue));
        let (mut hops, mut round) = (0, FailedAddresses::default());
        loop {
            let (mut stream, opened) = Self::open_once(client, &pull).await;
            let last = hops >= HOPS_MAX;
            hops += 1;
            let forwarded_to = match opened {
                Ok(opened) => {
                    stream.consumer = opened.consumer;
                    opened.forwarded_to
                }
                Err(error) => {
                    let error = round.failed(endpoints, &stream.address, error);
                    let led = learn(endpoints, about, &stream.address, &error);
                    // We cannot reach the leader that was named, so another host has to pass the stream on.
                    let alone = error.reason() == reason::UNREACHABLE && hops > 1;
                    if ((led || alone) && !last) || round.is_searching() {
                        continue;
                    }
                    return Err(error);
                }
            };
            client.look_around();
            endpoints.leads(about, &forwarded_to);
            if forwarded_to.is_empty() || last || endpoints.to(about).0 == stream.address {
                let first = u64::from(pull.tasks).min(stream.left);
                stream.left -= first;
                let first = u32::try_from(first).expect("it was one");
                stream.send(credit(first, pull.bytes)).await?;
                return Ok(stream);
            }
        }
    }

    /// Opens a stream at the host that probably is the leader. Does not ask for tasks yet.
    async fn open_once(client: &Client, pull: &PullOptions) -> (Self, Result<pull_reply::Opened, Error>) {
        client.find_host(pull.managed).await;
        let (endpoints, about) = (client.endpoints(), RouteKey::Queue(&pull.queue));
        let (address, channel) = if pull.managed { endpoints.steady_to(about) } else { endpoints.to(about) };
        let link = Duplex::new(REQUESTS_QUEUED_MAX, Some(detach()), |requests| async move {
            tasks(channel).pull(requests).await
        });
        let mut stream = Self {
            link,
            left: pull.total.unwrap_or(u64::MAX),
            queue: pull.queue.as_str().into(),
            consumer: pull.consumer.clone(),
            address,
            timeout: client.timeout(),
            arrived: VecDeque::new(),
            unconfirmed: BTreeMap::new(),
            refused: Vec::new(),
            revoked: Vec::new(),
            paused: false,
            confirmed: 0,
            next_seq: 1,
            ended: false,
        };
        let opened = async {
            stream.send(pull.open_request()).await?;
            loop {
                match stream.receive().await? {
                    Some(Some(opened)) => return Ok(opened),
                    Some(None) => {}
                    None => return Err(over()),
                }
            }
        };
        let opened = timeout(client.timeout(), opened).await;
        let opened =
            opened.unwrap_or_else(|_| Err(deadline(&stream.address, client.timeout(), Idempotency::Always)));
        (stream, opened)
    }

    /// Returns the name of this consumer, as the server shows it.
    #[must_use]
    pub fn consumer(&self) -> &str {
        &self.consumer
    }

    /// Returns how many settlements were confirmed, which means that a majority of the replicas has them on disk.
    #[must_use]
    pub fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Returns the settlements that were refused since the last call of this function, by task.
    pub fn take_refused(&mut self) -> Vec<(TaskId, Error)> {
        std::mem::take(&mut self.refused)
    }

    /// Returns the leases of a managed stream that the server has ended since the last call, as far as its messages
    /// were read. Do not begin their tasks. Settle them all the same, so that the stream asks for others.
    pub fn take_revoked(&mut self) -> Vec<(LeaseToken, StopReason)> {
        std::mem::take(&mut self.revoked)
    }

    /// Returns whether the queue of a managed stream was paused since the last call. Then settle the tasks that you
    /// have not begun with [`Verdict::Unstarted`].
    pub fn take_paused(&mut self) -> bool {
        std::mem::take(&mut self.paused)
    }

    /// Ends the stream at once, and returns what is left: settlements without an answer, and tasks that have
    /// arrived but were not read.
    ///
    /// Send the settlements again with [`Client::settle`]; those that the server had already handled fail with
    /// `TASK_NOT_FOUND` or `LEASE_LOST`. The leases of the tasks stay valid until they expire or the queue's
    /// takeover delay is over, and longer if a stream with the same id is opened by then.
    #[must_use]
    pub fn into_parts(self) -> (Vec<Settlement>, Vec<Task>) {
        (self.unconfirmed.into_values().flatten().collect(), self.arrived.into_iter().flatten().collect())
    }

    /// Waits for the next batch. None means that the server has ended the stream or is about to do so. Then settle
    /// the tasks that you hold. A managed stream returns an empty batch while [`PullStream::take_revoked`] or
    /// [`PullStream::take_paused`] has news.
    ///
    /// Dropping the future loses nothing, so you can use it in a `select!`.
    ///
    /// # Errors
    /// An error of any kind. The stream has then ended. Open another one with the same id to keep the leases.
    pub async fn next_batch(&mut self) -> Result<Option<Vec<Task>>, Error> {
        loop {
            if let Some(batch) = self.arrived.pop_front() {
                return Ok(Some(batch));
            }
            if self.paused || !self.revoked.is_empty() {
                return Ok(Some(Vec::new()));
            }
            if self.ended || self.receive().await?.is_none() {
                return Ok(None);
            }
        }
    }

    /// Acknowledges tasks, and asks for the same number of new ones. The confirmation comes later: see
    /// [`PullStream::flush`].
    ///
    /// # Errors
    /// An error of any kind. The stream has then ended.
    pub async fn ack_batch(&mut self, batch: &[Task]) -> Result<(), Error> {
        let bytes = batch.iter().map(|task| task.payload.len() as u64).sum();
        let words = batch.iter().map(|task| task.settle(Verdict::Ack)).collect::<Vec<_>>();
        self.settle(&words, bytes).await
    }

    /// Settles tasks, and asks for the same number of new ones. `bytes` is the total size of the settled payloads;
    /// the new tasks may have as many.
    ///
    /// # Errors
    /// An error of any kind. The stream has then ended.
    pub async fn settle(&mut self, words: &[Settlement], bytes: u64) -> Result<(), Error> {
        if words.is_empty() {
            return Ok(());
        }

        // The settlements are remembered before they are sent. If sending fails, they may still have arrived.
        let mut frames = Vec::new();
        let mut rest = words;
        while !rest.is_empty() {
            let (frame, later) = rest.split_at(fitting(rest));
            self.unconfirmed.insert(self.next_seq, frame.to_vec());
            frames.push(settle(self.next_seq, frame.iter().map(Settlement::to_pb).collect()));
            self.next_seq += 1;
            rest = later;
        }
        for frame in frames {
            self.send(frame).await?;
        }

        let ended = words.iter().filter(|word| !word.verdict.extends()).count();
        let again = u32::try_from(self.left.min(ended as u64)).unwrap_or(u32::MAX);
        self.left -= u64::from(again);
        if again > 0 || bytes > 0 {
            self.send(credit(again, bytes)).await?;
        }
        Ok(())
    }

    /// Waits until all settlements are answered.
    ///
    /// # Errors
    /// An error of any kind; `OutcomeUnknown` if the answers do not come within the client's deadline.
    pub async fn flush(&mut self) -> Result<(), Error> {
        let limit = self.timeout;
        let answered = async {
            while !self.unconfirmed.is_empty() {
                if self.receive().await?.is_none() && !self.unconfirmed.is_empty() {
                    return Err(over());
                }
            }
            Ok(())
        };
        match timeout(limit, answered).await {
            Ok(result) => result,
            Err(_) => Err(deadline(&self.address, limit, Idempotency::IfNotDone)),
        }
    }

    /// Ends the stream in an orderly way: asks for no more tasks, waits for the answers to all settlements, and gives
    /// back tasks that were not settled, unless the stream was opened with `keep_leases`. Returns the tasks that were
    /// still on their way. Call [`PullStream::flush`] first if you want to know of refused settlements.
    ///
    /// # Errors
    /// An error of any kind; `OutcomeUnknown` if the server does not end within the client's deadline.
    pub async fn close(mut self) -> Result<Vec<Task>, Error> {
        self.link.close();
        let limit = self.timeout;
        let ended = async {
            while self.receive().await?.is_some() {}
            Ok::<(), Error>(())
        };
        let Ok(result) = timeout(limit, ended).await else {
            return Err(deadline(&self.address, limit, Idempotency::IfNotDone));
        };
        result?;
        Ok(self.arrived.into_iter().flatten().collect())
    }

    /// Sends a request. While there is no room for it, answers are received, because the server may be waiting for
    /// us to read.
    async fn send(&mut self, request: v1::PullRequest) -> Result<(), Error> {
        let Some(sender) = self.link.sender() else { return Err(over()) };
        loop {
            tokio::select! {
                biased;
                permit = sender.reserve() => {
                    let Ok(permit) = permit else {
                        // The last answer says why the stream has ended.
                        while self.receive().await?.is_some() {}
                        return Err(over());
                    };
                    permit.send(request);
                    return Ok(());
                }
                received = self.receive() => if received?.is_none() { return Err(over()) },
            }
        }
    }

    /// Receives and handles one message from the server. Returns `None` if the stream has ended, and
    /// `Some(Some(…))` if the message says that the stream is open.
    async fn receive(&mut self) -> Result<Option<Option<pull_reply::Opened>>, Error> {
        let Some(reply) = self.link.recv().await? else {
            self.ended = true;
            return Ok(None);
        };
        match reply.message {
            Some(pull_reply::Message::Opened(opened)) => return Ok(Some(Some(opened))),
            Some(pull_reply::Message::Tasks(batch)) => {
                let batch = batch.tasks.into_iter().map(|task| Task::from_pb(task, &self.queue));
                self.arrived.push_back(batch.collect::<Result<_, _>>()?);
            }
            Some(pull_reply::Message::Settled(settled)) => self.settled(settled),
            Some(pull_reply::Message::Draining(_)) => self.ended = true,
            Some(pull_reply::Message::Revoked(revoked)) => self.revoked.extend(revocations(&revoked)),
            Some(pull_reply::Message::Paused(_)) => self.paused = true,
            Some(pull_reply::Message::Crowded(_)) | None => {}
        }
        Ok(Some(None))
    }

    fn settled(&mut self, settled: pull_reply::Settled) {
        let words = self.unconfirmed.remove(&settled.seq).unwrap_or_default();
        if let Some(failure) = settled.failure {
            let error = Error::from(failure);
            self.refused.extend(words.into_iter().map(|word| (word.id, error.clone())));
            return;
        }
        self.confirmed += words.len() as u64;
        for item in settled.errors {
            if let Some(word) = words.get(item.index as usize) {
                self.confirmed -= 1;
                self.refused.push((word.id, item.failure.unwrap_or_default().into()));
            }
        }
    }
}

/// Returns the leases that the server has ended, and why.
fn revocations(revoked: &pull_reply::Revoked) -> impl Iterator<Item = (LeaseToken, StopReason)> {
    revoked.leases.iter().map(|lease| {
        let stop = match lease.reason() {
            v1::RevocationReason::Cancelled => StopReason::Cancelled,
            v1::RevocationReason::Expired => StopReason::Expired,
            v1::RevocationReason::TimeLimit => StopReason::TimeLimit,
            v1::RevocationReason::LeaseLost | v1::RevocationReason::Unspecified => StopReason::LeaseLost,
        };
        (LeaseToken(lease.token), stop)
    })
}

pub(crate) fn over() -> Error {
    Error::new(ErrorKind::Unavailable, reason::DRAINING, "the server closed the stream; open a new stream")
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::fake_server::{FakeServer, Pull as Session};

    async fn open(session: &mut Session, forwarded_to: &str) {
        let open = session.next().await.and_then(|request| request.message);
        assert_matches!(open, Some(pull_request::Message::Open(_)));
        let opened = pull_reply::Opened { forwarded_to: forwarded_to.into(), ..Default::default() };
        session.reply(v1::PullReply { message: Some(pull_reply::Message::Opened(opened)) }).await;
    }

    #[tokio::test]
    async fn a_stream_is_opened_at_the_known_leader_and_only_that_gets_credit() {
        let (mut follower, mut leader) = (FakeServer::start().await, FakeServer::start().await);
        let client = Client::connect([follower.address.as_str()]).expect("address");
        let pull = PullOptions { tasks: 10, total: Some(7), ..PullOptions::new("q") };
        let opening = tokio::spawn(async move { client.pull(pull).await });
        let mut session = follower.pull().await;
        open(&mut session, &leader.address).await;
        let last = session.next().await.and_then(|request| request.message);
        assert!(matches!(last, Some(pull_request::Message::Detach(_))), "the host in between gets no credit");
        let mut session = leader.pull().await;
        open(&mut session, "").await;
        match session.next().await.and_then(|request| request.message) {
            Some(pull_request::Message::Credit(credit)) => assert_eq!(credit.tasks, 7),
            other => panic!("credit expected, not {other:?}"),
        }
        opening.await.expect("no panic").expect("opened");
    }
}
