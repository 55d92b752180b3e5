"""Uses the SQL port with unchanged clients. It starts its own servers: an open one, and a secured one for the clients
that are also in secured.py.

    cargo xtask e2e sql-clients [-- CLIENT ...]

That installs the clients with run.sh, and then calls `check.py target/debug [CLIENT ...]`.
"""

import contextlib

# The C extension brings a newer OpenSSL than Debian 12 has, so it must be loaded before anything loads the older one.
# If it is missing, the clients that need it fail later.
with contextlib.suppress(ImportError):
    import _mysql_connector  # noqa: F401

import datetime
import decimal
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import traceback

HERE = pathlib.Path(__file__).parent
sys.dont_write_bytecode = True
sys.path.append(str(HERE / "../../../clients/python/tests"))
import secured  # noqa: E402
from servers import Server  # noqa: E402

PROGRAMS = pathlib.Path(sys.argv[1]).resolve()
LOGIN = {"host": "127.0.0.1", "user": "ann", "password": "secret", "database": "z4"}
DAY = datetime.datetime(2022, 4, 16)
BOUNDED = (
    "SELECT deliver_at, priority, payload, metadata, consumer, 7 / 2 AS half FROM tasks"
    " WHERE queue = %s AND deliver_at BETWEEN %s AND %s LIMIT %s"
)
BOUNDS = ("welcome_emails", DAY, datetime.date(2022, 4, 17), 5)


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def check_task(cursor):
    cursor.execute(BOUNDED, BOUNDS)
    [(deliver_at, priority, payload, metadata, consumer, half)] = cursor.fetchall()
    assert (deliver_at, priority, consumer) == (DAY.replace(hour=8, microsecond=250_000), 7, None)
    assert (bytes(payload), half) == (b"\xff\x00hi", decimal.Decimal("3.5"))
    assert json.loads(metadata) == {"user_id": "newuser@example.com"}


def prompt(port):
    login = ["--no-defaults", "-h127.0.0.1", f"-P{port}", "-uann", "-psecret"]
    queue, user = "namespace = 'welcome_emails'", "JSON_EXTRACT(metadata, '$.user_id') = 'newuser@example.com'"
    for day in [DAY.date(), datetime.datetime.now(datetime.timezone.utc).date()]:
        dates = f"deliver_at BETWEEN '{day}' AND '{day + datetime.timedelta(days=1)}'"
        statement = f"SELECT * FROM tasks WHERE {queue} AND {dates} AND {user};"
        [row] = run("mariadb", *login, "-N", "--binary-as-hex", "z4", "-e", statement).splitlines()
        assert str(day) in row and "0xFF006869" in row, row
    for condition in [f"{queue} AND {user}", user]:
        command = ["mariadb", *login, "z4", "-e", f"SELECT * FROM tasks WHERE {condition};"]
        said = subprocess.run(command, check=False, capture_output=True, text=True).stderr
        assert "ERROR 1235" in said and "deliver_at" in said, said
    for method in ["mysql_native_password", "caching_sha2_password"]:
        assert "tasks" in run("mariadb", *login, f"--default-auth={method}", "-e", r"USE z4; SHOW TABLES; \s")
    assert "('welcome_emails'," in run("mariadb-dump", *login, "z4", "queues")
    assert "INSERT INTO `tasks`" in run("mariadb-dump", *login, "--hex-blob", "z4")
    assert "deliver_at" in run("mariadb-show", *login, "z4", "tasks")
    assert "ann" in run("mariadb-admin", *login, "ping", "processlist")


def oracle(path):
    """Returns the path of one of Oracle's programs or libraries."""
    return pathlib.Path(os.environ["Z4_MYSQL_CLIENTS"], path)


def mysql(port):
    login = ["--no-defaults", "-h127.0.0.1", f"-P{port}", "-uann"]
    assert "welcome_emails" in run(oracle("bin/mysql"), *login, "z4", "-e", "SELECT name FROM queues")


def mysqlshow(port):
    login = ["--no-defaults", "-h127.0.0.1", f"-P{port}", "-uann"]
    options = {"env": {"MYSQL_PWD": "secret"}}
    printed = run(oracle("bin/mysqlshow"), *login, "--count", "z4", **options)
    rows = [line.replace("|", " ").split() for line in printed.splitlines()]
    counts = {row[0]: row[2] for row in rows if len(row) == 3}
    assert (counts["tasks"], counts["all_tasks"], counts["kv"]) == ("2", "2", "1"), counts
    assert "PRIMARY" in run(oracle("bin/mysqlshow"), *login, "--keys", "z4", "tasks", **options)


def odbc_oracle(port):
    # The driver needs the OpenSSL that comes with it.
    libraries = oracle("lib")
    run(sys.executable, HERE / "odbc.py", libraries / "libmyodbc9w.so", str(port), env={"LD_LIBRARY_PATH": libraries})


def odbc_mariadb(port):
    [driver] = pathlib.Path("/usr/lib").glob("*/odbc/libmaodbc.so")
    run(sys.executable, HERE / "odbc.py", driver, str(port))


