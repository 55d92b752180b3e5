"""What a worker must remember for its host: its consumers, their runs, and the outcomes that are not confirmed.

The host decides what begins and what stops (ADR-0054), but it can die at any time. So the `Session` has all that the
next host needs, and `opening` tells it. `workers.proto` lists the duties of a worker.

A session has no threads and no network. `_worker` tells it what has happened, calls `step`, and sends its `requests`.
Runs are passed on only in `step`, so a stop that has come together with its run is seen first.

Invariants:
- Each run gets at most one verdict, and is kept until the host has answered it. Only an ack outlives its consumer.
- Once a function has begun, its task is given back only if it says so, or still runs at the end of the drain timeout.
"""

from __future__ import annotations

import logging
import math
import os
import socket
import uuid
from typing import Any, Callable, Dict, Iterable, Iterator, List, Optional, Set, Tuple

from z4._attempt import CANCELLED, EXPIRED, LEASE_LOST, STOPPING, TIME_LIMIT
from z4._consumer import Consumer
from z4._slots import Run
from z4._verdicts import Verdict, cut, release
from z4.errors import Error, from_failure
from z4.v1 import workers_pb2 as pb

log = logging.getLogger("z4")

CONFIRM_TIMEOUT = 15.0
"""How many seconds a stopping consumer waits for each further confirmation after its last function. That outlasts an
election, or a proxy that needs ten seconds to restart."""
PARTING_TIMEOUT = 2.0
"""How many seconds we wait for the host to give back what it has fetched ahead. It does that without us, too."""
IDLE_PARTING_TIMEOUT = 0.25
"""The same if no task has come or gone lately, so that the host has nothing. It is enough to send the goodbye."""
UPLOAD_TIMEOUT = 15.0
"""The same if some acks are unconfirmed, because the goodbye may be queued behind them."""
REPORT_EVERY = 0.05
"""Progress is sent at most once in so many seconds."""
REQUEST_BYTES_MAX = 64 << 10
"""How many bytes of outcomes and progress are sent together. The last one may exceed this. It is small, because the
host sees none of a request until all of it has arrived."""
FIRST_REQUEST_BYTES_MAX = 32 << 10
"""The host is silent until it has the first request, which must therefore pass a slow link within seconds."""

_REASONS = {
    pb.STOP_REASON_CANCELLED: CANCELLED,
    pb.STOP_REASON_EXPIRED: EXPIRED,
    pb.STOP_REASON_TIME_LIMIT: TIME_LIMIT,
}


