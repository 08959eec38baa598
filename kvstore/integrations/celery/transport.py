"""Transport and Channel: what kombu calls. They run on Celery's threads, and `intake.py` does the waiting.

A queue of Celery is a queue of kvstore. The exceptions are those of fanout exchanges, remote control and events: such a
queue is a watch, and gets only what is sent while it exists. So a process that dies leaves nothing behind.
"""

import os
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import partial
from typing import Any, Final, NoReturn

from amqp.protocol import queue_declare_ok_t
from celery import current_app
from celery.app.task import Context
from celery.exceptions import WorkerLostError
from celery.worker.consumer.mingle import Mingle
from kombu.exceptions import ConnectionError as BrokerUnreachable
from kombu.serialization import prepare_accept_content
from kombu.transport import TRANSPORT_ALIASES, virtual

from kvstore.client.arguments.config import parse_url
from kvstore.client.values import codecs
from kvstore.core.errors import ClientClosed, InvalidRequest, KvError
from kvstore.integrations.celery.broker import (
    ATTEMPTS,
    BINDINGS,
    BROADCASTS,
    VISIBILITY_S,
    Broker,
    RawMessage,
    broker_at,
    encode,
    queue_in,
)
from kvstore.integrations.celery.intake import Delivery, Inbox, Intake, Verdict
from kvstore.layers.queues.backlog import purge
from kvstore.layers.queues.job_store import lasting_ttl, log
from kvstore.layers.queues.queue import store_of
from kvstore.transport.credentials import split_credentials

DRIVER: Final = "kvstore"
BROADCAST_TTL_S: Final = 60
_RPC_QUEUE: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


@contextmanager
def _outage_as_connection_error() -> Iterator[None]:
    """Celery repeats a call after this error, and in the end raises OperationalError. Other errors pass unchanged."""
    try:
        yield
    except KvError as error:
        if error.retryable:
            raise BrokerUnreachable(str(error)) from error
        raise


def _delay_of(message: RawMessage) -> float:
    """Return the seconds until the `eta`. The task waits in the queue, where it costs no worker memory or renewals."""
    with suppress(KeyError, TypeError, ValueError):  # it has none
        eta = datetime.fromisoformat(message["headers"]["eta"])
        if eta.tzinfo is not None:  # only the worker knows the zone of another one, and waits for it
            now: datetime = current_app.now()  # the clock that has made the eta, also in a simulation
            return max(eta.timestamp() - now.timestamp(), 0)
    return 0


def _fail_task(message: Any) -> NoReturn:
    """Store and raise the error of a task without attempts left. Its caller, chain or chord would wait for ever."""
    error = WorkerLostError(f"no worker has completed the task in {ATTEMPTS} attempts")
    message.accept = prepare_accept_content(current_app.conf.accept_content)
    _, _, workflow = message.decode()

    request = Context(message.headers, **workflow)
    current_app.backend.mark_as_failure(request.id, error, request=request, store_result=not request.ignore_result)
    raise error


