"""Faults that users have found: tasks that vanished without an error, and streams that broke."""

import asyncio
import contextlib
import functools
import signal
from concurrent.futures import Future
from pathlib import Path
from typing import Any, Callable, Iterator, List

import grpc
import pytest
from servers import WITHIN, Server, until

from z4 import AsyncClient, Client, DistributedDict, FixRequest, Task, TryAgain
from z4.errors import CheckFirst, _without_reason
from z4.v1 import tasks_pb2 as pb


async def coroutine(task: Task) -> None:
    pass


def generator(task: Task) -> Iterator[None]:
    yield


async def async_generator(task: Task) -> Any:
    yield


class AsyncCallable:
    async def __call__(self, task: Task) -> None:
        pass


@pytest.mark.parametrize(
    "function", [coroutine, generator, async_generator, functools.partial(coroutine), AsyncCallable()]
)
def test_a_function_whose_body_would_not_run_is_refused(function: Any) -> None:
    with pytest.raises(TypeError, match="would not run it"):
        Client().consumer("q")(function)


@pytest.mark.parametrize(
    "lazy",
    [
        coroutine,
        generator,
        async_generator,
        contextlib.contextmanager(generator),
        lambda _: Future(),
        lambda _: map(print, "a"),
        lambda task: {"sent": [coroutine(task)]},
        lambda task: functools.partial(print, task),
    ],
)
def test_work_that_is_still_to_be_done_is_never_acknowledged(server: Server, lazy: Callable[[Task], Any]) -> None:
    queue = f"lazy-{id(lazy)}"

    async def forgets_to_await(task: Task) -> Any:
        return lazy(task)

    async def main() -> None:
        async with AsyncClient(server.address) as client:
            client.consumer(queue)(forgets_to_await)
            await client.start().wait()

    with Client(server.address) as client:
        client.push_many(queue, ["a", "b", "c"])
        # The lambda hides what kind of function it is.
        client.consumer(queue)(lambda task: lazy(task))  # noqa: PLW0108
        for run in (lambda: client.start().wait(), lambda: asyncio.run(main())):
            with pytest.raises(FixRequest, match="was released"):
                run()
            assert [(task.state, task.failures) for task in client.tasks(queue)] == [("due", 0)] * 3


def test_a_dictionary_talks_only_to_the_cluster_that_it_met_first(program: Path, tmp_path: Path) -> None:
    first = Server(program, tmp_path / "first", "a")
    d = DistributedDict(first.address)
    try:
        DistributedDict(first.address, timeout=WITHIN)["key"] = 1
        assert d["key"] == 1
    finally:
        first.kill()
    second = Server(program, tmp_path / "second", "a", Z4_SERVICE_PORT=str(first.port))
    try:
        other = DistributedDict(second.address, timeout=WITHIN)
        other["key"] = 2
        with pytest.raises(TryAgain, match="a different cluster"):
            d["key"] = 3
        assert other["key"] == 2
    finally:
        second.kill()


def test_clients_take_lists_of_addresses_and_skip_names_that_they_cannot_resolve(server: Server) -> None:
    for addresses in (["nowhere.invalid:1", server.address], f"127.0.0.1:1, {server.address}"):
        Client(addresses).push("lists", "a")
        d = DistributedDict(addresses, name="lists")
        d["key"] = 1
        assert d.pop("key") == 1
    with pytest.raises(TryAgain, match="cannot reach"):
        DistributedDict("nowhere.invalid", timeout=4)["key"] = 1


def test_hosts_tell_clients_the_address_that_is_for_them(program: Path, tmp_path: Path) -> None:
    server = Server(program, tmp_path / "a", "a", Z4_CLIENT_ADVERTISE_ADDR="outside:7")
    try:
        with Client(server.address) as client:
            known = client._cluster.endpoints
            until(lambda: client.push("q", "a") and known._find("outside:7"), "the address learned")
    finally:
        server.kill()


def test_a_stock_client_can_push_small_requests_without_waiting(server: Server) -> None:
    def requests() -> Iterator[pb.PushRequest]:
        for seq in range(3_000):
            # Python sends so slowly that a running server never has many unread frames. So it stands still for a
            # thousand requests, which all fit into the window of the stream.
            if seq == 1:
                server.freeze()
            elif seq == 1_000:
                server.thaw()
            yield pb.PushRequest(seq=seq, queue="stock", tasks=[pb.NewTask(payload=b"x")])

    with grpc.insecure_channel(server.address) as channel:
        push = channel.stream_stream("/z4.v1.Tasks/Push", pb.PushRequest.SerializeToString, pb.PushReply.FromString)
        try:
            ids: List[str] = [id for reply in push(requests(), timeout=2 * WITHIN) for id in reply.ids]
        finally:
            server.process.send_signal(signal.SIGCONT)
    assert len(set(ids)) == 3_000


@pytest.mark.parametrize("code", [grpc.StatusCode.INTERNAL, grpc.StatusCode.UNKNOWN])
def test_a_stream_that_was_reset_counts_as_a_broken_connection(code: grpc.StatusCode) -> None:
    assert isinstance(_without_reason(code, "Received RST_STREAM with error code 2", "a:1"), CheckFirst)
