"""Only the end of a Raft log is in memory. Real processes get the rest from a data file, which lags the journal."""

import time
from collections.abc import Callable
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from kvstore.client.sync.client import Client
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology

pytestmark = pytest.mark.cluster

TIMEOUT_S = 60.0
SETTINGS = {"raft": {"log_entries_max": 200}, "storage": {"flush_interval_ms": 50}}
VALUE_BYTES = [8 << 10] * 80 + [0] * 100
"""The journal copies the first entries to the data file. The later ones are too small for another copy."""


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def replicas(db: Client) -> list[dict[str, Any]]:
    """Return the status of the partition on each node that answers."""
    return [group for node in db.status().nodes for group in node.get("groups", ()) if group["keyspace"] == "events"]


def test_the_next_leader_retains_a_feed_that_it_has_never_served(tmp_path: Path) -> None:
    settings = {**SETTINGS, "raft": {"log_bytes_max": 1 << 20}}
    keys = [b"%03d" % number for number in range(40)]
    with (
        ProcessCluster.create(Topology.plain(3, settings=settings), folder=tmp_path / "trial") as cluster,
        Client(cluster.url, timeout=TIMEOUT_S, acks="all") as db,
    ):
        db.create_keyspace("events")
        space = db.keyspace("events")

        def write_4_mb() -> None:
            for key in keys:
                space.put(key, bytes(100_000))
            wait_until(lambda: not any(each["unflushed_rows"] for each in replicas(db)))

        write_4_mb()
        wait_until(lambda: all(each["log_start"] for each in replicas(db)))
        with space.watch() as events:
            cursor = events.cursor
        write_4_mb()
        cluster.kill(space.where("key").leader)
        with space.watch(since=cursor) as events:
            assert sorted(islice((event.key for event in events if event.key), len(keys))) == keys


def test_a_watch_and_a_follower_get_evicted_entries(tmp_path: Path) -> None:
    with (
        ProcessCluster.create(Topology.plain(3, settings=SETTINGS), folder=tmp_path / "trial") as cluster,
        Client(cluster.url, timeout=TIMEOUT_S) as db,
    ):
        db.create_keyspace("events", partitions=1)
        space = db.keyspace("events")
        with space.watch() as events:
            space.put("cursor", b"", acks="all")
            cursor = next(events).cursor
        (partition,) = space.partitions()
        follower = next(node for node in partition.replicas[1:] if node != space.where("cursor").leader)
        cluster.kill(follower)
        written = [(b"%03d" % number, bytes(size)) for number, size in enumerate(VALUE_BYTES)]
        for key, value in written:
            space.put(key, value)
        wait_until(lambda: not any(each["unflushed_rows"] for each in replicas(db)))

        with space.watch(since=cursor) as events:
            assert [(event.key, event.value) for event in islice(events, len(written))] == written
        cluster.start(follower)
        space.put("last", b"", acks="all")
        assert [each["log_start"] for each in replicas(db)] == [0, 0, 0], "no log was cut or replaced by a snapshot"
        wait_until(lambda: not any(node["problems"] for node in db.status().nodes))
