"""The tasks. Nothing here knows about z4."""

from datetime import timedelta

from django.tasks import task
from django.utils import timezone

from shop.models import Order


@task(queue_name="mail", priority=10)
def confirm(order_id):
    order = Order.objects.get(pk=order_id)
    print("confirmed to", order.address, flush=True)
    remind.using(run_after=timezone.now() + timedelta(days=3)).enqueue(order_id)
    Order.objects.filter(pk=order_id).update(confirmed=True)


@task
async def remind(order_id):
    await Order.objects.filter(pk=order_id).aupdate(reminded=True)
