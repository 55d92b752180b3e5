"""The fixtures of `cargo xtask e2e outbox`."""

import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from databases import Z4, Outbox, Postgres
from hosts import Hosts


@contextmanager
def running_postgres():
    # Only their owner can enter the folders of pytest.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        postgres = Postgres(Path(folder))
        try:
            postgres.create()
            yield postgres
        finally:
            for port in list(postgres.running):
                postgres.crash(port)


@pytest.fixture(scope="session")
def postgres():
    with running_postgres() as shared:
        yield shared


@pytest.fixture
def outbox(postgres):
    return Outbox(postgres)


@pytest.fixture
def replicated():
    """An outbox on servers of its own, with a synchronous standby."""
    with running_postgres() as own:
        own.add_standby()
        yield Outbox(own)


@pytest.fixture
def start(tmp_path_factory):
    """Starts a cluster with one host for each URL. An empty URL gives a host without an outbox."""

    def start(*urls, is_secured=False, **more):
        hosts = Hosts(Z4, tmp_path_factory.mktemp("z4"), len(urls), is_secured)
        hosts.settings = [{"Z4_OUTBOX_URL": url, **more} for url in urls]
        return stack.enter_context(hosts)

    with ExitStack() as stack:
        yield start
