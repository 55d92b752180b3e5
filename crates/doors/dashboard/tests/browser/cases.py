"""For each action, something to do it to, and a way to see whether it was done."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from typing import Any, Callable

from clusters import Cluster
from servers import until
from visitors import link

_NUMBERS = itertools.count()


@dataclass
class Case:
    #: The page that offers the action.
    start: str
    #: The query of the action's URL.
    values: dict[str, str]
    is_done: Callable[[], bool]
    #: What to type, by the names of the fields.
    typed: dict[str, str] = field(default_factory=dict)
    #: The task to tick on the first page.
    ticked: str | None = None
    #: The text of the row that offers the action. Without it, the last offer on the page is used.
    row: str | None = None


def prepare(cluster: Cluster, action: str) -> Case:
    """Returns a case of `action` that is not done yet. Its texts need quotes in a URL and in a shell."""
    queue = f"it's $HOME & 100%/{next(_NUMBERS)}"
    subject = action.rpartition("-")[2]
    makers = {"queue": _queue, "queues": _queues, "schedule": _schedule, "host": _host}
    makers |= {"task": _task, "tasks": _tasks, "ticked": _ticked, "batch": _batch}
    makers |= dict.fromkeys(("user", "role", "token", "quota"), _user)
    makers |= dict.fromkeys(("silence", "acknowledge", "notifications"), _alert)
    case = makers[subject](cluster, action, queue)
    assert not case.is_done()
    return case


def _queue(cluster: Cluster, action: str, queue: str) -> Case:
    client, note = cluster.client, '-1 for the "relay"'
    client.push_many(queue, ["x"] * 3)
    if action == "edit-queue":
        cluster.z4t("queue", "set", queue, "--concurrency", 3, "--retry", "2s:1m:150:0")

        def settings() -> dict[str, object]:
            return cluster.rows("queue", "get", queue)[0]["settings"]

        wanted = {"retry": settings()["retry"], "rate": {"per_second": 0.5, "burst": 4}}
        wanted["non_retryable_reasons"] = [note, "gone"]
        typed = {"rate": "30/m", "burst": "4", "concurrency": "", "non-retryable": f"{note}\ngone"}
        return Case(link("queue", name=queue), {"queue": queue}, lambda: settings() == wanted, typed)
    if action == "resume-queue":
        client.pause_queue(queue)
    is_done, typed = {
        "pause-queue": (lambda: getattr(client.get_queue(queue).pause, "note", None) == note, {"note": note}),
        "resume-queue": (lambda: not client.get_queue(queue).pause, {}),
        "purge-queue": (lambda: client.queue_stats(queue).waiting == 0, {}),
    }[action]
    return Case(link("queue", name=queue), {"queue": queue}, is_done, typed)


def _queues(cluster: Cluster, action: str, queue: str) -> Case:
    """Two queues match the pattern, and a third must stay as it is."""
    client, names, pauses = cluster.client, [queue + "/a", queue + "/b", queue + "-other"], action == "pause-queues"
    for name in names:
        client.create_queue(name)
        if not pauses:
            client.pause_queue(name)

    def is_done() -> bool:
        return [bool(client.get_queue(name).pause) for name in names] == [pauses, pauses, not pauses]

    return Case("queues", {}, is_done, {"pattern": queue + "/*"})


def _alert(cluster: Cluster, action: str, queue: str) -> Case:
    """Other tests' alerts can appear at any time, so a case that acts on an alert names its row."""
    note = 'it\'s "known"'

    def silences() -> list[dict[str, Any]]:
        return [it for it in cluster.rows("silence", "list") if it["queues"] == queue]

    def has_note() -> bool:
        return [it["note"] for it in silences()] == [note]

    if action == "notifications":
        return Case(
            "alerts", {"queue": queue}, lambda: cluster.rows("alert", "notify") == [{"queue": queue}], {"queue": queue}
        )
    if action == "end-silence":
        [silence] = cluster.rows("silence", "create", "--queue", queue, "--for", "1h", "--note", "why")
        return Case("alerts", {"id": str(silence["id"])}, lambda: not silences())

    if action == "acknowledge":
        cluster.dead(queue, "no", 1)
        return Case("alerts", {"queue": queue, "note": note}, has_note, {"note": note}, row=queue)
    cluster.client.create_queue(queue)
    cluster.client.pause_queue(queue)
    return Case("alerts", {"queue": queue, "duration": "1h", "note": note}, has_note, {"note": note}, row=queue)


