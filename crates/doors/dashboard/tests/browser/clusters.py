"""Real clusters for the browser to look at, and ways to fill them."""

from __future__ import annotations

import json
import os
import pty
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from servers import REPOSITORY, Server, until
from z4 import Client, Reject, Task
from z4._requests import call, request_id
from z4.v1 import tasks_pb2 as pb

WITHIN = 60.0
"""How many seconds a command or a page may take. They need far less, but test machines can be very busy."""
MONTH = 30 * 86_400


def program(name: str = "z4") -> Path:
    """Returns a program from the folder of `Z4_BINARY`, or of `target/debug`."""
    z4 = Path(os.environ.get("Z4_BINARY") or REPOSITORY / "target/debug/z4").resolve()
    path = z4 if name == "z4" else z4.with_name(name)
    assert path.exists(), f"there is no {path}: run `cargo build`, or set Z4_BINARY to the path of z4"
    return path


def installed(package: str) -> Path:
    """Installs somebody else's programs, and returns their folder."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    folder = Path(os.environ.get("Z4_TOOLS") or cache / "z4-tools") / "real" / package
    subprocess.run([REPOSITORY / "testing/e2e/real-programs/install", folder, package], check=True)
    return folder / "bin"


@contextmanager
def running(*command: object, **options: Any) -> Iterator[subprocess.Popen[str]]:
    """Runs a program in the background, and kills it in the end."""
    with subprocess.Popen(list(map(str, command)), text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def environment(**more: str) -> dict[str, str]:
    """Returns our environment without the settings that are meant for other clusters."""
    return {**{name: value for name, value in os.environ.items() if not name.startswith("Z4_")}, **more}


def output(*command: object, **options: Any) -> str:
    """Runs a program that must succeed, and returns what it prints."""
    options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **options}
    done = subprocess.run(list(map(str, command)), text=True, timeout=WITHIN, check=False, **options)
    assert done.returncode == 0, f"{command} has failed: {done.stderr}"
    return done.stdout.strip()


class Cluster:
    """Hosts named a, b and so on. `url` is the dashboard of the first, and `client` and `z4t` may do everything."""

    def __init__(self, folder: Path, hosts: int = 1, secured: bool = False, **settings: str) -> None:
        self.hosts: list[Server] = []
        self._env = environment(PATH=f"{program('z4t').parent}{os.pathsep}{os.environ['PATH']}")
        self._env["XDG_STATE_HOME"] = str(folder)
        if secured:
            secret = folder / "secret"
            secret.touch(0o600)
            secret.write_text(output(program(), "secret", "new"))
            settings["Z4_CLUSTER_SECRET_FILE"] = self._env["Z4_SECRET_FILE"] = str(secret)
        try:
            for name in "abcde"[:hosts]:
                self.hosts.append(Server(program(), folder / name, name, next(iter(self.hosts), None), **settings))
            self._env["Z4_TARGET"] = target = self.hosts[0].address
            self.wait_for_replicas(hosts)
            if secured:
                target = self.z4t("user", "create", "tests", "--role", "admin", "--print-url")
            self._target, self.client = target, Client(target, timeout=WITHIN)
        except BaseException:
            self._kill()
            raise
        self.url = f"{'https' if secured else 'http'}://127.0.0.1:{self.hosts[0].metrics_port}/"

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.client.close()
        self._kill()

    def _kill(self) -> None:
        for host in self.hosts:
            host.kill()

    def z4t(self, *arguments: object) -> str:
        return output(program("z4t"), "--timeout", "30s", *arguments, env=self._env)

    def attempt(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        """Runs a command of `z4t` that may fail. Its errors are in `stdout` too."""
        command = list(map(str, [program("z4t"), *arguments]))
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.run(command, env=self._env, text=True, timeout=WITHIN, check=False, **pipes)

    def url_without_login(self) -> str:
        """Returns a connection string with the CA of a secured cluster."""
        return "z4://" + self._target.partition("@")[2]

    def rows(self, *arguments: str) -> list[dict[str, Any]]:
        """Returns what `z4t` lists."""
        return [json.loads(line) for line in self.z4t(*arguments, "-o", "json").splitlines()]

    def shell(self, command: str) -> None:
        """Runs a command as somebody at a terminal who answers a question with yes."""
        ours, theirs = pty.openpty()
        try:
            os.write(ours, b"y\n")
            os.set_blocking(ours, False)
            output("bash", "-o", "pipefail", "-c", command, env=self._env, stdin=theirs, stderr=theirs)
        except AssertionError as failed:
            raise AssertionError(os.read(ours, 4096).decode()) from failed
        finally:
            os.close(ours)
            os.close(theirs)

    def host(self, name: str) -> dict[str, Any]:
        return next(host for host in self.rows("host", "list") if host["id"] == name)

    def wait_for_replicas(self, count: int) -> None:
        """Waits until each shard is well and has so many replicas."""

        def is_settled() -> bool:
            shards = [(it["state"], it["settled"], len(it["replicas"])) for it in self.rows("shard", "list")]
            return len(shards) > 1 and set(shards) == {("ok", True, count)}

        until(is_settled, f"{count} replicas of each shard", 2 * WITHIN)

    def dead(self, queue: str, error: str, count: int = 1) -> list[str]:
        """Makes dead tasks in a queue that has no due ones, and returns their ids."""
        ids = self.client.push_many(queue, ["doomed"] * count)

        def reject(_: Task) -> None:
            raise Reject(error)

        with Client(self._target, timeout=WITHIN) as client:
            client.consumer(queue, total=count, concurrency=min(count, 64))(reject)
            client.run()
        return ids

    def states(self, ids: Iterable[str]) -> set[str]:
        return {self.client.get(id).state for id in ids}

    def push(self, batch: pb.BatchCreateTasksRequest, queue: str) -> None:
        """Pushes a batch that can be used again. For millions of tasks, `push_many` would need minutes itself."""
        batch.queue, batch.request_id = queue, request_id()
        reply = self.client._cluster.call(call(batch, repeatable=True))
        assert not reply.errors, reply.errors[0]


def batch(count: int, first: float = 3_600, last: float = MONTH) -> pb.BatchCreateTasksRequest:
    """Returns small tasks of a hundred customers. Their delays are spread from `first` to `last` seconds."""
    request = pb.BatchCreateTasksRequest()
    for at in range(count):
        task = request.tasks.add(payload=b'{"order":%d}' % at, metadata={"customer": f"c{at % 100}"})
        task.delay.FromMilliseconds(int(1_000 * (first + (last - first) * at / count)))
    return request
