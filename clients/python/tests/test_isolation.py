"""What surrounds each call of a handler: a clean context, middleware, and reports to Sentry."""

import asyncio
import contextlib
import contextvars
import decimal
from typing import Any, AsyncIterator, Iterator, List

import pytest
import sentry_sdk
from sentry_sdk.transport import Transport
from servers import WITHIN, Server, until
from workers import both_clients, consuming

import z4
from z4 import AsyncClient, Client, NewTask, Task
from z4.testing import run_handler

tenant: contextvars.ContextVar[str] = contextvars.ContextVar("tenant", default="nobody")


@both_clients
def test_each_task_starts_with_a_clean_context(client: Client, server: Server, queue: str, kind: str) -> None:
    seen: List[str] = []

    def work(task: Task) -> None:
        seen.append(tenant.get())
        tenant.set(task.id)

    client.push_many(queue, range(100))
    with consuming(server.address, kind, queue, work, concurrency=1):
        until(lambda: len(seen) == 100, "all tasks")
    assert set(seen) == {"nobody"}


def test_async_tasks_do_not_share_the_decimal_context_that_they_inherit() -> None:
    async def work(_: Task) -> int:
        before, decimal.getcontext().prec = decimal.getcontext().prec, 3
        return before

    with decimal.localcontext():
        assert [run_handler(work).result.json() for _ in range(2)] == [28, 28]


@both_clients
@pytest.mark.parametrize("returned", [z4.Retry(3600), z4.Retry, ValueError("no")], ids=repr)
def test_an_exception_that_is_returned_counts_as_raised(
    client: Client, server: Server, queue: str, kind: str, returned: Any
) -> None:
    id = client.push("returned/" + kind, "", retry=z4.RetryPolicy(initial_delay=3600), request_id=queue)
    with consuming(server.address, kind, "returned/" + kind, lambda _: returned):
        until(lambda: client.get(id).failures, "the failure")
    assert client.get(id).state == "scheduled"


@pytest.fixture
def sentry_events() -> Iterator[List[Any]]:
    events: List[Any] = []

    class Recorder(Transport):
        def capture_envelope(self, envelope: Any) -> None:
            events.extend(filter(None, [envelope.get_event()]))

    sentry_sdk.init("http://key@localhost/1", transport=Recorder, auto_enabling_integrations=False)
    yield events
    sentry_sdk.get_client().close()
    sentry_sdk.get_global_scope().set_client(None)


@both_clients
def test_sentry_gets_failures_and_deaths(
    client: Client, server: Server, queue: str, kind: str, sentry_events: List[Any]
) -> None:
    raised = {
        "bug": KeyError("bug"),
        "rejected": z4.Reject("rejected"),
        "retried": z4.Retry(3600),
        "released": z4.Release(3600),
        "exhausted": z4.Retry(reason=TimeoutError("exhausted")),
    }

    def work(task: Task) -> None:
        sentry_sdk.set_tag(task.text, "seen")
        raise raised[task.text]

    later = z4.RetryPolicy(initial_delay=3600)
    tasks = [NewTask(name, type=name, retry=later, max_attempts=1 if name == "exhausted" else 2) for name in raised]
    client.push_many(queue, tasks)
    with consuming(server.address, kind, queue, work, concurrency=1):
        until(lambda: all(task.state in ("scheduled", "dead") for task in client.tasks(queue)), "all attempts")

    errors = {event["tags"]["z4.type"]: event["exception"]["values"][-1]["type"] for event in sentry_events}
    assert errors == {"bug": "KeyError", "rejected": "Reject", "exhausted": "TimeoutError"}
    for event in sentry_events:
        assert event["tags"].keys() & raised.keys() == {event["tags"]["z4.type"]}, "a tag has leaked"


def test_middleware_surrounds_handlers_in_order(client: Client, queue: str) -> None:
    steps: List[str] = []

    @client.middleware
    def outer(task: Task) -> Iterator[None]:
        tenant.set(task.group)
        yield
        steps.append("outer ends")

    @client.middleware
    @contextlib.contextmanager
    def inner(task: Task) -> Iterator[None]:
        yield
        steps.append("inner ends")

    client.consumer(queue)(lambda _: f"{tenant.get()} in {z4.current_task().queue}")
    with client.start():
        assert client.push_and_wait(queue, "", group="acme", timeout=WITHIN).text == f"acme in {queue}"
    assert steps == ["inner ends", "outer ends"]


def swallows(task: Task) -> Iterator[None]:
    with contextlib.suppress(Exception):
        yield


def skips(task: Task) -> Iterator[None]:
    if task.group:
        yield


def translates(task: Task) -> Iterator[None]:
    try:
        yield
    except ZeroDivisionError as error:
        raise z4.Reject("translated") from error


@pytest.mark.parametrize(
    ("middleware", "error"),
    [
        (swallows, "ZeroDivisionError"),
        (skips, "didn't yield"),
        (lambda task: None, "must yield once"),
        (translates, "translated"),
    ],
)
def test_middleware_cannot_make_a_task_succeed(client: Client, middleware: Any, error: str) -> None:
    client.middleware(middleware)
    client.consumer("middleware")(lambda _: 1 / 0)
    with client.start(), pytest.raises(z4.TaskFailed, match=error):
        client.push_and_wait("middleware", "", max_attempts=1, timeout=WITHIN)


def test_async_handlers_take_both_kinds_of_middleware(client: Client, server: Server, queue: str) -> None:
    async def sets_tenant(task: Task) -> AsyncIterator[None]:
        tenant.set("acme")
        with contextlib.suppress(Exception):
            yield

    async def work(task: Task) -> str:
        return f"{tenant.get()} {1 // task.json()}"

    async def main() -> None:
        async with AsyncClient(server.address) as worker:
            worker.middleware(translates)
            worker.middleware(sets_tenant)
            worker.consumer(queue)(work)
            async with worker.start():
                assert (await worker.push_and_wait(queue, 1, timeout=WITHIN)).text == "acme 1"
                with pytest.raises(z4.TaskFailed, match="translated"):
                    await worker.push_and_wait(queue, 0, timeout=WITHIN)

    asyncio.run(main())

    client.middleware(sets_tenant)
    client.consumer(queue)(lambda _: None)
    with pytest.raises(z4.FixRequest, match="is async"):
        client.start()
