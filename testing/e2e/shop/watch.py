"""The operator's view: what `z4t status` says, and what the processes use."""

from __future__ import annotations

import json
import random
import re
import shutil
import sys
import time
from collections import defaultdict
from typing import NamedTuple

import psutil
from application import Shop
from cluster import Failed

MIB = 1 << 20
#: How the complaints about the tenant begin.
TENANT_QUEUE, TENANT_QUOTA = "tenant/", "user tenant has reached its quota"
#: This is no complaint, although `status` lists it among the warnings.
UPGRADE = "an upgrade to version"


def clock(at: float) -> str:
    """Returns a time as the logs of the hosts have it."""
    return time.strftime("%H:%M:%S", time.gmtime(at))


def say(text: str) -> None:
    sys.stderr.write(f"{clock(time.time())} {text}\n")


class Status(NamedTuple):
    asked_at: float
    answered_at: float
    #: All but those about the tenant, who misbehaves all the time.
    complaints: list[str]


class Watch:
    def __init__(self, shop: Shop) -> None:
        self._shop = shop
        self.answers: list[Status] = []
        #: The answers from the times without a fault.
        self.calm_answers: list[Status] = []
        self.backups: set[str] = set()
        self.has_named_tenant = False
        #: The samples from the times without a fault, by process and resource.
        self.usage: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))

    def run(self) -> None:
        with open(self._shop.cluster.folder / "status.log", "w", buffering=1) as log:
            while not self._shop.closed.wait(1):
                asked_at = time.time()
                target = ",".join(host.address for host in random.sample(self._shop.cluster.hosts, 3))
                lines = self._ask(target)
                complaints = [line for line in lines if not line.startswith((TENANT_QUEUE, TENANT_QUOTA, UPGRADE))]
                self.has_named_tenant |= any(line.startswith(TENANT_QUEUE) for line in lines)
                self.answers.append(Status(asked_at, time.time(), complaints))
                print(clock(asked_at), target, complaints, file=log)

    def since(self, start: float) -> list[Status]:
        return [status for status in self.answers if status.asked_at >= start]

    def first_mention(self, pattern: str, start: float) -> float | None:
        """Returns after how many seconds a complaint has matched."""
        for status in self.since(start):
            if any(re.search(pattern, line) for line in status.complaints):
                return status.answered_at - start
        return None

    def is_quiet(self, start: float) -> bool:
        latest = self.since(start)[-4:]
        return len(latest) == 4 and not any(status.complaints for status in latest)

    def observe_calm(self, seconds: int) -> None:
        start = time.time()
        for _ in range(seconds):
            time.sleep(1)
            self._shop.check_running()
            self._measure()
        self.calm_answers += self.since(start)

    def _ask(self, target: str) -> list[str]:
        try:
            status = json.loads(self._shop.cluster.z4t("status -o json", target))
        except Failed as error:
            return [str(error)]
        if status["last_backup_at"]:
            self.backups.add(status["last_backup_at"])
        return status["warnings"] + [f"{each['place']}: {each['trouble']}" for each in status["problems"]]

    def _measure(self) -> None:
        oldest, *others = self._shop.cluster.hosts
        for name, host in [("the oldest host", oldest), *(("the other hosts", host) for host in others)]:
            self._measure_process(name, host.server.process.pid)
            self.usage[name]["disk, MiB"].append(shutil.disk_usage(host.disk).used / MIB)
        for kind, workers in self._shop.workers.items():
            self._measure_process(f"the worker in {kind}", workers[0].process.pid)

    def _measure_process(self, name: str, pid: int) -> None:
        parent = psutil.Process(pid)
        family = [parent, *parent.children()]
        self.usage[name]["memory, MiB"].append(sum(each.memory_info().rss for each in family) / MIB)
        self.usage[name]["threads"].append(sum(each.num_threads() for each in family))
        self.usage[name]["open files"].append(sum(each.num_fds() for each in family))
