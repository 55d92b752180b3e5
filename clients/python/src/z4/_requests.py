"""Makes calls of requests, and has the jobs that take more than one call, such as lists and waiting.

Such a job is a generator of steps, as in `z4._calls`, so that `Client` and `AsyncClient` can both run it.
"""

from __future__ import annotations

import math
import time
import warnings
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Callable, Dict, Iterable, Iterator, List, Optional, Tuple, TypeVar, Union, overload

from google.protobuf.descriptor_pb2 import MethodOptions

from z4 import _check as check
from z4 import _convert as convert
from z4 import _tracing as tracing
from z4._calls import Call, Effect, Method, Steps, attempts
from z4._cluster import AsyncCluster, Cluster
from z4._convert import Seconds
from z4._payloads import PAYLOAD_BYTES_MAX
from z4._request_ids import request_id
from z4.errors import (
    CheckFirst,
    Error,
    FixRequest,
    NotFound,
    SomeFailed,
    TaskFailed,
    TryAgain,
    WaitTimeout,
    from_failure,
)
from z4.labels import BATCH
from z4.queues import ConsumerInfo, Event, QueueStats
from z4.results import Matched, Result
from z4.schedules import Schedule
from z4.tasks import StoredTask, TaskOptions, listed_task, new_task
from z4.v1 import admin_pb2, events_pb2, queues_pb2, schedules_pb2, steps_pb2
from z4.v1 import tasks_pb2 as pb

T = TypeVar("T")
Hosts = Union[Cluster, AsyncCluster]
Page = Tuple[List[T], Optional[str]]
"""Some items of a list, and the token for the next ones. That is None at the end."""

BATCH_TASKS_MAX = 8192
BATCH_BYTES_MAX = 256 << 10
"""The server accepts 8 MiB, but larger batches could time out on a slow link."""
PAGE_SIZE = 1000
SENT_BACK_MAX = 1000
"""How many dead letters the server sends back in one call."""
POLL_SECONDS = 30.0
"""How long the server waits for us in one call. Proxies often end calls that are silent for a minute."""
KEEP_FOR_WAITING = 600
"""How many seconds `push_and_wait` has its task kept. That is as long as a repeated push finds the same task."""

