"""Keeps a worker connected: when to open a stream, when to leave a host, and when to give up.

Nobody extends our leases while we have no stream, and a queue's `takeover_delay` can end them within seconds. So a
worker with runs goes to the next host at once, and never pauses for long. An idle worker can take its time, and lets
the others go first if there is a crowd.

Like `Session`, a `Link` has no threads and no network.
"""

from __future__ import annotations

import logging
import math
import random
from typing import Callable, Iterable, Optional

from z4._calls import Backoff, Distrust
from z4._channels import CONNECT_TIMEOUT
from z4._endpoints import Endpoints
from z4._session import Session
from z4._slow_link import SlowLinkDetector
from z4._streams import TOO_OLD, News, Stream
from z4.errors import CheckFirst, Error, FixRequest, Unauthenticated, Untrusted
from z4.v1 import workers_pb2 as pb

log = logging.getLogger("z4")

QUIET_MAX = 1.5
"""After so many seconds without a request we send an empty one, because a proxy does not pass our pings on."""
SILENCE_MAX = 4.0
"""We leave a host that has been silent for so many seconds."""
AWAY_MAX = 0.5
"""The longest back-off while we have runs, in seconds."""
SPREAD_MIN = 3.0
"""An idle worker whose attempts keep timing out waits for a random part of at least so many seconds."""
STEADY = 2.0
"""If a stream has lasted so many seconds, the back-off begins anew."""
NEW_HOST_TIMEOUT = 10.0
"""How many seconds a starting worker looks for a host that is new enough. Some addresses may never answer from here."""
WARN_AFTER = 0.5
WARN_EVERY = 60.0
"""After how many seconds without a stream the log has a warning, and after how many more the next one."""


