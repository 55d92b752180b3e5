"""Consumers, through a real server."""

import asyncio
import threading
from datetime import timedelta
from typing import List

import pytest
from servers import Server

import z4
from z4 import AsyncClient, Client, NewTask, Task


def test_a_function_that_returns_has_done_its_task(client: Client, queue: str) -> None:
    client.push_many(queue, [{"number": number} for number in range(100)])
    seen: List[int] = []

    @client.consumer(queue, total=100, concurrency=4)
    def count(task: Task) -> None:
        seen.append(task.json()["number"])

    (counts,) = client.run()
    assert (counts.delivered, counts.acked) == (100, 100)
    assert sorted(seen) == list(range(100))
    assert list(client.tasks(queue)) == []


def test_an_exception_fails_the_task_with_its_text(client: Client, queue: str) -> None:
    ids = {kind: client.push(queue, kind, max_attempts=2) for kind in ("error", "retry", "reject", "release")}

    @client.consumer(queue, total=4)
    def fail(task: Task) -> None:
        if task.text == "error":
            raise ValueError("no such address")
        if task.text == "retry":
            raise z4.Retry(after=3600, reason="busy")
        if task.text == "reject":
            raise z4.Reject("never valid")
        raise z4.Release(after=timedelta(hours=1))

    (counts,) = client.run()
    assert (counts.failed, counts.released) == (3, 1)
    tasks = {kind: client.get(id) for kind, id in ids.items()}
    assert {kind: task.last_error for kind, task in tasks.items()} == {
        "error": "ValueError: no such address",
        "retry": "busy",
        "reject": "never valid",
        "release": "",
    }
    assert [tasks[kind].failures for kind in ids] == [1, 1, 1, 0]
    assert tasks["reject"].state == "dead"
    assert tasks["retry"].state == tasks["release"].state == "scheduled"


def test_a_consumer_that_stops_finishes_its_task_and_gives_back_the_others(client: Client, queue: str) -> None:
    client.push_many(queue, ["a", "b", "c"])
    begun, stopped = threading.Event(), threading.Event()

    @client.consumer(queue, concurrency=1, hold=3)
    def work(_: Task) -> None:
        begun.set()
        stopped.wait()

    with client.start() as running:
        begun.wait()
        running.stop()
        stopped.set()
        (counts,) = running.wait()
    assert counts.acked == 1
    assert counts.unsettled == counts.lost == 0
    assert [(task.state, task.failures) for task in client.tasks(queue)] == [("due", 0), ("due", 0)]


def test_a_task_that_does_not_end_in_time_is_given_back(client: Client, queue: str) -> None:
    id = client.push(queue, "endless")
    begun, end = threading.Event(), threading.Event()

    @client.consumer(queue, drain_timeout=0.01)
    def work(_: Task) -> None:
        begun.set()
        end.wait()

    with client.start():
        begun.wait()
    assert (client.get(id).state, client.get(id).failures) == ("due", 0)
    end.set()


def test_a_consumer_that_the_server_refuses_says_why(client: Client) -> None:
    client.consumer("bad\nname")(print)
    with pytest.raises(z4.FixRequest) as refused:
        client.run()
    assert refused.value.reason == "QUEUE_NAME_INVALID"


def test_all_of_this_works_with_asyncio(server: Server, queue: str) -> None:
    async def main() -> None:
        async with AsyncClient(server.address) as client:
            ids = await client.push_many(queue, [NewTask(number, max_attempts=1) for number in range(20)])
            assert (await client.get(ids[0])).json() == 0
            running: List[Task] = []
            five = asyncio.Event()

            @client.consumer(queue, total=20, concurrency=5)
            async def work(task: Task) -> None:
                running.append(task)
                if len(running) == 5:
                    five.set()
                await five.wait()
                if task.json() == 7:
                    raise ValueError("seven")

            (counts,) = await client.run()
            assert (counts.acked, counts.failed) == (19, 1)
            assert [task.last_error async for task in client.tasks(queue)] == ["ValueError: seven"]
            with pytest.raises(z4.NotFound):
                await client.cancel(ids[0])

    asyncio.run(main())


def test_an_asyncio_consumer_is_cut_off_at_the_end_of_its_time(server: Server, queue: str) -> None:
    async def main() -> None:
        async with AsyncClient(server.address) as client:
            id = await client.push(queue, "endless")
            begun = asyncio.Event()

            @client.consumer(queue, drain_timeout=0.01)
            async def work(_: Task) -> None:
                begun.set()
                await asyncio.Event().wait()

            async with client.start():
                await begun.wait()
            task = await client.get(id)
            assert (task.state, task.failures) == ("due", 0)

    asyncio.run(main())


def test_asyncio_wants_async_functions() -> None:
    with pytest.raises(TypeError, match="not an async function"):
        AsyncClient("localhost").consumer("q")(print)
