"""Restores a leaderless keyspace with transactions (`transactions/intents.py`).

A backup has its intents as a keyspace of their own. Those that were not deleted at the instant are merged into the
restored rows, so that each transaction is whole. The new keyspace begins without intents.
"""

from collections import defaultdict

from msgspec.structs import replace

from kvstore.client.backup.pages import Row
from kvstore.client.routes.routing import Route
from kvstore.clocks import causality, encoding
from kvstore.clocks.vector_clocks import TRANSACTION_ACTOR
from kvstore.core.ids import PartitionId
from kvstore.transactions.intents import decode_intent


def records_by_partition(intents: list[Row], owner: Route) -> dict[PartitionId, list[Row]]:
    """Convert rows of intents to those of their owner."""
    records: defaultdict[PartitionId, list[Row]] = defaultdict(list)
    for key, timestamp, value, *_ in intents:
        records[owner.partition_id_of(key)].append((key, encoding.encode(decode_intent(value).record(timestamp))))
    return records


def with_actor(rows: list[Row], actor: int, timestamp_max: int) -> list[Row]:
    """Give the writes of transactions an ordinary actor, and timestamps up to `timestamp_max`.

    Their counters are timestamps, which may be ahead of this cluster's clocks. Their tombstones can be collected, too.
    """
    return [(key, _with_actor(record, actor, timestamp_max)) for key, record in rows]


def _with_actor(record: bytes, actor: int, timestamp_max: int) -> bytes:
    versions = encoding.decode(record)
    if TRANSACTION_ACTOR not in versions.context:
        return record
    context = {actor if each == TRANSACTION_ACTOR else each: counter for each, counter in versions.context.items()}
    siblings = [
        replace(each, actor=actor, timestamp=min(each.timestamp, timestamp_max))
        if each.actor == TRANSACTION_ACTOR
        else each
        for each in versions.siblings
    ]
    return encoding.encode(causality.Versions(context, tuple(sorted(siblings, key=lambda each: each.dot))))
