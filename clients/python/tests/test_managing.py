"""Changing tasks, waiting for them, and managing queues and schedules, through a real server."""

import asyncio
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import datetime, timedelta, timezone
from typing import Any, Callable, Iterator, List

import pytest
from servers import WITHIN, Server, until

import z4
from z4 import AsyncClient, Client, Matched, NewTask, _requests

HOUR = timedelta(hours=1)


def work(server: Server, queue: str, function: Callable[[z4.Task], Any], total: int = 1) -> None:
    """Runs a consumer for so many tasks."""
    with Client(server.address) as client:
        client.consumer(queue, total=total)(function)
        client.start().wait()


def reject(task: z4.Task) -> None:
    raise z4.Reject("no such user")


def test_a_task_can_be_changed_and_run_now(client: Client, queue: str) -> None:
    id = client.push(queue, "old", key="k", delay=HOUR, metadata={"a": "1"}, time_limit=5, keep=HOUR)
    before = client.get(id, stale=True)
    assert id in [task.id for task in client.tasks(queue, stale=True)]
    assert (before.time_limit, before.keep) == (timedelta(seconds=5), HOUR)
    etag = client.update(id, etag=before.etag, payload={"new": 1}, priority=0, metadata={})
    task = client.get(id)
    assert (task.json(), task.priority, task.metadata, task.etag) == ({"new": 1}, 0, {}, etag)
    assert task.deliver_at == before.deliver_at
    for change in (client.cancel, client.run_now):
        with pytest.raises(z4.ReadAgain):
            change(id, etag=before.etag)
    due = datetime(2100, 1, 1, tzinfo=timezone.utc)
    client.update(queue=queue, key="k", deliver_at=due)
    assert [each.id for each in client.tasks(queue, since=due, before=due + HOUR)] == [id]
    assert not list(client.tasks(queue, before=due))
    client.run_now(queue=queue, key="k")
    assert client.get(id).state == "due"


def test_many_tasks_are_changed_by_ids_keys_or_a_filter(client: Client, queue: str) -> None:
    ids = client.push_many(queue, (NewTask("x", key=f"k{n}", delay=HOUR, group=f"g{n % 2}") for n in range(6)))
    assert client.update_many(queue=queue, filter='group = "g0"', priority=1, dry_run=True) == Matched(3, 0)
    assert client.get(ids[0]).priority == 128
    assert client.update_many(queue=queue, filter='group = "g0"', priority=1).changed == 3
    assert client.run_many_now(queue=queue, filter="priority = 1").changed == 3
    assert client.run_many_now(ids[1:2]).changed == 1
    assert client.cancel_many(queue=queue, keys=["k0", "k1"]).changed == 2
    with pytest.raises(z4.SomeFailed) as failed:
        client.cancel_many([ids[2], ids[0]])
    assert failed.value.ids == [ids[2], None] and isinstance(failed.value.errors[1], z4.NotFound)
    assert client.cancel_many(queue=queue, filter='group = "g1"').changed == 2
    assert [task.id for task in client.tasks(queue)] == [ids[4]]
    assert client.cancel_many([]).changed == 0


def test_more_ids_than_one_call_takes(client: Client, queue: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_requests, "BATCH_TASKS_MAX", 2)
    with pytest.raises(z4.SomeFailed, match=r"tasks\[3\] cannot be") as failed:
        client.push_many(queue, ["a", "b", "c", object(), NewTask("e", priority=300), "f"])
    ids = [id for id in failed.value.ids if id]
    assert list(failed.value.errors) == [3, 4] and [client.get(id).text for id in ids] == list("abcf")
    with pytest.raises(z4.SomeFailed) as failed:
        client.cancel_many([*ids, ids[0]])
    assert list(failed.value.errors) == [4]


