"""Who may see and change what."""

from __future__ import annotations

import json
import re
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing
from html import escape, unescape
from http.client import HTTPSConnection
from pathlib import Path
from typing import Callable
from urllib.parse import urlsplit

import pymysql
import pytest
from cases import prepare, prepare_in_all_queues
from clusters import Cluster
from playwright.sync_api import Browser, Page, expect
from proxy import serve
from servers import until
from visitors import (
    ACTIONS,
    ACTIONS_IN_ORDER,
    cookies,
    crawl,
    link,
    links,
    main,
    name_of,
    offer,
    refresh,
    request,
    rows,
    search,
    submit,
    title,
)

PRIVATE = "4111-1111"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A secured cluster. It has three hosts, so that one can be drained."""
    with Cluster(tmp_path_factory.mktemp("z4"), hosts=3, secured=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def viewer(cluster: Cluster) -> str:
    return cluster.z4t("user", "create", "vera", "--role", "viewer")


@pytest.fixture(scope="module")
def admin(cluster: Cluster) -> str:
    return cluster.z4t("user", "create", "adam", "--role", "admin")


@pytest.fixture(scope="module")
def sessions(browser: Browser, cluster: Cluster, viewer: str, admin: str) -> dict[str, str]:
    """The cookies of a session for each token."""
    found = {}
    for token in (viewer, admin):
        with browser.new_page(ignore_https_errors=True) as page:
            log_in(page, token, cluster.url)
            found[token] = cookies(page)
    return found


def log_in(page: Page, token: str, url: str | None = None) -> None:
    if url:
        page.goto(url)
    page.get_by_label("Token").fill(token)
    with page.expect_navigation():
        page.get_by_role("button", name="Log in").click()


def test_log_in_and_out(page: Page, cluster: Cluster, viewer: str) -> None:
    cluster.client.push("a/deep link", "x")
    wanted = cluster.url + "tasks?queue=a/deep+link&state=due"
    assert page.goto(wanted).status == 401
    log_in(page, "z4token_wrong")
    expect(main(page).locator(".notice.bad")).to_be_visible()
    assert "z4token_wrong" not in page.content() + page.url

    log_in(page, viewer)
    expect(page).to_have_url(wanted)
    expect(rows(page, "Tasks")).to_have_count(1)
    expect(page.get_by_role("banner")).to_contain_text("vera")
    assert viewer not in page.content() + page.evaluate("document.cookie")

    page.get_by_role("button", name="Log out").click()
    expect(page.get_by_label("Token")).to_be_visible()
    assert page.goto(wanted).status == 401


def test_a_logout_ends_the_session_on_all_hosts(page: Page, cluster: Cluster, viewer: str) -> None:
    urls = [f"https://127.0.0.1:{host.metrics_port}/cluster" for host in cluster.hosts]
    log_in(page, viewer, urls[0])
    stolen = cookies(page)
    assert [request(url, Cookie=stolen)[0] for url in urls] == [200] * 3

    page.goto(urls[1])
    page.get_by_role("button", name="Log out").click()
    expect(page.get_by_label("Token")).to_be_visible()
    assert [request(url, Cookie=stolen)[0] for url in urls] == [401] * 3
    assert viewer not in stolen


def test_no_link_kills_a_connection(cluster: Cluster, admin: str) -> None:
    host, login = cluster.hosts[0], f"Bearer {admin}"
    tls = ssl.create_default_context(cadata=cluster.z4t("ca"))
    with pymysql.connect(host="127.0.0.1", port=host.sql_port, user="adam", password=admin, ssl=tls) as victim:
        kill = f"KILL {victim.thread_id()}"
        by_page = link(cluster.url + "sql", statement=f"SET @a = 1; {kill}")
        by_api = link(f"https://{host.address}/z4.v1.Sql/Query", message=json.dumps({"statement": kill}))
        for url in (by_page, by_api):
            assert "a web link could trigger it" in request(url, Authorization=login)[1]
            victim.ping(reconnect=False)

        cluster.z4t("sql", kill)


def test_an_open_page_ends_when_its_token_is_revoked(page: Page, cluster: Cluster) -> None:
    log_in(page, cluster.z4t("user", "create", "leaver", "--role", "viewer"), cluster.url + "cluster")
    expect(rows(page, "Hosts")).to_have_count(3)
    [token] = next(user for user in cluster.rows("user", "list") if user["name"] == "leaver")["tokens"]
    cluster.z4t("user", "token", "leaver", "--revoke", token["id"])
    expect(page.get_by_label("Token")).to_be_visible()
    expect(rows(page, "Hosts")).to_have_count(0)


def test_without_tls_it_says_what_to_do(page: Page, cluster: Cluster, admin: str, sessions: dict[str, str]) -> None:
    plain = cluster.url.replace("https", "http")
    page.goto(plain)
    expect(main(page)).to_contain_text("https://")
    expect(page.get_by_label("Token")).to_have_count(0)
    assert request(plain + "queues", Cookie=sessions[admin])[0] == 401


def test_a_viewer_sees_no_buttons_and_no_payloads(
    visitor: Callable[..., Page], cluster: Cluster, viewer: str, admin: str, queue: str
) -> None:
    client = cluster.client
    done = client.push(queue, PRIVATE, keep=3_600)
    cluster.z4t("consume", queue, "--count", 1, "--exec", "cat")
    dead = client.push(queue, PRIVATE)
    cluster.z4t("consume", queue, "--count", 1, "--nack", "no", "--dead")
    waiting = client.push(queue, PRIVATE, delay=3_600)
    client.create_schedule(queue, "yearly", "@yearly", PRIVATE)
    cluster.z4t("set", "card", PRIVATE)
    private = [link("task", id=id) for id in (done, dead, waiting)]
    private += [link("tasks", queue=queue), link("tasks", filter="failures > 0"), link("tasks", state="scheduled")]
    private += [link("schedule", queue=queue, name="yearly"), "keys", link("key", key="card")]
    private += [link(action, id=dead) for action in ("edit-task", "copy-task")]
    private += [link("sql", statement=f"SELECT payload FROM all_tasks WHERE queue = '{queue}'")]
    offering = ["cluster", "schedules", link("queue", name=queue), link("failures", name=queue)]
    offering += ["queues", "users", link("user", user="vera")]
    offering += [prepare(cluster, action).start for action in ("retry-batch", "send-back-task")]
    offering += [prepare(cluster, action).start for action in ("end-silence", "acknowledge")]

    for token in (admin, viewer):
        page, offered = visitor(), set()
        log_in(page, token, cluster.url)
        for url in private + offering:
            page.goto(cluster.url + url)
            assert (PRIVATE in page.content()) == (token == admin and url in private), url
            buttons = page.locator("[formaction]").evaluate_all("all => all.map(it => it.formAction)")
            offered |= ACTIONS & set(map(name_of, links(page) + buttons))
        # An admin is offered all but the actions that undo others.
        assert offered == (ACTIONS - {"resume-queue", "resume-schedule", "undrain-host"} if token == admin else set())

    for url, status in crawl(page, cluster.url):
        assert status == 200 and name_of(url) not in ACTIONS and PRIVATE not in page.content(), url


def post_to_the_end(url: str, form: dict[str, str], **headers: str) -> str:
    """Posts a form, and returns the last page. On a busy host, a bulk action asks the page's script to continue it."""
    for _ in range(100):
        status, body = request(url, form, **headers)
        assert status in (200, 303), body
        continuation = re.search(r'data-script="continue">(.*?)</form>', body, re.DOTALL)
        if not continuation:
            return body
        fields = re.findall(r'<input type="hidden" name="(.*?)" value="(.*?)">', continuation[1])
        form = {name: unescape(value) for name, value in fields}
    raise AssertionError("the action never ends")


