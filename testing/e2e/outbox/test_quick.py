"""What becomes of the rows of an outbox, and who may take them (ADR-0059)."""

import json
import subprocess
from contextlib import contextmanager

import pytest
from conftest import running_postgres
from databases import FIRST, PASSWORD, PROGRAMS, Z4, Outbox
from looks import created, open_transaction, warning, warnings
from servers import until
from z4 import Client, FixRequest, FollowUp

BAD_ROWS = [
    ("shop/a", '{"dealy": "5s"}', "dealy"),
    ("shop/a", "[]", "options"),
    ("shop/a", '{"priority": 256}', "options.priority"),
    ("shop/a", '{"payload": "aGk="}', "use the column"),
    ("shop/a", '{"key": "k"}', "key"),
    ("shop/\n", "{}", "queue"),
    ("bank", "{}", "no role that allows `push`"),
]

FORGED_LABELS = [
    {"z4.dead.queue": "bank"},
    {"z4.dead.queue": "shop/\n"},
    {"z4.dead.moves": "1"},
    {"z4.dead.queue": "shop/b", "z4.dead.key": "k" * 256},
]

SECURE = "ALTER TABLE z4_outbox ENABLE ROW LEVEL SECURITY;"
ALLOW = "CREATE POLICY allow ON z4_outbox TO relay USING (true);"
FUNCTION = "CREATE FUNCTION f() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN {} RETURN NULL; END';"
TRIGGER = FUNCTION + "CREATE TRIGGER t {} ON z4_outbox FOR EACH ROW EXECUTE FUNCTION f()"
REINSERT = "INSERT INTO z4_outbox OVERRIDING SYSTEM VALUE SELECT OLD.*;"
DROP_TRIGGER = "DROP FUNCTION f CASCADE"

# Ways to defeat z4's statements without an error: the setup, a part of the warning, and the repair.
INTERFERENCES = {
    "no policy": (SECURE, "may hide rows", ALLOW),
    "partial policy": (f"{SECURE} CREATE POLICY p ON z4_outbox USING (seq > 1)", "may hide rows", ALLOW),
    "restrictive policy": (
        f"{SECURE} {ALLOW} CREATE POLICY p ON z4_outbox AS RESTRICTIVE USING (seq > 1)",
        "may hide rows",
        "ALTER POLICY p ON z4_outbox TO postgres",
    ),
    "only select": (f"{SECURE} CREATE POLICY p ON z4_outbox FOR SELECT USING (true)", "had no effect", ALLOW),
    "skipped delete": (TRIGGER.format("", "BEFORE DELETE"), "had no effect", DROP_TRIGGER),
    "skipped update": (TRIGGER.format("", "BEFORE UPDATE"), "had no effect", DROP_TRIGGER),
    "undone delete": (TRIGGER.format(REINSERT, "AFTER DELETE"), "had no effect", DROP_TRIGGER),
    "rule": (
        "CREATE TABLE log (); CREATE RULE r AS ON DELETE TO z4_outbox DO INSTEAD DELETE FROM log",
        "had no effect",
        "DROP RULE r ON z4_outbox",
    ),
}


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

        warning(hosts, "has waited 2h for queue shop/full; the last error")
        client.set_queue("shop/full", max_backlog=2000)
        outbox.sql("UPDATE z4_outbox SET queue = 'shop/b', options = '{}', error = NULL WHERE error NOTNULL")
        outbox.drain()
        assert [int(task.payload) for task in client.tasks("shop/full")] == list(range(1, 1101))
    assert created(hosts.url, "shop/b") == 1100 + len(BAD_ROWS)
    until(lambda: not warnings(hosts, "outbox"), "the end of the warnings")


def test_a_locked_row_stops_no_other_rows(outbox, start):
    outbox.insert("locked")
    with open_transaction(outbox, "UPDATE z4_outbox SET options = '{}'"):
        hosts = start(outbox.url())
        for total in [1, 2]:
            outbox.insert("mail")
            until(lambda total=total: created(hosts.url, "mail") == total, "the other row")
    outbox.drain()
    assert created(hosts.url, "locked") == 1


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


