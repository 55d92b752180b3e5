"""Recognizes messages with arguments that the application has hidden with `argsrepr` or `kwargsrepr`.

z4 normally keeps a finished task with its payload, which would expose such arguments long after Redis had forgotten
them. So these tasks are deleted soon after they end. A dead one stays, because a redrive needs its arguments.

Celery always fills in both headers, and a transport gets the body only as bytes. So we note the body just before it is
serialized, and compare the headers with what Celery would have made of it.
"""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Dict, Optional, Tuple

from celery import current_app, current_task, signals
from celery.utils.saferepr import saferepr

HEADER = "z4_hidden"
"""The header with the reprs that the application has set. A retry keeps custom headers, but loses the reprs."""
KEEP_SECONDS = 60
"""How long such a task is kept after its end. If z4 has cancelled it or let it expire, `_reports` needs that time to
find it, and needs its message to tell its chord. z4 has no retention per end state, and audits every erasure."""
NESTING_MAX = 16
"""How many publishes we remember. Celery sends no signal after a failed one, so those have to drop out."""

_REPRS = ("argsrepr", "kwargsrepr")


@dataclass
class _Publish:
    """A message that Celery is publishing."""

    id: str
    body: Any
    #: Celery's own reprs of the arguments, before any hook of the application has changed these.
    original_reprs: Dict[str, str]


_publishes: ContextVar[Tuple[_Publish, ...]] = ContextVar("z4_publishes", default=())
"""The publishes in progress, the innermost first. A hook may send another task."""


def preserve_reprs(app: Any, headers: Dict[str, Any]) -> None:
    """Records the reprs that the application has set in `HEADER`, and restores those of an earlier try."""
    publish = _publish_of(headers)
    if not publish:
        return

    earlier = headers.get(HEADER)
    hidden = dict(earlier) if isinstance(earlier, dict) else {}
    for name, original in publish.original_reprs.items():
        shown = headers.get(name, original)
        # A hook may have updated the repr with the arguments, or `app` may have other limits than the current one.
        if shown != original and shown != _default_reprs(app, publish.body)[name]:
            hidden[name] = shown

    if hidden or _replaces_hidden_task(headers):
        headers.update(hidden, **{HEADER: hidden})


def has_secret(headers: Dict[str, Any], body: Any) -> bool:
    """Returns whether a message hides its own arguments, or contains a signature that does, such as a later step."""
    if HEADER in headers:
        return True

    # JSON, pickle, msgpack and YAML all spell out the names of options, so most bodies need no search.
    has_word = "argsrepr" in body if isinstance(body, str) else b"argsrepr" in body
    publish = _publish_of(headers) if has_word or headers.get("compression") else None
    return publish is not None and _has_hidden_signature(publish.body)


def _has_hidden_signature(body: Any) -> bool:
    """Searches the arguments too, because Celery's own tasks, such as `chord_unlock`, get their signatures there."""
    # With pickle, a body can contain itself.
    unsearched, seen = [body], set()
    while unsearched:
        value = unsearched.pop()
        if not isinstance(value, (dict, list, tuple)) or id(value) in seen:
            continue
        seen.add(id(value))

        options = value.get("options") if isinstance(value, dict) and "task" in value else None
        if isinstance(options, dict) and any(options.get(name) is not None for name in _REPRS):
            return True
        unsearched.extend(value.values() if isinstance(value, dict) else value)
    return False


def _replaces_hidden_task(headers: Dict[str, Any]) -> bool:
    """Returns whether a task with hidden arguments is sending its replacement, which probably gets them too."""
    return bool(headers.get("replaced_task_nesting") and current_task and current_task.request.get(HEADER) is not None)


def _default_reprs(app: Any, body: Any) -> Dict[str, str]:
    # Celery 5.5 has no such setting.
    levels = app.conf.get("task_repr_maxlevels", 3)
    return {
        name: saferepr(arguments, getattr(app.amqp, f"{name}_maxsize"), maxlevels=levels)
        for name, arguments in zip(_REPRS, body)
    }


def _publish_of(headers: Dict[str, Any]) -> Optional[_Publish]:
    return next((publish for publish in _publishes.get() if publish.id == headers.get("id")), None)


def _before_publish(body: Any, headers: Optional[Dict[str, Any]] = None, **_: Any) -> None:
    # Celery's first protocol has no reprs, and its body is a dictionary.
    if headers and "id" in headers and isinstance(body, (tuple, list)):
        publish = _Publish(headers["id"], body, _default_reprs(current_app, body))
        _publishes.set((publish, *_publishes.get())[:NESTING_MAX])


def _after_publish(body: Any, **_: Any) -> None:
    _publishes.set(tuple(publish for publish in _publishes.get() if publish.body is not body))


def connect_signals() -> None:
    """Connects our hooks. The first one must run before those of the application, which may change the arguments."""
    before = signals.before_task_publish
    before.connect(_before_publish)
    with before.lock:
        before.receivers.insert(0, before.receivers.pop())
    signals.after_task_publish.connect(_after_publish)


connect_signals()
