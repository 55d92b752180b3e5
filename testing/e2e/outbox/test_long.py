"""The outbox under faults and under load. The writers are pgbench, and go through the pool."""

import json
import re
import signal
import socket
import statistics
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

from databases import FIRST, PASSWORD, POOL, PROGRAMS, SECOND
from looks import created, open_transaction, page, warning
from servers import REPOSITORY, until
from z4 import Client

ROWS = 200_000
QUEUES = [f"q{number}" for number in range(8)]
# How many seconds a step under load may take.
STEP = 300

# Each order has its row, and every tenth transaction rolls back.
ORDERS = r"""\set dice random(1, 10)
BEGIN \; WITH made AS (INSERT INTO orders SELECT FROM generate_series(1, 4) RETURNING id)
INSERT INTO z4_outbox (queue, payload) SELECT 'q' || id % 8, id::text::bytea FROM made;
\if :dice = 1
ROLLBACK;
\else
COMMIT;
\endif
"""
# A table of jobs with the kinds of indexes that Oban and River have.
JOBS = """CREATE TABLE jobs (
    id bigserial PRIMARY KEY, state text NOT NULL DEFAULT 'available', queue text NOT NULL CHECK (length(queue) < 128),
    priority int NOT NULL DEFAULT 0 CHECK (priority >= 0), scheduled_at timestamptz NOT NULL DEFAULT now(),
    args jsonb NOT NULL, meta jsonb NOT NULL DEFAULT '{}');
CREATE INDEX ON jobs (state, queue, priority, scheduled_at, id);
CREATE INDEX ON jobs USING gin (args);
CREATE INDEX ON jobs USING gin (meta);"""


def pgbench(outbox, options, *scripts):
    """Runs the scripts, and returns the report. A writer ends at its first error."""
    folder = outbox.postgres.folder
    command = f"{PROGRAMS}/pgbench -n -h {folder} -p {POOL} -U postgres {options} {outbox.name}".split()
    for script in scripts:
        file = folder / f"{hash(script)}.sql"
        file.write_text(script)
        command.append(f"--file={file}")
    done = subprocess.run(
        command, env={"PGPASSWORD": PASSWORD}, capture_output=True, text=True, check=False, timeout=STEP
    )
    return done.stdout + done.stderr


@contextmanager
def writers(outbox):
    stop = Event()

    def write():
        while not stop.is_set():
            pgbench(outbox, "--client=16 --rate=400 --time=5", ORDERS)

    with ThreadPoolExecutor() as pool:
        writing = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
        writing.result()


def relay_of(outbox):
    found = []
    until(lambda: found.extend(outbox.relay()) or found, "a host with the turn", STEP)
    return "abc".index(found[0])


def test_committed_rows_equal_created_tasks_under_faults(replicated, start):
    outbox, postgres = replicated, replicated.postgres
    outbox.defeat_request_ids()
    outbox.sql("CREATE TABLE orders (id bigserial)")
    hosts = start(*[outbox.url()] * 3)
    began = time.monotonic()

    def goes_on(after, least=0):
        relayed = "SELECT (SELECT count(*) FROM orders) - (SELECT count(*) FROM z4_outbox) FROM pg_sleep(0.3)"
        goal = max(int(outbox.sql(relayed)) + 5_000, least)
        until(lambda: int(outbox.sql(relayed)) >= goal, f"progress after: {after}", STEP)
        print(f"{time.monotonic() - began:4.0f} s, {goal} rows relayed, {outbox.waiting()} wait: {after}")

    def shard_of(queue):
        return json.loads(hosts.z4t("queue", "get", queue, "-o", "json"))["shard"]

    def disturb_hosts():
        at = relay_of(outbox)
        hosts.servers[at].kill()
        goes_on("the relay's host is killed")
        hosts.restart(at)
        until(hosts.is_complete, "the host is back", STEP)

        frozen = hosts.servers[relay_of(outbox)].process
        frozen.send_signal(signal.SIGSTOP)
        goes_on("the relay's host is frozen")
        frozen.send_signal(signal.SIGCONT)
        goes_on("it wakes up")

    with writers(outbox):
        goes_on("the start")
        disturb_hosts()
        postgres.crash(FIRST)
        postgres.start(FIRST)
        goes_on("PostgreSQL crashes and restarts")
        postgres.crash(FIRST)
        postgres.promote()
        goes_on("the standby is promoted")

        late = "INSERT INTO orders VALUES (0); INSERT INTO z4_outbox (queue, payload) VALUES ('q0', '0')"
        with open_transaction(outbox, late):
            shard = shard_of("q0")
            hosts.z4t("shard", "delete", str(shard), "--yes")
            until(lambda: shard_of("q0") != shard, "the bucket has moved", STEP)
            goes_on("the bucket has moved")
            disturb_hosts()
            hosts.kill()
            hosts.restart()
            goes_on("all hosts are killed")
            goes_on("a transaction is still open", ROWS)
    outbox.drain(STEP)

    committed = sorted(map(int, outbox.sql("SELECT id FROM orders").split()))
    with Client(hosts.url, timeout=STEP) as client:
        tasks = sorted(int(task.payload) for queue in QUEUES for task in client.tasks(queue))
    print(f"{len(committed)} rows committed of {committed[-1]}, {len(tasks)} tasks")
    assert len(committed) == len(tasks) == created(hosts.url, *QUEUES)
    assert not set(committed) ^ set(tasks)


