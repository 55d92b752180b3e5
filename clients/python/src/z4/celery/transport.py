"""The transport that lets kombu, and so Celery, use z4 as its broker.

kombu's virtual transport matches routing keys against `_bindings`. This module decides where a
message goes: into z4 queues (`_queues`, and back through `_intake`), or to all who listen (`_broadcasts`).

    publish ──► a queue in z4 ──► the consumer's thread ──┐
            └─► a key in z4 ────► a watch's thread ───────┴─► inbox ──► Celery's thread
"""

from __future__ import annotations

import logging
import os
import re
import socket
import time
from collections import defaultdict
from contextlib import suppress
from functools import cached_property
from typing import Any, Callable, Dict, List, Optional, Set

from amqp.protocol import queue_declare_ok_t
from celery import _state, current_app, current_task
from kombu import serialization
from kombu.exceptions import ChannelError, DecodeError
from kombu.transport import virtual
from kombu.utils.functional import maybe_list
from kombu.utils.uuid import uuid

from z4._calls import INFO, Call
from z4._requests import BATCH_BYTES_MAX, BATCH_TASKS_MAX
from z4._target import DEFAULT_PORT, SCHEME
from z4.celery import _messages as messages
from z4.celery import _process as process
from z4.celery._bindings import Bindings
from z4.celery._broadcasts import Broadcasts
from z4.celery._inbox import Inbox
from z4.celery._intake import Intake
from z4.celery._queues import Queues
from z4.celery._secrets import preserve_reprs
from z4.celery._store import connect, namespace, split_token
from z4.errors import CheckFirst, Denied, Error, FixRequest, TryAgain
from z4.outbox._rows import django_transaction, insert, new_id
from z4.v1 import admin_pb2
from z4.v1 import tasks_pb2 as pb

log = logging.getLogger("z4")

Push = Callable[[str, pb.NewTask], None]


