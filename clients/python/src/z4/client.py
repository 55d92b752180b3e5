"""The client for threads. `z4.AsyncClient` is the same for asyncio."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Callable, Iterable, Iterator, List, Optional, Tuple

from z4 import _requests as requests
from z4 import consumers
from z4._calls import Cluster
from z4._consuming import Rules
from z4._convert import Seconds, seconds
from z4._target import Addresses, File, resolve
from z4.consumers import Counts, Function, Running
from z4.errors import FixRequest
from z4.schedules import Schedule
from z4.tasks import Explanation, StoredTask, Task, TaskOptions

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing_extensions import Unpack


class Client:
    """Creates tasks, looks at them, and runs consumers.

    Without an address, it uses the environment variable `Z4_URL` or `Z4_TARGET`, or `localhost:6355`. One address is
    enough, such as `Client("localhost:6355")`: the client learns the other hosts from the first one that answers.
    Each call is repeated, also at other hosts, as long as that is safe and `timeout` seconds have not passed.
    You can also give several addresses, or a list. The client talks only to the cluster that it meets first.
    Several threads may use one client. A process that was forked needs a client of its own.

    For a secured cluster, give a connection string in place of the addresses: `Client("z4://TOKEN@host?ca=HASH")`.
    These arguments replace its parts. Each has a variable with the same meaning, such as `Z4_TOKEN` for `token`:

    * `token`: the token of a user.
    * `ca_file`: the CA that has signed the certificates of the hosts. Without any CA, those of the system are trusted.
    * `cert_file`, `key_file`: a certificate that names a user, and its key, in place of a token.

    The files are in PEM format, and can be replaced while the client runs.
    """

    def __init__(
        self,
        *addresses: Addresses,
        timeout: Seconds = 10,
        token: Optional[str] = None,
        ca_file: Optional[File] = None,
        cert_file: Optional[File] = None,
        key_file: Optional[File] = None,
    ) -> None:
        self._cluster = Cluster(resolve(addresses, token, ca_file, cert_file, key_file), seconds(timeout))
        self._consumers: List[Tuple[Rules, Callable[[Task], Any]]] = []

    def close(self) -> None:
        """Closes the connections."""
        self._cluster.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # Tasks

    def push(self, queue: str, payload: Any, **options: Unpack[TaskOptions]) -> str:
        """Creates a task and returns its id. Then it is on the disks of a majority of the hosts.

        The payload can be bytes, text, or anything that JSON can express. `TaskOptions` lists the options, such as
        `delay=60`, `deliver_at=...`, `priority=1`, `key="order-7"`, `group="acme"` and `metadata={"user": "u1"}`.
        """
        return self._cluster.call(requests.push(queue, payload, options))

    def push_many(self, queue: str, tasks: Iterable[Any]) -> List[str]:
        """Creates many tasks and returns their ids. Each is a payload, or a `NewTask` if it has options.

        If some of them are refused, the others are created, and `SomeFailed` says which is which.
        """
        pushed = requests.Pushed()
        for call in requests.push_many(queue, tasks):
            pushed.add(self._cluster.call(call))
        return pushed.ids()

    def get(self, id: Optional[str] = None, *, queue: str = "", key: str = "") -> StoredTask:
        """Returns a task by its id, or by its queue and key. Raises `NotFound` if it has ended and was not kept."""
        return self._cluster.call(requests.get(id, queue, key))

    def tasks(self, queue: str, state: Optional[str] = None, *, filter: str = "") -> Iterator[StoredTask]:
        """Returns the tasks of a queue, ordered by when they are due. By default, all that have not ended.

        `filter` is an expression such as `metadata.user = "u1" AND failures > 2`.
        """
        token = ""
        while True:
            page, token = self._cluster.call(requests.list_tasks(queue, state, filter, token))
            yield from page
            if not token:
                return

    def explain(self, id: Optional[str] = None, *, queue: str = "", key: str = "") -> Explanation:
        """Explains why a task is not running, and what would change that."""
        return self._cluster.call(requests.explain(id, queue, key))

    def cancel(self, id: Optional[str] = None, *, queue: str = "", key: str = "") -> None:
        """Cancels a task, by its id, or by its queue and key."""
        self._cluster.call(requests.cancel(id, queue, key))

    # Schedules

    def schedule(
        self,
        queue: str,
        name: str,
        cron: str,
        payload: Any = b"",
        *,
        time_zone: str = "",
        overlap: Optional[str] = None,
        start_at: Optional[datetime] = None,
        end_at: Optional[datetime] = None,
        catch_up: Optional[Seconds] = None,
        jitter: Optional[Seconds] = None,
        **options: Unpack[TaskOptions],
    ) -> Schedule:
        """Creates a schedule, or changes the one that has this name. So a program can call this whenever it starts.

        `cron` is an expression such as `0 9 * * mon-fri`, or `@every 90s`. `overlap` says what to do if the last
        task is still open: `skip` (the default), `allow`, `buffer_one` or `cancel_previous`. `catch_up` is how
        late a task may be created after an outage. The other options are those of the tasks.
        """
        call = requests.schedule(
            queue, name, cron, payload, time_zone, overlap, start_at, end_at, catch_up, jitter, options
        )
        return self._cluster.call(call)

    def get_schedule(self, queue: str, name: str) -> Schedule:
        """Returns a schedule with its next times."""
        return self._cluster.call(requests.get_schedule(queue, name))

    def schedules(self, queue: str) -> Iterator[Schedule]:
        """Returns the schedules of a queue by name."""
        token = ""
        while True:
            page, token = self._cluster.call(requests.list_schedules(queue, token))
            yield from page
            if not token:
                return

    def pause_schedule(self, queue: str, name: str, note: str = "") -> None:
        """Pauses a schedule. Tasks that it would have created during the pause are not created later."""
        self._cluster.call(requests.pause_schedule(queue, name, note))

    def resume_schedule(self, queue: str, name: str) -> None:
        """Ends the pause of a schedule."""
        self._cluster.call(requests.resume_schedule(queue, name))

    def run_schedule(self, queue: str, name: str) -> str:
        """Creates a task of a schedule now, and returns its id. It is empty if the task has to wait for the last
        one.
        """
        return self._cluster.call(requests.run_schedule(queue, name))

    def delete_schedule(self, queue: str, name: str) -> None:
        """Deletes a schedule. Its tasks stay."""
        self._cluster.call(requests.delete_schedule(queue, name))

    # Consumers

    def consumer(
        self,
        queue: str,
        *,
        concurrency: int = 16,
        name: str = "",
        hold: Optional[int] = None,
        lease: Optional[Seconds] = None,
        total: Optional[int] = None,
        drain_timeout: Seconds = 30,
    ) -> Callable[[Function], Function]:
        """Registers the decorated function for the tasks of a queue. It runs when you call `run` or `start`.

        If the function returns, its task is done, and what it returns is stored if the queue keeps finished tasks.
        If it raises an exception, the task has failed and is tried again later. Raise `Retry`, `Reject` or
        `Release` to decide yourself. The lease is extended while the function works, however long that takes.

        * `concurrency`: how many threads run the function at the same time.
        * `hold`: how many tasks to have here at a time, running or waiting. By default, twice the concurrency.
        * `lease`: how long the server waits for this consumer if its machine vanishes. By default, 30 seconds.
        * `total`: end after so many tasks.
        * `drain_timeout`: how long functions may go on after a stop. Then their tasks are given back.
        """
        checked = consumers.rules(
            queue,
            self._cluster.timeout,
            name=name,
            concurrency=concurrency,
            hold=hold,
            lease=lease,
            total=total,
            drain_timeout=drain_timeout,
        )

        def register(function: Function) -> Function:
            consumers.refuse_lazy(function, awaited=False)
            self._consumers.append((checked, function))
            return function

        return register

    def run(self) -> List[Counts]:
        """Runs all consumers until they have ended. SIGTERM and Ctrl-C stop them in good order.

        Returns what each of them has done.
        """
        return consumers.run(self.start)

    def start(self) -> Running:
        """Starts all consumers in the background. Use it in a `with` block, or call `stop` and `wait`."""
        if not self._consumers:
            raise FixRequest("there is no consumer; decorate a function with @client.consumer(queue)")
        return Running(self._cluster, self._consumers)