def test_a_job_that_has_created_something_never_says_to_try_again(
    client: Client, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    attempts = _requests.attempts
    calls_left = 0

    def attempts_until_outage(*arguments: Any) -> Any:
        nonlocal calls_left
        calls_left -= 1
        if calls_left < 0:
            raise z4.TryAgain("the host is down", "UNREACHABLE")
        return attempts(*arguments)

    def fail_after(calls: int, job: Callable[[], object]) -> Any:
        nonlocal calls_left
        calls_left = calls
        with monkeypatch.context() as patch, pytest.raises(z4.Error) as failed:
            patch.setattr(_requests, "attempts", attempts_until_outage)
            job()
        assert isinstance(failed.value, z4.TryAgain) == (calls == 0)
        return failed.value

    def fill_batch() -> None:
        with client.batch(queue):
            pass

    monkeypatch.setattr(_requests, "BATCH_TASKS_MAX", 2)
    fail_after(0, lambda: client.push_many(queue, list("abcde")))
    partial = fail_after(1, lambda: client.push_many(queue, list("abcde")))
    assert partial.ids == [*(task.id for task in client.tasks(queue)), None, None, None]
    assert [error.reason for error in partial.errors.values()] == ["UNREACHABLE", "UNREACHABLE", "NOT_SENT"]

    source = iter("uvwxyz")
    partial = fail_after(1, lambda: client.push_many(queue, source))
    assert (list(partial.errors), partial.errors[4].reason, list(source)) == ([2, 3, 4], "NOT_READ", ["y", "z"])

    class ReadsUntilOutage:
        def __iter__(self) -> Iterator[str]:
            yield from "ghi"
            raise z4.TryAgain("the host is down", "UNREACHABLE")

        def __len__(self) -> int:
            raise TypeError("it is unknown")

    partial = fail_after(2, lambda: client.push_many(queue, ReadsUntilOutage()))
    assert [id and client.get(id).text for id in partial.ids] == ["g", "h", "i", None]

    assert client.get(fail_after(1, lambda: client.push_and_wait(queue, "f")).metadata["taskId"]).text == "f"
    client.close_batch(fail_after(1, fill_batch).metadata["batchId"])


def test_dead_tasks_can_be_redriven(server: Server, client: Client, queue: str) -> None:
    ids = client.push_many(queue, [NewTask("x", key=f"k{n}") for n in range(5)])
    work(server, queue, reject, 5)
    assert client.get(ids[0]).dead_since
    client.redrive(ids[0])
    client.redrive(queue=queue, key="k1")
    assert client.redrive_many([ids[2]]).changed == 1
    assert client.redrive_many(queue=queue, filter="", rate=0.001).changed == 2
    assert sorted(task.state for task in client.tasks(queue)) == ["due"] * 4 + ["scheduled"]


def test_a_key_can_be_freed_and_a_debounce_has_a_longest_wait(server: Server, client: Client, queue: str) -> None:
    client.push(queue, "x", key="k", key_window=HOUR)
    with pytest.raises(z4.AlreadyExists):
        client.free_key(queue, "k")
    work(server, queue, lambda task: None)
    client.free_key(queue, "k")
    for delay in (HOUR, 5 * HOUR):
        task = client.get(client.push(queue, "x", key="k", key_policy="debounce", key_max_wait=2 * HOUR, delay=delay))
    assert task.created_at and task.deliver_at == task.created_at + 2 * HOUR


def test_push_and_wait_returns_the_result(server: Server, client: Client, queue: str) -> None:
    with Client(server.address) as worker:
        worker.consumer(queue)(lambda task: task.json() and {"sum": sum(task.json())})
        with worker.start():
            assert client.push_and_wait(queue, [1, 2], timeout=WITHIN).json() == {"sum": 3}
            assert client.push_and_wait(queue, None, timeout=WITHIN).json() is None


def test_wait_outlasts_its_polls_and_the_timeout_of_calls(
    server: Server, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_requests, "POLL_SECONDS", 0.05)
    with Client(server.address) as client, ThreadPoolExecutor() as pool:
        id = client.push(queue, "x", delay=0.3, keep=60)
        waiting = pool.submit(client.wait, id, WITHIN)
        work(server, queue, lambda task: "done")
        assert waiting.result().text == "done"


def test_wait_says_why_there_is_no_result(server: Server, client: Client, queue: str) -> None:
    id = client.push(queue, "x")
    with pytest.raises(TimeoutError, match=r"still due after 0\.05 s") as late:
        client.wait(id, 0.05)
    assert isinstance(late.value, z4.WaitTimeout) and (late.value.id, late.value.state) == (id, "due")
    work(server, queue, reject)
    with pytest.raises(z4.TaskFailed, match="is dead: no such user") as dead:
        client.wait(id)
    copy = pickle.loads(pickle.dumps(dead.value))
    assert (copy.id, copy.state, copy.last_error) == (id, "dead", "no such user")

    id = client.push(queue, "x")
    client.cancel(id)
    with pytest.raises(z4.TaskFailed, match="was cancelled"):
        client.wait(id)
    with pytest.raises(z4.TaskFailed, match="has expired"):
        client.push_and_wait(queue, "x", ttl=0.1, timeout=WITHIN)

    client.set_queue(queue, retention=0)
    id = client.push(queue, "x")
    work(server, queue, lambda task: "lost")
    result = client.wait(id)
    assert not result.is_known
    with pytest.raises(z4.NotFound, match="push it with keep="):
        result.json()


def test_consumers_and_progress_can_be_seen(server: Server, client: Client, queue: str) -> None:
    id, seen = client.push(queue, "x"), threading.Event()
    with Client(server.address) as worker:

        @worker.consumer(queue, name="w1")
        def slow(task: z4.Task) -> None:
            task.progress("half")
            seen.wait(WITHIN)

        with worker.start():
            until(lambda: client.get(id).progress == "half", "the report")
            found, everyone = client.consumers(queue), client.consumers()
            seen.set()
    assert [(each.name, each.held, each.tasks) for each in found] == [("w1", 1, [id])]
    assert found[0].connected_at and queue in [each.queue for each in everyone]


def test_settings_are_read_as_they_are_written(client: Client, queue: str) -> None:
    settings: z4.QueueSettings = {
        "lease": HOUR,
        "time_limit": 2 * HOUR,
        "takeover_delay": timedelta(seconds=2),
        "latency_target": timedelta(hours=2),
        "tolerated_failure_percent": 40,
        "retry": z4.RetryPolicy(HOUR, 2 * HOUR, 1.5, 0),
        "max_attempts": 3,
        "non_retryable_reasons": ["no such user"],
        "retention": z4.Retention(HOUR, 10),
        "dead_retention": 3 * HOUR,
        "dead_letter_queue": f"{queue}/dead",
        "default_ttl": 4 * HOUR,
        "default_priority": 0,
        "max_backlog": 1 << 40,
        "rate": z4.Rate(0.5, 2),
        "concurrency": 4,
        "groups": {"concurrency": 2, "rate": z4.Rate(3, 3), "weight": 5, "serial": False},
        "ageing": HOUR,
        "breaker": z4.Breaker(10, 50, HOUR, HOUR),
        "events_kept": 100,
        "retroactive": True,
        "labels": {"team": "shop"},
        "webhook": "http://192.0.2.1/",
        "webhook_hosts": "*.example",
        "webhook_timeout": HOUR / 4,
        "webhook_secret": "whsec_" + "A" * 32,
        "webhook_headers": "Authorization: x",
    }
    assert settings.keys() == z4.QueueSettings.__annotations__.keys()
    created = client.create_queue(queue, **settings)
    settings["webhook_secret"] = settings["webhook_headers"] = "(hidden)"
    assert created == client.get_queue(queue) and (created.settings, created.sources["lease"]) == (settings, "queue")
    with pytest.raises(z4.AlreadyExists):
        client.create_queue(queue)

    changed = client.set_queue(queue, etag=created.etag, max_attempts=None, retention=60, groups={"weight": None})
    del settings["max_attempts"]
    settings["retention"] = z4.Retention(timedelta(minutes=1))
    settings["groups"] = {"concurrency": 2, "rate": z4.Rate(3, 3), "serial": False}
    assert (changed.settings, changed.effective["max_attempts"]) == (settings, 40), "the default with a webhook"
    with pytest.raises(z4.ReadAgain):
        client.delete_queue(queue, etag=created.etag)
    client.delete_queue(queue)
    with pytest.raises(z4.NotFound):
        client.set_queue(queue, concurrency=1)
    assert client.set_queue(queue, create=True, concurrency=1).settings == {"concurrency": 1}


def test_queues_can_be_counted_paused_and_purged(client: Client, queue: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_requests, "PAGE_SIZE", 2)
    names = [f"{queue}/{n}" for n in range(3)]
    for name in names:
        client.push_many(name, ["a", NewTask("b", delay=HOUR)])
    assert [(each.name, each.waiting) for each in client.queues(f"{queue}/")] == [(name, 2) for name in names]
    assert [each.queue for each in client.all_queue_stats() if each.queue in names] == names
    stats = client.queue_stats(names[0])
    assert (stats.waiting, stats.due, stats.created_total) == (2, 1, 2)
    assert client.queue_counts(names[0]).oldest_due_at == stats.oldest_due_at is not None

    client.pause_queue(names[0], "repairs", author="ann")
    pause = client.get_queue(names[0]).pause
    assert pause and (pause.note, pause.author, pause.until) == ("repairs", "ann", None)
    assert client.explain_queue(names[0])[0].obstacle == "queue_paused"
    client.resume_queue(names[0])
    assert [why.obstacle for why in client.explain_queue(names[0])] == ["no_consumer"]
    assert (client.purge_queue(names[0], ["dead"]), client.purge_queue(names[0])) == (0, 2)


def test_groups_and_policies(client: Client, queue: str) -> None:
    pattern, name = f"{queue}/*", f"{queue}/a"
    client.push(name, "x", group="acme")
    client.set_policy(pattern, groups={"concurrency": 3})
    until(lambda: client.policies().get(pattern) == {"groups": {"concurrency": 3}}, "the policy")
    until(lambda: client.get_group(name, "acme").effective.get("concurrency") == 3, "its effect")
    assert client.set_group(name, "acme", weight=2, serial=True).settings == {"weight": 2, "serial": True}
    client.set_group(name, "acme", serial=None)
    assert [(each.name, each.waiting, each.settings) for each in client.groups(name)] == [("acme", 1, {"weight": 2})]
    client.delete_policy(pattern)
    with pytest.raises(z4.NotFound):
        client.delete_policy(pattern)


def test_events_can_be_listed_and_followed(client: Client, queue: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_requests, "PAGE_SIZE", 2)
    client.create_queue(queue, events_kept=1000)
    first, second = client.push_many(queue, [NewTask("a", priority=0), "b"])
    client.cancel(first)
    events = list(client.events(queue))
    assert [(it.type, it.task_id) for it in events] == [("created", first), ("created", second), ("cancelled", first)]
    assert [it.priority for it in events] == [0, 128, None]
    assert list(client.events(queue, resume_token=events[0].resume_token)) == events[1:]
    assert list(client.events(queue, types=["created"], id=first)) == events[:1]

    tail = client.tail(queue, past=True)
    assert [next(tail) for _ in events] == events
    with ThreadPoolExecutor() as pool, ExitStack() as last:
        # If the test fails, this ends the threads.
        last.callback(client.set_queue, queue, events_kept=None)
        waiting, fresh = pool.submit(next, tail), pool.submit(next, client.tail(queue))
        client.cancel(second)
        assert waiting.result(WITHIN).task_id == second
        until(lambda: client.push(queue, "x") and fresh.done(), "an event after the start")
        assert fresh.result().sequence > events[-1].sequence


def test_schedules_can_be_changed_in_part(client: Client, queue: str) -> None:
    old = client.create_schedule(queue, "s", "0 9 * * *", "a", time_zone="Asia/Tokyo", jitter=60, overlap="buffer_one")
    with pytest.raises(z4.AlreadyExists):
        client.create_schedule(queue, "s", "@daily")
    new = client.set_schedule(queue, "s", etag=old.etag, cron="0 8 * * *", priority=1, time_limit=5, keep=60)
    assert (new.cron, new.time_zone, new.overlap, new.payload) == ("0 8 * * *", "Asia/Tokyo", "buffer_one", b"a")
    assert not client.set_schedule(queue, "s", jitter=None, payload="b").jitter
    with pytest.raises(z4.ReadAgain):
        client.pause_schedule(queue, "s", etag=old.etag)

    times = client.next_times(queue, "s", count=7)
    assert [time.hour for time in times] == [23] * 7
    assert client.next_times(cron="0 8 * * *", time_zone="Asia/Tokyo")[0].hour == 23
    task = client.get(client.run_schedule(queue, "s"))
    assert (task.text, task.priority, task.time_limit) == ("b", 1, timedelta(seconds=5))
    assert [(it.fate, it.task_id) for it in client.schedule_history(queue, "s")] == [("fired", task.id)]
    assert [it.created for it in client.schedules() if it.queue == queue] == [1]
    client.delete_schedule(queue, "s")


def test_an_ordinary_server_does_not_move_its_clock(client: Client) -> None:
    with pytest.raises(z4.FixRequest, match="z4 dev"):
        client.advance_clock(1)


def test_the_calls_work_with_asyncio(server: Server, queue: str) -> None:
    async def main() -> List[str]:
        async with AsyncClient(server.address) as client:
            await client.create_queue(queue, events_kept=10)

            @client.consumer(queue)
            async def shout(task: z4.Task) -> str:
                return task.text.upper()

            async with client.start():
                assert (await client.push_and_wait(queue, "hi", timeout=WITHIN)).text == "HI"
            await client.push_many(queue, ["a", "b"])
            assert [task.text async for task in client.tasks(queue, "due")] == ["a", "b"]
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(client.wait(await client.push(queue, "c")), 0.05)
            assert await client.purge_queue(queue) == 3
            return [event.type async for event in client.events(queue)]

    assert asyncio.run(main())[:3] == ["created", "leased", "acked"]


def test_a_wait_goes_on_when_its_host_dies(cluster: List[Server], queue: str) -> None:
    with Client(cluster[0].address, timeout=WITHIN) as client, ThreadPoolExecutor() as pool:
        id = client.push(queue, "x", keep=600)
        waiting = pool.submit(client.wait, id, 2 * WITHIN)
        client.get(id)
        cluster[0].kill()
        work(cluster[1], queue, lambda task: "done")
        assert waiting.result().text == "done"


def test_a_schedule_that_has_left_its_set_is_deleted(client: Client, queue: str) -> None:
    daily, weekly = z4.NewSchedule(queue, "daily", "0 9 * * *"), z4.NewSchedule(queue, "weekly", "0 9 * * mon")
    assert client.declare_schedules(queue, [daily, weekly]).created == [(queue, "daily"), (queue, "weekly")]
    with pytest.raises(z4.AlreadyExists):
        client.declare_schedules("another", [daily])
    with pytest.raises(z4.FixRequest, match=r"schedules\[0\] cannot be 'daily'; give a z4.NewSchedule"):
        client.declare_schedules(queue, ["daily"])

    changed = z4.NewSchedule(queue, "daily", "0 9 * * *", {"a": 1}, time_zone="Europe/Berlin")
    for dry_run in (True, False):
        declared = client.declare_schedules(queue, [changed], dry_run=dry_run)
        assert declared == z4.Declared(created=[], updated=[(queue, "daily")], deleted=[(queue, "weekly")])
    assert [(each.set, each.time_zone) for each in client.schedules(queue)] == [(queue, "Europe/Berlin")]
