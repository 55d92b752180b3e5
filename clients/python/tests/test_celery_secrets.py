"""Arguments that a task of Celery hides with `argsrepr` or `kwargsrepr` are deleted soon after its end."""

from __future__ import annotations

from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Callable, Iterator, List

import grpc
import pytest
from celery import chord, signals
from celery.exceptions import ChordError, TaskRevokedError
from celery_site import Site
from servers import WITHIN, until

from z4.celery import _secrets
from z4.testing import DevServer
from z4.v1.queues_pb2 import GetQueueStatsRequest

SECRET = "hunter2"
HIDDEN = {"argsrepr": "(<password>,)"}


@pytest.fixture(scope="module")
def site(program: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """It has a server of its own, because the tests move the clock."""
    folder = tmp_path_factory.mktemp("celery")
    with DevServer(program) as server, closing(Site(f"z4://{server.address}", folder, "secrets")) as site:
        site.start("-P", "solo")
        yield site


def leaks(site: Site) -> List[str]:
    """Returns the states of the tasks that have the secret in any field, or that are compressed."""
    tasks = site.tasks("all")
    shown = [(task.state, repr((task.payload, vars(site.client.get(task.id))))) for task in tasks]
    return [state for state, text in shown if SECRET in text or "x-gzip" in text]


def assert_forgotten(site: Site) -> None:
    until(lambda: site.tasks() == [], "the end of all tasks")
    site.client.advance_clock(61)
    until(lambda: not leaks(site), "no task with the secret")


@contextmanager
def publish_hook(hook: Callable[..., None], is_first: bool) -> Iterator[None]:
    """Connects a hook. With `is_first`, the application has done that before it has loaded our transport."""
    signal = signals.before_task_publish
    if is_first:
        signal.disconnect(_secrets._before_publish)
    signal.connect(hook)
    if is_first:
        _secrets.connect_signals()
    try:
        yield
    finally:
        signal.disconnect(hook)


@pytest.mark.parametrize("way", ["args", "kwargs", "chain", "compressed_chain", "link", "errback", "chord", "argument"])
def test_no_finished_task_has_the_secret(site: Site, way: str) -> None:
    site.app.set_current()
    hidden = site.s("echo", SECRET, immutable=True, **HIDDEN)
    first = site.s("add", 1)
    sent: Any = {
        "args": hidden,
        "kwargs": site.app.signature("echo", kwargs={"value": SECRET}, kwargsrepr="{...}"),
        "chain": first | hidden,
        "compressed_chain": first.clone().set(compression="gzip") | hidden,
        "link": first.clone().set(link=hidden),
        "errback": first.clone().on_error(hidden),
        "chord": chord([first, site.s("add", 2)], hidden),
        "argument": site.s("echo", {"later": [hidden]}),
    }[way]
    sent.delay().get(WITHIN)
    assert_forgotten(site)


def test_retries_hide_it_too_although_celery_drops_the_repr(site: Site) -> None:
    result = site.send("log_in", SECRET, **HIDDEN)
    assert result.get(WITHIN) == HIDDEN["argsrepr"]
    assert_forgotten(site)


def test_statistics_get_only_the_class_of_an_exception(site: Site) -> None:
    site.send("log_in", SECRET, **HIDDEN).get(WITHIN)
    failed = site.send("need", SECRET, **HIDDEN)
    until(lambda: site.task(failed).state == "dead", "a dead task")
    dead = site.client.get(site.task(failed).id)
    site.client.cancel(dead.id)

    # The client has no messages for this call, but its request also begins with the queue.
    with grpc.insecure_channel(site.settings["broker_url"].removeprefix("z4://")) as channel:
        request = GetQueueStatsRequest(queue=site.queue).SerializeToString()
        types = repr(channel.unary_unary("/z4.v1.Insights/ListTypes")(request, timeout=WITHIN))
    assert "PermissionError" in types
    assert SECRET not in types
    assert dead.last_error == "FileNotFoundError"
    assert_forgotten(site)


@pytest.mark.parametrize("way", ["task", "chain", "group"])
def test_the_replacement_of_a_task_hides_its_arguments_too(site: Site, way: str) -> None:
    assert SECRET in site.send("hand_over", SECRET, way, **HIDDEN).get(WITHIN)
    assert_forgotten(site)


def test_celery_learns_of_tasks_that_z4_cancels(site: Site) -> None:
    site.app.set_current()
    alone = site.send("echo", SECRET, countdown=3600, **HIDDEN)
    joined = chord([site.s("add", 1), site.s("add", 2, countdown=3600)], site.s("echo", SECRET, **HIDDEN)).delay()
    for result in (alone, joined.parent.results[1]):
        site.client.cancel(site.task(result).id)

    with pytest.raises(TaskRevokedError):
        alone.get(WITHIN)
    until(lambda: joined.state == "FAILURE", "the failure of the chord")
    assert isinstance(joined.result, ChordError)
    assert_forgotten(site)


@pytest.mark.parametrize("is_first", [True, False])
def test_a_hook_that_changes_the_arguments_hides_nothing(site: Site, is_first: bool) -> None:
    def add_tenant(body: Any, **_: Any) -> None:
        body[1]["tenant"] = "acme"

    with publish_hook(add_tenant, is_first):
        site.send("echo", 1, queue=f"changed-{is_first}")
    assert [task.keep for task in site.tasks(queue=f"changed-{is_first}")] == [None]


@pytest.mark.parametrize("is_first", [True, False])
def test_a_hook_can_hide_the_arguments(site: Site, is_first: bool) -> None:
    with publish_hook(lambda headers, **_: headers.update(HIDDEN), is_first):
        site.send("echo", SECRET)
    assert_forgotten(site)


def test_a_hook_that_sends_another_task_does_not_expose_the_first(site: Site) -> None:
    def audit(sender: str, **_: Any) -> None:
        if sender == "echo":
            site.send("add", 1)

    with publish_hook(audit, is_first=False):
        site.send("echo", SECRET, **HIDDEN)
    assert_forgotten(site)


def test_a_revoked_task_is_forgotten(site: Site) -> None:
    result = site.send("echo", SECRET, countdown=3600, **HIDDEN)
    result.revoke()
    with pytest.raises(TaskRevokedError):
        result.get(WITHIN)
    assert_forgotten(site)


def test_a_dead_task_stays_until_its_redrive_has_succeeded(site: Site) -> None:
    result = site.send("need", SECRET, **HIDDEN)
    until(lambda: leaks(site) == ["dead"], "a dead task")

    (site.folder / SECRET).write_text("here")
    site.client.redrive(site.task(result).id)
    assert_forgotten(site)


def test_the_retention_of_the_queue_does_not_keep_it(site: Site) -> None:
    queue = f"{site.namespace}/retained"
    site.client.create_queue(queue, retention=3600)
    site.send("echo", SECRET, queue="retained", **HIDDEN)
    site.client.cancel(site.tasks(queue="retained")[0].id)
    site.client.advance_clock(61)
    until(lambda: site.tasks("all", "retained") == [], "the task deleted")


def test_a_task_that_hides_nothing_is_still_kept(site: Site) -> None:
    awkward = [("a", 1), {"long": "x" * 5000}, [[[[["deep"]]]]], "Zoë", "see argsrepr", {"kwargsrepr": 1}]
    result = site.send("echo", awkward)
    result.get(WITHIN)
    until(lambda: site.tasks() == [], "the end of the task")
    assert (site.task(result).state, site.task(result).keep) == ("done", None)
