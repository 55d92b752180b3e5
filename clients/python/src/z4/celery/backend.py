"""The result backend: states, results and chords in z4's key-value store.

    NAMESPACE/results/TASK_ID         the state and the result of a task
    NAMESPACE/groups/GROUP_ID         a saved `GroupResult`
    NAMESPACE/chords/GROUP_ID/…       a chord that is under way: `size`, `added`, `count`, `header` and `parts/TASK_ID`

Whoever waits for results reads their keys, and then watches those that are not ready, from the revision of that read.

Each member of a chord stores its result as a part. In the same transaction it writes `count`, so the version of that
key is the number of parts. A member that runs twice is counted once. The member that completes the count sends the
callback, and then deletes the chord. If it dies in between, it runs again and still finds that it was the last one.
"""

from __future__ import annotations

import logging
import math
import queue
import time
from typing import Any, Callable, Dict, Iterable, Iterator, List, Optional, Tuple

from celery import states
from celery.backends.base import KeyValueStoreBackend
from celery.canvas import maybe_signature
from celery.exceptions import BackendStoreError, ChordError
from celery.exceptions import TimeoutError as ResultTimeout
from celery.result import GroupResult, allow_join_result, result_from_tuple
from kombu.utils.encoding import ensure_bytes

from z4 import wire_pb2 as wire
from z4._target import SCHEME
from z4.celery._store import Change, Missed, Store, Watch, below, connect, namespace, split_token
from z4.errors import CheckFirst, Error, TryAgain

log = logging.getLogger("z4")

RESULT_BYTES_MAX = 7 << 20
"""A little less than the 8 MiB that the server takes."""
WATCHED_MAX = 100
"""Whoever waits for more results watches all of them, and picks its own. Each watched key costs the server a search."""
CHORD_TTL = 30 * 24 * 3600.0
"""When an unfinished chord is given up. It is longer than for results, because members may have long countdowns."""

