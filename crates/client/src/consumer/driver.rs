//! The background task of a consumer, on the program's runtime. It fills the consumer's slots, passes on warnings, and
//! decides when the consumer has ended.
//!
//! Each handler runs in a tokio task of its own, which takes its run from the worker and leaves the outcome there.

use std::collections::HashMap;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::task::{self, AbortHandle, JoinError, JoinSet};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use z4_proto::v1::work_request::Finished;
use z4_worker::StopReason;
use z4_worker::dispatch::{HandlerId, RunId};

use super::handler_state::{HandlerState, Phase};
use super::outcome::{self, Outcome};
use super::stream::GOODBYE_MAX;
use super::worker::{Registration, Worker};
use super::{
    Attempt, ConnectionState, ConsumerBuilder, ConsumerCounts, HandlerError, HandlerOutput, stack_trace,
};
use crate::{Error, Task, trace};

/// How long a drain waits for the next confirmation: this many times the client's deadline for a call.
const DRAIN_DEADLINES: u32 = 2;
/// The least time to wait for it. That outlasts a proxy that needs ten seconds to restart.
const CONFIRM_MIN: Duration = Duration::from_secs(15);
/// The time for sending the goodbye, if waiting for the host has used up [`GOODBYE_MAX`].
const GOODBYE_MIN: Duration = Duration::from_millis(100);
/// How long a busy program may need to notice a signal and drain its consumer. A child process can die of it sooner.
const SIGNAL_NOTICE_MAX: Duration = Duration::from_secs(1);

const DROPPED: &str =
    "a `Consumer` was dropped, so it takes no more tasks; keep it, and stop it with `drain`";

pub(super) struct Driver<H> {
    options: ConsumerBuilder,
    handler: Arc<H>,
    registration: Registration,
    changed: Arc<Notify>,
    stop: watch::Receiver<bool>,
    connection: watch::Sender<ConnectionState>,
    tasks: JoinSet<()>,
    /// The tasks that take up a slot. An abandoned one does not, even if it blocks its thread.
    slots: HashMap<task::Id, AbortHandle>,
    /// Once the consumer drains: when running handlers are cut off.
    cut_off_at: Option<Instant>,
    has_cut_off: bool,
    /// Once the consumer drains: when it ends, even if no host answers.
    give_up_at: Option<Instant>,
    /// How many runs were unsettled at the last step of the drain.
    unsettled: u64,
    /// While it drains and has no runs: when it ends, even if the host has not ended the handler.
    leave_at: Option<Instant>,
}

/// What a step takes from the worker. See [`HandlerState`].
struct News {
    warnings: Vec<String>,
    abandoned: Vec<task::Id>,
    connection: ConnectionState,
    startable: usize,
    concurrency: usize,
    running: u64,
    counts: ConsumerCounts,
    end: Option<Result<(), Error>>,
    is_streaming: bool,
}

/// A run whose handler has been called. If this is dropped before [`ActiveRun::finish`], the handler was cut off.
struct ActiveRun {
    worker: Arc<Worker>,
    id: Option<RunId>,
}

