"""The ways in which a function can run things at once, and in which a worker and its children can end."""

import os
import signal
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any, List, Tuple
from unittest.mock import MagicMock

import pytest
from servers import WITHIN, Server, until
from test_security import Secured
from workers import Workers, both_clients, consuming

from z4 import Client, NewTask, _forking, _signals
from z4._streams import Stream

WAYS = [
    "pool fork",
    "pool spawn",
    "pool forkserver",
    "brief_pools",
    "executor fork",
    "executor spawn",
    "process",
    "fork return",
    "fork exit",
    "fork raise",
    "threads",
    "loop_in_thread",
    "command",
]
"""Each of these pushes two tasks."""


def left(client: Client, queue: str) -> List[Tuple[str, int]]:
    return [(task.state, task.failures) for task in client.tasks(queue)]


@both_clients
def test_functions_can_run_things_at_once_and_push_from_there(
    client: Client, server: Server, queue: str, tmp_path: Path, kind: str
) -> None:
    ids = client.push_many(queue, [NewTask(way, max_attempts=1) for way in WAYS])
    with Workers(tmp_path, queue) as workers:
        worker = workers.start(server.address, kind, concurrency=1, total=len(WAYS))
        for id, way in zip(ids, WAYS):
            until(lambda: id in workers.begun(), f"the end of the task before {way}")  # noqa: B023
        assert worker.wait(WITHIN) == 0
    assert [(task.text, task.last_error) for task in client.tasks(queue)] == []
    assert sorted(task.text for task in client.tasks(f"{queue}/children")) == sorted(ids * 2)


def test_copied_greenlets_do_not_end_a_child(client: Client, server: Server, queue: str, tmp_path: Path) -> None:
    client.push(queue, "slow_child", max_attempts=1)
    with Workers(tmp_path, queue) as workers:
        assert workers.start(server.address, "gevent", total=1).wait(WITHIN) == 0
    assert (left(client, queue), len(left(client, f"{queue}/children"))) == ([], 1)


@pytest.mark.parametrize("kind", ["forked", "forked-asyncio", "gevent"])
def test_a_whole_worker_runs_where_grpc_cannot(
    client: Client, server: Server, queue: str, tmp_path: Path, kind: str
) -> None:
    client.push_many(queue, ["push"] * 50 + ["nothing" + " " * 900_000] * 20)
    with Workers(tmp_path, queue) as workers:
        assert workers.start(server.address, kind, total=70).wait(WITHIN) == 0
    assert (left(client, queue), len(left(client, f"{queue}/children"))) == ([], 50)


CHILD = """
import os, sys, z4

url, plain = sys.argv[1:]
client = z4.Client(url)
client.push("mail/a", "parent")
if child := os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))

large = os.urandom(1 << 20)
assert client.get(client.push("mail/a", large, key="k")).payload == large
for call in (
    lambda: client.push("mail/a", "again", key="k"),
    lambda: client.push("other", "x"),
    lambda: z4.Client(url, token="z4token_wrong").push("mail/a", "x"),
    lambda: z4.Client("127.0.0.1:1", timeout=0.1).push("mail/a", "x"),
    lambda: z4.Client(plain, token="z4token_any").push("mail/a", "x"),
    lambda: z4.Client(url.split("?")[0]).push("mail/a", "x"),
):
    try:
        call()
    except z4.Error as error:
        print(type(error).__name__, error.reason)
"""


def test_a_forked_child_has_tls_and_the_same_errors(program: Path, server: Server, tmp_path: Path) -> None:
    secured = Secured(program, tmp_path)
    try:
        command = [sys.executable, "-c", CHILD, secured.url("shop", "admin"), server.address]
        done = subprocess.run(command, capture_output=True, text=True, timeout=WITHIN, check=False)
    finally:
        secured.kill()
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines() == [
        "AlreadyExists KEY_TAKEN",
        "Denied PERMISSION_DENIED",
        "Unauthenticated LOGIN_FAILED",
        "TryAgain UNREACHABLE",
        "Untrusted UNTRUSTED",
        "Untrusted UNTRUSTED",
    ]


