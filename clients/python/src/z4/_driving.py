"""The drivers, which give a `Pool` its events, its time and its streams.

`Driver` has a thread for that, and leaves the tasks to whoever has made it. `ThreadDriver` also runs a function in
threads. `AsyncDriver` does all of it in an event loop.

Invariant: each function that was started is followed by a `Finished`, whatever it raises or returns.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import logging
import queue
import threading
import time
from collections import deque
from typing import Any, Awaitable, Callable, Deque, Dict, Optional, Set

from z4 import _care as care
from z4 import _forking as forking
from z4 import _signals as signals
from z4._attempt import CANCELLED, EXPIRED, TIME_LIMIT, Attempt
from z4._calls import AsyncCluster, Cluster, Steps
from z4._consuming import Change, Event, Finished, Pool, Stop
from z4._lane import Stream
from z4._rules import Queues, Rules, sources
from z4._streams import AsyncStream, ThreadStream
from z4._tracing import processing
from z4._verdicts import add_details, raised, release, returned
from z4.errors import ReportBug
from z4.tasks import Task
from z4.v1 import tasks_pb2 as pb

log = logging.getLogger("z4")

ABANDONED_MAX = 64
"""How many functions of a pool may go on without a place. Further ones keep theirs, so that memory has a limit."""
LINGER_MAX = 0.005
"""For how many seconds a driver collects events, at most."""
EXIT_WAIT = 2.0
"""How many seconds we take to give tasks back if the program ends without stopping its consumers."""

_drivers: Set[Driver] = set()
forking.in_child(_drivers.clear)


class Driver:
    """Runs a pool in a thread of its own. Any thread may use it.

    The callbacks run in that thread, and must neither wait nor raise. After `start(task)`, the task has a place until
    `finish` is called. `tell(task, reason)` says that it should stop, and `ended()` that the pool has ended.

    While all places are taken, it waits `linger` seconds for each place before it handles events, so that it finds
    several at once. That saves CPU time if the tasks wait in a queue of their own behind `start`.
    """

    def __init__(
        self,
        cluster: Cluster,
        rules: Rules,
        start: Callable[[Task], object],
        tell: Optional[Callable[[Task, str], object]] = None,
        ended: Optional[Callable[[], object]] = None,
        linger: float = 0.0,
    ) -> None:
        self._linger = linger
        self.pool = Pool(rules, cluster.endpoints, self, care.process())
        self._cluster = cluster
        self._on_start, self._on_tell, self._on_end = start, tell, ended
        self._events: queue.SimpleQueue[Event] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="z4-consumer", daemon=True)
        self._thread.start()

    def finish(self, task: Task, verdict: pb.Settlement) -> None:
        """Settles a task, unless its lease is over. A second call has no effect."""
        self.post(Finished(task, verdict))

    def change(self, *, concurrency: Optional[int] = None, queues: Optional[Queues] = None) -> None:
        """Changes the number of places, or replaces the queues. Running tasks go on."""
        self.post(Change(None if queues is None else sources(queues), concurrency))

    def stop(self, at_once: bool = False) -> None:
        """Takes no more tasks. With `at_once`, it also gives back the running ones. A signal handler may call this."""
        self.post(Stop(at_once))

    def join(self, timeout: Optional[float] = None) -> bool:
        """Waits until the pool has ended, and returns whether it has."""
        self._thread.join(timeout)
        return not self._thread.is_alive()

    # For the pool; see `Host`.

    def post(self, event: Event) -> None:
        self._events.put(event)

    def connect(self, address: str, first: pb.PullRequest) -> Stream:
        return ThreadStream(self._cluster, address, first, self._events.put)

    def call(self, steps: Steps[Event]) -> bool:
        return _start_thread(lambda: self.post(self._cluster.run(steps)), "z4-call")

    def start(self, task: Task) -> bool:
        self._on_start(task)
        return True

    def tell(self, task: Task, reason: str) -> None:
        if self._on_tell:
            self._on_tell(task, reason)

    def abandon(self, task: Task) -> bool:
        return True

    def _run(self) -> None:
        _drivers.add(self)
        depth = forking.depth
        try:
            # Under gevent, a fork copies all threads.
            while depth == forking.depth and (wait := self.pool.step(time.monotonic())) is not None:
                if self._linger and self.pool.is_full:
                    time.sleep(min(self._linger * self.pool.rules.concurrency, LINGER_MAX, wait))
                with contextlib.suppress(queue.Empty):
                    event = self._events.get(timeout=wait)
                    while depth == forking.depth:
                        self.pool.take(event, time.monotonic())
                        event = self._events.get_nowait()
        except BaseException as error:
            self.pool.error = ReportBug(f"the consumer has failed: {error!r}")
            self.pool.close(time.monotonic())
            raise
        finally:
            _drivers.discard(self)
            if self._on_end:
                self._on_end()


class ThreadDriver(Driver):
    """Runs a pool and its function. It starts a thread whenever it has more tasks at a time than ever before."""

    def __init__(self, cluster: Cluster, rules: Rules, function: Callable[[Task], Any], failed: Callable[[], None]):
        self._function = function
        self._failed = failed
        self._jobs: queue.SimpleQueue[Optional[Task]] = queue.SimpleQueue()
        self._threads = 0
        #: The runs that have a thread, and those of them that have no place any more.
        self._busy: Set[Attempt] = set()
        self._abandoned: Set[Attempt] = set()
        super().__init__(cluster, rules, self._jobs.put, ended=self._ended)

    def start(self, task: Task) -> bool:
        if len(self._busy) >= self._threads:
            if not _start_thread(self._work, "z4-task"):
                return False
            self._threads += 1
        self._busy.add(task._attempt)
        return super().start(task)

    def abandon(self, task: Task) -> bool:
        # Python cannot end a thread. It ends with its function, or with the process.
        self._abandoned &= self._busy
        return _abandon(self._abandoned, task)

    def _work(self) -> None:
        for task in iter(self._jobs.get, None):
            finished = self._call_function(task)
            self._busy.discard(task._attempt)
            self._events.put(finished)

    def _call_function(self, task: Task) -> Finished:
        depth = forking.depth
        began = time.perf_counter()
        try:
            with processing(task):
                result = self._function(task)
        except BaseException as error:  # Also SystemExit: it is the task that has failed, not this thread.
            return _raised(task, error, depth, time.perf_counter() - began)
        return _returned(task, result, depth, time.perf_counter() - began)

    def _ended(self) -> None:
        for _ in range(self._threads):
            self._jobs.put(None)
        if self.pool.error:
            self._failed()


class AsyncDriver:
    """Runs a pool and its function in the running event loop."""

    def __init__(self, cluster: AsyncCluster, rules: Rules, function: Callable[[Task], Awaitable[Any]]) -> None:
        self.pool = Pool(rules, cluster.endpoints, self, care.process())
        self._cluster = cluster
        self._function = function
        self._loop = asyncio.get_running_loop()
        self._events: Deque[Event] = deque()
        self._waiter: asyncio.Future[None] = self._loop.create_future()
        # The loop does not keep its tasks alive.
        self._calls: Set[asyncio.Task[None]] = set()
        self._jobs: Dict[Attempt, asyncio.Task[None]] = {}
        self._abandoned: Set[Attempt] = set()
        self.task = self._loop.create_task(self._run())

    def stop(self, at_once: bool = False) -> None:
        """Takes no more tasks. With `at_once`, it also gives back the running ones. A signal handler may call this."""
        self.post(Stop(at_once))

    # For the pool; see `Host`.

    def post(self, event: Event) -> None:
        self._events.append(event)
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._wake)

    def connect(self, address: str, first: pb.PullRequest) -> Stream:
        if forking.use_grpc():
            return AsyncStream(self._cluster, address, first, self._post_here)
        return ThreadStream(self._cluster, address, first, self.post)

    def call(self, steps: Steps[Event]) -> bool:
        async def call() -> None:
            self._post_here(await self._cluster.run(steps))

        calling = self._loop.create_task(call())
        self._calls.add(calling)
        calling.add_done_callback(self._calls.discard)
        return True

    def start(self, task: Task) -> bool:
        self._jobs[task._attempt] = self._loop.create_task(self._work(task))
        return True

    def tell(self, task: Task, reason: str) -> None:
        if reason in (CANCELLED, EXPIRED, TIME_LIMIT):
            self._cancel(task)

    def abandon(self, task: Task) -> bool:
        self._cancel(task)
        self._abandoned &= self._jobs.keys()
        return _abandon(self._abandoned, task)

    def _cancel(self, task: Task) -> None:
        job = self._jobs.get(task._attempt)
        if job and not self._loop.is_closed():
            # Behind its first step: a job that is cancelled before that never runs, so it could not say `Finished`.
            self._loop.call_soon(job.cancel)

    def _post_here(self, event: Event) -> None:
        self._events.append(event)
        self._wake()

    def _wake(self) -> None:
        if not self._waiter.done():
            self._waiter.set_result(None)

    async def _run(self) -> None:
        try:
            while (wait := self.pool.step(time.monotonic())) is not None:
                self._waiter = self._loop.create_future()
                timer = self._loop.call_later(0 if self._events else wait, self._wake)
                await self._waiter
                timer.cancel()
                while self._events:
                    self.pool.take(self._events.popleft(), time.monotonic())
        except Exception as error:
            self.pool.error = ReportBug(f"the consumer has failed: {error!r}")
            log.exception("the consumer has failed")
        finally:
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                self.pool.close(time.monotonic())
                for calling in self._calls:
                    calling.cancel()

    async def _work(self, task: Task) -> None:
        depth = forking.depth
        finished = Finished(task, release())
        began = time.perf_counter()
        try:
            with processing(task):
                result = await self._function(task)
        except BaseException as error:  # Also SystemExit, which would end the event loop.
            if depth == forking.depth and (self._loop.is_closed() or signals.may_be_ctrl_c(error)):
                raise
            is_ours = task.stop_reason in (CANCELLED, EXPIRED, TIME_LIMIT) or task._attempt in self._abandoned
            if not (isinstance(error, asyncio.CancelledError) and (is_ours or self._is_torn_down())):
                finished = _raised(task, error, depth, time.perf_counter() - began)
        else:
            finished = _returned(task, result, depth, time.perf_counter() - began)
        finally:
            del self._jobs[task._attempt]
            if not self._loop.is_closed():
                self._post_here(finished)

    def _is_torn_down(self) -> bool:
        """Returns whether the driver was cancelled. At its end, `asyncio.run` does that to all tasks."""
        return self.task.done() or self._waiter.cancelled()


def _returned(task: Task, result: Any, depth: int, seconds: float) -> Finished:
    if depth != forking.depth:
        forking.end_child(None)
    verdict, error = returned(task, result)
    add_details(verdict, task, seconds)
    return Finished(task, verdict, error)


def _raised(task: Task, error: BaseException, depth: int, seconds: float) -> Finished:
    if depth != forking.depth:
        forking.end_child(error)
    verdict = release() if signals.has_ended_child(error) else raised(task, error)
    add_details(verdict, task, seconds)
    return Finished(task, verdict)


def _abandon(abandoned: Set[Attempt], task: Task) -> bool:
    if len(abandoned) >= ABANDONED_MAX and task.stop_reason == TIME_LIMIT:
        log.error("task %s keeps its place, because %d functions hang; restart this worker", task.id, len(abandoned))
        return False
    abandoned.add(task._attempt)
    return True


def _start_thread(target: Callable[[], None], name: str) -> bool:
    try:
        threading.Thread(target=target, name=name, daemon=True).start()
    except RuntimeError as error:
        log.warning("the consumer cannot start a thread and tries again; lower its concurrency: %s", error)
        return False
    return True


@atexit.register
def _give_back_at_exit() -> None:
    drivers, until = list(_drivers), time.monotonic() + EXIT_WAIT
    for driver in drivers:
        driver.stop(at_once=True)
    for driver in drivers:
        driver.join(max(until - time.monotonic(), 0))
