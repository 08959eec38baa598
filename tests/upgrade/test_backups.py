"""Backups that the releases have taken are restored by today's code, and equal what the cluster had then."""

import asyncio
import json
from datetime import UTC, datetime

import pytest

import kvstore
from kvstore.client.backup.manifest import NEWEST_FORMAT
from tests.support.server.real_nodes import TIMEOUT_S, running_cluster
from tests.upgrade.archives import WITH_BACKUPS, facts_in
from tests.upgrade.fixtures import content_of, differences


@pytest.mark.parametrize("name", WITH_BACKUPS)
async def test_a_chain_of_backups_is_restored(name, unpacked, tmp_path):
    async with running_cluster(tmp_path / "restored", 1) as cluster:
        await asyncio.to_thread(restore_chain, f"kv://{cluster.members[0].client}", unpacked(name))


def restore_chain(url, folder):
    """The chain has a full backup, logs, differences of rows, and logs again."""
    _, after_logs, _, newest = facts_in(folder)["backups"]

    with kvstore.Client(url, timeout=TIMEOUT_S) as db:
        db.restore(folder / "backups")
        assert not differences(content_of(db), newest["content"], is_restored=True)
        assert [user.name for user in db.access.describe().users] == ["ada"]

        names = ["default", "leaderless", "multileader", "leaderless-crdt", "multileader-crdt"]
        db.restore(folder / "backups", backup=after_logs["name"], keyspaces=names, replace=True)
        expected = newest["content"] | {each: without_expired(after_logs["content"][each]) for each in names}
        assert not differences(content_of(db), expected, is_restored=True)


def without_expired(keyspace):
    now = datetime.now(UTC).isoformat()
    keys = {key: each for key, each in keyspace["keys"].items() if not each["expires"] or each["expires"] > now}
    return keyspace | {"keys": keys}


def test_the_backups_have_every_format_and_kind(unpacked):
    for name in WITH_BACKUPS:
        folder = unpacked(name)
    manifests = [json.loads(file.read_bytes()) for file in folder.glob("backups/*/manifest.json")]
    keyspaces = [keyspace for each in manifests for keyspace in each["backup"]["keyspaces"]]

    assert {each["format"] for each in manifests} == set(range(1, NEWEST_FORMAT + 1))
    assert {copy["kind"] for each in keyspaces for copy in each["partitions"]} == {"whole", "log", "difference"}
