"""The settings of a backend, and the client for them."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Callable, Dict, Iterator, Mapping, Optional, Tuple, cast

from django.core.exceptions import ImproperlyConfigured
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS

from z4 import _check as check
from z4._target import Target, resolve
from z4.client import Client
from z4.errors import FixRequest
from z4.outbox._rows import django_transaction
from z4.tasks import TaskOptions, retry_policy

DEFAULTS: Dict[str, Any] = {
    "URL": None,
    "TOKEN": None,
    "TOKEN_FILE": None,
    "CA_FILE": None,
    "CERT_FILE": None,
    "KEY_FILE": None,
    "TIMEOUT": 10,
    "PREFIX": None,
    "OUTBOX": None,
    "KEEP": timedelta(days=1),
    # Django's tasks do not expect to be tried again.
    "MAX_ATTEMPTS": 1,
    "RETRY": None,
    "TIME_LIMIT": None,
}
_OF_TASKS = ("KEEP", "MAX_ATTEMPTS", "RETRY", "TIME_LIMIT")

_clients: Dict[Tuple[Target, Any], Client] = {}


@dataclass(frozen=True)
class Options:
    """The checked `OPTIONS` of a backend."""

    given: Mapping[str, Any]
    #: Comes before the name of Django's queue, to make the name in z4.
    prefix: str
    #: For each task that is pushed.
    of_tasks: TaskOptions

    @classmethod
    def read(cls, alias: str, params: Mapping[str, Any]) -> Options:
        """Reads the settings of a backend. Raises `ImproperlyConfigured` for the first wrong one."""
        for problem in problems(alias, params):
            raise ImproperlyConfigured(problem)
        given = {**DEFAULTS, **params.get("OPTIONS", {})}
        of_tasks = cast(TaskOptions, {name.lower(): given[name] for name in _OF_TASKS})
        return cls(given, prefix(alias, params), of_tasks)

    def client(self) -> Client:
        """Returns the client that all threads share. Django makes a backend for each thread."""
        key = (_target(self.given), self.given["TIMEOUT"])
        # If two threads make one at the same time, they both use the first.
        return _clients.get(key) or _clients.setdefault(key, self.new_client())

    def new_client(self) -> Client:
        """Returns a client of the caller's own."""
        return Client(*_addresses(self.given), timeout=self.given["TIMEOUT"], **_login(self.given))


def prefix(alias: str, params: Mapping[str, Any]) -> Any:
    """Returns how the names of a backend's queues begin. By default, two backends never share a queue."""
    options = params.get("OPTIONS")
    named = options.get("PREFIX") if isinstance(options, Mapping) else None
    if named is not None:
        return named
    return "django/" if alias == DEFAULT_TASK_BACKEND_ALIAS else f"django-{alias}/"


def problems(alias: str, params: Mapping[str, Any]) -> Iterator[str]:
    """Returns what is wrong with the settings of a backend. It does not ask the server."""
    where = f"TASKS[{alias!r}]"
    options = params.get("OPTIONS", {})
    if not isinstance(options, Mapping):
        yield f"{where}: OPTIONS must be a dictionary"
        return
    given = {**DEFAULTS, **options}
    checks: Tuple[Callable[[], object], ...] = (
        lambda: check.known("OPTIONS", options, DEFAULTS),
        lambda: _queues(params.get("QUEUES", ())),
        lambda: _prefix(prefix(alias, params)),
        lambda: _target(given),
        lambda: _at_least("TIMEOUT", check.seconds("TIMEOUT", given["TIMEOUT"]), 0.1),
        lambda: _at_least("KEEP", check.optional(check.seconds, "KEEP", given["KEEP"]), 1),
        lambda: _at_least("TIME_LIMIT", check.optional(check.seconds, "TIME_LIMIT", given["TIME_LIMIT"]), 0.1),
        lambda: _at_least("MAX_ATTEMPTS", check.optional(check.whole, "MAX_ATTEMPTS", given["MAX_ATTEMPTS"]), 1),
        lambda: check.optional(retry_policy, "RETRY", given["RETRY"]),
        lambda: _outbox(given),
    )
    for each in checks:
        try:
            each()
        except FixRequest as error:
            yield f"{where}: {error.message}"


def forget_clients() -> None:
    """Makes later calls use new clients. A test server may have the address of an earlier one."""
    _clients.clear()


def _queues(names: Any) -> None:
    for name in check.texts("QUEUES", names):
        if "*" in name:
            raise check.wrong("QUEUES", names, "a name cannot contain *; to allow all queues, give an empty list")


def _prefix(value: Any) -> None:
    # Without a prefix, a worker for all queues would take the tasks of other programs.
    if not check.text("PREFIX", value).endswith("/") or "*" in value:
        raise check.wrong("PREFIX", value, 'give a name without * that ends with /, such as "shop/"')


def _outbox(given: Mapping[str, Any]) -> None:
    django_transaction(given["OUTBOX"])
    if given["OUTBOX"] and given["KEEP"] is None:
        raise check.wrong("KEEP", None, "with OUTBOX, give the time for which results can be found")


def _at_least(name: str, value: Optional[float], least: float) -> None:
    if value is not None and value < least:
        raise check.wrong(name, value, f"it must be at least {least}")


def _addresses(given: Mapping[str, Any]) -> Tuple[Any, ...]:
    return (given["URL"],) if given["URL"] else ()


def _login(given: Mapping[str, Any]) -> Dict[str, Any]:
    return {name.lower(): given[name] for name in ("TOKEN", "TOKEN_FILE", "CA_FILE", "CERT_FILE", "KEY_FILE")}


def _target(given: Mapping[str, Any]) -> Target:
    # Each time, because tests change `Z4_TARGET`.
    return resolve(_addresses(given), **_login(given))
