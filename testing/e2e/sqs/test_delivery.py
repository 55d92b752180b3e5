"""When messages are delivered, and in which order: visibility, delays, retention, FIFO and fair queues."""

import hashlib
import time

import pytest
from sdk import INVALID, MISSING, Queue, bodies, connect, entries, new_name, refused


@pytest.mark.parametrize("set_by", ["queue", "receive", "change"])
def test_a_message_returns_when_its_visibility_ends(dev, sqs, set_by):
    queue = Queue.create(sqs, VisibilityTimeout=200 if set_by == "queue" else 1000)
    queue.send()
    first = queue.one(VisibilityTimeout=200) if set_by == "receive" else queue.one()
    if set_by == "change":
        dev.advance(100)
        queue.hide(first, 200)
    dev.advance(180)
    assert not queue.receive()
    dev.advance(20)
    [second] = queue.receive()
    assert second["MessageId"] == first["MessageId"]
    assert second["ReceiptHandle"] != first["ReceiptHandle"]


def test_without_a_policy_a_message_can_be_received_without_end(queue):
    queue.set(VisibilityTimeout=0)
    queue.send()
    for count in range(1, 26):
        [got] = queue.receive()
        assert got["Attributes"]["ApproximateReceiveCount"] == str(count)
    queue.delete(got)
    assert queue.counts() == (0, 0, 0)


def test_the_latest_handle_works_after_its_timeout(dev, queue):
    queue.send()
    got = queue.one()
    dev.advance(60)
    queue.hide(got, 100)
    assert not queue.receive()
    dev.advance(101)
    queue.delete(got, got)
    assert queue.counts() == (0, 0, 0)
    with refused(INVALID):
        queue.hide(got, 1)


def test_an_older_handle_changes_the_visibility_but_does_not_delete(dev, queue):
    queue.send()
    old = queue.one()
    queue.hide(old, 0)
    assert queue.receive()
    queue.delete(old)
    assert queue.counts() == (0, 1, 0)

    queue.hide(old, 600)
    dev.advance(100)
    assert not queue.receive()
    change = {"ReceiptHandle": old["ReceiptHandle"], "VisibilityTimeout": 0}
    assert queue.change_message_visibility_batch(Entries=entries(change))["Successful"]
    assert queue.receive()


def test_an_older_handle_of_a_fifo_queue_has_expired(fifo):
    fifo.send(MessageGroupId="g")
    old = fifo.one()
    fifo.hide(old, 0)
    assert fifo.receive()
    with refused(INVALID):
        fifo.hide(old, 0)


@pytest.mark.parametrize("fields", [{}, {"MessageGroupId": "g"}], ids=["plain", "fair"])
def test_a_message_keeps_its_place_until_its_third_receive(dev, queue, fields):
    queue.send_all(["a", "b"], **fields)
    received = []
    for _ in range(4):
        received += queue.receive(1)
        dev.advance(60)
    assert bodies(received) == list("aaab")


def test_bad_handles(sqs, queue):
    queue.send()
    handle = queue.one()["ReceiptHandle"]
    changed = handle[:9] + ("1" if handle[9] == "0" else "0") + handle[10:]
    for target, bad in [(queue, "ä"), (queue, handle[:-4]), (queue, changed), (Queue.create(sqs), handle)]:
        with refused("ReceiptHandleIsInvalid"):
            target.delete({"ReceiptHandle": bad})
        with refused("ReceiptHandleIsInvalid"):
            target.hide({"ReceiptHandle": bad}, 0)
    assert queue.counts() == (0, 1, 0)


@pytest.mark.parametrize(
    ("field", "good", "bad"),
    [
        ("MaxNumberOfMessages", 10, [0, 11]),
        ("WaitTimeSeconds", 20, [-1, 21]),
        ("VisibilityTimeout", 43_200, [-1, 43_201]),
        ("ReceiveRequestAttemptId", "x" * 128, ["a b", "x" * 129]),
    ],
)
def test_limits_of_a_receive(fifo, field, good, bad):
    fifo.send(MessageGroupId="g")
    for value in bad:
        with refused(INVALID):
            fifo.receive_message(**{field: value})
    assert fifo.receive_message(**{field: good})["Messages"]


def test_the_wait_of_a_request_replaces_that_of_the_queue(queue):
    queue.set(ReceiveMessageWaitTimeSeconds=20)
    began = time.monotonic()
    assert not queue.receive(WaitTimeSeconds=0)
    assert time.monotonic() - began < 20, "the queue's wait was used"
    queue.send(DelaySeconds=1)
    assert queue.receive()


