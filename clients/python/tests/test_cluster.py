"""A client survives the death of the host whose address it was given."""

import asyncio
import socket
from pathlib import Path
from typing import List

from hosts import Hosts
from servers import WITHIN, Server

from z4 import AsyncClient, DistributedDict


def test_a_dictionary_and_an_asyncio_client_survive_it(cluster: List[Server]) -> None:
    d = DistributedDict("127.0.0.1", cluster[0].port, timeout=30)
    d["before"] = 1

    async def main() -> None:
        async with AsyncClient(cluster[0].address, timeout=30) as client:
            ids = [await client.push("mail", "before")]
            cluster[0].kill()
            ids += [await client.push("mail", "after") for _ in range(3)]
            assert [task.id async for task in client.tasks("mail")] == ids

    asyncio.run(main())
    d["after"] = 2
    assert d == {"before": 1, "after": 2}
    del d["before"]
    assert list(d) == ["after"]


def test_a_host_behind_a_proxy_sends_its_clients_away_while_it_has_no_leader(program: Path, tmp_path: Path) -> None:
    hosts = Hosts(program, tmp_path)
    with socket.socket() as proxy:
        # Nobody listens there, so the other clients of this test keep their direct connections.
        proxy.bind(("127.0.0.1", 0))
        hosts.settings = [{"Z4_CLIENT_ADVERTISE_ADDR": f"127.0.0.1:{proxy.getsockname()[1]}"}] * 3
        with hosts:
            for server in hosts.servers[1:]:
                server.kill()
            for _ in range(2):
                with socket.create_connection(("127.0.0.1", hosts.servers[0].port), WITHIN) as connection:
                    connection.sendall(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n")
                    # This reads until the host closes the connection.
                    assert connection.makefile("rb").read().startswith(b"HTTP/1.1")
