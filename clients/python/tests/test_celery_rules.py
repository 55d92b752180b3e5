"""The rules of z4's workers hold for those of Celery (ADR-0056).

`OUTAGE_SECONDS` makes the outages last that long, on three hosts and with the default timeouts.
"""

from __future__ import annotations

import os
import signal
import time
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from celery import chord
from celery.exceptions import ChordError, SoftTimeLimitExceeded, TaskRevokedError, TimeLimitExceeded, WorkerLostError
from celery_site import Site
from hosts import Hosts
from servers import WITHIN, Server, until

import z4
from z4.celery._store import Store, Watch, below, connect

OUTAGE_SECONDS = float(os.environ.get("OUTAGE_SECONDS", "0"))


def test_p13_chains_chords_and_retries_outlast_an_outage(program: Path, tmp_path: Path) -> None:
    with Hosts(program, tmp_path, 3 if OUTAGE_SECONDS else 1) as hosts, closing(Site(hosts.url, tmp_path, "a")) as site:
        options = {"namespace": "a", "timeout": 10 if OUTAGE_SECONDS else 1}
        settings = {"broker_transport_options": options, "result_backend_transport_options": options}
        workers = [site.start("-E", "-c", "7", "-P", pool, "-Q", pool, **settings) for pool in ("prefork", "gevent")]

        def send(queue: str) -> Any:
            hold, echo = partial(site.s, "hold", "gate", queue=queue), partial(site.s, "echo", queue=queue)
            return [
                hold().delay(),
                (hold() | echo()).delay(),
                chord([hold(), hold()], echo()).delay(),
                site.send("hold_and_retry", "gate", queue=queue),
            ]

        results = [*send("prefork"), *send("gevent")]
        until(lambda: len(site.noted("hold")) == 10, "that the tasks run")
        results.append(site.send("hold", "gate", queue="prefork", soft_time_limit=4))
        results.append(site.send("hold", "killed", queue="prefork", time_limit=4))
        until(lambda: len(site.noted("hold")) == 12, "the tasks with time limits")

        hosts.kill()
        over_at = time.monotonic() + OUTAGE_SECONDS
        for name in ("gate", "killed"):
            (tmp_path / name).touch()
        until(lambda: "Soft time limit" in workers[0].log.read_text(), "the time limits")
        until(lambda: time.monotonic() > over_at, "the end of the outage", OUTAGE_SECONDS + 1)
        hosts.restart()

        assert [result.get(WITHIN) for result in results] == ["gate", "gate", ["gate"] * 2, 1] * 2 + ["gate", "killed"]
        until(lambda: not site.tasks(queue="prefork") and not site.tasks(queue="gevent"), "no open or dead task")
        assert site.noted("hold").count("gate") == 11


@pytest.mark.parametrize("late", [True, False])
def test_a_task_does_not_wait_in_a_busy_worker(site: Site, late: bool) -> None:
    site.start("-c", "1", task_acks_late=late)
    site.send("hold", "never")
    until(lambda: site.noted("hold"), "the long task")
    waiting = [site.send("add", number) for number in range(3)]
    site.start("-P", "solo")
    assert [result.get(WITHIN) for result in waiting] == [0, 1, 2]


@pytest.mark.parametrize("rate", [None, "1/s"])
def test_p13_the_time_limit_of_a_task_begins_with_its_run(site: Site, rate: Any) -> None:
    site.client.create_queue(site.queue, time_limit=3)
    site.start("-c", "1", task_default_rate_limit=rate)
    for number in range(4):
        site.send("work", number, 0.9)
    until(lambda: not site.tasks(), "all tasks")
    assert sorted(site.noted("begin")) == list("0123")
    assert site.client.queue_stats(site.queue).failed_total == 0


def test_tasks_that_wait_for_a_rate_limit_hold_up_no_others_and_obey_a_pause(site: Site) -> None:
    site.start("-c", "1", task_annotations={"mark": {"rate_limit": "1/h"}})
    for name in "abc":
        site.send("mark", name)
    assert site.send("add", 1).get(WITHIN) == 1
    site.client.pause_queue(site.queue)
    until(lambda: [task.state for task in site.tasks()] == ["due", "due"], "that they are given back")


def test_interrupted_tasks_run_side_by_side_in_a_forking_pool(site: Site) -> None:
    site.client.create_queue(site.queue, takeover_delay=2)
    for _ in range(3):
        site.send("hold", "never")
    for turn in (1, 2, 3):
        worker = site.start("-c", "3")
        until(lambda: len(site.noted("hold")) == 3 * turn, "that all tasks run")  # noqa: B023
        worker.kill()
    assert min(task.interruptions for task in site.tasks()) >= 2


def test_p13_sigterm_for_the_whole_process_group_is_no_failure(site: Site) -> None:
    site.client.create_queue(site.queue, max_attempts=1)
    result = site.send("hold", "never")
    worker = site.start("-c", "1")
    until(lambda: site.noted("hold"), "that the task runs")

    os.killpg(worker.process.pid, signal.SIGTERM)
    worker.process.wait(WITHIN)
    until(lambda: site.task(result).state != "leased", "the end of the lease")
    assert (site.task(result).state, site.task(result).failures, result.state) == ("due", 0, "HOLDING")


