"""The applications under real web servers, which fork, patch the standard library, and replace their workers."""

import os
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
import pytest
import z4
from servers import WITHIN, until
from test_security import Secured

REQUESTS = 60


@contextmanager
def web_server(command, log, **environment):
    """Runs a web server on a socket that we have opened, and checks that it stops cleanly."""
    with socket.create_server(("127.0.0.1", 0)) as listener, log.open("w") as output:
        process = subprocess.Popen(
            command.format(fd=listener.fileno()).split(),
            cwd=Path(__file__).parent,
            env={**os.environ, **environment},
            pass_fds=[listener.fileno()],
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"

    try:
        with httpx.Client(base_url=url, timeout=WITHIN, trust_env=False, headers={"connection": "close"}) as browser:
            yield browser
        process.terminate()
        # uvicorn ends by raising the signal again.
        assert process.wait(WITHIN) in (0, -signal.SIGTERM)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        print(log.read_text())

    for word in ("Traceback", "ERROR", "CRITICAL", "Exception"):
        assert word not in log.read_text()


def push_together(browser, client, queue):
    """Checks that each request creates one task, and returns the processes that have answered."""
    with ThreadPoolExecutor(8) as threads:
        answers = list(threads.map(lambda _: browser.post(f"/push/{queue}").raise_for_status().json(), range(REQUESTS)))
    assert len({answer["id"] for answer in answers}) == client.queue_stats(queue).due == REQUESTS
    return {answer["pid"] for answer in answers}


def check_that_a_wait_blocks_no_other_request(browser, server, queue):
    id = server.client.push(f"{queue}-slow", "x", keep=600)
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(browser.post, f"/wait/{id}")
        try:
            until(lambda: has_begun_to_wait(server, id), "the request that waits")
            push_together(browser, server.client, queue)
        finally:
            with z4.Client() as worker:
                worker.consumer(f"{queue}-slow", total=1)(lambda _: "finished")
                worker.start().wait()
        assert waiting.result().json() == "finished"


def has_begun_to_wait(server, id):
    with suppress(z4.NotFound):
        return server.client.get(queue="waiting", key=id)
    return False


def gunicorn(worker_class, preload, more):
    options = "--threads 8" if worker_class == "gthread" else ""
    options += " --preload" if preload != "lazy" else ""
    return f"gunicorn flask_app:app --bind fd://{{fd}} --worker-class {worker_class} --timeout 600 {options} {more}"


def environment_for(preload):
    return {"CALL_AT_IMPORT": "1"} if preload == "preload-and-call" else {}


every_preload = pytest.mark.parametrize("preload", ["lazy", "preload", "preload-and-call"])


@every_preload
@pytest.mark.parametrize("worker_class", ["sync", "gthread", "gevent"])
def test_flask_under_gunicorn(server, queue, tmp_path, worker_class, preload):
    with web_server(
        gunicorn(worker_class, preload, "--workers 2"), tmp_path / "log", **environment_for(preload)
    ) as browser:
        first = push_together(browser, server.client, queue)

        # The master forks replacements, long after it has made its own call.
        for pid in first:
            os.kill(pid, signal.SIGTERM)
        until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in first), "the end of the first workers")
        push_together(browser, server.client, f"{queue}-later")


@every_preload
@pytest.mark.parametrize("worker_class", ["gthread", "gevent"])
def test_a_wait_does_not_block_gunicorn(server, queue, tmp_path, worker_class, preload):
    with web_server(gunicorn(worker_class, preload, ""), tmp_path / "log", **environment_for(preload)) as browser:
        check_that_a_wait_blocks_no_other_request(browser, server, queue)


@every_preload
def test_tls_works_although_gevent_patches_it_late(queue, tmp_path, preload):
    secured = Secured(Path(os.environ["Z4_BINARY"]), tmp_path)
    try:
        url = secured.url("shop", "admin", "--queues", "*")
        command, environment = gunicorn("gevent", preload, ""), environment_for(preload)
        with z4.Client(url) as client, web_server(command, tmp_path / "log", Z4_URL=url, **environment) as browser:
            push_together(browser, client, queue)
    finally:
        secured.kill()


@pytest.mark.parametrize("options", ["--loop=asyncio", "--loop=uvloop", "--workers=2"])
def test_fastapi_under_uvicorn(server, queue, tmp_path, options):
    queue = queue.replace("=", "-")
    with web_server(f"uvicorn fastapi_app:app --fd {{fd}} {options}", tmp_path / "log") as browser:
        check_that_a_wait_blocks_no_other_request(browser, server, queue)
        id = server.client.push("fastapi-echo", "hello", keep=600)
        assert browser.post(f"/wait/{id}").json() == "hello"
