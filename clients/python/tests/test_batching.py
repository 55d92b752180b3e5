"""Concurrent pushes share requests, and each still gets its own answer."""

import asyncio
import os
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any, List

import pytest
from servers import Server, until

from z4 import AlreadyExists, AsyncClient, CheckFirst, Client, FixRequest, SlowDown, TryAgain, _batching
from z4 import _request_ids as request_ids
from z4._batching import AsyncBatcher, Batcher, may_share
from z4._calls import Method, Send
from z4.v1 import tasks_pb2 as pb

CREATE = Method("/z4.v1.Tasks/CreateTask", pb.CreateTaskResponse)


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """A batch leaves only when the request before it is answered."""
    monkeypatch.setattr(_batching, "WAIT_MAX", 600)


def push(name: str, **more: Any) -> Send:
    return Send("a:1", CREATE, pb.CreateTaskRequest(queue="q", task=pb.NewTask(request_id=name, **more)), 600, True)


class Host:
    """Answers each task with its request id, and notes the requests. It refuses batches with `refusal`."""

    def __init__(self, refusal: Any = None) -> None:
        self.refusal = refusal
        self.requests: List[List[str]] = []

    def send(self, step: Send) -> Any:
        is_single = step.method == CREATE
        ids = [task.request_id for task in ([step.request.task] if is_single else step.request.tasks)]
        self.requests.append(ids)
        if is_single:
            return pb.CreateTaskResponse(id=ids[0])
        if isinstance(self.refusal, KeyboardInterrupt):
            raise self.refusal
        return self.refusal or pb.BatchCreateTasksResponse(ids=ids)


def from_threads(host: Host) -> List[Any]:
    """Pushes b and c while a is under way. Returns what they get or raise."""
    together = Batcher()
    with ThreadPoolExecutor(2) as pool:
        calls = []

        def hold(step: Send) -> Any:
            lane = together._lanes["a:1", "q"]
            for name in "bc":
                calls.append(pool.submit(together.send, push(name), host.send))
                until(lambda: lane.open and len(lane.open.members) == len(calls), "the push waits")
            return host.send(step)

        assert together.send(push("a"), hold).id == "a"
        answers = [call.exception() or call.result() for call in calls]
    assert not together._lanes
    return answers


@pytest.mark.usefixtures("patient")
def test_a_lone_push_is_sent_at_once_and_the_next_ones_together() -> None:
    host = Host()
    assert [answer.id for answer in from_threads(host)] == ["b", "c"]
    assert host.requests == [["a"], ["b", "c"]]


@pytest.mark.usefixtures("patient")
def test_each_push_gets_the_failure_of_its_batch_unless_it_could_do_better_alone() -> None:
    b, c = from_threads(Host(TryAgain("election", "NO_LEADER", retry_after=2)))
    assert b is not c
    assert (type(c), str(c), c.retry_after) == (TryAgain, "election (NO_LEADER)", 2)
    assert [answer.id for answer in from_threads(Host(SlowDown("room for one", "QUOTA_EXCEEDED")))] == ["b", "c"]


@pytest.mark.usefixtures("patient")
def test_if_the_sending_thread_is_interrupted_the_others_learn_that_their_outcome_is_unknown() -> None:
    assert [type(answer) for answer in from_threads(Host(KeyboardInterrupt()))] == [KeyboardInterrupt, CheckFirst]


def test_a_push_does_not_wait_for_a_request_that_hangs() -> None:
    together, host = Batcher(), Host()
    answer = together.send(push("a"), lambda _: together.send(push("b"), host.send))
    assert answer.id == "b"


@pytest.mark.usefixtures("patient")
def test_a_cancelled_push_is_not_sent_and_does_not_harm_the_others() -> None:
    async def main() -> None:
        together, host, arrived, answered = AsyncBatcher(), Host(), asyncio.Event(), asyncio.Event()

        async def send(step: Send) -> Any:
            answer = host.send(step)
            if step.method != CREATE:
                arrived.set()
            await answered.wait()
            return answer

        a, b, c, d = [asyncio.ensure_future(together.send(push(name), send)) for name in "abcd"]
        await asyncio.sleep(0)  # This does not wait: it lets the other tasks run.
        b.cancel()
        a.cancel()
        await arrived.wait()
        c.cancel()
        answered.set()
        assert (await d).id == "d"
        assert host.requests == [["a"], ["c", "d"]]
        assert not together._lanes

    asyncio.run(main())