impl<H, F, D> Driver<H>
where
    H: Fn(Task) -> F + Send + Sync + 'static,
    F: Future<Output = Result<D, HandlerError>> + Send + 'static,
    D: HandlerOutput,
{
    pub(super) fn new(
        options: ConsumerBuilder,
        handler: H,
        state: HandlerState,
        stop: watch::Receiver<bool>,
        connection: watch::Sender<ConnectionState>,
    ) -> Self {
        Self {
            changed: Arc::clone(&state.changed),
            registration: Registration::new(&options.client, state),
            options,
            handler: Arc::new(handler),
            stop,
            connection,
            tasks: JoinSet::new(),
            slots: HashMap::new(),
            cut_off_at: None,
            has_cut_off: false,
            give_up_at: None,
            unsettled: 0,
            leave_at: None,
        }
    }

    pub(super) async fn run(mut self) -> Result<ConsumerCounts, Error> {
        let result = loop {
            // The stop also counts if the `Consumer` was dropped.
            let is_stopped = self.stop.has_changed().is_err() || *self.stop.borrow();
            let was_dropped = is_stopped && !*self.stop.borrow();
            if was_dropped && self.cut_off_at.is_none() {
                (self.options.warn)(DROPPED);
            }
            if let Some(result) = self.step(is_stopped, Instant::now()) {
                break result;
            }

            let timers = [self.cut_off_at.filter(|_| !self.has_cut_off), self.give_up_at, self.leave_at];
            let timer = timers.into_iter().flatten().min();
            tokio::select! {
                biased;
                Some(ended) = self.tasks.join_next_with_id() => self.free_slots(ended),
                () = self.changed.notified() => {}
                _ = self.stop.changed(), if !is_stopped => {}
                () = async { sleep_until(timer.expect("is checked")).await }, if timer.is_some() => {}
            }
        };

        self.tasks.abort_all();
        let now = Instant::now();
        let deadline = self.leave_at.map_or(now + GOODBYE_MAX, |at| at.max(now + GOODBYE_MIN));
        if self.registration.worker.state().has_only_outcomes_left() {
            // The program may exit as soon as we return, and a host keeps only the outcomes that precede a goodbye.
            self.registration.leave().await;
        } else {
            _ = timeout_at(deadline, self.registration.leave()).await;
        }
        result
    }

    /// Acts on all that has happened. Returns the consumer's result if it has ended.
    fn step(&mut self, is_stopped: bool, now: Instant) -> Option<Result<ConsumerCounts, Error>> {
        let news = self.update_worker(is_stopped, now);

        news.warnings.iter().for_each(|text| (self.options.warn)(text));
        if *self.connection.borrow() != news.connection {
            self.connection.send_replace(news.connection);
        }
        news.abandoned.iter().filter_map(|task| self.slots.remove(task)).for_each(|task| task.abort());
        for _ in 0..news.startable.min(news.concurrency.saturating_sub(self.slots.len())) {
            self.fill_slot();
        }

        if let Some(Err(error)) = news.end {
            return Some(Err(error));
        }
        let cut_off_at = self.cut_off_at?;
        if cut_off_at <= now && !std::mem::replace(&mut self.has_cut_off, true) && news.running > 0 {
            (self.options.warn)(&format!("{} tasks did not finish in time and were released", news.running));
            self.tasks.abort_all();
        }

        // The host ends the handler when it has given back the tasks that it had fetched ahead.
        let is_settled = news.counts.unsettled == 0;
        self.leave_at = is_settled.then(|| self.leave_at.unwrap_or(now + GOODBYE_MAX));
        let is_done = self.leave_at.is_some_and(|at| news.end.is_some() || !news.is_streaming || at <= now);

        // The drain timeout is for handlers, so whoever has stopped the consumer does not wait for it once they end.
        let confirming = CONFIRM_MIN.max(self.options.client.timeout() * DRAIN_DEADLINES);
        let give_up_at = self.give_up_at.get_or_insert(cut_off_at + confirming);
        if news.counts.unsettled < std::mem::replace(&mut self.unsettled, news.counts.unsettled) {
            *give_up_at = (now + confirming).max(*give_up_at);
        }
        if is_stopped && news.running == 0 {
            *give_up_at = (now + confirming).min(*give_up_at);
        }
        (is_done || *give_up_at <= now).then_some(Ok(news.counts))
    }

    /// Does the part of a step that needs the worker's mutex.
    fn update_worker(&mut self, is_stopped: bool, now: Instant) -> News {
        let (id, was_asked_to_drain) = (self.registration.id, *self.stop.borrow());
        let mut worker = self.registration.worker.state();

        let state = worker.handler(id);
        if self.cut_off_at.is_none() && (is_stopped || state.has_reached_total() || state.end.is_some()) {
            self.cut_off_at = Some(now + self.options.drain_timeout);
            worker.drain(id, was_asked_to_drain);
        }

        let is_streaming = worker.is_streaming;
        let state = worker.handler(id);
        if self.cut_off_at.is_some_and(|at| at <= now) {
            state.phase = Phase::TimedOut;
        }
        News {
            warnings: std::mem::take(&mut state.warnings),
            abandoned: std::mem::take(&mut state.abandoned),
            connection: state.connection.clone(),
            startable: state.spec.total.unwrap_or(u64::MAX).min(state.waiting.len() as u64) as usize,
            concurrency: state.spec.concurrency as usize,
            running: state.unfinished(),
            counts: ConsumerCounts { unsettled: state.kept, ..state.counts },
            end: state.end.clone(),
            is_streaming,
        }
    }

    fn fill_slot(&mut self) {
        let (worker, id) = (Arc::clone(&self.registration.worker), self.registration.id);
        let task = self.tasks.spawn(run_next(worker, id, Arc::clone(&self.handler), self.options.warn));
        self.slots.insert(task.id(), task);
    }

    /// Frees the slot of this task, and of all others that have ended.
    fn free_slots(&mut self, first: Result<(task::Id, ()), JoinError>) {
        for ended in [first].into_iter().chain(std::iter::from_fn(|| self.tasks.try_join_next_with_id())) {
            self.slots.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id));
        }
    }
}

