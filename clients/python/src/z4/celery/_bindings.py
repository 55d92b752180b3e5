"""The bindings of queues to exchanges. They are stored, because a sender need not know the queues of the workers.

Each is a key `NAMESPACE/bindings/EXCHANGE/` + JSON of its routing key, pattern and queue. A user without the right to
these keys has only the bindings of its own connection.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any, List, Tuple
from urllib.parse import quote

from z4.celery._store import Store, below
from z4.errors import Denied

Binding = Tuple[Any, ...]
"""A row of kombu's table: the routing key, its regular expression or None, and the queue."""


class Bindings:
    """The bindings of one namespace."""

    def __init__(self, store: Store, namespace: str) -> None:
        self._store, self._prefix = store, f"{namespace}bindings/"
        self._may_read = True

    def add(self, exchange: str, binding: Binding) -> None:
        """Stores a binding for ever."""
        with suppress(Denied):
            self._store.set_default(self._key(exchange, json.dumps(binding)), b"", None)

    def remove(self, exchange: str, binding: Binding) -> None:
        """Deletes a binding."""
        with suppress(Denied):
            self._store.delete((self._key(exchange, json.dumps(binding)), b""))

    def of(self, exchange: str) -> List[Binding]:
        """Returns the bindings of an exchange."""
        prefix = self._key(exchange, "")
        try:
            pairs = self._store.read(below(prefix)).kvs if self._may_read else ()
        except Denied:
            pairs, self._may_read = (), False
        return [tuple(json.loads(pair.key[len(prefix) :])) for pair in pairs]

    def _key(self, exchange: str, rest: str) -> bytes:
        return f"{self._prefix}{quote(exchange, safe='')}/{rest}".encode()
