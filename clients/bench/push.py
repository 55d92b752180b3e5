"""Pushes with our Python client, or with redis-py and hiredis.

The first argument is `threads` or `asyncio`. compare.py has the others.
"""

import asyncio
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Awaitable, Callable

import redis
import redis.asyncio
import z4

style, server = sys.argv[1:3]
port, callers, payload_bytes, warm_up_ms, measured_ms = map(int, sys.argv[3:])
payload = b"x" * payload_bytes


def with_threads(push: Callable[..., Any], milliseconds: int) -> float:
    began = time.monotonic()

    def call(_: int) -> int:
        count = 0
        while time.monotonic() < began + milliseconds / 1000:
            push("bench", payload)
            count += 1
        return count

    with ThreadPoolExecutor(callers) as pool:
        return sum(pool.map(call, range(callers))) / (time.monotonic() - began)


async def with_asyncio(push: Callable[..., Awaitable[Any]], milliseconds: int) -> float:
    began = time.monotonic()

    async def call() -> int:
        count = 0
        while time.monotonic() < began + milliseconds / 1000:
            await push("bench", payload)
            count += 1
        return count

    return sum(await asyncio.gather(*(call() for _ in range(callers)))) / (time.monotonic() - began)


def measure_threads() -> float:
    push = z4.Client(f"127.0.0.1:{port}").push if server == "z4" else redis.Redis("127.0.0.1", port).lpush
    push("bench", payload)
    with_threads(push, warm_up_ms)
    return with_threads(push, measured_ms)


async def measure_asyncio() -> float:
    is_ours = server == "z4"
    push = (
        z4.AsyncClient(f"127.0.0.1:{port}").push if is_ours else redis.asyncio.Redis(host="127.0.0.1", port=port).lpush
    )
    await push("bench", payload)
    await with_asyncio(push, warm_up_ms)
    return await with_asyncio(push, measured_ms)


print(measure_threads() if style == "threads" else asyncio.run(measure_asyncio()))