def test_delays_can_be_longer_than_the_retention(dev, queue):
    queue.set(DelaySeconds=3600)
    queue.send("hour")
    queue.send("now", DelaySeconds=0)
    queue.send_all(["week"], DelaySeconds=7 * 86_400)
    for minutes, expected in [(0, ["now"]), (59, []), (1, ["hour"]), (166 * 60, []), (60, ["week"])]:
        dev.advance(minutes=minutes)
        got = queue.receive()
        assert bodies(got) == expected
        queue.delete(*got)


@pytest.mark.parametrize(("before", "after"), [(100, 100), (100, 1000), (1000, 100)])
def test_only_a_longer_retention_applies_to_messages_that_wait(dev, sqs, before, after):
    queue = Queue.create(sqs, MessageRetentionPeriod=before)
    queue.send_all(["a", "b"])
    queue.set(MessageRetentionPeriod=after)
    # In SQS, a shorter one applies too.
    dev.advance(max(before, after) - 20)
    assert queue.receive(1)
    dev.advance(60)
    assert not queue.receive()
    assert queue.counts() == (0, 0, 0)


def test_a_retry_of_the_sdk_makes_no_duplicate(sqs, protocol):
    answers = []

    def repeat_once(response, attempts, **_):
        answers.append({**response[1], "ResponseMetadata": None})
        return 0 if attempts == 1 else None

    queue = Queue.create(connect(sqs.meta.endpoint_url, protocol))
    queue.sqs.meta.events.register("needs-retry", repeat_once)
    queue.send("a")
    queue.send("a")
    queue.send_all(["a", "a"])
    assert answers[0::2] == answers[1::2]
    assert queue.counts() == (4, 0, 0)


def test_a_fair_queue_serves_a_quiet_tenant_and_blocks_no_group(queue):
    queue.send_all(["noisy"] * 50, MessageGroupId="noisy")
    queue.send("quiet", MessageGroupId="quiet")
    assert "quiet" in [message["Attributes"]["MessageGroupId"] for message in queue.receive()]
    assert len(queue.receive(ReceiveRequestAttemptId="ignored")) == 10


def test_fifo_returns_runs_of_a_group_and_blocks_it(fifo):
    for body in ("a1", "b1", "a2", "a3"):
        fifo.send(body, MessageGroupId=body[0])
    got = fifo.receive()
    assert bodies(got) == ["a1", "a2", "a3", "b1"]
    fifo.send("a4", MessageGroupId="a")
    for message in (got[2], got[0], got[1]):
        assert not fifo.receive()
        fifo.delete(message)
    assert bodies(fifo.receive()) == ["a4"]


def test_fifo_keeps_its_order_when_messages_return(dev, fifo):
    fifo.send_all(list("abcdefghijkl"), MessageGroupId="g")
    first = fifo.receive(4)
    fifo.delete(first[1])
    dev.advance(60)
    with refused(INVALID):
        fifo.delete(first[0])
    second = fifo.receive(2)
    assert bodies(second) == ["a", "c"]
    for message in reversed(second):
        assert not fifo.receive()
        fifo.hide(message, 0)
    third = fifo.receive()
    assert bodies(third) == list("acdefghijk")
    numbers = [int(message["Attributes"]["SequenceNumber"]) for message in third]
    assert numbers == sorted(set(numbers))


def test_fifo_delivers_a_first_message_again_while_a_later_one_is_in_flight(fifo):
    fifo.send_all(list("abc"), MessageGroupId="g")
    first, second = fifo.receive(2)
    fifo.hide(first, 0)
    [again] = fifo.receive()
    assert again["Body"] == "a"
    for message in (again, second):
        assert not fifo.receive()
        fifo.delete(message)
    assert bodies(fifo.receive()) == ["c"]


@pytest.mark.parametrize("extended", [0, 1, 2])
def test_fifo_delivers_only_the_messages_before_one_that_is_in_flight(dev, fifo, extended):
    fifo.send_all(list("abcd"), MessageGroupId="g")
    fifo.hide(fifo.receive(3)[extended], 600)
    dev.advance(60)
    assert bodies(fifo.receive()) == list("abc")[:extended]


def test_a_long_poll_gets_a_first_message_that_returns(fifo):
    fifo.send_all(list("ab"), MessageGroupId="g")
    fifo.hide(fifo.receive(VisibilityTimeout=600)[0], 1)
    assert fifo.one()["Body"] == "a"


