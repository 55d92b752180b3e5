"""Tasks that are enqueued in `atomic()`, with the option `OUTBOX`.

Such a task gets its id from z4 only after the commit, but Django needs one at once. So the id of its result is that of
its row. This is also the task's key, which stays taken for as long as the task is kept.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any, Collection, Optional, Union

from django.db import connections

import z4
from z4 import _convert as convert
from z4 import _tracing as tracing
from z4.django.options import Options
from z4.labels import OUTBOX_ROW
from z4.outbox._rows import insert, new_id
from z4.tasks import new_task
from z4.v1 import tasks_pb2 as pb

_ROW_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_SELECT = "SELECT queue, payload, options::text, created_at, error FROM z4_outbox WHERE id = %s::uuid LIMIT 1"


def push(connection: Any, queue: str, payload: str, options: z4.TaskOptions) -> str:
    """Inserts a task, and returns the id of its result."""
    id = new_id()
    task = new_task(payload, {**options, "key": id, "key_window": options["keep"]})
    with tracing.sending(queue, (task,)):
        insert(connection, id, queue, task)
    return id


def result_id(task: Union[z4.Task, z4.StoredTask]) -> str:
    """Returns the id under which Django knows a task."""
    return task.key if task.key == task.metadata.get(OUTBOX_ROW) else task.id


def get(config: Options, queues: Collection[str], id: str) -> z4.StoredTask:
    """Returns the task of a result, wherever it is now. Without `queues`, it can be in any queue of the backend."""
    if not _ROW_ID.fullmatch(str(id)):
        return config.client().get(id)

    # z4 comes first, because a row outlives the creation of its task for a moment. It also comes last, because the
    # task can move between our two looks.
    id = str(id)
    task = _in_z4(config, queues, id) or _in_table(config, id) or _in_z4(config, queues, id)
    if not task:
        raise z4.NotFound(f"there is no task {id}", "TASK_NOT_FOUND")
    return task


def _in_z4(config: Options, queues: Collection[str], id: str) -> Optional[z4.StoredTask]:
    client = config.client()
    for queue in [config.prefix + name for name in queues] or [each.name for each in client.queues(config.prefix)]:
        with suppress(z4.NotFound):
            return client.get(queue=queue, key=id)
    return None


def _in_table(config: Options, id: str) -> Optional[z4.StoredTask]:
    """A row that z4 has refused looks like a dead task: it does not run until somebody repairs it."""
    if not config.given["OUTBOX"]:
        return None
    with connections[config.given["OUTBOX"]].cursor() as cursor:
        cursor.execute(_SELECT, [id])
        row = cursor.fetchone()
    if not row:
        return None

    queue, payload, options, created_at, error = row
    task = pb.Task(id=id, queue=queue, payload=bytes(payload), priority=json.loads(options).get("priority"))
    task.state = pb.TASK_STATE_DUE
    if error is not None:
        task.state = pb.TASK_STATE_DEAD
        task.last_error = f"z4 has refused its row in the outbox: {error}"
        task.dead_since.CopyFrom(convert.timestamp(created_at.astimezone()))
    return z4.StoredTask.from_pb(task)
