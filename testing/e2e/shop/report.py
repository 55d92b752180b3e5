"""Judges a run, and prints its tables."""

from __future__ import annotations

import itertools
import re
from collections import defaultdict
from statistics import median
from typing import Iterable, NamedTuple, Sequence

from application import Shop
from cluster import Failed
from faults import ABSENT, STEPS, Fault
from ledger import HOOKS, QUEUES, REFUNDS, REFUSALS, Ledger
from watch import Status, Watch, clock
from z4 import Error

PAUSE_SECONDS_MAX = 5
#: After an outage, hosts elect leaders, and clients wait for the end of their back-off.
RECOVERY_SECONDS = 5
#: After a fault, a task runs again when its lease has expired and its retry delay is over.
REPEAT_WITHIN_SECONDS = 30
#: z4 keeps request ids and old keys for ten minutes. That must be over in the first third of a run.
GROWTH_MINUTES_MIN = 30
#: From the second third of a run to the last, a resource may grow by a tenth, and by this much.
GROWTH_SLACK = {"memory, MiB": 4, "threads": 2, "open files": 4, "disk, MiB": 4}


class Outage(NamedTuple):
    cause: str
    start: float
    end: float
    steps: tuple[str, ...]


def outages(faults: list[Fault]) -> list[Outage]:
    """Returns all that explains a pause. The loss of a single host does not."""
    found = [Outage(each.name, each.began_at, each.ended_at, each.stops) for each in faults]
    for one, other in itertools.combinations([each for each in faults if each.host], 2):
        start, end = max(one.began_at, other.began_at), min(one.ended_at, other.ended_at)
        if start < end:
            found.append(Outage("two hosts are out at once", start, end, STEPS))
    return sorted(found, key=lambda outage: outage.start)


def explain(step: str, start: float, end: float, known: list[Outage]) -> str | None:
    """Returns the main cause of a pause, if the outages leave no long part of it unexplained."""
    causes = [each for each in known if step in each.steps and each.start < end and start < each.end + RECOVERY_SECONDS]
    explained_until = start
    for outage in causes:
        if outage.start - explained_until <= PAUSE_SECONDS_MAX:
            explained_until = max(explained_until, outage.end + RECOVERY_SECONDS)
    if end - explained_until > PAUSE_SECONDS_MAX:
        return None
    return max(causes, key=lambda outage: outage.end - outage.start).cause


def table(head: list[str], rows: Iterable[Iterable[object]]) -> None:
    for row in [head, ["---"] + ["--:"] * (len(head) - 1), *rows]:
        print("|", " | ".join(f"{cell:,}" if isinstance(cell, int) else str(cell) for cell in row), "|")
    print()


