"""How a call is made: its deadline, its retries, and when to ask another host.

`attempts` decides all this and does no input or output. It is a generator: it yields steps such as `Send`, and whoever
runs it does these and returns the answers. So there is one set of rules, and two small classes that follow them:
`Cluster` for threads, and `AsyncCluster` for asyncio, both in `_cluster`.
"""

from __future__ import annotations

import random
import time
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from typing import Any, Callable, Dict, Generator, Generic, List, Optional, Tuple, TypeVar, Union

from z4._dialing import HEAD_START
from z4._endpoints import Endpoints
from z4.errors import CheckFirst, Error, TryAgain, Untrusted, blames_host, unreachable
from z4.v1 import admin_pb2

T = TypeVar("T")

FIRST_WAIT = 0.02
LONGEST_WAIT = 2.0
CLIENT_CLOSED = "CLIENT_CLOSED"
"""The reason of the error that ends the calls in flight when an `AsyncClient` is closed."""
ATTEMPT_MIN = 0.01
"""No attempt begins with less time than this, in seconds: it could not be answered before the deadline."""
FIRST_ATTEMPT_MAX = 2.5
"""Seconds for the first attempt of a call that another host could repeat. One that is cut off would wait for a leader
until the deadline. The next attempt gets all that is left, because the call may just be slow."""
REPEAT_MAX = 9 * 60.0
"""For how many seconds a write that may have been done is repeated. A server knows its request id for ten minutes."""
LOOK_TIMEOUT = 1.0
HOPS_MAX = 2
"""How often in a row a host may name another leader before we wait. If they do it more often, they do not agree yet."""


class Effect(Enum):
    """What a call does. This decides after which failures it may be repeated."""

    READS = "reads"
    """It changes nothing, so it may always be repeated."""
    WRITES = "writes"
    """It changes nothing the second time, such as a create with a request id, so it may always be repeated, too."""
    WRITES_ONCE = "writes once"
    """It may only be repeated if nothing was done. Otherwise the second answer could be another one, such as "not
    found" after a cancel."""


@dataclass(frozen=True)
class Method:
    """A method of the API, and the type of its answer."""

    path: str
    reply: Any


@dataclass(frozen=True)
class Call(Generic[T]):
    """A request, and how to read the answer."""

    method: Method
    request: Any
    read: Callable[[Any], T]
    effect: Effect = Effect.READS
    queue: str = ""
    """The queue that this is about, so that it can go to its leader."""
    request_id: str = ""
    """With this id, a repeated call creates nothing."""
    is_long_poll: bool = False
    """Whether the server holds its answer back on purpose."""


@dataclass(frozen=True)
class Send:
    """Please send this, and return the answer or the `Error`."""

    address: str
    method: Method
    request: Any
    timeout: float
    is_first: bool = False
    """Whether this is the first attempt of a call. Those of pushes can share a request."""


@dataclass(frozen=True)
class Pause:
    """Please wait this long."""

    seconds: float


@dataclass(frozen=True)
class Probe:
    """Please find out in the background whether this host answers. Return a future of None or the `Error`."""

    address: str


@dataclass(frozen=True)
class Race:
    """Please wait until one of these futures is done, but at most this long."""

    futures: List[Any]
    seconds: float


Steps = Generator[Union[Send, Pause, Probe, Race], Any, T]

INFO = Method("/z4.v1.Admin/Info", admin_pb2.InfoResponse)


class Backoff:
    """Says how long to wait after each failure: twice as long each time, half of it random."""

    def __init__(self) -> None:
        self.failures = 0

    def next(self, asked: Optional[float] = None, longest: float = LONGEST_WAIT) -> float:
        """Returns how many seconds to wait now. `asked` is the least that the server wants."""
        own = min(FIRST_WAIT * 2 ** min(self.failures, 16), longest)
        self.failures += 1
        least = max(asked or 0.0, own / 2)
        return least * (1 + random.random())


class Distrust:
    """The hosts that will never serve us. If TLS fails with one, that is a wrong address, but with all a wrong CA."""

    def __init__(self, endpoints: Endpoints) -> None:
        self._endpoints = endpoints
        self._errors: Dict[str, Error] = {}

    def is_of_all(self, address: str, error: Error) -> bool:
        """Remembers a host. Returns whether there is no other one to try."""
        self._errors[address] = error
        return len(self._errors) >= self._endpoints.count()

    def clearest(self, error: Error) -> Error:
        """Returns the error to show. A host that we do not trust says more than one that we cannot reach."""
        return next(iter(self._errors.values()), error) if error.reason == "UNREACHABLE" else error


def attempts(endpoints: Endpoints, call: Call[T], timeout: float) -> Steps[T]:
    """Makes a call until it is answered, or cannot be answered, or its time is up."""
    try:
        return (yield from _attempts(endpoints, call, timeout))
    except CheckFirst as error:
        # Whoever does the steps throws this in, and does not know the request id.
        if error.reason == CLIENT_CLOSED and call.request_id:
            raise _last(call, error, error) from None
        raise


