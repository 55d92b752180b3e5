//! The worker's side of `Workers.Work`, without I/O: its handlers, its runs, and what the host has yet to hear.
//!
//! # Invariants
//! - A run is kept until the host confirms, loses or abandons it, even if its consumer has ended.
//! - A run gets one outcome, and only when its handler is not running.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use z4_proto::reason;
use z4_proto::v1::work_reply::{Begin, LeaderStatus, Stop};
use z4_proto::v1::work_request::finished::Outcome;
use z4_proto::v1::work_request::{Finished, Handler, Open};
use z4_proto::v1::{self, WorkReply, WorkRequest};
use z4_types::ErrorKind;
use z4_worker::dispatch::{HandlerId, RunId, WORKER_QUEUES_MAX};

use super::Attempt;
use super::handler_state::{HandlerState, Phase};
use super::outcome::{released, unstarted};
use super::run::{Run, Stage};
use super::status::ConnectionState;
use crate::{Error, StopReason, Task, random};

/// How long a run may wait before another worker should get it.
const WAIT_MAX: Duration = Duration::from_millis(z4_worker::READY_WAIT_MAX.0);
/// A request of this size is full. It is small, because its host sees none of it until all of it has arrived.
const REQUEST_BYTES: usize = 64 << 10;
/// The host is silent until it has the first request, which must therefore pass a slow link within seconds.
const FIRST_REQUEST_BYTES_MAX: usize = 32 << 10;

pub(super) struct WorkerState {
    id: String,
    machine: String,
    epoch: u32,
    handlers: BTreeMap<HandlerId, HandlerState>,
    last_handler: HandlerId,
    runs: BTreeMap<RunId, Run>,
    /// When waiting and dropped runs are given back, the earliest first. Only the stream reads the clock for these,
    /// because a test may have paused that of the program's runtime.
    deadlines: VecDeque<(Instant, RunId)>,
    /// Dropped runs that have no deadline yet.
    dropped: BTreeSet<RunId>,

    unsent_handlers: BTreeMap<HandlerId, Handler>,
    unsent_runs: VecDeque<RunId>,
    /// Wakes the stream.
    has_news: Arc<Notify>,
    /// Whether a host may be sending us tasks.
    pub(super) is_streaming: bool,
    /// See `WorkReply.spread`.
    pub(super) spread: Duration,
}

/// What consumers do.
impl WorkerState {
    pub(super) fn new(machine: String, has_news: Arc<Notify>) -> Self {
        Self {
            id: random::request_id(),
            machine,
            epoch: 0,
            handlers: BTreeMap::new(),
            last_handler: HandlerId(0),
            runs: BTreeMap::new(),
            deadlines: VecDeque::new(),
            dropped: BTreeSet::new(),
            unsent_handlers: BTreeMap::new(),
            unsent_runs: VecDeque::new(),
            has_news,
            is_streaming: false,
            spread: Duration::ZERO,
        }
    }

    /// Returns whether its last consumer has ended. It takes no new ones then.
    pub(super) fn is_leaving(&self) -> bool {
        self.handlers.values().all(|handler| handler.phase == Phase::Removed)
    }

    pub(super) fn has_room_for(&self, new: &HandlerState) -> bool {
        let sources: usize = self.handlers.values().chain([new]).map(|each| each.spec.sources.len()).sum();
        sources <= WORKER_QUEUES_MAX && !self.is_leaving()
    }

    pub(super) fn add_handler(&mut self, mut handler: HandlerState) -> HandlerId {
        let id = HandlerId(self.last_handler.0 + 1);
        self.last_handler = id;
        handler.spec.number = id.0;
        self.handlers.insert(id, handler);
        self.send_handler(id);
        id
    }

    pub(super) fn handler(&mut self, id: HandlerId) -> &mut HandlerState {
        self.handlers.get_mut(&id).expect("a handler stays until its driver removes it")
    }

