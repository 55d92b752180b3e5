"""Spans for pushes and handlers, with the real OpenTelemetry SDK and a real server."""

import asyncio
import subprocess
import sys
from typing import Dict, Iterator, List

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from servers import Server

import z4
from z4 import AsyncClient, Client, NewTask

PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


@pytest.fixture
def spans(monkeypatch: pytest.MonkeyPatch) -> Iterator[InMemorySpanExporter]:
    """Turns tracing on for one test. `set_tracer_provider` would do it for all later ones."""
    exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)
    yield exporter
    provider.shutdown()


def named(spans: InMemorySpanExporter) -> Dict[str, ReadableSpan]:
    return {span.name.split()[0]: span for span in spans.get_finished_spans()}


def check_one_trace(spans: InMemorySpanExporter, queue: str, id: str) -> None:
    chain = [named(spans)[name] for name in ("request", "send", "process", "inner")]
    assert [span.parent and span.parent.span_id for span in chain[1:]] == [span.context.span_id for span in chain[:-1]]
    assert len({span.context.trace_id for span in chain}) == 1
    for span, operation, kind in ((chain[1], "send", "PRODUCER"), (chain[2], "process", "CONSUMER")):
        assert (span.name, span.kind.name, span.status.is_ok) == (f"{operation} {queue}", kind, True)
        assert dict(span.attributes or {}).items() >= {
            ("messaging.system", "z4"),
            ("messaging.operation.type", operation),
            ("messaging.destination.name", queue),
            ("messaging.message.id", id),
        }
    assert [link.context.span_id for link in chain[2].links] == [chain[1].context.span_id]


def test_a_trace_goes_from_the_push_to_the_handler(server: Server, queue: str, spans: InMemorySpanExporter) -> None:
    tracer = trace.get_tracer("test")
    with Client(server.address) as client:
        with tracer.start_as_current_span("request"):
            id = client.push(queue, "x")
        client.consumer(queue, total=1)(lambda task: tracer.start_span("inner").end())
        client.start().wait()
    check_one_trace(spans, queue, id)


def test_the_same_with_asyncio(server: Server, queue: str, spans: InMemorySpanExporter) -> None:
    tracer = trace.get_tracer("test")

    async def main() -> str:
        async with AsyncClient(server.address) as client:
            with tracer.start_as_current_span("request") as request:
                id = await client.push(queue, "x")
                assert trace.get_current_span() is request

            @client.consumer(queue, total=1)
            async def handle(task: z4.Task) -> None:
                await asyncio.sleep(0)
                tracer.start_span("inner").end()

            await client.start().wait()
            return id

    check_one_trace(spans, queue, asyncio.run(main()))


def test_a_cancelled_push_ends_its_span(spans: InMemorySpanExporter, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with AsyncClient("localhost:1") as client:
            pushing = asyncio.ensure_future(client.push("q", "x"))
            await asyncio.sleep(0)
            pushing.cancel()
            await asyncio.wait([pushing])
            assert list(named(spans)) == ["send"]

    asyncio.run(main())
    assert not caplog.records


def test_failures_are_errors_but_a_release_is_not(client: Client, queue: str, spans: InMemorySpanExporter) -> None:
    raised: List[Exception] = [KeyError("k"), z4.Release()]
    client.push(queue, "x", key="k")
    with pytest.raises(z4.AlreadyExists):
        client.push(queue, "x", key="k")

    @client.consumer(queue, total=2)
    def fail(task: z4.Task) -> None:
        raise raised.pop()

    client.start().wait()
    found = [((span.attributes or {}).get("error.type"), span.status.is_ok) for span in spans.get_finished_spans()]
    assert found == [(None, True), ("z4.errors.AlreadyExists", False), (None, True), ("KeyError", False)]


def test_tracing_leaves_the_labels_of_a_program_alone(client: Client, queue: str, spans: InMemorySpanExporter) -> None:
    full = {str(n): "" for n in range(64)}
    tasks = [NewTask("own", metadata={"traceparent": PARENT}), NewTask("full", metadata=full), NewTask("plain")]
    own, crowded, plain = (client.get(id).metadata for id in client.push_many(queue, tasks))
    span = named(spans)["send"]
    assert (own, crowded) == ({"traceparent": PARENT}, full)
    assert f"{span.context.span_id:016x}" in plain["traceparent"]
    assert (span.attributes or {})["messaging.batch.message_count"] == 3
    assert not tasks[2].to_pb().metadata, "the same object can be pushed in another trace"


def test_without_a_provider_tasks_get_no_labels(client: Client, queue: str) -> None:
    assert client.get(client.push(queue, "x")).metadata == {}


def test_opentelemetry_is_not_imported_for_us(server: Server, queue: str) -> None:
    program = f"""
import sys, z4
client = z4.Client({server.address!r})
client.push({queue!r}, "x")
client.consumer({queue!r}, total=1)(lambda task: None)
client.run()
assert not [name for name in sys.modules if name.startswith("opentelemetry")]
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_follow_ups_and_callbacks_continue_the_trace(spans: InMemorySpanExporter, client: Client, queue: str) -> None:
    traces = []

    @client.consumer(queue, total=3)
    def handle(task: z4.Task) -> None:
        traces.append(trace.get_current_span().get_span_context().trace_id)
        if task.text == "first":
            task.follow_up(queue, "second")

    client.open_batch(queue, tasks=[z4.FollowUp(queue, "first")], on_end=z4.FollowUp(queue, "end"), close=True)
    client.run()
    assert traces == [traces[0]] * 3
