"""The views and their URLs."""

from functools import partial

from django.db import transaction
from django.http import JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path

from shop.models import Order
from shop.tasks import confirm


def place(request):
    with transaction.atomic():
        order = Order.objects.create(address=request.POST["address"])
        # Not before the commit: a worker could be faster than that, and would not find the order.
        transaction.on_commit(partial(confirm.enqueue, order.pk))
    return JsonResponse({"order": order.pk})


def show(request, order_id):
    order = get_object_or_404(Order, pk=order_id)
    return JsonResponse({"confirmed": order.confirmed, "reminded": order.reminded})


urlpatterns = [path("orders/", place), path("orders/<int:order_id>/", show)]
