"""Another user of the cluster, who exceeds its quotas, fails all its tasks, and reaches for the queues of the shop."""

import logging
import os
import socket
import time
from collections import deque
from contextlib import suppress

from ledger import ORDERS, REFUSALS, record
from z4 import Client, Error, Task

logging.disable()
worker, client = Client(), Client(timeout=1)
silent_connections: deque[socket.socket] = deque(maxlen=30)
ABUSES = [
    lambda: client.push_many("tenant/junk", [os.urandom(2_000) for _ in range(30)]),
    lambda: client.push("tenant/junk", bytes(2 << 20)),
    lambda: client.push_many("tenant/hooks", ["its receiver never answers"] * 10),
    lambda: client.push(ORDERS, -1),
    lambda: client.purge_queue(ORDERS),
]


@worker.consumer("tenant/junk", concurrency=2)
def fail(task: Task) -> None:
    raise ValueError("junk " * 2_000)


with worker.start():
    while True:
        for abuse in ABUSES:
            try:
                abuse()
            except Error as error:
                record(REFUSALS, type(error).__name__, "-")
        for address in os.environ["Z4_TARGET"].split(","):
            host, port = address.split(":")
            with suppress(OSError):
                silent_connections.append(socket.create_connection((host, int(port)), timeout=1))
        time.sleep(1)
