"""One `AsyncClient` serves any number of event loops, one after the other or at the same time."""

from __future__ import annotations

import asyncio
import gc
import os
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Iterator, List

import grpc
import pytest
from servers import WITHIN, Server, until
from test_processes import run_script

from z4 import AsyncClient, CheckFirst, Client, _cluster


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


class Interceptor(grpc.UnaryUnaryClientInterceptor):
    """Waits for each answer, as those of Sentry and OpenTelemetry do. It notes the threads that it has blocked."""

    def __init__(self) -> None:
        self.threads: List[threading.Thread] = []

    def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        self.threads.append(threading.current_thread())
        call = continuation(details, request)
        call.code()
        return call


def test_an_interceptor_does_not_block_the_loop(server: Server, queue: str, monkeypatch: pytest.MonkeyPatch) -> None:
    interceptor, plain = Interceptor(), grpc.insecure_channel
    monkeypatch.setattr(grpc, "insecure_channel", lambda *given: grpc.intercept_channel(plain(*given), interceptor))

    async def main() -> None:
        async with AsyncClient(server.address) as client:
            await push_together(client, queue)

    asyncio.run(main())
    assert interceptor.threads
    assert threading.current_thread() not in interceptor.threads


ABANDON = """
import asyncio, faulthandler, gc, logging, os, sys, threading, time, weakref, z4
from z4 import _batching

faulthandler.dump_traceback_later(float(sys.argv[2]), exit=True)
# asyncio itself complains about the abandoned tasks.
logging.disable()
client, errors, loops = z4.AsyncClient(sys.argv[1]), [], weakref.WeakSet()
sys.unraisablehook = lambda unraisable: errors.append(repr(unraisable.exc_value))

async def begin():
    loops.add(asyncio.get_running_loop())
    for _ in range(3):
        asyncio.ensure_future(client.push("abandoned", "x"))
    await asyncio.sleep(0)

def lane_after_collection(lane=_batching._Lane):
    while len(loops) > 0:
        gc.collect()
    return lane()

gc.disable()
loop = asyncio.new_event_loop()
loop.run_until_complete(begin())
loop.close()
del loop

# The collector can run at any allocation, also in the middle of the batcher.
_batching._Lane = lane_after_collection
asyncio.run(client.push("abandoned", "x"))
assert not errors, errors
"""


def test_a_loop_that_is_closed_during_its_pushes_is_freed_quietly(server: Server) -> None:
    run_script(ABANDON, server.address, str(WITHIN / 2))


@pytest.mark.parametrize("uses_grpc", [True, False])
def test_close_ends_the_calls_in_flight(
    server: Server, queue: str, monkeypatch: pytest.MonkeyPatch, uses_grpc: bool
) -> None:
    monkeypatch.setattr(_cluster.forking, "use_grpc", lambda: uses_grpc)

    async def main() -> None:
        client = AsyncClient(server.address)
        id = await client.push(queue, "x")
        waiting = asyncio.ensure_future(client.wait(id))
        await client.get(id)
        await client.close()

        await client.cancel(id)
        with pytest.raises(CheckFirst, match="closed"):
            await waiting
        await client.close()

    asyncio.run(main())


@pytest.mark.parametrize("is_answered", [True, False])
def test_a_push_that_meets_a_close_returns_its_id_or_names_its_request_id(
    server: Server, queue: str, monkeypatch: pytest.MonkeyPatch, is_answered: bool
) -> None:
    client, send = AsyncClient(server.address), _cluster.AsyncCluster._send

    async def send_and_close(*arguments: Any) -> Any:
        answer = await send(*arguments)
        await client.close()
        return answer if is_answered else CheckFirst("the answer was lost")

    monkeypatch.setattr(_cluster.AsyncCluster, "_send", send_and_close)
    if is_answered:
        assert asyncio.run(client.push(queue, "x"))
    else:
        with pytest.raises(CheckFirst, match="request_id="):
            asyncio.run(client.push(queue, "x"))


def test_close_ends_a_call_that_waits_for_its_next_attempt() -> None:
    async def main() -> None:
        client = AsyncClient("127.0.0.1:1")
        pausing = asyncio.ensure_future(client._cluster.run(step for step in [_cluster.Pause(3600)]))
        await asyncio.sleep(0)
        await client.close()
        with pytest.raises(CheckFirst, match="closed"):
            await asyncio.wait_for(pausing, WITHIN)

    asyncio.run(main())


@pytest.mark.parametrize("is_async", [True, False])
def test_a_call_survives_a_channel_that_another_thread_has_just_closed(
    server: Server, queue: str, monkeypatch: pytest.MonkeyPatch, is_async: bool
) -> None:
    client: Any = (AsyncClient if is_async else Client)(server.address)

    def close_first(channel: Any, method: Any) -> Any:
        monkeypatch.undo()
        client._cluster.close_channels()
        return _cluster._unary(channel, method)

    monkeypatch.setattr(_cluster, "_unary", close_first)
    pushed = client.push(queue, "x")
    assert asyncio.run(pushed) if is_async else pushed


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