/// Runs the handler for the oldest waiting task. That is chosen only now, because a busy runtime may start this late.
async fn run_next<H, F, D>(worker: Arc<Worker>, id: HandlerId, handler: Arc<H>, warn: fn(&str))
where
    H: Fn(Task) -> F,
    F: Future<Output = Result<D, HandlerError>>,
    D: HandlerOutput,
{
    let Some((run, task)) = worker.state().begin_next(id, |run| worker.attempt(run)) else { return };
    let run = ActiveRun { worker, id: Some(run) };
    let (task_id, attempt, began_at) = (task.id, task.attempt.clone(), Instant::now());

    let handling = async { trace::process(task, &*handler).await.map(D::into_success) };
    let mut outcome = catch_panic(&attempt, handling).await;
    let run_time = began_at.elapsed();

    let has_lost_child = outcome.as_ref().is_err_and(HandlerError::is_from_terminated_child);
    if has_lost_child && timeout(SIGNAL_NOTICE_MAX, attempt.stopped()).await == Ok(StopReason::Stopping) {
        outcome = Err(HandlerError::give_back());
    }

    let refusal = outcome.as_ref().ok().and_then(outcome::why_too_large);
    if let Some(why) = &refusal {
        outcome = Err(HandlerError::new(why).stack_trace("").for_good());
    }
    run.finish(outcome::finished(outcome, run_time, attempt.take_log()));
    if let Some(why) = refusal {
        warn(&format!("the ack for task {task_id} was not accepted, because {why}"));
    }
}

/// Turns a panic of a handler into its failure.
async fn catch_panic(attempt: &Attempt, handling: impl Future<Output = Outcome>) -> Outcome {
    let mut handling = pin!(stack_trace::with_panics_of(attempt.clone(), handling));
    poll_fn(|cx| {
        catch_unwind(AssertUnwindSafe(|| handling.as_mut().poll(cx))).unwrap_or_else(|panic| {
            let reason = format!("the handler panicked: {}", z4_types::panic_message(&*panic));
            Poll::Ready(Err(HandlerError::new(reason).stack_trace(attempt.take_panic_trace())))
        })
    })
    .await
}

impl ActiveRun {
    fn finish(mut self, finished: Finished) {
        let id = self.id.take().expect("only this takes it");
        self.worker.state().finish(id, finished);
    }
}

impl Drop for ActiveRun {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.worker.state().cut_off(id);
        }
    }
}
