"""What a pool decides, without a server and without waiting: the test says what time it is."""

from typing import Any, List, Optional

import grpc
import pytest
from test_calls import refusal

from z4._care import Process
from z4._consuming import Change, Ended, Finished, Pool, Replied, Stop
from z4._endpoints import Endpoints
from z4._rules import rules, sources
from z4._verdicts import ack, nack
from z4.tasks import Task
from z4.v1 import tasks_pb2 as pb


class FakeStream:
    """Keeps what it was told to send."""

    def __init__(self, address: str, first: pb.PullRequest) -> None:
        self.address = address
        self.sent = [first]
        self.state = "open"
        self.answered = 0

    def asked(self) -> int:
        """Returns all the credit so far."""
        return sum(request.credit.tasks for request in self.sent)

    def send(self, request: pb.PullRequest) -> None:
        self.sent.append(request)

    def close(self) -> None:
        self.state = "closed"

    def cancel(self) -> None:
        self.state = "cancelled"


class World:
    """A pool, its streams, and the time. Pools with the same `process` run in one process."""

    def __init__(self, queues: Any = "mail", process: Optional[Process] = None, **options: Any) -> None:
        self.now = 1000.0
        self.streams: List[FakeStream] = []
        self.started: List[Task] = []
        self.abandoned = False
        endpoints = Endpoints(["a:1", "b:1"])
        endpoints.look_around()  # It is not time for that again in these tests.
        self.pool = Pool(rules(queues, 10, **{"concurrency": 2, **options}), endpoints, self, process or Process())
        self.wait = self.pool.step(self.now)

    def post(self, event: Any) -> None:
        assert event is None, "these tests step the pools themselves"

    def connect(self, address: str, first: pb.PullRequest) -> FakeStream:
        self.streams.append(FakeStream(address, first))
        return self.streams[-1]

    def start(self, task: Task) -> bool:
        self.started.append(task)
        return True

    def tell(self, task: Task, reason: str) -> None:
        assert task.stop_reason == reason

    def abandon(self, task: Task) -> bool:
        self.abandoned = True
        return True

    def take(self, event: Any) -> None:
        self.pool.take(event, self.now)
        self.wait = self.pool.step(self.now)

    def reply(self, stream: int = -1, **reply: Any) -> None:
        self.take(Replied(self.streams[stream], pb.PullReply(**reply)))

    def deliver(self, *tokens: int, stream: int = -1, **fields: Any) -> None:
        tasks = [pb.LeasedTask(**{"id": f"t{token}", "token": token, **fields}) for token in tokens]
        self.reply(stream, tasks=pb.PullReply.Tasks(tasks=tasks))

    def finish(self, index: int, verdict: Optional[pb.Settlement] = None) -> None:
        self.take(Finished(self.started[index], verdict or ack()))

    def pass_time(self, seconds: float) -> None:
        self.now += seconds
        self.wait = self.pool.step(self.now)

    def last(self) -> pb.PullRequest:
        return self.streams[-1].sent[-1]

    def tokens(self) -> List[int]:
        """Returns the tokens of the tasks that have begun."""
        return [task.token for task in self.started]

    def answer(self) -> List[str]:
        """Confirms the settlements that are on their way, and returns them in short."""
        stream, said = self.streams[-1], []
        frames = [request.settle for request in stream.sent[stream.answered :] if request.HasField("settle")]
        stream.answered = len(stream.sent)
        for frame in frames:
            for word in frame.settlements:
                what = "unstarted" if word.release.unstarted else word.WhichOneof("verdict")
                said.append(f"{word.token} {f'alone={word.extend.alone}' if word.extend.HasField('alone') else what}")
            self.reply(settled=pb.PullReply.Settled(seq=frame.seq))
        return said


OPENED = pb.PullReply.Opened()


def opened(queues: Any = "mail", **options: Any) -> World:
    world = World(queues, **options)
    for stream in range(len(world.streams)):
        world.reply(stream, opened=OPENED)
    return world


def revoked(token: int, reason: Any) -> pb.PullReply.Revoked:
    return pb.PullReply.Revoked(leases=[pb.Revocation(token=token, reason=reason)])


def test_it_asks_for_new_tasks_behind_the_settlement_of_old_ones() -> None:
    world = World(hold=4)
    assert [request.WhichOneof("message") for request in world.streams[0].sent] == ["open"]
    world.reply(opened=OPENED)
    assert world.last().credit.tasks == 2, "none ahead before it knows how long they take"
    world.deliver(1, 2)
    world.finish(0)
    kinds = [request.WhichOneof("message") for request in world.streams[0].sent]
    assert kinds == ["open", "credit", "settle", "credit"]
    assert world.last().credit.tasks == 3
    world.deliver(3, 4, 5)
    assert world.tokens() == [1, 2, 3], "two at a time"