class Channel(virtual.Channel):  # type: ignore[misc]
    """Publishes and consumes. Acks and rejects may come from any thread."""

    def __init__(self, connection: Transport, **options: Any) -> None:
        super().__init__(connection, **options)
        self._queues, self._broadcasts = connection.queues, connection.broadcasts
        self._bindings = connection.bindings
        self._process = os.getpid()
        settings = connection.client.transport_options
        self._intake = Intake(self, self._queues, connection.inbox, settings)
        # Only Redis's transport has this option. So whoever sets it has written priorities for Redis.
        self._is_zero_first = "priority_steps" in settings
        #: The exchanges that we have looked up in `task_queues`.
        self._configured: Set[str] = set()
        #: The tasks from `basic_get` that have no ack, by delivery tag.
        self._fetched: Dict[Any, pb.LeasedTask] = {}

    # Queues

    def queue_declare(self, queue: Optional[str] = None, passive: bool = False, **options: Any) -> Any:
        """Returns the size of a queue. z4 creates it with its first task."""
        queue, size = queue or f"amq.gen-{uuid()}", 0
        if passive:
            size = self._size(queue)
        elif not options.get("auto_delete") and not self.connection.transaction():
            # Celery declares the queues that it uses, and should not need the right to read for that.
            with suppress(FixRequest):
                size = self._size(queue)
        return queue_declare_ok_t(queue, size, 0)

    def queue_bind(self, queue: str, exchange: str = "", routing_key: str = "", *more: Any, **options: Any) -> None:
        """Binds a queue to an exchange."""
        if self._is_broadcast(exchange):
            self._broadcasts.bind(queue, exchange, self.typeof(exchange).type, routing_key or "")
            return

        super().queue_bind(queue, exchange, routing_key, *more, **options)
        # Each sender declares a binding of this kind for its queue. `_destinations` finds it without a key.
        if not queue == exchange == routing_key:
            self._bindings.add(exchange, self.typeof(exchange).prepare_bind(queue, exchange, routing_key, None))

    def queue_unbind(self, queue: str, exchange: str = "", routing_key: str = "", *more: Any, **options: Any) -> None:
        """Undoes `queue_bind`."""
        super().queue_unbind(queue, exchange, routing_key, *more, **options)
        self._bindings.remove(exchange, self.typeof(exchange).prepare_bind(queue, exchange, routing_key, None))

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any) -> None:
        """Deletes the waiting tasks of a queue. Its settings in z4 stay."""
        if queue in self._broadcasts:
            self._broadcasts.forget(queue)
        elif not (if_empty and self._size(queue)):
            self._purge(queue)
            for exchange, routing_key, _arguments in list(self.state.queue_bindings(queue)):
                self.queue_unbind(queue, exchange, routing_key)

    def _size(self, queue: str) -> int:
        return 0 if queue in self._broadcasts else self._queues.size(queue)

    def _purge(self, queue: str) -> int:
        return 0 if queue in self._broadcasts else self._queues.purge(queue)

    # Publishing

    def basic_publish(self, message: messages.Outgoing, exchange: str, routing_key: str, **_: Any) -> None:
        """Sends a message. When this returns, it is on the disks of a majority of the hosts, or in the outbox."""
        self.route(message, exchange, routing_key, self._queues.push)

    def create_publish_batch(self, max_size: int) -> Batch:
        """Begins `with producer.batch()`."""
        return Batch(self, self._queues, max_size)

    def route(self, message: messages.Outgoing, exchange: str, routing_key: str, push: Push) -> None:
        """Broadcasts a message, or inserts it into the outbox, or calls `push` for each of its queues."""
        if self.closed:
            # If kombu reconnects while it declares a queue, it still publishes on the old channel. This makes it retry.
            raise TryAgain("the channel is closed")
        messages.address(message, exchange, routing_key)
        queues = [] if self._is_broadcast(exchange) else self._destinations(exchange, routing_key)
        if queues:
            preserve_reprs(self._app, message["headers"])
            task = messages.new_task(message, self._is_zero_first)
            if self.connection.transaction() and not _is_of_running_task(message):
                push = self._insert
            for queue in queues:
                push(queue, task)
        elif self._is_broadcast(exchange):
            self._broadcast(message, exchange, routing_key or "")
        else:
            what = f"no queue is bound to exchange {exchange!r} with routing key {routing_key!r}; add it to task_queues"
            raise ValueError(what)

    @cached_property
    def _app(self) -> Any:
        """The connection's application. Finding it for each task would take too long."""
        return self.connection.app

    def _insert(self, queue: str, task: pb.NewTask) -> None:
        task.ClearField("request_id")
        insert(self.connection.transaction(), new_id(), self._queues.prefix + queue, task)

    def _destinations(self, exchange: str, routing_key: str) -> List[str]:
        """Returns the queues for a message. There are none if the exchange turns out to be one for broadcasts."""
        if not exchange:
            return [routing_key]
        if exchange not in self._configured:
            self._declare_configured(exchange)
            self._configured.add(exchange)
        if self._is_broadcast(exchange):
            return []

        table = [*self.state.exchanges.get(exchange, {}).get("table", ()), *self._bindings.of(exchange)]
        # We may not know the type of the exchange, but only the bindings of a topic have a pattern.
        found = [
            queue
            for key, pattern, queue in table
            if (re.match(pattern, routing_key or "") if pattern else key == routing_key)
        ]
        return list(dict.fromkeys(found)) or ([exchange] if exchange == routing_key else [])

    def _broadcast(self, message: messages.Outgoing, exchange: str, routing_key: str) -> None:
        if process.is_main() and exchange == process.worker.app.conf.event_exchange:
            self._broadcasts.send_soon(exchange, routing_key, message)
            return

        is_command = exchange.endswith(".pidbox") and not exchange.startswith("reply.")
        ids = _revoked_by(message) if is_command else []
        # In this order, so that a worker which is just starting either reads the ids or hears the command.
        self._queues.note_revoked(ids)
        self._broadcasts.send(exchange, routing_key, message)
        try:
            for id in self._queues.revoke(ids) if ids else ():
                self.connection.app.backend.mark_as_revoked(id, "revoked")
        except Denied as error:
            log.warning("the task stays revoked only for as long as the workers remember it: %s", error)

    def _is_broadcast(self, exchange: str) -> bool:
        if not exchange:
            return False
        if exchange.endswith(".pidbox") or exchange == "celeryev" or self.typeof(exchange).type == "fanout":
            return True
        return bool(exchange == self.connection.app.conf.event_exchange)

    def _declare_configured(self, exchange: str) -> None:
        """Learns an exchange from `task_queues`. No worker may have declared it yet."""
        for queue in self.connection.app.amqp.queues.values():
            for binding in [queue, *queue.bindings]:
                if binding.exchange is not None and binding.exchange.name == exchange:
                    binding.exchange(self).declare()
                    if not self._is_broadcast(exchange):
                        self.queue_bind(queue.name, exchange, binding.routing_key)

    # Consuming

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[[Any], None], consumer_tag: str, **_: Any
    ) -> None:
        """Begins to deliver the messages of a queue."""
        worker = process.consumer_of(self)
        if queue in self._broadcasts:
            self._broadcasts.listen(queue, self, callback)
        elif not worker:
            self._intake.consume(queue, callback, no_ack)
        elif self._may_add(worker, queue):
            self._intake.serve(worker)
            self._intake.consume(queue, callback, no_ack)
        self._tag_to_queue[consumer_tag] = queue
        self._consumers.add(consumer_tag)

    def _may_add(self, worker: Any, queue: str) -> bool:
        """A wrong queue should stop a worker that is starting, but `add_consumer` must not end one that runs."""
        is_starting = worker.init_callback is not None
        try:
            if not is_starting:
                self._queues.check_consumable(queue)
        except FixRequest as error:
            log.error("queue %r is left out: %s", queue, error)
            return False
        return True

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        """Returns one message, or None if none is due."""
        while task := self._queues.lease(queue):
            try:
                message = messages.delivered(task, task.id, self)
            except ValueError as error:
                self._queues.settle(task, nack=pb.Nack(reason=str(error), dead=True))
                continue

            self._fetched[task.id] = task
            if no_ack:
                self.basic_ack(task.id)
            return message
        return None

    def basic_cancel(self, consumer_tag: str) -> None:
        """Ends what `basic_consume` has begun."""
        self._consumers.discard(consumer_tag)
        queue = self._tag_to_queue.pop(consumer_tag, None)
        if queue is not None:
            self._broadcasts.cancel(queue)
            self._intake.cancel(queue)

    def message_to_python(self, raw_message: Any) -> Any:
        """Returns the message, which is decoded already."""
        return raw_message

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        """Sets how many tasks this channel may have without an ack, of all its queues together."""
        self._intake.prefetch(prefetch_count)

    def basic_ack(self, delivery_tag: Any, multiple: bool = False) -> None:
        """Says that a task is done. For a task of a consumer, it does not wait for the server."""
        if task := self._fetched.pop(delivery_tag, None):
            self._queues.settle(task, ack=pb.Ack())
        else:
            self._intake.ack(delivery_tag)

    def basic_reject(self, delivery_tag: Any, requeue: bool = False) -> None:
        """Gives a task back. Without `requeue`, it is dead."""
        task = self._fetched.pop(delivery_tag, None)
        if not task:
            self._intake.reject(delivery_tag, requeue)
        elif requeue:
            self._queues.settle(task, release=pb.Release())
        else:
            self._queues.settle(task, nack=pb.Nack(reason="its consumer has rejected it", dead=True))

    def basic_recover(self, requeue: bool = False) -> None:
        """Gives back all tasks that have no ack."""
        self._intake.give_back()
        self._give_back_fetched()

    def close(self) -> None:
        """Gives back all tasks that have no ack, and closes the channel."""
        if not self.closed:
            super().close()
            self._intake.close()
            # Otherwise they return when their leases end.
            with suppress(Error):
                self._give_back_fetched()

    def _give_back_fetched(self) -> None:
        for tag in list(self._fetched) if self._process == os.getpid() else ():
            self.basic_reject(tag, requeue=True)


