"""What becomes of the rows of an outbox, and who may take them (ADR-0059)."""

import json
import subprocess
from contextlib import contextmanager

from databases import FIRST, PASSWORD, Z4
from looks import created, warning, warnings
from servers import until
from z4 import Client

BAD_ROWS = [
    ("shop/a", '{"dealy": "5s"}', "dealy"),
    ("shop/a", "[]", "options"),
    ("shop/a", '{"priority": 256}', "options.priority"),
    ("shop/a", '{"payload": "aGk="}', "use the column"),
    ("shop/a", '{"key": "k"}', "key"),
    ("shop/\n", "{}", "queue"),
    ("bank", "{}", "no role that allows `push`"),
]


@contextmanager
def dev(url):
    command = [Z4, "dev", "--port", "0", "--print-ports", "--exit-with-stdin"]
    with subprocess.Popen(command, env={"Z4_OUTBOX_URL": url}, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        yield f"127.0.0.1:{json.loads(server.stdout.readline())['service_port']}"


def test_bad_rows_and_a_full_queue_stop_no_other_rows(outbox, start, tmp_path):
    (tmp_path / "password").write_text(PASSWORD + "\n")
    url = outbox.url().replace(f":{PASSWORD}", "")
    hosts = start(url, is_secured=True, Z4_OUTBOX_USER="shop", Z4_OUTBOX_PASSWORD_FILE=str(tmp_path / "password"))
    hosts.add_user("shop", "--role", "producer", "--queues", "shop/*")
    with Client(hosts.url, timeout=60) as client:
        # Of each kind, there are more rows than one select returns.
        client.create_queue("shop/full", max_backlog=1)
        outbox.insert("shop/full", count=1100, age="2h")
        outbox.insert("shop/a", '{"ttl": 1}', count=1100)
        outbox.insert("shop/a", '{"key": "k", "type": "welcome", "delay": "3600s"}', age="2h")
        for queue, options, _ in BAD_ROWS:
            outbox.insert(queue, options)

        warning(hosts, f"has {1100 + len(BAD_ROWS)} bad rows")
        errors = outbox.sql("SELECT error FROM z4_outbox WHERE error NOTNULL ORDER BY seq OFFSET 1100")
        for error, (_, _, expected) in zip(errors.splitlines(), BAD_ROWS):
            assert expected in error
        task = client.get(queue="shop/a", key="k")
        assert (task.payload, task.type, len(task.metadata["z4.outbox.id"])) == (b"1", "welcome", 36)
        assert task.state != "scheduled", "the delay counts from the insert"

        warning(hosts, "has waited 2h for queue shop/full; the last obstacle")
        client.set_queue("shop/full", max_backlog=2000)
        outbox.sql("UPDATE z4_outbox SET queue = 'shop/b', options = '{}', error = NULL WHERE error NOTNULL")
        outbox.drain()
        assert [int(task.payload) for task in client.tasks("shop/full")] == list(range(1, 1101))
    assert created(hosts.url, "shop/b") == 1100 + len(BAD_ROWS)
    until(lambda: not warnings(hosts, "outbox"), "the end of the warnings")


def test_a_day_between_the_offer_and_the_delete_doubles_nothing(outbox):
    outbox.defeat_request_ids()
    outbox.sql("REVOKE DELETE ON z4_outbox FROM relay")
    insert = "INSERT INTO z4_outbox (queue, payload) SELECT 'mail', '' FROM generate_series(1, 500)"
    outbox.sql(f"BEGIN; {insert}; ROLLBACK; {insert}")
    with dev(outbox.url()) as address, Client(address, timeout=60) as client:
        until(lambda: created(address, "mail") == 500, "the tasks")
        outbox.postgres.crash(FIRST)
        client.advance_clock(86_400)
        outbox.postgres.start(FIRST)
        assert outbox.waiting() == 500

        outbox.sql(f"{insert}; GRANT DELETE ON z4_outbox TO relay")
        outbox.drain()
        assert created(address, "mail") == 1000

    # The next run of `z4 dev` needs nobody's consent.
    with dev(outbox.url(FIRST)):
        outbox.sql(insert)
        outbox.drain()


def test_a_restored_copy_leaves_the_table_alone_until_an_operator_agrees(outbox, start, tmp_path):
    real = start(outbox.url())
    outbox.insert("mail", count=10)
    outbox.drain()
    real.z4t("backup", "create", str(tmp_path))
    real.kill()

    outbox.insert("mail", count=5)
    copy = start(outbox.url(), Z4_AWAIT_RESTORE="true")
    copy.z4t("restore", str(tmp_path))
    copy.z4t("restore", "--release")
    advice = warning(copy, "belongs to another cluster")
    assert (outbox.waiting(), created(copy.url, "mail")) == (5, 10)

    outbox.sql(advice.split("`")[1])
    outbox.drain()
    assert created(copy.url, "mail") == 15
