"""An embedded database joins a cluster: refusals, and a cluster that was replaced."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

import kvstore
from kvstore.core.errors import (
    ClonedLeader,
    ConsistencyNotSupported,
    DeadlineExceeded,
    DivergedLeader,
    InvalidRequest,
    KeyspaceExists,
    KvError,
    NotConnected,
    NotReady,
    UnknownKeyspace,
    WrongCluster,
    WrongMode,
    WrongTimeline,
)
from kvstore.node.config import ClusterConfig
from tests.support.server.real_nodes import InProcessCluster, running_cluster

TIMEOUT_S = 60.0


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[InProcessCluster]:
    async with running_cluster(tmp_path / "stage", 1) as cluster:
        async with kvstore.AsyncClient(url(cluster)) as client:
            await client.create_keyspace("notes", mode="multileader", partitions=2)
            await client.create_keyspace("carts", partitions=1)
        yield cluster


def url(cluster: InProcessCluster) -> str:
    return f"kv://{cluster.members[0].client}"


async def test_keyspaces_that_cannot_be_joined(cluster: InProcessCluster, tmp_path: Path) -> None:
    cases: list[tuple[str, str, type[KvError], str]] = [
        (url(cluster), "never", UnknownKeyspace, "no keyspace 'never'"),
        (url(cluster), "default", KeyspaceExists, "name another keyspace"),
        (url(cluster), "carts", WrongMode, "in leader mode: only multileader keyspaces can be joined"),
        ("kv://127.0.0.1:1", "notes", NotConnected, "must reach the cluster once"),
        ("http://127.0.0.1:1", "notes", InvalidRequest, "scheme"),
    ]
    for where, keyspace, kind, words in cases:
        with pytest.raises(kind, match=words):
            await kvstore.open_async(tmp_path / "laptop", join=where, keyspace=keyspace)
    with pytest.raises(InvalidRequest, match="join="):
        await kvstore.open_async(tmp_path / "laptop", prefix="ada:")
    async with await kvstore.open_async(tmp_path / "laptop") as db:  # nothing of that has left a trace
        assert [info.name for info in await db.list_keyspaces()] == ["default"]
        with pytest.raises(InvalidRequest, match="'default' has not joined a cluster"):
            await db.sync()
        await db.create_keyspace("notes")
    with pytest.raises(KeyspaceExists, match="belongs to no cluster"):
        await kvstore.open_async(tmp_path / "laptop", join=url(cluster), keyspace="notes")


async def test_a_prefix_cannot_be_changed(cluster: InProcessCluster, tmp_path: Path) -> None:
    async with await kvstore.open_async(tmp_path / "ada", join=f"{url(cluster)}/notes", prefix="ada:") as db:
        await db.put("ada:1", b"1")
    async with await kvstore.open_async(tmp_path / "ada", join=url(cluster), keyspace="notes", prefix="ada:") as db:
        assert await db.get("ada:1") == b"1"
    with pytest.raises(InvalidRequest, match="was joined with prefix b'ada:', which is fixed"):
        await kvstore.open_async(tmp_path / "ada", join=url(cluster), keyspace="notes", prefix="bob:")


async def test_a_tombstone_waits_for_an_absent_offline_leader_until_it_is_forgotten(
    cluster: InProcessCluster, tmp_path: Path
) -> None:
    async with kvstore.AsyncClient(url(cluster), keyspace="plans", timeout=TIMEOUT_S) as client:
        await client.create_keyspace("plans", mode="multileader", conflicts="lww", partitions=2)
        async with await kvstore.open_async(tmp_path / "laptop", join=f"{url(cluster)}/plans", name="laptop") as db:
            await db.put("1", b"1")
            await db.sync(timeout=TIMEOUT_S)
        assert (await client.why_not_gc("1")).state == "alive"
        assert await client.delete("1")
        found = await client.why_not_gc("1")
        assert (found.state, list(found.objections)) == ("kept", ["laptop"])
        assert "has not applied it" in found.objections["laptop"]
        await client.forget_leader("laptop")
        async with asyncio.timeout(TIMEOUT_S):
            while (await client.why_not_gc("1")).state != "absent":  # noqa: ASYNC110 - there is no event to wait for
                await asyncio.sleep(0.05)
        with pytest.raises(WrongMode, match="are removed together with their history"):
            await client.keyspace("carts").why_not_gc("1")


async def test_where_the_last_writer_wins_old_writes_do_not_come_back(
    cluster: InProcessCluster, tmp_path: Path
) -> None:
    async with kvstore.AsyncClient(url(cluster)) as client:
        await client.create_keyspace("plans", mode="multileader", conflicts="lww", partitions=2)
    async with await kvstore.open_async(tmp_path / "laptop", join=url(cluster), keyspace="plans") as db:
        await db.put("1", b"1")
        await db.sync(timeout=TIMEOUT_S)
    shutil.copytree(tmp_path / "laptop", tmp_path / "copy")
    async with await kvstore.open_async(tmp_path / "laptop", keyspace="plans") as db:
        await db.sync(timeout=TIMEOUT_S)
    async with await kvstore.open_async(tmp_path / "copy", keyspace="plans") as copy:
        await copy.put("2", b"2")
        with pytest.raises(ClonedLeader, match=r"another copy.*Join from an empty folder"):
            await copy.sync(timeout=TIMEOUT_S)
    with pytest.raises(InvalidRequest, match=r"cannot rejoin.*undo newer deletes"):
        await kvstore.open_async(tmp_path / "copy", join=url(cluster), keyspace="plans", rejoin=True)
    async with await kvstore.open_async(tmp_path / "laptop", keyspace="plans") as db:
        await db.sync(timeout=TIMEOUT_S)


@pytest.mark.parametrize("other", [WrongTimeline, WrongCluster])
async def test_a_recreated_cluster_is_refused(cluster: InProcessCluster, tmp_path: Path, other: type[KvError]) -> None:
    async with await kvstore.open_async(tmp_path / "laptop", join=url(cluster), keyspace="notes") as db:
        await db.put("1", b"sent")
        await db.sync(timeout=TIMEOUT_S)
        await cluster.stop("n1")
        await db.put("2", b"written alone")
        with pytest.raises(DeadlineExceeded, match="local writes are kept"):
            await db.sync(timeout=0.2)
        shutil.rmtree(tmp_path / "stage")
        cluster.started.clear()  # the next start is the first of another cluster
        config = cluster.config("n1")
        if other is WrongCluster:
            config = replace(config, cluster=ClusterConfig(id="another", nodes=config.cluster.nodes))
        await cluster.start("n1", config)
        await cluster.ready()
        with pytest.raises(other):
            await db.sync(timeout=TIMEOUT_S)
        [report] = (await db.status()).nodes
        assert any("no longer synchronized" in problem for problem in report["problems"])
        assert await db.get("1") == b"sent" and await db.get("2") == b"written alone"


async def test_tombstones_wait_for_a_leader_that_goes_offline_right_after_joining(
    cluster: InProcessCluster, tmp_path: Path
) -> None:
    async with kvstore.AsyncClient(url(cluster), keyspace="plans", timeout=TIMEOUT_S) as client:
        await client.create_keyspace("plans", mode="multileader", conflicts="lww", partitions=1)
        await client.put("1", b"first", write="all")
        async with await kvstore.open_async(tmp_path / "laptop", join=f"{url(cluster)}/plans", name="laptop") as db:
            async with db.offline():
                await db.put("1", b"old")
                assert await client.delete("1")
                assert "laptop" in (await client.why_not_gc("1")).objections
            await db.sync(timeout=TIMEOUT_S)


async def test_a_refused_first_join_fails_where_the_last_writer_wins(cluster: InProcessCluster, tmp_path: Path) -> None:
    async with kvstore.AsyncClient(url(cluster), timeout=TIMEOUT_S) as client:
        await client.create_keyspace("plans", mode="multileader", conflicts="lww", partitions=1)
    plans = f"{url(cluster)}/plans"
    await (await kvstore.open_async(tmp_path / "one", join=plans, name="laptop")).close()
    with pytest.raises(InvalidRequest, match="choose another name"):
        await (await kvstore.open_async(tmp_path / "two", join=plans, name="laptop")).close()
    async with await kvstore.open_async(tmp_path / "two", join=plans, name="other") as db:
        await db.sync(timeout=TIMEOUT_S)


@pytest.mark.detects("offline-writes-need-admission")
async def test_where_the_last_writer_wins_a_leader_writes_only_after_its_admission(cluster, tmp_path):
    plans = f"{url(cluster)}/plans"
    async with kvstore.AsyncClient(plans, timeout=TIMEOUT_S) as client:
        await client.create_keyspace("plans", mode="multileader", conflicts="lww", partitions=1)
        await client.put("1", b"first")
        with pytest.raises(InvalidRequest, match="needs another name"):
            await kvstore.open_async(tmp_path / "laptop", join=plans, name="n1")
        async with await kvstore.open_async(tmp_path / "laptop", keyspace="plans") as db:
            (outcome,) = await asyncio.gather(db.put("1", b"old", timeout=1), return_exceptions=True)
        await client.delete("1")
        async with asyncio.timeout(TIMEOUT_S):
            while (await client.why_not_gc("1")).state != "absent":  # noqa: ASYNC110 - there is no event to wait for
                await asyncio.sleep(0.05)
        async with await kvstore.open_async(tmp_path / "laptop", join=plans, name="laptop") as db:
            await db.put("2", b"new")
            await db.sync(timeout=TIMEOUT_S)
        assert await client.get_many(["1", "2"]) == {"2": b"new"}
        assert isinstance(outcome, NotReady) and "has not admitted" in str(outcome)


async def test_sync_reports_writes_that_the_cluster_has_lost_and_cannot_get_back(cluster, tmp_path):
    async def restart_after(action, *paths):
        await cluster.stop("n1")
        action(*paths)
        await cluster.start("n1")
        await cluster.ready()

    def restore(backup, folder):
        shutil.rmtree(folder)
        backup.rename(folder)

    notes = f"{url(cluster)}/notes"
    async with await kvstore.open_async(tmp_path / "laptop", join=notes, prefix="ada:") as db:
        await db.sync(timeout=TIMEOUT_S)
        await restart_after(shutil.copytree, cluster.folder, tmp_path / "backup")
        async with kvstore.AsyncClient(notes, timeout=TIMEOUT_S) as client:
            await client.put("ada:1", b"lost")
        await db.sync(timeout=TIMEOUT_S)
        await restart_after(restore, tmp_path / "backup", cluster.folder)
        await db.put("ada:1", b"later", context=await db.read("ada:1"))
        with pytest.raises(DivergedLeader, match=r"1 write that the cluster has lost.*empty folder"):
            await db.sync(timeout=TIMEOUT_S)
        async with asyncio.timeout(TIMEOUT_S):
            while not isinstance((await db.sync_status()).error, DivergedLeader):  # noqa: ASYNC110 - there is no event
                await asyncio.sleep(0.05)
        assert await db.get("ada:1") == b"later"


@pytest.mark.detects("first-join-hides-no-keys")
async def test_a_folder_with_keys_refuses_its_first_join(cluster: InProcessCluster, tmp_path: Path) -> None:
    notes = {"join": url(cluster), "keyspace": "notes"}
    async with await kvstore.open_async(tmp_path / "old") as db:
        await db.put("1", b"tea")
    with pytest.raises(InvalidRequest, match="join from an empty folder"):
        await kvstore.open_async(tmp_path / "old", **notes)
    with pytest.raises(InvalidRequest, match="join from an empty folder"):
        await asyncio.to_thread(kvstore.open, tmp_path / "old", **notes)

    async with (
        await kvstore.open_async(tmp_path / "old") as old,
        await kvstore.open_async(tmp_path / "new", **notes) as new,
    ):
        await new.put("1", await old.get("1"))
        await new.keyspace("default").put("local", b"by choice")
    async with await kvstore.open_async(tmp_path / "new", **notes) as new:  # only the first join is refused
        assert await new.get("1") == b"tea"


@pytest.mark.detects("offline-leaders-refuse-quorums")
async def test_an_offline_leader_refuses_to_wait_for_other_disks(cluster: InProcessCluster, tmp_path: Path) -> None:
    async with await kvstore.open_async(tmp_path / "laptop", join=url(cluster), keyspace="notes") as db:
        for level in ("quorum", "all", 2):
            with pytest.raises(ConsistencyNotSupported):
                await db.put("contract", b"signed", write=level)
        with pytest.raises(ConsistencyNotSupported, match=r"call sync\(\)"):
            async with db.with_options(write="quorum").transaction(level="causal") as tx:
                await tx.put("contract", b"signed")
        assert await db.get("contract") is None
        await db.put("contract", b"signed", write="one")

    async with kvstore.AsyncClient(url(cluster), keyspace="notes", timeout=TIMEOUT_S) as client:
        await client.put("draft", b"the only replica of a cluster is a quorum", write="quorum")
