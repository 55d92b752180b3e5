"""The backend with its worker, against what Django promises about tasks and their results."""

import asyncio
import json
import logging
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest
from conftest import backends, work
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError
from django.tasks import TaskResultStatus, default_task_backend, signals
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch
from django.test import override_settings
from django.utils import timezone
from hosts import Hosts
from jobs import tasks
from servers import WITHIN, until

import z4
from z4.django import Backend

AT_ONCE = z4.RetryPolicy(initial=0.001, longest=0.001)


@pytest.fixture(autouse=True)
def _forget():
    tasks.ran.clear()
    tasks.go_on.clear()


def done(result, total=1):
    work(total)
    result.refresh()
    return result


@pytest.mark.parametrize("task", [tasks.echo, tasks.echo_async], ids=["sync", "async"])
def test_a_task_goes_from_ready_to_successful(task):
    result = task.enqueue(1, (2, "ü"), three={"a": None})
    assert (result.status, result.attempts, result.started_at, result.finished_at) == ("READY", 0, None, None)
    assert (result.args, result.kwargs, result.backend) == ([1, [2, "ü"]], {"three": {"a": None}}, "default")
    assert task.get_result(result.id) == result
    done(result)
    assert (result.status, result.worker_ids, result.errors) == (TaskResultStatus.SUCCESSFUL, ["w1"], [])
    assert result.return_value == [result.args, result.kwargs]
    assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at <= timezone.now()


def test_the_calls_for_asyncio():
    result = asyncio.run(tasks.echo.aenqueue(1))
    work()
    asyncio.run(result.arefresh())
    assert asyncio.run(tasks.echo.aget_result(result.id)) == result and result.return_value == [[1], {}]


def test_a_running_task_names_its_worker():
    result = tasks.block.enqueue()
    with ThreadPoolExecutor() as pool:
        worker = pool.submit(work)
        until(lambda: result.refresh() or result.started_at, "the start")
        tasks.go_on.set()
    worker.result()
    assert (result.status, result.worker_ids, result.finished_at) == ("RUNNING", ["w1"], None)


@pytest.mark.parametrize("kind", [ValueError, SystemExit, KeyboardInterrupt])
def test_a_task_that_raises_has_failed_after_one_attempt(kind, z4_client):
    result = done(tasks.fail.enqueue(kind.__name__, "no such user"))
    assert (result.status, result.worker_ids, len(result.errors)) == ("FAILED", ["w1"], 1)
    assert result.errors[0].exception_class is kind
    assert result.errors[0].traceback.endswith(f"{kind.__name__}: no such user\n")
    assert "jobs/tasks.py" in result.errors[0].traceback
    assert result.enqueued_at <= result.started_at <= result.finished_at
    stored = z4_client.get(result.id)
    assert (stored.type, stored.last_error) == ("jobs.tasks.fail", f"builtins.{kind.__name__}: no such user")

    z4_client.redrive(result.id)
    result.refresh()
    assert (result.status, result.finished_at) == ("READY", None)
    assert done(result).attempts == 2


def test_a_long_error_is_cut_but_keeps_its_class_and_worker():
    result = done(tasks.fail.enqueue("ValueError", "ü\n{}\ud800" * 5000))
    assert (result.errors[0].exception_class, result.worker_ids) == (ValueError, ["w1"])


def test_more_attempts_can_be_configured():
    with override_settings(TASKS=backends(MAX_ATTEMPTS=9, RETRY=AT_ONCE)):
        result = done(tasks.succeed_at.enqueue(5), 5)
    assert result.return_value == {"id": result.id, "status": "RUNNING", "errors": 4}
    assert result.worker_ids == ["unknown", "unknown", "w1", "w1", "w1"]
    assert result.errors[-1].traceback.endswith("KeyError: 4\n")
    assert result.started_at < result.last_attempted_at


def test_the_queue_can_decide_about_attempts(z4_client):
    z4_client.create_queue("django/default", max_attempts=2, retry=AT_ONCE)
    with override_settings(TASKS=backends(MAX_ATTEMPTS=None)):
        result = done(tasks.succeed_at.enqueue(5), 2)
    assert (result.status, result.attempts) == ("FAILED", 2)


@pytest.mark.parametrize(("verdict", "state"), [("retry", "scheduled"), ("reject", "dead"), ("release", "scheduled")])
def test_a_task_can_raise_the_verdicts_of_z4(verdict, state, z4_client):
    with override_settings(TASKS=backends(MAX_ATTEMPTS=9, RETRY=AT_ONCE)):
        stored = z4_client.get(done(tasks.decide.enqueue(verdict)).id)
    assert (stored.state, stored.failures) == (state, verdict != "release")


