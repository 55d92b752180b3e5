"""One attempt to have a worker's stream: a thread finds a host, makes the call, and reads the replies.

This is a thread for asyncio, too. So a function that blocks the event loop does not keep its worker from following a
stop or changing its host.
"""

from __future__ import annotations

import threading
import time
from typing import Any, Callable, Optional, Union

import grpc

from z4 import _forking as forking
from z4._calls import look_around, reach
from z4._channels import Requests
from z4._cluster import Cluster
from z4._download import Download
from z4.errors import CheckFirst, Error, FixRequest
from z4.v1 import workers_pb2 as pb

WORK = "/z4.v1.Workers/Work"
TOO_OLD = "HOST_TOO_OLD"
"""The reason of the error for a host that does not know the stream."""

News = Union[pb.WorkReply, Error, None]
"""A reply, or how the stream has ended. None is an end in good order."""


class Stream:
    """Gives all that happens to `post`. None of its methods waits."""

    def __init__(self, cluster: Cluster, post: Callable[[Stream, News], None], avoids_grpc: bool = False) -> None:
        self.address = cluster.endpoints.address()
        #: When the call was made. None while we look for a host.
        self.called_at: Optional[float] = None
        self._avoids_grpc = avoids_grpc
        self._cluster = cluster
        self._post = post
        self._requests = Requests()
        # It keeps the call from being made after the stream was cancelled.
        self._lock = threading.Lock()
        self._call: Any = None
        self._is_cancelled = False
        self._fork_depth = forking.depth
        try:
            threading.Thread(target=self._run, name="z4-stream", daemon=True).start()
        except RuntimeError as error:
            post(self, _broken(error))

    @property
    def download(self) -> Download:
        """The progress of the replies. With gRPC, it never changes."""
        return getattr(self._call, "download", None) or Download()

    def send(self, request: pb.WorkRequest) -> None:
        """Sends a request."""
        self._requests.put(request)

    def cancel(self) -> None:
        """Abandons the stream without releasing the leases of running tasks."""
        with self._lock:
            self._is_cancelled = True
            if self._call is not None:
                self._call.cancel()
        self._requests.put(None)

    def _run(self) -> None:
        cluster = self._cluster
        try:
            self.address, error = cluster.run(reach(cluster.endpoints, self.address, cluster.timeout))
            self._post(self, error or self._read())
        except Exception as failure:
            self._post(self, _broken(failure))

    def _read(self) -> Optional[Error]:
        cluster, began = self._cluster, time.monotonic()
        forking.note_peer(self.address)
        try:
            work = cluster.transport(self.address, self._avoids_grpc).stream_stream(
                WORK,
                request_serializer=pb.WorkRequest.SerializeToString,
                response_deserializer=pb.WorkReply.FromString,
            )
            cluster.read_token_again()
            with self._lock:
                # Under gevent, a child has a copy of this thread. Its call would replace the parent's stream.
                if self._is_cancelled or self._fork_depth != forking.depth:
                    return None
                self._call = work(self._requests, metadata=cluster.metadata)
                self.called_at = time.monotonic()

            cluster.endpoints.met(self._call.initial_metadata())
            for reply in self._call:
                self._post(self, reply)
            return None
        except grpc.RpcError as error:
            failure = cluster.failure(self.address, error, began)
            return self._too_old() if failure.reason == "UNSUPPORTED" else failure

    def _too_old(self) -> Error:
        # During an upgrade, it can name a host that is new enough.
        self._cluster.run(look_around(self._cluster.endpoints, self.address))
        what = (
            f"{self.address} cannot serve this worker, which needs a host newer than z4 0.1.0; upgrade the cluster"
            " before the workers, or install z4db 0.1.0"
        )
        return FixRequest(what, TOO_OLD)


def _broken(error: BaseException) -> Error:
    """Returns the error of a stream that has failed on our side, as when the system has no more threads."""
    return error if isinstance(error, Error) else CheckFirst(f"the stream has failed: {error!r}", "OUTCOME_UNKNOWN")
