"""An SQS queue is a z4 queue."""

import json

import pytest
import urllib3
from sdk import Queue, new_name, refused, string


def test_z4_sees_a_message_and_can_take_it(dev, z4t, queue):
    attributes = {"colour": string("blue"), "size": string("7", "Number")}
    uuid = queue.send("hello", MessageAttributes=attributes, MessageGroupId="acme", DelaySeconds=600)["MessageId"]
    task = dev.client.get(json.loads(z4t("task", "get", uuid, "-o", "json"))["id"])
    assert (task.queue, task.payload, task.group, task.metadata["colour"]) == (queue.name, b"hello", "acme", "blue")
    assert "z4.data.size" in task.metadata
    assert "not_due" in z4t("task", "explain", uuid, "-o", "json")
    for condition in (f"queue = '{queue.name}' AND metadata->>'$.colour' = 'blue'", f"id = '{uuid}'"):
        assert z4t("sql", f"SELECT payload FROM all_tasks WHERE {condition}").split() == ["payload", "hello"]

    z4t("task", "run", uuid)
    assert json.loads(z4t("consume", queue.name, "--count", "1", "--idle", "20s"))["payload"] == "hello"
    assert queue.counts() == (0, 0, 0)


@pytest.mark.parametrize(("payload", "body"), [(b"text", "text"), (b"\xff", "/w=="), (b"\0", "AA=="), (b"", "=")])
def test_any_task_can_be_received(dev, sqs, payload, body):
    queue = Queue(sqs, new_name())
    task = dev.client.push(queue.name, payload, metadata={"user": "u1"}, keep=600)
    assert sqs.get_queue_url(QueueName=queue.name)["QueueUrl"] == queue.url
    got = queue.one()
    mark = {} if payload == body.encode() else {"z4.encoding": string("base64")}
    assert (got["Body"], got["MessageAttributes"]) == (body, {"user": string("u1"), **mark})
    queue.delete(got)
    assert dev.client.get(task).state == "done"


def test_a_handle_cannot_end_the_lease_of_a_z4_consumer(dev, queue):
    queue.send()
    old = queue.one()
    queue.hide(old, 0)
    leased = urllib3.request("POST", f"http://{dev.address}/z4.v1.Tasks/LeaseTasks", json={"queue": queue.name})
    assert leased.json()["tasks"]
    with refused("MessageNotInflight"):
        queue.hide(old, 0)
    assert queue.counts() == (0, 1, 0)


@pytest.mark.parametrize("command", ["queue set {} --serial", "queue group set {} g --serial"])
def test_a_serial_group_of_a_standard_queue_gets_no_runs(z4t, queue, command):
    z4t(*command.format(queue.name).split())
    queue.send_all(["a", "b"], MessageGroupId="g")
    assert len(queue.receive()) == 1


def test_labels_that_sqs_forbids_do_not_block_a_queue(dev, queue):
    dev.client.push(queue.name, "hello", metadata={"empty": "", "control": "\1", "z4.data.broken": "?"})
    assert queue.one()["Body"] == "hello"


def test_a_queue_of_z4_gets_no_retention(dev, sqs):
    queue = Queue(sqs, new_name())
    dev.client.create_queue(queue.name)
    queue.set(VisibilityTimeout=5)
    queue.send()
    dev.advance(days=15)
    assert queue.receive()


def test_the_settings_of_z4_apply(z4t, queue):
    z4t("queue", "set", queue.name, "--max-backlog", "1", "--lease", "2m")
    assert queue.attributes()["VisibilityTimeout"] == "120"
    queue.send()
    with refused("RequestThrottled"):
        queue.send()
    z4t("queue", "pause", queue.name)
    assert not queue.receive()


def test_a_new_queue_takes_the_dead_letter_queue_of_a_policy_with_its_attempts(z4t, sqs, queue):
    name = new_name()
    z4t("queue", "policy", "set", name, "--dead-letter-queue", queue.name, "--max-attempts", "3")
    assert json.loads(Queue.create(sqs, name).attributes()["RedrivePolicy"]) == queue.as_target(3)
