"""What a consumer does next, without threads and without the network.

A `Pool` has one function, a number of places, and a `Lane` for each of its queues. It is told what has happened: an
answer came, a stream ended, a function returned. Then `step` does what follows: it begins tasks, gives tasks back and
asks for new ones. The drivers in `_driving` run it, one with a thread and one with asyncio. ADR-0032 has the reasons.

    delivered ──► ready ──────────────────────► running ──► settled
        │           ▲  └──► claimed (`_care`) ──┘  ▲
        ├─► twin ───┘          ▲                   │ A twin is a second delivery of a task that still runs here.
        └─► isolated ──────────┘                   │ It waits for the result of the first one.

**How many tasks to ask for.** As many as there are free places, and as many more as the pool begins in 50 ms. Credit
cannot be taken back, and we do not know which queue will have the next task. So a lane whose queue seems to be empty
(*dry*) gets credit for all free places and reserves none. The lanes whose queues have tasks (*wet*) share the places by
order and weight. If too many tasks come, they are given back after 200 ms.

Invariants:
- No task begins after it has waited for 200 ms, or after we have heard that its lease is over or its queue is paused.
- Once a function has begun, its result settles the task, unless the lease has ended. The task is only given back if the
  function says so, or still runs at the end of the drain timeout.
"""

from __future__ import annotations

import dataclasses
import logging
import math
from dataclasses import dataclass
from typing import Dict, List, NamedTuple, Optional, Protocol, Set, Tuple, Union

from z4._attempt import LEASE_LOST, STOPPING, TIME_LIMIT, Attempt
from z4._calls import Call, Method, Steps, attempts, look_around
from z4._care import Mark, Process
from z4._endpoints import Endpoints
from z4._lane import Counts, Held, Lane, Stream
from z4._rules import HOLD_MAX, Rules, Source, Turns
from z4._verdicts import release
from z4.errors import Denied, Error, FixRequest
from z4.tasks import Task
from z4.v1 import tasks_pb2 as pb

log = logging.getLogger("z4")

AHEAD = 0.05
"""Beyond its free places, a pool asks for the tasks that it begins in so many seconds."""
WAIT_MAX = 0.2
"""A task that has waited so many seconds for a place is given back."""
DRY_AFTER = 0.05
"""If credit is unanswered for so many seconds, the queue seems to be empty."""
GRACE = 5.0
"""How many seconds a function keeps its place after its time limit."""
FIND_EVERY = 2.0
"""How often we ask which queues match a pattern, in seconds."""
SQUEEZE = 1.0
"""If a function could not be started, we wait so many seconds before we try more at a time."""
SLEEP_MAX = 2.0

LIST_QUEUES = Method("/z4.v1.Tasks/ListQueues", pb.ListQueuesResponse)


class Replied(NamedTuple):
    """An answer came."""

    stream: Stream
    reply: pb.PullReply


class Ended(NamedTuple):
    """A stream has ended."""

    stream: Stream
    error: Optional[Error]


class Finished(NamedTuple):
    """A function has ended. `verdict` is a settlement without id and token."""

    task: Task
    verdict: pb.Settlement
    #: Why this function must get no more tasks.
    error: Optional[Error] = None


@dataclass(frozen=True)
class Progressed:
    """A function has a progress report."""

    attempt: Attempt


@dataclass(frozen=True)
class Found:
    """These queues match the patterns, or this is why we do not know."""

    queues: Union[Set[str], Error]


@dataclass(frozen=True)
class Change:
    """The pool should have other queues, or another number of places."""

    sources: Optional[Tuple[Source, ...]] = None
    concurrency: Optional[int] = None


@dataclass(frozen=True)
class Stop:
    """The pool should leave. With `at_once`, it does not wait for running functions."""

    at_once: bool = False


Event = Union[Replied, Ended, Finished, Progressed, Found, Change, Stop, None]
"""None only asks for a step."""


class Host(Protocol):
    """What a pool needs from its driver. None of these functions waits."""

    def post(self, event: Event) -> None:
        """Gives the pool an event later. Any thread may call this."""

    def connect(self, address: str, first: pb.PullRequest) -> Stream:
        """Opens a stream."""

    def call(self, steps: Steps[Event]) -> bool:
        """Makes calls in the background, and posts the result. Returns whether that could be started."""

    def start(self, task: Task) -> bool:
        """Starts the function, and posts `Finished` at its end. Returns whether that was possible."""

    def tell(self, task: Task, reason: str) -> None:
        """Notes that a function should stop."""

    def abandon(self, task: Task) -> bool:
        """Gives a function up. Returns whether its place is free now."""


