"""The keys of leaderless keyspaces in an attempt, which reads, locks and writes their intents (`core/intents.py`).

A read gets the key's intent as of some stamp, and then its record from a majority. An intent is deleted only after a
majority has it, so the two together include every commit up to that stamp. The commit checks that the key has got no
other intent since.
"""

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from kvstore.client.options import ReadMode
from kvstore.client.records import Receipt
from kvstore.client.rpc.batching import ReadBatcher
from kvstore.client.rpc.bulk import Bulk
from kvstore.client.rpc.connection_pool import find_route
from kvstore.client.rpc.request_batch import OPERATION_BYTES
from kvstore.client.rpc.routing import Route
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.transactions.read_write_set import RoutedKey, conflict_error
from kvstore.core import causality
from kvstore.core.causality import EMPTY_VERSIONS, Versions
from kvstore.core.commands import StoredValue
from kvstore.core.errors import KvError
from kvstore.core.ids import Millis
from kvstore.core.intents import Intent, decode_intent, last_commit_of
from kvstore.core.staged_names import intents_name, is_intents
from kvstore.placement.keyspaces import majority_of
from kvstore.v1 import kv_pb2 as pb

if TYPE_CHECKING:
    from kvstore.client.transactions.attempt import Attempt


class Committed(NamedTuple):
    """What an attempt has read of a key, and the receipt of the quorum read."""

    versions: Versions
    receipt: Receipt


async def get(
    attempt: "Attempt", owner: Route, key: bytes, deadline: float, *, exclusive: bool = False
) -> Versions | StoredValue | None:
    """Return the siblings of a key, or the attempt's own write of it. See `Attempt.get`."""
    intents = await intents_route(attempt, owner, deadline)
    if (own := attempt.read_write_set.writes.get((intents, key))) is not None:
        value = decode_intent(own.value).value
        return None if value is None else StoredValue(0, value)
    if exclusive and (intents, key) in attempt.leaderless_reads:
        await attempt.get(intents, key, deadline, exclusive=True)
    return (await read(attempt, owner, key, deadline, exclusive=exclusive)).versions


async def write(
    attempt: "Attempt", owner: Route, key: bytes, value: bytes | None, ttl_ms: int | None, deadline: float
) -> Intent:
    """Replace the siblings of a key at the commit; None deletes them. The key is read first, unless it was.

    A `ttl_ms` of 0 is that of the keyspace, and with None the value never expires.
    """
    known = (await read(attempt, owner, key, deadline, exclusive=True)).versions
    intents = await intents_route(attempt, owner, deadline)
    intent = Intent(known.context, value, 0 if ttl_ms is None else ttl_ms or owner.info.ttl_ms)
    if value is not None or not known.is_deleted or (intents, key) in attempt.read_write_set.writes:
        await attempt.write(intents, intent.command(key), deadline)
    return intent


async def intents_route(attempt: "Attempt", owner: Route, deadline: float) -> Route:
    """Raises the errors of `Attempt.check`, such as WrongMode for a keyspace without transactions."""
    if not owner.info.has_intents:
        attempt.check(owner)
    name = intents_name(owner.info.name)
    route = attempt.runtime.cluster_map.used_routes.get(name)
    if route is None:
        await attempt.runtime.direct_calls.move_to_loop()
        route = await find_route(attempt.runtime, name, deadline)
    attempt.check(route)
    return route


async def read(attempt: "Attempt", owner: Route, key: bytes, deadline: float, *, exclusive: bool) -> Committed:
    """Return the committed state of a key. An attempt reads it once, so that plain writes do not change it."""
    intents = await intents_route(attempt, owner, deadline)
    reads = attempt.leaderless_reads
    if (intents, key) in reads:
        return reads[intents, key]
    batchers = attempt.runtime.batchers
    row = await attempt.get(intents, key, deadline, exclusive=exclusive)
    as_of = attempt.as_of if row is None else row.stamp
    if row is None and attempt.is_serializable and not attempt.reads_snapshot:  # a lock has no stamp, and may be lost
        later, receipt = await _submit(attempt, batchers.snapshot_reads(intents, 0), key, deadline)
        as_of = receipt.stamp
        if later is not None:
            raise attempt._fail(conflict_error(key))
    found, receipt = await _submit(attempt, batchers.reads(owner.latest, ReadMode(), True), key, deadline)
    versions = found or EMPTY_VERSIONS
    has_old_quorum = receipt.acknowledged < min(majority_of(owner.info.replicas), _present_majority(attempt, receipt))
    if has_old_quorum or _is_newer(versions, as_of):
        raise attempt._fail(conflict_error(key))
    attempt.read_write_set.absent_since.setdefault((intents, key), as_of)
    if row is not None:
        versions = _with_intent(versions, row, Millis(await attempt.now_ms(intents, key, deadline)))
    return reads.setdefault((intents, key), Committed(versions, receipt))


def _present_majority(attempt: "Attempt", receipt: Receipt) -> int:
    """While a keyspace gets more replicas, its partitions have fewer than its settings."""
    return majority_of(len(attempt.runtime.cluster_map.replicas_of(receipt.group)))


async def _submit(attempt: "Attempt", batcher: ReadBatcher[Any], key: bytes, deadline: float) -> Any:
    if attempt.takes_no_locks():
        return await batcher.submit(key, deadline)
    weight = len(key) + OPERATION_BYTES + batcher.route.value_bytes
    await attempt.runtime.direct_calls.move_to_loop()
    await attempt.acquire_capacity(batcher.route, weight, deadline)
    return await batcher.add(key, deadline, weight)


def _is_newer(versions: Versions, as_of: int) -> bool:
    return last_commit_of(versions) > as_of


def _with_intent(versions: Versions, row: StoredValue, now: Millis) -> Versions:
    both = causality.merged(versions, decode_intent(row.value).record(row.stamp))
    return causality.decode(causality.visible_at(causality.encode(both), now))


async def wait_until_published(runtime: ClientRuntime, written: Iterable[RoutedKey], deadline: float) -> None:
    """Wait until plain reads find the committed intents among these keys, for half of the time that is left.

    The commit holds in any case, and the nodes publish it later.
    """
    keys: defaultdict[Route, list[bytes]] = defaultdict(list)
    for route, key in written:
        if is_intents(route.info.name):
            keys[route].append(key)
    until = (runtime.clock() + deadline) / 2
    for route, some in keys.items():
        with suppress(KvError):
            await runtime.direct_calls.move_to_loop()
            await Bulk(runtime, route, until).read(some, ReadMode(pb.READ_LEVEL_LINEARIZABLE))
