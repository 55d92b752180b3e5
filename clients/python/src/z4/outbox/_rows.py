"""Makes a row of a task, and inserts it with the caller's library.

We know the libraries by their methods, and not by their classes. So we depend on none of them, and wrappers work too.
"""

from __future__ import annotations

import json
import uuid
from typing import Any, Dict

from google.protobuf.json_format import MessageToDict

from z4 import _check as check
from z4.outbox._limits import check_row
from z4.v1 import tasks_pb2 as pb

# The options go as text, because a library that sees jsonb may encode them a second time.
_INSERT = (
    "INSERT INTO z4_outbox (id, queue, payload, options) "
    "VALUES (CAST({} AS uuid), {}, {}, CAST(CAST({} AS text) AS jsonb))"
)
_FOR_SQLALCHEMY = _INSERT.format(":id", ":queue", ":payload", ":options")
_FOR_ASYNCPG = _INSERT.format("$1", "$2", "$3", "$4")
_FOR_PSYCOPG = _INSERT.format("%s", "%s", "%s", "%s")


def new_id() -> str:
    """Returns the id for a row."""
    return str(uuid.uuid4())


def insert(connection: Any, id: str, queue: str, task: pb.NewTask) -> Any:
    """Inserts a task. If the connection is for asyncio, the caller must await what this returns."""
    row = _row(id, queue, task)
    if hasattr(connection, "begin_nested"):
        from sqlalchemy import text  # noqa: PLC0415 (the caller has it, but others may not)

        return connection.execute(text(_FOR_SQLALCHEMY), row)

    # A pool of asyncpg would insert outside of the caller's transaction.
    is_pool = hasattr(connection, "acquire")
    if hasattr(connection, "fetchval") and not is_pool:
        return connection.execute(_FOR_ASYNCPG, *row.values())
    if hasattr(connection, "execute") and not is_pool:
        return connection.execute(_FOR_PSYCOPG, list(row.values()))
    if hasattr(connection, "cursor"):
        with connection.cursor() as cursor:
            return cursor.execute(_FOR_PSYCOPG, list(row.values()))

    # Only the type, because a URL may have a password.
    said = f"connection cannot be of type {type(connection).__name__}; give the one that has your transaction"
    raise check.WrongType(said, "FIELD_INVALID", field="connection")


def django_transaction(alias: Any) -> Any:
    """Returns Django's connection to a database if the caller is in `atomic()` there. `alias` may be None."""
    if alias is None:
        return None
    from django.db import connections  # noqa: PLC0415 (Celery can be used without Django)

    connection = connections[alias] if isinstance(alias, str) and alias in connections.settings else None
    if connection is None or connection.vendor != "postgresql":
        raise check.wrong("the outbox", alias, 'name a PostgreSQL database in DATABASES, such as "default"')
    return connection if connection.in_atomic_block else None


def _row(id: str, queue: str, task: pb.NewTask) -> Dict[str, Any]:
    check_row(queue, task)
    options = MessageToDict(task)
    options.pop("payload", None)
    return {"id": id, "queue": queue, "payload": task.payload, "options": json.dumps(options)}
