"""gRPC over plain sockets, for processes in which the library `grpc` cannot work. `_forking` says which these are.

`Channel` has the few functions of `grpc.Channel` that we use, and fails with the same errors. Each call under way has a
connection of its own, which the calling thread reads and writes. So there is no thread in the background, and nothing
that another fork could leave half done. A call also takes less CPU time, so Celery's calls always come here.
So does a worker on a slow link, because only here can it see that a large reply is still arriving.

Under gevent, any task can block the thread that reads a stream. So there a thread of the system sends pings.

Caveat: our pings need the GIL. If a function holds it for ten seconds or more, the server may give up the worker.
"""

from __future__ import annotations

import contextlib
import math
import selectors
import socket
import ssl
import time
from collections import deque
from typing import Any, Callable, Deque, Iterable, Iterator, Optional, Tuple
from urllib.parse import unquote

import grpc

from z4 import _forking as forking
from z4 import _green as green
from z4._channels import CONNECT_TIMEOUT, PING_AFTER, PING_TIMEOUT, Requests
from z4._dialing import Peer, dial
from z4._download import Download
from z4._frames import Call, Frames, Metadata

CLOSE_WAIT = 0.1
READ_BYTES = 64 << 10
IDLE_MAX = 8
"""How many unused connections to a host we keep."""
IDLE_TIME_MAX = 30.0
"""An unused connection is not pinged, so after so many seconds we do not trust it any more."""

_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantWriteError, ssl.SSLWantReadError)
_CODES = {code.value[0]: code for code in grpc.StatusCode}


def _new_selector() -> selectors.BaseSelector:
    # Unlike epoll, these need no descriptor that a child would share. gevent may replace them after our import.
    return getattr(selectors, "PollSelector", selectors.SelectSelector)()


class Failure(grpc.RpcError):  # type: ignore[misc]
    """A call has failed."""

    def __init__(self, code: grpc.StatusCode, details: str, headers: Metadata = (), trailers: Metadata = ()) -> None:
        super().__init__(details)
        self._code, self._details, self._headers, self._trailers = code, details, headers, trailers

    def code(self) -> grpc.StatusCode:
        """Returns the status."""
        return self._code

    def details(self) -> str:
        """Returns the message."""
        return self._details

    def initial_metadata(self) -> Metadata:
        """Returns the headers."""
        return self._headers

    def trailing_metadata(self) -> Metadata:
        """Returns the trailers."""
        return self._trailers


class Channel:
    """The connections to one host. `name` is the one that its certificate must have. Several threads may use it."""

    def __init__(self, address: str, tls: Optional[ssl.SSLContext] = None, name: str = "") -> None:
        self.address, self.tls, self.name = address, tls, name
        self._idle: Deque[_Connection] = deque()

    def unary_unary(self, path: str, request_serializer: Any, response_deserializer: Any) -> Unary:
        """Returns a method with one request and one answer."""
        return Unary(self, path, request_serializer, response_deserializer)

    def stream_stream(self, path: str, request_serializer: Any, response_deserializer: Any) -> Callable[..., Stream]:
        """Returns a method with streams of requests and answers. It takes `Requests`, or all requests at once."""

        def call(requests: Iterable[Any], metadata: Metadata = ()) -> Stream:
            stream = Stream(self, path, metadata, request_serializer, response_deserializer)
            if isinstance(requests, Requests):
                stream.is_lasting = True
                requests.pass_to(stream.send)
            else:
                for request in (*requests, None):
                    stream.send(request)
            return stream

        return call

    def take(self, deadline: float) -> _Connection:
        """Returns a connection that nobody else uses."""
        with contextlib.suppress(IndexError):
            while True:
                connection = self._idle.pop()
                if connection.is_usable():
                    return connection
                connection.close()

        try:
            return dial(self.address, lambda peer: _Connection(self, peer, deadline), _Connection.close)
        except (OSError, ValueError) as error:
            raise _not_connected(error) from None

    def give_back(self, connection: _Connection) -> None:
        """Ends the call of a connection, and keeps that for the next one."""
        if connection.end_call() and len(self._idle) < IDLE_MAX:
            self._idle.append(connection)
        else:
            connection.close()

    def close(self) -> None:
        """Closes the unused connections."""
        with contextlib.suppress(IndexError):
            while True:
                self._idle.pop().close()

    __del__ = close


class Unary:
    """A method with one request and one answer."""

    def __init__(self, channel: Channel, path: str, write: Any, read: Any) -> None:
        self._channel, self._path, self._write, self._read = channel, path, write, read

    def __call__(self, request: Any, timeout: float, metadata: Metadata) -> Any:
        return self.with_call(request, timeout, metadata)[0]

    def with_call(self, request: Any, timeout: float, metadata: Metadata) -> Tuple[Any, Call]:
        """Returns the answer, and the call with its metadata."""
        deadline = time.monotonic() + timeout
        call = Call()
        call.requests.extend((self._write(request), None))

        connection = self._channel.take(deadline)
        try:
            left = min(max(round((deadline - time.monotonic()) * 1000), 1), 99_999_999)
            connection.begin(call, self._path, (*metadata, ("grpc-timeout", f"{left}m")))
            while not call.has_ended:
                connection.exchange(deadline)
        except BaseException:
            connection.close()
            raise
        self._channel.give_back(connection)

        _check(call)
        if not call.replies:
            raise Failure(grpc.StatusCode.INTERNAL, "the answer has no message")
        return self._read(call.replies[0]), call


