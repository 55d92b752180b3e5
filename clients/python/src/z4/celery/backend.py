"""The result backend: states, results and chords in z4's key-value store.

    NAMESPACE/results/TASK_ID         the state and the result of a task
    NAMESPACE/groups/GROUP_ID         a saved `GroupResult`
    NAMESPACE/chords/GROUP_ID/…       a chord that is under way: `size`, `added`, `count`, `header` and `parts/TASK_ID`

Whoever waits for results reads their keys, and then watches those that are not ready, from the revision of that read.

Each member of a chord stores its result as a part. In the same transaction it writes `count`, so the version of that
key is the number of parts. A member that runs twice is counted once. The member that completes the count sends the
callback, and then deletes the chord. If it dies in between, it runs again and still finds that it was the last one.
Celery does not repeat a task whose success is stored, so we hide that success from workers until the callback is sent.

A chord that has failed stays until it expires. If its dead members are redriven, each success replaces its part, and
the last of them sends the callback after all. If the broker refuses the callback, the last member is made dead.

Celery reads and writes one key at a time. We save such calls without its private methods: while it runs, `get` answers
from `_known`, and `set` may write to `_unsent`, or spares the states in `_final`.
"""

from __future__ import annotations

import logging
import math
import queue
import time
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Callable, Collection, Dict, Iterable, Iterator, List, Optional, Tuple

from celery import canvas, states
from celery.backends.base import KeyValueStoreBackend
from celery.exceptions import BackendStoreError, ChordError
from celery.exceptions import TimeoutError as ResultTimeout
from celery.result import GroupResult, ResultSet, allow_join_result, result_from_tuple
from kombu.exceptions import OperationalError
from kombu.utils.encoding import ensure_bytes

from z4 import wire_pb2 as wire
from z4._target import SCHEME
from z4.celery import _process as process
from z4.celery._store import Change, Leases, Missed, Store, Watch, absent, below, connect, namespace, put, split_token
from z4.errors import CheckFirst, Error, TryAgain

log = logging.getLogger("z4")

RESULT_BYTES_MAX = 7 << 20
"""A little less than the 8 MiB that the server takes."""
WATCHED_MAX = 100
"""Whoever waits for more results watches all of them, and picks its own. Each watched key costs the server a search."""
CHORD_TTL = 30 * 24 * 3600.0
"""When an unfinished chord is given up. It is longer than for results, because members may have long countdowns."""
SMALL_RESULT_MAX = 64 << 10
"""A result of up to so many bytes shares the transaction of its part of a chord."""

Meta = Dict[str, Any]
"""The state of a task, with its result."""

_known: ContextVar[Dict[bytes, Optional[bytes]]] = ContextVar("known")
_final: ContextVar[Collection[str]] = ContextVar("final", default=())
_unsent: ContextVar[Optional[Dict[bytes, bytes]]] = ContextVar("unsent", default=None)


class CallbackRefused(Exception):
    """The last member of a chord has succeeded, but could not send the callback."""


