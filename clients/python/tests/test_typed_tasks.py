"""Typed tasks: their arguments and results, each way to create one, and the unit-test helper."""

import asyncio
import dataclasses
import enum
import functools
import itertools
import json
import math
import subprocess
import sys
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path, PurePosixPath
from typing import (
    Any,
    Dict,
    FrozenSet,
    Iterable,
    Iterator,
    List,
    Literal,
    NamedTuple,
    NewType,
    Optional,
    Sequence,
    Set,
    Tuple,
    TypedDict,
    Union,
)
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest
from servers import WITHIN, Server, until

import z4
from z4.testing import DevServer, redirect_apps, run_handler


class Color(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    HIGH = 2


@dataclass(frozen=True)
class Order:
    id: UUID
    total: Decimal
    parts: Tuple["Order", ...] = ()
    note: str = field(default="", init=False)


@dataclass(frozen=True)
class RushOrder(Order):
    hours: int = 1


class Customer(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True, frozen=True)
    since: date = pydantic.Field(alias="Since")
    password: Optional[pydantic.SecretStr] = None


class Point(NamedTuple):
    x: int
    y: float = 0


class Address(TypedDict):
    city: str
    moved: datetime


UserId = NewType("UserId", int)
NOON = datetime(2027, 1, 4, 12, 0, 0, 120, tzinfo=timezone(timedelta(hours=9)))
ORDER = Order(UUID(int=1), Decimal("19.90"), (Order(UUID(int=2), Decimal(0)),))

SAMPLES: List[Tuple[Any, Any]] = [
    (bool, True),
    (int, 2**70),
    (UserId, 7),
    (float, 0.1),
    (str, '"123"'),
    (str, "2027-01-04"),
    (bytes, b"\0\xff"),
    (type(None), None),
    (datetime, NOON),
    (date, NOON.date()),
    (time, NOON.timetz()),
    (timedelta, timedelta(days=3, microseconds=1)),
    (timedelta, timedelta(microseconds=-1)),
    (UUID, UUID(int=1)),
    (Decimal, Decimal("1.10")),
    (PurePosixPath, PurePosixPath("/a/b")),
    (Color, Color.RED),
    (Level, Level.HIGH),
    (Literal["a", 1], 1),
    (Order, ORDER),
    (Customer, Customer(Since=NOON.date())),
    (Point, Point(1, 2.5)),
    (Address, {"city": "Oslo", "moved": NOON}),
    (Any, {"a": [1, None]}),
    (List[int], []),
    (Set[str], {"a", "b"}),
    (FrozenSet[int], frozenset({1})),
    (Tuple[int, date], (1, NOON.date())),
    (Dict[int, str], {-1: "a"}),
    (Dict[UUID, Color], {UUID(int=1): Color.RED}),
]
"""Annotations, each with a value of its type."""


def identity(hint: Any) -> Any:
    def echo(value):  # type: ignore[no-untyped-def]
        return value

    echo.__annotations__ = {"value": hint, "return": hint}
    return z4.App("test").task(echo)


def round_trip(hint: Any, value: Any) -> Any:
    return run_handler(identity(hint).prepare(value)).result


def is_same(first: Any, second: Any) -> bool:
    return bool(first == second and type(first) is type(second))


@pytest.mark.parametrize(("hint", "value"), SAMPLES, ids=lambda it: str(it)[:24])
def test_a_value_arrives_with_its_type_at_any_depth(hint: Any, value: Any) -> None:
    box = dataclasses.make_dataclass("Box", [("item", hint)])

    assert is_same(round_trip(hint, value), value)
    assert is_same(round_trip(Optional[hint], value), value)
    assert is_same(round_trip(Dict[str, Sequence[hint]], {"a": [value]})["a"][0], value)
    assert is_same(round_trip(box, box(value)).item, value)


def test_any_value_under_any_annotation_arrives_equal_or_is_refused() -> None:
    hints = [hint for hint, _ in SAMPLES]
    unions = [Union[first, second] for first, second in itertools.permutations(hints, 2)]
    arrived = 0

    for hint in hints + unions:
        echo = identity(hint)
        for _, value in SAMPLES:
            try:
                task = echo.prepare(value)
            except z4.FixRequest:
                continue
            assert run_handler(task).result == value, (hint, value)
            arrived += 1
    assert arrived > len(unions)


@pytest.mark.parametrize(
    ("hint", "value", "message"),
    [
        (int, "7", "echo.value cannot be this str; expected int"),
        (int, True, "expected int"),
        (float, math.nan, "not a valid float"),
        (date, NOON, "expected date"),
        (Sequence[str], "abc", "give a list"),
        (List[Order], [RushOrder(ORDER.id, ORDER.total)], r"value\[0\] .* plain Order"),
        (Customer, Customer(Since=NOON.date(), password=pydantic.SecretStr("a")), "would change"),
        (Union[str, datetime], NOON, "earlier member"),
        (Any, [NOON], "annotate it"),
        (dict, {1: "a"}, "would arrive as a string"),
    ],
)
def test_a_wrong_argument_is_refused_at_the_push(hint: Any, value: Any, message: str) -> None:
    with pytest.raises(z4.FixRequest, match=message):
        identity(hint).prepare(value)


def test_mistakes_in_a_definition_are_refused() -> None:
    app = z4.App("shop")

    @app.task
    def bill(order: int) -> None: ...

    def takes_a_client(client: z4.Client) -> None: ...
    def takes_anything(*values: int) -> None: ...
    def names_a_missing_class(order: "Missing") -> None: ...  # noqa: F821

    mistakes = {
        "two tasks named bill": lambda: app.task(bill.__wrapped__),
        "cannot be stored as JSON": lambda: app.task(takes_a_client),
        "give each parameter a name": lambda: app.task(takes_anything),
        "TYPE_CHECKING": lambda: app.task(names_a_missing_class).prepare(1),
        "request_id is for a single task": lambda: app.task(request_id="a"),
        "no option 'retries'": lambda: app.task(type="a", retries=3)(bill.__wrapped__),
        r"use \.options": lambda: bill.push(7, delay=60),
        "under another type": lambda: bill.options(type="other"),
        "such as report.prepare": lambda: app.schedule("@daily", bill),
        "no task is running": lambda: bill.follow_up(7),
        "before any address": lambda: z4.App("localhost:6355"),
        "with prepare": lambda: run_handler(bill, 7),
        "has tasks in shop": lambda: app.start(queues=["shopp"]),
    }
    for message, mistake in mistakes.items():
        with pytest.raises(z4.FixRequest, match=message):
            mistake()


@pytest.fixture
def app(server: Server, queue: str) -> Iterator[z4.App]:
    app = z4.App(queue, server.address, timeout=WITHIN)
    yield app
    app.client.close()


def test_sync_and_async_tasks_share_a_queue_and_middleware(app: z4.App) -> None:
    seen = []

    @app.middleware
    def record(task: z4.Task) -> Iterator[None]:
        seen.append((task.type, task.group, task.metadata))
        yield

    @app.task(keep=60, metadata={"a": "1"})
    def total(order: Order, /, *, times: int = 2) -> Decimal:
        return order.total * times

    @app.task(keep=60)
    async def first_part(order: Order) -> Order:
        return order.parts[0]

    async def from_asyncio() -> Order:
        return await first_part.wait_async(await first_part.push_async(order=ORDER), WITHIN)

    with app.start():
        assert total.wait(total.options(group="acme", metadata={"b": "2"}).push(ORDER), WITHIN) == Decimal("39.80")
        assert asyncio.run(from_asyncio()) == ORDER.parts[0]
    assert seen == [("total", "acme", {"a": "1", "b": "2"}), ("first_part", "", {})]


def test_a_typed_task_is_a_type_and_a_json_object(app: z4.App) -> None:
    @app.task
    def remind(users: List[int], at: datetime) -> str:
        return f"{users} {at.microsecond}"

    stored = app.client.get(remind.options(delay=3600).push([7], NOON))
    assert (stored.type, stored.json()) == ("remind", {"users": [7], "at": "2027-01-04T12:00:00.000120+09:00"})

    from_go = b'{"users":null,"at":"2027-01-04T12:00:00.123456789Z"}'
    with app.start():
        assert app.client.push_and_wait(app.name, from_go, type="remind", timeout=WITHIN).text == "[] 123456"


@pytest.mark.parametrize("payload", [b"", b"null", b"[1]", b"{broken", b'{"count":"secret"}', b'{"other":1}'])
def test_a_payload_that_does_not_fit_is_never_acked(client: z4.Client, server: Server, payload: bytes) -> None:
    app = z4.App("misfits", server.address)

    @app.task
    def count(count: int = 1) -> None:
        raise AssertionError("it has run")

    with app.start(), pytest.raises(z4.TaskFailed, match="count") as failed:
        client.push_and_wait("misfits", payload, type="count", max_attempts=1, timeout=WITHIN)
    assert "secret" not in str(failed.value)
    assert "it has run" not in str(failed.value)


def test_one_definition_serves_follow_ups_and_batches(app: z4.App) -> None:
    published = []

    @app.task
    def resize(name: str) -> None:
        if name == "folder":
            resize.options(batch=z4.current_task().batch).follow_up("folder/c.jpg")

    @app.task
    def publish(album: UUID) -> None:
        published.append((album, z4.current_task().batch_counts.succeeded))

    with app.client.batch(resize.queue, on_success=publish.prepare(ORDER.id)) as batch:
        resize.options(batch=batch.id).push("folder")
        batch.push_many(resize.queue, map(resize.prepare, ["a.jpg", "b.jpg"]))
    with app.start():
        until(lambda: published, "the callback")

    assert published == [(ORDER.id, 4)]
    with pytest.raises(z4.SomeFailed, match="belongs to queue"):
        app.client.push_many("elsewhere", [resize.prepare("a.jpg")])


def test_one_definition_serves_the_outbox() -> None:
    rows = []

    class Connection:
        def execute(self, _: str, row: Any) -> None:
            rows.append((row[1], row[2], json.loads(row[3])))

    echo = identity(date).options(delay=60)
    echo.push_to_outbox(Connection(), NOON.date())
    asyncio.run(echo.push_to_outbox_async(Connection(), value=NOON.date()))
    assert rows == [("test", b'{"value":"2027-01-04"}', {"type": "echo", "delay": "60s"})] * 2


def test_schedules_follow_the_code(program: Path) -> None:
    ran = []
    app = z4.App("shop/eu", "production.invalid")

    @app.task(cron="0 3 * * *")
    def clean_up() -> None:
        ran.append("clean_up")

    @app.task(queue="reports")
    def report(color: Color) -> None:
        ran.append(color)

    app.schedule("0 9 * * *", report.prepare(Color.RED), time_zone="Asia/Tokyo", catch_up=timedelta(days=2))

    with DevServer(program) as server, redirect_apps(server.address):
        with app.start():
            server.client.run_schedule("shop/eu", "clean_up")
            server.advance(days=1)
            until(lambda: {"clean_up", Color.RED} <= set(ran), "both tasks")

        next_deploy = z4.App("shop/eu")
        next_deploy.task(clean_up.__wrapped__)
        with next_deploy.start():
            assert list(server.client.schedules("shop/eu")) == []


@dataclass
class Unfinished:
    total: int = field(init=False)


def test_a_result_is_neither_computed_again_nor_shortened() -> None:
    app = z4.App("test")

    @app.task
    def unfinished() -> Unfinished:
        return Unfinished()

    @app.task
    def lazy() -> Union[Iterable[int], Iterable[str]]:
        return iter(["a", "b"])

    assert (run_handler(unfinished.prepare()).outcome, run_handler(lazy.prepare()).result) == ("dead", ["a", "b"])


def test_run_handler_shows_the_outcome_without_a_server() -> None:
    app = z4.App("shop", "production.invalid")

    @app.task
    def notify(text: str) -> None: ...

    @app.task
    async def charge(cents: int) -> Decimal:
        task = z4.current_task()
        task.progress("charging")
        task.log("hello")
        notify.options(delay=60).follow_up("paid")
        if cents <= 0:
            raise {0: z4.Release(), -1: z4.Reject(), -2: TimeoutError()}[cents]
        return Decimal(cents) / 100

    run = run_handler(charge.prepare(150))
    assert (run.outcome, run.result, run.progress, run.log) == ("done", Decimal("1.5"), "charging", "hello")
    assert run.follow_ups == [notify.options(delay=60).prepare("paid")] != [notify.prepare("paid")]

    failed = [run_handler(charge.prepare(cents)) for cents in (0, -1, -2)]
    assert [(run.outcome, run.follow_ups) for run in failed] == [("released", []), ("dead", []), ("retry", [])]
    assert isinstance(failed[2].error, TimeoutError)
    assert run_handler(charge.prepare(-2), is_last_attempt=True).outcome == "dead"

    assert run_handler(lambda task: task.json() + 1, 6).result.json() == 7
    assert run_handler(lambda _: object()).outcome == "dead"


@pytest.mark.parametrize(
    "checker", [["mypy", "--strict"], ["pyright", "--pythonpath", sys.executable]], ids=lambda c: c[0]
)
def test_type_checkers_find_exactly_the_wrong_calls(checker: List[str]) -> None:
    sample = Path(__file__).with_name("typed_sample.py")
    wrong = {number for number, line in enumerate(sample.read_text().splitlines(), 1) if line.endswith("# wrong")}

    command = [sys.executable, "-m", *checker, sample]
    report = subprocess.run(command, capture_output=True, text=True, check=False, cwd=sample.parents[1]).stdout
    found = {int(line.split(":")[1]) for line in report.splitlines() if "typed_sample.py:" in line and "error" in line}
    assert found == wrong, report


class Cat(pydantic.BaseModel):
    name: str


class Dog(Cat):
    pass


class Pet(pydantic.BaseModel):
    animal: Union[Cat, Dog]
    owner: Optional[str] = None
    cache: str = pydantic.Field("", exclude=True)


@dataclass
class Price:
    cents: int

    def __post_init__(self) -> None:
        self.cents *= 100


@dataclass
class Salted:
    salt: dataclasses.InitVar[str]


class Corner(enum.Enum):
    ORIGIN = (0, 0)


@pytest.mark.parametrize(
    "value",
    [Pet(animal=Dog(name="a")), Pet(animal=Cat(name="a"), cache="b"), Price(5), Salted("a"), Corner.ORIGIN],
    ids=repr,
)
def test_an_object_that_cannot_be_restored_is_refused_at_the_push(value: Any) -> None:
    with pytest.raises(z4.FixRequest, match="would not arrive"):
        identity(type(value)).prepare(value)


def test_values_from_go_are_not_misread() -> None:
    five_seconds = b'{"value":5000000000}'
    assert run_handler(identity(timedelta)._handler(), five_seconds).outcome == "retry"

    results = [b"ann", b"123", b'"ann"', b"", b"null"]
    read = identity(Optional[str])._signature.load_result
    assert [read(result) for result in results] == ["ann", "123", "ann", None, None]


def test_a_models_missing_fields_stay_unset() -> None:
    for pet in (Pet(animal=Cat(name="a")), Pet(animal=Cat(name="a"), owner=None)):
        assert ("owner" in round_trip(Pet, pet).model_fields_set) == ("owner" in pet.model_fields_set)


def test_decorated_functions_run_as_when_they_are_called() -> None:
    app = z4.App("shop")

    def with_database(function: Any) -> Any:
        return functools.wraps(function)(lambda *args, **kwargs: function(*args, **{"db": "real", **kwargs}))

    @app.task
    @with_database
    async def load(first: int = 1, /, db: str = "none") -> str:
        return f"{first} {db}"

    alias = app.task(type="old_name")(load)
    assert [run_handler(each.prepare()).result for each in (load, alias)] == ["1 real"] * 2


def test_keys_of_different_functions_do_not_collide(app: z4.App) -> None:
    @app.task(key_policy="debounce", delay=3600)
    def index() -> None: ...

    @app.task(key_policy="debounce", delay=3600)
    def notify() -> None: ...

    for function in (index, notify, index):
        function.options(key="7").push()
    for function in (index, notify):
        function.options(key_policy=None, request_id="request-1").push()
    assert sorted(task.key for task in app.client.tasks(app.name)) == ["", "", "index:7", "notify:7"]


def test_a_worker_leaves_the_schedules_of_other_queues_alone(app: z4.App, server: Server) -> None:
    billing = z4.App(app.name, server.address)
    billing.task(queue=f"{app.name}/bills", type="bill", cron="@yearly", key="once", delay=5)(lambda: None)
    app.task(type="mail")(lambda: None)

    for worker in (billing, app):
        with worker.start():
            assert [schedule.name for schedule in app.client.schedules(f"{app.name}/bills")] == ["bill"]


def test_run_handler_does_not_push_to_a_real_cluster(app: z4.App) -> None:
    @app.task
    def again() -> None:
        again.push()

    assert "z4_server" in str(run_handler(again.prepare()).error)


@dataclass
class Meeting:
    at: datetime


class Settings(pydantic.BaseModel):
    volume: int = 0
    changed: Optional[datetime] = None
    kind: Literal["settings"] = "settings"
    id: UUID = pydantic.Field(default_factory=uuid4)


class Profile(pydantic.BaseModel):
    settings: List[Settings]


def test_the_hour_that_occurs_twice_in_autumn_can_be_pushed() -> None:
    twice = datetime(2027, 10, 31, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))

    assert round_trip(Meeting, Meeting(twice)).at.timestamp() == twice.timestamp()
    assert round_trip(Settings, Settings(changed=twice)).changed.timestamp() == twice.timestamp()
    assert b"+01:00" in z4.NewTask(Settings(changed=twice)).to_pb().payload


