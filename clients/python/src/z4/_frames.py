"""The frames of HTTP/2 (RFC 9113), for a client that makes one call at a time on a connection. It does no I/O.

We allow the server no table of headers, and use none ourselves. So each block of headers stands alone, and the package
`hpack` has to read or write it only once. The package `h2` takes longer for a call than the server does (ADR-0056).

Not here: priorities, pushes, and several streams at a time.
"""

from __future__ import annotations

import base64
import struct
from collections import deque
from functools import lru_cache
from typing import Any, Deque, Optional, Sequence, Tuple

import hpack

WINDOW = 16 << 20
"""How many bytes the server may send before we have read them."""
HEADERS_BYTES_MAX = 1 << 20

Metadata = Sequence[Tuple[str, Any]]

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
#: The length and the type in one number, the flags, and the stream.
_HEAD = struct.Struct(">IBI")
_SETTING = struct.Struct(">HI")
_FRAME_BYTES_MAX = 16_384
_FIRST_WINDOW = 65_535
_31_BITS = (1 << 31) - 1

_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _GOAWAY, _WINDOW_UPDATE, _CONTINUATION = 0, 1, 3, 4, 6, 7, 8, 9
_END_STREAM, _ACK, _END_HEADERS, _PADDED, _PRIORITY = 1, 1, 4, 8, 32
_HEADER_TABLE_SIZE, _ENABLE_PUSH, _INITIAL_WINDOW_SIZE = 1, 2, 4
_CANCEL = 8
#: Sets the size of our table to zero. A server that has made its own smaller wants to see that.
_NO_TABLE = b"\x20"


class Call:
    """What is to be sent and what has come, for one call of gRPC."""

    def __init__(self) -> None:
        self.id = 0
        #: The messages to send. None ends them.
        self.requests: Deque[Optional[bytes]] = deque()
        self.replies: Deque[bytes] = deque()
        self.headers: Metadata = ()
        self.trailers: Metadata = ()
        self.has_ended = False
        #: How many bytes of messages have come, including those of an incomplete one.
        self.received_bytes = 0
        #: Whether the server has said that it will not look at this call.
        self.is_refused = False

        #: The rest of the message that is being sent, and the start of the one that is coming.
        self._unsent = memoryview(b"")
        self._received = bytearray()
        self._is_sent = False
        #: How many bytes we may send beyond the server's initial window, and how many we have read without saying so.
        self._extra_room = self._read_bytes = 0

    @property
    def has_partial_reply(self) -> bool:
        """Whether a message has begun to arrive, and is not complete."""
        return bool(self._received)

    def initial_metadata(self) -> Metadata:
        """Returns the headers."""
        return self.headers

    def _receive(self, data: bytes) -> None:
        """Each message begins with a byte that says "not compressed", and four bytes for its length."""
        self._received += data
        self.received_bytes += len(data)
        while len(self._received) >= (end := 5 + int.from_bytes(self._received[1:5], "big")):
            self.replies.append(bytes(self._received[5:end]))
            del self._received[:end]


