"""Commands for channels. See `kvstore.gateway.redis.channels`."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.gateway.redis.channels import CHANNEL_BYTES_MAX, Topic, key_of, open_channels
from kvstore.gateway.redis.keys import Keys, TransactionKeys
from kvstore.gateway.redis.patterns import filter_names
from kvstore.gateway.redis.replies import Push, RedisError, Replies, Reply
from kvstore.gateway.redis.table import NO_KEYS, Call, Flag, command

MESSAGE_TTL_MS: Final = 10_000
_SUBSCRIPTION: Final = Flag.WHILE_SUBSCRIBED | Flag.NOT_NESTED


def _check_names(names: Sequence[bytes]) -> None:
    if max(map(len, names)) > CHANNEL_BYTES_MAX:
        raise RedisError(f"ERR a channel or its pattern has at most {CHANNEL_BYTES_MAX} bytes")


@command("PUBLISH", Flag.WRITE, NO_KEYS)
async def publish(call: Call, channel: bytes, message: bytes) -> Reply:
    """Return the number of this node's subscribers, as a node of Redis Cluster does."""
    _check_names([channel])
    database = await open_channels(call.session)
    receivers = await call.session.server.channels.count_receivers(channel)
    if isinstance(call.keys, TransactionKeys):
        assert isinstance(call.keys.transaction, AsyncTransaction), "commands get the selected database"
        key = key_of(channel, 1 + call.keys.transaction.writes)
        await call.keys.within(database).put(key, message, MESSAGE_TTL_MS)
    else:
        await Keys(database).put(key_of(channel, 0), message, MESSAGE_TTL_MS)
    return receivers


def _add_commands(letter: str, is_pattern: bool) -> None:
    @command(letter + "SUBSCRIBE", _SUBSCRIPTION)
    async def subscribe(call: Call, name: bytes, *names: bytes) -> Reply:
        _check_names((name, *names))
        await call.session.server.channels.subscribe(call.session, [Topic(each, is_pattern) for each in (name, *names)])
        return Replies()

    @command(letter + "UNSUBSCRIBE", _SUBSCRIPTION)
    async def unsubscribe(call: Call, *names: bytes) -> Reply:
        session = call.session
        channels = call.session.server.channels
        topics = [Topic(name, is_pattern) for name in names]
        topics = topics or [topic for topic in channels.topics(session) if topic.is_pattern == is_pattern]
        for topic in topics:
            channels.unsubscribe(session, topic)
        return Replies() if topics else Push((letter.lower().encode() + b"unsubscribe", None, session.subscriptions))


_add_commands("", is_pattern=False)
_add_commands("P", is_pattern=True)


def _subscribers(call: Call, is_pattern: bool) -> Counter[bytes]:
    counts: Counter[bytes] = Counter()
    for topic, count in call.session.server.channels.visible_to(call.session.caller):
        if topic.is_pattern == is_pattern:
            counts[topic.name] += count
    return counts


@command("PUBSUB|CHANNELS")
async def pubsub_channels(call: Call, pattern: bytes = b"*") -> Reply:
    return await filter_names(pattern, _subscribers(call, is_pattern=False))


@command("PUBSUB|NUMSUB")
async def pubsub_numsub(call: Call, *channels: bytes) -> Reply:
    counts = _subscribers(call, is_pattern=False)
    return [each for channel in channels for each in (channel, counts[channel])]


@command("PUBSUB|NUMPAT")
async def pubsub_numpat(call: Call) -> Reply:
    return len(_subscribers(call, is_pattern=True))
