"""Embedded databases as offline leaders: they are disconnected for long, and converge when they are back."""

import shutil
from asyncio import InvalidStateError, sleep
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore.cli.connection import connect
from kvstore.client.arguments.config import parse_url
from kvstore.client.status.cluster_view import combine_reports
from kvstore.client.sync.client import Client
from kvstore.clocks.encoding import decode_context
from kvstore.clocks.short_vectors import OMITTED_MIN, TOTAL_KEY
from kvstore.core.errors import (
    ClonedLeader,
    DeadlineExceeded,
    ForgottenLeader,
    InvalidRequest,
    NotConnected,
    OutsidePrefix,
    WrongTimeline,
)
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology
from kvstore.server.offline_leaders import home_cluster, sync_progress, sync_service
from tests.support.cli.fake_client import CommandLine

pytestmark = pytest.mark.cluster

TIMEOUT_S = 60.0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster.create(Topology.plain(3, name="trial"), folder=tmp_path_factory.mktemp("trial") / "it") as made:
        yield made


@pytest.fixture
def notes(cluster: ProcessCluster) -> Iterator[Client]:
    """A client of the cluster, in a new keyspace `notes`."""
    with Client(cluster.url, keyspace="notes", timeout=TIMEOUT_S) as client:
        client.create_keyspace("notes", mode="multileader", partitions=4)
        yield client
        client.drop_keyspace("notes")


def test_the_first_sync_waits_for_a_replica_that_connects_later(cluster, notes, tmp_path, monkeypatch):
    exchange = home_cluster.HomeClusterClient._exchange
    dialled = set()

    async def slow_at_n3(self, name, node):
        await sleep(2 if node == "n3" else 0)
        dialled.add(node)
        await exchange(self, name, node)

    monkeypatch.setattr(home_cluster.HomeClusterClient, "_exchange", slow_at_n3)
    monkeypatch.setattr(sync_progress, "CONNECTING_S_MAX", TIMEOUT_S)
    with kvstore.open(tmp_path / "laptop", join=cluster.url, keyspace="notes") as laptop:
        laptop.put("a", b"1")
        laptop.sync(timeout=TIMEOUT_S)
        assert dialled == {"n1", "n2", "n3"}
    assert [copy.values for copy in notes.replicas("a")] == [(b"1",)] * 3


async def test_a_joined_folder_is_refused_unless_a_keyspace_is_named(cluster, notes, tmp_path):
    kvstore.open(tmp_path, join=cluster.url.rstrip("/") + "/notes").close()
    with kvstore.open(tmp_path, keyspace="notes") as laptop:
        laptop.put("monday", b"roof")
        laptop.sync(timeout="1m")
    assert (b"roof",) in [copy.values for copy in notes.replicas("monday")]

    names = "keyspace= .joined: notes; local, .*: default"
    with pytest.raises(InvalidRequest, match=names):
        kvstore.open(tmp_path)
    with pytest.raises(InvalidRequest, match=names):
        await kvstore.open_async(tmp_path)

    with kvstore.open(tmp_path, keyspace="default") as laptop:
        laptop.put("draft", b"private")
        assert laptop.keyspace("notes").get("draft") is None


def test_commands_on_the_keys_of_a_joined_folder_need_a_keyspace(cluster, notes, tmp_path):
    kvstore.open(tmp_path, join=cluster.url, keyspace="notes").close()
    line = CommandLine()
    line.connect = connect
    folder = ("-c", str(tmp_path))

    for command in (("put", "a", "1"), ("export",)):
        assert "name a keyspace with -k (joined: notes" in line(*folder, *command).err
    assert b"notes" in line(*folder, "keyspace", "list").out
    assert line(*folder, "-k", "notes", "put", "a", "1").code == 0

    script = line(*folder, stdin=b"use default\nput a local\nget a\n")
    assert script.code == 0 and b"local" in script.out


def test_a_restore_does_not_replace_a_joined_keyspace(cluster, notes, tmp_path):
    with kvstore.open(tmp_path / "laptop", join=cluster.url, keyspace="notes") as laptop:
        laptop.backup(tmp_path / "backups", keyspaces=["notes"])
        for options in ({}, {"replace": True}, {"replace": True, "drop_first": True}):
            with pytest.raises(InvalidRequest, match="under another name"):
                laptop.restore(tmp_path / "backups", **options)
        assert laptop.restore(tmp_path / "backups", rename="copy").keyspaces == ("copy",)
        laptop.put("a", b"1")
        laptop.sync(timeout=TIMEOUT_S)
    assert (b"1",) in [copy.values for copy in notes.replicas("a")]