def test_a_delete_that_the_standby_lacks_does_not_count(replicated, start):
    outbox, postgres = replicated, replicated.postgres
    outbox.defeat_request_ids()
    # The delete waits for this lock until the standby is gone.
    outbox.sql("""
        CREATE TABLE gate (); GRANT ALL ON gate TO relay;
        CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM FROM gate; RETURN NULL; END';
        CREATE TRIGGER pass BEFORE DELETE ON stored EXECUTE FUNCTION pass();
        INSERT INTO z4_outbox (queue, payload) SELECT 'mail', '' FROM generate_series(1, 2500)""")
    with open_transaction(outbox, "SET LOCAL synchronous_commit = local; LOCK gate"):
        hosts = start(outbox.url(SECOND, FIRST))
        until(lambda: created(hosts.url, "mail") == 1000, "the first tasks")
        postgres.crash(SECOND)

    # This makes the delete visible, and its commit reports success.
    cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    until(lambda: outbox.sql(cancel), "a commit that waits")
    until(lambda: outbox.waiting() == 1500, "the delete")
    warning(hosts, "synchronous standby")
    assert created(hosts.url, "mail") == 1000

    postgres.crash(FIRST)
    postgres.start(SECOND)
    postgres.promote()
    outbox.drain()
    assert created(hosts.url, "mail") == 2500


def test_one_host_that_reaches_the_database_is_enough(outbox, start):
    postgres = outbox.postgres
    with socket.create_server((postgres.host, 0)) as silent:
        wrong_ca = outbox.url().replace("ca.pem", "stranger.pem")
        wrong_name = outbox.url(FIRST).replace(postgres.host, postgres.alias)
        hosts = start("", wrong_ca, outbox.url(silent.getsockname()[1], FIRST))
        outbox.sql("INSERT INTO z4_outbox (queue, payload) VALUES ('big', repeat('x', 1 << 20)::bytea);" * 20)
        outbox.drain(STEP)
    assert created(hosts.url, "big") == 20
    assert "invalid peer certificate" in warning(hosts, "host b cannot use the outbox")
    assert "not valid for name" in warning(start(wrong_name), "cannot use the outbox")


