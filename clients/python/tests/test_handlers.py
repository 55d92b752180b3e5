"""What a function can raise, return and be told, and pools with several queues. All through a real server."""

import asyncio
import builtins
import contextlib
import copy
import math
import pickle
import threading
from datetime import datetime, timedelta, timezone
from typing import Any, Dict, List, Optional, Tuple

import pytest
from servers import WITHIN, Server, until
from workers import both_clients, consuming

import z4
from z4 import AsyncClient, Client, NewTask, Task


class Mute(Exception):
    def __str__(self) -> str:
        raise SystemExit


class Forgetful(z4.Retry):
    def __init__(self) -> None:
        pass


class Hostile(dict):
    def items(self) -> Any:
        raise KeyboardInterrupt


def nested(depth: int) -> Any:
    value: Any = []
    for _ in range(depth):
        value = [value]
    return value


HOUR, YEAR = 3600, 365 * 24 * 3600
LOOP: List[Any] = []
LOOP.append(LOOP)

RAISED: List[Tuple[BaseException, str, Optional[float]]] = [
    (z4.Retry(60, OSError("busy")), "OSError: busy", 60),
    (z4.Retry(60, 429), "429", 60),
    (z4.Retry(60, None), "", 60),
    (z4.Retry(60, Mute()), "Mute: (its text cannot be shown)", 60),
    (z4.Retry(timedelta(minutes=2), "\udc80"), "?", 120),
    (z4.Retry(reason="later"), "later", HOUR),
    (z4.Retry(-5), "", 0),
    (z4.Retry(math.inf), "", 10 * YEAR),
    (z4.Retry(10**400), "", 10 * YEAR),
    (z4.Retry(math.nan), "the time of Retry must be a number", HOUR),
    (z4.Retry("soon", "busy"), "Retry: busy (the time of Retry must be a number", HOUR),
    (z4.Retry(60, slow_group=timedelta(days=3)), "", 60),
    (z4.Retry(60, slow_group="long"), "slow_group must be a number", HOUR),
    (Forgetful(), "Forgetful", HOUR),
    (z4.Release("soon"), "the time of Release must be a number", HOUR),
    (z4.Reject(Mute()), "(its text cannot be shown)", None),
    (z4.Reject(KeyError("a")), "'a'", None),
    (Mute(), "Mute: (its text cannot be shown)", HOUR),
    (ValueError("\ud800\0" + "ä" * 10_000_000), "ValueError: ?\0ää", HOUR),
    (SystemExit(3), "SystemExit: 3", HOUR),
    (KeyboardInterrupt(), "KeyboardInterrupt", HOUR),
    (GeneratorExit(), "GeneratorExit", HOUR),
    (StopIteration(), "StopIteration", HOUR),
    (asyncio.CancelledError(), "CancelledError", HOUR),
    (BaseException("base"), "BaseException: base", HOUR),
    (MemoryError(), "MemoryError", HOUR),
    (z4.Denied("of another call"), "Denied: of another call", HOUR),
]
"""What is raised, a part of the stored error, and after how many seconds the task is tried again, if at all."""

if GROUP := getattr(builtins, "BaseExceptionGroup", None):
    RAISED += [
        (GROUP("", [ValueError("a"), GROUP("", [SystemExit("b"), z4.Reject()])]), "ValueError: a; SystemExit: b", HOUR),
        (GROUP("", [z4.Reject("never")]), "never", None),
    ]

NOT_STORABLE = [object(), {1, 2}, b"x" * 70_000, "\ud800", {(1, 2): 3}, LOOP, nested(100_000), Hostile(a=1)]


def is_settled(client: Client, queue: str) -> bool:
    return not any(task.state in ("due", "leased") for task in client.tasks(queue))


