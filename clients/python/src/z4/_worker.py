"""The thread behind all consumers that a process has for one cluster and login.

They share one stream, because the host must know whether a task runs alone in the process (ADR-0054). The first
consumer starts the `Worker`, and it ends with the last one. It has connections of its own, since it can outlive the
client that has started it.

    the host ◄──► Stream ◄──► Link ◄──► Session ──► Slots ──► threads, an event loop, or Celery
                              └─ this thread ─┘ ◄─── post ─────────────┘

Only this thread touches the link and the session. Others `post` what it should do.
"""

from __future__ import annotations

import atexit
import contextlib
import math
import queue
import threading
import time
from collections import deque
from dataclasses import replace
from functools import partial
from typing import Any, Callable, Deque, Iterator, List, Sequence, Tuple

from z4 import _forking as forking
from z4._calls import look_around
from z4._cluster import Cluster, Hosts
from z4._consumer import Consumer
from z4._link import Link
from z4._session import Session
from z4._slots import WAIT_MAX
from z4._streams import News, Stream
from z4.errors import ReportBug

PING_AFTER = 1.0
"""While a function holds the GIL, only the pings of gRPC show that we live. It sends them after so many seconds without
a reply, so this must be less than the 1.5 s between the host's signs of life."""
SLEEP_MAX = 2.0
GATHER_PAUSE = 0.001
GATHER_ROUNDS = 4
DEFER_MAX = 0.02
"""For how many seconds `post_soon` collects."""
DEFER_AGAIN = 1.0
"""If no task has come meanwhile, the host may have waited for us. Then it does not collect for so many seconds."""
UNREAD_GAP = 0.02
"""After our process has stood still, we have caught up when nothing has come for so many seconds."""
OUTAGE_ECHO = 10.0
"""A host without a leader takes our stream, and sends us on within so many seconds."""
EXIT_WAIT = 2.0
"""How many seconds we take to give tasks back if the program ends without stopping its consumers."""

_workers: List[Worker] = []
#: Guards `_workers`, and keeps a worker from ending while consumers join it.
_lock = threading.Lock()


@contextlib.contextmanager
def joining(hosts: Hosts) -> Iterator[Worker]:
    """Gives the worker for a client's cluster and login. It does not end before the block does."""
    with _lock:
        worker = next((worker for worker in _workers if worker.serves(hosts)), None)
        if not worker:
            worker = Worker(hosts)
            _workers.append(worker)
        worker.joiners += 1
    try:
        yield worker
    finally:
        worker.post(worker.joined)


