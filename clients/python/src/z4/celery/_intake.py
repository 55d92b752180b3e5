"""The tasks that one channel takes from z4. The consumer of this package gets them, and Celery is its handler.

The consumer has a slot for each process of the pool, so Celery gets a task only when it can begin it. The host does
the prefetching. A task that Celery puts aside, as for its `rate_limit`, is *parked*: it gets an extra slot, up to the
prefetch count. So do the messages that a plain consumer of kombu keeps without an ack.

    slots ── deliver ──► Celery ── begin ──► the pool ── ended ──►
                            └─► parked ─┘           ack or reject, at any time

The stream to the host has a thread of its own, so Celery does not notice when a host fails.

Sources: ADR-0056.
"""

from __future__ import annotations

import itertools
import logging
import os
import threading
import time
import traceback
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Callable, Dict, Optional, Set, Tuple, cast

import celery
from celery.exceptions import InvalidTaskError, NotRegistered, Reject
from celery.worker import state

from z4 import _slots as slots
from z4._attempt import CANCELLED, EXPIRED, TIME_LIMIT, Attempt
from z4._driving import Driver
from z4._rules import Rules, rules, sources
from z4._session import CONFIRM_TIMEOUT, PARTING_TIMEOUT
from z4._texts import as_type
from z4._verdicts import Verdict, nack, release
from z4._worker import Worker, joining
from z4.celery import _gates as gates
from z4.celery import _messages as messages
from z4.celery import _process as process
from z4.celery._inbox import Inbox
from z4.celery._queues import Queues
from z4.celery._reports import Reporter, report
from z4.celery._runs import Run
from z4.errors import Error
from z4.tasks import Task

log = logging.getLogger("z4")

PREFETCH_MAX = 10_000
"""The most slots that the server takes. It also stands for Celery's 0, which means no limit."""
HOLD_FACTOR = 128
"""If tasks are very short, the host fetches up to so many for each slot. That hides the time that z4 needs to write a
delivery to disk."""
DRAIN_TIMEOUT = 7 * 24 * 3600.0
"""How long a task may go on after its channel was closed. Celery has time limits of its own."""
BUFFERED_RUN_MICROS = 500
"""The host sends enough of such short tasks ahead that their acks can wait for each other."""
ACKS_TOGETHER = 10
REFRESH_EVERY = 1.0
STOP_CHECK_EVERY = 0.5
"""How often a task that waits for its early ack looks whether the worker has been told to end at once."""
SHORT_RUN = 0.05
"""While tasks with early acks take less than so many seconds, the host sends the next one during each."""

Callback = Callable[[Any], None]


