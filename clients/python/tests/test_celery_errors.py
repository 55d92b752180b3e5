"""Errors in Celery's own code, in hooks and in the result backend lose no task, and end no worker."""

from __future__ import annotations

import json
import os
import signal
from contextlib import contextmanager
from datetime import datetime, timezone
from typing import Any, Iterator, List

import celery
import pytest
from celery import chord, group
from celery.exceptions import ChordError, TimeLimitExceeded
from celery_site import Site
from kombu import Producer
from kombu.exceptions import OperationalError
from servers import WITHIN, Server, until

import z4
from z4.celery import _messages as messages
from z4.celery._queues import Queues
from z4.celery._reports import Reporter

# Without a worker


@pytest.mark.parametrize("kind", ["decimal", "uuid", "datetime", "bytes", "base64", "unknown"])
def test_a_header_that_cannot_be_decoded_is_a_value_error(kind: str) -> None:
    for value in ("?", 7, None, [], {"hex": 7}):
        head = [{"odd": {"__type__": kind, "__value__": value}}, {}, "application/json", "utf-8"]
        with pytest.raises(ValueError, match="not a Celery message"):
            messages.decode(json.dumps(head).encode(), None)


@pytest.mark.skipif(not hasattr(Producer, "batch"), reason="it came with kombu 5.7")
def test_a_batch_keeps_the_tasks_that_it_could_not_create(site: Site) -> None:
    site.app.conf.broker_transport_options["timeout"] = 1
    site.client.create_queue(site.queue, max_backlog=1)
    site.client.push(site.queue, "fills the queue")
    with site.app.producer_or_acquire() as producer, producer.batch() as batch:
        for queue in ("celery", "other"):
            site.send("add", 1, queue=queue, producer=producer)
        with pytest.raises((z4.TryAgain, z4.CheckFirst)):
            batch.flush()
        site.client.purge_queue(site.queue)
    assert [[task.type for task in site.tasks(queue=queue)] for queue in ("celery", "other")] == [["add"], ["add"]]


