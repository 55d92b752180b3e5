//! The background task of a consumer: stream, handlers, leases and settlements in one loop.
//!
//! **While it runs**, it keeps a stream open and asks for as many tasks as it may hold. The stream goes to the leader,
//! if we can reach it: if another host passes the stream on, that host names the leader, and we open another stream
//! there before we ask for tasks.
//!
//! **While it drains**, it asks for no more tasks, but keeps the stream open until everything is settled, because a
//! consumer that is not connected for two seconds loses its tasks. If the stream breaks when it holds no task any more,
//! the last settlements are sent by single calls.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};
use z4_proto::reason;
use z4_proto::v1::{self, pull_reply};
use z4_types::Kind;
use z4_types::limits::{CONSUMER_ABSENCE_MS, LEASE_MS_DEFAULT};

use super::leases::Leases;
use super::link::{Link, receive};
use super::outbox::{Extended, Outbox};
use super::{ConsumerBuilder, Counts, Done, HandlerError, Manner};
use crate::backoff::Backoff;
use crate::call::{HOPS_MAX, learn};
use crate::client::tasks;
use crate::duplex::Duplex;
use crate::endpoints::About;
use crate::pull::{Pull, credit, detach, drain, lease_of, settle};
use crate::tls::Round;
use crate::{Error, Settlement, Task, Verdict, random};

/// If this many frames (messages with several settlements) are on their way, the next one is sent only when it is
/// full.
const PARTIAL_FRAMES_MAX: usize = 2;
/// How many frames of settlements can be on their way.
const FRAMES_MAX: usize = 4;
/// How many requests can wait to be sent: the frames above, the requests for tasks between them, and some more.
const REQUESTS_QUEUED_MAX: usize = 32;
/// How long to wait before we try again if the stream's queue is full. Nothing tells us when there is room again.
const QUEUE_FULL_PAUSE: Duration = Duration::from_millis(20);
/// The longest wait before we connect again while we hold tasks. It is a quarter of the time after which the
/// server gives our tasks to others.
const AWAY_MAX: Duration = Duration::from_millis(CONSUMER_ABSENCE_MS / 4);
/// If a stream has lasted this long, the back-off starts again with its shortest wait. This time is longer than the
/// longest wait of the back-off.
const STEADY: Duration = Duration::from_secs(10);
/// How long to wait for the last confirmations after the drain timeout: this many times the client's deadline for
/// a call.
const DRAIN_DEADLINES: u32 = 2;

type Handled = Result<Option<Bytes>, HandlerError>;
type Settling = Pin<Box<dyn Future<Output = Result<Vec<Result<(), Error>>, Error>> + Send>>;

pub(super) struct Driver<H> {
    rules: ConsumerBuilder,
    handler: Arc<H>,
    stop: watch::Receiver<bool>,
    queue: Arc<str>,
    /// The id of this consumer. The server needs it whenever a stream is opened, to know which leases are ours.
    id: String,
    /// Whether we have asked for tasks before. If so, the server may have leased tasks to us that have not arrived.
    asked: bool,
    /// Whether the consumer is about to end, so that it wants no more tasks.
    leaving: bool,
    /// How many more tasks we can ask for, if the total is limited.
    left: u64,
    /// The duration of our leases. The server tells it when the stream is opened.
    lease: Duration,
    link: Option<Link>,
    backoff: Backoff,
    round: Round,
    paused_until: Instant,
    /// Invariant: each of these tasks is in `ready` or `running` until its settlement is in the outbox.
    held: Leases,
    /// Tasks whose handlers have not started yet, by their key in `held`.
    ready: BTreeMap<u64, Task>,
    running: JoinSet<Handled>,
    keys: HashMap<Id, u64>,
    outbox: Outbox,
    counts: Counts,
    /// How often in a row we have left a stream for another leader.
    hops: u32,
}

