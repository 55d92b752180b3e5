"""SIGTERM and Ctrl-C stop the consumers of `run`. A second signal does what it did before, so it ends the program.

A forked child gets the earlier handlers back. With ours it would ignore SIGTERM, and `multiprocessing.Pool` would wait
for it for ever. For the same reason we do not use the signal handlers of asyncio: they write to a socket that a child
shares with its parent, so a signal for the child would stop the parent.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import os
import signal
import subprocess
import threading
import time
from concurrent.futures import BrokenExecutor
from typing import Any, Callable, Dict, Iterator, List

from z4 import _green as green

SIGNALS = (signal.SIGTERM, signal.SIGINT)
NOTICE_MAX = 1.0
"""How many seconds a busy worker may need to notice a signal and begin to stop."""
ECHO_MAX = 0.5
"""Wrappers such as `timeout` forward signals, so one signal can reach us twice. We ignore repeats for this long."""
CAUSES_MAX = 32
"""How many causes of an exception we look at. They can form a cycle."""
_EXIT_CODES = {code for number in SIGNALS for code in (-number, 128 + number)}
"""How `subprocess` and a shell report these signals."""

#: The handlers that ours have replaced, and what ours call.
_before: Dict[int, Any] = {}
_stops: List[Callable[[], None]] = []
#: The signals that were blocked in a thread before it began to fork.
_masks: Dict[int, Any] = {}
#: When the first signal has come.
_signalled_at = math.inf
#: Whether `run` has ever been called, so that this process may have tasks.
_has_started = False


@contextlib.contextmanager
def calling(stop: Callable[[], None]) -> Iterator[None]:
    """Calls `stop` at the first signal. Only the main thread can do that; in others, the program has to call it."""
    global _has_started  # noqa: PLW0603
    if not _is_main_thread():
        yield
        return
    _stops.append(stop)
    _has_started = True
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


def stop_or_exit() -> None:
    """Stops the consumers of `run` as the first signal does, from any thread. If none has started yet, it exits."""
    if not _has_started:
        os._exit(0)
    for stop in _stops.copy():
        stop()


def is_from_terminated_child(error: BaseException) -> bool:
    """Returns whether an exception, or one of its causes, says that SIGTERM or SIGINT has ended a child process.

    A terminal or a service manager sends these signals to a worker and all its children at once. So if the worker is
    stopping too, the task is not at fault. The child can be faster, so callers wait `NOTICE_MAX` for the stop.
    """
    pending: List[Any] = [error]
    # The user's exception classes may have properties that raise.
    with contextlib.suppress(Exception):
        for cause in itertools.islice(pending, CAUSES_MAX):
            if isinstance(cause, subprocess.CalledProcessError) and cause.returncode in _EXIT_CODES:
                return True
            if isinstance(cause, BrokenExecutor):
                return True
            # The list grows while we walk it. `exceptions` has the members of an exception group.
            causes = [cause.__cause__ or cause.__context__, *getattr(cause, "exceptions", ())]
            pending.extend(each for each in causes if isinstance(each, BaseException))
    return False


def may_be_ctrl_c(error: BaseException) -> bool:
    """Returns whether an exception may come from the keyboard, and not from the function in which it was raised."""
    is_ours = signal.getsignal(signal.SIGINT) is _handle
    return isinstance(error, KeyboardInterrupt) and _is_main_thread() and not is_ours


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread() or green.is_main_greenlet()


def _handle(number: int, _: object) -> None:
    global _signalled_at  # noqa: PLW0603
    if _signalled_at == math.inf:
        _signalled_at = time.monotonic()
        for stop in _stops:
            stop()
    elif _signalled_at + ECHO_MAX <= time.monotonic():
        _restore()
        signal.raise_signal(number)


def _restore() -> None:
    global _signalled_at  # noqa: PLW0603
    _signalled_at = math.inf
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