class Frames:
    """The state of one connection. Whoever has its socket sends what is in `out`, and passes on what comes."""

    def __init__(self) -> None:
        self.out = bytearray(_PREFACE)
        self.call = Call()
        self.is_greeted = self.is_going_away = False
        self._input = self._block = b""
        self._block_ends_call = False
        self._room = self._initial_window = _FIRST_WINDOW
        self._read_bytes = 0

        settings = {_HEADER_TABLE_SIZE: 0, _ENABLE_PUSH: 0, _INITIAL_WINDOW_SIZE: WINDOW}
        self._write(_SETTINGS, 0, 0, b"".join(_SETTING.pack(*pair) for pair in settings.items()))
        self._write(_WINDOW_UPDATE, 0, 0, WINDOW.to_bytes(4, "big"))

    def begin(self, call: Call, headers: Metadata) -> None:
        """Begins a call, after `end` of the last one."""
        call.id = self.call.id + 2 if self.call.id else 1
        self.call = call

        block = _NO_TABLE + b"".join(map(_encoded, headers))
        for at in range(0, len(block), _FRAME_BYTES_MAX):
            flags = _END_HEADERS if at + _FRAME_BYTES_MAX >= len(block) else 0
            self._write(_CONTINUATION if at else _HEADERS, flags, call.id, block[at : at + _FRAME_BYTES_MAX])

    def end(self) -> None:
        """Cancels the call, unless both sides have ended it."""
        call = self.call
        if not (call.has_ended and call._is_sent):
            self._write(_RST_STREAM, 0, call.id, _CANCEL.to_bytes(4, "big"))
        call.has_ended = call._is_sent = True

    def ping(self) -> None:
        """Asks for a sign of life."""
        self._write(_PING, 0, 0, bytes(8))

    def write_requests(self) -> None:
        """Puts as much of the call's requests into `out` as the server has room for."""
        call = self.call
        while (call._unsent or call.requests) and not call._is_sent:
            if not call._unsent and (message := call.requests[0]) is not None:
                call._unsent = memoryview(len(message).to_bytes(5, "big") + message)
                call.requests.popleft()
            room = max(min(self._room, self._initial_window + call._extra_room, _FRAME_BYTES_MAX), 0)
            if call._unsent and not room:
                return

            data, call._unsent = call._unsent[:room], call._unsent[room:]
            self._room -= len(data)
            call._extra_room -= len(data)
            call._is_sent = not call._unsent and bool(call.requests) and call.requests[0] is None
            self._write(_DATA, _END_STREAM if call._is_sent else 0, call.id, data)

    def read(self, data: bytes) -> None:
        """Handles bytes from the server. Raises `ConnectionError` if they make no sense."""
        data, at = self._input + data, 0
        while at + _HEAD.size <= len(data):
            length_and_kind, flags, stream = _HEAD.unpack_from(data, at)
            length, kind = divmod(length_and_kind, 256)
            if length > _FRAME_BYTES_MAX:
                raise ConnectionError("the answer is not HTTP/2")
            end = at + _HEAD.size + length
            if end > len(data):
                break

            try:
                if stream & _31_BITS:
                    self._about_call(kind, flags, stream & _31_BITS, data[end - length : end])
                else:
                    self._about_connection(kind, flags, data[end - length : end])
            except (struct.error, hpack.HPACKError, IndexError, ValueError) as error:
                raise ConnectionError(f"the answer is not HTTP/2: {error!r}") from None
            at = end
        self._input = data[at:]

    def _about_connection(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == _SETTINGS and not flags & _ACK:
            self._initial_window = dict(_SETTING.iter_unpack(payload)).get(_INITIAL_WINDOW_SIZE, self._initial_window)
            self._write(_SETTINGS, _ACK, 0, b"")
            self.is_greeted = True
        elif kind == _PING and not flags & _ACK:
            self._write(_PING, _ACK, 0, payload)
        elif kind == _WINDOW_UPDATE:
            self._room += _number(payload)
        elif kind == _GOAWAY:
            # The server still finishes the calls that it has.
            self.is_going_away = True
            if _number(payload) < self.call.id and not self.call.has_ended:
                self.call.is_refused = self.call.has_ended = True

    def _about_call(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        call = self.call
        if kind == _DATA:
            self._read_bytes = self._make_room(0, self._read_bytes + len(payload))
        if stream != call.id or call.has_ended:
            return

        if kind == _DATA:
            call._read_bytes = self._make_room(stream, call._read_bytes + len(payload))
            call._receive(_unpadded(payload, flags))
            call.has_ended = bool(flags & _END_STREAM)
        elif kind == _HEADERS:
            self._block_ends_call = bool(flags & _END_STREAM)
            self._read_headers(_unpadded(payload, flags)[5 if flags & _PRIORITY else 0 :], flags)
        elif kind == _CONTINUATION:
            self._read_headers(self._block + payload, flags)
        elif kind == _WINDOW_UPDATE:
            call._extra_room += _number(payload)
        elif kind == _RST_STREAM:
            call.has_ended = call._is_sent = True

    def _read_headers(self, block: bytes, flags: int) -> None:
        if len(block) > HEADERS_BYTES_MAX:
            raise ValueError("the headers have no end")
        self._block = block
        if not flags & _END_HEADERS:
            return

        if self.call.headers:
            self.call.trailers = _decoded(block)
        else:
            self.call.headers = _decoded(block)
        self.call.has_ended = self._block_ends_call

    def _make_room(self, stream: int, read_bytes: int) -> int:
        """Lets the server send more, if half of a window is used. Returns how much is used then."""
        if read_bytes < WINDOW // 2:
            return read_bytes
        self._write(_WINDOW_UPDATE, 0, stream, read_bytes.to_bytes(4, "big"))
        return 0

    def _write(self, kind: int, flags: int, stream: int, payload: Any) -> None:
        self.out += _HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def _number(payload: bytes) -> int:
    return int.from_bytes(payload[:4], "big") & _31_BITS


def _unpadded(payload: bytes, flags: int) -> bytes:
    return payload[1 : len(payload) - payload[0]] if flags & _PADDED else payload


@lru_cache(maxsize=256)
def _encoded(header: Tuple[str, Any]) -> bytes:
    return hpack.Encoder().encode([hpack.NeverIndexedHeaderTuple(*header)], huffman=False)


@lru_cache(maxsize=16)
def _decoded(block: bytes) -> Metadata:
    pairs: Any = hpack.Decoder(HEADERS_BYTES_MAX).decode(block, raw=True)
    texts = ((key.decode("latin-1"), value.decode("latin-1")) for key, value in pairs)
    # Binary values are in Base64, perhaps without padding.
    return tuple((key, base64.b64decode(value + "==") if key.endswith("-bin") else value) for key, value in texts)
