"""The gRPC channel to each host, with or without TLS.

A channel reconnects by itself, but always with the CAs and the certificate that it was made with. These can change
while a program runs: files are replaced, and so is the secret of a cluster. So we read the files again every few
seconds. If a host's certificate is refused, we read them at once, or ask the host for its CAs again. If anything has
changed, later calls get a new channel. The calls on the old one go on.

    ready ──► a channel
      │ None
      ▼
    load ──► (a thread reads files, asks the host) ──► open ──► a channel

In a process where gRPC cannot work, such as a forked child, the channels are those of `_http2`.

Nothing here waits, so the clients for threads and for asyncio can both use it. They wait for `load` in their own way.
"""

from __future__ import annotations

import logging
import math
import queue
import ssl
import threading
import time
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, Callable, Dict, List, Optional, Tuple

import grpc

from z4 import _forking as forking
from z4._target import Target
from z4._tls import Files, Roots, fetch_roots, read_files
from z4._token import Token
from z4.errors import Error, FixRequest, TryAgain, Untrusted, from_rpc

log = logging.getLogger("z4")

READ_EVERY = 5.0
"""After how many seconds the files are read again."""
CONNECT_TIMEOUT = 2.0
"""A host that does not accept a connection in so many seconds is considered down."""
PING_AFTER = 1.5
PING_TIMEOUT = 2.5
"""We ping a host that is silent for the first number of seconds, and leave it after the second one (ADR-0032)."""
RESOLVE_AGAIN = 0.5
"""While a name leads to no host of ours, we resolve it again after so many seconds."""

OPTIONS = [
    # Answers with large values. The server limits what it sends.
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    # In spite of its name, this is how long a connection may take.
    ("grpc.min_reconnect_backoff_ms", int(CONNECT_TIMEOUT * 1000)),
    ("grpc.initial_reconnect_backoff_ms", 100),
    # Short, so that a worker is soon back at a host that has restarted.
    ("grpc.max_reconnect_backoff_ms", 500),
    # A name that only the hosts can resolve must not use up the time of a call.
    ("grpc.dns_ares_query_timeout", 2000),
    # A host that restarts may get another IP address. By default, gRPC would keep the old one for half a minute.
    ("grpc.dns_min_time_between_resolutions_ms", int(RESOLVE_AGAIN * 1000)),
    # `https_proxy` is meant for the web. Our other clients ignore it, and so does `_http2` in a forked child.
    ("grpc.enable_http_proxy", 0),
    # A host that has lost its power cannot close its connections, so we have to notice.
    ("grpc.keepalive_timeout_ms", int(PING_TIMEOUT * 1000)),
    # Newer versions of gRPC go by this one. Its default is a minute.
    ("grpc.http2.ping_timeout_ms", int(PING_TIMEOUT * 1000)),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
]

Credentials = Tuple[Roots, Files]


class Requests:
    """The requests of a stream. gRPC iterates over them in a thread of its own, which `_http2` does without."""

    def __init__(self) -> None:
        self._waiting: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._send: Callable[[Any], None] = self._waiting.put
        self._lock = threading.Lock()

    def __iter__(self) -> Requests:
        return self

    def __next__(self) -> Any:
        request = self._waiting.get()
        if request is None:
            raise StopIteration
        return request

    def put(self, request: Any) -> None:
        """Adds a request. None ends them."""
        with self._lock:
            self._send(request)

    def pass_to(self, send: Callable[[Any], None]) -> None:
        """Gives all requests to `send`, both the earlier and the later ones."""
        with self._lock:
            while not self._waiting.empty():
                send(self._waiting.get())
            self._send = send


