"""The Python client of z4, the distributed database for tasks.

    import z4

    app = z4.App("shop")

    @app.task(max_attempts=5)
    def welcome(address: str) -> None:
        print("to", address)

    welcome.options(delay=60).push("ann@example.com")

`z4-worker MODULE` runs these tasks. Below `App` are the clients, which push any payload and manage queues.
`Client` is for threads and `AsyncClient` for asyncio. `z4.errors` explains the exceptions. `DistributedDict` is a
dictionary that many programs share. `z4.outbox` pushes in a transaction of your database.
"""

from z4 import outbox
from z4._calling import current_task
from z4.aio import AsyncClient
from z4.app import App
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
from z4.functions import PreparedTask, TaskFunction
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
    "App",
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
    "PreparedTask",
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
    "TaskFunction",
    "TaskOptions",
    "TryAgain",
    "Unauthenticated",
    "Untrusted",
    "WaitTimeout",
    "current_task",
    "outbox",
]
