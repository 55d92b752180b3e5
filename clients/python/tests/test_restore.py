"""Clients follow their cluster into its restored successor, and never go back."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import List, Optional

from servers import Server, until

from z4 import Client, Error, Task


def test_a_producer_and_a_worker_go_on_after_the_release(program: Path, tmp_path: Path) -> None:
    def z4t(*words: str) -> None:
        command = [str(program.with_name("z4t")), "-t", old.address, "--timeout", "30s", *words]
        subprocess.run(command, cwd=tmp_path, stdin=subprocess.DEVNULL, check=True)

    def start(folder: str, **settings: str) -> Server:
        server = Server(program, tmp_path / folder, "a", None, **settings)
        stack.callback(server.kill)
        return server

    def push(payload: bytes, client: Optional[Client] = None) -> str:
        try:
            (client or producer).push("q", payload)
        except Error as error:
            return error.reason
        return "OK"

    with ExitStack() as stack:
        old = start("old")
        producer = stack.enter_context(Client(old.address, timeout=2))
        idle = stack.enter_context(Client(old.address, timeout=2))
        worker = stack.enter_context(Client(old.address))
        seen: List[bytes] = []

        @worker.consumer("q")
        def note(task: Task) -> None:
            seen.append(task.payload)

        z4t("kv", "set", "colour", "blue")
        z4t("backup", "create", "saved")
        with worker.start():
            until(lambda: push(b"before") == "OK" and b"before" in seen, "the first task")
            until(lambda: push(b"before", idle) == "OK", "the task of the idle client")
            old.kill()

            new = start("new", Z4_SERVICE_PORT=str(old.port), Z4_AWAIT_RESTORE="true")
            z4t("restore", "saved")
            until(lambda: push(b"held") == "RESTORING", "a refusal")
            z4t("restore", "--release")
            until(lambda: push(b"after") == "OK" and b"after" in seen, "a task of the successor")
        assert b"held" not in seen

        # This client sees no error during the restore. It notices the successor when its next discovery is due.
        idle._cluster.endpoints._look_at, known = 0.0, producer._cluster.endpoints.metadata
        until(lambda: push(b"after", idle) == "OK" and idle._cluster.endpoints.metadata == known, "the successor known")

        new.kill()
        disks = {"Z4_DB_DATA_DIR": str(tmp_path / "old/db"), "Z4_PEER_DATA_DIR": str(tmp_path / "old/peer")}
        start("ghost", Z4_SERVICE_PORT=str(old.port), **disks)
        until(lambda: push(b"stray") == "OTHER_CLUSTER", "the old life refuses")
        until(lambda: push(b"stray", idle) == "OTHER_CLUSTER", "the old life refuses the idle client")
