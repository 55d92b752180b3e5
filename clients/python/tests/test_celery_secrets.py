"""Arguments that a task of Celery hides with `argsrepr` or `kwargsrepr` do not outlive the task."""

from __future__ import annotations

from contextlib import closing
from typing import Any, Iterator, List

import pytest
from celery import chord
from celery.exceptions import TaskRevokedError
from celery_site import Site
from servers import WITHIN, Server, until

SECRET = "hunter2"
HIDDEN = {"argsrepr": "(<password>,)"}


@pytest.fixture(scope="module")
def site(server: Server, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with closing(Site(f"z4://{server.address}", tmp_path_factory.mktemp("celery"), "secrets")) as site:
        site.start("-P", "solo")
        yield site


def leaks(site: Site) -> List[str]:
    """Returns the states of the tasks that have the secret in any field, or that are compressed."""
    tasks = site.tasks("all")
    shown = [(task.state, repr((task.payload, vars(site.client.get(task.id))))) for task in tasks]
    return [state for state, text in shown if SECRET in text or "x-gzip" in text]


def assert_forgotten(site: Site) -> None:
    until(lambda: site.tasks() == [], "the end of all tasks")
    until(lambda: not leaks(site), "no task with the secret")


@pytest.mark.parametrize("way", ["args", "kwargs", "chain", "compressed_chain", "link", "errback", "chord"])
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
    }[way]
    assert sent.delay().get(WITHIN) in (SECRET, 1)
    assert_forgotten(site)


def test_retries_hide_it_too_although_celery_drops_the_repr(site: Site) -> None:
    result = site.send("log_in", SECRET, **HIDDEN)
    assert result.get(WITHIN) == HIDDEN["argsrepr"]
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
    until(lambda: site.tasks("all", "retained") == [], "the task deleted")


def test_a_task_that_hides_nothing_is_still_kept(site: Site) -> None:
    awkward = [("a", 1), {"long": "x" * 5000}, [[[[["deep"]]]]], "Zoë"]
    result = site.send("echo", awkward)
    result.get(WITHIN)
    until(lambda: site.tasks() == [], "the end of the task")
    assert (site.task(result).state, site.task(result).keep) == ("done", None)
