"""What should become of each order, and what has.

Each handler appends a line to one file: its queue, its subject, the id of its task, and the time in milliseconds. A
handler may run twice. But two ids for one subject mean that a task was created twice.
"""

from __future__ import annotations

import os
import time
from collections import defaultdict
from pathlib import Path

#: The queues, in the order in which the work passes through them.
SQS, ORDERS, PICKS, PACKS, PARCELS = "marketplace", "shop/orders", "shop/picks", "shop/packs", "shop/parcels"
HOOKS, INVOICES, MAILS = "shop/hooks", "shop/invoices", "celery/celery"
REFUNDS, TICKS = "shop/refunds", "shop/ticks"
QUEUES = (SQS, ORDERS, PICKS, PACKS, PARCELS, HOOKS, INVOICES, MAILS, REFUNDS, TICKS)
#: These are no queues: the orders that a customer was promised, and the errors that the tenant has got.
ACCEPTED, REFUSALS = "accepted", "refusals"
#: The orders that come from PostgreSQL. They can pause while those of SQS go on.
OUTBOX = "outbox"


def comes_by_sqs(order: int) -> bool:
    return order % 2 == 1


def is_declined(order: int) -> bool:
    return order % 25 == 7


def items(order: int) -> list[str]:
    return [f"{order}/{item}" for item in range(2 if order % 3 == 0 else 1)]


def tasks_of(order: int) -> list[tuple[str, str]]:
    """Returns the queue and the subject of each task that an order must have."""
    queues = [SQS, ORDERS] if comes_by_sqs(order) else [ORDERS]
    if is_declined(order):
        return [(queue, str(order)) for queue in [*queues, REFUNDS]]
    batch = [(queue, item) for queue in (PICKS, PACKS) for item in items(order)]
    callback = (PARCELS, f"{order}/{len(batch)}")
    return [*batch, callback, *((queue, str(order)) for queue in [*queues, HOOKS, INVOICES, MAILS])]


def record(queue: str, subject: object, id: str) -> None:
    with open(os.environ["LEDGER"], "a") as file:
        file.write(f"{queue} {subject} {id} {time.time() * 1000:.0f}\n")


class Ledger:
    """The lines that have been written so far."""

    def __init__(self) -> None:
        #: The id of each run, by queue and subject.
        self.runs: dict[str, dict[str, list[str]]] = defaultdict(dict)
        #: The time of the first run, in seconds.
        self.times: dict[str, dict[str, float]] = defaultdict(dict)
        #: The time, queue and subject of each further run of a task.
        self.repeats: list[tuple[float, str, str]] = []
        for line in Path(os.environ["LEDGER"]).read_text().splitlines():
            queue, subject, id, at = line.split()
            ids = self.runs[queue].setdefault(subject, [])
            if queue in QUEUES and id in ids:
                self.repeats.append((int(at) / 1000, queue, subject))
            ids.append(id)
            self.times[queue].setdefault(subject, int(at) / 1000)
        self.times[OUTBOX] = {order: at for order, at in self.times[ORDERS].items() if not comes_by_sqs(int(order))}

        self.orders = [int(order) for order in self.runs[ACCEPTED]]
        self.seen = {(queue, subject) for queue in QUEUES for subject in self.runs[queue]}
        self.expected = {task for order in self.orders for task in tasks_of(order)}
        slots = [int(slot) for slot in self.runs[TICKS]] or [0]
        self.expected |= {(TICKS, str(slot)) for slot in range(min(slots), max(slots) + 1)}

    def ids(self, queue: str) -> set[str]:
        return {id for ids in self.runs[queue].values() for id in ids}

    def missing(self) -> list[tuple[str, str]]:
        return sorted(self.expected - self.seen)

    def doubles(self) -> list[tuple[str, str]]:
        """Returns the tasks that were created twice."""

        def allowed(queue: str, subject: str) -> int:
            # Celery has no follow-ups, so each run of an invoice sends a mail.
            return len(self.runs[INVOICES].get(subject, [])) if queue == MAILS else 1

        return [(queue, each) for queue, each in self.seen if len(set(self.runs[queue][each])) > allowed(queue, each)]

    def duration(self, order: int) -> float:
        """Returns the seconds from the promise to the last step."""
        accepted = self.times[ACCEPTED][str(order)]
        return max(self.times[queue].get(subject, accepted) for queue, subject in tasks_of(order)) - accepted
