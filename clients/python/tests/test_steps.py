"""Follow-ups, predecessors, batches and dead letters, against a real server."""

import asyncio
import pickle
import threading
from typing import List

import pytest
from servers import WITHIN, Server, until

import z4
from z4 import AsyncClient, Client, FollowUp, Task
from z4.testing import follow_ups, make_task
from z4.v1 import steps_pb2, tasks_pb2


def arrived(client: Client, queue: str, count: int = 1) -> List[z4.StoredTask]:
    """Waits until a queue has so many open tasks, and returns them."""
    until(lambda: list(client.queues(queue)) and client.queue_counts(queue).waiting >= count, f"tasks in {queue}")
    return list(client.tasks(queue))


def test_only_the_attempt_that_succeeds_has_follow_ups(client: Client, queue: str) -> None:
    ran = []

    @client.consumer(queue, total=2)
    def handle(task: Task) -> str:
        ran.append(task)
        task.follow_up(f"{queue}/next", task.deliveries, priority=0)
        if task.deliveries == 1:
            raise z4.Retry(0)
        return "result"

    id = client.push(queue, "x")
    client.run()
    assert client.wait(id).text == "result"
    assert [(task.text, task.priority) for task in arrived(client, f"{queue}/next")] == [("2", 0)]
    with pytest.raises(z4.FixRequest, match="would be lost"):
        ran[1].follow_up(queue, "late")


def test_follow_ups_that_cannot_be_sent_are_refused_at_once() -> None:
    task = make_task()
    with pytest.raises(z4.FixRequest, match="1 MiB"):
        task.follow_up("q", bytes(1 << 20))
    with pytest.raises(z4.FixRequest, match="only the batch of its own task"):
        task.follow_up("q", "x", batch="other")
    with pytest.raises(z4.FixRequest, match="would be lost"):
        pickle.loads(pickle.dumps(task)).follow_up("q", "x")
    with pytest.raises(z4.FixRequest, match="1,000 follow-ups"):
        for number in range(1001):
            task.follow_up("q", number)
    assert [each.json() for each in follow_ups(task)] == list(range(1000))


def test_outcomes_that_exceed_one_message_all_arrive(client: Client, queue: str) -> None:
    together = threading.Barrier(10)

    @client.consumer(queue, total=10)
    def handle(task: Task) -> None:
        task.follow_up(f"{queue}/next", bytes(1_000_000))
        together.wait(WITHIN)

    client.push_many(queue, range(10))
    client.run()
    assert len(arrived(client, f"{queue}/next", 10)) == 10


def test_predecessors_come_in_their_order_over_several_pages(client: Client, queue: str) -> None:
    ids = client.push_many(queue, range(60))[::-1]
    last = client.push(f"{queue}/last", "x", after=ids, on_failure="wait")
    client.consumer(queue, total=60)(Task.json)
    client.run()
    assert [each.result.json() for each in client.predecessors(last)] == list(range(60))[::-1]


def test_a_missing_result_does_not_look_empty(client: Client, queue: str) -> None:
    client.create_queue(queue, retention=0)
    ids = [client.push(queue, "gone"), client.push(queue, "kept", keep=600), client.push(queue, "open")]
    last = client.push(queue, "x", after=ids, on_failure="run")
    client.cancel_many(ids[:2])

    hidden = z4.Predecessor.from_pb(steps_pb2.Predecessor(state=tasks_pb2.TASK_STATE_DONE, result_hidden=True))
    found = [*client.predecessors(last), hidden]
    assert [each.state for each in found] == ["gone", "cancelled", "due", "done"]
    for each, error in zip(found, [z4.NotFound, z4.TaskFailed, z4.ReadAgain, z4.Denied]):
        with pytest.raises(error):
            each.result.json()


def test_a_batch_grows_from_handlers_and_succeeds_after_a_retry(client: Client, queue: str) -> None:
    repaired = threading.Event()

    @client.consumer(queue)
    def handle(task: Task) -> None:
        if task.text == "parent":
            task.follow_up(queue, "child", batch=task.batch)
            client.push(queue, "child", batch=task.batch)
        if task.text == "bad" and not repaired.is_set():
            raise z4.Reject("broken")

    with client.batch(queue, on_end=FollowUp(f"{queue}/end", ""), on_success=FollowUp(f"{queue}/ok", "")) as batch:
        batch.push_many(queue, ["parent", "bad"])
    with client.start():
        assert arrived(client, f"{queue}/end")[0].batch_counts == z4.BatchCounts(batch.id, 4, 3, 1, 0)
        assert [(each.id, each.state) for each in client.batches(queue)] == [(batch.id, "failed")]
        repaired.set()
        client.retry_batch(batch.id)
        assert arrived(client, f"{queue}/ok")[0].batch_counts == z4.BatchCounts(batch.id, 4, 4, 0, 0)


def test_a_batch_stays_open_if_its_block_raises(client: Client, queue: str) -> None:
    with pytest.raises(KeyError), client.batch(queue, request_id="once") as batch:
        batch.push(queue, "x")
        raise KeyError
    assert client.get_batch(batch.id).state == "open"
    assert client.open_batch(queue, request_id="once") == batch.id

    client.cancel_batch(batch.id)
    until(lambda: client.get_batch(batch.id).cancelled == 1, "the cancel")
    with pytest.raises(z4.ReadAgain, match="BATCH_FINISHED"):
        batch.push(queue, "late")
    with pytest.raises(z4.NotFound, match="BATCH_NOT_FOUND"):
        client.get_batch(client.push(queue, "no batch"))


def test_batches_and_follow_ups_with_asyncio(server: Server, client: Client, queue: str) -> None:
    async def main() -> None:
        async with AsyncClient(server.address) as other:

            @other.consumer(queue, total=2)
            async def handle(task: Task) -> None:
                if task.text == "parent":
                    task.follow_up(queue, "child", batch=task.batch)

            async with other.batch(queue, on_success=FollowUp(f"{queue}/ok", "")) as batch:
                await batch.push(queue, "parent")
            await other.run()

    asyncio.run(main())
    assert arrived(client, f"{queue}/ok")[0].batch_counts.succeeded == 2


def test_a_dead_letter_knows_its_origin_and_can_go_back(client: Client, queue: str) -> None:
    client.create_queue(queue, dead_letter_queue=f"{queue}/dead", max_attempts=1)
    client.consumer(queue, total=1)(lambda task: task.metadata["card"])
    id = client.push(queue, "x")
    with pytest.raises(z4.ReadAgain, match="not a dead letter"):
        client.send_back(id)
    client.run()

    (letter,) = arrived(client, f"{queue}/dead")
    assert letter.dead_letter == z4.DeadLetter(queue, id, "KeyError: 'card'")
    assert client.send_back(letter.id) == queue
    assert [task.text for task in arrived(client, queue) if task.id != id] == ["x"]


def test_a_debounced_push_waits_behind_the_running_task(client: Client, queue: str) -> None:
    ran = []

    @client.consumer(queue, total=2)
    def handle(task: Task) -> None:
        ran.append(task.text)
        for edit in ("second", "third") if task.text == "first" else ():
            client.push(queue, edit, key="k", key_policy="debounce")

    client.push(queue, "first", key="k", key_policy="debounce")
    client.run()
    assert ran == ["first", "third"]
