"""Converts the siblings of a key (`clocks.causality.Versions`) to records and values."""

from collections.abc import Callable

from kvstore.client.arguments.options import LAST_WRITER_WINS
from kvstore.client.arguments.resolvers import Resolver
from kvstore.client.routes.routing import Route
from kvstore.client.values import records
from kvstore.client.values.records import Receipt, Record
from kvstore.clocks.causality import (
    Context,
    Dot,
    Sibling,
    Versions,
    context_for_reader,
    context_for_writer,
    fully_expired_at,
    newest_only,
)
from kvstore.clocks.encoding import encode_context
from kvstore.clocks.hybrid_clock import Timestamp
from kvstore.clocks.versions import CausalVersion
from kvstore.partitioning.hashing import key_hash

Way = Resolver | str | None
"""How siblings are resolved, see `Options.resolver`."""


def visible(known: Versions, way: Way) -> Versions:
    """Return the siblings that a read considers. With last writer wins, the newest hides the others."""
    return newest_only(known) if way == LAST_WRITER_WINS else known


def is_present(known: Versions, way: Way) -> bool:
    """Return whether a read finds at least one value."""
    if len(known.siblings) == 1:
        return known.siblings[0].value is not None
    return not visible(known, way).is_deleted


def found(known: Versions, way: Way) -> list[Sibling]:
    """Return the writes from which a read chooses, oldest first: none, one, or several siblings.

    If a delete is concurrent with a put, the put's value remains, except with last writer wins.
    """
    left = visible(known, way)
    return sorted((one for one in left.writes if one.value is not None), key=lambda one: (one.timestamp, one.dot))


def record_of[V](
    route: Route, stored: bytes, key: bytes, known: Versions, decode: Callable[[bytes], V], receipt: Receipt | None
) -> Record[V]:
    """Return the record of a key, which the nodes know as `stored`.

    Its version is a context that covers all known writes, including deletes and replaced values, but no expired value
    that another replica may have renewed.
    """
    names = route.actor_names.among(known.context) if len(known.siblings) > 1 else route.actor_names
    is_alone = len(known.writes) == 1

    values = found(known, None)
    is_one_write = len(values) == 1 and route.info.conflicts == "siblings"
    only_value = (values[0].dot, values[0].renewed) if is_one_write else None

    def version(context: Context, timestamp: int, value_count: int = 1, dot: Dot | None = None) -> CausalVersion:
        seen = encode_context(route.for_nodes(context))
        partition_id = route.partition_id_of(stored)
        return CausalVersion(
            route.timeline,
            partition_id,
            Timestamp(timestamp),
            key_hash(stored),
            seen,
            names,
            value_count,
            dot,
            is_alone,
            only_value,
        )

    siblings = tuple(
        records.Sibling(
            decode(one.value),
            version(context_for_writer(known, one.dot), one.timestamp, dot=one.dot),
            records.expiry_time(one.expires),
        )
        for one in values
        if one.value is not None
    )

    newest = max((one.timestamp for one in known.siblings), default=0)
    content = siblings[-1].value if siblings else None
    expires = records.expiry_time(fully_expired_at(known) or 0)
    whole = version(_context_of_record(route, known, receipt), newest, len(siblings))
    agree = len(siblings) > 1 and len(set(known.values)) == 1
    return Record(key, bool(siblings), content, whole, receipt, siblings, expires, agree)


def _context_of_record(route: Route, known: Versions, receipt: Receipt | None) -> Context:
    """Return the context with which a put replaces what a read has found."""
    info = route.info
    answered = receipt.acknowledged if receipt else info.read_quorum
    # For the sake of transactions, nodes report the expiry even to a read that cannot have missed a renewal.
    has_all_renewals = info.has_intents and answered + info.write_quorum > info.replicas
    return known.context if has_all_renewals or info.merges else context_for_reader(known)


def written_version(route: Route, key: bytes, timestamp: int, context: bytes) -> CausalVersion:
    """Return the version of a write to a stored key."""
    return CausalVersion(
        route.timeline, route.partition_id_of(key), Timestamp(timestamp), key_hash(key), context, route.actor_names
    )


def resolve_value[V](record: Record[V], known: Versions, way: Way) -> list[V]:
    """Return the value that a read returns, in a list; empty if there is none.

    Raises ConflictError for siblings without a resolver.
    """
    if callable(way) and len(record.siblings) > 1:
        return [way(record.key, [sibling.value for sibling in record.siblings])]
    if way == LAST_WRITER_WINS:
        return [record.siblings[-1].value] if is_present(known, way) else []
    if record.has_conflict:
        raise records.conflict_error(record)
    return [sibling.value for sibling in record.siblings[-1:]]
