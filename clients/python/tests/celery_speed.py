"""Compares Celery on z4, on Redis and on RabbitMQ, and z4's own worker. Prints a table in Markdown.

    apt-get install redis-server rabbitmq-server
    Z4_BINARY=target/release/z4 python clients/python/tests/celery_speed.py [--tasks 1000] [--rounds 3]

It starts each broker on this machine, as one host with its default settings. The systems take turns in each round, and
the table has the medians. There is one producer with one thread, and one worker. Celery's has two processes and late
acks, and stores no results. A task only notes when it began. This needs Linux, because it reads CPU times from /proc.

The brokers do not promise the same. z4 answers a push, and delivers a task, only after that is on its disk. RabbitMQ
does so for a push if it has confirms; without them, the producer does not wait at all. Redis keeps tasks in memory.
"""

from __future__ import annotations

import argparse
import os
import re
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Dict, Iterator, List, Tuple

from celery import Celery, chord
from celery_app import Program, Worker, free_port, notes, serve
from servers import REPOSITORY, Server

import z4

RABBITMQ = "/usr/lib/rabbitmq/bin/rabbitmq-server"
"""Debian's program of this name on the PATH changes to another user, who cannot write to our folder."""
WITHIN = 120.0
PACED_TASKS = 200
PACE = 0.005
"""The pause between two tasks when the time from push to start is measured, in seconds."""

OWN_WORKER = """
import os, sys, time, z4
client = z4.Client(sys.argv[1])

@client.consumer("own", **({"hold": int(sys.argv[2])} if sys.argv[2:] else {}))
def stamp(task):
    file = os.open(os.environ["NOTES"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(file, f"stamp {task.json()} {time.time()}\\n".encode())
    os.close(file)

client.run()
"""

COLUMNS = [
    "push /s",
    "push in batches /s",
    "drain /s",
    "drain, prefetch 128 /s",
    "end to end /s",
    "push to start p50 ms",
    "p99 ms",
    "CPU µs: producer",
    "worker",
    "broker",
]


class OnCelery:
    """Celery with some broker, whose process is `broker`."""

    backlog = 1

    def __init__(self, url: str, broker: int, **options: Any) -> None:
        self.url, self.broker = url, broker
        self._settings = {"broker_url": url, "broker_transport_options": options, "task_acks_late": True}
        self._app = Celery(set_as_current=False)
        self._app.conf.update(self._settings)
        self._task = self._app.tasks["stamp"]

    def push(self) -> None:
        self._task.delay(time.time())

    def push_many(self, count: int) -> None:
        with self._app.producer_or_acquire() as producer, producer.batch():
            for _ in range(count):
                self._task.apply_async([time.time()], producer=producer)

    def worker(self, file: Path, prefetch_many: bool) -> Program:
        more = ["--prefetch-multiplier", "64"] if prefetch_many else []
        return Worker(self._settings, file, "worker", "-c", "2", "--without-mingle", "--without-gossip", *more)


class Own:
    """z4's own client and worker."""

    #: It drains so many times more tasks, or it would be done before it has come up to speed.
    backlog = 10

    def __init__(self, server: Server) -> None:
        self.broker, self._address, self._client = server.process.pid, server.address, z4.Client(server.address)

    def push(self) -> None:
        self._client.push("own", time.time())

    def push_many(self, count: int) -> None:
        for first in range(0, count, 1000):
            self._client.push_many("own", [time.time() for _ in range(min(1000, count - first))])

    def worker(self, file: Path, prefetch_many: bool) -> Program:
        command = [sys.executable, "-c", OWN_WORKER, self._address, *(["128"] if prefetch_many else [])]
        return Program(command, file.with_name("worker.log"), NOTES=str(file))


def measure(system: Any, file: Path, count: int) -> List[float]:
    """Runs one round. Returns a figure for each of `COLUMNS`."""
    system.push()
    began = time.time()
    for _ in range(count):
        system.push()
    push = count / (time.time() - began)
    many = count * system.backlog
    system.push_many(many - count)
    with _working(system, file, prefetch_many=False) as worker:
        drain = _rate(_take(file, many + 1, worker))

        began, before = time.time(), (time.process_time(), _cpu(worker.process.pid), _cpu(system.broker))
        for _ in range(count):
            system.push()
        producer = time.process_time()
        end_to_end = count / (max(at for _, at in _take(file, count, worker)) - began)
        after = (producer, _cpu(worker.process.pid), _cpu(system.broker))

        for _ in range(PACED_TASKS):
            time.sleep(PACE)
            system.push()
        waits = statistics.quantiles((1000 * (at - sent) for sent, at in _take(file, PACED_TASKS, worker)), n=100)
    began = time.time()
    system.push_many(many)
    batches = many / (time.time() - began)
    with _working(system, file, prefetch_many=True) as worker:
        drain_many = _rate(_take(file, many, worker))
    cpu = [1e6 * (new - old) / count for old, new in zip(before, after)]
    return [push, batches, drain, drain_many, end_to_end, waits[49], waits[98], *cpu]


@contextmanager
def _working(system: Any, file: Path, prefetch_many: bool) -> Iterator[Program]:
    worker = system.worker(file, prefetch_many)
    try:
        yield worker
        # It must ack its last tasks, or they would be in the next round.
        worker.process.terminate()
        worker.process.wait(WITHIN)
    finally:
        worker.kill()