def test_it_goes_to_the_leader_before_it_asks_for_tasks() -> None:
    world = World()
    world.reply(opened=pb.PullReply.Opened(forwarded_to="b:1"))
    assert [(stream.address, stream.state, len(stream.sent)) for stream in world.streams] == [
        ("a:1", "cancelled", 1),
        ("b:1", "open", 1),
    ]


def test_with_tasks_it_keeps_a_forwarded_stream() -> None:
    world = World()
    world.reply(opened=OPENED)
    world.deliver(1)
    world.take(Ended(world.streams[0], refusal(grpc.StatusCode.UNAVAILABLE, "not me", "NOT_LEADER", "b:1")))
    world.reply(opened=pb.PullReply.Opened(forwarded_to="c:1"))
    assert (world.streams[-1].address, world.streams[-1].state) == ("b:1", "open")


@pytest.mark.parametrize("has_task", [False, True])
def test_an_idle_crowd_spreads_out_when_connections_time_out(has_task: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("random.random", lambda: 0.9)
    world = opened()
    if has_task:
        world.deliver(1)

    is_back = []
    for _ in range(3):
        world.pass_time(2)
        world.take(Ended(world.streams[-1], refusal(grpc.StatusCode.UNAVAILABLE, "timed out", "UNREACHABLE")))
        world.pass_time(1)
        is_back.append(world.streams[-1].state == "open")
    assert is_back == [True, True, has_task]


@pytest.mark.parametrize("has_task", [False, True])
def test_an_idle_crowd_spreads_out_as_its_host_has_asked(has_task: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("random.random", lambda: 0.5)
    world = opened()
    world.reply(crowded=pb.PullReply.Crowded(spread={"seconds": 8}))
    if has_task:
        world.deliver(1)

    world.take(Ended(world.streams[-1], refusal(grpc.StatusCode.UNAVAILABLE, "reset", "UNREACHABLE")))
    world.pass_time(3)
    assert (world.streams[-1].state == "open") == has_task
    world.pass_time(2)
    assert world.streams[-1].state == "open"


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
    assert [(word.token, word.HasField("ack")) for word in settle.settlements] == [(1, True), (2, False)]
    # It is gone, so the first acknowledgement did arrive.
    gone = pb.ItemError(index=0, failure=pb.Failure(code=5, reason="TASK_NOT_FOUND"))
    world.reply(settled=pb.PullReply.Settled(seq=settle.seq, errors=[gone]))
    assert (world.pool.counts.acked, world.pool.counts.lost) == (1, 0)


def test_a_task_whose_lease_was_lost_is_not_begun() -> None:
    world = World()
    world.reply(opened=OPENED)
    world.deliver(1, 2, 3)
    world.reply(revoked=revoked(3, pb.REVOCATION_REASON_LEASE_LOST))
    world.finish(0)
    world.finish(1)
    assert world.tokens() == [1, 2]
    assert world.pool.counts.lost == 1


def test_a_host_that_does_not_answer_is_left() -> None:
    world = World()
    for _ in range(6):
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
    assert [(word.token, word.release.unstarted) for word in settle.settlements] == [(3, True)]
    world.reply(settled=pb.PullReply.Settled(seq=settle.seq))
    world.finish(0)
    world.finish(1, nack("busy"))
    for seq in (2, 3):
        assert world.streams[0].state == "open"
        world.reply(settled=pb.PullReply.Settled(seq=seq))
    assert (world.streams[0].state, world.wait is None) == ("closed", False)
    world.take(Ended(world.streams[0], None))
    assert world.wait is None
    counts = world.pool.counts
    assert (counts.delivered, counts.acked, counts.failed, counts.released, counts.unsettled) == (2, 1, 1, 0, 0)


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
    assert world.pool.counts.unsettled == 1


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
    assert [request.WhichOneof("message") for request in world.streams[1].sent] == ["open", "drain", "settle"]


def test_it_fetches_ahead_only_what_it_will_begin_soon() -> None:
    world = opened(hold=100)
    world.deliver(1, 2)
    world.pass_time(0.0099)
    world.finish(0)
    assert world.last().credit.tasks == 1 + 10, "two places begin ten such tasks in 50 ms"
    world.deliver(*range(3, 14))
    world.answer()
    world.pass_time(0.2)
    assert world.answer() == [f"{token} unstarted" for token in range(4, 14)]
    assert world.streams[0].asked() == 13, "and it does not fetch them again"


def test_a_pause_of_its_own_process_is_not_held_against_the_host() -> None:
    world = opened()
    world.deliver(1)
    world.finish(0)
    world.pass_time(60)
    assert [stream.state for stream in world.streams] == ["open"]


def test_a_task_that_came_while_the_process_stood_still_does_not_begin() -> None:
    world = opened()
    world.deliver(1)
    world.now += 1
    world.deliver(2)
    assert (world.answer(), world.tokens()) == (["2 unstarted"], [1])
    world.deliver(3)
    assert world.tokens() == [1, 3], "this one was asked for later"


def test_an_idle_stream_is_never_quiet_for_long() -> None:
    world = opened()
    while world.now < 1010:
        world.pass_time(world.wait or 0)
    assert (world.now, world.last()) == (1010, pb.PullRequest(credit=pb.PullRequest.Credit()))


def test_refused_extensions_tell_the_functions() -> None:
    world = opened(lease=4)
    world.deliver(1, 2)
    world.pass_time(1.5)
    errors = [pb.ItemError(index=at, failure=pb.Failure(code=code)) for at, code in enumerate((5, 10))]
    world.reply(settled=pb.PullReply.Settled(seq=world.last().settle.seq, errors=errors))
    assert [task.stop_reason for task in world.started] == ["cancelled", "lease_lost"]
    world.answer()
    world.finish(0)
    world.finish(1)
    assert world.answer() == ["2 ack"], "a late ack may still count"


def test_a_twin_gets_the_result_of_the_first_run_if_that_succeeds() -> None:
    for verdict, payload, said, begun in (
        (ack(), b"", ["2 ack"], [1]),
        (nack(""), b"", [], [1, 2]),
        (ack(), b"new", [], [1, 2]),
    ):
        world = opened()
        world.deliver(1)
        world.deliver(2, id="t1", payload=payload)
        world.pass_time(1)
        assert (world.tokens(), world.started[0].stop_reason) == ([1], "lease_lost")
        world.finish(0, verdict)
        assert (world.answer(), world.tokens()) == (said, begun)


def test_no_task_of_the_process_begins_while_another_is_said_to_run_alone() -> None:
    process = Process()
    first, second = opened(process=process), opened(process=process)
    first.deliver(1, care=pb.CARE_CONFIRM)
    assert first.tokens() == []
    assert (first.answer(), first.tokens()) == (["1 alone=True"], [1])
    second.deliver(2)
    first.pass_time(0)
    assert second.tokens() == []
    assert first.answer() == ["1 alone=False"]
    second.pass_time(0)
    assert second.tokens() == [2]


def test_the_next_task_waits_until_the_one_that_ran_alone_is_settled() -> None:
    world = opened(concurrency=1)
    world.deliver(1, care=pb.CARE_CONFIRM)
    world.deliver(2)
    world.answer()
    world.finish(0)
    assert world.tokens() == [1]
    assert (world.answer(), world.tokens()) == (["1 ack"], [1, 2])


def test_tasks_that_begin_together_need_no_confirmation() -> None:
    world = opened()
    world.deliver(1, 2, care=pb.CARE_CONFIRM)
    assert (world.answer(), world.tokens()) == ([], [1, 2])


def test_a_suspect_waits_until_the_process_is_empty_and_keeps_it_so() -> None:
    process = Process()
    first, second = opened(process=process), opened(process=process)
    second.deliver(1)
    first.deliver(2, 3, care=pb.CARE_ISOLATE)
    first.pass_time(1)
    assert (first.answer(), first.tokens()) == (["3 unstarted"], [])
    second.finish(0)
    first.pass_time(0)
    assert (first.answer(), first.tokens()) == (["2 alone=True"], [2])
    second.deliver(4)
    second.pass_time(0.2)
    assert (second.answer(), second.tokens()) == (["1 ack", "4 unstarted"], [1])
    assert (first.streams[0].asked(), second.streams[0].asked()) == (2, 2)
    first.finish(0)
    second.pass_time(0)
    assert second.streams[0].asked() == 4


def test_a_shard_that_is_down_does_not_stop_the_other_queues_for_ever() -> None:
    process = Process()
    first, second = opened(process=process), opened(process=process)
    first.deliver(1, care=pb.CARE_CONFIRM)
    first.answer()
    first.finish(0)
    second.pass_time(10)
    second.pass_time(0.2)
    second.deliver(2)
    assert second.tokens() == [2]


def test_free_places_go_to_the_first_queue_until_it_seems_empty() -> None:
    world = opened(["high", "low"], concurrency=1, hold=1)
    high, low = world.streams
    assert (high.asked(), low.asked()) == (1, 0), "nobody knows yet whether the first queue has tasks"
    world.pass_time(0.3)
    assert (high.asked(), low.asked()) == (1, 1)
    world.deliver(1, stream=1)
    world.deliver(2, stream=0)
    world.finish(0)
    world.finish(1)
    assert (high.asked(), low.asked(), world.wait) == (2, 1, pytest.approx(0.05))
    world.pass_time(0.06)
    assert (high.asked(), low.asked()) == (2, 2)


def test_places_and_queues_can_be_changed_while_it_runs() -> None:
    world = opened(concurrency=1, hold=1)
    world.deliver(1)
    world.take(Change(sources("sms"), 3))
    world.reply(opened=OPENED)
    mail, sms = world.streams
    assert (mail.sent[-1].HasField("drain"), sms.sent[0].open.queue, sms.asked()) == (True, "sms", 2)
    world.finish(0)
    world.reply(0, settled=pb.PullReply.Settled(seq=1))
    assert (mail.state, world.pool.counts.acked) == ("closed", 1)