@pytest.mark.parametrize("action", ACTIONS_IN_ORDER)
def test_a_viewer_can_do_no_action_by_hand(
    cluster: Cluster, viewer: str, admin: str, sessions: dict[str, str], action: str
) -> None:
    for make in (prepare, prepare_in_all_queues) if action.endswith("-tasks") else (prepare,):
        case = make(cluster, action)
        url, form = cluster.url + action, {**case.values, **case.typed}
        assert request(url, form, Cookie=sessions[viewer])[0] == 403
        assert request(url, form, Authorization=f"Bearer {viewer}")[0] == 403
        assert request(url, form)[0] == 401
        assert request(link(url, **form), Cookie=sessions[viewer])[0] == 403
        # Not even an admin changes anything with a GET, or from another site.
        assert request(link(url, **form), Cookie=sessions[admin])[0] == 200
        assert request(f"{cluster.url}preview-{action}", form, Cookie=sessions[admin])[0] == 200
        assert request(url, form, Cookie=sessions[admin], Origin="https://evil.example")[0] == 403
        assert not case.is_done()

        # This shows that nothing else was wrong with these requests.
        answer = post_to_the_end(url, form, Cookie=sessions[admin])
        until(case.is_done, f"the effect of the admin's request, which was answered with {answer}")


def test_a_task_names_who_has_cancelled_it(
    page: Page, cluster: Cluster, viewer: str, admin: str, sessions: dict[str, str], queue: str
) -> None:
    by_adam, by_program, by_filter = cluster.client.push_many(queue, ["x"] * 3)
    request(cluster.url + "cancel-task", {"id": by_adam}, Cookie=sessions[admin])
    cluster.client.cancel(by_program)
    request(cluster.url + "cancel-tasks", {"queue": queue, "filter": "state = due"}, Cookie=sessions[admin])

    log_in(page, admin, cluster.url)
    said = {by_adam: "Cancelled by adam", by_program: "Cancelled by tests", by_filter: "Probably cancelled by adam"}
    for id, text in said.items():
        page.goto(cluster.url + link("task", id=id))
        expect(main(page).locator(".notice")).to_contain_text(text)
        assert "adam" not in request(page.url, Cookie=sessions[viewer])[1]


