"""Follows a task through Celery's worker: when it begins, how it ends, and how long it ran.

A broker only gets an ack, also for a task that has raised an exception. And Celery's signals about failures are sent in
the pool's processes, where we have no lease. But the pool reports to the task's `Request` in the worker's main process.
So we give each request of ours a subclass that notes these reports, and then passes them on.

Celery does not run a failed task again, and neither does z4 a dead one. So an ack after an exception makes the task
dead. A `retry` is a new task, so the old one is done, with the traceback in its log. If an exception has caused
the retry, z4 counts a failure.

Caveat: without `task_acks_late`, the ack comes before the task runs, so z4 learns nothing. The task waits until
that ack is stored. In the pool `prefork`, it does so at a gate (`_gates`).
"""

from __future__ import annotations

import logging
import os
import time
from contextlib import suppress
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Callable, List, Optional

from billiard.einfo import ExceptionWithTraceback
from celery import Task as CeleryTask
from celery import signals
from celery.exceptions import (
    Ignore,
    InvalidTaskError,
    Reject,
    Retry,
    TaskRevokedError,
    TimeLimitExceeded,
    WorkerLostError,
    WorkerTerminate,
)
from celery.platforms import EX_FAILURE
from celery.worker import state

from z4._attempt import CANCELLED, EXPIRED
from z4._verdicts import Verdict, ack, add_details, cut, describe, nack
from z4.celery import _messages as messages
from z4.celery import _process as process
from z4.celery import _secrets as secrets
from z4.celery._gates import Gate, GateShut
from z4.tasks import Task

if TYPE_CHECKING:
    from z4.celery._intake import Intake

log = logging.getLogger("z4")

GATE_CHECK_EVERY = 0.05
"""How often we look whether a task with a time limit has passed its gate."""


class Run:
    """What Celery has done with one delivery. Its message has it as `z4_run`."""

    #: Celery's `Request`, until the run has ended. None if the message goes to other code than Celery's pool.
    request: Any = None
    #: What the pool has returned for the task, until the run has ended.
    job: Any = None
    #: Where a child process waits for the early ack.
    gate: Optional[Gate] = None
    #: Whether the pool has got the task, and whether it still has it.
    has_begun = is_in_pool = False
    #: Whether z4 has its verdict.
    is_settled = False
    #: Whether we have ended it for a reason of z4. What Celery says about it then does not count.
    is_cut_off = False
    #: Whether Celery has broken off its handling of the failure, before it could store the result.
    is_unreported = False

    seconds: Optional[float] = None
    error: Optional[BaseException] = None
    result = trace = ""
    #: Whether the exception is one with which Celery's tasks steer, or is in the task's `throws`.
    is_expected = False

    def __init__(self, intake: Intake, tag: int, task: Task, message: Any) -> None:
        self.intake, self.tag, self.task, self.message = intake, tag, task, message
        self._hides_arguments = secrets.HEADER in message.headers
        #: When Celery has got it, and later when the pool has.
        self.since = time.monotonic()

    def failed(self, error: BaseException, trace: str = "", is_expected: bool = False) -> None:
        """Notes an exception."""
        self.error, self.trace, self.is_expected = error, trace, is_expected

    def survives_reconnect(self) -> bool:
        """Returns whether the pool runs the task even if Celery reconnects now."""
        return self.request in state.active_requests or (self.is_in_pool and not process.is_unsent(self.job))

    def is_revoked(self) -> bool:
        """Returns whether an ack means that Celery has discarded or terminated the task."""
        if self.seconds is not None:
            return False
        expires = None if self.has_begun else messages.moment(self.message.headers, "expires")
        has_expired = expires is not None and expires.timestamp() <= time.time()
        is_terminated = self.task.stop_reason in (CANCELLED, EXPIRED)
        return has_expired or is_terminated or self.task.metadata.get(messages.ID) in state.revoked

    def acked(self, failures_are_dead: bool) -> Verdict:
        """Returns the verdict for an ack."""
        if self.error is not None:
            if not self.is_expected and failures_are_dead:
                return self.rejected(requeue=False)
            self.task.log(self.trace or describe(self.error))
        verdict = self._detailed(ack(cut(self.result).encode()))
        # A retry without an exception is how a task polls, which is not a failure.
        if isinstance(self.error, Retry) and self.error.exc is not None:
            cause = self.error.exc
            verdict.retried_error = self._reason(cause.exc if isinstance(cause, ExceptionWithTraceback) else cause)
        return verdict

    def rejected(self, requeue: bool) -> Verdict:
        """Returns the verdict for a reject."""
        why = "its consumer has rejected it; see that one's log" if self.error is None else self._reason(self.error)
        return self._detailed(nack(why, self.trace, dead=not requeue))

    def _reason(self, error: BaseException) -> str:
        """Returns a failure reason. It outlives the task in statistics, and needs no `read-payloads`."""
        return type(error).__name__ if self._hides_arguments else describe(error)

    def _detailed(self, verdict: Verdict) -> Verdict:
        add_details(verdict, self.task, self.seconds or time.monotonic() - self.since)
        return verdict


