"""What Django wants to know about the attempts of a task: who has made them, when, and what they have raised.

The errors come from z4's attempts. For the rest, a worker writes one line of JSON, which servers of 0.1.0 keep too:

    progress      at each start and failure   HISTORY
    result        when it succeeds            {"value": ..., "history": HISTORY}

Progress has at most 1,024 bytes, so only the last workers are named. Workers of 0.1.0 also wrote the end of the
traceback and HISTORY into `last_error`, and we still read that.
"""

from __future__ import annotations

import json
import re
import traceback
from dataclasses import dataclass, replace
from datetime import datetime, timezone
from typing import Any, Dict, List, Optional, Tuple

from django.tasks.base import TaskError

from z4._verdicts import RESULT_MAX
from z4.tasks import StoredTask

WORKERS_MAX = 3
WORKER_BYTES_MAX = 80
UNKNOWN = "unknown"
"""Stands for a worker whose name is not known any more."""
NOT_RAISED = "z4.errors.TaskFailed"
"""The class of errors that the function has not raised, such as a time limit, a crash or a cancel."""


@dataclass(frozen=True)
class History:
    """The attempts of a task so far."""

    attempts: int = 0
    #: Those of the last attempts.
    workers: Tuple[str, ...] = ()
    started_at: Optional[datetime] = None
    last_attempted_at: Optional[datetime] = None
    #: When the last attempt has ended.
    finished_at: Optional[datetime] = None

    @classmethod
    def of(cls, task: StoredTask) -> History:
        """Returns the latest history that is stored with a task."""
        found = [
            _read(_load(task.result).get("history")),
            _read(_load(task.last_error.rpartition("\n")[2])),
            _read(_load(task.progress)),
        ]
        return max(found, key=lambda history: history.attempts)

    def at_least(self, attempts: int) -> History:
        """Adds attempts of which we know nothing. Their workers have died before they could say anything."""
        missing = max(attempts - self.attempts, 0)
        workers = self.workers + (UNKNOWN,) * min(missing, WORKERS_MAX)
        return replace(self, attempts=self.attempts + missing, workers=workers[-WORKERS_MAX:])

    def begin(self, worker: str, now: Optional[datetime]) -> History:
        """Adds an attempt."""
        workers = (*self.workers, _first(worker, WORKER_BYTES_MAX))[-WORKERS_MAX:]
        return History(self.attempts + 1, workers, self.started_at or now, now)

    def end(self) -> History:
        """Says that the last attempt ends now."""
        return replace(self, finished_at=datetime.now(timezone.utc))

    def worker_ids(self) -> List[str]:
        """Returns one name for each attempt. That is how Django counts them."""
        return [UNKNOWN] * (self.attempts - len(self.workers)) + list(self.workers)

    def progress(self) -> str:
        """Returns the text for `progress`."""
        return _dump(self._json())

    def result(self, value: Any) -> bytes:
        """Returns the bytes for `result`. Raises `ValueError` if they are too many."""
        data = _dump({"value": value, "history": self._json()}).encode()
        if len(data) > RESULT_MAX:
            raise ValueError(f"the result has {len(data)} bytes, and the limit is {RESULT_MAX}; return less")
        return data

    def _json(self) -> Dict[str, Any]:
        times = {"first": self.started_at, "last": self.last_attempted_at, "end": self.finished_at}
        known = {name: time.timestamp() for name, time in times.items() if time}
        return {"attempts": self.attempts, "workers": self.workers, **known}


def error_of(exception: BaseException) -> TaskError:
    """Describes an exception as Django does."""
    kind = type(exception)
    text = "".join(traceback.format_exception(kind, exception, exception.__traceback__))
    return TaskError(exception_class_path=f"{kind.__module__}.{kind.__qualname__}", traceback=text)


def errors_of(task: StoredTask) -> List[TaskError]:
    """Returns the errors of a task that z4 still knows: the first and the last few, and why the task has ended."""
    errors = [_error(each.error, each.stack_trace) for each in task.attempts or () if each.outcome == "failed"]
    if task.last_error and not errors:
        errors.append(_error(task.last_error, ""))
    if task.state in ("cancelled", "expired"):
        errors.append(_not_raised("the task was cancelled" if task.state == "cancelled" else "the task has expired"))
    elif task.state == "dead" and not errors:
        errors.append(_not_raised("the task is dead"))
    return errors


def value_of(task: StoredTask) -> Any:
    """Returns what the function of a task has returned."""
    return _load(task.result).get("value")


def _error(text: str, trace: str) -> TaskError:
    old = re.fullmatch(r"([^\s:]+)[^\n]*\n(.*)\n(\{[^\n]*\})", text, re.DOTALL)
    if old and _read(_load(old[3])).attempts:
        return TaskError(exception_class_path=old[1], traceback=old[2])
    raised = re.match(r"([\w.<>]+\.\w+):", text)
    return TaskError(exception_class_path=raised[1], traceback=trace or text) if raised else _not_raised(text)


def _not_raised(why: str) -> TaskError:
    return TaskError(exception_class_path=NOT_RAISED, traceback=f"{NOT_RAISED}: {why}\n")


def _read(found: Any) -> History:
    try:
        times = (
            datetime.fromtimestamp(found[at], timezone.utc) if at in found else None for at in ("first", "last", "end")
        )
        return History(int(found["attempts"]), tuple(map(str, found["workers"])), *times)
    except (TypeError, ValueError, KeyError, OverflowError):
        return History()


def _load(text: Any) -> Dict[str, Any]:
    try:
        found = json.loads(text)
    except ValueError:
        return {}
    return found if isinstance(found, dict) else {}


def _dump(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def _first(text: str, size: int) -> str:
    return text.encode(errors="replace")[:size].decode(errors="ignore")