def _take(file: Path, count: int, worker: Program) -> List[Tuple[float, float]]:
    """Waits until so many tasks have begun. Returns when each was sent and when it began, and empties the notes."""
    end = time.monotonic() + WITHIN
    while not file.exists() or file.read_bytes().count(b"stamp") < count:
        if time.monotonic() > end or worker.process.poll() is not None:
            sys.exit(f"the worker has not run all tasks:\n{worker.log.read_text()}")
        time.sleep(0.05)
    times = [(float(sent), float(at)) for sent, at in notes(file, "stamp")]
    file.unlink()
    return times


def _rate(times: List[Tuple[float, float]]) -> float:
    """Returns tasks a second, without the first tenth: then the worker still starts."""
    starts = sorted(at for _, at in times)[len(times) // 10 :]
    return (len(starts) - 1) / (starts[-1] - starts[0])


def _cpu(process: int) -> float:
    """Returns the CPU seconds of a process and of its living descendants."""
    folder = Path(f"/proc/{process}")
    with suppress(FileNotFoundError, ProcessLookupError):
        user, system = (folder / "stat").read_text().rpartition(")")[2].split()[11:13]
        children = [int(child) for file in folder.glob("task/*/children") for child in file.read_text().split()]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK") + sum(map(_cpu, children))
    return 0.0


def start(program: Path, folder: Path, cleanup: ExitStack) -> Dict[str, Any]:
    """Starts the brokers. Returns the systems by their names."""
    server = Server(program, folder / "z4", "a")
    cleanup.callback(server.kill)
    redis_port, names_port, rabbit_port = free_port(), free_port(), free_port()
    redis = serve(
        cleanup, redis_port, ["redis-server", "--bind", "127.0.0.1", "--port", redis_port], folder / "redis.log"
    )
    # Otherwise RabbitMQ would start Erlang's name server itself, and leave it running.
    serve(cleanup, names_port, ["epmd", "-address", "127.0.0.1", "-port", names_port], folder / "epmd.log")
    rabbit = serve(
        cleanup,
        rabbit_port,
        [RABBITMQ],
        folder / "rabbitmq.log",
        HOME=str(folder),
        ERL_EPMD_PORT=str(names_port),
        RABBITMQ_NODENAME="speed@localhost",
        RABBITMQ_NODE_IP_ADDRESS="127.0.0.1",
        RABBITMQ_NODE_PORT=str(rabbit_port),
        RABBITMQ_DIST_PORT=str(free_port()),
        RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS="-kernel inet_dist_use_interface {127,0,0,1}",
        RABBITMQ_MNESIA_BASE=str(folder / "rabbitmq"),
        RABBITMQ_LOG_BASE=str(folder / "rabbitmq"),
        RABBITMQ_ENABLED_PLUGINS_FILE=str(folder / "plugins"),
    )
    amqp = f"amqp://127.0.0.1:{rabbit_port}"
    return {
        "Celery on z4": OnCelery(f"z4://{server.address}", server.process.pid),
        "Celery on RabbitMQ, confirms": OnCelery(amqp, rabbit, confirm_publish=True),
        "Celery on RabbitMQ, no confirms": OnCelery(amqp, rabbit),
        "Celery on Redis": OnCelery(f"redis://127.0.0.1:{redis_port}", redis),
        "z4's own worker": Own(server),
    }


def chord_seconds(url: str, file: Path, count: int) -> float:
    """Returns how long a chord takes from its first push to its result, with `url` as the broker and the backend."""
    settings = {"broker_url": url, "result_backend": url, "task_acks_late": True}
    worker = Worker(settings, file, "worker", "-c", "2", "--without-mingle", "--without-gossip")
    try:
        with Celery() as app:
            app.conf.update(settings)
            # The first one waits for the worker.
            for size in (20, count):
                began = time.time()
                result = chord([app.signature("echo", [number]) for number in range(size)], app.signature("echo"))()
                assert result.get(WITHIN) == list(range(size))
            return time.time() - began
    finally:
        worker.process.terminate()
        worker.process.wait(WITHIN)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=1000, help="how many tasks each measurement has")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", default="", help="measure only the systems whose names match this")
    options = parser.parse_args()
    program = Path(os.environ.get("Z4_BINARY") or REPOSITORY / "target/release/z4").resolve()
    rounds: Dict[str, List[List[float]]] = defaultdict(list)
    chords: Dict[str, List[float]] = {"Celery on z4": [], "Celery on Redis": []}
    with tempfile.TemporaryDirectory(prefix="z4-speed-") as folder, ExitStack() as cleanup:
        systems = start(program, Path(folder), cleanup)
        for number in range(options.rounds):
            for name in (name for name in systems if re.search(options.only, name)):
                print(f"round {number + 1}: {name}", file=sys.stderr)
                rounds[name].append(measure(systems[name], Path(folder) / "notes", options.tasks))
                if name in chords:
                    chords[name].append(chord_seconds(systems[name].url, Path(folder) / "chord", options.tasks))

    print(f"| | {' | '.join(COLUMNS)} |\n|---|{'--:|' * len(COLUMNS)}")
    for name, figures in rounds.items():
        medians = map(statistics.median, zip(*figures))
        print(f"| {name} | {' | '.join(f'{each:,.0f}' if each >= 100 else f'{each:.1f}' for each in medians)} |")
    print(f"\nMedians of {options.rounds} rounds of {options.tasks} tasks. CPU is for one task, end to end.")
    for name in (name for name in chords if name in rounds):
        print(f"A chord of {options.tasks}, with results, {name}: {statistics.median(chords[name]):.2f} s")


if __name__ == "__main__":
    main()
