"""Watches on real processes: leaders are killed and stopped, and no event is missed."""

from collections.abc import Iterator
from pathlib import Path
from threading import Thread

import pytest

from kvstore.client.sync.client import Client
from kvstore.client.sync.space import Space
from kvstore.client.values.results import Event, EventKind
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology

pytestmark = pytest.mark.cluster

TIMEOUT_S = 60.0
KEYS = [f"k{number}" for number in range(12)]
ROUNDS = 120


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster.create(Topology.plain(3, name="trial"), folder=tmp_path / "trial") as made:
        yield made


def write_rounds(cluster: ProcessCluster) -> None:
    """Every key gets the numbers from 0 on; on the way one leader dies and another one is stopped for a while."""
    with Client(cluster.url, timeout=TIMEOUT_S) as db:
        for number in range(ROUNDS):
            db.put_many(dict.fromkeys(KEYS, b"%d" % number))
            if number == ROUNDS // 4:
                cluster.kill(str(db.where(KEYS[0]).leader))
            elif number == ROUNDS // 2:
                for node in cluster.nodes:
                    if cluster.state(node) == "killed":
                        cluster.start(node)
                db.put_many(dict.fromkeys(KEYS, b"%d" % number), acks="all")
                cluster.pause(str(db.where(KEYS[1]).leader))
            elif number == 3 * ROUNDS // 4:
                for node in cluster.nodes:
                    cluster.resume(node)


def test_a_watch_sees_every_write_in_order_whatever_happens_to_leaders(cluster: ProcessCluster) -> None:
    with Client(cluster.url, timeout=TIMEOUT_S) as db, db.watch(prefix="k") as events:
        writer = Thread(target=write_rounds, args=(cluster,))
        writer.start()
        reported: dict[bytes, list[Event[bytes]]] = {key.encode(): [] for key in KEYS}
        while any(not seen or seen[-1].value != b"%d" % (ROUNDS - 1) for seen in reported.values()):
            event = next(events)
            assert event.kind in (EventKind.PUT, EventKind.LAGGING)
            if event.kind == EventKind.PUT:
                reported[event.key].append(event)
        writer.join()
        for seen in reported.values():
            numbers = [int(event.value or b"") for event in seen]
            assert numbers == sorted(numbers) and set(numbers) == set(range(ROUNDS))
            assert len({event.version for event in seen}) == len(seen), "an uninterrupted watch gets nothing twice"
        middle = reported[KEYS[0].encode()][ROUNDS - 10].cursor
    for node in cluster.nodes:
        cluster.kill(node)
    for node in cluster.nodes:
        cluster.start(node, wait=False)
    cluster.wait_ready()
    with Client(cluster.url, timeout=TIMEOUT_S) as db, db.watch(prefix="k", since=middle) as events:
        again = next(event for event in events if event.key == KEYS[0].encode())
        assert int(again.value or b"") == int(reported[KEYS[0].encode()][ROUNDS - 9].value or b"")


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_without_a_leader_the_last_event_of_a_key_has_its_final_value(cluster: ProcessCluster, mode: str) -> None:
    zones = [Client(f"{cluster.url}?zone={zone}", keyspace="notes", timeout=TIMEOUT_S) for zone in ("z1", "z3")]
    with zones[0] as left, zones[1] as right:
        left.create_keyspace("notes", mode=mode, partitions=4)
        last: dict[bytes, list[bytes]] = {}
        with left.watch(prefix="k", progress=3) as events:
            left.put_many(dict.fromkeys(KEYS, b"first"))
            assert {next(events).key.decode() for _ in KEYS} == set(KEYS)
            cluster.partition(["n1"], ["n2", "n3"])
            for db, value in ((left, b"left"), (right, b"right")):
                db.with_options(write=1).put_many(dict.fromkeys(KEYS, value))
            cluster.kill("n1")  # the node that this watch polled first
            cluster.heal()
            cluster.start("n1")
            right.delete(KEYS[0])
            right.put("k-end", b"")
            whole = right.with_options(read="all") if mode == "leaderless" else right
            for event in events:
                if event.kind == EventKind.PROGRESS and b"k-end" in last and agree(whole, last):
                    break
                if event.key:
                    last[event.key] = sorted(sibling.value for sibling in event.siblings)


def agree(db: Space[bytes], reported: dict[bytes, list[bytes]]) -> bool:
    """Return whether the events end with the current values of the keys."""
    return all(sorted(one.value for one in db.read(key).siblings) == values for key, values in reported.items())
