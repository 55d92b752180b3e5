"""How a call is made: its deadline, its retries, and when to ask another host.

`attempts` decides all this and does no input or output. It is a generator: it yields `Send` and `Pause`, and whoever
runs it does these and returns the answers. So there is one set of rules, and two small classes that follow them:
`Cluster` for threads, and `AsyncCluster` for asyncio.
"""

from __future__ import annotations

import asyncio
import random
import threading
import time
from dataclasses import dataclass
from enum import Enum
from typing import Any, Callable, Dict, Generator, Generic, Iterable, Optional, Tuple, TypeVar, Union

import grpc
import grpc.aio

from z4._endpoints import Endpoints
from z4.errors import CheckFirst, Error, TryAgain, blames_host, from_rpc
from z4.v1 import admin_pb2

T = TypeVar("T")

FIRST_WAIT = 0.02
LONGEST_WAIT = 2.0
ATTEMPT_MIN = 0.01
"""No attempt begins with less time than this, in seconds: it could not be answered before the deadline."""
LOOK_TIMEOUT = 1.0
HOPS_MAX = 2
"""How often in a row a host may name another leader before we wait. If they do it more often, they do not agree yet."""

OPTIONS = [
    # Answers with large values. The server limits what it sends.
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    # This is also how long a connection may take. A host that does not accept one in this time is considered down.
    ("grpc.min_reconnect_backoff_ms", 2000),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 2000),
    # The same for a name, such as one that only the hosts can resolve. Otherwise it could use up the time of a call.
    ("grpc.dns_ares_query_timeout", 2000),
    # A host that has lost its power cannot close its connections, so we have to notice.
    ("grpc.keepalive_time_ms", 5000),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.max_pings_without_data", 0),
]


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


@dataclass(frozen=True)
class Send:
    """Please send this, and return the answer or the `grpc.RpcError`."""

    address: str
    method: Method
    request: Any
    timeout: float


@dataclass(frozen=True)
class Pause:
    """Please wait this long."""

    seconds: float


Steps = Generator[Union[Send, Pause], Any, T]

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


def attempts(endpoints: Endpoints, call: Call[T], timeout: float) -> Steps[T]:
    """Makes a call until it is answered, or cannot be answered, or its time is up."""
    until = time.monotonic() + timeout
    backoff, hops = Backoff(), 0
    doubt: Optional[CheckFirst] = None
    while True:
        address = endpoints.address(call.queue)
        left = max(until - time.monotonic(), ATTEMPT_MIN)
        answer = yield Send(address, call.method, call.request, left)
        if not isinstance(answer, grpc.RpcError):
            endpoints.leads(call.queue, getattr(answer, "forwarded_to", ""))
            if endpoints.look_around():
                yield from look_around(endpoints, address)
            return call.read(answer)
        error = from_rpc(answer, address)
        led = learn(endpoints, call.queue, address, error)
        if isinstance(error, CheckFirst) and call.effect is not Effect.WRITES_ONCE:
            doubt = doubt or error
        elif not isinstance(error, TryAgain):
            raise error
        if led and hops < HOPS_MAX:
            hops += 1
            continue
        # If a host only speaks of itself, and there is another one, we need not wait as long as it says.
        wait_as_told = endpoints.count() == 1 or not blames_host(error)
        wait = backoff.next(error.retry_after if wait_as_told else None)
        if time.monotonic() + wait + ATTEMPT_MIN >= until:
            raise _last(call, doubt, error)
        yield Pause(wait)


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
    if blames_host(error):
        endpoints.failed(address)
    elif isinstance(error, TryAgain):
        endpoints.forget(queue)
    return False


def look_around(endpoints: Endpoints, address: str) -> Steps[None]:
    """Asks a host for the addresses of all hosts. If it does not answer, we ask again another time."""
    answer = yield Send(address, INFO, admin_pb2.InfoRequest(), LOOK_TIMEOUT)
    if isinstance(answer, grpc.RpcError):
        endpoints.look_soon()
        return
    addresses = [member.service_address for member in answer.members]
    endpoints.learn(filter(None, addresses))
    if not all(addresses):
        endpoints.look_soon()