def _attempts(endpoints: Endpoints, call: Call[T], timeout: float) -> Steps[T]:
    until = time.monotonic() + timeout
    backoff, hops, is_first = Backoff(), 0, True
    doubt: Optional[CheckFirst] = None
    distrust = Distrust(endpoints)
    may_cut_short = call.effect is not Effect.WRITES_ONCE and not call.is_long_poll
    while True:
        address, failure = yield from reach(endpoints, endpoints.address(call.queue), until - time.monotonic())
        sent_at = time.monotonic()
        if doubt and call.effect is Effect.WRITES and sent_at >= until:
            # The process was suspended, or has searched for a host for too long.
            raise _last(call, doubt, failure or doubt)
        left = max(until - sent_at, ATTEMPT_MIN)
        if is_first and may_cut_short and endpoints.count() > 1:
            left = min(left, FIRST_ATTEMPT_MAX)
        answer = failure or (yield Send(address, call.method, call.request, left, is_first))
        is_first = False
        if not isinstance(answer, Error):
            endpoints.answered(address)
            endpoints.leads(call.queue, getattr(answer, "forwarded_to", ""))
            if endpoints.look_around():
                # The call has succeeded, even if the client is closed now.
                with suppress(CheckFirst):
                    yield from look_around(endpoints, address)
            return call.read(answer)
        error = answer
        yield from _look_around_if_stranded(endpoints, address, error)
        led = learn(endpoints, call.queue, address, error)
        if isinstance(error, CheckFirst) and call.effect is not Effect.WRITES_ONCE:
            doubt = doubt or error
            if call.effect is Effect.WRITES:
                until = min(until, sent_at + REPEAT_MAX)
        elif isinstance(error, Untrusted):
            if distrust.is_of_all(address, error):
                raise _last(call, doubt, error)
        elif not isinstance(error, TryAgain):
            raise error
        if led and hops < HOPS_MAX:
            hops += 1
            continue
        # If a host only speaks of itself, and there is another one, we need not wait as long as it says.
        # Nor do we wait for an election: the next host does that for us, and knows when it is over.
        wait_as_told = endpoints.count() == 1 or not (blames_host(error) or error.reason == "NO_LEADER")
        wait = backoff.next(error.retry_after if wait_as_told else None)
        if time.monotonic() + wait + ATTEMPT_MIN >= until:
            raise _last(call, doubt, distrust.clearest(error))
        yield Pause(wait)


def reach(endpoints: Endpoints, first: str, timeout: float) -> Steps[Tuple[str, Optional[Error]]]:
    """Returns the address to use. If no host answers, it returns `first` and its error.

    If `first` is silent, we soon try the next address beside it. The call itself must not be made twice, so we ask a
    harmless question. That is left out if `first` is known to work, or is the only address.
    """
    others = endpoints.alternatives(first)
    if not others:
        return first, None

    until = time.monotonic() + timeout
    untried = [first, *others]
    probes: Dict[str, Any] = {}
    pending: List[str] = []
    while (untried or pending) and (left := until - time.monotonic()) > 0:
        if untried:
            pending.append(untried.pop(0))
            probes[pending[-1]] = yield Probe(pending[-1])
        yield Race([probes[address] for address in pending], min(left, HEAD_START) if untried else left)

        for address in [address for address in pending if probes[address].done()]:
            pending.remove(address)
            if probes[address].result() is None:
                tried = list(probes)
                endpoints.prefer(address, tried[: tried.index(address)])
                return address, None

    has_failed = first in probes and first not in pending
    return first, probes[first].result() if has_failed else unreachable(first, "timed out")


def _last(call: Call[T], doubt: Optional[CheckFirst], error: Error) -> Error:
    """Returns the error of a call whose time is up. `doubt` is from an attempt that may have done it."""
    if not doubt:
        return error
    said = doubt.message if error is doubt else f"{doubt.message}; then: {error.message}"
    if call.effect is Effect.READS:
        return TryAgain(said, doubt.reason)
    if call.request_id:
        said += f"; to create it only once, repeat the call with request_id={call.request_id!r}"
    return CheckFirst(said, doubt.reason)


def learn(endpoints: Endpoints, queue: str, address: str, error: Error) -> bool:
    """Remembers what an error says about a host. Returns whether we know now that another one leads the queue."""
    leader = error.metadata.get("leaderAddress", "")
    if leader:
        endpoints.forget(queue)
        return leader != address and endpoints.leads(queue, leader)
    if error.reason in ("NO_LEADER", "OUTCOME_UNKNOWN"):
        # The host may be cut off, or it may be the next leader.
        endpoints.failed(address, may_return=True)
    elif blames_host(error):
        endpoints.failed(address, is_full=error.reason == "HOST_FULL")
    elif isinstance(error, TryAgain):
        endpoints.forget(queue)
    return False


def _look_around_if_stranded(endpoints: Endpoints, address: str, error: Error) -> Steps[None]:
    """Asks our only host for the others if it finds no leader. It may be cut off from them, while we are not."""
    if error.reason == "NO_LEADER" and endpoints.count() == 1 and endpoints.look_around():
        yield from look_around(endpoints, address)


def look_around(endpoints: Endpoints, address: str) -> Steps[None]:
    """Asks a host for the addresses of all hosts. If it does not answer, we ask again another time."""
    answer = yield Send(address, INFO, admin_pb2.InfoRequest(addresses_only=True), LOOK_TIMEOUT)
    if not isinstance(answer, Error):
        endpoints.learn([member.service_address for member in answer.members])
