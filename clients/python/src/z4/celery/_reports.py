"""Tells Celery what only z4 knows: which tasks have ended without running to their end, and which wait for their time.

A task can die of its time limit or of crashes, expire, or be cancelled by an operator. Its result must not stay
`PENDING`, and its chord must not wait for ever. For each queue, one worker has the *turn* to look for such tasks.

    NAMESPACE/turns/QUEUE               who has the turn; it expires, and then any worker takes it
    NAMESPACE/reported/ID.DELIVERIES    Celery knows of this task's end

Caveat: a worker that dies between a report and its key makes the next one call the error callbacks again.

Sources: ADR-0056.
"""

from __future__ import annotations

import itertools
import logging
import os
import re
import threading
import time
import uuid
from contextlib import suppress
from typing import Any, Dict, Iterator, List, Mapping, Optional, Set, Tuple, Union

from celery import signals, states
from celery.app.task import Context
from celery.backends.base import DisabledBackend
from celery.exceptions import TaskRevokedError, TimeLimitExceeded, WorkerLostError
from celery.worker import control
from celery.worker.request import Request
from kombu.serialization import prepare_accept_content

from z4.celery import _messages as messages
from z4.celery._inbox import Inbox
from z4.celery._queues import Queues
from z4.errors import CheckFirst, Denied, Error, NotFound, TryAgain
from z4.tasks import StoredTask, Task

log = logging.getLogger("z4")

LOOK_EVERY = 3.0
REST_FACTOR = 20
"""After a search that took long, its queue is left alone for so many times as long."""
REFUSAL_PAUSE = 60.0
TURN_SECONDS = 10.0
AGE_MAX = 7 * 24 * 3600.0
"""Tasks that have ended longer ago are left alone, so that their keys can expire."""
SCHEDULED_MAX = 1000
"""How many tasks `inspect scheduled` gets from a worker. It waits for only a second."""
ETA_PRIORITY = 6
"""What Celery's timer shows for such tasks."""

_TIME_LIMIT = "time limit reached"
_CAUSES = (_TIME_LIMIT, "lease expired", "consumer lost")
_DEATHS_BY_Z4 = " OR ".join(f'last_error = "{why} (consumer *"' for why in _CAUSES)
_MOVED = "moved to queue "
"""A task that has moved to a dead-letter queue counts as cancelled. Its last error follows this and the queue."""
_MOVED_DEATH_BY_Z4 = re.compile(rf"{_MOVED}.*?: ((?:{'|'.join(_CAUSES)}) \(consumer .*)")

_reporters: List[Reporter] = []


def report(app: Any, task: Union[Task, StoredTask], error: BaseException) -> bool:
    """Fails or revokes a task in Celery, with its chain and its chord, and calls its error callbacks.

    Returns False if the result backend has failed, so that the report should be repeated.
    """
    id = task.metadata.get(messages.ID)
    if not id:
        return True

    # We may have no right to read the message, or it is damaged. Then its labels must do.
    fields = {"id": id, "task": task.metadata.get(messages.NAME)}
    with suppress(Exception):
        message = _message(app, task)
        fields.update({**message.properties, **message.headers, "id": id})
        fields["args"], fields["kwargs"], embedded = message.payload
        fields.update(embedded)

    try:
        backend = app.tasks.get(task.metadata.get(messages.NAME), app).backend
        can_be_read = backend.persistent and not isinstance(backend, DisabledBackend)
        # A dead task that is cleared away has still failed.
        final = (states.SUCCESS, states.FAILURE) if isinstance(error, TaskRevokedError) else (states.SUCCESS,)
        if can_be_read and backend.get_state(id) in final:
            return True

        options = {"request": Context(fields), "store_result": not fields.get("ignore_result")}
        if isinstance(error, TaskRevokedError):
            # `mark_as_revoked` would leave out the later steps of a chain, for which a chord may be waiting.
            options.update(state=states.REVOKED, call_errbacks=False)
        backend.mark_as_failure(id, error, **options)
    except Exception:
        log.exception("Celery cannot be told that task %s has ended", id)
        # If the state is stored, an error callback may have raised this. It would do so at each repetition.
        with suppress(Exception):
            is_stored = can_be_read and not fields.get("ignore_result")
            return not is_stored or backend.get_state(id) in states.READY_STATES
        return False
    return True


