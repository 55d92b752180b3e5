"""What a consumer does next, without threads and without the network.

`Consumer` is told what has happened: an answer came, a stream ended, a function returned. Then `step` does what
follows: it opens a stream, starts functions, extends leases, settles tasks and asks for new ones. The classes in
`consumers` run it, one with threads and one with asyncio.

While one batch of settlements is on its way, the next one fills. If the stream breaks, another one is opened, at
another host if there is one. It names the consumer's id and the leases that it holds, so the consumer keeps its
tasks. Settlements that were not answered are sent again.

Invariants:
- The tasks that it holds and those that it has asked for are together at most `hold`.
- Once a function has begun, its result settles the task, unless the lease has ended. The task is only given back if the
  function says so, or still runs at the end of the drain timeout.
"""

from __future__ import annotations

import inspect
import io
import logging
import uuid
from collections import abc, deque
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from functools import partial
from multiprocessing.pool import AsyncResult
from typing import Any, Callable, Deque, Dict, Iterator, List, Optional, Protocol, Tuple, Union

from z4 import _convert as convert
from z4._calls import HOPS_MAX, Backoff, Distrust, learn
from z4._endpoints import Endpoints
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
from z4.tasks import Task
from z4.v1 import tasks_pb2 as pb

log = logging.getLogger("z4")

FRAME_MAX = 1000
"""How many settlements are sent together."""
FRAMES_MAX = 4
"""How many frames may be on their way. With two or more, the next one waits until it is full."""
CREDIT_BYTES = 16 << 20
"""How many bytes of payload to hold at a time. The last task may exceed this."""
AWAY_MAX = 0.5
"""The longest back-off while we hold tasks, in seconds: the server keeps our leases for two seconds."""
STEADY = 10.0
"""If a stream has lasted this many seconds, the back-off begins anew."""
FAILURES_TO_WARN = 5
"""After how many failed connections in a row the log has a warning. That takes about half a second."""
LEASE_DEFAULT = 30.0
RESULT_MAX = 64 << 10
REASON_MAX = 1024


@dataclass(frozen=True)
class Rules:
    """How a consumer works."""

    queue: str
    name: str
    concurrency: int
    hold: int
    lease: Optional[float]
    total: Optional[int]
    drain_timeout: float
    timeout: float


@dataclass
class Counts:
    """What a consumer has done."""

    #: Tasks that were delivered.
    delivered: int = 0
    #: Tasks that were acknowledged, as the server has confirmed. None of them comes again.
    acked: int = 0
    #: Tasks that failed.
    failed: int = 0
    #: Tasks that were given back.
    released: int = 0
    #: Tasks whose lease ended before they were settled. They are delivered again.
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


@dataclass(frozen=True)
class Replied:
    """An answer came."""

    stream: Stream
    reply: pb.PullReply


@dataclass(frozen=True)
class Ended:
    """A stream has ended."""

    stream: Stream
    error: Optional[Error]


@dataclass(frozen=True)
class Finished:
    """A function has ended. `verdict` is a settlement without id and token."""

    key: int
    verdict: pb.Settlement
    #: Why this function must get no more tasks.
    error: Optional[Error] = None


@dataclass(frozen=True)
class Stop:
    """The consumer should leave."""


Event = Union[Replied, Ended, Finished, Stop]


@dataclass
class _Held:
    task: Task
    extended_at: float
    extending: bool = False


@dataclass
class _Word:
    """A settlement on its way. `in_doubt`: it was sent before and not answered, so it may have been done."""

    key: int
    settlement: pb.Settlement
    in_doubt: bool = False

    @property
    def ends(self) -> bool:
        """Whether it ends the lease."""
        return not self.settlement.HasField("extend")

    def was_done(self, error: Error) -> bool:
        """Returns whether `error`, the answer to the second sending, means that the first one did it."""
        if not self.in_doubt:
            return False
        # An acknowledged task is gone. All others are still there, but somebody else may have finished them since.
        if self.settlement.WhichOneof("verdict") == "ack":
            return isinstance(error, NotFound)
        return isinstance(error, (NotFound, ReadAgain))


