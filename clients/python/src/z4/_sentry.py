"""Reports failed tasks to Sentry, if the program has set it up. As with OpenTelemetry, we never import it first.

Each task gets a scope of its own, so its tags and breadcrumbs do not reach the next one. Payloads are not attached.
"""

from __future__ import annotations

import contextlib
import sys
from typing import Any, ContextManager, Iterator, Optional

from z4._verdicts import Reject, Release, Retry
from z4.tasks import Task

_NOTHING: ContextManager[None] = contextlib.nullcontext()


def reporting(task: Task) -> ContextManager[None]:
    """Returns the context in which the handler of a task runs. Let the handler's exception pass through it."""
    # Versions before 2.0 lack this function, and so does a module that another thread is still importing.
    is_initialized = getattr(sys.modules.get("sentry_sdk"), "is_initialized", None)
    return _reporting(sys.modules["sentry_sdk"], task) if is_initialized and is_initialized() else _NOTHING


@contextlib.contextmanager
def _reporting(sentry: Any, task: Task) -> Iterator[None]:
    with sentry.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        scope.set_transaction_name(task.type or task.queue, source="task")
        scope.set_tag("z4.queue", task.queue)
        scope.set_tag("z4.type", task.type)
        scope.set_context("z4", {"id": task.id, "failures": task.failures, "is_last_attempt": task.is_last_attempt})
        try:
            yield
        except BaseException as error:
            # Sentry's own failure must not replace the handler's.
            with contextlib.suppress(Exception):
                if culprit := _culprit(task, error):
                    sentry.capture_exception(culprit)
            raise


def _culprit(task: Task, error: BaseException) -> Optional[BaseException]:
    """Returns the exception to report, or None if the handler has only asked for another attempt, or was stopped."""
    is_planned = isinstance(error, Release) or (isinstance(error, Retry) and not task.is_last_attempt)
    was_stopped = task.stop_reason not in (None, "time_limit") and not isinstance(error, Exception)
    if is_planned or was_stopped:
        return None

    # People look for the place of the error, and not for the one where it was caught.
    if isinstance(error, Retry) and isinstance(error.reason, BaseException):
        return error.reason
    return (error.__cause__ or error) if isinstance(error, (Retry, Reject)) else error
