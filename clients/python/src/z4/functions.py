"""Typed tasks: a function that `App.task` has decorated, and a prepared call of it.

This is a thin layer. A call is an ordinary task whose type is the function's name, and whose payload is a JSON object
with the arguments by name. So a program in any language can push it or run it.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import functools
import inspect
import logging
import sys
import typing
from collections import abc
from typing import (
    TYPE_CHECKING,
    Any,
    Callable,
    Coroutine,
    Dict,
    Generic,
    List,
    Mapping,
    Optional,
    Tuple,
    TypeVar,
    cast,
    overload,
)

from z4 import _check as check
from z4 import _payloads as payloads
from z4 import outbox
from z4._annotations import Converters, convert_fields, verified
from z4._calling import current_task
from z4._convert import Seconds
from z4._verdicts import is_async, refuse_generator
from z4.errors import FixRequest
from z4.tasks import FollowUp, Task, TaskOptions, new_task

if sys.version_info >= (3, 10):
    from typing import ParamSpec
else:
    from typing_extensions import ParamSpec

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from z4.app import App

log = logging.getLogger("z4")

P = ParamSpec("P")
R = TypeVar("R", covariant=True)  # noqa: PLC0105 (users see this name)
T = TypeVar("T")


class TaskFunction(Generic[P, R]):
    """A function that can run as a task. Calling it runs it here and now; `push` has a worker run it."""

    def __init__(self, app: App, function: Callable[P, R], queue: str, options: Mapping[str, Any]) -> None:
        # A second decorator gives a task another type, such as its old name.
        function = getattr(function, "_function", function) if isinstance(function, TaskFunction) else function
        refuse_generator(function)
        functools.update_wrapper(self, function)
        self._app = app
        self._function = function
        self._signature = _Signature(function)
        #: The queue of its tasks.
        self.queue = check.filled("queue", queue)
        #: The type of its tasks.
        self.type = check.filled("type", options.get("type") or self._signature.name)
        #: Whether it is an `async def`.
        self.is_async = is_async(function)
        self._options = _checked({**self._scoped(options), "type": self.type})

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        return self._function(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<task {self.type} of queue {self.queue}>"

    def options(self, **options: Unpack[TaskOptions]) -> TaskFunction[P, R]:
        """Returns a copy with further options: `send_receipt.options(delay=60, key="order-7").push(order)`.

        They replace those of the decorator, except that `metadata` adds to its labels. A `key` or a `request_id` is
        stored with the type in front, as in `send_receipt:order-7`.
        """
        if "type" in options:
            raise check.refuse("no worker would run this task under another type; set the type in the decorator")

        merged = {**self._options, **self._scoped(options)}
        if "deliver_at" in options and "delay" not in options:
            merged.pop("delay", None)
        if labels := options.get("metadata"):
            merged["metadata"] = {**self._options.get("metadata", {}), **check.labels("metadata", labels)}

        changed = copy.copy(self)
        changed._options = _checked(merged)
        return changed

    def push(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Creates a task and returns its id. Then it is on the disks of a majority of the hosts."""
        return self._app.client.push(self.queue, self._signature.dump(args, kwargs), **self._options)

    async def push_async(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Does the same as `push`, without blocking the event loop."""
        return await self._app.async_client.push(self.queue, self._signature.dump(args, kwargs), **self._options)

    def follow_up(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Creates a task if, and only if, the task that is running here succeeds. See `Task.follow_up`."""
        current_task().follow_up(self.queue, self._signature.dump(args, kwargs), **self._options)

    def push_to_outbox(self, connection: Any, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Creates a task if, and only if, the transaction of `connection` commits. See `z4.outbox.push`."""
        return outbox.push(connection, self.queue, self._signature.dump(args, kwargs), **self._options)

    async def push_to_outbox_async(self, connection: Any, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Does the same as `push_to_outbox` with an asyncio connection or session."""
        return await outbox.push_async(connection, self.queue, self._signature.dump(args, kwargs), **self._options)

    def prepare(self, /, *args: P.args, **kwargs: P.kwargs) -> PreparedTask:
        """Returns a task without creating it: for `App.schedule`, `push_many`, a batch's callback, or a test."""
        return PreparedTask(self, self._signature.dump(args, kwargs))

    @overload
    def wait(self: TaskFunction[..., Coroutine[Any, Any, T]], id: str, timeout: Optional[Seconds] = None) -> T: ...
    @overload
    def wait(self, id: str, timeout: Optional[Seconds] = None) -> R: ...
    def wait(self, id: str, timeout: Optional[Seconds] = None) -> Any:
        """Waits until a task is done, and returns what the function has returned. See `Client.wait`."""
        return self._signature.load_result(self._app.client.wait(id, timeout).data)

    @overload
    async def wait_async(
        self: TaskFunction[..., Coroutine[Any, Any, T]], id: str, timeout: Optional[Seconds] = None
    ) -> T: ...
    @overload
    async def wait_async(self, id: str, timeout: Optional[Seconds] = None) -> R: ...
    async def wait_async(self, id: str, timeout: Optional[Seconds] = None) -> Any:
        """Does the same as `wait`, without blocking the event loop."""
        return self._signature.load_result((await self._app.async_client.wait(id, timeout)).data)

    def _scoped(self, options: Mapping[str, Any]) -> Dict[str, Any]:
        """Functions share a queue. If two of them used the key `order-7`, one's task would replace the other's."""
        names = (name for name in ("key", "request_id") if options.get(name))
        return {**options, **{name: f"{self.type}:{check.text(name, options[name])}" for name in names}}

    def _handler(self) -> Callable[[Task], Any]:
        """Returns the handler that runs the function for a task."""
        signature, function = self._signature, cast("Callable[..., Any]", self._function)
        signature.resolve()

        def handle(task: Task) -> Any:
            args, kwargs = signature.load(task.payload)
            result = function(*args, **kwargs)
            # An ordinary decorator around an `async def` makes it look like any other function.
            return signature.dump_result(asyncio.run(result) if inspect.iscoroutine(result) else result)

        async def handle_async(task: Task) -> Any:
            args, kwargs = signature.load(task.payload)
            return signature.dump_result(await function(*args, **kwargs))

        return handle_async if self.is_async else handle


class PreparedTask(FollowUp):
    """A typed task with its arguments and options. It can be used wherever a `FollowUp` can."""

    def __init__(self, function: TaskFunction[..., Any], payload: bytes) -> None:
        super().__init__(function.queue, payload, **function._options)
        self._function = function


class _Signature:
    """Converts between a function's arguments and a payload, and between its return value and a result."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.name: str = getattr(function, "__name__", "")
        self._function = function
        self._signature = inspect.signature(function)
        self._is_resolved = False

        parameters = self._signature.parameters.values()
        self._required = [each.name for each in parameters if each.default is each.empty]
        for each in parameters:
            if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
                raise check.refuse(f"{self.name} cannot take {each}; give each parameter a name, or take a list")

        # An annotation may name a class that is defined further down. It is then resolved at the first use.
        with contextlib.suppress(_Unresolved):
            self.resolve()

    def resolve(self) -> None:
        """Reads the annotations, and refuses those that JSON cannot express."""
        if self._is_resolved:
            return

        converters, names = Converters(), self._signature.parameters
        try:
            hints = typing.get_type_hints(self._function)
            arguments = {name: converters.of(hints.get(name, Any), f"{self.name}.{name}") for name in names}
            self._result = converters.of(hints.get("return", Any), f"the result of {self.name}")
        except NameError as error:
            remedy = "define or import it at the top level of the module, and not under TYPE_CHECKING"
            raise _Unresolved(f"cannot read the annotations of {self.name}: {error}; {remedy}") from None

        self._dumpers = {name: verified(converter) for name, converter in arguments.items()}
        self._loaders = {name: converter.load for name, converter in arguments.items()}
        self._has_return_type = "return" in hints
        members = (hints.get("return"), *typing.get_args(hints.get("return")))
        self._returns_iterable = any((typing.get_origin(each) or each) is abc.Iterable for each in members)
        self._is_resolved = True

    def dump(self, args: Any, kwargs: Any) -> bytes:
        """Returns the payload of a call. Defaults are left out, so that older workers can run it during a deploy."""
        self.resolve()
        try:
            given = self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            hint = "; for options, use .options(…)" if kwargs.keys() & TaskOptions.__annotations__ else ""
            raise check.WrongType(f"{self.name}: {error}{hint}", "FIELD_INVALID") from None

        try:
            return payloads.encode_json(self.name, convert_fields(self._dumpers, self._required, given, self.name))
        except RecursionError:
            raise check.refuse(f"an argument of {self.name} contains itself, or is nested too deeply") from None

    def load(self, payload: bytes) -> Tuple[List[Any], Dict[str, Any]]:
        """Returns the arguments in a payload. An error fails the attempt, since the next deploy may understand it."""
        try:
            data = payloads.decode_json(payload)
        except ValueError as error:
            raise check.refuse(f"the payload for {self.name} is not JSON: {error}") from None

        # Other languages push nothing at all for a task without arguments. But without a payload, a function that has
        # arguments would run on its defaults alone.
        if data is None and not self._loaders:
            data = {}

        # Omitted arguments stay omitted, because a decorator may supply them.
        kwargs = convert_fields(self._loaders, self._required, data, self.name)
        positional = (each for each in self._signature.parameters.values() if each.kind is each.POSITIONAL_ONLY)
        return [kwargs.pop(each.name, each.default) for each in positional], kwargs

    def dump_result(self, value: Any) -> Any:
        """Returns a result as JSON. The work is done, so a value that does not fit its annotation is passed on."""
        if value is None:
            return None
        if self._returns_iterable and isinstance(value, abc.Iterator):
            # This is still the function's work, so an exception fails the attempt.
            value = list(value)
        try:
            return payloads.encode_json("the result", self._result.dump(value, "the result"))
        except Exception as error:
            if self._has_return_type:
                log.warning("%s has returned a value that `wait` cannot restore: %s", self.name, error)
            return value

    def load_result(self, data: bytes) -> Any:
        """Returns the value of a result."""
        self.resolve()
        path = f"the result of {self.name}"
        try:
            return self._result.load(payloads.decode_json(data), path)
        except (ValueError, FixRequest) as error:
            # Workers in Go and Rust store a string without quotes, even if it looks like a number.
            with contextlib.suppress(ValueError, FixRequest):
                return self._result.load(data.decode(), path)
            raise check.refuse(f"cannot decode {path}; read it with Client.wait. {error}") from None


class _Unresolved(FixRequest):
    """An annotation names something that does not exist, or not yet."""


def _checked(options: Dict[str, Any]) -> Dict[str, Any]:
    """Refuses wrong options where they are given, and not at some later push."""
    new_task(b"", options)
    return {name: value for name, value in options.items() if value is not None}
