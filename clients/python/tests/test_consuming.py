"""What a consumer does when connections break, without a server and without waiting: the test says what time it is."""

from typing import Any, List, Tuple

import grpc
from test_calls import refusal

from z4._consuming import Consumer, Ended, Finished, Replied, Rules, Stop, nack
from z4._endpoints import Endpoints
from z4.tasks import Task
from z4.v1 import tasks_pb2 as pb


class FakeStream:
    """Keeps what it was told to send."""

    def __init__(self, address: str, first: pb.PullRequest) -> None:
        self.address = address
        self.sent = [first]
        self.state = "open"

    def send(self, request: pb.PullRequest) -> None:
        self.sent.append(request)

    def close(self) -> None:
        self.state = "closed"

    def cancel(self) -> None:
        self.state = "cancelled"


class World:
    """A consumer, its streams, and the time."""

    def __init__(self, *addresses: str, **rules: Any) -> None:
        self.now = 1000.0
        self.streams: List[FakeStream] = []
        self.started: List[Tuple[int, Task]] = []
        self.abandoned = False
        endpoints = Endpoints(addresses or ["a:1", "b:1"])
        endpoints.look_around()  # It is not time for that again in these tests.
        options = {"concurrency": 2, "hold": 4, "lease": None, "total": None, "drain_timeout": 30.0, "timeout": 10.0}
        self.consumer = Consumer(
            Rules("mail", "w1", **{**options, **rules}),
            endpoints,
            self._connect,
            lambda key, task: self.started.append((key, task)),
            lambda: setattr(self, "abandoned", True),
            lambda _: None,
        )
        self.wait = self.consumer.step(self.now)

    def _connect(self, address: str, first: pb.PullRequest) -> FakeStream:
        self.streams.append(FakeStream(address, first))
        return self.streams[-1]

    def take(self, event: Any) -> None:
        self.consumer.take(event, self.now)
        self.wait = self.consumer.step(self.now)

    def reply(self, **reply: Any) -> None:
        self.take(Replied(self.streams[-1], pb.PullReply(**reply)))

    def deliver(self, *tokens: int) -> None:
        tasks = [pb.LeasedTask(id=f"t{token}", token=token) for token in tokens]
        self.reply(tasks=pb.PullReply.Tasks(tasks=tasks))

    def finish(self, key: int) -> None:
        self.take(Finished(key, pb.Settlement(ack=pb.Ack())))

    def pass_time(self, seconds: float) -> None:
        self.now += seconds
        self.wait = self.consumer.step(self.now)

    def last(self) -> pb.PullRequest:
        return self.streams[-1].sent[-1]


OPENED = pb.PullReply.Opened()


def test_it_asks_for_new_tasks_behind_the_settlement_of_old_ones() -> None:
    world = World()
    assert [request.WhichOneof("message") for request in world.streams[0].sent] == ["open"]
    world.reply(opened=OPENED)
    assert world.last().credit.tasks == 4
    world.deliver(1, 2, 3)
    assert [task.token for _, task in world.started] == [1, 2], "two at a time"
    world.finish(0)
    kinds = [request.WhichOneof("message") for request in world.streams[0].sent]
    assert kinds == ["open", "credit", "settle", "credit"]
    assert world.last().credit.tasks == 1
    assert [task.token for _, task in world.started] == [1, 2, 3]


def test_it_goes_to_the_leader_before_it_asks_for_tasks() -> None:
    world = World()
    world.reply(opened=pb.PullReply.Opened(forwarded_to="b:1"))
    assert [(stream.address, stream.state, len(stream.sent)) for stream in world.streams] == [
        ("a:1", "cancelled", 1),
        ("b:1", "open", 1),
    ]


