"""The slots of one consumer, and the runs that wait for them.

The stream's thread adds the runs that the host sends. Whoever calls the function takes them from here, at the last
moment. So a slot goes from one short task to the next without waiting for another thread, and a run that is cancelled
while the event loop is blocked never begins.

    offer ──► waiting ── take ──► running ── leave ──►
                 │                   └── abandon ──► hung ── leave ──►
                 └── withdraw, overdue ──► given back

Invariant: a run is either taken or withdrawn, never both.

Not here: how many runs there are, and from which queues. The host decides that (ADR-0054).
"""

from __future__ import annotations

import logging
import math
import threading
from collections import deque
from typing import Callable, Deque, Dict, List, Optional, Set

from z4._attempt import Attempt
from z4._verdicts import Verdict
from z4.v1 import workers_pb2 as pb

log = logging.getLogger("z4")

WAIT_MAX = 0.2
"""A run that has not begun after so many seconds is given back, so that another worker can have it."""
STALL_MAX = 2.0
"""If free slots stay unused, as when the event loop is blocked, we do not offer them for up to so many seconds."""
HUNG_MAX = 64
"""How many functions may go on without a slot. Further ones keep theirs, so that memory has a limit."""


class Run(Attempt):
    """A task that the host has told us to begin. We keep it until the host has confirmed its outcome."""

    #: Whether all slots were taken when it came.
    is_buffered = False
    #: Whether it has a time limit and has begun. Each new host must be told.
    is_timed = False
    #: The last reason from the host that the function was told.
    stopped: pb.StopReason = pb.STOP_REASON_UNSPECIFIED
    #: Whether this process has cancelled it, so that the loss of its lease is no news.
    is_cancelled_here = False
    verdict: Optional[Verdict] = None
    #: Whether the host has turned its ack into a failure, because its result or follow-ups were refused.
    is_ack_refused = False
    #: Whether an ack has counted, once that is known. Only Celery's driver sets it.
    is_acked: Optional[bool] = None
    #: When it is given back, unless it has begun.
    begin_by = math.inf

    def __init__(self, begin: pb.WorkReply.Begin, announce: Callable[[Attempt], None]) -> None:
        super().__init__(announce)
        self.begin = begin
        self.number = begin.run
        self.handler = begin.handler


class Slots:
    """Any thread may use it. It calls `resumed` when slots are used again after a stall."""

    def __init__(self, count: int, total: Optional[int], resumed: Callable[[], object]) -> None:
        self.count = count
        #: How many more runs may begin.
        self.left = math.inf if total is None else total
        #: Nothing begins any more. A signal handler may set this.
        self.is_closed = False
        self._resumed = resumed
        # Reentrant, because Celery settles tasks in its signal handlers.
        self._lock = threading.RLock()
        self._waiting: Deque[Run] = deque()
        self._running: Set[Run] = set()
        self._hung: Set[Run] = set()
        self._stalled_until = 0.0
        #: The running ones that are settled already: until when the host may take their slots for free, and the rest.
        self._lingering: Dict[Run, float] = {}
        self._hidden: Set[Run] = set()

    # For whoever calls the function

    def startable(self) -> int:
        """Returns how many runs could begin now."""
        return min(len(self._waiting), self._free()) if self._waiting else 0

    def take(self, now: float) -> Optional[Run]:
        """Gives a free slot to the oldest run, and returns it."""
        with self._lock:
            if self._stalled_until:
                self._stalled_until = 0.0
                self._resumed()
            if not self._waiting or self._free() <= 0:
                return None

            # If the last function has held the GIL, the stream's thread could not give this run back, nor read a stop.
            run = self._waiting[0]
            if run.is_buffered and run.begin_by <= now:
                return None

            self._running.add(self._waiting.popleft())
            self.left -= 1
            return run

    def linger(self, run: Run, until: float) -> None:
        """Notes that a run is settled but goes on. If it has not ended by then, the host must not fill its slot."""
        with self._lock:
            self._lingering[run] = until

    def leave(self, run: Run) -> None:
        """Notes that a function has ended."""
        with self._lock:
            self._running.discard(run)
            self._hung.discard(run)
            if self._lingering or self._hidden:
                self._lingering.pop(run, None)
                self._hidden.discard(run)

    # For the stream's thread

    def offer(self, runs: List[Run], now: float) -> None:
        """Adds runs."""
        with self._lock:
            free = self._free()
            for run in runs:
                run.begin_by = now + WAIT_MAX
                run.is_buffered = len(self._waiting) >= free
                self._waiting.append(run)

    def withdraw(self, run: Run) -> bool:
        """Removes a run unless it has begun. Returns whether it was removed."""
        with self._lock:
            is_waiting = run in self._waiting
            if is_waiting:
                self._waiting.remove(run)
            return is_waiting

    def withdraw_all(self) -> List[Run]:
        """Removes and returns all runs that have not begun."""
        with self._lock:
            runs = list(self._waiting)
            self._waiting.clear()
            return runs

    def overdue(self, now: float) -> List[Run]:
        """Removes and returns the runs that have waited for too long."""
        runs: List[Run] = []
        with self._lock:
            while self._waiting and self._waiting[0].begin_by <= now:
                runs.append(self._waiting.popleft())

            for run in [run for run, until in self._lingering.items() if until <= now]:
                del self._lingering[run]
                self._hidden.add(run)

            # Otherwise the host would send the same tasks again at once, and they would wait here again.
            if any(not run.is_buffered for run in runs):
                self._stalled_until = now + STALL_MAX
            elif self._stalled_until <= now:
                self._stalled_until = 0.0
        return runs

    def abandon(self, run: Run) -> None:
        """Frees the slot of a function that has ignored its time limit."""
        with self._lock:
            if run not in self._running:
                return
            self._running.remove(run)
            self._hung.add(run)
            hung = len(self._hung)

        if hung > HUNG_MAX:
            log.error(
                "task %s keeps its slot, because %d handlers are hung; restart this worker", run.begin.task.id, hung
            )
        else:
            log.warning("task %s is still running after its time limit, and was abandoned", run.begin.task.id)

    def running(self) -> List[Run]:
        """Returns the runs that have a slot."""
        with self._lock:
            return list(self._running)

    def waiting(self) -> int:
        """Returns how many runs have not begun."""
        return len(self._waiting)

    def usable(self) -> int:
        """Returns how many slots the host should fill."""
        slots = min(self._capacity(), len(self._running)) if self._stalled_until else self._capacity()
        return max(slots - len(self._hidden), 0)

    def timer(self) -> float:
        """Returns when `overdue` must be called again."""
        with self._lock:
            begin_by = self._waiting[0].begin_by if self._waiting else math.inf
            return min(begin_by, self._stalled_until or math.inf, *self._lingering.values())

    def _capacity(self) -> int:
        excess = len(self._hung) - HUNG_MAX
        return max(self.count - excess, 0) if excess > 0 else self.count

    def _free(self) -> int:
        return 0 if self.is_closed or not self.left else self._capacity() - len(self._running)