@lru_cache(maxsize=4096)
def _watched(base: Any) -> Any:
    """Returns our subclass of a class of requests. Celery makes one for each kind of task, whenever it connects."""

    class Request(base):  # type: ignore[misc]
        __slots__ = ()

        def execute_using_pool(self, pool: Any, **more: Any) -> Any:
            run = self.message.z4_run
            if wrong := _wrong_limits(self):
                run.failed(InvalidTaskError(f"the time limit {wrong[0]!r} is not a number of seconds"))
                self.reject()
            if not run.intake.begin(run):
                state.task_ready(self)
                raise TaskRevokedError(self.id)
            try:
                job = super().execute_using_pool(pool, **more)
            except TaskRevokedError:
                run.intake.ended(run)
                raise
            run.job = job if run.is_in_pool else None
            _when_done(job, lambda: _check_reported(run))
            return job

        def on_accepted(self, pid: int, time_accepted: float) -> None:
            super().on_accepted(pid, time_accepted)
            run = self.message.z4_run
            if run.gate and run.job and (run.job._soft_timeout or run.job._timeout) and run.job._on_timeout_cancel:
                run.job._on_timeout_cancel(run.job)
                _start_limits_after_gate(run)

            # Unless the pool forks, we are in the task's own thread, just before it begins.
            if not self.task.acks_late and pid == os.getpid() and not run.intake.wait_for_ack(run):
                _skip(self)
                raise TaskRevokedError(self.id)

        def cancel(self, pool: Any, *arguments: Any, **more: Any) -> None:
            if not (process.worker and process.has_pool(process.worker, "solo") and self.message.z4_run.is_in_pool):
                return super().cancel(pool, *arguments, **more)  # type: ignore[no-any-return]
            # This is the signal handler of a cold shutdown. Celery's `NotImplementedError` would fail the task.
            state.should_terminate = EX_FAILURE
            raise WorkerTerminate(EX_FAILURE)

        def on_success(self, failed__retval__runtime: Any, **more: Any) -> Any:
            if hasattr(failed__retval__runtime, "exception"):
                # That is how the pools without processes report `sys.exit()`.
                return self.on_failure(failed__retval__runtime)
            run = self.message.z4_run
            has_failed, shown, run.seconds = failed__retval__runtime
            if has_failed and isinstance(_unwrapped(shown), (SystemExit, KeyboardInterrupt)):
                return super().on_success(failed__retval__runtime, **more)
            if not has_failed and isinstance(shown, str) and shown != "None" and not self.task.ignore_result:
                run.result = shown
            return _ending(self, super().on_success, failed__retval__runtime, **more)

        def on_timeout(self, soft: bool, timeout: float) -> Any:
            if soft:
                return super().on_timeout(soft, timeout)
            self.message.z4_run.failed(TimeLimitExceeded(timeout))
            return _ending(self, super().on_timeout, soft, timeout)

        def on_failure(self, exc_info: Any, *arguments: Any, **more: Any) -> Any:
            run, error = self.message.z4_run, _unwrapped(exc_info)
            if isinstance(error, GateShut):
                return _ending(self, _skip, self)
            run.failed(error, str(exc_info.traceback or ""), _is_expected(error, self.task))
            run.seconds = run.seconds or time.monotonic() - run.since
            return _ending(self, super().on_failure, exc_info, *arguments, **more)

        # Celery passes these on only in its event loop, which may sleep for seconds, or has ended in a shutdown.

        def acknowledge(self) -> None:
            self.message.z4_run.intake.ack(self.message.delivery_tag)
            super().acknowledge()

        def reject(self, requeue: bool = False) -> None:
            self.message.z4_run.intake.reject(self.message.delivery_tag, requeue)
            super().reject(requeue=requeue)

    return Request


