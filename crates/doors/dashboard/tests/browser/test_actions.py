"""Each action works by its button, and by the command that it shows."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Callable

import pytest
from cases import Case, prepare, prepare_in_all_queues
from clusters import Cluster, environment, program, running
from playwright.sync_api import Page, expect
from servers import until
from visitors import ACTIONS, ACTIONS_IN_ORDER, command, link, main, offer, request, rows, submit, title
from z4 import NewTask


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("z4"), hosts=3) as cluster:
        yield cluster


def fill_in(page: Page, cluster: Cluster, action: str, case: Case) -> None:
    """Goes to the form of an action as a visitor does, and waits until it shows the command for what is typed."""
    page.goto(cluster.url + case.start)
    if case.ticked:
        page.get_by_label(f"Tick {case.ticked}").check()
    place = page.locator("tr").filter(has_text=case.row) if case.row else page
    offer(place, action).last.click()
    expect(command(page)).to_be_visible()
    page.wait_for_load_state()
    for name, text in case.typed.items():
        before = command(page).inner_text()
        main(page).locator(f"[name={name}]").fill(text)
        expect(command(page)).not_to_have_text(before)
    assert not case.is_done(), "looking at a form must change nothing"


def check(page: Page, cluster: Cluster, action: str, make: Callable[[Cluster, str], Case]) -> None:
    case = make(cluster, action)
    fill_in(page, cluster, action, case)
    submit(page).click()
    expect(main(page).locator("#news .good, .notice.good").first).to_be_visible()
    until(case.is_done, "the effect of the button")

    case = make(cluster, action)
    fill_in(page, cluster, action, case)
    cluster.shell(command(page).text_content())
    until(case.is_done, "the effect of the command")


def test_drain_a_host(page: Page, cluster: Cluster) -> None:
    cluster.client.push("kept", "x")
    page.goto(cluster.url + "cluster")
    row = rows(page, "Hosts").filter(has_text=cluster.hosts[2].address)
    row.get_by_role("link", name="Drain").click()
    expect(title(page)).to_contain_text("host c")
    submit(page).click()
    expect(row).to_contain_text("drained")
    needed = [
        (it["kind"], copy["role"])
        for it in cluster.rows("shard", "list")
        for copy in it["replicas"]
        if copy["host"] == "c"
    ]
    assert needed == [("registry", "learner")]
    assert cluster.client.queue_stats("kept").waiting == 1

    row.get_by_role("link", name="Undrain").click()
    submit(page).click()
    expect(row.get_by_text("up", exact=True)).to_be_visible()
    cluster.wait_for_replicas(3)


@pytest.mark.parametrize("action", ACTIONS_IN_ORDER)
def test_the_button_and_the_command(page: Page, cluster: Cluster, action: str) -> None:
    check(page, cluster, action, prepare)


@pytest.mark.parametrize("action", sorted(action for action in ACTIONS if action.endswith("-tasks")))
def test_the_button_and_the_command_for_all_queues(page: Page, cluster: Cluster, action: str) -> None:
    check(page, cluster, action, prepare_in_all_queues)


@pytest.mark.parametrize("which", ["waiting", "dead", "finished", "all"])
def test_a_purge_deletes_as_many_tasks_as_it_says(page: Page, cluster: Cluster, queue: str, which: str) -> None:
    client = cluster.client

    def fill(queue: str) -> None:
        """Each state has its own power of two."""
        client.create_queue(queue, retention=timedelta(hours=1))
        cluster.dead(queue, "no", 1)
        client.cancel_many(client.push_many(queue, ["x"] * 2))
        first = client.push(queue + "/other", "x", delay=3_600)
        for _ in range(4):
            client.push(queue, "x", after=[first])
        client.push_many(queue, ["x"] * 8)

    def left(queue: str) -> int:
        stats = client.queue_stats(queue)
        return stats.waiting + stats.blocked + stats.leased + stats.dead + stats.finished

    for name in (queue, queue + "/by-command"):
        fill(name)
        page.goto(cluster.url + link("purge-queue", queue=name))
        page.get_by_role("combobox").select_option(which)
        expect(command(page)).to_contain_text(re.compile(f"--(state )?{which}"))
        said = int(re.findall(r"\d+", submit(page).inner_text())[0])
        if name == queue:
            submit(page).click()
            expect(main(page)).to_contain_text(f"Purged {said} task")
        else:
            cluster.shell(command(page).text_content())
        assert 15 - left(name) == said > 0


def test_a_purge_asks_again_if_its_number_was_for_other_tasks(
    visitor: Callable[..., Page], cluster: Cluster, queue: str
) -> None:
    page = visitor(java_script_enabled=False)
    cluster.dead(queue, "no", 2)
    cluster.client.push(queue, "x")
    page.goto(cluster.url + link("purge-queue", queue=queue))
    page.get_by_role("combobox").select_option("all")
    page.get_by_role("button", name="Purge 1 task").click()
    expect(submit(page)).to_have_text("Purge 3 tasks")
    assert cluster.client.queue_stats(queue).dead == 2
    submit(page).click()
    expect(main(page)).to_contain_text("Purged 3 tasks")


@pytest.mark.parametrize("action", ["purge-queue", "cancel-tasks", "cancel-everywhere"])
def test_the_offered_file_undoes_it(page: Page, cluster: Cluster, tmp_path: Path, action: str) -> None:
    client, queue = cluster.client, f"undone/{action}"
    first = client.push(queue, "x", metadata={"undone": action})
    dependent = client.push(queue + "/next", "y", after=[first])
    matching = f'metadata.undone = "{action}"'
    links = {
        "purge-queue": link(action, queue=queue),
        "cancel-tasks": link(action, queue=queue, filter=matching),
        "cancel-everywhere": link("cancel-tasks", filter=matching),
    }
    page.goto(cluster.url + links[action])
    expect(main(page)).to_contain_text("This also cancels 1 dependent")
    undo = page.get_by_text("z4t task import").inner_text()
    with page.expect_download() as download:
        page.get_by_role("link", name="Download the tasks first").click()
    download.value.save_as(tmp_path / download.value.suggested_filename)

    later = client.push(queue, "not in the file", metadata={"undone": action})
    submit(page).click()
    expect(main(page)).to_contain_text("ed 1 task.")
    until(lambda: client.queue_stats(queue + "/next").blocked == 0, "the end of the dependent")

    cluster.shell(f"cd '{tmp_path}' && {undo}")
    assert [client.get(id).state for id in (first, dependent, later)] == ["due", "blocked", "due"]


@pytest.mark.parametrize("action", ["purge-queue", "cancel-tasks", "cancel-everywhere"])
def test_a_removal_releases_none_of_its_own_tasks(page: Page, cluster: Cluster, action: str) -> None:
    client, queue, metadata = cluster.client, f"chained/{action}", {"chained": action}
    first = client.push(queue, "first", metadata=metadata, delay=3_600)
    second = client.push(queue, "second", metadata=metadata, after=[first], on_failure="run", delay=3_600)
    # A plan has 5,000 tasks on each page, by date. These come between the two dependents.
    client.push_many(queue, [NewTask("other", metadata=metadata, after=[first], delay=1_800)] * 5_000)
    client.push(queue, "third", metadata=metadata, after=[second], on_failure="run")
    outside = client.push(queue + "/next", "not selected", after=[first], on_failure="run")
    matching = f'metadata.chained = "{action}"'
    links = {
        "purge-queue": link(action, queue=queue),
        "cancel-tasks": link(action, queue=queue, filter=matching),
        "cancel-everywhere": link("cancel-tasks", filter=matching),
    }
    page.goto(cluster.url + links[action])
    with running(program("z4t"), "-t", cluster.hosts[0].address, "-q", queue, "consume", env=environment()):
        until(lambda: len(client.consumers(queue)) == 1, "the worker")
        submit(page).click()
        expect(main(page)).to_contain_text("ed 5,003 tasks.")
    assert client.queue_stats(queue).deliveries_total == 0
    until(lambda: client.get(outside).state == "due", "the release of the task that was not selected")
    assert list(client.tasks(queue)) == []


def test_a_task_that_has_got_a_dependent_since_the_question_stays(page: Page, cluster: Cluster, queue: str) -> None:
    client = cluster.client
    first, _ = client.push_many(queue, ["needed", "not needed"])
    page.goto(cluster.url + link("purge-queue", queue=queue))
    dependent = client.push(queue + "/next", "in no preview and no file", after=[first])
    submit(page).click()
    expect(main(page)).to_contain_text("Purged 1 task.")
    assert [client.get(id).state for id in (first, dependent)] == ["due", "blocked"]


def test_the_offered_file_marks_a_task_in_transit(page: Page, cluster: Cluster, queue: str) -> None:
    cluster.z4t("queue", "create", queue + "/full", "--max-backlog", 1)
    cluster.client.push(queue + "/full", "fills the queue")
    cluster.z4t("queue", "create", queue, "--dead-letter-queue", queue + "/full")
    cluster.dead(queue, "no")
    page.goto(cluster.url + link("purge-queue", queue=queue, which="dead"))
    with page.expect_download() as download:
        page.get_by_role("link", name="Download the tasks first").click()
    assert download.value.path().read_text().startswith("?{")


def test_a_file_that_is_too_large_is_not_offered(page: Page, cluster: Cluster, queue: str) -> None:
    for _ in range(18):
        cluster.client.push(queue, "x" * 1_000_000)
    page.goto(cluster.url + link("purge-queue", queue=queue))
    expect(main(page)).to_contain_text("too large to download")
    assert page.request.get(page.url + "&download=tasks").status == 400


def test_an_action_that_comes_too_late_says_so(page: Page, cluster: Cluster, queue: str) -> None:
    id = cluster.client.push(queue, "x", delay=3_600)
    page.goto(cluster.url + link("run-task", id=id))
    cluster.client.cancel(id)
    with page.expect_response(lambda response: response.request.method == "POST") as posted:
        submit(page).click()
    assert posted.value.status == 404
    expect(main(page).locator(".notice")).to_contain_text(id)


@pytest.mark.parametrize("payload", [b"\x00\xff", b"a\r\nb", b"\n a\n\n", b"x" * 300_000], ids=len)
def test_what_is_not_edited_keeps_its_bytes(page: Page, cluster: Cluster, queue: str, payload: bytes) -> None:
    labels = {"two": "lines\nand=more"}
    id = cluster.client.push(queue, payload, metadata=labels)
    for action in ("copy-task", "edit-task"):
        page.goto(cluster.url + link(action, id=id))
        page.get_by_label("Priority").fill("3")
        submit(page).click()
        expect(main(page).locator("#news .good")).to_be_visible()
    found = [(it.payload, it.metadata, it.priority) for it in cluster.client.tasks(queue)]
    assert found == [(payload, labels, 3)] * 2


def test_a_form_does_not_undo_what_somebody_else_has_changed(page: Page, cluster: Cluster, queue: str) -> None:
    cluster.client.create_queue(queue)
    page.goto(cluster.url + link("edit-queue", queue=queue))
    cluster.z4t("queue", "set", queue, "--concurrency", 3)
    page.locator("[name=rate]").fill("5/s")
    expect(command(page)).to_contain_text("--rate")
    submit(page).click()
    expect(main(page).locator(".notice.bad")).to_be_visible()
    assert cluster.rows("queue", "get", queue)[0]["settings"] == {"concurrency": 3}


def form_of(page: Page, url: str) -> dict[str, str]:
    page.goto(url)
    return main(page).locator("form").evaluate("form => Object.fromEntries(new FormData(form))")


def test_a_retention_is_not_changed_without_a_warning(page: Page, cluster: Cluster, queue: str) -> None:
    cluster.client.create_queue(queue, retention=timedelta(days=30))
    before = cluster.client.get_queue(queue)
    url = cluster.url + link("edit-queue", queue=queue)
    _, answer = request(url, {**form_of(page, url), "retention": "30s"})
    assert "cannot be undone" in answer and cluster.client.get_queue(queue) == before

    page.locator("[name=retention]").fill("30s")
    expect(main(page)).to_contain_text("cannot be undone")
    submit(page).click()
    until(lambda: cluster.client.get_queue(queue) != before, "the new retention")


def test_a_confirmation_is_for_one_run_and_for_what_it_has_shown(page: Page, cluster: Cluster, queue: str) -> None:
    client = cluster.client
    cluster.z4t("schedule", "create", queue, "yearly", "--cron", "@yearly", "--overlap", "allow")
    task = client.push(queue, "x")
    schedule = {"queue": queue, "name": "yearly"}
    urls = [link("run-schedule", **schedule), link("delete-schedule", **schedule), link("edit-task", id=task)]
    forms = {cluster.url + url: form_of(page, cluster.url + url) for url in urls}

    cluster.z4t("schedule", "set", queue, "yearly", "--cron", "0 0 2 1 *")
    cluster.z4t("consume", queue, "--count", 1, "--nack", "no", "--dead")
    for url, form in [*forms.items()] * 2:
        request(url, form)
    stats = client.queue_stats(queue)
    assert (stats.due, len(list(client.schedules(queue))), stats.dead) == (1, 1, 1)


def test_the_secret_of_a_new_webhook_is_shown_once(page: Page, cluster: Cluster, queue: str) -> None:
    cluster.z4t("queue", "create", queue)
    page.goto(cluster.url + link("edit-queue", queue=queue, webhook="https://example.com/hook"))
    submit(page).click()
    expect(main(page)).to_contain_text("whsec_")

    main(page).get_by_role("link", name="Continue").click()
    expect(main(page)).to_contain_text("https://example.com/hook")
    expect(main(page)).not_to_contain_text("whsec_")


def test_a_form_that_is_sent_twice_creates_one_task(page: Page, cluster: Cluster, queue: str) -> None:
    form = form_of(page, cluster.url + link("new-task", queue=queue))
    for payload in ("one", "one", "two"):
        assert request(cluster.url + "new-task", {**form, "payload": payload})[0] == 303
    assert [it.payload for it in cluster.client.tasks(queue)] == [b"one", b"two"]


def test_a_pattern_pauses_many_queues_and_keeps_older_notes(page: Page, cluster: Cluster, queue: str) -> None:
    names = [f"{queue}/{number}" for number in range(60)]
    for name in names:
        cluster.client.push(name, "x")
    cluster.client.pause_queue(names[0], "mine")
    # The button has counted other queues, so this only asks again.
    assert "Pause 60 queues?" in request(cluster.url + "pause-queues", {"pattern": queue + "/*", "shown": "a*"})[1]

    page.goto(cluster.url + link("pause-queues", pattern=queue + "/*", note="all"))
    submit(page).click()
    expect(main(page).locator(".notice")).to_contain_text(re.compile("Paused 59 queues.*Left out: 1 queue"))
    assert [cluster.client.get_queue(name).pause.note for name in names] == ["mine"] + ["all"] * 59