def test_both_sides_write_while_disconnected_and_converge_afterwards(
    cluster: ProcessCluster, notes: Client, tmp_path: Path
) -> None:
    notes.put_many({f"old:{i}": b"%d" % i for i in range(100)})
    with kvstore.open(tmp_path / "laptop", join=cluster.url, keyspace="notes") as laptop:
        laptop.sync(timeout=TIMEOUT_S)
        assert len(list(laptop.scan("old:"))) == 100
        for node in (1, 2, 3):
            cluster.kill(node)
        laptop.put("mine", b"written alone")
        laptop.put("old:1", b"changed alone", context=laptop.read("old:1"))
        assert laptop.get("mine") == b"written alone"
    with kvstore.open(tmp_path / "laptop", keyspace="notes") as laptop:  # opened while the cluster is gone
        assert laptop.get("old:2") == b"2" and laptop.get("old:1") == b"changed alone"
        laptop.put("mine too", b"and in another life")
    for node in (1, 2, 3):
        cluster.start(node, wait=node == 3)
    notes.put("theirs", b"written while it was closed")
    with kvstore.open(tmp_path / "laptop", keyspace="notes") as laptop:
        laptop.sync(timeout=TIMEOUT_S)
        assert laptop.get("theirs") == b"written while it was closed"
        assert wait_until(lambda: notes.get("mine too") == b"and in another life", TIMEOUT_S)
        assert notes.get("mine") == b"written alone" and notes.get("old:1") == b"changed alone"


def test_an_offline_database_sends_nothing(cluster: ProcessCluster, notes: Client, tmp_path: Path) -> None:
    with kvstore.open(tmp_path / "laptop", join=cluster.url, keyspace="notes") as db:
        db.sync()
        with db.offline():
            db.put("quiet", b"here")
            notes.put("there", b"too")
            with pytest.raises(NotConnected, match="is set offline"):
                db.sync()
            assert db.get("there") is None and notes.get("quiet") is None
        db.sync()
        assert db.get("there") == b"too" and notes.get("quiet") == b"here"


def test_a_leader_with_a_prefix_has_only_its_keys(cluster: ProcessCluster, notes: Client, tmp_path: Path) -> None:
    notes.put_many({f"{whose}:{i}": b"before" for whose in ("ada", "bob") for i in range(40)})
    with kvstore.open(tmp_path / "ada", join=cluster.url, keyspace="notes", prefix="ada:") as ada:
        ada.sync(timeout=TIMEOUT_S)
        notes.put_many({f"{whose}:{i}": b"after" for whose in ("ada", "bob") for i in range(40, 80)})
        ada.put("ada:mine", b"by ada")
        ada.sync(timeout=TIMEOUT_S)
        assert {key[:4] for key, _ in ada.scan()} == {b"ada:"} and len(list(ada.scan())) == 81
        assert wait_until(lambda: notes.get("ada:mine") == b"by ada", TIMEOUT_S)
        for refused in (lambda: ada.put("bob:1", b"by ada"), lambda: ada.get("bob:1")):
            with pytest.raises(OutsidePrefix, match="ada:"):
                refused()
        assert notes.get("bob:1") == b"before"


def test_a_leader_cannot_rejoin_its_keyspace_after_a_restore(
    cluster: ProcessCluster, notes: Client, tmp_path: Path
) -> None:
    with kvstore.open(tmp_path / "laptop", join=cluster.url, keyspace="notes") as laptop:
        laptop.put("1", b"sent")
        laptop.sync(timeout=TIMEOUT_S)
    notes.backup(tmp_path / "backups", keyspaces=["notes"])
    notes.restore(tmp_path / "backups", replace=True)
    with (
        pytest.raises(WrongTimeline, match="restored since this database joined it"),
        kvstore.open(tmp_path / "laptop", join=cluster.url, keyspace="notes", rejoin=True) as laptop,
    ):
        laptop.sync(timeout=TIMEOUT_S)
    assert outside(notes) == {}


