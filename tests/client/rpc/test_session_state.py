"""Sessions in the client: the requirements of their requests, the answers that they accept, and their API."""

import asyncio
from concurrent.futures import Future
from math import inf
from pathlib import Path

import pytest
from msgspec.msgpack import encode as pack

import kvstore
from kvstore.client.arguments.options import Options
from kvstore.client.routes.request_modes import ReadMode
from kvstore.client.routes.routing import Route
from kvstore.client.routes.session_state import SessionTracker
from kvstore.client.rpc.read_requests import SingleReads
from kvstore.client.values.records import KeyspaceInfo
from kvstore.clocks.causality import Sibling, Versions
from kvstore.clocks.encoding import encode
from kvstore.clocks.session_token import KEYS_MAX
from kvstore.core.errors import InvalidRequest, NotReady, QuorumUnreachable, WrongTimeline
from kvstore.testing import SimCluster
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1 import ring_pb2

MODES = ("leader", "leaderless", "multileader")
OLD = Versions({1: 1}, (Sibling(1, 1, 1, b"old"),))
NEW = Versions({1: 2}, (Sibling(1, 2, 2, b"new"),))


class Carts:
    """A leaderless keyspace of three replicas, whose answers the test provides."""

    def __init__(self) -> None:
        partitions = [ring_pb2.RingPartition(group=4)]
        keyspace = ring_pb2.RingKeyspace(id=2, name="carts", mode="leaderless", replicas=3, partitions=partitions)
        self.route = Route(keyspace, timeline=7)
        self.session = SessionTracker()

    def requested(self, tries: int = 0) -> tuple[SingleReads, int]:
        """Return a read of one key, and the number of replicas that it queries."""
        batch = SingleReads(self.route, self.route.partition_ids[0], inf, ReadMode(session=self.session), full=False)
        batch.keys, batch.futures, batch.failed_attempts = [b"a"], [Future()], tries  # type: ignore[list-item]
        call = pb.Call()
        batch.fill(call)
        return batch, call.read.read_quorum

    def receive(self, versions: Versions | None, replicas: int, tries: int = 0) -> object:
        batch, _ = self.requested(tries)
        found = pack([None if versions is None else encode(versions)])
        batch.settle(pb.Reply(versions=found, receipt=pb.Receipt(acknowledged=replicas)))
        return batch.futures[0].result()


@pytest.mark.detects("sessions-look-at-answers")
def test_a_leaderless_read_queries_more_replicas_until_one_has_what_was_seen() -> None:
    carts = Carts()
    assert [carts.requested(tries)[1] for tries in range(4)] == [1, 2, 3, 1]
    assert carts.receive(NEW, 1) == NEW
    for replicas in (1, 2):
        with pytest.raises(NotReady, match="do not have the writes yet"):
            carts.receive(OLD, replicas)
    assert carts.receive(NEW, 2) == NEW


def test_a_requirement_that_no_replica_meets_any_more_is_dropped() -> None:
    """All replicas may have collected the tombstone of a key; reads must not wait for it for ever."""
    carts = Carts()
    carts.receive(NEW, 2)
    with pytest.raises(NotReady):
        carts.receive(None, 1)
    assert carts.receive(None, 2) == Versions({}), "one of any two had it"
    assert carts.receive(OLD, 1) == OLD


def test_a_session_that_evicted_keys_reads_from_a_majority() -> None:
    carts = Carts()
    carts.session.state.keys_evicted = True
    assert [carts.requested(tries)[1] for tries in range(3)] == [2, 3, 2]


def test_a_session_that_has_read_many_keys_still_replaces_what_it_has_seen() -> None:
    with SimCluster(seed=1, mode="leaderless", partitions=1) as cluster:
        db, keys = cluster.client(), [f"k{number}" for number in range(KEYS_MAX)]
        db.put_many(dict.fromkeys([*keys, "cart"], b"old"))
        cluster.sleep(1)
        session = db.session()
        session.get_many(keys)  # from one replica, so that they cannot be evicted
        assert session.get("cart") == b"old"
        session.put("cart", b"new")
        session.put("cart", b"newer")
        assert db.get("cart") == b"newer"