def _ticked(cluster: Cluster, action: str, queue: str) -> Case:
    case = _task(cluster, action.replace("ticked", "task"), queue)
    return Case(link("tasks", queue=queue), case.values, case.is_done, ticked=case.values["id"])


def _user(cluster: Cluster, action: str, _: str) -> Case:
    name = f"user-{next(_NUMBERS)}"

    def user() -> dict[str, Any]:
        return next((it for it in cluster.rows("user", "list") if it["name"] == name), {})

    def is_limited() -> bool:
        return all(text in str(user()) for text in ("viewer", "mail/*", "reports"))

    limits = {"queues": "mail/*, reports"}
    if action == "new-user":
        return Case("users", {"role": "viewer"}, is_limited, {"user": name, **limits})
    cluster.z4t("user", "create", name, "--role", "producer")
    values, is_done, typed = {
        "remove-user": ({}, lambda: not user(), {}),
        "grant-role": ({"role": "viewer"}, is_limited, limits),
        "revoke-role": ({"role": "producer"}, lambda: not user()["roles"], {}),
        "new-token": ({}, lambda: len(user()["tokens"]) == 2, {}),
        "revoke-token": ({"token-id": user()["tokens"][0]["id"]}, lambda: not user()["tokens"], {}),
        "set-quota": ({}, lambda: user()["quota"]["bytes"] == 2 << 30, {"bytes": "2GiB"}),
    }[action]
    return Case(link("user", user=name), {"user": name, **values}, is_done, typed)


def _task_form(cluster: Cluster, action: str, queue: str) -> Case:
    client, typed = cluster.client, {"payload": '-all:\n"$1"', "labels": "a=1\nb=it's=2", "priority": "7"}

    def is_done() -> bool:
        found = [(it.type, it.payload.decode(), it.metadata, it.priority) for it in client.tasks(queue, "due")]
        return found == [("greet", typed["payload"], {"a": "1", "b": "it's=2"}, 7)]

    id = client.push(queue, "old", type="greet", metadata={"old": "yes"})
    cluster.z4t("consume", queue, "--count", 1, *(["--nack", "no", "--dead"] if action == "edit-task" else []))
    if action == "new-task":
        return Case(link("queue", name=queue), {"queue": queue}, is_done, {"type": "greet", **typed})
    return Case(link("task", id=id), {"id": id}, is_done, typed)


def _task(cluster: Cluster, action: str, queue: str) -> Case:
    if action in ("new-task", "copy-task", "edit-task"):
        return _task_form(cluster, action, queue)
    if action == "send-back-task":
        return _dead_letter(cluster, queue)
    client, year = cluster.client, datetime.now(timezone.utc).year + 1
    client.create_queue(queue, retention=timedelta(hours=1))
    id = cluster.dead(queue, "no")[0] if action == "retry-task" else client.push(queue, "x", delay=3_600)
    later = datetime(year, 3, 4, 9, 30, tzinfo=timezone.utc)
    is_done, typed = {
        "run-task": (lambda: client.get(id).state == "due", {}),
        "retry-task": (lambda: client.get(id).state == "due", {}),
        "cancel-task": (lambda: client.get(id).state == "cancelled", {}),
        "reschedule-task": (lambda: client.get(id).deliver_at == later, {"time": f"{year}-03-04 09:30"}),
    }[action]
    return Case(link("task", id=id), {"id": id}, is_done, typed)


def _dead_letter(cluster: Cluster, queue: str) -> Case:
    client, letters = cluster.client, queue + "/dead"
    client.create_queue(letters)
    cluster.z4t("queue", "create", queue, "--dead-letter-queue", letters)
    cluster.dead(queue, "no")
    until(lambda: client.queue_stats(letters).waiting, "the move")
    id = next(client.tasks(letters)).id
    return Case(link("task", id=id), {"id": id}, lambda: client.queue_stats(queue).waiting == 1)


