"""A task that has not failed is not counted as failed (promise P13), with real workers and servers."""

import collections
import os
import signal
import time
from pathlib import Path
from typing import Any, List

import pytest
from servers import WITHIN, Server, until
from workers import Workers, both_clients

from z4 import Client, NewTask, RetryPolicy

POISON_ATTEMPTS = int(os.environ.get("Z4_TEST_POISON_ATTEMPTS", "2"))
"""Each crash takes two seconds, so the default of 20 is too slow for every run."""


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


@both_clients
def test_a_poison_task_with_one_attempt_dies_alone(
    client: Client, server: Server, queue: str, tmp_path: Path, kind: str
) -> None:
    payloads = ["nothing"] * 500 + ["crash"] + ["nothing"] * 500
    ids = client.push_many(queue, [NewTask(payload, max_attempts=1) for payload in payloads])
    with Workers(tmp_path, queue) as workers:
        survive(client, queue, workers, 1, server.address, kind, concurrency=1)
    assert [task.id for task in client.tasks(queue)] == [ids[500]]
    assert sorted(workers.begun()) == sorted(ids), "each has run once"


@both_clients
def test_a_poison_task_is_told_from_those_that_run_beside_it(
    client: Client, server: Server, queue: str, tmp_path: Path, kind: str
) -> None:
    client.create_queue(queue, retry=RetryPolicy(initial=0.01, longest=0.01))
    healthy = [NewTask("sleep 0.001", keep=600, max_attempts=POISON_ATTEMPTS)] * 500
    ids = client.push_many(queue, [*healthy, NewTask("crash", max_attempts=POISON_ATTEMPTS), *healthy])
    with Workers(tmp_path, queue) as workers:
        survive(client, queue, workers, POISON_ATTEMPTS + 2, server.address, kind, concurrency=16)
    assert [task.id for task in client.tasks(queue)] == [ids[500]]
    assert [task.failures for task in client.tasks(queue, "done")] == [0] * 1000


@pytest.mark.parametrize("kind", ["threads", "asyncio", "forked"])
def test_a_task_and_an_idle_client_outlive_a_frozen_leader(cluster: List[Server], tmp_path: Path, kind: str) -> None:
    with Client(cluster[0].address) as client:
        id = client.push("q", "gate", max_attempts=1)
        until(lambda: client.get(id) and client._cluster.endpoints.count() == 3, "all hosts known")
        client.queue_counts("q")
        leader = next(server for server in cluster if server.address == client._cluster.endpoints.address("q"))
    with Workers(tmp_path, "q") as workers, Client(leader.address, timeout=WITHIN) as idle:
        workers.start(leader.address, kind)
        until(workers.begun, "the task begun")
        idle.get(id)
        leader.process.send_signal(signal.SIGSTOP)
        frozen_at = time.monotonic()
        assert idle.get(id).state == "leased"
        until(lambda: [each.held for each in idle.consumers("q")] == [1], "the worker at the new leader")
        print(f"both clients have left the frozen host after {time.monotonic() - frozen_at:.1f} s")
        workers.open_gate()
        until(lambda: not states(idle, "q"), "the task done")
        assert workers.begun() == [id]


@both_clients
def test_a_task_outlives_a_server_that_stands_still_longer_than_its_lease(
    program: Path, tmp_path: Path, kind: str
) -> None:
    server = Server(program, tmp_path / "a", "a")
    try:
        with Workers(tmp_path, "q") as workers, Client(server.address) as client:
            id = client.push("q", "gate", max_attempts=1)
            workers.start(server.address, kind, lease=2)
            until(workers.begun, "the task begun")
            lease_until = client.get(id).lease_until
            server.process.send_signal(signal.SIGSTOP)
            time.sleep(6)  # Longer than the lease, and than the worker's timeout for a silent host.
            server.process.send_signal(signal.SIGCONT)
            until(lambda: [each.held for each in client.consumers("q")] == [1], "the worker back")
            until(lambda: client.get(id).lease_until != lease_until, "the lease extended")
            workers.open_gate()
            until(lambda: not states(client, "q"), "the task done")
            assert workers.begun() == [id]
    finally:
        server.kill()


@pytest.mark.parametrize(("kind", "payload"), [("threads", "hold_gil 7"), ("asyncio", "sleep 7")])
def test_a_function_may_block_its_worker_longer_than_the_lease(
    client: Client, server: Server, queue: str, tmp_path: Path, kind: str, payload: str
) -> None:
    id = client.push(queue, payload, max_attempts=1, keep=600)
    with Workers(tmp_path, queue) as workers:
        workers.start(server.address, kind, lease=1)
        until(lambda: client.get(id).state in ("done", "dead"), "the end of the task")
    task = client.get(id)
    assert (task.state, task.deliveries, task.failures, task.interruptions) == ("done", 1, 0, 0)


@both_clients
def test_a_task_that_comes_again_while_it_still_runs_does_not_run_twice(
    client: Client, server: Server, queue: str, tmp_path: Path, kind: str
) -> None:
    id = client.push(queue, "gate", keep=600)
    with Workers(tmp_path, queue) as workers:
        worker = workers.start(server.address, kind, lease=1)
        until(workers.begun, "the task begun")
        worker.send_signal(signal.SIGSTOP)
        until(lambda: client.get(id).state != "leased", "the lease lost")
        worker.send_signal(signal.SIGCONT)
        until(lambda: client.get(id).deliveries == 2, "the second delivery")
        # Whether the worker has read that delivery yet or not, the first run is the only one.
        workers.open_gate()
        until(lambda: client.get(id).state == "done", "the task done")
        assert (workers.begun(), client.get(id).failures) == ([id], 0)


@both_clients
def test_long_tasks_are_shared_among_idle_workers(
    client: Client, server: Server, queue: str, tmp_path: Path, kind: str
) -> None:
    with Workers(tmp_path, queue) as workers:
        for _ in range(3):
            workers.start(server.address, kind, concurrency=4, hold=12)
        client.create_queue(queue)
        until(lambda: len(client.consumers(queue)) == 3, "three workers")
        # After short tasks, the workers ask for more than they can begin.
        client.push_many(queue, ["nothing"] * 200)
        until(lambda: not states(client, queue), "the short tasks done")
        client.push_many(queue, ["gate"] * 12)
        until(lambda: len(workers.begun()) == 212, "all long tasks begun")
        assert list(collections.Counter(process for _, process in workers.log("begin")[200:]).values()) == [4, 4, 4]
        assert {(task.deliveries, task.failures) for task in client.tasks(queue)} == {(1, 0)}
