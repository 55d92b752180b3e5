//! The background task of a producer: it owns the stream, forms frames, sends them again, and answers each push in
//! time.
//!
//! The documentation of the parent module explains the rules.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, sleep_until};
use z4_proto::{reason, v1};
use z4_types::ErrorKind;

use super::frame::{Frame, Job, Waiters, answer_one};
use super::task_size::weight;
use super::{FRAME_BYTES, ProducerBuilder};
use crate::backoff::Backoff;
use crate::call::{ATTEMPT_MIN, HOPS_MAX, REPEAT_MAX, learn};
use crate::client::{created, tasks};
use crate::duplex::{Duplex, NotSent};
use crate::endpoints::RouteKey;
use crate::tls::FailedAddresses;
use crate::{Error, random};

/// If this many frames (requests with several tasks) are on their way, the next one is sent only when it is full.
/// There are two, so that the server can work on one while the answer to the other one is on its way.
const PARTIAL_FRAMES_MAX: usize = 2;
/// How long to wait before we try again if the stream's queue is full. Nothing tells us when there is room again.
const QUEUE_FULL_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct Driver {
    rules: ProducerBuilder,
    inbox: mpsc::UnboundedReceiver<Job>,
    buffer: VecDeque<Job>,
    /// How many single tasks are in the buffer. Their number and their size tell whether they fill a frame.
    buffered: usize,
    buffered_bytes: usize,
    in_flight: BTreeMap<u64, Frame>,
    again: VecDeque<Frame>,
    link: Option<Link>,
    backoff: Backoff,
    round: FailedAddresses,
    /// Nothing is sent before this time, because the server has asked us to wait or the connection has just failed.
    paused_until: Instant,
    next_seq: u64,
    /// Why the last connection failed. If a push could never be sent, its error contains this.
    trouble: Option<Error>,
    /// How often we have moved to another leader since the last success.
    hops: u32,
}

struct Link {
    address: String,
    /// Whether another host leads the queue. We connect to it when everything that was sent is answered.
    leaving: bool,
    /// Whether the host has answered on this stream.
    answered: bool,
    stream: Duplex<v1::PushRequest, v1::PushReply>,
}

impl Driver {
    pub(super) fn new(rules: ProducerBuilder, inbox: mpsc::UnboundedReceiver<Job>) -> Self {
        Self {
            rules,
            inbox,
            buffer: VecDeque::new(),
            buffered: 0,
            buffered_bytes: 0,
            in_flight: BTreeMap::new(),
            again: VecDeque::new(),
            link: None,
            backoff: Backoff::default(),
            round: FailedAddresses::default(),
            paused_until: Instant::now(),
            next_seq: 1,
            trouble: None,
            hops: 0,
        }
    }

    pub(super) async fn run(mut self) {
        self.rules.client.find_host(false).await;

        let mut open = true;
        loop {
            while let Ok(job) = self.inbox.try_recv() {
                self.take(job);
            }
            let now = Instant::now();
            self.expire(now);
            self.send(now);
            if !open && self.buffer.is_empty() && self.in_flight.is_empty() && self.again.is_empty() {
                return;
            }
            let timer = self.timer(now);
            tokio::select! {
                job = self.inbox.recv(), if open => match job {
                    Some(job) => self.take(job),
                    None => open = false,
                },
                reply = receive(&mut self.link), if self.link.is_some() => match reply {
                    Ok(Some(reply)) => self.replied(reply),
                    Ok(None) => self.link_failed(Error::new(
                        ErrorKind::OutcomeUnknown,
                        reason::OUTCOME_UNKNOWN,
                        "the server closed the stream before responding",
                    )),
                    Err(error) => self.link_failed(error),
                },
                () = sleep_until(timer.unwrap_or(now)), if timer.is_some() => {}
            }
        }
    }

