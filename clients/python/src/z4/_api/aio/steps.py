# Generated from ../steps.py by generate.py. Do not edit.
"""The calls for work of several steps: predecessors, batches and dead letters."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Iterable, AsyncIterator, List

from z4 import _check as check
from z4 import _convert as convert
from z4 import _requests as requests
from z4._api.aio.base import Calls
from z4._calls import Effect
from z4._cluster import AsyncCluster
from z4.errors import SomeFailed
from z4.steps import Batch, BatchOptions, Predecessor, new_batch
from z4.tasks import TaskOptions
from z4.v1 import steps_pb2 as pb

if TYPE_CHECKING:
    from typing_extensions import Unpack


class StepCalls(Calls):
    """Reads predecessors, manages batches, and sends dead letters back."""

    def predecessors(self, id: str) -> AsyncIterator[Predecessor]:
        """Returns the tasks in the `after` of a task, in that order, with their outcomes and results."""
        request = pb.ListPredecessorsRequest(id=check.id("id", id))
        pages = requests.pages(self._cluster, request, lambda reply: map(Predecessor.from_pb, reply.predecessors))
        return self._pages(pages)

    # Batches

    @asynccontextmanager
    async def batch(self, queue: str, **options: Unpack[BatchOptions]) -> AsyncIterator[OpenBatch]:
        """Opens a batch for a `with` block that fills it, and closes it at the end.

        If the block raises, the batch stays open, because its callbacks would take a part of the work for all of it.
        The tasks that were added still run. Add the rest and call `close_batch`, or call `cancel_batch`.
        """
        id = await self._run(requests.open_batch(self._cluster, new_batch(queue, False, options)))
        yield OpenBatch(self._cluster, id)
        await self._run(requests.close_filled_batch(self._cluster, id))

    async def open_batch(self, queue: str, *, close: bool = False, **options: Unpack[BatchOptions]) -> str:
        """Opens a batch that is listed in `queue`, and returns its id. Tasks of any queue join it with `batch=id`.

        With `tasks` and `close=True`, this one call makes a whole fan-out, or nothing.
        """
        return await self._run(requests.open_batch(self._cluster, new_batch(queue, close, options)))

    async def close_batch(self, id: str) -> None:
        """Says that all tasks were added, so that the callbacks can come. Its handlers can still add more."""
        await self._call(requests.of_batch("CloseBatch", id, Effect.WRITES))

    async def get_batch(self, id: str) -> Batch:
        """Returns a batch with its counts."""
        return convert.record(Batch, await self._call(requests.of_batch("GetBatch", id, Effect.READS)))

    def batches(self, queue: str, *, finished: bool = False) -> AsyncIterator[Batch]:
        """Returns the unfinished batches of a queue, or the last 1,000 finished ones. The oldest comes first."""
        request = pb.ListBatchesRequest(queue=check.filled("queue", queue), finished=check.flag("finished", finished))
        return self._pages(
            requests.pages(self._cluster, request, lambda reply: (convert.record(Batch, it) for it in reply.batches))
        )

    async def cancel_batch(self, id: str) -> None:
        """Closes a batch, and cancels its open and dead tasks in the background."""
        await self._call(requests.of_batch("CancelBatch", id, Effect.WRITES))

    async def retry_batch(self, id: str) -> None:
        """Redrives the dead tasks of a batch in the background."""
        await self._call(requests.of_batch("RetryBatch", id, Effect.WRITES_ONCE))

    # Dead letters

    async def send_back(self, id: str) -> str:
        """Moves a dead letter back to the queue in which it first died, and returns that queue. It gets a new id."""
        try:
            (queue,) = await self._run(requests.send_back(self._cluster, [check.id("id", id)]))
        except SomeFailed as failed:
            raise failed.errors[0] from None
        return queue

    async def send_many_back(self, ids: Iterable[str]) -> List[str]:
        """Does the same for many. If some are refused, the others move, and `SomeFailed` says which is which."""
        return await self._run(requests.send_back(self._cluster, check.ids("ids", ids)))


class OpenBatch(Calls):
    """A batch that a `with` block fills."""

    def __init__(self, cluster: AsyncCluster, id: str) -> None:
        self._cluster = cluster
        #: The id of the batch.
        self.id = id

    async def push(self, queue: str, payload: Any, **options: Unpack[TaskOptions]) -> str:
        """Does the same as the client's `push`, and adds the task to the batch."""
        options["batch"] = self.id
        return await self._run(requests.push(self._cluster, queue, payload, options))

    async def push_many(self, queue: str, tasks: Iterable[Any]) -> List[str]:
        """Does the same as the client's `push_many`, and adds the tasks to the batch."""
        return await self._run(requests.push_many(self._cluster, queue, tasks, self.id))
