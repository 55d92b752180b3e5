"""A worker for the tests that need a process of their own. See `workers.py`.

Arguments: address, queue, kind, the options of the consumer as JSON, and a folder. The payload of a task names one of
the functions below, and its arguments. The file `log` in the folder gets a line when a task begins and when it ends.
"""

import sys

if sys.argv[3:4] == ["gevent"]:
    from gevent import monkey

    monkey.patch_all()

import asyncio
import json
import multiprocessing
import os
import subprocess
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path
from typing import Any, Callable

import z4
from z4 import _signals

ADDRESS, QUEUE, KIND, OPTIONS, FOLDER = sys.argv[1:]
client = z4.Client(ADDRESS)
# A test sends its second signal sooner than a person would.
_signals.ECHO_MAX = 0


def note(what: str, task: z4.Task) -> None:
    with open(Path(FOLDER, "log"), "a") as log:
        log.write(f"{what} {task.id} {os.getpid()}\n")


def nothing(_: z4.Task) -> None:
    pass


def crash(_: z4.Task) -> None:
    os._exit(9)


def gate(_: z4.Task) -> None:
    """Waits until the test opens the gate."""
    while not Path(FOLDER, "gate").exists():
        time.sleep(0.02)


def gate_after_discovery(task: z4.Task, hosts: str) -> None:
    """Logs when the worker knows all hosts. It asks for them in the background, so a task can begin earlier."""
    while client._cluster.endpoints.count() < int(hosts):
        time.sleep(0.02)
    note("discovered", task)
    gate(task)


def push(task: z4.Task) -> str:
    """Uses the client that the worker has made, perhaps in a child."""
    return client.push(f"{QUEUE}/children", task.id)


def push_with_asyncio(task: z4.Task) -> None:
    async def main() -> None:
        async with z4.AsyncClient(ADDRESS) as own:
            await asyncio.gather(*(own.push(f"{QUEUE}/children", task.id) for _ in range(2)))

    asyncio.run(main())


def pool(task: z4.Task, method: str) -> None:
    with multiprocessing.get_context(method).Pool(2) as children:
        children.map(push, [task, task])


def brief_pools(task: z4.Task) -> None:
    """The children get SIGTERM in their first moments."""
    for _ in range(10):
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(600,))
        child.start()
        child.terminate()
        child.join()
    threads(task)


def executor(task: z4.Task, method: str) -> None:
    with ProcessPoolExecutor(2, multiprocessing.get_context(method)) as children:
        list(children.map(push, [task, task]))


def process(task: z4.Task) -> None:
    child = multiprocessing.get_context("fork").Process(target=push_with_asyncio, args=(task,))
    child.start()
    child.join()
    assert child.exitcode == 0


def slow_child(task: z4.Task) -> None:
    """The sleep is the child's work. It outlasts the main greenlet's poll, so that greenlet runs in the child too."""
    child = multiprocessing.get_context("fork").Process(target=lambda: (time.sleep(0.5), push(task)))
    child.start()
    child.join()


def fork(task: z4.Task, how: str) -> None:
    """The child comes back from this function, which must not make it a second worker."""
    child = os.fork()
    push(task)
    if child:
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == {"return": 0, "exit": 3, "raise": 1}[how]
    elif how == "exit":
        sys.exit(3)
    elif how == "raise":
        raise ValueError("in the child")


def threads(task: z4.Task) -> None:
    with ThreadPoolExecutor(2) as helpers:
        list(helpers.map(push, [task, task]))


def loop_in_thread(task: z4.Task) -> None:
    with ThreadPoolExecutor(1) as helper:
        helper.submit(push_with_asyncio, task).result()


def command(task: z4.Task) -> None:
    subprocess.run(["true"], check=True, preexec_fn=os.getpid)
    threads(task)


def long_command(task: z4.Task) -> None:
    subprocess.run(["sh", "-c", f"echo child {task.id} $$ >> {FOLDER}/log; exec sleep 600"], check=True)


def long_child(task: z4.Task) -> None:
    if task.deliveries == 1:
        if not os.fork():
            note("child", task)
        time.sleep(600)


def work(task: z4.Task) -> None:
    name, *arguments = task.text.split()
    note("begin", task)
    globals()[name](task, *arguments)
    note("end", task)


async def work_async(task: z4.Task) -> None:
    # All others block the event loop.
    if task.text.split()[0] in ("gate", "long_command"):
        await asyncio.to_thread(work, task)
    else:
        work(task)


async def run_async() -> Any:
    own = z4.AsyncClient(ADDRESS)
    own.consumer(QUEUE, **json.loads(OPTIONS))(work_async)
    return await own.run()


def run() -> Any:
    client.consumer(QUEUE, **json.loads(OPTIONS))(work)
    return client.run()


def in_child(function: Callable[[], Any]) -> None:
    """Forks while a call of gRPC is under way. The child ends as an ordinary program does."""
    client.consumer(f"{QUEUE}/idle")(print)
    client.start()
    while not client.consumers(f"{QUEUE}/idle"):
        time.sleep(0.02)
    client._consumers.clear()
    if not (child := os.fork()):
        function()
        sys.exit()
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))


def leave_early() -> None:
    """Ends the program while its consumer runs."""
    client.consumer(QUEUE)(work)
    client.start()
    while not Path(FOLDER, "log").exists():
        threading.Event().wait(0.02)


if __name__ == "__main__":
    {
        "threads": run,
        "gevent": run,
        "asyncio": lambda: asyncio.run(run_async()),
        "forked": lambda: in_child(run),
        "forked-asyncio": lambda: in_child(lambda: asyncio.run(run_async())),
        "leave-early": leave_early,
    }[KIND]()
