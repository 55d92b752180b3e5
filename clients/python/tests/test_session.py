"""The duties of a worker, with a scripted host and a clock that we move. These cases are races with a real server."""

from typing import Any, List

import pytest

from z4 import CheckFirst, Counts, FixRequest
from z4._consumer import Consumer
from z4._download import Download
from z4._endpoints import Endpoints
from z4._link import SILENCE_MAX, Link
from z4._rules import rules
from z4._session import Session
from z4._slots import HUNG_MAX, Run, Slots
from z4._slow_link import PROBE_TIME, SLOW_LINK_WINDOW
from z4._streams import TOO_OLD
from z4._verdicts import ack
from z4.v1 import workers_pb2 as pb

BROKEN = CheckFirst("broken", "OUTCOME_UNKNOWN")


class Passive(Consumer):
    """A consumer whose runs the test takes."""

    def wake(self) -> None:
        pass

    def end(self) -> None:
        pass


class Recorder:
    """A stream that keeps its requests."""

    def __init__(self, address: str, now: float, avoids_grpc: bool) -> None:
        self.address, self.called_at, self.avoids_grpc = address, now, avoids_grpc
        self.download = Download()
        self.requests: List[pb.WorkRequest] = []
        self.send = self.requests.append

    def cancel(self) -> None:
        pass


class Rig:
    """A worker with one consumer and two hosts."""

    def __init__(self, queues: Any = "q", concurrency: int = 1, **options: Any) -> None:
        self.now = 100.0
        self.session = Session(lambda run: self.session.progressed(run))  # noqa: PLW0108
        checked = rules(queues, concurrency=concurrency, **options)
        self.consumer = Passive(checked, Slots(concurrency, checked.total, lambda: None))
        endpoints = Endpoints(["a:1", "b:1"])
        self.link = Link(self.session, endpoints, lambda slow: Recorder(endpoints.address(), self.now, slow))
        self.session.add([self.consumer], self.now)
        self.step()

    def step(self, seconds: float = 0) -> pb.WorkRequest:
        """Lets time pass, and returns all that is sent then."""
        self.now += seconds
        self.session.step(self.now, self.link.is_open)
        self.link.step(self.now)

        sent = pb.WorkRequest()
        while self.link.stream and self.link.stream.requests:
            request = self.link.stream.requests.pop(0)
            assert request.ByteSize() < 8 << 20
            sent.MergeFrom(request)
        return sent

    def hear(self, news: Any = None, **fields: Any) -> pb.WorkRequest:
        self.link.heard(self.link.stream, news or pb.WorkReply(**fields), self.now)
        return self.step()

    def begin(self, *numbers: int, **fields: Any) -> pb.WorkRequest:
        return self.hear(begin=[{"run": number, "handler": 1, "ticket": b"t"} for number in numbers], **fields)

    def take(self) -> Run:
        return self.consumer.slots.take(self.now)

    def finish(self, run: Run, result: bytes = b"") -> None:
        self.consumer.slots.leave(run)
        self.session.finished(run, ack(result))


def unstarted(request: pb.WorkRequest) -> List[int]:
    return [each.run for each in request.finished if each.release.unstarted]


def test_the_host_is_told_the_order_or_the_weights_of_the_queues() -> None:
    for queues, shares in ((["a", "b/*"], [(0, 1), (1, 1)]), ({"a": 3, "b/*": 1}, [(0, 3), (0, 1)])):
        sources = Rig(queues).consumer.handler().sources
        assert {each.queue: (each.rank, each.weight) for each in sources} == dict(zip(queues, shares))


def probing() -> Rig:
    """Returns a worker whose stream has timed out twice."""
    rig = Rig()
    for _ in range(2):
        assert not rig.link.stream.avoids_grpc
        rig.hear()
        rig.step(SILENCE_MAX)
        rig.step(1)
    assert rig.link.stream.avoids_grpc
    rig.hear()
    return rig


def download(rig: Rig, reads: int, seconds_apart: float) -> None:
    for left in reversed(range(reads)):
        rig.link.stream.download.note_data(rig.now, not left, bool(left))
        rig.step(seconds_apart)
    rig.hear()


