"""`keyspace copy --replace` gives the copy the name of its source, and loses no write in silence."""

import asyncio
from contextlib import suppress
from itertools import permutations
from unittest.mock import AsyncMock

import pytest

from kvstore.cli.copying import replacing
from kvstore.cli.copying.copier import Copier
from kvstore.client.rpc.long_polls import LongPolls
from kvstore.errors import DeadlineExceeded, InvalidRequest, KvError, PermissionDenied, Unavailable, UnknownKeyspace
from kvstore.layers.groups import group_lag
from kvstore.local.process import wait_until
from kvstore.node.leader.transactions.transaction_coordinator import Retry, TransactionCoordinators
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.requests import WriteRequest
from kvstore.testing import LocalCluster, SimCluster
from kvstore.transactions.messages import Decision, DecisionQuery, Publication, decode_any
from tests.support.cli.real_client import command_line_on

MODES = ["leader", "multileader", "leaderless"]
ROWS = {b"{ann}:%d" % number: b"tea" for number in range(20)}


@pytest.fixture
def cluster():
    with SimCluster(3, seed=1) as cluster:
        yield cluster


def replace(db, *options):
    return command_line_on(db)("keyspace", "copy", "carts", "carts2", "--replace", "--yes", "-o", "table", *options)


def fill(db, **settings):
    db.create_keyspace("carts", **settings)
    db.keyspace("carts").put_many(ROWS)
    return db.keyspace("carts")


def consume(space):
    keys = []
    with space.watch(group="mailer", timeout=2) as events, suppress(DeadlineExceeded):
        keys += (event.key for event in events)
    return keys


@pytest.mark.parametrize(("before", "after"), list(permutations(MODES, 2)))
def test_a_keyspace_changes_its_mode_under_a_client_and_a_group(cluster, before, after):
    db = cluster.client()
    carts = fill(cluster.client(), mode=before, hash_tags=True, partitions=2)
    consume(carts)

    done = replace(db, "--mode", after)

    assert done.code == 0 and "has replaced carts" in done.text, done.err
    cluster.sleep(1)  # until the other client has the ring
    carts.put("next", b"milk")
    assert (carts.info().mode, carts.info().hash_tags) == (after, True)
    assert dict(db.keyspace("carts").scan()) == ROWS | {b"next": b"milk"}
    assert consume(carts) == [b"next"]
    with pytest.raises(UnknownKeyspace):
        db.keyspace("carts2").get("next")


def test_leaderless_transactions_work_under_the_new_name_and_after_a_restart(cluster):
    carts = fill(db := cluster.client(), mode="leaderless", transactions=True)
    assert replace(db, "--partitions", "4").code == 0
    cluster.kill(*cluster.nodes)
    for node in cluster.nodes:
        cluster.start(node, wait=False)
    with carts.with_options(timeout=30).transaction() as tx:
        tx.put("next", tx.get("{ann}:0"))
    assert carts.get("next") == b"tea" and carts.info().partitions == 4


@pytest.mark.detects("replacing-waits-for-writers")
@pytest.mark.parametrize("mode", MODES)
def test_nothing_is_replaced_beside_a_writer(cluster, mode, monkeypatch):
    step = Copier.step

    def beside_a_writer(self):
        step(self)
        monkeypatch.setattr(Copier, "step", step)
        carts.put("late", b"milk")

    carts = fill(db := cluster.client(), mode=mode)
    before = carts.info().id
    monkeypatch.setattr(Copier, "step", beside_a_writer)
    done = replace(db)
    assert done.code == 2 and "nothing was replaced" in done.err and "late" in done.err
    assert carts.info().id == before

    assert replace(db).code == 0
    assert carts.get("late") == b"milk"


def precede(monkeypatch, name, action):
    """Let something happen just before the first call of a step of the command."""
    step = getattr(replacing, name)

    async def delayed(*arguments):
        monkeypatch.setattr(replacing, name, step)
        await action()
        return await step(*arguments)

    monkeypatch.setattr(replacing, name, delayed)


async def put(space):
    await space.put("late", b"milk")


async def delete(space):
    await space.delete("{ann}:0")


async def commit(space):
    async with space.transaction() as tx:
        await tx.put("late", b"milk")
        await tx.put("later", b"milk")


WRITES = [
    *(({"mode": mode}, write) for mode in MODES for write in (put, delete)),
    ({"mode": "leader"}, commit),
    ({"mode": "leaderless", "transactions": True}, commit),
]


@pytest.mark.detects("replacing-fences-the-source")
@pytest.mark.parametrize(("settings", "write"), WRITES)
def test_a_write_after_the_last_check_is_refused(cluster, settings, write, monkeypatch):
    async def refused():
        with pytest.raises(Unavailable, match="being replaced"):
            await write(late)

    carts = fill(db := cluster.client(), **settings)
    late = cluster.async_client().keyspace("carts").with_options(timeout=2)
    precede(monkeypatch, "replace_by_copy", refused)
    assert replace(db).code == 0
    assert dict(carts.scan()) == ROWS


