"""Who may set a webhook, who can see its secrets, and what they survive."""

import base64
import re
import subprocess
from contextlib import suppress
from urllib.request import urlopen

import pytest
from hooks import Z4, Hook, Refused, z4t
from receivers import OK, Receiver, reply
from servers import WITHIN, until
from z4 import Client

KEY = "kJ8vQ2xZp5LmW7rT"
HEADER = f"X-Key: {KEY}"


def new_cluster_secret() -> str:
    return subprocess.check_output([Z4, "secret", "new"], text=True)


def assert_delivers(hook: Hook, receiver: Receiver) -> None:
    task = hook.attempt()
    assert task.state == "done", task.last_error
    assert all(each.is_signed_by(hook.secret) and each.headers["x-key"] == KEY for each in receiver.requests)


@pytest.mark.parametrize("is_secured", [False, True], ids=["open", "secured"])
def test_secrets_are_shown_only_once(start, tmp_path, is_secured):
    hosts, create = start(is_secured=is_secured, Z4_DEBUG_LOGGING_ENABLED="true")
    receiver = Receiver(reply(500), OK)
    hook = create(receiver.url(), webhook_header=HEADER, events_kept=100)
    secrets = [hook.secret, hook.set(webhook_secret="new")["webhook_secret"]]
    id = hook.attempt().id
    assert_delivers(hook, receiver)

    get = f"queue get {hook.queue}"
    commands = [get, f"{get} -o json", f"{get} --effective", "queue list -o json", "consumer list -o json"]
    commands += ["audit -o json", f"task get {id} -o json", f"task export {hook.queue}"]
    places = {command: hosts.z4t(*command.split()).encode() for command in commands}
    assert b"(hidden)" in places[get]
    places["events"] = repr(list(hook.client.events(hook.queue))).encode()
    # The table `tasks` needs a filter, and `all_tasks` has the same rows.
    tables = set(hosts.z4t("sql", "SHOW TABLES").split()[1:]) - {"tasks"}
    assert "queues" in tables
    places |= {table: hosts.z4t("sql", f"SELECT * FROM `{table}`", "-o", "json").encode() for table in tables}

    [server] = hosts.servers
    if is_secured:
        hosts.z4t("backup", "create", str(tmp_path / "saved"))
    else:
        dashboard = f"http://127.0.0.1:{server.metrics_port}/"
        page = urlopen(f"{dashboard}queue?name={hook.queue}").read().decode()
        links = {link.replace("&amp;", "&") for link in re.findall(r'href="\./([^"]*name=[^"]*)"', page)}
        assert links
        places["dashboard"] = page.encode()
        places |= {link: urlopen(dashboard + link).read() for link in [*links, f"task?id={id}", "metrics"]}
        places["API"] = urlopen(f"http://{server.address}/z4.v1.Tasks/ListQueues").read()

    hosts.kill()
    files = [file for file in tmp_path.rglob("*" if is_secured else "log") if file.is_file()]
    places |= {str(file): file.read_bytes() for file in files}
    texts = [secret.removeprefix("whsec_").encode() for secret in secrets]
    keys = [KEY.encode(), *map(base64.b64decode, texts)]
    forms = texts + [form for key in keys for form in [key, key.hex().encode(), str(list(key))[1:-1].encode()]]
    assert [place for place, content in places.items() if any(form in content for form in forms)] == []


def test_a_webhook_needs_the_rights_to_configure_and_to_consume(start, receiver):
    hosts, create = start(is_secured=True)
    hook = create(receiver.url(), webhook_header=HEADER)

    def user(*verbs: str) -> str:
        name = "-".join(verbs)
        hosts.z4t("role", "create", name, "--verbs", ",".join(["read", *verbs]), "--queues", "hooks/*")
        return hosts.add_user(name, "--role", name)

    webhook = f"--webhook={receiver.url('127.0.0.2')}"
    changes = [webhook, "--webhook-hosts=*", "--webhook-secret=new", "--webhook-header=a: b"]
    changes += ["--unset=webhook-secret"]
    lacking = {"consume": user("configure"), "configure": user("consume")}
    for verb, url in lacking.items():
        for command in [("create", "hooks/new", webhook), *(("set", hook.queue, each) for each in changes)]:
            with pytest.raises(Refused, match=f"`{verb}`.*PERMISSION_DENIED"):
                z4t(url, "queue", *command)

    z4t(lacking["consume"], "queue", "set", hook.queue, "--max-attempts=3")
    assert_delivers(hook, receiver)
    z4t(user("configure", "consume"), "queue", "set", hook.queue, *changes[:-1])


