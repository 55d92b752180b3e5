"""The shop: its users and queues, its workers, its customers, and the receiver of its webhooks."""

from __future__ import annotations

import itertools
import json
import os
import subprocess
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Event, Lock
from typing import Any, Iterator

import boto3
import psycopg
import z4
from botocore.config import Config
from cluster import Cluster, run, write_atomically
from databases import FIRST, Outbox
from ledger import ACCEPTED, HOOKS, ORDERS, QUEUES, REFUNDS, SQS, TICKS, record
from receivers import Receiver, hang
from servers import REPOSITORY
from standardwebhooks import Webhook, WebhookVerificationError

ORDERS_PER_SECOND = 5
#: The backlog after each outage exceeds this rate limit.
HOOKS_PER_SECOND = 20
#: The tree with the workers and their client libraries. The test of upgrades uses the previous release's.
SOURCES = Path(os.environ.get("SHOP_SOURCES", REPOSITORY))
WORKERS = SOURCES / "testing/e2e/shop/workers"


class Worker:
    """A process with its children. What it prints goes to the ledger."""

    def __init__(self, cluster: Cluster, name: str, token: str, command: list[str]) -> None:
        self.name, self._cluster, self._token, self._command = name, cluster, token, command
        self.start()

    def start(self) -> None:
        target = ",".join(self._cluster.client_addresses())
        login = {"Z4_TARGET": target, "Z4_TOKEN": self._token, "Z4_CA_FILE": str(self._cluster.ca)}
        with open(os.environ["LEDGER"], "a") as ledger, open(self._cluster.folder / f"{self.name}.log", "a") as log:
            self.process = subprocess.Popen(
                self._command, cwd=WORKERS, env=os.environ | login, stdout=ledger, stderr=log, start_new_session=True
            )

    def deploy(self) -> None:
        """Starts a new process, and stops the old one gracefully."""
        old = self.process
        self.start()
        old.terminate()
        assert old.wait(60) == 0, f"{self.name} has not stopped cleanly"

    def signal(self, number: int) -> None:
        assert self.process.poll() is None, f"{self.name} has ended by itself"
        os.killpg(self.process.pid, number)


class Partner(ThreadingHTTPServer):
    """Hears of each parcel by a webhook. It refuses requests beyond its rate limit with 429."""

    request_queue_size = 128
    secret = ""
    is_down = False
    bad_signatures = 0
    requests_per_second = HOOKS_PER_SECOND
    throttled = 0

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), PartnerHandler)
        self._lock = Lock()
        self._second, self._requests = 0, 0

    def choose_status(self) -> int:
        if self.is_down:
            return 500
        with self._lock:
            second = int(time.monotonic())
            self._second, self._requests = second, self._requests + 1 if second == self._second else 1
            is_throttled = self._requests > self.requests_per_second
            self.throttled += is_throttled
        return 429 if is_throttled else 200


class PartnerHandler(BaseHTTPRequestHandler):
    server: Partner
    protocol_version = "HTTP/1.1"

    def handle(self) -> None:
        with suppress(ConnectionError):
            super().handle()

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        if not body:
            return
        try:
            Webhook(self.server.secret).verify(body, dict(self.headers))
        except WebhookVerificationError:
            self.server.bad_signatures += 1
        status = self.server.choose_status()
        if status == 200:
            record(HOOKS, int(body), self.headers["webhook-id"])
        self.send_response_only(status)
        if status == 429:
            self.send_header("retry-after", "1")
        self.send_header("content-length", "0")
        self.end_headers()