class Channel(virtual.Channel):  # type: ignore[misc]
    """kombu's table of unacknowledged messages stays empty, because the queue returns the jobs of a lost worker."""

    def __init__(self, connection: "Transport", **options: Any) -> None:
        super().__init__(connection, **options)
        self._broker: Broker = connection.broker
        self._generation = self._broker.base.generation
        visibility = connection.client.transport_options.get("visibility", VISIBILITY_S)
        self.intake = Intake(self._broker, connection.inbox, visibility)
        self._subscriptions: dict[str, tuple[str, list[Any]]] = {}
        """The exchange and the bindings of each queue that gets broadcasts."""
        self._callbacks: dict[str, tuple[Callable[[Any], None], bool]] = {}
        """The callback of each consumed queue, and whether its messages need no acknowledgement."""

    def _is_broadcast(self, exchange: str) -> bool:
        is_of_celery = exchange.endswith(".pidbox") or exchange == current_app.conf.event_exchange
        return is_of_celery or self.typeof(exchange).type == "fanout"

    # --- declarations -------------------------------------------------------------------------------------------------

    def queue_declare(self, queue: str | None = None, passive: bool = False, **options: Any) -> Any:
        if options.get("auto_delete") and _RPC_QUEUE.fullmatch(queue or ""):
            raise InvalidRequest(
                "the result backend rpc:// would leave a queue behind for each client; nothing was sent: "
                'set result_backend = "kvstore.integrations.celery:Backend"'
            )
        if passive or not queue:
            return super().queue_declare(queue, passive, **options)
        return queue_declare_ok_t(queue, 0, 0)  # each connection declares its queues, and a count reads all their keys

    def queue_bind(
        self, queue: str, exchange: str = "", routing_key: str = "", arguments: Any = None, **_: Any
    ) -> None:
        binding = self.typeof(exchange).prepare_bind(queue, exchange, routing_key, arguments)
        if self._is_broadcast(exchange):
            bindings = self._subscriptions.setdefault(queue, (exchange, []))[1]
            bindings[:] = {*bindings, binding}
            self._broker.loop.run(self.intake.subscribe(queue, exchange))
        else:
            with _outage_as_connection_error():
                self._bindings(exchange).put(f"{queue}/{routing_key}", binding, ttl=lasting_ttl(self._broker.db.info()))

    def queue_unbind(self, queue: str, exchange: str = "", routing_key: str = "", *_: Any, **__: Any) -> None:
        with _outage_as_connection_error():
            self._bindings(exchange).delete(f"{queue}/{routing_key}")

    def _bindings(self, exchange: str) -> Any:
        return self._broker.db.space(f"{BINDINGS}{exchange}/", codec=codecs.json)

    def get_table(self, exchange: str) -> list[Any]:
        return [binding for _, binding in self._bindings(exchange).scan()]

    def _lookup(self, exchange: str, routing_key: str, default: str | None = None) -> Any:
        """kombu knows the type of an exchange only where it was declared. The bindings of a topic have a pattern."""
        if not exchange:
            return super()._lookup(exchange, routing_key, default)
        return {
            queue
            for key, pattern, queue in self.get_table(exchange)
            if (re.match(pattern, routing_key) if pattern else key == routing_key)
        }

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any) -> None:
        if self._subscriptions.pop(queue, None):
            self._broker.loop.run(self.intake.cancel(queue))
        elif not if_empty and not if_unused:
            self._purge(queue)

    def _size(self, queue: str) -> int:
        with _outage_as_connection_error():
            counts = self._broker.loop.run(queue_in(self._broker.space, queue).counts())
        return counts.ready + counts.delayed

    def _purge(self, queue: str) -> int:
        with _outage_as_connection_error():
            return self._broker.loop.run(purge(store_of(queue_in(self._broker.space, queue))))

    # --- sending ------------------------------------------------------------------------------------------------------

    def basic_publish(self, message: RawMessage, exchange: str, routing_key: str, **_: Any) -> None:
        """Celery passes the options of `apply_async` that it does not know, such as `tx`, among the properties."""
        message = {**message, "properties": dict(message["properties"])}  # a repetition needs them unchanged
        tx = message["properties"].pop("tx", None)
        if message["properties"].get("priority"):
            raise InvalidRequest(
                "kvstore's queues have no priorities; the task was not sent: "
                "send urgent tasks to a queue of their own, and give it its own workers"
            )
        self._inplace_augment_message(message, exchange, routing_key)

        if tx is not None:
            self._send(message, exchange, routing_key, tx)  # the transaction needs its own errors, to be repeated
            return
        with _outage_as_connection_error():
            self._send(message, exchange, routing_key, None)

    def _send(self, message: RawMessage, exchange: str, routing_key: str, tx: object) -> None:
        if exchange and self._is_broadcast(exchange):
            if tx is not None:
                raise InvalidRequest("a broadcast cannot be part of a transaction; it was not sent: leave out tx")
            self._broker.db.put(BROADCASTS + exchange, encode(message), ttl=BROADCAST_TTL_S)
            return

        queues = self._lookup(exchange, routing_key)
        if not queues:
            raise InvalidRequest(
                f"no queue is bound to exchange {exchange!r} with the routing key {routing_key!r}; the message was not "
                "sent: name its queue, or start a worker that declares one"
            )
        for queue in queues:
            self._broker.put(queue, message, _delay_of(message), tx)

    # --- receiving ----------------------------------------------------------------------------------------------------

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        self._post(Intake.set_prefetch, prefetch_count)

    def basic_consume(self, queue: str, no_ack: bool, callback: Any, consumer_tag: str, **_: Any) -> None:
        if queue in self._callbacks:
            raise InvalidRequest(f"this channel already consumes the queue {queue!r}: use another channel")

        if queue in self._subscriptions:
            exchange, bindings = self._subscriptions[queue]
            is_wanted = partial(_matches, self.typeof(exchange), bindings)
            self._broker.loop.run(self.intake.consume_broadcasts(queue, exchange, is_wanted))
        else:
            self._broker.loop.run(self.intake.consume(queue))
        self._tag_to_queue[consumer_tag] = queue
        self._callbacks[queue] = (callback, no_ack)

    def basic_cancel(self, consumer_tag: str) -> None:
        if (queue := self._tag_to_queue.pop(consumer_tag, None)) is not None:
            del self._callbacks[queue]
            self._broker.loop.run(self.intake.cancel(queue))

    def deliver(self, delivery: Delivery) -> bool:
        """Pass a message to its consumer. Returns False if it is malformed or exhausted, or has no consumer left."""
        queue, raw = delivery.queue, delivery.message
        tag = raw["properties"]["delivery_tag"]
        if queue not in self._callbacks:
            self._post(Intake.give_back, tag)
            return False

        try:
            message = self.Message(raw, channel=self)
            if delivery.is_exhausted:
                _fail_task(message)
        except Exception as error:
            kind = "an exhausted" if delivery.is_exhausted else "a malformed"
            log.warning("%s message of queue %r is rejected: %r", kind, queue, error)
            self.basic_reject(tag)
            return False

        callback, no_ack = self._callbacks[queue]
        if no_ack:
            self.basic_ack(tag)
        try:
            callback(message)
        except Exception:
            self.basic_reject(tag, requeue=True)  # this counts the attempt, so it cannot end workers for ever
            raise
        return True

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        raise InvalidRequest("kvstore's transport does not support basic_get: read the queue with a Consumer")

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        self._post(Intake.settle, delivery_tag, "finish")

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        verdict: Verdict = "requeue" if requeue else "reject"
        self._post(Intake.settle, delivery_tag, verdict)

    def basic_recover(self, requeue: bool = False) -> None:
        self._post(Intake.give_back)

    def _post(self, method: Callable[..., None], *arguments: object) -> None:
        """Call the intake without waiting, so that an outage does not stop Celery's event loop."""
        self._broker.loop.post(partial(method, self.intake, *arguments))

    def close(self) -> None:
        # The intake's tasks do not exist in a forked child, which closes the pool that it inherits, or in a later test.
        if self.intake.is_in_use and self._generation is self._broker.base.generation:
            with suppress(ClientClosed):  # closing the client has returned the jobs
                self._broker.loop.run(self.intake.close())
        self._tag_to_queue.clear()
        self._callbacks.clear()
        super().close()