@pytest.mark.parametrize("through_token", [False, True])
def test_keys_of_a_keyspace_with_fewer_replicas_do_not_evict_a_write_that_one_replica_has(through_token: bool) -> None:
    with SimCluster(seed=1, mode="leaderless", partitions=1, read_quorum=1, write_quorum=1) as cluster:
        db = cluster.client()
        db.create_keyspace("cache", mode="leaderless", replicas=1, partitions=1)
        home = db.keyspace("cache").where("a").replicas[0].id
        here, there = cluster.client(near=home), cluster.client(near=min(set(cluster.nodes) - {home}))
        cluster.partition([home])
        session = here.session()
        session.put("cart", b"new")
        if through_token:
            session = here.session(session.token)
        session.keyspace("cache").put_many({f"k{number}": b"" for number in range(KEYS_MAX)})
        with pytest.raises(QuorumUnreachable):
            there.session(session.token).get("cart")


@pytest.mark.parametrize("has_written", [False, True])
def test_a_scan_does_not_miss_a_key_that_was_seen_on_one_replica(has_written):
    with SimCluster(seed=1, mode="leaderless", partitions=2) as cluster:
        db = cluster.client(near="n1")
        db.put_many({"a": b"old", "z": b"old"}, write="all")
        cluster.pause_repair()
        cluster.partition(["n1"])
        session = db.session()
        assert session.get("a") == b"old"
        if has_written:
            session.put("m", b"new", write=1)
        else:
            db.put("m", b"new", write=1)
            assert session.get("m") == b"new"
        cluster.kill("n1")
        cluster.sleep(3)
        cluster.heal()
        cluster.sleep(3)
        assert dict(session.scan(end="m")) == {b"a": b"old"}
        assert dict(session.scan("z")) == {b"z": b"old"}
        with pytest.raises((NotReady, QuorumUnreachable)):
            dict(session.scan())
        cluster.start("n1")
        assert dict(session.scan()) == {b"a": b"old", b"m": b"new", b"z": b"old"}


def test_writes_in_a_session_are_never_weaker_than_its_guarantee() -> None:
    partitions = [ring_pb2.RingPartition(group=4)]
    info = KeyspaceInfo.of(ring_pb2.RingKeyspace(name="weak", replicas=3, acks="leader", partitions=partitions))
    assert Options().write_mode(info).acks == pb.ACKS_UNSPECIFIED
    assert Options(session=SessionTracker()).write_mode(info).acks == pb.ACKS_MAJORITY


@pytest.mark.parametrize("mode", MODES)
def test_a_session_has_the_calls_of_a_space(mode: str, tmp_path: Path) -> None:
    with kvstore.open(tmp_path) as db:
        db.create_keyspace("notes", mode=mode)
        with db.keyspace("notes").session() as s:
            s.put("a", b"1")
            s.put("a", b"2", ttl=1000)
            assert s.get("a") == b"2", "it replaces what it has seen: no siblings"
            s.put_many({"b": b"1", "c": b"1"})
            s.put_many({"b": b"2", "c": b"2"})
            with s.batch() as batch:
                batch.put("b", b"3")
            assert dict(s.scan()) == {b"a": b"2", b"b": b"3", b"c": b"2"}
            assert s.update("b", lambda value: (value or b"") + b"!") == b"3!"
            assert s.delete("c") and s.space("", codec=kvstore.codecs.text).get("c") is None
        later = db.session(s.token).keyspace("notes")
        assert later.get_many(["a", "b", "c"]) == {"a": b"2", "b": b"3!"}


def test_invalid_tokens_are_refused(tmp_path: Path) -> None:
    with kvstore.open(tmp_path / "one") as db, kvstore.open(tmp_path / "other") as other:
        with pytest.raises(InvalidRequest, match="is not a session token"):
            db.session("x")
        session = db.session()
        session.put("a", b"1")
        with pytest.raises(WrongTimeline, match="begin a new session"):
            other.session(session.token).get("a")
        future = SessionTracker(session.token)
        partition_id = db.where("a").group
        future.state.record_position(partition_id, {0: 1 << 40})
        with pytest.raises(InvalidRequest, match="has seen writes that are not here"):
            db.session(str(future.state)).get("a")


def test_sessions_for_asyncio(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with await kvstore.open_async(tmp_path) as db, db.session() as s:
            await s.put("a", b"1")
            assert await db.session(s.token).get("a") == b"1"

    asyncio.run(scenario())
