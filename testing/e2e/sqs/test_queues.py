"""Queues, with their names, attributes, tags and permissions."""

import json

import model
import pytest
from botocore import xform_name
from sdk import ACCOUNT, INVALID, MIB, MISSING, Queue, entries, new_name, refused, texts
from z4 import Client

DEFAULTS = {
    "VisibilityTimeout": 30,
    "DelaySeconds": 0,
    "MessageRetentionPeriod": 345_600,
    "MaximumMessageSize": MIB,
    "ReceiveMessageWaitTimeSeconds": 0,
    "SqsManagedSseEnabled": True,
    "ApproximateNumberOfMessages": 0,
    "ApproximateNumberOfMessagesNotVisible": 0,
    "ApproximateNumberOfMessagesDelayed": 0,
}
RANGES = {
    "VisibilityTimeout": (0, 43_200),
    "MessageRetentionPeriod": (60, 1_209_600),
    "MaximumMessageSize": (1024, MIB),
    "ReceiveMessageWaitTimeSeconds": (0, 20),
    "KmsDataKeyReusePeriodSeconds": (60, 86_400),
}
POLICY = {"Version": "2012-10-17", "Statement": [{"Sid": "<&>", "Effect": "Allow", "Action": "sqs:*"}]}


def test_defaults_and_times(dev, queue):
    found = queue.attributes()
    created = int(found["CreatedTimestamp"])
    assert created == pytest.approx(dev.now().timestamp(), abs=30)
    times = {"CreatedTimestamp": created, "LastModifiedTimestamp": created}
    assert found == texts({**DEFAULTS, **times, "QueueArn": queue.arn})
    assert "Attributes" not in queue.get_queue_attributes()

    dev.advance(100)
    queue.set(DelaySeconds=1)
    assert queue.attributes("CreatedTimestamp", "Policy") == {"CreatedTimestamp": str(created)}
    assert int(queue.attributes()["LastModifiedTimestamp"]) >= created + 100


def test_attributes_come_back_as_they_were_set(sqs, fifo):
    plain = {
        **{name: least + 7 for name, (least, _) in RANGES.items()},
        "DelaySeconds": 86_400,
        "KmsMasterKeyId": "alias/aws/sqs",
        "SqsManagedSseEnabled": False,
        "ContentBasedDeduplication": True,
        "DeduplicationScope": "messageGroup",
        "FifoThroughputLimit": "perMessageGroupId",
    }
    policies = {
        "Policy": POLICY,
        "RedrivePolicy": fifo.as_target(3),
        "RedriveAllowPolicy": {"redrivePermission": "byQueue", "sourceQueueArns": [fifo.arn]},
    }
    changed = Queue.create(sqs, FifoQueue="True")
    changed.set(**plain, **policies)
    for queue in (changed, Queue.create(sqs, FifoQueue=True, **plain, **policies)):
        Queue.create(sqs, queue.name, FifoQueue=True, **plain, **policies)
        assert queue.attributes("FifoQueue", *plain) == texts({"FifoQueue": True, **plain})
        assert {name: json.loads(text) for name, text in queue.attributes(*policies).items()} == policies
        queue.set(**dict.fromkeys(policies, ""))
        assert not policies.keys() & queue.attributes().keys()


@pytest.mark.parametrize("name", RANGES)
def test_ranges_of_attributes(queue, name):
    least, most = RANGES[name]
    for value in (least, most):
        queue.set(**{name: value})
        assert queue.attributes(name) == {name: str(value)}
    for value in (least - 1, most + 1, "many", 1.5):
        with refused("InvalidAttributeValue"):
            queue.set(**{name: value})


