"""The calls about the z4 queues of one Celery application: push, lease, count, purge and revoke.

A revoked task may not exist yet, like the next step of a chain. So its id is also a key, `NAMESPACE/revoked/ID`.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any, Iterable, Iterator, List, Optional, Sequence

from z4._calls import Call, Effect
from z4._outages import NO_ROOM
from z4._request_ids import request_id
from z4._requests import call
from z4._verdicts import cut
from z4.celery._messages import ID, REVOKED
from z4.celery._store import Store, below
from z4.errors import Denied, FixRequest, NotFound, ReadAgain, from_failure
from z4.tasks import StoredTask
from z4.v1 import tasks_pb2 as pb
from z4.v1.queues_pb2 import GetQueueStatsRequest

REVOKED_TTL = 24 * 3600.0
"""For how many seconds new workers learn of a revoked id. Celery's workers forget it after three hours."""
LEASE_SECONDS = 3600
"""How long a message from `basic_get` may be without an ack. That is the visibility timeout of Redis's transport."""
CHECK_LEASE_SECONDS = 30
FILTER_IDS_MAX = 50
FILTER_BYTES_MAX = 8000
"""A little less than the 8 KiB that the server takes."""

_CREATE = call(pb.CreateTaskRequest()).method


class Queues:
    """The queues whose names begin with `prefix`. The arguments of all calls are Celery's names, without it."""

    def __init__(self, store: Store, prefix: str) -> None:
        self.store, self._client, self.cluster, self.prefix = store, store.client, store.cluster, prefix

    def push(self, queue: str, task: pb.NewTask) -> None:
        """Creates a task, which must have a request id."""
        request = pb.CreateTaskRequest(queue=self.prefix + queue, task=task)
        self.store.call(Call(_CREATE, request, lambda _: None, Effect.WRITES, request.queue, task.request_id), NO_ROOM)

    def push_many(self, queue: str, tasks: List[pb.NewTask]) -> None:
        """Creates tasks with one call, and removes them from the list. Raises the error of the first one that stays."""
        request = pb.BatchCreateTasksRequest(queue=self.prefix + queue, tasks=tasks, request_id=request_id())
        errors = self.store.call(call(request, repeatable=True), NO_ROOM).errors
        tasks[:] = [tasks[item.index] for item in errors]
        if errors:
            raise from_failure(errors[0].failure)

    def lease(self, queue: str, seconds: int = LEASE_SECONDS) -> Optional[pb.LeasedTask]:
        """Takes one task, if one is due. Nobody extends its lease."""
        request = pb.LeaseTasksRequest(queue=self.prefix + queue, consumer="kombu")
        request.lease_duration.FromSeconds(seconds)
        return next(iter(self.store.call(call(request)).tasks), None)

    def settle(self, task: pb.LeasedTask, **verdict: Any) -> None:
        """Settles a task from `lease`, unless its lease has ended."""
        request = pb.SettleRequest(settlements=[pb.Settlement(id=task.id, token=task.token, **verdict)])
        self.store.call(call(request, repeatable=True))

    def check_consumable(self, queue: str) -> None:
        """Raises `FixRequest` if the server would refuse a consumer of this queue."""
        if "*" in queue:
            raise FixRequest("its name must not have a `*`")
        if task := self.lease(queue, CHECK_LEASE_SECONDS):
            self.settle(task, release=pb.Release(unstarted=True))

    def size(self, queue: str) -> int:
        """Returns how many tasks are due and wait for a worker."""
        try:
            return int(self.store.call(call(GetQueueStatsRequest(queue=self.prefix + queue))).stats.due)
        except NotFound:
            return 0

    def purge(self, queue: str) -> int:
        """Deletes the waiting tasks, also those that are not due yet. Returns how many they were."""
        try:
            return self._client.purge_queue(self.prefix + queue)
        except NotFound:
            return 0

    def note_revoked(self, ids: Sequence[str]) -> None:
        """Stores ids of Celery for the workers that start later."""
        self.store.put_many({f"{self.prefix}revoked/{id}".encode(): b"" for id in ids}, REVOKED_TTL)

    def revoked(self) -> List[str]:
        """Returns the ids that were revoked lately, the oldest first."""
        prefix = f"{self.prefix}revoked/".encode()
        try:
            pairs = sorted(self.store.keys(below(prefix)), key=lambda pair: pair.mod_revision)
        except Denied:
            # This worker cannot hear `revoke` either.
            return []
        return [pair.key[len(prefix) :].decode(errors="replace") for pair in pairs]

    def revoke(self, ids: Sequence[str]) -> List[str]:
        """Gives a label to the waiting tasks with these ids of Celery, and makes them due. Returns their ids.

        The next worker reports them as revoked. If we cancelled them, no signal or event of Celery would be sent.
        """
        revoked = []
        for task in list(self._find(ids)):
            # A worker may have got the task in the meantime. Then it has also heard the broadcast.
            with suppress(NotFound, ReadAgain):
                self._client.update(task.id, delay=0, metadata={**task.metadata, REVOKED: "true"})
                revoked.append(task.metadata[ID])
        return revoked

    def _find(self, ids: Sequence[str]) -> Iterator[StoredTask]:
        """Yields the waiting tasks with these ids. Celery does not say which queue they are in."""
        wanted = set(ids)
        for queue in self._client.queues(self.prefix):
            for filter in _filters(wanted):
                # In a filter, `*` stands for any text. In an id, it does not.
                tasks = self._client.tasks(queue.name, filter=f"state = waiting AND ({filter})")
                yield from (task for task in tasks if task.metadata[ID] in wanted)


def _filters(ids: Iterable[str]) -> Iterator[str]:
    """Yields filters that together match the tasks with these ids of Celery."""
    terms: List[str] = []
    for id in ids:
        term = f"metadata.{ID} = {json.dumps(cut(id), ensure_ascii=False)}"
        if terms and (len(terms) >= FILTER_IDS_MAX or len(" OR ".join([*terms, term]).encode()) > FILTER_BYTES_MAX):
            yield " OR ".join(terms)
            terms = []
        terms.append(term)
    if terms:
        yield " OR ".join(terms)
