"""Checks the arguments of calls, so that an error names the argument and says what to give.

Each function takes the name of an argument and its value, and returns the value as it is sent. Only what the server
cannot see is checked here, mostly types. Limits such as the length of a name are left to the server.
"""

from __future__ import annotations

import math
import numbers
import reprlib
from datetime import datetime, timedelta
from typing import Any, Collection, Dict, Iterable, List, Mapping, Optional, Type, TypeVar

from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp

from z4 import _convert as convert
from z4.errors import FixRequest

T = TypeVar("T")

SECONDS_MAX = 315_576_000_000
"""The longest time that protobuf can express: 10,000 years."""

_short = reprlib.Repr()
_short.maxstring = _short.maxother = 80


class WrongType(FixRequest, TypeError):
    """An argument has the wrong type. It is also a `TypeError`, as Python programs expect."""


class WrongValue(FixRequest, ValueError):
    """An argument has a wrong value. It is also a `ValueError`, as Python programs expect."""


def wrong(name: str, value: Any, remedy: str, kind: Type[FixRequest] = WrongType) -> FixRequest:
    """Returns the error for an argument."""
    return kind(f"{name} cannot be {_short.repr(value)}; {remedy}", "FIELD_INVALID", field=name)


def wrong_part(path: str, value: Any, remedy: str, kind: Type[FixRequest] = WrongType) -> FixRequest:
    """Returns the error for a part of a payload or result. It names only the part's type.

    The message may become a task's error, which more users may read than its payload.
    """
    return kind(f"{path} cannot be this {type(value).__name__}; {remedy}", "FIELD_INVALID", field=path)


def refuse(message: str) -> FixRequest:
    """Returns the error for arguments that do not fit together."""
    return WrongValue(message, "FIELD_INVALID")


def known(what: str, given: Iterable[Any], names: Collection[str]) -> None:
    """Refuses keyword arguments other than `names`."""
    for name in given:
        if name not in names:
            raise WrongType(f"{what} has no option {name!r}; it has {', '.join(names)}", "FIELD_INVALID", field=name)


def text(name: str, value: Any) -> str:
    """Returns a string, which may be empty."""
    if not isinstance(value, str):
        example = f", such as {str(value)!r}" if type(value).__name__ in ("int", "UUID") else ""
        raise wrong(name, value, f"give a string{example}")
    if not value.isascii():
        try:
            value.encode()
        except UnicodeEncodeError:
            raise wrong(name, value, "give a string that is valid Unicode", WrongValue) from None
    return value


def filled(name: str, value: Any) -> str:
    """Returns a string that is not empty."""
    if not text(name, value):
        raise wrong(name, value, "give a string that is not empty", WrongValue)
    return value  # type: ignore[no-any-return]


def id(name: str, value: Any) -> str:
    """Returns the id of a task."""
    if not isinstance(value, str):
        remedy = "give its `id`" if hasattr(value, "id") else "give the id of a task, as `push` returns it"
        raise wrong(name, value, remedy)
    return filled(name, value)


def items(name: str, value: Any) -> Iterable[Any]:
    """Returns a list or something like it. A string or a dictionary is one value, although Python can loop over it."""
    if isinstance(value, (str, bytes, bytearray, memoryview, Mapping)) or not isinstance(value, Iterable):
        raise wrong(name, value, f"give a list, such as {name}=[{_short.repr(value)}]")
    return value


def ids(name: str, value: Any) -> List[str]:
    """Returns a list of ids of tasks."""
    return [id(f"{name}[{index}]", each) for index, each in enumerate(items(name, value))]


def texts(name: str, value: Any) -> List[str]:
    """Returns a list of strings that are not empty."""
    return [filled(f"{name}[{index}]", each) for index, each in enumerate(items(name, value))]


def labels(name: str, value: Any) -> Dict[str, str]:
    """Returns a dictionary of strings."""
    if not isinstance(value, Mapping):
        raise wrong(name, value, 'give a dictionary of strings, such as {"user": "u1"}')
    return {text(f"a key of {name}", key): text(f"{name}[{key!r}]", each) for key, each in value.items()}


def flag(name: str, value: Any) -> bool:
    """Returns True or False."""
    if not isinstance(value, bool):
        raise wrong(name, value, "give True or False")
    return value


def whole(name: str, value: Any, which: str = "of at least 1", bits: int = 32) -> int:
    """Returns a whole number that is not negative. `which` tells the user which ones the server takes."""
    remedy = f"give a whole number {which}"
    if isinstance(value, bool) or not isinstance(value, numbers.Integral):
        raise wrong(name, value, remedy)
    if not 0 <= int(value) < 1 << bits:
        raise wrong(name, value, remedy, WrongValue)
    return int(value)


def priority(name: str, value: Any) -> int:
    """Returns a priority."""
    return whole(name, value, "from 0 to 255")


def number(name: str, value: Any, remedy: str, least: float = 0, most: float = SECONDS_MAX) -> float:
    """Returns a number from `least` to `most`."""
    if isinstance(value, bool) or not isinstance(value, numbers.Real):
        raise wrong(name, value, remedy)
    if value < least or not value <= most or math.isnan(value):
        raise wrong(name, value, remedy, WrongValue)
    return float(value)


def seconds(name: str, value: Any) -> float:
    """Returns a length of time in seconds."""
    remedy = "give a number of seconds or a timedelta, from 0 to 10,000 years"
    if isinstance(value, timedelta):
        if not 0 <= value.total_seconds() <= SECONDS_MAX:
            raise wrong(name, value, remedy, WrongValue)
        return value.total_seconds()
    if isinstance(value, datetime) and name == "delay":
        remedy = "for a point in time, use deliver_at"
    return number(name, value, remedy)


def span(name: str, value: Any) -> Duration:
    """Returns a length of time."""
    checked = seconds(name, value)
    return convert.duration(value if isinstance(value, timedelta) else checked)


def moment(name: str, value: Any) -> Timestamp:
    """Returns a point in time."""
    example = "such as datetime.now(timezone.utc)"
    if not isinstance(value, datetime):
        other = "; for a length of time, use delay" if name == "deliver_at" else ""
        raise wrong(name, value, f"give a datetime with a time zone, {example}{other}")
    if value.utcoffset() is None:
        raise wrong(name, value, f"it has no time zone; give a datetime that has one, {example}", WrongValue)
    return convert.timestamp(value)


def choice(name: str, value: Any, enum: Any) -> Any:
    """Returns the value of a protobuf enum for its short name, such as `keep` for KEY_POLICY_KEEP."""
    choices = {convert.short_name(enum.DESCRIPTOR, each): each for each in enum.values() if each}
    if isinstance(value, str) and value.lower() in choices:
        return choices[value.lower()]
    raise wrong(name, value, f"it can be {', '.join(choices)}", WrongValue if isinstance(value, str) else WrongType)


def choices(name: str, value: Any, enum: Any) -> List[Any]:
    """Returns values of a protobuf enum for a list of short names."""
    return [choice(f"{name}[{index}]", each, enum) for index, each in enumerate(items(name, value))]


def instance(name: str, value: Any, kind: Type[T], example: str) -> T:
    """Returns an object of one of our classes."""
    if not isinstance(value, kind):
        raise wrong(name, value, f"give a z4.{kind.__name__}, such as {kind.__name__}({example})")
    return value


def optional(check: Any, name: str, value: Optional[Any], *more: Any) -> Any:
    """Returns None for None, which leaves a field unset, and else what `check` returns."""
    return None if value is None else check(name, value, *more)