@pytest.mark.parametrize(
    ("name", "value", "error"),
    [
        ("Colour", "blue", "InvalidAttributeName"),
        ("ApproximateNumberOfMessages", 1, "InvalidAttributeName"),
        ("ContentBasedDeduplication", True, "InvalidAttributeName"),
        ("DeduplicationScope", "queue", "InvalidAttributeName"),
        ("FifoThroughputLimit", "perQueue", "InvalidAttributeName"),
        ("DelaySeconds", -1, "InvalidAttributeValue"),
        ("SqsManagedSseEnabled", "perhaps", "InvalidAttributeValue"),
        ("Policy", "{", "InvalidAttributeValue"),
    ],
)
def test_a_bad_attribute_changes_nothing(sqs, queue, name, value, error):
    with refused(error):
        queue.set(VisibilityTimeout=1, **{name: value})
    with refused(error):
        Queue.create(sqs, "never", **{name: value})
    assert queue.attributes()["VisibilityTimeout"] == "30"
    with refused("QueueDoesNotExist"):
        sqs.get_queue_url(QueueName="never")


def test_an_unknown_attribute_cannot_be_read(queue):
    with refused("InvalidAttributeName"):
        queue.attributes("Colour")


@pytest.mark.parametrize("name", ["FifoQueue", "DeduplicationScope", "FifoThroughputLimit"])
def test_bad_attributes_of_fifo_queues(fifo, name):
    with refused("InvalidAttributeValue"):
        fifo.set(**{name: False})


def test_names(sqs):
    Queue.create(sqs, "-_aZ9" * 16)
    for name in ("x" * 81, "a b", "a.b", "a/b", "ä", "standard.fifo"):
        with refused(INVALID):
            Queue.create(sqs, name)
    with refused(INVALID):
        Queue.create(sqs, "no-suffix", FifoQueue=True)


def test_creating_again_needs_the_same_attributes(sqs):
    name = Queue.create(sqs, DelaySeconds=5).name
    Queue.create(sqs, name)
    Queue.create(sqs, name, DelaySeconds=5, VisibilityTimeout=30)
    with refused("QueueNameExists"):
        Queue.create(sqs, name, DelaySeconds=6)


def test_only_the_name_in_a_url_counts(sqs, queue):
    assert sqs.get_queue_url(QueueName=queue.name, QueueOwnerAWSAccountId=ACCOUNT)["QueueUrl"] == queue.url
    for url in (queue.name, f"https://sqs.example.com/123456789012/{queue.name}"):
        queue.send(QueueUrl=url)
    assert queue.counts() == (2, 0, 0)
    with refused("InvalidAddress"):
        queue.send(QueueUrl="https://sqs.example.com/")


def test_lists_have_pages(sqs, queue):
    prefix = new_name()
    assert "QueueUrls" not in sqs.list_queues(QueueNamePrefix=prefix)
    assert not queue.list_dead_letter_source_queues().get("queueUrls")
    urls = [Queue.create(sqs, prefix + end, RedrivePolicy=queue.as_target()).url for end in "abc"]
    assert set(urls) < set(sqs.list_queues(QueueNamePrefix="")["QueueUrls"])

    for call, fields, result in [
        (sqs.list_queues, {"QueueNamePrefix": prefix}, "QueueUrls"),
        (queue.list_dead_letter_source_queues, {}, "queueUrls"),
    ]:
        first = call(**fields, MaxResults=2)
        last = call(**fields, MaxResults=2, NextToken=first["NextToken"])
        assert (first[result], last[result], call(**fields)[result]) == (urls[:2], urls[2:], urls)
        assert "NextToken" not in last
        for size in (0, 1001):
            with refused(INVALID):
                call(MaxResults=size)


@pytest.mark.parametrize("action", ["purge_queue", "delete_queue"])
def test_messages_go_in_all_states(sqs, queue, action):
    for _ in range(2):
        queue.send_all(["a", "b", "c"])
        queue.send(DelaySeconds=600)
        queue.one()
        assert queue.counts() == (2, 1, 1)
        getattr(queue, action)()
        assert Queue.create(sqs, queue.name).counts() == (0, 0, 0)


def test_a_queue_that_other_tasks_wait_for_is_neither_deleted_nor_purged(dev, z4t, queue):
    first = dev.client.push(queue.name, "first")
    z4t("push", queue.name, "second", "--after", first)
    with refused("UnsupportedOperation"):
        queue.delete_queue()
    assert queue.counts() == (1, 0, 1)


