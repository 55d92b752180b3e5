"""Python's program for the conformance suite. testing/conformance/README.md has its orders and events.

The argument is `threads` for `Client`, or `asyncio` for `AsyncClient`. Only the main thread gets signals, so it runs
the worker, and another thread reads the orders.
"""

import asyncio
import contextlib
import ctypes
import json
import logging
import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from base64 import b64decode, b64encode
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import datetime
from functools import partial
from typing import Any, Callable, Dict, List, Optional

import z4

Json = Dict[str, Any]

TIMEOUT = int(os.environ["Z4_CONFORMANCE_TIMEOUT_MS"]) / 1000

printing = threading.Lock()
gate = threading.Event()
work_order: "Future[Json]" = Future()


def say(**line: Any) -> None:
    with printing:
        sys.stdout.write(json.dumps(line) + "\n")
        sys.stdout.flush()


def described(error: Exception) -> Json:
    message = "".join(traceback.format_exception(type(error), error, error.__traceback__))
    return {"reason": getattr(error, "reason", ""), "message": message}


def seconds(fields: Json, name: str) -> Optional[float]:
    return int(fields[name]) / 1000 if fields.get(name) is not None else None


# Values


def build(value: Json) -> Any:
    builders: Dict[str, Callable[[Any], Any]] = {
        "int": int,
        "float": float,
        "list": lambda items: [build(item) for item in items],
        "set": lambda items: {build(item) for item in items},
        "object": lambda pairs: {key: build(item) for key, item in pairs},
        "bytes": b64decode,
        "time": lambda text: datetime.fromisoformat(text.replace("Z", "+00:00")),
        "invalid_string": lambda _: "a\ud800",
    }
    return builders.get(value["t"], lambda same: same)(value.get("v"))


def describe(value: Any) -> Json:
    kinds: Dict[type, Any] = {
        type(None): ("null", lambda _: None),
        bool: ("bool", bool),
        str: ("string", str),
        int: ("int", str),
        float: ("float", repr),
        list: ("list", lambda items: [describe(item) for item in items]),
        dict: ("object", lambda pairs: [[key, describe(item)] for key, item in pairs.items()]),
        bytes: ("bytes", lambda data: b64encode(data).decode()),
    }
    name, write = kinds[type(value)]
    return {"t": name, "v": write(value)}


def read(holder: Any, kind: str) -> Any:
    return holder.text if kind == "string" else holder.json()


def echo_value(kind: str, task: z4.Task) -> Any:
    value = task.payload if kind == "bytes" else read(task, kind)
    say(event="value", id=task.id, value=describe(value))
    return value


async def echo_value_async(kind: str, task: z4.Task) -> Any:
    return echo_value(kind, task)


# Orders


def new_task(task: Json) -> Json:
    options = {name: task.get(name) for name in ("type", "key", "max_attempts", "metadata")}
    times = {name: seconds(task, f"{name}_ms") for name in ("delay", "time_limit")}
    return {"payload": b64decode(task["payload"]), **options, **times}


def obey(client: Any, result_of: Callable[[Any], Any], order: Json) -> Json:
    """Returns the answer to an order. `result_of` waits for a call of the client."""
    name = order["order"]
    answer: Json = {}
    if name == "push":
        answer["id"] = result_of(client.push(order["queue"], **new_task(order["task"])))
    elif name == "push_concurrently":
        answer["answers"] = push_concurrently(client, result_of, order)
    elif name == "push_many":
        tasks = [z4.NewTask(**new_task(task)) for task in order["tasks"]]
        answer["ids"] = result_of(client.push_many(order["queue"], tasks))
    elif name == "get":
        task = result_of(client.get(order["id"]))
        answer = {"state": task.state, "payload": b64encode(task.payload).decode()}
    elif name == "wait":
        answer["result"] = b64encode(result_of(client.wait(order["id"], timeout=60)).data).decode()
    elif name == "cancel":
        result_of(client.cancel(order["id"]))
    elif name == "explain":
        answer["text"] = str(result_of(client.explain(order["id"])))
    elif name == "declare":
        schedules = [z4.NewSchedule(**{**each, "payload": b64decode(each["payload"])}) for each in order["schedules"]]
        declared = result_of(client.declare_schedules(order["set"], schedules))
        answer = {what: len(names) for what, names in vars(declared).items()}
    elif name == "push_value":
        options = {option: order.get(option) for option in ("metadata", "max_attempts")}
        answer["id"] = result_of(client.push(order["queue"], build(order["value"]), **options))
    elif name == "wait_value":
        result = result_of(client.wait(order["id"], timeout=60))
        answer["value"] = describe(result.data if order["as"] == "bytes" else read(result, order["as"]))
    elif name not in ("work", "open_gate"):
        raise ValueError(f"there is no order {name}")
    return answer