class _Link:
    """A stream, and what we have asked for on it."""

    def __init__(self, stream: Stream, address: str, now: float) -> None:
        self.stream = stream
        self.address = address
        self.since = now
        self.opened = False
        #: The server is going to stop.
        self.draining = False
        #: We have said that we want no more tasks.
        self.told = False
        #: Tasks and bytes that we have asked for and not received.
        self.tasks = 0
        self.bytes = 0


class Consumer:
    """The state of one consumer. `step` must be called after each event, and when the time that it returns is over."""

    def __init__(
        self,
        rules: Rules,
        endpoints: Endpoints,
        connect: Callable[[str, pb.PullRequest], Stream],
        start: Callable[[int, Task], None],
        abandon: Callable[[], None],
        look_around: Callable[[str], None],
    ) -> None:
        self.rules = rules
        self.counts = Counts()
        #: Why this consumer can never work.
        self.error: Optional[Error] = None
        self._endpoints = endpoints
        self._connect, self._start, self._abandon, self._look_around = connect, start, abandon, look_around
        self._id = uuid.uuid4().hex
        self._lease = rules.lease or LEASE_DEFAULT
        self._left = rules.total if rules.total is not None else 1 << 62
        self._asked = False
        self._link: Optional[_Link] = None
        self._distrust = Distrust(endpoints)
        #: We cannot get another stream, so nothing more can be settled.
        self._is_locked_out = False
        self._hops = 0
        self._backoff = Backoff()
        self._paused_until = 0.0
        self._held: Dict[int, _Held] = {}
        self._ready: Deque[int] = deque()
        self._running: Dict[int, None] = {}
        self._next_key = 0
        self._sweep_at = 0.0
        self._waiting: Deque[_Word] = deque()
        self._flying: Dict[int, Tuple[float, List[_Word]]] = {}
        self._next_seq = 0
        # When it leaves: when running functions are abandoned, when all is given up, and when the server must have
        # closed its side of the stream.
        self._cut_off = self._give_up = self._closed_until = 0.0

    # What has happened

    def take(self, event: Event, now: float) -> None:
        """Handles an event."""
        if isinstance(event, Stop):
            self._leave(now)
        elif isinstance(event, Finished):
            if event.key in self._running:
                del self._running[event.key]
                self._settle(event.key, event.verdict)
            if event.error:
                self.error = self.error or event.error
                self._leave(now)
        elif self._link is None or event.stream is not self._link.stream:
            pass  # From a stream that we have given up.
        elif isinstance(event, Ended):
            self._link_failed(event.error, now)
        else:
            self._replied(self._link, event.reply, now)

    def _replied(self, link: _Link, reply: pb.PullReply, now: float) -> None:
        kind = reply.WhichOneof("message")
        if kind == "opened":
            link.opened = True
            self._distrust = Distrust(self._endpoints)
            self._lease = reply.opened.lease_duration.ToNanoseconds() / 1e9 or self._lease
            queue, leader = self.rules.queue, reply.opened.forwarded_to
            self._endpoints.leads(queue, leader)
            # Another host leads the queue. We have not asked for tasks yet, so we can go there.
            if leader and self._hops < HOPS_MAX and self._endpoints.address(queue) != link.address:
                self._hops += 1
                self._drop_link(sent=False)
            else:
                self._hops = 0
        elif kind == "tasks":
            for task in reply.tasks.tasks:
                link.tasks -= 1
                link.bytes -= len(task.payload)
                self.counts.delivered += 1
                self._held[self._next_key] = _Held(Task.from_pb(task, self.rules.queue), now)
                self._ready.append(self._next_key)
                self._next_key += 1
        elif kind == "settled":
            self._settled(reply.settled, now)
        elif kind == "draining":
            link.draining = True
            self._endpoints.failed(link.address)

    def _settled(self, settled: pb.PullReply.Settled, now: float) -> None:
        _, words = self._flying.pop(settled.seq, (0.0, []))
        errors = {item.index: from_failure(item.failure) for item in settled.errors}
        if settled.HasField("failure"):
            error = from_failure(settled.failure)
            if isinstance(error, (TryAgain, CheckFirst)):
                self._back(words, in_doubt=isinstance(error, CheckFirst))
                self._paused_until = now + self._backoff.next(error.retry_after)
                return
            errors = {index: error for index in range(len(words))}
        else:
            self._backoff.failures = 0
        for index, word in enumerate(words):
            self._answered(word, errors.get(index))

    def _answered(self, word: _Word, error: Optional[Error]) -> None:
        verdict = word.settlement.WhichOneof("verdict")
        if verdict == "extend":
            held = self._held.get(word.key)
            if held:
                held.extending = False
                # Somebody else may have the task, so we do not begin. A function that runs will find out at its end.
                if isinstance(error, (NotFound, ReadAgain)) and word.key in self._ready:
                    self._ready.remove(word.key)
                    del self._held[word.key]
                    self.counts.lost += 1
        elif error and not word.was_done(error):
            self.counts.lost += 1
            log.warning("task %s could not be settled: %s", word.settlement.id, error)
        elif verdict == "ack":
            self.counts.acked += 1
        elif verdict == "nack":
            self.counts.failed += 1
        else:
            self.counts.released += 1

    def _link_failed(self, error: Optional[Error], now: float) -> None:
        link = self._link
        assert link, "only called with a link"
        self._drop_link(sent=not error or error.reason != "UNREACHABLE")
        if self._closed_until:
            return
        may_trust_others = isinstance(error, Untrusted) and not self._distrust.is_of_all(link.address, error)
        if isinstance(error, FixRequest) and not may_trust_others:
            if not self.error:
                log.error("the consumer of queue %s ends: %s", self.rules.queue, error)
            self.error = error
            self._is_locked_out = isinstance(error, (Unauthenticated, Denied, Untrusted))
            self._leave(now)
            self._paused_until = now + AWAY_MAX
            return
        led = error is not None and learn(self._endpoints, self.rules.queue, link.address, error)
        if not error and not link.draining:
            self._endpoints.failed(link.address)
        if led and self._hops < HOPS_MAX:
            self._hops += 1
            return
        if link.since + STEADY <= now:
            self._backoff.failures = 0
        level = logging.WARNING if self._backoff.failures == FAILURES_TO_WARN else logging.DEBUG
        why = error and self._distrust.clearest(error)
        log.log(level, "the consumer of queue %s has no connection and tries again: %s", self.rules.queue, why)
        asked = error.retry_after if error and self._endpoints.count() == 1 else None
        longest = AWAY_MAX if self._held else 2.0
        self._paused_until = now + self._backoff.next(asked, longest)

    # What to do

    def step(self, now: float) -> Optional[float]:
        """Does all that can be done now. Returns after how many seconds it must be called again, or None at the end."""
        had_all = self._left == 0 and not self._held and not (self._link and self._link.tasks)
        if had_all and not self._give_up:
            self._leave(now)
        while self._ready and not self._give_up and len(self._running) < self.rules.concurrency:
            key = self._ready.popleft()
            self._running[key] = None
            self._start(key, self._held[key].task)
        if self._give_up:
            self._give_back(now)
        self._extend(now)
        self._leave_stalled(now)
        if not self._give_up or self._held or self._waiting:
            self._open(now)
        self._send(now)
        if self._link and self._link.opened and self._endpoints.look_around():
            self._look_around(self._link.address)
        if self._give_up and self._is_over(now):
            self.counts.unsettled = sum(word.ends for word in self._words())
            if self._link:
                self._drop_link(sent=True)
            return None
        return max(0.0, self._timer(now) - now)

    def _leave(self, now: float) -> None:
        if not self._give_up:
            self._cut_off = now + self.rules.drain_timeout
            self._give_up = self._cut_off + 2 * self.rules.timeout

    def _give_back(self, now: float) -> None:
        """Gives back the tasks that have not begun and, when the time is over, also those that still run."""
        keys = list(self._ready)
        self._ready.clear()
        if now >= self._cut_off and self._running:
            log.warning("%d tasks did not end in time and were given back", len(self._running))
            keys += self._running
            self._running.clear()
            self._abandon()
        for key in keys:
            self._settle(key, pb.Settlement(release=pb.Release()))

    def _is_over(self, now: float) -> bool:
        """Closes the stream when all is settled. Returns whether the server has closed it, too, or it is time to go."""
        if now >= self._give_up or (self._is_locked_out and not self._running):
            return True
        if self._running or self._waiting or self._flying:
            return False
        if not self._link:
            return True
        if not self._closed_until:
            self._link.stream.close()
            self._closed_until = now + self.rules.timeout
        return now >= self._closed_until

    def _settle(self, key: int, verdict: pb.Settlement) -> None:
        task = self._held.pop(key).task
        verdict.id, verdict.token = task.id, task.token
        self._waiting.append(_Word(key, verdict))

    def _extend(self, now: float) -> None:
        """Extends leases before half of their time is over, which leaves time for a second try."""
        if now < self._sweep_at:
            return
        self._sweep_at = now + self._lease / 4
        for key, held in self._held.items():
            if held.extended_at + self._lease / 4 <= now and not held.extending:
                held.extended_at, held.extending = now, True
                extend = pb.Extend(lease_duration=convert.duration(self._lease))
                word = pb.Settlement(id=held.task.id, token=held.task.token, extend=extend)
                self._waiting.append(_Word(key, word))

    def _waiting_since(self) -> Optional[float]:
        """Returns since when the server owes us an answer."""
        if not self._link:
            return None
        if not self._link.opened:
            return self._link.since
        return min((sent_at for sent_at, _ in self._flying.values()), default=None)

    def _leave_stalled(self, now: float) -> None:
        link, since = self._link, self._waiting_since()
        if link and since is not None and since + self.rules.timeout <= now:
            self._link_failed(CheckFirst(f"{link.address} did not answer in time", "DEADLINE_EXCEEDED"), now)
        elif link and link.draining and not self._held and not self._waiting and not self._flying:
            self._drop_link(sent=True)

    def _open(self, now: float) -> None:
        if self._link or self._is_locked_out or now < self._paused_until:
            return
        address = self._endpoints.address(self.rules.queue)
        opening = pb.PullRequest.Open(queue=self.rules.queue, consumer=self.rules.name, id=self._id)
        if self.rules.lease:
            opening.lease_duration.CopyFrom(convert.duration(self.rules.lease))
        if self._asked:
            tokens = [held.task.token for held in self._held.values()]
            tokens += [word.settlement.token for word in self._words() if word.ends]
            opening.held.tokens.extend(tokens)
            opening.held.SetInParent()
        self._link = _Link(self._connect(address, pb.PullRequest(open=opening)), address, now)

    def _send(self, now: float) -> None:
        """Sends settlements, and asks for new tasks in place of the settled ones."""
        link = self._link
        if not link or not link.opened or now < self._paused_until:
            return
        if self._give_up and not link.told:
            link.stream.send(pb.PullRequest(drain=pb.PullRequest.Drain()))
            link.told = True
        while self._waiting and len(self._flying) < FRAMES_MAX:
            if len(self._flying) >= 2 and len(self._waiting) < FRAME_MAX:
                break
            words = [self._waiting.popleft() for _ in range(min(len(self._waiting), FRAME_MAX))]
            self._next_seq += 1
            self._flying[self._next_seq] = (now, words)
            settle = pb.PullRequest.Settle(seq=self._next_seq, settlements=[word.settlement for word in words])
            link.stream.send(pb.PullRequest(settle=settle))
        if link.draining or self._give_up:
            return
        # We ask for a new task behind the settlement of the old one, never before it.
        ending = sum(word.ends for word in self._waiting)
        tasks = min(self.rules.hold - len(self._held) - ending - link.tasks, self._left)
        size = max(0, CREDIT_BYTES - sum(len(held.task.payload) for held in self._held.values()) - link.bytes)
        if tasks > 0 or (size > 0 and link.bytes <= 0):
            credit = pb.PullRequest.Credit(tasks=max(tasks, 0), bytes=size)
            link.stream.send(pb.PullRequest(credit=credit))
            link.tasks += credit.tasks
            link.bytes += size
            self._left -= credit.tasks
            self._asked = True

    def _drop_link(self, sent: bool) -> None:
        """Gives up the stream. If anything was sent, the settlements without an answer are in doubt."""
        link, self._link = self._link, None
        assert link, "only called with a link"
        link.stream.cancel()
        # We may ask again for the tasks that did not come.
        self._left += link.tasks
        for _, words in reversed(list(self._flying.values())):
            self._back(words, in_doubt=sent)
        self._flying.clear()

    def _back(self, words: List[_Word], in_doubt: bool) -> None:
        for word in reversed(words):
            word.in_doubt |= in_doubt
            self._waiting.appendleft(word)

    def _words(self) -> List[_Word]:
        """Returns all settlements that were not answered."""
        return [*self._waiting, *(word for _, words in self._flying.values() for word in words)]

    def _timer(self, now: float) -> float:
        times = [now + 60]
        if self._paused_until > now:
            times.append(self._paused_until)
        if self._held:
            times.append(self._sweep_at)
        since = self._waiting_since()
        if since is not None:
            times.append(since + self.rules.timeout)
        if self._give_up:
            times.append(self._cut_off if now < self._cut_off and self._running else self._give_up)
        if self._closed_until:
            times.append(self._closed_until)
        return min(times)