class Shop:
    def __init__(self, cluster: Cluster, outbox: Outbox) -> None:
        self.cluster, self.outbox = cluster, outbox
        self.closed = Event()
        self.partner = Partner()
        self.customers: list[Future[None]] = []
        self.services: list[Future[None]] = []

        z4t = cluster.z4t
        write_atomically(cluster.ca, z4t("ca"))
        z4t("role create staff --verbs push,consume,read,read-payloads,change --queues *")
        token = z4t(f"user create shop --role staff --queues shop/* --queues celery/* --queues {SQS}")
        z4t("user grant shop --role key-writer --keys celery/*")
        self._keys = dict(line.split("=", 1) for line in z4t("user token shop --access-key").splitlines())
        self.client = z4.Client(",".join(cluster.client_addresses()), token=token, ca_file=cluster.ca, timeout=300)
        #: For the checks at the end. They must not wait for a cluster that a bug has broken.
        self.auditor = z4.Client(cluster.addresses(), token=token, ca_file=cluster.ca, timeout=15)
        self._create_queues()
        outbox.sql("CREATE TABLE orders (id int PRIMARY KEY)")

        picker = cluster.folder / "picker"
        run("go", "-C", SOURCES / "clients/go", "build", "-o", picker, WORKERS / "picker.go")
        commands = {
            "Python": [sys.executable, "clerk.py"],
            "Go": [str(picker)],
            "TypeScript": ["node", "packer.mts"],
            "Celery": [sys.executable, "-m", "celery", "--quiet", "--app=mailer", "worker", "--concurrency=2"],
        }
        #: The first of each pair is never killed, so that a leak in it would show.
        self.workers = {
            kind: [Worker(cluster, f"{kind}-{copy}", token, command) for copy in (1, 2)]
            for kind, command in commands.items()
        }
        self.tenant = self._admit_tenant()

    def open(self, threads: ThreadPoolExecutor) -> None:
        self.cluster.z4t(f"schedule create {TICKS} stock --overlap allow --cron '* * * * * *'")
        self.customers = [threads.submit(self._order_by_outbox), threads.submit(self._order_by_sqs)]
        self.services = [threads.submit(self.partner.serve_forever), threads.submit(self._receive_from_sqs)]

    def close(self) -> None:
        """Takes no more orders. The workers go on."""
        self.closed.set()
        self.cluster.z4t(f"schedule delete {TICKS} stock --yes")
        for customer in self.customers:
            customer.result(timeout=60)

    def check_running(self) -> None:
        """Fails if a thread or a process has ended. No fault may be under way."""
        for thread in self.customers + self.services:
            if thread.done():
                thread.result()
        for worker in itertools.chain([self.tenant], *self.workers.values()):
            worker.signal(0)
        for host in self.cluster.hosts:
            assert host.server.process.poll() is None, f"{host.name} has ended by itself"

    def is_drained(self) -> bool:
        stats = map(self.auditor.queue_stats, QUEUES)
        return not any(each.waiting + each.leased for each in stats) and self.outbox.waiting() == 0

    def _create_queues(self) -> None:
        z4t = self.cluster.z4t
        for queue in QUEUES:
            # With so few attempts, a task dies if z4 blames it for the faults around it.
            z4t(f"queue create {queue} --lease 10s --retry 1s:4s --max-attempts 5 --retention 2m")
        z4t(f"queue set {ORDERS} --dead-letter-queue {REFUNDS}")
        url = f"http://127.0.0.1:{self.partner.server_port}"
        hooks = json.loads(z4t(f"queue set {HOOKS} --webhook {url} --max-attempts 100 -o json"))
        self.partner.secret = hooks["settings"]["webhook_secret"]

    def _admit_tenant(self) -> Worker:
        z4t = self.cluster.z4t
        token = z4t("user create tenant --role admin --queues tenant/* --pushes-per-second 5 --tasks 200 --bytes 4MiB")
        brief = "--max-attempts 2 --ttl 1m --dead-retention 1m --retention 0s"
        z4t(f"queue create tenant/junk {brief}")
        z4t(f"queue create tenant/hooks {brief} --webhook {Receiver(hang).url()}")
        return Worker(self.cluster, "tenant", token, [sys.executable, "tenant.py"])

    def _orders(self, first: int) -> Iterator[int]:
        """Yields every other number, at the pace of the customers."""
        for order in itertools.count(first, 2):
            if self.closed.wait(2 / ORDERS_PER_SECOND):
                return
            yield order

    def _order_by_outbox(self) -> None:
        orders = self._orders(0)
        where = f"host={self.outbox.postgres.folder} port={FIRST} user=postgres dbname={self.outbox.name}"
        # The customers who come while PostgreSQL is down go away.
        for _ in orders:
            with suppress(psycopg.OperationalError), psycopg.connect(where, autocommit=True) as connection:
                for order in orders:
                    is_abandoned = order % 40 == 10
                    with connection.transaction(force_rollback=is_abandoned):
                        connection.execute("INSERT INTO orders VALUES (%s)", [order])
                        z4.outbox.push(connection, ORDERS, order)
                    if not is_abandoned:
                        record(ACCEPTED, order, "-")
        # A crash can hide that a commit has succeeded.
        for committed in self.outbox.sql("SELECT id FROM orders").split():
            record(ACCEPTED, committed, "-")

    def _order_by_sqs(self) -> None:
        sqs = self._connect_sqs()
        for order in self._orders(1):
            sent = sqs.send_message(QueueUrl=SQS, MessageBody=str(order))
            record(ACCEPTED, order, sent["MessageId"])

    def _receive_from_sqs(self) -> None:
        sqs = self._connect_sqs()
        while True:
            received = sqs.receive_message(QueueUrl=SQS, WaitTimeSeconds=1, MaxNumberOfMessages=10)
            for message in received.get("Messages", []):
                record(SQS, message["Body"], message["MessageId"])
                self.client.push(ORDERS, message["Body"], request_id=message["MessageId"])
                sqs.delete_message(QueueUrl=SQS, ReceiptHandle=message["ReceiptHandle"])

    def _connect_sqs(self) -> Any:
        """Returns a boto3 client that retries without limit, each time at the next address."""
        session = boto3.Session(*self._keys.values(), region_name="eu-north-1")
        config = Config(connect_timeout=2, read_timeout=2, retries={"total_max_attempts": 1})
        sqs = session.client("sqs", endpoint_url="https://localhost", verify=str(self.cluster.ca), config=config)
        failures = 0

        def choose_host(request: Any, **_: object) -> None:
            addresses = self.cluster.client_addresses()
            request.url = f"https://{addresses[failures % len(addresses)]}/"

        def retry_delay(response: Any, **_: object) -> float | None:
            nonlocal failures
            if response:
                http, body = response
                if http.status_code < 500 and body.get("Error", {}).get("Code") != "RequestThrottled":
                    return None
            failures += 1
            return 0.1

        sqs.meta.events.register("before-sign.sqs", choose_host)
        sqs.meta.events.register_first("needs-retry.sqs", retry_delay)
        return sqs
