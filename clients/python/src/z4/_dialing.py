"""Connects to a name that may have several IP addresses, where gRPC does not do that for us.

`socket.create_connection` tries them one after the other, so a silent one uses up all the time. We try the next one
beside it after a moment, as gRPC does (RFC 8305). An attempt includes the first answer, because the kernel accepts
connections even for a server that stands still.

The name is resolved anew each time. Variables such as `https_proxy` are ignored, as in all our clients.
"""

from __future__ import annotations

import socket
import ssl
import threading
from concurrent.futures import FIRST_COMPLETED, Future, wait
from functools import partial
from typing import Callable, List, Optional, Set, Tuple, TypeVar

T = TypeVar("T")

HEAD_START = 0.25
"""If an address is silent for so many seconds, we try the next one beside it."""

Peer = Tuple[str, int]
"""An IP address and a port."""


def dial(address: str, attempt: Callable[[Peer], T], discard: Optional[Callable[[T], object]] = None) -> T:
    """Returns the result of the first attempt that succeeds, and discards later ones. Each must have a timeout."""
    host, _, port = address.rpartition(":")
    found = socket.getaddrinfo(host.strip("[]"), int(port), type=socket.SOCK_STREAM)
    peers = list(dict.fromkeys((str(peer[0]), int(port)) for *_, peer in found))
    if len(peers) == 1:
        return attempt(peers[0])

    pending: Set[Future[T]] = set()
    errors: List[BaseException] = []
    try:
        while peers or pending:
            if peers:
                pending.add(in_thread(partial(attempt, peers.pop(0))))
            for future in wait(pending, HEAD_START if peers else None, FIRST_COMPLETED).done:
                pending.remove(future)
                error = future.exception()
                if error is None:
                    return future.result()
                errors.append(error)
    finally:
        for future in pending:
            future.add_done_callback(lambda late: late.exception() or (discard and discard(late.result())))

    # A server often listens on only one address of `localhost`. What went wrong there says more.
    raise next((error for error in errors if not _is_absent(error)), errors[0])


def in_thread(function: Callable[[], T]) -> Future[T]:
    """Calls a function in a new thread. If there can be none, as while the program exits, it does so in this one."""
    future: Future[T] = Future()
    # Now no caller can cancel it for the others.
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(function())
        except Exception as error:
            future.set_exception(error)

    try:
        threading.Thread(target=run, name="z4-call", daemon=True).start()
    except RuntimeError:
        run()
    return future


def _is_absent(error: BaseException) -> bool:
    return isinstance(error, OSError) and not isinstance(error, ssl.SSLError)
