"""Waits for the end of an outage, for the calls of Celery and Django that a task depends on (ADR-0056).

These frameworks take any error for a failure of the task, and by default do not try it again. Its lease survives the
outage, so it is best to wait.
"""

from __future__ import annotations

import logging
import time
from typing import Callable, Collection, TypeVar

from z4._calls import Backoff
from z4.errors import CheckFirst, TryAgain

log = logging.getLogger("z4")

T = TypeVar("T")

NO_ROOM = ("QUEUE_FULL", "QUOTA_EXCEEDED", "DISK_FULL")
"""A push must not wait for these to end, because the waiting workers may be the ones that would make room."""
WARN_EVERY = 60.0
PAUSE_MAX = 0.5


def outlast(call: Callable[[], T], may_wait: Callable[[], bool], final: Collection[str] = ()) -> T:
    """Repeats a call while `may_wait`, which must do no harm. Errors with a `final` reason are raised."""
    backoff, warn_at = Backoff(), 0.0
    while True:
        try:
            return call()
        except (TryAgain, CheckFirst) as error:
            if error.reason in final or not may_wait():
                raise
            if warn_at <= time.monotonic():
                warn_at = time.monotonic() + WARN_EVERY
                log.warning("waiting for z4: %s", error)
        time.sleep(backoff.next(longest=PAUSE_MAX))
