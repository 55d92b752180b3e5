"""An application: typed tasks, their schedules and middleware, and the worker that runs them.

    app = z4.App("shop")

    @app.task(max_attempts=5)
    def send_receipt(order: Order) -> None: ...

    send_receipt.push(order)

`z4-worker MODULE` runs the tasks. Defining them needs no server: the clients are made at their first use.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import time
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Callable, Dict, Iterator, List, Optional, Sequence, Tuple, TypeVar, overload

from z4 import _check as check
from z4 import consumers
from z4._calling import AnyMiddleware, Middleware, check_middleware
from z4._convert import Seconds
from z4._handlers import Handler, combine
from z4._target import Addresses, File
from z4.aio import AsyncClient
from z4.client import Client
from z4.consumers import Counts, Running
from z4.errors import CheckFirst, Denied, FixRequest, SlowDown, TryAgain
from z4.functions import P, PreparedTask, TaskFunction
from z4.schedules import NewSchedule, ScheduleOptions
from z4.tasks import TaskOptions

if TYPE_CHECKING:
    from typing_extensions import Unpack

log = logging.getLogger("z4")

R = TypeVar("R")

DECLARE_AGAIN = 1.0
"""How many seconds `run` waits before it tries again to declare the schedules."""

_FOR_ONE_TASK = ("request_id", "deliver_at", "after", "batch")
"""These options make no sense for all tasks of a function. With one `request_id`, most pushes would be dropped."""


class App:
    """The typed tasks of a program.

    `name` is their default queue, and marks their schedules. The other arguments are those of `Client`.
    """

    def __init__(
        self,
        name: str,
        *addresses: Addresses,
        timeout: Seconds = 10,
        token: Optional[str] = None,
        ca_file: Optional[File] = None,
        cert_file: Optional[File] = None,
        key_file: Optional[File] = None,
        token_file: Optional[File] = None,
    ) -> None:
        if ":" in check.filled("name", name):
            # Not with its value, which may be a connection string with a token.
            raise check.refuse('an App takes its name before any address, as in App("shop", "localhost:6355")')

        files = {"ca_file": ca_file, "cert_file": cert_file, "key_file": key_file, "token_file": token_file}
        self.name = name
        self._clients = _Clients(*addresses, timeout=timeout, token=token, **files)
        self._functions: Dict[Tuple[str, str], TaskFunction[..., Any]] = {}
        self._middleware: List[Middleware] = []
        #: By queue and name. Each is made at the start, when all annotations can be resolved.
        self._schedules: Dict[Tuple[str, str], Callable[[], NewSchedule]] = {}

    @property
    def client(self) -> Client:
        """The client for everything else, such as batches or `cancel`."""
        return self._current_clients().client

    @property
    def async_client(self) -> AsyncClient:
        """The asyncio version of `client`."""
        return self._current_clients().async_client

    def _current_clients(self) -> _Clients:
        if is_unit_test.get() and not _test_clients:
            raise check.refuse("run_handler has no server; use follow_up in place of push, or the fixture z4_server")
        return _test_clients or self._clients

    # Definitions

    @overload
    def task(self, function: Callable[P, R], /) -> TaskFunction[P, R]: ...
    @overload
    def task(
        self, /, *, queue: Optional[str] = None, cron: Optional[str] = None, **options: Unpack[TaskOptions]
    ) -> Callable[[Callable[P, R]], TaskFunction[P, R]]: ...
    def task(
        self,
        function: Any = None,
        /,
        *,
        queue: Optional[str] = None,
        cron: Optional[str] = None,
        **options: Unpack[TaskOptions],
    ) -> Any:
        """Makes the decorated function a task. It may be an `async def`.

        * `queue`: by default, the name of the app.
        * `cron`: also run it on this schedule, in UTC. For arguments or a time zone, use `schedule`.
        * `type`: by default, the name of the function. Set it to keep waiting tasks running after you rename one.

        The other `TaskOptions`, such as `max_attempts`, are the defaults of its tasks.
        """
        for name in options.keys() & _FOR_ONE_TASK:
            raise check.refuse(f"{name} is for a single task; give it as `function.options({name}=…).push(…)`")

        def register(function: Callable[P, R]) -> TaskFunction[P, R]:
            made = TaskFunction(self, function, self.name if queue is None else queue, options)
            if self._functions.setdefault((made.queue, made.type), made) is not made:
                raise check.refuse(f"queue {made.queue} has two tasks named {made.type}; give one of them another type")

            if cron is not None:
                self._add_schedule(made, made.type, lambda: _new_schedule(made.type, cron, made.prepare(), {}))  # type: ignore[call-arg]
            return made

        return register if function is None else register(function)

    def schedule(self, cron: str, task: PreparedTask, *, name: str = "", **options: Unpack[ScheduleOptions]) -> None:
        """Runs a task on a schedule: `app.schedule("0 9 * * mon", report.prepare("sales"), time_zone="Asia/Tokyo")`.

        `name` is by default the type of the task. A worker declares the schedules of its queues when it starts,
        and deletes those that have left the code.
        """
        if not isinstance(task, PreparedTask) or task._function._app is not self:
            raise check.wrong("task", task, "give a task of this app with its arguments, such as report.prepare()")
        if "type" in options:
            raise check.refuse("no worker would run this task under another type; set the type in the decorator")

        name = name or task._function.type
        schedule = _new_schedule(name, cron, task, options)
        self._add_schedule(task._function, name, lambda: schedule)

    def middleware(self, middleware: AnyMiddleware) -> AnyMiddleware:
        """Runs the decorated generator around each task. See `Client.middleware`."""
        check_middleware(middleware)
        self._middleware.append(middleware)
        return middleware

    def _add_schedule(self, function: TaskFunction[..., Any], name: str, make: Callable[[], NewSchedule]) -> None:
        if self._schedules.setdefault((function.queue, name), make) is not make:
            raise check.refuse(f"queue {function.queue} has two schedules named {name}; give one of them another name")

    # The worker

    def run(
        self,
        *,
        queues: Optional[Sequence[str]] = None,
        concurrency: int = 16,
        drain_timeout: Seconds = 30,
        schedules: bool = True,
    ) -> List[Counts]:
        """Runs tasks until SIGTERM or Ctrl-C. It waits for a cluster that is down. The arguments are as in `start`."""
        queues = self._chosen(queues)
        start = self._prepare(queues, concurrency, drain_timeout)
        while schedules:
            try:
                self._declare_schedules(queues)
                break
            except (TryAgain, SlowDown, CheckFirst) as error:
                log.warning("cannot declare the schedules yet: %s", error)
                time.sleep(DECLARE_AGAIN)
        return consumers.run(start)

    def start(
        self,
        *,
        queues: Optional[Sequence[str]] = None,
        concurrency: int = 16,
        drain_timeout: Seconds = 30,
        schedules: bool = True,
    ) -> Running:
        """Runs tasks in the background. Use it in a `with` block, or call `stop` and `wait`.

        * `queues`: by default, all queues that have a task.
        * `concurrency`: how many tasks of each queue run at a time, in threads. As many `async` ones run beside them,
          in an event loop that has a thread of its own.
        * `drain_timeout`: how long tasks may go on after a stop. Then they are given back.
        * `schedules`: whether to declare the schedules of these queues first.
        """
        queues = self._chosen(queues)
        start = self._prepare(queues, concurrency, drain_timeout)
        if schedules:
            self._declare_schedules(queues)
        return start()

    def _chosen(self, queues: Optional[Sequence[str]]) -> List[str]:
        known = sorted({queue for queue, _ in self._functions})
        chosen = known if queues is None else check.texts("queues", queues)
        if not chosen:
            raise FixRequest(f"{self.name} has no tasks to run; import the modules that use @app.task")
        for queue in set(chosen) - set(known):
            raise check.wrong("queues", queue, f"{self.name} has tasks in {', '.join(known)}", check.WrongValue)
        return chosen

    def _prepare(self, queues: Sequence[str], concurrency: int, drain_timeout: Seconds) -> Callable[[], Running]:
        """Checks the functions before the schedules are changed, and returns a function that starts the worker."""
        handlers: Dict[bool, List[Handler]] = {False: [], True: []}
        for function in (each for each in self._functions.values() if each.queue in queues):
            rules = consumers.rules(function.queue, concurrency=concurrency, drain_timeout=drain_timeout)
            handlers[function.is_async].append(Handler(rules, function.type, function._handler()))

        in_threads = combine(handlers[False], self._middleware, is_async=False)
        in_loop = combine(handlers[True], self._middleware, is_async=True)
        return lambda: Running(self.client._cluster, in_threads, in_loop)

    def _declare_schedules(self, queues: Sequence[str]) -> None:
        """Each queue has a set of its own, because the workers of other queues may not have imported its schedules."""
        for queue in queues:
            schedules = [make() for (owner, _), make in self._schedules.items() if owner == queue]
            try:
                declared = self.client.declare_schedules(f"{self.name}:{queue}", schedules)
            except Denied as error:
                # An empty set is only declared to delete old schedules, and most workers lack the right to do that.
                if not schedules:
                    continue
                raise Denied(f"{error.message}. Or run this worker with --no-schedules", error.reason) from None

            for _, name in declared.deleted:
                log.warning("deleted the schedule %s of queue %s, because this worker's code lacks it", name, queue)


def _new_schedule(name: str, cron: str, task: PreparedTask, options: ScheduleOptions) -> NewSchedule:
    # A schedule decides by itself when its tasks are due and whether they overlap, so it ignores a delay or a key.
    inherited = {key: value for key, value in task._function._options.items() if key in ScheduleOptions.__annotations__}
    merged: Any = {**inherited, **options}
    return NewSchedule(task._function.queue, name, cron, task.to_pb().task.payload, **merged)


class _Clients:
    """Makes each kind of client at its first use, when the program has loaded its environment."""

    def __init__(self, *addresses: Addresses, **options: Any) -> None:
        self._addresses = addresses
        self._options = options

    @functools.cached_property
    def client(self) -> Client:
        return Client(*self._addresses, **self._options)

    @functools.cached_property
    def async_client(self) -> AsyncClient:
        return AsyncClient(*self._addresses, **self._options)


_test_clients: Optional[_Clients] = None

is_unit_test: ContextVar[bool] = ContextVar("z4.is_unit_test", default=False)
"""Whether `run_handler` runs this task. It must not reach the cluster that the developer's environment names."""


@contextlib.contextmanager
def redirect_apps(address: str) -> Iterator[None]:
    """Makes every `App` talk to a test server within a `with` block, whatever address it was given."""
    global _test_clients  # noqa: PLW0603
    clients = _Clients(address, token="", ca_file="", cert_file="", key_file="")
    before, _test_clients = _test_clients, clients
    try:
        yield
    finally:
        _test_clients = before
        clients.client.close()