@pytest.mark.parametrize(("kind", "error"), [("large", ValueError), ("odd", TypeError)])
def test_a_result_that_cannot_be_stored_fails_and_is_not_tried_again(kind, error):
    with override_settings(TASKS=backends(MAX_ATTEMPTS=9, RETRY=AT_ONCE)):
        result = done(tasks.bad_result.enqueue(kind))
    assert (result.status, result.errors[0].exception_class, tasks.ran) == ("FAILED", error, [kind])
    assert "The task has run, but its result cannot be stored" in result.errors[0].traceback


def test_a_time_limit_and_a_cancel_are_failures(z4_server):
    with override_settings(TASKS=backends(TIME_LIMIT=600)), ThreadPoolExecutor() as pool:
        slow = tasks.block.enqueue()
        pool.submit(work)
        until(lambda: slow.refresh() or slow.started_at, "the start")
        z4_server.advance(hours=1)
        until(lambda: slow.refresh() or slow.is_finished, "the time limit")
        tasks.go_on.set()
    assert (slow.status, slow.worker_ids, slow.errors[0].exception_class) == ("FAILED", ["w1"], z4.TaskFailed)
    assert "time limit" in slow.errors[0].traceback and slow.finished_at

    unwanted = tasks.echo.enqueue()
    default_task_backend.client.cancel(unwanted.id)
    unwanted.refresh()
    assert (unwanted.status, unwanted.attempts) == ("FAILED", 0) and "cancelled" in unwanted.errors[0].traceback


@pytest.mark.parametrize("has_zones", [True, False])
def test_a_deferred_task_waits_in_z4(has_zones, z4_server):
    with override_settings(USE_TZ=has_zones):
        result = tasks.echo.using(run_after=timezone.now() + timedelta(days=3)).enqueue()
        assert default_task_backend.get_result(result.id) == result
        z4_server.advance(days=2, hours=23)
        assert z4_server.client.get(result.id).state == "scheduled"
        z4_server.advance(hours=1, minutes=1)
        assert done(result).enqueued_at <= result.finished_at <= timezone.now()


def test_higher_priorities_run_first():
    results = [tasks.echo.using(priority=priority).enqueue(priority) for priority in (0, -100, 100, 1)]
    work(4)
    assert tasks.ran == [(100,), (1,), (0,), (-100,)]
    assert [tasks.echo.get_result(each.id).task for each in results] == [each.task for each in results]


def test_a_worker_has_all_queues_or_some(z4_client):
    mail = tasks.echo.using(queue_name="mail")
    for task in (tasks.echo, tasks.echo, mail, mail, mail):
        task.enqueue(task.queue_name)
    work(1, "--queue", "mail")
    assert tasks.ran == [("mail",)]
    work(1, "--queue", "mail=3", "--queue", "default")
    work(3)
    assert sorted(tasks.ran) == [("default",)] * 2 + [("mail",)] * 3
    with override_settings(TASKS=backends([], PREFIX="shop/")):
        z4_client.push("django/default", "not for this worker")
        assert done(tasks.echo.using(queue_name="any").enqueue()).status == "SUCCESSFUL"
    for wrong, said in (("--queue=sms", "no queue 'sms'"), ("--queue=mail=x", "weight"), ("--backend=b", "'b'")):
        with pytest.raises(CommandError, match=said):
            work(1, wrong)


def test_results_that_do_not_exist(z4_server):
    result = done(tasks.echo.enqueue())
    with pytest.raises(TaskResultMismatch):
        tasks.fail.get_result(result.id)
    call = {"task": "jobs.tasks.echo"}
    foreign = [z4_server.client.push("other", call), z4_server.client.push("django/default", "text")]
    z4_server.advance(days=1, minutes=1)
    for id in (result.id, "123", "", 123, *foreign):
        with pytest.raises(TaskResultDoesNotExist):
            default_task_backend.get_result(id)


def test_signals_and_logs(caplog):
    heard = []

    def hear(sender, task_result, signal, **_):
        heard.append((sender, signal, task_result.id, task_result.status))
        if signal is not signals.task_enqueued:
            raise RuntimeError("a receiver must not make the task fail")

    every = (signals.task_enqueued, signals.task_started, signals.task_finished)
    for signal in every:
        signal.connect(hear)
    try:
        good, bad = done(tasks.echo.enqueue()), done(tasks.fail.enqueue("ValueError", "why"))
    finally:
        for signal in every:
            signal.disconnect(hear)
    assert heard == [
        (Backend, signal, result.id, status)
        for result, last in ((good, "SUCCESSFUL"), (bad, "FAILED"))
        for signal, status in zip(every, ("READY", "RUNNING", last))
    ]
    assert good.status == "SUCCESSFUL"
    (logged,) = (it for it in caplog.records if it.name == "django.tasks" and it.levelno >= logging.WARNING)
    assert logged.exc_info[0] is ValueError and bad.id in logged.message


