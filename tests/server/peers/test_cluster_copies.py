"""Data directories are copied and started at other addresses, while the original cluster runs."""

import asyncio
import shutil
from dataclasses import replace

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.local.ports import free_ports
from kvstore.server.storage.address_file import ADDRESS_FILE
from tests.support.server.real_nodes import TIMEOUT_S, InProcessCluster, config_of, members_on, running_cluster, until

NAMES = ("n1", "n2", "n3")


def client_of(cluster):
    return AsyncClient(f"kv://{cluster.members[0].client}", timeout=TIMEOUT_S)


def stored_addresses(cluster):
    return {node.peer_address for runtime in cluster.runtimes.values() for node in runtime.node.ring.nodes.values()}


async def until_stored(cluster, addresses):
    await until(lambda: stored_addresses(cluster) == set(addresses), "the metadata has other addresses")


async def check_unchanged(original, copy):
    """A node that has just started may still have an earlier address of the original, but never one of the copy."""
    own = {line.peer for line in original.members}
    assert stored_addresses(original).isdisjoint({line.peer for line in copy.members} - own)
    await until_stored(original, own)


async def advertised_addresses(cluster):
    async with client_of(cluster) as db:
        return [node.client_address for node in await db.nodes()]


async def move(cluster, name, lines):
    """Restart a node at new addresses. Its file has these lines for the other nodes."""
    moved = replace(members_on(free_ports(3))[0], id=name)
    cluster.members = tuple(moved if line.id == name else line for line in cluster.members)
    lines = tuple(moved if line.id == name else line for line in lines)
    await cluster.stop(name)
    await cluster.start(name, config_of(moved, lines, cluster.folder / name))
    await cluster.ready()
    await until_stored(cluster, [line.peer for line in cluster.members])


@pytest.fixture
async def original(tmp_path):
    async with running_cluster(tmp_path / "original", 3) as cluster:
        async with client_of(cluster) as db:
            await db.put("price", b"real")
        yield cluster


@pytest.fixture
async def copy(original, tmp_path, request):
    """A copy that has not started yet."""
    if getattr(request, "param", "") == "with a member list":
        await move(original, "n3", original.members)
    for name in NAMES:
        await original.stop(name)
    shutil.copytree(original.folder, tmp_path / "copy")
    for name in NAMES:
        await original.start(name)
    await original.ready()
    cluster = InProcessCluster(tmp_path / "copy", 3)
    yield cluster
    await cluster.close()


@pytest.mark.parametrize("copy", ["as founded", "with a member list"], indirect=True)
@pytest.mark.detects("copies-avoid-stored-addresses")
async def test_a_copy_that_starts_node_by_node_never_reaches_the_original(original, copy):
    await original.stop("n1")  # the others would take the copy of n1 for a node that has moved
    (copy.folder / "n2" / ADDRESS_FILE).unlink()  # as in a directory of an older version
    await copy.start("n1")
    assert await advertised_addresses(copy) == [line.client for line in copy.members]
    await copy.start("n2")
    async with client_of(copy) as db:
        assert await db.get("price") == b"real"
        await db.put("price", b"test")
    await until_stored(copy, [line.peer for line in copy.members])
    await copy.start("n3")
    await copy.ready()
    await original.start("n1")
    async with client_of(original) as db:
        assert await db.get("price") == b"real"
    await check_unchanged(original, copy)


@pytest.mark.parametrize("copy", ["with a member list"], indirect=True)
async def test_a_member_without_a_line_is_found_when_it_connects(copy):
    for line in copy.members[:2]:
        await copy.start(line.id, config_of(line, copy.members[:2], copy.folder / line.id))
    await until_stored(copy, [copy.members[0].peer, copy.members[1].peer, ""])
    await copy.start("n3")
    await until_stored(copy, [line.peer for line in copy.members])


@pytest.mark.detects("duplicates-are-refused")
async def test_a_copy_of_a_running_member_is_refused_and_ends(original, copy):
    peers = [original.runtimes[name].node.liveness for name in ("n2", "n3")]
    await until(lambda: all(each.is_up("n1") for each in peers), "n1 is not connected")
    copy.members = (copy.members[0], *original.members[1:])
    duplicate = await copy.start("n1")
    assert await advertised_addresses(copy) == [copy.members[0].client, "", ""]
    assert f"n1 runs at {original.members[0].peer}" in await asyncio.wait_for(duplicate.ended, TIMEOUT_S)
    await check_unchanged(original, copy)
    assert not original.runtimes["n1"].ended.done()