Meta = Dict[str, Any]
"""The state of a task, with its result."""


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
        return next((pair.value for pair in self._store.read((key, b"")).kvs), None)

    def mget(self, keys: List[bytes]) -> Dict[bytes, bytes]:
        """Returns the values of those keys that exist."""
        return self._store.read_many(keys)[0]

    def set(self, key: bytes, value: Any) -> None:
        """Stores a value until `result_expires` is over."""
        self._store.put(key, _checked(value), self.expires)

    def delete(self, key: bytes) -> None:
        """Deletes a key."""
        self._store.delete((key, b""))

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: Any = None, request: Any = None, **options: Any
    ) -> Any:
        if state != states.SUCCESS:
            return super()._store_result(task_id, result, state, traceback, request, **options)
        # Celery reads the key first, so that no other state replaces a success. A success can do without that call.
        meta = self._get_result_meta(result=result, state=state, traceback=traceback, request=request)
        self.set(self.get_key_for_task(task_id), self.encode({**meta, "task_id": task_id}))
        return result

    # Waiting

    def wait_for_pending(
        self, result: Any, callback: Any = None, propagate: bool = True, no_ack: bool = True, **options: Any
    ) -> Any:
        """Waits for the result of one task. This is `AsyncResult.get`."""
        for _, meta in self.get_many([result.id], **options):
            result._maybe_set_cache(meta)
        return result.maybe_throw(propagate=propagate, callback=callback)

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: Optional[float] = None,
        interval: Optional[float] = 0.5,
        *,
        on_message: Optional[Callable[[Meta], None]] = None,
        on_interval: Optional[Callable[[], None]] = None,
        **_: Any,
    ) -> Iterator[Tuple[str, Meta]]:
        """Yields the results of tasks as they become ready. `on_message` also gets the states before that."""
        self._ensure_not_eager()
        waiting = {self.get_key_for_task(id): id for id in task_ids}
        for key, value in self._values(waiting, timeout, interval or 0.5, on_interval):
            meta = self.decode_result(value)
            if on_message:
                on_message(meta)
            if meta["status"] in states.READY_STATES:
                yield waiting.pop(key), meta

    def _values(
        self,
        keys: Dict[bytes, str],
        timeout: Optional[float],
        interval: float,
        on_interval: Optional[Callable[[], None]],
    ) -> Iterator[Tuple[bytes, bytes]]:
        """Yields the present and the future values of keys, until the caller has removed all from `keys`."""
        until = time.monotonic() + (math.inf if timeout is None else timeout)
        tick = time.monotonic() + interval
        found, revision = self._store.read_many(list(keys))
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
                    yield from self.mget(list(keys)).items()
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
        if not group or not request.id:
            return
        part = self.encode([request.group_index, request.id, state, self.encode_result(result, state)])
        if not self._is_last(group, request.id, _checked(part)):
            return
        callback = maybe_signature(request.chord, app=self.app)
        try:
            callback.delay(self._chord_results(group))
        except Exception as error:
            log.exception("chord %s has failed: %r", group, error)
            failure = error if isinstance(error, ChordError) else ChordError(f"Callback error: {error!r}")
            self.chord_error_from_stack(callback, failure)
        self._store.delete(below(self._chord_key(group, "")))

    def _is_last(self, group: str, task_id: str, value: bytes) -> bool:
        """Stores a part. Returns whether the chord is complete, and this part was the last one."""
        part, count, size, added = (
            self._chord_key(group, name) for name in (f"parts/{task_id}", "count", "size", "added/")
        )
        ranges = [
            wire.RangeRequest(key=part, keys_only=True),
            wire.RangeRequest(key=count),
            wire.RangeRequest(key=size),
            wire.RangeRequest(key=added, range_end=below(added)[1], count_only=True),
        ]
        reads = [wire.RequestOp(request_range=each) for each in ranges]

        def request(lease: int) -> wire.TxnRequest:
            puts = [wire.PutRequest(key=part, value=value, lease=lease), wire.PutRequest(key=count, lease=lease)]
            return wire.TxnRequest(
                compare=[wire.Compare(key=part, target=wire.Compare.CREATE, create_revision=0)],
                success=[*(wire.RequestOp(request_put=put) for put in puts), *reads],
                failure=reads,
            )

        reply = self._ensure_retryable(self._store.transact, self._chord_ttl, request)
        own, counted, sized, more = (each.response_range for each in reply.responses[-len(reads) :])
        if not counted.kvs or not sized.kvs or counted.kvs[0].mod_revision != own.kvs[0].mod_revision:
            return False
        return bool(counted.kvs[0].version == int(sized.kvs[0].value) + more.count)

    def _chord_results(self, group: str) -> List[Any]:
        """Returns the argument of the callback. Raises `ChordError` if a member has failed."""
        pairs = self._store.read(below(self._chord_key(group, "parts/"))).kvs
        # Tasks that were added later have the index of the task that added them, or none.
        parts = [self.decode(pair.value) for pair in sorted(pairs, key=lambda pair: pair.create_revision)]
        parts.sort(key=lambda part: math.inf if part[0] is None else part[0])
        for _, id, state, value in parts:
            if state in states.PROPAGATE_STATES:
                cause = self.exception_to_python(value)
                raise ChordError(f"Dependency {id} raised {cause!r}") from cause
        header = self.get(self._chord_key(group, "header"))
        if header is None:
            return [value for _, _, _, value in parts]
        with allow_join_result():
            nested = result_from_tuple(self.decode(header), self.app)
            return list(nested.join_native(timeout=self.app.conf.result_chord_join_timeout))

    def _chord_key(self, group: str, name: str) -> bytes:
        return bytes(self.get_key_for_chord(group, f"/{name}"))


def _checked(value: Any) -> bytes:
    data: bytes = ensure_bytes(value)
    if len(data) > RESULT_BYTES_MAX:
        what = f"the result has {len(data)} bytes, and z4 stores at most 7 MiB; store it elsewhere and return its name"
        raise BackendStoreError(what)
    return data
