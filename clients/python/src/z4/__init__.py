"""The Python client of z4, the distributed database for tasks.

    from z4 import Client

    client = Client("localhost:6355")
    client.push("mail", {"to": "ann@example.com"}, delay=60)

    @client.consumer("mail")
    def send(task):
        print("to", task.json()["to"])

    client.run()

`Client` is for threads and `AsyncClient` for asyncio. `z4.errors` explains the exceptions. `DistributedDict` is a
dictionary that many programs share.
"""

from z4.aio import AsyncClient
from z4.client import Client
from z4.consumers import AsyncRunning, Counts, Reject, Release, Retry, Running
from z4.dictionary import DistributedDict
from z4.errors import (
    AlreadyExists,
    CheckFirst,
    Denied,
    Error,
    FixRequest,
    NotFound,
    ReadAgain,
    ReportBug,
    SlowDown,
    SomeFailed,
    TryAgain,
    Unauthenticated,
    Untrusted,
)
from z4.schedules import Schedule
from z4.tasks import Explanation, NewTask, RetryPolicy, StoredTask, Task, TaskOptions

__all__ = [
    "AlreadyExists",
    "AsyncClient",
    "AsyncRunning",
    "CheckFirst",
    "Client",
    "Counts",
    "Denied",
    "DistributedDict",
    "Error",
    "Explanation",
    "FixRequest",
    "NewTask",
    "NotFound",
    "ReadAgain",
    "Reject",
    "Release",
    "ReportBug",
    "Retry",
    "RetryPolicy",
    "Running",
    "Schedule",
    "SlowDown",
    "SomeFailed",
    "StoredTask",
    "Task",
    "TaskOptions",
    "TryAgain",
    "Unauthenticated",
    "Untrusted",
]
