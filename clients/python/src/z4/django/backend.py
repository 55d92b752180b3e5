"""The backend: it pushes Django's tasks to z4, and reads them back as results."""

from __future__ import annotations

import json
import sys
from contextvars import ContextVar
from datetime import datetime, timezone
from functools import cached_property
from importlib import import_module
from typing import Any, Dict, List, Mapping, Optional, Sequence, Union

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TASK_MAX_PRIORITY, TASK_MIN_PRIORITY, TaskError
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils.json import normalize_json

import z4
from z4._outages import NO_ROOM, outlast
from z4._request_ids import request_id
from z4._texts import as_type
from z4.django import options, outbox
from z4.django.history import UNKNOWN, History, errors_of, value_of
from z4.outbox._rows import django_transaction

MIDDLE_PRIORITY = 128
"""Django's priorities go from 100 down to -100, and those of z4 from 0 up to 255."""

running: ContextVar[Optional[z4.Task]] = ContextVar("running", default=None)
"""The task that the caller belongs to, in a worker."""

_STATUS = {
    "leased": TaskResultStatus.RUNNING,
    "done": TaskResultStatus.SUCCESSFUL,
    "dead": TaskResultStatus.FAILED,
    "cancelled": TaskResultStatus.FAILED,
    "expired": TaskResultStatus.FAILED,
}


class NotOurs(InvalidTask):
    """The payload of a task is not one that this backend writes."""


class UnknownTask(InvalidTask):
    """This version of the project has no task with that name."""


class Backend(BaseTaskBackend):
    """Keeps Django's tasks in z4. `manage.py z4_worker` runs them."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        self._params = params

    @cached_property
    def config(self) -> options.Options:
        """The checked options. They are read late, so that the system checks can report all wrong ones."""
        return options.Options.read(self.alias, self._params)

    @property
    def client(self) -> z4.Client:
        """The client, for what Django has no call for, such as `cancel(result.id)` and `wait(result.id)`."""
        return self.config.client()

    def enqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        """Creates the task. With the option `OUTBOX`, that is part of the `atomic()` block around the call."""
        self.validate_task(task)
        if find(task.module_path).func is not task.func:
            raise InvalidTask(
                f"A worker could not find this task, because {task.module_path} refers to a different task."
            )
        now = datetime.now(timezone.utc)
        call = {
            "task": task.module_path,
            "args": normalize_json(args),
            "kwargs": normalize_json(kwargs),
            "enqueued_at": now.isoformat(),
        }
        more = self.config.of_tasks.copy()
        if task.run_after:
            # A time without a zone is in that of the process, which Django has set to TIME_ZONE.
            more["deliver_at"] = task.run_after.astimezone(timezone.utc)
            call["run_after"] = more["deliver_at"].isoformat()
        more["priority"] = MIDDLE_PRIORITY - int(task.priority)
        more["type"] = as_type(task.module_path)
        more["metadata"] = {"task": task.module_path}

        queue = self.config.prefix + task.queue_name
        if connection := django_transaction(self.config.given["OUTBOX"]):
            id = outbox.push(connection, queue, json.dumps(call), more)
        else:
            more["request_id"] = request_id()
            id = outlast(lambda: self.client.push(queue, json.dumps(call), **more), _may_wait, NO_ROOM)
        result = self._result(task, id, call, now, TaskResultStatus.READY, History(), [])
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Returns a task with its state. One that has ended is there for as long as the option `KEEP` says."""
        config = self.config
        try:
            stored = outlast(lambda: outbox.get(config, self.queues, result_id), _may_wait)
        except (z4.Denied, z4.Unauthenticated, z4.Untrusted):
            raise
        except (z4.NotFound, z4.FixRequest):
            # Ids come from URLs, so one that is no id at all must give the same answer.
            raise TaskResultDoesNotExist(result_id) from None
        if not stored.queue.startswith(self.config.prefix):
            raise TaskResultDoesNotExist(result_id)
        if stored.payload_hidden:
            raise z4.Denied(f"the result of task {stored.id} needs the read-payloads permission", "PERMISSION_DENIED")
        status = _STATUS.get(stored.state, TaskResultStatus.READY)
        history = History.of(stored).at_least(stored.failures)
        if status in (TaskResultStatus.RUNNING, TaskResultStatus.SUCCESSFUL) and history.attempts == stored.failures:
            # The report that this attempt has begun is still on its way.
            history = history.begin(stored.consumer or UNKNOWN, None)
        try:
            result = self.result_of(stored, status, history, errors_of(stored))
        except NotOurs:
            raise TaskResultDoesNotExist(result_id) from None
        if result.is_finished:
            own = history.finished_at if stored.state in ("done", "dead") else None
            change(result, finished_at=local(own or stored.ended_at or stored.dead_since))
            change(result, _return_value=value_of(stored))
        return result

    def result_of(
        self, task: Union[z4.Task, z4.StoredTask], status: TaskResultStatus, history: History, errors: List[TaskError]
    ) -> TaskResult:
        """Returns Django's view of a task of z4. Raises `InvalidTask` unless it names a task of this project."""
        try:
            call = {"args": [], "kwargs": {}, **json.loads(task.payload)}
            if not all(
                isinstance(call[key], kind) for key, kind in {"task": str, "args": list, "kwargs": dict}.items()
            ):
                raise TypeError
            enqueued_at, run_after = (_time(call.get(key)) for key in ("enqueued_at", "run_after"))
        except (ValueError, TypeError, KeyError):
            form = '{"task": "shop.tasks.send", "args": [], "kwargs": {}}'
            raise NotOurs(f"This is not a Django task. Its payload must be JSON such as {form}.") from None
        found = find(call["task"]).using(
            backend=self.alias,
            queue_name=task.queue[len(self.config.prefix) :],
            priority=min(max(MIDDLE_PRIORITY - task.priority, TASK_MIN_PRIORITY), TASK_MAX_PRIORITY),
            run_after=local(run_after),
        )
        id = outbox.result_id(task)
        return self._result(found, id, call, enqueued_at or task.created_at, status, history, errors)

    def check(self, **kwargs: Any) -> List[checks.CheckMessage]:
        """Finds wrong settings. It does not ask the server."""
        found: List[checks.CheckMessage] = [
            checks.Error(problem, id="z4.E001") for problem in options.problems(self.alias, self._params)
        ]
        ours = options.prefix(self.alias, self._params)
        for alias, params in settings.TASKS.items():
            if alias == self.alias or params.get("BACKEND") != self._params.get("BACKEND") or found:
                continue
            theirs = options.prefix(alias, params)
            is_near = not any(options.problems(alias, params)) and _url(params) == _url(self._params)
            if is_near and ours.startswith(theirs):
                said = f"TASKS[{self.alias!r}] has its queues among those of TASKS[{alias!r}], in {theirs}"
                found.append(checks.Error(said, hint="Give each of them a PREFIX of its own.", id="z4.E002"))
        if not apps.is_installed("z4.django"):
            said = "The command z4_worker is missing, so this project cannot run its tasks."
            found.append(checks.Warning(said, hint='Add "z4.django" to INSTALLED_APPS.', id="z4.W001"))
        return found

    def _result(
        self,
        task: Task,
        id: str,
        call: Dict[str, Any],
        enqueued_at: Optional[datetime],
        status: TaskResultStatus,
        history: History,
        errors: List[TaskError],
    ) -> TaskResult:
        return TaskResult(
            task=task,
            id=id,
            status=status,
            enqueued_at=local(enqueued_at),
            started_at=local(history.started_at),
            last_attempted_at=local(history.last_attempted_at),
            finished_at=None,
            args=call["args"],
            kwargs=call["kwargs"],
            backend=self.alias,
            errors=errors,
            worker_ids=history.worker_ids(),
        )