def test_each_trouble_has_its_alert_and_shows_in_the_dashboard(outbox, start, tmp_path):
    def check(text, *alerts):
        if text:
            print(warning(hosts, text))
            assert text in page(hosts, "/cluster")
        until(lambda: fire_exactly(alerts), f"exactly {alerts} fire")

    def fire_exactly(alerts):
        metrics = re.findall(r"^(z4_outbox\w+|z4_alerts\{.*\}) (\S+)", page(hosts, "/metrics"), re.MULTILINE)
        firing = {
            "expr": 'count by (alertname) (ALERTS{alertname=~"Z4Outbox.*", alertstate="firing"})',
            "eval_time": "10m",
            "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in alerts],
        }
        series = [{"series": name, "values": f"{value}+0x40"} for name, value in metrics]
        test = {"interval": "15s", "input_series": series, "promql_expr_test": [firing]}
        file = tmp_path / "test.yml"
        file.write_text(json.dumps({"rule_files": [str(REPOSITORY / "deploy/prometheus/alerts.yml")], "tests": [test]}))
        return subprocess.run(["promtool", "test", "rules", file], check=False).returncode == 0

    hosts = start(outbox.url())
    relay_of(outbox)
    check("")

    # A dump of the database is not the same outbox.
    dump = f"{PROGRAMS}/pg_dump --clean -h {outbox.postgres.folder} -p {FIRST} -U postgres {outbox.name}"
    outbox.sql(subprocess.check_output(dump.split(), text=True))
    check("or is a copy", "Z4OutboxStuck")
    outbox.sql(warning(hosts, "or is a copy").split("`")[1])
    until(lambda: "z4_outbox_failing 0" in page(hosts, "/metrics"), "the relay works again")

    outbox.insert("mail", '{"dealy": "5s"}')
    check("1 bad row", "Z4OutboxHasBadRows")
    hosts.z4t("queue", "create", "full", "--max-backlog", "1")
    outbox.insert("full", count=2, age="1h")
    check("oldest outbox row", "Z4OutboxHasBadRows", "Z4OutboxStuck")


def test_speed(outbox, start):
    order = "BEGIN;\nINSERT INTO orders DEFAULT VALUES;\nINSERT INTO {};\nCOMMIT;"
    job = order.format("jobs (queue, args) VALUES ('load', jsonb_build_object('order', lastval()))")
    row = order.format(
        "z4_outbox (queue, payload) VALUES ('load', jsonb_build_object('order', lastval())::text::bytea)"
    )
    probe = "INSERT INTO z4_outbox (queue, payload) VALUES ('probe', date_part('epoch', now())::text::bytea)"
    outbox.sql(f"CREATE TABLE orders (id bigserial PRIMARY KEY); {JOBS}")
    # Bad rows must cost nothing.
    outbox.sql("INSERT INTO z4_outbox (queue, payload, error) SELECT 'a', '', 'bad' FROM generate_series(1, 100000)")
    hosts = start(outbox.url())
    relay_of(outbox)
    delays = []

    def full_rate(script):
        return float(re.search(r"tps = (\S+)", pgbench(outbox, "--client=16 --time=20", script))[1])

    def median_delay_ms():
        """The time includes the commit itself."""
        delays.clear()
        pgbench(outbox, "--rate=10 --transactions=150", probe)
        until(lambda: len(delays) == 150, "all probes", STEP)
        return statistics.median(delays) * 1000

    with Client(hosts.url) as client, ThreadPoolExecutor() as pool:
        client.consumer("probe")(lambda task: delays.append(time.time() - float(task.payload)))
        with client.start():
            idle_ms = median_delay_ms()
            loaded = pool.submit(median_delay_ms)
            rate = full_rate(row)
            left = outbox.waiting()
            loaded_ms = loaded.result()
    outbox.drain(STEP)

    # The writers take one or the other at random, so both meet the same noise.
    report = pgbench(outbox, "--client=16 --time=20", row, job)
    row_ms, job_ms = map(float, re.findall(r"- latency average = (\S+)", report))
    print(f"16 writers commit {rate:.0f} rows a second for 20 s, and {left} rows are left at the end")
    print(f"into a table of jobs that nobody reads, they commit {full_rate(job):.0f} a second")
    print(f"a transaction takes {row_ms} ms with the outbox, and {job_ms} ms with a table of jobs")
    print(f"median from commit to handler: {idle_ms:.0f} ms, and {loaded_ms:.0f} ms beside those writers")
    assert left < rate, "the relay is more than a second behind"
    assert row_ms <= job_ms * 1.05
    assert max(idle_ms, loaded_ms) <= 100
