"""Who runs alone in this process. All pools of the process share one `Process`.

If a worker dies, the server counts a failure only against a task that was said to run *alone* (ADR-0032). So the server
must never believe this of one task while another one runs. We *mark* a task from the moment we say it, until the server
has confirmed that we have taken it back or settled the task. While a task is marked, no other one begins.

    say alone ──► answer ──► it runs ──► another task wants to begin ──► take it back ──► answer ──► that one begins
    └───────────────────────────────── marked ─────────────────────────────────────────────────┘
"""

from __future__ import annotations

import math
import threading
from dataclasses import dataclass
from typing import Callable, Dict, Optional, Set

from z4 import _forking as forking
from z4._lane import Held

Wake = Callable[[], None]

UNMARK_TIMEOUT = 10.0
"""How many seconds we wait for the server to remove a mark. One shard that is down must not stop all other queues."""


@dataclass
class Mark:
    """The server may believe that a task runs alone."""

    #: Wakes the pool that has the task.
    wake: Wake
    #: The server has confirmed it.
    is_confirmed: bool = False
    #: The pool should take it back, and has done so.
    is_unwanted: bool = False
    is_taken_back: bool = False
    #: When we stop waiting for its removal.
    until: float = math.inf


class Process:
    """What runs in this process. The caller holds `lock` for everything."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        #: How many tasks run, or have a place and wait for the answer to `alone`.
        self.running = 0
        self.marks: Dict[Held, Mark] = {}
        #: The suspect that waits to run alone, or does so. Nothing else begins until it has ended.
        self.isolated: Optional[Held] = None
        self._sleepers: Set[Wake] = set()

    def wait(self, wake: Wake) -> None:
        """Calls `wake` once, after the next change."""
        self._sleepers.add(wake)

    def ended(self, held: Held, had_place: bool, now: float) -> None:
        """Notes that a task does not run any more, or never will."""
        self.running -= had_place
        if self.isolated is held:
            self.isolated = None
        if held in self.marks:
            # Its settlement removes the mark.
            self.marks[held].is_taken_back = True
            self.marks[held].until = now + UNMARK_TIMEOUT
        self._changed()

    def unmark(self, held: Held) -> None:
        """Notes that the server does not believe any more that a task runs alone."""
        if self.marks.pop(held, None):
            self._changed()

    def is_clear(self, now: float, but: Optional[Held] = None) -> bool:
        """Returns whether no other task is marked. Otherwise asks the pools to take their marks back."""
        for held, mark in list(self.marks.items()):
            if held is but:
                continue
            if mark.until <= now:
                self.unmark(held)
            elif not mark.is_unwanted and not mark.is_taken_back:
                mark.is_unwanted, mark.until = True, now + UNMARK_TIMEOUT
                mark.wake()
        return all(held is but for held in self.marks)

    def _changed(self) -> None:
        while self._sleepers:
            self._sleepers.pop()()


_process = Process()


def process() -> Process:
    """Returns the one of this process."""
    return _process


@forking.in_child
def _begin_anew() -> None:
    global _process  # noqa: PLW0603
    _process = Process()
