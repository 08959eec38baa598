"""Channels: the subscriptions of a node's connections, and the watches that bring their messages.

A message is a short-lived value in the keyspace `redis-channels`, under the name of its channel, a zero byte and a
number. That keyspace has one partition, so all messages have one order, and rights for channels are rights for its
keys. Subscriptions share a watch if they have the same caller and the same grant.

The channel `__keyevent@N__:expired` has a watch of the expirations in database N instead.
"""

import asyncio
import logging
import math
import re
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import Final, NamedTuple

from kvstore.access.rights import Right
from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.values.results import Event, EventKind
from kvstore.core.errors import KvError, WrongMode
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.data_model.typed_values import to_plain_value
from kvstore.gateway.redis.keys import CHANNELS, Database
from kvstore.gateway.redis.patterns import compile_pattern, prefix_of
from kvstore.gateway.redis.replies import Push, RedisError
from kvstore.gateway.redis.session import Session
from kvstore.server.access.caller import Caller

log = logging.getLogger("kvstore.gateway.redis")

CHANNEL_BYTES_MAX: Final = KEY_BYTES_MAX - 8
SUBSCRIPTIONS_MAX: Final = 10_000
"""Of one connection."""
PATTERNS_MAX: Final = 1_000
"""Different patterns of one watch."""
_EXPIRED: Final = re.compile(rb"__keyevent@(\d|1[0-5])__:expired")
_NOTIFICATIONS: Final = (b"__keyevent@", b"__keyspace@")
_STEPS: Final = 32
"""Patterns that are tested, or messages that are sent, before other work of the node continues."""


def key_of(channel: bytes, number: int) -> bytes:
    """Return the key of a message. The messages of one transaction have different numbers."""
    return b"%b\0%d" % (channel, number)


async def open_channels(session: Session) -> Database:
    """Return the keyspace of messages. Raises WrongMode if it was created with other settings."""
    database = await session.database_named(CHANNELS)
    route = await database.route()
    if route.is_causal or route.info.partitions != 1:
        raise WrongMode(f"the keyspace {CHANNELS} needs a leader and one partition: drop it, and create it so")
    return database


class Topic(NamedTuple):
    """A channel or a pattern."""

    name: bytes
    is_pattern: bool

    @property
    def prefix(self) -> bytes:
        """The bytes with which all of its channels begin."""
        return prefix_of(self.name) if self.is_pattern else self.name


class Source(NamedTuple):
    """The keys that a watch reads, and the caller whose rights it has."""

    caller: Caller
    keyspace: str
    prefix: bytes

    @classmethod
    def of(cls, caller: Caller, topic: Topic) -> "Source":
        """Return the widest source of a topic that the caller may read. Raises RedisError or PermissionDenied."""
        prefix = topic.prefix
        if expired := _EXPIRED.fullmatch(topic.name):
            keyspace = f"redis-{int(expired[1])}"
            prefix = b""
        elif prefix.startswith(_NOTIFICATIONS) or (topic.is_pattern and prefix == b"__key"):
            raise RedisError("ERR the only keyspace notification is __keyevent@N__:expired, for one database N")
        else:
            keyspace = CHANNELS
        caller.require(Right.READ, keyspace, prefix)
        granted = (prefix[:end] for end in range(len(prefix) + 1) if caller.allows(Right.READ, keyspace, prefix[:end]))
        return cls(caller, keyspace, next(granted))


class Feed:
    """One watch, and the subscriptions that it serves."""

    def __init__(self, source: Source, database: Database) -> None:
        self.source = source
        self._database = database
        self.has_messages = source.keyspace == CHANNELS
        """Otherwise it has expirations."""
        self.subscribers: dict[Topic, dict[Session, float]] = {}
        """For each subscriber, the timestamp after which it gets messages."""
        self.patterns: dict[Topic, Callable[[bytes], object]] = {}
        self.has_ended = False
        """Whether the watch has failed, for example because the caller has lost its right."""
        # Unlike the database, a derived space creates no keyspace. So the watch cannot undo a drop.
        space = database.with_options()
        self._watch: AsyncWatch[bytes] = space.watch(prefix=source.prefix, expirations=not self.has_messages)
        self._beginning = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    def add(self, topic: Topic, session: Session) -> None:
        """Add a subscriber that gets no messages yet. Raises RedisError."""
        if topic.is_pattern and topic not in self.patterns:
            if len(self.patterns) >= PATTERNS_MAX:
                raise RedisError(f"ERR a user subscribes to at most {PATTERNS_MAX} different patterns on one node")
            self.patterns[topic] = compile_pattern(topic.name)
        self.subscribers.setdefault(topic, {})[session] = math.inf

    def remove(self, topic: Topic, session: Session) -> None:
        del self.subscribers[topic][session]
        if not self.subscribers[topic]:
            del self.subscribers[topic]
            self.patterns.pop(topic, None)

    async def present_timestamp(self) -> int:
        """Start the watch if necessary, and return the timestamp of the latest message: the watch may be behind it."""
        async with self._beginning:
            if self._task is None and not self.has_ended:
                await self._watch.begin()
                self._task = asyncio.create_task(self._run())
        if not self.has_messages:
            return 0
        receipt = (await self._database.read(key_of(self.source.prefix, 0))).receipt
        assert receipt is not None, "it was a read of one key"
        return receipt.stamp

    async def topics_of(self, channel: bytes) -> AsyncIterator[Topic]:
        """Return the topics that include a channel."""
        yield Topic(channel, False)
        for step, (topic, matches) in enumerate(list(self.patterns.items()), 1):
            if matches(channel):
                yield topic
            if step % _STEPS == 0:
                await asyncio.sleep(0)

    async def _run(self) -> None:
        try:
            async for event in self._watch:
                await self._on_event(event)
        except KvError as error:
            log.warning("closed the connections of Redis subscribers, which would miss messages: %s", error)
        finally:  # the protocol has no other way to end a subscription
            self.has_ended = True
            self._task = None  # a cancelled task refers to this frame
            for session in {session for sessions in self.subscribers.values() for session in sessions}:
                session.connection.close()

    async def _on_event(self, event: Event[bytes]) -> None:
        if event.kind == EventKind.EXPIRE:
            number = self.source.keyspace.removeprefix("redis-").encode()
            # Confirmed subscribers of expirations have the timestamp 0, so the timestamp 1 reaches them all.
            await self._deliver(b"__keyevent@%b__:expired" % number, event.key, 1)
        elif event.kind == EventKind.PUT and self.has_messages:
            assert event.value is not None and event.version is not None, "it is a put"
            channel, separator, _ = event.key.rpartition(b"\0")
            if separator:
                await self._deliver(channel, to_plain_value(event.value), event.version.stamp)

    async def _deliver(self, channel: bytes, message: bytes, timestamp: int) -> None:
        async for topic in self.topics_of(channel):
            head = (b"pmessage", topic.name) if topic.is_pattern else (b"message",)
            push = Push((*head, channel, message))
            for step, session in enumerate(list(self.subscribers.get(topic, ()))):
                if step % _STEPS == 0:
                    await asyncio.sleep(0)
                if self.subscribers.get(topic, {}).get(session, math.inf) < timestamp:
                    session.push(push)

    def close(self) -> None:
        self._watch.close()
        if self._task is not None:
            self._task.cancel()


