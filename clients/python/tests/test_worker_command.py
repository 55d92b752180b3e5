"""The command `z4-worker`, as real processes."""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Callable, Iterator, List

import pytest
from servers import WITHIN, Server, until

from z4 import Client

MODULE = """
import os, z4

app = z4.App(os.environ["QUEUE"])

@app.task
def version() -> int:
    return 1

@app.task
def hold() -> None:
    task = z4.current_task()
    task.progress(str(os.getpid()))
    task.wait_for_stop()
"""

Start = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def start(server: Server, queue: str, tmp_path: Path) -> Iterator[Start]:
    started: List[subprocess.Popen[str]] = []
    (tmp_path / "shop.py").write_text(MODULE)
    env = {**os.environ, "Z4_URL": server.address, "QUEUE": queue, "PYTHONDONTWRITEBYTECODE": "1"}

    def start(*arguments: str) -> "subprocess.Popen[str]":
        command = [Path(sys.executable).with_name("z4-worker"), *arguments]
        with open(tmp_path / "log", "a") as log:
            started.append(subprocess.Popen(command, cwd=tmp_path, env=env, stderr=log, start_new_session=True))
        return started[-1]

    yield start
    for process in started:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@pytest.fixture
def queue(request: pytest.FixtureRequest) -> str:
    return str(request.node.name).replace("[", "-").rstrip("]")


def log_of(folder: Path) -> str:
    return (folder / "log").read_text()


def held_by(client: Client, queue: str) -> List[int]:
    return [int(task.progress) for task in client.tasks(queue, "leased") if task.progress]


@pytest.mark.parametrize("how", ["terminate", "ctrl-c", "kill"])
def test_all_processes_finish_their_tasks_at_a_stop(start: Start, client: Client, queue: str, how: str) -> None:
    ids = [client.push(queue, {}, type="hold", keep=60) for _ in range(2)]
    supervisor = start("shop", "--processes", "2", "--concurrency", "1")
    until(lambda: len(set(held_by(client, queue))) == 2, "a task in each process")

    if how == "ctrl-c":
        os.killpg(supervisor.pid, signal.SIGINT)
    else:
        getattr(supervisor, how)()

    assert supervisor.wait(WITHIN) == (-signal.SIGKILL if how == "kill" else 0)
    for id in ids:
        client.wait(id, WITHIN)
        assert client.get(id).deliveries == 1


def test_a_process_that_crashes_is_replaced(start: Start, client: Client, queue: str, tmp_path: Path) -> None:
    client.push(queue, {}, type="hold")
    start("shop.py", "--reload")
    until(lambda: held_by(client, queue), "the task")

    os.kill(held_by(client, queue)[0], signal.SIGKILL)
    until(lambda: log_of(tmp_path).count(f"starting {queue}") == 2, "another process")
    assert client.push_and_wait(queue, {}, type="version", timeout=WITHIN).json() == 1


def test_reload_survives_broken_code(start: Start, client: Client, queue: str, tmp_path: Path) -> None:
    def version() -> int:
        return int(client.push_and_wait(queue, {}, type="version", timeout=WITHIN).json())

    start("shop:app", "--reload")
    assert version() == 1

    (tmp_path / "shop.py").write_text("def broken(")
    until(lambda: "SyntaxError" in log_of(tmp_path), "the traceback")
    (tmp_path / "shop.py").write_text(MODULE.replace("return 1", "return 2"))
    assert version() == 2


def test_it_runs_the_consumers_of_a_client(start: Start, client: Client, queue: str, tmp_path: Path) -> None:
    lines = ["import z4", "client = z4.AsyncClient()", f"@client.consumer({queue!r})", "async def work(_): return 7"]
    (tmp_path / "plain.py").write_text("\n".join(lines))
    worker = start("plain")

    assert client.push_and_wait(queue, "", timeout=WITHIN).json() == 7
    worker.terminate()
    assert worker.wait(WITHIN) == 0


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["shopp", "-p", "2"], "cannot find the module shopp"),
        (["json"], "json has no z4.App"),
        (["shop:os"], "shop:os is not a z4.App"),
        (["shop", "-q", "other"], "has tasks in"),
        (["green", "-p", "2"], "patches the standard library"),
    ],
    ids=["module", "app", "name", "queue", "gevent"],
)
def test_a_worker_that_cannot_work_ends(start: Start, tmp_path: Path, arguments: List[str], message: str) -> None:
    (tmp_path / "green.py").write_text("from gevent import monkey\nmonkey.patch_all()\nfrom shop import app")
    assert start(*arguments).wait(WITHIN) == 78
    assert message in log_of(tmp_path)


def test_a_replacement_that_fails_to_start_is_retried(start: Start, client: Client, queue: str, tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(MODULE + "if os.path.exists('down'):\n    raise ConnectionError")
    client.push(queue, {}, type="hold")
    supervisor = start("shop", "-p", "2")
    until(lambda: held_by(client, queue) and log_of(tmp_path).count("starting test") == 2, "both processes")

    (tmp_path / "down").touch()
    os.kill(held_by(client, queue)[0], signal.SIGKILL)
    until(lambda: supervisor.poll() or log_of(tmp_path).count("\nConnectionError") >= 2, "a second try")
    assert supervisor.poll() is None


def test_a_thread_that_hangs_does_not_outlive_it(start: Start, client: Client, queue: str, tmp_path: Path) -> None:
    hang = "import asyncio, time\n@app.task\nasync def hang():\n    z4.current_task().progress('1')\n"
    (tmp_path / "shop.py").write_text(MODULE + hang + "    await asyncio.to_thread(time.sleep, 3600)")
    client.push(queue, {}, type="hang")
    worker = start("shop", "--drain-timeout", "0")
    until(lambda: held_by(client, queue), "the task")

    worker.terminate()
    assert worker.wait(WITHIN) == 0
