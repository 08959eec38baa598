"""Ensures that all consumers of a consumer group watch the keys with which the group began.

A group has one position in each partition. A consumer moves it past the changes of all keys, also of those that it does
not watch. So a consumer with another subscription would skip the events of the first one, even if that has stopped.
"""

from contextlib import suppress

import msgspec

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.core.errors import InvalidRequest, PreconditionFailed
from kvstore.data_model.watch_groups import SUBSCRIPTION_KEY, TAG_KEY, Subscription
from kvstore.partitioning.hashing import hash_tag, hashed_part


async def subscribe(rows: AsyncDataSpace[bytes], group: str, wanted: Subscription) -> None:
    """Record the subscription of a new group. Raises InvalidRequest if the group has another one."""
    while (stored := await rows.get(SUBSCRIPTION_KEY)) is None:
        await _check_tag(rows, group, wanted)
        with suppress(PreconditionFailed):
            await rows.put(SUBSCRIPTION_KEY, msgspec.msgpack.encode(wanted), if_absent=True)

    if (present := msgspec.msgpack.decode(stored, type=Subscription)) != wanted:
        raise _refusal(group, str(present), wanted)


async def _check_tag(rows: AsyncDataSpace[bytes], group: str, wanted: Subscription) -> None:
    """A group that was stored without a subscription has positions only in the partition of its tag."""
    own_tag = hashed_part(wanted.key_or_prefix) if wanted.is_key else hash_tag(wanted.key_or_prefix)
    if (tag := await rows.get(TAG_KEY)) not in (None, own_tag):
        raise _refusal(group, f"the hash tag {tag!r}" if tag else "a prefix without a hash tag", wanted)


def _refusal(group: str, present: str, wanted: Subscription) -> InvalidRequest:
    return InvalidRequest(
        f"the group {group} watches {present}, and would miss events if it also watched {wanted}: use another group "
        "name, or first delete the group with `kvstore consumers --delete KEYSPACE/GROUP`",
        consumer_group=group,
    )
