"""Does the steps that `_calls` asks for: `Cluster` with threads, and `AsyncCluster` with asyncio.

Each has the addresses of one cluster, and the channels to its hosts. Neither decides when or where a call is repeated.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
import time
import weakref
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Callable, Collection, Dict, Iterable, Iterator, Optional, Set, Tuple, TypeVar

import grpc

from z4 import _forking as forking
from z4 import _http2  # noqa: F401 (a forked child needs it, and must not be the one to import it)
from z4._batching import AsyncBatcher, Batcher, may_share
from z4._calls import ATTEMPT_MIN, CLIENT_CLOSED, INFO, Call, Method, Pause, Probe, Race, Send, Steps, attempts
from z4._channels import PING_AFTER, Channel, Channels
from z4._dialing import HEAD_START, in_thread
from z4._endpoints import Endpoints
from z4._target import Target
from z4.errors import CheckFirst, Error, blames_host, unreachable
from z4.v1 import admin_pb2

T = TypeVar("T")

LOAD_TIMEOUT = 3.0
"""How many seconds we wait for the CAs of a host. Only a slow name server makes it take that long."""


class Hosts:
    """What `Cluster` and `AsyncCluster` have in common."""

    def __init__(self, target: Target, timeout: float, ping_after: float = PING_AFTER) -> None:
        self.target = target
        self.endpoints = Endpoints(target.addresses)
        self.timeout = timeout
        self._channels = Channels(target, ping_after, self.endpoints.knows)
        #: The last probe of each address. Calls at the same time share it.
        self._probes: Dict[str, concurrent.futures.Future[Optional[Error]]] = {}
        self.forget_calls()
        _all.add(self)

    def forget_calls(self) -> None:
        """Makes later calls independent of those in flight. In a forked child, these belong to the parent."""
        self._probes = {}

    @property
    def metadata(self) -> Tuple[Tuple[str, str], ...]:
        """The metadata for each call."""
        return self.endpoints.metadata + self._channels.token.metadata()

    def read_token_again(self) -> None:
        """Makes the next call use the newest token."""
        self._channels.token.read_again()

    def failure(self, address: str, error: grpc.RpcError, began: float) -> Error:
        """Returns the error of a call that began at the time `began`, before it asked for its channel."""
        self.endpoints.met(error.initial_metadata(), error.trailing_metadata())
        return self._channels.failure(address, error, began)

    def send_and_block(self, step: Send) -> Any:
        """Makes one attempt. Returns the answer or the error."""
        began = time.monotonic()
        try:
            channel = self.channel(step.address, step.timeout)
            with _unless_closed(channel, step.address):
                method = _unary(channel, step.method)
                if not self.endpoints.is_unsure:
                    return method(step.request, timeout=_left(step, began), metadata=self.metadata)
                answer, call = method.with_call(step.request, timeout=_left(step, began), metadata=self.metadata)
            self.endpoints.met(call.initial_metadata())
            return answer
        except grpc.RpcError as error:
            return self.failure(step.address, error, began)
        except Error as error:
            return error
        except BaseException:
            # A caller whose alarm rings before our timeouts, as Airflow's does, would stay with a frozen host.
            if began + HEAD_START < time.monotonic():
                self.endpoints.failed(step.address, may_return=True)
            raise

    def channel(self, address: str, timeout: float) -> Channel:
        """Returns the channel to a host. With TLS, this can wait, and raise `TryAgain` or `Untrusted`."""
        channel = self._channels.ready(address)
        if channel:
            return channel
        try:
            return self._channels.open(address, self._channels.load(address).result(min(timeout, LOAD_TIMEOUT)))
        except concurrent.futures.TimeoutError:
            raise unreachable(address, "timed out") from None

    def transport(self, address: str, avoids_grpc: bool) -> Any:
        """Returns what makes the calls to a host: a channel of gRPC, or of `_http2`. It fails like `channel`."""
        channel = self.channel(address, self.timeout)
        return self._channels.without_grpc(address, channel) if avoids_grpc and channel.is_of_grpc else channel.grpc

    def close_channels(self) -> None:
        """Closes all connections."""
        for channel in self._channels.take_all():
            channel.is_closed = True
            channel.grpc.close()

    def _probe(self, address: str) -> concurrent.futures.Future[Optional[Error]]:
        probe = self._probes.get(address)
        if not probe or probe.done():
            question = Send(address, INFO, admin_pb2.InfoRequest(addresses_only=True), self.timeout)
            probe = self._probes[address] = in_thread(lambda: self._probed(address, self.send_and_block(question)))
        return probe

    def _probed(self, address: str, answer: Any) -> Optional[Error]:
        """Returns why a host is of no use. A refusal such as that of a wrong token shows that it works."""
        if isinstance(answer, CheckFirst):
            # The call itself was not sent, so there is nothing to check.
            return unreachable(
                address, answer.message if answer.reason == "OUTCOME_UNKNOWN" else "it is not responding"
            )
        if isinstance(answer, Error) and blames_host(answer):
            return answer
        self.endpoints.answered(address)
        return None


_all: weakref.WeakSet[Hosts] = weakref.WeakSet()


@forking.in_child
def _forked() -> None:
    for hosts in _all:
        hosts.endpoints.forked()
        hosts._channels.forked()
        hosts.forget_calls()


class Cluster(Hosts):
    """Makes calls and waits for their answers. Several threads may use it."""

    def forget_calls(self) -> None:
        """Makes later calls independent of those in flight."""
        super().forget_calls()
        self._batching = Batcher()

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
            elif isinstance(step, Probe):
                answer = self._probe(step.address)
            elif isinstance(step, Race):
                concurrent.futures.wait(step.futures, step.seconds, concurrent.futures.FIRST_COMPLETED)
            elif may_share(step):
                answer = self._batching.send(step, self.send)
            else:
                answer = self.send(step)

    send = Hosts.send_and_block
    close = Hosts.close_channels


class _AsyncCalls:
    """The calls of an `AsyncCluster` up to its next `close`.

    It refers to event loops only weakly. So a loop that is closed in the middle of its calls leaves nothing behind.
    """

    def __init__(self) -> None:
        self.is_closed = False
        self._waiters: Set[weakref.ref[_Waiter]] = set()
        #: Each batcher lives as long as its pushes. A loop that stands still must not hold up the others.
        self._batchers: weakref.WeakValueDictionary[object, AsyncBatcher] = weakref.WeakValueDictionary()

    def batcher(self) -> AsyncBatcher:
        """Returns the batcher of the running loop."""
        loop = weakref.ref(asyncio.get_running_loop())
        return self._batchers.get(loop) or self._batchers.setdefault(loop, AsyncBatcher())

    async def wait(self, futures: Collection[Any], seconds: Optional[float] = None) -> None:
        """Waits until a future of gRPC or of a thread is done, but at most for `seconds`. Raises after `close`."""
        waiter = _Waiter()
        self._waiters.add(weakref.ref(waiter, self._waiters.discard))
        self.check_open()
        await waiter.wait(futures, seconds)
        if not any(future.done() for future in futures):
            self.check_open()

    def check_open(self) -> None:
        """Raises `CheckFirst` after `close`."""
        if self.is_closed:
            raise CheckFirst("the client was closed during the call", CLIENT_CLOSED)

    def close(self) -> None:
        """Ends the calls, in all loops."""
        self.is_closed = True
        for reference in self._waiters.copy():
            if waiter := reference():
                waiter.wake()


class _Waiter:
    """A single wait in the running loop, which any thread can end."""

    def __init__(self) -> None:
        self._loop, self._is_done = asyncio.get_running_loop(), asyncio.Event()

    def wake(self) -> None:
        # The loop may have been closed in the meantime.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._is_done.set)

    async def wait(self, futures: Iterable[Any], seconds: Optional[float]) -> None:
        # A probe outlives this call and keeps its callbacks. Emptying this list keeps them from holding on to the loop.
        waiters = [self]

        def wake(_: object) -> None:
            for waiter in waiters.copy():
                waiter.wake()

        for future in futures:
            future.add_done_callback(wake)
        timer = None if seconds is None else self._loop.call_later(seconds, self._is_done.set)
        try:
            await self._is_done.wait()
        finally:
            waiters.clear()
            if timer:
                timer.cancel()


class AsyncCluster(Hosts):
    """The same for asyncio. Any number of event loops may use it, one after the other or at the same time.

    So nothing that outlives a call may belong to a loop. That rules out `grpc.aio`, whose channels do, and whose poller
    logs errors as soon as there are two loops. We start calls on ordinary channels, and gRPC's thread wakes the loop.
    """

    def forget_calls(self) -> None:
        """Makes later calls independent of those in flight."""
        super().forget_calls()
        self._calls = _AsyncCalls()

    async def call(self, call: Call[T]) -> T:
        """Makes a call."""
        return await self.run(attempts(self.endpoints, call, self.timeout))

    async def run(self, steps: Steps[T]) -> T:
        """Does what the generator asks for, and returns its result."""
        calls = self._calls
        resume: Callable[[Any], Any] = steps.send
        answer: Any = None
        while True:
            try:
                step = resume(answer)
            except StopIteration as done:
                return done.value  # type: ignore[no-any-return]

            try:
                resume, answer = steps.send, await self._do(calls, step)
            except CheckFirst as closed:
                # Only the generator knows whether it has its result already.
                resume, answer = steps.throw, closed

    async def _do(self, calls: _AsyncCalls, step: Any) -> Any:
        """Does one step, and returns its answer. Raises `CheckFirst` if the client is closed."""
        answer: Any = None
        if isinstance(step, Pause):
            await calls.wait((), step.seconds)
        elif isinstance(step, Probe):
            answer = self._probe(step.address)
        elif isinstance(step, Race):
            await calls.wait(step.futures, step.seconds)
        elif may_share(step):
            answer = await calls.batcher().send(step, partial(self._send, calls))
        else:
            answer = await self._send(calls, step)

        # After `close`, an answer still counts, but there is no further attempt.
        if answer is None or isinstance(answer, Error):
            calls.check_open()
        return answer

    async def _send(self, calls: _AsyncCalls, step: Send) -> Any:
        """Makes one attempt. Returns the answer or the error."""
        began = time.monotonic()
        try:
            calls.check_open()
            channel = await self.await_channel(step.address, step.timeout) if forking.use_grpc() else None
            calls.check_open()
            if not channel or not channel.has_futures:
                return await self._send_in_thread(calls, step)

            with _unless_closed(channel, step.address):
                method = _unary(channel, step.method)
                call = method.future(step.request, timeout=_left(step, began), metadata=self.metadata)
            try:
                await calls.wait([call])
            except BaseException:
                call.cancel()
                raise

            answer = call.result()
            if self.endpoints.is_unsure:
                self.endpoints.met(call.initial_metadata())
            return answer
        except grpc.RpcError as error:
            return self.failure(step.address, error, began)
        except Error as error:
            return error

    async def _send_in_thread(self, calls: _AsyncCalls, step: Send) -> Any:
        """Makes an attempt on a channel that blocks. The loop's executor has too few threads for long polls."""
        # An interceptor finds the caller's span in the context.
        sending = in_thread(partial(contextvars.copy_context().run, self.send_and_block, step))
        await calls.wait([sending])
        return sending.result()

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
        """Ends the calls in flight, and closes all connections. A later call opens them again."""
        calls = self._calls
        self.forget_calls()
        calls.close()
        self.close_channels()


@contextmanager
def _unless_closed(channel: Channel, address: str) -> Iterator[None]:
    """Translates gRPC's `ValueError` for a call on a channel that another thread has just closed."""
    try:
        yield
    except ValueError:
        if not channel.is_closed:
            raise
        raise unreachable(address, "the client has closed the connection") from None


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
