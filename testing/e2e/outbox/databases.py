"""Debian's PostgreSQL behind PgBouncer in transaction mode, with TLS and a password."""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
from pathlib import Path

from servers import until

PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parent
Z4 = Path(os.environ["Z4_BINARY"])
PASSWORD = "never-shown"
FIRST, SECOND, POOL = 15432, 15433, 15434
# Both servers refuse to run as root.
OWNER = {"user": 65534, "group": 65534} if os.geteuid() == 0 else {}


class Postgres:
    """The servers, by their ports. They have a loopback address of their own, so that these ports are free."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        network = f"127.{random.randrange(1, 255)}.{random.randrange(1, 255)}"
        self.host = f"{network}.1"
        #: An address of PostgreSQL that is not in its certificate.
        self.alias = f"{network}.2"
        self.primary = FIRST
        self.running: dict[int, subprocess.Popen] = {}

    def create(self) -> None:
        """Starts the primary and the pool."""
        if OWNER:
            os.chown(self.folder, OWNER["user"], OWNER["group"])
        new = "openssl req -config /dev/null -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        for name in ("ca", "stranger"):
            self._run(f"{new} -subj /CN=ca -addext basicConstraints=CA:TRUE -keyout {name}.key -out {name}.pem")
        self._run(
            f"{new} -subj /CN=db -addext subjectAltName=IP:{self.host} -CA ca.pem -CAkey ca.key -keyout key -out cert"
        )

        self._run(f"{PROGRAMS}/initdb --no-sync --locale=C --encoding=UTF8 --username=postgres {FIRST}")
        rules = "local all,replication postgres trust\nhostssl all relay all scram-sha-256\n"
        (self.folder / f"{FIRST}/pg_hba.conf").write_text(rules + "local all relay scram-sha-256\n")
        self.start(FIRST)
        self.sql(f"CREATE ROLE relay LOGIN PASSWORD '{PASSWORD}'")

        (self.folder / "users").write_text(f'"relay" "{PASSWORD}"\n"postgres" "{PASSWORD}"\n')
        self._configure_pool()
        self._start(POOL, "/usr/sbin/pgbouncer pool.ini")

    def start(self, port: int) -> None:
        """Starts a server whose data exist."""
        listen = f"-h {self.host},{self.alias} -k {self.folder}"
        tls = "--ssl=on --ssl_cert_file=../cert --ssl_key_file=../key"
        self._start(port, f"{PROGRAMS}/postgres -D {port} -p {port} {listen} {tls}")

    def crash(self, port: int) -> None:
        """Ends a server without a checkpoint."""
        process = self.running.pop(port)
        process.send_signal(signal.SIGKILL if port == POOL else signal.SIGQUIT)
        process.wait()

    def add_standby(self) -> None:
        """Starts a synchronous standby."""
        self._run(f"{PROGRAMS}/pg_basebackup -h {self.folder} -p {FIRST} -U postgres -D {SECOND} -R -N -c fast")
        self.start(SECOND)
        self.sql("ALTER SYSTEM SET synchronous_standby_names = '*'; SELECT pg_reload_conf()")
        until(lambda: self.sql("SELECT sync_state FROM pg_stat_replication") == "sync", "a synchronous standby")

    def promote(self) -> None:
        """Makes the standby the primary, also for the pool."""
        self.primary = SECOND
        assert self.sql("SELECT pg_promote()") == "t"
        self._configure_pool()
        self.running[POOL].send_signal(signal.SIGHUP)

    def psql(self, database: str) -> list[str]:
        """Returns the command that runs statements on the primary."""
        where = f"-h {self.folder} -p {self.primary} -U postgres {database}"
        return f"{PROGRAMS}/psql -XqAt -v ON_ERROR_STOP=1 {where}".split()

    def sql(self, statements: str, database: str = "postgres") -> str:
        """Returns what the statements print."""
        return subprocess.check_output(self.psql(database), input=statements, text=True, timeout=120).strip()

    def _configure_pool(self) -> None:
        (self.folder / "pool.ini").write_text(
            f"[databases]\n* = host={self.folder} port={self.primary}\n"
            f"[pgbouncer]\nlisten_addr = {self.host}\nlisten_port = {POOL}\nunix_socket_dir = {self.folder}\n"
            "pool_mode = transaction\nserver_round_robin = 1\nserver_login_retry = 1\n"
            "auth_type = scram-sha-256\nauth_file = users\n"
            "client_tls_sslmode = require\nclient_tls_cert_file = cert\nclient_tls_key_file = key\n"
        )

    def _run(self, line: str) -> None:
        done = subprocess.run(line.split(), cwd=self.folder, capture_output=True, check=False, **OWNER)
        assert done.returncode == 0, done.stderr

    def _start(self, port: int, line: str) -> None:
        log = self.folder / f"{port}.log"
        with log.open("a") as file:
            self.running[port] = subprocess.Popen(line.split(), cwd=self.folder, stderr=file, **OWNER)

        def is_ready() -> bool:
            assert self.running[port].poll() is None, log.read_text()
            return subprocess.call(f"{PROGRAMS}/pg_isready -q -U postgres -h {self.folder} -p {port}".split()) == 0

        until(is_ready, f"the server on port {port}", 120)


class Outbox:
    """A new database with the tables of an outbox."""

    def __init__(self, postgres: Postgres, name: str = "") -> None:
        self.postgres = postgres
        self.name = name or f"shop{random.randrange(sys.maxsize)}"
        postgres.sql(f"CREATE DATABASE {self.name}")
        schema = subprocess.check_output([Z4.with_name("z4t"), "outbox", "schema"], text=True)
        self.sql(f"SET client_min_messages = warning; {schema} {schema}")
        self.sql("GRANT SELECT, UPDATE, DELETE ON z4_outbox, z4_outbox_identity TO relay")

    def url(self, *ports: int) -> str:
        """Returns the URL for z4, by default that of the pool."""
        hosts = ",".join(f"{self.postgres.host}:{port}" for port in ports or [POOL])
        tls = f"sslmode=verify-full&sslrootcert={self.postgres.folder}/ca.pem"
        return f"postgresql://relay:{PASSWORD}@{hosts}/{self.name}?{tls}"

    def sql(self, statements: str) -> str:
        """Returns what the statements print."""
        return self.postgres.sql(statements, self.name)

    def insert(self, queue: str, options: str = "{}", count: int = 1, age: str = "0s") -> None:
        """Commits rows whose payloads count from 1."""
        rows = f"'{queue}', n::text::bytea, '{options}', now() - interval '{age}' FROM generate_series(1, {count}) n"
        self.sql(f"INSERT INTO z4_outbox (queue, payload, options, created_at) SELECT {rows}")

    def waiting(self) -> int:
        """Returns the number of rows without an error."""
        return int(self.sql("SELECT count(*) FROM z4_outbox WHERE error IS NULL"))

    def drain(self, within: float = 60) -> None:
        """Waits until no row waits."""
        until(lambda: self.waiting() == 0, "an empty outbox", within)

    def relay(self) -> str:
        """Returns the host that has the turn, if any."""
        return self.sql("SELECT relay FROM z4_outbox_identity WHERE relayed_at > now() - interval '3s'")

    def defeat_request_ids(self) -> None:
        """Gives a row a new request id each time that it is read, so that only the receipt can prevent a double."""
        self.sql("""
            ALTER TABLE z4_outbox RENAME TO stored;
            CREATE VIEW z4_outbox AS SELECT seq, id, queue, payload, created_at, error,
                jsonb_build_object('requestId', concat(seq, statement_timestamp())) AS options FROM stored;
            GRANT ALL ON z4_outbox TO relay""")