def test_the_token_of_a_new_user_works(visitor: Callable[..., Page], cluster: Cluster, admin: str) -> None:
    page, other = visitor(), visitor()
    log_in(page, admin, cluster.url + "new-user")
    page.get_by_label("Name").fill("nina")
    submit(page).click()
    log_in(other, page.get_by_role("group", name="New token").inner_text(), cluster.url)
    expect(other.get_by_role("banner")).to_contain_text("nina")


def test_connections_count_against_the_quota_of_their_user(cluster: Cluster) -> None:
    login = {"authorization": "Bearer " + cluster.z4t("user", "create", "thrifty", "--role", "viewer")}
    cluster.z4t("user", "quota", "thrifty", "--connections", 1)
    trusting = ssl._create_unverified_context()
    with closing(HTTPSConnection(urlsplit(cluster.url).netloc, context=trusting)) as kept:
        for page in ("queues", "metrics"):
            kept.request("GET", "/" + page, headers=login)
            response = kept.getresponse()
            response.read()
            assert response.status == 200
            status, text = request(cluster.url + page, **login)
            assert status == 429 and "1 connections" in text, text
    until(lambda: request(cluster.url, **login)[0] == 200, "the end of the first connection")


def test_a_user_of_some_queues_sees_only_these(page: Page, cluster: Cluster) -> None:
    client, ids = cluster.client, {}
    for name in ("acme/mail", "globex/mail"):
        cluster.dead(name, "tenant trouble")
        ids[name] = client.push(name, "x", key="order-1", metadata={"tenant": "any"})
        client.create_schedule(name, "yearly", "@yearly")
    log_in(page, cluster.z4t("user", "create", "acme", "--role", "admin", "--queues", "acme/*"), cluster.url)
    expect(rows(page, "Queues")).to_contain_text(["acme/mail"])
    expect(rows(page, "Queues")).to_have_count(1)
    for text in ("mail", "order-1", "metadata.tenant = any"):
        search(page, text)
        expect(main(page)).to_contain_text("acme/mail")
        assert "globex" not in page.content()
    page.goto(cluster.url + "schedules")
    expect(rows(page, "Schedules")).to_have_count(1)
    for url, status in crawl(page, cluster.url):
        assert (status == 200 or name_of(url) == "sql") and "globex" not in page.content(), url

    for url in (link("queue", name="globex/mail"), link("task", id=ids["globex/mail"]), "cluster"):
        assert page.goto(cluster.url + url).status in (403, 404), url
    page.goto(cluster.url + link("retry-tasks", filter='last_error = "tenant trouble"'))
    submit(page).click()
    expect(main(page)).to_contain_text("Redrove 1 task")
    assert [client.queue_stats(name).dead for name in ids] == [0, 1]


def test_the_file_of_a_purge_needs_the_right_to_payloads(page: Page, cluster: Cluster, queue: str) -> None:
    cluster.client.push(queue, "secret")
    cluster.z4t("role", "create", "cleaner", "--verbs", "read,change", "--queues", "*")
    token = cluster.z4t("user", "create", "janitor", "--role", "cleaner").strip()
    log_in(page, token, cluster.url + link("purge-queue", queue=queue))
    expect(main(page)).to_contain_text("You do not have permission to read the payloads")
    assert page.goto(page.url + "&download=tasks").status == 403


def check_another_site(page: Page, cluster: Cluster, queue: str) -> None:
    """The form of another site must be refused, and its link must open."""
    cluster.client.push(queue, "x")
    html = f"""<form method=post action="{escape(cluster.url + link("purge-queue", queue=queue))}"><button>Win</button>
        </form><a href="{escape(cluster.url + link("queue", name=queue))}">Look</a>"""
    with serve(lambda _: (200, [("Content-Type", "text/html")], html.encode())) as site:
        page.goto(site)
        with page.expect_navigation() as posted:
            page.get_by_role("button").click()
        assert posted.value.status == 403
        assert cluster.client.queue_stats(queue).waiting == 1
        page.goto(site)
        page.get_by_role("link").click()
        expect(title(page)).to_have_text(queue)


def test_another_site_can_link_but_not_post(page: Page, cluster: Cluster, admin: str, queue: str) -> None:
    log_in(page, admin, cluster.url)
    check_another_site(page, cluster, queue)


def test_without_users_only_the_own_machine_makes_changes(page: Page, tmp_path: Path, queue: str) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        # This sends nothing. It finds an address of this machine that is not loopback.
        probe.connect(("198.51.100.1", 9))
        address = probe.getsockname()[0]
    settings = {"Z4_BIND_ADDR": "0.0.0.0", "Z4_INSECURE": "true"}
    with Cluster(tmp_path, **settings) as cluster:
        check_another_site(page, cluster, queue)
        expect(offer(page, "purge-queue")).to_be_visible()

        remote = cluster.url.replace("127.0.0.1", address)
        page.goto(remote + link("queue", name=queue))
        refresh(page)
        expect(page.get_by_role("banner")).to_contain_text("read-only")
        expect(offer(page, "purge-queue")).to_have_count(0)
        for action in ACTIONS:
            status, body = request(remote + action, {"queue": queue}, X_Forwarded_For="127.0.0.1")
            assert status == 403 and "own machine" in body, action
        assert cluster.client.queue_stats(queue).waiting == 1
