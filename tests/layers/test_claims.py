"""A collection or a queue claims its prefix, and the nodes refuse all other writes to its keys."""

import asyncio
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore import Claim
from kvstore.core import claims
from kvstore.errors import DuplicateValue, InvalidRequest, KeyClaimed, NotReady, PermissionDenied
from kvstore.testing import SimCluster
from kvstore.v1 import admin_pb2 as pb
from tests.support.server.gated_simulation import GatedCluster
from tests.support.server.locked_cluster import may

ADA = {"email": "ada@example.org"}
USERS = Claim(b"users/", "documents", is_checked=True)


@pytest.fixture
def cluster():
    with SimCluster(3) as running:
        yield running


@pytest.fixture
def db(cluster):
    return cluster.client()


@pytest.fixture
def users(db):
    users = db.documents("users/", dict)
    users.create_index("email", unique=True)
    users.put("ada", ADA)
    return users


# ── refused writes ───────────────────────────────────────────────────────────────────────────────────────────────────


def beside_the_layer(tx):
    tx.documents("users/", dict).put("bob", {"email": "bob@example.org"})
    tx.put("users/doc/ada", b"{}")


def from_another_keyspace(db):
    db.create_keyspace("other", partitions=1)
    with db.keyspace("other").transaction() as tx:
        tx.put("first", b"")
        tx.keyspace("default").delete("users/doc/ada")


PLAIN_WRITES = {
    "put": lambda db: db.put("users/doc/new", b"{}"),
    "put_many": lambda db: db.put_many({f"users/doc/{number}": b"{}" for number in range(9)}),
    "delete": lambda db: db.delete("users/indexes"),
    "expire": lambda db: db.expire("users/doc/ada", 5),
    "increment": lambda db: db.increment("users/index/x"),
    "update": lambda db: db.update("users/doc/ada", lambda _: b"{}"),
    "transaction": lambda db: db.run_transaction(beside_the_layer),
    "keyspaces": from_another_keyspace,
    "documents": lambda db: db.delete_range("users/doc/"),
    "entries": lambda db: db.delete_range(start="users/e", atomic=True),
    "nested": lambda db: db.documents("users/doc/old/", dict).create_index("email"),
    "nested without an index": lambda db: db.documents("users/doc/", dict).put("twin", ADA),
}


@pytest.mark.parametrize("write", PLAIN_WRITES)
def test_a_plain_write_is_refused(cluster, db, users, write):
    before = dict(db.scan())
    with pytest.raises(KeyClaimed, match="collection of documents 'users/'"):
        PLAIN_WRITES[write](cluster.client())
    assert dict(db.scan()) == before


def test_other_keys_below_the_prefix_stay_free(db, users):
    db.put_many({"users/count": b"1", "users/indexes.bak": b"", "users/docs": b"", "old/users/doc/1": b""})
    db.documents("users/archive/", dict).create_index("email")
    db.queue("users").put(b"job")

    assert db.claims() == [USERS, Claim(b"users/", "queue"), Claim(b"users/archive/", "documents", True)]
    assert db.space("users/a").claims() == [Claim(b"rchive/", "documents", True)]
    assert (db.claim_of("users/doc/1"), db.claim_of("users/count")) == (USERS, None)


@pytest.mark.parametrize("in_transactions", [False, True])
def test_a_refused_write_does_not_fail_those_that_share_its_request(cluster, users, in_transactions):
    db = cluster.async_client()

    async def put_both(tx, key):
        await tx.put(key, b"")
        await tx.put(f"beside {key}", b"")

    async def write_together():
        keys = ["users/doc/new", *map(str, range(20))]
        writes = (db.run_transaction(put_both, key) if in_transactions else db.put(key, b"") for key in keys)
        return await asyncio.gather(*writes, return_exceptions=True)

    refused, *others = cluster.run(write_together())
    assert isinstance(refused, KeyClaimed) and not any(isinstance(each, Exception) for each in others)


def test_a_queue_refuses_a_stray_key_but_not_the_delete_of_one_or_of_a_dead_letter(db):
    mails = db.queue("mails")
    db.put("mails/due/2030", b"older than the queue")
    job_id = mails.put(b"ada")
    with pytest.raises(KeyClaimed, match=r"queue 'mails'.*/queues"):
        db.put("mails/due/0", b"stray")

    mails.take().reject("no address")
    assert mails.dead_letters.delete(job_id) and db.delete("mails/due/2030")


def test_a_claim_outlasts_a_restart_of_all_nodes(cluster, db, users):
    cluster.kill(*cluster.nodes)
    for node in cluster.nodes:
        cluster.start(node, wait=False)
    cluster.wait_ready()
    with pytest.raises(KeyClaimed):
        db.delete("users/doc/ada")