class Worker:
    """Runs a session and its link."""

    def __init__(self, hosts: Hosts) -> None:
        self.session: Session = Session(lambda run: self.post(self.session.progressed, run))
        #: How many callers may still add consumers.
        self.joiners = 0
        self._cluster = Cluster(hosts.target, hosts.timeout, PING_AFTER)
        self._cluster.endpoints = hosts.endpoints
        self._link = Link(self.session, hosts.endpoints, partial(Stream, self._cluster, self._post_news))
        self._events: queue.SimpleQueue[Tuple[Callable[..., object], Tuple[Any, ...]]] = queue.SimpleQueue()
        self._deferred: Deque[Tuple[Callable[..., object], Tuple[Any, ...]]] = deque()
        self._deferred_since = math.inf
        self._defer_from = 0.0
        self._depth = forking.depth
        self._is_retired = False
        self.thread = threading.Thread(target=self._run, name="z4-worker", daemon=True)
        self.thread.start()

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child's copy. Under gevent, even the thread is copied."""
        return self._depth != forking.depth

    def serves(self, hosts: Hosts) -> bool:
        """Returns whether the consumers of a client can use this worker."""
        own = self._cluster
        has_same_login = replace(hosts.target, addresses=()) == replace(own.target, addresses=())
        if self._is_retired or self.session.error or not has_same_login:
            return False
        if own.endpoints.metadata and hosts.endpoints.metadata:
            return own.endpoints.metadata == hosts.endpoints.metadata
        return not set(own.target.addresses).isdisjoint(hosts.target.addresses)

    def has_outage(self) -> bool:
        """Returns whether the cluster seems to be down, or has only just come back."""
        return not self._link.is_open or time.monotonic() < self._link.ended_at + OUTAGE_ECHO

    def add(self, consumers: Sequence[Consumer]) -> None:
        """Asks for tasks for these consumers. Call it inside `joining`."""
        self.post(self.session.add, consumers, time.monotonic())

    def post(self, function: Callable[..., object], *arguments: Any) -> None:
        """Calls a function in the worker's thread. Any thread may do that, and so may a signal handler."""
        self._events.put((function, arguments))

    def post_soon(self, count_max: int, function: Callable[..., object], *arguments: Any) -> None:
        """Does the same within a moment, or when so many wait. So outcomes share the cost of being stored."""
        self._deferred.append((function, arguments))
        if len(self._deferred) >= count_max:
            self.post(self._call_deferred)
        elif self._deferred_since == math.inf:
            self.post(lambda: None)

    # In the worker's thread

    def joined(self) -> None:
        """Notes that a caller has added its consumers."""
        with _lock:
            self.joiners -= 1

    def abort(self) -> None:
        """Gives back all tasks, even those that run."""
        self._defer_from = math.inf
        for consumer in self.session.consumers.values():
            self.session.drain(consumer, cut_off=0.0)

    def _run(self) -> None:
        error = None
        try:
            self._work()
            self._leave()
        except BaseException as failure:
            error = ReportBug(f"the worker has failed: {failure!r}")
            raise
        finally:
            if not self.is_inherited:
                with _lock:
                    _workers.remove(self)
                try:
                    self._link.close()
                    self._cluster.close()
                finally:
                    self.session.close(error)

    def _work(self) -> None:
        while not self.is_inherited:
            now = time.monotonic()
            timer = min(self._handle_deferred(now), self.session.step(now, self._link.is_open))
            if not self.session.consumers and self._retire():
                return
            link_timer = self._link.step(now) if self.session.consumers else math.inf
            self._look_around()

            # With runs we wake up often, so that we notice when one of them has held the GIL.
            wake_at = max(min(timer, link_timer, now + (WAIT_MAX if self.session.runs else SLEEP_MAX)), now)
            self._handle_events(wake_at - now)
            self._gather()
            if time.monotonic() > wake_at + WAIT_MAX:
                self._catch_up()

    def _retire(self) -> bool:
        with _lock:
            self._is_retired = not self.joiners
        return self._is_retired

    def _leave(self) -> None:
        if self.is_inherited or not self._link.say_goodbye(time.monotonic()):
            return
        until = self.session.leave_by(time.monotonic())
        while self._link.stream:
            now, wake_at = time.monotonic(), min(until, self._link.silent_at())
            if wake_at <= now:
                return
            self._handle_events(wake_at - now)
            if time.monotonic() > wake_at + WAIT_MAX:
                self._catch_up()

    def _handle_events(self, timeout: float) -> bool:
        """Waits for an event, and handles all that are there. Returns whether there was one."""
        try:
            events = [self._events.get(timeout=timeout)]
        except queue.Empty:
            return False

        events += [self._events.get() for _ in range(self._events.qsize())]
        for function, arguments in () if self.is_inherited else events:
            function(*arguments)
        return True

    def _handle_deferred(self, now: float) -> float:
        """Handles the events of `post_soon` if their time has come. Returns when to call it again."""
        if self._deferred and self._defer_from <= now:
            self._deferred_since = min(self._deferred_since, now)
            if now < self._deferred_since + DEFER_MAX:
                return self._deferred_since + DEFER_MAX
            if self.session.given_at < self._deferred_since:
                self._defer_from = now + DEFER_AGAIN

        self._call_deferred()
        return math.inf

    def _call_deferred(self) -> None:
        # In this order, so that an event which comes in between wakes us.
        self._deferred_since = math.inf
        while self._deferred:
            function, arguments = self._deferred.popleft()
            function(*arguments)

    def _gather(self) -> None:
        """Waits a moment for more outcomes. A message costs as much as ten short tasks, and takes the GIL from them."""
        for _ in range(GATHER_ROUNDS):
            if not self.session.can_wait():
                return
            time.sleep(GATHER_PAUSE)
            self._handle_events(0)

    def _catch_up(self) -> None:
        """Reads what has come while the process stood still. Behind a run, there may be the news of its cancel."""
        until = time.monotonic() + WAIT_MAX
        while self._handle_events(UNREAD_GAP) and time.monotonic() < until:
            pass
        self._link.overslept(time.monotonic())

    def _look_around(self) -> None:
        """Asks for the other hosts now and then, so that we know where to go when this one dies."""
        stream, endpoints = self._link.stream, self._cluster.endpoints
        if not stream or not self._link.is_open or not endpoints.look_around():
            return

        def ask() -> None:
            with contextlib.suppress(ValueError):  # The worker has ended, and closed the channel.
                self._cluster.run(look_around(endpoints, stream.address))

        with contextlib.suppress(RuntimeError):  # The system has no more threads. We will try again soon.
            threading.Thread(target=ask, name="z4-call", daemon=True).start()

    def _post_news(self, stream: Stream, news: News) -> None:
        self.post(self._link.heard, stream, news, time.monotonic())


@forking.in_child
def _begin_anew() -> None:
    global _lock  # noqa: PLW0603
    _lock = threading.Lock()
    for worker in _workers:
        forking.keep_for_ever(worker)
    _workers.clear()


@atexit.register
def _give_back_at_exit() -> None:
    workers, until = list(_workers), time.monotonic() + EXIT_WAIT
    for worker in workers:
        worker.post(worker.abort)
    for worker in workers:
        worker.thread.join(max(until - time.monotonic(), 0))