def test_a_worker_avoids_grpc_while_its_replies_are_slow() -> None:
    rig = probing()
    slow = rig.link.stream
    download(rig, reads=10, seconds_apart=SILENCE_MAX - 1)
    assert rig.link.stream is slow

    rig.now += SLOW_LINK_WINDOW
    rig.hear()
    assert not rig.link.stream.avoids_grpc


def test_a_busy_worker_returns_to_grpc_if_its_large_replies_are_fast() -> None:
    rig = probing()
    rig.begin(1)
    for _ in range(10):
        download(rig, reads=2, seconds_apart=PROBE_TIME / 20)
    rig.step(PROBE_TIME / 20)
    assert not rig.link.stream.avoids_grpc


def test_a_probe_that_has_missed_the_large_task_is_followed_by_a_longer_one() -> None:
    rig = probing()
    rig.step(PROBE_TIME)
    assert not rig.link.stream.avoids_grpc
    rig.hear()
    rig.step(SILENCE_MAX)
    rig.step(1)

    for _ in range(3):
        rig.hear()
        rig.step(PROBE_TIME)
        assert rig.link.stream.avoids_grpc


def test_a_worker_returns_to_grpc_after_a_function_has_held_the_gil() -> None:
    rig = probing()
    download(rig, reads=2, seconds_apart=2)
    rig.now += 2 * SILENCE_MAX
    rig.link.overslept(rig.now)
    rig.step()
    assert not rig.link.stream.avoids_grpc


def test_the_next_host_is_told_all_that_the_last_one_has_not_confirmed() -> None:
    rig = Rig(total=10)
    rig.begin(1, 2, 3, 4)
    rig.finish(rig.take())
    rig.finish(rig.take())
    running = rig.take()
    rig.session.begun(running)
    running.report("half")
    rig.hear(confirmed=[1], stop=[{"run": 3, "reason": pb.STOP_REASON_LEASE_LOST}])

    rig.hear(BROKEN)
    sent = rig.step(0.05)
    assert (rig.link.stream.address, sent.open.epoch, sent.handlers[0].total) == ("b:1", 2, 7)
    assert [(run.run, run.stopped) for run in sent.open.runs] == [(2, 0), (3, pb.STOP_REASON_LEASE_LOST), (4, 0)]
    assert (sent.begun, sent.progress[0].text) == ([3], "half")
    assert ([each.run for each in sent.finished], unstarted(sent)) == ([2, 4], [4])


@pytest.mark.parametrize(
    ("reason", "told"), [(pb.STOP_REASON_CANCELLED, "cancelled"), (pb.STOP_REASON_PAUSED, None), (99, "lease_lost")]
)
def test_a_run_that_is_stopped_before_it_begins_never_does(reason: int, told: str) -> None:
    rig = Rig()
    rig.begin(1, 2)
    running = rig.take()
    assert unstarted(rig.begin(3, stop=[{"run": number, "reason": reason} for number in (1, 2, 3, 4)])) == [2, 3]
    rig.finish(running)
    assert (running.reason, rig.take()) == (told, None)


def test_a_run_that_has_waited_behind_a_function_with_the_gil_does_not_begin() -> None:
    rig = Rig()
    rig.begin(1, 2)
    running = rig.take()
    rig.now += 10
    rig.finish(running)
    assert rig.take() is None

    rig.link.overslept(rig.now)
    assert (unstarted(rig.step()), rig.link.stream.address) == ([2], "a:1")


def test_a_blocked_event_loop_gets_no_tasks_until_it_works_again() -> None:
    rig = Rig(concurrency=4)
    rig.begin(1, 2)
    rig.take()
    sent = rig.step(0.25)
    assert (unstarted(sent), sent.handlers[0].concurrency) == ([2], 1)
    assert (rig.take(), rig.step().handlers[0].concurrency) == (None, 4)


