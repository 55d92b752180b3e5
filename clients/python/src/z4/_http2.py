"""gRPC over plain sockets, for processes in which the library `grpc` cannot work. `_forking` says which these are.

`Channel` has the few functions of `grpc.Channel` that we use, and fails with the same errors. Each call under way has a
connection of its own, which the calling thread reads and writes. So there is no thread in the background, and nothing
that another fork could leave half done. The package `h2` does the framing.

Caveat: our pings need the GIL. If a function holds it for longer than the lease, the server takes the worker for lost.
"""

from __future__ import annotations

import base64
import contextlib
import math
import selectors
import socket
import ssl
import time
from collections import deque
from typing import Any, Callable, Deque, Iterable, Iterator, List, Optional, Sequence, Tuple
from urllib.parse import unquote

import grpc
from h2 import events, settings
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import H2Error

from z4._channels import CONNECT_TIMEOUT, PING_AFTER, PING_TIMEOUT, Requests

WINDOW = 16 << 20
"""How many bytes the server may send before we have read them."""
IDLE_MAX = 8
"""How many unused connections to a host we keep."""
IDLE_TIME_MAX = 30.0
"""An unused connection is not pinged, so after so many seconds we do not trust it any more."""

Metadata = Sequence[Tuple[str, Any]]

_CODES = {code.value[0]: code for code in grpc.StatusCode}
# Unlike epoll, these need no descriptor that a child would share.
_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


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
        return _Connection(self, deadline)

    def give_back(self, connection: _Connection) -> None:
        """Keeps a connection for the next call, if its last one has ended in good order."""
        if connection.is_clean and len(self._idle) < IDLE_MAX:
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

    def with_call(self, request: Any, timeout: float, metadata: Metadata) -> Tuple[Any, _Call]:
        """Returns the answer, and the call with its metadata."""
        deadline = time.monotonic() + timeout
        connection = self._channel.take(deadline)
        try:
            left = min(max(round((deadline - time.monotonic()) * 1000), 1), 99_999_999)
            call = connection.begin(self._path, (*metadata, ("grpc-timeout", f"{left}m")))
            call.requests.extend((self._write(request), None))
            while not call.has_ended:
                connection.exchange(deadline)
        finally:
            self._channel.give_back(connection)
        call.check()
        if not call.replies:
            raise Failure(grpc.StatusCode.INTERNAL, "the answer has no message")
        return self._read(call.replies[0]), call


class Stream:
    """A call with streams. Whoever reads the answers also writes the requests to the socket."""

    def __init__(self, channel: Channel, path: str, metadata: Metadata, write: Any, read: Any) -> None:
        self._channel, self._path, self._metadata, self._write, self._read = channel, path, metadata, write, read
        self._call = _Call()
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
                self._call.check()
                raise StopIteration
        return self._read(self._call.replies.popleft())

    def cancel(self) -> None:
        """Ends the call. Any thread may do that."""
        self._is_cancelled = True
        self._ring()

    def send(self, request: Any) -> None:
        """Adds a request. None ends them. Any thread may do that."""
        self._call.requests.append(None if request is None else self._write(request))
        self._ring()

    def _ring(self) -> None:
        # If the socket is full, the reader will wake up anyway. If it is closed, the call has ended.
        with contextlib.suppress(OSError):
            self._ringer.send(b"!")

    def _exchange(self) -> Iterator[bool]:
        with self._bell, self._ringer, contextlib.closing(self._channel.take(math.inf)) as connection:
            connection.begin(self._path, self._metadata, self._call)
            while not self._call.has_ended:
                if self._is_cancelled:
                    raise Failure(grpc.StatusCode.CANCELLED, "the call was cancelled")
                connection.exchange(math.inf, self._bell)
                yield True


