"""Ensures that all consumers of a consumer group watch the same keys.

A group has one position in each partition. A consumer moves it past the changes of all keys, also of those that it does
not watch. So consumers with different subscriptions would each miss the events in the partitions of the other.

The rows are in the keyspace `watch-groups`. NUMBER is the first id of the watched keyspace, so they outlast splits:

    NUMBER/GROUP/subscription          the Subscription of the group
    NUMBER/GROUP/subscriber/CONSUMER   the Subscription of a consumer, while it runs and for a lease after that
    NUMBER/GROUP/tag                   with hash tags: the one that the group watches; empty if it watches all
"""

import logging
from contextlib import suppress

import msgspec

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.core.errors import InvalidRequest, PreconditionFailed
from kvstore.core.text_format import quoted

log = logging.getLogger("kvstore.client")


class Subscription(msgspec.Struct, array_like=True, frozen=True):
    """The events that a consumer watches."""

    key_or_prefix: bytes
    is_key: bool
    expirations: bool

    def covers(self, other: "Subscription") -> bool:
        """Return whether this has every event of the other."""
        if other.expirations and not self.expirations:
            return False
        if self.is_key:
            return other.is_key and other.key_or_prefix == self.key_or_prefix
        return other.key_or_prefix.startswith(self.key_or_prefix)

    def __str__(self) -> str:
        kind = "key" if self.is_key else "prefix"
        keys = f"the {kind} {quoted(self.key_or_prefix)}" if self.key_or_prefix else "all keys"
        return f"{keys} with expirations" if self.expirations else keys


_DECODER = msgspec.msgpack.Decoder(Subscription)


class SubscriptionGuard:
    """Holds a group to the subscription of one consumer, for as long as that consumer renews its lease."""

    def __init__(
        self, rows: AsyncDataSpace[bytes], group: str, consumer: str, subscription: Subscription, lease_s: float
    ) -> None:
        self._rows = rows
        self._group = group
        self._own_key = f"subscriber/{consumer}"
        self._subscription = subscription
        self._encoded = msgspec.msgpack.encode(subscription)
        self._lease_s = lease_s

    async def renew(self) -> None:
        """Make this the group's subscription. Raises InvalidRequest if a running consumer holds another one."""
        await self._rows.put(self._own_key, self._encoded, ttl=self._lease_s)
        while True:
            try:
                return await self._store()
            except PreconditionFailed:
                if await self._rows.get("subscription") == self._encoded:
                    return

    async def release(self) -> None:
        await self._rows.delete(self._own_key)

    async def _store(self) -> None:
        """Write the group's subscription. Raises PreconditionFailed if another consumer has written it meanwhile.

        An unchanged one is written, too. The new version fails the conditional write of a consumer that has another
        subscription and has not seen this consumer yet.
        """
        stored = await self._rows.read("subscription")
        if stored.value is None:
            await self._rows.put("subscription", self._encoded, if_absent=True)
            return
        before = _DECODER.decode(stored.value)
        if before != self._subscription and await self._has_subscriber(stored.value):
            raise self._refusal(before)
        await self._rows.put("subscription", self._encoded, if_version=stored)
        self._warn_of_skipped_events(before)

    async def _has_subscriber(self, subscription: bytes) -> bool:
        return subscription in [record.value async for record in self._rows.scan_records(prefix="subscriber/")]

    def _refusal(self, running: Subscription) -> InvalidRequest:
        return InvalidRequest(
            f"the group {self._group} has a consumer of {running}, and would miss events if it also watched "
            f"{self._subscription}: use another group name, or stop that consumer first "
            "(a killed one counts for ten more seconds)",
            consumer_group=self._group,
        )

    def _warn_of_skipped_events(self, before: Subscription) -> None:
        if not before.covers(self._subscription):
            log.warning(
                "the group %s now watches %s, but continues where it stopped watching %s, so it skips earlier events: "
                "scan the keys to catch up, and give each job a group name of its own",
                self._group,
                self._subscription,
                before,
            )


async def bind_to_tag(rows: AsyncDataSpace[bytes], group: str, tag: bytes) -> None:
    """Record the hash tag of a new group. Raises InvalidRequest if the group has another one, even if it has stopped.

    The group of a tag has no positions in other partitions, so it would skip their changes.
    """
    while (bound := await rows.get("tag")) is None:
        with suppress(PreconditionFailed):
            await rows.put("tag", tag, if_absent=True)
    if bound != tag:
        raise InvalidRequest(
            f"the group {group} watches {_describe_tag(bound)}, and would miss events if it also watched "
            f"{_describe_tag(tag)}: use another group name for this prefix"
        )


def _describe_tag(tag: bytes) -> str:
    return f"the hash tag {tag!r}" if tag else "a prefix without a hash tag"