def test_a_partial_update_stays_partial() -> None:
    profile = Profile(settings=[Settings(changed=None), Settings()])
    task = identity(Profile).prepare(profile)
    arrived = run_handler(task).result

    assert arrived.settings[0].id == profile.settings[0].id
    assert ["changed" in each.model_fields_set for each in arrived.settings] == [True, False]
    # Another process may have another default.
    assert b'"volume":0' in task.to_pb().task.payload


class Paid(pydantic.BaseModel):
    receipt: Optional[str] = None


class Declined(pydantic.BaseModel):
    reason: Optional[str] = None


class Payment(pydantic.BaseModel):
    outcome: Union[Paid, Declined]
    keys: List[str] = []
    retries: int = None  # type: ignore[assignment]
    extra: Dict[str, Any] = {}

    @functools.cached_property
    def summary(self) -> str:
        return "cached"


class Stamped(pydantic.BaseModel):
    id: UUID = pydantic.Field(default_factory=uuid4)
    attempts: int = 3
    limit: int = None  # type: ignore[assignment]
    source: Optional[str] = pydantic.Field(None, validate_default=True)

    @pydantic.field_validator("source")
    @classmethod
    def fill_in(cls, source: Optional[str]) -> str:
        return source or "this host"


def test_only_fields_that_are_none_are_left_out() -> None:
    stamped = Stamped()
    expected = {"id": str(stamped.id), "attempts": 3, "source": "this host"}

    assert json.loads(z4.NewTask(stamped).to_pb().payload) == expected
    assert json.loads(identity(Stamped).prepare(stamped).to_pb().task.payload) == {"value": expected}


