"""Tasks: new ones, those that a consumer gets, and those that are stored."""

from __future__ import annotations

import json
import uuid
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, Dict, List, Mapping, Optional, Sequence, TypedDict

from z4 import _convert as convert
from z4._convert import Seconds
from z4.v1 import tasks_pb2 as pb

if TYPE_CHECKING:
    from typing_extensions import Unpack


@dataclass(frozen=True)
class RetryPolicy:
    """How long to wait after a failure: `initial`, then `multiplier` times as long after each further one."""

    initial: Seconds = 1
    longest: Seconds = 3600
    multiplier: float = 2
    #: Which part of each wait is random.
    jitter: float = 0.2

    def to_pb(self) -> pb.RetryPolicy:
        """Returns the policy as it is sent."""
        return pb.RetryPolicy(
            initial_delay=convert.duration(self.initial),
            max_delay=convert.duration(self.longest),
            multiplier_percent=round(self.multiplier * 100),
            jitter_percent=round(self.jitter * 100),
        )


class TaskOptions(TypedDict, total=False):
    """What you can say about a new task. All of it is optional.

    * `delay`: deliver it this long after its creation: a number of seconds, or a `timedelta`.
    * `deliver_at`: deliver it at this time. The `datetime` needs a time zone.
    * `priority`: 0 to 255; lower numbers are delivered first. By default 128.
    * `key`: only one open task of the queue can have this key.
    * `key_policy`: what to do if an open task has the key: `fail` (the default), `keep`, `replace`, `debounce` or
      `coalesce`.
    * `key_window`: how long the key stays taken after the task has ended.
    * `group`: the group of the task, such as a customer. The groups of a queue take turns.
    * `metadata`: labels, as a dictionary of strings.
    * `max_attempts`: how many failures make the task dead. By default 20.
    * `retry`: a `RetryPolicy`, which says how long to wait after a failure.
    * `ttl`: the task expires if it has not ended this long after its creation.
    * `after`: the ids of tasks that have to end before this one is delivered.
    * `on_failure`: what to do if one of those fails: `cancel` this one (the default), or `run` it.
    * `request_id`: if you create a task again with the same request id within ten minutes, you get the first one.
    """

    delay: Seconds
    deliver_at: datetime
    priority: int
    key: str
    key_policy: str
    key_window: Seconds
    group: str
    metadata: Mapping[str, str]
    max_attempts: int
    retry: RetryPolicy
    ttl: Seconds
    after: Sequence[str]
    on_failure: str
    request_id: str


class NewTask:
    """A task for `push_many`."""

    def __init__(self, payload: Any, **options: Unpack[TaskOptions]) -> None:
        self._pb = new_task(payload, options)

    def to_pb(self) -> pb.NewTask:
        """Returns the task as it is sent."""
        return self._pb


_SPANS = {"delay", "key_window", "ttl"}
_ENUMS = {"key_policy": "KEY_POLICY_", "on_failure": "ON_FAILURE_"}


def new_task(payload: Any, options: TaskOptions) -> pb.NewTask:
    """Returns a new task as it is sent."""
    unknown = options.keys() - TaskOptions.__annotations__.keys()
    if unknown:
        known = ", ".join(TaskOptions.__annotations__)
        raise TypeError(f"a task has no option {min(unknown)!r}; it has {known}")
    fields: Dict[str, Any] = {"payload": convert.payload(payload)}
    for name, value in options.items():
        if value is not None:
            fields[name] = _field(name, value)
    return pb.NewTask(**fields)


def _field(name: str, value: Any) -> Any:
    if name in _SPANS:
        return convert.duration(value)
    if name in _ENUMS:
        return choice(name, _ENUMS[name], value)
    if name == "deliver_at":
        return convert.timestamp(value)
    if name == "retry":
        return value.to_pb()
    return value


def choice(name: str, prefix: str, value: Any) -> str:
    """Returns the full name of a value of a protobuf enum, such as `KEY_POLICY_KEEP` for `keep`."""
    enum = {"KEY_POLICY_": pb.KeyPolicy, "ON_FAILURE_": pb.OnFailure, "TASK_STATE_": pb.TaskState}[prefix]
    full = prefix + str(value).upper()
    names = enum.keys()
    if full not in names:
        known = ", ".join(each[len(prefix) :].lower() for each in names[1:])
        raise ValueError(f"{name} cannot be {value!r}; it can be {known}")
    return full


