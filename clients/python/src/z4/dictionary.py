"""A dictionary that many programs share. See `DistributedDict`."""

from __future__ import annotations

import threading
import time
import weakref
from contextlib import nullcontext
from typing import (
    Any,
    ContextManager,
    Dict,
    ItemsView,
    Iterable,
    Iterator,
    List,
    Literal,
    Mapping,
    MutableMapping,
    Optional,
    Tuple,
    ValuesView,
)
from urllib.parse import quote

from z4 import _forking as forking
from z4 import wire_pb2 as wire
from z4._calls import Call, Effect, Method
from z4._cluster import Cluster
from z4._convert import Seconds, seconds
from z4._target import DEFAULT_PORT, Addresses, File, resolve
from z4._values import Value, dump, load
from z4.errors import CheckFirst, Error, FixRequest

PAGE_KEYS = 64
"""How many keys the first page has. Values can be large, so later pages depend on the size of the first."""
PAGE_BYTES = 8 << 20
TXN_KEYS_MAX = 100
"""A little less than the 128 that the server takes."""
TXN_BYTES_MAX = 4 << 20

RANGE = Method("/etcdserverpb.KV/Range", wire.RangeResponse)
PUT = Method("/etcdserverpb.KV/Put", wire.PutResponse)
DELETE = Method("/etcdserverpb.KV/DeleteRange", wire.DeleteRangeResponse)
TXN = Method("/etcdserverpb.KV/Txn", wire.TxnResponse)

_NOTHING: Any = object()
"""Says that the caller has given no default."""
_GONE: Any = object()
"""Says that another program was faster."""


