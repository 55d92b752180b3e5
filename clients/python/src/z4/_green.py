"""Finds out whether gevent or eventlet has replaced the threads of this process, and gets at the real ones."""

from __future__ import annotations

import importlib
import sys
from typing import Any


def is_active() -> bool:
    """Returns whether all threads share one event loop, which any of them can block."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool((gevent and gevent.is_module_patched("socket")) or (eventlet and eventlet.is_monkey_patched("socket")))


def current() -> Any:
    """Returns the running greenlet, or None if threads are real."""
    return sys.modules["greenlet"].getcurrent() if is_active() else None


def is_main_greenlet() -> bool:
    """Returns whether this is the code that the program began with. eventlet hides that from `threading`."""
    if "eventlet.patcher" not in sys.modules or sys.modules["greenlet"].getcurrent().parent is not None:
        return False
    current_thread, main_thread = original("threading", "current_thread"), original("threading", "main_thread")
    return current_thread() is main_thread()


def original(module: str, name: str) -> Any:
    """Returns something from the standard library, as it was before it was replaced."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if gevent and gevent.is_module_patched(module):
        return gevent.get_original(module, name)
    return getattr(eventlet.original(module) if eventlet else importlib.import_module(module), name)