def test_secrets_survive_a_new_cluster_secret(start, receiver, tmp_path):
    hosts, create = start(is_secured=True)
    hook = create(receiver.url(), webhook_header=HEADER)
    old, new = (tmp_path / "secret").read_text(), new_cluster_secret()

    def logs_in(secrets: str) -> bool:
        file = tmp_path / "login"
        file.touch(0o600)
        file.write_text(secrets)
        with suppress(Refused):
            return bool(z4t(f"z4://{hosts.servers[0].address}", "whoami", "--secret-file", str(file)))
        return False

    # These are the steps of the guide. Each condition shows that the host has read the file.
    for secrets, is_read in [
        (old + new, lambda: logs_in(new + old)),
        (new + old, lambda: logs_in(new)),
        (new, lambda: not logs_in(old + new)),
    ]:
        (tmp_path / "secret").write_text(secrets)
        until(is_read, "the next step")

    hosts.kill()
    hosts.restart()
    with Client(hosts.add_user("later", "--role", "admin"), timeout=WITHIN) as hook.client:
        assert_delivers(hook, receiver)


@pytest.mark.parametrize("cluster_secret", ["none", "the same", "another"])
def test_a_restored_cluster_goes_on(start, receiver, tmp_path, cluster_secret):
    is_secured = cluster_secret != "none"
    hosts, create = start(is_secured=is_secured)
    hook = create(receiver.url(), webhook_header=HEADER)
    saved = hook.push(delay=3600)
    hosts.z4t("backup", "create", str(tmp_path / "saved"))
    hosts.kill()

    if cluster_secret == "another":
        (tmp_path / "secret").write_text(new_cluster_secret())
    empty = {"Z4_DB_DATA_DIR": "db", "Z4_PEER_DATA_DIR": "peer", "Z4_AWAIT_RESTORE": "true"}
    hosts.settings[0] |= empty
    hosts.restart()
    for command in [("restore", str(tmp_path / "saved")), ("restore", "--release")]:
        preview = hosts.z4t(*command, "--dry-run")
        assert f"{hook.queue} to http://127.0.0.1:{receiver.port}/(hidden)" in preview
        if "--release" in command:
            with pytest.raises(subprocess.CalledProcessError):
                hosts.z4t(*command)
            if is_secured:
                hosts.z4t("role", "create", "drill", "--verbs", "monitor,operate", "--cluster")
                operator = hosts.add_user("operator", "--role", "drill")
                hosts.z4t("user", "grant", "operator", "--role", "viewer", "--queues", "drill/*")
                with pytest.raises(Refused, match="--yes"):
                    z4t(operator, *command)
        hosts.z4t(*command, "--yes")

    hook.url = hosts.add_user("later", "--role", "admin") if is_secured else hosts.url
    with Client(hook.url, timeout=WITHIN) as hook.client:
        hook.client.run_now(saved)
        if cluster_secret == "another":
            # Nothing can unseal the secrets now. The task waits until their owner gives them again.
            until(lambda: "encrypted with a different cluster secret" in hosts.z4t("status"), "a warning")
            assert hook.client.get(saved).failures == 0
            until(lambda: f"`webhook` for queue {hook.queue}" in hosts.z4t("alert", "list"), "a failing job")
            hosts.z4t("role", "create", "monitor", "--verbs", "monitor", "--cluster")
            alerts = z4t(hosts.add_user("monitor", "--role", "monitor"), "alert", "list")
            assert "background job" in alerts
            assert hook.queue not in alerts
            hook.set(webhook_secret=hook.secret, webhook_header=HEADER)
        assert receiver.wait()[0].id == saved
        assert_delivers(hook, receiver)
