"""The tests of the backend for Django. They need Python 3.12 and the extra `django`; see .ci/run.

The project is the app `jobs` next to this file. Each test has a `z4 dev` of its own, from our pytest plugin.
"""

import os
import tempfile
import time

import django
import pytest
from django.conf import settings
from django.core.management import call_command
from servers import REPOSITORY

os.environ.setdefault("Z4_BINARY", str(REPOSITORY / "target/debug/z4"))
_folder = tempfile.TemporaryDirectory()


def backends(queues=("default", "mail"), **options):
    """Returns a value for the setting TASKS."""
    return {"default": {"BACKEND": "z4.django.Backend", "QUEUES": queues, "OPTIONS": options}}


settings.configure(
    INSTALLED_APPS=["jobs", "z4.django"],
    TASKS=backends(),
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{_folder.name}/db"}},
    TIME_ZONE="Asia/Tokyo",
)
# A settings module would do this, too.
os.environ["TZ"] = settings.TIME_ZONE
time.tzset()
django.setup()


def pytest_unconfigure() -> None:
    _folder.cleanup()


def work(total: int = 1, *more: str) -> None:
    """Runs the worker for so many tasks."""
    call_command("z4_worker", "--total", str(total), "--name", "w1", "--concurrency", "1", *more, verbosity=0)


@pytest.fixture(autouse=True)
def _server(z4_server):
    pass
