"""Keeps several worker processes running for `z4-worker`, and restarts them when the code changes.

The supervisor never imports the user's code, and its workers are new interpreters rather than forks. So a reload sees
all changes, and gRPC works in each worker.

A worker stops when its standard input is closed. That also happens if the supervisor is killed. We do not pass signals
on, because Ctrl-C and systemd signal the workers too, and a second signal would end them in the middle of their tasks.
"""

from __future__ import annotations

import logging
import os
import signal
import subprocess
import threading
import time
from typing import Dict, List, Optional, Sequence

from z4 import _signals as signals

log = logging.getLogger("z4")

CANNOT_WORK = 78
"""A worker's exit code if starting it again would not help. This is EX_CONFIG of sysexits.h."""
POLL = 0.1
"""How often we look at the workers, in seconds."""
SCAN = 0.5
"""How often we look for changed files, in seconds."""
RESTART_AFTER = 1.0
"""The minimum number of seconds between two starts of a worker, so that a crash loop does not use up a core."""

_NOT_SOURCES = ("__pycache__", "node_modules", "site-packages")


def supervise(command: Sequence[str], processes: int, *, reload: bool) -> int:
    """Runs workers until a signal comes, or until one of them finds that it cannot work. Returns the exit code."""
    received: List[int] = []
    echo_until = 0.0

    def note_signal(number: int, _: object) -> None:
        nonlocal echo_until
        if echo_until <= time.monotonic():
            echo_until = time.monotonic() + signals.ECHO_MAX
            received.append(number)

    for number in signals.SIGNALS:
        signal.signal(number, note_signal)

    sources = _Sources() if reload else None
    workers = [_Worker(command) for _ in range(processes)]
    try:
        while not received:
            if sources and (changed := sources.changed()):
                log.info("%s has changed; restarting", changed)
                _stop(workers, received)
                workers = [_Worker(command) for _ in range(processes)]
                continue

            for worker in workers:
                worker.keep_running()
            # With --reload, the next change may repair the code.
            if not reload and any(worker.cannot_work for worker in workers):
                return CANNOT_WORK
            time.sleep(POLL)
        return 0 if _stop(workers, received) else 128 + received[-1]
    finally:
        _stop(workers, received)


def _stop(workers: Sequence[_Worker], received: Sequence[int]) -> bool:
    """Waits until the workers have finished their tasks. A second signal kills them, and then this returns False."""
    running = [worker.process for worker in workers if worker.process]
    for process in running:
        assert process.stdin, "it is a pipe"
        process.stdin.close()

    while any(process.poll() is None for process in running):
        if len(received) > 1:
            for process in running:
                process.kill()
                process.wait()
            return False
        time.sleep(POLL)
    return True


class _Worker:
    """One worker process, which is replaced if it crashes."""

    def __init__(self, command: Sequence[str]) -> None:
        self._command = command
        self._start_at = 0.0
        self._is_replacement = False
        self.process: Optional[subprocess.Popen[bytes]] = None
        self.cannot_work = False

    def keep_running(self) -> None:
        """Notices if the process has ended, and starts one when it is time."""
        if self.process and (code := self.process.poll()) is not None:
            assert self.process.stdin, "it is a pipe"
            self.process.stdin.close()
            # The code has worked before, so a replacement's failure is probably temporary, such as a database outage.
            self.cannot_work = code == CANNOT_WORK and not self._is_replacement
            self._is_replacement = True
            if not self.cannot_work:
                log.warning("worker %d exited with code %d; starting a replacement", self.process.pid, code)
            self.process = None

        if not self.process and not self.cannot_work and time.monotonic() >= self._start_at:
            self._start_at = time.monotonic() + RESTART_AFTER
            self.process = subprocess.Popen(self._command, stdin=subprocess.PIPE)


class _Sources:
    """The Python files below the working directory. Polling also works on the shared folders of containers."""

    def __init__(self) -> None:
        self._times = self._scan()

    def changed(self) -> Optional[str]:
        """Returns a file that was changed, added or removed since the last call."""
        if time.monotonic() < self._scan_at:
            return None
        before, self._times = self._times, self._scan()
        return min((path for path, _ in before.items() ^ self._times.items()), default=None)

    def _scan(self) -> Dict[str, int]:
        times = {}
        for folder, folders, files in os.walk("."):
            folders[:] = [name for name in folders if not name.startswith(".") and name not in _NOT_SOURCES]
            for path in (os.path.join(folder, name) for name in files if name.endswith(".py")):
                try:
                    times[os.path.normpath(path)] = os.stat(path).st_mtime_ns
                except OSError:  # An editor has just replaced it.
                    continue
        self._scan_at = time.monotonic() + SCAN
        return times


def stop_with_parent() -> None:
    """In a worker: stops it in good order when the supervisor closes its standard input, or dies."""
    # The children of tasks must neither wait on the pipe nor keep it open.
    pipe = os.dup(0)
    with open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), 0)

    def wait() -> None:
        os.read(pipe, 1)
        signals.stop_or_exit()

    threading.Thread(target=wait, name="z4-supervised", daemon=True).start()
