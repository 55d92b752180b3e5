"""Tests of the dashboard in headless Chromium, against real servers.

    cargo build && pytest crates/doors/dashboard/tests/browser

They need `chromium-headless-shell`, `jq`, `etcdctl`, the Python client, and the packages `playwright`, `PyJWT` and
`axe-playwright-python`. `. .ci/tools` installs these. `Z4_BINARY` names another `z4` than that in `target/debug`, with
`z4t` beside it.

The Content-Security-Policy stays on. Each test also fails if a page violates it, has an error in a script, opens a
dialog, or asks another origin for anything.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Callable

import pytest
from clusters import WITHIN, Cluster
from playwright.sync_api import Browser, ConsoleMessage, Page, Request, expect, sync_playwright
from visitors import chromium

expect.set_options(timeout=WITHIN * 1_000)
# The Python client must not find the login of whoever runs the tests.
for _name in ("URL", "TARGET", "TOKEN", "TOKEN_FILE", "CA_FILE", "CERT_FILE", "KEY_FILE", "SECRET_FILE", "CONTEXT"):
    os.environ.pop(f"Z4_{_name}", None)


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        yield chromium(playwright)


@contextmanager
def watched_visitors(browser: Browser) -> Iterator[Callable[..., Page]]:
    """Opens a tab of a new visitor, with Playwright's options for a context. What goes wrong there fails the test."""
    contexts, wrong = [], []

    def on_console(message: ConsoleMessage) -> None:
        # This is where violations of the policy are reported. A status such as 403 is for the test to judge.
        if message.type == "error" and not message.text.startswith("Failed to load resource"):
            wrong.append(f"{message.location['url']}: {message.text}")

    def on_request(request: Request) -> None:
        origin = "/".join(request.frame.url.split("/")[:3])
        if not request.is_navigation_request() and not request.url.startswith(origin + "/"):
            wrong.append(f"{request.frame.url} has asked for {request.url}")

    def open(**options: Any) -> Page:
        context = browser.new_context(**{"timezone_id": "UTC", "ignore_https_errors": True, **options})
        contexts.append(context)
        context.set_default_timeout(WITHIN * 1_000)
        context.on("console", on_console)
        context.on("request", on_request)
        context.on("weberror", lambda error: wrong.append(str(error.error)))
        context.on("dialog", lambda dialog: (wrong.append(f"a dialog says {dialog.message}"), dialog.dismiss()))
        return context.new_page()

    yield open
    for context in contexts:
        context.close()
    assert not wrong


@pytest.fixture
def visitor(browser: Browser) -> Iterator[Callable[..., Page]]:
    with watched_visitors(browser) as open:
        yield open


@pytest.fixture(scope="class")
def shared_page(browser: Browser) -> Iterator[Page]:
    """One tab for a class of tests that change nothing. Each new visitor would start another renderer process."""
    with watched_visitors(browser) as open:
        yield open()


@pytest.fixture
def page(visitor: Callable[..., Page]) -> Page:
    return visitor()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One host for the tests of a file. Each test has queues of its own."""
    with Cluster(tmp_path_factory.mktemp("z4")) as cluster:
        yield cluster


@pytest.fixture
def queue(request: pytest.FixtureRequest) -> str:
    """The name of a queue that no other test uses."""
    return str(request.node.name)