@pytest.mark.parametrize(("settings", "write"), WRITES)
def test_a_write_just_before_the_fence_prevents_the_switch(cluster, settings, write, monkeypatch):
    monkeypatch.setattr(LongPolls, "_on_response", lambda *_: None)  # the watch of the copy does not learn of it
    carts = fill(db := cluster.client(), **settings)
    late = cluster.async_client().keyspace("carts")
    precede(monkeypatch, "set_fence", lambda: write(late))
    assert "nothing was replaced" in replace(db).err

    carts.put("next", b"milk", timeout=1)
    rows = dict(carts.scan())
    assert replace(db).code == 0
    assert dict(carts.scan()) == rows


@pytest.mark.parametrize("settings", [{"transactions": "pessimistic"}, {"mode": "leaderless", "transactions": True}])
def test_a_write_that_has_waited_for_a_lock_since_before_the_fence_is_refused(cluster, settings, monkeypatch):
    async def hold_the_lock():
        with suppress(Unavailable):
            async with late.transaction(strategy="pessimistic", timeout=30) as tx:
                await tx.put("late", await tx.get("late") or b"tea")
                await may_end.wait()
                raise Unavailable

    async def begin():
        tasks.append(asyncio.ensure_future(hold_the_lock()))
        await asyncio.sleep(0.1)
        write = late.run_transaction(put, strategy="optimistic") if "mode" in settings else put(late)
        tasks.append(asyncio.ensure_future(write))
        await asyncio.sleep(0.1)

    async def end():
        may_end.set()
        await tasks[0]
        with pytest.raises(KvError, match="being replaced"):
            await tasks[1]

    tasks = []
    may_end = asyncio.Event()
    fill(db := cluster.client(), **settings)
    late = cluster.async_client().keyspace("carts").with_options(timeout=8)
    precede(monkeypatch, "set_fence", begin)
    precede(monkeypatch, "replace_by_copy", end)
    assert replace(db).code == 0


@pytest.mark.parametrize("settings", [{"mode": "leader"}, {"mode": "leaderless", "transactions": True}])
def test_a_commit_from_before_the_fence_that_arrives_late_prevents_the_switch(cluster, settings, monkeypatch):
    def send(self, out, request, real=TransactionCoordinators._send):
        batch = decode_any(request.request.commands) if isinstance(request.request, WriteRequest) else None
        if cluster.now < arrives_at and isinstance(batch, Decision | DecisionQuery | Publication):
            self._retries.append(Retry(out.now.monotonic + 100, request))
        else:
            real(self, out, request)

    async def commit_to_both():
        async with cluster.async_client().keyspace("other").transaction() as tx:
            await tx.put("late", b"milk")
            await tx.keyspace("carts").put("late", b"milk")

    async def begin():
        nonlocal arrives_at
        arrives_at = cluster.now + 8
        tasks.append(asyncio.ensure_future(commit_to_both()))
        await asyncio.sleep(0.2)

    tasks = []
    arrives_at = 0
    carts = fill(db := cluster.client(), **settings)
    db.create_keyspace("other", replicas=1, partitions=1)
    monkeypatch.setattr(TransactionCoordinators, "_send", send)
    monkeypatch.setattr(LongPolls, "_on_response", lambda *_: None)
    precede(monkeypatch, "set_fence", begin)
    assert "has just written late" in replace(db).err
    assert db.keyspace("other").get("late") == carts.get("late") == b"milk"


def test_a_write_that_is_not_committed_at_the_fence_prevents_the_switch(cluster, monkeypatch):
    def receive(self, out, group, sender, message, real=Replicas.receive):
        if cluster.now > commits_at or not group or not getattr(message, "entries", None):
            real(self, out, group, sender, message)

    async def begin():
        nonlocal commits_at
        commits_at = cluster.now + 4
        tasks.append(asyncio.gather(put(cluster.async_client().keyspace("carts")), return_exceptions=True))
        await asyncio.sleep(0.1)

    tasks = []
    commits_at = 0
    carts = fill(db := cluster.client(), partitions=1)
    monkeypatch.setattr(Replicas, "receive", receive)
    precede(monkeypatch, "set_fence", begin)
    assert "has just written late" in replace(db).err
    assert carts.get("late") == b"milk"


def test_a_fenced_keyspace_is_not_split_because_its_fence_could_not_expire(cluster, monkeypatch):
    async def split():
        with pytest.raises(InvalidRequest, match="being replaced"):
            await cluster.async_client().alter_keyspace("carts", partitions=16)

    fill(db := cluster.client())
    precede(monkeypatch, "replace_by_copy", split)
    assert replace(db).code == 0


@pytest.mark.detects("replacing-needs-its-fence")
@pytest.mark.parametrize("mode", MODES)
def test_the_fence_of_a_stalled_command_expires_and_prevents_its_switch(cluster, mode, monkeypatch):
    carts = fill(db := cluster.client(), mode=mode)
    late = cluster.async_client().keyspace("carts").with_options(timeout=40)
    precede(monkeypatch, "replace_by_copy", lambda: put(late))
    assert "was not replaced: the switch came too late" in replace(db).err
    assert carts.get("late") == b"milk"