def test_database_connections_are_closed_around_each_task():
    tasks.query.enqueue()
    assert done(tasks.query.enqueue(), 2).status == "SUCCESSFUL"
    assert tasks.ran == [True, True]


@pytest.mark.parametrize(
    ("payload", "said"),
    [
        ({"task": "jobs.tasks.plain"}, "is not a task"),
        ({"task": "os.abort"}, "is not a task"),
        ({"task": "this.s"}, "is not in an installed app"),
        ({"task": "jobs.__main__.x"}, "is not in an installed app"),
        ({"task": "jobs.missing.x"}, "cannot be imported"),
        ({"task": "jobs.tasks.echo", "args": "abc"}, "not a Django task"),
        ([], "not a Django task"),
        (b"\xff", "not a Django task"),
    ],
)
def test_only_tasks_of_django_are_run(payload, said, z4_client, monkeypatch):
    monkeypatch.setattr("z4.django.worker.RELEASES_MAX", 0)
    id = z4_client.push("django/default", payload, max_attempts=1)
    work()
    with pytest.raises(z4.TaskFailed, match=said):
        z4_client.wait(id, WITHIN)
    assert not tasks.ran and "this" not in sys.modules


def test_p13_a_task_that_only_newer_code_has_waits_for_the_deploy(z4_server, monkeypatch):
    result = tasks.echo.enqueue(7)
    with monkeypatch.context() as old_code:
        old_code.delattr(tasks, "echo")
        work()
    assert z4_server.client.get(result.id).failures == 0

    z4_server.advance(minutes=1)
    assert (done(result).status, result.worker_ids, result.errors) == ("SUCCESSFUL", ["w1"], [])


def test_what_a_worker_could_not_run_is_refused_at_once(z4_client):
    with pytest.raises(InvalidTask, match="keep its name"):
        tasks.renamed.enqueue()
    with pytest.raises(TypeError, match="Unsupported type"):
        tasks.echo.enqueue(object())
    with override_settings(TASKS=backends(["mail"])), pytest.raises(InvalidTask, match="not valid for backend"):
        tasks.echo.enqueue()
    assert not list(z4_client.queues())


def test_a_schedule_of_z4_can_create_tasks(z4_client):
    z4_client.schedule("django/default", "s", "@yearly", {"task": "jobs.tasks.echo", "args": [7]}, keep=60)
    id = z4_client.run_schedule("django/default", "s")
    assert done(tasks.echo.get_result(id)).return_value == [[7], {}]
    assert json.loads(z4_client.get(id).result)["value"] == [[7], {}]


@pytest.mark.parametrize(
    ("setting", "said"),
    [
        (backends(ATTEMPTS=3), "OPTIONS has no option 'ATTEMPTS'; it has URL,"),
        (backends(MAX_ATTEMPTS=0), "MAX_ATTEMPTS cannot be 0"),
        (backends(KEEP="1d"), "KEEP cannot be '1d'; give a number of seconds"),
        (backends(RETRY=5), "give a z4.RetryPolicy"),
        (backends(URL="localhost:http"), "is not an address"),
        (backends(PREFIX=""), "PREFIX cannot be ''"),
        (backends("mail"), "QUEUES cannot be 'mail'; give a list"),
        ({"default": {"BACKEND": "z4.django.Backend", "OPTIONS": None}}, "OPTIONS must be a dictionary"),
    ],
)
def test_wrong_settings_are_found(setting, said):
    with override_settings(TASKS=setting):
        (found,) = checks.run_checks()
        assert found.id == "z4.E001" and said in found.msg
        with pytest.raises(ImproperlyConfigured, match="TASKS"):
            default_task_backend.get_result("1")


def test_other_system_checks():
    assert not checks.run_checks()
    with override_settings(TASKS={**backends(), "slow": backends()["default"]}):
        assert not checks.run_checks()
    with override_settings(TASKS={**backends(), "slow": backends(PREFIX="django/slow/")["default"]}):
        assert [each.id for each in checks.run_checks()] == ["z4.E002"]
    with override_settings(INSTALLED_APPS=["jobs"]):
        assert [each.id for each in checks.run_checks()] == ["z4.W001"]


def test_p13_a_task_that_enqueues_another_outlasts_an_outage(tmp_path, caplog):
    with (
        Hosts(Path(os.environ["Z4_BINARY"]), tmp_path, count=1) as hosts,
        override_settings(TASKS=backends(URL=hosts.url, TIMEOUT=2)),
        ThreadPoolExecutor() as pool,
    ):
        result = tasks.block_and_enqueue.enqueue()
        worker = pool.submit(work)
        until(lambda: tasks.ran, "the start")
        hosts.kill()
        tasks.go_on.set()
        until(lambda: "waiting for z4" in caplog.text or worker.done(), "the end of the timeout")
        hosts.restart()
        worker.result(WITHIN)
        result.refresh()
        assert tasks.echo.get_result(result.return_value).status == "READY"
