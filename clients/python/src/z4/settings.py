"""The settings of queues and groups. They are read in the same form in which they are written."""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass
from functools import partial
from typing import (
    Any,
    Callable,
    Dict,
    Generic,
    List,
    Mapping,
    Optional,
    Sequence,
    Tuple,
    TypedDict,
    TypeVar,
    Union,
    cast,
)

from google.protobuf.field_mask_pb2 import FieldMask

from z4 import _check as check
from z4 import _convert as convert
from z4._convert import Seconds
from z4.tasks import RetryPolicy, retry_policy
from z4.v1 import queues_pb2 as pb

T = TypeVar("T")


@dataclass(frozen=True)
class Rate:
    """A limit on deliveries: `per_second` on average, and up to `burst` at once. By default, those of one second."""

    per_second: float
    burst: Optional[int] = None


@dataclass(frozen=True)
class Retention:
    """Finished tasks are kept for as long as `age` says, but at most `count` of them."""

    age: Seconds
    count: Optional[int] = None


@dataclass(frozen=True)
class Breaker:
    """Pauses a queue for `cool_down` if `failure_percent` of at least `min_deliveries` within `window` have failed."""

    min_deliveries: int = 20
    failure_percent: int = 95
    window: Seconds = 60
    cool_down: Seconds = 60


class GroupSettings(TypedDict, total=False):
    """The settings of a group. All of them are optional.

    * `concurrency`: how many of its tasks can run at the same time.
    * `rate`: how many are delivered per second: a number, or a `Rate`.
    * `weight`: its share of the deliveries, 1 to 1,000. By default 1.
    * `serial`: run one task at a time, in strict order.
    """

    concurrency: Optional[int]
    rate: Union[Rate, float, None]
    weight: Optional[int]
    serial: Optional[bool]


class QueueSettings(TypedDict, total=False):
    """The settings of a queue. All of them are optional. A length of time is a number of seconds, or a `timedelta`.

    * `lease`: the lease duration for consumers that do not ask for one. By default 30 seconds.
    * `time_limit`: how long one attempt may take.
    * `takeover_delay`: how soon after a disconnect a worker loses its tasks. By default, when their leases expire.
    * `latency_target`: how long a due task may wait before z4 raises an alert.
    * `tolerated_failure_percent`: the percentage of tasks that may fail or expire without an alert. By default 25.
    * `retry`: a `RetryPolicy`, which says how long to wait after a failure.
    * `max_attempts`: how many failures make a task dead. By default 20.
    * `non_retryable_reasons`: a failure for exactly one of these reasons makes a task dead at once.
    * `retention`: how long finished tasks are kept: a length of time, or a `Retention`. By default, the latest
      10,000 are kept for up to a day. With 0, none are.
    * `dead_retention`: how long dead tasks are kept. By default, for ever.
    * `dead_letter_queue`: the queue to which tasks move when they die. By default, they stay.
    * `default_ttl`: how long after its due time a task expires.
    * `default_priority`: 0 to 255. By default 128.
    * `max_backlog`: how many tasks can wait or run. Further ones are refused.
    * `rate`: how many tasks are delivered per second: a number, or a `Rate`.
    * `concurrency`: how many tasks can run at the same time.
    * `groups`: the `GroupSettings` for each group, such as `{"concurrency": 2}`.
    * `ageing`: a waiting task becomes one step more urgent each time that this has passed.
    * `breaker`: a `Breaker`, which pauses the queue if nearly all deliveries fail.
    * `events_kept`: how many events are kept. By default none.
    * `retroactive`: whether a new `max_attempts` and a longer `default_ttl` also apply to existing tasks.
    * `labels`: labels of the queue itself. They are replaced as a whole.
    * `webhook`: the URL to which z4 posts each task.
    * `webhook_hosts`: the hosts that a task may name in its label `z4.webhook.url`, separated by commas.
    * `webhook_timeout`: how long a request may take. By default 30 seconds.
    * `webhook_secret`: `whsec_…`, or `new`. Only the call that makes a secret returns it; others show `(hidden)`.
    * `webhook_headers`: further headers, with one `Name: value` on each line. They are hidden too.
    """

    lease: Optional[Seconds]
    time_limit: Optional[Seconds]
    takeover_delay: Optional[Seconds]
    latency_target: Optional[Seconds]
    tolerated_failure_percent: Optional[int]
    retry: Optional[RetryPolicy]
    max_attempts: Optional[int]
    non_retryable_reasons: Optional[Sequence[str]]
    retention: Union[Retention, Seconds, None]
    dead_retention: Optional[Seconds]
    dead_letter_queue: Optional[str]
    default_ttl: Optional[Seconds]
    default_priority: Optional[int]
    max_backlog: Optional[int]
    rate: Union[Rate, float, None]
    concurrency: Optional[int]
    groups: Optional[GroupSettings]
    ageing: Optional[Seconds]
    breaker: Optional[Breaker]
    events_kept: Optional[int]
    retroactive: Optional[bool]
    labels: Optional[Mapping[str, str]]
    webhook: Optional[str]
    webhook_hosts: Optional[str]
    webhook_timeout: Optional[Seconds]
    webhook_secret: Optional[str]
    webhook_headers: Optional[str]


