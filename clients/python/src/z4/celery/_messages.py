"""How a message of kombu is stored: one line of JSON with its headers and properties, and then its body as it is."""

from __future__ import annotations

import json
import re
import time
from datetime import datetime, timezone
from typing import Any, Dict, Optional, Union, cast

import kombu
from kombu.utils.json import dumps, loads

from z4._request_ids import request_id
from z4._texts import as_type
from z4._verdicts import cut
from z4.celery._secrets import KEEP_SECONDS, has_secret
from z4.tasks import Task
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
REPLY_TTL = 24 * 3600
"""How many seconds a result of the backend `rpc://` waits. Its queue belongs to a process that may have ended."""
_REPLY_QUEUE = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[35][0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")

Outgoing = Dict[str, Any]
"""A message as `Channel.prepare_message` returns it."""


class _Tag(str):
    """A delivery tag that we have made for the publish that is under way."""

    __slots__ = ()


def address(message: Outgoing, exchange: str, routing_key: str) -> None:
    """Gives a message its tag, which is also the id of its request, and says where it goes.

    When kombu tries again, it passes the same properties, and the tag stays. A message that was received and is sent
    again has a tag too. That one is replaced, or z4 would take the new task for a repetition of the old one.
    """
    properties = message["properties"]
    if not isinstance(properties.get("delivery_tag"), _Tag):
        properties["delivery_tag"] = _Tag(request_id())
    properties["delivery_info"] = {"exchange": exchange, "routing_key": routing_key}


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
    except Exception as error:
        # kombu's decoders raise whatever their types do, and an application can register more of them.
        raise ValueError(f"this is not a Celery message ({error!r}); push to this queue only with Celery") from None


def delivered(task: Union[Task, pb.LeasedTask], tag: object, channel: Any) -> Any:
    """Returns the message of a task for its consumer. Raises `ValueError` as `decode` does."""
    message = decode(task.payload, channel)
    message.delivery_tag = tag
    message.delivery_info["redelivered"] = task.deliveries > 1

    due = moment(message.headers, "eta")
    if due and due.timestamp() > time.time():
        # z4 decides when a task is due. Somebody may have run it early, or our clock is behind.
        message.headers["eta"] = None
    return message


def damage(message: Any) -> Optional[Exception]:
    """Returns why the body of a message cannot be read, if that is so."""
    if message.errors:
        return cast(Exception, message.errors[0][1])
    try:
        message.decode()
    except Exception as error:
        return error
    return None


def new_task(message: Outgoing, is_zero_first: bool) -> pb.NewTask:
    """Returns the task for a message. With `is_zero_first`, priorities are those of Redis, and not of RabbitMQ."""
    headers, properties = message["headers"], message["properties"]
    task = pb.NewTask(payload=encode(message), request_id=properties["delivery_tag"])
    task.type = as_type(str(headers.get("task") or ""))
    for label, header in LABELS.items():
        if headers.get(header):
            task.metadata[label] = cut(str(headers[header]))
    if properties["priority"]:
        steps_behind = int(properties["priority"]) * (1 if is_zero_first else -1)
        task.priority = min(max(PRIORITY_DEFAULT + steps_behind, 0), 255)
    due = moment(headers, "eta")
    if due and due.timestamp() > 0:
        task.deliver_at.FromDatetime(due)
    if has_secret(headers, message["body"]):
        # This overrides the queue's retention.
        task.keep.FromSeconds(KEEP_SECONDS)

    is_reply = not headers and "correlation_id" in properties
    if is_reply and _REPLY_QUEUE.fullmatch(properties["delivery_info"]["routing_key"] or ""):
        task.ttl.FromSeconds(REPLY_TTL)
    return task


def moment(headers: Dict[str, Any], name: str) -> Optional[datetime]:
    """Returns the time in a header. Without a time zone, it is in UTC, as it is for Celery's worker."""
    text = headers.get(name)
    try:
        due = datetime.fromisoformat(text) if isinstance(text, str) else None
    except ValueError:
        return None
    return due and due.replace(tzinfo=due.tzinfo or timezone.utc)