    /// Begins no more tasks of a handler, and tells those that are running.
    ///
    /// Without `is_orderly`, the consumer was dropped, and the program may be about to exit because of a task. A host
    /// blames no task of a draining handler, so we only tell it of the drain when none is left.
    pub(super) fn drain(&mut self, id: HandlerId, is_orderly: bool) {
        if self.handler(id).phase != Phase::Active {
            return;
        }
        self.give_back_waiting(id);
        let handler = self.handler(id);
        handler.phase = Phase::Draining;
        handler.spec.concurrency = 0;
        handler.spec.draining = is_orderly || handler.unfinished() == 0;
        self.send_handler(id);

        for run in self.runs.values().filter(|run| run.handler == id) {
            if let Stage::Running(attempt, _) = &run.stage
                && attempt.stop_reason().is_none()
            {
                attempt.tell(StopReason::Stopping);
            }
        }
    }

    /// Notes that a handler's driver has ended. This can be repeated.
    pub(super) fn remove_handler(&mut self, id: HandlerId) {
        if self.handlers.contains_key(&id) {
            self.drain(id, false);
            self.handler(id).phase = Phase::Removed;
            self.forget_removed_handlers();
            self.has_news.notify_one();
        }
    }

    /// Hands the oldest waiting run of a handler to the current tokio task.
    pub(super) fn begin_next(
        &mut self,
        handler: HandlerId,
        attempt: impl Fn(RunId) -> Attempt,
    ) -> Option<(RunId, Task)> {
        let handler = self.handlers.get_mut(&handler).filter(|handler| handler.spec.total != Some(0))?;
        let (id, task) = std::iter::from_fn(|| handler.waiting.pop_front())
            .find_map(|id| Some((id, self.runs.get_mut(&id)?.begin(|| attempt(id))?)))?;

        handler.spec.total = handler.spec.total.map(|total| total - 1);
        if task.has_time_limit {
            self.send_run(id);
        }
        Some((id, task))
    }

    pub(super) fn set_progress(&mut self, id: RunId, text: String) {
        if let Some(run) = self.runs.get_mut(&id).filter(|run| matches!(run.stage, Stage::Running(..))) {
            run.set_progress(text);
            self.send_run(id);
        }
    }

    /// Sets the outcome of a run, unless it has one or was abandoned.
    pub(super) fn finish(&mut self, id: RunId, finished: Finished) {
        let Some(run) = self.runs.get_mut(&id).filter(|run| !matches!(run.stage, Stage::Finished(_))) else {
            return;
        };
        if let Some(handler) = self.handlers.get_mut(&run.handler) {
            handler.finished += 1;
            handler.changed.notify_one();
        }
        run.stage = Stage::Finished(Box::new(finished));

        let handler = run.handler;
        self.send_run(id);
        self.send_delayed_drain(handler);
    }

    /// Notes that a handler's future was dropped before it had returned.
    pub(super) fn cut_off(&mut self, id: RunId) {
        let Some(run) = self.runs.get_mut(&id) else { return };
        if self.handlers.get(&run.handler).is_some_and(|handler| handler.phase == Phase::TimedOut) {
            return self.finish(id, released());
        }

        // The program may be about to exit because of this task. That has to look like a crash.
        run.stage = Stage::Dropped;
        self.dropped.insert(id);
        self.has_news.notify_one();
    }

    fn give_back_waiting(&mut self, handler: HandlerId) {
        for id in std::mem::take(&mut self.handler(handler).waiting) {
            self.finish(id, unstarted());
        }
    }

    /// Forgets the removed handlers that no host knows.
    fn forget_removed_handlers(&mut self) {
        let is_known = |handler: &HandlerState| self.is_streaming && handler.end.is_none();
        self.handlers.retain(|_, handler| handler.phase != Phase::Removed || is_known(handler));
    }

    /// See [`WorkerState::drain`].
    fn send_delayed_drain(&mut self, id: HandlerId) {
        let Some(handler) = self.handlers.get_mut(&id) else { return };
        if handler.phase != Phase::Active && handler.unfinished() == 0 && !handler.spec.draining {
            handler.spec.draining = true;
            self.send_handler(id);
        }
    }

