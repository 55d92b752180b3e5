"""With each library, a commit makes one task, and a rollback makes none."""

import asyncio
import subprocess
from contextlib import closing
from pathlib import Path

import asyncpg
import psycopg
import psycopg2
import pytest
import z4
from conftest import examples
from sqlalchemy import NullPool, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

HERE = Path(__file__).parent
PAYLOAD = bytes(range(256))
LABELS = {"text": "ä '%s' :id $1 \\"}
OPTIONS = {"delay": 3600.5, "priority": 0, "metadata": LABELS, "retry": z4.RetryPolicy(), "type": "t"}


def engine(url, driver, create=create_engine):
    return create(url.replace("://", f"+{driver}://"), poolclass=NullPool)


FOR_THREADS = {
    "psycopg": psycopg.connect,
    "psycopg2": psycopg2.connect,
    "session": lambda url: Session(engine(url, "psycopg")),
    "core": lambda url: engine(url, "psycopg2").connect(),
}
FOR_ASYNCIO = {
    "async-psycopg": psycopg.AsyncConnection.connect,
    "async-session": lambda url: AsyncSession(engine(url, "asyncpg", create_async_engine)).__aenter__(),
    "async-core": lambda url: engine(url, "psycopg", create_async_engine).connect(),
}


def check(tasks, row):
    (task,) = tasks
    assert (task.payload, task.state, task.priority, task.type) == (PAYLOAD, "scheduled", 0, "t")
    assert task.metadata == {**LABELS, "z4.outbox.id": row}


@pytest.mark.parametrize("name", FOR_THREADS)
def test_threads(url, relayed, name):
    with closing(FOR_THREADS[name](url)) as connection:
        for end in (connection.rollback, connection.commit):
            row = z4.outbox.push(connection, name, PAYLOAD, **OPTIONS)
            end()
    check(relayed(name), row)


@pytest.mark.parametrize("name", FOR_ASYNCIO)
def test_asyncio(url, relayed, name):
    async def main():
        connection = await FOR_ASYNCIO[name](url)
        with pytest.raises(z4.FixRequest, match="push_async"):
            z4.outbox.push(connection, name, "never awaited")
        for end in (connection.rollback, connection.commit):
            row = await z4.outbox.push_async(connection, name, PAYLOAD, **OPTIONS)
            await end()
        await connection.close()
        check(relayed(name), row)

    asyncio.run(main())


def test_asyncpg(url, relayed):
    async def main():
        async with asyncpg.create_pool(url, min_size=1) as pool, pool.acquire() as connection:
            with pytest.raises(z4.FixRequest, match="of type Pool"):
                await z4.outbox.push_async(pool, "asyncpg", "in no transaction")
            for end in ("ROLLBACK", "COMMIT"):
                await connection.execute("BEGIN")
                row = await z4.outbox.push_async(connection, "asyncpg", PAYLOAD, **OPTIONS)
                await connection.execute(end)
        check(relayed("asyncpg"), row)

    asyncio.run(main())


def test_the_example_of_the_guide_and_a_cursor(url, relayed):
    with psycopg.connect(url) as connection:
        exec(examples("python")[0], {"connection": connection, "z4": z4})
        z4.outbox.push(connection.cursor(), "mail", "", key="empty", key_policy="keep")
    assert [task.key for task in relayed("mail")] == ["welcome-ann", "empty"]


def test_typescript(url, relayed):
    assert examples("typescript")[0] in (HERE / "push.mts").read_text()
    subprocess.run(["node", HERE / "push.mts", url], check=True)
    assert [(task.key, task.json()) for task in relayed("typescript")] == [("änn", {"to": "änn"})]


def test_go(url, relayed):
    assert examples("go")[0] in (HERE / "push.go").read_text()
    subprocess.run(["go", "run", "push.go", f"{url}?sslmode=disable"], cwd=HERE, check=True)
    expected = [(driver, f'{{"To":"{driver}"}}') for driver in ("postgres", "pgx")]
    assert [(task.key, task.text) for task in relayed("go")] == [*expected, ("", "")]