_EFFECTS = {MethodOptions.NO_SIDE_EFFECTS: Effect.READS, MethodOptions.IDEMPOTENT: Effect.WRITES}
_METHODS: Dict[Any, Tuple[Method, Effect]] = {
    getattr(module, rpc.input_type.name): (
        Method(f"/{service.full_name}/{rpc.name}", getattr(module, rpc.output_type.name)),
        _EFFECTS.get(rpc.GetOptions().idempotency_level, Effect.WRITES_ONCE),
    )
    for module in (pb, queues_pb2, schedules_pb2, events_pb2, admin_pb2, steps_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for rpc in service.methods
    if rpc.input_type.name != "BatchRequest"
}
"""For each type of request: its method, and whether the API says that it may be repeated. See also `of_batch`."""


@overload
def call(request: Any, *, repeatable: bool = False) -> Call[Any]: ...
@overload
def call(request: Any, read: Callable[[Any], T], *, repeatable: bool = False) -> Call[T]: ...
def call(request: Any, read: Callable[[Any], Any] = lambda reply: reply, *, repeatable: bool = False) -> Call[Any]:
    """Returns the call for a request. `repeatable` says that this write changes nothing the second time."""
    method, effect = _METHODS[type(request)]
    return Call(method, request, read, Effect.WRITES if repeatable else effect, getattr(request, "queue", ""))


def _make(hosts: Hosts, call: Call[T]) -> Steps[T]:
    return attempts(hosts.endpoints, call, hosts.timeout)


# Pushing


def push(hosts: Hosts, queue: str, payload: Any, options: TaskOptions) -> Steps[str]:
    """Creates a task. Returns its id."""
    request = pb.CreateTaskRequest(queue=check.filled("queue", queue), task=new_task(payload, options))
    task = request.task
    task.request_id = task.request_id or request_id()
    create = Call(_METHODS[pb.CreateTaskRequest][0], request, _id, Effect.WRITES, queue, task.request_id)
    with tracing.sending(queue, (task,)) as span:
        id = yield from _make(hosts, create)
        tracing.sent(span, id)
    return id


def _id(reply: Union[pb.CreateTaskResponse, steps_pb2.OpenBatchResponse]) -> str:
    return reply.id


def push_many(hosts: Hosts, queue: str, tasks: Iterable[Any], batch_id: Optional[str]) -> Steps[List[str]]:
    """Creates tasks. Returns their ids, or raises `SomeFailed`."""
    check.filled("queue", queue)
    check.optional(check.filled, "batch", batch_id)
    ids: Dict[int, str] = {}
    errors: Dict[int, Error] = {}
    for batch in _batches(queue, check.items("tasks", tasks), errors):
        request = pb.BatchCreateTasksRequest(queue=queue, tasks=batch.values(), request_id=request_id())
        if batch_id:
            # These are copies, so a `NewTask` can be used for another batch.
            for task in request.tasks:
                task.metadata[BATCH] = batch_id

        try:
            with tracing.sending(queue, request.tasks):
                reply = yield from _make(hosts, call(request, repeatable=True))
        except Error as error:
            if not ids:
                raise
            # The error speaks only of this batch. Each further one would take as long to fail.
            errors.update(dict.fromkeys(batch, error))
            reason = "NOT_READ" if _length(tasks) is None else "NOT_SENT"
            errors.update(_unread(tasks, len(ids) + len(errors), TryAgain("an earlier batch has failed", reason)))
            break

        indexes = list(batch)
        ids.update((index, id) for index, id in zip(indexes, reply.ids) if id)
        errors.update((indexes[item.index], from_failure(item.failure)) for item in reply.errors)
    if errors:
        raise SomeFailed([ids.get(index) for index in range(len(ids) + len(errors))], dict(sorted(errors.items())))
    return list(ids.values())


def _batches(queue: str, tasks: Iterable[Any], errors: Dict[int, Error]) -> Iterator[Dict[int, pb.NewTask]]:
    """Returns tasks by their indexes, in batches, and never reads ahead. Wrong ones go to `errors`.

    Once a batch may have been sent, this raises nothing, because the caller needs the ids of that batch.
    """
    batch: Dict[int, pb.NewTask] = {}
    size, count, has_yielded = 0, 0, False
    try:
        for task in tasks:
            try:
                batch[count] = new = _sendable(f"tasks[{count}]", queue, task)
                size += new.ByteSize() + 8 + tracing.LABEL_BYTES
            except FixRequest as error:
                errors[count] = error
            count += 1

            if len(batch) == BATCH_TASKS_MAX or size >= BATCH_BYTES_MAX:
                yield batch
                batch, size, has_yielded = {}, 0, True
    except Exception as error:
        if not has_yielded:
            raise
        not_read = FixRequest(f"reading tasks[{count}] has failed: {error!r}", "NOT_READ")
        not_read.__cause__ = error
        errors.update({count: not_read, **_unread(tasks, count, not_read)})

    if batch:
        yield batch


def _sendable(name: str, queue: str, task: Any) -> pb.NewTask:
    """Returns a task for a batch. One that is far too large would make the server refuse the others too."""
    new = listed_task(name, queue, task)
    if len(new.payload) > PAYLOAD_BYTES_MAX:
        what = f"{name} has a payload of {len(new.payload)} bytes, and the limit is 1 MiB; push a reference to it"
        raise FixRequest(what, "PAYLOAD_TOO_LARGE", field="payload")
    return new


def _unread(tasks: Iterable[Any], first: int, error: Error) -> Dict[int, Error]:
    """Returns errors for the tasks from `first` on. Counting would use an iterator up, so it gets only one."""
    return dict.fromkeys(range(first, _length(tasks) or first + 1), error)


def _length(tasks: Any) -> Optional[int]:
    """Returns how many tasks there are, if that is known. A wrapper such as `tqdm` has a `__len__` that may fail."""
    try:
        return len(tasks)
    except Exception:
        return None


# Waiting


def wait(hosts: Hosts, id: str, timeout: Optional[Seconds]) -> Steps[Result]:
    """Waits until a task has ended. Returns its result if it is done."""
    request = pb.WaitTaskRequest(id=check.id("id", id))
    seconds = math.inf if timeout is None else check.seconds("timeout", timeout)
    until = time.monotonic() + seconds
    while True:
        reply = yield from _poll(hosts, call(request), min(until, time.monotonic() + POLL_SECONDS))
        state = convert.short_name(pb.TaskState.DESCRIPTOR, reply.state)
        facts = {"taskId": id, "state": state}
        if state == "done":
            return Result.from_pb(id, reply)
        if state in _ENDS:
            said = f"task {id} {_ENDS[state]}" + (f": {reply.last_error}" if reply.last_error else "")
            raise TaskFailed(said, f"TASK_{state.upper()}", metadata={**facts, "lastError": reply.last_error})
        request.was_open = True
        if time.monotonic() >= until:
            said = f"task {id} is still {state} after {seconds:g} s; wait again, or ask `explain` why"
            raise WaitTimeout(said, "WAIT_TIMEOUT", metadata=facts)


def push_and_wait(
    hosts: Hosts, queue: str, payload: Any, options: TaskOptions, timeout: Optional[Seconds]
) -> Steps[Result]:
    """Creates a task, and waits until it has ended."""
    id = yield from push(hosts, queue, payload, options)
    with _partly_done(f"task {id} was created, so wait for it instead of pushing again", taskId=id):
        return (yield from wait(hosts, id, timeout))


@contextmanager
def _partly_done(advice: str, **facts: str) -> Iterator[None]:
    """Turns `TryAgain` into `CheckFirst` after an earlier step has succeeded, so that callers don't repeat it."""
    try:
        yield
    except (TryAgain, CheckFirst) as error:
        raise CheckFirst(f"{advice}: {error.message}", error.reason, metadata=facts) from None


_ENDS = {"dead": "is dead", "cancelled": "was cancelled", "expired": "has expired"}


def _poll(hosts: Hosts, call: Call[T], until: float) -> Steps[T]:
    """Makes a call in which the server waits. Each attempt asks it to wait only for the time that is left."""
    left = max(until - time.monotonic(), 0)
    steps = attempts(hosts.endpoints, replace(call, is_long_poll=left > 0), left + hosts.timeout)
    answer = None
    while True:
        call.request.wait.CopyFrom(convert.duration(max(until - time.monotonic(), 0)))
        try:
            step = steps.send(answer)
        except StopIteration as done:
            return done.value  # type: ignore[no-any-return]
        answer = yield step


# Changing


def which(id: Optional[str], queue: str, key: str) -> Dict[str, Any]:
    """Returns the fields that name one task, by its id or by its queue and key."""
    has_queue, has_key = check.text("queue", queue), check.text("key", key)
    if id is not None and not has_queue and not has_key:
        return {"id": check.id("id", id)}
    if has_queue and has_key and id is None:
        return {"queue": queue, "key": key}
    raise check.refuse("name the task either by its id or by its queue and key")


def one(request: Any, id: Optional[str], queue: str, key: str, etag: str) -> Call[None]:
    """Returns the call that cancels, runs or redrives one task."""
    if "id" in which(id, queue, key):
        request.ids.append(id)
    else:
        request.queue = queue
        request.keys.append(key)
    if check.text("etag", etag):
        if not id:
            raise check.refuse("an etag needs the id of the task, not its key")
        request.etags.append(etag)

    def read(reply: Any) -> None:
        for item in reply.errors:
            raise from_failure(item.failure)

    return call(request, read)


def many(
    hosts: Hosts,
    request: Any,
    ids: Optional[Iterable[str]],
    queue: str,
    keys: Optional[Iterable[str]],
    filter: Optional[str],
    dry_run: bool,
) -> Steps[Matched]:
    """Cancels, runs, redrives or updates tasks."""
    given = sum(each is not None for each in (ids, keys, filter))
    if given != 1 or bool(check.text("queue", queue)) == (ids is not None):
        raise check.refuse("name the tasks either by ids, or by queue and keys, or by queue and filter")
    if filter is not None:
        selection = pb.Selection(queue=queue, filter=check.text("filter", filter))
        selection.dry_run = check.flag("dry_run", dry_run)
        request.selection.CopyFrom(selection)
        return _selected(hosts, request)
    if check.flag("dry_run", dry_run):
        raise check.refuse("dry_run needs a filter")
    if ids is not None:
        return _named(hosts, request, request.ids, check.ids("ids", ids))
    request.queue = queue
    return _named(hosts, request, request.keys, check.texts("keys", keys))


def _selected(hosts: Hosts, request: Any) -> Steps[Matched]:
    changed = skipped = 0
    while True:
        matched = (yield from _make(hosts, call(request))).matched
        changed, skipped = changed + matched.changed, skipped + matched.skipped
        if not matched.next_page_token:
            return Matched(changed, skipped)
        request.selection.page_token = matched.next_page_token


def _named(hosts: Hosts, request: Any, field: Any, names: List[str]) -> Steps[Matched]:
    if getattr(request, "rate", 0) and len(names) > BATCH_TASKS_MAX:
        raise check.refuse(f"a rate works for at most {BATCH_TASKS_MAX} ids or keys; for more tasks, use a filter")
    errors: Dict[int, Error] = {}
    for first in range(0, len(names), BATCH_TASKS_MAX):
        field[:] = names[first : first + BATCH_TASKS_MAX]
        reply = yield from _make(hosts, call(request))
        errors.update((first + item.index, from_failure(item.failure)) for item in reply.errors)
    if errors:
        raise SomeFailed([None if index in errors else name for index, name in enumerate(names)], errors)
    return Matched(len(names), 0)


def purge(hosts: Hosts, queue: str, states: Iterable[str]) -> Steps[int]:
    """Deletes the tasks in some states. Returns how many."""
    request = queues_pb2.PurgeQueueRequest(
        queue=check.filled("queue", queue), states=check.choices("states", states, queues_pb2.PurgeState)
    )
    if not request.states:
        # The server would take that for "waiting".
        raise check.wrong("states", states, "name at least one", check.WrongValue)
    purged = 0
    while True:
        reply = yield from _make(hosts, call(request))
        purged += reply.purged
        if not reply.next_page_token:
            return int(purged)
        request.page_token = reply.next_page_token


# Work of several steps


def open_batch(hosts: Hosts, request: steps_pb2.OpenBatchRequest) -> Steps[str]:
    """Opens a batch. Returns its id."""
    tasks = [each.task for each in (*request.tasks, request.on_success, request.on_end) if each.queue]
    opening = replace(call(request, _id, repeatable=True), request_id=request.request_id)
    with tracing.sending(request.queue, tasks):
        return (yield from _make(hosts, opening))


def close_filled_batch(hosts: Hosts, id: str) -> Steps[None]:
    """Closes a batch at the end of the `with` block that has opened and filled it."""
    with _partly_done(f"batch {id} was filled, so call close_batch instead of filling another", batchId=id):
        yield from _make(hosts, of_batch("CloseBatch", id, Effect.WRITES))


def of_batch(method: str, id: str, effect: Effect) -> Call[Any]:
    """Returns a call about one batch. They all have the same type of request, so `call` cannot tell them apart."""
    reply = steps_pb2.Batch if effect is Effect.READS else steps_pb2.ChangeBatchResponse
    request = steps_pb2.BatchRequest(id=check.filled("id", id))
    return Call(Method(f"/z4.v1.Steps/{method}", reply), request, lambda reply: reply, effect)


def send_back(hosts: Hosts, ids: List[str]) -> Steps[List[str]]:
    """Sends dead letters back. Returns their queues, or raises `SomeFailed`."""
    results: List[steps_pb2.SentBack] = []
    for first in range(0, len(ids), SENT_BACK_MAX):
        request = steps_pb2.SendBackTasksRequest(ids=ids[first : first + SENT_BACK_MAX])
        results += (yield from _make(hosts, call(request))).results

    errors = {index: from_failure(each.failure) for index, each in enumerate(results) if each.HasField("failure")}
    if errors:
        raise SomeFailed([None if index in errors else id for index, id in enumerate(ids)], errors)
    return [each.queue for each in results]


# Lists


def pages(hosts: Hosts, request: Any, read: Callable[[Any], Iterable[T]]) -> Callable[[str], Steps[Page[T]]]:
    """Returns the function that gets a page of a list."""

    def page(token: str) -> Steps[Page[T]]:
        request.page_token = token
        listing = call(request, lambda reply: (list(read(reply)), reply.next_page_token or None))
        return _make(hosts, replace(listing, effect=Effect.READS))

    return page


def schedule_pages(hosts: Hosts, queue: Optional[str]) -> Callable[[str], Steps[Page[Schedule]]]:
    """Returns the function that gets a page of the schedules of one queue, or of all."""

    def of(queue: str) -> Callable[[str], Steps[Page[Schedule]]]:
        request = schedules_pb2.ListSchedulesRequest(queue=queue)
        return pages(hosts, request, lambda reply: map(Schedule.from_pb, reply.schedules))

    def of_all(token: str) -> Steps[Page[Schedule]]:
        queues, next_queues = yield from pages(hosts, pb.ListQueuesRequest(), lambda reply: reply.queues)(token)
        found: List[Schedule] = []
        for each in queues:
            more: Optional[str] = ""
            while more is not None:
                try:
                    page, more = yield from of(each.name)(more)
                except NotFound:  # It was deleted since.
                    break
                found += page
        return found, next_queues

    return of(queue) if queue else of_all


def events(
    hosts: Hosts, queue: str, types: Iterable[str], id: Optional[str], resume_token: str, *, follow: bool, past: bool
) -> Callable[[str], Steps[Page[Event]]]:
    """Returns the function that gets the next events. With `follow`, it waits for them."""
    request = events_pb2.ListEventsRequest(
        queue=check.filled("queue", queue),
        types=check.choices("types", types, events_pb2.EventType),
        task_id=check.optional(check.id, "id", id),
        resume_token=check.text("resume_token", resume_token),
        page_size=PAGE_SIZE,
    )
    if not check.flag("past", past) and not resume_token:
        setattr(request, "from", events_pb2.EVENTS_FROM_NOW)

    def page(token: str) -> Steps[Page[Event]]:
        if token:
            request.resume_token = token
            request.ClearField("from")
        # The first call does not wait: it gets a token, so that no event is missed if a later call is repeated.
        reply = yield from _poll(hosts, call(request), time.monotonic() + (POLL_SECONDS if follow and token else 0))
        found = [convert.record(Event, each) for each in reply.events]
        return found, reply.resume_token if follow or reply.more else None

    return page


def read_tasks(reply: pb.ListTasksResponse) -> Iterable[StoredTask]:
    """Reads a page of tasks."""
    if reply.is_sample or reply.sorted_among > len(reply.tasks):
        among = f"the newest {reply.sorted_among}" if reply.is_sample else reply.sorted_among
        warnings.warn(
            f"this sort order returns only {len(reply.tasks)} of {among} tasks; use a narrower filter", stacklevel=1
        )
    return map(StoredTask.from_pb, reply.tasks)


def read_all_stats(reply: queues_pb2.ListQueueStatsResponse) -> List[QueueStats]:
    """Reads a page of statistics."""
    _refuse_gaps(reply.shards_without_leader, "queues")
    return [convert.record(QueueStats, each.stats, queue=each.queue) for each in reply.queues]


def read_consumers(reply: pb.ListConsumersResponse) -> List[ConsumerInfo]:
    """Reads a list of consumers."""
    _refuse_gaps(reply.shards_without_leader, "consumers")
    return [convert.record(ConsumerInfo, each) for each in reply.consumers]


def _refuse_gaps(shards: Iterable[int], what: str) -> None:
    for shard in shards:
        raise TryAgain(f"shard {shard} has no leader now, so its {what} are not known", "NO_LEADER")
