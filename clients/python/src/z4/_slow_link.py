"""Decides when a worker's link may be too slow for gRPC.

gRPC shows only whole replies, so a large task on a slow link looks like a host that has fallen silent. If that happens
twice, the next stream probes the link with `_http2`, which sees each byte. We stay there only while replies are really
slow, because the pings of `_http2` need the GIL, so a function that holds it can lose its lease.
"""

from __future__ import annotations

import math

SLOW_LINK_WINDOW = 600.0
"""Two timeouts of open streams within so many seconds start a probe. After a slow reply, we avoid gRPC for as long."""
PROBE_TIME = 3.0
"""How many seconds the first probe waits for a large reply to begin."""
PROBE_GROWTH = 4
"""Each further probe lasts so many times as long, because the large task may go to other workers in between."""


class SlowLinkDetector:
    """The evidence for a slow link, from all streams of one worker. Times are in seconds on the monotonic clock."""

    def __init__(self) -> None:
        self._suspected_until = -math.inf
        self._timed_out_at = -math.inf
        self._stalled_at = -math.inf
        self._probe_time = PROBE_TIME

    def is_suspected(self, now: float) -> bool:
        """Returns whether streams should avoid gRPC."""
        return now < self._suspected_until

    def note_grpc_timeout(self, now: float, next_stream_at: float) -> None:
        """Makes the next stream probe the link, unless this is the first timeout in a long while."""
        if now < self._timed_out_at + SLOW_LINK_WINDOW:
            self._suspected_until = next_stream_at + self._probe_time
            self._probe_time = min(PROBE_GROWTH * self._probe_time, SLOW_LINK_WINDOW)
        else:
            self._probe_time = PROBE_TIME
        self._timed_out_at = now

    def note_slow_reply(self, began_at: float) -> None:
        """Confirms the suspicion, unless a stall of our own process explains the reply."""
        if began_at > self._stalled_at:
            self._suspected_until = max(self._suspected_until, began_at + SLOW_LINK_WINDOW)

    def note_stall(self, now: float) -> None:
        """Ends the suspicion, because our process has stalled for seconds, which only gRPC survives."""
        self._stalled_at, self._suspected_until = now, -math.inf
        self._probe_time = PROBE_TIME
