"""A task that has not failed is not counted as failed (promise P13).

The conformance suite has most cases. These are about buffered runs, and about a worker without gRPC.
"""

import time
from pathlib import Path
from typing import Any, List

import pytest
from servers import WITHIN, Server, until
from workers import Workers

from z4 import Client, NewTask


def states(client: Client, queue: str) -> List[str]:
    return [task.state for task in client.tasks(queue)]


def survive(client: Client, queue: str, workers: Workers, crashes_max: int, *how: Any, **options: Any) -> None:
    """Restarts a worker after each crash, until all tasks are done or dead."""

    def is_done() -> bool:
        return set(states(client, queue)) <= {"dead"}

    for _ in range(crashes_max + 1):
        worker = workers.start(*how, **options)
        while worker.poll() is None:
            before = len(workers.begun())
            until(lambda: worker.poll() is not None or is_done() or len(workers.begun()) > before, "progress")  # noqa: B023
            if is_done():
                return
    pytest.fail(f"the worker has crashed more than {crashes_max} times")


def test_a_poison_task_with_one_attempt_crashes_only_once(
    client: Client, server: Server, queue: str, tmp_path: Path
) -> None:
    client.create_queue(queue, takeover_delay=2)
    payloads = ["nothing"] * 100 + ["crash"] + ["nothing"] * 100
    ids = client.push_many(queue, [NewTask(payload, max_attempts=1) for payload in payloads])
    with Workers(tmp_path, queue) as workers:
        survive(client, queue, workers, 1, server.address, "threads", concurrency=1)
    assert [task.id for task in client.tasks(queue)] == [ids[100]]
    assert sorted(workers.begun()) == sorted(ids), "each has run once"


def test_a_forked_worker_and_an_idle_client_outlive_a_frozen_leader(cluster: List[Server], tmp_path: Path) -> None:
    with Client(cluster[0].address) as client:
        id = client.push("q", "gate_after_discovery 3", max_attempts=1)
        until(lambda: client.get(id) and client._cluster.endpoints.count() == 3, "all hosts known")
        client.queue_counts("q")
        leader = next(server for server in cluster if server.address == client._cluster.endpoints.address("q"))
    with Workers(tmp_path, "q") as workers, Client(leader.address, timeout=WITHIN) as idle:
        workers.start(leader.address, "forked")
        until(lambda: workers.log("discovered"), "the task begun, and all hosts known to the worker")
        until(lambda: idle.get(id) and idle._cluster.endpoints.count() == 3, "all hosts known to the idle client")
        leader.freeze()
        frozen_at = time.monotonic()
        assert idle.get(id).state == "leased"
        # The new leader lists the holder of a lease even if it is not connected.
        until(lambda: [each.held for each in idle.consumers("q") if each.connected_at] == [1], "the worker back")
        print(f"both clients have left the frozen host after {time.monotonic() - frozen_at:.1f} s")
        workers.open_gate()
        until(lambda: not states(idle, "q"), "the task done")
        assert workers.begun() == [id]