def request_id() -> str:
    """Returns a random request id."""
    return uuid.uuid4().hex


@dataclass(frozen=True)
class _Payload:
    #: What was pushed, as bytes.
    payload: bytes

    @property
    def text(self) -> str:
        """The payload as text."""
        return self.payload.decode()

    def json(self) -> Any:
        """Returns what was pushed, if that was a list, a dictionary or another value for JSON."""
        return json.loads(self.payload)


@dataclass(frozen=True)
class Task(_Payload):
    """A task that a consumer works on."""

    id: str
    queue: str
    #: Grows with every delivery. Store it with your results to tell a newer delivery from an older one.
    token: int
    metadata: Dict[str, str]
    priority: int
    deliver_at: Optional[datetime]
    created_at: Optional[datetime]
    #: Number of deliveries, including this one.
    deliveries: int
    #: Number of failures so far.
    failures: int
    key: str
    group: str

    @classmethod
    def from_pb(cls, task: pb.LeasedTask, queue: str) -> Task:
        """Reads a task that was delivered."""
        return cls(
            payload=task.payload,
            id=task.id,
            queue=queue,
            token=task.token,
            metadata=dict(task.metadata),
            priority=task.priority,
            deliver_at=convert.date(task, "deliver_at"),
            created_at=convert.date(task, "created_at"),
            deliveries=task.deliveries,
            failures=task.failures,
            key=task.key,
            group=task.group,
        )


@dataclass(frozen=True)
class StoredTask(_Payload):
    """A task as z4 stores it."""

    id: str
    queue: str
    #: `scheduled`, `due`, `leased`, `blocked`, `dead`, `done`, `cancelled` or `expired`.
    state: str
    metadata: Dict[str, str]
    priority: int
    deliver_at: Optional[datetime]
    created_at: Optional[datetime]
    #: When it is tried next.
    next_try: Optional[datetime]
    deliveries: int
    failures: int
    max_attempts: int
    #: When the lease of its consumer runs out, unless that extends it.
    lease_until: Optional[datetime]
    #: Why it failed last.
    last_error: str
    #: The name of the consumer that works on it.
    consumer: str
    key: str
    group: str
    #: What the consumer returned. Only `get` has this.
    result: bytes = field(default=b"")
    #: Whether `payload` and `result` were left empty, because the user lacks the right `read-payloads`.
    payload_hidden: bool = False

    @classmethod
    def from_pb(cls, task: pb.Task) -> StoredTask:
        """Reads a stored task."""
        return cls(
            payload=task.payload,
            id=task.id,
            queue=task.queue,
            state=pb.TaskState.Name(task.state)[len("TASK_STATE_") :].lower(),
            metadata=dict(task.metadata),
            priority=task.priority,
            deliver_at=convert.date(task, "deliver_at"),
            created_at=convert.date(task, "created_at"),
            next_try=convert.date(task, "next_try"),
            deliveries=task.deliveries,
            failures=task.failures,
            max_attempts=task.max_attempts,
            lease_until=convert.date(task, "lease_until"),
            last_error=task.last_error,
            consumer=task.consumer,
            key=task.key,
            group=task.group,
            result=task.result,
            payload_hidden=task.payload_hidden,
        )


@dataclass(frozen=True)
class Explanation:
    """Why a task is not running."""

    #: The obstacle, such as `not_due`, `queue_paused`, `no_consumer` or `dead`.
    obstacle: str
    #: What is in the way, as one sentence.
    because: str
    #: What would change that, as one sentence.
    remedy: str
    #: When the obstacle goes away by itself, if that is known.
    until: Optional[datetime]
    #: The ids of tasks that have to end first.
    blockers: List[str]

    def __str__(self) -> str:
        return f"{self.because}; {self.remedy}" if self.remedy else self.because

    @classmethod
    def from_pb(cls, why: pb.Explanation) -> Explanation:
        """Reads an explanation."""
        return cls(
            obstacle=pb.Obstacle.Name(why.obstacle)[len("OBSTACLE_") :].lower(),
            because=why.because,
            remedy=why.remedy,
            until=convert.date(why, "until"),
            blockers=list(why.blockers),
        )
