"""What the users of one cluster can do to each other with webhooks."""

from __future__ import annotations

import ssl
from urllib.request import Request, urlopen

import pytest
from hooks import OWN_URL, Z4, Hook, Refused, z4t
from hosts import Hosts
from receivers import Receiver, hang, reply
from servers import WITHIN, until
from z4 import Client


def test_the_queues_of_a_user_have_one_share(start, receiver):
    hosts, create = start(is_secured=True, Z4_MEMORY="256MiB")
    url, hanging = hosts.add_user("greedy", "--role", "admin", "--queues", "hooks/*"), Receiver(hang)

    def fill(client: Client, tasks: int) -> None:
        hook = Hook(url, client, hanging.url(), webhook_timeout="30m", concurrency=1000)
        last = [hook.push(bytes(256 << 10)) for _ in range(tasks)][-1]
        until(lambda: hook.obstacle(last) in ("group_full", "group_slowed"), "a receiver that is throttled")

    with Client(url, timeout=WITHIN) as client:
        fill(client, 120)
        assert Hook(url, client, receiver.url()).attempt().state == "done"
        for tasks in [40, 10, 5, 5]:
            fill(client, tasks)
    assert create(receiver.url()).attempt(bytes(512 << 10)).state == "done"


def test_results_stop_at_twice_the_quota(start):
    hosts, _ = start(is_secured=True)
    url = hosts.add_user("small", "--role", "admin", "--queues", "hooks/*")
    hosts.z4t("user", "quota", "small", "--bytes", "200KiB")
    with Client(url, timeout=WITHIN) as client:
        hook = Hook(url, client, Receiver(reply(200, bytes(65_000))).url(), retention="1d")
        hosts.z4t("queue", "pause", hook.queue)
        ids = [hook.push() for _ in range(40)]
        hosts.z4t("queue", "resume", hook.queue)
        assert 0 < sum(bool(hook.after(id).result) for id in ids) < 20


def test_only_who_may_read_a_payload_may_send_it_elsewhere(start, receiver):
    hosts, create = start(is_secured=True)
    hook = create(webhook_hosts="*")
    id = hook.push(delay=3600)
    hosts.z4t("schedule", "create", hook.queue, "daily", "--cron", "@yearly", "--payload", "private")
    hosts.z4t("role", "create", "blind", "--verbs", "read,change,configure,push", "--queues", "hooks/*")
    url = hosts.add_user("blind", "--role", "blind")

    for change in [
        ("task", "update", id),
        ("task", "update", hook.queue, "--filter", "state = waiting", "--yes"),
        ("schedule", "set", hook.queue, "daily"),
    ]:
        z4t(url, *change, "--meta", "colour=blue")
        with pytest.raises(Refused, match="read-payloads"):
            z4t(url, *change, "--meta", f"{OWN_URL}={receiver.url()}")


def test_a_viewer_sees_neither_the_path_nor_the_answer(start):
    hosts, create = start(is_secured=True)
    hook = create(Receiver(reply(500, b"private")).url() + "?key=private")
    id = hook.attempt().id
    viewer = hosts.add_user("guest", "--role", "viewer")

    for command in [("queue", "get", hook.queue), ("task", "get", id)]:
        assert "private" in hosts.z4t(*command, "-o", "json")
        assert "private" not in z4t(viewer, *command, "-o", "json")
    assert "private" not in z4t(viewer, "queue", "list", "-o", "json") + hosts.z4t("audit", "-o", "json")


def test_a_producer_cannot_choose_the_id_of_a_request(create, receiver):
    hook = create(receiver.url())
    victim = hook.push(delay=3600)
    id = hook.push(metadata={"z4.dead.webhook_id": victim})
    assert receiver.wait()[0].id == id


def test_a_monitor_learns_of_a_bug_but_not_of_its_queue(start):
    hosts, _ = start(count=2, is_secured=True, Z4_FAILPOINTS="true")
    hosts.z4t("role", "create", "monitor", "--verbs", "monitor", "--cluster")
    monitor, viewer = (hosts.add_user(role, "--role", role) for role in ("monitor", "viewer"))
    with pytest.raises(Refused, match="bug"):
        z4t(hosts.add_user("private-user", "--role", "producer"), "task", "push", "private", "failpoint.push.check")

    server, tls = hosts.servers[0], ssl.create_default_context(cadata=hosts.z4t("ca"))

    def fetch(url: str, port: int, path: str, body: bytes | None = None) -> str:
        token = url.removeprefix("z4://").partition("@")[0]
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        with urlopen(Request(f"https://127.0.0.1:{port}/{path}", body, headers), context=tls) as page:
            return page.read().decode()

    def pages(url: str) -> list[str]:
        methods = ["Admin/Ping", "Admin/Diagnostic", "Alerts/ListAlerts", "Cluster/ListHostReports"]
        answers = [fetch(url, server.port, f"z4.v1.{method}", b"{}") for method in methods]
        return [*answers, fetch(url, server.metrics_port, "metrics")]

    until(lambda: all("private-user" in page for page in pages(viewer)), "the bug on all pages")
    for page in pages(monitor):
        assert "bug" in page
        assert "private" not in page

    hosts.z4t("alert", "notify", "private")
    assert ["private" in z4t(url, "alert", "notify") for url in (viewer, monitor)] == [True, False]


def test_a_task_that_is_larger_than_the_pool_is_posted(tmp_path, receiver):
    program = tmp_path / "z4"
    program.write_text(f'#!/bin/sh\nulimit -n 256 && exec "{Z4}" "$@"\n')
    program.chmod(0o700)
    program.with_name("z4t").symlink_to(Z4.with_name("z4t"))
    hosts = Hosts(program, tmp_path, 1)
    hosts.settings = [{"Z4_TASK_SHARDS": "1", "Z4_WEBHOOK_ALLOW": "127.0.0.0/8"}]
    with hosts, Client(hosts.url, timeout=WITHIN) as client:
        assert Hook(hosts.url, client, receiver.url()).attempt(bytes(1_000_000)).state == "done"
