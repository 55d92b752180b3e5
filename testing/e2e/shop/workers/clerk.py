"""The worker in Python opens a batch for each order. It also does the refunds, the invoices and the scheduled work."""

from datetime import datetime

from ledger import INVOICES, ORDERS, PARCELS, PICKS, REFUNDS, TICKS, is_declined, items, record
from mailer import mail
from z4 import Client, FollowUp, Reject, Task

client = Client()


@client.consumer(ORDERS, concurrency=4)
def charge(task: Task) -> None:
    order = task.json()
    record(ORDERS, order, task.id)
    if is_declined(order):
        raise Reject("the card was declined")
    picks = [FollowUp(PICKS, item) for item in items(order)]
    client.open_batch(PICKS, tasks=picks, on_success=FollowUp(PARCELS, order), close=True, request_id=task.id)


@client.consumer(REFUNDS, concurrency=1)
def refund(task: Task) -> None:
    record(REFUNDS, task.json(), task.id)


@client.consumer(INVOICES, concurrency=4)
def invoice(task: Task) -> None:
    record(INVOICES, task.json(), task.id)
    mail.delay(task.json())


@client.consumer(TICKS, concurrency=1)
def count_stock(task: Task) -> None:
    slot = datetime.fromisoformat(task.metadata["z4.slot"].replace("Z", "+00:00"))
    record(TICKS, int(slot.timestamp()), task.id)


client.run()
