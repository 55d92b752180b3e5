"""Runs the programs in `examples`, as a user would."""

import signal
import subprocess
import sys
from pathlib import Path
from typing import List

import pytest
from servers import Server, until

from z4 import Client

EXAMPLES = Path(__file__).resolve().parent.parent / "examples"


def start(name: str, server: Server, folder: Path) -> "subprocess.Popen[str]":
    """Starts an example with the port of our server."""
    program = folder / name
    program.write_text((EXAMPLES / name).read_text().replace("6355", str(server.port)))
    return subprocess.Popen([sys.executable, program], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        (
            "settings.py",
            [
                "blue {'mails': 100, 'users': None}",
                "the leader is program 1",
                "the leader is program 1",
            ],
        ),
        ("reminders.py", ["planning scheduled", "it is not due until"]),
    ],
)
def test_examples_that_end(server: Server, tmp_path: Path, name: str, expected: List[str]) -> None:
    with start(name, server, tmp_path) as process:
        out, errors = process.communicate()
    assert (process.returncode, errors) == (0, "")
    lines = out.splitlines()
    assert len(lines) == len(expected)
    assert all(line.startswith(begin) for line, begin in zip(lines, expected)), out


@pytest.mark.parametrize("name", ["worker.py", "worker_asyncio.py"])
def test_workers_end_with_sigterm(client: Client, server: Server, tmp_path: Path, name: str) -> None:
    with start(name, server, tmp_path) as process:
        client.push("mail", {"to": "ann@example.com"})
        assert process.stdout
        assert process.stdout.readline() == "sent to ann@example.com\n"
        until(lambda: not list(client.tasks("mail")), "the acknowledgement")
        process.send_signal(signal.SIGTERM)
        out, errors = process.communicate()
    assert (process.returncode, out, errors) == (0, "", "")


def test_every_example_is_tested() -> None:
    assert {path.name for path in EXAMPLES.glob("*.py")} == {
        "celery_shop.py",  # by test_celery.py
        "settings.py",
        "reminders.py",
        "worker.py",
        "worker_asyncio.py",
    }
