"""A FastAPI application with a global client, and a consumer that runs for as long as the application does."""

import os
from contextlib import asynccontextmanager

import z4
from fastapi import FastAPI

client = z4.AsyncClient(timeout=60)


@client.consumer("fastapi-echo")
async def echo(task):
    return task.text


@asynccontextmanager
async def lifespan(_):
    async with client, client.start():
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/push/{queue}")
async def push(queue: str):
    return {"id": await client.push(queue, "hello"), "pid": os.getpid()}


@app.post("/wait/{id}")
async def wait(id: str):
    await client.push("waiting", id, key=id)
    return (await client.wait(id)).text
