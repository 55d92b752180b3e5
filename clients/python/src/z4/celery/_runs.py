"""Finds out how a task has ended in Celery, and how long it ran.

A broker only gets an ack, also for a task that has raised an exception. And Celery's signals about failures are sent in
the pool's processes, where we have no lease. But the pool reports to the task's `Request` in the worker's main process
just before the ack. So we give each request of ours a subclass that notes these reports, and then passes them on.

Celery does not run a failed task again, and neither does z4 a dead one. So an ack after an exception makes the task
dead. A `retry` is a new task, so the old one is done, with the traceback in its log.

Caveat: without `task_acks_late`, the ack comes before the task runs, so z4 learns nothing.
"""

from __future__ import annotations

import time
from functools import lru_cache
from typing import Any, Optional

from billiard.einfo import ExceptionWithTraceback
from celery import signals
from celery.exceptions import Ignore, Retry, TimeLimitExceeded

from z4._verdicts import ack, add_details, describe, nack
from z4.tasks import Task
from z4.v1 import tasks_pb2 as pb


class Run:
    """What Celery has done with one delivery. Its message has it as `z4_run`."""

    def __init__(self, task: Task) -> None:
        self.task = task
        self.began: Optional[float] = None
        self.seconds: Optional[float] = None
        self.error = self.trace = ""
        #: Whether the exception is one with which Celery's tasks steer, or is in the task's `throws`.
        self.is_expected = False

    def failed(self, error: BaseException, trace: str, is_expected: bool) -> None:
        """Notes an exception."""
        self.error, self.trace, self.is_expected = describe(error), trace, is_expected
        if self.seconds is None and self.began is not None:
            self.seconds = time.monotonic() - self.began

    def acked(self, failures_are_dead: bool) -> pb.Settlement:
        """Returns the verdict for an ack."""
        if self.error and not self.is_expected and failures_are_dead:
            return self._detailed(nack(self.error, self.trace, dead=True))
        if self.error:
            self.task.log(self.trace or self.error)
        return self._detailed(ack())

    def rejected(self, requeue: bool) -> pb.Settlement:
        """Returns the verdict for a reject."""
        what = "Celery has rejected the task" + (" and asked to requeue it" if requeue else "; see the worker's log")
        return self._detailed(nack(self.error or what, self.trace, dead=not requeue))

    def _detailed(self, verdict: pb.Settlement) -> pb.Settlement:
        if self.seconds is not None:
            add_details(verdict, self.task, self.seconds)
        return verdict


@lru_cache(maxsize=4096)
def _watched(base: Any) -> Any:
    """Returns our subclass of a class of requests. Celery makes one for each kind of task, whenever it connects."""

    class Request(base):  # type: ignore[misc]
        __slots__ = ()

        def on_accepted(self, pid: int, time_accepted: float) -> Any:
            self.message.z4_run.began = time.monotonic()
            return super().on_accepted(pid, time_accepted)

        def on_success(self, failed__retval__runtime: Any, **more: Any) -> Any:
            self.message.z4_run.seconds = failed__retval__runtime[2] or None
            return super().on_success(failed__retval__runtime, **more)

        def on_timeout(self, soft: bool, timeout: float) -> Any:
            if not soft:
                self.message.z4_run.failed(TimeLimitExceeded(timeout), "", False)
            return super().on_timeout(soft, timeout)

        def on_failure(self, exc_info: Any, *arguments: Any, **more: Any) -> Any:
            error = exc_info.exception
            error = error.exc if isinstance(error, ExceptionWithTraceback) else error
            is_expected = isinstance(error, (Retry, Ignore, self.task.throws or ()))
            self.message.z4_run.failed(error, str(exc_info.traceback or ""), is_expected)
            return super().on_failure(exc_info, *arguments, **more)

    return Request


def _received(request: Any, **_: Any) -> None:
    if hasattr(request.message, "z4_run"):
        request.__class__ = _watched(request.__class__)


signals.task_received.connect(_received)