def find(path: str) -> Task:
    """Returns the task with this name. Whoever can push chooses the name, so nothing else may be reached by it."""
    module_name, _, name = path.rpartition(".")
    # Importing a module runs it. So we import only those of this project.
    if module_name not in sys.modules and not _is_of_project(module_name):
        remedy = "Put the task into an installed app, or import its module in AppConfig.ready()."
        raise UnknownTask(f"{path} is not in an installed app, and its module was not imported. {remedy}")
    try:
        found = vars(import_module(module_name)).get(name)
    except ImportError as error:
        raise UnknownTask(f"{path} cannot be imported: {error}") from error
    if not isinstance(found, Task):
        raise UnknownTask(f"{path} is not a task. Decorate the function with @task, and keep its name.")
    return found


def change(result: TaskResult, **fields: Any) -> None:
    """Changes a result. It is frozen, and this is how Django's own backends do it."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def local(time: Optional[datetime]) -> Optional[datetime]:
    """Returns a time in the form that `timezone.now()` has in this project."""
    return time if time is None or settings.USE_TZ else time.astimezone().replace(tzinfo=None)


def _may_wait() -> bool:
    """A task waits for the end of an outage, because it may have only one attempt. A web server must not."""
    task = running.get()
    return task is not None and task.stop_reason not in ("cancelled", "expired", "time_limit")


def _time(text: Optional[str]) -> Optional[datetime]:
    return None if text is None else datetime.fromisoformat(text).astimezone(timezone.utc)


def _url(params: Mapping[str, Any]) -> Any:
    return params.get("OPTIONS", {}).get("URL")


def _is_of_project(module: str) -> bool:
    packages = [app.name for app in apps.get_app_configs()]
    packages.append((getattr(settings, "SETTINGS_MODULE", None) or "").partition(".")[0])
    parts = module.split(".")
    is_plain = all(part.isidentifier() for part in parts) and "__main__" not in parts
    return is_plain and any(f"{module}.".startswith(f"{package}.") for package in packages)
