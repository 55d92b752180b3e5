"""How a call is made: its deadline, its retries, and when to ask another host.

`attempts` decides all this and does no input or output. It is a generator: it yields `Send` and `Pause`, and whoever
runs it does these and returns the answers. So there is one set of rules, and two small classes that follow them:
`Cluster` for threads, and `AsyncCluster` for asyncio.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import random
import threading
import time
import weakref
from dataclasses import dataclass
from enum import Enum
from typing import Any, Callable, Dict, Generator, Generic, Optional, Tuple, TypeVar, Union

import grpc
import grpc.aio

from z4 import _forking as forking
from z4._batching import AsyncBatcher, Batcher, may_share
from z4._channels import Channel, Channels
from z4._endpoints import Endpoints
from z4._target import Target
from z4.errors import CheckFirst, Error, TryAgain, Untrusted, blames_host, unreachable
from z4.v1 import admin_pb2

T = TypeVar("T")

FIRST_WAIT = 0.02
LONGEST_WAIT = 2.0
ATTEMPT_MIN = 0.01
"""No attempt begins with less time than this, in seconds: it could not be answered before the deadline."""
FIRST_PUSH_MAX = 2.5
"""Seconds for the first attempt of a push, if there are other hosts. One that is cut off would use up all the time."""
LOOK_TIMEOUT = 1.0
HOPS_MAX = 2
"""How often in a row a host may name another leader before we wait. If they do it more often, they do not agree yet."""
LOAD_TIMEOUT = 3.0
"""How many seconds we wait for the CAs of a host. Only a slow name server makes it take that long."""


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


class Distrust:
    """The hosts with which TLS has failed. One of them is only a wrong address, but all of them mean a wrong CA."""

    def __init__(self, endpoints: Endpoints) -> None:
        self._endpoints = endpoints
        self._errors: Dict[str, Error] = {}

    def is_of_all(self, address: str, error: Untrusted) -> bool:
        """Remembers a host. Returns whether there is no other one to try."""
        self._errors[address] = error
        return len(self._errors) >= self._endpoints.count()

    def clearest(self, error: Error) -> Error:
        """Returns the error to show. A host that we do not trust says more than one that we cannot reach."""
        return next(iter(self._errors.values()), error) if error.reason == "UNREACHABLE" else error


def attempts(endpoints: Endpoints, call: Call[T], timeout: float) -> Steps[T]:
    """Makes a call until it is answered, or cannot be answered, or its time is up."""
    until = time.monotonic() + timeout
    backoff, hops, is_first = Backoff(), 0, True
    doubt: Optional[CheckFirst] = None
    distrust = Distrust(endpoints)
    while True:
        address = endpoints.address(call.queue)
        left = max(until - time.monotonic(), ATTEMPT_MIN)
        if is_first and call.request_id and endpoints.count() > 1:
            left = min(left, FIRST_PUSH_MAX)
        answer = yield Send(address, call.method, call.request, left, is_first)
        is_first = False
        if not isinstance(answer, Error):
            endpoints.leads(call.queue, getattr(answer, "forwarded_to", ""))
            if endpoints.look_around():
                yield from look_around(endpoints, address)
            return call.read(answer)
        error = answer
        led = learn(endpoints, call.queue, address, error)
        if isinstance(error, CheckFirst) and call.effect is not Effect.WRITES_ONCE:
            doubt = doubt or error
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


def look_around(endpoints: Endpoints, address: str) -> Steps[None]:
    """Asks a host for the addresses of all hosts. If it does not answer, we ask again another time."""
    answer = yield Send(address, INFO, admin_pb2.InfoRequest(addresses_only=True), LOOK_TIMEOUT)
    if isinstance(answer, Error):
        endpoints.look_soon()
        return
    addresses = [member.service_address for member in answer.members]
    endpoints.learn(filter(None, addresses))
    if not all(addresses):
        endpoints.look_soon()


class Hosts:
    """What `Cluster` and `AsyncCluster` have in common."""

    _batching: Union[Batcher, AsyncBatcher]

    def __init__(self, target: Target, timeout: float, library: Any) -> None:
        self.endpoints = Endpoints(target.addresses)
        self.timeout = timeout
        self._channels = Channels(target, library)
        _all.add(self)

    @property
    def metadata(self) -> Tuple[Tuple[str, str], ...]:
        """The metadata for each call."""
        return self.endpoints.metadata + self._channels.token.metadata()

    def failure(self, address: str, error: grpc.RpcError, began: float) -> Error:
        """Returns the error of a call that began at the time `began`, before it asked for its channel."""
        self.endpoints.met(error.initial_metadata(), error.trailing_metadata())
        return self._channels.failure(address, error, began)

    def send_and_block(self, step: Send) -> Any:
        """Makes one attempt. Returns the answer or the error."""
        began = time.monotonic()
        try:
            method = _unary(self.channel(step.address, step.timeout), step.method)
            if not self.endpoints.is_unsure:
                return method(step.request, timeout=_left(step, began), metadata=self.metadata)
            answer, call = method.with_call(step.request, timeout=_left(step, began), metadata=self.metadata)
            self.endpoints.met(call.initial_metadata())
            return answer
        except grpc.RpcError as error:
            return self.failure(step.address, error, began)
        except Error as error:
            return error

    def channel(self, address: str, timeout: float) -> Channel:
        """Returns the channel to a host. With TLS, this can wait, and raise `TryAgain` or `Untrusted`."""
        channel = self._channels.ready(address)
        if channel:
            return channel
        try:
            return self._channels.open(address, self._channels.load(address).result(min(timeout, LOAD_TIMEOUT)))
        except concurrent.futures.TimeoutError:
            raise unreachable(address, "timed out") from None


_all: weakref.WeakSet[Hosts] = weakref.WeakSet()


@forking.in_child
def _forked() -> None:
    for hosts in _all:
        hosts.endpoints.forked()
        hosts._channels.forked()
        hosts._batching.reset()


class Cluster(Hosts):
    """Makes calls and waits for their answers. Several threads may use it."""

    _batching: Batcher

    def __init__(self, target: Target, timeout: float) -> None:
        self._batching = Batcher()
        super().__init__(target, timeout, grpc)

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
            elif may_share(step):
                answer = self._batching.send(step, self.send)
            else:
                answer = self.send(step)

    send = Hosts.send_and_block

    def close(self) -> None:
        """Closes all connections."""
        for channel in self._channels.take_all():
            channel.grpc.close()


class AsyncCluster(Hosts):
    """The same for asyncio. All calls must come from one event loop."""

    _batching: AsyncBatcher

    def __init__(self, target: Target, timeout: float) -> None:
        self._batching = AsyncBatcher()
        super().__init__(target, timeout, grpc.aio)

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
            elif may_share(step):
                answer = await self._batching.send(step, self.send)
            else:
                answer = await self.send(step)

    async def send(self, step: Send) -> Any:
        """Makes one attempt. Returns the answer or the error."""
        if not forking.use_grpc():
            return await self._send_in_thread(step)
        began = time.monotonic()
        try:
            method = _unary(await self.await_channel(step.address, step.timeout), step.method)
            call = method(step.request, timeout=_left(step, began), metadata=self.metadata)
            answer = await call
            if self.endpoints.is_unsure:
                self.endpoints.met(await call.initial_metadata())
            return answer
        except grpc.RpcError as error:
            return self.failure(step.address, error, began)
        except Error as error:
            return error

    async def _send_in_thread(self, step: Send) -> Any:
        """The channels of `_http2` block. The loop's executor has too few threads for calls that wait long."""
        answer: concurrent.futures.Future[Any] = concurrent.futures.Future()
        answer.set_running_or_notify_cancel()

        def send() -> None:
            try:
                answer.set_result(self.send_and_block(step))
            except Exception as error:
                answer.set_exception(error)

        threading.Thread(target=send, name="z4-call", daemon=True).start()
        return await asyncio.wrap_future(answer)

    async def await_channel(self, address: str, timeout: float) -> Channel:
        """Returns the channel to a host. With TLS, this can wait, and raise `TryAgain` or `Untrusted`."""
        channel = self._channels.ready(address)
        if channel:
            return channel
        try:
            loading = asyncio.wrap_future(self._channels.load(address))
            return self._channels.open(address, await asyncio.wait_for(loading, min(timeout, LOAD_TIMEOUT)))
        except asyncio.TimeoutError:
            raise unreachable(address, "timed out") from None

    async def close(self) -> None:
        """Closes all connections."""
        for channel in self._channels.take_all():
            if channel.is_of_grpc:
                await channel.grpc.close()
            else:
                channel.grpc.close()


def _left(step: Send, began: float) -> float:
    return max(began + step.timeout - time.monotonic(), ATTEMPT_MIN)


def _unary(channel: Channel, method: Method) -> Any:
    if method.path not in channel.methods:
        channel.methods[method.path] = channel.grpc.unary_unary(
            method.path,
            request_serializer=lambda request: request.SerializeToString(),
            response_deserializer=method.reply.FromString,
        )
    return channel.methods[method.path]
