"""The calls about the z4 queues of one Celery application: push, count, purge and revoke."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Iterator, List, Sequence

from z4._requests import call
from z4.celery._messages import GROUP, ID, REVOKED
from z4.client import Client
from z4.errors import NotFound, ReadAgain, from_failure
from z4.tasks import StoredTask, request_id
from z4.v1 import tasks_pb2 as pb

FILTER_IDS_MAX = 50
"""How many ids one filter names. It can have 8 KiB."""


class Queues:
    """The queues whose names begin with `prefix`. The arguments of all calls are Celery's names, without it."""

    def __init__(self, client: Client, prefix: str) -> None:
        self._client, self.cluster, self.prefix = client, client._cluster, prefix

    def push(self, queue: str, task: pb.NewTask) -> None:
        """Creates a task, which must have a request id."""
        self.cluster.call(call(pb.CreateTaskRequest(queue=self.prefix + queue, task=task), repeatable=True))

    def push_many(self, queue: str, tasks: Sequence[pb.NewTask]) -> None:
        """Creates tasks with one call. Raises the error of the first one that is refused."""
        request = pb.BatchCreateTasksRequest(queue=self.prefix + queue, tasks=tasks, request_id=request_id())
        for item in self.cluster.call(call(request, repeatable=True)).errors:
            raise from_failure(item.failure)

    def size(self, queue: str) -> int:
        """Returns how many tasks are due and wait for a worker."""
        try:
            return self._client.queue_stats(self.prefix + queue).due
        except NotFound:
            return 0

    def purge(self, queue: str) -> int:
        """Deletes the waiting tasks, also those that are not due yet. Returns how many they were."""
        try:
            return self._client.purge_queue(self.prefix + queue)
        except NotFound:
            return 0

    def revoke(self, ids: Sequence[str]) -> List[str]:
        """Cancels the tasks with these ids of Celery. Returns the ids of the cancelled ones that no worker had.

        A member of a group is not cancelled, because its chord would wait for ever. It gets a label and is due at once,
        so that the next worker reports it as revoked.
        """
        unseen = []
        for task in list(self._find(ids)):
            is_waiting = task.state in ("scheduled", "due")
            # A worker may have got the task in the meantime. Then it has also heard the broadcast.
            with suppress(NotFound, ReadAgain):
                if GROUP not in task.metadata and task.state != "dead":
                    self._client.cancel(task.id)
                    unseen += [task.metadata[ID]] if is_waiting else []
                elif is_waiting:
                    self._client.update(task.id, delay=0, metadata={**task.metadata, REVOKED: "true"})
        return unseen

    def _find(self, ids: Sequence[str]) -> Iterator[StoredTask]:
        """Yields the open tasks with these ids. Celery does not say which queue they are in."""
        for queue in self._client.queues(self.prefix):
            for first in range(0, len(ids), FILTER_IDS_MAX):
                some = set(ids[first : first + FILTER_IDS_MAX])
                filter = " OR ".join(f"metadata.{ID} = {json.dumps(id, ensure_ascii=False)}" for id in some)
                # In a filter, `*` stands for any text. In an id, it does not.
                yield from (task for task in self._client.tasks(queue.name, filter=filter) if task.metadata[ID] in some)
