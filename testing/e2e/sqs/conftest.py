"""The fixtures of `cargo xtask e2e sqs`. A test that uses `sqs` or a queue runs once in each protocol.

`with_clients.py` and `speed.py` run only if they are named, as `sqs-clients` and `sqs-speed` do.
"""

import subprocess

import model
import pytest
from z4.testing import DevServer

pytest.register_assert_rewrite("sdk")
from sdk import PROTOCOLS, Z4, Queue, connect  # noqa: E402


def pytest_addoption(parser):
    parser.addoption("--long", action="store_true", help="kill leaders under 100,000 messages")
    parser.addoption("--seconds", type=int, default=5, help="the length of each turn in speed.py")
    parser.addoption("--polls", type=int, default=10_000, help="the number of long polls in speed.py")


def pytest_collection_modifyitems(items):
    items.sort(key=lambda item: item.path.name == "test_model.py")


@pytest.fixture(scope="module")
def dev():
    with DevServer(Z4) as server:
        yield server


@pytest.fixture
def z4t(dev):
    return lambda *words: subprocess.check_output([Z4.with_name("z4t"), "-t", dev.address, *words], text=True)


@pytest.fixture(scope="module", params=PROTOCOLS)
def protocol(request):
    return request.param


@pytest.fixture(scope="module")
def sqs(dev, protocol):
    return model.watch(connect(f"http://{dev.address}", protocol))


@pytest.fixture
def queue(sqs):
    return Queue.create(sqs)


@pytest.fixture
def fifo(sqs):
    return Queue.create(sqs, FifoQueue=True, ContentBasedDeduplication=True)