@both_clients
def test_whatever_a_function_raises_fails_its_task(client: Client, server: Server, queue: str, kind: str) -> None:
    policy = z4.RetryPolicy(initial=HOUR, jitter=0)
    ids = client.push_many(queue, [NewTask(at, retry=policy, group=str(at)) for at in range(len(RAISED))])

    def work(task: Task) -> None:
        raise RAISED[task.json()][0] if task.deliveries == 1 else z4.Release(YEAR)

    with consuming(server.address, kind, queue, work, concurrency=1) as stop:
        until(lambda: is_settled(client, queue), "all tasks settled")
        assert (stop().failed, stop().lost) == (len(RAISED), 0)
    for id, (error, text, seconds) in zip(ids, RAISED):
        task = client.get(id)
        assert (task.failures, task.state == "dead") == (1, seconds is None), type(error)
        assert text in task.last_error
        if seconds is not None:
            assert task.next_try
            assert abs((task.next_try - datetime.now(timezone.utc)).total_seconds() - (seconds or YEAR)) < 30, text


@both_clients
def test_a_result_that_cannot_be_stored_makes_its_task_dead(
    client: Client, server: Server, queue: str, kind: str
) -> None:
    client.push_many(queue, range(len(NOT_STORABLE)))
    with consuming(server.address, kind, queue, lambda task: NOT_STORABLE[task.json()]):
        until(lambda: is_settled(client, queue), "all tasks settled")
    dead = list(client.tasks(queue, "dead"))
    assert len(dead) == len(NOT_STORABLE)
    assert all(task.last_error.startswith("the handler succeeded, but its result cannot be stored") for task in dead)


@both_clients
def test_many_large_results_fit_into_the_stream(client: Client, server: Server, queue: str, kind: str) -> None:
    ids = client.push_many(queue, [NewTask("a", keep=600)] * 300)
    with consuming(server.address, kind, queue, lambda _: b"x" * 65_536, concurrency=300) as stop:
        until(lambda: is_settled(client, queue), "all tasks settled")
        assert stop().acked == 300
    assert len(client.get(ids[-1]).result) == 65_536


@both_clients
def test_a_function_is_told_why_to_stop(client: Client, server: Server, queue: str, kind: str) -> None:
    told: Dict[str, Tuple[Optional[str], bool]] = {}
    begun: List[str] = []

    def work(task: Task) -> None:
        begun.append(task.id)
        told[task.id] = (task.wait_for_stop(), False)
        raise z4.Release() if task.stop_reason == "stopping" else ValueError("not reported")

    async def work_async(task: Task) -> None:
        begun.append(task.id)
        try:
            told[task.id] = (await task.stopped(), False)
        except asyncio.CancelledError:
            told[task.id] = (task.stop_reason, True)
            raise
        raise z4.Release()

    with consuming(server.address, kind, queue, work if kind == "threads" else work_async) as stop:
        ids = {"cancelled": client.push(queue, "a"), "stopping": client.push(queue, "b")}
        until(lambda: len(begun) == 2, "both begun")
        ids["expired"] = client.push(queue, "c", ttl=2)
        ids["time_limit"] = client.push(queue, "d", time_limit=1, max_attempts=1)
        client.cancel(ids["cancelled"])
        until(lambda: len(told) == 3, "three functions told")
        assert stop() == z4.Counts(delivered=4, released=1, lost=3)
    assert told == {id: (why, kind == "asyncio" and why != "stopping") for why, id in ids.items()}
    assert "time limit" in client.get(ids["time_limit"]).last_error


@both_clients
def test_a_function_that_ignores_its_time_limit_loses_its_slot(
    client: Client, server: Server, queue: str, kind: str
) -> None:
    client.push(queue, "hangs", time_limit=1, max_attempts=1)
    client.push(queue, "next")
    end = threading.Event()

    def work(task: Task) -> None:
        end.wait(WITHIN if task.text == "hangs" else 0)

    async def work_async(task: Task) -> None:
        while task.text == "hangs" and not end.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(0.01)

    with consuming(server.address, kind, queue, work if kind == "threads" else work_async, concurrency=1):
        until(lambda: [task.state for task in client.tasks(queue)] == ["dead"], "the next task done")
        end.set()


