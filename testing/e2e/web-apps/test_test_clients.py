"""The usual ways to test a FastAPI application. Each request or test gets an event loop of its own."""

import importlib

import httpx
import pytest
from fastapi.testclient import TestClient


@pytest.fixture
def app(caplog):
    yield importlib.import_module("fastapi_app").app
    assert [record.getMessage() for record in caplog.get_records("call")] == []


def test_without_a_lifespan(app, server, queue):
    for _ in range(3):
        TestClient(app).post(f"/push/{queue}").raise_for_status()
    assert server.client.queue_stats(queue).due == 3


def test_with_a_lifespan_that_runs_a_consumer_and_closes_the_client(app, server):
    for _ in range(3):
        id = server.client.push("fastapi-echo", "hello", keep=600)
        with TestClient(app) as browser:
            assert browser.post(f"/wait/{id}").json() == "hello"


@pytest.mark.asyncio
@pytest.mark.parametrize("number", range(3))
async def test_with_pytest_asyncio(app, server, queue, number):
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://test") as browser:
        (await browser.post(f"/push/{queue}")).raise_for_status()
    assert server.client.queue_stats(queue).due == 1
