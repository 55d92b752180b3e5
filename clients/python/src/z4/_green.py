"""Finds out whether gevent or eventlet has replaced the threads of this process, and gets at the real ones."""

from __future__ import annotations

import importlib
import sys
from typing import Any


def is_active() -> bool:
    """Returns whether all threads share one event loop, which any of them can block."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool((gevent and gevent.is_module_patched("socket")) or (eventlet and eventlet.is_monkey_patched("socket")))


def original(module: str, name: str) -> Any:
    """Returns something from the standard library, as it was before it was replaced."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if gevent and gevent.is_module_patched(module):
        return gevent.get_original(module, name)
    return getattr(eventlet.original(module) if eventlet else importlib.import_module(module), name)
