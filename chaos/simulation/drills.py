"""Drills: one scripted fault on the healed cluster, after all other checks, judged only by what clients see.

They cover what faults during the run cannot. A demand for progress needs a cluster with no other fault. The loss of a
disk that has the only copy of a write is beyond `chaos/nemesis/limits.py`, and the invariants do not hold after it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from itertools import count, islice
from typing import Any, Final

from chaos.nemesis.limits import has_all_replicas
from chaos.runner.sim_cluster import PinnedTransport, SimTestbed
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.config.run_config import KEYSPACE, RunConfig
from chaos.simulation.cross_keyspace import COMMITS_STAY, commit_to_both
from kvstore.client.api.space import AsyncSpace
from kvstore.client.values.records import Record
from kvstore.core.errors import KvError
from kvstore.core.ids import NodeId
from kvstore.faults import (
    ClientWeather,
    ClockDrift,
    CopyDisk,
    FullDisk,
    Heal,
    NetworkFaults,
    RestoreDisk,
    RoomyDisk,
    Weather,
    WipeDisk,
    between,
    isolated,
)
from kvstore.faults.units import MILLI, TRUE_RATE
from kvstore.partitioning.keyspaces import Partition
from kvstore.sim.machine import NullObserver

Drill = Callable[[SimTestbed], Coroutine[Any, Any, None]]
DRILL_SHARE: Final = 0.3
"""Share of the runs that end with a drill, if their mode has one."""
REPLICAS_MIN: Final = 3
TIMEOUT_S: Final = 60.0
"""Time for each step of a drill."""
POLL_S: Final = 0.1
COLLECTION_S: Final = 15.0
"""Time in which the leaders collect a tombstone that all of them have."""
KEY: Final = "drill"
NEAR_LINK: Final = NetworkFaults(delay_us_min=5 * MILLI, delay_us_max=5 * MILLI)
"""Slower than the way to a client, and well below every election timeout."""


def run_drill(testbed: SimTestbed, config: RunConfig) -> None:
    """Run a drill of the mode, in some runs without splits. Raises Violation."""
    cluster = testbed.cluster
    rng = cluster.streams.stream("drill")
    drills = _drills_for(config)
    if not drills or config.partitions_max or rng.random() >= DRILL_SHARE:
        return
    if len(_partition(testbed).replicas) < REPLICAS_MIN:
        return
    for machine in (*cluster.machines.values(), *cluster.offline_leaders.values()):
        machine.observer = NullObserver()
    drill = rng.choice(drills)
    cluster.injected[f"Drill {drill.__name__}"] += 1
    testbed.run(drill(testbed), 20 * TIMEOUT_S)


def _drills_for(config: RunConfig) -> tuple[Drill, ...]:
    if config.keyspace.mode == "leader":
        return (drop_silent_primary,) if config.transactions else (fill_leaders_disk,)
    return (slow_down_coordinator, remount_volume) if config.keyspace.conflicts in ("siblings", "lww") else ()


async def fill_leaders_disk(testbed: SimTestbed) -> None:
    """The disk of a leader is full. The other replicas are a majority, so writes must go on."""
    cluster = testbed.cluster
    db = testbed.client().keyspace(KEYSPACE)
    written = await _retry("progress", lambda: db.write(KEY, b"before", acks="majority"))
    partition_id = _partition(testbed).id
    keys = (key for number in count() if _partition(testbed, key=(key := f"{KEY}{number}")).id == partition_id)
    for _ in range(2):  # the first leader may have been about to hand over to the preferred one anyway
        leader = NodeId(written.receipt.node)
        cluster.inject(FullDisk(leader))
        for key in islice(keys, 10):
            put = partial(db.write, key, bytes(30_000), acks="majority")
            written = await _retry("one full disk stops no writes", put)
            await asyncio.sleep(POLL_S)
        cluster.inject(RoomyDisk(leader))


async def drop_silent_primary(testbed: SimTestbed) -> None:
    """The primary of a commit is cut off before its decision arrives, and its keyspace is dropped without force."""
    cluster = testbed.cluster
    client = testbed.client()
    await _retry("progress", lambda: client.create_keyspace(KEY, replicas=1, partitions=8, if_absent=True))
    keys = [f"{KEY}{number}" for number in range(20)]
    primaries = {key: _partition(testbed, KEY, key).replicas[0] for key in keys}
    key = max(keys, key=lambda key: primaries[key] != cluster.leader_of(_partition(testbed, KEYSPACE, key).id))
    others = [node for node in testbed.nodes if node != primaries[key]]
    cluster.inject(Weather(NEAR_LINK, between([primaries[key]], others)))
    await _retry("progress", lambda: commit_to_both(client, KEY, KEYSPACE, key))
    cluster.inject(isolated(primaries[key], cluster.names))
    with suppress(KvError):
        await testbed.new_client(others[0], transport=PinnedTransport).drop_keyspace(KEY, timeout=30)
    cluster.inject(Heal())
    if await _retry("progress", lambda: client.keyspace(KEYSPACE).get(key)) is None:
        raise Violation(COMMITS_STAY, f"the acknowledged commit of {key!r} is missing in {KEYSPACE}")


async def slow_down_coordinator(testbed: SimTestbed) -> None:
    """A client's node becomes slow before a put, which another client then deletes. No late copy may bring it back.

    The first delay leaves the put enough time. With the second one, the client has to turn to another node.
    """
    cluster = testbed.cluster
    at = _pinned_to_replicas(testbed)
    for node in testbed.nodes:  # an attempt expires by the clock of its node
        cluster.inject(ClockDrift(node, TRUE_RATE))

    for delay_ms in (600, 2_500):
        db = testbed.client().keyspace(KEYSPACE).with_options(write=1)
        for _ in range(30):  # the client learns the usual latency
            first = await _retry("progress", partial(db.write, KEY, b"first", context=await _read(db)))

        slow = NodeId(first.receipt.node)
        network = NetworkFaults(delay_us_min=delay_ms * MILLI, delay_us_max=delay_ms * MILLI)
        cluster.inject(Weather(network, between([slow], [node for node in testbed.nodes if node != slow])))
        cluster.inject(ClientWeather(network, (slow,)))

        written = await _retry("progress", partial(db.write, KEY, b"deleted", context=first.version))
        other = next(at[node] for node in (NodeId(written.receipt.node), *at) if node != slow)
        await _retry("progress", partial(other.erase, KEY, context=written.version, write=1))

        # The late copy needs one delay to reach the slow node, and one more to reach the others.
        await asyncio.sleep(2 * delay_ms / 1000)
        cluster.inject(Heal())
        if b"deleted" in await _agreed_values(list(at.values())):
            raise Violation(
                "a slow node undoes no write", f"a deleted value returned while {slow} was {delay_ms} ms away"
            )


async def remount_volume(testbed: SimTestbed) -> None:
    """A node starts without the volume that has the only copy of a write, and gets it back after the key is deleted.

    The replicas must agree again, and what was deleted must stay deleted. With siblings, the unsent write is
    concurrent with the delete, and may appear.
    """
    cluster = testbed.cluster
    at = _pinned_to_replicas(testbed)
    victim, other, *_ = at
    await _retry("progress", lambda: at[victim].write(KEY, b"deleted", write="all"))
    cluster.inject(isolated(victim, cluster.names))
    unsent = await _retry("progress", lambda: at[victim].write(KEY, b"unsent", write=1))
    cluster.inject(CopyDisk(victim))
    cluster.inject(WipeDisk(victim))
    await _recover(testbed, victim)
    deleted = await _retry("progress", lambda: at[other].erase(KEY, write="all"))
    await asyncio.sleep(COLLECTION_S)
    cluster.inject(RestoreDisk(victim))
    await _recover(testbed, victim)
    found = await _agreed_values(list(at.values()))
    is_lww = (await at[other].info()).conflicts == "lww"
    is_older = unsent.version and deleted.version and unsent.version.stamp < deleted.version.stamp
    if b"deleted" in found or (found and is_lww and is_older):
        raise Violation("deleted values stay deleted", f"{sorted(found)} returned with the old volume of {victim}")


async def _recover(testbed: SimTestbed, node: NodeId) -> None:
    """Start a node, give its peers time to expose an older disk, and wait until it has all its replicas."""
    cluster = testbed.cluster
    cluster.inject(Heal())
    await asyncio.sleep(2)
    for _ in range(round(TIMEOUT_S / POLL_S)):
        if has_all_replicas(cluster, cluster.machines[node]):
            return
        await asyncio.sleep(POLL_S)
    raise Violation("convergence", f"{node} does not recover after the change of its volume")


async def _agreed_values(replicas: list[AsyncSpace[bytes]]) -> frozenset[bytes]:
    """Wait until reads at all replicas return the same values of the key."""
    found: set[frozenset[bytes]] = set()
    for _ in range(round(TIMEOUT_S)):
        await asyncio.sleep(1)
        found = {frozenset(each.value for each in (await _read(db)).siblings) for db in replicas}
        if len(found) == 1:
            return found.pop()
    raise Violation("convergence", f"after a drill, the replicas return {found}")


async def _read(db: AsyncSpace[bytes]) -> Record[bytes]:
    return await _retry("progress", lambda: db.read(KEY))


def _pinned_to_replicas(testbed: SimTestbed) -> dict[NodeId, AsyncSpace[bytes]]:
    """Return a client for each replica of the key, which reaches only that node."""
    replicas = _partition(testbed).replicas
    return {node: testbed.new_client(node, transport=PinnedTransport).keyspace(KEYSPACE) for node in replicas}


def _partition(testbed: SimTestbed, keyspace: str = KEYSPACE, key: str = KEY) -> Partition:
    assert testbed.cluster.ring is not None, "the cluster is healed"
    return testbed.cluster.ring.partition_of(keyspace, key.encode())


async def _retry[T](check: str, request: Callable[[], Awaitable[T]]) -> T:
    """Repeat a request until it succeeds. Raises Violation of this check after the timeout."""
    now = asyncio.get_running_loop().time
    deadline = now() + TIMEOUT_S
    while True:
        try:
            return await request()
        except KvError as error:
            if now() > deadline:
                raise Violation(
                    check, f"a request fails for {TIMEOUT_S:g} s: {type(error).__name__}: {error}"
                ) from error
        await asyncio.sleep(POLL_S)
