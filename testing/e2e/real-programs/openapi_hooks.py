"""Hooks for schemathesis, which `cargo xtask e2e json` runs against the OpenAPI file.

Random requests name queues and tasks that do not exist, so nearly all of them would end with "not found". These hooks
put names and ids that do exist into most requests, and leave everything else as random as it is.
"""

import atexit
import collections
import random
import re

import schemathesis

QUEUES = ["fuzz/a", "fuzz/b", "fuzz/c"]
NAMES = {
    "queue": QUEUES,
    "name": ["one", "two"],
    "user": ["one", "two"],
    "role": ["one", "viewer"],
    "group": ["one", "two"],
    "key": ["one", "two"],
    "cron": ["@daily", "*/5 * * * *"],
    "timeZone": ["Europe/Berlin"],
    "statement": [
        "SELECT * FROM tasks",
        "SELECT * FROM queues",
        "SHOW TABLES",
        "DELETE FROM tasks",
        "SELECT 1/0, x'ff'",
    ],
    "filter": ["", "failures > 0", 'metadata.a = "b"'],
    "pattern": ["fuzz/*"],
    # A random text is never valid in these fields.
    "etag": [""],
    "pageToken": [""],
    "resumeToken": [""],
    "updateMask": [""],
}
HOST = re.compile(r"peer\d+")
TASK_ID = re.compile(r'"(01[0-9a-z]{24})"')

task_ids = collections.deque(maxlen=50)
statuses = collections.Counter()
succeeded = set()


def known(name, value, has_tasks, dice):  # noqa: PLR0911
    """Returns a value in which most names and ids are replaced by ones that exist."""
    if isinstance(value, dict):
        return {key: known(key, item, has_tasks, dice) for key, item in value.items()}
    if isinstance(value, list):
        return [known(name, item, has_tasks, dice) for item in value]
    if not isinstance(value, str):
        return value
    # A long poll would wait for up to a minute.
    if name == "wait" and re.fullmatch(r"[0-9.]+s", value):
        return "0.01s"
    # With a port, AddPeer would try to reach this machine, and 503 would be the right answer.
    if name == "address":
        return value.replace(":", "")
    # schemathesis reuses names from earlier answers. Once our host is removed, 503 is the right answer.
    if name in ("id", "host") and HOST.fullmatch(value):
        return f"no-{value}"
    choices = task_ids if has_tasks and name in ("id", "ids", "after", "taskId") else NAMES.get(name)
    return dice.choice(choices) if choices and dice.random() < 0.85 else value


@schemathesis.hook
def before_call(context, case, kwargs):
    dice = random.Random(repr((case.body, case.query)))
    if isinstance(case.body, dict):
        schema = case.operation.definition.raw["requestBody"]["content"]["application/json"]["schema"]
        fields = case.operation.schema.raw_schema["components"]["schemas"][schema["$ref"].rsplit("/", 1)[1]][
            "properties"
        ]
        # OpenAPI does not know which fields are required, because the .proto files do not say.
        needed = {name: "" for name in ("queue", "name", "user", "statement") if name in fields and "id" not in fields}
        case.body = known(None, needed | case.body, "/z4.v1.Admin/" not in case.path, dice)
    elif "queue" in case.path_parameters and dice.random() < 0.85:
        case.path_parameters["queue"] = dice.choice(QUEUES)


@schemathesis.hook
def after_call(context, case, response):
    statuses[response.status_code] += 1
    if response.status_code == 200:
        succeeded.add(case.path)
        task_ids.extend(TASK_ID.findall(response.text))


@atexit.register
def report():
    print(
        f"{statuses.total()} requests, by status: {dict(sorted(statuses.items()))}; "
        f"{len(succeeded)} methods have answered 200"
    )
