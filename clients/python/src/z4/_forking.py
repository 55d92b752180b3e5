"""What z4 does when the process forks, so that a client simply goes on working in the child.

gRPC does not survive a fork while any call is under way, and a consumer always has one. Depending on its settings, the
child then hangs, or uses state that it shares with its parent. So if we have used gRPC before the fork, the child never
touches it again. It makes its calls with `_http2` instead. We also switch off what gRPC itself does at a fork. That
starts threads in the child which work on the parent's calls, and now and then they crash it.

The child also gets copies of the parent's sockets. If the parent is killed, they would keep its connections open, and
the server would wait for a worker that is gone. So the child closes its copies.

A child hangs if it needs a module that another thread was importing during the fork. So we import ours up front.
"""

from __future__ import annotations

import _socket
import contextlib
import encodings.idna  # noqa: F401 (otherwise the first `getaddrinfo` imports it)
import os
import socket
import stat
import sys
import threading
from typing import Any, Callable, List, NoReturn, Optional, Set, Tuple

import grpc

from z4 import _green as green

with contextlib.suppress(ImportError):  # Some builds of Python lack it.
    import ctypes

FORK_SUPPORT = "GRPC_ENABLE_FORK_SUPPORT"

#: How many forks lie between the start of the program and this process.
depth = 0

_has_used_grpc = False
_is_grpc_unusable = False
#: Makes other threads wait while the first one starts gRPC. A signal handler may reenter it.
_starting_grpc = threading.RLock()
#: The IP addresses and ports to which consumers have connected.
_peers: Set[Tuple[str, int]] = set()
_kept: List[Any] = []
#: The greenlet that has forked this process, under gevent or eventlet.
_forking_greenlet: Any = None


def in_child(function: Callable[[], None]) -> Callable[[], None]:
    """Calls the decorated function in each child, right after the fork."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)
    return function


class ThreadLock:
    """A lock between real threads, even under gevent. A child finds it released, because its holder is gone."""

    def __init__(self) -> None:
        self._depth = depth
        self._lock = green.original("_thread", "allocate_lock")()

    def __enter__(self) -> None:
        self._current().acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def wait_until_released(self, seconds: float) -> None:
        """Waits for the lock to be free. The timeout prevents a deadlock if a signal handler interrupted the holder."""
        if self._current().acquire(timeout=seconds):
            self._lock.release()

    def _current(self) -> Any:
        if self._depth != depth:
            self._depth, self._lock = depth, green.original("_thread", "allocate_lock")()
        return self._lock


def use_grpc() -> bool:
    """Returns whether gRPC works in this process. If so, notes that it will not work in children."""
    global _has_used_grpc
    # gevent runs all its threads in one, and a call of gRPC would block that.
    if _is_grpc_unusable or green.is_active():
        return False
    with _starting_grpc:
        # Set first, so that a child that is forked now does not touch a half-started gRPC.
        is_first, _has_used_grpc = not _has_used_grpc, True
        if is_first and FORK_SUPPORT not in os.environ:
            # gRPC reads this once, for its first channel. Programs that we start later should not inherit it.
            os.environ[FORK_SUPPORT] = "0"
            grpc.insecure_channel("localhost:1").close()
            os.environ.pop(FORK_SUPPORT, None)
    return True


def leave_grpc_to_children() -> None:
    """Makes this process do without gRPC, so that z4 and other libraries can use it in its children.

    This is for a process that only hands tasks to forked children. Call it before the first call to z4.
    """
    global _is_grpc_unusable  # noqa: PLW0603
    _is_grpc_unusable = not _has_used_grpc or _is_grpc_unusable


def note_peer(address: str) -> None:
    """Makes children close their copies of our connections to this address. It may wait for a name server."""
    host, _, port = address.rpartition(":")
    with contextlib.suppress(OSError, ValueError):
        _peers.update(_peer(found[4]) for found in socket.getaddrinfo(host.strip("[]"), int(port)))


def keep_for_ever(thing: Any) -> None:
    """Never frees an object of gRPC that a child has inherited, even at its exit: that would call into gRPC."""
    _kept.append(thing)
    with contextlib.suppress(NameError, AttributeError):
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(thing))


def park_if_bystander() -> None:
    """In a child, blocks forever unless the caller is the greenlet that has forked it.

    Under gevent or eventlet, a child has copies of all greenlets. They must not end it before it has done its work.
    """
    if _forking_greenlet is not None and green.current() is not _forking_greenlet:
        threading.Event().wait()


def end_child(error: Optional[BaseException]) -> NoReturn:
    """Ends a child that a function has forked, and that has come back to us. The task belongs to the parent."""
    park_if_bystander()
    code = 0
    try:
        if isinstance(error, SystemExit) and isinstance(error.code, (int, type(None))):
            code = (error.code or 0) & 255
        elif error is not None:
            code = 1
            sys.excepthook(type(error), error, error.__traceback__)
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(code)


@in_child
def _forked() -> None:
    global depth, _is_grpc_unusable, _starting_grpc, _forking_greenlet  # noqa: PLW0603
    depth += 1
    _forking_greenlet = green.current()
    _starting_grpc = threading.RLock()
    _is_grpc_unusable = _has_used_grpc
    if _peers:
        # With a default timeout, a look at a socket would make it non-blocking, also in the parent.
        timeout = _socket.getdefaulttimeout()
        _socket.setdefaulttimeout(None)
        with contextlib.suppress(OSError), open(os.devnull, "r+b") as nothing:
            for number in filter(_is_ours, map(int, os.listdir("/dev/fd"))):
                # The number stays taken, because its owner may still close it.
                os.dup2(nothing.fileno(), number, inheritable=False)
        _socket.setdefaulttimeout(timeout)
        _peers.clear()


def _is_ours(number: int) -> bool:
    try:
        if not stat.S_ISSOCK(os.fstat(number).st_mode):
            return False
        # Not `socket.socket`, which gevent replaces.
        borrowed = _socket.socket(fileno=number)
        try:
            return borrowed.family in (socket.AF_INET, socket.AF_INET6) and _peer(borrowed.getpeername()) in _peers
        finally:
            borrowed.detach()
    except OSError:
        return False


def _peer(address: Any) -> Tuple[str, int]:
    # gRPC reaches IPv4 addresses through IPv6 sockets.
    return address[0].removeprefix("::ffff:"), address[1]
