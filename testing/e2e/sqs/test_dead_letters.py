"""Dead-letter queues, and the tasks that move messages out of them."""

import time

import pytest
from sdk import INVALID, Fields, Queue, bodies, refused, string
from servers import until

ATTRIBUTES = {"colour": string("blue"), "size": string("7", "Number")}
MOVED = "ApproximateNumberOfMessagesMoved"


@pytest.fixture
def dead(sqs, queue):
    """The dead-letter queue of `queue`, which gets a message after one receive."""
    target = Queue.create(sqs)
    queue.set(RedrivePolicy=target.as_target())
    return target


def ended(dead: Queue, status: str) -> Fields:
    until(lambda: dead.last_move()["Status"] not in ("RUNNING", "CANCELLING"), "the end of the move")
    task = dead.last_move()
    assert task["Status"] == status, task
    assert "TaskHandle" not in task
    return task


@pytest.mark.parametrize("kind", [{}, {"FifoQueue": True, "ContentBasedDeduplication": True}], ids=["standard", "fifo"])
def test_a_message_dies_and_is_moved_back(dev, sqs, kind):
    dead = Queue.create(sqs, **kind)
    queue = Queue.create(sqs, **kind, RedrivePolicy=dead.as_target("2"))
    sent = queue.send(MessageAttributes=ATTRIBUTES, MessageGroupId="g")
    for _ in range(2):
        queue.one()
        assert not dead.receive()
        dev.advance(60)
    assert not queue.receive()
    got = dead.one()
    assert (got["MessageId"], got["Body"], got["MessageAttributes"]) == (sent["MessageId"], "hello", ATTRIBUTES)
    expected = {"DeadLetterQueueSourceArn": queue.arn, "ApproximateReceiveCount": "3", "MessageGroupId": "g"}
    assert {name: got["Attributes"].get(name) for name in expected} == expected
    assert queue.counts() == (0, 0, 0)

    dead.hide(got, 0)
    dead.start_move()
    back = queue.one()
    assert back["MessageId"] != sent["MessageId"]
    assert (back["MessageAttributes"], back["Attributes"]["ApproximateReceiveCount"]) == (ATTRIBUTES, "1")
    assert "DeadLetterQueueSourceArn" not in back["Attributes"]
    assert ended(dead, "COMPLETED")[MOVED] == 1
    assert dead.counts() == (0, 0, 0)


@pytest.mark.parametrize(("before", "after"), [(None, 2), (5, 2), (1, 3), (1, None)])
def test_a_new_policy_applies_to_messages_that_wait(queue, dead, before, after):
    queue.set(RedrivePolicy=dead.as_target(before) if before else "")
    queue.send()
    queue.set(RedrivePolicy=dead.as_target(after) if after else "")
    for _ in range(after or 3):
        queue.hide(queue.one(), 0)
    assert bool(queue.receive()) == (after is None)
    assert after is None or dead.one()


@pytest.mark.parametrize("fields", [{}, {"MessageGroupId": "g"}], ids=["plain", "fair"])
def test_a_delete_after_the_last_timeout_leaves_no_dead_letter(dev, queue, dead, fields):
    queue.send("late", **fields)
    queue.send("marker", **fields)
    late, _ = queue.receive()
    dev.advance(60)
    assert queue.counts() == (2, 0, 0)
    queue.delete(late)
    assert not queue.receive()
    assert dead.one()["Body"] == "marker"
    assert dead.counts() == (0, 1, 0)


def test_a_change_of_visibility_after_the_last_timeout_puts_the_move_off(dev, queue, dead):
    queue.send()
    got = queue.one()
    dev.advance(60)
    queue.hide(got, 600)
    assert not queue.receive()
    queue.delete(got)
    assert (queue.counts(), dead.counts()) == ((0, 0, 0), (0, 0, 0))


def test_a_receive_that_moves_messages_returns_the_next_one(dev, queue, dead):
    queue.send_all(["poison"] * 3 + ["good"])
    assert bodies(queue.receive(3)) == ["poison"] * 3
    dev.advance(60)
    assert bodies(queue.receive(1)) == ["good"]
    until(lambda: dead.counts() == (3, 0, 0), "the dead letters")


def test_a_long_poll_moves_a_message_when_its_last_timeout_ends(queue, dead):
    queue.send()
    queue.one(VisibilityTimeout=1)
    until(lambda: not queue.receive(WaitTimeSeconds=2) and dead.receive(), "the dead letter")


def test_bad_policies(sqs, queue, dead, fifo):
    targets = [each.as_target() for each in (Queue(sqs, "missing"), fifo, queue)]
    for policy in ("{", {"maxReceiveCount": 1}, dead.as_target(0), dead.as_target(1001), *targets):
        with refused(INVALID):
            queue.set(RedrivePolicy=policy)


def test_a_dead_letter_queue_chooses_its_sources(sqs, queue):
    dead = Queue.create(sqs, RedriveAllowPolicy={"redrivePermission": "denyAll"})
    with refused(INVALID):
        queue.set(RedrivePolicy=dead.as_target())
    dead.set(RedriveAllowPolicy={"redrivePermission": "byQueue", "sourceQueueArns": [queue.arn]})
    queue.set(RedrivePolicy=dead.as_target())
    with refused(INVALID):
        Queue.create(sqs, RedrivePolicy=dead.as_target())