def test_unusual_models_arrive_intact_or_are_refused() -> None:
    payment = Payment(outcome=Declined(), retries=1)
    assert payment.summary
    assert type(round_trip(Payment, payment).outcome) is Declined
    assert round_trip(Payment, Payment(outcome=Paid())).retries is None

    with pytest.raises(z4.FixRequest, match="would change"):
        identity(Payment).prepare(Payment(outcome=Paid(), extra={"a": {1}}))


@dataclass
class Sum:
    part: Union["Sum", "Product", int]
    kind: Literal["sum"] = "sum"


@dataclass
class Product:
    part: Union["Sum", "Product", int]
    kind: Literal["product"] = "product"

    def __post_init__(self) -> None:
        made_products.append(self)


made_products: List[Product] = []


def test_nested_unions_are_restored_once_at_the_push_and_once_in_the_worker() -> None:
    value: Any = 1
    for _ in range(12):
        value = Product(value)

    made_products.clear()
    assert run_handler(identity(Product).prepare(value)).outcome == "done"
    assert len(made_products) == 2 * 12


@dataclass
class Even:
    number: int

    def __post_init__(self) -> None:
        if self.number % 2:
            raise ValueError("odd")


@dataclass
class Odd:
    number: int


def test_a_constructor_can_refuse_a_member_of_a_union() -> None:
    assert round_trip(Union[Even, Odd], Odd(3)) == Odd(3)
