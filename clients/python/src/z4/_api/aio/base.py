# Generated from ../base.py by generate.py. Do not edit.
"""What all calls need: making one call, several of them, or one for each page of a list."""

from __future__ import annotations

from contextlib import closing
from typing import Callable, AsyncIterator, List, Optional, Tuple, TypeVar

from z4._calls import Call, Steps
from z4._cluster import AsyncCluster

T = TypeVar("T")


class Calls:
    """The base of the classes with calls."""

    _cluster: AsyncCluster

    async def _call(self, call: Call[T]) -> T:
        return await self._cluster.call(call)

    async def _run(self, steps: Steps[T]) -> T:
        # If the caller is interrupted, a span that the steps have begun must end here and now.
        with closing(steps):
            return await self._cluster.run(steps)

    async def _pages(self, page: Callable[[str], Steps[Tuple[List[T], Optional[str]]]]) -> AsyncIterator[T]:
        """`page` takes a token, at first an empty one. It returns items, and the next token or None."""
        token: Optional[str] = ""
        while token is not None:
            found, token = await self._run(page(token))
            for each in found:  # noqa: UP028 (asyncio has no `yield from`)
                yield each
