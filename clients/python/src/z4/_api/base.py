"""What all calls need: making one call, several of them, or one for each page of a list."""

from __future__ import annotations

from contextlib import closing
from typing import Callable, Iterator, List, Optional, Tuple, TypeVar

from z4._calls import Call, Steps
from z4._cluster import Cluster

T = TypeVar("T")


class Calls:
    """The base of the classes with calls."""

    _cluster: Cluster

    def _call(self, call: Call[T]) -> T:
        return self._cluster.call(call)

    def _run(self, steps: Steps[T]) -> T:
        # If the caller is interrupted, a span that the steps have begun must end here and now.
        with closing(steps):
            return self._cluster.run(steps)

    def _pages(self, page: Callable[[str], Steps[Tuple[List[T], Optional[str]]]]) -> Iterator[T]:
        """`page` takes a token, at first an empty one. It returns items, and the next token or None."""
        token: Optional[str] = ""
        while token is not None:
            found, token = self._run(page(token))
            for each in found:  # noqa: UP028 (asyncio has no `yield from`)
                yield each
