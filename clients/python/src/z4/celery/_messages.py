"""How a message of kombu is stored: one line of JSON with its headers and properties, and then its body as it is."""

from __future__ import annotations

import json
from datetime import datetime
from typing import Any, Dict, Optional

import kombu
from kombu.utils.json import dumps, loads

from z4._texts import as_type
from z4.v1 import tasks_pb2 as pb

NAME = "celery_task"
"""The label with the name of the task."""
ID = "celery_id"
"""The label with Celery's id of the task. Its retries have the same one."""
GROUP = "celery_group"
"""The label with the id of the task's group or chord."""
REVOKED = "celery_revoked"
"""The label of a task that a worker must report as revoked, and not run."""

LABELS = {NAME: "task", ID: "id", GROUP: "group"}
"""The header that each label is made from."""

PRIORITY_DEFAULT = 128

Outgoing = Dict[str, Any]
"""A message as `Channel.prepare_message` returns it."""


def encode(message: Outgoing) -> bytes:
    """Returns the bytes of a message."""
    head = [message["headers"], message["properties"], message["content-type"], message["content-encoding"]]
    body = message["body"]
    return b"\n".join((dumps(head, separators=(",", ":")).encode(), body.encode() if isinstance(body, str) else body))


def decode(data: bytes, channel: Any) -> Any:
    """Returns the `kombu.Message` in some bytes. Raises `ValueError` if they are something else."""
    head, _, body = data.partition(b"\n")
    try:
        # kombu's own reader is slower, and only needed for values that JSON does not have, such as dates.
        headers, properties, kind, encoding = loads(head) if b'"__type__"' in head else json.loads(head.decode())
        tag, info = properties["delivery_tag"], properties["delivery_info"]
        return kombu.Message(body, tag, kind, encoding, dict(info), properties, dict(headers), channel=channel)
    except (TypeError, KeyError, ValueError, RecursionError) as error:
        raise ValueError(f"this is not a message of Celery ({error!r}); push to this queue only with Celery") from None


def new_task(message: Outgoing) -> pb.NewTask:
    """Returns the task for a message."""
    headers, properties = message["headers"], message["properties"]
    task = pb.NewTask(payload=encode(message), request_id=properties["delivery_tag"])
    task.type = as_type(str(headers.get("task") or ""))
    for label, header in LABELS.items():
        if headers.get(header):
            task.metadata[label] = str(headers[header])
    if properties["priority"]:
        # As in RabbitMQ, a higher number is more urgent. In z4, a lower one is.
        task.priority = min(max(PRIORITY_DEFAULT - int(properties["priority"]), 0), 255)
    due = eta(headers)
    if due and due.timestamp() > 0:
        task.deliver_at.FromDatetime(due)
    return task


def eta(headers: Dict[str, Any]) -> Optional[datetime]:
    """Returns when a task is due. Without a time zone, only the worker knows what a time means, so it is left to it."""
    text = headers.get("eta")
    try:
        due = datetime.fromisoformat(text) if isinstance(text, str) else None
    except ValueError:
        return None
    return due if due and due.tzinfo else None
