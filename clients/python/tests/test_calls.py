"""Which calls are repeated, and where. No server is needed."""

from concurrent.futures import Future
from itertools import count
from types import SimpleNamespace
from typing import Any, List, Optional, Tuple

import grpc
import pytest
from google.protobuf.any_pb2 import Any as AnyMessage

from z4 import CheckFirst, Client, Error, FixRequest, TryAgain
from z4 import wire_pb2 as wire
from z4._calls import INFO, Call, Effect, Method, Pause, Probe, Race, Send, Steps, attempts
from z4._endpoints import Endpoints
from z4._requests import wait
from z4._target import parse
from z4.dictionary import TXN
from z4.errors import from_rpc
from z4.v1 import admin_pb2 as admin
from z4.v1 import tasks_pb2 as pb

CREATE = Method("/z4.v1.Tasks/CreateTask", pb.CreateTaskResponse)
DONE = pb.CreateTaskResponse(id="7")
HOUR = 3600
ABOUT_AN_HOUR = pytest.approx(HOUR, rel=0.1)


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Advances time by 0.1 ms at each reading, so that a busy machine cannot use up a timeout."""
    readings = count(1_000, 0.0001)
    for module in ("_calls", "_endpoints"):
        monkeypatch.setattr(f"z4.{module}.time", SimpleNamespace(monotonic=lambda: next(readings)))


class Refusal(grpc.RpcError):  # type: ignore[misc]
    """An error as gRPC reports it."""

    def __init__(self, code: grpc.StatusCode, details: str, reason: str = "", leader: str = "") -> None:
        self._code, self._details = code, details
        self._metadata: Tuple[Tuple[str, bytes], ...] = ()
        if reason:
            info = AnyMessage()
            info.Pack(wire.ErrorInfo(reason=reason, metadata={"leaderAddress": leader} if leader else {}))
            info.type_url = "type.googleapis.com/google.rpc.ErrorInfo"
            self._metadata = (("grpc-status-details-bin", wire.Status(details=[info]).SerializeToString()),)

    def code(self) -> grpc.StatusCode:
        return self._code

    def details(self) -> str:
        return self._details

    def trailing_metadata(self) -> Any:
        return self._metadata


def refusal(code: grpc.StatusCode, details: str, reason: str = "", leader: str = "") -> Error:
    """Returns what the client makes of an error from gRPC."""
    return from_rpc(Refusal(code, details, reason, leader), "a:1")


UNREACHABLE = refusal(grpc.StatusCode.UNAVAILABLE, "failed to connect to all addresses; last error: refused")
BROKEN = refusal(grpc.StatusCode.UNAVAILABLE, "Socket closed")
NO_LEADER = refusal(grpc.StatusCode.UNAVAILABLE, "election", "NO_LEADER")


def play(answers: List[Any], effect: Effect, endpoints: Optional[Endpoints] = None) -> List[str]:
    """Makes a call that gets these answers. Returns which addresses were asked, and how it ended."""
    endpoints = endpoints or Endpoints(["a:1", "b:1"])
    call = Call(CREATE, pb.CreateTaskRequest(), lambda reply: reply.id, effect, "mail", "r1")
    steps = attempts(endpoints, call, timeout=0.5 if len(answers) == 1 else 10)
    told: List[str] = []
    answer = None
    try:
        while True:
            step = steps.send(answer)
            if isinstance(step, (Pause, Race)):
                answer = None
            elif isinstance(step, Probe):
                answer = Future()
                answer.set_result(None)
            elif isinstance(step, Send) and step.method is INFO:
                answer = admin.InfoResponse(members=[admin.Member(service_address="c:1")])
            else:
                told.append(step.address)
                answer = answers.pop(0) if len(answers) > 1 else answers[0]
    except StopIteration as done:
        return [*told, f"= {done.value}"]
    except Error as error:
        return [*told, type(error).__name__]


def test_a_host_that_cannot_be_reached_gives_way_to_the_next() -> None:
    for effect in Effect:
        assert play([UNREACHABLE, DONE], effect) == ["a:1", "b:1", "= 7"]


def test_the_only_host_names_the_others_although_it_finds_no_leader() -> None:
    assert play([NO_LEADER, DONE], Effect.WRITES, Endpoints(["a:1"])) == ["a:1", "c:1", "= 7"]


def test_a_call_whose_answer_was_lost_is_repeated_only_if_that_is_safe() -> None:
    assert play([BROKEN, DONE], Effect.READS) == ["a:1", "b:1", "= 7"]
    assert play([BROKEN, DONE], Effect.WRITES) == ["a:1", "b:1", "= 7"]
    assert play([BROKEN, DONE], Effect.WRITES_ONCE) == ["a:1", "CheckFirst"]


@pytest.mark.parametrize(("first", "expected"), [(BROKEN, CheckFirst), (NO_LEADER, StopIteration)])
def test_a_write_is_not_repeated_after_its_request_id_may_be_forgotten(
    monkeypatch: pytest.MonkeyPatch, first: Error, expected: Any
) -> None:
    endpoints = Endpoints(["a:1"])
    assert endpoints.look_around()
    steps = attempts(endpoints, Call(CREATE, pb.CreateTaskRequest(), str, Effect.WRITES), HOUR)
    assert isinstance(next(steps), Send)
    assert isinstance(steps.send(first), Pause)

    # The process is suspended during the pause.
    monkeypatch.setattr("z4._calls.time", SimpleNamespace(monotonic=lambda: 1_000 + 600))
    with pytest.raises(expected):
        for answer in (None, DONE, admin.InfoResponse()):
            steps.send(answer)


def timeouts(steps: Steps[Any]) -> List[Tuple[str, float]]:
    """Returns where the first two attempts go and how long they may take, if no host finds a leader."""
    found: List[Tuple[str, float]] = []
    answer: Any = None
    while len(found) < 2:
        step, answer = steps.send(answer), None
        if isinstance(step, Probe):
            answer = Future()
            answer.set_result(None)
        elif isinstance(step, Send):
            found.append((step.address, step.timeout))
            answer = NO_LEADER
    return found


@pytest.mark.parametrize("effect", [Effect.READS, Effect.WRITES])
def test_a_host_that_is_cut_off_cannot_use_up_the_time_of_a_call(effect: Effect) -> None:
    steps = attempts(Endpoints(["a:1", "b:1"]), Call(TXN, wire.TxnRequest(), repr, effect), HOUR)
    assert timeouts(steps) == [("a:1", 2.5), ("b:1", ABOUT_AN_HOUR)]


def test_an_attempt_gets_all_the_time_if_it_cannot_move_on_or_waits_on_purpose() -> None:
    with Client("a:1", "b:1", timeout=HOUR) as client:
        for steps in (
            attempts(Endpoints(["a:1"]), Call(TXN, wire.TxnRequest(), repr), HOUR),
            attempts(Endpoints(["a:1", "b:1"]), Call(TXN, wire.TxnRequest(), repr, Effect.WRITES_ONCE), HOUR),
            wait(client._cluster, "7", None),
        ):
            assert timeouts(steps)[0] == ("a:1", ABOUT_AN_HOUR)


def test_a_store_without_a_leader_has_done_nothing_so_any_call_moves_on() -> None:
    no_leader = refusal(grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
    assert play([no_leader, DONE], Effect.WRITES_ONCE) == ["a:1", "b:1", "= 7"]


def test_a_full_host_gives_way_even_if_it_leads() -> None:
    endpoints = Endpoints(["a:1", "b:1"])
    full = refusal(grpc.StatusCode.RESOURCE_EXHAUSTED, "no room", "HOST_FULL")
    assert play([full, DONE], Effect.WRITES_ONCE, endpoints) == ["a:1", "b:1", "= 7"]
    assert not endpoints.leads("mail", "a:1")
    assert play([full, full, DONE], Effect.WRITES) == ["a:1", "b:1", "a:1", "= 7"]


def test_a_refusal_ends_the_call() -> None:
    wrong = refusal(grpc.StatusCode.INVALID_ARGUMENT, "priority", "FIELD_INVALID")
    assert play([wrong, DONE], Effect.WRITES) == ["a:1", "FixRequest"]


def test_an_untrusted_host_gives_way_and_the_call_ends_when_all_are_untrusted() -> None:
    other_ca = refusal(grpc.StatusCode.UNAVAILABLE, "failed to connect to all addresses: CERTIFICATE_VERIFY_FAILED")
    assert play([other_ca, DONE], Effect.WRITES_ONCE) == ["a:1", "b:1", "= 7"]
    assert play([other_ca, other_ca, DONE], Effect.WRITES) == ["a:1", "b:1", "Untrusted"]


def test_a_refusal_that_names_the_leader_sends_the_call_there_and_later_ones_too() -> None:
    endpoints = Endpoints(["a:1", "b:1"])
    elsewhere = refusal(grpc.StatusCode.UNAVAILABLE, "not me", "NOT_LEADER", "c:1")
    assert play([elsewhere, DONE], Effect.WRITES, endpoints) == ["a:1", "c:1", "= 7"]
    assert (endpoints.address("mail"), endpoints.address("other")) == ("c:1", "a:1")


def test_an_attempt_that_may_have_worked_is_not_forgotten() -> None:
    call = Call(CREATE, pb.CreateTaskRequest(), lambda reply: reply.id, Effect.WRITES, "mail", "r1")
    steps = attempts(Endpoints(["a:1"]), call, timeout=0.05)
    answer: Any = None
    with pytest.raises(CheckFirst, match=r"Socket closed; then: election; .*request_id='r1'"):
        for number in range(1000):
            step = steps.send(answer)
            answer = None if isinstance(step, Pause) else BROKEN if number == 0 else NO_LEADER


def test_a_read_that_was_not_answered_leaves_nothing_to_check() -> None:
    steps = attempts(Endpoints(["a:1"]), Call(CREATE, None, lambda _: None), timeout=0.01)
    next(steps)
    with pytest.raises(TryAgain):
        steps.send(BROKEN)


def test_addresses_are_completed_or_refused() -> None:
    assert [parse(text) for text in ("localhost", "http://10.0.0.1:7/", "[::1]", "[::1]:80")] == [
        "localhost:6355",
        "10.0.0.1:7",
        "[::1]:6355",
        "[::1]:80",
    ]
    for bad in ("", "a b", "host:", "host:99999", "host:x", "host:1/path", "::1:x"):
        with pytest.raises(FixRequest):
            parse(bad)


def test_a_discovery_that_is_interrupted_is_repeated_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    endpoints = Endpoints(["a:1"])
    steps = attempts(endpoints, Call(CREATE, None, lambda _: None), HOUR)
    next(steps)
    assert steps.send(DONE).method is INFO
    steps.close()

    monkeypatch.setattr("z4._endpoints.time", SimpleNamespace(monotonic=lambda: 1_003))
    play([DONE], Effect.READS, endpoints)
    assert endpoints.knows("c:1")


def test_a_forked_child_repeats_a_discovery_only_if_its_parent_had_not_finished_it() -> None:
    endpoints = Endpoints(["a:1"])
    assert endpoints.look_around()
    endpoints.forked()
    play([DONE], Effect.READS, endpoints)
    assert endpoints.knows("c:1")

    endpoints.forked()
    assert not endpoints.look_around()


def test_a_process_that_has_missed_a_restore_learns_of_it_and_still_shares_its_hosts() -> None:
    idle, busy = Endpoints(["a:1"]), Endpoints(["a:1"])
    idle.shared = busy.shared
    idle.met([("z4-cluster", "x")])
    busy.met([("z4-cluster", "after-x")])
    busy.learn(["a:1"])

    idle.learn(["a:1", "b:1"])
    busy.failed("a:1")
    assert (idle.metadata, busy.address()) == (busy.metadata, "b:1")


def test_incomplete_answers_do_not_pile_up_old_addresses() -> None:
    endpoints = Endpoints(["a:1"])
    for port in range(1, 100):
        endpoints.learn([f"b:{port}", ""])
        endpoints.failed("a:1")
        assert endpoints.knows(f"b:{port}")


def test_hosts_are_learned_and_take_over() -> None:
    endpoints = Endpoints(["a:1"])
    endpoints.learn(["a:1", "b:1", "not an address", ""])
    assert endpoints.count() == 2
    endpoints.failed("a:1")
    endpoints.failed("a:1")  # Two calls that fail at the same host move on once.
    assert endpoints.address() == "b:1"
    endpoints.failed("b:1")
    assert endpoints.address() == "a:1", "what was given is always tried"
