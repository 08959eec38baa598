"""Groups that carry many partitions, in whole nodes."""

from collections import Counter

import msgspec
import pytest

from kvstore.core.change_feed import decode_changes
from kvstore.core.group_entries import decode_entry
from kvstore.core.ids import GroupId, NodeId
from kvstore.node.config import RaftConfig, StorageConfig
from kvstore.node.leader.shared_group import SharedGroup
from kvstore.node.requests import (
    AdminResult,
    Answer,
    CreateKeyspaceRequest,
    DropKeyspaceRequest,
    Failure,
    FeedFound,
    FeedRequest,
    Found,
    ReadLevel,
    ReadRequest,
    ScrubRequest,
    Written,
)
from kvstore.node.storage.snapshot_transfer import SnapshotStore
from kvstore.placement.keyspaces import Settings
from kvstore.replication.raft.effects import SnapshotChunkRequest
from kvstore.replication.raft.messages import SnapshotChunk
from kvstore.storage.engine import Batch
from kvstore.storage.keys import DELETING, STATE_TABLES, meta_key, value_prefix
from kvstore.storage.partition_rows import load_partitions
from tests.node import three_nodes
from tests.node.three_nodes import Trio

KEYS = [b"key:%d" % i for i in range(40)]
FOUNDED_MS = 3_000


@pytest.fixture
def trio() -> Trio:
    nodes = Trio(
        raft=RaftConfig(log_entries_max=16, snapshot_chunk_bytes=1024),
        storage=StorageConfig(flush_rows_max=20, flush_interval_ms=100),
    )
    nodes.run(FOUNDED_MS)
    return nodes


def group_of(trio: Trio, key: bytes = KEYS[0], keyspace: str = "default") -> SharedGroup:
    """The group that carries the key's partition, on the leader."""
    partition = trio.nodes[trio.leader_of(key, keyspace)].groups.partition(GroupId(trio.group_of(key, keyspace)))
    assert partition is not None and isinstance(partition.carrier, SharedGroup)
    return partition.carrier


def put_all(trio: Trio, value: bytes) -> None:
    for key in KEYS:
        assert isinstance(trio.answer(trio.leader_of(key), trio.put(key, value)), Written)


def read(trio: Trio, name: NodeId, key: bytes) -> bytes | None:
    answer = trio.answer(name, ReadRequest(GroupId(trio.group_of(key)), [key], ReadLevel.FOLLOWER))
    assert isinstance(answer, Found), answer
    (version,) = msgspec.msgpack.decode(answer.versions)
    return version[1] if version else None


def create(trio: Trio, name: str, partitions: int = 8) -> Answer:
    return trio.answer(trio.names[0], CreateKeyspaceRequest(Settings(name, partitions=partitions)))


def test_one_entry_has_what_all_partitions_get_in_a_step(trio: Trio) -> None:
    leader, group = trio.leader_of(KEYS[0]), group_of(trio)
    assert group.size == 8
    last = group.raft.last.index
    handles = [trio.ask(trio.names[1], trio.put(key, b"v")) for key in KEYS]  # forwarded: they arrive together
    trio.run(200)
    assert all(isinstance(trio.answers[handle], Written) for handle in handles)
    entries = group.raft.log.between(last, group.raft.last.index)
    shares = [share for entry in entries if entry.payload for share in decode_entry(entry.payload).shares]
    assert len({share.partition for share in shares}) == 8 and len(entries) < len(KEYS)
    assert [read(trio, leader, key) for key in KEYS] == [b"v"] * len(KEYS)


def test_a_new_keyspace_needs_no_election_and_no_group(trio: Trio) -> None:
    before = [sorted(host.group for host in node.groups.all()) for node in trio.nodes.values()]
    assert create(trio, "more", 64) == AdminResult()
    trio.run(250)
    ring = trio.nodes[trio.names[2]].ring
    assert ring is not None
    groups = [partition.group for partition in ring.keyspace("more").partitions]
    assert all(node.leader_of(group) for node in trio.nodes.values() for group in groups)
    assert [sorted(host.group for host in node.groups.all()) for node in trio.nodes.values()] == before
    assert group_of(trio, KEYS[0], "more") is not group_of(trio), "each node leads some keyspaces"


def test_writes_to_a_partition_follow_the_entry_that_opens_it(trio: Trio) -> None:
    """A leader accepts them as soon as it knows the partition."""
    put, group = trio.put(KEYS[0], b"early"), GroupId(trio.nodes[trio.names[0]].groups.metadata.next_group)
    create(trio, "more", 1)
    for _ in range(100):
        partitions = {name: node.groups.partition(group) for name, node in trio.nodes.items()}
        leaders = [name for name, each in partitions.items() if each is not None and each.raft.is_leader]  # type: ignore[union-attr]
        if leaders:
            break
        trio.run(10)
    assert isinstance(trio.answer(leaders[0], type(put)(group, put.commands)), Written)


