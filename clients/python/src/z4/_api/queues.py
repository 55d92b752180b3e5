"""The calls for queues, and for their groups, policies, consumers and events."""

from __future__ import annotations

from typing import TYPE_CHECKING, Dict, Iterable, Iterator, List, Optional

from z4 import _check as check
from z4 import _requests as requests
from z4._api.base import Calls
from z4._convert import record
from z4._requests import call
from z4.queues import ConsumerInfo, Event, Group, Queue, QueueCounts, QueueStats
from z4.settings import GROUP, QUEUE, GroupSettings, QueueSettings
from z4.tasks import Explanation
from z4.v1 import queues_pb2 as pb
from z4.v1 import tasks_pb2 as tasks

if TYPE_CHECKING:
    from typing_extensions import Unpack


class QueueCalls(Calls):
    """Manages queues."""

    def create_queue(self, queue: str, **settings: Unpack[QueueSettings]) -> Queue:
        """Creates a queue with settings, which `QueueSettings` lists. Raises `AlreadyExists` if it exists.

        A queue with the default settings need not be created: its first task does that.
        """
        request = pb.CreateQueueRequest(queue=check.filled("queue", queue), settings=QUEUE.to_pb(settings))
        return self._call(call(request, lambda reply: Queue.from_pb(reply.config)))

    def set_queue(
        self, queue: str, *, create: bool = False, etag: str = "", **settings: Unpack[QueueSettings]
    ) -> Queue:
        """Changes some settings of a queue. `None` removes a setting, so that the default applies again.

        With `create`, a missing queue is created, so a program can call this whenever it starts. With an `etag` from
        `get_queue`, it raises `ReadAgain` if the settings have changed since.
        """
        request = pb.UpdateQueueRequest(
            queue=check.filled("queue", queue),
            allow_missing=check.flag("create", create),
            etag=check.text("etag", etag),
            settings=QUEUE.to_pb(settings),
            update_mask=QUEUE.mask(settings),
        )
        return self._call(call(request, lambda reply: Queue.from_pb(reply.config), repeatable=not etag))

    def get_queue(self, queue: str) -> Queue:
        """Returns the settings of a queue, and whether it is paused."""
        request = pb.GetQueueSettingsRequest(queue=check.filled("queue", queue))
        return self._call(call(request, lambda reply: Queue.from_pb(reply.config)))

    def delete_queue(self, queue: str, *, etag: str = "") -> None:
        """Deletes a queue with its settings. Raises `ReadAgain` if it has tasks; purge it first."""
        self._call(call(pb.DeleteQueueRequest(queue=check.filled("queue", queue), etag=check.text("etag", etag))))

    def queues(self, prefix: str = "") -> Iterator[QueueCounts]:
        """Returns the queues whose names begin with `prefix`, by name. `all_queue_stats` says more about them."""
        request = tasks.ListQueuesRequest(prefix=check.text("prefix", prefix), page_size=requests.PAGE_SIZE)
        pages = requests.pages(self._cluster, request, lambda reply: (record(QueueCounts, it) for it in reply.queues))
        return self._pages(pages)

    def queue_counts(self, queue: str) -> QueueCounts:
        """Returns how many tasks a queue has."""
        request = tasks.GetQueueRequest(queue=check.filled("queue", queue))
        return self._call(call(request, lambda reply: record(QueueCounts, reply.queue)))

    def queue_stats(self, queue: str) -> QueueStats:
        """Returns the counts, totals and rates of a queue. This is cheap, however many tasks it has."""
        request = pb.GetQueueStatsRequest(queue=check.filled("queue", queue))
        return self._call(call(request, lambda reply: record(QueueStats, reply.stats, queue=queue)))

    def all_queue_stats(self) -> Iterator[QueueStats]:
        """Returns the statistics of all queues, by name. Raises `TryAgain` rather than leave some out."""
        request = pb.ListQueueStatsRequest(page_size=requests.PAGE_SIZE)
        return self._pages(requests.pages(self._cluster, request, requests.read_all_stats))

    def explain_queue(self, queue: str) -> List[Explanation]:
        """Returns what keeps a queue from delivering tasks. The list is empty if consumers get tasks."""
        request = pb.ExplainQueueRequest(queue=check.filled("queue", queue))
        return self._call(call(request, lambda reply: [Explanation.from_pb(each) for each in reply.obstacles]))

    def pause_queue(self, queue: str, note: str = "", *, author: str = "") -> None:
        """Stops the deliveries of a queue. Tasks can still be pushed, and those that run go on."""
        request = pb.PauseQueueRequest(
            queue=check.filled("queue", queue), note=check.text("note", note), author=check.text("author", author)
        )
        self._call(call(request))

    def resume_queue(self, queue: str) -> None:
        """Starts the deliveries of a paused queue again."""
        self._call(call(pb.ResumeQueueRequest(queue=check.filled("queue", queue))))

    def purge_queue(self, queue: str, states: Iterable[str] = ("waiting",)) -> int:
        """Deletes tasks, and returns how many. The states can be `waiting`, `leased`, `dead` and `finished`."""
        return self._run(requests.purge(self._cluster, queue, states))

    def consumers(self, queue: Optional[str] = None) -> List[ConsumerInfo]:
        """Returns the connected consumers of a queue, or of all. Raises `TryAgain` rather than leave some out."""
        request = tasks.ListConsumersRequest(queue=check.optional(check.filled, "queue", queue))
        return self._call(call(request, requests.read_consumers))

    # Groups

    def set_group(self, queue: str, group: str, **settings: Unpack[GroupSettings]) -> Group:
        """Changes some settings of a group, which `GroupSettings` lists. With `None`, the queue's applies again."""
        request = pb.SetGroupRequest(
            queue=check.filled("queue", queue),
            group=check.filled("group", group),
            settings=GROUP.to_pb(settings),
            update_mask=GROUP.mask(settings),
        )
        return self._call(call(request, lambda reply: Group.from_pb(reply.group)))

    def get_group(self, queue: str, group: str) -> Group:
        """Returns a group, even if it has no tasks and no settings."""
        request = pb.GetGroupRequest(queue=check.filled("queue", queue), group=check.filled("group", group))
        return self._call(call(request, lambda reply: Group.from_pb(reply.group)))

    def groups(self, queue: str) -> Iterator[Group]:
        """Returns the groups of a queue that have tasks or settings of their own."""
        request = pb.ListGroupsRequest(queue=check.filled("queue", queue), page_size=requests.PAGE_SIZE)
        return self._pages(requests.pages(self._cluster, request, lambda reply: map(Group.from_pb, reply.groups)))

    # Policies

    def set_policy(self, pattern: str, **settings: Unpack[QueueSettings]) -> None:
        """Sets defaults for all queues that match a pattern such as `acme/*`. Replaces its earlier policy."""
        policy = pb.Policy(pattern=check.filled("pattern", pattern), settings=QUEUE.to_pb(settings))
        self._call(call(pb.SetPolicyRequest(policy=policy)))

    def policies(self) -> Dict[str, QueueSettings]:
        """Returns the settings of all policies by their patterns."""
        request = pb.ListPoliciesRequest()
        return self._call(call(request, lambda reply: {it.pattern: QUEUE.read(it.settings) for it in reply.policies}))

    def delete_policy(self, pattern: str) -> None:
        """Deletes the policy for a pattern."""
        self._call(call(pb.DeletePolicyRequest(pattern=check.filled("pattern", pattern))))

    # Events

    def events(
        self, queue: str, *, types: Iterable[str] = (), id: Optional[str] = None, resume_token: str = ""
    ) -> Iterator[Event]:
        """Returns what has happened to the tasks of a queue, oldest first. It needs the setting `events_kept`.

        `types`, such as `["failed", "dead"]`, and the `id` of a task select events. With the `resume_token` of an
        event, the list begins after that one.
        """
        return self._pages(requests.events(self._cluster, queue, types, id, resume_token, follow=False, past=True))

    def tail(
        self,
        queue: str,
        *,
        types: Iterable[str] = (),
        id: Optional[str] = None,
        resume_token: str = "",
        past: bool = False,
    ) -> Iterator[Event]:
        """Returns the events of a queue as they happen, without an end. The arguments are as in `events`.

        It begins when you first ask for an event. With `past`, it begins with the oldest one that is kept.
        """
        return self._pages(requests.events(self._cluster, queue, types, id, resume_token, follow=True, past=past))
