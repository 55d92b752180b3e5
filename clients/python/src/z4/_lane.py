"""The stream to one queue of a consumer, and the leases that came through it. No threads, no network.

A lane opens its stream, extends its leases, and sends the settlements and the credit that its pool gives it. While one
batch of settlements is on its way, the next one fills. If the stream breaks, another one is opened, at another host if
there is one. It names the lane's id and the leases that it holds, so the lane keeps its tasks. Settlements that were
not answered are sent again, and all leases are extended, because we may have missed the news that one has ended.

Not here: which task begins, and how many to ask for. See `_consuming`.
"""

from __future__ import annotations

import logging
import math
import os
import random
import socket
import uuid
from collections import deque
from dataclasses import dataclass
from typing import Deque, Dict, List, Optional, Protocol, Tuple

from z4 import _convert as convert
from z4._attempt import CANCELLED, EXPIRED, LEASE_LOST, TIME_LIMIT, Attempt
from z4._calls import HOPS_MAX, Backoff, Distrust, learn
from z4._channels import CONNECT_TIMEOUT
from z4._endpoints import Endpoints
from z4._rules import Rules, Source
from z4._verdicts import cut
from z4.errors import (
    CheckFirst,
    Denied,
    Error,
    FixRequest,
    NotFound,
    ReadAgain,
    TryAgain,
    Unauthenticated,
    Untrusted,
    from_failure,
)
from z4.v1 import tasks_pb2 as pb

log = logging.getLogger("z4")

FRAME_MAX = 1000
"""How many settlements are sent together."""
FRAME_BYTES_MAX = 1 << 20
"""How many bytes of results are sent together. The last one may exceed this."""
FRAMES_MAX = 4
"""How many frames may be on their way. With two or more, the next one waits until it is full."""
CREDIT_BYTES = 16 << 20
"""How many bytes of payload to hold at a time. The last task may exceed this."""
AWAY_MAX = 0.5
"""The longest back-off while we hold tasks, in seconds: the server keeps our leases for two seconds."""
QUIET_MIN = 2.0
QUIET_MAX = 10.0
"""The bounds of `_quiet`, in seconds. Some proxies end a stream after half a minute without a message."""
SPREAD_STEP = 3.0
SPREAD_MAX = 10.0
"""An idle worker whose attempts keep timing out waits for a random time: up to a step for each, in seconds."""
STEADY = 10.0
"""If a stream has lasted this many seconds, the back-off begins anew."""
FAILURES_TO_WARN = 5
"""After how many failed connections in a row the log has a warning. That takes about half a second."""
UNREAD_MAX = 0.2
"""How many seconds it may take to read what has come while our process stood still."""
TRIAL = 0.3
"""How many seconds a new lane may take to connect and deliver."""
BEGUN_AFTER = 0.22
"""A task that is still held after so many seconds has begun. If it has a time limit, we tell the server."""
LEASE_DEFAULT = 30.0

_REASONS = {
    pb.REVOCATION_REASON_CANCELLED: CANCELLED,
    pb.REVOCATION_REASON_EXPIRED: EXPIRED,
    pb.REVOCATION_REASON_TIME_LIMIT: TIME_LIMIT,
}


@dataclass
class Counts:
    """What a consumer has done."""

    #: Tasks that were delivered. As for the server, one that was given back before it began does not count.
    delivered: int = 0
    #: Tasks that were acknowledged, as the server has confirmed. None of them comes again.
    acked: int = 0
    #: Tasks that failed.
    failed: int = 0
    #: Tasks that were given back after they had begun.
    released: int = 0
    #: Tasks whose lease ended before they were settled, as by a cancel or a time limit.
    lost: int = 0
    #: Tasks whose settlement was not confirmed before the consumer ended. They may be delivered again.
    unsettled: int = 0


class Stream(Protocol):
    """A stream to the server. None of these functions waits."""

    def send(self, request: pb.PullRequest) -> None:
        """Sends a request."""

    def close(self) -> None:
        """Says that there are no more requests."""

    def cancel(self) -> None:
        """Gives the stream up. The server then waits two seconds for the consumer to come back."""


