"""Runs workers for tests: as processes of `worker.py`, or in a thread with either client."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import Future
from pathlib import Path
from typing import Any, Callable, Iterator, List, Tuple

import pytest
from servers import WITHIN

from z4 import AsyncClient, Client, Counts, Task

both_clients = pytest.mark.parametrize("kind", ["threads", "asyncio"])


class Workers:
    """Worker processes with one log. Each leads a process group, and all of these are killed at the end."""

    def __init__(self, folder: Path, queue: str) -> None:
        self._folder, self._queue = folder, queue
        self._started: List[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Workers:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._started:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def start(self, address: str, kind: str, **options: Any) -> subprocess.Popen[bytes]:
        """Starts a worker."""
        command = [Path(__file__).with_name("worker.py"), address, self._queue, kind, json.dumps(options), self._folder]
        self._started.append(subprocess.Popen([sys.executable, *command], start_new_session=True))
        return self._started[-1]

    def log(self, what: str) -> List[Tuple[str, int]]:
        """Returns the task and the process of each `begin`, `end`, `child` or `discovered` so far."""
        path = self._folder / "log"
        lines = [line.split() for line in path.read_text().split("\n")[:-1]] if path.exists() else []
        return [(id, int(process)) for said, id, process in lines if said == what]

    def begun(self) -> List[str]:
        """Returns the id of the task for each time that one has begun."""
        return [id for id, _ in self.log("begin")]

    def open_gate(self) -> None:
        """Lets the tasks with the payload `gate` end."""
        (self._folder / "gate").touch()


@contextlib.contextmanager
def consuming(
    address: str, kind: str, queues: Any, function: Callable[[Task], Any], **options: Any
) -> Iterator[Callable[[], Counts]]:
    """Runs a consumer in the background, and gives a function that stops it and returns its counts.

    With asyncio, an ordinary function runs in the event loop.
    """
    ended: Future[List[Counts]] = Future()
    started: Future[Any] = Future()

    async def call(task: Task) -> Any:
        return function(task)

    async def main() -> List[Counts]:
        async with AsyncClient(address) as client:
            client.consumer(queues, **options)(function if asyncio.iscoroutinefunction(function) else call)
            started.set_result(client.start())
            return await started.result().wait()

    def run() -> None:
        try:
            if kind == "asyncio":
                ended.set_result(asyncio.run(main()))
                return
            with Client(address) as client:
                client.consumer(queues, **options)(function)
                started.set_result(client.start())
                ended.set_result(started.result().wait())
        except BaseException as error:
            ended.set_exception(error)

    def stop() -> Counts:
        started.result(WITHIN).stop()
        return ended.result(WITHIN)[0]

    threading.Thread(target=run, daemon=True).start()
    try:
        yield stop
    finally:
        stop()
