"""The tasks that one channel takes from z4. The consumer of this package gets them, and Celery is its handler.

A task has one of the consumer's places from its delivery until Celery acks or rejects it. So the number of places is
Celery's prefetch count. The consumer has a thread of its own, which extends the leases and follows the leader. Celery
does not notice when a host fails.
"""

from __future__ import annotations

import logging
import os
import time
from functools import partial
from typing import Any, Callable, Dict, Optional, Tuple

from celery.worker import state as worker

from z4._driving import Driver
from z4._rules import rules
from z4._verdicts import nack, release
from z4.celery import _messages as messages
from z4.celery._inbox import Inbox
from z4.celery._queues import Queues
from z4.celery._runs import Run
from z4.tasks import Task
from z4.v1 import tasks_pb2 as pb

log = logging.getLogger("z4")

PREFETCH_MAX = 10_000
"""The most credit that the server takes. It also stands for Celery's 0, which means no limit."""
HOLD_FACTOR = 16
"""If tasks are very short, the consumer fetches up to so many times the prefetch count, which hides the time that z4
needs to write a delivery to disk. Celery does not see these tasks, and they are given back if they wait for 200 ms."""
LINGER = 0.0003
"""Celery needs at least so many seconds for a task. A busy consumer can collect acks for that long for each place."""
DRAIN_TIMEOUT = 7 * 24 * 3600.0
"""How long a task may go on after its channel was closed. Celery has time limits of its own."""

Callback = Callable[[Any], None]


class Intake:
    """Gives the tasks of some queues to kombu's consumers, and settles them."""

    def __init__(self, channel: Any, queues: Queues, inbox: Inbox, options: Dict[str, Any]) -> None:
        self._channel, self._queues, self._inbox = channel, queues, inbox
        self._lease: Optional[float] = options.get("lease")
        self._failures_are_dead = bool(options.get("failures_are_dead", True))
        self._process = os.getpid()
        self._places = PREFETCH_MAX
        self._driver: Optional[Driver] = None
        #: The consumer of each queue by z4's name, and whether it wants no acks.
        self._consumers: Dict[str, Tuple[Callback, bool]] = {}
        #: The tasks in the inbox, by delivery tag.
        self._arrived: Dict[int, Task] = {}
        #: The tasks that Celery has, by delivery tag.
        self._handed: Dict[int, Task] = {}
        self._runs: Dict[int, Run] = {}
        self._last_tag = 0
        self._is_closed = False

    def prefetch(self, count: int) -> None:
        """Sets how many tasks may be here without an ack."""
        self._places = min(count or PREFETCH_MAX, PREFETCH_MAX)
        if self._driver:
            self._driver.change(concurrency=self._places)

    def consume(self, queue: str, callback: Callback, no_ack: bool) -> None:
        """Begins to take the tasks of a queue. All queues take turns."""
        self._consumers[self._queues.prefix + queue] = (callback, no_ack)
        weights = dict.fromkeys(self._consumers, 1)
        if self._driver:
            self._driver.change(queues=weights)
            return
        cluster, places = self._queues.cluster, self._places
        checked = rules(
            weights,
            cluster.timeout,
            concurrency=places,
            hold=places * HOLD_FACTOR,
            lease=self._lease,
            drain_timeout=DRAIN_TIMEOUT,
            may_be_empty=True,
        )
        ended = partial(self._inbox.put, self._ended)
        self._driver = Driver(cluster, checked, self._arrive, self._told, ended, LINGER)

    def cancel(self, queue: str) -> None:
        """Takes no more tasks of a queue. Those that Celery has can still be settled."""
        if self._consumers.pop(self._queues.prefix + queue, None) and self._driver and self._process == os.getpid():
            self._driver.change(queues=dict.fromkeys(self._consumers, 1))
            for tag, task in self._arrived.copy().items():
                if task.queue not in self._consumers:
                    self._finish(self._arrived, tag, release(unstarted=True))

    def ack(self, tag: int) -> None:
        """Says that Celery is done with a task."""
        if run := self._runs.get(tag):
            self._finish(self._handed, tag, run.acked(self._failures_are_dead))

    def reject(self, tag: int, requeue: bool) -> None:
        """Says that a task has failed. z4 counts that, so a task that kills its process does not come back for ever."""
        if run := self._runs.get(tag):
            self._finish(self._handed, tag, run.rejected(requeue))

    def give_back(self, keep_running: bool = False) -> None:
        """Gives back the tasks that Celery has not settled. That is no failure."""
        running = {request.id for request in tuple(worker.active_requests)} if keep_running else set()
        for tag, task in self._handed.copy().items():
            if task.metadata.get(messages.ID) not in running:
                self._finish(self._handed, tag, release())

    def close(self) -> None:
        """Gives back all tasks, and waits until the server has confirmed that and all acks."""
        self._is_closed = True
        if not self._driver or self._process != os.getpid():
            return
        self._driver.stop()
        for tag in self._arrived.copy():
            self._finish(self._arrived, tag, release(unstarted=True))
        # After an error, a worker makes a new connection while its tasks run on. They must not be delivered again.
        self.give_back(keep_running=worker.should_stop is None and worker.should_terminate is None)
        if not self._handed:
            self._driver.join(self._queues.cluster.timeout)

    def _finish(self, tasks: Dict[int, Task], tag: int, verdict: pb.Settlement) -> None:
        task = tasks.pop(tag, None)
        if task is not None and self._driver:
            self._runs.pop(tag, None)
            self._driver.finish(task, verdict)

    # In the consumer's thread

    def _arrive(self, task: Task) -> None:
        self._last_tag = tag = self._last_tag + 1
        self._arrived[tag] = task
        if self._is_closed:
            self._finish(self._arrived, tag, release(unstarted=True))
        else:
            self._inbox.put(partial(self._deliver, tag))

    def _told(self, task: Task, reason: str) -> None:
        if reason in ("cancelled", "expired"):
            self._inbox.put(partial(_revoke, task))

    # In Celery's thread

    def _deliver(self, tag: int) -> bool:
        task = self._arrived.get(tag)
        if task is None:
            return False
        if task.queue not in self._consumers or task.stop_reason in ("lease_lost", "time_limit"):
            self._finish(self._arrived, tag, release(unstarted=True))
            return False
        try:
            message = messages.decode(task.payload, self._channel)
        except ValueError as error:
            log.error("task %s of queue %s is dead: %s", task.id, task.queue, error)
            self._finish(self._arrived, tag, nack(str(error), dead=True))
            return False
        message.delivery_tag = tag
        message.delivery_info["redelivered"] = task.deliveries > 1
        due = messages.eta(message.headers)
        if due and due.timestamp() > time.time():
            # z4 decides when a task is due. Somebody may have run it early, or our clock is behind.
            message.headers["eta"] = None
        if messages.REVOKED in task.metadata or task.stop_reason in ("cancelled", "expired"):
            _revoke(task)
        callback, no_ack = self._consumers[task.queue]
        self._runs[tag] = message.z4_run = Run(task)
        self._handed[tag] = task
        self._arrived.pop(tag, None)
        if no_ack:
            self.ack(tag)
        callback(message)
        return True

    def _ended(self) -> bool:
        if self._driver and self._driver.pool.error and not self._is_closed:
            raise self._driver.pool.error
        return False


def _revoke(task: Task) -> bool:
    """Tells this worker not to begin a task, as `revoke` does."""
    if messages.ID in task.metadata:
        worker.revoked.add(task.metadata[messages.ID])
    return False