class Reporter:
    """Looks after the queues of one worker, in a thread. `names` has z4's names of them, and may change."""

    def __init__(self, app: Any, queues: Queues, names: Mapping[str, object], inbox: Inbox) -> None:
        self._app, self._names, self._inbox = app, names, inbox
        self._store, self._client, self._prefix = queues.store, queues.store.client, queues.prefix
        self._id = uuid.uuid4().hex.encode()
        self._process = os.getpid()
        #: The counters at the last search, by queue and state.
        self._seen: Dict[Tuple[str, str], object] = {}
        self._warned: Set[str] = set()
        self._stopped = threading.Event()
        _reporters.append(self)
        threading.Thread(target=self._run, name="z4-reports", daemon=True).start()

    def stop(self) -> None:
        """Ends the thread, without waiting for it."""
        self._stopped.set()
        _reporters.remove(self)

    def cancel(self, task: Task) -> None:
        """Cancels a task that Celery has revoked, so that z4 does not show it as done. That is not worth an error."""
        with suppress(Error):
            self._store.put(self._key(task), b"", AGE_MAX)
            self._client.cancel(task.id)

    def scheduled(self) -> Iterator[StoredTask]:
        """Yields the tasks that are not due yet, of the queues for which this worker has the turn."""
        for queue in list(self._names):
            with suppress(NotFound, Denied):
                if self._has_turn(queue):
                    yield from self._client.tasks(queue, "scheduled")

    def _run(self) -> None:
        while not self._stopped.wait(LOOK_EVERY) and self._process == os.getpid():
            for queue in list(self._names):
                try:
                    self._look(queue)
                except (NotFound, TryAgain, CheckFirst):
                    pass
                except Error as error:
                    self._warn(error.reason, f"tasks that z4 ends will stay PENDING in Celery: {error}")
                    self._stopped.wait(REFUSAL_PAUSE)

    def _look(self, queue: str) -> None:
        stats = self._client.queue_stats(queue)
        counters = {
            "dead": stats.dead and (stats.dead, stats.failed_total, stats.lease_expired_total),
            "cancelled": stats.cancelled_total,
            "expired": stats.expired_total,
        }
        changed = [state for state, counter in counters.items() if counter != self._seen.get((queue, state), 0)]
        if not changed or not self._has_turn(queue):
            return

        began = time.monotonic()
        unreported = [id for state in changed for id in self._unreported(queue, state)]
        rest = (time.monotonic() - began) * REST_FACTOR
        are_all_reported = True
        for id in unreported:
            if self._stopped.is_set() or not self._has_turn(queue):
                return
            are_all_reported &= self._report_in_celerys_thread(id)

        if are_all_reported:
            self._seen.update({(queue, state): counters[state] for state in changed})
        if rest > LOOK_EVERY:
            self._store.put(self._turn(queue), self._id, max(round(rest), TURN_SECONDS))
            self._stopped.wait(rest)

    def _unreported(self, queue: str, state: str) -> List[str]:
        tasks = self._client.tasks(queue, state, filter=_DEATHS_BY_Z4 if state == "dead" else "")
        ids = {self._key(task): task.id for task in tasks if _why_ended(task)}
        known = self._store.read_many(list(ids))[0]
        return [id for key, id in ids.items() if key not in known]

    def _report_in_celerys_thread(self, id: str) -> bool:
        """Error callbacks and other backends do not expect our thread, beside which the worker forks."""
        done, is_reported = threading.Event(), False

        def work() -> bool:
            nonlocal is_reported
            try:
                is_reported = self._report(id)
            except NotFound:
                is_reported = True
            except Error as error:
                self._warn(error.reason, f"Celery cannot be told that task {id} has ended: {error}")
            finally:
                done.set()
            return False

        self._inbox.put(work)
        while not done.wait(LOOK_EVERY) and not self._stopped.is_set():
            pass
        return is_reported

    def _report(self, id: str) -> bool:
        # Celery's thread may have been busy for long. Meanwhile the task may have been redriven or reported.
        task = self._client.get(id)
        error = _why_ended(task)
        if not error or self._store.get(self._key(task)) is not None:
            return True

        if task.payload_hidden:
            self._warn(
                "hidden",
                "without the read-payloads permission, chords and chains are not told when z4 ends a task",
            )
        if not report(self._app, task, error):
            return False
        self._store.put(self._key(task), b"", AGE_MAX)
        return True

    def _has_turn(self, queue: str) -> bool:
        return self._store.set_default(self._turn(queue), self._id, TURN_SECONDS) == self._id

    def _turn(self, queue: str) -> bytes:
        return f"{self._prefix}turns/{queue.removeprefix(self._prefix)}".encode()

    def _key(self, task: Union[Task, StoredTask]) -> bytes:
        return f"{self._prefix}reported/{task.id}.{task.deliveries}".encode()

    def _warn(self, topic: str, text: str) -> None:
        if topic not in self._warned:
            self._warned.add(topic)
            log.warning("%s", text)