def test_only_so_many_functions_may_hang_without_a_slot() -> None:
    rig = Rig()
    for _ in range(HUNG_MAX + 1):
        rig.begin(1)
        hung = rig.take()
        sent = rig.hear(stop=[{"run": 1, "reason": pb.STOP_REASON_ABANDONED}])
    assert sent.handlers[0].concurrency == 0

    rig.finish(hung)
    sent = rig.step()
    assert (sent.handlers[0].concurrency, len(sent.finished), rig.consumer.counts.lost) == (1, 0, HUNG_MAX + 1)


def test_large_outcomes_are_sent_in_several_requests() -> None:
    rig = Rig()
    rig.begin(*range(300))
    while run := rig.take():
        rig.finish(run, bytes(64 << 10))
    assert len(rig.step().finished) == 300


def test_a_refused_ack_counts_as_a_failure() -> None:
    rig = Rig()
    rig.begin(1)
    rig.finish(rig.take())
    rig.hear(refused_acks=[1], confirmed=[1])
    assert rig.consumer.counts == Counts(delivered=1, failed=1)


def test_a_stopping_consumer_gives_up_15_seconds_after_its_last_function() -> None:
    rig = Rig()
    rig.begin(1)
    running = rig.take()
    rig.session.drain(rig.consumer, rig.now + 30)
    rig.step(20)
    rig.finish(running)
    rig.step()
    rig.step(14)
    assert rig.session.consumers
    rig.step(1)
    assert (rig.session.consumers, rig.consumer.counts) == ({}, Counts(delivered=1, unsettled=1))


def test_each_confirmation_gives_a_stopping_consumer_another_15_seconds() -> None:
    rig = Rig()
    rig.begin(1, 2)
    while run := rig.take():
        rig.finish(run)
    rig.session.drain(rig.consumer, rig.now)
    rig.step()
    rig.step(14)
    rig.hear(confirmed=[1])
    rig.step()
    rig.step(14)
    assert rig.session.consumers
    rig.step(1)
    assert (rig.session.consumers, rig.consumer.counts) == ({}, Counts(delivered=2, acked=1, unsettled=1))


def test_the_next_host_gets_the_ack_of_a_consumer_that_has_given_up() -> None:
    rig = Rig()
    rig.session.add([Passive(rules("other"), Slots(1, rules("other").total, lambda: None))], rig.now)
    rig.begin(1)
    rig.finish(rig.take())
    rig.session.drain(rig.consumer, rig.now)
    rig.step()
    rig.step(15)
    assert rig.consumer.counts.unsettled == 1

    sent = next(rig.session.opening(rig.now))
    assert ([run.run for run in sent.open.runs], [each.run for each in sent.finished]) == ([1], [1])

    rig.session.replied(pb.WorkReply(confirmed=[1]), rig.now)
    assert not next(rig.session.opening(rig.now)).open.runs


@pytest.mark.parametrize("runs", [(), (1,)])
def test_only_idle_workers_spread_out(runs: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("random.random", lambda: 0.5)
    rig = Rig()
    rig.begin(*runs, spread={"seconds": 10})
    rig.hear(BROKEN)
    assert (rig.step(0.1).HasField("open"), rig.step(5).HasField("open")) == (bool(runs), not runs)


def test_a_worker_ends_only_if_all_hosts_are_too_old() -> None:
    rig = Rig()
    for news in (FixRequest("a is old", TOO_OLD), BROKEN, FixRequest("a is old", TOO_OLD)):
        rig.hear(news)
        assert rig.step(1).HasField("open")
    rig.hear(FixRequest("b is old", TOO_OLD))
    assert rig.consumer.error.reason == TOO_OLD


@pytest.mark.parametrize("has_worked", [False, True])
def test_only_a_worker_that_has_met_a_new_host_waits_long_for_one(has_worked: bool) -> None:
    rig = Rig()
    if has_worked:
        rig.hear()
    for news in (FixRequest("a is old", TOO_OLD), BROKEN, FixRequest("a is old", TOO_OLD)):
        rig.hear(news)
        rig.step(6)
    assert (rig.consumer.error is None) == has_worked


def test_the_warnings_of_the_host_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    Rig().hear(warnings=["100% stuck"])
    assert [(record.levelname, record.getMessage()) for record in caplog.records] == [("WARNING", "100% stuck")]