@both_clients
def test_ctrl_c_lets_running_tasks_finish(
    client: Client, server: Server, queue: str, tmp_path: Path, kind: str
) -> None:
    client.push_many(queue, ["gate", "gate"])
    with Workers(tmp_path, queue) as workers:
        worker = workers.start(server.address, kind, concurrency=1)
        until(workers.begun, "a task begun")
        worker.send_signal(signal.SIGINT)
        until(lambda: client.consumers(queue)[0].draining, "a worker that stops")
        workers.open_gate()
        assert worker.wait(WITHIN) == 0
    assert left(client, queue) == [("due", 0)]


@both_clients
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_second_signal_ends_the_worker_and_is_not_the_fault_of_its_task(
    client: Client, server: Server, queue: str, tmp_path: Path, kind: str, number: int
) -> None:
    client.create_queue(queue, takeover_delay=2)
    id = client.push(queue, "gate", max_attempts=1)
    with Workers(tmp_path, queue) as workers:
        worker = workers.start(server.address, kind)
        until(workers.begun, "the task begun")
        etag = client.get(id).etag
        worker.send_signal(number)
        until(lambda: client.consumers(queue)[0].draining and client.get(id).etag != etag, "a worker that stops")
        worker.send_signal(number)
        until(lambda: left(client, queue) != [("leased", 0)], "the end of the lease")
        workers.open_gate()  # asyncio waits for its threads.
        assert worker.wait(WITHIN) != 0
    assert left(client, queue) == [("due", 0)]


@pytest.mark.parametrize(
    "patch", ["from gevent.monkey import patch_all as p", "from eventlet import monkey_patch as p"]
)
def test_a_signal_stops_the_main_greenlet_but_not_a_thread(patch: str) -> None:
    program = f"""{patch}; p()
import signal, threading
from z4 import _signals

def in_thread():
    with _signals.calling(print):
        print(signal.getsignal(signal.SIGTERM) is signal.SIG_DFL)

thread = threading.Thread(target=in_thread)
thread.start()
thread.join()
with _signals.calling(lambda: print("stop")):
    signal.raise_signal(signal.SIGTERM)
"""
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=WITHIN, check=False)
    assert (ran.returncode, ran.stdout.split()) == (0, ["True", "stop"]), ran.stderr


def test_the_echo_of_a_signal_is_not_a_second_signal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_signals, "ECHO_MAX", WITHIN)
    heard = []
    before = signal.signal(signal.SIGTERM, lambda *_: heard.append("exit"))
    try:
        with _signals.calling(lambda: heard.append("stop")):
            signal.raise_signal(signal.SIGTERM)
            signal.raise_signal(signal.SIGTERM)
            monkeypatch.setattr(_signals, "ECHO_MAX", 0)
            assert heard == ["stop"]
            signal.raise_signal(signal.SIGTERM)
    finally:
        signal.signal(signal.SIGTERM, before)
    assert heard == ["stop", "exit"]


@both_clients
def test_a_signal_to_the_whole_group_is_not_the_fault_of_a_task(
    client: Client, server: Server, queue: str, tmp_path: Path, kind: str
) -> None:
    client.push(queue, "long_command", max_attempts=1)
    with Workers(tmp_path, queue) as workers:
        worker = workers.start(server.address, kind)
        until(lambda: workers.log("child"), "the command begun")
        os.killpg(worker.pid, signal.SIGTERM)
        assert worker.wait(WITHIN) == 0
    assert left(client, queue) == [("due", 0)]


@both_clients
def test_children_do_not_keep_the_leases_of_a_killed_worker(
    client: Client, server: Server, queue: str, tmp_path: Path, kind: str
) -> None:
    client.create_queue(queue, takeover_delay=2)
    client.push(queue, "long_child")
    with Workers(tmp_path, queue) as workers:
        worker = workers.start(server.address, kind, lease=3600)
        until(lambda: workers.log("child"), "the child begun")
        worker.kill()
        until(lambda: left(client, queue) == [("due", 0)], "the task back in its queue")
        os.kill(workers.log("child")[0][1], 0)