class Stream:
    """A call with streams. Whoever reads the answers also writes the requests that did not fit into the socket."""

    #: Whether other threads add requests, and the host must hear from us even while nobody reads.
    is_lasting = False

    def __init__(self, channel: Channel, path: str, metadata: Metadata, write: Any, read: Any) -> None:
        self._channel, self._path, self._metadata, self._write, self._read = channel, path, metadata, write, read
        self._call = Call()
        self._connection: Optional[_Connection] = None
        self.download = Download()
        self._is_cancelled = False
        self._bell, self._ringer = socket.socketpair()
        self._ringer.setblocking(False)
        self._rounds = self._exchange()

    def initial_metadata(self) -> Metadata:
        """Waits for the headers."""
        while not self._call.headers and next(self._rounds, False):
            pass
        return self._call.headers

    def __iter__(self) -> Stream:
        return self

    def __next__(self) -> Any:
        while not self._call.replies:
            if not next(self._rounds, False):
                _check(self._call)
                raise StopIteration
        return self._read(self._call.replies.popleft())

    def cancel(self) -> None:
        """Ends the call. Any thread may do that."""
        self._is_cancelled = True
        self._ring()

    def send(self, request: Any) -> None:
        """Adds a request. None ends them. Any thread may do that."""
        self._call.requests.append(None if request is None else self._write(request))
        connection = self._connection
        if not connection or not connection.flush():
            self._ring()

    def _ring(self) -> None:
        # If the socket is full, the reader will wake up anyway. If it is closed, the call has ended.
        with contextlib.suppress(OSError):
            self._ringer.send(b"!")

    def _exchange(self) -> Iterator[bool]:
        with self._bell, self._ringer, contextlib.ExitStack() as closing:
            connection = self._channel.take(math.inf)
            closing.callback(connection.close)
            connection.begin(self._call, self._path, self._metadata)
            if self.is_lasting:
                self._connection = connection
                if green.is_active():
                    green.original("_thread", "start_new_thread")(connection.ping_while_unused, ())

            while not self._call.has_ended and not self._is_cancelled:
                received_bytes = self._call.received_bytes
                connection.exchange(math.inf, self._bell)
                if self._call.received_bytes > received_bytes:
                    self.download.note_data(time.monotonic(), bool(self._call.replies), self._call.has_partial_reply)
                yield True

            has_ended = self._call.has_ended
            if not self.is_lasting:
                closing.pop_all()
                self._channel.give_back(connection)
            if not has_ended:
                raise Failure(grpc.StatusCode.CANCELLED, "the call was cancelled")


