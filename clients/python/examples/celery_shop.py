"""A small Celery application on z4. It needs the package's extra `celery`, and a server such as `z4 dev`.

Start a worker in this folder, and then place an order:

    celery -A celery_shop worker
    python celery_shop.py
"""

from celery import Celery, chord

app = Celery("celery_shop", broker="z4://localhost:6355", backend="z4://localhost:6355")
# Without this, Celery acks a task before it runs it, and a crash loses the task.
app.conf.task_acks_late = True
app.conf.task_reject_on_worker_lost = True

PRICES = {"tea": 4, "cake": 6}


@app.task
def price(item, count):
    return PRICES[item] * count


@app.task(autoretry_for=(ConnectionError,), retry_backoff=True)
def charge(prices, customer):
    return f"{customer} has paid {sum(prices)}"


@app.task
def remind(customer):
    print(f"Dear {customer}, how was it?")


if __name__ == "__main__":
    order = chord([price.s("tea", 2), price.s("cake", 1)], charge.s("Ann"))
    print(order.delay().get(timeout=30))

    # This task waits in z4, not in the memory of a worker.
    reminder = remind.apply_async(["Ann"], countdown=3 * 24 * 3600)
    print("the reminder is", reminder.state)
    reminder.revoke()
    print("the reminder is", reminder.state)
