"""Keeps the consumers of a group to the same keys.

A group has one position in each partition. A consumer moves it past the changes of all keys, also of those that it does
not watch. So consumers with different subscriptions would each miss the events in the partitions of the other.
"""

import logging
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from kvstore.core.errors import InvalidRequest, PreconditionFailed

if TYPE_CHECKING:
    from kvstore.client.aio.space import AsyncSpace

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
        text = self.key_or_prefix.decode(errors="backslashreplace")
        keys = f"the {kind} {text!r}" if text else "all keys"
        return f"{keys} with expirations" if self.expirations else keys


_DECODER = msgspec.msgpack.Decoder(Subscription)


class SubscriptionGuard:
    """Compares the subscription of one consumer with that of its group, which is stored in `rows`."""

    def __init__(self, rows: "AsyncSpace[bytes]", group: str, subscription: Subscription) -> None:
        self._rows = rows
        self._group = group
        self._subscription = subscription
        self.member_row = msgspec.msgpack.encode(subscription)

    async def admit(self, members: Mapping[str, bytes | None]) -> set[str]:
        """Given the rows of the running consumers, return the names of those that share partitions with this one.

        If their subscriptions differ, the stored one prevails, and the other consumers get InvalidRequest. If they
        agree, theirs is stored. The row of an older client is empty, and agrees with all.
        """
        differing = {name: row for name, row in members.items() if row and row != self.member_row}
        stored = await _get_or_create(self._rows, "subscription", self.member_row)
        if stored != self.member_row:
            if differing:
                raise self._refusal(_DECODER.decode(min(differing.values())))
            self._warn_of_skipped_events(_DECODER.decode(stored))
            await self._rows.put("subscription", self.member_row)
        return members.keys() - differing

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


async def bind_to_tag(rows: "AsyncSpace[bytes]", group: str, tag: bytes) -> None:
    """Record the hash tag of a new group. Raises InvalidRequest if the group has another one, even if it has stopped.

    The group of a tag has no positions in other partitions, so it would skip their changes.
    """
    bound = await _get_or_create(rows, "tag", tag)
    if bound != tag:
        raise InvalidRequest(
            f"the group {group} watches {_describe_tag(bound)}, and would miss events if it also watched "
            f"{_describe_tag(tag)}: use another group name for this prefix"
        )


def _describe_tag(tag: bytes) -> str:
    return f"the hash tag {tag!r}" if tag else "a prefix without a hash tag"


async def _get_or_create(rows: "AsyncSpace[bytes]", key: str, initial: bytes) -> bytes:
    while (value := await rows.get(key)) is None:
        with suppress(PreconditionFailed):
            await rows.put(key, initial, if_absent=True)
    return value
