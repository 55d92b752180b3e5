"""The pytest plugin of z4: fixtures with a real server in memory, whose clock can be moved.

    def test_reminder(z4_server):
        id = z4_server.client.push("mail", "hello", delay=timedelta(days=3))
        z4_server.advance(days=3)
        assert z4_server.client.get(id).state == "due"

pytest loads this in every run once z4 is installed. It is outside the package `z4`, and imports that only when a
test asks for a fixture, so that other runs do not wait for gRPC to load.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Iterator

import pytest

if TYPE_CHECKING:
    from z4 import Client
    from z4.testing import DevServer

_LOGIN = (
    "Z4_URL",
    "Z4_TOKEN",
    "Z4_TOKEN_FILE",
    "Z4_CA_FILE",
    "Z4_CERT_FILE",
    "Z4_KEY_FILE",
    "Z4_SECRET_FILE",
    "Z4_CONTEXT",
)


@pytest.fixture
def z4_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[DevServer]:
    """An empty `z4 dev` for this test alone, with `client`, `address` and `advance(...)`.

    `Z4_TARGET` names it during the test, so `z4.Client()` without an address and `z4t` talk to it. So does
    every `z4.App`, even one that was given an address.
    """
    from z4.testing import DevServer, StartFailed, redirect_apps  # noqa: PLC0415

    for name in _LOGIN:
        monkeypatch.delenv(name, raising=False)
    try:
        server = DevServer()
    except StartFailed as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None
    with server, redirect_apps(server.address):
        monkeypatch.setenv("Z4_TARGET", server.address)
        yield server
    if "z4.django.options" in sys.modules:
        sys.modules["z4.django.options"].forget_clients()


@pytest.fixture
def z4_client(z4_server: DevServer) -> Client:
    """A client of `z4_server`."""
    return z4_server.client