class Session:
    """The state of one worker. A run calls `announce` from any thread when it has new progress."""

    def __init__(self, announce: Callable[[Any], None]) -> None:
        #: The consumers that work, or still have runs, by number.
        self.consumers: Dict[int, Consumer] = {}
        self.runs: Dict[int, Run] = {}
        #: Why no host will ever take this worker.
        self.error: Optional[Error] = None
        #: When the host has last sent a run.
        self.given_at = -math.inf
        self._announce = announce
        self._id = uuid.uuid4().hex
        self._epoch = 0
        self._last_number = 0
        #: When the host has last sent or confirmed a run.
        self._busy_at = -math.inf
        #: The consumers that `step` must look at. There may be a thousand others that are idle.
        self._active: Set[Consumer] = set()
        #: The consumers that only wait for the host to end them, and until when.
        self._parting: Dict[int, Tuple[Consumer, float]] = {}
        #: The unconfirmed acks of consumers that have given up. They may still count, so each new host gets them too.
        self._leftover_acks: Dict[int, Run] = {}

        # What the host has not been told yet.
        self._changed: Set[Consumer] = set()
        self._begun: List[int] = []
        self._reports: Set[Run] = set()
        self._verdicts: List[Verdict] = []
        self._report_at = 0.0

    # What the program does

    def add(self, consumers: Iterable[Consumer], now: float) -> None:
        """Adds consumers."""
        for consumer in consumers:
            self._last_number += 1
            consumer.number = self._last_number
            self.consumers[consumer.number] = consumer
            self.changed(consumer)
            if self.error:
                self.fail(consumer, self.error, now)

    def changed(self, consumer: Consumer) -> None:
        """Tells the host the options of a consumer again."""
        if consumer.number in self.consumers:
            self._changed.add(consumer)
            self._active.add(consumer)

    def drain(self, consumer: Consumer, cut_off: float) -> None:
        """Begins no more tasks of a consumer. Its functions may go on until `cut_off`."""
        consumer.cut_off = min(consumer.cut_off, cut_off)
        if consumer.is_draining:
            return
        consumer.is_draining = consumer.slots.is_closed = True
        self.changed(consumer)

        self._give_back_waiting(consumer)
        for run in consumer.slots.running():
            if not run.reason:
                consumer.tell(run, STOPPING)

    def fail(self, consumer: Consumer, error: Error, now: float) -> None:
        """Stops a consumer that can never work."""
        consumer.error = consumer.error or error
        self.drain(consumer, now + consumer.rules.drain_timeout)

    def begun(self, run: Run) -> None:
        """Notes that the function for a task with a time limit was called."""
        if self._is_unfinished(run):
            run.is_timed = True
            self._begun.append(run.number)

    def progressed(self, run: Run) -> None:
        """Notes that a run has new progress."""
        if self._is_unfinished(run):
            self._reports.add(run)

    def finished(self, run: Run, verdict: Verdict) -> None:
        """Notes how a run has ended, unless it was given up before."""
        consumer = self.consumers.get(run.handler)
        if not consumer:
            return
        self._active.add(consumer)
        if not self._is_unfinished(run):
            return

        verdict.run = run.number
        run.verdict = verdict
        consumer.unfinished -= 1
        self._verdicts.append(verdict)
        if run in self._reports:
            # Behind the outcome, the last report would come too late.
            self._report_at = 0.0

    # What the host does

    def replied(self, reply: pb.WorkReply, now: float) -> None:
        """Handles a message from the host."""
        if reply.begin or reply.confirmed:
            self._busy_at = now
        if reply.begin:
            self.given_at = now

        for begin in reply.begin:
            self._begin(begin)
        for stop in reply.stop:
            if stop.run in self.runs:
                self._stop(self.runs[stop.run], stop.reason)
        for number in reply.refused_acks:
            if number in self.runs:
                self.runs[number].is_ack_refused = True
        for number in reply.confirmed:
            self._forget(number, is_confirmed=True)
        for number in reply.lost:
            self._forget(number, is_confirmed=False)
        for ended in reply.ended:
            self._ended(ended, now)
        for warning in reply.warnings:
            log.warning("%s", warning)

    def disconnected(self) -> None:
        """Gives back the runs that have not begun, because we would not hear that they are cancelled."""
        for consumer in list(self._active):
            self._give_back_waiting(consumer)

    def refused(self, error: Error, now: float) -> None:
        """Stops all consumers, because no host takes this worker."""
        log.error("the worker ends: %s", error)
        self.error = error
        for consumer in self.consumers.values():
            self.fail(consumer, error, now)

    def _begin(self, begin: pb.WorkReply.Begin) -> None:
        run = Run(begin, self._announce)
        consumer = self.consumers.get(run.handler)
        if not consumer:
            # We need not keep this one: the next host gives back all that we do not name.
            self._verdicts.append(release(unstarted=True))
            self._verdicts[-1].run = run.number
            return

        self.runs[run.number] = run
        consumer.kept += 1
        consumer.unfinished += 1
        consumer.arrived.append(run)
        self._active.add(consumer)

    def _stop(self, run: Run, reason: pb.StopReason) -> None:
        consumer = self.consumers[run.handler]
        if run.verdict is None and consumer.withdraw(run):
            self.finished(run, release(unstarted=True))

        if reason == pb.STOP_REASON_ABANDONED:
            consumer.slots.abandon(run)
            consumer.abandon(run)
            self._active.add(consumer)
            self._forget(run.number, is_confirmed=False)
        elif run.verdict is None and reason != pb.STOP_REASON_PAUSED:
            run.stopped = reason
            consumer.tell(run, _REASONS.get(reason, LEASE_LOST))

    def _forget(self, number: int, is_confirmed: bool) -> None:
        self._leftover_acks.pop(number, None)
        run = self.runs.pop(number, None)
        if run:
            self._reports.discard(run)
            consumer = self.consumers[run.handler]
            consumer.count(run, is_confirmed)
            consumer.give_up_at = math.inf

    def _ended(self, ended: pb.WorkReply.Ended, now: float) -> None:
        if ended.handler in self._parting:
            consumer, _ = self._parting[ended.handler]
        elif ended.handler in self.consumers:
            consumer = self.consumers[ended.handler]
        else:
            return

        consumer.is_dismissed = True
        if ended.HasField("failure"):
            error = from_failure(ended.failure)
            log.error("a consumer ends: %s", error)
            self.fail(consumer, error, now)
        else:
            self.drain(consumer, now + consumer.rules.drain_timeout)

    # What to do

    def step(self, now: float, is_connected: bool) -> float:
        """Passes runs on, gives back those that wait too long, and ends consumers. Returns when to call it again."""
        timer = math.inf
        for consumer in list(self._active):
            if not consumer.slots.left and not consumer.unfinished:
                self.drain(consumer, math.inf)
            step = self._step_draining if consumer.is_draining else self._step_working
            timer = min(timer, step(consumer, now))

        # The last ones end in `close`, so that the program does not exit before its goodbye.
        for consumer, until in list(self._parting.values()) if self.consumers else ():
            if consumer.is_dismissed or until <= now or not is_connected:
                del self._parting[consumer.number]
                consumer.end()
            else:
                timer = min(timer, until)

        has_report_waiting = self._reports and now < self._report_at
        return min(timer, self._report_at) if has_report_waiting else timer

    def can_wait(self) -> bool:
        """Returns whether there are outcomes to send, but so many buffered runs that no slot would be idle soon."""
        unsent = len(self._verdicts)
        return unsent > 0 and all(consumer.slots.waiting() > unsent for consumer in self._active)

    def part_by(self, now: float) -> float:
        """Returns until when a consumer without runs waits for the host to end it."""
        return max(self._busy_at + PARTING_TIMEOUT, now + IDLE_PARTING_TIMEOUT)

    def leave_by(self, now: float) -> float:
        """Returns until when the worker waits for the host to end the stream after its goodbye."""
        return now + UPLOAD_TIMEOUT if self._leftover_acks else self.part_by(now)

    def close(self, error: Optional[Error] = None) -> None:
        """Ends all consumers."""
        for consumer in [*self.consumers.values(), *(consumer for consumer, _ in self._parting.values())]:
            consumer.error = consumer.error or error
            consumer.end()

    def _step_working(self, consumer: Consumer, now: float) -> float:
        slots = consumer.slots
        for run in slots.overdue(now):
            self.finished(run, release(unstarted=True))
        if consumer.arrived:
            slots.offer(consumer.arrived, now)
            consumer.arrived = []
        if slots.startable() > 0:
            consumer.wake()

        # In this order, because another thread may end a stall in between.
        timer = slots.timer()
        if slots.usable() != consumer.slots_told:
            self._changed.add(consumer)
        if timer == math.inf:
            self._active.discard(consumer)
        return timer

    def _step_draining(self, consumer: Consumer, now: float) -> float:
        self._give_back_waiting(consumer)
        if consumer.unfinished and now < consumer.cut_off:
            return consumer.cut_off
        if consumer.unfinished:
            self._cut_off(consumer)

        consumer.give_up_at = min(consumer.give_up_at, now + CONFIRM_TIMEOUT)
        may_be_confirmed = now < consumer.give_up_at and not self.error and not consumer.is_dismissed
        if consumer.kept and may_be_confirmed:
            return consumer.give_up_at
        if consumer.kept:
            self._give_up(consumer)

        del self.consumers[consumer.number]
        self._active.discard(consumer)
        self._parting[consumer.number] = (consumer, self.part_by(now))
        return math.inf

    def _cut_off(self, consumer: Consumer) -> None:
        log.warning("%d tasks did not finish in time and were released", consumer.unfinished)
        for run in self._runs_of(consumer):
            if run.verdict is None:
                consumer.abandon(run)
                self.finished(run, release())

    def _give_up(self, consumer: Consumer) -> None:
        for run in self._runs_of(consumer):
            del self.runs[run.number]
            if run.verdict is not None and run.verdict.HasField("ack"):
                self._leftover_acks[run.number] = run
            self._reports.discard(run)
            consumer.count(run, is_confirmed=None)
        if consumer.counts.unsettled:
            log.warning(
                "no host has confirmed the outcome of %d tasks, so they may run again", consumer.counts.unsettled
            )

    def _give_back_waiting(self, consumer: Consumer) -> None:
        for run in consumer.slots.withdraw_all() + consumer.arrived:
            self.finished(run, release(unstarted=True))
        consumer.arrived = []

    def _runs_of(self, consumer: Consumer) -> List[Run]:
        return [run for run in self.runs.values() if run.handler == consumer.number]

    def _is_unfinished(self, run: Run) -> bool:
        # The host may have given the number of an abandoned run to another one.
        return run.verdict is None and self.runs.get(run.number) is run

    # What to send

    def opening(self, now: float) -> Iterator[pb.WorkRequest]:
        """Yields the first requests of a new stream. The last host may have missed anything, so they repeat it all."""
        self._epoch += 1
        machine = socket.gethostname().encode(errors="replace")[:255].decode(errors="ignore")
        opening = pb.WorkRequest.Open(id=self._id, epoch=self._epoch, machine=machine, process=os.getpid())
        runs = [*self.runs.values(), *self._leftover_acks.values()]
        for run in runs:
            opening.runs.add(run=run.number, ticket=run.begin.ticket, stopped=run.stopped)

        self._changed = set(self.consumers.values())
        self._begun = [run.number for run in runs if run.is_timed]
        self._reports = {run for run in runs if run.progress}
        self._verdicts = [run.verdict for run in runs if run.verdict is not None]
        self._report_at = 0.0
        return self.requests(now, opening)

    def requests(self, now: float, opening: Optional[pb.WorkRequest.Open] = None) -> Iterator[pb.WorkRequest]:
        """Yields all that the host has not been told yet."""
        reports = self._take_reports(now)
        if not (opening or self._changed or self._begun or reports or self._verdicts):
            return

        handlers = [consumer.handler() for consumer in self._changed if not consumer.is_dismissed]
        request = pb.WorkRequest(open=opening, handlers=handlers, begun=self._begun)
        parts: Dict[str, List[Any]] = {"progress": reports, "finished": self._verdicts}
        self._changed, self._begun, self._verdicts = set(), [], []

        size, is_first = 0, opening is not None
        for field, messages in parts.items():
            for message in messages:
                more = message.ByteSize()
                if size >= REQUEST_BYTES_MAX or (is_first and size + more > FIRST_REQUEST_BYTES_MAX):
                    yield request
                    request, size, is_first = pb.WorkRequest(), 0, False
                getattr(request, field).append(message)
                size += more
        yield request

    def _take_reports(self, now: float) -> List[pb.WorkRequest.Progress]:
        reports: List[pb.WorkRequest.Progress] = []
        if self._reports and self._report_at <= now:
            self._report_at = now + REPORT_EVERY
            while self._reports:
                # In this order, so that a report which comes in between is announced again.
                run = self._reports.pop()
                run.is_announced = False
                reports.append(pb.WorkRequest.Progress(run=run.number, text=cut(run.progress)))
        return reports
