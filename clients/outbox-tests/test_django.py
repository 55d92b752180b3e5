"""`django.tasks` and Celery in `atomic()`, with the models and tasks of the example project."""

import os
import uuid
from contextlib import contextmanager
from importlib import import_module

import pytest
import z4
from celery import Celery, chord
from celery.contrib.testing.worker import start_worker
from conftest import NOWHERE, examples
from django.core.management import call_command
from django.db import connection, transaction
from django.tasks import default_task_backend
from django.tasks.exceptions import TaskResultDoesNotExist
from django.test import override_settings
from servers import WITHIN, until


@pytest.fixture
def shop():
    """Its models can be imported only when Django is set up."""
    return import_module("shop.tasks")


@contextmanager
def rolled_back():
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


def test_a_result_is_found_from_the_insert_until_after_its_end(shop, client, relayed):
    with transaction.atomic():
        with rolled_back():
            lost = shop.confirm.enqueue(0)
        names = {**vars(shop), "transaction": transaction}
        exec(examples("django")[1], names)
        result = names["result"]
        assert shop.confirm.get_result(result.id) == result

    assert [task.key for task in relayed("django/mail")] == [result.id]
    assert shop.confirm.get_result(result.id) == result
    with pytest.raises(TaskResultDoesNotExist):
        lost.refresh()

    call_command("z4_worker", total=1)
    result.refresh()
    assert result.status == "SUCCESSFUL"
    assert client.get(queue="django/mail", key=result.id).state == "done"
    with override_settings(TASKS={"default": {"BACKEND": "z4.django.Backend", "QUEUES": []}}):
        assert default_task_backend.get_result(result.id).status == "SUCCESSFUL"


def test_only_a_task_outside_of_atomic_needs_z4(shop, client, monkeypatch):
    assert client.get(shop.remind.enqueue(0).id).key == ""
    monkeypatch.setenv("Z4_URL", NOWHERE)
    with rolled_back():
        assert uuid.UUID(shop.remind.enqueue(0).id)
        z4.outbox.push(connection, "plain", "x")


def test_a_refused_row_is_a_failed_result(shop):
    with connection.cursor() as cursor:
        with transaction.atomic():
            result = shop.confirm.enqueue(0)
            cursor.execute("""UPDATE z4_outbox SET options = options || '{"priority": 999}'""")
        until(lambda: result.refresh() or result.status == "FAILED", "the refusal")
        cursor.execute("DELETE FROM z4_outbox")
    assert "priority" in result.errors[0].traceback


def test_celery_follows_the_transaction_while_z4_is_out_of_reach(relayed):
    app = Celery(broker=f"z4://{NOWHERE}", backend=f"z4://{NOWHERE}")
    app.conf.broker_transport_options = {"outbox": "default", "namespace": "away"}
    with rolled_back():
        app.send_task("lost")
    with transaction.atomic():
        app.send_task("kept", countdown=3600)
    assert [(task.type, task.state) for task in relayed("away/celery")] == [("kept", "scheduled")]


def test_celery_has_results_and_a_retry_survives_its_rollback(shop, relayed):
    app = Celery(broker=os.environ["Z4_URL"], backend=os.environ["Z4_URL"])

    @app.task(bind=True)
    def confirm(self, value):
        with transaction.atomic():
            if not self.request.retries:
                raise self.retry(countdown=0)
        return value

    names = {"app": app, "confirm": confirm, "Order": shop.Order, "transaction": transaction}
    exec(examples("celery")[0], names)
    with transaction.atomic():
        both = chord([confirm.s(1), confirm.s(2)])(confirm.s())
    assert ["z4.outbox.id" in task.metadata for task in relayed("celery/celery")] == [True] * 3

    with start_worker(app, perform_ping_check=False, shutdown_timeout=WITHIN):
        assert names["result"].get(WITHIN) == names["order"].pk
        assert both.get(WITHIN) == [1, 2]