class Backend(KeyValueStoreBackend):  # type: ignore[misc]
    """Stores the results of Celery in z4. The guide lists its `result_backend_transport_options`."""

    supports_autoexpire = True
    supports_native_join = True

    def __init__(self, app: Any, url: Optional[str] = None, **options: Any) -> None:
        self._options = app.conf.result_backend_transport_options or {}
        prefix = namespace(self._options)
        self.task_keyprefix, self.group_keyprefix = f"{prefix}results/", f"{prefix}groups/"
        self.chord_keyprefix = f"{prefix}chords/"
        super().__init__(app=app, url=url or SCHEME, **options)
        self._store: Store = connect(self.url, None, self._options)
        chord_ttl = app.conf.get("result_chord_expires")
        self._chord_ttl = max(self.expires or 0, CHORD_TTL) if chord_ttl is None else self.prepare_expires(chord_ttl)

    def __reduce__(self, args: Tuple[Any, ...] = (), kwargs: Optional[Dict[str, Any]] = None) -> Any:
        return super().__reduce__(args, {**(kwargs or {}), "url": self.url, "expires": self.expires})

    def as_uri(self, include_password: bool = False) -> str:
        """Returns the URL for logs."""
        url, token = split_token(self.url)
        return str(self.url) if include_password or not token else f"{SCHEME}**@{url[len(SCHEME) :]}"

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        """Says after which errors `result_backend_always_retry` tries again."""
        return isinstance(exc, (TryAgain, CheckFirst))

    # Keys

    def get(self, key: bytes) -> Optional[bytes]:
        """Returns the value of a key."""
        known = _known.get({})
        if key in known:
            return known[key]

        value = self._store.get(ensure_bytes(key))
        # Outside a task, a worker reads a result to decide whether an interrupted task has to run again.
        is_checking = process.worker and not process.runs_task() and ensure_bytes(key).startswith(self.task_keyprefix)
        return None if value and is_checking and self._holds_up_chord(self.decode(value)) else value

    def mget(self, keys: Iterable[bytes]) -> List[Optional[bytes]]:
        """Returns the value of each key, as the backend for Redis does."""
        wanted = [ensure_bytes(key) for key in keys]
        return list(map(self._store.read_many(wanted)[0].get, wanted))

    def set(self, key: bytes, value: Any) -> None:
        """Stores a value until `result_expires` is over."""
        data, unsent, final = _checked(value), _unsent.get(), _final.get()
        if final:
            self._store.put_unless(key, data, self.expires, lambda old: self.decode(old)["status"] in final)
        elif unsent is not None and len(data) <= SMALL_RESULT_MAX:
            unsent[key] = data
        else:
            self._store.put(ensure_bytes(key), data, self.expires)

    def delete(self, key: bytes) -> None:
        """Deletes a key."""
        self._store.delete((ensure_bytes(key), b""))

    def store_result(self, task_id: str, result: Any, state: str, *arguments: Any, **options: Any) -> Any:
        """Stores the state of a task."""
        # Celery reads the key first, so that no other state replaces a success. But the next try can end between that
        # read and the write of RETRY, which would then stay for ever. So `set` does both in one step.
        final = {states.SUCCESS: (), states.RETRY: states.READY_STATES}.get(state, (states.SUCCESS,))
        with _setting(_known, {self.get_key_for_task(task_id): None}), _setting(_final, final):
            return super().store_result(task_id, result, state, *arguments, **options)

    def mark_as_done(self, task_id: str, result: Any, request: Any = None, *arguments: Any, **options: Any) -> Any:
        """Stores the result of a task, and counts it for its chord."""
        unsent: Dict[bytes, bytes] = {}
        with _setting(_unsent, unsent if request and request.chord else None):
            super().mark_as_done(task_id, result, request, *arguments, **options)
        for key, value in unsent.items():
            self.set(key, value)

    # Waiting

    def wait_for_pending(
        self, result: Any, callback: Any = None, propagate: bool = True, on_interval: Any = None, **options: Any
    ) -> Any:
        """Waits for the result of one task. This is `AsyncResult.get`."""
        earlier = dict.fromkeys(map(self.get_key_for_task, _ids(result.parent) if propagate else ()))

        def check_earlier() -> None:
            # In `on_interval`, Celery raises the exception of an earlier step. It reads each one that was not ready.
            with suppress(TryAgain):
                unready = [key for key, value in earlier.items() if not value or not self._is_ready(value)]
                earlier.update(self._store.read_many(unready, until=0)[0])
            with _setting(_known, earlier):
                on_interval()

        for _, meta in self._ready([result], on_interval=on_interval and check_earlier, **options):
            if on_interval and meta["status"] in states.PROPAGATE_STATES:
                check_earlier()
        return result.maybe_throw(propagate=propagate, callback=callback)

    def iter_native(self, result: Any, **options: Any) -> Iterator[Tuple[str, Any]]:
        """Yields the results of a group as they become ready. For a group within it, it yields the members."""
        members = list(result.results)
        yield from ((each.id, each.results) for each in members if isinstance(each, ResultSet))
        yield from self._ready([each for each in members if not isinstance(each, ResultSet)], **options)

    def get_many(self, task_ids: Iterable[str], *arguments: Any, **options: Any) -> Iterator[Tuple[str, Meta]]:
        """Yields the results of tasks as they become ready."""
        return self._ready([self.app.AsyncResult(id, backend=self) for id in task_ids], *arguments, **options)

    def _ready(
        self,
        results: Iterable[Any],
        timeout: Optional[float] = None,
        interval: Optional[float] = 0.5,
        *,
        on_message: Optional[Callable[[Meta], None]] = None,
        on_interval: Optional[Callable[[], None]] = None,
        **_: Any,
    ) -> Iterator[Tuple[str, Meta]]:
        """Fills in each `AsyncResult` when it is ready, and yields it. `on_message` also gets the earlier states."""
        waiting = {self.get_key_for_task(result.id): result for result in results}
        for key, value in self._values(waiting, timeout, interval or 0.5, on_interval):
            meta = self.decode_result(value)
            if on_message:
                on_message(meta)
            if meta["status"] in states.READY_STATES:
                result = waiting.pop(key)
                with _setting(_known, {key: value}):
                    result.ready()
                yield result.id, meta

    def _is_ready(self, value: bytes) -> bool:
        return self.decode(value)["status"] in states.READY_STATES

    def _values(
        self,
        keys: Dict[bytes, Any],
        timeout: Optional[float],
        interval: float,
        on_interval: Optional[Callable[[], None]],
    ) -> Iterator[Tuple[bytes, bytes]]:
        """Yields the present and the future values of keys, until the caller has removed all from `keys`."""
        until = time.monotonic() + (math.inf if timeout is None else timeout)
        tick = time.monotonic() + interval

        def read() -> Tuple[Dict[bytes, bytes], int]:
            try:
                return self._store.read_many(list(keys), until)
            except TryAgain as error:
                raise ResultTimeout(f"The operation timed out: {error}") from error

        found, revision = read()
        yield from found.items()
        if not keys:
            return
        changes: queue.Queue[Change] = queue.Queue()
        spans = [(key, b"") for key in keys] if len(keys) <= WATCHED_MAX else [below(ensure_bytes(self.task_keyprefix))]
        watch = Watch(self._store, spans, revision, changes.put)
        try:
            while keys:
                now = time.monotonic()
                if now >= min(tick, until):
                    tick = now + interval
                    if on_interval:
                        on_interval()
                if now >= until:
                    raise ResultTimeout("The operation timed out.")
                try:
                    change = changes.get(timeout=min(tick, until) - now)
                except queue.Empty:
                    continue
                if isinstance(change, Error):
                    raise change
                if isinstance(change, Missed):
                    yield from read()[0].items()
                elif change.key in keys:
                    yield change.key, change.value
        finally:
            watch.stop()

    # Chords

    def apply_chord(self, header_result_args: Tuple[Any, Any], body: Any, **_: Any) -> None:
        """Stores the shape of a header that contains groups. Otherwise the parts say enough."""
        # Anything but a list comes from a generator, which must not be used up here.
        if type(header_result_args[1]) in (list, tuple):
            header = self.app.GroupResult(*header_result_args)
            if any(isinstance(member, GroupResult) for member in header.results):
                self._store.put(
                    self._chord_key(header.id, "header"), _checked(self.encode(header.as_tuple())), self._chord_ttl
                )

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        """Stores how many members a chord has. Celery calls this before it sends the last one."""
        self._store.put(self._chord_key(group_id, "size"), b"%d" % chord_size, self._chord_ttl)

    def add_to_chord(self, group_id: str, result: Any) -> None:
        """Makes a chord wait for one more task."""
        self._store.put(self._chord_key(group_id, f"added/{result.id}"), b"", self._chord_ttl)

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        """Counts a member that has ended. After the last one, sends the callback or reports the error."""
        group = request.group
        if not group or not request.id or isinstance(result, CallbackRefused):
            return
        part = _checked(self.encode([request.group_index, request.id, state, self.encode_result(result, state)]))
        earlier, is_last = self._add_part(group, request.id, part)
        is_repair = state == states.SUCCESS and earlier is not None and self._needs_repair(earlier)
        if is_repair:
            is_last = self._repair_part(group, request.id, part)
        if not is_last:
            return

        callback = canvas.maybe_signature(request.chord, app=self.app)
        with _setting(_unsent, None):
            try:
                self._call_back(group, request.id, callback, is_repair)
            except ChordError as error:
                log.exception("chord %s has failed: %r", group, error)
                self.chord_error_from_stack(_without_revoke(callback), error)
                if state == states.SUCCESS and isinstance(error.__context__, (OperationalError, TryAgain, CheckFirst)):
                    raise CallbackRefused(f"redrive this task to continue its chord: {error}") from None

    def _holds_up_chord(self, meta: Meta) -> bool:
        """Returns whether a member has succeeded, but has not stored its part or not sent the callback."""
        if meta["status"] != states.SUCCESS or not meta.get("group_id"):
            return False

        group = meta["group_id"]
        read = wire.RequestOp(request_range=wire.RangeRequest(key=self._chord_key(group, f"parts/{meta['task_id']}")))
        reply = self._store.transact(lambda _: wire.TxnRequest(success=[read, *self._counters(group)]))
        parts, _count, sizes, _added = (each.response_range.kvs for each in reply.responses)
        if not parts:
            return bool(sizes)
        completed_at = _completed_at(reply)
        return completed_at is not None and completed_at <= parts[0].mod_revision

    def _add_part(self, group: str, task_id: str, value: bytes) -> Tuple[Optional[wire.KeyValue], bool]:
        """Stores a part, unless there is an earlier one. Returns that, and whether it has completed the chord."""
        part, count = self._chord_key(group, f"parts/{task_id}"), self._chord_key(group, "count")
        unsent = _unsent.get() or {}

        def request(lease: Leases) -> wire.TxnRequest:
            always = [*(put(*pair, lease(self.expires)) for pair in unsent.items()), *self._counters(group)]
            return wire.TxnRequest(
                compare=[absent(part)],
                success=[put(part, value, lease(self._chord_ttl)), put(count, b"", lease(self._chord_ttl)), *always],
                failure=[wire.RequestOp(request_range=wire.RangeRequest(key=part)), *always],
            )

        reply = self._store.transact(request)
        unsent.clear()
        if reply.succeeded:
            return None, _completed_at(reply) is not None
        earlier = reply.responses[0].response_range.kvs[0]
        return earlier, _completed_at(reply) == earlier.create_revision

    def _needs_repair(self, part: wire.KeyValue) -> bool:
        # A member may have died between its repair and the callback.
        return part.version > 1 or self.decode(part.value)[2] in states.PROPAGATE_STATES

    def _repair_part(self, group: str, task_id: str, value: bytes) -> bool:
        """Replaces a part. Returns whether the chord is complete."""
        part, counters = self._chord_key(group, f"parts/{task_id}"), self._counters(group)
        reply = self._store.transact(
            lambda lease: wire.TxnRequest(success=[put(part, value, lease(self._chord_ttl)), *counters])
        )
        return _completed_at(reply) is not None

    def _counters(self, group: str) -> List[wire.RequestOp]:
        """Returns the reads for `_completed_at`."""
        chord = self._chord_key(group, "")
        ranges = [
            wire.RangeRequest(key=chord + b"count"),
            wire.RangeRequest(key=chord + b"size"),
            wire.RangeRequest(key=chord + b"added/", range_end=below(chord + b"added/")[1], count_only=True),
        ]
        return [wire.RequestOp(request_range=each) for each in ranges]

    def _call_back(self, group: str, task_id: str, callback: Any, is_repair: bool) -> None:
        """Sends the callback of a complete chord, and deletes that. Raises `ChordError` if it has failed just now."""
        with _as_chord_error("Join error"):
            pairs = self._store.read(below(self._chord_key(group, "parts/"))).kvs
            # Tasks that were added later have the index of the task that added them, or none.
            parts = [self.decode(pair.value) for pair in sorted(pairs, key=lambda pair: pair.create_revision)]
            parts.sort(key=lambda part: math.inf if part[0] is None else part[0])

            has_failures = any(state in states.PROPAGATE_STATES for _, _, state, _ in parts)
            newest = max(pairs, key=lambda pair: pair.mod_revision, default=wire.KeyValue())
            is_ours = not is_repair if has_failures else newest.key == self._chord_key(group, f"parts/{task_id}")
            if not is_ours:
                return
            results = self._chord_results(group, parts)

        with _as_chord_error("Callback error"):
            callback.delay(results)
        self._store.delete(below(self._chord_key(group, "")))

    def _chord_results(self, group: str, parts: List[Any]) -> List[Any]:
        """Returns the argument of the callback. Raises an error if a member has failed."""
        header = self.get(self._chord_key(group, "header"))
        if header is not None:
            with allow_join_result():
                nested = result_from_tuple(self.decode(header), self.app)
                return list(nested.join_native(timeout=self.app.conf.result_chord_join_timeout))

        for _, id, state, value in parts:
            if state in states.PROPAGATE_STATES:
                cause = self.exception_to_python(value)
                raise ChordError(f"Dependency {id} raised {cause!r}") from cause
        return [value for _, _, _, value in parts]

    def _chord_key(self, group: str, name: str) -> bytes:
        return bytes(self.get_key_for_chord(group, f"/{name}"))


