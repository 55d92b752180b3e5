"""The generated modules fit their sources, and the clients have all that the API has."""

import re
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import generate
from z4 import AsyncClient, Client, GroupSettings, QueueSettings, TaskOptions
from z4.v1 import events_pb2, queues_pb2, schedules_pb2, tasks_pb2


def test_the_generated_modules_are_up_to_date() -> None:
    hint = "a .proto file has changed; run clients/python/generate.py, which says what it needs"
    assert generate.STAMP.read_text().strip() == generate.digest(), hint


def test_the_calls_for_asyncio_are_up_to_date() -> None:
    expected = generate.for_asyncio()
    found = {file: file.read_text() for file in (generate.API / "aio").glob("*.py")}
    assert found == expected, "a file in src/z4/_api has changed; run clients/python/generate.py"


def test_the_schema_of_the_outbox_is_up_to_date() -> None:
    hint = "run clients/python/generate.py; if the old schema was released, also add a migration"
    assert generate.OUTBOX_SCHEMA_COPY.read_text() == generate.OUTBOX_SCHEMA.read_text(), hint


def test_both_clients_have_the_same_calls() -> None:
    assert {name for name in dir(Client) if name[0] != "_"} == {name for name in dir(AsyncClient) if name[0] != "_"}


COVERED_OTHERWISE = {
    "Push": "push_many sends the same batches with BatchCreateTasks",
    "Pull": "consumers use Workers.Work",
    "LeaseTasks": "consumers get their tasks through Workers.Work",
    "Settle": "consumers settle their tasks through Workers.Work",
    "Watch": "tail waits with ListEvents",
}


def test_every_rpc_has_a_call() -> None:
    files = [*generate.API.glob("*.py"), generate.API.parent / "_requests.py"]
    built = set(re.findall(r"\.(\w+Request)\(", "".join(file.read_text() for file in files)))
    modules = (tasks_pb2, queues_pb2, schedules_pb2, events_pb2)
    rpcs = [rpc for module in modules for each in module.DESCRIPTOR.services_by_name.values() for rpc in each.methods]
    missing = {rpc.name for rpc in rpcs if rpc.input_type.name not in built}
    assert missing == set(COVERED_OTHERWISE), "add the call to src/z4/_api"


def test_every_field_of_a_new_task_and_of_the_settings_is_an_option() -> None:
    assert {"payload", *TaskOptions.__annotations__} - {"batch"} == set(tasks_pb2.NewTask.DESCRIPTOR.fields_by_name)
    assert set(GroupSettings.__annotations__) == set(queues_pb2.GroupSettings.DESCRIPTOR.fields_by_name)
    settings = {"lease_duration" if name == "lease" else name for name in QueueSettings.__annotations__}
    assert settings == set(queues_pb2.QueueSettings.DESCRIPTOR.fields_by_name)
