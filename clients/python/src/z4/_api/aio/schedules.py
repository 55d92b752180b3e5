# Generated from ../schedules.py by generate.py. Do not edit.
"""The calls for schedules."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any, Iterable, AsyncIterator, List, Optional

from z4 import _check as check
from z4 import _convert as convert
from z4 import _requests as requests
from z4._api.aio.base import Calls
from z4._request_ids import request_id
from z4._requests import call
from z4.schedules import (
    Declared,
    NewSchedule,
    Schedule,
    ScheduleChanges,
    ScheduleOptions,
    SlotRecord,
    mask,
    named,
    plan,
)
from z4.v1 import schedules_pb2 as pb

if TYPE_CHECKING:
    from typing_extensions import Unpack


class ScheduleCalls(Calls):
    """Manages schedules."""

    async def schedule(
        self, queue: str, name: str, cron: str, payload: Any = b"", **options: Unpack[ScheduleOptions]
    ) -> Schedule:
        """Creates a schedule, or replaces the one that has this name. So a program can call this whenever it starts.

        `cron` is an expression such as `0 9 * * mon-fri`, or `@every 90s`. `ScheduleOptions` lists the options, such
        as `time_zone="Europe/Berlin"` and `overlap="allow"`, and those of the tasks.
        """
        request = pb.UpdateScheduleRequest(
            **named(queue, name), schedule=plan(check.filled("cron", cron), payload, options), allow_missing=True
        )
        request.update_mask.paths.append("*")
        return await self._call(call(request, lambda reply: Schedule.from_pb(reply.schedule), repeatable=True))

    async def declare_schedules(self, set: str, schedules: Iterable[NewSchedule], *, dry_run: bool = False) -> Declared:
        """Makes these the only schedules of a set, so that one which has left your code stops. Call it at each start.

        `set` is any name, such as that of your program. A schedule that has not changed keeps its next time, and a
        pause stays. If one is not valid, nothing is changed. If one belongs to another set, it raises `AlreadyExists`.
        With `dry_run`, it only says what it would do.
        """
        request = pb.DeclareSchedulesRequest(set=check.filled("set", set), dry_run=check.flag("dry_run", dry_run))
        for index, each in enumerate(check.items("schedules", schedules)):
            schedule = check.instance(f"schedules[{index}]", each, NewSchedule, '"reports", "daily", "0 9 * * *"')
            request.schedules.append(schedule.to_pb())
        return await self._call(call(request, Declared.from_pb, repeatable=True))

    async def create_schedule(
        self, queue: str, name: str, cron: str, payload: Any = b"", **options: Unpack[ScheduleOptions]
    ) -> Schedule:
        """Does the same as `schedule`, but raises `AlreadyExists` if there is one with this name."""
        request = pb.CreateScheduleRequest(
            **named(queue, name), schedule=plan(check.filled("cron", cron), payload, options)
        )
        return await self._call(call(request, lambda reply: Schedule.from_pb(reply.schedule)))

    async def set_schedule(self, queue: str, name: str, *, etag: str = "", **changes: Unpack[ScheduleChanges]) -> Schedule:
        """Changes `cron`, `payload` or some options of a schedule. `None` gives an option its default again.

        With an `etag` from `get_schedule`, it raises `ReadAgain` if the schedule has changed since.
        """
        request = pb.UpdateScheduleRequest(
            **named(queue, name), etag=check.text("etag", etag), update_mask=mask(changes)
        )
        cron = check.filled("cron", changes.pop("cron")) if "cron" in changes else ""
        request.schedule.CopyFrom(plan(cron, changes.pop("payload", b""), changes))
        return await self._call(call(request, lambda reply: Schedule.from_pb(reply.schedule), repeatable=not etag))

    async def get_schedule(self, queue: str, name: str) -> Schedule:
        """Returns a schedule with its next times."""
        request = pb.GetScheduleRequest(**named(queue, name))
        return await self._call(call(request, lambda reply: Schedule.from_pb(reply.schedule)))

    def schedules(self, queue: Optional[str] = None) -> AsyncIterator[Schedule]:
        """Returns the schedules of a queue, or of all queues, by name."""
        return self._pages(requests.schedule_pages(self._cluster, check.optional(check.filled, "queue", queue)))

    async def next_times(
        self, queue: str = "", name: str = "", *, cron: str = "", time_zone: str = "", count: int = 5
    ) -> List[datetime]:
        """Returns the next times of a schedule, or of a `cron` expression that you want to try. At most 100."""
        request = pb.ListSlotsRequest(
            queue=check.text("queue", queue),
            name=check.text("name", name),
            cron=check.text("cron", cron),
            time_zone=check.text("time_zone", time_zone),
            count=check.whole("count", count, "from 1 to 100"),
        )
        return await self._call(call(request, lambda reply: [convert.moment(slot) for slot in reply.slots]))

    async def schedule_history(self, queue: str, name: str, *, limit: int = 100) -> List[SlotRecord]:
        """Returns what a schedule has done at its last times, newest first. The last 100 are kept."""
        request = pb.ListScheduleHistoryRequest(
            **named(queue, name), limit=check.whole("limit", limit, "from 1 to 100")
        )
        return await self._call(call(request, lambda reply: [convert.record(SlotRecord, each) for each in reply.slots]))

    async def pause_schedule(self, queue: str, name: str, note: str = "", *, author: str = "", etag: str = "") -> None:
        """Pauses a schedule. Tasks that it would have created during the pause are not created later."""
        request = pb.PauseScheduleRequest(
            **named(queue, name),
            note=check.text("note", note),
            author=check.text("author", author),
            etag=check.text("etag", etag),
        )
        await self._call(call(request, repeatable=not etag))

    async def resume_schedule(self, queue: str, name: str, *, etag: str = "") -> None:
        """Ends the pause of a schedule."""
        request = pb.ResumeScheduleRequest(**named(queue, name), etag=check.text("etag", etag))
        await self._call(call(request, repeatable=not etag))

    async def run_schedule(self, queue: str, name: str) -> str:
        """Creates a task of a schedule now, and returns its id. That is empty if it has to wait for the last one."""
        request = pb.RunScheduleRequest(**named(queue, name), request_id=request_id())
        return await self._call(call(request, lambda reply: str(reply.task_id), repeatable=True))

    async def delete_schedule(self, queue: str, name: str, *, etag: str = "") -> None:
        """Deletes a schedule. Its tasks stay."""
        await self._call(call(pb.DeleteScheduleRequest(**named(queue, name), etag=check.text("etag", etag))))