def test_a_node_that_restarts_alone_knows_the_latest_claim(cluster, db):
    db.create_keyspace("single", replicas=1, partitions=1)
    space = db.keyspace("single")
    holder = space.where("key").leader
    space.queue("mails").put(b"ada")

    cluster.kill(*cluster.nodes)
    cluster.start(holder, wait=False)
    with pytest.raises(KeyClaimed):
        cluster.client().keyspace("single").put("mails/due/0", b"stray")


# ── removal ──────────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("atomic", [False, True])
def test_a_range_delete_removes_whole_collections_and_queues(db, users, atomic):
    db.queue("mails").put(b"ada")
    db.delete_range(everything=True, atomic=atomic)
    assert (list(db.scan()), db.claims()) == ([], [])

    db.put("users/doc/ada", b"free")
    db.queue("mails").put(b"bob")
    assert db.claims() == [Claim(b"mails/", "queue")]


def test_the_claim_ends_with_the_last_index(db, users):
    users.create_index("name")
    users.drop_index("email")
    assert db.claims() == [USERS]

    users.drop_index("name")
    db.put("users/doc/bob", b'{"name": "Bob"}')
    users.create_index("name")
    assert list(users.find(name="Bob")) == [b"bob"]


@pytest.mark.parametrize("delay_ms", range(0, 40, 4))
def test_an_index_that_is_created_beside_a_range_delete_is_claimed(cluster, db, users, delay_ms):
    async def create():
        await asyncio.sleep(delay_ms / 1000)
        with suppress(InvalidRequest):  # the index was deleted while it was built
            await cluster.async_client().documents("users/", dict).create_index("name")

    async def race():
        await asyncio.gather(create(), cluster.async_client().delete_range("users/"))

    cluster.run(race())
    assert db.get("users/indexes") is None or db.claim_of("users/indexes")


def test_a_worker_claims_the_queue_of_a_job_that_it_takes(cluster, db):
    db.queue("mails").put(b"ada")
    db.space("old/").put_many(dict(db.space("mails/").scan()))
    assert db.queue("misspelled").take(timeout=0) is None

    db.queue("old").take().finish()
    cluster.sleep(1)
    assert [claim.prefix for claim in db.claims()] == [b"mails/", b"old/"]


def test_a_writer_claims_a_queue_again_that_another_client_has_removed(cluster, db):
    db.queue("mails").put(b"ada")
    cluster.client().delete_range("mails/")
    cluster.sleep(0.2)  # the client gets the new ring

    db.queue("mails").put(b"bob")
    cluster.sleep(1)
    assert db.claims() == [Claim(b"mails/", "queue")]


@pytest.mark.parametrize("remedy", ["create_index", "drop_index"])
def test_a_client_does_not_go_on_without_the_unique_index_of_a_removed_collection(cluster, db, users, remedy):
    other = cluster.client()
    other.delete_range("users/")
    with pytest.raises(InvalidRequest, match="removed with its unique index"), db.transaction() as tx:
        tx.documents("users/", dict).put("bob", ADA)

    getattr(other.documents("users/", dict), remedy)("email")
    users.put("bob", ADA)


# ── claiming ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def copy_without_claim(db, users):
    """Return a collection as 1.0 has left it."""
    db.space("old/").put_many(dict(db.space("users/").scan()))
    return db.documents("old/", dict)


def test_claiming_an_old_collection_mends_its_indexes_once(db, users):
    users.create_index("tags")
    users.put("bob", {"email": "bob@example.org", "tags": ["secret"]})
    old = copy_without_claim(db, users)
    db.put("old/doc/eve", b'{"email": "eve@example.org", "tags": ["new"]}')
    db.delete("old/doc/bob")
    db.put("old/index/foreign", b"x" * 600)

    old.put("joe", {})
    assert db.claim_of("old/doc/joe") == Claim(b"old/", "documents", is_checked=False)

    old.create_index("email", unique=True)
    assert list(old.find(email="eve@example.org")) == list(old.find(tags="new")) == [b"eve"]
    assert not any(b"bob" in key or b"secret" in key for key in db.scan("old/", keys_only=True))
    assert db.claim_of("old/doc/joe").is_checked and db.get("old/index/foreign")


def test_a_duplicate_in_an_old_collection_is_reported_until_it_is_gone(db, users):
    old = copy_without_claim(db, users)
    db.put("old/doc/twin", db.get("old/doc/ada"))
    for _ in range(2):
        with pytest.raises(DuplicateValue, match="twin"):
            old.create_index("email", unique=True)

    old.delete("twin")
    old.create_index("email", unique=True)
    assert list(old.find(**ADA)) == [b"ada"]


