"""The options of a consumer, and which queue comes next."""

from __future__ import annotations

import math
from collections import abc
from dataclasses import dataclass
from typing import Any, Dict, Generic, Iterable, Mapping, Optional, Protocol, Sequence, Tuple, TypeVar, Union

from z4 import _check as check
from z4._convert import Seconds

HOLD_MAX = 10_000
#: With fewer, short tasks would wait for the network.
HOLD_DEFAULT = 256
"""The server allows no more credit."""
WEIGHT_MAX = 1_000_000

Queues = Union[str, Sequence[str], Mapping[str, int]]
"""One queue, a list with the most urgent one first, or a weight for each. A name can be a pattern such as `mail/*`."""


@dataclass(frozen=True)
class Source:
    """A queue or a pattern, and its share of a consumer."""

    name: str
    #: Lower ranks are served first.
    rank: int = 0
    #: Queues of the same rank take turns in this ratio.
    weight: int = 1

    @property
    def prefix(self) -> Optional[str]:
        """How the names of the queues begin, if this is a pattern."""
        return self.name[:-1] if self.name.endswith("*") else None


@dataclass(frozen=True)
class Rules:
    """How a consumer works."""

    sources: Tuple[Source, ...]
    name: str
    concurrency: int
    hold: int
    lease: Optional[float]
    total: Optional[int]
    drain_timeout: float
    timeout: float

    def queues(self, found: Iterable[str]) -> Dict[str, Source]:
        """Returns the queues to consume, if the `found` ones exist. A name counts first, then the longest pattern."""
        queues = {source.name: source for source in self.sources if source.prefix is None}
        patterns = [source for source in self.sources if source.prefix is not None]
        for name in found:
            matching = [pattern for pattern in patterns if name.startswith(pattern.name[:-1])]
            if matching:
                queues.setdefault(name, max(matching, key=lambda pattern: len(pattern.name)))
        return queues


def rules(
    queues: Queues,
    timeout: float,
    *,
    name: str = "",
    concurrency: int = 16,
    hold: Optional[int] = None,
    lease: Optional[Seconds] = None,
    total: Optional[int] = None,
    drain_timeout: Seconds = 30,
    may_be_empty: bool = False,
) -> Rules:
    """Checks the options of a consumer. With `may_be_empty`, it may begin without queues or places."""
    checked = sources(queues)
    if not checked and not may_be_empty:
        raise check.wrong("queue", queues, "name at least one queue", check.WrongValue)
    concurrency = _within("concurrency", concurrency, 0 if may_be_empty else 1, HOLD_MAX)
    hold = check.optional(check.whole, "hold", hold) or max(2 * concurrency, HOLD_DEFAULT)
    span = check.optional(check.seconds, "lease", lease)
    if span is not None and not 0.1 <= span <= 12 * 3600:
        raise check.wrong("lease", lease, "give 0.1 seconds to 12 hours", check.WrongValue)
    return Rules(
        sources=checked,
        name=check.text("name", name),
        concurrency=concurrency,
        hold=min(max(hold, concurrency), HOLD_MAX),
        lease=span,
        total=check.optional(check.whole, "total", total, "of at least 0", 62),
        drain_timeout=math.inf if drain_timeout == math.inf else check.seconds("drain_timeout", drain_timeout),
        timeout=timeout,
    )


def sources(queues: Queues) -> Tuple[Source, ...]:
    """Checks the queues of a consumer."""
    if isinstance(queues, str):
        checked: Tuple[Source, ...] = (Source(queues),)
    elif isinstance(queues, abc.Mapping):
        checked = tuple(Source(name, weight=weight) for name, weight in queues.items())
    elif isinstance(queues, (list, tuple)):
        checked = tuple(Source(name, rank) for rank, name in enumerate(queues))
    else:
        raise check.wrong("queue", queues, "give a name, a list of names, or a dictionary of names and weights")
    for source in checked:
        name = check.filled("queue", source.name)
        _within(f"queue[{name!r}]", source.weight, 1, WEIGHT_MAX)
        if "*" in f"/{name}".removesuffix("/*"):
            raise check.wrong("queue", name, "a pattern is `*` or ends with `/*`", check.WrongValue)
    if len({source.name for source in checked}) < len(checked):
        raise check.wrong("queue", queues, "name each queue only once", check.WrongValue)
    return checked


def _within(name: str, value: Any, least: int, most: int) -> int:
    number = check.whole(name, value, f"from {least} to {most}")
    if not least <= number <= most:
        raise check.wrong(name, value, f"give a whole number from {least} to {most}", check.WrongValue)
    return number


class _HasSource(Protocol):
    source: Source


T = TypeVar("T", bound=_HasSource)


class Turns(Generic[T]):
    """Chooses among queues: the lowest rank, and within it by smooth weighted round robin."""

    def __init__(self) -> None:
        self._owed: Dict[T, int] = {}

    def next(self, candidates: Sequence[T]) -> T:
        """Returns the one whose turn it is. There must be at least one."""
        if len(candidates) == 1:
            return candidates[0]
        rank = min(each.source.rank for each in candidates)
        equals = [each for each in candidates if each.source.rank == rank]
        for each in equals:
            self._owed[each] = self._owed.get(each, 0) + each.source.weight
        chosen = max(equals, key=self._owed.__getitem__)
        self._owed[chosen] -= sum(each.source.weight for each in equals)
        return chosen

    def forget(self, gone: T) -> None:
        """Forgets one that will not be a candidate again."""
        self._owed.pop(gone, None)