@dataclass
class Channel:
    """The channel to one host."""

    grpc: Any
    #: What it was made with. None without TLS.
    credentials: Optional[Credentials] = None
    #: When the credentials were last found to be the current ones.
    loaded_at: float = 0.0
    #: When they must be loaded again.
    load_at: float = math.inf
    #: Whether the host's certificate was refused since then.
    has_refused: bool = False
    #: Whether its name has led to no host of ours. Then we replace the channel. gRPC looks up a name that is missing
    #: ever more rarely, up to two minutes apart, and it would stay connected to another cluster.
    is_astray: bool = False
    #: Whether the client has closed it. Another thread may be about to start a call on it.
    is_closed: bool = False
    made_at: float = field(default_factory=time.monotonic)
    #: The callables for the methods of the API, by path.
    methods: Dict[str, Any] = field(default_factory=dict)

    @property
    def is_of_grpc(self) -> bool:
        """Whether this is a channel of the library, and not of `_http2`."""
        return isinstance(self.grpc, grpc.Channel)

    @property
    def has_futures(self) -> bool:
        """Whether a call can start without blocking. The interceptors of Sentry and OpenTelemetry wait for its end."""
        return type(self.grpc).__module__ == "grpc._channel"


class Channels:
    """The channels to all hosts. Several threads may use it."""

    def __init__(self, target: Target, ping_after: float, is_known: Callable[[str], bool]) -> None:
        self._options = [*OPTIONS, ("grpc.keepalive_time_ms", int(ping_after * 1000))]
        self._target = target
        self._is_known = is_known
        #: Whether to use `_http2` even where gRPC would work.
        self.avoids_grpc = False
        self._lock = threading.Lock()
        self._open: Dict[str, Channel] = {}
        self._loading: Dict[str, Future[Credentials]] = {}
        # Read now, so that a wrong path is noticed when the program starts.
        self._files = read_files(target) if target.is_secured else Files()
        #: Invariant: empty without TLS.
        self.token = Token(target)

    def ready(self, address: str) -> Optional[Channel]:
        """Returns the channel to a host, or None if the caller has to `load` and `open` it."""
        with self._lock:
            channel = self._open.get(address)
            if channel and channel.is_astray and channel.made_at + RESOLVE_AGAIN <= time.monotonic():
                channel = self._open[address] = self._renewed(address, channel)
            if not channel and not self._target.is_secured:
                channel = self._add(address, Channel(self._insecure(address)))
            return channel if channel and not channel.has_refused and time.monotonic() < channel.load_at else None

    def load(self, address: str) -> Future[Credentials]:
        """Gets the credentials for a host in the background. Callers at the same time share the work."""
        with self._lock:
            loading = self._loading.get(address)
            if not loading or loading.done():
                loading = self._loading[address] = Future()
                # Now no caller can cancel it for the others.
                loading.set_running_or_notify_cancel()
                threading.Thread(target=self._load, args=(address, loading), name="z4-tls", daemon=True).start()
            return loading

    def open(self, address: str, credentials: Credentials) -> Channel:
        """Returns a channel with the result of `load`."""
        with self._lock:
            channel = self._open.get(address)
            if not channel or channel.credentials != credentials:
                # Closing the old one would end its calls. gRPC frees it after the last one.
                channel = self._add(address, Channel(self._secure(address, *credentials), credentials))
            channel.loaded_at, channel.has_refused = time.monotonic(), False
            has_files = not self._target.ca_hashes or self._target.cert_file
            channel.load_at = channel.loaded_at + READ_EVERY if has_files else math.inf
            return channel

    def failure(self, address: str, failed: grpc.RpcError, began: float) -> Error:
        """Returns the error of a call that began at the time `began`, before it asked for its channel."""
        # A stream raises itself. That cycle would keep a channel that we replace alive until a garbage collection.
        failed.__traceback__ = None
        error = from_rpc(failed, address)
        channel = self._open.get(address)
        if channel and error.reason in ("UNREACHABLE", "OTHER_CLUSTER") and _has_name(address):
            channel.is_astray = True
        if channel and error.reason == "UNREACHABLE":
            self._stop_dialing(address, channel)
        if isinstance(error, Untrusted) and channel:
            channel.has_refused = True
            if channel.loaded_at < began:
                # Our CAs may be out of date. The next attempt finds that out.
                return TryAgain(error.message, "UNREACHABLE")
        return error

    def without_grpc(self, address: str, channel: Channel) -> Any:
        """Returns a channel of `_http2` with the same credentials as `channel`."""
        if not channel.credentials:
            return _without_grpc(address)
        roots, _ = channel.credentials
        return _without_grpc(address, self._context(roots), roots.name)

    def take_all(self) -> List[Channel]:
        """Forgets all channels, and returns them for the caller to close."""
        with self._lock:
            channels, self._open = self._open, {}
        return list(channels.values())

    def forked(self) -> None:
        """Forgets the channels of the parent. Its other threads are gone, and one of them may have held the lock."""
        self._lock = threading.Lock()
        self._loading = {}
        for channel in self._open.values():
            if channel.is_of_grpc:
                forking.keep_for_ever(channel)
        self._open = {}

    def _add(self, address: str, channel: Channel) -> Channel:
        """Keeps a channel. A new host often replaces another, so this drops the channels of those that have left."""
        kept = {other: each for other, each in self._open.items() if self._is_known(other)}
        self._open = {**kept, address: channel}
        return channel

    def _stop_dialing(self, address: str, failed: Channel) -> None:
        """Replaces a channel by one that connects only for its first call.

        gRPC goes on dialing while we use other hosts. If this one came back with a new secret, gRPC would log a refused
        certificate twice a second. The CAs of the system rarely change, and take too long to load for each attempt.
        """
        has_own_ca = self._target.ca_file or self._target.ca_hashes
        with self._lock:
            if has_own_ca and failed.is_of_grpc and self._open.get(address) is failed:
                self._open[address] = self._renewed(address, failed)

    def _renewed(self, address: str, old: Channel) -> Channel:
        new = self._secure(address, *old.credentials) if old.credentials else self._insecure(address)
        return Channel(new, old.credentials, old.loaded_at, old.load_at, old.has_refused)

    def _load(self, address: str, loading: Future[Credentials]) -> None:
        try:
            self._read_files()
            loading.set_result((self._roots(address), self._files))
        except Exception as error:
            loading.set_exception(error)

    def _read_files(self) -> None:
        try:
            self._files = read_files(self._target, self._files)
        except FixRequest as error:
            # They may be in the middle of being replaced.
            log.warning("keeping the previous TLS files: %s", error.message)

    def _roots(self, address: str) -> Roots:
        if not self._target.ca_hashes:
            return Roots(self._files.ca)
        channel = self._open.get(address)
        if channel and channel.credentials and not channel.has_refused:
            return channel.credentials[0]
        return fetch_roots(self._target, address)

    def _uses_grpc(self) -> bool:
        return not self.avoids_grpc and forking.use_grpc()

    def _insecure(self, address: str) -> Any:
        return grpc.insecure_channel(address, self._options) if self._uses_grpc() else _without_grpc(address)

    def _secure(self, address: str, roots: Roots, files: Files) -> Any:
        if not self._uses_grpc():
            return _without_grpc(address, self._context(roots), roots.name)
        name = [("grpc.ssl_target_name_override", roots.name)] if roots.name else []
        credentials = grpc.ssl_channel_credentials(roots.pem, files.key, files.certificate)
        return grpc.secure_channel(address, credentials, [*self._options, *name])

    def _context(self, roots: Roots) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.set_alpn_protocols(["h2"])
        try:
            if roots.pem:
                context.load_verify_locations(cadata=roots.pem.decode("ascii", errors="ignore"))
            else:
                context.load_default_certs()
            if self._target.cert_file:
                context.load_cert_chain(self._target.cert_file, self._target.key_file, password="")
        except OSError as error:
            # They were good a moment ago, so they are in the middle of being replaced.
            raise TryAgain(f"the TLS files cannot be used: {error}", "UNREACHABLE") from None
        return context


def _has_name(address: str) -> bool:
    host = address.rpartition(":")[0]
    return not host.startswith("[") and not host.replace(".", "").isdecimal()


def _without_grpc(address: str, tls: Optional[ssl.SSLContext] = None, name: str = "") -> Any:
    from z4 import _http2  # noqa: PLC0415 (it imports this module; `_cluster` has loaded it)

    return _http2.Channel(address, tls, name)
