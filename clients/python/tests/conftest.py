"""The servers that the tests use.

The program is the one that the environment variable `Z4_BINARY` names, or `target/debug/z4` of this repository, which
`cargo build` makes. Without either, the tests that need a server are skipped.
"""

from __future__ import annotations

import os
import signal
from contextlib import closing
from pathlib import Path
from typing import Iterator, List

import pytest
from celery_site import Site
from hosts import Hosts
from servers import REPOSITORY, WITHIN, Server

from z4 import Client

# A shell starts background jobs with SIGINT ignored, and the workers under test would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture(autouse=True)
def no_login(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps the tests away from the clusters of whoever runs them."""
    for name in ("URL", "TARGET", "TOKEN", "CA_FILE", "CERT_FILE", "KEY_FILE", "SECRET_FILE", "CONTEXT"):
        monkeypatch.delenv(f"Z4_{name}", raising=False)


@pytest.fixture(scope="session")
def program() -> Path:
    """The server program."""
    named = os.environ.get("Z4_BINARY")
    path = Path(named) if named else REPOSITORY / "target/debug/z4"
    if not path.exists():
        if named:
            pytest.fail(f"Z4_BINARY names a program that does not exist: {path}")
        pytest.skip(f"there is no server at {path}: run `cargo build`, or set Z4_BINARY to the path of z4")
    return path.resolve()


@pytest.fixture(scope="session")
def server(program: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A server that all tests share. Each test has a queue of its own."""
    server = Server(program, tmp_path_factory.mktemp("z4") / "a", "a")
    yield server
    server.kill()


@pytest.fixture
def cluster(program: Path, tmp_path: Path) -> Iterator[List[Server]]:
    """Three hosts, each with all data."""
    with Hosts(program, tmp_path) as hosts:
        yield hosts.servers


@pytest.fixture
def client(server: Server) -> Iterator[Client]:
    """A client of the shared server."""
    with Client(server.address, timeout=WITHIN) as client:
        yield client


@pytest.fixture
def queue(request: pytest.FixtureRequest) -> str:
    """The name of a queue that no other test uses."""
    return str(request.node.name)


@pytest.fixture
def site(server: Server, tmp_path: Path, queue: str) -> Iterator[Site]:
    """A Celery application with a namespace of its own."""
    with closing(Site(f"z4://{server.address}", tmp_path, queue)) as site:
        yield site