impl<H, F, D> Driver<H>
where
    H: Fn(Task) -> F + Send + Sync + 'static,
    F: Future<Output = Result<D, HandlerError>> + Send + 'static,
    D: Done,
{
    pub(super) fn new(rules: ConsumerBuilder, handler: H, stop: watch::Receiver<bool>) -> Self {
        Self {
            queue: rules.queue.as_str().into(),
            id: random::request_id(),
            asked: false,
            leaving: false,
            left: rules.total.unwrap_or(u64::MAX),
            // This value is used until the server has told the duration.
            lease: rules.lease.unwrap_or(Duration::from_millis(LEASE_MS_DEFAULT)),
            rules,
            handler: Arc::new(handler),
            stop,
            link: None,
            backoff: Backoff::default(),
            round: Round::default(),
            paused_until: Instant::now(),
            held: Leases::default(),
            ready: BTreeMap::new(),
            running: JoinSet::new(),
            keys: HashMap::new(),
            outbox: Outbox::default(),
            counts: Counts::default(),
            hops: 0,
        }
    }

    pub(super) async fn run(mut self) -> Result<Counts, Error> {
        loop {
            let now = Instant::now();
            self.start_handlers();
            if self.has_had_all() {
                return Ok(self.drain().await);
            }
            self.held.extend(now, self.lease, &mut self.outbox);
            self.leave_stalled(now)?;
            self.connect(now);
            self.send(now);
            let timer = self.timer(now);
            tokio::select! {
                reply = receive(&mut self.link), if self.link.is_some() => match reply {
                    Ok(Some(reply)) => self.replied(reply),
                    Ok(None) => self.link_failed(None)?,
                    Err(error) => self.link_failed(Some(error))?,
                },
                Some(done) = self.running.join_next_with_id(), if !self.running.is_empty() => self.handled(done),
                // This also happens if the `Consumer` was dropped.
                () = stopped(&mut self.stop) => return Ok(self.drain().await),
                () = sleep_until(timer.unwrap_or(now)), if timer.is_some() => {}
            }
        }
    }

    /// Returns whether the consumer has taken as many tasks in total as it was told to.
    fn has_had_all(&self) -> bool {
        self.left == 0 && self.held.is_empty() && self.link.as_ref().is_none_or(|link| link.tasks == 0)
    }

    fn start_handlers(&mut self) {
        while self.running.len() < self.rules.concurrency
            && let Some((key, task)) = self.ready.pop_first()
        {
            let handler = Arc::clone(&self.handler);
            // Called inside the spawned task. So if a handler panics before its first await, only that task ends.
            let handle = self.running.spawn(async move { handler(task).await.map(D::into_result) });
            self.keys.insert(handle.id(), key);
        }
    }

    /// Settles the task of a handler that has ended.
    fn handled(&mut self, done: Result<(Id, Handled), JoinError>) {
        let (id, verdict) = match done {
            Ok((id, Ok(None))) => (id, Verdict::Ack),
            Ok((id, Ok(Some(result)))) => (id, Verdict::AckWith { result }),
            Ok((id, Err(HandlerError { delay, slow_group, reason, manner }))) => match manner {
                Manner::Failed => (id, Verdict::Nack { delay, slow_group, reason }),
                Manner::ForGood => (id, Verdict::NackDead { reason }),
                Manner::GivenBack => (id, Verdict::Release { delay: delay.unwrap_or_default() }),
            },
            // The handler was cut off after the drain timeout. This is not a failure of the task.
            Err(error) if error.is_cancelled() => (error.id(), Verdict::Release { delay: Duration::ZERO }),
            Err(error) => (
                error.id(),
                Verdict::Nack { delay: None, slow_group: None, reason: "the handler panicked".to_owned() },
            ),
        };
        let key = self.keys.remove(&id).expect("every handler was entered when it started");
        self.settle(key, verdict);
    }

    fn settle(&mut self, key: u64, verdict: Verdict) {
        let (id, token) =
            self.held.remove(key).expect("a task is held until it is settled, which happens once");
        self.outbox.push(key, Settlement { id, token, verdict });
    }

    /// Handles the server's answer to a frame (a message with several settlements).
    fn answered(&mut self, seq: u64, failure: impl FnMut(usize) -> Option<Error>) {
        for Extended { key, over } in self.outbox.answered(seq, failure, &mut self.counts) {
            self.held.extended(key, over);
            // The lease is over, so another consumer may run the task. If our handler has not begun, it does not
            // begin. If it has, its settlement will be refused.
            if over && self.ready.remove(&key).is_some() {
                self.held.remove(key);
                self.counts.lost += 1;
            }
        }
    }

    /// Closes a stream that does not answer in time. If the server is about to stop, also closes the stream as
    /// soon as we do not need it any more.
    fn leave_stalled(&mut self, now: Instant) -> Result<(), Error> {
        let Some(link) = &self.link else { return Ok(()) };
        let timeout = self.rules.client.timeout();
        if link.waiting_since(&self.outbox).is_some_and(|since| since + timeout <= now) {
            let error = unanswered(&link.address, timeout);
            return self.link_failed(Some(error));
        }
        if link.draining && self.held.is_empty() && self.outbox.is_empty() {
            return self.link_failed(None);
        }
        Ok(())
    }

    fn connect(&mut self, now: Instant) {
        if self.link.is_some() || now < self.paused_until {
            return;
        }
        let (address, channel) = self.rules.client.endpoints().to(About::Queue(&self.rules.queue));
        let open = |requests| async move { tasks(channel).pull(requests).await };
        let stream = Duplex::new(REQUESTS_QUEUED_MAX, Some(detach()), open);
        let held = self.held.tokens().chain(self.outbox.ending_tokens());
        let pull = Pull {
            queue: self.rules.queue.clone(),
            consumer: self.rules.name.clone(),
            lease: self.rules.lease,
            tasks: 0,
            bytes: 0,
            total: None,
            id: self.id.clone(),
            held: self.asked.then(|| held.collect()),
            keep_leases: false,
        };
        stream.try_send(pull.open_request()).expect("the queue of a new stream is empty");
        self.link = Some(Link {
            address,
            since: now,
            opened: false,
            stream,
            draining: false,
            told: false,
            tasks: 0,
            bytes: 0,
        });
    }

    /// Sends settlements, and asks for new tasks in place of the settled ones.
    fn send(&mut self, now: Instant) {
        let Some(link) = self.link.as_mut().filter(|link| link.opened) else { return };
        if now < self.paused_until {
            return;
        }
        if self.leaving && !link.told {
            if link.stream.try_send(drain()).is_err() {
                self.paused_until = now + QUEUE_FULL_PAUSE;
                return;
            }
            link.told = true;
        }
        let mut settled = false;
        while let Some((seq, words)) = self.outbox.next(PARTIAL_FRAMES_MAX, FRAMES_MAX, now) {
            if link.stream.try_send(settle(seq, words)).is_err() {
                self.outbox.unsent(seq);
                self.paused_until = now + QUEUE_FULL_PAUSE;
                return;
            }
            settled = true;
        }
        if link.draining || self.leaving {
            return;
        }
        let max = self.rules.held_max();
        // We ask for a new task together with the settlement of an old one, but never before it.
        let held = u32::try_from(self.held.len()).unwrap_or(u32::MAX).saturating_add(self.outbox.ending());
        let missing = max.saturating_sub(held).saturating_sub(link.tasks);
        let missing = missing.min(u32::try_from(self.left).unwrap_or(u32::MAX));
        let max_bytes = i64::try_from(self.rules.credit_bytes).expect("bounded by the builder");
        let missing_bytes = (max_bytes - self.held.bytes() - link.bytes).max(0);
        // We ask for tasks when we send settlements anyway, or when we want many of them.
        let worth = settled || missing >= max.div_ceil(4) || link.tasks == 0 || link.bytes <= 0;
        if (missing == 0 && missing_bytes == 0) || !worth {
            return;
        }
        if link.stream.try_send(credit(missing, missing_bytes.unsigned_abs())).is_err() {
            self.paused_until = now + QUEUE_FULL_PAUSE;
            return;
        }
        link.tasks += missing;
        self.left = self.left.saturating_sub(missing.into());
        link.bytes += missing_bytes;
        self.asked = true;
    }

    fn timer(&self, now: Instant) -> Option<Instant> {
        let pause = (self.paused_until > now).then_some(self.paused_until);
        let extension = self.held.extensions().next().map(|(at, _)| at);
        let waiting = self.link.as_ref().and_then(|link| link.waiting_since(&self.outbox));
        let answer = waiting.map(|since| since + self.rules.client.timeout());
        [pause, extension, answer].into_iter().flatten().min()
    }

    fn replied(&mut self, reply: v1::PullReply) {
        match reply.message {
            Some(pull_reply::Message::Opened(opened)) => {
                // The back-off is not reset here. If something that we send makes the server end the stream, it
                // still opens a new one each time.
                self.lease = lease_of(&opened, self.lease);
                self.opened(&opened.forwarded_to);
            }
            Some(pull_reply::Message::Tasks(batch)) => {
                for task in batch.tasks {
                    self.delivered(task);
                }
            }
            Some(pull_reply::Message::Settled(settled)) => self.settled(settled),
            Some(pull_reply::Message::Draining(_)) => {
                if let Some(link) = &mut self.link {
                    link.draining = true;
                    self.rules.client.endpoints().failed(&link.address);
                }
            }
            None => {}
        }
    }

    /// Handles the message that the stream is open. If the host only forwards the stream to `leader`, we close it
    /// and open one at the leader. That is possible because we have not asked for tasks yet.
    fn opened(&mut self, leader: &str) {
        let Some(link) = &mut self.link else { return };
        link.opened = true;
        self.round = Round::default();
        let (client, about) = (&self.rules.client, About::Queue(&self.rules.queue));
        client.look_around();
        client.endpoints().leads(about, leader);
        let elsewhere = !leader.is_empty() && client.endpoints().to(about).0 != link.address;
        if elsewhere && self.hops < HOPS_MAX {
            self.hops += 1;
            self.link = None;
        } else {
            self.hops = 0;
        }
    }

    fn delivered(&mut self, task: v1::LeasedTask) {
        let bytes = i64::try_from(task.payload.len()).expect("a frame is bounded");
        if let Some(link) = &mut self.link {
            link.tasks = link.tasks.saturating_sub(1);
            link.bytes -= bytes;
        }
        let task = match Task::from_pb(task, &self.queue) {
            Ok(task) => task,
            // We cannot settle a task without an id. It is delivered again when its lease ends.
            Err(error) => return tracing::warn!(%error, "delivery cannot be read"),
        };
        self.counts.delivered += 1;
        let key = self.held.add(&task, bytes, self.lease);
        self.ready.insert(key, task);
    }

    fn settled(&mut self, settled: pull_reply::Settled) {
        let Some(failure) = settled.failure else {
            self.backoff.reset();
            let mut errors: BTreeMap<usize, Error> = settled
                .errors
                .into_iter()
                .map(|item| (item.index as usize, item.failure.unwrap_or_default().into()))
                .collect();
            return self.answered(settled.seq, |index| errors.remove(&index));
        };
        self.not_settled(settled.seq, Error::from(failure));
    }

    /// Handles the failure of a whole frame of settlements. The settlements are sent again if that can help.
    fn not_settled(&mut self, seq: u64, error: Error) {
        if error.is_retryable() {
            tracing::debug!(%error, "settlements will be sent again");
            match error.kind() {
                Kind::OutcomeUnknown => self.outbox.lost(seq),
                _ => self.outbox.unsent(seq),
            }
            let asked = self.rules.client.endpoints().asked_to_wait(&error);
            self.paused_until = Instant::now() + self.backoff.next(asked);
        } else {
            self.answered(seq, |_| Some(error.clone()));
        }
    }

    /// Handles the end of the stream. We keep the tasks that we hold.
    fn link_failed(&mut self, error: Option<Error>) -> Result<(), Error> {
        let Some(link) = self.take_link(error.as_ref()) else { return Ok(()) };
        let error = error.map(|error| self.round.failed(self.rules.client.endpoints(), &link.address, error));
        let asked = error.as_ref().and_then(Error::retry_after);
        if let Some(error) = &error
            && (error.is_refusal() || matches!(error.kind(), Kind::Invalid | Kind::Unsupported))
        {
            return Err(error.clone());
        }
        let (endpoints, about) = (self.rules.client.endpoints(), About::Queue(&self.rules.queue));
        let led = error.as_ref().is_some_and(|error| learn(endpoints, about, &link.address, error));
        if !link.draining && !error.as_ref().is_some_and(spares_host) {
            endpoints.failed(&link.address);
        }
        tracing::debug!(address = link.address, "pull stream ended; opening another");
        let now = Instant::now();
        if led && self.hops < HOPS_MAX {
            self.hops += 1;
            return Ok(());
        }
        if link.since + STEADY <= now {
            self.backoff.reset();
        }
        let longest = if self.held.is_empty() { Duration::MAX } else { AWAY_MAX };
        self.paused_until = now + self.backoff.next_within(longest, asked);
        Ok(())
    }

    /// Closes the stream, because of `error` if there is one. Nobody knows whether settlements without an answer
    /// were done, so they are sent again.
    fn take_link(&mut self, error: Option<&Error>) -> Option<Link> {
        let link = self.link.take()?;
        // Some of the tasks that we have asked for did not arrive. We can ask for them again.
        self.left = self.left.saturating_add(link.tasks.into());
        let sent = error.is_none_or(|error| error.reason() != reason::UNREACHABLE);
        self.outbox.all_back(sent);
        Some(link)
    }

    /// Ends the consumer: takes no more tasks, lets the running handlers finish, gives back all other tasks, and
    /// settles everything.
    async fn drain(mut self) -> Counts {
        let cut_off = Instant::now() + self.rules.drain_timeout;
        let give_up = cut_off + self.rules.client.timeout() * DRAIN_DEADLINES;
        self.leaving = true;
        // Set when we have closed our side of the stream. By this time, the server must have closed its side.
        let mut closed: Option<Instant> = None;
        let mut settling: Option<(u64, Settling)> = None;
        loop {
            let now = Instant::now();
            while let Some((key, _)) = self.ready.pop_first() {
                self.settle(key, Verdict::Release { delay: Duration::ZERO });
            }
            if now >= cut_off {
                self.running.abort_all();
            }
            self.held.extend(now, self.lease, &mut self.outbox);
            if self.leave_stalled(now).is_err() {
                self.paused_until = now + AWAY_MAX;
            }
            if !self.held.is_empty() && settling.is_none() {
                self.connect(now);
            }
            if settling.is_none() {
                self.send(now);
            }
            let is_settled = self.running.is_empty() && self.outbox.is_empty();
            if let Some(link) = self.link.as_mut().filter(|_| is_settled && closed.is_none()) {
                link.stream.close();
                link.told = true;
                closed = Some(now + self.rules.client.timeout());
            }
            if closed.is_some_and(|until| until <= now) {
                self.take_link(None);
            }
            // The settlements of a lease must arrive in order. So we send them either over the stream or by calls,
            // but never both.
            if settling.is_none() && self.link.is_none() && now >= self.paused_until {
                settling = self.outbox.next(1, 1, now).map(|(seq, words)| {
                    let client = self.rules.client.clone();
                    (seq, Box::pin(async move { client.settle_pb(words).await }) as Settling)
                });
            }
            let all_done = self.running.is_empty() && self.outbox.is_empty() && self.link.is_none();
            if all_done || now >= give_up {
                self.counts.unsettled = self.outbox.unsettled();
                return self.counts;
            }
            let mut timers = vec![give_up];
            timers.extend((now < cut_off && !self.running.is_empty()).then_some(cut_off));
            timers.extend(closed.filter(|_| self.link.is_some()));
            timers.extend(self.timer(now));
            let timer = timers.into_iter().min().expect("it holds give_up");
            tokio::select! {
                reply = receive(&mut self.link), if self.link.is_some() => match reply {
                    Ok(Some(reply)) => self.replied(reply),
                    // Even if the server refuses this consumer for good, the running handlers can finish.
                    ended => if self.link_failed(ended.err()).is_err() {
                        self.paused_until = now + AWAY_MAX;
                    }
                },
                Some(done) = self.running.join_next_with_id(), if !self.running.is_empty() => self.handled(done),
                answer = answer(&mut settling), if settling.is_some() => {
                    let (seq, _) = settling.take().expect("just polled");
                    match answer {
                        Ok(answers) => {
                            let mut answers = answers.into_iter();
                            self.answered(seq, |_| answers.next()?.err());
                        }
                        Err(error) => self.not_settled(seq, error),
                    }
                }
                () = sleep_until(timer) => {}
            }
        }
    }
}

