"""What a running function and its consumer tell each other: why to stop, its progress, log and follow-ups."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from typing import Callable, Iterator, List, Optional

from z4 import _check as check
from z4 import _forking as forking
from z4._texts import LOG_MAX, cut_middle
from z4.v1 import tasks_pb2 as pb

CANCELLED = "cancelled"
EXPIRED = "expired"
TIME_LIMIT = "time_limit"
LEASE_LOST = "lease_lost"
STOPPING = "stopping"

LINES_MAX = 64
"""When a log has so many lines, they are joined and shortened, so that its memory has a limit."""
FOLLOW_UPS_MAX = 1000
FOLLOW_UP_BYTES_MAX = 1 << 20
"""The server's limits for one ack. We count all bytes that are sent, so that an outcome always fits into a message."""


class Attempt:
    """One run of a task. Any thread may use it.

    It needs no lock, because each side first writes its own field and then reads the other one.
    """

    __slots__ = (
        "_announce",
        "_depth",
        "_follow_up_bytes",
        "_waiters",
        "follow_ups",
        "has_returned",
        "is_announced",
        "lines",
        "progress",
        "reason",
    )

    def __init__(self, announce: Callable[[Attempt], None]) -> None:
        #: Why the function should stop.
        self.reason: Optional[str] = None
        #: The last report of the function.
        self.progress = ""
        #: Whether the consumer knows that there is a report which it has not sent.
        self.is_announced = False
        #: What the function has logged.
        self.lines: List[str] = []
        #: The tasks that go with the ack.
        self.follow_ups: List[pb.FollowUp] = []
        #: Whether it is too late for more of them.
        self.has_returned = False
        self._follow_up_bytes = 0
        self._depth = forking.depth
        self._announce = announce
        self._waiters: List[Callable[[], object]] = []

    def report(self, progress: str) -> None:
        """Replaces the report. However often that happens, the consumer is woken once for each one that it sends."""
        self.progress = progress
        if not self.is_announced:
            self.is_announced = True
            self._announce(self)

    def log(self, line: str) -> None:
        """Adds a line to the log."""
        self.lines.append(cut_middle(line, 2 * LOG_MAX))
        if len(self.lines) >= LINES_MAX:
            self.lines[:LINES_MAX] = [cut_middle("\n".join(self.lines[:LINES_MAX]), 2 * LOG_MAX)]

    def logged(self) -> str:
        """Returns as much of the log as the server keeps."""
        return cut_middle("\n".join(self.lines), LOG_MAX)

    def is_running_here(self) -> bool:
        """Returns whether the function has not returned yet, and the caller is not in a forked child."""
        return not self.has_returned and self._depth == forking.depth

    def follow_up(self, follow_up: pb.FollowUp) -> None:
        """Adds a follow-up, unless that would exceed a limit."""
        size = follow_up.ByteSize()
        if len(self.follow_ups) >= FOLLOW_UPS_MAX or self._follow_up_bytes + size > FOLLOW_UP_BYTES_MAX:
            raise check.refuse("an attempt can have 1,000 follow-ups with 1 MiB together; for more, use push_many")
        self._follow_up_bytes += size
        self.follow_ups.append(follow_up)

    def stop(self, reason: str) -> None:
        """Tells the function to stop."""
        self.reason = reason
        for wake in self._waiters.copy():
            # The event loop of a waiter may be closed.
            with contextlib.suppress(RuntimeError):
                wake()

    def wait(self, timeout: Optional[float]) -> Optional[str]:
        """Waits in a thread until there is a reason to stop, and returns it."""
        told = threading.Event()
        with self._waiter(told.set):
            if not self.reason:
                told.wait(timeout)
        return self.reason

    async def wait_async(self, timeout: Optional[float]) -> Optional[str]:
        """The same for asyncio."""
        loop, told = asyncio.get_running_loop(), asyncio.Event()
        with self._waiter(lambda: loop.call_soon_threadsafe(told.set)), contextlib.suppress(asyncio.TimeoutError):
            if not self.reason:
                await asyncio.wait_for(told.wait(), timeout)
        return self.reason

    @contextlib.contextmanager
    def _waiter(self, wake: Callable[[], object]) -> Iterator[None]:
        self._waiters.append(wake)
        try:
            yield
        finally:
            self._waiters.remove(wake)
