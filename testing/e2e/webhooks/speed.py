"""Compares the rate of webhooks to nginx with that of single pushes over the JSON API. It judges no figure.

In each turn, wrk fills a paused queue, with as many connections as the queue's concurrency. Then z4 empties it.
"""

import json
import re
import socket
import subprocess
import time
from statistics import median

import pytest
from servers import WITHIN, until

# The tests have a network of their own, so the port is free.
PORT = 8080
TEMPORARY = "".join(f"{kind}_temp_path .;" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
NGINX = f"""
daemon off; master_process off; user root; pid nginx.pid;
events {{}}
http {{ access_log off; {TEMPORARY} server {{ listen 127.0.0.1:{PORT}; return 200 ok; }} }}
"""


@pytest.fixture
def nginx(tmp_path):
    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", PORT)) == 0

    (tmp_path / "nginx.conf").write_text(NGINX)
    with subprocess.Popen(["nginx", "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            until(listens, "nginx")
            yield f"http://127.0.0.1:{PORT}/"
        finally:
            process.kill()


@pytest.mark.parametrize("concurrency", [16, 64])
def test_speed(start, nginx, tmp_path, pytestconfig, concurrency):
    hosts, create = start()
    hook = create(nginx, concurrency=concurrency, max_attempts=1)
    body = json.dumps({"queue": hook.queue, "task": {"payloadJson": {"text": "x" * 200}}})
    script = tmp_path / "push.lua"
    script.write_text(f"wrk.method = 'POST'; wrk.headers['Content-Type'] = 'application/json'; wrk.body = '{body}'")
    url = f"http://{hosts.servers[0].address}/z4.v1.Tasks/CreateTask"
    wrk = ["wrk", "-t1", f"-c{concurrency}", f"-d{pytestconfig.getoption('seconds')}", "-s", script, url]

    print(f"\none host, {concurrency} at once")
    pushes, webhooks = [], []
    for turn in range(pytestconfig.getoption("turns")):
        hook.client.pause_queue(hook.queue, "to be filled")
        report = subprocess.check_output(wrk, text=True)
        assert "Non-2xx" not in report, report
        pushes.append(float(re.findall(r"Requests/sec:\s*(\S+)", report)[0]))

        count = hook.client.queue_counts(hook.queue).waiting
        began = time.monotonic()
        hook.client.resume_queue(hook.queue)
        hook.drain(10 * WITHIN)
        webhooks.append(count / (time.monotonic() - began))
        print(f"turn {turn + 1}: {pushes[-1]:,.0f} pushes/s, {webhooks[-1]:,.0f} webhooks/s")

    ratio = median(webhooks) / median(pushes)
    print(f"median: {median(pushes):,.0f} pushes/s, {median(webhooks):,.0f} webhooks/s, ratio {ratio:.2f}")