async fn answer(settling: &mut Option<(u64, Settling)>) -> Result<Vec<Result<(), Error>>, Error> {
    match settling {
        Some((_, settling)) => settling.as_mut().await,
        None => std::future::pending().await,
    }
}

/// Returns whether the error only says that this host is not the leader, or that the stream has to be opened again.
fn spares_host(error: &Error) -> bool {
    [reason::NOT_LEADER, reason::NO_LEADER, reason::BUCKET_MOVED, reason::RIGHTS_CHANGED]
        .contains(&error.reason())
}

/// Waits until `drain` is called or the `Consumer` is dropped.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    drop(stop.wait_for(|stop| *stop).await);
}

fn unanswered(address: &str, timeout: Duration) -> Error {
    Error::new(
        Kind::OutcomeUnknown,
        reason::DEADLINE_EXCEEDED,
        format!("{address} did not answer within {timeout:?}"),
    )
}

#[cfg(test)]
mod tests {
    use z4_types::TaskId;

    use super::*;
    use crate::Client;

    /// A task that runs for long must not keep data about the many short tasks that came after it in memory
    /// (promise P10).
    #[tokio::test]
    async fn p10_the_lease_of_a_finished_task_is_not_extended() {
        let rules = Client::connect(["h:1"]).expect("address").consumer("q");
        let (_stop, stopped) = watch::channel(false);
        let mut driver = Driver::new(rules, |_| async { Ok(()) }, stopped);
        for number in 0..100 {
            let id = TaskId(number).to_string();
            driver.delivered(v1::LeasedTask { id, ..Default::default() });
        }
        let scheduled = |driver: &Driver<_>| driver.held.extensions().map(|(_, key)| key).collect::<Vec<_>>();
        assert_eq!(scheduled(&driver), (0..100).collect::<Vec<_>>());
        for key in 1..100 {
            driver.settle(key, Verdict::Ack);
        }
        assert_eq!(scheduled(&driver), [0]);
        // The server never answers. So there must be only one extension in the outbox, however often half of the
        // lease passes.
        for half in 1..10 {
            driver.held.extend(Instant::now() + driver.lease * half, driver.lease, &mut driver.outbox);
        }
        assert_eq!((scheduled(&driver), driver.outbox.waiting()), (vec![0], 99 + 1));
    }
}
