"""Runs Celery on three hosts, while its workers and the leader of its queue are killed with SIGKILL.

    python clients/python/tests/celery_faults.py [--tasks 10000] [--seconds 90] [--workers 3]

Each task has a countdown that is longer than the lease. The run fails if a task is lost, begins too early, or runs
again although its worker did not die in the middle of it. The server is `Z4_BINARY`, or `target/debug/z4`.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Dict, List, Tuple

from celery import Celery
from celery_app import Worker, notes
from hosts import Hosts
from servers import REPOSITORY, until

from z4 import Client
from z4._requests import call
from z4.v1.queues_pb2 import GetQueueStatsRequest

QUEUE = "celery/celery"
LEASE = 2.0
TASK_SECONDS = 0.02
ACK_SECONDS = 1.0
"""How long it may take from the end of a task until z4 has confirmed its ack, if the queue has a leader."""
ELECTION_SECONDS = 5.0
"""How long after the death of a leader acks may still be on their way."""


@dataclass
class Report:
    """What has happened. `faults` is empty if z4 has kept its promises."""

    figures: Dict[str, Any] = field(default_factory=dict)
    faults: List[str] = field(default_factory=list)


def stats_and_leader(hosts: Hosts) -> Any:
    """Returns the figures of the queue, and the index of its leader."""
    with Client(hosts.servers[0].address, timeout=30) as client:
        reply = client._cluster.call(call(GetQueueStatsRequest(queue=QUEUE)))
    ports = [server.port for server in hosts.servers]
    return reply.stats, ports.index(int(reply.forwarded_to.rpartition(":")[2])) if reply.forwarded_to else 0


def run(program: Path, folder: Path, tasks: int, seconds: float, workers: int) -> Report:
    """Makes the tasks come due within `seconds`. Meanwhile kills a worker every 3 s, and the leader every 15 s."""
    file = folder / "notes"
    with ExitStack() as cleanup:
        hosts = cleanup.enter_context(Hosts(program, folder))
        settings = {
            "broker_url": hosts.url,
            "broker_transport_options": {"lease": LEASE, "timeout": 60},
            "task_acks_late": True,
            "task_reject_on_worker_lost": True,
        }

        def start_worker(index: int) -> Worker:
            worker = Worker(settings, file, f"worker{index}", "-c", "4")
            cleanup.callback(lambda: worker.process.poll() is None and worker.kill())
            return worker

        team = [start_worker(index) for index in range(workers)]
        until(lambda: all(worker.is_ready() for worker in team), "the workers")
        began = time.time() + LEASE + 1
        pushing = cleanup.enter_context(ThreadPoolExecutor()).submit(_push, settings, tasks, began, seconds)

        killed: Dict[str, float] = {}
        elections: List[float] = []
        down = None
        for turn in range(int(seconds / 3)):
            time.sleep(max(0.0, began + 1 + 3 * turn + random.random() - time.time()))
            if down is not None:
                hosts.restart(down)
                down = None
            if turn % 5 == 1:
                down = stats_and_leader(hosts)[1]
                elections.append(time.time())
                hosts.servers[down].kill()
            elif team[turn % workers].is_ready():
                victim = team[turn % workers]
                killed[str(victim.process.pid)] = time.time()
                victim.kill()
                team[turn % workers] = start_worker(turn % workers)
        if down is not None:
            hosts.restart(down)

        due = pushing.result()
        end = max(due) + 60 + seconds
        while (stats := stats_and_leader(hosts)[0]).waiting + stats.leased and time.time() < end:
            time.sleep(0.2)
    report = _judge(file, due, killed, elections)
    report.figures.update({"acked in z4": stats.acked_total, "dead in z4": stats.dead})
    if stats.acked_total != tasks:
        report.faults.append(f"z4 has counted {stats.acked_total} acks")
    return report


def _push(settings: Dict[str, Any], tasks: int, began: float, seconds: float) -> List[float]:
    """Sends the tasks. Returns for each the time before which it must not begin."""
    due = []
    with Celery() as app:
        app.conf.update(settings)
        with app.producer_or_acquire() as producer, _batch(producer):
            for number in range(tasks):
                countdown = max(LEASE + 1, began + seconds * number / tasks - time.time())
                due.append(time.time() + countdown)
                app.send_task("work", [number, TASK_SECONDS], countdown=countdown, producer=producer)
    return due


def _batch(producer: Any) -> Any:
    """Batches came with kombu 5.7."""
    return producer.batch(max_size=100) if hasattr(producer, "batch") else nullcontext()


def _judge(file: Path, due: List[float], killed: Dict[str, float], elections: List[float]) -> Report:
    report = Report()
    runs: Dict[int, List[Tuple[float, str]]] = defaultdict(list)
    for number, worker, at in notes(file, "begin"):
        runs[int(number)].append((float(at), worker))
    ends = {(int(number), worker): float(at) for number, worker, at in notes(file, "end")}
    lost = set(range(len(due))) - {number for number, _ in ends}
    report.faults += [f"task {number} is lost" for number in sorted(lost)]
    cut_short, unconfirmed = 0, []
    for number, each in runs.items():
        each.sort()
        if each[0][0] < due[number]:
            report.faults.append(f"task {number} began too early")
        for (_, worker), (again, _) in zip(each, each[1:]):
            death, ended = killed.get(worker), ends.get((number, worker))
            if death is None or again < death:
                report.faults.append(f"task {number} ran again although its worker {worker} was alive")
            elif ended is None:
                cut_short += 1
            elif ended >= min([death, *(at for at in elections if 0 < death - at < ELECTION_SECONDS)]) - ACK_SECONDS:
                unconfirmed.append(death - ended)
            else:
                report.faults.append(
                    f"task {number} ran again although it ended {death - ended:.1f} s before its worker"
                )
    late = sorted(each[0][0] - due[number] for number, each in runs.items()) or [0.0]
    report.figures = {
        "tasks": len(due),
        "workers killed": len(killed),
        "leaders killed": len(elections),
        "lost": len(lost),
        "ran again, killed while running": cut_short,
        "ran again, killed before the ack was confirmed": len(unconfirmed),
        "longest time from such an end to the kill": f"{max(unconfirmed, default=0):.3f} s",
        "start after the due time": f"median {late[len(late) // 2]:.3f} s, longest {late[-1]:.1f} s",
    }
    return report


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=90, help="over how long the tasks come due")
    parser.add_argument("--workers", type=int, default=3)
    program = Path(os.environ.get("Z4_BINARY") or REPOSITORY / "target/debug/z4").resolve()
    options = vars(parser.parse_args())
    with tempfile.TemporaryDirectory(prefix="z4-celery-") as folder:
        report = run(program, Path(folder), **options)
        for log in Path(folder).glob("worker*.log") if report.faults else ():
            print(log.read_text()[-5000:], file=sys.stderr)
    for name, figure in {**report.figures, "faults": len(report.faults)}.items():
        print(f"{name}: {figure}")
    print(*report.faults[:20], sep="\n", end="\n" if report.faults else "")
    return 1 if report.faults else 0


if __name__ == "__main__":
    sys.exit(main())