def test_a_dropped_keyspace_leaves_no_rows_and_no_entry_for_it(trio: Trio) -> None:
    create(trio, "brief", 2)
    trio.run(300)
    partition = GroupId(trio.group_of(KEYS[0], "brief"))
    put = trio.put(KEYS[0], b"v")
    written = trio.answer(trio.leader_of(KEYS[0], "brief"), type(put)(partition, put.commands))
    assert isinstance(written, Written)
    trio.run(500)
    data = {row.data for _, row in load_partitions(trio.engines[trio.names[0]])}
    assert trio.answer(trio.names[0], DropKeyspaceRequest("brief")) == AdminResult()
    trio.run(5_000)
    failed = trio.answer(trio.names[0], type(put)(partition, put.commands))
    assert isinstance(failed, Failure) and failed.code == "UnknownKeyspace"
    for engine in trio.engines.values():
        assert partition not in dict(load_partitions(engine))
    rest = {row.data for _, row in load_partitions(trio.engines[trio.names[0]])}
    gone = (data - rest).pop()
    rows = [key for table in STATE_TABLES for key, _ in trio.engines[trio.names[0]].scan(table, table + b"\xff")]
    assert not [key for key in rows if int.from_bytes(key[1:5], "big") == gone]
    trio.crash(trio.names[0])
    trio.start(trio.names[0])
    trio.run(2_000)
    assert not trio.failures


def test_a_replica_that_was_away_gets_all_partitions_in_a_snapshot(trio: Trio) -> None:
    put_all(trio, b"old")
    away = next(name for name in trio.names if name != trio.leader_of(KEYS[0]))
    trio.crash(away)
    create(trio, "meanwhile", 2)
    for _ in range(3):
        put_all(trio, b"new")
    trio.run(1_000)
    assert group_of(trio).raft.log_start.index > 40
    trio.start(away)
    trio.run(5_000)
    assert [read(trio, away, key) for key in KEYS] == [b"new"] * len(KEYS)
    partitions = {name: set(dict(load_partitions(engine))) for name, engine in trio.engines.items()}
    assert partitions[away] == partitions[trio.leader_of(KEYS[0])]


def test_a_snapshot_ends_though_the_engine_closes_its_views_and_clients_write(trio: Trio) -> None:
    leader = trio.leader_of(KEYS[0])
    away = next(name for name in trio.names if name != leader)
    trio.crash(away)
    trio.run(2_000)
    for _ in range(3):
        put_all(trio, b"old" * 10)
    trio.run(1_000)
    engine, views = trio.engines[leader], []
    take_view = engine.snapshot
    engine.snapshot = lambda: views.append(take_view()) or views[-1]
    send, chunks, held = trio._send, [], []

    def slowly(name, peer, messages):
        if any(isinstance(message, SnapshotChunk) for _, message in messages):
            held.append((name, peer, messages))
        else:
            send(name, peer, messages)

    trio._send = slowly
    trio.start(away)
    for turn in range(200):
        trio.run(20)
        if held:
            chunks += [message for _, message in held[0][2] if isinstance(message, SnapshotChunk)]
            if len(chunks) % 4 == 0:
                views[-1].close()
                put_all(trio, b"%30d" % turn)
                trio.run(110)
                last = b"%30d" % turn
            send(*held.pop(0))
        if chunks and chunks[-1].done:
            break
    trio.run(1_000)
    assert len(views) > 2 and len({chunk.mark for chunk in chunks}) == 1 and not held
    assert [read(trio, away, key) for key in KEYS] == [last] * len(KEYS)
    assert trio.nodes[away].groups.raft_group(trio.group_of(KEYS[0])).state.applied == group_of(trio).state.applied


def test_a_snapshot_begins_again_when_outcomes_after_its_mark_may_be_gone(trio: Trio, monkeypatch) -> None:
    """The receiver would not know whether a transaction over an earlier and a later partition was committed."""
    put_all(trio, b"old" * 10)
    trio.run(1_000)
    group, engine = group_of(trio), trio.engines[trio.leader_of(KEYS[0])]
    images, views, take_view = SnapshotStore(engine, 1_024, 1_000), [], engine.snapshot
    engine.snapshot = lambda: views.append(take_view()) or views[-1]
    part = images.read(
        group.group, SnapshotChunkRequest("n9", None, b"", 0), group.group_metadata.data, with_partitions=True
    )
    for minutes, continues in ((1, True), (16, False)):
        monkeypatch.setattr(three_nodes, "WALL", three_nodes.WALL + minutes * 60_000)
        put_all(trio, b"new" * 10)
        trio.run(1_000)
        views[-1].close()
        wanted = SnapshotChunkRequest("n9", part.mark, part.next_cursor, 0)
        part = images.read(group.group, wanted, group.group_metadata.data, with_partitions=True)
        assert (part.mark == wanted.mark and bool(part.cursor)) == continues


