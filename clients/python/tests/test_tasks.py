"""Tasks and schedules, through a real server."""

from datetime import datetime, timedelta, timezone

import pytest

import z4
from z4 import Client, NewTask


def test_a_task_comes_back_as_it_was_pushed(client: Client, queue: str) -> None:
    due = datetime(2100, 1, 2, 3, 4, 5, 678000, tzinfo=timezone.utc)
    id = client.push(
        queue, {"to": "ann"}, deliver_at=due, key="k", group="acme", priority=3, metadata={"user": "u1"}, max_attempts=4
    )
    task = client.get(id)
    assert task == client.get(queue=queue, key="k")
    assert (task.id, task.queue, task.state) == (id, queue, "scheduled")
    assert (task.json(), task.deliver_at, task.metadata) == ({"to": "ann"}, due, {"user": "u1"})
    assert (task.key, task.group, task.priority, task.max_attempts) == ("k", "acme", 3, 4)


def test_a_delay_counts_from_the_creation(client: Client, queue: str) -> None:
    task = client.get(client.push(queue, "x", delay=timedelta(hours=1)))
    assert task.deliver_at and task.created_at
    assert timedelta(minutes=59) < task.deliver_at - task.created_at < timedelta(minutes=61)


def test_the_same_request_id_creates_one_task(client: Client, queue: str) -> None:
    assert client.push(queue, "x", request_id="order-7") == client.push(queue, "x", request_id="order-7")
    assert len(list(client.tasks(queue))) == 1


def test_many_tasks_are_created_together_and_wrong_ones_are_named(client: Client, queue: str) -> None:
    ids = client.push_many(queue, ["a", b"b", NewTask("c", priority=1), *range(9000)])
    assert len(ids) == 9003 == len(list(client.tasks(queue)))
    assert client.get(ids[2]).priority == 1
    with pytest.raises(z4.SomeFailed) as failed:
        client.push_many(queue, ["good", NewTask("bad", priority=300), "good"])
    assert [id is None for id in failed.value.ids] == [False, True, False]
    assert isinstance(failed.value.errors[1], z4.FixRequest)


def test_errors_say_what_to_do(client: Client, queue: str) -> None:
    id = client.push(queue, "x", key="k", delay=60)
    with pytest.raises(z4.AlreadyExists) as taken:
        client.push(queue, "x", key="k")
    assert taken.value.reason == "KEY_TAKEN"
    assert taken.value.metadata["taskId"] == id
    with pytest.raises(z4.FixRequest) as wrong:
        client.push(queue, "x", priority=256)
    assert wrong.value.field == "task.priority"
    client.set_queue(queue, retention=0)
    client.cancel(id)
    for gone in (client.cancel, client.get, client.explain):
        with pytest.raises(z4.NotFound):
            gone(id)


def test_wrong_arguments_are_refused_before_anything_is_sent() -> None:
    client = Client("localhost:1")
    with pytest.raises(z4.FixRequest, match="time zone"):
        client.push("q", "x", deliver_at=datetime(2100, 1, 1))
    with pytest.raises(TypeError, match="no option 'dely'"):
        client.push("q", "x", dely=1)  # type: ignore[call-arg]
    with pytest.raises(ValueError, match="fail, keep, replace"):
        client.push("q", "x", key="k", key_policy="other")
    with pytest.raises(z4.FixRequest, match="host:port"):
        Client("localhost:http")


def test_a_task_that_waits_can_be_explained_and_found(client: Client, queue: str) -> None:
    first = client.push(queue, "1", delay=3600, metadata={"user": "u1"})
    second = client.push(queue, "2", after=[first])
    why = client.explain(first)
    assert why.obstacle == "not_due" and why.until
    assert client.explain(second).blockers == [first]
    assert [task.id for task in client.tasks(queue, "blocked")] == [second]
    assert [task.id for task in client.tasks(queue, filter='metadata.user = "u1"')] == [first]


def test_a_schedule_creates_tasks(client: Client, queue: str) -> None:
    for _ in range(2):  # A program does this whenever it starts.
        schedule = client.schedule(queue, "report", "0 9 * * *", {"kind": "daily"}, time_zone="Europe/Berlin")
    assert (schedule.cron, schedule.time_zone, len(schedule.next)) == ("0 9 * * *", "Europe/Berlin", 5)
    assert client.get(client.run_schedule(queue, "report")).json() == {"kind": "daily"}
    client.pause_schedule(queue, "report", "holidays")
    assert client.get_schedule(queue, "report").paused
    client.resume_schedule(queue, "report")
    assert [each.name for each in client.schedules(queue)] == ["report"]
    client.delete_schedule(queue, "report")
    with pytest.raises(z4.NotFound):
        client.get_schedule(queue, "report")