def test_a_forgotten_leader_is_refused_and_rejoins_under_another_name(
    cluster: ProcessCluster, notes: Client, tmp_path: Path
) -> None:
    folder = tmp_path / "laptop"
    with kvstore.open(folder, join=cluster.url, keyspace="notes", name="laptop") as laptop:
        laptop.put("1", b"sent")
        laptop.sync(timeout=TIMEOUT_S)
        assert wait_until(lambda: outside(notes) == {"laptop": True}, TIMEOUT_S)
        notes.forget_leader("laptop")
        assert wait_until(lambda: not any(outside(laptop).values()), TIMEOUT_S)
        with pytest.raises(ForgottenLeader, match="rejoin"):
            laptop.sync(timeout=TIMEOUT_S)
        laptop.put("2", b"written after that")
        assert wait_until(lambda: outside(notes) == {}, TIMEOUT_S)
    with kvstore.open(folder, join=cluster.url, keyspace="notes", name="again", rejoin=True) as laptop:
        laptop.sync(timeout=TIMEOUT_S)
        assert wait_until(lambda: notes.get("2") == b"written after that", TIMEOUT_S)
        assert wait_until(lambda: outside(notes) == {"again": True}, TIMEOUT_S)
    with pytest.raises(InvalidRequest, match="no offline leader 'laptop'; known: again"):
        notes.forget_leader("laptop")


def test_a_database_whose_name_is_taken_joins_under_another_one(cluster: ProcessCluster, tmp_path: Path) -> None:
    with Client(cluster.url, timeout=TIMEOUT_S) as client:
        client.create_keyspace("tills", mode="multileader")
        with kvstore.open(tmp_path / "first", join=cluster.url, keyspace="tills", name="till") as first:
            first.sync(timeout=TIMEOUT_S)
        with kvstore.open(tmp_path / "second", join=cluster.url, keyspace="tills", name="till") as second:
            second.put("sale", b"1")
            with pytest.raises(InvalidRequest, match="choose another name"):
                second.sync(timeout=TIMEOUT_S)
        with kvstore.open(tmp_path / "second", join=cluster.url, keyspace="tills", name="till2") as second:
            second.sync(timeout=TIMEOUT_S)
        assert wait_until(lambda: client.keyspace("tills").get("sale") == b"1", TIMEOUT_S)
        client.drop_keyspace("tills")


def test_of_two_copies_one_is_refused_and_nothing_of_either_is_lost(
    cluster: ProcessCluster, notes: Client, tmp_path: Path
) -> None:
    with kvstore.open(tmp_path / "one", join=cluster.url, keyspace="notes", name="one") as one:
        one.put("shared", b"by both")
        one.sync(timeout=TIMEOUT_S)
    shutil.copytree(tmp_path / "one", tmp_path / "other")
    with (
        kvstore.open(tmp_path / "one", keyspace="notes") as one,
        kvstore.open(tmp_path / "other", keyspace="notes") as other,
    ):
        for number in range(20):
            one.keyspace("notes").put(f"one:{number}", b"1")
            other.keyspace("notes").put(f"other:{number}", b"2")
        refused = 0
        for copy in (one, other):
            try:
                copy.sync("notes", timeout=TIMEOUT_S)
            except ClonedLeader:
                refused += 1
        assert refused == 1
    for name in ("one", "other"):
        with kvstore.open(tmp_path / name, join=cluster.url, keyspace="notes", name=f"{name}-now", rejoin=True) as copy:
            copy.sync(timeout=TIMEOUT_S)
    with kvstore.open(tmp_path / "one", keyspace="notes") as one:
        one.sync(timeout=TIMEOUT_S)
        for number in range(20):
            assert (one.get(f"one:{number}"), one.get(f"other:{number}")) == (b"1", b"2")