    fn send_handler(&mut self, id: HandlerId) {
        // A host would take a handler that it has ended for a new one.
        if let Some(handler) = self.handlers.get(&id).filter(|handler| handler.end.is_none()) {
            self.unsent_handlers.insert(id, handler.spec.clone());
            self.has_news.notify_one();
        }
    }

    fn send_run(&mut self, id: RunId) {
        if self.runs.get_mut(&id).is_some_and(|run| !std::mem::replace(&mut run.is_queued, true)) {
            self.unsent_runs.push_back(id);
            self.has_news.notify_one();
        }
    }
}

/// What the stream does.
impl WorkerState {
    pub(super) fn has_runs(&self) -> bool {
        !self.runs.is_empty()
    }

    /// Returns whether there are runs, and all of them only wait for a host to confirm their outcomes.
    pub(super) fn has_only_outcomes_left(&self) -> bool {
        self.has_runs() && self.are_all_runs_finished()
    }

    fn are_all_runs_finished(&self) -> bool {
        self.runs.values().all(|run| matches!(run.stage, Stage::Finished(_)))
    }

    /// Returns the first request of a stream, and queues all that the last host may have missed.
    pub(super) fn first_request(&mut self) -> WorkRequest {
        self.epoch += 1;
        self.is_streaming = true;

        let working = self.handlers.iter().filter(|(_, handler)| handler.end.is_none());
        self.unsent_handlers = working.map(|(id, handler)| (*id, handler.spec.clone())).collect();
        for run in self.runs.values().filter(|run| !run.has_begun) {
            // The host adds these to the total when it hears that they are unstarted.
            if let Some(spec) = self.unsent_handlers.get_mut(&run.handler) {
                spec.total = spec.total.map(|total| total.saturating_sub(1));
            }
        }

        let runs: Vec<_> = self.runs.iter_mut().map(|(id, run)| run.resume(*id)).collect();
        runs.iter().for_each(|run| self.send_run(RunId(run.run)));

        let open = Open {
            id: self.id.clone(),
            epoch: self.epoch,
            machine: self.machine.clone(),
            process: std::process::id(),
            runs,
            allows_quiet: true,
        };
        WorkRequest { open: Some(open), ..self.request_within(FIRST_REQUEST_BYTES_MAX) }
    }

    /// Collects everything since the last request into one. Batches therefore grow with the load, without a timer.
    pub(super) fn next_request(&mut self) -> WorkRequest {
        self.request_within(usize::MAX)
    }

    fn request_within(&mut self, bytes_max: usize) -> WorkRequest {
        let handlers = std::mem::take(&mut self.unsent_handlers).into_values().collect();
        let mut request = WorkRequest { handlers, ..WorkRequest::default() };

        let mut bytes = 0;
        while bytes < REQUEST_BYTES
            && let Some(&id) = self.unsent_runs.front()
        {
            if let Some(run) = self.runs.get_mut(&id) {
                if bytes + run.outcome_bytes() > bytes_max {
                    break;
                }
                run.is_queued = false;
                bytes += run.add_news(id, &mut request);
            }
            self.unsent_runs.pop_front();
        }

        if self.unsent_runs.is_empty() {
            // A goodbye ends all leases, so it must wait for a handler that ignores being cut off.
            request.goodbye = self.is_leaving() && self.are_all_runs_finished();
        } else {
            self.has_news.notify_one();
        }
        request
    }

