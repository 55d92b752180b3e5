"""One task among a million."""

from __future__ import annotations

import pytest
from clusters import MONTH, Cluster, batch
from playwright.sync_api import Page, expect
from visitors import link, main, offer, rows, search, submit, title

QUEUE = "orders"
TASKS = 1_000_000
BATCH = 5_000


@pytest.fixture(scope="module")
def needle(cluster: Cluster) -> str:
    """The id of the task that is due last, so that a search has to look at all others first."""
    tasks = batch(BATCH)
    for _ in range(TASKS // BATCH):
        cluster.push(tasks, QUEUE)
    options = {"key": "order-4711", "metadata": {"customer": "ada"}, "delay": MONTH + 86_400}
    id = cluster.client.push(QUEUE, {"item": "lamp"}, **options)
    assert cluster.client.queue_stats(QUEUE).waiting > TASKS
    return id


def test_find_it_by_a_label_and_read_why_it_waits(page: Page, cluster: Cluster, needle: str) -> None:
    page.goto(cluster.url)
    search(page, "metadata.customer = ada")
    expect(rows(page, "Tasks")).to_have_count(1, timeout=180_000)

    offer(rows(page, "Tasks"), "task").click()
    expect(title(page)).to_have_text(needle)
    expect(main(page).locator(".notice").first).to_contain_text("not due")
    expect(page.get_by_role("group", name="Payload")).to_contain_text('"item": "lamp"')


def test_a_long_search_goes_on_by_itself(page: Page, cluster: Cluster, needle: str) -> None:
    """No index helps with a pattern, and one request looks at about half a million tasks of a queue at most."""
    urls = []
    page.on("request", lambda request: urls.append(request.url))
    page.goto(cluster.url + link("tasks", queue=QUEUE, filter='metadata.customer = "ad*"', order="deliver_at"))
    expect(rows(page, "Tasks")).to_contain_text(needle, timeout=180_000)
    assert any("page=" in url for url in urls)


def test_find_it_by_its_key_and_by_its_id(page: Page, cluster: Cluster, needle: str) -> None:
    for text in ("order-4711", needle):
        page.goto(cluster.url)
        search(page, text)
        expect(title(page)).to_have_text(needle)


def test_a_change_goes_through_the_whole_queue(page: Page, cluster: Cluster, needle: str) -> None:
    client = cluster.client
    ids = [client.push(QUEUE, "x", delay=delay, metadata={"customer": "bob"}) for delay in (600, MONTH / 2, MONTH * 2)]
    page.goto(cluster.url + link("run-tasks", queue=QUEUE, filter="metadata.customer = bob"))
    expect(title(page)).to_contain_text("Run 3 tasks", timeout=180_000)
    submit(page).click()
    expect(main(page).locator(".notice.good")).to_contain_text("3 tasks", timeout=180_000)
    assert cluster.states(ids) == {"due"}
    assert client.queue_stats(QUEUE).due == 3