def test_a_broken_stream_is_replaced_and_the_tasks_are_kept() -> None:
    world = World()
    world.reply(opened=OPENED)
    world.deliver(1, 2)
    world.finish(0)
    world.take(Ended(world.streams[0], refusal(grpc.StatusCode.UNAVAILABLE, "Socket closed")))
    assert len(world.streams) == 1, "it waits a moment"
    world.pass_time(1)
    first, second = (stream.sent[0].open for stream in world.streams)
    assert world.streams[1].address == "b:1"
    assert first.id == second.id
    assert sorted(second.held.tokens) == [1, 2], "the first was settled, but that was not confirmed"
    world.reply(opened=OPENED)
    settle = next(request.settle for request in world.streams[1].sent if request.HasField("settle"))
    assert [(word.token, word.HasField("ack")) for word in settle.settlements] == [(1, True)]
    # It is gone, so the first acknowledgement did arrive.
    gone = pb.ItemError(index=0, failure=pb.Failure(code=5, reason="TASK_NOT_FOUND"))
    world.reply(settled=pb.PullReply.Settled(seq=settle.seq, errors=[gone]))
    assert (world.consumer.counts.acked, world.consumer.counts.lost) == (1, 0)


def test_a_task_whose_lease_was_lost_is_not_begun() -> None:
    world = World(lease=4.0)
    world.reply(opened=OPENED)
    world.deliver(1, 2, 3)
    world.pass_time(2)
    settle = world.last().settle
    assert [word.HasField("extend") for word in settle.settlements] == [True] * 3
    over = pb.ItemError(index=2, failure=pb.Failure(code=10, reason="LEASE_LOST"))
    world.reply(settled=pb.PullReply.Settled(seq=settle.seq, errors=[over]))
    world.finish(0)
    world.finish(1)
    assert [task.token for _, task in world.started] == [1, 2]
    assert world.consumer.counts.lost == 1


def test_a_host_that_does_not_answer_is_left() -> None:
    world = World()
    world.pass_time(10)
    world.pass_time(2)
    assert [(stream.address, stream.state) for stream in world.streams] == [("a:1", "cancelled"), ("b:1", "open")]


def test_a_host_that_stops_is_left_when_all_is_settled() -> None:
    world = World()
    world.reply(opened=OPENED)
    world.deliver(1)
    world.reply(draining=pb.PullReply.Draining())
    world.finish(0)
    settle = world.last().settle
    assert settle.settlements[0].token == 1
    world.reply(settled=pb.PullReply.Settled(seq=settle.seq))
    assert [(stream.address, stream.state) for stream in world.streams] == [("a:1", "cancelled"), ("b:1", "open")]


def test_it_leaves_when_everything_is_settled_and_the_server_has_said_so() -> None:
    world = World()
    world.reply(opened=OPENED)
    world.deliver(1, 2, 3)
    world.take(Stop())
    settle = world.last().settle
    assert [(word.token, word.HasField("release")) for word in settle.settlements] == [(3, True)]
    world.reply(settled=pb.PullReply.Settled(seq=settle.seq))
    world.finish(0)
    world.take(Finished(1, nack("busy")))
    for seq in (2, 3):
        assert world.streams[0].state == "open"
        world.reply(settled=pb.PullReply.Settled(seq=seq))
    assert (world.streams[0].state, world.wait is None) == ("closed", False)
    world.take(Ended(world.streams[0], None))
    assert world.wait is None
    counts = world.consumer.counts
    assert (counts.acked, counts.failed, counts.released, counts.unsettled) == (1, 1, 1, 0)


def test_it_ends_even_if_nobody_answers() -> None:
    world = World(drain_timeout=5.0)
    world.reply(opened=OPENED)
    world.deliver(1)
    world.take(Stop())
    for _ in range(100):
        if world.wait is None:
            break
        world.pass_time(max(world.wait, 0.01))
    assert world.wait is None and world.abandoned
    assert world.now <= 1000 + 5 + 2 * 10 + 1
    assert world.consumer.counts.unsettled == 1


def test_it_reconnects_while_it_leaves_and_keeps_its_tasks() -> None:
    world = World()
    world.reply(opened=OPENED)
    world.deliver(1)
    world.take(Stop())
    world.take(Ended(world.streams[0], refusal(grpc.StatusCode.UNAVAILABLE, "not the leader")))
    world.pass_time(1)
    world.reply(opened=OPENED)
    first, second = (stream.sent[0].open for stream in world.streams)
    assert (second.id, list(second.held.tokens)) == (first.id, [1])
    assert [request.WhichOneof("message") for request in world.streams[1].sent] == ["open", "drain"]
