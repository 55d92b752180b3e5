"""Conversions between Python's types and those of protobuf."""

from __future__ import annotations

import dataclasses
import re
from datetime import datetime, timedelta, timezone
from typing import Any, Mapping, Optional, Type, TypeVar, Union

from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

T = TypeVar("T")

Seconds = Union[int, float, timedelta]
"""A length of time: a number of seconds, or a `timedelta`."""

EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
MICROSECOND = timedelta(microseconds=1)


def duration(span: Seconds) -> Duration:
    """Returns a length of time as protobuf has it."""
    micros = span // MICROSECOND if isinstance(span, timedelta) else round(span * 1_000_000)
    seconds, rest = divmod(abs(micros), 1_000_000)
    sign = 1 if micros >= 0 else -1
    return Duration(seconds=sign * seconds, nanos=sign * rest * 1000)


def seconds(span: Seconds) -> float:
    """Returns a length of time in seconds."""
    return span.total_seconds() if isinstance(span, timedelta) else float(span)


def timestamp(time: datetime) -> Timestamp:
    """Returns a date with a time zone as protobuf has it."""
    whole, micros = divmod((time - EPOCH) // MICROSECOND, 1_000_000)
    return Timestamp(seconds=whole, nanos=micros * 1000)


def date(message: Message, field: str) -> Optional[datetime]:
    """Returns a date of a message in UTC, or None if it is not set."""
    return moment(getattr(message, field)) if message.HasField(field) else None


def moment(time: Timestamp) -> datetime:
    """Returns a date in UTC."""
    return EPOCH + timedelta(seconds=time.seconds, microseconds=time.nanos // 1000)


def span(length: Duration) -> timedelta:
    """Returns a length of time."""
    return timedelta(seconds=length.seconds, microseconds=length.nanos // 1000)


def short_name(enum: Any, number: int) -> str:
    """Returns the name of a value of an enum as users see it, such as `keep` for KEY_POLICY_KEEP."""
    value = enum.values_by_number.get(number)
    # A later server may know more values than we do.
    return str(value.name.lower().split("_", len(re.findall("[A-Z]", enum.name)))[-1]) if value else "unknown"


def plain(described: Any, value: Any) -> Any:
    """Returns the value of a field with Python's types."""
    if isinstance(value, Timestamp):
        return moment(value)
    if isinstance(value, Duration):
        return span(value)
    if described.enum_type:
        return short_name(described.enum_type, value)
    if isinstance(value, (str, bytes, int, float)):
        return value
    return dict(value) if isinstance(value, Mapping) else list(value)


def field(message: Message, name: str) -> Any:
    """Returns a field with Python's types, or None if it can be unset and is."""
    described = message.DESCRIPTOR.fields_by_name[name]
    return None if described.has_presence and not message.HasField(name) else plain(described, getattr(message, name))


def record(kind: Type[T], message: Message, **given: Any) -> T:
    """Returns a dataclass. The fields that are not given are those of the message with the same names."""
    names = (each.name for each in dataclasses.fields(kind) if each.name not in given)  # type: ignore[arg-type]
    return kind(**given, **{name: field(message, name) for name in names})
