"""A client survives the death of the host whose address it was given, and a move of its queue."""

import asyncio
import threading
from typing import List, Set

import grpc
from google.protobuf.wrappers_pb2 import StringValue
from servers import Server, until

from z4 import AsyncClient, Client, DistributedDict, Task
from z4.v1 import tasks_pb2 as tasks


def test_one_address_is_enough_and_may_die(cluster: List[Server]) -> None:
    with Client(cluster[0].address, timeout=30) as client:
        ids = {client.push("mail", "before")}
        done: Set[str] = set()
        gone = threading.Event()

        @client.consumer("mail", concurrency=2)
        def work(task: Task) -> None:
            gone.wait()
            done.add(task.id)

        with client.start() as running:
            until(lambda: [task.state for task in client.tasks("mail")] == ["leased"], "a leased task")
            cluster[0].kill()
            ids |= {client.push("mail", f"after {number}") for number in range(20)}
            gone.set()
            until(lambda: done == ids and not list(client.tasks("mail")), "all tasks done")
            running.stop()
            (counts,) = running.wait()
        # The consumer has kept its task, although its host has died. So each was delivered once.
        assert (counts.delivered, counts.acked, counts.lost) == (21, 21, 0)


def test_a_dictionary_and_an_asyncio_client_survive_it_too(cluster: List[Server]) -> None:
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


def test_a_consumer_keeps_its_task_while_the_queue_moves_to_another_shard(cluster: List[Server]) -> None:
    with Client(cluster[0].address, timeout=30) as client, grpc.insecure_channel(cluster[1].address) as channel:

        def shard() -> int:
            request = tasks.GetQueueRequest(queue="mail").SerializeToString()
            answer = channel.unary_unary("/z4.v1.Tasks/GetQueue")(request)
            return tasks.GetQueueResponse.FromString(answer).queue.shard

        ids = [client.push("mail", "before")]
        done: List[str] = []
        moved = threading.Event()

        @client.consumer("mail", concurrency=2)
        def work(task: Task) -> None:
            if task.id == ids[0]:
                moved.wait()
            done.append(task.id)

        def push_and_look() -> bool:
            ids.append(client.push("mail", "meanwhile"))
            return shard() != first

        with client.start() as running:
            until(lambda: [task.state for task in client.tasks("mail")] == ["leased"], "a leased task")
            first = shard()
            # This package has no messages for operators. The request is a text in field 1, like a StringValue.
            channel.unary_unary("/z4.v1.Cluster/DeleteShard")(StringValue(value=str(first)).SerializeToString())
            until(push_and_look, "the queue in another shard")
            push_and_look()
            until(lambda: len(done) == len(ids) - 1, "all other tasks done")
            moved.set()
            until(lambda: not list(client.tasks("mail")), "all tasks done")
            running.stop()
            (counts,) = running.wait()
        assert (sorted(done), counts.acked, counts.lost) == (sorted(ids), len(ids), 0)
