"""What z4 says about queues, and about their groups, consumers and events."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any, Dict, List, Optional

from z4._convert import record
from z4.settings import GROUP, QUEUE, GroupSettings, QueueSettings
from z4.v1 import queues_pb2 as pb


@dataclass(frozen=True)
class Pause:
    """Why a queue or a schedule is paused."""

    note: str
    author: str
    at: Optional[datetime]
    #: If a breaker has paused the queue: when it tries a delivery again.
    until: Optional[datetime]

    @classmethod
    def of(cls, message: Any) -> Optional[Pause]:
        """Reads the pause of a queue or a schedule, if it has one."""
        return record(cls, message.pause) if message.HasField("pause") else None


@dataclass(frozen=True)
class Queue:
    """The settings of a queue."""

    name: str
    #: Those that were made for this queue.
    settings: QueueSettings
    #: Those that apply: its own, else those of policies, else the defaults.
    effective: QueueSettings
    #: For each setting that is not a default, where it comes from: `queue`, or the pattern of a policy.
    sources: Dict[str, str]
    #: Changes whenever the settings do.
    etag: str
    #: None unless the queue is paused.
    pause: Optional[Pause]

    @classmethod
    def from_pb(cls, config: pb.QueueConfig) -> Queue:
        """Reads a queue."""
        return cls(
            name=config.queue,
            settings=QUEUE.read(config.settings),
            effective=QUEUE.read(config.effective),
            sources={name.replace("lease_duration", "lease"): source for name, source in config.sources.items()},
            etag=config.etag,
            pause=Pause.of(config),
        )


@dataclass(frozen=True)
class QueueCounts:
    """How many tasks a queue has."""

    name: str
    shard: int
    #: Scheduled or due.
    waiting: int
    leased: int
    dead: int
    #: Ended and kept.
    finished: int
    #: Since when the oldest due task has been due. Only `queue_counts` has this.
    oldest_due_at: Optional[datetime]


@dataclass(frozen=True)
class QueueStats:
    """The statistics of a queue. Totals are counted since its creation, and rates over the last minute."""

    queue: str
    #: Scheduled or due.
    waiting: int
    due: int
    #: Waiting for other tasks.
    blocked: int
    leased: int
    dead: int
    #: Ended and kept.
    finished: int
    oldest_due_at: Optional[datetime]
    #: How many come due within the next minute. Those that are due already do not count.
    due_in_1m: int
    due_in_5m: int
    due_in_60m: int
    created_total: int
    deliveries_total: int
    redelivered_total: int
    acked_total: int
    #: Failures that consumers have reported.
    failed_total: int
    #: Failures because a lease ran out, a time limit was reached, or a consumer was lost.
    lease_expired_total: int
    expired_total: int
    cancelled_total: int
    created_per_second: float
    delivered_per_second: float
    acked_per_second: float


@dataclass(frozen=True)
class Group:
    """A group of a queue, such as a customer."""

    name: str
    waiting: int
    leased: int
    #: When its first waiting task is due.
    first_due_at: Optional[datetime]
    #: None of its tasks is delivered before this time.
    blocked_until: Optional[datetime]
    #: Those that were made for this group.
    settings: GroupSettings
    #: Those that apply: its own, or else those of the queue.
    effective: GroupSettings

    @classmethod
    def from_pb(cls, group: pb.Group) -> Group:
        """Reads a group."""
        return record(cls, group, settings=GROUP.read(group.settings), effective=GROUP.read(group.effective))


@dataclass(frozen=True)
class ConsumerInfo:
    """Somebody who asks for tasks, or holds leases."""

    queue: str
    name: str
    machine: str
    #: The id of its process, or 0 if it has not said.
    process: int
    #: The address that it calls from.
    address: str
    #: Empty if the cluster needs no login.
    user: str
    connected_at: Optional[datetime]
    #: How many tasks it holds.
    held: int
    #: The ids of up to 16 of them.
    tasks: List[str]
    #: How many more it has asked for.
    credit: int
    #: Whether it is stopping.
    draining: bool
    #: Whether it has no stream, as a worker that uses HTTP.
    without_stream: bool = False


@dataclass(frozen=True)
class Event:
    """One step in the life of a task. The fields after `resume_token` are only set for some types."""

    #: Its number within the queue.
    sequence: int
    time: Optional[datetime]
    task_id: str
    #: `created`, `leased`, `acked`, `failed`, `dead`, `cancelled`, `expired`, `updated`, `redriven` or `released`.
    type: str
    #: Give this to `events` or `tail` to go on after this event.
    resume_token: str
    next_try: Optional[datetime]
    priority: Optional[int]
    group: str
    key: str
    consumer: str
    lease_token: int
    lease_until: Optional[datetime]
    deliveries: int
    failures: int
    #: Why the task has failed.
    reason: str