def test_each_message_goes_back_to_its_own_source(sqs, queue, dead):
    sources = [queue, Queue.create(sqs, RedrivePolicy=dead.as_target())]
    for source in sources:
        source.send(source.name)
        source.one(VisibilityTimeout=0)
        assert not source.receive()
    until(lambda: dead.counts() == (2, 0, 0), "both dead letters")
    dead.start_move()
    assert "DestinationArn" not in ended(dead, "COMPLETED")
    for source in sources:
        assert bodies(source.receive()) == [source.name]


def test_a_move_keeps_its_rate_and_can_be_cancelled(dev, sqs, dead):
    target = Queue.create(sqs)
    dead.send_all(["a"] * 60)
    asked = {"DestinationArn": target.arn, "MaxNumberOfMessagesPerSecond": 2}
    began = time.monotonic()
    handle = dead.start_move(**asked)
    with refused(INVALID):
        dead.start_move(**asked)
    until(lambda: dead.last_move()[MOVED] > 2, "more than the first second allows")
    task = dead.last_move()
    assert task.items() > {**asked, "TaskHandle": handle, "SourceArn": dead.arn, "Status": "RUNNING"}.items()
    assert task["ApproximateNumberOfMessagesToMove"] == 60
    assert task["StartedTimestamp"] / 1000 == pytest.approx(dev.now().timestamp(), abs=30)

    at_cancel = sqs.cancel_message_move_task(TaskHandle=handle)[MOVED]
    until(lambda: dead.last_move()[MOVED] == 60 - dead.counts()[0], "the messages that were on their way")
    moved = ended(dead, "CANCELLED")[MOVED]
    assert task[MOVED] <= at_cancel <= moved <= 2 * (time.monotonic() - began + 1)
    until(lambda: (target.counts(), dead.counts()) == ((moved, 0, 0), (60 - moved, 0, 0)), "matching counts")

    dead.start_move(DestinationArn=target.arn)
    assert ended(dead, "COMPLETED")[MOVED] == 60 - moved
    assert target.counts() == (60, 0, 0)
    tasks = sqs.list_message_move_tasks(SourceArn=dead.arn, MaxResults=10)["Results"]
    assert [task["Status"] for task in tasks] == ["COMPLETED", "CANCELLED"]


def test_a_move_counts_only_the_messages_that_arrive(z4t, queue, dead):
    z4t("queue", "set", queue.name, "--max-backlog", "2")
    dead.send_all(["a"] * 10)
    dead.start_move(DestinationArn=queue.arn)
    until(lambda: queue.counts()[0] == 2 and dead.last_move()[MOVED], "a full destination")
    assert dead.last_move()[MOVED] == 2
    dead.purge_queue()
    assert ended(dead, "COMPLETED")[MOVED] == 2


def test_a_message_stays_visible_if_the_policy_is_reversed(queue, dead):
    sent = queue.send()
    queue.one(VisibilityTimeout=0)
    assert not queue.receive()
    dead.one(VisibilityTimeout=0)

    queue.set(RedrivePolicy="")
    dead.set(RedrivePolicy=queue.as_target())
    assert not dead.receive()
    got = queue.one()
    assert (got["MessageId"], got["Attributes"]["DeadLetterQueueSourceArn"]) == (sent["MessageId"], dead.arn)


def test_a_move_fails_if_a_message_has_no_source(dead):
    dead.send()
    dead.start_move()
    assert ended(dead, "FAILED")["FailureReason"]
    assert dead.one()


def test_a_move_fails_if_its_destination_is_deleted(sqs, dead):
    target = Queue.create(sqs)
    dead.send_all(["a"] * 20)
    dead.start_move(DestinationArn=target.arn, MaxNumberOfMessagesPerSecond=1)
    target.delete_queue()  # a message that is on its way just now creates it again, but the others must stay
    task = ended(dead, "FAILED")
    assert task["FailureReason"]
    until(lambda: dead.counts() == (20 - task[MOVED], 0, 0), "the messages that were not moved")
    assert task[MOVED] < 20


def test_bad_moves(sqs, queue, dead, fifo):
    missing = Queue(sqs, "missing")
    for call, fields, error in [
        (queue.start_move, {}, INVALID),
        (dead.start_move, {"MaxNumberOfMessagesPerSecond": 0}, INVALID),
        (dead.start_move, {"MaxNumberOfMessagesPerSecond": 501}, INVALID),
        (dead.start_move, {"DestinationArn": fifo.arn}, INVALID),
        (sqs.start_message_move_task, {"SourceArn": "no arn"}, INVALID),
        (sqs.list_message_move_tasks, {"SourceArn": dead.arn, "MaxResults": 11}, INVALID),
        (dead.start_move, {"DestinationArn": missing.arn}, "ResourceNotFoundException"),
        (missing.start_move, {}, "ResourceNotFoundException"),
        (missing.last_move, {}, "ResourceNotFoundException"),
    ]:
        with refused(error):
            call(**fields)
    assert not sqs.list_message_move_tasks(SourceArn=dead.arn).get("Results")

    handle = dead.start_move()
    dead.delete_queue()
    with refused("ResourceNotFoundException"):
        sqs.cancel_message_move_task(TaskHandle=handle)
