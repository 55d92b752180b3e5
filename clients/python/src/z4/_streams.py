"""The stream of a lane, for threads and for asyncio. Each gives what happens to `post`, as `Replied` and `Ended`."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from typing import Any, Callable, Optional

import grpc

from z4 import _forking as forking
from z4._calls import AsyncCluster, Hosts
from z4._channels import Channel, Requests
from z4._consuming import Ended, Event, Replied
from z4.errors import CheckFirst, Error
from z4.v1 import tasks_pb2 as pb

PULL = "/z4.v1.Tasks/Pull"

Post = Callable[[Event], None]


class ThreadStream:
    """A stream with a thread that opens and reads it."""

    def __init__(self, hosts: Hosts, address: str, first: pb.PullRequest, post: Post) -> None:
        self._requests = Requests()
        self._requests.put(first)
        self._post = post
        # It keeps the call from being made after the stream was cancelled.
        self._lock = threading.Lock()
        self._call: Any = None
        self._is_cancelled = False
        try:
            threading.Thread(target=self._read, args=(hosts, address), name="z4-stream", daemon=True).start()
        except RuntimeError as error:
            post(Ended(self, _broken(error)))

    def _read(self, hosts: Hosts, address: str) -> None:
        began = time.monotonic()
        try:
            forking.note_peer(address)
            pull = _pull(hosts.channel(address, hosts.timeout))
            with self._lock:
                if self._is_cancelled:
                    return
                self._call = pull(self._requests, metadata=hosts.metadata)
            hosts.endpoints.met(self._call.initial_metadata())
            for reply in self._call:
                self._post(Replied(self, reply))
            self._post(Ended(self, None))
        except grpc.RpcError as error:
            self._post(Ended(self, hosts.failure(address, error, began)))
        except Exception as error:
            self._post(Ended(self, _broken(error)))

    def send(self, request: pb.PullRequest) -> None:
        """Sends a request."""
        self._requests.put(request)

    def close(self) -> None:
        """Says that there are no more requests."""
        self._requests.put(None)

    def cancel(self) -> None:
        """Gives the stream up."""
        with self._lock:
            self._is_cancelled = True
            if self._call is not None:
                self._call.cancel()
        self._requests.put(None)


class AsyncStream:
    """A stream with a task that opens and reads it, and one that writes it."""

    def __init__(self, cluster: AsyncCluster, address: str, first: pb.PullRequest, post: Post) -> None:
        self._requests: asyncio.Queue[Optional[pb.PullRequest]] = asyncio.Queue()
        self._requests.put_nowait(first)
        self._post = post
        self._call: Any = None
        self._tasks = [asyncio.ensure_future(self._read(cluster, address))]
        # Not in the loop's executor, because the functions may keep all its threads busy.
        with contextlib.suppress(RuntimeError):
            threading.Thread(target=forking.note_peer, args=(address,), name="z4-names", daemon=True).start()

    async def _read(self, cluster: AsyncCluster, address: str) -> None:
        began = time.monotonic()
        try:
            self._call = _pull(await cluster.await_channel(address, cluster.timeout))(metadata=cluster.metadata)
            self._tasks.append(asyncio.ensure_future(self._write()))
            cluster.endpoints.met(await self._call.initial_metadata())
            async for reply in self._call:
                self._post(Replied(self, reply))
            self._post(Ended(self, None))
        except grpc.RpcError as error:
            self._post(Ended(self, cluster.failure(address, error, began)))
        except (Exception, asyncio.CancelledError) as error:  # gRPC raises the latter if the channel is closed.
            self._post(Ended(self, _broken(error)))

    async def _write(self) -> None:
        # If the stream has ended, the reader knows why.
        with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):
            while True:
                request = await self._requests.get()
                if request is None:
                    await self._call.done_writing()
                    return
                await self._call.write(request)

    def send(self, request: pb.PullRequest) -> None:
        """Sends a request."""
        self._requests.put_nowait(request)

    def close(self) -> None:
        """Says that there are no more requests."""
        self._requests.put_nowait(None)

    def cancel(self) -> None:
        """Gives the stream up."""
        if self._call is not None:
            self._call.cancel()
        for task in self._tasks:
            task.cancel()


def _pull(channel: Channel) -> Any:
    return channel.grpc.stream_stream(
        PULL,
        request_serializer=pb.PullRequest.SerializeToString,
        response_deserializer=pb.PullReply.FromString,
    )


def _broken(error: BaseException) -> Error:
    """Returns the error of a stream that has failed on our side, as when the system has no more threads."""
    return error if isinstance(error, Error) else CheckFirst(f"the stream has failed: {error!r}", "OUTCOME_UNKNOWN")