class DistributedDict(MutableMapping[str, Value]):
    """A dictionary in the key-value store of a z4 cluster. All programs that use the same `name` share it.

        d = DistributedDict("127.0.0.1", 6355)
        d["key1"] = 0
        print(d)  # {'key1': 0}

    Keys are strings. Values can be numbers, strings, booleans, None, bytes, and lists and dictionaries of these.
    When an assignment returns, the value is on the disks of a majority of the hosts.

    Reading returns a copy. If you change it, such as with `d["list"].append(1)`, nothing is stored. Assign it again.

    One address is enough: the other hosts are learned from the first one that answers. `host` can also be a
    list, such as `["a:6355", "b:6355"]`; `port` is for those that have none. If a host dies during an assignment, it is
    repeated. Several threads may use one `DistributedDict`.

    For a secured cluster, `host` can be a connection string. That, `token` and the files are explained in `z4.Client`.
    Without a host and a port, the environment variable `Z4_URL` or `Z4_TARGET` is used, or `localhost:6355`.

    `refresh` says how recent reads are:

    * `"always"`: each read asks the cluster. This is the default.
    * `"on_request"`: reads use a local copy, which `refresh()` replaces.
    * `"reads"`: the local copy is replaced after `every` reads.
    * `"seconds"`: the local copy is replaced when it is older than `every` seconds.

    Your own changes are visible at once in any case.
    """

    def __init__(
        self,
        host: Optional[Addresses] = None,
        port: Optional[int] = None,
        name: str = "default",
        *,
        refresh: Literal["always", "on_request", "reads", "seconds"] = "always",
        every: float = 1,
        timeout: Seconds = 10,
        token: Optional[str] = None,
        ca_file: Optional[File] = None,
        cert_file: Optional[File] = None,
        key_file: Optional[File] = None,
        token_file: Optional[File] = None,
    ) -> None:
        if refresh not in ("always", "on_request", "reads", "seconds"):
            raise FixRequest(f"refresh cannot be {refresh!r}; it can be always, on_request, reads or seconds")
        if host is None:
            hosts: List[Addresses] = [] if port is None else ["localhost"]
        else:
            hosts = [map(_in_brackets, [host] if isinstance(host, str) else host)]
        target = resolve(hosts, token, ca_file, cert_file, key_file, token_file, DEFAULT_PORT if port is None else port)
        self._cluster = Cluster(target, seconds(timeout))
        self._prefix = f"/z4/dict/{quote(name, safe='')}/".encode()
        # The first key that does not begin with the prefix: `0` comes after `/`.
        self._end = self._prefix[:-1] + b"0"
        self._refresh = refresh
        self._every = every
        # It protects the local copy. Without one, threads need not wait for each other.
        self._lock: ContextManager[Any] = nullcontext() if refresh == "always" else threading.RLock()
        #: The local copy: values as they are stored, by key. None if there is none.
        self._copied: Optional[Dict[str, bytes]] = None
        self._copied_at = 0.0
        self._clock = time.monotonic
        self._reads = 0
        if refresh != "always":
            _with_copies[id(self)] = self

    def close(self) -> None:
        """Closes the connections."""
        self._cluster.close()

    def __enter__(self) -> DistributedDict:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # Reading

    def refresh(self) -> None:
        """Replaces the local copy by what the cluster has now."""
        with self._lock:
            self._copied = self._load()
            self._copied_at = self._clock()
            self._reads = 0

    def copy(self) -> Dict[str, Value]:
        """Returns all keys and values, as they were at one moment."""
        return {key: load(value) for key, value in self._all().items()}

    def __getitem__(self, key: str) -> Value:
        if self._refresh == "always":
            found = self._range(wire.RangeRequest(key=self._key(key))).kvs
            if found:
                return load(found[0].value)  # type: ignore[no-any-return]
        else:
            copied = self._all()
            if key in copied:
                return load(copied[key])  # type: ignore[no-any-return]
        raise KeyError(key)

    def __contains__(self, key: object) -> bool:
        if not isinstance(key, str):
            return False
        if self._refresh == "always":
            return self._range(wire.RangeRequest(key=self._key(key), count_only=True)).count > 0
        return key in self._all()

    def __len__(self) -> int:
        if self._refresh == "always":
            return self._range(wire.RangeRequest(key=self._prefix, range_end=self._end, count_only=True)).count
        return len(self._all())

    def __iter__(self) -> Iterator[str]:
        return iter(self._load(keys_only=True) if self._refresh == "always" else dict(self._all()))

    def items(self) -> ItemsView[str, Value]:
        """Returns all keys and values, as they were at one moment."""
        return self.copy().items()

    def values(self) -> ValuesView[Value]:
        """Returns all values, as they were at one moment."""
        return self.copy().values()

    def __repr__(self) -> str:
        return repr(self.copy())

    # Writing

    def __setitem__(self, key: str, value: Value) -> None:
        text = dump(value)
        with self._lock:
            request = wire.PutRequest(key=self._key(key), value=text)
            self._cluster.call(Call(PUT, request, lambda _: None, Effect.WRITES))
            self._note(key, text)

    def __delitem__(self, key: str) -> None:
        request = wire.DeleteRangeRequest(key=self._key(key))
        with self._lock:
            try:
                deleted = self._cluster.call(Call(DELETE, request, lambda reply: reply.deleted, Effect.WRITES_ONCE))
            except CheckFirst:
                # It may be gone already. If not, it is now.
                deleted = self._cluster.call(Call(DELETE, request, lambda _: 1, Effect.WRITES))
            self._note(key, None)
        if not deleted:
            raise KeyError(key)

    def pop(self, key: str, default: Any = _NOTHING) -> Any:
        """Removes a key and returns its value. If several programs do this at the same time, one of them gets it."""
        request = wire.DeleteRangeRequest(key=self._key(key), prev_kv=True)
        with self._lock:
            gone = self._cluster.call(Call(DELETE, request, lambda reply: list(reply.prev_kvs), Effect.WRITES_ONCE))
            self._note(key, None)
        if gone:
            return load(gone[0].value)
        if default is _NOTHING:
            raise KeyError(key)
        return default

    def popitem(self) -> Tuple[str, Value]:
        """Removes any key and returns it with its value."""
        while True:
            request = wire.RangeRequest(key=self._prefix, range_end=self._end, limit=1, keys_only=True)
            found = self._range(request).kvs
            if not found:
                raise KeyError("the dictionary is empty")
            key = self._name(found[0].key)
            value = self.pop(key, _GONE)
            if value is not _GONE:
                return key, value

    def setdefault(self, key: str, default: Value = None) -> Value:
        """Returns the value of a key. If there is none, stores `default` first. Only one program can be the first."""
        name, text = self._key(key), dump(default)
        request = wire.TxnRequest(
            compare=[wire.Compare(key=name, target=wire.Compare.CREATE, create_revision=0)],
            success=[wire.RequestOp(request_put=wire.PutRequest(key=name, value=text))],
            failure=[wire.RequestOp(request_range=wire.RangeRequest(key=name))],
        )
        with self._lock:
            reply = self._cluster.call(Call(TXN, request, lambda reply: reply, Effect.WRITES))
            if not reply.succeeded:
                text = reply.responses[0].response_range.kvs[0].value
            self._note(key, text)
        return load(text)  # type: ignore[no-any-return]

    def update(self, other: Any = (), /, **more: Any) -> None:
        """Stores several values. Up to a hundred are stored together: other programs see all of them or none."""
        pairs = dict(other.items() if isinstance(other, Mapping) else other, **more)
        batch: List[Tuple[str, bytes]] = []
        size = 0
        for key, text in [(key, dump(value)) for key, value in pairs.items()]:
            if batch and (len(batch) == TXN_KEYS_MAX or size + len(text) > TXN_BYTES_MAX):
                self._put_all(batch)
                batch, size = [], 0
            batch.append((key, text))
            size += len(text)
        if batch:
            self._put_all(batch)

    def clear(self) -> None:
        """Removes all keys."""
        request = wire.DeleteRangeRequest(key=self._prefix, range_end=self._end)
        with self._lock:
            self._cluster.call(Call(DELETE, request, lambda _: None, Effect.WRITES))
            if self._copied is not None:
                self._copied = {}

    # How it is done

    def _key(self, key: str) -> bytes:
        if not isinstance(key, str):
            raise TypeError(f"{key!r} cannot be a key; use a str")
        return self._prefix + key.encode("utf-8", "surrogatepass")

    def _name(self, key: bytes) -> str:
        return key[len(self._prefix) :].decode("utf-8", "surrogatepass")

    def _range(self, request: wire.RangeRequest) -> wire.RangeResponse:
        reply: wire.RangeResponse = self._cluster.call(Call(RANGE, request, lambda reply: reply))
        return reply

    def _put_all(self, pairs: Iterable[Tuple[str, bytes]]) -> None:
        puts = [wire.PutRequest(key=self._key(key), value=text) for key, text in pairs]
        request = wire.TxnRequest(success=[wire.RequestOp(request_put=put) for put in puts])
        with self._lock:
            self._cluster.call(Call(TXN, request, lambda _: None, Effect.WRITES))
            if self._copied is not None:
                self._copied.update(pairs)

    def _note(self, key: str, text: Optional[bytes]) -> None:
        """Makes our own change in the local copy, too."""
        # Each change is a single operation, so that a fork or a signal handler never finds it half done.
        if self._copied is not None and text is None:
            self._copied.pop(key, None)
        elif self._copied is not None and text is not None:
            self._copied[key] = text

    def _all(self) -> Dict[str, bytes]:
        """Returns everything, for one read. Gets a new copy if it is time for that."""
        if self._refresh == "always":
            return self._load()
        with self._lock:
            old = (self._refresh == "reads" and self._reads >= self._every) or (
                self._refresh == "seconds" and self._clock() - self._copied_at >= self._every
            )
            if self._copied is None or old:
                self.refresh()
            self._reads += 1
            assert self._copied is not None, "just loaded"
            return self._copied

    def _page(self, request: wire.RangeRequest) -> wire.RangeResponse:
        """Reads a page, with fewer keys than requested if their values are too large for one answer."""
        while True:
            try:
                return self._range(request)
            except Error as error:
                if error.reason != "BATCH_TOO_LARGE" or request.limit == 1:
                    raise
                request.limit = max(1, request.limit // 8)

    def _load(self, keys_only: bool = False) -> Dict[str, bytes]:
        """Reads everything from the cluster, page by page, as it was when the first page was read."""
        while True:
            found: Dict[str, bytes] = {}
            request = wire.RangeRequest(key=self._prefix, range_end=self._end, keys_only=keys_only, limit=PAGE_KEYS)
            try:
                while True:
                    page = self._page(request)
                    found.update((self._name(each.key), each.value) for each in page.kvs)
                    if not page.more:
                        return found
                    request.key = page.kvs[-1].key + b"\0"
                    request.revision = request.revision or page.header.revision
                    request.limit = max(1, min(10_000, len(page.kvs) * PAGE_BYTES // page.ByteSize()))
            except Error as error:
                # The store has forgotten this revision in the meantime, so we begin again with the current one.
                if "compacted" not in error.message:
                    raise


def _in_brackets(hosts: str) -> str:
    """Puts IPv6 addresses in brackets. Only they have several colons, and they have no port then."""
    if not isinstance(hosts, str) or "/" in hosts:
        return hosts
    each = map(str.strip, hosts.split(","))
    return ",".join(f"[{host}]" if host.count(":") > 1 and "[" not in host else host for host in each)


_with_copies: weakref.WeakValueDictionary[int, DistributedDict] = weakref.WeakValueDictionary()
"""The dictionaries that have a local copy, by `id`, because a mapping cannot be hashed."""


@forking.in_child
def _forked() -> None:
    # Another thread of the parent may have held the lock. Do not try it: under gevent, that runs other greenlets.
    for each in _with_copies.values():
        each._lock = threading.RLock()