def _matches(exchange: Any, bindings: list[Any], message: RawMessage) -> bool:
    return bool(exchange.lookup(bindings, None, message["properties"]["delivery_info"]["routing_key"], None))


class Transport(virtual.Transport):  # type: ignore[misc]
    """Celery's broker on a cluster of kvstore: the one in `broker_url`, or else the one that `connect` finds."""

    Channel = Channel
    driver_type = driver_name = DRIVER
    can_parse_url = True
    # Without Celery's event loop, the prefork pool and the timers would wait up to two seconds for `drain_events`.
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset({"direct", "topic", "fanout"})
    )
    recoverable_connection_errors = virtual.Transport.connection_errors

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        self.inbox = Inbox()
        self._stop_reading: Callable[[], None] = lambda: None

    @property
    def default_connection_params(self) -> dict[str, Any]:
        return {}  # kombu would fill in `localhost`

    def as_uri(self, uri: str | None, include_password: bool = False, mask: str = "**") -> str:
        uri = uri or os.environ.get("KVSTORE_URL")
        if not uri or include_password:
            return uri or "kv://"
        try:
            parse_url(uri)
        except InvalidRequest:
            return f"kv://{mask}"  # a mistyped URL may have its password anywhere
        return split_credentials(uri)[0]

    def establish_connection(self) -> Any:
        self.close_connection(self)
        self.broker = broker_at(self.client.hostname)
        with _outage_as_connection_error():
            self.broker.loop.run(store_of(queue_in(self.broker.space, "")).check_mode())
        self._generation = self.broker.base.generation
        return super().establish_connection()

    def verify_connection(self, connection: Any) -> bool:
        """Celery keeps its connections for the life of the process, but each test has another cluster or keyspace."""
        return self.broker is broker_at(self.client.hostname) and self._generation is self.broker.base.generation

    def close_connection(self, connection: Any) -> None:
        super().close_connection(connection)
        self._stop_reading()
        self._stop_reading = lambda: None
        self.inbox.close()

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        descriptor = self.inbox.open_socket().fileno()
        loop.add_reader(descriptor, self._on_signal)
        self._stop_reading = partial(loop.remove, descriptor)

    def _on_signal(self) -> None:
        """Deliver one message, so that timers and the pool get their turn between two."""
        self.inbox.clear_signals()
        self._deliver_next()
        if self.inbox.items:
            self.inbox.signal()

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        while not self._deliver_next():
            self.broker.loop.run(self.inbox.wait(timeout))
            if not self.inbox.items:
                raise TimeoutError

    def _deliver_next(self) -> bool:
        while self.inbox.items:
            item = self.inbox.items.popleft()
            if isinstance(item, Exception):
                raise item
            channel = next((each for each in self.channels if each.intake is item.intake), None)
            if channel is not None and channel.deliver(item):  # closing has returned the others
                return True
        return False


# Celery also parses `broker_url` without `broker_transport`, to hide its password in reports.
TRANSPORT_ALIASES.update(dict.fromkeys(("kv", "kvs"), f"{__name__}:Transport"))
# A new worker then asks the others which tasks are revoked.
Mingle.compatible_transports.add(DRIVER)
