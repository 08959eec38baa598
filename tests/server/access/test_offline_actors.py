"""An offline leader with a prefix writes only as an actor of its own."""

import shutil

import pytest
import pytest_asyncio

import kvstore
from kvstore.clocks.causality import Sibling
from kvstore.core.errors import MalformedFrame, PermissionDenied
from kvstore.replication.multileader.actors import actor_of
from kvstore.replication.multileader.change_sets import Change, ChangeSet, encode_change_set
from kvstore.replication.multileader.state import ReplicaState
from kvstore.v1 import peer_pb2
from tests.support.server.locked_cluster import PASSWORD, add_user, lock, may, shares_the_loop
from tests.support.server.offline_requests import lead, refusal_of
from tests.support.server.real_nodes import running_cluster, until

pytestmark = shares_the_loop
KEYSPACE = "multileader"
PROOF = 7


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    async with running_cluster(tmp_path_factory.mktemp("actors"), 1) as cluster:
        cluster.root = await lock(cluster)
        await cluster.root.create_keyspace(KEYSPACE, mode="multileader", partitions=1)
        yield cluster


def open_as(cluster, name, folder, prefix):
    url = f"kv://{name}:{PASSWORD}@{cluster.members[0].client}"
    return kvstore.open_async(folder, join=url, keyspace=KEYSPACE, prefix=prefix)


def replica_of(runtime):
    (partition,) = runtime.node.ring.keyspace(KEYSPACE).partitions
    return runtime.node.replicas.multileader_partition(partition.id).replica


async def refusal_of_write(cluster, origin, number, dot=None, seen=None):
    """Send a change set as the offline leader of a new user, to a key of that user."""
    user = await add_user(cluster, *may("rw", KEYSPACE, b"eve:"))
    change = Change(b"eve:1", Sibling(*(dot or (origin, number)), 1, b"forged"), seen or {})
    change_sets = peer_pb2.Commits(
        id=1, commits=[encode_change_set(ChangeSet(origin, number, number, {}, [change]))], proof=PROOF
    )
    return await refusal_of(await lead(user, b"eve:", {"commits": change_sets}))


@pytest.mark.detects("offline-actors-need-proofs")
async def test_the_unsent_write_of_another_offline_leader_is_not_suppressed(cluster, tmp_path):
    ada = await add_user(cluster, *may("rw", KEYSPACE, b"ada:"))
    async with await open_as(cluster, ada.name, tmp_path, "ada:") as db:
        await db.put("ada:1", b"sent")
        await db.sync()
        async with db.offline():
            await db.put("ada:2", b"unsent")
            refusal = await refusal_of_write(cluster, replica_of(db.embedded.transport._runtime).state.actor, 2)
        await db.sync()
    assert await cluster.root.keyspace(KEYSPACE).get("ada:2") == b"unsent"
    assert isinstance(refusal, PermissionDenied)


async def test_a_context_with_future_writes_does_not_suppress_them(cluster):
    replica, notes = replica_of(cluster.one), cluster.root.keyspace(KEYSPACE)
    assert await refusal_of_write(cluster, actor_of(PROOF), 1, seen={replica.state.actor: 1_000}) is None
    await until(lambda: actor_of(PROOF) in replica.state.vector, "it is not applied")
    await notes.put("root:later", b"kept")
    assert (
        await notes.get("root:later") == b"kept"
        and replica.state.vector[replica.state.actor] == replica.state.counter < 1_000
    )


async def test_the_former_actor_of_a_node_is_refused(cluster):
    await cluster.root.keyspace(KEYSPACE).put("root:1", b"v")
    replica = replica_of(cluster.one)
    former, count = replica.state.actor, replica.state.counter
    replica.state.write_as_another()
    assert isinstance(await refusal_of_write(cluster, former, count + 1), PermissionDenied)
    assert replica.state.vector[former] == count


async def test_a_write_has_the_dot_that_its_change_set_names(cluster):
    own = actor_of(PROOF)
    for dot in ((replica_of(cluster.one).state.actor, 1), (own, 2)):
        assert isinstance(await refusal_of_write(cluster, own, 1, dot), MalformedFrame)


async def test_unsent_writes_of_an_older_version_need_one_sync_with_rights_on_all_keys(cluster, tmp_path, monkeypatch):
    bob, notes = await add_user(cluster, *may("rw", KEYSPACE, b"bob:")), cluster.root.keyspace(KEYSPACE)
    with monkeypatch.context() as older:
        older.setattr(ReplicaState, "is_partial", False)  # draws an actor without a proof
        async with await open_as(cluster, bob.name, tmp_path, "bob:") as db, db.offline():
            await db.put("bob:1", b"old")
    async with await open_as(cluster, bob.name, tmp_path, "bob:") as db:
        with pytest.raises(PermissionDenied, match="open the database once as a user with these rights"):
            await db.sync()
    async with await open_as(cluster, "root", tmp_path, "bob:") as db:
        await db.sync()
    async with await open_as(cluster, bob.name, tmp_path, "bob:") as db:
        await db.put("bob:2", b"new")
        await db.sync()
    assert [await notes.get("bob:1"), await notes.get("bob:2")] == [b"old", b"new"]


async def test_sync_of_a_copy_sends_the_writes_that_were_unsent_when_it_was_made(cluster, tmp_path):
    cy, notes = await add_user(cluster, *may("rw", KEYSPACE, b"cy:")), cluster.root.keyspace(KEYSPACE)
    async with await open_as(cluster, cy.name, tmp_path / "laptop", "cy:") as db, db.offline():
        await db.put("cy:1", b"unsent")
    shutil.copytree(tmp_path / "laptop", tmp_path / "copy")
    async with await open_as(cluster, cy.name, tmp_path / "copy", "cy:") as db:
        await db.sync()
        assert await notes.get("cy:1") == b"unsent"