def _is_of_running_task(message: messages.Outgoing) -> bool:
    """`retry` sends its task again and then raises. In the outbox, the retry would be rolled back."""
    return process.runs_task() and message["properties"].get("correlation_id") == current_task.request.id


def _revoked_by(message: messages.Outgoing) -> List[str]:
    """Returns the ids that a command revokes for all workers."""
    try:
        command = serialization.loads(message["body"], message["content-type"], message["content-encoding"], force=True)
        if command["method"] == "revoke" and not command.get("destination") and not command.get("pattern"):
            return [str(id) for id in maybe_list(command["arguments"]["task_id"])]
    except (DecodeError, KeyError, TypeError):
        pass
    return []


class Batch:
    """Collects the tasks of `with producer.batch()`, and creates those of each queue with one call."""

    def __init__(self, channel: Channel, queues: Queues, tasks_max: int) -> None:
        self.channel, self._queues, self._tasks_max = channel, queues, min(tasks_max, BATCH_TASKS_MAX)
        self._tasks: Dict[str, List[pb.NewTask]] = defaultdict(list)
        self._count = self._bytes = 0

    def publish(self, message: messages.Outgoing, exchange: str, routing_key: str, **_: Any) -> None:
        """Adds a message. A broadcast is sent at once."""
        self.channel.route(message, exchange, routing_key, self._add)

    def flush(self) -> None:
        """Creates the tasks. After an error, the rest stay for the next flush, because their senders have returned."""
        errors = []
        try:
            for queue, tasks in self._tasks.items():
                try:
                    if tasks:
                        self._queues.push_many(queue, tasks)
                except Error as error:
                    errors.append(error)
        finally:
            left = [task for tasks in self._tasks.values() for task in tasks]
            self._count, self._bytes = len(left), sum(map(_weight, left))
        if errors:
            raise errors[0]

    def discard(self) -> None:
        """Forgets the tasks that were not created yet."""
        self._tasks, self._count, self._bytes = defaultdict(list), 0, 0

    close = discard

    def _add(self, queue: str, task: pb.NewTask) -> None:
        size = _weight(task)
        if self._count >= self._tasks_max or self._bytes + size > BATCH_BYTES_MAX:
            self.flush()
        self._tasks[queue].append(task)
        self._count += 1
        self._bytes += size


