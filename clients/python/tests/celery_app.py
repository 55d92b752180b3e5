"""The Celery application of the tests, and a way to start workers for it.

A worker gets its settings as JSON in the variable `SETTINGS`. Tasks tell what they do by lines in the file `NOTES`.
This module does not import z4, as a user's application would not.
"""

from __future__ import annotations

import ctypes
import json
import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Dict, List

from celery import Celery, group, shared_task, signals
from celery.exceptions import Reject
from celery.worker.control import control_command

START_SECONDS = 180

app = Celery("celery_app", set_as_current="SETTINGS" in os.environ)
app.conf.update(json.loads(os.environ.get("SETTINGS", "{}")))


def note(*words: object) -> None:
    """Adds a line to the notes, in one write."""
    file = os.open(os.environ["NOTES"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(file, f"{' '.join(map(str, words))}\n".encode())
    os.close(file)


def notes(file: Path, first: str) -> List[List[str]]:
    """Returns the other words of the lines that begin with a word."""
    lines = file.read_text().split("\n")[:-1] if file.exists() else []
    return [words[1:] for words in map(str.split, lines) if words[0] == first]


@signals.worker_ready.connect
def ready(**_: Any) -> None:
    note("ready", os.getpid())


@control_command()
def lose_connection(state: Any) -> None:
    """Makes the event loop fail, as a call does if the cluster is down for long."""

    def fail() -> None:
        raise state.consumer.connection_errors[-1]("the cluster is down")

    state.consumer.hub.call_soon(fail)


@control_command()
def note_after(state: Any, seconds: float) -> None:
    """Adds a note when the worker's timers have run for so long."""
    state.consumer.timer.call_after(seconds, note, ("later", seconds))


@control_command()
def add_task(state: Any, task_name: str) -> None:
    """Registers another task, as `pool_restart` does for new modules."""
    state.app.task(name=task_name, lazy=False)(echo.run)
    state.consumer.update_strategies()


@shared_task(name="add")
def add(a: Any, b: Any = 0) -> Any:
    return a + b


@shared_task(name="echo")
def echo(value: Any) -> Any:
    return value


@shared_task(name="mark")
def mark(name: str) -> None:
    note("mark", name, time.time())


@shared_task(name="fail")
def fail() -> None:
    raise KeyError("no such thing")


@shared_task(name="large")
def large(size: int) -> str:
    return "x" * size


@shared_task(name="hold", bind=True)
def hold(self: Any, name: str) -> str:
    """Runs until there is a file with this name beside the notes."""
    self.update_state(state="HOLDING")
    note("hold", name)
    _wait_for(name)
    return name


def _wait_for(name: str) -> None:
    while not Path(os.environ["NOTES"]).with_name(name).exists():
        time.sleep(0.02)


@shared_task(name="hold_and_retry", bind=True)
def hold_and_retry(self: Any, name: str) -> int:
    if not self.request.retries:
        note("hold", name)
        _wait_for(name)
        raise self.retry(countdown=0)
    return self.request.retries


@shared_task(name="report_for_ever", bind=True)
def report_for_ever(self: Any) -> None:
    """Reports its state until a time limit ends it. The pause only keeps it from flooding the server."""
    while True:
        self.update_state(state="BUSY")
        time.sleep(0.05)


@shared_task(name="block")
def block(seconds: int) -> None:
    """Sleeps where gevent does not see it, as the driver of a database does."""
    note("block", seconds)
    ctypes.CDLL(None).sleep(seconds)


@shared_task(name="need")
def need(name: str) -> str:
    """Fails unless there is a file with this name beside the notes."""
    return Path(os.environ["NOTES"]).with_name(name).read_text()


@shared_task(name="leave")
def leave() -> None:
    sys.exit(1)


@shared_task(name="complain")
def complain(request: Any, error: BaseException, _traceback: Any) -> None:
    note("complain", type(error).__name__, request.id)


@shared_task(name="unreachable", autoretry_for=(ConnectionError,), max_retries=2, default_retry_delay=0)
def unreachable() -> None:
    raise ConnectionError("no route")


@shared_task(name="flaky", bind=True)
def flaky(self: Any) -> int:
    if self.request.retries < 2:
        raise self.retry(countdown=0.1)
    return self.request.retries


@shared_task(name="log_in", bind=True)
def log_in(self: Any, password: str) -> str:
    """Retries twice, and returns the arguments as Celery would log them."""
    if self.request.retries < 2:
        raise self.retry(exc=PermissionError(password), countdown=0)
    return self.request.argsrepr


@shared_task(name="hand_over", bind=True)
def hand_over(self: Any, password: str, way: str) -> Any:
    step = self.app.signature("echo", [password], immutable=True)
    return self.replace({"task": step, "chain": step.clone() | step.clone(), "group": group(step, step.clone())}[way])


@shared_task(name="reject", bind=True)
def reject(self: Any, requeue: bool) -> str:
    if not self.request.delivery_info["redelivered"]:
        raise Reject("not now", requeue=requeue)
    return "again"


@shared_task(name="crash", bind=True)
def crash(self: Any) -> str:
    if not self.request.delivery_info["redelivered"]:
        os.kill(os.getpid(), signal.SIGKILL)
    return "again"


@shared_task(name="out_of_memory")
def out_of_memory() -> None:
    raise MemoryError


@shared_task(name="throws_a_list", throws=[KeyError])
def throws_a_list() -> None:
    raise KeyError


@shared_task(name="hang_with_hook", on_retry=lambda *arguments: arguments[-1].traceback)
def hang_with_hook() -> None:
    _wait_for("never")


@shared_task(name="kill_worker")
def kill_worker() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


@shared_task(name="kill_all_processes")
def kill_all_processes() -> None:
    os.killpg(0, signal.SIGKILL)


@signals.before_task_publish.connect
def crash_before_callback(headers: Dict[str, Any], **_: Any) -> None:
    """Kills the process that first tries to send a task with this header."""
    if headers.get("crash_sender") and "NOTES" in os.environ and not notes(Path(os.environ["NOTES"]), "crashed"):
        note("crashed", os.getpid())
        os.kill(os.getpid(), signal.SIGKILL)


@shared_task(name="count_down")
def count_down(left: int) -> None:
    """Pushes the next task. It also uses gRPC by itself, as the libraries of many clouds do."""
    import grpc  # noqa: PLC0415

    with grpc.insecure_channel(app.conf.broker_url.removeprefix("z4://")) as channel:
        channel.unary_unary("/z4.v1.Admin/Info")(b"", timeout=30)
    note("count_down", left, os.getpid())
    if left:
        count_down.delay(left - 1)


@shared_task(name="recruit", bind=True)
def recruit(self: Any) -> int:
    self.add_to_chord(echo.s(2))
    return 1


@shared_task(name="work", ignore_result=True)
def work(number: int, seconds: float) -> None:
    note("begin", number, os.getpgrp(), time.time())
    time.sleep(seconds)
    note("end", number, os.getpgrp(), time.time())


@shared_task(name="stamp", ignore_result=True)
def stamp(sent: float) -> None:
    note("stamp", sent, time.time())


class Program:
    """A program with its children. Its output goes into a file."""

    def __init__(self, command: List[Any], log: Path, **variables: str) -> None:
        self.log = log
        with open(log, "ab") as file:
            self.process = subprocess.Popen(
                list(map(str, command)),
                cwd=log.parent,
                env={**os.environ, **variables},
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                # Not a session: Linux shares the CPU between sessions, which would favour those that have their own.
                process_group=0,
            )

    def kill(self) -> None:
        """Ends all its processes without giving them time for anything."""
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


class Worker(Program):
    """A process of `celery worker`. It writes into the file `notes`."""

    def __init__(self, settings: Dict[str, Any], notes: Path, name: str, *arguments: str) -> None:
        self.name, self._notes = f"{name}@test", notes
        command = [sys.executable, "-m", "celery", "-A", "celery_app", "worker", "-n", self.name, *arguments]
        variables = {"SETTINGS": json.dumps(settings), "NOTES": str(notes), "PYTHONPATH": str(Path(__file__).parent)}
        super().__init__(command, notes.with_name(f"{name}.log"), **variables)

    def is_ready(self) -> bool:
        """Returns whether it takes tasks. Fails if it has ended."""
        assert self.process.poll() is None, self.log.read_text()
        return [str(self.process.pid)] in notes(self._notes, "ready")


def free_port() -> int:
    """Returns a port for a program that cannot choose one."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def serve(cleanup: ExitStack, port: int, command: List[Any], log: Path, **variables: str) -> int:
    """Starts a server, and polls until its port is open. Returns its process."""
    server = Program(command, log, **variables)
    cleanup.callback(server.kill)
    end = time.monotonic() + START_SECONDS
    while time.monotonic() < end and server.process.poll() is None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return server.process.pid
        time.sleep(0.1)
    sys.exit(f"{command[0]} does not start:\n{log.read_text()}")