def returned(key: int, task: Task, result: Any) -> Finished:
    """Returns the event for a function that has returned."""
    unfinished = list(_unfinished(result))
    if not unfinished:
        return Finished(key, _ack(task, result))
    # The work is still to be done. That is not the fault of the task, and the next one would go the same way.
    for coroutine in filter(inspect.iscoroutine, unfinished):
        coroutine.close()
    what = (
        f"the consumer of queue {task.queue} has returned an object of type {type(unfinished[0]).__name__}, so its work"
        " may not be done. The task was given back; make the function finish its work before it returns"
    )
    log.error("%s", what)
    return Finished(key, pb.Settlement(release=pb.Release()), FixRequest(what, "FIELD_INVALID"))


_LAZY = (abc.Awaitable, abc.Iterator, abc.AsyncIterator, Future, AsyncResult, partial)


def _unfinished(result: Any, depth: int = 3) -> Iterator[Any]:
    """Yields the parts of a result that stand for work that is still to be done, such as a list of coroutines."""
    if result is None or isinstance(result, (str, bytes, int, float, io.IOBase)):
        return
    if isinstance(result, (list, tuple, set, dict)):
        for part in (result.values() if isinstance(result, dict) else result) if depth else ():
            yield from _unfinished(part, depth - 1)
    elif isinstance(result, (AbstractContextManager, AbstractAsyncContextManager)) and hasattr(result, "gen"):
        yield result  # made by `contextlib.contextmanager`
    elif isinstance(result, _LAZY) or inspect.isfunction(result):
        yield result


def _ack(task: Task, result: Any) -> pb.Settlement:
    if result is None:
        return pb.Settlement(ack=pb.Ack())
    try:
        data = convert.payload(result)
    except (TypeError, ValueError) as error:
        log.warning("the result of task %s was not stored: %s", task.id, error)
        data = b""
    if len(data) > RESULT_MAX:
        log.warning("the result of task %s was not stored: it has more than 64 KiB", task.id)
        data = b""
    return pb.Settlement(ack=pb.Ack(result=data))


def nack(reason: str, **fields: Any) -> pb.Settlement:
    """Returns the verdict for a failure."""
    # Cut here, because it may have to wait with many others. A character has up to four bytes.
    reason = reason.encode(errors="replace")[:REASON_MAX].decode(errors="ignore")
    return pb.Settlement(nack=pb.Nack(reason=reason, **fields))