    /// Does what the host says. Fails if a task cannot be read. The next stream does not list it, so it goes back.
    pub(super) fn apply(&mut self, reply: WorkReply, now: Instant) -> Result<(), Error> {
        for number in reply.ready {
            self.set_connection(number, ConnectionState::Open);
        }
        for LeaderStatus { handler, leaderless_queue } in reply.leader_statuses {
            self.set_connection(handler, connection_without_leader_of(&leaderless_queue));
        }

        // No handler can be called in between, so a task does not begin if its cancel is in the same reply.
        reply.begin.into_iter().try_for_each(|begin| self.accept(begin, now))?;
        reply.stop.into_iter().for_each(|stop| self.stop(stop));

        for run in reply.refused_acks {
            self.runs.entry(RunId(run)).and_modify(|run| run.is_ack_refused = true);
        }
        reply.confirmed.into_iter().for_each(|run| self.forget(RunId(run), true));
        reply.lost.into_iter().for_each(|run| self.forget(RunId(run), false));

        for ended in reply.ended {
            if let Some(handler) = self.handlers.get_mut(&HandlerId(ended.handler)) {
                handler.end.get_or_insert(ended.failure.map_or(Ok(()), |failure| Err(failure.into())));
                handler.changed.notify_one();
            }
            self.forget_removed_handlers();
        }
        reply.warnings.iter().for_each(|text| self.warn(text));
        if let Some(spread) = reply.spread {
            self.spread = spread.try_into().unwrap_or_default();
        }
        Ok(())
    }

    /// Gives back the runs that have waited for too long, and returns when the next one will have.
    pub(super) fn expire(&mut self, now: Instant) -> Option<Instant> {
        if !self.dropped.is_empty() {
            let dropped = std::mem::take(&mut self.dropped);
            self.deadlines.retain(|(_, id)| !dropped.contains(id));
            self.deadlines.extend(dropped.into_iter().map(|id| (now + WAIT_MAX, id)));
        }

        while let Some(&(deadline, id)) = self.deadlines.front() {
            match self.runs.get(&id).map(|run| (&run.stage, run.handler)) {
                Some((Stage::Waiting(_) | Stage::Dropped, _)) if now < deadline => return Some(deadline),
                // Later ones must not overtake it.
                Some((Stage::Waiting(_), handler)) => self.give_back_waiting(handler),
                Some((Stage::Dropped, _)) => self.finish(id, released()),
                _ => {}
            }
            self.deadlines.pop_front();
        }
        None
    }

    /// Notes that the stream has ended. With `is_final`, no host will ever accept it.
    pub(super) fn disconnected(&mut self, error: &Error, is_final: bool) {
        self.is_streaming = false;
        self.forget_removed_handlers();
        for id in Vec::from_iter(self.handlers.keys().copied()) {
            // We would not hear that a waiting task was cancelled.
            self.give_back_waiting(id);

            let handler = self.handler(id);
            handler.set_connection(ConnectionState::Broken(error.clone()));
            // A draining consumer is about to end anyway, so its handlers may finish.
            if is_final && handler.phase == Phase::Active {
                handler.end.get_or_insert(Err(error.clone()));
            }
        }
    }

    fn accept(&mut self, begin: Begin, now: Instant) -> Result<(), Error> {
        let (id, handler_id) = (RunId(begin.run), HandlerId(begin.handler));
        let task = Task::from_pb(begin.task.unwrap_or_default(), &begin.queue.into())?;
        let payload_bytes = task.payload.len();
        self.runs.insert(id, Run::new(handler_id, &begin.ticket, task));

        self.handlers.entry(handler_id).and_modify(|handler| {
            handler.kept += 1;
            handler.counts.delivered += 1;
        });
        let Some(handler) =
            self.handlers.get_mut(&handler_id).filter(|handler| handler.phase == Phase::Active)
        else {
            self.finish(id, unstarted());
            return Ok(());
        };
        self.deadlines.push_back((now + WAIT_MAX, id));
        handler.waiting.push_back(id);
        handler.changed.notify_one();

        let concurrency =
            handler.payload_budget.as_mut().map(|budget| budget.concurrency_after(payload_bytes));
        if let Some(concurrency) = concurrency.filter(|new| *new != handler.spec.concurrency) {
            handler.spec.concurrency = concurrency;
            self.send_handler(handler_id);
        }
        Ok(())
    }

