"""Compares the rates of single pushes to z4 and to Redis. Start it with `run`, which prepares the programs.

Each program has 32 callers in one process. A caller pushes 200 bytes, waits for the answer, and pushes again. Both
servers sync before they answer: z4 is one host with default settings, and Redis gets LPUSH with `appendfsync always`.
Each run has a new server, and the two take turns, so their ratio can be trusted more than their rates. The data goes to
$TMPDIR, which should be on a real disk. The exit code is 1 if a client misses the goal.

A program gets the arguments `z4|redis PORT CALLERS PAYLOAD_BYTES WARM_UP_MS MEASURED_MS`, and prints its rate.
"""

import contextlib
import json
import socket
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Dict, Iterator, List

ROUNDS = 3
LOAD = {"callers": 32, "payload_bytes": 200, "warm_up_ms": 700, "measured_ms": 1500}
GOAL = 0.8
HERE = Path(__file__).resolve().parent


@contextlib.contextmanager
def running(command: List[str]) -> Iterator[Iterator[str]]:
    """Runs a server in a new folder, and yields the lines that it prints."""
    with tempfile.TemporaryDirectory(prefix="z4-push-bench-") as folder:
        server = subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        try:
            yield server.stdout
        finally:
            server.kill()
            server.wait()


@contextlib.contextmanager
def z4_server(program: str) -> Iterator[int]:
    ports = [f"--{name}-port=0" for name in ("service", "peer", "sql", "metrics")]
    with running([program, "server", "--peer-id=a", "--bootstrap-cluster", "--print-ports", *ports]) as out:
        yield json.loads(next(out))["service_port"]


@contextlib.contextmanager
def redis_server() -> Iterator[int]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]

    durability = ["--appendonly", "yes", "--appendfsync", "always", "--save", "", "--auto-aof-rewrite-percentage", "0"]
    with running(["redis-server", "--bind", "127.0.0.1", "--port", str(port), *durability]) as out:
        next(line for line in out if "Ready to accept connections" in line)
        yield port


def compare(client: str, command: List[str], z4: str) -> float:
    """Prints the rates of one client, and returns the median of their ratios."""
    rates: Dict[str, List[float]] = {"z4": [], "redis": []}
    for name in [*rates] * ROUNDS:
        with z4_server(z4) if name == "z4" else redis_server() as port:
            arguments = [name, str(port), *map(str, LOAD.values())]
            rates[name].append(float(subprocess.check_output([*command, *arguments], timeout=60)))

    ours, theirs = map(statistics.median, rates.values())
    ratios = sorted(a / b for a, b in zip(*rates.values()))
    ratio = statistics.median(ratios)
    print(f"{client:8}{ours:9.0f}{theirs:9.0f}{ratio:7.2f}  ({ratios[0]:.2f} to {ratios[-1]:.2f})", flush=True)
    return ratio


def main(z4: str, programs: str, *clients: str) -> int:
    commands = {
        "rust": [f"{programs}/rust"],
        "python": [sys.executable, f"{HERE}/push.py", "threads"],
        "asyncio": [sys.executable, f"{HERE}/push.py", "asyncio"],
        "node": ["node", f"{HERE}/push.mts"],
        "go": [f"{programs}/go"],
    }
    print(f"pushes a second with {LOAD['callers']} callers (medians of {ROUNDS}); the goal is a ratio of {GOAL}")
    print(f"{'client':8}{'z4':>9}{'Redis':>9}{'ratio':>7}", flush=True)
    ratios = [compare(client, commands[client], z4) for client in clients]
    return int(min(ratios) < GOAL)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
