"""The calls for tasks."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any, Iterable, Iterator, List, Optional

from z4 import _check as check
from z4 import _convert as convert
from z4 import _requests as requests
from z4._api.base import Calls
from z4._convert import Seconds
from z4._requests import call, one, which
from z4.results import Matched, Result
from z4.tasks import Explanation, StoredTask, TaskChanges, TaskOptions, task_update
from z4.v1 import admin_pb2 as admin
from z4.v1 import tasks_pb2 as pb

if TYPE_CHECKING:
    from typing_extensions import Unpack


class TaskCalls(Calls):
    """Creates, finds and changes tasks."""

    def push(self, queue: str, payload: Any, **options: Unpack[TaskOptions]) -> str:
        """Creates a task and returns its id. Then it is on the disks of a majority of the hosts.

        The payload can be bytes, text, or anything that JSON can express. `TaskOptions` lists the options, such as
        `delay=60`, `deliver_at=...`, `priority=1`, `key="order-7"`, `group="acme"` and `metadata={"user": "u1"}`.

        Concurrent pushes to one queue share requests, so use one client for all of them. A lone push is sent at once.
        """
        return self._run(requests.push(self._cluster, queue, payload, options))

    def push_many(self, queue: str, tasks: Iterable[Any], *, batch: Optional[str] = None) -> List[str]:
        """Creates many tasks and returns their ids. Each is a payload, or a `NewTask` if it has options.

        If some of them are refused, the others are created, and `SomeFailed` says which is which. With `batch`, they
        all join the batch with this id.
        """
        return self._run(requests.push_many(self._cluster, queue, tasks, batch))

    def wait(self, id: str, timeout: Optional[Seconds] = None) -> Result:
        """Waits until a task is done, and returns its result. By default, it waits as long as that takes.

        Raises `TaskFailed` if the task is dead, was cancelled or has expired, and `WaitTimeout` if `timeout` is over
        first. The task goes on in that case.

        If the task was done before the call, its result is known only if it was kept; see the option `keep`. Ten
        minutes after its creation, a task that is not kept is `NotFound`.
        """
        return self._run(requests.wait(self._cluster, id, timeout))

    def push_and_wait(
        self, queue: str, payload: Any, *, timeout: Optional[Seconds] = None, **options: Unpack[TaskOptions]
    ) -> Result:
        """Creates a task as `push` does, and waits for its result as `wait` does.

        So that the result cannot be missed, `keep` is ten minutes by default, whatever the queue's retention is.
        """
        check.optional(check.seconds, "timeout", timeout)
        if options.get("keep") is None:
            options["keep"] = requests.KEEP_FOR_WAITING
        return self._run(requests.push_and_wait(self._cluster, queue, payload, options, timeout))

    def get(self, id: Optional[str] = None, *, queue: str = "", key: str = "", stale: bool = False) -> StoredTask:
        """Returns a task by its id, or by its queue and key. Raises `NotFound` if it has ended and was not kept.

        With `stale`, the answer may be outdated, but it comes even if no majority of the hosts can be reached.
        """
        request = pb.GetTaskRequest(**which(id, queue, key), stale=check.flag("stale", stale))
        return self._call(call(request, lambda reply: StoredTask.from_pb(reply.task, has_attempts=True)))

    def tasks(
        self,
        queue: str,
        state: Optional[str] = None,
        *,
        filter: str = "",
        since: Optional[datetime] = None,
        before: Optional[datetime] = None,
        stale: bool = False,
        order_by: str = "",
    ) -> Iterator[StoredTask]:
        """Returns the tasks of a queue, ordered by when they are due. By default, all that have not ended.

        `filter` is an expression such as `metadata.user = "u1" AND failures > 2`. `since` and `before` limit their
        `deliver_at`. `stale` is as in `get`, but gives no results. The state `all` includes the finished tasks
        that are kept.

        `order_by="deliver_at desc"` gives the newest first. You can also sort by `created_at`, `started_at`,
        `ended_at`, `next_try`, `run_time`, `priority`, `failures` or `type`. That gives at most 1,000 tasks, and a
        warning if there are more.
        """
        request = pb.ListTasksRequest(
            queue=check.filled("queue", queue),
            state=check.optional(check.choice, "state", None if state == "all" else state, pb.TaskState),
            include_finished=state == "all",
            include_results=not stale,
            order_by=check.text("order_by", order_by),
            filter=check.text("filter", filter),
            stale=check.flag("stale", stale),
            page_size=requests.PAGE_SIZE,
            to=check.optional(check.moment, "before", before),
            **{"from": check.optional(check.moment, "since", since)},
        )
        return self._pages(requests.pages(self._cluster, request, requests.read_tasks))

    def explain(self, id: Optional[str] = None, *, queue: str = "", key: str = "") -> Explanation:
        """Explains why a task is not running, and what would change that."""
        request = pb.ExplainTaskRequest(**which(id, queue, key))
        return self._call(call(request, lambda reply: Explanation.from_pb(reply.explanation)))

    # One task

    def update(
        self,
        id: Optional[str] = None,
        *,
        queue: str = "",
        key: str = "",
        etag: str = "",
        **changes: Unpack[TaskChanges],
    ) -> str:
        """Changes a waiting or dead task, by its id, or by its queue and key. Returns its new etag.

        You can change `delay` or `deliver_at`, `priority`, `payload` and `metadata`. With an `etag` from `get`, it
        raises `ReadAgain` if the task has changed since.
        """
        request = pb.UpdateTaskRequest(**which(id, queue, key), etag=check.text("etag", etag), **task_update(changes))
        return self._call(call(request, lambda reply: str(reply.etag)))

    def cancel(self, id: Optional[str] = None, *, queue: str = "", key: str = "", etag: str = "") -> None:
        """Cancels a task, even if it is running. The arguments are as in `update`."""
        self._call(one(pb.CancelTasksRequest(), id, queue, key, etag))

    def run_now(self, id: Optional[str] = None, *, queue: str = "", key: str = "", etag: str = "") -> None:
        """Makes a task that waits due now. The arguments are as in `update`."""
        self._call(one(pb.RunTasksRequest(), id, queue, key, etag))

    def redrive(self, id: Optional[str] = None, *, queue: str = "", key: str = "", etag: str = "") -> None:
        """Tries a dead task again, with all its attempts. The arguments are as in `update`."""
        self._call(one(pb.RedriveTasksRequest(), id, queue, key, etag))

    def free_key(self, queue: str, key: str) -> None:
        """Frees a key that is still taken by the `key_window` of a task that has ended.

        Raises `NotFound` if the key is free already, and `AlreadyExists` if an open task has it.
        """
        self._call(call(pb.FreeKeyRequest(queue=check.filled("queue", queue), key=check.filled("key", key))))

    # Many tasks

    def update_many(self, *, queue: str, filter: str, dry_run: bool = False, **changes: Unpack[TaskChanges]) -> Matched:
        """Changes the scheduled and due tasks of a queue that match a filter. With `dry_run`, it only counts them."""
        request = pb.UpdateTasksRequest(**task_update(changes))
        return self._run(
            requests.many(self._cluster, request, None, queue, None, check.text("filter", filter), dry_run)
        )

    def cancel_many(
        self,
        ids: Optional[Iterable[str]] = None,
        *,
        queue: str = "",
        keys: Optional[Iterable[str]] = None,
        filter: Optional[str] = None,
        dry_run: bool = False,
    ) -> Matched:
        """Cancels tasks: by their `ids`, by `queue` and `keys`, or by `queue` and a `filter` as in `tasks`.

        If it fails for some ids or keys, it is done for the others, and `SomeFailed` says which is which. With
        `dry_run`, it only counts the tasks that match the filter.
        """
        return self._run(requests.many(self._cluster, pb.CancelTasksRequest(), ids, queue, keys, filter, dry_run))

    def run_many_now(
        self,
        ids: Optional[Iterable[str]] = None,
        *,
        queue: str = "",
        keys: Optional[Iterable[str]] = None,
        filter: Optional[str] = None,
        dry_run: bool = False,
    ) -> Matched:
        """Makes tasks that wait due now. The arguments are as in `cancel_many`; `filter=""` selects all."""
        return self._run(requests.many(self._cluster, pb.RunTasksRequest(), ids, queue, keys, filter, dry_run))

    def redrive_many(
        self,
        ids: Optional[Iterable[str]] = None,
        *,
        queue: str = "",
        keys: Optional[Iterable[str]] = None,
        filter: Optional[str] = None,
        dry_run: bool = False,
        rate: float = 0,
    ) -> Matched:
        """Tries dead tasks again. The arguments are as in `cancel_many`; `filter=""` selects all.

        With `rate`, so many of them come due each second, instead of all at once.
        """
        request = pb.RedriveTasksRequest(rate=check.number("rate", rate, "give a number of tasks per second"))
        return self._run(requests.many(self._cluster, request, ids, queue, keys, filter, dry_run))

    # The clock

    def advance_clock(self, by: Seconds) -> datetime:
        """Moves the clock of `z4 dev` forward, and returns what it shows then. Other servers refuse."""
        request = admin.AdvanceClockRequest(by=check.span("by", by))
        return self._call(call(request, lambda reply: convert.moment(reply.time)))
