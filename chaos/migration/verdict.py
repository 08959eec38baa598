"""The checks of a migrated cluster. Each function returns what is wrong, in words."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Final

from chaos.migration.load import CRDT_KEYSPACES, LEADER_KEYSPACES, PLAIN_KEYSPACES, add_in_both_keyspaces
from chaos.migration.records import Ledger, Tally
from kvstore.client.api.client import AsyncClient
from kvstore.core.format_levels import NEWEST_LEVEL, SERVED_LEVEL
from kvstore.planning.ring_plan import single_partitions
from kvstore.sim.cluster import Simulator

EVENT_TIMEOUT_S: Final = 10


def unfinished_work(cluster: Simulator) -> Iterator[str]:
    """Yield what keeps a node from being at the end of the migration, and of the changes that it has interrupted."""
    for name, machine in cluster.machines.items():
        node = machine.node
        if node is None or not node.is_ready:
            yield f"{name} does not serve"
            continue

        metadata = node.replicas.metadata
        if not SERVED_LEVEL <= metadata.level == machine.format_level <= NEWEST_LEVEL:
            yield f"{name} has level {metadata.level}, and {machine.format_level} in its manifest"
        if any(single_partitions(metadata.keyspaces)):
            yield f"{name} still has groups of level 1"
        if metadata.hand_over or metadata.changes or metadata.split:
            yield f"{name} is still in a hand-over, a move or a split"


async def wrong_data(db: AsyncClient, ledger: Ledger) -> AsyncIterator[str]:
    """Yield the differences between the keyspaces and the results that the clients have received."""
    for name, allowed in ledger.values.items():
        records = db.keyspace(name).scan_records()
        found = {record.key.decode(): record.value async for record in records if record.key.decode() in allowed}
        for key, values in allowed.items():
            if found.get(key) not in values:
                yield f"{name}: {key} is {found.get(key)!r}, not one of {values}"

    for name, tally in ledger.counters.items():
        if not _is_possible(total := await db.keyspace(name).counter("count").value(), tally):
            yield f"{name}: the counter is {total} after {tally}"

    for account, tally in ledger.transfers.items():
        async with db.transaction() as tx:
            one, other = [int(await tx.keyspace(name).get(account) or 0) for name in LEADER_KEYSPACES]
        if one != other or not _is_possible(one, tally):
            yield f"{account} has {one} and {other} in the two keyspaces after {tally}"

    for name, expected in ledger.expiries.items():
        record = await db.keyspace(name).read("expiring")
        if (expires := str(record and record.expires)) != expected:
            yield f"{name}: the expiring key ends at {expires}, not at {expected}"


def _is_possible(total: int, tally: Tally) -> bool:
    return tally.acknowledged <= total <= tally.begun


async def wrong_service(db: AsyncClient, ledger: Ledger) -> AsyncIterator[str]:
    """Write to every keyspace, and use the old version and cursor. Raises KvError if the cluster refuses that."""
    await db.run_transaction(add_in_both_keyspaces, "account:new")
    for name in PLAIN_KEYSPACES:
        await db.keyspace(name).put("migrated", b"yes")
    for name in CRDT_KEYSPACES:
        expected = 8 if name in ledger.expiries else 1
        if (total := await db.keyspace(name).increment("expiring")) != expected:
            yield f"{name}: an increment of the expiring counter gives {total}, not {expected}"

    bank = db.keyspace("bank")
    await bank.put("versioned", b"new", if_version=ledger.version)
    async with bank.watch(prefix="feed:", since=ledger.cursor) as watch, asyncio.timeout(EVENT_TIMEOUT_S):
        event = await anext(watch)
    if event.key != b"feed:2":
        yield f"the old cursor continues with {event.key!r}"