def test_layers_work_during_an_outage_of_the_metadata_and_claim_afterwards(cluster):
    db = cluster.client()
    db.create_keyspace("single", replicas=1, partitions=1)
    space = db.keyspace("single")
    space.documents("new/", dict).create_index("email")
    space.put("users/indexes", space.get("new/indexes"))  # as 1.0 has left it
    space.delete_range("new/")
    others = [node for node in cluster.nodes if node != space.where("key").leader]
    cluster.kill(*others)

    began = cluster.now
    space.documents("users/", dict).create_index("email")
    for _ in range(20):
        space.queue("mails").put(b"ada")
        space.queue("mails").take().finish()
    assert cluster.now - began < 8

    for node in others:
        cluster.start(node, wait=False)
    cluster.sleep(30)
    space.queue("mails").put(b"bob")
    space.documents("users/", dict).put("ada", ADA)
    cluster.sleep(1)
    assert [claim.prefix for claim in space.claims()] == [b"mails/", b"users/"]


def test_the_last_index_is_dropped_during_an_outage_and_the_next_drop_ends_the_claim(cluster, db):
    db.create_keyspace("single", replicas=1, partitions=1)
    space = db.keyspace("single")
    users = space.documents("users/", dict)
    users.create_index("email")
    others = [node for node in cluster.nodes if node != space.where("key").leader]
    cluster.kill(*others)

    began = cluster.now
    users.drop_index("email")
    assert cluster.now - began < 3
    assert space.get("users/indexes") == b"{}" and space.claims() == [USERS]

    for node in others:
        cluster.start(node, wait=False)
    cluster.sleep(30)
    users.drop_index("email")
    assert not space.claims()


def test_a_first_index_is_refused_during_an_outage_but_a_claimed_collection_can_start(cluster, db):
    db.create_keyspace("single", replicas=1, partitions=1)
    space = db.keyspace("single")
    space.documents("users/", dict).create_index("email")
    cluster.kill(*(node for node in cluster.nodes if node != space.where("key").leader))

    with pytest.raises(NotReady, match="no index was created"):
        space.documents("new/", dict).create_index("email")
    assert list(space.scan("new/")) == []

    began = cluster.now
    for field in ("email", "name"):
        space.documents("users/", dict).create_index(field)
    assert cluster.now - began < 2


def test_indexes_are_checked_again_if_a_node_has_missed_their_claim(cluster, db):
    db.create_keyspace("single", replicas=1, partitions=1)
    space = db.keyspace("single")
    holder = space.where("key").leader
    cluster.partition([holder], [node for node in cluster.nodes if node != holder])
    cluster.sleep(10)

    users = space.with_options(timeout=60).documents("users/", dict)
    users.create_index("name")
    space.put("users/doc/ada", b'{"name": "Ada"}')

    cluster.heal()
    cluster.sleep(10)
    users.create_index("name")
    assert list(users.find(name="Ada")) == [b"ada"] and space.claims() == [USERS]


def test_many_queues_claim_at_once_up_to_the_limit(cluster, db, monkeypatch):
    monkeypatch.setattr(claims, "CLAIMS_MAX", 30)
    writer = cluster.async_client()

    async def put_all():
        await asyncio.gather(*(writer.queue(f"tenant{number}").put(b"") for number in range(30)))

    cluster.run(put_all())
    cluster.sleep(10)
    assert len(db.claims()) == 30
    with pytest.raises(InvalidRequest, match="at most 30 queues"):
        db.queue("more").put(b"")

    db.delete_range("tenant0/")
    db.queue("more").put(b"")


def test_a_user_claims_and_sees_only_its_own_prefixes():
    def claim(prefix):
        return pb.ChangeClaimsRequest(keyspace="default", added=[{"prefix": prefix, "layer": "queue"}])

    with GatedCluster(1) as cluster:
        cluster.lock(*may("w", "default", b"mine/"))
        node = cluster["n1"]
        cluster.run(node.call("root", claim(b"theirs/")))
        cluster.run(node.call("app", claim(b"mine/")))
        with pytest.raises(PermissionDenied):
            cluster.run(node.call("app", claim(b"mine")))

        listed = cluster.run(node.call("app", pb.ListClaimsRequest(keyspace="default")))
        assert [each.prefix for each in listed.claims] == [b"mine/"]


# ── the table ────────────────────────────────────────────────────────────────────────────────────────────────────────

KEYS = st.lists(st.sampled_from([b"a", b"/", b"d", b"doc/", b"due/", b"index/", b"indexes"]), max_size=4).map(b"".join)


@given(st.lists(st.builds(Claim, KEYS, st.sampled_from(["documents", "queue"])), max_size=5), KEYS)
def test_a_lookup_finds_the_claims_that_protect_a_key(added, key):
    table = claims.changed((), added, ())
    expected = [
        claim
        for claim in table
        for name in claims.PROTECTED[claim.layer]
        if (key.startswith(claim.prefix + name) if name.endswith(b"/") else key == claim.prefix + name)
    ]
    assert claims.claims_in(table, key, key + b"\0") == expected
    assert claims.claim_of(table, key) in (expected or [None])
