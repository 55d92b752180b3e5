"""Leaders are killed under boto3. Nothing repeats a send but boto3's own retries."""

import random
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Event

import pytest
from botocore.retries import quota
from hosts import Hosts
from sdk import Z4, Fields, Queue, connect, entries
from servers import until
from z4 import Client

GROUPS = "abcde"
# How many seconds a step under load may take.
STEP = 300


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    with Hosts(Z4, tmp_path_factory.mktemp("z4")) as cluster:
        yield cluster


@pytest.fixture
def sqs(hosts, pytestconfig, monkeypatch):
    """A client whose tries go to random hosts, as behind a load balancer."""
    rng = random.Random(None if pytestconfig.option.long else 1)

    def balance(request, **_):
        request.headers["Host"] = hosts.servers[0].address
        request.url = f"http://{rng.choice(hosts.servers).address}/"

    # All threads share a budget of 35 retries. This balancer also picks dead hosts, so a slow restart would use it up.
    monkeypatch.setattr(quota, "RetryQuota", partial(quota.RetryQuota, 10**9))
    client = connect(f"http://{hosts.servers[0].address}", tries=30)
    client.meta.events.register("before-send", balance)
    return client


def kill_leader(hosts: Hosts, queue: Queue) -> None:
    leader = hosts.leader_of(queue.name)
    hosts.servers[leader].kill()
    # This is answered when another host leads.
    queue.counts()
    hosts.restart(leader)
    until(hosts.is_complete, "the return of the host", STEP)


class Traffic:
    """The messages of one queue. A body is the letter of its group, and its number in that group."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.sent: list[str] = []
        self.received: list[Fields] = []

    def produce(self, group: str, numbers: range) -> None:
        for start in numbers[::10]:
            ten = [f"{group}{number}" for number in range(start, start + 10)]
            self.queue.send(ten[0], MessageGroupId=group)
            self.queue.send_all(ten[1:], MessageGroupId=group)
            self.sent.extend(ten)

    def consume(self, stop: Event) -> None:
        while not stop.is_set():
            if messages := self.queue.receive(WaitTimeSeconds=1, MessageSystemAttributeNames=[]):
                self.received.extend(messages)
                handles = ({"ReceiptHandle": message["ReceiptHandle"]} for message in messages)
                self.queue.delete_message_batch(Entries=entries(*handles))

    def await_sent(self, count: int) -> None:
        until(lambda: len(self.sent) >= count, "the producers", STEP)

    def check(self, client: Client) -> None:
        ids = defaultdict(set)
        for message in self.received:
            ids[message["Body"]].add(message["MessageId"])
        assert not set(self.sent) ^ ids.keys(), "lost or invented"
        assert not [body for body in ids if len(ids[body]) > 1], "created twice"
        assert client.queue_stats(self.queue.name).created_total == len(self.sent)
        if self.queue.name.endswith(".fifo"):
            for group in GROUPS:
                # The keys are in the order of their first delivery.
                numbers = [int(body[1:]) for body in ids if body[0] == group]
                assert numbers == sorted(numbers)
        again = len(self.received) - len(ids)
        print(f"{self.queue.name}: {len(ids)} messages, none lost or created twice, {again} delivered again")


def test_no_message_is_lost_or_created_twice(request, hosts, sqs):
    total, kills = (100_000, 20) if request.config.option.long else (2_000, 2)
    kinds = [{}, {"FifoQueue": True, "ContentBasedDeduplication": True}]
    both = [Traffic(Queue.create(sqs, VisibilityTimeout=5, **kind)) for kind in kinds]
    share = total // (kills * len(both) * len(GROUPS))
    stop = Event()

    with ThreadPoolExecutor(32) as pool:
        consumers = [pool.submit(traffic.consume, stop) for traffic in both * 4]
        try:
            for turn in range(kills):
                numbers = range(turn * share, (turn + 1) * share)
                producers = [pool.submit(traffic.produce, group, numbers) for traffic in both for group in GROUPS]
                victim = both[turn % 2]
                victim.await_sent((numbers.start + share // 5) * len(GROUPS))
                kill_leader(hosts, victim.queue)
                for producer in producers:
                    producer.result()
            until(lambda: all(traffic.queue.counts() == (0, 0, 0) for traffic in both), "empty queues", STEP)
        finally:
            stop.set()
    for consumer in consumers:
        consumer.result()

    assert sum(len(traffic.sent) for traffic in both) == total
    with Client(hosts.url) as client:
        for traffic in both:
            traffic.check(client)
    print(f"{kills} leaders were killed, and each FIFO group was in order")


def test_a_move_goes_on_under_a_new_leader(hosts, sqs):
    dead = Queue.create(sqs)
    target = Queue.create(sqs, RedrivePolicy=dead.as_target())
    sent = [f"{number:03}" for number in range(150)]
    dead.send_all(sent)
    dead.start_move(DestinationArn=target.arn, MaxNumberOfMessagesPerSecond=50)
    until(lambda: dead.last_move()["ApproximateNumberOfMessagesMoved"], "the first messages")
    kill_leader(hosts, dead)
    until(lambda: dead.last_move()["Status"] == "COMPLETED", "the end of the move", STEP)
    assert sorted(message["Body"] for batch in iter(target.receive, []) for message in batch) == sent
    assert dead.counts() == (0, 0, 0)