    fn stop(&mut self, stop: Stop) {
        let id = RunId(stop.run);
        let Some(run) = self.runs.get_mut(&id) else { return };
        let (handler, is_abandoned) = (run.handler, stop.reason() == v1::StopReason::Abandoned);

        match (&run.stage, reason_for_handler(stop.reason())) {
            (Stage::Waiting(_), _) => self.give_back(handler, id),
            (Stage::Running(attempt, task), Some((wire_reason, reason))) => {
                run.stop_reason = wire_reason;
                attempt.tell(reason);
                if let Some(handler) = self.handlers.get_mut(&handler).filter(|_| is_abandoned) {
                    handler.abandoned.push(*task);
                    handler.queue_warning(&format!(
                        "task {} exceeded its time limit and did not stop, so it was aborted",
                        run.task_id
                    ));
                }
            }
            _ => {}
        }
        if is_abandoned {
            self.forget(id, false);
        }
    }

    /// Releases one waiting run.
    fn give_back(&mut self, handler: HandlerId, id: RunId) {
        // It is usually the first.
        let waiting = &mut self.handler(handler).waiting;
        if let Some(position) = waiting.iter().position(|each| *each == id) {
            waiting.remove(position);
        }
        self.finish(id, unstarted());
    }

    /// Removes a run that the host has finished with, and updates the counts.
    fn forget(&mut self, id: RunId, is_confirmed: bool) {
        let Some(run) = self.runs.remove(&id) else { return };
        let Some(handler) = self.handlers.get_mut(&run.handler) else { return };
        let outcome = if let Stage::Finished(finished) = run.stage { finished.outcome } else { None };

        handler.kept -= 1;
        handler.finished -= u64::from(outcome.is_some());
        *match outcome.filter(|_| is_confirmed) {
            Some(Outcome::Ack(_)) if !run.is_ack_refused => &mut handler.counts.acked,
            Some(Outcome::Ack(_) | Outcome::Nack(_)) => &mut handler.counts.failed,
            Some(Outcome::Release(_)) => &mut handler.counts.released,
            None => &mut handler.counts.lost,
        } += 1;
        handler.changed.notify_one();
        self.send_delayed_drain(run.handler);
    }

    fn set_connection(&mut self, handler: u32, state: ConnectionState) {
        if let Some(handler) = self.handlers.get_mut(&HandlerId(handler)) {
            handler.set_connection(state);
        }
    }

    /// Passes a warning to each of the consumers' functions once, because the host does not say whom it concerns.
    fn warn(&mut self, text: &str) {
        let mut warned: Vec<fn(&str)> = Vec::new();
        for handler in self.handlers.values_mut().filter(|handler| handler.phase != Phase::Removed) {
            if !warned.iter().any(|warn| std::ptr::fn_addr_eq(*warn, handler.warn)) {
                warned.push(handler.warn);
                handler.queue_warning(text);
            }
        }
    }
}

/// Returns what a running handler is told after a `Stop`, and how to pass that on to the next host.
fn reason_for_handler(reason: v1::StopReason) -> Option<(v1::StopReason, StopReason)> {
    use v1::StopReason as Wire;
    match reason {
        Wire::Paused => None,
        Wire::Cancelled => Some((reason, StopReason::Cancelled)),
        Wire::Expired => Some((reason, StopReason::Expired)),
        Wire::TimeLimit | Wire::Abandoned => Some((reason, StopReason::TimeLimit)),
        Wire::LeaseLost | Wire::Unspecified => Some((Wire::LeaseLost, StopReason::LeaseLost)),
    }
}

/// Returns the state of a consumer whose host has lost the leader of `queue`, or of none if that is empty.
fn connection_without_leader_of(queue: &str) -> ConnectionState {
    if queue.is_empty() {
        return ConnectionState::Open;
    }
    let message = format!("queue {queue} has no leader at the moment");
    ConnectionState::Broken(Error::new(ErrorKind::Unavailable, reason::NO_LEADER, message))
}
