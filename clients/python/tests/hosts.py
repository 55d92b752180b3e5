"""A cluster of real servers that can be killed and started again."""

from __future__ import annotations

import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Dict, List

from servers import WITHIN, Server, until

from z4 import Client, Error
from z4._calls import INFO, Call
from z4._requests import call
from z4.v1 import admin_pb2 as admin
from z4.v1.queues_pb2 import GetQueueStatsRequest


class Hosts:
    """Servers that each have all data, for a `with` block. If they are secured, `url` is that of an admin."""

    def __init__(self, program: Path, folder: Path, count: int = 3, is_secured: bool = False) -> None:
        self._program, self._folder, self._count = program, folder, count
        self._secret = folder / "secret" if is_secured else None
        self._starts = 0
        self.servers: List[Server] = []
        #: Further variables for the next start of each host.
        self.settings: List[Dict[str, str]] = [{} for _ in range(count)]

    def __enter__(self) -> Hosts:
        try:
            if self._secret:
                self._secret.touch(0o600)
                self._secret.write_bytes(subprocess.check_output([self._program, "secret", "new"]))
            for index in range(self._count):
                self.servers.append(self._start(index))
            self._addresses = ",".join(server.address for server in self.servers)
            if self._secret:
                until(self._answers, "a host that answers")
            self.url = self.add_user("tester", "--role", "admin") if self._secret else f"z4://{self._addresses}"
            until(self.is_complete, "a replica of each shard on each host")
        except BaseException:
            self.kill()
            raise
        return self

    def _answers(self) -> bool:
        """A host opens its ports before its files, which can take seconds on a busy disk."""
        with suppress(subprocess.CalledProcessError):
            self.z4t("ping")
            return True
        return False

    def __exit__(self, *_: object) -> None:
        self.kill()

    def kill(self) -> None:
        """Kills all servers."""
        for server in self.servers:
            server.kill()

    def restart(self, *indexes: int) -> None:
        """Starts servers that were killed, with their data and their ports. By default, all of them."""
        for index in indexes or range(self._count):
            old = self.servers[index]
            self.servers[index] = self._start(index, Z4_SERVICE_PORT=str(old.port), Z4_PEER_PORT=str(old.peer_port))

    def z4t(self, *arguments: str) -> str:
        """Runs z4t as an admin."""
        login = ["--secret-file", self._secret] if self._secret else []
        command = [self._program.with_name("z4t"), "-t", self._addresses, *login, *arguments]
        return subprocess.check_output(command, text=True, timeout=WITHIN).strip()

    def add_user(self, *arguments: str) -> str:
        """Creates a user. Returns its connection string, with the servers in their order."""
        url = self.z4t("user", "create", *arguments, "--print-url")
        return f"{url.partition('@')[0]}@{self._addresses}?{url.partition('?')[2]}"

    def leader_of(self, queue: str) -> int:
        """Returns the index of the host that leads the shard of a queue. The first host must be running."""
        with Client(self.url.replace(self._addresses, self.servers[0].address), timeout=WITHIN) as client:
            leader = client._cluster.call(call(GetQueueStatsRequest(queue=queue))).forwarded_to
        return [server.port for server in self.servers].index(int(leader.rpartition(":")[2])) if leader else 0

    def is_complete(self) -> bool:
        """Returns whether each host is a voter of each shard, and the clients of one host can learn the others."""
        shards = set()
        for server in self.servers:
            try:
                with Client(self.url.replace(self._addresses, server.address)) as client:
                    info = client._cluster.call(Call(INFO, admin.InfoRequest(), lambda reply: reply))
            except Error:
                return False
            if sum(bool(member.service_address) for member in info.members) < self._count:
                return False
            shards.add(tuple(sorted((shard.id, shard.role == admin.REPLICA_ROLE_VOTER) for shard in info.shards)))
        return len(shards) == 1 and all(votes for _, votes in shards.pop())

    def _start(self, index: int, **ports: str) -> Server:
        self._starts += 1
        name, join = "abcdefg"[index], self.servers[0] if index else None
        settings: Dict[str, str] = {
            "Z4_DB_DATA_DIR": str(self._folder / name / "db"),
            "Z4_PEER_DATA_DIR": str(self._folder / name / "peer"),
            **({"Z4_CLUSTER_SECRET_FILE": str(self._secret)} if self._secret else {}),
            **self.settings[index],
        }
        return Server(self._program, self._folder / f"start{self._starts}", name, join, **settings, **ports)