@pytest.mark.parametrize("is_deleted", [False, True])
def test_fifo_deduplicates_for_five_minutes_from_the_send(dev, fifo, is_deleted):
    ids = {"MessageGroupId": "~" * 128, "MessageDeduplicationId": "!" * 128}
    first = fifo.send("a", **ids)
    if is_deleted:
        got = fifo.one()
        assert got["Attributes"].items() > {**ids, "SequenceNumber": first["SequenceNumber"]}.items()
        fifo.delete(got)
    dev.advance(280)
    [again] = fifo.send_message_batch(Entries=entries({"MessageBody": "b", **ids}))["Successful"]
    assert (again["MessageId"], again["SequenceNumber"]) == (first["MessageId"], first["SequenceNumber"])
    assert again["MD5OfMessageBody"] == hashlib.md5(b"b").hexdigest()
    dev.advance(21)
    fifo.send("c", **ids)
    assert bodies(fifo.receive()) == (["c"] if is_deleted else ["a", "c"])


@pytest.mark.parametrize(("scope", "count"), [("queue", 1), ("messageGroup", 2)])
def test_fifo_deduplicates_by_content_within_its_scope(fifo, scope, count):
    fifo.set(DeduplicationScope=scope)
    for group in "ab":
        fifo.send_all(["same", "same"], MessageGroupId=group)
    ids = [message["Attributes"]["MessageDeduplicationId"] for message in fifo.receive()]
    assert ids == [hashlib.sha256(b"same").hexdigest()] * count


@pytest.mark.parametrize("stays_serial", [True, False])
def test_a_fifo_queue_of_z4_keeps_its_ids_until_it_is_deleted(dev, z4t, sqs, stays_serial):
    fifo = Queue(sqs, new_name() + ".fifo")
    ids = {"MessageGroupId": "g", "MessageDeduplicationId": "d"}
    for _ in range(2):
        z4t("queue", "create", fifo.name, "--serial")
        fifo.send("first", **ids)
        fifo.set(VisibilityTimeout=60)
        fifo.send("again", **ids)
        messages = fifo.receive()
        assert bodies(messages) == ["first"]
        fifo.delete(*messages)
        if not stays_serial:
            z4t("queue", "set", fifo.name, "--unset", "serial")
        dev.client.delete_queue(fifo.name)


def test_fifo_forgets_its_ids_with_the_queue(sqs, fifo):
    fifo.send(MessageGroupId="g")
    fifo.delete_queue()
    Queue.create(sqs, fifo.name, FifoQueue=True, ContentBasedDeduplication=True).send(MessageGroupId="g")
    assert fifo.receive()


@pytest.mark.parametrize("is_deleted", [False, True])
def test_fifo_forgets_its_ids_in_a_purge(fifo, is_deleted):
    ids = {"MessageGroupId": "g", "MessageDeduplicationId": "d"}
    fifo.send("old", **ids)
    if is_deleted:
        fifo.delete(fifo.one())
    fifo.purge_queue()
    fifo.send("new", **ids)
    fifo.send("duplicate", **ids)
    assert bodies(fifo.receive()) == ["new"]


@pytest.mark.parametrize("lacking", ["MessageGroupId", "MessageDeduplicationId"])
def test_a_fifo_batch_that_lacks_an_id_is_refused_as_a_whole(sqs, lacking):
    fifo = Queue.create(sqs, FifoQueue=True)
    batch = entries(*({"MessageBody": body, "MessageGroupId": "g", "MessageDeduplicationId": body} for body in "abc"))
    del batch[1][lacking]
    with refused(INVALID):
        fifo.send_message_batch(Entries=batch)
    assert fifo.counts() == (0, 0, 0)


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"MessageDeduplicationId": "d"}, MISSING),
        ({"MessageGroupId": "g"}, INVALID),
        ({"MessageGroupId": "g", "MessageDeduplicationId": "a b"}, INVALID),
        ({"MessageGroupId": "g", "MessageDeduplicationId": "d" * 129}, INVALID),
        ({"MessageGroupId": "g", "MessageDeduplicationId": "d", "DelaySeconds": 1}, INVALID),
    ],
)
def test_bad_fifo_sends(sqs, fields, error):
    fifo = Queue.create(sqs, FifoQueue=True)
    with refused(error):
        fifo.send(**fields)
