"""SIGTERM and Ctrl-C stop the consumers of `run`. A second signal does what it did before, so it ends the program.

A forked child gets the earlier handlers back. With ours it would ignore SIGTERM, and `multiprocessing.Pool` would wait
for it for ever. For the same reason we do not use the signal handlers of asyncio: they write to a socket that a child
shares with its parent, so a signal for the child would stop the parent.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import threading
import time
from concurrent.futures import BrokenExecutor
from typing import Any, Callable, Dict, Iterator, List

SIGNALS = (signal.SIGTERM, signal.SIGINT)
NOTICE_MAX = 0.2
"""How many seconds the main thread may need to notice a signal."""

#: The handlers that ours have replaced, and what ours call.
_before: Dict[int, Any] = {}
_stops: List[Callable[[], None]] = []
_is_received = False
#: The signals that were blocked in a thread before it began to fork.
_masks: Dict[int, Any] = {}


@contextlib.contextmanager
def calling(stop: Callable[[], None]) -> Iterator[None]:
    """Calls `stop` at the first signal. Only the main thread can do that; in others, the program has to call it."""
    global _is_received  # noqa: PLW0603
    if not _is_main_thread():
        yield
        return
    if not _stops:
        _is_received = False
    _stops.append(stop)
    for number in SIGNALS:
        if number not in _before:
            _before[number] = signal.getsignal(number)
            signal.signal(number, _handle)
    try:
        yield
    finally:
        # A child has forgotten it already.
        with contextlib.suppress(ValueError):
            _stops.remove(stop)
            if not _stops:
                _restore()


def has_ended_child(error: BaseException) -> bool:
    """Returns whether a function has failed only because the signal that stops us has reached its children, too."""
    if isinstance(error, subprocess.CalledProcessError):
        if not any(error.returncode in (-number, 128 + number) for number in SIGNALS):
            return False
    elif not isinstance(error, BrokenExecutor):
        return False
    if _stops and not _is_received and not _is_main_thread():
        time.sleep(NOTICE_MAX)
    return bool(_stops) and _is_received


def may_be_ctrl_c(error: BaseException) -> bool:
    """Returns whether an exception may come from the keyboard, and not from the function in which it was raised."""
    is_ours = signal.getsignal(signal.SIGINT) is _handle
    return isinstance(error, KeyboardInterrupt) and _is_main_thread() and not is_ours


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _handle(*_: object) -> None:
    global _is_received  # noqa: PLW0603
    _is_received = True
    _restore()
    for stop in _stops:
        stop()


def _restore() -> None:
    for number, handler in list(_before.items()):
        # The program may have set a handler of its own since.
        if signal.getsignal(number) is _handle:
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
    _before.clear()


def _block() -> None:
    """Makes signals wait during a fork. One that reached the child before it has its handlers back would be lost."""
    if _before:
        _masks[threading.get_ident()] = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)


def _unblock() -> None:
    mask = _masks.pop(threading.get_ident(), None)
    if mask is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _forked() -> None:
    _restore()
    _stops.clear()
    _unblock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_forked)
