"""Script in anything that users can write stays text.

The policy would keep a script from running even if a text were not escaped. So these tests also look for the elements
that it would become.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest
from clusters import WITHIN, Cluster
from playwright.sync_api import Page, expect
from servers import until
from visitors import crawl, link, main, refresh, request, search
from z4 import Reject, Task


def evil(place: str) -> str:
    """Returns a text that breaks out of attributes and elements. Tags of hosts may not have `=` or `,`."""
    return f"{place}'\"></title></textarea><xmp><script>alert(1)</script>"


QUEUE = evil("queue")


@pytest.fixture(scope="module")
def pages(cluster: Cluster) -> Iterator[dict[str, str]]:
    """Puts script everywhere. Yields pages, each with the places whose text it must show."""
    client, ended = cluster.client, threading.Event()
    options = {"group": evil("group"), "metadata": {evil("label"): evil("value"), "url": "javascript:alert(1)"}}
    options["type"] = evil("type")
    client.create_queue(QUEUE, events_kept=100)
    done = client.push(QUEUE, "done", keep=3_600, **options)
    dead = client.push(QUEUE, "dead", **options)
    running = client.push(QUEUE, evil("payload"), key=evil("key"), **options)
    json = client.push(QUEUE, [evil("json").replace('"', "")], delay=3_600, key=evil("key") + "2", **options)

    @client.consumer(QUEUE, name=evil("consumer"))
    def work(task: Task) -> str:
        if task.id == dead:
            task.log(evil("log"))
            raise Reject(evil("error"))
        if task.id == running:
            task.progress(evil("progress"))
            ended.wait(10 * WITHIN)
        return evil("result")

    with client.start():
        try:
            until(lambda: cluster.states([done, dead]) == {"done", "dead"} and client.get(running).progress, "the work")
            blocked = client.push(QUEUE, "x", after=[running])
            batch = cluster.rows("batch", "open", QUEUE, "--description", evil("batch"))[0]["id"]
            waiting = client.push(QUEUE + "/paused", "x")
            client.pause_queue(QUEUE + "/paused", evil("note"), author=evil("author"))
            client.create_schedule(QUEUE, evil("schedule"), "@yearly", evil("payload"))
            client.pause_schedule(QUEUE, evil("schedule"), evil("note"), author=evil("author"))
            cluster.z4t("set", evil("kv").replace("/", "|"), evil("value"))
            cluster.z4t("set", evil("kv"), evil("value"))
            cluster.z4t("host", "tag", "a", "zone=" + evil("zone"))
            until(lambda: "/paused" in request(cluster.url + "queues")[1], "the survey")
            filter = "last_error != '" + evil("filter").replace("'", "\\'") + "'"
            yield {
                "": "queue",
                "queues": "queue",
                link("queue", name=QUEUE + "/paused"): "queue note author",
                link("tasks", queue=QUEUE): "queue payload key error",
                link("tasks", state="leased"): "queue payload key",
                link("failures", name=QUEUE): "error",
                link("groups", name=QUEUE): "group",
                link("batches", name=QUEUE): "batch",
                link("batch", id=batch): "batch queue",
                link("consumers", name=QUEUE): "consumer",
                "workers": "consumer queue",
                link("settings", name=QUEUE): "queue",
                link("task", id=running): "queue payload key group label value consumer progress",
                link("task", id=dead): "type error log consumer",
                link("edit-task", id=dead): "type error label value",
                link("copy-task", id=running): "payload",
                link("cancel-ticked", id=dead): "type queue",
                link("type", queue=QUEUE, type=evil("type")): "type queue error",
                "types": "type queue error",
                "events": "queue error key consumer",
                "pause-queues": "queue",
                link("task", id=done): "result",
                link("task", id=json): "key",
                link("task", id=blocked): "queue",
                link("task", id=waiting): "note",
                "schedules": "queue schedule",
                link("schedule", queue=QUEUE, name=evil("schedule")): "queue schedule payload note author",
                "keys": "kv value",
                link("key", key=evil("kv")): "kv value",
                link("sql", statement="SELECT queue, payload, consumer FROM all_tasks"): "queue payload consumer",
                link("sql", statement=f"SELECT 1 AS `{evil('column')}`"): "column",
                link("search", q=evil("search")): "search",
                "cluster": "zone",
                "audit": "queue schedule",
                link("pause-queue", queue=QUEUE, note=evil("note")): "queue",
                link("drain-host", host=evil("host")): "host",
                link("cancel-tasks", queue=QUEUE, filter=filter): "queue",
                link("delete-schedule", queue=QUEUE, name=evil("schedule")): "schedule",
            }
        finally:
            ended.set()


def assert_harmless(page: Page) -> None:
    assert page.locator('xmp, script:not([src]), [href^="javascript" i]').count() == 0, page.url


def test_it_is_shown_as_it_was_written(page: Page, cluster: Cluster, pages: dict[str, str]) -> None:
    for url, places in pages.items():
        assert page.goto(cluster.url + url).status == 200, url
        # Updates take another way into the page.
        for _ in ("loaded", "updated"):
            text = main(page).text_content()
            assert [place for place in places.split() if evil(place) not in text] == [], url
            assert_harmless(page)
            refresh(page)


def test_no_link_leads_to_a_page_with_script(page: Page, cluster: Cluster, pages: dict[str, str]) -> None:
    for url, status in crawl(page, cluster.url):
        assert status == 200, url
        assert_harmless(page)


def test_script_in_a_url_stays_text(page: Page, cluster: Cluster, pages: dict[str, str]) -> None:
    for url in [
        *(link("tasks", **{name: evil(name)}) for name in ("queue", "state", "filter")),
        *(link("tasks", queue=QUEUE, **{name: evil(name)}) for name in ("page", "done", evil("name"))),
        link("task", id=evil("id")),
        link("queues", name=evil("name"), attention=evil("attention")),
        link("keys", prefix=evil("prefix")),
        link("sql", statement=evil("statement")),
        link("new-schedule", **{name: evil(name) for name in ("queue", "name", "cron", "zone", "payload", "overlap")}),
    ]:
        assert page.goto(cluster.url + url).status < 500, url
        assert_harmless(page)
    expect(page.get_by_label("Payload")).to_have_value(evil("payload"))
    search(page, evil("search"))
    expect(page.get_by_role("searchbox")).to_have_value(evil("search"))


def test_the_policy_stops_a_script_that_has_got_in(browser, cluster: Cluster) -> None:
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(cluster.url + "sql")
        with page.expect_console_message(lambda it: it.type == "error" and "Content Security Policy" in it.text):
            page.evaluate("document.body.insertAdjacentHTML('beforeend', '<img src=x onerror=\"window.ran = 1\">')")
        assert page.evaluate("window.ran") is None
