"""A client survives the death of the host whose address it was given."""

import asyncio
from typing import List

from servers import Server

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