class Held:
    """A task that was delivered to us."""

    #: Why the server has ended the lease.
    over = ""
    #: Whether an extension that only renews the lease is on its way, and one with a progress report.
    is_extending = is_reporting = False

    def __init__(self, lane: Lane, leased: pb.LeasedTask, now: float) -> None:
        self.lane = lane
        self.leased = leased
        self.id = leased.id
        self.token = leased.token
        self.size = len(leased.payload)
        #: Since when it waits for a place.
        self.since = now
        self.extended_at = now


class Owner(Protocol):
    """The pool, as its lanes see it."""

    rules: Rules
    counts: Counts
    endpoints: Endpoints

    def connect(self, address: str, first: pb.PullRequest) -> Stream:
        """Opens a stream."""

    def delivered(self, held: Held) -> None:
        """A task has come."""

    def revoked(self, held: Held, now: float) -> None:
        """A lease has ended. `held.over` says why."""

    def paused(self, lane: Lane, now: float) -> None:
        """The queue was paused."""

    def answered(self, held: Held, alone: bool) -> None:
        """The server has stored whether a task runs alone. One whose lease is settled does not."""

    def refused(self, lane: Lane, error: Error, now: float) -> None:
        """The lane can never work."""


class _Word:
    """A settlement on its way."""

    #: It was sent before and not answered, so it may have been done.
    in_doubt = False

    def __init__(self, held: Held, settlement: pb.Settlement) -> None:
        settlement.id, settlement.token = held.id, held.token
        self.held = held
        self.settlement = settlement
        self.verdict = settlement.WhichOneof("verdict")

    def was_done(self, error: Error) -> bool:
        """Returns whether `error`, the answer to the second sending, means that the first one did it."""
        if not self.in_doubt:
            return False
        # An acknowledged task is gone. All others are still there, but somebody else may have finished them since.
        if self.verdict == "ack":
            return isinstance(error, NotFound)
        return isinstance(error, (NotFound, ReadAgain))


class _Link:
    """A stream, and what we have asked for on it."""

    def __init__(self, stream: Stream, address: str, now: float) -> None:
        self.stream = stream
        self.address = address
        self.since = self.sent_at = now
        self.opened = False
        #: The server is going to stop.
        self.draining = False
        #: The longest wait before the next stream if we are idle then, in seconds. The host asks a crowd for it.
        self.spread = 0.0
        #: We have said that we want no more tasks.
        self.told = False
        #: Tasks and bytes that we have asked for and not received.
        self.tasks = 0
        self.bytes = 0
        #: When we asked for these tasks, and for how many each time.
        self.grants: Deque[Tuple[float, int]] = deque()
        #: Whether the last delivery had all the tasks that we had asked for, so that the queue may have more.
        self.was_full = False


