"""What z4 itself says in the labels of a task: its batch, the counts for a callback, and where it has died.

Anybody who can push can also write these labels. So reading them never fails.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Dict, Optional

BATCH = "z4.batch"
OUTBOX_ROW = "z4.outbox.id"


@dataclass(frozen=True)
class BatchCounts:
    """How the tasks of a batch had ended when its callback was created."""

    #: The id of the batch.
    id: str
    total: int
    succeeded: int
    dead: int
    #: Includes those that were purged or have expired.
    cancelled: int


@dataclass(frozen=True)
class DeadLetter:
    """Where a task in a dead-letter queue comes from."""

    #: The queue in which it first died.
    queue: str
    #: The id that it had there.
    id: str
    #: Its last error.
    error: str


class Labelled:
    """Reads the labels of a running or stored task."""

    metadata: Dict[str, str]

    @property
    def batch(self) -> Optional[str]:
        """The id of the batch that it belongs to, or None."""
        return self.metadata.get(BATCH)

    @property
    def batch_counts(self) -> Optional[BatchCounts]:
        """For the callback of a batch: how the tasks have ended. None for other tasks."""
        try:
            counts = (int(self.metadata[f"{BATCH}.{name}"]) for name in ("total", "succeeded", "dead", "cancelled"))
            return BatchCounts(self.metadata[f"{BATCH}.id"], *counts)
        except (KeyError, ValueError):
            return None

    @property
    def dead_letter(self) -> Optional[DeadLetter]:
        """For a task that has moved to a dead-letter queue: its origin and its error. None for other tasks."""
        queue, id, error = (self.metadata.get(f"z4.dead.{name}", "") for name in ("queue", "task", "error"))
        return DeadLetter(queue, id, error) if queue else None