def test_a_function_that_ignores_a_cancel_loses_its_slot_after_its_time_limit(
    client: Client, server: Server, queue: str
) -> None:
    client.push(queue, "hangs", time_limit=2, max_attempts=1)
    client.push(queue, "next")
    next_has_run, end = threading.Event(), threading.Event()

    def work(task: Task) -> None:
        if task.text == "next":
            return next_has_run.set()
        client.cancel(task.id)
        end.wait(2 * WITHIN)

    with consuming(server.address, "threads", queue, work, concurrency=1):
        until(next_has_run.is_set, "the next task begun")
        end.set()


@both_clients
def test_progress_is_shown_and_the_latest_wins(client: Client, server: Server, queue: str, kind: str) -> None:
    id = client.push(queue, "a")

    def work(task: Task) -> None:
        for step in range(10_000):
            task.progress(f"step {step}")
        until(lambda: client.get(id).progress == "step 9999", "the last report")
        assert pickle.loads(pickle.dumps(task)) == copy.copy(task) == task
        assert task.created_at == client.get(id).created_at
        task.progress("\ud800" + "ä" * 2000)
        raise z4.Reject("enough")

    async def work_async(task: Task) -> None:
        await asyncio.to_thread(work, task)

    with consuming(server.address, kind, queue, work if kind == "threads" else work_async):
        until(lambda: client.get(id).state == "dead", "the end of the task")
    assert (client.get(id).last_error, client.get(id).progress) == ("enough", "?" + "ä" * 511)


@both_clients
def test_a_pattern_follows_the_queues_that_exist(client: Client, server: Server, queue: str, kind: str) -> None:
    begun: List[str] = []
    client.push(f"{queue}-other", "x")
    client.push(f"{queue}/a", "x")
    with consuming(server.address, kind, f"{queue}/*", lambda task: begun.append(task.queue), name="w"):
        until(lambda: begun, "the first task")
        client.push(f"{queue}/b/c", "x")
        until(lambda: len(begun) == 2 and is_settled(client, f"{queue}/a"), "the task of the new queue")
        client.delete_queue(f"{queue}/a")
        until(lambda: [each.queue for each in client.consumers() if queue in each.queue] == begun[1:], "one stream")
    assert begun == [f"{queue}/a", f"{queue}/b/c"]


@pytest.mark.parametrize(
    ("queues", "options", "named"),
    [
        (7, {}, "queue cannot be 7"),
        ({"a", "b"}, {}, "give a name"),
        ([], {}, "at least one queue"),
        (["a", "a"], {}, "only once"),
        ("mail*", {}, "a pattern is"),
        ("*/a/*", {}, "a pattern is"),
        ({"a": 0}, {}, r"queue\[.a.\] cannot be 0"),
        ("a", {"concurrency": "4"}, "concurrency"),
        ("a", {"total": -1}, "total"),
        ("a", {"lease": 0}, "lease"),
        ("a", {"drain_timeout": math.nan}, "drain_timeout"),
        ("a", {"name": 7}, "name"),
    ],
)
def test_wrong_options_are_named(queues: Any, options: Dict[str, Any], named: str) -> None:
    with pytest.raises(z4.FixRequest, match=named):
        Client().consumer(queues, **options)


@pytest.mark.parametrize("how", ["cancel", "forget"])
def test_the_end_of_an_event_loop_is_not_the_fault_of_a_task(
    client: Client, server: Server, queue: str, how: str
) -> None:
    id = client.push(queue, "a")

    async def main() -> None:
        own, begun = AsyncClient(server.address), asyncio.Event()

        @own.consumer(queue)
        async def work(_: Task) -> None:
            begun.set()
            await asyncio.Event().wait()

        running = asyncio.ensure_future(own.run())
        await begun.wait()
        if how == "cancel":
            running.cancel()
            await asyncio.wait([running])

    asyncio.run(main())
    until(lambda: client.get(id).state != "leased", "the end of the lease")
    assert (client.get(id).state, client.get(id).failures) == ("due", 0)
