"""Three secured hosts. Each has an ext4 file system of its own, and a group id by which the firewall knows it."""

from __future__ import annotations

import fcntl
import itertools
import os
import shlex
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from urllib.request import urlopen

import proxy
from databases import Z4
from servers import REPOSITORY, Server, until

#: With these, ext4 writes nothing more, not even its journal.
EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2


class Failed(Exception):
    """A program has failed, with this message."""


def run(*command: object) -> str:
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=300, check=False)
    if done.returncode:
        raise Failed(f"{done.stdout}{done.stderr}".strip())
    return done.stdout.strip()


def write_atomically(path: Path, text: str) -> None:
    new = path.with_suffix(".new")
    new.touch(0o600)
    new.write_text(text)
    new.replace(path)


class Host:
    server: Server

    def __init__(self, folder: Path, number: int, program: Path, settings: dict[str, str]) -> None:
        self.name, self.group = f"host{number}", 64_000 + number
        self.port, self.peer_port = 7_000 + number, 8_000 + number
        self.address, self.peer_address = f"127.0.0.1:{self.port}", f"127.0.0.1:{self.peer_port}"
        self.folder = folder / self.name
        self.disk, self.image = self.folder / "disk", self.folder / "image"
        self._settings = settings
        self._starts = itertools.count()

        self.disk.mkdir(parents=True)
        run("mkfs.ext4", "-q", "-m0", self.image, "1G")
        run("mount", "-o", "loop", self.image, self.disk)
        self._program = self.folder / "z4"
        self.install(program)

    def install(self, program: Path) -> None:
        """Chooses the server for the next start."""
        self._program.write_text(f'#!/bin/sh\nexec setpriv --regid {self.group} --clear-groups "{program}" "$@"\n')
        self._program.chmod(0o700)

    def start(self) -> None:
        own = {
            "Z4_BOOTSTRAP_CLUSTER": "false",
            "Z4_SERVICE_PORT": str(self.port),
            "Z4_PEER_PORT": str(self.peer_port),
            "Z4_DB_DATA_DIR": str(self.disk / "db"),
            "Z4_PEER_DATA_DIR": str(self.disk / "peer"),
            "SLOW_CALLS": str(self.folder / "slow"),
        }
        folder = self.folder / f"start{next(self._starts)}"
        self.server = Server(self._program, folder, self.name, None, **self._settings, **own)

    def kill(self) -> None:
        assert self.server.process.poll() is None, f"{self.name} has ended by itself"
        self.server.kill()

    def restart(self) -> None:
        """Stops the host gracefully, starts it again, and waits until it is ready."""
        self.server.process.terminate()
        assert self.server.process.wait(60) == 0, f"{self.name} has not stopped cleanly"
        self.start()
        until(self._is_ready, f"{self.name} to be ready")

    def _is_ready(self) -> bool:
        with suppress(OSError), urlopen(f"http://{self.address}/readyz", timeout=5):
            return True
        return False

    def cut_power(self) -> None:
        """Kills the host, and loses all that it has not synced."""
        self.kill()
        disk = os.open(self.disk, os.O_RDONLY)
        fcntl.ioctl(disk, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        os.close(disk)
        run("umount", self.disk)
        run("mount", "-o", "loop", self.image, self.disk)


class Cluster:
    def __init__(self, folder: Path, program: Path, outbox_url: str, skips_fsync: bool, has_proxy: bool) -> None:
        self.folder, self._z4t = folder, program.with_name("z4t")
        self.secret, self.ca, self.backups = folder / "secret", folder / "ca.pem", folder / "backups"
        self.backups.mkdir()
        write_atomically(self.secret, run(Z4, "secret", "new"))
        slow_calls = folder / "slow_calls.so"
        run("cc", "-shared", "-fPIC", "-o", slow_calls, REPOSITORY / "testing/e2e/src/slow_calls.c")
        self._settings = {
            "LD_PRELOAD": os.environ["EATMYDATA"] if skips_fsync else str(slow_calls),
            "Z4_CLUSTER_SECRET_FILE": str(self.secret),
            "Z4_OUTBOX_URL": outbox_url,
            "Z4_OUTBOX_USER": "shop",
            "Z4_WEBHOOK_ALLOW": "127.0.0.0/8",
            "Z4_BACKUP_TO": str(self.backups),
            "Z4_BACKUP_SCHEDULE": "@every 20s",
            "Z4_BACKUP_KEEP": "3",
            # These are full after a few minutes, so that what grows later is a leak.
            "Z4_LOG_SEGMENT_BYTES": "16MiB",
            "Z4_CACHE_BYTES": "8MiB",
        }
        self.proxy = proxy.Proxy(folder) if has_proxy else None
        if self.proxy:
            self._settings["Z4_CLIENT_ADVERTISE_ADDR"] = proxy.ADDRESS
        self._numbers = itertools.count(1)
        self.hosts = [Host(folder, next(self._numbers), program, self._settings) for _ in range(3)]
        self._settings["Z4_INITIAL_PEERS"] = ",".join(f"{host.name}={host.peer_address}" for host in self.hosts)
        with ThreadPoolExecutor() as pool:
            list(pool.map(Host.start, self.hosts))
        if self.proxy:
            self.proxy.configure({host.name: host.address for host in self.hosts})
            self.proxy.start()

    def addresses(self) -> str:
        return ",".join(host.address for host in self.hosts)

    def client_addresses(self) -> list[str]:
        """Returns where the application connects. The operator bypasses the proxy."""
        return [proxy.ADDRESS] if self.proxy else [host.address for host in self.hosts]

    def z4t(self, line: str, target: str = "") -> str:
        """Runs z4t as an admin. It stays at the release that the hosts have begun with."""
        login = ["-t", target or self.addresses(), "--secret-file", self.secret]
        return run(self._z4t, *login, *shlex.split(line))

    def replace(self, old: Host) -> None:
        """Lets a host with a new name and address join, and removes a dead one."""
        others = [host for host in self.hosts if host is not old]
        join = {"Z4_INITIAL_PEERS": "", "Z4_JOIN": ",".join(host.peer_address for host in others)}
        new = Host(self.folder, next(self._numbers), Z4, {**self._settings, **join})
        new.start()
        self.hosts = [*others, new]
        if self.proxy:
            self.proxy.configure({host.name: host.address for host in self.hosts})
            self.proxy.reload()
        self.z4t(f"host remove {old.name} --yes")
        run("umount", old.disk)
        old.image.unlink()