class _Run:
    """A task whose function runs."""

    #: A second delivery of the task, which waits for this run.
    twin: Optional[Held] = None

    def __init__(self, held: Held, task: Task, now: float) -> None:
        self.held = held
        self.task = task
        self.began = now


class Pool:
    """The state of one consumer. `step` must be called after each event, and when the time that it returns is over."""

    def __init__(self, rules: Rules, endpoints: Endpoints, host: Host, process: Process) -> None:
        self.rules = rules
        self.endpoints = endpoints
        self.counts = Counts()
        #: Why this consumer can never work.
        self.error: Optional[Error] = None
        self._host = host
        self._process = process
        self._hold_ratio = rules.hold / max(rules.concurrency, 1)
        #: How many more tasks may begin.
        self._left = rules.total if rules.total is not None else 1 << 62
        self._lanes: List[Lane] = []
        self._begin_turns: Turns[Lane] = Turns()
        self._credit_turns: Turns[Lane] = Turns()
        self._runs: Dict[Attempt, _Run] = {}
        #: The latest run of each task id.
        self._latest: Dict[str, _Run] = {}
        #: When the runs that have reached their time limit lose their places.
        self._overdue: Dict[_Run, float] = {}
        #: The task that waits for the answer to `alone`, and the suspect that waits until nothing else runs.
        self._claimed: Optional[Held] = None
        self._isolated: Optional[Held] = None
        #: How many seconds a task keeps its place. It rises at once and falls slowly.
        self._duration: Optional[float] = None
        self._squeezed_to, self._squeezed_until = 0, 0.0
        self._found: Set[str] = set()
        #: Queues that match a pattern, and that the user may not consume.
        self._denied: Set[str] = set()
        self._find_at = 0.0
        self._step_at = math.inf
        #: When it leaves: when running functions are abandoned, and when all is given up.
        self._cut_off = self._give_up = math.inf
        self._is_leaving = False
        self._choose_lanes(0.0)

    @property
    def is_full(self) -> bool:
        """Whether all places are taken."""
        return len(self._runs) >= self.rules.concurrency

    # What has happened

    def take(self, event: Event, now: float) -> None:
        """Handles an event."""
        if isinstance(event, Finished):
            self._finished(event, now)
        elif isinstance(event, (Replied, Ended)):
            self._wake_up(now)
            # None has the stream if we have given it up.
            for lane in [lane for lane in self._lanes if lane.link and lane.link.stream is event.stream]:
                if isinstance(event, Replied):
                    lane.replied(event.reply, now)
                else:
                    lane.ended(event.error, now)
        elif isinstance(event, Progressed):
            run = self._runs.get(event.attempt)
            if run:
                held = run.twin or run.held
                held.lane.report(held, event.attempt)
        elif isinstance(event, Found):
            self._have_found(event.queues, now)
        elif isinstance(event, Change):
            self._change(event, now)
        elif isinstance(event, Stop):
            self._leave(now, 0.0 if event.at_once else self.rules.drain_timeout)

    def connect(self, address: str, first: pb.PullRequest) -> Stream:
        """Opens a stream for a lane."""
        return self._host.connect(address, first)

    def delivered(self, held: Held) -> None:
        """Takes a task from a lane."""
        run = self._latest.get(held.id)
        if run and run.held.over in ("", LEASE_LOST):
            # The server has given the task out again, so the earlier leases are over, even if we have not heard of it.
            for earlier in (run.held, run.twin):
                if earlier:
                    earlier.lane.revoke(earlier.token, LEASE_LOST, held.since)
            run.twin = held
        else:
            self._line_up(held, held.since)

    def revoked(self, held: Held, now: float) -> None:
        """Drops a task that waits, or tells the function."""
        with self._process.lock:
            self._process.unmark(held)
        run = next((run for run in self._runs.values() if held is run.held or held is run.twin), None)
        if not run or held is run.twin:
            self.counts.lost += 1
        if not run:
            self._withdraw(held, now)
            return
        if held is run.twin:
            run.twin, run.held.over = None, held.over
        if held.over == TIME_LIMIT:
            self._overdue[run] = now + GRACE
        self._tell(run, held.over)

    def paused(self, lane: Lane, now: float) -> None:
        """Gives back the tasks of a lane that have not begun."""
        for held in (*lane.ready, self._claimed, self._isolated):
            if held and held.lane is lane:
                self._give_back(held, now)

    def answered(self, held: Held, alone: bool) -> None:
        """Notes what the server believes now."""
        if held in self._process.marks:
            with self._process.lock:
                if not alone:
                    self._process.unmark(held)
                elif held in self._process.marks:
                    self._process.marks[held].is_confirmed = True

    def refused(self, lane: Lane, error: Error, now: float) -> None:
        """Ends the pool, unless only one of the queues of a pattern is forbidden."""
        if isinstance(error, Denied) and lane.source.prefix is not None:
            log.warning("queue %s matches %s, but is left out: %s", lane.queue, lane.source.name, error)
            self._denied.add(lane.queue)
            self._choose_lanes(now)
        else:
            self._fail(lane.queue, error, now)

    def _finished(self, event: Finished, now: float) -> None:
        run = self._runs.get(event.task._attempt)
        if run:
            took = now - run.began
            self._duration = max(took, 0.9 * (self._duration or 0.0) + 0.1 * took)
            self._end(run, event.verdict, now)
        if event.error:
            self.error = self.error or event.error
            self._leave(now, self.rules.drain_timeout)

    def _end(self, run: _Run, verdict: pb.Settlement, now: float) -> None:
        """Frees the place of a run, and settles its task if the server still wants to know."""
        held, twin = run.held, run.twin
        del self._runs[run.task._attempt]
        if self._latest.get(held.id) is run:
            del self._latest[held.id]
        self._overdue.pop(run, None)
        held.lane.running -= 1
        with self._process.lock:
            self._process.ended(held, True, now)
        if not held.over or (held.over == LEASE_LOST and not twin and verdict.HasField("ack")):
            held.lane.settle(held, verdict)
            return
        self.counts.lost += 1
        if twin and verdict.HasField("ack") and twin.leased.payload == held.leased.payload:
            twin.lane.settle(twin, verdict)
        elif twin:
            self._line_up(twin, now)

    def _line_up(self, held: Held, now: float) -> None:
        held.since = now
        if held.lane.is_leaving:
            held.lane.settle(held, release(unstarted=True))
        elif held.leased.care != pb.CARE_ISOLATE:
            held.lane.ready.append(held)
        else:
            with self._process.lock:
                if self._process.isolated or not self._left or not self.rules.concurrency:
                    held.lane.settle(held, release(unstarted=True))
                else:
                    self._process.isolated = self._isolated = held

    def _withdraw(self, held: Held, now: float) -> None:
        """Forgets a task that has not begun."""
        if held is not self._claimed and held is not self._isolated:
            held.lane.ready.remove(held)
            return
        with self._process.lock:
            self._process.ended(held, held is self._claimed, now)
        if held is self._claimed:
            self._claimed = None
        else:
            self._isolated = None

    def _give_back(self, held: Held, now: float) -> None:
        self._withdraw(held, now)
        held.lane.settle(held, release(unstarted=True))

    def _tell(self, run: _Run, reason: str) -> None:
        if run.task._attempt.reason != reason:
            run.task._attempt.stop(reason)
            self._host.tell(run.task, reason)

    def _have_found(self, queues: Union[Set[str], Error], now: float) -> None:
        self._find_at = now + FIND_EVERY
        if isinstance(queues, FixRequest):
            self._fail(", ".join(source.name for source in self.rules.sources), queues, now)
        elif isinstance(queues, Error):
            log.debug("the consumer cannot list its queues and tries again: %s", queues)
        else:
            self._found = queues
            self._denied &= queues
            self._choose_lanes(now)

    def _change(self, change: Change, now: float) -> None:
        if change.concurrency is not None:
            places = min(max(change.concurrency, 0), HOLD_MAX)
            hold = min(max(round(places * self._hold_ratio), places), HOLD_MAX)
            self.rules = dataclasses.replace(self.rules, concurrency=places, hold=hold)
            if not places and self._isolated:
                self._give_back(self._isolated, now)
        if change.sources is not None:
            self.rules = dataclasses.replace(self.rules, sources=change.sources)
            self._choose_lanes(now)

    def _choose_lanes(self, now: float) -> None:
        wanted = {} if self._is_leaving else self.rules.queues(sorted(self._found - self._denied))
        for lane in [lane for lane in self._lanes if not lane.is_leaving]:
            if lane.queue in wanted:
                lane.source = wanted.pop(lane.queue)
            else:
                lane.is_leaving = True
                self.paused(lane, now)
        self._lanes += [Lane(self, queue, source) for queue, source in wanted.items()]

    def _fail(self, what: str, error: Error, now: float) -> None:
        if not self.error:
            log.error("the consumer of queue %s ends: %s", what, error)
        self.error = error
        self._leave(now, self.rules.drain_timeout)

    def _leave(self, now: float, drain_timeout: float) -> None:
        self._cut_off = min(self._cut_off, now + drain_timeout)
        self._give_up = self._cut_off + 2 * self.rules.timeout
        self._is_leaving = True
        self._choose_lanes(now)
        for run in self._runs.values():
            if not run.held.over:
                self._tell(run, STOPPING)

    # What to do

    def step(self, now: float) -> Optional[float]:
        """Does all that can be done now. Returns after how many seconds it must be called again, or None at the end."""
        if not self._left and not self._runs and not self._is_leaving:
            self._leave(now, self.rules.drain_timeout)
        self._wake_up(now)
        for lane in self._lanes:
            while lane.ready and (lane.ready[0].since + WAIT_MAX <= now or not self._left):
                self._duration = None
                self._give_back(lane.ready[0], now)
        if self._claimed and not self._claimed.lane.link:
            self._give_back(self._claimed, now)
        self._abandon(now)
        with self._process.lock:
            chosen = self._choose(now)
        for held in chosen:
            self._start(held, now)
        self._take_marks_back()
        for lane in self._lanes:
            lane.step(now)
        self._ask(now)
        self._look(now)
        for lane in [lane for lane in self._lanes if lane.is_over(now) or self._give_up <= now]:
            lane.close()
            self._lanes.remove(lane)
            self._begin_turns.forget(lane)
            self._credit_turns.forget(lane)
        if self._is_leaving and not self._lanes:
            return None
        self._step_at = max(now, self._timer(now))
        return self._step_at - now

    def close(self, now: float) -> None:
        """Gives everything up without a word to the server, so that the other pools of the process can go on."""
        self._leave(now, 0.0)
        self._abandon(now)
        for lane in self._lanes:
            lane.close()
        self._lanes.clear()

    def _wake_up(self, now: float) -> None:
        """Notices that our process has stood still, as when a function holds the GIL or blocks the event loop."""
        if now > self._step_at + WAIT_MAX:
            self._step_at = math.inf
            for lane in self._lanes:
                lane.overslept(now)

    def _abandon(self, now: float) -> None:
        for run in [run for run, at in self._overdue.items() if at <= now]:
            del self._overdue[run]
            if self._host.abandon(run.task):
                log.warning("task %s still runs %g s after its time limit, and has lost its place", run.held.id, GRACE)
                self._end(run, release(), now)
        if self._cut_off <= now and self._runs:
            log.warning("%d tasks did not end in time and were given back", len(self._runs))
            for run in list(self._runs.values()):
                self._host.abandon(run.task)
                self._end(run, release(), now)

    def _places(self, now: float) -> int:
        places = self.rules.concurrency
        return min(places, self._squeezed_to) if now < self._squeezed_until else places

    def _choose(self, now: float) -> List[Held]:
        """Returns the tasks that begin now. They count as running in the process."""
        process, claimed = self._process, self._claimed
        if claimed:
            mark = process.marks.get(claimed)
            if (mark and not mark.is_confirmed) or not process.is_clear(now, but=claimed):
                process.wait(self._wake)
                return []
            self._claimed = None
            if any(lane.ready for lane in self._lanes):
                self._wake()
            return [claimed]
        free = min(self._places(now) - len(self._runs), self._left)
        if process.isolated:
            process.wait(self._wake)
            if self._isolated and free > 0 and not process.running and self._isolated.lane.link:
                self._claim(self._isolated)
                self._isolated = None
            return []
        return self._choose_ready(free, now)

    def _choose_ready(self, free: int, now: float) -> List[Held]:
        process = self._process
        lanes = [lane for lane in self._lanes if lane.ready]
        count = min(free, sum(len(lane.ready) for lane in lanes))
        if count <= 0:
            return []
        if count == 1 and not process.running:
            lane = self._begin_turns.next(lanes)
            if lane.ready[0].leased.care == pb.CARE_CONFIRM:
                self._claim(lane.ready.popleft())
                return []
            lanes = [lane]
        if process.marks and not process.is_clear(now):
            process.wait(self._wake)
            return []
        chosen: List[Held] = []
        for _ in range(count):
            lane = self._begin_turns.next(lanes)
            chosen.append(lane.ready.popleft())
            if not lane.ready:
                lanes.remove(lane)
        process.running += count
        return chosen

    def _claim(self, held: Held) -> None:
        self._claimed = held
        self._process.running += 1
        self._process.marks[held] = Mark(self._wake)
        held.lane.say_alone(held, True)

    def _take_marks_back(self) -> None:
        """Takes `alone` back if another task wants to begin, or if we leave: a kill is then not the task's fault."""
        if not self._process.marks:
            return
        with self._process.lock:
            for held, mark in self._process.marks.items():
                is_wanted = not mark.is_unwanted and not self._is_leaving
                if held.lane in self._lanes and held is not self._claimed and not is_wanted and not mark.is_taken_back:
                    mark.is_taken_back = True
                    held.lane.say_alone(held, False)

    def _start(self, held: Held, now: float) -> None:
        attempt = Attempt(self._announce)
        run = _Run(held, Task.from_pb(held.leased, held.lane.queue, attempt), now)
        self._runs[attempt] = self._latest[held.id] = run
        held.lane.running += 1
        if self._host.start(run.task):
            self._left -= 1
        else:
            self._end(run, release(unstarted=True), now)
            self._squeezed_to, self._squeezed_until = len(self._runs), now + SQUEEZE

    def _ask(self, now: float) -> None:
        """Asks for new tasks. That comes behind the settlements of the old ones, never before them."""
        lanes = [lane for lane in self._lanes if lane.takes_credit(now)]
        if not lanes:
            return
        if self._process.isolated:
            with self._process.lock:
                if self._process.isolated:
                    self._process.wait(self._wake)
                    return
        capacity = self._places(now)
        if self._duration is not None:
            capacity += min(self.rules.hold - capacity, int(capacity * AHEAD / max(self._duration, 1e-6)))
        waiting = sum(len(lane.ready) for lane in self._lanes) + bool(self._claimed)
        ending = sum(lane.ending for lane in lanes)
        free = min(capacity - len(self._runs) - ending, self._left) - waiting
        wet = [lane for lane in lanes if now < lane.wet_until(DRY_AFTER)] if len(lanes) > 1 else []
        shares = dict.fromkeys(wet, 0)
        for _ in range(free - sum(lane.credit for lane in wet) if wet else 0):
            shares[self._credit_turns.next(wet)] += 1
        # A lane waits while one of a better rank has tasks, or is new and has not shown yet whether it has any.
        ahead = [*wet, *(lane for lane in self._lanes if now < lane.new_until)]
        best = min((lane.source.rank for lane in ahead), default=math.inf)
        for lane in lanes:
            lane.ask(shares.get(lane, free - lane.credit if lane.source.rank <= best else 0), now)

    def _look(self, now: float) -> None:
        """Asks the cluster for its hosts, and for the queues that match our patterns, if it is time."""
        link = self._lanes[0].link if self._lanes else None
        if link and link.opened and self.endpoints.look_around():
            self._host.call(look_around(self.endpoints, link.address))
        if self._find_at <= now and not self._is_leaving:
            prefixes = [source.prefix for source in self.rules.sources if source.prefix is not None]
            is_asking = prefixes and self._host.call(_find(self.endpoints, prefixes, self.rules.timeout))
            self._find_at = math.inf if is_asking else now + FIND_EVERY

    def _timer(self, now: float) -> float:
        times = [now + SLEEP_MAX, self._give_up, *self._overdue.values()]
        if self._runs:
            times += [self._cut_off, now + WAIT_MAX]  # The latter is for `_wake_up`.
        later = [self._find_at, self._squeezed_until]
        for lane in self._lanes:
            times.append(lane.timer(now))
            if lane.ready:
                times.append(lane.ready[0].since + WAIT_MAX)
            if len(self._lanes) > 1:
                later += [lane.wet_until(DRY_AFTER), lane.new_until]
        return min(times + [time for time in later if time > now])

    def _wake(self) -> None:
        self._host.post(None)

    def _announce(self, attempt: Attempt) -> None:
        self._host.post(Progressed(attempt))


def _find(endpoints: Endpoints, prefixes: List[str], timeout: float) -> Steps[Event]:
    """Lists the queues whose names begin with one of the prefixes."""
    queues: Set[str] = set()
    try:
        for prefix in prefixes:
            request = pb.ListQueuesRequest(prefix=prefix, page_size=1000)
            while True:
                page = yield from attempts(endpoints, Call(LIST_QUEUES, request, lambda reply: reply), timeout)
                queues.update(queue.name for queue in page.queues)
                request.page_token = page.next_page_token
                if not request.page_token:
                    break
    except Error as error:
        return Found(error)
    return Found(queues)
