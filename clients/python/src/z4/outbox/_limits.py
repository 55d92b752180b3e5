"""Checks a task against the server's limits. The server could refuse it only after the caller has committed.

clients/outbox-tests/test_limits.py compares these rules with the server's.
"""

from __future__ import annotations

import math
import re
from typing import Dict

from google.protobuf.duration_pb2 import Duration

from z4 import _check as check
from z4._payloads import PAYLOAD_BYTES_MAX
from z4.errors import FixRequest
from z4.labels import BATCH
from z4.v1 import tasks_pb2 as pb

NAME_BYTES_MAX = 255
REQUEST_ID_BYTES_MAX = 128
PRIORITY_MAX = 255
LABELS_MAX = 64
LABEL_BYTES_MAX = 16 << 10
MILLIS_MAX = 253_402_300_799_999
"""The time from 1970 to the end of the year 9999."""

_MILLIS_MIN = {"delay": 0, "ttl": 1, "keep": 1, "time_limit": 100, "key_window": 0, "key_max_wait": 0}
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")


def check_row(queue: str, task: pb.NewTask) -> None:
    """Raises `FixRequest` if z4 would mark this row as invalid."""
    if BATCH in task.metadata:
        raise check.refuse("a task in the outbox cannot join a batch; push it directly")
    if len(task.payload) > PAYLOAD_BYTES_MAX:
        said = f"the payload has {len(task.payload)} bytes, and the limit is 1 MiB; push a reference to it"
        raise FixRequest(said, "PAYLOAD_TOO_LARGE", field="payload")

    for field, name in (("queue", queue), ("type", task.type)):
        _require(not _CONTROL.search(name), field, "must not contain control characters")
    for field, name in (("queue", queue), ("type", task.type), ("group", task.group), ("key", task.key)):
        _require(_size(name) <= NAME_BYTES_MAX, field, "must have at most 255 bytes")
    _require(_size(task.request_id) <= REQUEST_ID_BYTES_MAX, "request_id", "must have at most 128 bytes")
    _require(task.priority <= PRIORITY_MAX, "priority", "must be from 0 to 255")
    _require(task.max_attempts > 0 or not task.HasField("max_attempts"), "max_attempts", "must be at least 1")

    if task.key_policy or task.HasField("key_window"):
        _require(bool(task.key), "key", "is required with key_policy or key_window")
    if task.HasField("key_max_wait"):
        _require(task.key_policy == pb.KEY_POLICY_DEBOUNCE, "key_policy", "must be debounce with key_max_wait")

    _check_durations(task)
    _check_labels(dict(task.metadata))


def _check_durations(task: pb.NewTask) -> None:
    for descriptor, value in task.ListFields():
        least = _MILLIS_MIN.get(descriptor.name)
        if least is not None:
            _require(least <= _millis(value) <= MILLIS_MAX, descriptor.name, f"must be from {least} ms to 8,000 years")
    if task.HasField("ttl"):
        _require(_millis(task.ttl) > _millis(task.delay), "ttl", "must be longer than the delay")
    if task.retry.HasField("max_delay"):
        is_ordered = _millis(task.retry.initial_delay) <= _millis(task.retry.max_delay) <= MILLIS_MAX
        _require(is_ordered, "retry.max_delay", "must be from retry.initial_delay to 8,000 years")


def _check_labels(labels: Dict[str, str]) -> None:
    # z4's own labels have separate limits, which only the server checks.
    own = {name: value for name, value in labels.items() if not name.startswith("z4.")}
    _require("" not in own, "metadata", "must not have an empty key")
    _require(len(own) <= LABELS_MAX, "metadata", "must have at most 64 keys")
    size = sum(_size(name + value) for name, value in own.items())
    _require(size <= LABEL_BYTES_MAX, "metadata", "must have at most 16 KiB of keys and values")


def _require(holds: bool, field: str, rule: str) -> None:
    if not holds:
        raise check.WrongValue(f"{field} {rule}", "FIELD_INVALID", field=field)


def _size(text: str) -> int:
    return len(text.encode())


def _millis(span: Duration) -> int:
    """Rounds up, as the server does."""
    return span.seconds * 1000 + math.ceil(span.nanos / 1_000_000)
