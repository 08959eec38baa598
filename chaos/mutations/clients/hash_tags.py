"""Rules of keyspaces with hash tags."""

from collections.abc import Callable, Collection, Sequence

from msgspec.structs import replace

from chaos.mutations.patching import Rule, combine, replace_with, wrap_with
from kvstore.client.routes import routing
from kvstore.data_model.change_feed import Cursor
from kvstore.layers.groups import group_subscription
from kvstore.node.metadata.commands import keyspaces
from kvstore.node.upkeep.size_reading import SizeReading
from kvstore.partitioning import hashing
from kvstore.partitioning.keyspaces import Keyspace, Settings
from kvstore.server.admin import alter_keyspace


def _ignore_end(partitions_in: Callable[..., Sequence[int]]) -> Callable[..., Sequence[int]]:
    return lambda start, end, partitions, hash_tags: partitions_in(start, start, partitions, hash_tags)


def _ignore_partitions(check: Callable[..., None]) -> Callable[..., None]:
    return lambda self, timeline, keyspace, partition_ids: check(self, timeline, keyspace, ())


def _ignore_hash_tags(check: Callable[..., None]) -> Callable[..., None]:
    def broken(keyspace: Keyspace, after: Settings, nodes: Collection[str]) -> None:
        check(keyspace, replace(after, hash_tags=keyspace.settings.hash_tags), nodes)

    return broken


async def _accept_any_tag(*_: object) -> None:
    pass


RULES = (
    Rule(
        "a-tag-has-one-partition",
        "The keys of a hash tag share a partition, and so its causal order.",
        replace_with(hashing, "hash_tag", lambda key: b""),
        mode="multileader",
    ),
    Rule(
        "ranges-beyond-a-tag-ask-all",
        "A scan asks only one partition if its range also ends within the hash tag in which it begins.",
        wrap_with(routing, "partitions_in", _ignore_end),
    ),
    Rule(
        "cursors-cover-their-watch",
        "A watch refuses the cursor of a hash tag if it needs other partitions.",
        wrap_with(Cursor, "check", _ignore_partitions),
    ),
    Rule(
        "groups-keep-their-tag",
        "A consumer group that has stored only its hash tag refuses a prefix with another one.",
        replace_with(group_subscription, "_check_tag", _accept_any_tag),
    ),
    Rule(
        "quotas-add-up-tags",
        "A node does not extrapolate the size of a keyspace with hash tags from its own partitions.",
        replace_with(Keyspace, "may_be_uneven", property(lambda self: False)),
    ),
    Rule(
        "flushes-outdate-sizes",
        "A node measures a keyspace again after writes, before it reports its size as current.",
        replace_with(SizeReading, "on_flushed", lambda self, rows, largest_bytes: None),
    ),
    Rule(
        "tags-change-in-one-partition",
        "Hash tags are turned on or off only while no key would change its partition.",
        combine(
            wrap_with(alter_keyspace, "check_alteration", _ignore_hash_tags),
            wrap_with(keyspaces, "check_alteration", _ignore_hash_tags),
        ),
    ),
)
