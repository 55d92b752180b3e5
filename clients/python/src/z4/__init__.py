"""The Python client of z4, the distributed database for tasks.

    from z4 import Client

    client = Client("localhost:6355")
    client.push("mail", {"to": "ann@example.com"}, delay=60)

    @client.consumer("mail")
    def send(task):
        print("to", task.json()["to"])

    client.run()

`Client` is for threads and `AsyncClient` for asyncio. `z4.errors` explains the exceptions. `DistributedDict` is a
dictionary that many programs share. `z4.outbox` pushes in a transaction of your database.
"""

from z4 import outbox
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
    TaskFailed,
    TryAgain,
    Unauthenticated,
    Untrusted,
    WaitTimeout,
)
from z4.labels import BatchCounts, DeadLetter
from z4.queues import ConsumerInfo, Event, Group, Pause, Queue, QueueCounts, QueueStats
from z4.results import Matched, Result
from z4.schedules import Declared, NewSchedule, Schedule, ScheduleChanges, ScheduleCounts, ScheduleOptions, SlotRecord
from z4.settings import Breaker, GroupSettings, QueueSettings, Rate, Retention
from z4.steps import Batch, BatchOptions, Predecessor
from z4.tasks import (
    Explanation,
    FollowUp,
    NewTask,
    RetryPolicy,
    StoredAttempt,
    StoredTask,
    Task,
    TaskChanges,
    TaskOptions,
)

__all__ = [
    "AlreadyExists",
    "AsyncClient",
    "AsyncRunning",
    "Batch",
    "BatchCounts",
    "BatchOptions",
    "Breaker",
    "CheckFirst",
    "Client",
    "ConsumerInfo",
    "Counts",
    "DeadLetter",
    "Declared",
    "Denied",
    "DistributedDict",
    "Error",
    "Event",
    "Explanation",
    "FixRequest",
    "FollowUp",
    "Group",
    "GroupSettings",
    "Matched",
    "NewSchedule",
    "NewTask",
    "NotFound",
    "Pause",
    "Predecessor",
    "Queue",
    "QueueCounts",
    "QueueSettings",
    "QueueStats",
    "Rate",
    "ReadAgain",
    "Reject",
    "Release",
    "ReportBug",
    "Result",
    "Retention",
    "Retry",
    "RetryPolicy",
    "Running",
    "Schedule",
    "ScheduleChanges",
    "ScheduleCounts",
    "ScheduleOptions",
    "SlotRecord",
    "SlowDown",
    "SomeFailed",
    "StoredAttempt",
    "StoredTask",
    "Task",
    "TaskChanges",
    "TaskFailed",
    "TaskOptions",
    "TryAgain",
    "Unauthenticated",
    "Untrusted",
    "WaitTimeout",
    "outbox",
]
