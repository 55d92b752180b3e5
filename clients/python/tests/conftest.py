"""Starts real servers for the tests.

The program is the one that the environment variable `Z4_BINARY` names, or `target/debug/z4` of this repository, which
`cargo build` makes. Without either, the tests that need a server are skipped.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
from pathlib import Path
from typing import Callable, Iterator, List, Optional

import pytest

from z4 import Client
from z4._calls import INFO, Call
from z4.v1 import admin_pb2 as admin

REPOSITORY = Path(__file__).resolve().parents[3]
WITHIN = 30.0
"""How many seconds anything in these tests may take."""


def until(condition: Callable[[], object], what: str) -> None:
    """Asks until the condition holds."""
    end = time.monotonic() + WITHIN
    while not condition():
        assert time.monotonic() < end, f"still waiting for: {what}"
        time.sleep(0.02)


class Server:
    """A server process with its data in a folder of its own."""

    def __init__(self, program: Path, folder: Path, name: str, join: Optional[Server] = None, **more: str) -> None:
        folder.mkdir()
        clean = {key: value for key, value in os.environ.items() if not key.startswith("Z4_")}
        settings = {
            "Z4_PEER_ID": name,
            "Z4_SERVICE_PORT": "0",
            "Z4_PEER_PORT": "0",
            "Z4_METRICS_PORT": "0",
            "Z4_SQL_PORT": "0",
            "Z4_DB_DATA_DIR": str(folder / "db"),
            "Z4_PEER_DATA_DIR": str(folder / "peer"),
        }
        if join:
            settings["Z4_JOIN"] = f"127.0.0.1:{join.peer_port}"
        else:
            settings["Z4_BOOTSTRAP_CLUSTER"] = "true"
        with open(folder / "log", "wb") as log:
            self.process = subprocess.Popen(
                [program, "server", "--print-ports"],
                cwd=folder,
                env={**clean, **settings, **more},
                stdout=subprocess.PIPE,
                stderr=log,
            )
        assert self.process.stdout, "it is a pipe"
        line = self.process.stdout.readline()
        assert line, (folder / "log").read_text()
        ports = json.loads(line)
        self.port: int = ports["service_port"]
        self.peer_port: int = ports["peer_port"]
        self.address = f"127.0.0.1:{self.port}"

    def kill(self) -> None:
        """Ends the process without giving it time for anything."""
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()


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
    servers = [Server(program, tmp_path / "a", "a")]
    try:
        for name in "bc":
            servers.append(Server(program, tmp_path / name, name, join=servers[0]))
        until(lambda: _is_complete(servers), "three replicas of each shard")
        yield servers
    finally:
        for server in servers:
            server.kill()


def _is_complete(servers: List[Server]) -> bool:
    """Returns whether each host is a voter of each shard, and the clients of one host can learn the others."""
    shards = set()
    for server in servers:
        with Client(server.address) as client:
            info = client._cluster.call(Call(INFO, admin.InfoRequest(), lambda reply: reply))
        if sum(bool(member.service_address) for member in info.members) < len(servers):
            return False
        shards.add(tuple(sorted((shard.id, shard.role == admin.REPLICA_ROLE_VOTER) for shard in info.shards)))
    return len(shards) == 1 and all(votes for _, votes in shards.pop())


@pytest.fixture
def client(server: Server) -> Iterator[Client]:
    """A client of the shared server."""
    with Client(server.address) as client:
        yield client


@pytest.fixture
def queue(request: pytest.FixtureRequest) -> str:
    """The name of a queue that no other test uses."""
    return str(request.node.name)