def _batch(cluster: Cluster, action: str, queue: str) -> Case:
    """The batch is open, and has a dead task."""
    id = cluster.rows("batch", "open", queue)[0]["id"]
    cluster.z4t("push", queue, "x", "--batch", id)
    cluster.z4t("consume", queue, "--count", 1, "--nack", "no", "--dead")
    wanted = {"close-batch": ("state", "failed"), "retry-batch": ("open", 1), "cancel-batch": ("cancelled", 1)}[action]
    return Case(link("batch", id=id), {"id": id}, lambda: wanted in cluster.rows("batch", "get", id)[0].items())


def _tasks(cluster: Cluster, action: str, queue: str, everywhere: bool = False) -> Case:
    """Two tasks match the filter, and a third must stay as it is."""
    client, label = cluster.client, f"n{next(_NUMBERS)}"
    client.create_queue(queue, retention=timedelta(hours=1))
    delay = 0 if action == "retry-tasks" else 3_600
    *ids, other = (client.push(queue, "x", delay=delay, metadata={"case": it}) for it in (label, label, "other"))
    if action == "retry-tasks":
        cluster.z4t("consume", queue, "--count", 3, "--nack", "no", "--dead")
    before = client.get(other).state
    after = {"retry-tasks": "due", "run-tasks": "due", "cancel-tasks": "cancelled"}[action]

    def is_done() -> bool:
        assert client.get(other).state == before
        return cluster.states(ids) == {after}

    values = {"filter": f'metadata.case = "{label}"', **({} if everywhere else {"queue": queue})}
    return Case(link("tasks", **values), values, is_done)


def prepare_in_all_queues(cluster: Cluster, action: str) -> Case:
    """Returns a case of an action on many tasks that names no queue."""
    return _tasks(cluster, action, f"any/{next(_NUMBERS)}", everywhere=True)


def _schedule(cluster: Cluster, action: str, queue: str) -> Case:
    client, name, cron = cluster.client, "New Year's", "0 8 1 1 *"

    def found(holds: Callable[..., object]) -> Callable[[], bool]:
        return lambda: any(holds(it) for it in client.schedules(queue))

    client.create_queue(queue)
    if action == "new-schedule":
        typed = {"name": name, "cron": cron, "zone": "Asia/Tokyo", "payload": '@all:\n"$1"'}
        is_done = found(lambda it: [it.name, it.cron, it.time_zone, it.payload.decode()] == list(typed.values()))
        return Case(link("schedules", queue=queue), {"queue": queue}, is_done, typed)
    client.create_schedule(queue, name, cron, "kept")
    if action == "resume-schedule":
        client.pause_schedule(queue, name)
    is_done, typed = {
        "pause-schedule": (found(lambda it: it.pause and it.pause.note == "not now"), {"note": "not now"}),
        "resume-schedule": (found(lambda it: not it.pause), {}),
        "edit-schedule": (
            found(lambda it: (it.cron, it.time_zone, it.payload) == ("0 9 2 1 *", "Asia/Tokyo", b"kept")),
            {"cron": "0 9 2 1 *", "zone": "Asia/Tokyo", "type": "greet", "jitter": "1m"},
        ),
        "run-schedule": (found(lambda it: it.last_task_id), {}),
        "delete-schedule": (lambda: not list(client.schedules(queue)), {}),
    }[action]
    values = {"queue": queue, "name": name}
    return Case(link("schedule", **values), values, is_done, typed)


def _host(cluster: Cluster, action: str, _: str) -> Case:
    """The host is the last of the cluster."""
    host, drains = "abcde"[len(cluster.hosts) - 1], {"drain-host": True, "undrain-host": False}[action]
    if cluster.host(host)["draining"] == drains:
        cluster.z4t("host", *(["undrain"] if drains else ["drain", "--yes", "--no-wait"]), host)
    return Case("cluster", {"host": host}, lambda: cluster.host(host)["draining"] == drains)
