"""Recognizes messages with arguments that the application has hidden with `argsrepr` or `kwargsrepr`.

z4 normally keeps a finished task with its payload, which would expose such arguments long after Redis had forgotten
them. So these tasks are deleted when they end. A dead one stays, because a redrive needs its arguments.

Celery always fills in both headers, and a transport gets the body only as bytes. So we note the arguments just before
they are serialized, and compare the headers with what Celery would have made of them.
"""

from __future__ import annotations

from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Dict, Optional, Tuple

from celery import signals
from celery.utils.saferepr import saferepr
from kombu import compression

HEADER = "z4_hidden"
"""The header with the reprs that the application has set. A retry keeps custom headers, but loses the reprs."""

_publishing: ContextVar[Optional[Tuple[str, Any]]] = ContextVar("z4_publishing", default=None)
"""The id and the body of the message that Celery is publishing."""


def preserve_reprs(app: Any, headers: Dict[str, Any]) -> None:
    """Records the reprs that the application has set in `HEADER`, and restores those of an earlier try."""
    publishing = _publishing.get()
    if not publishing or publishing[0] != headers.get("id"):
        return

    earlier = headers.get(HEADER)
    hidden = dict(earlier) if isinstance(earlier, dict) else {}
    # Celery 5.5 has no such setting.
    levels = app.conf.get("task_repr_maxlevels", 3)
    for name, arguments in zip(("argsrepr", "kwargsrepr"), publishing[1]):
        usual = saferepr(arguments, getattr(app.amqp, f"{name}_maxsize"), maxlevels=levels)
        if headers.get(name, usual) != usual:
            hidden[name] = headers[name]

    if hidden:
        headers.update(hidden, **{HEADER: hidden})


def has_secret(headers: Dict[str, Any], body: Any) -> bool:
    """Returns whether a message hides its own arguments, or contains a signature that does, such as a later step."""
    if HEADER in headers:
        return True
    if headers.get("compression"):
        # A damaged message is for the worker to report. Each algorithm has exceptions of its own.
        with suppress(Exception):
            body = compression.decompress(body, headers["compression"])

    # JSON, pickle, msgpack and YAML all spell out the names of options. This also finds `kwargsrepr`.
    return "argsrepr" in body if isinstance(body, str) else b"argsrepr" in body


def _before_publish(body: Any, headers: Optional[Dict[str, Any]] = None, **_: Any) -> None:
    # Celery's first protocol has no reprs, and its body is a dictionary.
    if headers and "id" in headers and isinstance(body, (tuple, list)):
        _publishing.set((headers["id"], body))


def _after_publish(**_: Any) -> None:
    _publishing.set(None)


signals.before_task_publish.connect(_before_publish)
signals.after_task_publish.connect(_after_publish)
