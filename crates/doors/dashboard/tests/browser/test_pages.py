"""Every page, with the load of `z4 demo --stay`: in light, in dark, and on a telephone.

To look at them all: `Z4_SCREENSHOTS=DIR pytest crates/doors/dashboard/tests/browser/test_pages.py`.
"""

from __future__ import annotations

import os
import subprocess
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Callable

import pytest
from axe_playwright_python.base import AXE_SCRIPT
from clusters import WITHIN, Cluster, environment, program
from playwright.sync_api import Page
from proxy import proxy
from servers import until
from visitors import ACTIONS, crawl, link, name_of, names_in, offer, request, submit
from z4 import Client

#: The name of a screenshot, and the page. The fixture `demo` finds the ids.
PAGES = [
    ("overview", ""),
    ("queues", "queues"),
    ("queue", "queue?name=webhooks"),
    ("queue-future", "queue?name=reminders&future=day&past=day"),
    ("failures", "failures?name=webhooks"),
    ("groups", "groups?name=webhooks"),
    ("consumers", "consumers?name=webhooks"),
    ("settings", "settings?name=webhooks"),
    ("search", "search?q=mail"),
    ("tasks-empty", "tasks"),
    ("tasks", "tasks?queue=webhooks&state=dead"),
    ("tasks-mistake", "tasks?filter=stat+%3D+dead"),
    ("task-scheduled", "task?id={scheduled}"),
    ("task-dead", "task?id={dead}"),
    ("schedules", "schedules"),
    ("schedule", "schedule?queue=reports&name=daily-sales"),
    ("keys", "keys?prefix=flags/"),
    ("key", "key?key=flags/new-checkout"),
    ("sql", "sql?statement=SELECT+name,+waiting,+due,+dead+FROM+queues"),
    ("cluster", "cluster"),
    ("audit", "audit"),
    ("not-found", "nowhere"),
    *((it, it + "?queue=webhooks") for it in ("pause-queue", "resume-queue", "purge-queue", "retry-tasks")),
    *((it, it + "?filter=last_error:410") for it in ("run-tasks", "cancel-tasks")),
    *((it, it + "?id={scheduled}") for it in ("run-task", "cancel-task", "retry-task")),
    ("reschedule-task", "reschedule-task?id={scheduled}&time=2d"),
    *(
        (f"{it}-schedule", it + "-schedule?queue=reports&name=daily-sales")
        for it in ("pause", "resume", "run", "delete")
    ),
    ("new-schedule", "new-schedule?queue=reports&name=weekly&zone=Asia/Tokyo&cron=0+8+*+*+MON"),
    *((it, it + "?host=peer3") for it in ("drain-host", "undrain-host")),
]
STATUS = {"tasks-mistake": 400, "not-found": 404}

#: The name, the colours, the width and the height.
LOOKS = [("light", "light", 1280, 800), ("dark", "dark", 1280, 800), ("telephone", "light", 390, 844)]


@dataclass
class Demo:
    url: str
    ids: dict[str, str]


@pytest.fixture(scope="module")
def demo(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Demo]:
    command = [program(), "demo", "--stay", "--free-ports", "--data", tmp_path_factory.mktemp("demo")]
    with subprocess.Popen(command, env=environment(), stdout=subprocess.PIPE, text=True) as process:
        limit = threading.Timer(5 * WITHIN, process.kill)
        limit.start()
        try:
            said = {}
            for line in process.stdout:
                first, *rest = line.split() or [""]
                said[first] = rest
                if first == "z4t":
                    break
            limit.cancel()
            assert "z4t" in said, "the demo has not started"
            with Client(said["z4t"][2], timeout=WITHIN) as client:
                ids = {"dead": next(client.tasks("webhooks", "dead")).id}
                ids["scheduled"] = next(client.tasks("reminders", filter="deliver_at > +1d")).id
            [url] = said["dashboard"]
            until(lambda: request(url)[1].count("<figure") > 1, "the first numbers for the charts", WITHIN)
            yield Demo(url, ids)
        finally:
            limit.cancel()
            process.terminate()
            process.wait(WITHIN)


def check(page: Page, name: str) -> None:
    """Fails if axe-core finds anything or if the page scrolls sideways, in any look."""
    found = []
    page.evaluate(AXE_SCRIPT)
    for look, colours, width, height in LOOKS:
        page.set_viewport_size({"width": width, "height": height})
        page.emulate_media(color_scheme=colours)
        page.evaluate("document.getAnimations().filter(it => it instanceof CSSTransition).forEach(it => it.finish())")
        if folder := os.environ.get("Z4_SCREENSHOTS"):
            page.screenshot(path=Path(folder) / f"{name}-{look}.png", full_page=True, caret="initial")
        for violation in page.evaluate("axe.run({resultTypes: ['violations']}).then(it => it.violations)"):
            node = violation["nodes"][0]
            found.append(f"{look}: {violation['id']} at {node['html'][:200]}: {node['failureSummary']}")
        if (wide := page.evaluate("document.documentElement.scrollWidth")) > width:
            found.append(f"{look}: the page is {wide} pixels wide")
    assert not found, "\n".join(found)


def test_no_page_is_left_out() -> None:
    assert names_in("pages.rs") | ACTIONS <= {name_of(url) for _, url in PAGES} | {"login", "logout"}


@pytest.mark.parametrize(("name", "url"), PAGES, ids=[name for name, _ in PAGES])
def test_page(page: Page, demo: Demo, name: str, url: str) -> None:
    assert page.goto(demo.url + url.format(**demo.ids)).status == STATUS.get(name, 200)
    check(page, name)


def test_the_login_and_an_empty_cluster(page: Page, tmp_path: Path) -> None:
    with Cluster(tmp_path, secured=True) as cluster:
        page.goto(cluster.url)
        check(page, "login")
        page.get_by_label("Token").fill(cluster.z4t("user", "create", "ann", "--role", "admin"))
        with page.expect_navigation():
            submit(page).click()
        check(page, "overview-empty")


@pytest.mark.parametrize("strips", [True, False], ids=["prefix is stripped", "prefix is passed on"])
def test_under_a_path_prefix(visitor: Callable[..., Page], demo: Demo, strips: bool) -> None:
    page, failed = visitor(), []
    page.on("response", lambda response: response.status < 400 or failed.append(response.url))
    with proxy(int(demo.url.strip("/").rpartition(":")[2]), "/tools/z4/", strips) as url:
        # Each link is relative or not, whatever the proxy does. So one of the two tests follows them all.
        seen = {name_of(it) for it, _ in crawl(page, url)} if strips else names_in("pages.rs")
        assert names_in("pages.rs") - seen <= {"login", "logout", "search"}
        # Forms, and the redirections that answer them.
        page.goto(url + link("search", q="webhooks"))
        for action in ("pause-queue", "resume-queue"):
            offer(page, action).first.click()
            with page.expect_navigation():
                submit(page).click()
            assert page.url.startswith(url + "queue?name=webhooks")
        page.close()
    assert not failed