def test_a_task_is_sent_although_an_outage_interrupts_the_declaration_of_its_queue(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    errors, size = [z4.TryAgain("the cluster is down")], Queues.size

    def fail_once(*arguments: Any) -> int:
        if errors:
            raise errors.pop()
        return size(*arguments)

    monkeypatch.setattr(Queues, "size", fail_once)
    site.send("add", 1)
    assert not errors
    assert [task.type for task in site.tasks()] == ["add"]


def test_a_naive_eta_is_in_utc_as_it_is_for_celery(site: Site) -> None:
    eta = datetime(datetime.now(timezone.utc).year + 2, 1, 1, tzinfo=timezone.utc)
    assert site.task(site.send("add", 1, eta=eta.replace(tzinfo=None))).deliver_at == eta


def test_many_long_ids_can_be_revoked(site: Site) -> None:
    ids = [f"{number:0500}" for number in range(60)]
    site.send("add", 1, task_id=ids[-1])
    site.app.control.revoke(ids)
    assert messages.REVOKED in site.tasks()[0].metadata


def test_a_report_is_repeated_after_an_error_of_the_backend(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    result, backend = site.send("add", 1), site.app.backend
    site.client.cancel(site.task(result).id)
    errors: List[Exception] = [OperationalError("the backend is down")]
    store_result = type(backend).store_result

    def fail_once(*arguments: Any, **options: Any) -> Any:
        if errors:
            raise errors.pop()
        return store_result(*arguments, **options)

    class Inline:
        def put(self, work: Any) -> None:
            work()

    monkeypatch.setattr(type(backend), "store_result", fail_once)
    reporter = Reporter(site.app, Queues(site.store, f"{site.namespace}/"), {}, Inline())  # type: ignore[arg-type]
    try:
        for _ in range(2):
            reporter._look(site.queue)
    finally:
        reporter.stop()
    assert (errors, result.state) == ([], "REVOKED")


# Chords


def test_a_chord_goes_on_if_its_last_member_is_killed_before_the_callback(site: Site) -> None:
    site.start("-c", "1")
    body = chord([site.s("echo", 1), site.s("echo", 2)], site.s("echo", headers={"crash_sender": True})).delay()
    assert body.get(WITHIN) == [1, 2]
    assert site.noted("crashed")


def test_a_redrive_sends_a_callback_that_was_refused_or_is_a_group(site: Site) -> None:
    full = f"{site.namespace}/full"
    site.client.create_queue(full, max_backlog=1)
    site.client.push(full, "fills the queue")
    options = {"namespace": site.namespace, "timeout": 1}
    site.start("-c", "1", broker_transport_options=options, task_publish_retry=False)

    refused = chord([site.s("echo", 1)], site.s("echo", queue="full")).delay()
    grouped = chord([site.s("need", "file")], group(site.s("mark"), site.s("echo"))).delay()
    with pytest.raises(ChordError):
        site.app.AsyncResult(refused.id).get(WITHIN)
    until(lambda: len(site.tasks("dead")) == 2, "two dead members")

    site.client.purge_queue(full)
    (site.folder / "file").write_text("text")
    for task in site.tasks("dead"):
        site.client.redrive(task.id)
    until(lambda: site.app.AsyncResult(grouped.results[1].id).result == ["text"], "the group")
    until(lambda: [task.type for task in site.tasks(queue="full")] == ["echo"], "the refused callback")


def test_a_chord_fails_if_the_first_step_of_a_member_is_cancelled(site: Site) -> None:
    site.start("-c", "1")
    firsts = [site.s("echo", 1, countdown=3600), site.s("hold", "never")]
    bodies = [chord([first | site.s("echo"), site.s("echo", 2)], site.s("echo")).delay() for first in firsts]
    until(lambda: site.noted("hold"), "the running step")
    for task in site.tasks():
        if task.state == "scheduled" or task.type == "hold":
            site.client.cancel(task.id)
    for body in bodies:
        with pytest.raises(ChordError, match="TaskRevokedError"):
            site.app.AsyncResult(body.id).get(WITHIN)


def test_a_chord_fails_if_celery_revokes_the_first_step_of_a_member(site: Site) -> None:
    site.start("-c", "1")
    revoked, expired = site.s("echo", 1, countdown=3600, task_id="first"), site.s("echo", 1, expires=-1)
    bodies = [
        chord([first | site.s("echo"), site.s("echo", 2)], site.s("echo")).delay() for first in (revoked, expired)
    ]
    site.app.control.revoke("first")
    for body in bodies:
        with pytest.raises(ChordError, match="TaskRevokedError"):
            site.app.AsyncResult(body.id).get(WITHIN)


# Workers


def test_an_error_in_celerys_report_makes_the_task_dead_and_frees_its_slot(site: Site) -> None:
    site.start("-c", "1")
    for name in ("throws_a_list", "out_of_memory"):
        result = site.send(name)
        until(lambda: site.task(result).state == "dead", name)  # noqa: B023
    assert site.send("add", 1).get(WITHIN) == 1


def test_a_time_limit_is_a_failure_despite_a_broken_hook_and_a_dead_letter_queue(site: Site) -> None:
    site.client.create_queue(site.queue, max_attempts=1, time_limit=1, dead_letter_queue=f"{site.namespace}/dead")
    worker = site.start("-c", "1")
    result = site.send("hang_with_hook")
    until(lambda: worker.is_ready() and result.ready(), "the report")
    assert isinstance(result.result, TimeLimitExceeded)


def test_a_reject_that_the_queue_does_not_retry_is_a_failure(site: Site) -> None:
    site.client.create_queue(site.queue, non_retryable_reasons=["Reject: ('not now', True)"])
    site.start("-P", "solo")
    result = site.send("reject", True)
    until(lambda: site.task(result).state == "dead", "the dead task")
    assert result.state == "FAILURE"


@pytest.mark.parametrize("pool", ["solo", "threads"])
def test_a_task_with_an_early_ack_begins_only_when_that_is_stored(site: Site, pool: str) -> None:
    result = site.send("kill_worker", countdown=3600)
    worker = site.start("-P", pool, task_acks_late=False)
    site.client.update(site.task(result).id, delay=0)
    worker.process.wait(WITHIN)
    assert site.task(result).state == "done"


def test_a_child_with_an_early_ack_begins_only_when_that_is_stored(site: Site) -> None:
    worker = site.start("-c", "1", task_acks_late=False)
    result = site.send("kill_all_processes")
    worker.process.wait(WITHIN)
    assert site.task(result).state == "done"


@contextmanager
def task_on_its_way(site: Site, worker: Any, name: str, *arguments: Any, **options: Any) -> Iterator[Any]:
    """Sends a task, and keeps the worker's only child from accepting it until the block ends."""
    # The pool sends nothing to a child that is still starting.
    site.send("add", 1).get(WITHIN)
    until(lambda: not site.command(worker, "active"), "an idle child")
    [child] = site.command(worker, "stats")["pool"]["processes"]
    os.kill(child, signal.SIGSTOP)
    result = site.send(name, *arguments, **options)
    until(lambda: site.command(worker, "reserved"), "the task")
    # After another turn of the event loop, the task is in the child's pipe.
    site.command(worker, "ping")
    yield result
    os.kill(child, signal.SIGCONT)


@pytest.mark.skipif(celery.VERSION < (5, 7), reason="its pool forgets the running tasks then, with any broker")
@pytest.mark.parametrize("late", [True, False])
def test_a_task_on_its_way_to_a_child_runs_once_although_the_worker_reconnects(site: Site, late: bool) -> None:
    worker = site.start("-c", "1", task_acks_late=late)
    with task_on_its_way(site, worker, "work", 0, 0) as result:
        site.app.control.broadcast("lose_connection")
        until(lambda: "re-establish" in worker.log.read_text(), "the error")
        until(lambda: site.app.control.ping([worker.name]), "the new connection")
    until(lambda: site.noted("end") and not site.tasks(), "the ack")
    assert (len(site.noted("end")), site.task(result).deliveries) == (1, 1)


def test_a_task_that_is_revoked_before_its_early_ack_does_not_run(site: Site) -> None:
    worker = site.start("-c", "1", task_acks_late=False)
    with task_on_its_way(site, worker, "mark", "revoked") as result:
        site.command(worker, "revoke", task_id=result.id)
    assert site.send("add", 1).get(WITHIN) == 1
    assert (result.state, site.noted("mark")) == ("REVOKED", [])


def test_p13_the_wait_for_an_early_ack_does_not_count_toward_a_time_limit(site: Site, server: Server) -> None:
    worker = site.start("-c", "1", task_acks_late=False)
    try:
        with task_on_its_way(site, worker, "hold", "never", time_limit=1) as result:
            site.command(worker, "note_after", seconds=3)
            server.freeze()
        until(lambda: site.noted("later"), "the end of the time limit")
    finally:
        server.thaw()
    with pytest.raises(TimeLimitExceeded):
        result.get(WITHIN)
    assert site.noted("hold")


def test_a_cold_shutdown_gives_back_the_task_of_a_solo_worker(site: Site) -> None:
    worker = site.start("-P", "solo")
    result = site.send("hold", "never")
    until(lambda: site.noted("hold"), "the task")
    worker.process.send_signal(signal.SIGQUIT)
    worker.process.wait(WITHIN)
    assert (site.task(result).state, site.task(result).failures) == ("due", 0)
