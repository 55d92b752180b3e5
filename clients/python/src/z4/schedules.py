"""Schedules: tasks that are created again and again, at the times of a cron expression."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import List, Optional

from z4 import _convert as convert
from z4.v1 import schedules_pb2 as pb

OVERLAPS = ("skip", "allow", "buffer_one", "cancel_previous")


@dataclass(frozen=True)
class Schedule:
    """A schedule as z4 stores it."""

    queue: str
    name: str
    cron: str
    time_zone: str
    #: Its next times, earliest first. Empty if there are no more.
    next: List[datetime]
    paused: bool
    #: The id of the last task that it created.
    last_task_id: str
    #: How many tasks it has created.
    created: int
    #: The payload of its tasks.
    payload: bytes = b""
    #: Whether `payload` was left empty, because the user lacks the right `read-payloads`.
    payload_hidden: bool = False

    @classmethod
    def from_pb(cls, status: pb.ScheduleStatus) -> Schedule:
        """Reads a schedule."""
        return cls(
            queue=status.queue,
            name=status.name,
            cron=status.schedule.cron,
            time_zone=status.schedule.time_zone,
            next=[convert.EPOCH + timedelta(microseconds=slot.ToMicroseconds()) for slot in status.next_slots],
            paused=status.HasField("pause"),
            last_task_id=status.last_task_id,
            created=status.counts.fired,
            payload=status.schedule.task.payload,
            payload_hidden=status.payload_hidden,
        )


def overlap_policy(value: Optional[str]) -> str:
    """Returns the name of an overlap policy as protobuf has it."""
    if value is None:
        return "OVERLAP_POLICY_UNSPECIFIED"
    if value not in OVERLAPS:
        raise ValueError(f"overlap cannot be {value!r}; it can be {', '.join(OVERLAPS)}")
    return "OVERLAP_POLICY_" + value.upper()