    fn take(&mut self, job: Job) {
        if let Job::One { task, .. } = &job {
            self.buffered += 1;
            self.buffered_bytes += weight(task);
        }
        self.buffer.push_back(job);
    }

    /// Returns when the driver has to wake up even if no message comes: at a deadline, or at the end of a pause.
    fn timer(&self, now: Instant) -> Option<Instant> {
        let frames = self.in_flight.values().chain(&self.again).map(|frame| frame.deadline);
        let waiting = self.buffer.front().map(|job| job.since() + self.rules.timeout);
        let pause = (self.paused_until > now && !(self.again.is_empty() && self.buffer.is_empty()))
            .then_some(self.paused_until);
        frames.chain(waiting).chain(pause).min()
    }

    /// Answers the pushes whose deadline has passed.
    fn expire(&mut self, now: Instant) {
        let late: Vec<u64> = self.in_flight.values().filter(|f| f.deadline <= now).map(|f| f.seq).collect();
        for seq in late {
            let frame = self.in_flight.remove(&seq).expect("just listed");
            let error = self.too_late(true, frame.last.as_ref());
            frame.fail(&error);
        }
        for _ in 0..self.again.len() {
            let frame = self.again.pop_front().expect("counted");
            if frame.deadline <= now {
                let error = self.too_late(frame.in_doubt, frame.last.as_ref());
                frame.fail(&error);
            } else {
                self.again.push_back(frame);
            }
        }
        while self.buffer.front().is_some_and(|job| job.since() + self.rules.timeout <= now) {
            let error = self.too_late(false, None);
            match self.buffer.pop_front().expect("looked at") {
                Job::One { task, waiter, .. } => {
                    self.buffered -= 1;
                    self.buffered_bytes -= weight(&task);
                    answer_one(waiter, Err(error));
                }
                Job::Many { tasks, waiter, .. } => drop(waiter.send(vec![Err(error); tasks.len()])),
            }
        }
    }

    fn too_late(&self, in_doubt: bool, last: Option<&Error>) -> Error {
        let time = self.rules.timeout;
        let why = last.or(self.trouble.as_ref()).map(|e| format!("; last failure: {e}")).unwrap_or_default();
        if in_doubt {
            let time = time.min(REPEAT_MAX);
            let what = format!("no response within {time:?}; the push may have taken effect{why}");
            return Error::new(ErrorKind::OutcomeUnknown, reason::DEADLINE_EXCEEDED, what);
        }
        let kind = match last.or(self.trouble.as_ref()) {
            Some(error) if error.is_refusal() || error.reason() == reason::QUOTA_EXCEEDED => {
                return error.clone();
            }
            Some(error) if error.kind() == ErrorKind::Overloaded => ErrorKind::Overloaded,
            _ => ErrorKind::Unavailable,
        };
        Error::new(kind, reason::DEADLINE_EXCEEDED, format!("not accepted within {time:?}{why}"))
    }

    /// Sends as many frames as possible.
    fn send(&mut self, now: Instant) {
        if now < self.paused_until {
            return;
        }
        while self.in_flight.len() < self.rules.window {
            if self.link.as_ref().is_some_and(|link| link.leaving) {
                if !self.in_flight.is_empty() {
                    return;
                }
                self.link = None;
            }
            let frame = match self.again.pop_front() {
                Some(frame) => Some(frame),
                None if self.in_flight.len() < PARTIAL_FRAMES_MAX || self.full() => self.form(),
                None => None,
            };
            let Some(frame) = frame else { return };
            if self.link.is_none() && frame.deadline <= now + ATTEMPT_MIN {
                // There is no time left to connect. The frame stays here until its deadline passes, so that the
                // error truthfully says that it was not sent.
                return self.again.push_front(frame);
            }
            let link = self.link.get_or_insert_with(|| open(&self.rules));
            let request = v1::PushRequest {
                seq: frame.seq,
                queue: self.rules.queue.clone(),
                tasks: frame.tasks.clone(),
                request_id: frame.request_id.clone(),
            };
            match link.stream.try_send(request) {
                Ok(()) => drop(self.in_flight.insert(frame.seq, Frame { sent_at: now, ..frame })),
                // Either the stream has ended, and `recv` will say why. Or an older frame is still waiting to be sent.
                Err(NotSent::Closed(_) | NotSent::Full(_)) => {
                    self.paused_until = now + QUEUE_FULL_PAUSE;
                    return self.again.push_front(frame);
                }
            }
        }
    }