class _Call:
    """What is to be sent and what has come, for one call."""

    def __init__(self) -> None:
        self.id = 0
        #: The messages to send. None ends them.
        self.requests: Deque[Optional[bytes]] = deque()
        #: The rest of the message that is being sent.
        self.unsent = memoryview(b"")
        self.replies: Deque[bytes] = deque()
        self.headers: Metadata = ()
        self.trailers: Metadata = ()
        self.has_ended = False
        self._received = bytearray()

    def initial_metadata(self) -> Metadata:
        return self.headers

    def receive(self, data: bytes) -> None:
        """Each message begins with a byte that says "not compressed", and four bytes for its length."""
        self._received += data
        while len(self._received) >= (end := 5 + int.from_bytes(self._received[1:5], "big")):
            self.replies.append(bytes(self._received[5:end]))
            del self._received[:end]

    def check(self) -> None:
        """Raises the failure of a call that has ended. Without any message, the status can be in the headers."""
        trailers = self.trailers or self.headers
        said = dict(trailers)
        status = said.get("grpc-status", "")
        if not status.isdigit():
            raise Failure(grpc.StatusCode.UNAVAILABLE, f"no gRPC status came (HTTP status {said.get(':status')})")
        if status != "0":
            code = _CODES.get(int(status), grpc.StatusCode.UNKNOWN)
            raise Failure(code, unquote(said.get("grpc-message", "")), self.headers, trailers)