def push_concurrently(client: Any, result_of: Callable[[Any], Any], order: Json) -> List[Json]:
    start = threading.Barrier(len(order["tasks"]))

    def push(task: Json) -> Json:
        start.wait()
        try:
            return obey(client, result_of, {**order, "order": "push", "task": task})
        except z4.Error as error:
            return {"error": described(error)}

    with ThreadPoolExecutor(start.parties) as pool:
        return list(pool.map(push, order["tasks"]))


def read_orders(client: Any, result_of: Callable[[Any], Any]) -> None:
    say(event="started")
    # Not `sys.stdin`: Python cannot exit while a thread holds its lock.
    with open(0, closefd=False) as lines:
        for order in map(json.loads, lines):
            try:
                say(ok=obey(client, result_of, order))
            except Exception as error:
                say(error=described(error))

            # These come behind their answers, because they can end the program.
            if order["order"] == "work":
                work_order.set_result(order)
            elif order["order"] == "open_gate":
                gate.set()
    os._exit(0)


# The handler


def begin(task: z4.Task, order: Json) -> str:
    if not order.get("quiet"):
        say(event="begin", id=task.id, queue=task.queue, type=task.type, token=str(task.token))
    return "fail" if order.get("broken") else task.metadata.get("do", "")


def conclude(task: z4.Task, do: str) -> Optional[bytes]:
    """Does what is the same for threads and for asyncio."""
    if do == "block":
        # Calls through PyDLL keep the GIL.
        ctypes.PyDLL(None).usleep(int(task.metadata["ms"]) * 1000)
    elif do == "until_stop":
        say(event="stop", id=task.id, reason=task.stop_reason)
        raise z4.Release()
    elif do == "fail":
        raise z4.Retry(reason="planned failure")
    elif do == "panic":
        raise RuntimeError("planned panic")
    elif do == "give_up":
        raise z4.Reject("planned failure")
    elif do == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    return task.payload if do in ("echo", "gate") else None


def run_child(task: z4.Task) -> None:
    try:
        subprocess.run(["sh", "-c", task.metadata["script"]], check=True)
    except subprocess.CalledProcessError as error:
        raise RuntimeError("the child has failed") from error


def handle(order: Json, task: z4.Task) -> Optional[bytes]:
    do = begin(task, order)
    if do == "sleep":
        time.sleep(seconds(task.metadata, "ms"))
    elif do == "child":
        run_child(task)
    elif do == "gate":
        gate.wait()
    elif do == "until_stop":
        task.progress("waiting")
        task.wait_for_stop()
    return conclude(task, do)


async def handle_async(order: Json, task: z4.Task) -> Optional[bytes]:
    do = begin(task, order)
    if do == "sleep":
        await in_spite_of_cancels(asyncio.sleep(seconds(task.metadata, "ms")))
    elif do == "child":
        await asyncio.to_thread(run_child, task)
    elif do == "gate":
        await in_spite_of_cancels(gate_opened())
    elif do == "until_stop":
        task.progress("waiting")
        await in_spite_of_cancels(task.stopped())
    return conclude(task, do)


async def gate_opened() -> None:
    while not gate.is_set():
        await asyncio.sleep(0.02)


async def in_spite_of_cancels(work: Any) -> None:
    job = asyncio.ensure_future(work)
    while not job.done():
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.wait([job])


# The worker


def register(client: Any, order: Json, function: Any, echo: Any) -> None:
    for handler in order["handlers"]:
        for task_type in handler.get("types") or [None]:
            client.consumer(
                dict.fromkeys(handler["queues"], 1),
                type=task_type,
                concurrency=handler["concurrency"],
                lease_duration=seconds(handler, "lease_ms"),
                drain_timeout=seconds(order, "drain_ms"),
            )(partial(echo, handler["as"]) if handler.get("as") else partial(function, order))


def with_threads() -> None:
    client = z4.Client(timeout=TIMEOUT)
    threading.Thread(target=read_orders, args=(client, lambda result: result), daemon=True).start()
    register(client, work_order.result(), handle, echo_value)
    client.run()


async def with_asyncio() -> None:
    client = z4.AsyncClient(timeout=TIMEOUT)
    loop = asyncio.get_running_loop()

    def result_of(call: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(call, loop).result()

    threading.Thread(target=read_orders, args=(client, result_of), daemon=True).start()
    register(client, await asyncio.wrap_future(work_order), handle_async, echo_value_async)
    await client.run()


if __name__ == "__main__":
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    logging.getLogger("z4").setLevel(logging.DEBUG)
    try:
        {"threads": with_threads, "asyncio": lambda: asyncio.run(with_asyncio())}[sys.argv[1]]()
        say(event="ended")
    except z4.Error as failure:
        say(event="ended", error=described(failure))
