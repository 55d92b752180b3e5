"""What `_http2` sees of a stream's replies while they arrive. gRPC shows only whole replies."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Optional

SLOW_REPLY = 1.0
"""A reply is slow if it takes so many seconds from its first byte to its last."""


@dataclass
class Download:
    """The progress of one stream. The stream's thread writes it, and the worker's thread reads it."""

    #: When data has last arrived.
    data_at: float = -math.inf
    #: When the incomplete reply began to arrive, if there is one.
    partial_since: Optional[float] = None
    #: When the last slow reply began to arrive.
    slow_reply_began_at: float = -math.inf

    def note_data(self, now: float, has_completed_reply: bool, has_partial_reply: bool) -> None:
        """Notes that bytes have arrived. They can both complete one reply and begin the next."""
        since = self.partial_since
        if since is not None and since + SLOW_REPLY <= now:
            self.slow_reply_began_at = since
        if since is None or has_completed_reply:
            self.partial_since = now if has_partial_reply else None
        self.data_at = now
