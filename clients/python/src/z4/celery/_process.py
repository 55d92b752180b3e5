"""What Celery does in this process. kombu does not tell a transport whether it serves a worker or a web server."""

from __future__ import annotations

import os
import signal
import threading
import weakref
from functools import partial
from typing import Any, Callable

from billiard.pool import SIG_SOFT_TIMEOUT
from celery import current_task, signals
from celery.worker import state

from z4 import _forking as forking
from z4.celery import _gates as gates

#: Celery's worker, if this process is one or a child of one.
worker: Any = None
_main_process = 0
#: All workers, also those that run in a thread of another program, such as a test.
_workers: weakref.WeakSet[Any] = weakref.WeakSet()


def is_main() -> bool:
    """Returns whether this is the main process of a worker."""
    return _main_process == os.getpid()


def consumer_of(channel: Any) -> Any:
    """Returns Celery's `Consumer` that takes its tasks from this channel, or None."""
    consumers = (getattr(each, "consumer", None) for each in list(_workers))
    tasks = ((each, getattr(each, "task_consumer", None)) for each in consumers)
    return next((each for each, taker in tasks if taker and taker.channel is channel), None)


def is_forking() -> bool:
    """Returns whether the worker runs its tasks in child processes."""
    return bool(worker) and has_pool(worker, "prefork")


def has_pool(controller: Any, name: str) -> bool:
    """Returns whether the pool of a worker is this one of Celery's, or is derived from it."""
    return any(base.__module__ == f"celery.concurrency.{name}" for base in controller.pool_cls.__mro__)


def is_stopping() -> bool:
    """Returns whether the worker has been told to stop."""
    return state.should_stop is not None or state.should_terminate is not None


def runs_task() -> bool:
    """Returns whether the caller is a task that has come from a broker."""
    return bool(current_task) and not (current_task.request.called_directly or current_task.request.is_eager)


def may_wait() -> bool:
    """Returns whether the caller should wait for the end of an outage. A web server should not."""
    if runs_task():
        # A warm shutdown waits for the task anyway.
        return state.should_terminate is None
    return bool(worker) and not is_stopping()


def repeat_soft_time_limit(seconds: float) -> None:
    """Raises `SoftTimeLimitExceeded` in the calling task after so many seconds, unless it has ended by then."""
    timer = threading.Timer(seconds, signal.pthread_kill, (threading.get_ident(), SIG_SOFT_TIMEOUT))
    timer.daemon = True

    def cancel(**_: Any) -> None:
        timer.cancel()
        signals.task_postrun.disconnect(cancel)

    signals.task_postrun.connect(cancel, weak=False)
    timer.start()


def keep_sent_jobs(pool: Any) -> None:
    """Makes the pool `prefork` report the outcome of every task that it has sent to a child process.

    When the worker stops, the pool discards the jobs that no child has confirmed yet. But a child runs whatever is in
    its pipe. We would give such a task back, and so a deploy would run it twice.
    """
    jobs = getattr(getattr(pool, "_pool", None), "_cache", None)
    if jobs is not None and getattr(pool, "flush", None) and not isinstance(pool.flush, partial):
        pool.flush = partial(_flush_unsent_jobs, pool.flush, pool._pool)


def is_unsent(job: Any) -> bool:
    """Returns whether this is a job of the pool `prefork` that no living child has got. A reconnect discards it."""
    return hasattr(job, "_write_to") and not (job._write_to and job._write_to._is_alive())


def obey_gates(pool: Any) -> None:
    """Makes the children of the pool `prefork` wait at the gates of their tasks."""
    if not isinstance(pool.on_apply, partial):
        pool.on_apply = partial(_apply_behind_gate, pool.on_apply)


def _apply_behind_gate(apply: Callable[..., Any], function: Any, arguments: Any, *more: Any, **options: Any) -> Any:
    # Celery does not let a request choose the function, but its callbacks tell us which request this is.
    request = getattr(options.get("accept_callback"), "__self__", None)
    run = getattr(getattr(request, "message", None), "z4_run", None)
    if run and run.gate:
        function, arguments = run.gate.guard(function, arguments)
    return apply(function, arguments, *more, **options)


def _flush_unsent_jobs(flush: Callable[[], None], pool: Any) -> None:
    jobs = pool._cache
    sent = {number: job for number, job in list(jobs.items()) if job._write_to and not job._accepted}
    for job in sent.values():
        # A large job takes several writes. The pool would drop the rest, and its child would wait for that for ever.
        writer = job._writer() if getattr(job, "_writer", None) else None
        if writer is not None and writer.gi_frame is not None:
            pool._flush_writer(job._write_to, writer)

    flush()
    jobs.update({number: job for number, job in sent.items() if job._write_to._is_alive()})


def _before_worker(instance: Any, **_: Any) -> None:
    global worker, _main_process
    worker, _main_process = instance, os.getpid()
    _new_worker(instance)
    if is_forking():
        # gRPC does not survive a fork. If the parent does without it, tasks can use it for anything.
        forking.leave_grpc_to_children()


def _new_worker(sender: Any, **_: Any) -> None:
    _workers.add(sender)
    gates.prepare()


# Under gevent, Celery loads us only after the first signal. It sends the second one only for its own command.
signals.worker_init.connect(_new_worker)
signals.celeryd_after_setup.connect(_before_worker)