class _Connection:
    """A connection with one call at a time."""

    def __init__(self, channel: Channel, peer: Peer, deadline: float) -> None:
        self._frames = Frames()
        self._headers = (
            (":method", "POST"),
            (":scheme", "https" if channel.tls else "http"),
            (":authority", channel.address),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        )
        self._heard_at = self._used_at = time.monotonic()
        self._pinged_at: Optional[float] = None
        self._is_closed = False
        # Guards the frames and the socket. Nothing waits while it holds this, so it cannot block an event loop.
        self._lock = forking.ThreadLock()

        deadline = min(deadline, time.monotonic() + CONNECT_TIMEOUT)
        self._socket = _connect(channel, peer, max(deadline - time.monotonic(), 0.001))
        self._selector = _new_selector()
        self._selector.register(self._socket, selectors.EVENT_READ)
        self._is_writing = False
        self._bell: Optional[socket.socket] = None
        try:
            # The kernel accepts connections even for a server that stands still.
            while not self._frames.is_greeted:
                self.exchange(deadline)
        except Failure as failure:
            self.close()
            # In TLS 1.3, the server refuses our certificate after the handshake.
            why = "Unwrap failed" if "_ALERT_" in failure.details() else failure.details()
            raise _not_connected(why) from None

    def is_usable(self) -> bool:
        """Returns whether an unused connection is still open, as far as we can tell without waiting."""
        if self._heard_at + IDLE_TIME_MAX < time.monotonic():
            return False
        try:
            while self._receive():
                pass
        except OSError:
            return False
        return not self._frames.is_going_away

    def begin(self, call: Call, path: str, metadata: Metadata) -> None:
        """Begins a call."""
        self._heard_at, self._pinged_at = time.monotonic(), None
        self._frames.begin(call, ((":path", path), *self._headers, *metadata))

    def end_call(self) -> bool:
        """Ends the call. Returns whether another one can follow."""
        if self._bell:
            self._selector.unregister(self._bell)
            self._bell = None
        self._frames.end()
        return self.flush() and self._frames.call.id < 1 << 30

    def flush(self) -> bool:
        """Sends what it can without waiting. Returns whether the socket has taken it. Any thread may do that."""
        try:
            with self._lock:
                self._send()
                return not self._frames.out
        except OSError:
            return False

    def exchange(self, deadline: float, bell: Optional[socket.socket] = None) -> None:
        """Sends what it can, waits until something happens or the bell rings, and reads what has come."""
        is_greeted = self._frames.is_greeted
        try:
            now = self._used_at = time.monotonic()
            with self._lock:
                if is_greeted and self._pinged_at is None and self._heard_at + PING_AFTER <= now:
                    self._frames.ping()
                    self._pinged_at = now
                self._send()

            silent_at = self._heard_at + PING_AFTER if self._pinged_at is None else self._pinged_at + PING_TIMEOUT
            self._wait(min(deadline, silent_at if is_greeted else math.inf) - now, bell)
            now = self._used_at = time.monotonic()
            with self._lock:
                self._receive()
        except OSError as error:
            raise Failure(grpc.StatusCode.UNAVAILABLE, str(error) or type(error).__name__) from None

        if self._frames.call.has_ended:
            return
        if self._pinged_at is not None and self._pinged_at + PING_TIMEOUT <= now:
            raise Failure(grpc.StatusCode.UNAVAILABLE, "the host does not respond to pings")
        if deadline <= now:
            raise Failure(grpc.StatusCode.DEADLINE_EXCEEDED, "timed out")

    def ping_while_unused(self) -> None:
        """Shows the host that we live, until the connection is closed. It runs in a thread of the system."""
        sleep = green.original("time", "sleep")
        while not self._is_closed:
            # The reader finds the same error when it is back.
            with self._lock, contextlib.suppress(OSError):
                if self._used_at + PING_AFTER < time.monotonic() and not self._is_closed:
                    # The host has pings of its own, which want an answer.
                    while self._receive():
                        pass
                    self._frames.ping()
                    self._send()
            sleep(PING_AFTER / 2)

    def close(self) -> None:
        """Closes our descriptor and sends nothing, so a child may do this to a connection of its parent."""
        self._is_closed = True
        # Another thread may still be writing.
        self._lock.wait_until_released(CLOSE_WAIT)
        self._selector.close()
        self._socket.close()

    def _wait(self, seconds: float, bell: Optional[socket.socket]) -> None:
        if bell and not self._bell:
            self._bell = bell
            self._selector.register(bell, selectors.EVENT_READ)
        if self._is_writing != bool(self._frames.out):
            self._is_writing = not self._is_writing
            self._selector.modify(
                self._socket, selectors.EVENT_READ | (selectors.EVENT_WRITE if self._is_writing else 0)
            )

        for key, _ in self._selector.select(max(seconds, 0)):
            if bell and key.fileobj is bell:
                bell.recv(4096)

    def _send(self) -> None:
        self._frames.write_requests()
        out = self._frames.out
        try:
            while out and not self._is_closed:
                del out[: self._socket.send(out)]
        except _WOULD_BLOCK:
            pass

    def _receive(self) -> bool:
        """Reads once. That takes a whole record of TLS, so the rest is where the selector sees it."""
        try:
            data = self._socket.recv(READ_BYTES)
        except _WOULD_BLOCK:
            return False
        if not data:
            raise ConnectionResetError("the host has closed the connection")
        self._heard_at, self._pinged_at = time.monotonic(), None
        self._frames.read(data)
        return True


def _check(call: Call) -> None:
    """Raises the failure of a call that has ended. Without any message, the status can be in the headers."""
    if call.is_refused:
        raise _not_connected("the host is stopping")

    trailers = call.trailers or call.headers
    said = dict(trailers)
    status = said.get("grpc-status", "")
    if not status.isdigit():
        raise Failure(grpc.StatusCode.UNAVAILABLE, f"no gRPC status came (HTTP status {said.get(':status')})")
    if status != "0":
        code = _CODES.get(int(status), grpc.StatusCode.UNKNOWN)
        raise Failure(code, unquote(said.get("grpc-message", "")), call.headers, trailers)


def _connect(channel: Channel, peer: Peer, timeout: float) -> socket.socket:
    host = channel.address.rpartition(":")[0]
    connected = socket.create_connection(peer, timeout)
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if channel.tls:
        connected = channel.tls.wrap_socket(connected, server_hostname=channel.name or host.strip("[]"))
    connected.setblocking(False)
    return connected


def _not_connected(why: object) -> Failure:
    """Returns the failure of a call that was not sent, in the words of gRPC that `errors` knows."""
    said = str(why).replace("RECORD_LAYER_FAILURE", "WRONG_VERSION_NUMBER")
    if "mismatch, certificate is not valid for" in said:
        said = "Hostname Verification"
    return Failure(grpc.StatusCode.UNAVAILABLE, f"failed to connect: {said}")
