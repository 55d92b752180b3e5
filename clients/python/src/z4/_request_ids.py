"""Request ids that ascend, so that a host stores them next to each other (ADR-0086)."""

from __future__ import annotations

import itertools
import os
import time
from typing import Iterator, Tuple

#: The second and the process for which the counter was drawn, and the counter. It needs no lock, because `next` is
#: atomic, and threads that draw at the same time get different counters.
_current: Tuple[Tuple[int, int], Iterator[int]] = ((0, 0), itertools.count())


def request_id() -> str:
    """Returns 32 hexadecimal digits that no other call or process gets."""
    global _current  # noqa: PLW0603
    drawn_for, counter = _current

    # Neither a forked child nor a process that was restored from a snapshot may continue the counter. We compare the
    # process id, because servers such as uWSGI fork without calling Python's hooks.
    second, pid = int(time.time()), os.getpid()
    if drawn_for != (second, pid):
        start = (second & 0xFFFFFFFF) << 96 | int.from_bytes(os.urandom(12), "big") & ~(1 << 63)
        counter = itertools.count(start)
        _current = (second, pid), counter
    return f"{next(counter):032x}"
