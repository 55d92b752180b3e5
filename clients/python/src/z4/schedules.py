"""Schedules: tasks that are created again and again, at the times of a cron expression."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Callable, Dict, List, Mapping, Optional, Tuple, TypedDict

from google.protobuf.field_mask_pb2 import FieldMask

from z4 import _check as check
from z4 import _convert as convert
from z4 import _payloads as payloads
from z4._convert import Seconds
from z4.queues import Pause
from z4.tasks import RetryPolicy, new_task
from z4.v1 import schedules_pb2 as pb

if TYPE_CHECKING:
    from typing_extensions import Unpack


class ScheduleOptions(TypedDict, total=False):
    """What you can say about a schedule. All of it is optional.

    * `time_zone`: the time zone of the cron expression, such as `Europe/Berlin`. By default UTC.
    * `overlap`: what to do if the last task is still open: `skip` (the default), `allow`, `buffer_one` or
      `cancel_previous`.
    * `start_at`, `end_at`: it creates no tasks before and after these times.
    * `catch_up`: how late a task may be created after an outage. By default one hour.
    * `jitter`: each task is delayed by a random time up to this long.

    The other options are those of its tasks; see `TaskOptions`.
    """

    time_zone: Optional[str]
    overlap: Optional[str]
    start_at: Optional[datetime]
    end_at: Optional[datetime]
    catch_up: Optional[Seconds]
    jitter: Optional[Seconds]
    type: Optional[str]
    priority: Optional[int]
    group: Optional[str]
    metadata: Optional[Mapping[str, str]]
    max_attempts: Optional[int]
    retry: Optional[RetryPolicy]
    ttl: Optional[Seconds]
    time_limit: Optional[Seconds]
    keep: Optional[Seconds]


class ScheduleChanges(ScheduleOptions, total=False):
    """What you can change about a schedule: its `ScheduleOptions`, its expression, and the payload of its tasks."""

    cron: str
    payload: Any


class NewSchedule:
    """A schedule for `declare_schedules`. It has the same arguments as `Client.schedule`."""

    def __init__(
        self, queue: str, name: str, cron: str, payload: Any = b"", **options: Unpack[ScheduleOptions]
    ) -> None:
        schedule = plan(check.filled("cron", cron), payload, options)
        self._pb = pb.CreateScheduleRequest(**named(queue, name), schedule=schedule)

    def to_pb(self) -> pb.CreateScheduleRequest:
        """Returns the schedule as it is sent."""
        return self._pb


@dataclass(frozen=True)
class Declared:
    """What `declare_schedules` has changed. Each schedule is given as its queue and its name."""

    created: List[Tuple[str, str]]
    updated: List[Tuple[str, str]]
    #: Those that have left the set. Their tasks stay.
    deleted: List[Tuple[str, str]]

    @classmethod
    def from_pb(cls, reply: pb.DeclareSchedulesResponse) -> Declared:
        """Reads the answer."""
        lists = (reply.created, reply.updated, reply.deleted)
        return cls(*([(each.queue, each.name) for each in names] for names in lists))


@dataclass(frozen=True)
class ScheduleCounts:
    """How often a schedule has created a task, and how often it has not. `SlotRecord.fate` explains the reasons."""

    fired: int
    overlapped: int
    late: int
    refused: int
    buffered: int
    dropped: int


@dataclass(frozen=True)
class Schedule:
    """A schedule as z4 stores it."""

    queue: str
    name: str
    cron: str
    time_zone: str
    #: Its next times, earliest first. Empty if there are no more.
    next: List[datetime]
    #: None unless it is paused.
    pause: Optional[Pause]
    #: The id of the last task that it created.
    last_task_id: str
    #: The time for which it created that task.
    last_slot: Optional[datetime]
    counts: ScheduleCounts
    overlap: str
    start_at: Optional[datetime]
    end_at: Optional[datetime]
    catch_up: Optional[timedelta]
    jitter: Optional[timedelta]
    created_at: Optional[datetime]
    #: Changes whenever the schedule is changed, paused or resumed.
    etag: str
    #: The payload of its tasks.
    payload: bytes
    #: The labels of its tasks.
    metadata: Dict[str, str]
    #: Whether `payload` was left empty, because the user lacks the right `read-payloads`.
    payload_hidden: bool
    #: The type of its tasks.
    type: str = ""
    #: The set in which it was declared. Empty if there is none.
    set: str = ""

    @property
    def paused(self) -> bool:
        """Whether it is paused."""
        return self.pause is not None

    @property
    def created(self) -> int:
        """How many tasks it has created."""
        return self.counts.fired

    @classmethod
    def from_pb(cls, status: pb.ScheduleStatus) -> Schedule:
        """Reads a schedule."""
        return convert.record(
            cls,
            status,
            cron=status.schedule.cron,
            next=[convert.moment(slot) for slot in status.next_slots],
            pause=Pause.of(status),
            counts=convert.record(ScheduleCounts, status.counts),
            type=status.schedule.task.type,
            payload=status.schedule.task.payload,
            metadata=payloads.split_labels(status.schedule.task.metadata)[0],
            **{name: convert.field(status.schedule, field) for name, (field, _) in _OWN.items()},
        )


@dataclass(frozen=True)
class SlotRecord:
    """What a schedule has done at one of its times. Several missed times in a row share one record."""

    number: int
    #: The time at which it should create a task.
    slot: Optional[datetime]
    #: When this was recorded.
    at: Optional[datetime]
    #: `fired`: it created a task. `overlapped`: the last task was still open. `buffered`: it waits for the end of the
    #: last task. `dropped`: it was paused while it waited. `late`: the time was too long ago. `refused`: see `why`.
    fate: str
    #: The new task, or the one that was still open.
    task_id: str
    #: The open task that was cancelled for the new one.
    cancelled_task_id: str
    #: How many times were missed, from `slot` to `last_slot`.
    late_slots: int
    last_slot: Optional[datetime]
    #: Why the queue has refused the task.
    why: str


_OWN: Dict[str, Tuple[str, Callable[[str, Any], Any]]] = {
    "time_zone": ("time_zone", check.text),
    "overlap": ("overlap", partial(check.choice, enum=pb.OverlapPolicy)),
    "start_at": ("start_at", check.moment),
    "end_at": ("end_at", check.moment),
    "catch_up": ("catch_up_window", check.span),
    "jitter": ("jitter", check.span),
}
"""The options that are not those of the tasks, with their fields and checks."""


def named(queue: str, name: str) -> Dict[str, Any]:
    """Returns the fields that name a schedule."""
    return {"queue": check.filled("queue", queue), "name": check.filled("name", name)}


def plan(cron: str, payload: Any, options: Mapping[str, Any]) -> pb.Schedule:
    """Returns a schedule as it is sent."""
    check.known("a schedule", options, ScheduleOptions.__annotations__)
    own = {field: check.optional(checked, name, options.get(name)) for name, (field, checked) in _OWN.items()}
    task = new_task(payload, {name: value for name, value in options.items() if name not in _OWN})
    return pb.Schedule(cron=cron, task=task, **own)


def mask(changes: Mapping[str, Any]) -> FieldMask:
    """Returns which fields of a schedule are changed."""
    check.known("a schedule", changes, ScheduleChanges.__annotations__)
    if not changes:
        raise check.refuse('say what to change, such as cron="0 9 * * *"')
    paths = {"cron": "cron", **{name: field for name, (field, _) in _OWN.items()}}
    return FieldMask(paths=[paths.get(name, f"task.{name}") for name in changes])
