"""Input for mypy and pyright. They must report each marked line, and no other."""

from dataclasses import dataclass
from typing import Iterator

import z4

app = z4.App("shop")


@dataclass
class Order:
    id: int


@app.middleware
def timed(task: z4.Task) -> Iterator[None]:
    yield


@app.task
def bill(order: Order, copy: bool = False) -> int:
    return order.id


@app.task(queue="mail", max_attempts=3)
async def mail(to: str) -> str:
    return to


async def calls() -> None:
    number: int = bill.wait(bill.options(delay=60).push(Order(7), copy=True)) + bill(Order(7))
    text: str = await mail.wait_async(await mail.push_async("ann")) + await mail("ann")
    app.schedule("@daily", bill.prepare(Order(number)), time_zone=text)
    bill.push_to_outbox(object(), Order(7))

    bill.push(7)  # wrong
    bill.push()  # wrong
    bill.push(Order(7), delay=60)  # wrong
    bill.options(delay="soon")  # wrong
    bill.options(delay=60).follow_up("7")  # wrong
    bill.push_to_outbox(object(), 7)  # wrong
    mail.prepare(to=7)  # wrong
    await mail.push_async(None)  # wrong
    text = bill.wait("id")  # wrong
    number = mail.wait("id")  # wrong
    app.task(max_attempts="3")  # wrong
    app.schedule("@daily", bill)  # wrong