def _weight(task: pb.NewTask) -> int:
    """Returns how many bytes a task adds to a request."""
    return task.ByteSize() + 8


class Transport(virtual.Transport):  # type: ignore[misc]
    """One connection of kombu. The guide lists its `broker_transport_options`."""

    Channel = Channel
    driver_type = driver_name = "z4"
    can_parse_url = True
    default_port = DEFAULT_PORT
    connection_errors = (*virtual.Transport.connection_errors, TryAgain, CheckFirst)
    channel_errors = (ChannelError,)
    implements = virtual.Transport.implements.extend(
        asynchronous=True, batch_publish=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        url = client.hostname
        if not url.startswith(SCHEME):
            # kombu has taken the URL apart, as it does when it moves on in a list of brokers.
            url = f"{SCHEME}{client.userid or ''}@{url}:{client.port or DEFAULT_PORT}"
        # Celery shows the host name in `inspect stats`, and hides only the password.
        client.hostname, token = split_token(url)
        client.password = token or client.password
        store = connect(client.hostname, client.password, client.transport_options)
        self.inbox = Inbox()
        self.queues = Queues(store, namespace(client.transport_options))
        self.bindings = Bindings(store, self.queues.prefix)
        self.broadcasts = Broadcasts(store, self.queues.prefix, self.inbox)
        self._loop: Any = None

    @property
    def app(self) -> Any:
        """The application that this connection belongs to. kombu does not say, and `current_app` is per thread."""
        # Celery has no public list of them. Without it, a thread has only the stored bindings.
        for app in (current_app, *getattr(_state, "_get_active_apps", tuple)()):
            is_here = split_token(str(app.conf.broker_write_url))[0] == self.client.hostname
            if is_here and namespace(app.conf.broker_transport_options) == self.queues.prefix:
                return app
        return current_app

    def transaction(self) -> Any:
        """Returns Django's connection, if the option `outbox` names a database and the caller is in `atomic()`."""
        return django_transaction(self.client.transport_options.get("outbox"))

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        """Returns the URL for logs."""
        hosts, token = split_token(self.client.hostname)[0][len(SCHEME) :], self.client.password
        return f"{SCHEME}{token if include_password else mask}@{hosts}" if token else SCHEME + hosts

    def establish_connection(self) -> Any:
        """Checks that a host answers and accepts the login."""
        # A task goes straight to its push, which waits for the end of an outage. The outbox needs no host.
        if not process.runs_task() and not self.transaction():
            self.queues.cluster.call(Call(INFO, admin_pb2.InfoRequest(addresses_only=True), lambda _: None))
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        """Closes all channels."""
        super().close_connection(connection)
        self.broadcasts.flush()
        if self._loop:
            self._loop.remove(self.inbox.fileno())
            self._loop = None
        self.inbox.close()

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        """Makes Celery's event loop deliver the messages."""
        self._loop = loop
        loop.add_reader(self.inbox.fileno(), self._on_readable)

    def drain_events(self, connection: Any, timeout: Optional[float] = None) -> None:
        """Delivers one message. Raises `socket.timeout` if none comes in time."""
        until = None if timeout is None else time.monotonic() + timeout
        while True:
            work = self.inbox.take(None if until is None else max(0.0, until - time.monotonic()))
            if not work:
                raise socket.timeout
            if work():
                return

    def _on_readable(self) -> None:
        # Only one: the pool `solo` runs the task right here, and its ack must not wait for the next task.
        work = self.inbox.take(0)
        if work:
            work()
