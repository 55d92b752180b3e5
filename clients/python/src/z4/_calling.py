"""Calls a handler for one task, inside its span, its Sentry scope and the program's middleware.

Middleware is a context manager, or a generator that yields once, and not a function that calls the next one. So it
cannot forget to wait for the handler or to return its result, and the same middleware serves sync and async handlers.

Invariant: a task is done only if its handler has returned. Middleware can replace an exception, but not swallow it.
"""

from __future__ import annotations

import contextlib
import contextvars
import decimal
import inspect
from typing import Any, AsyncContextManager, AsyncIterator, Callable, ContextManager, Iterator, Sequence, TypeVar, Union

from z4 import _check as check
from z4._sentry import reporting
from z4._tracing import processing
from z4._verdicts import Reject, Release, Retry
from z4.tasks import Task

Function = Callable[[Task], Any]
Middleware = Callable[[Task], Union[Iterator[Any], AsyncIterator[Any], ContextManager[Any], AsyncContextManager[Any]]]
"""A generator function that yields once, where the handler runs, or a function that returns a context manager."""
AnyMiddleware = TypeVar("AnyMiddleware", bound=Middleware)

_current: contextvars.ContextVar[Task] = contextvars.ContextVar("z4.current_task")


def current_task() -> Task:
    """Returns the task whose handler is running, for its `id`, `progress`, `log`, `stop_reason` and so on."""
    task = _current.get(None)
    if task is None:
        remedy = "in a test, use z4.testing.run_handler; in a new thread, pass the task as an argument"
        raise check.refuse(f"no task is running here; {remedy}")
    return task


def call(function: Function, task: Task) -> Any:
    """Returns what a handler returns. The task gets an empty context, whatever the one before it has left behind."""
    return contextvars.Context().run(_call, function, task)


def _call(function: Function, task: Task) -> Any:
    _current.set(task)
    with processing(task), reporting(task):
        return _raise_if_error(function(task))


async def call_async(function: Function, task: Task) -> Any:
    """Does the same as `call` for an async handler. Run it as an asyncio task of its own, which has its own context."""
    _current.set(task)
    # The context is a shallow copy, and `decimal` keeps a mutable object there that all tasks would share.
    decimal.setcontext(decimal.getcontext().copy())
    with processing(task), reporting(task):
        return _raise_if_error(await function(task))


def _raise_if_error(result: Any) -> Any:
    """Treats `return Retry()` as the `raise` that was meant."""
    is_verdict_class = result is Retry or result is Reject or result is Release
    if is_verdict_class or isinstance(result, BaseException):
        raise result
    return result


def with_middleware(function: Function, middleware: Sequence[Middleware], *, is_async: bool) -> Function:
    """Returns a handler that runs `function` inside the middleware. The first one is the outermost."""
    for each in reversed(middleware):
        if inspect.isasyncgenfunction(inspect.unwrap(each)) and not is_async:
            raise check.refuse(f"the middleware {_name(each)} is async, but some handlers are not; remove its `async`")
        function = (_around_async if is_async else _around)(_as_context_manager(each), function)
    return function


def check_middleware(middleware: Any) -> None:
    """Refuses middleware that could not surround a handler."""
    if not callable(middleware) or inspect.iscoroutinefunction(middleware):
        raise _must_yield(middleware)


def _as_context_manager(middleware: Any) -> Callable[[Task], Any]:
    def enter(task: Task) -> Any:
        made = middleware(task)
        if inspect.isgenerator(made):
            return contextlib.contextmanager(lambda: made)()
        if inspect.isasyncgen(made):
            return contextlib.asynccontextmanager(lambda: made)()
        if not isinstance(made, (contextlib.AbstractContextManager, contextlib.AbstractAsyncContextManager)):
            raise _must_yield(middleware)
        return made

    return enter


def _around(enter: Callable[[Task], Any], function: Function) -> Function:
    def handle(task: Task) -> Any:
        with enter(task):
            try:
                return _raise_if_error(function(task))
            except BaseException as error:
                failure = error
                raise
        # We only get here if the middleware has swallowed the exception.
        raise failure

    return handle


def _around_async(enter: Callable[[Task], Any], function: Function) -> Function:
    async def handle(task: Task) -> Any:
        async with contextlib.AsyncExitStack() as stack:
            manager = enter(task)
            if isinstance(manager, contextlib.AbstractAsyncContextManager):
                await stack.enter_async_context(manager)
            else:
                stack.enter_context(manager)

            try:
                return _raise_if_error(await function(task))
            except BaseException as error:
                failure = error
                raise
        raise failure

    return handle


def _must_yield(middleware: Any) -> Exception:
    return check.WrongType(
        f"the middleware {_name(middleware)} must yield once, where the handler runs", "FIELD_INVALID"
    )


def _name(middleware: Any) -> str:
    return getattr(middleware, "__name__", None) or repr(middleware)
