"""How Python's values become payloads and results (ADR-0084). The conformance suite sends them to other languages."""

import enum
import math
from dataclasses import dataclass
from datetime import date, datetime, timezone
from decimal import Decimal
from typing import Any, List, Optional
from uuid import UUID

import pydantic
import pytest
from servers import WITHIN, Server
from workers import consuming

import z4
from z4 import Client, NewTask
from z4.testing import make_task


class Size(enum.Enum):
    LARGE = "large"


@dataclass
class Line:
    size: Size
    price: Decimal


class Order(pydantic.BaseModel):
    order_id: UUID = pydantic.Field(alias="orderId")
    weight: float = 0
    password: Optional[pydantic.SecretStr] = None


ID = UUID(int=7)
CYCLE: List[Any] = []
CYCLE.append(CYCLE)


@pytest.mark.parametrize(
    ("value", "stored"),
    [
        (Line(Size.LARGE, Decimal("1.10")), '{"size":"large","price":"1.10"}'),
        (Order(orderId=ID), f'{{"orderId":"{ID}","weight":0.0,"password":null}}'),
        (datetime(2027, 1, 4, 9, 30, tzinfo=timezone.utc), '"2027-01-04T09:30:00+00:00"'),
        ({"day": date(2027, 1, 4), "ids": (ID,)}, f'{{"day":"2027-01-04","ids":["{ID}"]}}'),
        ({7: 2**70}, '{"7":1180591620717411303424}'),
        (None, "null"),
    ],
)
def test_common_types_are_stored_as_json(value: Any, stored: str) -> None:
    assert NewTask(value).to_pb().payload.decode() == stored


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"a": [1, {2}]}, r"payload\['a'\]\[1\] .* set"),
        ({"a": b"x"}, r"payload\['a'\] .* bytes"),
        ([Line(Size.LARGE, math.nan)], r"payload\[0\].price .*NaN"),
        ({"a": "\ud800"}, r"payload\['a'\] .* Unicode"),
        ({1: "a", "1": "b"}, "two keys"),
        (Line, "payload"),
        (CYCLE, "contains itself"),
        (Order(orderId=ID, password="secret"), "would change"),
        (Order(orderId=ID, weight=math.inf), "payload"),
    ],
)
def test_a_value_that_would_change_is_refused_with_its_path(value: Any, message: str) -> None:
    with pytest.raises(z4.FixRequest, match=message):
        NewTask(value)


@pytest.mark.parametrize(
    ("text", "is_labelled"),
    [
        *[(text, False) for text in ("ann", "12 eggs", "NaN", "\ufeffann", "\ufeff12")],
        *[(text, True) for text in ("", " 12\n", "null", "{no", '\ufeff"id","name"', "\ufeff\n[")],
    ],
)
def test_only_a_string_that_could_be_misread_is_labelled(text: str, is_labelled: bool) -> None:
    task = NewTask(text).to_pb()
    assert (task.payload, "z4-string" in task.metadata) == (text.encode(), is_labelled)


def test_the_label_is_hidden_and_removes_typescripts_quotes(client: Client, server: Server, queue: str) -> None:
    quoted = client.push(queue, b'"ann"', metadata={"z4-string": "json"}, keep=60)
    [literal] = client.push_many(queue, ['"ann"'])
    seen = {}

    assert (client.get(quoted).text, client.get(quoted).metadata) == ("ann", {})
    with consuming(server.address, "threads", queue, lambda task: seen.update({task.id: (task.text, task.metadata)})):
        for id in (quoted, literal):
            client.wait(id, WITHIN)
    assert seen == {quoted: ("ann", {}), literal: ('"ann"', {})}


def test_a_value_that_json_stores_as_a_string_can_be_read_as_one() -> None:
    assert NewTask(ID).to_pb().metadata == {"z4-string": "json"}
    assert make_task(ID).text == make_task(ID).json() == str(ID)


def test_an_empty_payload_is_none() -> None:
    assert make_task(b"").json() is None


def test_a_string_result_arrives_as_it_was_returned(client: Client, server: Server, queue: str) -> None:
    with consuming(server.address, "threads", queue, lambda task: task.text):
        for text in ("ann", '"ann"', ' "ann" ', '"a" "b"', "123", ""):
            assert client.push_and_wait(queue, text, timeout=WITHIN).text == text
    assert z4.Result("", b'"from TypeScript"').text == "from TypeScript"
