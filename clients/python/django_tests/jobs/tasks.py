"""The tasks of the tests."""

import asyncio
import builtins
import threading

from django.db import connection
from django.tasks import task

import z4

ran = []
go_on = threading.Event()


@task
def echo(*args, **kwargs):
    ran.append(args)
    return [args, kwargs]


@task
async def echo_async(*args, **kwargs):
    await asyncio.sleep(0)
    return [args, kwargs]


@task
def fail(kind, text):
    raise getattr(builtins, kind)(text)


@task(takes_context=True)
def succeed_at(context, attempt):
    if context.attempt < attempt:
        raise KeyError(context.attempt)
    result = context.task_result
    return {"id": result.id, "status": result.status, "errors": len(result.errors)}


@task
def decide(verdict):
    raise {"retry": z4.Retry(3600, "later"), "reject": z4.Reject("never"), "release": z4.Release(3600)}[verdict]


@task
def bad_result(kind):
    ran.append(kind)
    return {"large": "x" * 70_000, "odd": object()}[kind]


@task
def block():
    go_on.wait(30)


@task
def query():
    ran.append(connection.connection is None)
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")


def plain():
    ran.append("plain")


renamed = task(plain)


@task
def block_and_enqueue():
    ran.append("blocked")
    go_on.wait(30)
    return echo.enqueue().id