def test_a_program_that_ends_gives_back_its_tasks(client: Client, server: Server, queue: str, tmp_path: Path) -> None:
    client.push(queue, "gate", max_attempts=1)
    with Workers(tmp_path, queue) as workers:
        assert workers.start(server.address, "leave-early").wait(WITHIN) == 0
    until(lambda: left(client, queue) != [("leased", 0)], "the end of the lease")
    assert left(client, queue) == [("due", 0)]


def test_a_worker_goes_on_if_threads_cannot_be_started(
    client: Client, server: Server, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.push_many(queue, [NewTask(number, max_attempts=1) for number in range(20)])
    start, refusals = threading.Thread.start, {"z4-stream": [1], "z4-task": [1, 0, *[1] * 1000]}

    def start_some(thread: Any) -> None:
        if refusals.get(thread.name) and refusals[thread.name].pop(0):
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_some)
    with consuming(server.address, "threads", queue, lambda _: None):
        until(lambda: not left(client, queue), "all tasks done")


def run_script(script: str, *arguments: str) -> None:
    subprocess.run([sys.executable, "-c", script, *arguments], timeout=WITHIN, check=True)


FORK_WHILE_GRPC_STARTS = """
import grpc, os, signal, sys, threading, z4

def start_for_ever(*_):
    starting.set()
    threading.Event().wait()

client, starting = z4.Client(sys.argv[1]), threading.Event()
grpc.insecure_channel = start_for_ever
threading.Thread(target=client.push, args=("first-call", "parent"), daemon=True).start()
starting.wait()
if child := os.fork():
    os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))

signal.alarm(60)
client.push("first-call", "child")
os._exit(0)
"""


def test_a_child_works_if_it_was_forked_while_another_thread_started_grpc(server: Server) -> None:
    run_script(FORK_WHILE_GRPC_STARTS, server.address)


LAZY_IMPORTS = """
import os, sys, z4

client, before = z4.Client(sys.argv[1]), set(sys.modules)
client._cluster._channels.avoids_grpc = True
client.push("lazy-imports", "x")
z4._forking.keep_for_ever(client)
assert set(sys.modules) == before, set(sys.modules) - before
"""


def test_the_code_that_a_child_runs_imports_nothing(server: Server) -> None:
    """A child hangs on an import that another thread of its parent had begun."""
    run_script(LAZY_IMPORTS, server.address)


LATE_DISCOVERY = """
import os
from z4._endpoints import Endpoints

endpoints, (learned, tell) = Endpoints(["a:1"]), os.pipe()
if child := os.fork():
    endpoints.met([("z4-cluster", "ours")])
    endpoints.learn(["a:1", "b:1"])
    # An incomplete answer must not take a host away from the child.
    endpoints.learn(["a:1", ""])
    os.write(tell, b".")
    os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))

os.read(learned, 1)
assert (endpoints.address(), endpoints.metadata) == ("a:1", (("z4-cluster", "ours"),))
endpoints.failed("a:1")
assert endpoints.address() == "b:1"
"""


def test_an_idle_child_gets_the_cluster_and_the_hosts_that_its_parent_discovered_after_the_fork() -> None:
    run_script(LATE_DISCOVERY)


def test_a_child_finds_the_lock_of_a_connection_released() -> None:
    script = """
import os, signal
from z4._forking import ThreadLock
lock = ThreadLock()
lock.__enter__()
if os.fork() == 0:
    signal.alarm(60)
    with lock:
        os._exit(0)
assert os.wait()[1] == 0
"""
    subprocess.run([sys.executable, "-c", script], check=True)


def test_a_child_does_not_open_the_stream_of_its_parent(monkeypatch: pytest.MonkeyPatch) -> None:
    def fork_during_the_search(_: object) -> Tuple[str, None]:
        monkeypatch.setattr(_forking, "depth", _forking.depth + 1)
        return "no port", None

    cluster, has_ended = MagicMock(run=fork_during_the_search), threading.Event()
    Stream(cluster, lambda *_: has_ended.set())
    assert has_ended.wait(WITHIN)
    cluster.transport().stream_stream().assert_not_called()
