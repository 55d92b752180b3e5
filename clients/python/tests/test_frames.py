"""Our frames against the package `h2`, which does what a proxy may do and our server does not."""

from __future__ import annotations

from typing import Any, List

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

from z4._frames import WINDOW, Call, Frames

HEADERS = [(":method", "POST"), (":scheme", "http"), (":authority", "a"), (":path", "/"), ("long", "~" * 20_000)]


class Pair:
    def __init__(self) -> None:
        self.ours, self.server = Frames(), H2Connection(H2Configuration(client_side=False))
        self.server.initiate_connection()

    def begin(self, *requests: Any) -> Call:
        call = Call()
        call.requests.extend(requests)
        self.ours.begin(call, HEADERS)
        return call

    def exchange(self, piece: int = 1 << 20) -> List[Any]:
        data = self.server.data_to_send()
        for at in range(0, len(data), piece):
            self.ours.read(data[at : at + piece])
        self.ours.write_requests()
        sent, self.ours.out = bytes(self.ours.out), bytearray()
        return self.server.receive_data(sent)


def test_answers_may_have_padding_long_headers_and_come_in_pieces() -> None:
    pair = Pair()
    for _ in range(2):
        call = pair.begin(b"", None)
        pair.exchange()
        pair.server.send_headers(call.id, [(":status", "200"), ("same", "each time")])
        pair.server.send_data(call.id, b"\0\0\0\0\2hi", pad_length=9)
        pair.server.send_headers(call.id, HEADERS[-1:], end_stream=True)
        pair.exchange(piece=7)
        assert (call.headers[1], list(call.replies), call.has_ended) == (("same", "each time"), [b"hi"], True)
        assert list(call.trailers) == HEADERS[-1:]
        pair.ours.end()


def test_both_sides_send_more_than_their_windows() -> None:
    pair, received = Pair(), 0
    call = pair.begin(bytes(1_000_000), None)
    pair.server.increment_flow_control_window(1000)
    while happened := pair.exchange():
        for size in (len(each.data) for each in happened if isinstance(each, events.DataReceived)):
            received += size
            pair.server.acknowledge_received_data(size, call.id)
    assert received == 1_000_005

    pair.server.send_headers(call.id, [(":status", "200")])
    count = 2 * WINDOW // 16_000
    for _ in range(count):
        pair.server.send_data(call.id, (16_000).to_bytes(5, "big") + bytes(16_000))
        pair.exchange()
    assert len(call.replies) == count


def test_the_rest_of_a_cancelled_call_does_not_reach_the_next() -> None:
    pair = Pair()
    first = pair.begin(b"", None)
    pair.exchange()
    pair.server.send_headers(first.id, [(":status", "200")], end_stream=True)
    pair.ours.end()
    second = pair.begin(b"", None)
    pair.exchange()
    assert not second.headers and not second.has_ended

    pair.server.close_connection(last_stream_id=first.id)
    pair.ours.read(pair.server.data_to_send())
    assert second.is_refused and pair.ours.is_going_away


def test_another_protocol_is_an_error_of_the_connection() -> None:
    with pytest.raises(ConnectionError):
        Frames().read(b"HTTP/1.1 400 Bad Request\r\n")