class Report:
    def __init__(self, shop: Shop, watch: Watch, faults: list[Fault], start: float, end: float) -> None:
        self._shop, self._watch, self._faults, self._start, self._end = shop, watch, faults, start, end
        self._minutes = round((end - start) / 60)
        self._ledger = Ledger()
        #: What each check has found. All lists must be empty.
        self.findings: dict[str, Sequence[object]] = {}

    def print(self) -> None:
        self._check_tasks()
        self._check_repeats()
        self._check_status()
        self._check_pauses()
        self._check_growth()
        self._check_rest()

        durations = [self._ledger.duration(order) for order in self._ledger.orders]
        figures = {
            "minutes": self._minutes,
            "orders": len(self._ledger.orders),
            "seconds for an order: median, longest": f"{median(durations):.1f}, {max(durations):.1f}",
            "tasks": len(self._ledger.seen),
            "handlers that ran again": len(self._ledger.repeats),
            "webhook requests beyond the rate limit": self._shop.partner.throttled,
            "dead letters": len(self._ledger.runs[REFUNDS]),
            "scheduled backups": len(self._watch.backups),
            "refused calls of the tenant": sum(map(len, self._ledger.runs[REFUSALS].values())),
            "answers of `status` without a fault": len(self._watch.calm_answers),
        }
        table(["the shop", ""], [*figures.items(), *((name, len(found)) for name, found in self.findings.items())])

    def _check_tasks(self) -> None:
        ledger = self._ledger
        surplus = sorted(ledger.seen - ledger.expected)
        dead: list[object] = [(queue, subject) for queue, subject in surplus if queue == REFUNDS]
        miscounted: list[object] = []
        try:
            for queue in QUEUES:
                dead += [(queue, task.id, task.last_error) for task in self._shop.auditor.tasks(queue, "dead")]
                created, seen = self._shop.auditor.queue_stats(queue).created_total, len(ledger.ids(queue))
                if created != seen:
                    miscounted.append(f"{queue} has created {created} tasks, and the ledger has {seen}")
        except Error as error:
            miscounted.append(error)
        self.findings |= {
            "tasks lost": ledger.missing(),
            "tasks created twice": ledger.doubles(),
            "tasks that nobody ordered": surplus,
            "healthy tasks dead": dead,
            "queues whose count differs from the ledger": miscounted,
        }

    def _check_repeats(self) -> None:
        """A handler may run again only because of a fault. Deployments and rate limits are no excuse."""
        faults = [each for each in self._faults if not each.is_graceful]
        self.findings["handlers that ran again without a fault"] = [
            (clock(at), queue, subject)
            for at, queue, subject in self._ledger.repeats
            if not any(each.began_at < at < each.ended_at + REPEAT_WITHIN_SECONDS for each in faults)
        ]

    def _check_status(self) -> None:
        rows = []
        for name in sorted({fault.name for fault in self._faults}):
            alike = [fault for fault in self._faults if fault.name == name]
            named = [fault.named_after for fault in alike if fault.named_after is not None]
            rows.append([name, len(alike), len(named) if alike[0].sign else "", f"{max(named):.0f} s" if named else ""])
        table(["fault or change", "times", "named by `status`", "after at most"], rows)

        unnamed = [each for each in self._faults if each.sign and each.named_after is None]
        alarms = [each for each in self._watch.calm_answers if each.complaints]
        self.findings |= {
            "lasting faults that `status` did not name": [(clock(each.began_at), each.name) for each in unnamed],
            "false alarms of `status`": [(clock(each.asked_at), each.complaints) for each in alarms],
            "answers of `status` that blame a healthy host": [
                (clock(each.asked_at), blamed) for each in self._watch.answers if (blamed := self._wrongly_blamed(each))
            ],
        }

    def _wrongly_blamed(self, status: Status) -> set[str]:
        """Returns the hosts that an answer calls absent, although they work and have a majority."""
        start, end = status.asked_at - 2 * RECOVERY_SECONDS, status.answered_at
        current = [each for each in self._faults if each.began_at < end and start < each.ended_at]
        faulty = {each.host for each in current if each.host}
        if len(faulty) > 1 or any(each.stops == STEPS or each.restarts_hosts for each in current):
            return set()
        return set(re.findall(rf"(host\d+){ABSENT}", " ".join(status.complaints))) - faulty

    def _check_pauses(self) -> None:
        known = outages(self._faults)
        lengths = defaultdict(list)
        unexplained = []
        for step in STEPS:
            times = sorted(at for at in self._ledger.times[step].values() if self._start < at < self._end)
            for start, end in zip([self._start, *times], [*times, self._end]):
                if end - start <= PAUSE_SECONDS_MAX:
                    continue
                cause = explain(step, start, end, known)
                lengths[cause or "unexplained"].append(end - start)
                if not cause:
                    near = [each.name for each in self._faults if each.began_at < end and start < each.ended_at]
                    unexplained.append(f"{clock(start)} {step} for {end - start:.1f} s, during {near}")
        self.findings["unexplained pauses"] = unexplained
        rows = ([cause, len(each), f"{max(each):.1f} s"] for cause, each in sorted(lengths.items()))
        table([f"why a step paused for over {PAUSE_SECONDS_MAX} s", "pauses", "longest"], rows)

    def _check_growth(self) -> None:
        rows = []
        growing: list[object] = []
        for name, resources in self._watch.usage.items():
            cells = dict.fromkeys(GROWTH_SLACK, "")
            for resource, samples in resources.items():
                third = len(samples) // 3
                first, second, last = map(median, [samples[:third], samples[third:-third], samples[-third:]])
                cells[resource] = f"{first:.0f}, {second:.0f}, {last:.0f}"
                if last > 1.1 * second + GROWTH_SLACK[resource]:
                    growing.append((name, resource, cells[resource]))
            rows.append([name, *cells.values()])
        table(["median in each third of the run", *GROWTH_SLACK], rows)

        if self._minutes >= GROWTH_MINUTES_MIN:
            self.findings["resources that keep growing"] = growing
        else:
            print(f"Growth is judged only in runs of at least {GROWTH_MINUTES_MIN} minutes.\n")

    def _check_rest(self) -> None:
        cluster = self._shop.cluster
        promises = {
            "`status` names the tenant": self._watch.has_named_tenant,
            "the tenant meets its quota and its rights": {"SlowDown", "Denied"} <= set(self._ledger.runs[REFUSALS]),
            "all webhooks are signed": self._shop.partner.bad_signatures == 0,
            "z4 slows down for the receiver": 0 < self._shop.partner.throttled < len(self._ledger.runs[HOOKS]),
            "backups go on": len(self._watch.backups) > self._minutes / 2,
            "no host panics": not any("panicked" in log.read_text() for log in cluster.folder.glob("*/start*/log")),
        }
        broken = self.findings["other broken promises"] = [name for name, is_kept in promises.items() if not is_kept]
        for command in ("shard verify", f"backup verify {cluster.backups}"):
            try:
                cluster.z4t(command)
            except Failed as error:
                broken.append(f"{command}: {error}")
