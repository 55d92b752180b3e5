"""An application for Celery's own SQS transport. Running this file sends its tasks."""

import os
from pathlib import Path
from urllib.parse import urlsplit

from celery import Celery

endpoint = urlsplit(os.environ["AWS_ENDPOINT_URL"])
app = Celery("celery_shop", broker=f"sqs://{endpoint.netloc}")
app.conf.broker_transport_options = {"is_secure": endpoint.scheme == "https"}


@app.task(bind=True, acks_late=True)
def bill(task, order: int) -> None:
    if order == 0 and not task.request.retries:
        raise task.retry(countdown=1)
    Path(f"{order}.done").touch()


if __name__ == "__main__":
    for order in range(20):
        bill.delay(order)
