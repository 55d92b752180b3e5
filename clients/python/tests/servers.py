"""Starts a real server. The tests of Django, the dashboard and the SQL clients use this too."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import time
import weakref
from contextlib import suppress
from pathlib import Path
from typing import Callable, Optional

REPOSITORY = Path(__file__).resolve().parents[3]
CHECKS_LATENCY = os.environ.get("CHECK_LATENCY") == "1"
"""Whether the machine is quiet enough to judge how long things take."""
WITHIN = 30.0 if CHECKS_LATENCY else 120.0
"""How many seconds anything in these tests may take."""


def assert_latency(what: str, seconds: float, limit: float) -> None:
    """Checks a latency limit if the environment has `CHECK_LATENCY=1`."""
    assert not CHECKS_LATENCY or seconds < limit, f"{what} took {seconds:.1f} s; the limit is {limit} s"


def until(condition: Callable[[], object], what: str, within: float = WITHIN) -> None:
    """Asks until the condition holds."""
    began = time.monotonic()
    while not condition():
        waited = time.monotonic() - began
        assert waited < within, f"still waiting for: {what}"
        # Many conditions start a program or a client, so long waits poll less often.
        time.sleep(min(0.02 + waited / 10, 0.25))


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
        settings.update(more)
        for restartable in ["Z4_SERVICE_PORT", "Z4_PEER_PORT"]:
            settings[restartable] = str(self._reserve_port(int(settings[restartable])))
        with open(folder / "log", "wb") as log:
            self.process = subprocess.Popen(
                [program, "server", "--print-ports"],
                cwd=folder,
                env={**clean, **settings},
                stdout=subprocess.PIPE,
                stderr=log,
            )
        assert self.process.stdout, "it is a pipe"
        line = self.process.stdout.readline()
        assert line, (folder / "log").read_text()
        ports = json.loads(line)
        self.port: int = ports["service_port"]
        self.peer_port: int = ports["peer_port"]
        self.metrics_port: int = ports["metrics_port"]
        self.sql_port: int = ports["sql_port"]
        self.address = f"127.0.0.1:{self.port}"

        # The ports are printed before the data is opened, which can take longer than a client's timeout.
        # A server in another network namespace refuses the probe, and its caller has to wait by other means.
        with suppress(ConnectionError), socket.create_connection(("127.0.0.1", self.metrics_port), WITHIN) as probe:
            probe.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")
            probe.recv(1)

    def _reserve_port(self, port: int) -> int:
        """Keeps other tests from getting a port (0 for any) while this server is down, and returns its number.

        Linux lets a server listen on a port that is bound like this, but doesn't assign the port to anyone else.
        """
        if sys.platform != "linux":
            return port
        reservation = socket.socket()
        weakref.finalize(self, reservation.close)
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("", port))
        return int(reservation.getsockname()[1])

    def freeze(self) -> None:
        """Suspends the process, and waits for that. On a busy machine, its threads keep serving after the signal."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)

    def thaw(self) -> None:
        """Resumes the process."""
        self.process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        """Ends the process without giving it time for anything."""
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()
