"""A backup of real processes while transfers run and a node is killed, restored into a single node."""

import asyncio
from contextlib import suppress
from random import Random

import pytest

import kvstore
from kvstore.errors import KvError
from kvstore.testing import LocalCluster

pytestmark = pytest.mark.cluster

MODES = ("leader", "multileader", "leaderless")
ROWS = {b"key%05d" % number: b"%0200d" % number for number in range(1_000)}


async def back_up_under_load(cluster, target):
    db, rng = cluster.async_client(timeout=30), Random(1)
    for mode in MODES:
        await db.create_keyspace(mode, mode=mode, partitions=2)
        await db.keyspace(mode).put_many(ROWS, **({} if mode == "leader" else {"write": "all"}))
    progress = asyncio.Event()
    backup = asyncio.create_task(db.backup(target, rate=300_000, share=1, progress=lambda _: progress.set()))
    await progress.wait()
    cluster.kill((await db.partitions())[0].leader or 1)
    transfers = 0
    while not backup.done():
        with suppress(KvError):
            async with db.transaction() as transaction:
                await transaction.counter(f"account{rng.randrange(3)}").add(5)
                await transaction.keyspace("leader").counter(f"account{rng.randrange(3)}").add(-5)
            transfers += 1
        await asyncio.sleep(0.02)
    return await backup, transfers


def test_a_backup_survives_the_loss_of_a_leader_and_has_one_instant(tmp_path):
    with LocalCluster(3) as cluster:
        info, transfers = cluster.run(back_up_under_load(cluster, tmp_path / "backups"), patience=120)
    assert kvstore.verify_backups(tmp_path / "backups") == [info] and len(info.warnings) == 2
    with kvstore.open(tmp_path / "restored") as db:
        db.restore(tmp_path / "backups")
        for mode in MODES:
            assert dict(db.keyspace(mode).scan("key")) == ROWS
        plus, minus = (
            sum(db.keyspace(name).counter(f"account{n}").value() for n in range(3)) for name in ("default", "leader")
        )
    assert transfers > 0 and plus == -minus > 0