def flip_bit(trio: Trio, name: NodeId, key: bytes) -> None:
    row, batch = trio.engines[name].get(key), Batch()
    batch.put(key, row[:-1] + bytes([row[-1] ^ 1]))
    trio.engines[name].commit(batch)


def test_a_damaged_row_on_every_node_does_not_stop_the_group(trio: Trio) -> None:
    put_all(trio, b"v")
    trio.run(1_000)
    *damaged, sound = list({trio.group_of(key): key for key in KEYS}.values())[:4]
    for name, key in zip(trio.names, damaged, strict=True):
        flip_bit(trio, name, value_prefix(trio.nodes[name].groups.partition(trio.group_of(key)).data) + key)
    for name in trio.names:
        trio.ask(name, ScrubRequest(name))
        trio.run(3_000)
    assert isinstance(trio.answer(trio.leader_of(sound), trio.put(sound, b"after")), Written)
    assert read(trio, trio.leader_of(sound), sound) == b"after"


@pytest.mark.parametrize("found_by", ["a scrub", "the start"])
def test_a_damaged_meta_row_of_an_idle_partition_is_repaired(trio: Trio, found_by: str) -> None:
    put_all(trio, b"v")
    trio.run(1_000)
    name = next(name for name in trio.names if name != trio.leader_of(KEYS[0]))
    row = meta_key(trio.nodes[name].groups.partition(trio.group_of(KEYS[0])).data)
    trio.crash(name)
    if found_by == "the start":
        flip_bit(trio, name, row)
    trio.start(name)
    if found_by == "a scrub":
        trio.run(1_000)
        flip_bit(trio, name, row)
        trio.ask(name, ScrubRequest(name))
    trio.run(5_000)
    assert not trio.failures and trio.nodes[name].damage and read(trio, name, KEYS[0]) == b"v"


def test_the_rows_of_many_dropped_partitions_go_soon(trio: Trio) -> None:
    create(trio, "many", 256)
    trio.run(500)
    assert trio.answer(trio.names[0], DropKeyspaceRequest("many")) == AdminResult()
    trio.run(8_000)
    assert not list(trio.engines[trio.names[0]].scan(DELETING, DELETING + b"\xff"))


def test_everything_is_there_after_a_restart_of_all_nodes(trio: Trio) -> None:
    put_all(trio, b"kept")
    for name in trio.names:
        trio.crash(name)
    for name in trio.names:
        trio.start(name)
    trio.run(FOUNDED_MS)
    assert [read(trio, trio.leader_of(KEYS[0]), key) for key in KEYS] == [b"kept"] * len(KEYS)


def test_a_cursor_of_an_idle_partition_outlives_the_log_of_its_group(trio: Trio) -> None:
    idle, busy = KEYS[0], next(key for key in KEYS if trio.group_of(key) != trio.group_of(KEYS[0]))
    leader, partition = trio.leader_of(idle), GroupId(trio.group_of(idle))
    assert isinstance(trio.answer(leader, trio.put(idle, b"first")), Written)
    begun = trio.answer(leader, FeedRequest(partition, b"", b""))
    assert isinstance(begun, FeedFound)
    for _ in range(100):
        trio.answer(leader, trio.put(busy, b"v"))
    trio.run(1_000)
    assert group_of(trio).raft.log_start.index > 50
    nothing = trio.answer(leader, FeedRequest(partition, begun.position, b""))
    assert isinstance(nothing, FeedFound) and not list(decode_changes(nothing.feed))
    trio.answer(leader, trio.put(idle, b"second"))
    for position in (begun.position, nothing.position):
        later = trio.answer(leader, FeedRequest(partition, position, b""))
        assert isinstance(later, FeedFound)
        assert [change.value for _, changes in decode_changes(later.feed) for change in changes] == [b"second"]


def test_partitions_are_scrubbed(trio: Trio) -> None:
    put_all(trio, b"v")
    trio.run(1_000)
    done = trio.answer(trio.names[0], ScrubRequest(trio.names[0]))
    assert isinstance(done, AdminResult) and msgspec.json.decode(done.json)["rows"] > len(KEYS)


@pytest.mark.parametrize(("nodes", "replicas", "groups"), [(3, 3, 1), (3, 1, 3), (5, 3, 5), (9, 3, 8)])
def test_every_node_stores_a_part_of_a_keyspace(nodes: int, replicas: int, groups: int) -> None:
    cluster = Trio(nodes)
    cluster.run(FOUNDED_MS)
    assert cluster.answer(cluster.names[0], CreateKeyspaceRequest(Settings("wide", replicas=replicas))) == AdminResult()
    metadata = cluster.nodes[cluster.names[0]].groups.metadata
    partitions = metadata.ring().keyspace("wide").partitions
    assert len({each.carrier for each in partitions}) == groups
    load = Counter(node for partition in partitions for node in partition.replicas)
    assert set(load) == set(cluster.names)
    for first, second in zip(cluster.names, cluster.names[3:], strict=False):  # of one zone
        assert abs(load[first] - load[second]) <= 2