class Channels:
    """The subscriptions of all connections of a node."""

    def __init__(self) -> None:
        self._feeds: dict[Source, Feed] = {}
        self._subscribed: dict[Session, dict[Topic, Feed]] = {}

    def topics(self, session: Session) -> list[Topic]:
        return list(self._subscribed.get(session, ()))

    async def subscribe(self, session: Session, topics: Sequence[Topic]) -> None:
        """Subscribe to all topics and confirm each, or to none. Raises RedisError or KvError."""
        if session not in self._subscribed:
            self._subscribed[session] = {}
            session.on_reset.append(lambda: self._remove_session(session))

        own = self._subscribed[session]
        new = dict.fromkeys(topic for topic in topics if topic not in own)
        if len(own) + len(new) > SUBSCRIPTIONS_MAX:
            raise RedisError(f"ERR a connection has at most {SUBSCRIPTIONS_MAX} subscriptions")

        try:
            for topic in new:
                await self._add(session, topic)
                await asyncio.sleep(0)
            timestamps = {feed: await feed.present_timestamp() for feed in {own[topic] for topic in new}}
        except BaseException:
            for topic in new:
                self._remove(session, topic)
            raise

        # A new subscriber has an infinite timestamp, and so gets no message, until its subscription is confirmed.
        for topic in topics:
            if topic in new and (sessions := own[topic].subscribers[topic])[session] == math.inf:
                sessions[session] = timestamps[own[topic]]
                session.subscriptions += 1
            _confirm(session, b"subscribe", topic)

    def unsubscribe(self, session: Session, topic: Topic) -> None:
        session.subscriptions -= self._remove(session, topic)
        _confirm(session, b"unsubscribe", topic)

    async def _add(self, session: Session, topic: Topic) -> None:
        source = Source.of(session.caller, topic)
        has_messages = source.keyspace == CHANNELS
        database = await (open_channels(session) if has_messages else session.database_named(source.keyspace))
        await database.route()  # creates a database at its first use
        feed = self._feeds.get(source)
        if feed is None or feed.has_ended:
            feed = Feed(source, database)
        feed.add(topic, session)
        self._feeds[source] = self._subscribed[session][topic] = feed

    def _remove(self, session: Session, topic: Topic) -> bool:
        feed = self._subscribed.get(session, {}).pop(topic, None)
        if feed is not None:
            feed.remove(topic, session)
            if not feed.subscribers:
                feed.close()
                if self._feeds.get(feed.source) is feed:
                    del self._feeds[feed.source]
        return feed is not None

    def _remove_session(self, session: Session) -> None:
        for topic in self.topics(session):
            self._remove(session, topic)
        del self._subscribed[session]
        session.subscriptions = 0

    async def count_receivers(self, channel: bytes) -> int:
        """Return the number of this node's subscriptions that include a channel."""
        feeds = [feed for feed in self._feeds.values() if feed.has_messages and channel.startswith(feed.source.prefix)]
        return sum([len(feed.subscribers.get(topic, ())) for feed in feeds async for topic in feed.topics_of(channel)])

    def visible_to(self, caller: Caller) -> Iterator[tuple[Topic, int]]:
        """Return the topics to which the caller could subscribe, with subscribers. A topic may be repeated."""
        for feed in self._feeds.values():
            sees_all = caller.allows(Right.READ, feed.source.keyspace, feed.source.prefix)
            for topic, sessions in feed.subscribers.items():
                if sees_all or (feed.has_messages and caller.allows(Right.READ, CHANNELS, topic.prefix)):
                    yield topic, len(sessions)


def _confirm(session: Session, kind: bytes, topic: Topic) -> None:
    """Confirmations are pushed like messages, so that both are in the order in which they happened."""
    session.push(Push((b"p" + kind if topic.is_pattern else kind, topic.name, session.subscriptions)))