def _why_ended(task: StoredTask) -> Optional[Any]:
    """Returns Celery's exception for a task that has lately ended without success."""
    ended_at = task.ended_at or task.dead_since
    if not ended_at or ended_at.timestamp() + AGE_MAX < time.time():
        return None
    if task.state == "dead":
        return _why_dead(task.last_error)
    if task.state == "cancelled" and task.last_error.startswith(_MOVED):
        # Celery knows of the other deaths.
        death = _MOVED_DEATH_BY_Z4.match(task.last_error)
        return death and _why_dead(death[1])
    return TaskRevokedError(f"{task.state} in z4") if task.state in ("cancelled", "expired") else None


def _why_dead(last_error: str) -> Any:
    return (TimeLimitExceeded if last_error.startswith(_TIME_LIMIT) else WorkerLostError)(last_error)


def _message(app: Any, task: Union[Task, StoredTask]) -> Any:
    message = messages.decode(task.payload, None)
    # Without this, a message could make us unpickle it.
    message.accept = prepare_accept_content(app.conf.accept_content)
    message.delivery_info["redelivered"] = task.deliveries > 0
    return message


def _revoke_later_steps(sender: Any, request: Any, expired: bool, **_: Any) -> None:
    """Celery tells only the own chord of a revoked task. Another chord may be waiting for the end of its chain."""
    if request.chain and not request.chord and any(each._app is sender.app for each in list(_reporters)):
        error = TaskRevokedError("expired" if expired else "revoked")
        options = {"state": states.REVOKED, "call_errbacks": False, "store_result": not request.ignore_result}
        sender.backend.mark_as_failure(request.id, error, request=request, **options)


def _scheduled(state: Any, **options: Any) -> List[Any]:
    """List of currently scheduled ETA/countdown tasks."""
    found = list(control.scheduled(state, **options))
    tasks = itertools.chain.from_iterable(each.scheduled() for each in list(_reporters) if each._app is state.app)
    for task in itertools.islice(tasks, SCHEDULED_MAX):
        eta, name = task.next_try, task.metadata.get(messages.NAME)
        info: Any = {"id": task.metadata.get(messages.ID), "name": name, "type": name, "args": [], "kwargs": {}}
        with suppress(Exception):
            request = Request(_message(state.app, task), app=state.app, hostname=state.hostname)
            info = request.info(safe=options.get("safe", False))
            # z4 has only milliseconds. If the two differ by more, somebody has moved the task.
            eta = request.eta if abs((request.eta - eta).total_seconds()) < 0.01 else eta
        found.append({"eta": eta and eta.isoformat(), "priority": ETA_PRIORITY, "request": info})
    return found


signals.task_revoked.connect(_revoke_later_steps)
control.inspect_command(name="scheduled", alias="dump_schedule")(_scheduled)
