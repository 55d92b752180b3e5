"""One `AsyncClient` serves any number of event loops, one after the other or at the same time."""

from __future__ import annotations

import asyncio
import gc
import os
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from typing import Iterator, List

import pytest
from servers import WITHIN, Server, until
from test_processes import run_script

from z4 import AsyncClient, Client


@pytest.fixture
def shared(server: Server, caplog: pytest.LogCaptureFixture) -> Iterator[AsyncClient]:
    """A client that is created before any loop. Its dead address makes it probe the hosts."""
    client = AsyncClient("127.0.0.1:1", server.address, timeout=WITHIN)
    yield client
    asyncio.run(client.close())
    assert [record.getMessage() for record in caplog.get_records("call") if record.name != "z4"] == []


async def push_together(client: AsyncClient, queue: str) -> List[str]:
    return await asyncio.wait_for(asyncio.gather(*(client.push(queue, number) for number in range(10))), WITHIN)


def test_loops_that_come_and_go_leave_nothing_behind(shared: AsyncClient, client: Client, queue: str) -> None:
    loops: weakref.WeakSet[asyncio.AbstractEventLoop] = weakref.WeakSet()

    async def main() -> None:
        loops.add(asyncio.get_running_loop())
        await push_together(shared, queue)

    asyncio.run(main())
    files = len(os.listdir("/dev/fd"))
    for _ in range(19):
        asyncio.run(main())

    until(lambda: gc.collect() >= 0 and not loops, "all loops freed")
    until(lambda: len(os.listdir("/dev/fd")) <= files, "no more open files than after the first loop")
    assert client.queue_stats(queue).due == 200


def test_loops_in_several_threads_push_at_the_same_time(shared: AsyncClient, client: Client, queue: str) -> None:
    all_running = threading.Barrier(3)

    async def main() -> List[str]:
        all_running.wait(WITHIN)
        return [id for _ in range(10) for id in await push_together(shared, queue)]

    with ThreadPoolExecutor(3) as threads:
        ids = [id for some in threads.map(lambda _: asyncio.run(main()), range(3)) for id in some]
    assert len(set(ids)) == client.queue_stats(queue).due == 300


@pytest.mark.parametrize("turns", [1, 2, 5])
def test_a_loop_that_stands_still_during_its_calls_holds_up_no_other(
    shared: AsyncClient, client: Client, queue: str, turns: int
) -> None:
    id = client.push(f"{queue}/never", "x")

    async def begin() -> List[asyncio.Future[object]]:
        calls = [shared.wait(id), *(shared.push(queue, number) for number in range(5))]
        begun = [asyncio.ensure_future(call) for call in calls]
        for _ in range(turns):
            await asyncio.sleep(0)
        return begun

    asyncio.run(shared.get(id))
    stopped = asyncio.new_event_loop()
    begun = stopped.run_until_complete(begin())
    assert len(asyncio.run(push_together(shared, queue))) == 10

    begun[0].cancel()
    stopped.run_until_complete(asyncio.wait(begun))
    stopped.close()
    assert all(call.result() for call in begun[1:])


def test_consumers_run_in_one_loop_after_another(shared: AsyncClient, queue: str) -> None:
    @shared.consumer(queue)
    async def double(task):  # type: ignore[no-untyped-def]
        return task.json() * 2

    async def main(number: int) -> object:
        async with shared.start():
            return (await shared.wait(await shared.push(queue, number, keep=60), timeout=WITHIN)).json()

    assert [asyncio.run(main(number)) for number in (1, 2)] == [2, 4]


FORK = """
import asyncio, os, sys, z4

client = z4.AsyncClient(sys.argv[1])

async def main():
    await asyncio.gather(*(client.push("loops-and-forks", "x") for _ in range(5)))

asyncio.run(main())
child = os.fork()
asyncio.run(main())
asyncio.run(main())
sys.exit(child and os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


def test_parent_and_child_go_on_with_new_loops(server: Server, client: Client) -> None:
    run_script(FORK, server.address)
    assert client.queue_stats("loops-and-forks").due == 25