class Link:
    """The streams of a session, one after the other. `connect` makes one, and is told whether to avoid gRPC."""

    def __init__(self, session: Session, endpoints: Endpoints, connect: Callable[[bool], Stream]) -> None:
        self.stream: Optional[Stream] = None
        #: Whether the host has accepted the stream.
        self.is_open = False
        #: When the last stream has ended.
        self.ended_at = -math.inf
        self._session = session
        self._endpoints = endpoints
        self._connect = connect
        self._backoff = Backoff()
        self._distrust = Distrust(endpoints)
        #: When the stream was made, and when we have last used it in each direction.
        self._made_at = self._sent_at = self._heard_at = 0.0
        self._paused_until = 0.0
        self._warn_at = math.inf
        #: The longest wait of an idle worker before its next stream, in seconds. The host asks a crowd for it.
        self._spread = 0.0
        #: How many attempts have run out of time since a stream was last open.
        self._timeouts = 0
        #: Whether any host has accepted a stream, and when the first one has said that it is too old.
        self._has_worked = False
        self._too_old_since = math.inf
        self._slow_link = SlowLinkDetector()
        #: Whether the current stream uses `_http2`.
        self._avoids_grpc = False

    def heard(self, stream: Stream, news: News, now: float) -> None:
        """Handles a reply or the end of a stream, unless we have given that stream up."""
        if stream is not self.stream:
            return
        if not isinstance(news, pb.WorkReply):
            self._ended(stream, news or CheckFirst(f"{stream.address} has ended the stream"), now)
            return

        if not self.is_open:
            self.is_open = self._has_worked = True
            self._distrust = Distrust(self._endpoints)
            self._spread, self._timeouts, self._warn_at = 0.0, 0, math.inf
        if news.HasField("spread"):
            self._spread = news.spread.ToNanoseconds() / 1e9
        self._heard_at = now
        self._session.replied(news, now)

    def overslept(self, now: float) -> None:
        """Notes that our process has stood still. Replies may be waiting unread, so that is no silence of the host."""
        self._heard_at = now
        if self._sent_at + SILENCE_MAX <= now:
            self._slow_link.note_stall(now)

    def step(self, now: float) -> float:
        """Opens a stream if it needs one, and sends all that waits. Returns when to call it again."""
        if self.stream and self.silent_at() <= now:
            self._ended(self.stream, CheckFirst(f"{self.stream.address} is silent", "DEADLINE_EXCEEDED"), now)
        if self._must_return_to_grpc(now):
            self.close()
            self._session.disconnected()
        if self._session.error:
            return math.inf
        if not self.stream and now < self._paused_until:
            return self._paused_until

        if not self.stream:
            self._avoids_grpc = self._slow_link.is_suspected(now)
            self.stream = self._connect(self._avoids_grpc)
            self._made_at = now
            self._send(self.stream, self._session.opening(now), now)
        self._send(self.stream, self._session.requests(now), now)
        if self._sent_at + QUIET_MAX <= now:
            self._send(self.stream, [pb.WorkRequest()], now)
        return min(self._sent_at + QUIET_MAX, self.silent_at())

    def say_goodbye(self, now: float) -> bool:
        """Asks the host to give back all tasks and to end the stream. Returns whether a host may have heard that."""
        if not self.stream or self.stream.called_at is None:
            return False
        self._send(self.stream, [*self._session.requests(now), pb.WorkRequest(goodbye=True)], now)

        # The first reply may be on its way. But after a failure, this is more likely an outage.
        return self.is_open or self._warn_at == math.inf

    def silent_at(self) -> float:
        """Returns when the host counts as silent, unless we hear from it before then."""
        # The search for a host has timeouts of its own.
        if not self.stream or self.stream.called_at is None:
            return math.inf
        return max(self.stream.called_at, self._heard_at, self.stream.download.data_at) + SILENCE_MAX

    def close(self) -> None:
        """Gives the stream up."""
        if self.stream:
            self.stream.cancel()
        self.stream, self.is_open = None, False

    def _must_return_to_grpc(self, now: float) -> bool:
        """Returns whether our stream avoids gRPC although nothing suggests a slow link any more."""
        if not (self.stream and self._avoids_grpc):
            return False
        download = self.stream.download
        self._slow_link.note_slow_reply(download.slow_reply_began_at)
        return not self._slow_link.is_suspected(now) and download.partial_since is None

    def _send(self, stream: Stream, requests: Iterable[pb.WorkRequest], now: float) -> None:
        for request in requests:
            stream.send(request)
            self._sent_at = now

    def _ended(self, stream: Stream, error: Error, now: float) -> None:
        was_open, self.ended_at = self.is_open, now
        self.close()
        if not self._session.consumers:
            return
        self._session.disconnected()

        if self._is_final(stream.address, error, now):
            self._session.refused(error, now)
            return

        may_return = was_open or error.reason == TOO_OLD
        self._endpoints.failed(stream.address, may_return, is_full=error.reason == "HOST_FULL")
        self._paused_until = now + self._pause(error, was_open, now - self._made_at)

        # The answer to one of gRPC's own pings can also be stuck behind a large reply.
        has_timed_out = error.reason == "DEADLINE_EXCEEDED" or "timeout" in error.message
        if was_open and has_timed_out and not self._avoids_grpc:
            self._slow_link.note_grpc_timeout(now, next_stream_at=self._paused_until)

        if self._warn_at == math.inf:
            self._warn_at = now + WARN_AFTER
        level = logging.DEBUG
        if self._warn_at <= now:
            level, self._warn_at = logging.WARNING, now + WARN_EVERY
        log.log(level, "the worker cannot reach any host, and is retrying: %s", self._distrust.clearest(error))

    def _is_final(self, address: str, error: Error, now: float) -> bool:
        """Returns whether no other attempt would do better."""
        # The token file may still be renewed, and a draining worker ends soon in any case.
        is_draining = all(consumer.is_draining for consumer in self._session.consumers.values())
        if isinstance(error, Unauthenticated) and is_draining:
            return False

        if error.reason == TOO_OLD:
            self._too_old_since = min(self._too_old_since, now)
            if not self._has_worked and self._too_old_since + NEW_HOST_TIMEOUT <= now:
                return True

        is_about_host = isinstance(error, Untrusted) or error.reason == TOO_OLD
        return self._distrust.is_of_all(address, error) if is_about_host else isinstance(error, FixRequest)

    def _pause(self, error: Error, was_open: bool, lasted: float) -> float:
        """Returns how many seconds to wait before the next stream."""
        if was_open and lasted >= STEADY:
            self._backoff.failures = 0
        if self._session.runs:
            return self._backoff.next(longest=AWAY_MAX)

        asked = error.retry_after if self._endpoints.count() == 1 else None
        pause = self._backoff.next(asked, 2 * AWAY_MAX)
        if was_open:
            return pause + random.random() * self._spread

        # A crowd gets in only if it spreads out. If no host could tell us of one, repeated timeouts are a sign of it.
        self._timeouts += lasted >= CONNECT_TIMEOUT
        is_crowded = lasted >= CONNECT_TIMEOUT and self._timeouts > 1
        return pause + random.random() * max(self._spread, SPREAD_MIN) if is_crowded else pause