def test_a_transient_error_does_not_end_the_sync(
    cluster: ProcessCluster, notes: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A disk that is slow when the database is opened, and a stream that ends while it is written to."""
    folder = tmp_path / "laptop"
    with kvstore.open(folder, join=cluster.url, keyspace="notes") as laptop:
        laptop.sync(timeout=TIMEOUT_S)
    decide, go_on = sync_service.commit_change, sync_service.SyncStream.run
    troubles: list[Exception] = [DeadlineExceeded("no answer before the deadline"), InvalidStateError("it is over")]

    async def decides_later(*requested: Any) -> None:
        if len(troubles) == 2:
            raise troubles.pop(0)
        await decide(*requested)

    async def goes_on_later(*requested: Any) -> None:
        if troubles:
            raise troubles.pop(0)
        await go_on(*requested)

    monkeypatch.setattr(sync_service, "commit_change", decides_later)
    monkeypatch.setattr(sync_service.SyncStream, "run", goes_on_later)
    with kvstore.open(folder, keyspace="notes") as laptop:
        laptop.put("mine", b"after all")
        laptop.sync(timeout=TIMEOUT_S)
        assert troubles == []
        assert wait_until(lambda: notes.get("mine") == b"after all", TIMEOUT_S)  # at whichever node is asked


def outside(client: Client) -> dict[str, bool]:
    """The offline leaders that the cluster knows, and whether they are connected."""
    return {
        leader.name: leader.connected for leader in combine_reports(client.status().nodes, healthy=True).offline_leaders
    }


def test_an_offline_leader_follows_replicas_that_move(cluster: ProcessCluster, tmp_path: Path) -> None:
    def move(node: str) -> None:
        client.cluster.move(group, [node])
        client.cluster.wait(timeout=TIMEOUT_S)

    with Client(cluster.url, keyspace="moving", timeout=TIMEOUT_S) as client:
        client.create_keyspace("moving", mode="multileader", replicas=1, partitions=1)
        group = client.write("first", b"v").receipt.group
        move("n1")
        with kvstore.open(tmp_path / "laptop", join=cluster.url, keyspace="moving") as laptop:
            laptop.sync(timeout=TIMEOUT_S)
            move("n2")
            laptop.put("connected", b"v")
            laptop.sync(timeout=TIMEOUT_S)
            assert client.get("connected") == b"v"
        move("n3")
        cluster.kill(2)
        client.put("closed", b"v")
        with kvstore.open(tmp_path / "laptop", keyspace="moving") as laptop:  # its table names only n2
            laptop.sync(timeout=TIMEOUT_S)
            assert [key for key, _ in laptop.scan()] == [b"closed", b"connected", b"first"]
        cluster.start(2)
        client.drop_keyspace("moving")


def test_another_cluster_at_one_address_does_not_end_the_sync(cluster, notes, tmp_path, monkeypatch):
    with kvstore.open(tmp_path / "laptop", join=cluster.url, keyspace="notes") as laptop:
        laptop.sync(timeout=TIMEOUT_S)
    taken = parse_url(cluster.url).endpoints[0]
    dial = home_cluster.open_channel
    dialled = []
    with ProcessCluster.create(Topology.plain(1, name="stranger"), folder=tmp_path / "stranger") as stranger:

        def dial_stranger(address, *rest):
            dialled.append(address)
            return dial(parse_url(stranger.url).endpoints[0] if address == taken else address, *rest)

        monkeypatch.setattr(home_cluster, "open_channel", dial_stranger)
        with kvstore.open(tmp_path / "laptop", keyspace="notes") as laptop:
            assert wait_until(lambda: dialled.count(taken) > 1, TIMEOUT_S)
            laptop.put("key", b"value")
            laptop.sync(timeout=TIMEOUT_S)
            assert laptop.sync_status().error is None
    assert wait_until(lambda: notes.get("key") == b"value", TIMEOUT_S)


def test_forgotten_leaders_leave_the_positions_while_tokens_and_cursors_stay_valid(cluster, notes, tmp_path):
    names = [f"device{number}" for number in range(OMITTED_MIN)]
    for name in names:
        with kvstore.open(tmp_path / name, join=cluster.url, keyspace="notes", name=name) as device:
            device.sync(timeout=TIMEOUT_S)
            device.put("key", name.encode(), context=device.read("key").version)
            device.sync(timeout=TIMEOUT_S)
        notes.forget_leader(name)
        if name == names[0]:
            old_session = notes.session()
            old_session.get("key")

    assert wait_until(lambda: decode_context(notes.read("key").receipt.position).keys() == {TOTAL_KEY}, TIMEOUT_S)
    with notes.watch("key") as events:
        cursor = events.cursor
    new_session = notes.session()
    new_session.with_options(write="all").delete("key")

    for node in cluster.nodes:
        notes.route_to(node=node)
        assert notes.session(old_session.token).get("key") is None
        assert notes.session(new_session.token).get("key") is None
        with notes.watch("key", since=cursor) as events:
            assert next(event.kind for event in events if event.key) == "delete"
