"""Names the keyspaces whose change feeds on this node lack writes that their retention should still keep."""

from collections.abc import Iterator

from kvstore.core.feed_retention import EarlyCut
from kvstore.core.text_format import format_duration, quoted
from kvstore.node.replicas.registry import Replicas


def short_feeds(replicas: Replicas, wall_ms: int) -> dict[str, EarlyCut]:
    """Return the latest early cut of each such keyspace. Cuts whose writes would be gone by now are forgotten."""
    cuts = replicas.factory.early_cuts.by_partition
    latest: dict[str, EarlyCut] = {}
    for partition, cut in sorted(cuts.items(), key=lambda each: each[1]):
        keyspaces = replicas.metadata.keyspaces
        place = keyspaces.place_of(partition)
        keyspace = keyspaces.successor_of(partition) if place is None else place.keyspace
        if keyspace is None or cut.upto_ms < wall_ms - keyspace.settings.feed_retention_ms:
            del cuts[partition]
        elif keyspace.settings.feed_retention_ms:
            latest[keyspace.name] = cut
    return latest


def short_feed_warnings(replicas: Replicas, wall_ms: int) -> Iterator[str]:
    for name, cut in short_feeds(replicas, wall_ms).items():
        kept = format_duration(max(0, wall_ms - cut.upto_ms) // 1_000)
        yield f"the feed of keyspace {quoted(name)} reaches back only {kept}, less than its retention: {cut.cause}"