def test_an_asyncio_batch_is_cancelled_with_its_last_caller() -> None:
    async def main() -> None:
        together = AsyncBatcher()
        batch: asyncio.Future[Any] = asyncio.Future()

        async def send(step: Send) -> Any:
            answer: asyncio.Future[Any] = asyncio.Future()
            if step.method != CREATE:
                batch.set_result(answer)
            return await answer

        _first, b, c = [asyncio.ensure_future(together.send(push(name), send)) for name in "abc"]
        answer = await batch
        for caller in (b, c):
            assert not answer.cancelled()
            caller.cancel()
            await asyncio.wait([caller])
        assert answer.cancelled()

    asyncio.run(main())


@pytest.mark.usefixtures("patient")
def test_asyncio_callers_that_push_again_stay_in_one_batch() -> None:
    async def main() -> None:
        together, host = AsyncBatcher(), Host()

        async def send(step: Send) -> Any:
            await asyncio.sleep(0)
            return host.send(step)

        async def push_each(names: str) -> None:
            for name in names:
                await together.send(push(name), send)

        await asyncio.gather(push_each("a"), push_each("bd"), push_each("ce"))
        assert host.requests == [["a"], ["b", "c"], ["d", "e"]]

    asyncio.run(main())


def test_retries_large_tasks_and_tasks_that_wait_for_others_go_alone() -> None:
    assert may_share(push("a"))
    assert not may_share(Send("a:1", CREATE, push("a").request, 1))
    assert not may_share(push("a", payload=bytes(1 << 20)))
    assert not may_share(push("a", after=["x"]))


def test_a_real_server_gives_each_push_what_it_would_get_alone(server: Server, queue: str) -> None:
    async def main() -> None:
        async with AsyncClient(server.address) as client:
            options: List[Any] = [{}, {}, {"request_id": "r"}, {"request_id": "r"}, {"key": "k"}]
            options += [{"key": "k", "key_policy": "fail"}, {"key": "x" * 9_000}]
            pushes = (client.push(queue, str(at), **each) for at, each in enumerate(options))
            _, plain, once, again, holder, taken, wrong = await asyncio.gather(*pushes, return_exceptions=True)
            assert (await client.get(plain)).payload == b"1"
            assert once == again
            assert isinstance(taken, AlreadyExists)
            assert taken.metadata["taskId"] == holder
            assert isinstance(wrong, FixRequest)
            assert wrong.field == "task.key"

    asyncio.run(main())


def test_many_threads_get_the_ids_of_their_own_tasks(client: Client, queue: str) -> None:
    start = threading.Barrier(16)

    def work(thread: int) -> Any:
        start.wait()
        return {client.push(queue, f"{thread}/{at}"): f"{thread}/{at}".encode() for at in range(20)}

    with ThreadPoolExecutor(16) as pool:
        pushed = {id: payload for each in pool.map(work, range(16)) for id, payload in each.items()}
    assert len(pushed) == 320
    assert {task.id: task.payload for task in client.tasks(queue)} == pushed


def test_request_ids_ascend_and_copies_of_a_process_do_not_share_them(monkeypatch: pytest.MonkeyPatch) -> None:
    def next_id(second: int, pid: int) -> str:
        with monkeypatch.context() as patch:
            patch.setattr(request_ids.time, "time", lambda: second)
            patch.setattr(os, "getpid", lambda: pid)
            return request_ids.request_id()

    first, second = next_id(7, 1), next_id(7, 1)
    assert re.fullmatch("[0-9a-f]{32}", first)
    assert int(second, 16) == int(first, 16) + 1

    snapshot = request_ids._current
    forked = next_id(7, 2)
    assert int(forked, 16) != int(second, 16) + 1

    restored = set()
    for _ in range(2):
        request_ids._current = snapshot
        restored.add(next_id(8, 1))
    assert len(restored) == 2
    assert min(restored) > second