_Kind = Tuple[Callable[[str, Any], Any], Callable[[Any], Any]]
"""How a setting is checked and sent, and how it is read."""


class _Table(Generic[T]):
    """Converts settings to a message and back."""

    def __init__(self, what: str, message: Any, kinds: Dict[str, _Kind]) -> None:
        self._what = what
        self._message = message
        self._kinds = kinds

    def to_pb(self, settings: Mapping[str, Any], prefix: str = "") -> Any:
        check.known(self._what, settings, self._kinds)
        given = ((name, value) for name, value in settings.items() if value is not None)
        return self._message(**{_field(name): self._kinds[name][0](prefix + name, value) for name, value in given})

    def mask(self, settings: Mapping[str, Any]) -> FieldMask:
        paths: List[str] = []
        for name, value in settings.items():
            # The settings for groups that are not named stay, too.
            paths += [f"groups.{each}" for each in value] if name == "groups" and value is not None else [_field(name)]
        return FieldMask(paths=paths)

    def read(self, message: Any) -> T:
        found = ((name, kind) for name, kind in self._kinds.items() if message.HasField(_field(name)))
        return cast(T, {name: kind[1](getattr(message, _field(name))) for name, kind in found})


def _field(name: str) -> str:
    return "lease_duration" if name == "lease" else name


def _rate(name: str, value: Any) -> pb.Rate:
    rate = value if isinstance(value, Rate) else Rate(value)
    per_second = check.number(name, rate.per_second, "give a number of tasks per second, or a z4.Rate")
    return pb.Rate(per_second=per_second, burst=check.optional(check.whole, f"{name}.burst", rate.burst))


def _retention(name: str, value: Any) -> pb.Retention:
    kept = value if isinstance(value, Retention) else Retention(value)
    return pb.Retention(age=check.span(name, kept.age), count=check.optional(_count, f"{name}.count", kept.count))


def _breaker(name: str, value: Any) -> pb.Breaker:
    breaker = check.instance(name, value, Breaker, "failure_percent=90")
    return pb.Breaker(
        min_deliveries=check.whole(f"{name}.min_deliveries", breaker.min_deliveries),
        failure_percent=check.whole(f"{name}.failure_percent", breaker.failure_percent, "from 1 to 100"),
        window=check.span(f"{name}.window", breaker.window),
        cool_down=check.span(f"{name}.cool_down", breaker.cool_down),
    )


def _read_breaker(message: pb.Breaker) -> Breaker:
    return dataclasses.replace(
        Breaker(), **{field.name: convert.plain(field, it) for field, it in message.ListFields()}
    )


def _groups(name: str, value: Any) -> Any:
    if not isinstance(value, Mapping):
        raise check.wrong(name, value, 'give a dictionary of settings, such as {"concurrency": 2}')
    return GROUP.to_pb(value, f"{name}.")


_count = partial(check.whole, bits=64)
_WHOLE: _Kind = (check.whole, int)
_SPAN: _Kind = (check.span, convert.span)
_RATE: _Kind = (_rate, lambda rate: Rate(rate.per_second, rate.burst or None))

GROUP: _Table[GroupSettings] = _Table(
    "a group", pb.GroupSettings, {"concurrency": _WHOLE, "rate": _RATE, "weight": _WHOLE, "serial": (check.flag, bool)}
)
QUEUE: _Table[QueueSettings] = _Table(
    "a queue",
    pb.QueueSettings,
    {
        "lease": _SPAN,
        "time_limit": _SPAN,
        "takeover_delay": _SPAN,
        "latency_target": _SPAN,
        "tolerated_failure_percent": _WHOLE,
        "retry": (retry_policy, RetryPolicy.from_pb),
        "max_attempts": _WHOLE,
        "non_retryable_reasons": (
            lambda name, value: pb.ReasonList(reasons=check.texts(name, value)),
            lambda listed: list(listed.reasons),
        ),
        "retention": (_retention, lambda kept: Retention(convert.span(kept.age), kept.count or None)),
        "dead_retention": _SPAN,
        "dead_letter_queue": (check.text, str),
        "default_ttl": _SPAN,
        "default_priority": (check.priority, int),
        "max_backlog": (_count, int),
        "rate": _RATE,
        "concurrency": _WHOLE,
        "groups": (_groups, GROUP.read),
        "ageing": _SPAN,
        "breaker": (_breaker, _read_breaker),
        "events_kept": (partial(_count, which="from 0 to 100,000,000"), int),
        "retroactive": (check.flag, bool),
        "labels": (lambda name, value: pb.Labels(pairs=check.labels(name, value)), lambda labels: dict(labels.pairs)),
        "webhook": (check.text, str),
        "webhook_hosts": (check.text, str),
        "webhook_timeout": _SPAN,
        "webhook_secret": (check.text, str),
        "webhook_headers": (check.text, str),
    },
)