def django(port):
    run(sys.executable, HERE / "django_orm.py", str(port))


def pymysql(port):
    from pymysql import connect
    from pymysql.constants.CLIENT import MULTI_STATEMENTS

    with connect(port=port, client_flag=MULTI_STATEMENTS, **LOGIN) as connection:
        cursor = connection.cursor()
        cursor.execute("SET @a = ';'; SELECT @a; SELECT 2; -- the end")
        assert [cursor.fetchall() for _ in iter(cursor.nextset, None)] == [((";",),), ((2,),)]

    with connect(port=port, **LOGIN) as connection:
        check_task(connection.cursor())
        connection.select_db("information_schema")
        connection.commit()


def connector(port, use_pure=True):
    from mysql.connector import connect

    for method in ["caching_sha2_password", "mysql_native_password"]:
        with connect(port=port, use_pure=use_pure, auth_plugin=method, **LOGIN) as connection:
            assert type(connection).__name__.startswith("CMySQL") != use_pure
            check_task(connection.cursor())
            check_task(connection.cursor(prepared=True))
            connection.reset_session()
            connection.cmd_change_user("ann", "secret", "z4")
            check_task(connection.cursor())


def connector_c(port):
    connector(port, use_pure=False)


def sqlalchemy(port):
    import pandas
    from sqlalchemy import JSON, MetaData, create_engine, inspect, select

    for driver in ["pymysql", "mysqlconnector"]:
        engine, schema = create_engine(f"mysql+{driver}://ann:secret@127.0.0.1:{port}/z4"), MetaData()
        schema.reflect(engine)
        tasks = schema.tables["tasks"]
        assert len(schema.tables) == 12 and isinstance(tasks.c.metadata.type, JSON)
        assert not inspect(engine).has_table("nothing")
        user = tasks.c.metadata["user_id"].as_string() == "newuser@example.com"
        query = select(tasks).where(tasks.c.queue == BOUNDS[0], tasks.c.deliver_at.between(*BOUNDS[1:3]), user)
        frame = pandas.read_sql(query, engine)
        assert list(frame.priority) == [7] and list(frame.deliver_at.dt.hour) == [8]
        # What Superset asks for the preview of a table, and for the values of a filter.
        assert len(pandas.read_sql(select(tasks).limit(100), engine)) == 2
        states = select(schema.tables["all_tasks"].c.state).distinct().limit(10_000)
        assert list(pandas.read_sql(states, engine).state) == ["due"]
        for query in ["queues", "SELECT * FROM queues"]:
            assert list(pandas.read_sql(query, engine).waiting) == [2]


def java(port):
    run("java", "-cp", "/usr/share/java/mariadb-java-client.jar", HERE / "Check.java", str(port))


def rust(port):
    target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", HERE / "../../../target")) / "sql-clients"
    run("cargo", "run", "--quiet", "--manifest-path", HERE / "rust/Cargo.toml", "--target-dir", target, str(port))


def check(clients, is_secured):
    """Tries the clients that the command line names, and returns those that have failed."""
    failed = []
    with tempfile.TemporaryDirectory() as folder:
        pathlib.Path(folder, "payload").write_bytes(b"\xff\x00hi")
        settings, z4t = {}, [PROGRAMS / "z4t", "--timeout", "60s"]
        if is_secured:
            secret = pathlib.Path(folder, "secret")
            secret.write_text(run(PROGRAMS / "z4", "secret", "new"))
            settings, z4t = {"Z4_CLUSTER_SECRET_FILE": str(secret)}, [*z4t, "--secret-file", secret]
        server = Server(PROGRAMS / "z4", pathlib.Path(folder, "host"), "one", **settings)
        try:
            z4t += ["-t", server.address]
            task = ["welcome_emails", f"@{folder}/payload", "--priority", "7", "--meta", "user_id=newuser@example.com"]
            run(*z4t, "set", "colour", "blue")
            run(*z4t, "task", "push", *task)
            run(*z4t, "task", "push", *task, "--deliver-at", "2022-04-16T08:00:00.250Z")
            target = secured.Login.create(z4t, folder, server.sql_port) if is_secured else server.sql_port
            for client in clients:
                if sys.argv[2:] and client.__name__ not in sys.argv[2:]:
                    continue
                name = client.__name__ + (" with TLS" if is_secured else "")
                try:
                    client(target)
                    print(f"{name}: passed", flush=True)
                except Exception:
                    traceback.print_exc(limit=3, chain=False)
                    failed.append(name)
        finally:
            server.kill()
    return failed


if __name__ == "__main__":
    known = [odbc_oracle, odbc_mariadb, django, mysql, mysqlshow]
    known += [prompt, pymysql, connector, connector_c, sqlalchemy, java, rust]
    if unknown := set(sys.argv[2:]) - {client.__name__ for client in known}:
        sys.exit(f"unknown clients: {', '.join(unknown)}")
    failed = check(known, is_secured=False) + check(secured.CLIENTS, is_secured=True)
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)