class Cluster:
    """Makes calls and waits for their answers. Several threads may use it."""

    def __init__(self, addresses: Iterable[str], timeout: float) -> None:
        self.endpoints = Endpoints(addresses)
        self.timeout = timeout
        self._lock = threading.Lock()
        self._channels: Dict[str, grpc.Channel] = {}
        self._methods: Dict[Tuple[str, str], Any] = {}

    def call(self, call: Call[T]) -> T:
        """Makes a call."""
        return self.run(attempts(self.endpoints, call, self.timeout))

    def run(self, steps: Steps[T]) -> T:
        """Does what the generator asks for, and returns its result."""
        answer: Any = None
        while True:
            try:
                step = steps.send(answer)
            except StopIteration as done:
                return done.value  # type: ignore[no-any-return]
            answer = None
            if isinstance(step, Pause):
                time.sleep(step.seconds)
            else:
                answer = self.send(step)

    def send(self, step: Send) -> Any:
        """Makes one attempt. Returns the answer or the error."""
        method, metadata = self._method(step.address, step.method), self.endpoints.metadata
        try:
            if metadata:
                return method(step.request, timeout=step.timeout, metadata=metadata)
            answer, call = method.with_call(step.request, timeout=step.timeout)
            self.endpoints.met(call.initial_metadata())
            return answer
        except grpc.RpcError as error:
            self.endpoints.met(error.initial_metadata(), error.trailing_metadata())
            return error

    def channel(self, address: str) -> grpc.Channel:
        """Returns the connection to a host. It reconnects by itself."""
        with self._lock:
            if address not in self._channels:
                self._channels[address] = grpc.insecure_channel(address, OPTIONS)
            return self._channels[address]

    def close(self) -> None:
        """Closes all connections."""
        with self._lock:
            channels, self._channels = self._channels, {}
            self._methods.clear()
        for channel in channels.values():
            channel.close()

    def _method(self, address: str, method: Method) -> Any:
        found = self._methods.get((address, method.path))
        if not found:
            found = _unary(self.channel(address), method)
            self._methods[address, method.path] = found
        return found


class AsyncCluster:
    """The same for asyncio. All calls must come from one event loop."""

    def __init__(self, addresses: Iterable[str], timeout: float) -> None:
        self.endpoints = Endpoints(addresses)
        self.timeout = timeout
        self._channels: Dict[str, grpc.aio.Channel] = {}

    async def call(self, call: Call[T]) -> T:
        """Makes a call."""
        return await self.run(attempts(self.endpoints, call, self.timeout))

    async def run(self, steps: Steps[T]) -> T:
        """Does what the generator asks for, and returns its result."""
        answer: Any = None
        while True:
            try:
                step = steps.send(answer)
            except StopIteration as done:
                return done.value  # type: ignore[no-any-return]
            answer = None
            if isinstance(step, Pause):
                await asyncio.sleep(step.seconds)
            else:
                answer = await self.send(step)

    async def send(self, step: Send) -> Any:
        """Makes one attempt. Returns the answer or the error."""
        method, metadata = _unary(self.channel(step.address), step.method), self.endpoints.metadata
        try:
            call = method(step.request, timeout=step.timeout, metadata=metadata)
            answer = await call
            if not metadata:
                self.endpoints.met(await call.initial_metadata())
            return answer
        except grpc.RpcError as error:
            self.endpoints.met(error.initial_metadata(), error.trailing_metadata())
            return error

    def channel(self, address: str) -> grpc.aio.Channel:
        """Returns the connection to a host. It reconnects by itself."""
        if address not in self._channels:
            self._channels[address] = grpc.aio.insecure_channel(address, OPTIONS)
        return self._channels[address]

    async def close(self) -> None:
        """Closes all connections."""
        channels, self._channels = self._channels, {}
        for channel in channels.values():
            await channel.close()


def _unary(channel: Any, method: Method) -> Any:
    return channel.unary_unary(
        method.path,
        request_serializer=lambda request: request.SerializeToString(),
        response_deserializer=method.reply.FromString,
    )