def _completed_at(reply: wire.TxnResponse) -> Optional[int]:
    """Returns the revision at which a chord has got its last part, from a transaction that ends with its counters."""
    count, size, added = (each.response_range for each in reply.responses[-3:])
    is_complete = count.kvs and size.kvs and count.kvs[0].version == int(size.kvs[0].value) + added.count
    return count.kvs[0].mod_revision if is_complete else None


def _without_revoke(callback: Any) -> Any:
    """Keeps Celery from revoking the group that a failed chord has never sent. After a redrive, it has to run."""
    if isinstance(callback, canvas.group):
        frozen = callback.freeze()
        frozen.revoke = lambda *_, **__: None
        callback.freeze = lambda *_, **__: frozen
    return callback


def _ids(result: Any, follows_parents: bool = True) -> Iterator[str]:
    """Yields the ids of a task or of the members of a group, and those of the steps before."""
    while result is not None:
        if isinstance(result, ResultSet):
            yield from (id for member in result.results for id in _ids(member, follows_parents=False))
        else:
            yield result.id
        result = result.parent if follows_parents else None


@contextmanager
def _as_chord_error(what: str) -> Iterator[None]:
    try:
        yield
    except ChordError:
        raise
    except Exception as error:
        raise ChordError(f"{what}: {error!r}") from None


@contextmanager
def _setting(variable: ContextVar[Any], value: Any) -> Iterator[None]:
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


def _checked(value: Any) -> bytes:
    data: bytes = ensure_bytes(value)
    if len(data) > RESULT_BYTES_MAX:
        what = f"the result has {len(data)} bytes, and z4 stores at most 7 MiB; store it elsewhere and return its name"
        raise BackendStoreError(what)
    return data
