"""Keeps a child process of the pool `prefork` from starting a task before its early ack is stored.

Celery sends an early ack from the main process, after a child has accepted the task. So we send the child a function
that first waits at a *gate*. The main process opens the gate when z4 confirms the ack, or else shuts it.

A gate is one byte in memory that all processes of the worker share, and the child polls it. A pipe would need a thread
in the main process, and the pool has already forked when we get its first task.

Rejected: acking before the task goes to the pool. A warm shutdown would then lose the tasks that no child has yet.

Caveat: children that are spawned instead of forked do not share the memory, so they do not wait.
"""

from __future__ import annotations

import mmap
import os
import time
import weakref
from collections import deque
from typing import Any, Callable, Optional

GATES_MAX = 1 << 16
"""Far more than a worker has slots, so that a byte is not used again for a long time."""
PAUSE_MIN = 0.0001
PAUSE_MAX = 0.05
PAUSE_GROWTH = 1.1
"""Polling adds about a tenth to the time that a child waits."""

_UNDECIDED, _OPEN, _SHUT = range(3)


class GateShut(Exception):
    """The task has not run, because z4 has not confirmed its ack and may deliver it again."""


class _Table:
    """The gates of the worker whose main process is `owner`."""

    def __init__(self) -> None:
        self.owner = os.getpid()
        self.states = mmap.mmap(-1, GATES_MAX)
        self.unused = deque(range(GATES_MAX))


_table: Optional[_Table] = None


def prepare() -> None:
    """Creates the shared memory. Call it in the main process, before the pool forks."""
    global _table  # noqa: PLW0603
    if not _table or _table.owner != os.getpid():
        _table = _Table()


def new_gate() -> Optional[Gate]:
    """Returns an undecided gate, or None unless `prepare` was called in this process."""
    return Gate(_table) if _table and _table.owner == os.getpid() else None


class Gate:
    """The main process's side of a gate. Keep it until the pool has reported the end of its task."""

    def __init__(self, table: _Table) -> None:
        self._table, self._index = table, table.unused.popleft()
        table.states[self._index] = _UNDECIDED
        weakref.finalize(self, table.unused.append, self._index)

    def is_decided(self) -> bool:
        """Returns whether the child has stopped waiting, or is about to."""
        return self._table.states[self._index] != _UNDECIDED

    def decide(self, may_run: bool) -> None:
        """Opens or shuts the gate. Any thread may call this."""
        self._table.states[self._index] = _OPEN if may_run else _SHUT

    def guard(self, function: Callable[..., Any], arguments: Any) -> Any:
        """Returns the function and the arguments for a child, which calls `function` once the gate is open."""
        return _call_when_open, (self._table.owner, self._index, function, *arguments)


def _call_when_open(owner: int, index: int, function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    if _table and _table.owner == owner:
        pause = PAUSE_MIN
        while _table.states[index] == _UNDECIDED and os.getppid() == owner:
            time.sleep(pause)
            pause = min(pause * PAUSE_GROWTH, PAUSE_MAX)
        if _table.states[index] != _OPEN:
            raise GateShut
    return function(*arguments, **options)