    /// Returns whether the buffer has enough tasks for a full frame.
    fn full(&self) -> bool {
        matches!(self.buffer.front(), Some(Job::Many { .. }))
            || self.buffered >= self.rules.frame_tasks
            || self.buffered_bytes >= FRAME_BYTES
    }

    /// Takes the next frame from the buffer: either one batch, or single tasks until the frame is full.
    fn form(&mut self) -> Option<Frame> {
        let oldest = self.buffer.front()?.since();
        // A frame has the deadline of its oldest task. Much younger tasks would lose too much of their own time,
        // so they wait for the next frame.
        let (deadline, youngest) = (oldest + self.rules.timeout, oldest + self.rules.timeout / 4);
        let mut joined: Option<OwnedSemaphorePermit> = None;
        let (mut together, mut each, mut bytes) = (Vec::new(), Vec::new(), 0);
        while let Some(job) = self.buffer.pop_front() {
            match job {
                Job::Many { tasks, waiter, permit, .. } if each.is_empty() => {
                    return Some(self.frame(tasks, Waiters::Whole(waiter), permit, deadline));
                }
                Job::One { task, waiter, permit, since }
                    if each.is_empty()
                        || (each.len() < self.rules.frame_tasks
                            && bytes + weight(&task) <= FRAME_BYTES
                            && since <= youngest) =>
                {
                    bytes += weight(&task);
                    together.push(*task);
                    each.push(waiter);
                    match &mut joined {
                        Some(joined) => joined.merge(permit),
                        None => joined = Some(permit),
                    }
                }
                job => {
                    self.buffer.push_front(job);
                    break;
                }
            }
        }
        self.buffered -= each.len();
        self.buffered_bytes -= bytes;
        Some(self.frame(together, Waiters::Each(each), joined?, deadline))
    }

    fn frame(
        &mut self,
        tasks: Vec<v1::NewTask>,
        waiters: Waiters,
        permit: OwnedSemaphorePermit,
        deadline: Instant,
    ) -> Frame {
        let seq = self.next_seq;
        self.next_seq += 1;
        let request_id = random::next_request_id();
        Frame {
            seq,
            request_id,
            tasks,
            waiters,
            _permit: permit,
            deadline,
            sent_at: Instant::now(),
            in_doubt: false,
            last: None,
        }
    }

    fn replied(&mut self, reply: v1::PushReply) {
        self.round = FailedAddresses::default();
        self.link.iter_mut().for_each(|link| link.answered = true);
        // If the frame is not there any more, its deadline had passed before this answer came.
        let Some(mut frame) = self.in_flight.remove(&reply.seq) else { return };
        let Some(failure) = reply.failure else {
            self.backoff.reset();
            self.trouble = None;
            self.rules.client.look_around();
            self.hops = 0;
            self.follow(&reply.forwarded_to);
            match created(frame.tasks.len(), reply.ids, reply.errors) {
                Ok(answers) => frame.waiters.answer(answers),
                Err(error) => frame.fail(&error),
            }
            return;
        };
        let error = Error::from(failure);
        if !error.is_retryable() {
            return frame.fail(&error);
        }
        tracing::debug!(%error, seq = frame.seq, "push will be retried");
        if error.kind() == ErrorKind::OutcomeUnknown {
            frame.doubt();
        }
        frame.last = Some(error.clone());
        self.again.push_back(frame);
        self.trouble = Some(error.clone());
        // Nothing was done, and we know the leader now. So there is no reason to wait, unless the hosts send us in
        // circles.
        if let Some(leader) = error.leader()
            && self.follow(leader)
            && self.hops <= HOPS_MAX
        {
            return;
        }

        // The host may hang or be cut off. All frames in flight fail together, which counts as one failure.
        let endpoints = self.rules.client.endpoints();
        if let Some(link) = self.link.as_mut().filter(|_| error.is_failover() && endpoints.len() > 1) {
            if link.leaving {
                return;
            }
            endpoints.pass_over(&link.address);
            link.leaving = true;
        }

        self.pause(&error);
        if error.blames_host() && error.kind() == ErrorKind::Unavailable {
            self.link_failed(error);
        }
    }