def test_p13_an_unknown_task_waits_for_a_worker_that_knows_it(site: Site) -> None:
    worker = site.start("-P", "solo")
    new = site.send("added_later", 7)
    assert site.send("add", 1).get(WITHIN) == 1
    assert (site.task(new).state, site.task(new).failures, new.state) == ("due", 0, "PENDING")

    site.command(worker, "add_task", task_name="added_later")
    assert new.get(WITHIN) == 7


def test_a_step_that_does_not_exist_yet_stays_revoked_for_new_workers(site: Site) -> None:
    second = (site.s("echo", "ran") | site.s("mark")).delay()
    second.revoke()
    site.start("-P", "solo")
    with pytest.raises(TaskRevokedError):
        second.get(WITHIN)
    assert not site.noted("mark")


def test_p13_a_call_that_blocks_the_event_loop_runs_once(site: Site) -> None:
    pools, options = ("gevent", "eventlet"), {"namespace": site.namespace, "lease": 1}
    for pool in pools:
        site.start("-P", pool, "-Q", pool, broker_transport_options=options)
    # The server also ends a connection that has not answered its pings for 30 s.
    for pool in pools:
        site.send("block", 36, queue=pool)
    until(lambda: all(site.tasks("done", pool) for pool in pools), "the acks", 36 + WITHIN)
    assert [site.client.queue_stats(f"{site.namespace}/{pool}").lease_expired_total for pool in pools] == [0, 0]
    assert len(site.noted("block")) == 2


def test_no_result_stays_pending_when_z4_ends_a_task(site: Site) -> None:
    site.client.create_queue(site.queue, max_attempts=1)
    site.client.create_queue(f"{site.namespace}/limited", max_attempts=1, time_limit=1)
    site.start("-c", "2", "-Q", "celery,limited")

    too_long = site.send("hold", "never", queue="limited", link_error=site.s("complain"))
    running, crashed = site.send("hold", "cancelled"), site.send("crash")
    body = chord([site.s("echo", 1, countdown=3600)], site.s("echo")).delay()
    until(lambda: "cancelled" in site.noted("hold"), "the task to cancel")
    for result in (running, body.parent.results[0]):
        site.client.cancel(site.task(result).id)

    errors = [site.app.AsyncResult(each.id).get(WITHIN, propagate=False) for each in (too_long, running, crashed, body)]
    assert list(map(type, errors)) == [TimeLimitExceeded, TaskRevokedError, WorkerLostError, ChordError]
    for _ in range(2):
        site.send("hold", "again")
    until(lambda: site.noted("hold").count("again") == 2, "that both slots are free")
    assert site.noted("complain") == ["TimeLimitExceeded"]
    assert not site.command(site.workers[0], "revoked"), "a copy of the cancelled task could not run"

    # Clearing a dead task away does not change what has happened to it.
    dead = site.task(crashed).id
    site.client.cancel(dead)
    until(lambda: any(dead.encode() in pair.key for pair in site.keys("reported")), "the report")
    assert crashed.state == "FAILURE"


def test_a_soft_time_limit_comes_after_the_outage_that_has_put_it_off(server: Server, site: Site) -> None:
    worker = site.start("-c", "1")
    result = site.send("report_for_ever", soft_time_limit=3)
    until(lambda: result.state == "BUSY", "the task")
    server.freeze()
    try:
        until(lambda: "Soft time limit" in worker.log.read_text(), "the limit")
    finally:
        server.thaw()
    with pytest.raises(SoftTimeLimitExceeded):
        result.get(WITHIN)


def test_a_task_that_ends_its_thread_frees_its_slot(site: Site) -> None:
    site.start("-P", "threads", "-c", "1")
    site.send("leave")
    assert site.send("add", 1).get(WITHIN) == 1


def test_an_idle_watch_keeps_discovering_hosts(server: Server) -> None:
    with z4.Client(server.address) as client:
        endpoints = client._cluster.endpoints
        # The empty address makes this answer incomplete, so the next discovery is due in seconds, not in a minute.
        endpoints.learn(["127.0.0.1:1", ""])
        watch = Watch(Store(client), [below(b"idle/")], 0, print)
        try:
            until(lambda: not endpoints.knows("127.0.0.1:1"), "the removed host forgotten")
        finally:
            watch.stop()


def test_a_broker_and_a_backend_share_their_hosts_unless_they_have_met_different_clusters() -> None:
    broker, backend, stranger = (connect("z4://a:1", None, {"timeout": each}).cluster.endpoints for each in (1, 2, 3))
    stranger.met([("z4-cluster", "other")])
    broker.met([("z4-cluster", "ours")])
    broker.learn(["a:1", "b:1"])

    backend.failed("a:1")
    stranger.failed("a:1")
    assert (backend.address(), stranger.address()) == ("b:1", "a:1")


def test_a_sender_whose_alarm_rings_leaves_a_frozen_host(server: Server, site: Site) -> None:
    class Alarm(BaseException):
        pass

    def ring(*_: object) -> None:
        raise Alarm

    site.send("add", 1)
    endpoints = site.store.cluster.endpoints
    endpoints.learn(["127.0.0.1:1"])
    before = signal.signal(signal.SIGALRM, ring)
    server.freeze()
    try:
        signal.alarm(1)
        with pytest.raises(Alarm):
            site.send("add", 2)
        assert endpoints.address() != server.address
    finally:
        server.thaw()
        signal.signal(signal.SIGALRM, before)