class Intake:
    """Gives the tasks of some queues to kombu's consumers, and settles them."""

    def __init__(self, channel: Any, queues: Queues, inbox: Inbox, options: Dict[str, Any]) -> None:
        self._channel, self._queues, self._inbox, self._options = channel, queues, inbox, options
        self._process = os.getpid()
        self._prefetch = PREFETCH_MAX
        self._is_closed = False

        self._driver: Optional[_Driver] = None
        self._reporter: Optional[Reporter] = None
        #: Celery's `Consumer`, if that is who gets the tasks.
        self._celery: Any = None
        self._is_prefork = False
        self._refreshing: Any = None
        #: How many names of tasks the worker knew when we last declared them.
        self._names_declared = 0
        #: The consumer of each queue by z4's name, and whether it wants no acks.
        self._consumers: Dict[str, Tuple[Callback, bool]] = {}

        # Reentrant, because Celery settles tasks in its signal handlers.
        self._lock = threading.RLock()
        self._tags = itertools.count(1)
        #: The runs that have a slot, by delivery tag.
        self._runs: Dict[int, Run] = {}
        self._parked: Set[int] = set()
        #: The runs that have lost their slot for their time limit, but still keep a thread of the pool busy.
        self._hung: Set[int] = set()
        #: The types of which one task has waited for Celery's rate limit, and was then given back.
        self._passes: Set[str] = set()
        self._are_runs_short = False

    # Queues and slots

    def prefetch(self, count: int) -> None:
        """Sets how many tasks may be here without an ack."""
        self._prefetch = min(count, PREFETCH_MAX) if count > 0 else PREFETCH_MAX
        self._resize()

    def serve(self, consumer: Any) -> None:
        """Notes that the tasks go to a worker of Celery."""
        if self._celery is None:
            self._celery = consumer
            self._is_prefork = process.has_pool(consumer.controller, "prefork")
            if self._is_prefork:
                process.keep_sent_jobs(consumer.pool)
                process.obey_gates(consumer.pool)
            self._reporter = Reporter(consumer.app, self._queues, self._consumers, self._inbox)
            state.revoked.update(self._queues.revoked())
            # Nothing tells us that modules were reloaded. Without a prefetch count, the same goes for the pool's size.
            self._refreshing = consumer.timer.call_repeatedly(REFRESH_EVERY, self._refresh)
            self._refresh()

    def consume(self, queue: str, callback: Callback, no_ack: bool) -> None:
        """Begins to take the tasks of a queue."""
        if "*" in queue:
            raise ValueError(f"the name of the queue {queue!r} must not have a `*`")
        self._consumers[self._queues.prefix + queue] = (callback, no_ack)
        if self._driver:
            self._driver.follow(self._sources())
            return

        checked = rules(
            self._sources(),
            name=process.worker.hostname if process.is_main() else "",
            concurrency=1,
            hold=HOLD_FACTOR,
            lease=self._options.get("lease"),
            drain_timeout=DRAIN_TIMEOUT,
        )
        with joining(self._queues.cluster) as joined:
            self._driver = _Driver(joined, replace(checked, is_forking=process.is_forking()), self)
            self._refresh()
            joined.add([self._driver])

    def cancel(self, queue: str) -> None:
        """Takes no more tasks of a queue. Those that Celery has can still be settled."""
        if self._consumers.pop(self._queues.prefix + queue, None) and self._driver and self._process == os.getpid():
            self._driver.follow(self._sources())

    def give_back(self, keep_running: bool = False) -> None:
        """Gives back the tasks that Celery has not settled. That is no failure."""
        for run in self._runs.copy().values():
            if not (keep_running and run.survives_reconnect()):
                self._settle(run, release(unstarted=bool(run.request) and not run.has_begun))
                self.ended(run)

    def close(self) -> None:
        """Gives back all tasks, and waits until the server has confirmed that and all acks."""
        if self._process != os.getpid():
            return
        self._is_closed = True
        if self._reporter:
            self._reporter.stop()
        if self._refreshing:
            self._refreshing.cancel()
        if not self._driver:
            return

        # In this order, so that a task which is given back does not make room for the next.
        self._driver.stop()
        # After an error, a worker makes a new connection while its tasks run on. They must not be delivered again.
        # But an older pool `prefork` forgets them then, so they would never be settled.
        is_forgetful = process.is_forking() and celery.VERSION < (5, 7)
        self.give_back(keep_running=not process.is_stopping() and not is_forgetful)
        if not self._runs:
            self._driver.join(CONFIRM_TIMEOUT + PARTING_TIMEOUT)

    def has_outage(self) -> bool:
        """Returns whether the cluster seems to be down."""
        return bool(self._driver and self._driver.has_outage())

    def call_after(self, seconds: float, function: Callable[[], None]) -> None:
        """Sets one of Celery's timers."""
        self._celery.timer.call_after(seconds, function)

    def _sources(self) -> Any:
        """Returns the queues for the driver. The option is that of Redis's transport."""
        order = self._options.get("queue_order_strategy")
        if order in ("priority", "sorted"):
            return sorted(self._consumers) if order == "sorted" else list(self._consumers)
        return dict.fromkeys(self._consumers, 1)

    def _pool_size(self) -> int:
        if not self._celery or process.has_pool(self._celery.controller, "solo"):
            return 1
        # Celery keeps the prefetch count in step with `pool_grow` and autoscaling.
        if self._celery.prefetch_multiplier and self._prefetch < PREFETCH_MAX:
            return max(int(self._prefetch // self._celery.prefetch_multiplier), 1)
        controller = self._celery.controller
        # An older pool of greenlets counts only the busy ones.
        size = controller.concurrency if self._celery.pool.is_green else self._celery.pool.num_processes
        return int(controller.max_concurrency or size)

    def _refresh(self) -> None:
        """Tells the host the size of the pool and the tasks that the worker knows, if they have changed."""
        self._resize()
        names = self._celery.strategies if self._celery else ()
        if self._driver and len(names) != self._names_declared:
            self._names_declared = len(names)
            # Messages of Celery's first protocol have no type, and neither have those of z4db 0.1.0.
            self._driver.declare({"", *map(as_type, list(names))})

    def _resize(self) -> None:
        with self._lock:
            if self._driver:
                wanted = self._pool_size() + len(self._parked) - len(self._hung)
                self._driver.resize(max(min(wanted, self._prefetch), 0))

    # What Celery does with a task, in any thread

    def begin(self, run: Run) -> bool:
        """Notes that a task goes to the pool. Returns False if it must not."""
        with self._lock:
            has_waited = run.tag in self._parked and run.since + slots.WAIT_MAX < time.monotonic()
            if has_waited and _slot(run).begin.task.has_time_limit:
                # Its time has been running since the delivery, so it needs a new one.
                self._passes.add(run.request.name)
                self._settle(run, release(unstarted=True))
            if run.is_settled or not self._driver:
                return False

            run.has_begun = run.is_in_pool = True
            run.since = time.monotonic()
            if self._is_prefork and not run.request.task.acks_late:
                run.gate = self._driver.gate(_slot(run))
            self._driver.begun(run.task)
            self._unpark(run)
            return True

    def ack(self, tag: int) -> None:
        """Says that Celery is done with a task."""
        run = self._runs.get(tag)
        if not run or run.is_settled:
            return

        if self._celery and not run.request and (error := messages.damage(run.message)):
            # Celery acks what it cannot read.
            run.failed(error)
            self.reject(tag, requeue=False)
            return
        if self._reporter and run.is_revoked():
            _slot(run).is_cancelled_here = True
            self._reporter.cancel(run.task)
        self._settle(run, run.acked(self._options.get("failures_are_dead", True)))

    def wait_for_ack(self, run: Run) -> bool:
        """Waits for the answer to an early ack. Returns False if the task may be delivered again, and must not run."""
        return self._driver is not None and self._driver.wait_for_answer(_slot(run))

    def reject(self, tag: int, requeue: bool) -> None:
        """Says that a task has failed. z4 counts that, so a task that kills its process does not come back for ever."""
        run = self._runs.get(tag)
        if not run or run.is_settled:
            return
        if not self._celery:
            # A program may only have looked at the message.
            self._settle(run, release() if requeue else run.rejected(requeue))
            return

        if run.error is None:
            run.failed(self._why_refused(run))
        verdict = run.rejected(requeue)
        if requeue:
            dies_unreported = run.task.is_last_attempt or self._is_non_retryable(run.task, verdict.nack.reason)
        else:
            is_old_reject = isinstance(run.error, Reject) and celery.VERSION < (5, 7)
            dies_unreported = not run.has_begun or run.is_unreported or is_old_reject
        if dies_unreported:
            report(self._celery.app, run.task, cast(BaseException, run.error))
        self._settle(run, verdict)

    def ended(self, run: Run) -> None:
        """Frees the slot of a task. If it has no verdict, it is given back."""
        self._are_runs_short = time.monotonic() < run.since + SHORT_RUN
        self._leave(run, release())

    def _is_non_retryable(self, task: Task, reason: str) -> bool:
        # The worker may lack the right to read, and must not stand still for this during an outage.
        with suppress(Error):
            if not self.has_outage():
                settings = self._queues.store.client.get_queue(task.queue).effective
                return reason in (settings.get("non_retryable_reasons") or ())
        return False

    def _why_refused(self, run: Run) -> BaseException:
        name = run.task.metadata.get(messages.NAME)
        if name and name not in self._celery.app.tasks:
            return cast(BaseException, NotRegistered(name))
        return messages.damage(run.message) or InvalidTaskError("Celery has rejected the task; see the worker's log")

    def _settle(self, run: Run, verdict: Verdict) -> None:
        with self._lock:
            if not run.is_in_pool:
                self._leave(run, verdict)
            elif self._driver and not run.is_settled:
                run.is_settled = True
                self._driver.settle_early(run.task, verdict, SHORT_RUN if self._are_runs_short else 0.0)

    def _leave(self, run: Run, verdict: Verdict) -> None:
        with self._lock:
            if not self._runs.pop(run.tag, None) or not self._driver:
                return
            run.is_settled, run.is_in_pool = True, False
            # Both lead back to the run, and only the garbage collector would free such a circle.
            run.request = run.message = run.job = None
            self._unpark(run)
            self._driver.finish(run.task, verdict)
            self._driver.wake()

    def _unpark(self, run: Run) -> None:
        if run.tag in self._parked or run.tag in self._hung:
            self._parked.discard(run.tag)
            self._hung.discard(run.tag)
            self._resize()

    # In the stream's thread

    def _find(self, attempt: Attempt) -> Optional[Run]:
        return next((run for run in self._runs.copy().values() if run.task._attempt is attempt), None)

    def _withdraw(self, attempt: Attempt) -> bool:
        with self._lock:
            run = self._find(attempt)
            if not run or not run.request or run.has_begun:
                return False
            self._leave(run, release(unstarted=True))
            return True

    def _hang(self, attempt: Attempt) -> None:
        with self._lock:
            if run := self._find(attempt):
                advice = "restart this worker if this persists. The prefork pool can terminate tasks"
                log.error("task %s blocks a slot in Celery's pool until it returns; %s", run.task.id, advice)
                self._hung.add(run.tag)
                self._resize()

    # In Celery's thread

    def _deliver(self, driver: _Driver, task: Task) -> bool:
        if task.queue not in self._consumers:
            driver.finish(task, release(unstarted=True))
            return False
        try:
            message = messages.delivered(task, next(self._tags), self._channel)
        except ValueError as error:
            log.error("task %s of queue %s is dead: %s", task.id, task.queue, error)
            driver.finish(task, nack(str(error), dead=True))
            return False

        if messages.REVOKED in task.metadata and messages.ID in task.metadata:
            state.revoked.add(task.metadata[messages.ID])
        run = message.z4_run = self._runs[message.delivery_tag] = Run(self, message.delivery_tag, task, message)
        callback, no_ack = self._consumers[task.queue]
        if no_ack:
            self._settle(run, run.acked(failures_are_dead=False))

        try:
            if self._celery:
                self._give_to_celery(run, callback, message)
            else:
                callback(message)
        finally:
            self._park_if_waiting(driver, run)
        return True

    def _give_to_celery(self, run: Run, callback: Callback, message: Any) -> None:
        name, buckets = run.task.metadata.get(messages.NAME, ""), self._celery.task_buckets
        bucket = buckets.pop(name, None) if name in self._passes else None
        self._passes.discard(name)
        try:
            callback(message)
        except self._channel.connection.connection_errors:
            raise
        except Exception as error:
            # Celery would end the worker, and the message would then end the next one.
            log.exception("task %s of queue %s is dead, because Celery cannot handle it", run.task.id, run.task.queue)
            run.failed(error, traceback.format_exc())
            self.reject(run.tag, requeue=False)
            self.ended(run)
        finally:
            if bucket:
                buckets[name] = bucket

    def _park_if_waiting(self, driver: _Driver, run: Run) -> None:
        with self._lock:
            if run.is_settled or run.has_begun or run.request in state.reserved_requests:
                return
            if not run.request:
                driver.begun(run.task)
            self._parked.add(run.tag)
            self._resize()

    def _stop(self, attempt: Attempt, reason: str) -> bool:
        """Ends a running task, if its pool can do that. Celery has no way to tell it."""
        run = self._find(attempt)
        request = run and run.request
        # A `revoke` of z4db 0.1.0 also cancels a running task in z4, but must not end it.
        if not run or not request or not run.is_in_pool or (reason == CANCELLED and request.id in state.revoked):
            return False

        try:
            if reason == TIME_LIMIT:
                request.cancel(self._celery.pool)
            else:
                request.terminate(self._celery.pool)
        except NotImplementedError:
            return False
        except Exception:
            # By now the task is ended. This comes from a hook or from the result backend, and would end the worker.
            log.exception("Celery has failed to report that task %s was stopped", run.task.id)

        if reason == TIME_LIMIT:
            run.is_cut_off = True
        return False

    def _raise_error(self) -> bool:
        if self._driver and self._driver.error and not self._is_closed:
            raise self._driver.error
        return False


class _Driver(Driver):
    """Has Celery's thread take the runs, at the last moment."""

    begins_at_once = False

    def __init__(self, joined: Worker, checked: Rules, intake: Intake) -> None:
        super().__init__(joined, checked)
        self._intake, self._inbox = intake, intake._inbox
        self._is_waking = False
        self._answered = threading.Condition()
        #: The gates that wait for the answer to an early ack.
        self._gates: Dict[slots.Run, gates.Gate] = {}

    def resize(self, count: int) -> None:
        """Changes the number of slots."""
        if count != self.slots.count:
            self.slots.count = count
            self.announce()

    def follow(self, queues: Any) -> None:
        """Replaces the queues. Running tasks go on."""
        self.rules = replace(self.rules, sources=sources(queues))
        self.announce()

    def declare(self, task_types: Set[str]) -> None:
        """Replaces the types of tasks to take."""
        self.rules = self.rules.only_for(task_types)
        self.announce()

    def finish(self, task: Task, verdict: Verdict, error: Optional[Error] = None) -> None:
        run = cast(slots.Run, task._attempt)
        if 0 < verdict.run_micros < BUFFERED_RUN_MICROS and not run.begin.task.has_time_limit:
            self.slots.leave(run)
            # With a backlog, the host must hear from us before the buffer is empty.
            together = self.slots.waiting() // 2 if run.is_buffered else ACKS_TOGETHER
            self._worker.post_soon(together, self._session.finished, run, verdict)
        else:
            super().finish(task, verdict, error)

    def settle_early(self, task: Task, verdict: Verdict, expected_seconds: float) -> None:
        """Settles a task that keeps its slot until `finish`."""
        run = cast(slots.Run, task._attempt)
        self.slots.linger(run, time.monotonic() + expected_seconds)
        self._worker.post(self._session.finished, run, verdict)

    def wait_for_answer(self, run: slots.Run) -> bool:
        """Returns whether the host confirms an ack for a run."""
        with self._answered:
            while run.is_acked is None and state.should_terminate is None and not self.join(0):
                self._answered.wait(STOP_CHECK_EVERY)
        return bool(run.is_acked)

    def gate(self, run: slots.Run) -> Optional[gates.Gate]:
        """Returns a gate that opens if the host confirms an ack for a run."""
        gate = gates.new_gate()
        with self._answered:
            if gate and run.is_acked is None and not self.join(0):
                self._gates[run] = gate
            elif gate:
                gate.decide(may_run=False)
        return gate

    def count(self, run: slots.Run, is_confirmed: Optional[bool]) -> None:
        super().count(run, is_confirmed)
        with self._answered:
            run.is_acked = bool(is_confirmed and run.verdict and run.verdict.HasField("ack"))
            if gate := self._gates.pop(run, None):
                gate.decide(run.is_acked)
            self._answered.notify_all()

    def has_outage(self) -> bool:
        """Returns whether the cluster seems to be down."""
        return self._worker.has_outage()

    def wake(self) -> None:
        if not self._is_waking and self.slots.startable() > 0:
            self._is_waking = True
            self._inbox.put(self._take_one)

    def withdraw(self, run: slots.Run) -> bool:
        return super().withdraw(run) or self._intake._withdraw(run)

    def tell(self, run: Attempt, reason: str) -> None:
        run.stop(reason)
        if reason in (CANCELLED, EXPIRED, TIME_LIMIT):
            self._inbox.put(partial(self._intake._stop, run, reason))

    def abandon(self, run: Attempt) -> None:
        self._intake._hang(run)

    def end(self) -> None:
        self._inbox.put(self._intake._raise_error)
        with self._answered:
            super().end()
            while self._gates:
                self._gates.popitem()[1].decide(may_run=False)

    def _take_one(self) -> bool:
        self._is_waking = False
        task = self.take()
        self.wake()
        return task is not None and self._intake._deliver(self, task)


def _slot(run: Run) -> slots.Run:
    return cast(slots.Run, run.task._attempt)
