"""Consumers: a function for each task of a queue. See `Client.consumer` and `AsyncClient.consumer`."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import logging
import queue
import signal
import threading
import time
from typing import Any, Awaitable, Callable, Dict, Iterable, List, Optional, Tuple, TypeVar

import grpc

from z4 import _convert as convert
from z4._calls import AsyncCluster, Cluster, look_around
from z4._channels import Channel
from z4._consuming import Consumer, Counts, Ended, Event, Finished, Replied, Rules, Stop, nack, returned
from z4._convert import Seconds
from z4.errors import Error, FixRequest, ReportBug
from z4.tasks import Task
from z4.v1 import tasks_pb2 as pb

__all__ = ["AsyncRunning", "Counts", "Reject", "Release", "Retry", "Running"]

log = logging.getLogger("z4")

PULL = "/z4.v1.Tasks/Pull"
HOLD_MAX = 10_000
SIGNALS = (signal.SIGTERM, signal.SIGINT)

Function = TypeVar("Function", bound=Callable[[Task], Any])


class Retry(Exception):
    """Raise this in a consumer: the task has failed, and is tried again after this time.

    With any other exception, the retry policy of the task decides when it is tried again.
    """

    def __init__(self, after: Seconds, reason: str = "", *, slow_group: Optional[Seconds] = None) -> None:
        super().__init__(reason)
        self.after = after
        self.reason = reason
        #: Also stop deliveries of the task's whole group for so long.
        self.slow_group = slow_group


class Reject(Exception):
    """Raise this in a consumer: the task would fail every time, so it is dead at once."""


class Release(Exception):
    """Raise this in a consumer: give the task back to the queue, which is not a failure."""

    def __init__(self, after: Seconds = 0) -> None:
        super().__init__(after)
        self.after = after


def raised(task: Task, error: BaseException) -> pb.Settlement:
    """Returns the verdict for a function that has raised an exception."""
    if isinstance(error, Retry):
        slow = convert.duration(error.slow_group) if error.slow_group is not None else None
        return nack(error.reason, delay=convert.duration(error.after), slow_group=slow)
    if isinstance(error, Reject):
        return nack(str(error), dead=True)
    if isinstance(error, Release):
        return pb.Settlement(release=pb.Release(delay=convert.duration(error.after)))
    log.warning("task %s of queue %s failed", task.id, task.queue, exc_info=error)
    said = str(error)
    return nack(f"{type(error).__name__}: {said}" if said else type(error).__name__)


def refuse_lazy(function: Any, *, awaited: bool) -> None:
    """Refuses a function whose body would not run. Others can only be found out by what they return."""
    inner = function
    while isinstance(inner, functools.partial):
        inner = inner.func
    if not callable(inner):
        raise TypeError(f"{function!r} is not a function")
    if not inspect.isroutine(inner):
        inner = type(inner).__call__
    if inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner):
        raise TypeError(f"{function!r} is a generator, so calling it would not run it; remove the `yield`")
    if inspect.iscoroutinefunction(inner) and not awaited:
        raise TypeError(f"{function!r} is an async function, so calling it would not run it; use z4.AsyncClient")
    if not inspect.iscoroutinefunction(inner) and awaited:
        raise TypeError(f"{function!r} is not an async function; use z4.Client for others")


def rules(
    queue: str,
    timeout: float,
    *,
    name: str,
    concurrency: int,
    hold: Optional[int],
    lease: Optional[Seconds],
    total: Optional[int],
    drain_timeout: Seconds,
) -> Rules:
    """Checks the options of a consumer."""
    if not 1 <= concurrency <= HOLD_MAX:
        raise FixRequest(f"concurrency cannot be {concurrency}; it can be 1 to {HOLD_MAX}", "FIELD_INVALID")
    hold = min(max(hold or 2 * concurrency, concurrency), HOLD_MAX)
    span = convert.seconds(lease) if lease is not None else None
    return Rules(queue, name, concurrency, hold, span, total, convert.seconds(drain_timeout), timeout)


class _Stream:
    """A stream with a thread that opens and reads it."""

    def __init__(self, cluster: Cluster, address: str, first: pb.PullRequest, events: queue.SimpleQueue[Event]) -> None:
        self._requests: queue.SimpleQueue[Optional[pb.PullRequest]] = queue.SimpleQueue()
        self._requests.put(first)
        self._events = events
        # It keeps the call from being made after the stream was cancelled.
        self._lock = threading.Lock()
        self._call: Any = None
        self._is_cancelled = False
        threading.Thread(target=self._read, args=(cluster, address), name="z4-stream", daemon=True).start()

    def _read(self, cluster: Cluster, address: str) -> None:
        began = time.monotonic()
        try:
            pull = _pull(cluster.channel(address, cluster.timeout))
            with self._lock:
                if self._is_cancelled:
                    return
                self._call = pull(iter(self._requests.get, None), metadata=cluster.metadata)
            cluster.endpoints.met(self._call.initial_metadata())
            for reply in self._call:
                self._events.put(Replied(self, reply))
            self._events.put(Ended(self, None))
        except grpc.RpcError as error:
            self._events.put(Ended(self, cluster.failure(address, error, began)))
        except Error as error:
            self._events.put(Ended(self, error))

    def send(self, request: pb.PullRequest) -> None:
        self._requests.put(request)

    def close(self) -> None:
        self._requests.put(None)

    def cancel(self) -> None:
        with self._lock:
            self._is_cancelled = True
            if self._call is not None:
                self._call.cancel()
        self._requests.put(None)


class _Worker:
    """Runs one consumer with threads: one that decides, one that reads, and up to `concurrency` for the function."""

    def __init__(
        self, cluster: Cluster, rules: Rules, function: Callable[[Task], Any], refused: Callable[[], None]
    ) -> None:
        self.events: queue.SimpleQueue[Event] = queue.SimpleQueue()
        self.consumer = Consumer(
            rules,
            cluster.endpoints,
            lambda address, first: _Stream(cluster, address, first, self.events),
            self._start,
            lambda: None,  # Python cannot end a thread. It ends with the process.
            self._look_around,
        )
        self._cluster = cluster
        self._refused = refused
        self._function = function
        self._jobs: queue.SimpleQueue[Optional[Tuple[int, Task]]] = queue.SimpleQueue()
        self._idle = threading.Semaphore(0)
        self._threads = 0
        self.thread = threading.Thread(target=self._run, name=f"z4-{rules.queue}", daemon=True)
        self.thread.start()

    def _run(self) -> None:
        try:
            self._consume()
        except Exception as error:
            self.consumer.error = ReportBug(f"the consumer has failed: {error!r}")
            raise
        finally:
            for _ in range(self._threads):
                self._jobs.put(None)
            if self.consumer.error:
                self._refused()

    def _consume(self) -> None:
        while True:
            wait = self.consumer.step(time.monotonic())
            if wait is None:
                return
            with contextlib.suppress(queue.Empty):
                event = self.events.get(timeout=wait)
                while True:
                    self.consumer.take(event, time.monotonic())
                    event = self.events.get_nowait()

    def _look_around(self, address: str) -> None:
        steps = look_around(self._cluster.endpoints, address)
        threading.Thread(target=self._cluster.run, args=(steps,), name="z4-look-around", daemon=True).start()

    def _start(self, key: int, task: Task) -> None:
        if not self._idle.acquire(blocking=False):
            self._threads += 1
            threading.Thread(target=self._work, name="z4-task", daemon=True).start()
        self._jobs.put((key, task))

    def _work(self) -> None:
        for key, task in iter(self._jobs.get, None):
            try:
                finished = returned(key, task, self._function(task))
            except BaseException as error:  # Also SystemExit: it is the task that has failed, not this thread.
                finished = Finished(key, raised(task, error))
            self._idle.release()
            self.events.put(finished)


class Running:
    """Consumers that run in the background. At the end of a `with` block, they are stopped."""

    def __init__(self, cluster: Cluster, consumers: Iterable[Tuple[Rules, Callable[[Task], Any]]]) -> None:
        self._workers: List[_Worker] = []
        for rules, function in consumers:
            self._workers.append(_Worker(cluster, rules, function, self.stop))

    def stop(self) -> None:
        """Takes no more tasks, and gives back those that have not begun. Does not wait for running functions."""
        for worker in self._workers:
            worker.events.put(Stop())

    def wait(self) -> List[Counts]:
        """Waits until all consumers have ended, and returns what each of them has done.

        If one of them can never work, all are stopped and its error is raised.
        """
        for worker in self._workers:
            worker.thread.join()
        return _result(worker.consumer for worker in self._workers)

    def __enter__(self) -> Running:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        self.wait()


def run(start: Callable[[], Running]) -> List[Counts]:
    """Runs consumers until they have ended. SIGTERM and Ctrl-C stop them. A second signal ends the program."""
    before: Dict[int, Any] = {}
    running: List[Running] = []
    stopped = threading.Event()

    def stop(*_: object) -> None:
        stopped.set()
        for each in running:
            each.stop()
        restore()

    def restore() -> None:
        for number, handler in before.items():
            signal.signal(number, handler or signal.SIG_DFL)

    # Only the main thread can handle signals. In any other one, the program has to call `stop`.
    if threading.current_thread() is threading.main_thread():
        for number in SIGNALS:
            before[number] = signal.signal(number, stop)
    try:
        running.append(start())
        # The signal may have come before there was anything to stop.
        if stopped.is_set():
            running[0].stop()
        return running[0].wait()
    finally:
        restore()


class _AsyncStream:
    """A stream with a task that opens and reads it, and one that writes it."""

    def __init__(
        self, cluster: AsyncCluster, address: str, first: pb.PullRequest, events: asyncio.Queue[Event]
    ) -> None:
        self._requests: asyncio.Queue[Optional[pb.PullRequest]] = asyncio.Queue()
        self._requests.put_nowait(first)
        self._events = events
        self._call: Any = None
        self._tasks = [asyncio.ensure_future(self._read(cluster, address))]

    async def _read(self, cluster: AsyncCluster, address: str) -> None:
        began = time.monotonic()
        try:
            self._call = _pull(await cluster.channel(address, cluster.timeout))(metadata=cluster.metadata)
            self._tasks.append(asyncio.ensure_future(self._write()))
            cluster.endpoints.met(await self._call.initial_metadata())
            async for reply in self._call:
                self._events.put_nowait(Replied(self, reply))
            self._events.put_nowait(Ended(self, None))
        except grpc.RpcError as error:
            self._events.put_nowait(Ended(self, cluster.failure(address, error, began)))
        except Error as error:
            self._events.put_nowait(Ended(self, error))

    async def _write(self) -> None:
        # If the stream has ended, the reader knows why.
        with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):
            while True:
                request = await self._requests.get()
                if request is None:
                    await self._call.done_writing()
                    return
                await self._call.write(request)

    def send(self, request: pb.PullRequest) -> None:
        self._requests.put_nowait(request)

    def close(self) -> None:
        self._requests.put_nowait(None)

    def cancel(self) -> None:
        if self._call is not None:
            self._call.cancel()
        for task in self._tasks:
            task.cancel()


class _AsyncWorker:
    """Runs one consumer with asyncio."""

    def __init__(self, cluster: AsyncCluster, rules: Rules, function: Callable[[Task], Awaitable[Any]]) -> None:
        self.events: asyncio.Queue[Event] = asyncio.Queue()
        self.consumer = Consumer(
            rules,
            cluster.endpoints,
            lambda address, first: _AsyncStream(cluster, address, first, self.events),
            self._start,
            self._abandon,
            self._look_around,
        )
        self._cluster = cluster
        self._looking: Optional[asyncio.Future[None]] = None
        self._function = function
        self._jobs: Dict[int, asyncio.Future[None]] = {}
        self.task = asyncio.ensure_future(self._run())

    async def _run(self) -> None:
        while True:
            wait = self.consumer.step(time.monotonic())
            if wait is None:
                return
            with contextlib.suppress(asyncio.TimeoutError, asyncio.QueueEmpty):
                event = await asyncio.wait_for(self.events.get(), wait)
                while True:
                    self.consumer.take(event, time.monotonic())
                    event = self.events.get_nowait()

    def _look_around(self, address: str) -> None:
        # Kept, because a task that nobody refers to may vanish before it ends.
        self._looking = asyncio.ensure_future(self._cluster.run(look_around(self._cluster.endpoints, address)))

    def _start(self, key: int, task: Task) -> None:
        self._jobs[key] = asyncio.ensure_future(self._work(key, task))

    async def _work(self, key: int, task: Task) -> None:
        try:
            finished = returned(key, task, await self._function(task))
        except asyncio.CancelledError:
            # It did not end in time, and was given back.
            finished = Finished(key, pb.Settlement(release=pb.Release()))
        except Exception as error:
            finished = Finished(key, raised(task, error))
        del self._jobs[key]
        self.events.put_nowait(finished)

    def _abandon(self) -> None:
        for job in self._jobs.values():
            job.cancel()


class AsyncRunning:
    """Consumers that run in the background. At the end of an `async with` block, they are stopped."""

    def __init__(
        self, cluster: AsyncCluster, consumers: Iterable[Tuple[Rules, Callable[[Task], Awaitable[Any]]]]
    ) -> None:
        self._workers = [_AsyncWorker(cluster, rules, function) for rules, function in consumers]

    def stop(self) -> None:
        """Takes no more tasks, and gives back those that have not begun. Does not wait for running functions."""
        for worker in self._workers:
            worker.events.put_nowait(Stop())

    async def wait(self) -> List[Counts]:
        """Waits until all consumers have ended, and returns what each of them has done.

        If one of them can never work, all are stopped and its error is raised.
        """
        pending = {worker.task for worker in self._workers}
        while pending:
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
            if any(worker.consumer.error for worker in self._workers):
                self.stop()
        return _result(worker.consumer for worker in self._workers)

    async def __aenter__(self) -> AsyncRunning:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.stop()
        await self.wait()


async def run_async(running: AsyncRunning) -> List[Counts]:
    """Waits until the consumers have ended. SIGTERM and Ctrl-C stop them."""
    loop = asyncio.get_running_loop()
    handled: List[int] = []

    def stop() -> None:
        running.stop()
        # The second signal ends the program at once.
        while handled:
            loop.remove_signal_handler(handled.pop())

    # Not on Windows, and only in the main thread. Elsewhere the program has to call `stop`.
    with contextlib.suppress(NotImplementedError, RuntimeError, ValueError):
        for number in SIGNALS:
            loop.add_signal_handler(number, stop)
            handled.append(number)
    try:
        return await running.wait()
    finally:
        while handled:
            loop.remove_signal_handler(handled.pop())


def _result(consumers: Iterable[Consumer]) -> List[Counts]:
    consumers = list(consumers)
    for consumer in consumers:
        if consumer.error:
            raise consumer.error
    return [consumer.counts for consumer in consumers]


def _pull(channel: Channel) -> Any:
    return channel.grpc.stream_stream(
        PULL,
        request_serializer=pb.PullRequest.SerializeToString,
        response_deserializer=pb.PullReply.FromString,
    )