class _Connection:
    """A connection with one call at a time."""

    def __init__(self, channel: Channel, deadline: float) -> None:
        self._channel = channel
        self._call = _Call()
        self._out = bytearray()
        self._is_greeted = self._is_going_away = False
        self._heard_at = time.monotonic()
        self._pinged_at: Optional[float] = None
        # We write the headers ourselves, so they need no check. That check is a large part of the time of a call.
        self._h2 = H2Connection(H2Configuration(header_encoding="latin-1", validate_outbound_headers=False))
        self._h2.initiate_connection()
        self._h2.update_settings({settings.SettingCodes.INITIAL_WINDOW_SIZE: WINDOW})
        self._h2.increment_flow_control_window(WINDOW)
        deadline = min(deadline, time.monotonic() + CONNECT_TIMEOUT)
        try:
            self._socket = _connect(channel, max(deadline - time.monotonic(), 0.001))
        except (OSError, ValueError) as error:
            raise _not_connected(error) from None
        try:
            # The kernel accepts connections even for a server that stands still.
            while not self._is_greeted:
                self.exchange(deadline)
        except Failure as failure:
            self.close()
            # In TLS 1.3, the server refuses our certificate after the handshake.
            why = "Unwrap failed" if "_ALERT_" in failure.details() else failure.details()
            raise _not_connected(why) from None

    @property
    def is_clean(self) -> bool:
        """Whether another call can follow."""
        return self._call.has_ended and not self._h2.open_outbound_streams and self._call.id < 1 << 30

    def is_usable(self) -> bool:
        """Returns whether an unused connection is still open, as far as we can tell without waiting."""
        if self._heard_at + IDLE_TIME_MAX < time.monotonic():
            return False
        try:
            self._receive()
        except (OSError, H2Error, Failure):
            return False
        return not self._is_going_away

    def begin(self, path: str, metadata: Metadata, call: Optional[_Call] = None) -> _Call:
        """Begins a call."""
        self._call = call or _Call()
        self._call.id = self._h2.get_next_available_stream_id()
        self._heard_at, self._pinged_at = time.monotonic(), None
        where = [(":scheme", "https" if self._channel.tls else "http"), (":authority", self._channel.address)]
        kind = [("content-type", "application/grpc"), ("te", "trailers")]
        try:
            self._h2.send_headers(self._call.id, [(":method", "POST"), (":path", path), *where, *kind, *metadata])
        except H2Error as error:
            raise _not_connected(error) from None
        return self._call

    def exchange(self, deadline: float, bell: Optional[socket.socket] = None) -> None:
        """Sends what it can, waits until something happens or the bell rings, and reads what has come."""
        try:
            now = time.monotonic()
            if self._is_greeted and self._pinged_at is None and self._heard_at + PING_AFTER <= now:
                self._h2.ping(bytes(8))
                self._pinged_at = now
            self._send()
            silent_at = self._heard_at + PING_AFTER if self._pinged_at is None else self._pinged_at + PING_TIMEOUT
            with _Selector() as selector:
                selector.register(self._socket, selectors.EVENT_READ | (selectors.EVENT_WRITE if self._out else 0))
                if bell:
                    selector.register(bell, selectors.EVENT_READ)
                ready = selector.select(max(min(deadline, silent_at if self._is_greeted else math.inf) - now, 0))
            if bell and any(key.fileobj is bell for key, _ in ready):
                bell.recv(4096)
            now = time.monotonic()
            self._receive()
        except (OSError, H2Error) as error:
            raise Failure(grpc.StatusCode.UNAVAILABLE, str(error) or type(error).__name__) from None
        if self._call.has_ended:
            return
        if self._pinged_at is not None and self._pinged_at + PING_TIMEOUT <= now:
            raise Failure(grpc.StatusCode.UNAVAILABLE, "the host does not answer pings")
        if deadline <= now:
            raise Failure(grpc.StatusCode.DEADLINE_EXCEEDED, "timed out")

    def close(self) -> None:
        """Closes our descriptor and sends nothing, so a child may do this to a connection of its parent."""
        self._socket.close()

    def _send(self) -> None:
        call = self._call
        while call.unsent or call.requests:
            if not call.unsent:
                message = call.requests.popleft()
                if message is None:
                    self._h2.end_stream(call.id)
                    break
                call.unsent = memoryview(len(message).to_bytes(5, "big") + message)
            room = min(self._h2.local_flow_control_window(call.id), self._h2.max_outbound_frame_size)
            if room <= 0:
                break
            self._h2.send_data(call.id, bytes(call.unsent[:room]))
            call.unsent = call.unsent[room:]
        self._out += self._h2.data_to_send()
        with contextlib.suppress(BlockingIOError, ssl.SSLWantWriteError, ssl.SSLWantReadError):
            while self._out:
                del self._out[: self._socket.send(self._out)]

    def _receive(self) -> None:
        has_ended = self._call.has_ended
        with contextlib.suppress(BlockingIOError, ssl.SSLWantWriteError, ssl.SSLWantReadError):
            # The server may close the connection right behind its answer, and that is no failure of the call.
            while self._call.has_ended == has_ended:
                data = self._socket.recv(64 << 10)
                if not data:
                    raise ConnectionResetError("the host has closed the connection")
                self._heard_at, self._pinged_at = time.monotonic(), None
                for event in self._h2.receive_data(data):
                    self._handle(event)

    def _handle(self, event: Any) -> None:
        call = self._call
        if isinstance(event, events.RemoteSettingsChanged):
            self._is_greeted = True
        elif isinstance(event, events.ConnectionTerminated):
            self._is_going_away = True
            if call.id and not call.has_ended and (event.last_stream_id or 0) < call.id:
                raise _not_connected("the host is stopping")
            # The server finishes the calls that it has, but h2 would refuse to go on.
            self._h2.state_machine.state = type(self._h2.state_machine.state).CLIENT_OPEN
        elif getattr(event, "stream_id", None) != call.id:
            pass
        elif isinstance(event, events.DataReceived):
            call.receive(event.data)
            self._h2.acknowledge_received_data(event.flow_controlled_length, call.id)
        elif isinstance(event, events.ResponseReceived):
            call.headers = _metadata(event.headers)
        elif isinstance(event, events.TrailersReceived):
            call.trailers = _metadata(event.headers)
        elif isinstance(event, (events.StreamEnded, events.StreamReset)):
            call.has_ended = True


def _connect(channel: Channel, timeout: float) -> socket.socket:
    host, _, port = channel.address.rpartition(":")
    connected = socket.create_connection((host.strip("[]"), int(port)), timeout)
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


def _metadata(headers: Any) -> List[Tuple[str, Any]]:
    # Binary values are in Base64, perhaps without padding.
    return [(key, base64.b64decode(value + "==") if key.endswith("-bin") else value) for key, value in headers]