class Lane:
    """One queue of a pool."""

    def __init__(self, owner: Owner, queue: str, source: Source) -> None:
        self.queue = queue
        self.source = source
        #: The tasks that wait for a place, oldest first.
        self.ready: Deque[Held] = deque()
        #: How many of its tasks run. That includes those whose lease is over.
        self.running = 0
        #: It asks for no more tasks, and ends when all are settled.
        self.is_leaving = False
        #: How many settlements that end a lease are not sent yet.
        self.ending = 0
        #: Until when lanes of worse ranks wait for its first delivery.
        self.new_until = math.inf
        self.link: Optional[_Link] = None
        self._owner = owner
        self._endpoints = owner.endpoints
        self._id = uuid.uuid4().hex
        self._epoch = 0
        self._lease = owner.rules.lease or LEASE_DEFAULT
        self._asked = False
        self._distrust = Distrust(self._endpoints)
        #: We cannot get another stream, so nothing more can be settled.
        self._is_locked_out = False
        self._hops = 0
        #: How many attempts have run out of time since a stream was last open.
        self._timeouts = 0
        self._backoff = Backoff()
        self._paused_until = 0.0
        #: The leases that are neither settled nor over, by token, and the size of their payloads.
        self._held: Dict[int, Held] = {}
        self._held_bytes = 0
        self._reports: Dict[Held, Attempt] = {}
        self._sweep_at = 0.0
        #: The tokens of tasks with a time limit, oldest first, and when to say that they have begun.
        self._limited: Deque[Tuple[float, int]] = deque()
        self._waiting: Deque[_Word] = deque()
        self._in_flight: Dict[int, Tuple[float, List[_Word]]] = {}
        self._next_seq = 0
        #: The server's time to answer counts from here at the earliest.
        self._awake_since = 0.0
        #: When the server must have closed its side of the stream.
        self._closed_until = 0.0

    # What has happened

    def replied(self, reply: pb.PullReply, now: float) -> None:
        """Handles an answer."""
        link = self.link
        assert link, "only called for the present stream"
        kind = reply.WhichOneof("message")
        if kind == "tasks":
            self._delivered(link, reply.tasks, now)
        elif kind == "settled":
            self._settled(reply.settled, now)
        elif kind == "opened":
            self._opened(link, reply.opened, now)
        elif kind == "revoked":
            for lease in reply.revoked.leases:
                self.revoke(lease.token, _REASONS.get(lease.reason, LEASE_LOST), now)
        elif kind == "paused":
            self._owner.paused(self, now)
        elif kind == "crowded":
            link.spread = reply.crowded.spread.ToNanoseconds() / 1e9
        elif kind == "draining":
            link.draining = True
            self._endpoints.failed(link.address)

    def ended(self, error: Optional[Error], now: float) -> None:
        """Handles the end of the stream."""
        link = self.link
        assert link, "only called for the present stream"
        self.drop_link(sent=not error or error.reason != "UNREACHABLE")
        if self._closed_until:
            return
        may_trust_others = isinstance(error, Untrusted) and not self._distrust.is_of_all(link.address, error)
        if isinstance(error, FixRequest) and not may_trust_others:
            self._is_locked_out = isinstance(error, (Unauthenticated, Denied, Untrusted))
            self._paused_until = now + AWAY_MAX
            self._owner.refused(self, error, now)
            return
        led = error is not None and learn(self._endpoints, self.queue, link.address, error)
        if not error and not link.draining:
            self._endpoints.failed(link.address)
        is_idle = not (self._held or self._waiting)
        must_spread = is_idle and link.spread > 0
        if led and self._hops < HOPS_MAX and not must_spread:
            self._hops += 1
            return
        if link.since + STEADY <= now:
            self._backoff.failures = 0
        level = logging.WARNING if self._backoff.failures == FAILURES_TO_WARN else logging.DEBUG
        why = error and self._distrust.clearest(error)
        log.log(level, "the consumer of queue %s has no connection and tries again: %s", self.queue, why)
        asked = error.retry_after if error and self._endpoints.count() == 1 else None
        longest = 2 * AWAY_MAX if is_idle else AWAY_MAX
        self._paused_until = now + self._backoff.next(asked, longest)

        # A crowd gets in only if it spreads out, and workers with tasks go first. If no host has told us of a crowd,
        # repeated timeouts are a sign of one.
        self._timeouts += not link.opened and link.since + CONNECT_TIMEOUT <= now
        if must_spread:
            self._paused_until += random.random() * link.spread
        elif self._timeouts > 1 and is_idle:
            self._paused_until += random.random() * min(self._timeouts * SPREAD_STEP, SPREAD_MAX)

    def overslept(self, now: float) -> None:
        """Notes that our process has stood still, so that answers may have been waiting unread."""
        self._awake_since = now

    def _opened(self, link: _Link, opened: pb.PullReply.Opened, now: float) -> None:
        link.opened = True
        self._distrust = Distrust(self._endpoints)
        self._lease = opened.lease_duration.ToNanoseconds() / 1e9 or self._lease
        self._endpoints.leads(self.queue, opened.forwarded_to)
        # Another host leads the queue. We have not asked for tasks yet, so we can go there. But not with tasks: we lose
        # them two seconds after leaving, and a leader that a whole fleet is connecting to can take longer.
        may_hop = self._hops < HOPS_MAX and not self._held
        if opened.forwarded_to and may_hop and self._endpoints.address(self.queue) != link.address:
            self._hops += 1
            self.drop_link(sent=False)
            return
        self._hops = self._timeouts = 0
        self._renew(now, older_than=0)

    def _delivered(self, link: _Link, tasks: pb.PullReply.Tasks, now: float) -> None:
        count, self.new_until = len(tasks.tasks), 0.0
        # If they may have waited unread, so may the news that they are cancelled. Then we assume the longest wait.
        asked_at = link.grants[0][0] if link.grants else now
        since = asked_at if asked_at < self._awake_since and now < self._awake_since + UNREAD_MAX else now
        link.tasks -= count
        self._owner.counts.delivered += count
        while link.grants and link.grants[0][1] <= count:
            count -= link.grants.popleft()[1]
        link.was_full = count == 0
        if count and link.grants:
            link.grants[0] = (link.grants[0][0], link.grants[0][1] - count)
        for leased in tasks.tasks:
            held = Held(self, leased, since)
            self._held[held.token] = held
            if leased.has_time_limit:
                self._limited.append((now + BEGUN_AFTER, held.token))
            link.bytes -= held.size
            self._held_bytes += held.size
            self._owner.delivered(held)

    def _settled(self, settled: pb.PullReply.Settled, now: float) -> None:
        _, words = self._in_flight.pop(settled.seq, (0.0, []))
        errors = {item.index: from_failure(item.failure) for item in settled.errors}
        if settled.HasField("failure"):
            error = from_failure(settled.failure)
            if isinstance(error, (TryAgain, CheckFirst)):
                self._back(words, in_doubt=isinstance(error, CheckFirst))
                # This pause would also delay the stream to the next leader.
                is_failover = error.reason in ("NO_LEADER", "NOT_LEADER", "OUTCOME_UNKNOWN")
                self._paused_until = now + self._backoff.next(None if is_failover else error.retry_after)
                return
            errors = {index: error for index in range(len(words))}
        else:
            self._backoff.failures = 0
        for index, word in enumerate(words):
            if word.verdict == "extend":
                self._extended(word, errors.get(index), now)
            else:
                self._count(word, errors.get(index))
                self._owner.answered(word.held, alone=False)

    def _extended(self, word: _Word, error: Optional[Error], now: float) -> None:
        held, extend = word.held, word.settlement.extend
        if isinstance(error, (NotFound, ReadAgain)):
            self.revoke(held.token, CANCELLED if isinstance(error, NotFound) else LEASE_LOST, now)
        elif extend.HasField("alone"):
            self._owner.answered(held, extend.alone)
        elif extend.progress:
            held.is_reporting = False
        else:
            held.is_extending = False

    def _count(self, word: _Word, error: Optional[Error]) -> None:
        counts = self._owner.counts
        if error and not word.was_done(error):
            counts.lost += 1
            level = logging.DEBUG if word.settlement.release.unstarted else logging.WARNING
            log.log(level, "task %s could not be settled: %s", word.held.id, error)
        elif word.verdict == "ack":
            counts.acked += 1
        elif word.verdict == "nack":
            counts.failed += 1
        elif word.settlement.release.unstarted:
            counts.delivered -= 1
        else:
            counts.released += 1

    def revoke(self, token: int, reason: str, now: float) -> None:
        """Notes that the server has ended a lease, if we still hold it."""
        held = self._held.get(token)
        if held:
            self._forget(held)
            held.over = reason
            self._owner.revoked(held, now)

    # What the pool wants

    def settle(self, held: Held, verdict: pb.Settlement) -> None:
        """Ends a lease."""
        if held in self._reports:
            self._report(held)
        self._forget(held)
        self._waiting.append(_Word(held, verdict))
        self.ending += 1

    def say_alone(self, held: Held, alone: bool) -> None:
        """Tells the server whether a task runs alone, behind all earlier settlements."""
        self._extend(held, alone=alone)

    def report(self, held: Held, attempt: Attempt) -> None:
        """Sends the progress of a task, as soon as its last report is answered."""
        if held.token in self._held:
            self._reports[held] = attempt

    def takes_credit(self, now: float) -> bool:
        """Returns whether `ask` can be called."""
        link = self.link
        return bool(link and link.opened and not link.draining and not self.is_leaving and self._paused_until <= now)

    @property
    def credit(self) -> int:
        """How many tasks we have asked for and not received."""
        return self.link.tasks if self.link else 0

    def wet_until(self, timeout: float) -> float:
        """Returns until when the queue seems to have due tasks, if credit may be unanswered for `timeout` seconds."""
        if not self.link or not self.link.was_full:
            return 0.0
        return self.link.grants[0][0] + timeout if self.link.grants else math.inf

    def ask(self, tasks: int, now: float) -> None:
        """Asks for more tasks, if the number is positive, and for the bytes that they need."""
        link = self.link
        assert link, "the lane takes credit"
        # A message costs more than a short task. So if the server has much credit left, we let some more add up.
        tasks = tasks if 8 * tasks >= link.tasks else 0
        size = max(0, CREDIT_BYTES - self._held_bytes - link.bytes)
        if tasks > 0 or (size > 0 and link.bytes <= 0 < link.tasks):
            self._send(link, pb.PullRequest(credit=pb.PullRequest.Credit(tasks=max(tasks, 0), bytes=size)), now)
            link.bytes += size
            self._asked = True
        if tasks > 0:
            link.tasks += tasks
            link.grants.append((now, tasks))

    # What to do

    def step(self, now: float) -> None:
        """Opens a stream if it needs one, and sends all that waits, except for credit."""
        self.new_until = min(self.new_until, now + TRIAL)
        if self._sweep_at <= now:
            self._renew(now, older_than=self._lease / 4)
        while self._limited and (self._limited[0][0] <= now or self._limited[0][1] not in self._held):
            begun = self._held.get(self._limited.popleft()[1])
            if begun and not begun.is_extending:
                begun.is_extending = True
                self._extend(begun)
        for held in [held for held in self._reports if not held.is_reporting]:
            self._report(held)
        link = self.link
        if link and self._answer_by(link) <= now:
            self.ended(CheckFirst(f"{link.address} did not answer in time", "DEADLINE_EXCEEDED"), now)
        elif link and link.draining and not self._held and not self._waiting and not self._in_flight:
            self.drop_link(sent=True)
            self._paused_until = max(self._paused_until, now + random.random() * link.spread)
        if not self.link:
            self._open(now)
        elif self.link.opened and self._paused_until <= now and not self._closed_until:
            self._send_all(self.link, now)

    def is_over(self, now: float) -> bool:
        """Closes the stream of a leaving lane when all is settled. Returns whether the server has closed it, too."""
        if not self.is_leaving or self.running:
            return False
        if self._is_locked_out:
            return True
        if self._held or self._waiting or self._in_flight:
            return False
        if not self.link or not self.link.opened:
            return True
        if not self._closed_until:
            self.link.stream.close()
            self._closed_until = now + self._owner.rules.timeout
        return now >= self._closed_until

    def close(self) -> None:
        """Gives up whatever is not settled."""
        if self.link:
            self.drop_link(sent=True)
        self._owner.counts.unsettled += self.ending
        for word in self._waiting:
            self._owner.answered(word.held, alone=False)

    def timer(self, now: float) -> float:
        """Returns when `step` must be called again."""
        times = [self._closed_until or math.inf]
        if self._paused_until > now:
            times.append(self._paused_until)
        elif self.link and self.link.opened and not self._closed_until:
            times.append(self.link.sent_at + _quiet(self._lease))
        if self._held:
            times.append(self._sweep_at)
        if self._limited:
            times.append(self._limited[0][0])
        if self.link:
            times.append(self._answer_by(self.link))
        return min(times)

    def drop_link(self, sent: bool) -> None:
        """Gives up the stream. If anything was sent, the settlements without an answer are in doubt."""
        link, self.link = self.link, None
        assert link, "only called with a link"
        link.stream.cancel()
        for _, words in reversed(list(self._in_flight.values())):
            self._back(words, in_doubt=sent)
        self._in_flight.clear()

    def _forget(self, held: Held) -> None:
        if self._held.pop(held.token, None):
            self._held_bytes -= held.size
            self._reports.pop(held, None)

    def _renew(self, now: float, older_than: float) -> None:
        """Extends leases before half of their time is over, which leaves time for a second try."""
        self._sweep_at = now + self._lease / 4
        for held in self._held.values():
            if held.extended_at + older_than <= now and not held.is_extending:
                held.extended_at, held.is_extending = now, True
                self._extend(held)

    def _report(self, held: Held) -> None:
        attempt = self._reports.pop(held)
        # In this order, so that a report which comes in between is announced again.
        attempt.is_announced = False
        held.is_reporting = True
        self._extend(held, progress=cut(attempt.progress))

    def _extend(self, held: Held, progress: str = "", alone: Optional[bool] = None) -> None:
        extend = pb.Extend(lease_duration=convert.duration(self._lease), progress=progress)
        if alone is not None:
            extend.alone = alone
        self._waiting.append(_Word(held, pb.Settlement(extend=extend)))

    def _answer_by(self, link: _Link) -> float:
        """Returns when the server must have given the oldest answer that it owes us."""
        since = next(iter(self._in_flight.values()), (math.inf,))[0] if link.opened else link.since
        return max(since, self._awake_since) + self._owner.rules.timeout

    def _open(self, now: float) -> None:
        has_nothing = self.is_leaving and not self._held and not self._waiting
        if has_nothing or self._is_locked_out or now < self._paused_until:
            return
        rules = self._owner.rules
        self._epoch += 1
        opening = pb.PullRequest.Open(
            queue=self.queue, consumer=rules.name, id=self._id, epoch=self._epoch, managed=True
        )
        opening.machine, opening.process = cut(socket.gethostname())[:255], os.getpid()
        if rules.lease:
            opening.lease_duration.CopyFrom(convert.duration(rules.lease))
        if self._asked:
            opening.held.tokens.extend({*self._held, *(word.held.token for word in self._waiting)})
            opening.held.SetInParent()
        address = self._endpoints.address(self.queue)
        self.link = _Link(self._owner.connect(address, pb.PullRequest(open=opening)), address, now)

    def _send_all(self, link: _Link, now: float) -> None:
        if self.is_leaving and not link.told:
            self._send(link, pb.PullRequest(drain=pb.PullRequest.Drain()), now)
            link.told = True
        while self._waiting and len(self._in_flight) < FRAMES_MAX:
            if len(self._in_flight) >= 2 and len(self._waiting) < FRAME_MAX:
                break
            words: List[_Word] = []
            request, size = pb.PullRequest(), 0
            while self._waiting and len(words) < FRAME_MAX and size < FRAME_BYTES_MAX:
                word = self._waiting.popleft()
                self.ending -= word.verdict != "extend"
                size += word.settlement.ByteSize()
                words.append(word)
            self._next_seq += 1
            request.settle.seq = self._next_seq
            request.settle.settlements.extend([word.settlement for word in words])
            self._in_flight[self._next_seq] = (now, words)
            self._send(link, request, now)
        if link.sent_at + _quiet(self._lease) <= now:
            self._send(link, pb.PullRequest(credit=pb.PullRequest.Credit()), now)

    def _send(self, link: _Link, request: pb.PullRequest, now: float) -> None:
        link.sent_at = now
        link.stream.send(request)

    def _back(self, words: List[_Word], in_doubt: bool) -> None:
        for word in reversed(words):
            word.in_doubt |= in_doubt
            self.ending += word.verdict != "extend"
            self._waiting.appendleft(word)


def _quiet(lease: float) -> float:
    """Returns after how many seconds without a request we send an empty one. A proxy does not pass our pings on."""
    return min(max(lease / 3, QUIET_MIN), QUIET_MAX)
