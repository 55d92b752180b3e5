"""Runs one of Django's tasks, as a consumer of z4."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from datetime import datetime, timezone
from typing import List, Optional, Tuple

from django import db
from django.tasks import TaskContext, TaskResult, TaskResultStatus
from django.tasks.base import TaskError
from django.tasks.signals import logger, task_finished, task_started
from django.utils.json import normalize_json

import z4
from z4.django.backend import Backend, NotOurs, UnknownTask, change, local, running
from z4.django.history import History, error_of, errors_of

RELEASES_MAX = 90
PAUSE_MAX = 60
"""A task that the workers don't know waits one second longer each time, up to this many. In all, that is an hour."""


@dataclass(frozen=True)
class Worker:
    """The function for `Client.consumer`. Several threads call it."""

    backend: Backend
    client: z4.Client
    #: What `TaskResult.worker_ids` shows.
    name: str

    def __call__(self, task: z4.Task) -> bytes:
        # As around a request: a connection may be too old, or broken by the last task.
        db.reset_queries()
        db.close_old_connections()
        running.set(task)
        try:
            return self._attempt(task)
        finally:
            running.set(None)
            # The work is done, so a connection that cannot be closed must not make the task fail.
            try:
                db.close_old_connections()
            except Exception:
                logger.exception("Task id=%s: cannot close the database connections", task.id)

    def _attempt(self, task: z4.Task) -> bytes:
        history, errors = self._earlier(task)
        history = history.at_least(task.failures).begin(self.name, datetime.now(timezone.utc))
        result: Optional[TaskResult] = None
        has_returned = False
        try:
            result = self._result_of(task, history, errors)
            task.progress(history.progress())
            # Robust, because a receiver that raises must not make a healthy task fail. Django logs it.
            task_started.send_robust(type(self.backend), task_result=result)
            context = [TaskContext(task_result=result)] if result.task.takes_context else []
            returned = result.task.call(*context, *result.args, **result.kwargs)
            has_returned = True
            value, history = normalize_json(returned), history.end()
            data = history.result(value)
        except z4.Release:
            raise
        except BaseException as error:
            # Another attempt would not help with a wrong payload, and would repeat work that is done.
            is_final = has_returned or isinstance(error, (NotOurs, z4.Reject))
            if has_returned:
                error.add_note("The task has run, but its result cannot be stored.")  # type: ignore[attr-defined,unused-ignore]
            history = history.end()
            task.progress(history.progress())
            reason = self._failed(task, result, history, error)
            if is_final:
                raise z4.Reject(reason) from error
            if isinstance(error, z4.Retry):
                raise z4.Retry(error.after, reason, slow_group=error.slow_group) from error
            raise z4.Retry(None, reason) from error
        change(result, status=TaskResultStatus.SUCCESSFUL, finished_at=local(history.finished_at), _return_value=value)
        task_finished.send_robust(type(self.backend), task_result=result)
        return data

    def _result_of(self, task: z4.Task, history: History, errors: List[TaskError]) -> TaskResult:
        """Returns Django's view of a task, or leaves the task to a worker with newer code.

        We import tasks on demand, so we cannot declare them to z4. A name that stays unknown fails in the end.
        """
        try:
            return self.backend.result_of(task, TaskResultStatus.RUNNING, history, errors)
        except UnknownTask as error:
            releases = task.deliveries - task.failures
            if releases > RELEASES_MAX:
                raise
            logger.warning("Task id=%s waits for a worker that knows it: %s", task.id, error)
            raise z4.Release(min(releases, PAUSE_MAX)) from error

    def _failed(self, task: z4.Task, result: Optional[TaskResult], history: History, error: BaseException) -> str:
        """Reports a failure, and returns the text for z4. Call it in the `except` block: Django logs the traceback."""
        described = error_of(error)
        if result:
            change(result, status=TaskResultStatus.FAILED, finished_at=local(history.finished_at))
            result.errors.append(described)
            task_finished.send_robust(type(self.backend), task_result=result)
        else:
            logger.exception("Task id=%s cannot be started", task.id)
        text = ""
        with contextlib.suppress(Exception):
            text = str(error)
        return f"{described.exception_class_path}: {' '.join(text.split())}"

    def _earlier(self, task: z4.Task) -> Tuple[History, List[TaskError]]:
        """Returns what is known about earlier attempts. A worker without the right `read` can only count them."""
        if task.deliveries > 1:
            with contextlib.suppress(z4.Error):
                stored = self.client.get(task.id)
                return History.of(stored), errors_of(stored)
        return History(), []