def test_a_queue_with_a_stuck_follow_up_is_neither_deleted_nor_purged(dev, z4t, sqs, queue):
    full = Queue.create(sqs)
    z4t("queue", "set", full.name, "--max-backlog", "1")
    full.send()
    with Client(f"z4://{dev.address}") as client:
        client.consumer(queue.name, total=1)(lambda task: task.follow_up(full.name, "next"))
        client.push(queue.name, "first")
        client.run()
    queue.send()
    with refused("UnsupportedOperation"):
        queue.delete_queue()
    assert queue.counts() == (1, 0, 0)


def test_a_name_is_blocked_while_its_queue_is_being_deleted(dev, z4t, sqs, queue):
    z4t("queue", "set", queue.name, "--label", f"aws:DeletingSince={dev.now().timestamp() * 1000:.0f}")
    with refused("QueueDeletedRecently"):
        Queue.create(sqs, queue.name)
    dev.advance(61)
    Queue.create(sqs, queue.name).send()


@pytest.mark.parametrize("action", model.ACTIONS, ids=lambda action: action.name)
def test_missing_fields_and_missing_queues(sqs, queue, action):
    queue.send()
    entry = {"MessageBody": "a", "ReceiptHandle": queue.one()["ReceiptHandle"], "VisibilityTimeout": 1}
    values = {
        **entry,
        "QueueUrl": queue.url,
        "AWSAccountIds": [ACCOUNT],
        "Actions": ["SendMessage"],
        "Attributes": {"DelaySeconds": "1"},
    }
    example = model.example(action.input_shape)
    fields = {name: values.get(name, example[name]) for name in action.input_shape.required_members}
    if "Entries" in fields:
        fields["Entries"] = entries({name: entry[name] for name in entry if name in example["Entries"][0]})
    call = getattr(sqs, xform_name(action.name))

    for left_out in fields:
        with refused("EmptyBatchRequest" if left_out == "Entries" else MISSING):
            call(**{name: value for name, value in fields.items() if name != left_out})
    if "QueueUrl" in fields:
        queue.delete_queue()
        with refused("QueueDoesNotExist"):
            call(**fields)
        assert "QueueUrls" not in sqs.list_queues(QueueNamePrefix=queue.name)


def test_tags(sqs, z4t):
    queue = Queue(sqs, new_name())
    sqs.create_queue(QueueName=queue.name, tags={"team": "a", "Cost centre": "7"}, Attributes={"DelaySeconds": "1"})
    queue.tag_queue(Tags={"team": "b", "größe": ""})
    z4t("queue", "set", queue.name, "--label", "from=z4t")
    tags = queue.list_queue_tags()["Tags"]
    assert tags == {"team": "b", "Cost centre": "7", "größe": "", "from": "z4t"}
    queue.untag_queue(TagKeys=[*tags, "unknown"])
    assert "Tags" not in queue.list_queue_tags()

    for bad in ({"k" * 129: "v"}, {"k": "v" * 257}, {"aws:DeletingSince": "1"}):
        with refused(INVALID):
            queue.tag_queue(Tags=bad)
    largest = {f"{number:0128}": "v" * 256 for number in range(50)}
    queue.tag_queue(Tags=largest)
    assert queue.list_queue_tags()["Tags"] == largest


def test_permissions_edit_the_policy(queue):
    fields = {"Label": "shop", "AWSAccountIds": ["1" * 12, "2" * 12], "Actions": ["SendMessage", "DeleteMessage"]}
    queue.add_permission(**fields)
    [statement] = json.loads(queue.attributes()["Policy"])["Statement"]
    assert statement == {
        "Sid": "shop",
        "Effect": "Allow",
        "Principal": {"AWS": [f"arn:aws:iam::{account}:root" for account in fields["AWSAccountIds"]]},
        "Action": ["SQS:SendMessage", "SQS:DeleteMessage"],
        "Resource": queue.arn,
    }
    for label in ("shop", "a b", "x" * 81):
        with refused(INVALID):
            queue.add_permission(Label=label, AWSAccountIds=[ACCOUNT], Actions=["*"])
    queue.remove_permission(Label="shop")
    assert "Policy" not in queue.attributes()
    with refused(INVALID):
        queue.remove_permission(Label="shop")