def test_a_dump_in_a_new_server_is_refused_although_its_oids_are_the_same(start):
    with running_postgres() as first, running_postgres() as second:
        original = Outbox(first)
        copy = Outbox(second, original.name)
        oid = "SELECT 'z4_outbox'::regclass::oid"
        assert original.sql(oid) == copy.sql(oid)

        # z4 tries the second address whenever the first one fails, and must not find an unowned table there.
        copy.sql("DELETE FROM z4_outbox_identity")
        hosts = start(f"postgresql://relay:{PASSWORD}@{first.host}:{FIRST},{second.host}:{FIRST}/{original.name}")
        until(lambda: not warnings(hosts, "upgrade") and original.relay(), "a relay", 60)

        # The dump has five rows that also become tasks from the original.
        original.sql("REVOKE DELETE ON z4_outbox FROM relay")
        original.insert("mail", count=5)
        command = f"{PROGRAMS}/pg_dump --data-only -h {first.folder} -p {FIRST} -U postgres {original.name}"
        copy.sql(subprocess.check_output(command.split(), text=True))
        original.sql("GRANT DELETE ON z4_outbox TO relay")
        original.drain()

        first.crash(FIRST)
        until(lambda: warnings(hosts, "is a copy") or not copy.waiting(), "a verdict", 60)
        assert copy.waiting() == 5


def test_the_owner_that_the_previous_release_wrote_is_accepted_and_upgraded(outbox):
    legacy = "concat_ws('/', 'dev', current_database(), 'z4_outbox'::regclass::oid)"
    outbox.sql(f"UPDATE z4_outbox_identity SET owner = {legacy}")
    with dev(outbox.url()):
        until(lambda: outbox.sql(f"SELECT owner = {legacy} FROM z4_outbox_identity") == "f", "the new form")
        outbox.insert("mail")
        outbox.drain()


def test_statements_without_effect_are_reported_and_double_nothing(postgres, start):
    # A warning takes seconds, so all cases wait for theirs at the same time.
    running = {}
    for name, (setup, _, _) in INTERFERENCES.items():
        outbox = Outbox(postgres)
        outbox.sql(setup)
        outbox.insert("mail", "[]" if name == "skipped update" else "{}")
        running[name] = outbox, start(outbox.url())

    for name, (_, expected, repair) in INTERFERENCES.items():
        outbox, hosts = running[name]
        warning(hosts, expected)

        # A new request id has the same effect as the expiry of the old one.
        outbox.sql("""SET session_replication_role = replica;
            UPDATE z4_outbox SET options = '{"requestId": "later"}'""")
        outbox.sql(repair)

    for name, (outbox, hosts) in running.items():
        outbox.drain()
        assert created(hosts.url, "mail") == 1, name


def test_forged_dead_letters_are_refused_however_they_are_created(outbox, start):
    hosts = start(outbox.url(), is_secured=True, Z4_OUTBOX_USER="shop")
    url = hosts.add_user("shop", "--role", "admin", "--queues", "shop/*")
    for labels in [*FORGED_LABELS, {"z4.dead.queue": "shop/b"}]:
        outbox.insert("shop/a", json.dumps({"metadata": labels}))
    outbox.drain()
    assert created(hosts.url, "shop/a") == 1

    with Client(url, timeout=60) as client:
        for labels in FORGED_LABELS:
            with pytest.raises(FixRequest):
                client.push("shop/a", "", metadata=labels)
            with pytest.raises(FixRequest):
                client.open_batch("shop/a", on_success=FollowUp("shop/a", "", metadata=labels))
            with pytest.raises(FixRequest):
                client.create_schedule("shop/a", "daily", "0 0 * * *", metadata=labels)