def _ending(request: Any, report: Callable[..., Any], *arguments: Any, **more: Any) -> Any:
    """Passes on the pool's report that a task has ended."""
    run = request.message.z4_run
    run.is_in_pool = False
    if isinstance(run.error, TimeLimitExceeded) and not run.is_settled and run.intake.has_outage():
        # It was most likely waiting to store its result.
        run.is_cut_off = True
    has_lost_process = isinstance(run.error, (WorkerLostError, SystemExit))
    if has_lost_process and not run.is_settled and process.is_stopping():
        # The signal that stops the worker has also reached the pool's processes.
        run.is_cut_off = True

    try:
        return state.task_ready(request) if run.is_cut_off else report(*arguments, **more)
    except Exception:
        # Celery raises a task's `MemoryError` again, and calls hooks and the result backend before its ack. If we gave
        # the task back, it would do the same for ever.
        log.exception("Celery has failed to report the outcome of task %s", run.task.id)
        if run.error is not None and not process.is_stopping():
            run.is_unreported = not more.get("return_ok") or isinstance(run.error, Reject)
            run.intake.reject(run.tag, requeue=False)
        return None
    finally:
        run.intake.ended(run)


def _skip(request: Any) -> None:
    """Forgets a task whose early ack has not counted. If it was revoked at the last moment, Celery reports that."""
    state.task_ready(request)
    request.revoked()


def _start_limits_after_gate(run: Run) -> None:
    """Sets the timers of a task once it runs. During an outage, they would end a task that is acked and has not run."""
    job, gate = run.job, run.gate
    if not job or not gate or job.ready():
        return
    if gate.is_decided():
        job._on_timeout_set(job, job._soft_timeout, job._timeout)
    else:
        run.intake.call_after(GATE_CHECK_EVERY, partial(_start_limits_after_gate, run))


def _is_expected(error: BaseException, task: Any) -> bool:
    # `throws` may be something other than a tuple of classes.
    with suppress(TypeError):
        return isinstance(error, (Retry, Ignore, task.throws or ()))
    return False


def _wrong_limits(request: Any) -> List[Any]:
    """Returns the time limits that would end the worker later, when its event loop sets their timers."""
    limits = (*request.time_limits, request.task.time_limit, request.task.soft_time_limit)
    return [limit for limit in limits if limit and not (isinstance(limit, (int, float)) and abs(limit) < 1e12)]


def _when_done(job: Any, callback: Callable[[], object]) -> None:
    """Calls back at the end of a thread's future or of a greenlet. The pool `prefork` always reports by itself."""
    if hasattr(job, "f"):
        job.f.add_done_callback(lambda future: future.cancelled() or callback())
    elif hasattr(job, "link"):
        job.link(lambda _: callback())


def _check_reported(run: Run) -> None:
    """If Celery's own code around a task raises, nobody hears of it. The task would keep its slot for ever."""
    if run.is_in_pool and run.request:
        run.failed(WorkerLostError("Celery's pool has ended the task without an outcome; see the worker's log"))
        state.task_ready(run.request)
        _ending(run.request, run.request.reject, requeue=True)


def _unwrapped(exc_info: Any) -> Any:
    error = exc_info.exception
    return error.exc if isinstance(error, ExceptionWithTraceback) else error


def _received(sender: Any, request: Any, **_: Any) -> None:
    run = getattr(request.message, "z4_run", None)
    if run:
        run.intake.serve(sender)
        # Another strategy, such as that of celery-batches, goes around the methods that we follow.
        if request.task.Strategy == CeleryTask.Strategy:
            request.__class__ = _watched(request.__class__)
            run.request = request


signals.task_received.connect(_received)
