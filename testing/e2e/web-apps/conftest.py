"""The fixtures of `cargo xtask e2e web-apps`, which runs applications whose client of z4 is a global."""

import os

import pytest
from z4.testing import DevServer


@pytest.fixture(scope="session", autouse=True)
def server():
    """One server for all tests. An application reads its address when it is imported."""
    with DevServer() as server, pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("Z4_") and name != "Z4_BINARY"]:
            patch.delenv(name)
        patch.setenv("Z4_TARGET", server.address)
        yield server


@pytest.fixture
def queue(request):
    """The name of a queue that no other test uses."""
    return request.node.name.replace("[", "-").rstrip("]")
