"""An application for Dramatiq. Running this file sends its tasks."""

from pathlib import Path

import dramatiq
from dramatiq_sqs import SQSBroker

dramatiq.set_broker(SQSBroker(dead_letter=True, tags={"team": "shop"}))


@dramatiq.actor(queue_name="dramatiq", min_backoff=1000)
def bill(order: int) -> None:
    if not Path("failed").exists():
        Path("failed").touch()
        raise RuntimeError("the first try fails")
    Path(f"{order}.done").touch()


if __name__ == "__main__":
    for order in range(20):
        bill.send(order)
