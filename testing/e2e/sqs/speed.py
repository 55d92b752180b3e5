"""Prints the rate of sends, and what idle long polls cost. Use a release build. No figure is judged."""

import asyncio
import json
import os
import re
import resource
import subprocess
import time
from base64 import b64encode
from pathlib import Path
from statistics import median

import pytest
from hosts import Hosts
from sdk import Z4, Queue, connect
from z4 import Client

TURNS = 5
CONNECTIONS = 64
BODY = "x" * 100
WAIT_SECONDS = 20
JSON = "application/x-amz-json-1.0"

# Each request has an id of its own, as those of an SDK have. It replaces the word UNIQUE.
SCRIPT = """
local count, template = 0
function init(arguments)
  template = wrk.format("POST", nil, nil, arguments[1])
end
function request()
  count = count + 1
  return (template:gsub("UNIQUE0+", string.format("%%020d%%016d", %d, count)))
end
"""
UNIQUE = "UNIQUE".ljust(36, "0")


@pytest.fixture
def hosts(tmp_path):
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    one = Hosts(Z4, tmp_path, 1)
    # This sets how many connections the host allows.
    one.settings = [{"Z4_MEMORY": "6GiB"}]
    with one:
        yield one


@pytest.fixture
def queue(hosts):
    return Queue.create(connect(f"http://{hosts.servers[0].address}"))


def test_sends_and_pushes(request, hosts, queue, tmp_path):
    push = {"queue": "pushes", "task": {"payload": b64encode(BODY.encode()).decode()}}
    push_with_id = {**push, "task": {**push["task"], "requestId": UNIQUE}}
    call_id = f"amz-sdk-invocation-id: {UNIQUE}"
    kinds = {
        "push": ("z4.v1.Tasks/CreateTask", json.dumps(push), ["Content-Type: application/json"]),
        "push with a request id": (
            "z4.v1.Tasks/CreateTask",
            json.dumps(push_with_id),
            ["Content-Type: application/json"],
        ),
        "send, JSON": (
            "",
            json.dumps({"QueueUrl": queue.url, "MessageBody": BODY}),
            [f"Content-Type: {JSON}", "X-Amz-Target: AmazonSQS.SendMessage", call_id],
        ),
        "send, query": (
            "",
            f"Action=SendMessage&QueueUrl={queue.url}&MessageBody={BODY}",
            ["Content-Type: application/x-www-form-urlencoded", call_id],
        ),
    }
    script = tmp_path / "requests.lua"
    wrk = ["wrk", "-t1", f"-c{CONNECTIONS}", f"-d{request.config.option.seconds}", "--timeout=30", f"-s{script}"]
    rates = {name: [] for name in kinds}
    answered = 0
    for _ in range(TURNS):
        for name, (path, body, headers) in kinds.items():
            script.write_text(SCRIPT % answered)
            url = f"http://{hosts.servers[0].address}/{path}"
            report = subprocess.check_output([*wrk, *(f"-H{line}" for line in headers), url, "--", body], text=True)
            assert not re.search("Non-2xx|Socket errors", report), f"{name}: {report}"
            answered += int(re.search(r"(\d+) requests in", report)[1])
            rates[name].append(int(re.search(r"Requests/sec: *(\d+)", report)[1]))

    with Client(hosts.url) as client:
        assert sum(stats.created_total for stats in client.all_queue_stats()) >= answered
    print(f"\none host, {CONNECTIONS} connections, {len(BODY)} bytes, medians of {TURNS} turns:")
    for name, each in rates.items():
        print(f"{name:24}{median(each):7}/s  {median(each) / median(rates['push']):.2f}x  {each}")


def cpu_seconds(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().split()[13:15]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def test_idle_long_polls(request, hosts, queue):
    count, [server] = request.config.option.polls, hosts.servers
    body = json.dumps({"QueueUrl": queue.url, "WaitTimeSeconds": WAIT_SECONDS, "MaxNumberOfMessages": 10})
    head = f"POST / HTTP/1.1\r\nHost: {server.address}\r\nContent-Type: {JSON}\r\nContent-Length: {len(body)}\r\n"
    receive = f"{head}X-Amz-Target: AmazonSQS.ReceiveMessage\r\n\r\n{body}".encode()
    answers = 0

    async def poll(number: int) -> None:
        nonlocal answers
        # Real workers do not all ask at the same moment, which would be cheaper for the host.
        await asyncio.sleep(WAIT_SECONDS * number / count)
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        while True:
            writer.write(receive)
            answer = await reader.readuntil(b"}")
            assert answer.startswith(b"HTTP/1.1 200"), answer
            answers += 1

    async def measure() -> None:
        polls = asyncio.gather(*map(poll, range(count)))
        for phase in ("while they connect", "first round", "second round", "third round"):
            began, cpu, before = time.monotonic(), cpu_seconds(server.process.pid), answers
            await asyncio.wait([polls], timeout=WAIT_SECONDS)
            assert not polls.done(), polls.exception()
            share = (cpu_seconds(server.process.pid) - cpu) / (time.monotonic() - began)
            print(f"{phase:24}{share:6.1%} of a core, {answers - before} empty answers")

    print(f"\n{count} long polls of {WAIT_SECONDS} s:")
    asyncio.run(measure())
    assert answers == pytest.approx(3 * count, rel=0.1)
