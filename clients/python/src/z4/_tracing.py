"""OpenTelemetry spans for pushes and handlers, if the program uses OpenTelemetry.

A push makes a producer span, and writes its W3C trace context into the task's metadata, as `traceparent` and
`tracestate`. The handler runs in a consumer span, which is a child of that one. Names and attributes follow the
semantic conventions for messaging.

We never import OpenTelemetry first. A program that has not imported it pays one look into `sys.modules` for each task.
"""

from __future__ import annotations

import contextlib
import functools
import sys
from typing import TYPE_CHECKING, Any, ContextManager, Dict, Iterator, Mapping, Optional, Sequence

if TYPE_CHECKING:
    from z4.tasks import Task
    from z4.v1 import tasks_pb2 as pb

LABELS_MAX = 64
LABEL_BYTES_MAX = 16 << 10
"""The server's limits for the metadata of a task. Tracing must not make it refuse a task."""
LABEL_BYTES = 640
"""How much the trace context can add to a task: W3C asks for a `tracestate` of at most 512 bytes."""

_NOTHING: ContextManager[Any] = contextlib.nullcontext()


def processing(task: Task) -> ContextManager[Any]:
    """Returns the context in which the handler of a task runs. Let the handler's exception pass through it."""
    tracer = _tracer()
    return _processing(tracer, task) if tracer else _NOTHING


def sending(queue: str, tasks: Sequence[pb.NewTask]) -> ContextManager[Any]:
    """Returns the context in which tasks are pushed, and adds its trace context to them. It gives a span or None."""
    tracer = _tracer()
    return _sending(tracer, queue, tasks) if tracer else _NOTHING


def sent(span: Any, id: str) -> None:
    """Tells the span of `sending` the id of its only task."""
    if span is not None:
        span.set_attribute("messaging.message.id", id)


def _tracer() -> Any:
    """Returns our tracer, or None if the program has not set up tracing."""
    # Another thread may be in the middle of importing the module, and then the function is missing.
    provider = getattr(sys.modules.get("opentelemetry.trace"), "get_tracer_provider", None)
    return _tracer_of(provider()) if provider else None


@functools.lru_cache(maxsize=1)
def _tracer_of(provider: Any) -> Any:
    trace = sys.modules["opentelemetry.trace"]
    is_off = isinstance(provider, (trace.ProxyTracerProvider, trace.NoOpTracerProvider))
    return None if is_off else provider.get_tracer("z4")


@functools.lru_cache(maxsize=1)
def _propagator() -> Any:
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator  # noqa: PLC0415

    return TraceContextTextMapPropagator()


@contextlib.contextmanager
def _processing(tracer: Any, task: Task) -> Iterator[None]:
    trace = sys.modules["opentelemetry.trace"]
    # This is an empty context if the task has none, so the span is never a child of whatever started the consumer.
    context = _propagator().extract(task.metadata)
    producer = trace.get_current_span(context).get_span_context()
    links = [trace.Link(producer)] if producer.is_valid else []
    attributes = {"messaging.message.id": task.id, "messaging.z4.deliveries": task.deliveries}
    with _span(tracer, "process", task.queue, attributes, kind=trace.SpanKind.CONSUMER, context=context, links=links):
        yield


@contextlib.contextmanager
def _sending(tracer: Any, queue: str, tasks: Sequence[pb.NewTask]) -> Iterator[Any]:
    trace = sys.modules["opentelemetry.trace"]
    attributes = {"messaging.batch.message_count": len(tasks)} if len(tasks) > 1 else {}
    with _span(tracer, "send", queue, attributes, kind=trace.SpanKind.PRODUCER) as span:
        labels: Dict[str, str] = {}
        _propagator().inject(labels)
        for task in tasks:
            # A context that the program has given stays.
            if "traceparent" not in task.metadata and _fits(task.metadata, labels):
                task.metadata.update(labels)
        yield span


@contextlib.contextmanager
def _span(tracer: Any, operation: str, queue: str, attributes: Mapping[str, Any], **more: Any) -> Iterator[Any]:
    attributes = {
        "messaging.system": "z4",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": queue,
        **attributes,
    }
    with tracer.start_as_current_span(
        f"{operation} {queue}", attributes=attributes, record_exception=False, set_status_on_exception=False, **more
    ) as span:
        try:
            yield span
        except BaseException as error:
            kind = _error_type(error)
            if kind:
                span.set_attribute("error.type", kind)
                span.set_status(sys.modules["opentelemetry.trace"].StatusCode.ERROR, kind)
                # The exception's `__str__` may fail, and that must not replace the exception.
                with contextlib.suppress(Exception):
                    span.record_exception(error)
            raise


def _error_type(error: BaseException) -> Optional[str]:
    """Returns the name of an exception, or None if it is no failure."""
    from z4 import Release  # noqa: PLC0415 (the consumers import this module)

    if isinstance(error, Release):
        return None
    kind = type(error)
    return kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"


def _fits(own: Mapping[str, str], more: Mapping[str, str]) -> bool:
    if not own:
        return True
    pairs = [*own.items(), *more.items()]
    return len(pairs) <= LABELS_MAX and sum(len((key + value).encode()) for key, value in pairs) <= LABEL_BYTES_MAX
