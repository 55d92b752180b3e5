"""Consumers: a function for each task of some queues. See `Client.consumer` and `AsyncClient.consumer`."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from concurrent.futures import Future
from typing import Any, Callable, List, Sequence, Set, Tuple, TypeVar

from z4 import _forking as forking
from z4 import _signals as signals
from z4._cluster import AsyncCluster, Cluster
from z4._consumer import Counts
from z4._driving import AsyncDriver, Driver, ThreadDriver, Threads
from z4._rules import Queues, Rules, rules
from z4._verdicts import Reject, Release, Retry, refuse_lazy
from z4._worker import EXIT_WAIT, Worker, joining
from z4.tasks import Task

__all__ = ["AsyncRunning", "Counts", "Queues", "Reject", "Release", "Retry", "Running", "refuse_lazy", "rules"]

Function = TypeVar("Function", bound=Callable[[Task], Any])
Consumers = Sequence[Tuple[Rules, Callable[[Task], Any]]]

SIGNAL_CHECK = 0.1
"""How often a waiting thread wakes up, in seconds. A signal that another thread has caught does not wake it."""


class Running:
    """Consumers that run in the background. At the end of a `with` block, they are stopped."""

    def __init__(self, cluster: Cluster, consumers: Consumers, async_consumers: Consumers = ()) -> None:
        self._threads = Threads()
        with joining(cluster) as worker:
            self._drivers: List[Driver] = [
                ThreadDriver(worker, checked, function, self._threads, self._one_has_ended)
                for checked, function in consumers
            ]
            if async_consumers:
                self._drivers += _in_new_event_loop(worker, async_consumers, self._one_has_ended)
            self._working: Set[Driver] = set(self._drivers)
            worker.add(self._drivers)

    def stop(self) -> None:
        """Takes no more tasks, and gives back those that have not begun. Does not wait for running functions."""
        for driver in self._drivers:
            driver.stop()

    def wait(self) -> List[Counts]:
        """Waits until all consumers have ended, and returns what each of them has done.

        If one of them can never work, all are stopped and its error is raised.
        """
        depth = forking.depth
        for driver in self._drivers:
            while not driver.join(SIGNAL_CHECK):
                pass
        if forking.depth != depth:
            forking.park_if_bystander()
        return _result(self._drivers)

    def __enter__(self) -> Running:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        self.wait()

    def _one_has_ended(self, driver: Driver) -> None:
        self._working.discard(driver)
        if driver.error:
            self.stop()
        if not self._working:
            self._threads.close()


class AsyncRunning:
    """Consumers that run in the background. At the end of an `async with` block, they are stopped."""

    def __init__(self, cluster: AsyncCluster, consumers: Consumers) -> None:
        with joining(cluster) as worker:
            self._drivers = [AsyncDriver(worker, checked, function) for checked, function in consumers]
            worker.add(self._drivers)
        for driver in self._drivers:
            driver.task.add_done_callback(self._one_has_ended)

    def stop(self) -> None:
        """Takes no more tasks, and gives back those that have not begun. Does not wait for running functions."""
        for driver in self._drivers:
            driver.stop()

    async def wait(self) -> List[Counts]:
        """Waits until all consumers have ended, and returns what each of them has done.

        If one of them can never work, all are stopped and its error is raised.
        """
        await asyncio.wait([driver.task for driver in self._drivers])
        return _result(self._drivers)

    async def __aenter__(self) -> AsyncRunning:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.stop()
        await self.wait()

    def _one_has_ended(self, _: object) -> None:
        if any(driver.error for driver in self._drivers):
            self.stop()


def run(start: Callable[[], Running]) -> List[Counts]:
    """Runs consumers until they have ended. SIGTERM and Ctrl-C stop them. A second signal ends the program."""
    started: List[Running] = []
    signalled: List[bool] = []

    def stop() -> None:
        signalled.append(True)
        for running in started:
            running.stop()

    with signals.calling(stop):
        started.append(start())
        # The signal may have come before there was anything to stop.
        if signalled:
            started[0].stop()
        try:
            return started[0].wait()
        finally:
            # After an exception, as from a signal handler of the program, nobody else could stop them.
            for driver in started[0]._drivers:
                driver.stop(at_once=True)


async def run_async(running: AsyncRunning) -> List[Counts]:
    """The same for asyncio. If it is cancelled, so are the functions, and their tasks are given back."""
    with signals.calling(running.stop):
        try:
            return await running.wait()
        except asyncio.CancelledError:
            for driver in running._drivers:
                driver.stop(at_once=True)
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait([driver.task for driver in running._drivers], timeout=EXIT_WAIT)
            raise


def _in_new_event_loop(worker: Worker, consumers: Consumers, ended: Callable[[Driver], None]) -> List[AsyncDriver]:
    """Returns drivers whose event loop runs in a new thread, until they have all ended."""
    started: Future[List[AsyncDriver]] = Future()

    async def watch(driver: AsyncDriver) -> None:
        await asyncio.wait([driver.task])
        ended(driver)

    async def serve() -> None:
        drivers = [AsyncDriver(worker, checked, function) for checked, function in consumers]
        started.set_result(drivers)
        await asyncio.gather(*map(watch, drivers))

    def run_loop() -> None:
        try:
            asyncio.run(serve())
        except BaseException as error:
            if started.done():
                raise
            started.set_exception(error)

    threading.Thread(target=run_loop, name="z4-asyncio", daemon=True).start()
    return started.result()


def _result(drivers: Sequence[Driver]) -> List[Counts]:
    for driver in drivers:
        if driver.error:
            raise driver.error
    return [driver.counts for driver in drivers]