KEYSPACES = {
    "multileader": {"mode": "multileader"},
    "leaderless": {"mode": "leaderless", "read_quorum": 1, "write_quorum": 1},
    **{f"only-{mode}": {"mode": mode, "replicas": 1} for mode in ("leader", "leaderless", "multileader")},
}


@pytest.mark.detects("contested-nodes-wait")
async def test_a_copy_of_a_running_member_serves_no_call_before_it_ends(original, tmp_path):
    keys = [f"key:{number}" for number in range(12)]  # some are in partitions of n1
    async with client_of(original) as db:
        for name, settings in KEYSPACES.items():
            await db.create_keyspace(name, partitions=4, **settings)
            await db.keyspace(name).put_many(dict.fromkeys(keys, b"old"))
    await original.stop("n1")
    shutil.copytree(original.folder / "n1", tmp_path / "copy" / "n1")
    member = await original.start("n1")
    peers = [original.runtimes[name].node.liveness.peers["n1"] for name in ("n2", "n3")]
    await until(lambda: all(each.up and each.boot == member.identity.boot for each in peers), "n1 is not connected")

    copy = InProcessCluster(tmp_path / "copy", 3)
    copy.members = (copy.members[0], *original.members[1:])
    try:
        duplicate = await copy.start("n1")
        async with client_of(copy) as db:
            calls = [
                asyncio.create_task(call, name=f"{call.__name__} in {name}")
                for name in KEYSPACES
                for key in keys
                for call in (db.keyspace(name).put(key, b"lost"), db.keyspace(name).get(key))
            ]
            await asyncio.wait_for(duplicate.ended, TIMEOUT_S)
            served = {call.get_name() for call in calls if call.done() and not call.exception()}
            for call in calls:
                call.cancel()
            await asyncio.gather(*calls, return_exceptions=True)
    finally:
        await copy.close()
    assert not served


async def start_unchanged(original, copy):
    """Start the copy of n1 with the member's lines. Other ports stand for its other machine."""
    config = original.config("n1")
    elsewhere = copy.config("n1")
    return await copy.start("n1", replace(config, node=elsewhere.node, listen=elsewhere.listen))


@pytest.mark.detects("unchanged-copies-are-refused")
async def test_an_unchanged_copy_of_a_running_member_is_refused_and_ends(original, copy):
    peers = [original.runtimes[name].node.liveness for name in ("n2", "n3")]
    await until(lambda: all(each.reaches("n1") for each in peers), "n1 is not connected")
    duplicate = await start_unchanged(original, copy)
    assert "this second process has a copy" in await asyncio.wait_for(duplicate.ended, TIMEOUT_S)
    assert not original.runtimes["n1"].ended.done()


@pytest.mark.detects("copies-give-way")
async def test_an_unchanged_copy_ends_when_its_member_returns(original, copy):
    await original.stop("n1")
    duplicate = await start_unchanged(original, copy)
    peers = [original.runtimes[name].node.liveness for name in ("n2", "n3")]
    await until(lambda: all(each.peers["n1"].boot == duplicate.identity.boot for each in peers), "no copy got in")
    await until(lambda: not any(each.reaches("n1") for each in peers), "the copy hears its peers")

    member = await original.start("n1")
    await asyncio.wait([duplicate.ended, member.ended], timeout=TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED)
    assert duplicate.ended.done() and not member.ended.done()
    await original.ready()


async def test_all_nodes_move_one_by_one_with_outdated_lines_of_the_others(original):
    first_lines = original.members
    for name in NAMES:
        await move(original, name, first_lines)
    assert await advertised_addresses(original) == [line.client for line in original.members]


@pytest.mark.parametrize("copy", ["as founded", "with a member list"], indirect=True)
async def test_a_copy_that_lacks_one_directory_recovers_it_from_the_other_copies(original, copy):
    shutil.rmtree(copy.folder / "n3")
    await original.stop("n3")
    for name in reversed(NAMES):
        await copy.start(name)
    await copy.ready()
    await until_stored(copy, [line.peer for line in copy.members])
    assert await advertised_addresses(copy) == [line.client for line in copy.members]
    await check_unchanged(original, copy)
