"""One consumer as its worker sees it: its options, its slots, and what it has done. The host calls it a *handler*.

The stream's thread keeps these books. The subclasses in `_driving` say how a function is called and stopped.
"""

from __future__ import annotations

import logging
import math
from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import List, Optional

from z4 import _convert as convert
from z4._rules import HOLD_MAX, Rules
from z4._slots import Run, Slots
from z4.errors import Error
from z4.v1 import workers_pb2 as pb

log = logging.getLogger("z4")


@dataclass
class Counts:
    """What a consumer has done."""

    #: Tasks that were delivered. As for the server, one that was given back before it began does not count.
    delivered: int = 0
    #: Tasks that were acknowledged, as the server has confirmed. None of them comes again.
    acked: int = 0
    #: Tasks that failed.
    failed: int = 0
    #: Tasks that were given back after they had begun.
    released: int = 0
    #: Tasks whose lease ended before they were settled, as by a cancel or a time limit.
    lost: int = 0
    #: Tasks whose settlement was not confirmed before the consumer ended. They may be delivered again.
    unsettled: int = 0


class Consumer(ABC):
    """A function with its queues and slots. None of its methods waits or raises."""

    def __init__(self, rules: Rules, slots: Slots) -> None:
        self.rules = rules
        self.slots = slots
        self.counts = Counts()
        #: Why it can never work.
        self.error: Optional[Error] = None
        #: Names it on the stream.
        self.number = 0
        #: The runs that have come since the last step.
        self.arrived: List[Run] = []
        #: How many runs the session keeps for it, and how many of them have no verdict.
        self.kept = self.unfinished = 0
        #: The number of slots that the host knows.
        self.slots_told = 0
        #: It begins no more tasks.
        self.is_draining = False
        #: The host has ended it, so its number must not be sent again.
        self.is_dismissed = False
        #: While it drains: when running functions are abandoned, and when unconfirmed outcomes are given up.
        self.cut_off = self.give_up_at = math.inf

    @abstractmethod
    def wake(self) -> None:
        """Sees to it that somebody takes the runs that can begin."""

    @abstractmethod
    def end(self) -> None:
        """Tells the program that the consumer has ended."""

    def tell(self, run: Run, reason: str) -> None:
        """Tells a function to stop."""
        run.stop(reason)

    def abandon(self, run: Run) -> None:  # noqa: B027 (Python cannot end a thread)
        """Cuts a function off, if that is possible."""

    def withdraw(self, run: Run) -> bool:
        """Keeps a run from beginning. Returns False if it is too late for that."""
        if run in self.arrived:
            self.arrived.remove(run)
            return True
        return self.slots.withdraw(run)

    def count(self, run: Run, is_confirmed: Optional[bool]) -> None:
        """Counts a run that the session has forgotten. `is_confirmed` is None if no host has answered."""
        counts, verdict = self.counts, run.verdict
        self.kept -= 1
        self.unfinished -= verdict is None
        outcome = verdict and verdict.WhichOneof("outcome")
        if verdict and outcome == "release" and verdict.release.unstarted:
            return

        counts.delivered += 1
        if is_confirmed is None:
            counts.unsettled += 1
        elif not is_confirmed:
            counts.lost += 1
            if not run.stopped and not run.is_cancelled_here:
                log.warning("task %s could not be settled, because its lease had ended", run.begin.task.id)
        elif outcome == "ack" and not run.is_ack_refused:
            counts.acked += 1
        elif outcome in ("ack", "nack"):
            counts.failed += 1
        else:
            counts.released += 1

    def handler(self) -> pb.WorkRequest.Handler:
        """Returns its options for the host."""
        rules, slots = self.rules, self.slots
        self.slots_told = slots.usable()
        # Celery changes the number of slots, and `hold` keeps its proportion to that.
        hold = rules.hold * slots.count // rules.concurrency
        return pb.WorkRequest.Handler(
            number=self.number,
            sources=[pb.WorkRequest.Source(queue=it.name, rank=it.rank, weight=it.weight) for it in rules.sources],
            concurrency=self.slots_told,
            hold=min(hold, HOLD_MAX),
            name=rules.name,
            lease_duration=convert.duration(rules.lease) if rules.lease else None,
            total=None if rules.total is None else int(slots.left),
            draining=self.is_draining,
            buffered=True,
            forking=rules.is_forking,
            task_types=rules.task_types,
        )
