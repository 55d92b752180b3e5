"""Passes work from our threads to the thread of Celery, which waits either in `take` or in its event loop."""

from __future__ import annotations

import socket
import threading
from collections import deque
from typing import Callable, Deque, Optional, Tuple

Work = Callable[[], bool]
"""Runs in Celery's thread. Returns whether it has delivered a message."""


class Inbox:
    """A queue that an event loop can wait for. Its length is limited by the prefetch count, except for broadcasts."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._work: Deque[Work] = deque()
        #: Invariant: the first socket has one byte to read if there is work, and none otherwise.
        self._bell: Optional[Tuple[socket.socket, socket.socket]] = None

    def put(self, work: Work) -> None:
        """Adds work. It never waits."""
        with self._changed:
            self._work.append(work)
            if self._bell and len(self._work) == 1:
                self._bell[1].send(b"!")
            self._changed.notify()

    def take(self, timeout: Optional[float]) -> Optional[Work]:
        """Returns the oldest work, or None if there is none within the time."""
        with self._changed:
            if not self._work and not self._changed.wait_for(lambda: self._work, timeout):
                return None
            if self._bell and len(self._work) == 1:
                self._bell[0].recv(1)
            return self._work.popleft()

    def fileno(self) -> int:
        """Returns a file descriptor that is readable while there is work."""
        with self._changed:
            if not self._bell:
                self._bell = socket.socketpair()
                if self._work:
                    self._bell[1].send(b"!")
            return self._bell[0].fileno()

    def close(self) -> None:
        """Closes the file descriptor."""
        with self._changed:
            for end in self._bell or ():
                end.close()
            self._bell = None
