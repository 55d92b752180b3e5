"""The worker in Celery mails the invoices. z4 is its broker, and keeps its results."""

import os
import sys
import time

from celery import Celery, Task
from ledger import MAILS, record

# Standard output is the ledger, and Celery announces its shutdown there.
if "worker" in sys.argv:
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())

url = f"z4://{os.environ['Z4_TARGET']}"
app = Celery("shop", broker=url, backend=url)
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, result_expires=60, worker_redirect_stdouts=False)


@app.task(bind=True, name="mail")
def mail(task: Task, order: int) -> int:
    # The work takes a while, so that a kill can interrupt it.
    time.sleep(0.03)
    record(MAILS, order, task.request.id)
    return order