    /// Remembers that `leader` leads the queue. `leader` is empty if the server named none. Returns whether the next
    /// stream goes to another host.
    fn follow(&mut self, leader: &str) -> bool {
        let Some(link) = self.link.as_mut().filter(|_| !leader.is_empty()) else { return false };
        let (endpoints, about) = (self.rules.client.endpoints(), RouteKey::Queue(&self.rules.queue));
        endpoints.leads(about, leader);
        let elsewhere = endpoints.to(about).0 != link.address;
        if elsewhere && !link.leaving {
            link.leaving = true;
            self.hops += 1;
        }
        elsewhere
    }

    fn pause(&mut self, error: &Error) {
        let asked = self.rules.client.endpoints().asked_to_wait(error);
        let until = Instant::now() + self.backoff.next(asked);
        self.paused_until = self.paused_until.max(until);
    }

    /// Handles the failure of the connection. We do not know whether the server has handled the frames that were on
    /// their way. So they are sent again with the same request ids, to another host if there is one.
    fn link_failed(&mut self, error: Error) {
        let Some(link) = self.link.take() else { return };
        let error = self.round.failed(self.rules.client.endpoints(), &link.address, error);
        let (client, about) = (&self.rules.client, RouteKey::Queue(&self.rules.queue));
        let led = learn(client.endpoints(), about, &link.address, &error);
        if !led && !error.blames_host() {
            client.endpoints().failed(&link.address);
        }
        if !error.is_retryable() {
            // The server refuses the whole stream, so none of these pushes can succeed.
            self.in_flight.values_mut().for_each(|frame| frame.in_doubt |= link.answered);
            for frame in
                std::mem::take(&mut self.in_flight).into_values().chain(std::mem::take(&mut self.again))
            {
                let is_in_doubt = frame.in_doubt && error.is_refusal();
                frame.fail(&if is_in_doubt { error.clone().after_doubt() } else { error.clone() });
            }
            while let Some(frame) = self.form() {
                frame.fail(&error);
            }
            self.trouble = Some(error.clone());
            return self.pause(&error);
        }
        tracing::debug!(%error, address = link.address, "push stream failed");
        let sent = error.reason() != reason::UNREACHABLE;
        for (_, mut frame) in std::mem::take(&mut self.in_flight).into_iter().rev() {
            if sent {
                frame.doubt();
            }
            frame.last = Some(error.clone());
            self.again.push_front(frame);
        }
        self.pause(&error);
        self.trouble = Some(error);
    }
}

fn open(rules: &ProducerBuilder) -> Link {
    let (address, channel) = rules.client.endpoints().to(RouteKey::Queue(&rules.queue));
    Link {
        address,
        leaving: false,
        answered: false,
        stream: Duplex::new(
            rules.window,
            None,
            |requests| async move { tasks(channel).push(requests).await },
        ),
    }
}

async fn receive(link: &mut Option<Link>) -> Result<Option<v1::PushReply>, Error> {
    match link {
        Some(link) => Ok(link.stream.recv().await?),
        None => std::future::pending().await,
    }
}