def test_nothing_is_fenced_while_a_node_is_down(cluster):
    carts = fill(db := cluster.client())
    cluster.kill("n3")
    done = replace(db)
    assert "was not replaced" in done.err and "no answer from n3" in done.err
    carts.put("next", b"milk", timeout=1)


@pytest.mark.parametrize("mode", MODES)
def test_a_group_handles_its_events_first(cluster, mode):
    carts = fill(db := cluster.client(), mode=mode)
    consume(carts)
    carts.put("waiting", b"milk")
    assert "mailer have unhandled events" in replace(db).err
    assert consume(carts) == [b"waiting"]
    assert replace(db).code == 0

    # The group has not run in the new keyspace yet.
    cluster.sleep(1)
    carts.put("next", b"milk")
    assert "mailer have unhandled events" in replace(db).err
    assert consume(carts) == [b"next"]


def test_a_group_whose_lag_is_unknown_counts_as_behind(cluster, monkeypatch):
    carts = fill(db := cluster.client())
    consume(carts)
    carts.put("waiting", b"milk")
    monkeypatch.setattr(group_lag, "_backlog", AsyncMock(side_effect=Unavailable("no replica answers")))
    assert "the lag of the consumer group mailer is unknown: no replica answers" in replace(db).err
    assert consume(carts) == [b"waiting"]


def test_nothing_is_replaced_while_a_leader_has_unsent_writes(cluster):
    fill(db := cluster.client(near="n1"), mode="multileader", replicas=3)
    db.create_keyspace("carts2", replicas=1)
    distant = cluster.client(near="n3").keyspace("carts")
    distant.get("late")
    cluster.partition(["n3"])
    distant.put("late", b"milk")
    assert replace(db, "--timeout", "10s").code != 0

    cluster.heal()
    assert replace(db).code == 0
    assert db.keyspace("carts").get("late") == b"milk"


def test_what_cannot_work_is_refused_before_the_copy(cluster):
    fill(db := cluster.client())
    assert "excludes --follow" in replace(db, "--follow").err
    assert "for modes leaderless and multileader" in replace(db, "--conflicts", "lww").err
    db.create_keyspace("carts2", partitions=1)
    assert "exists, and has mode leader" in replace(db, "--mode", "leaderless").err
    unconfirmed = command_line_on(db)("keyspace", "copy", "carts", "carts2", "--replace")
    assert "partitions 1 in place of 8" in unconfirmed.err and "add --yes" in unconfirmed.err
    assert not list(db.keyspace("carts2").scan())


@pytest.mark.cluster
def test_the_rights_stay_with_the_name():
    with LocalCluster(1) as cluster:
        db = cluster.client(timeout=30)
        fill(db)
        db.create_keyspace("carts2", mode="leaderless")
        password = "a long enough password"
        db.access.add_user("root", password=password, roles=["root"])
        for user, keyspace in ("shop", "carts"), ("tester", "carts2"):
            db.access.add_role(user)
            db.access.add_user(user, password=password, roles=[user])
            db.access.grant(user, ["read", "write"], keyspace)
        db.access.enable()
        root, shop, tester = (
            cluster.client(timeout=30, user=each, password=password) for each in ("root", "shop", "tester")
        )
        shop.keyspace("carts").get("a")
        tester.keyspace("carts2").get("a")

        assert replace(root).code == 0

        assert wait_until(lambda: shop.describe_keyspace("carts").mode == "leaderless", 30)
        shop.keyspace("carts").put("next", b"milk")
        for name in "carts", "carts2":
            with pytest.raises((PermissionDenied, UnknownKeyspace)):
                tester.keyspace(name).get("next")


@pytest.mark.cluster
def test_a_user_who_cannot_see_the_groups_deletes_none_of_their_events():
    with LocalCluster(1) as cluster:
        carts = fill(db := cluster.client(timeout=30), partitions=1)
        consume(carts)
        carts.put("waiting", b"milk")
        password = "a long enough password"
        db.access.add_user("root", password=password, roles=["root"])
        db.access.add_role("owner")
        db.access.add_user("owner", password=password, roles=["owner"])
        for keyspace in "carts", "carts2":
            db.access.grant("owner", ["admin"], keyspace)
        db.access.enable()
        owner = cluster.client(timeout=30, user="owner", password=password)

        refused = replace(owner)

        assert "carts was not replaced" in refused.err and "watch-groups" in refused.err
        assert consume(owner.keyspace("carts")) == [b"waiting"]


def test_values_that_keep_expiring_in_a_multileader_source_are_no_writers(cluster, monkeypatch):
    carts = fill(db := cluster.client(), mode="multileader")
    for number in range(120):
        carts.put(f"session:{number}", b"", ttl=1 + number / 2)
    cluster.sleep(20)

    began = cluster.now
    precede(monkeypatch, "find_write_after", lambda: asyncio.sleep(5))
    done = replace(db)
    assert done.code == 0 and cluster.now - began < 30, done.err
    assert dict(db.keyspace("carts").scan("{ann}")) == ROWS
