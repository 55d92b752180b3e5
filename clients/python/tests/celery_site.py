"""What the tests of Celery work with."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any, List

from celery import Celery
from celery_app import Worker, notes
from servers import WITHIN, until

import z4
from z4.celery._store import below, connect


class Site:
    """An application, its workers, and what z4 shows of it."""

    def __init__(self, url: str, folder: Path, namespace: str) -> None:
        self.folder, self.namespace, self.workers = folder, namespace, []
        self.queue = f"{namespace}/celery"
        self.settings = {
            "broker_url": url,
            "result_backend": url,
            "broker_transport_options": {"namespace": namespace},
            "result_backend_transport_options": {"namespace": namespace},
            "task_acks_late": True,
            "task_reject_on_worker_lost": True,
        }
        self.app = Celery()
        self.app.conf.update(self.settings)
        self.client, self.store = z4.Client(url), connect(url, None, {})

    def start(self, *arguments: str, **settings: Any) -> Worker:
        worker = Worker({**self.settings, **settings}, self.folder / "notes", f"w{len(self.workers)}", *arguments)
        self.workers.append(worker)
        until(worker.is_ready, "the worker")
        return worker

    def s(self, name: str, *arguments: Any, **options: Any) -> Any:
        return self.app.signature(name, arguments, **options)

    def send(self, name: str, *arguments: Any, **options: Any) -> Any:
        return self.s(name, *arguments).apply_async(**options)

    def noted(self, word: str) -> List[str]:
        return [words[0] for words in notes(self.folder / "notes", word)]

    def tasks(self, state: Any = None, queue: str = "celery") -> List[z4.StoredTask]:
        return list(self.client.tasks(f"{self.namespace}/{queue}", state))

    def task(self, result: Any) -> z4.StoredTask:
        return [task for task in self.tasks("all") if task.metadata.get("celery_id") == result.id][-1]

    def keys(self, kind: str) -> Any:
        return self.store.read(below(f"{self.namespace}/{kind}/".encode())).kvs

    def command(self, worker: Worker, name: str, **arguments: Any) -> Any:
        replies = self.app.control.broadcast(name, arguments, [worker.name], reply=True, timeout=WITHIN)
        return replies[0][worker.name]

    def close(self) -> None:
        for worker in self.workers:
            worker.kill()
            print(worker.log.read_text())
        with suppress(z4.Error):
            for task in (
                task for queue in self.client.queues(f"{self.namespace}/") for task in self.client.tasks(queue.name)
            ):
                print("left:", task.queue, task.type, task.state, task.last_error)
        self.app.close()
        self.client.close()
