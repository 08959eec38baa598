"""Prunes of real files, and the beginning of new chains."""

import asyncio
import shutil
from contextvars import copy_context
from itertools import count

import pytest

from kvstore import errors, list_backups, prune_backups, verify_backups
from kvstore.client.backup import blocks
from kvstore.client.backup.catalog import Catalog
from kvstore.client.backup.prune import Prune
from kvstore.client.backup.targets import FolderTarget, open_target
from kvstore.client.basics.deadlines import MACHINE, clocks
from kvstore.core.ids import origin_of
from kvstore.testing import SimCluster
from tests.support.client.backups import restored

WEEK_S = 7 * 86_400


@pytest.fixture
def cluster():
    with SimCluster(1, partitions=1) as cluster:
        yield cluster


def take_chains(cluster, target):
    """Return the names of two chains of two backups."""
    db = cluster.client()
    infos = []
    for number in range(4):
        db.put("key", b"%d" % number)
        infos.append(db.backup(target, incremental=True, full_every="5s"))
        cluster.sleep(3)
    assert [bool(info.parent) for info in infos] == [False, True, False, True]
    return [info.name for info in infos]


def prune_after(seconds, target, **options):
    """Prune with a clock that is this far beyond the newest backup."""
    now = max(info.instant for info in list_backups(target) if info.instant).timestamp() + seconds
    context = copy_context()
    context.run(clocks.set, MACHINE._replace(wall=lambda: now))
    return context.run(prune_backups, target, keep="1s", **options)


@pytest.mark.parametrize("scheme", ["", "local://"], ids=["folder", "a URL whose folders must be created"])
def test_the_old_chain_goes_and_other_files_stay(cluster, tmp_path, scheme):
    folder = tmp_path / "not" / "yet"
    target = f"{scheme}{folder}"
    names = take_chains(cluster, target)
    (folder / names[0] / "notes.txt").touch()
    planned = prune_after(WEEK_S, target, dry_run=True)
    assert [info.state for info in verify_backups(target)] == ["complete"] * 4
    assert prune_after(WEEK_S, target) == planned and list(planned.removed) == names[:2]
    assert sorted(path.name for path in folder.iterdir()) == [names[0], *names[2:]]
    assert [path.name for path in (folder / names[0]).iterdir()] == ["notes.txt"]
    assert restored(cluster.client(), target) == {b"key": b"3"}


@pytest.mark.parametrize("name", ["000001.data", "manifest.json"])
def test_a_changed_byte_in_the_new_chain_keeps_the_old_one(cluster, tmp_path, name):
    file = tmp_path / take_chains(cluster, tmp_path)[2] / name
    file.write_bytes(file.read_bytes()[:-1] + b"?")
    result = prune_after(WEEK_S, tmp_path)
    assert not result.removed and str(file) in result.problems[0]


def test_a_scheduled_prune_reads_the_recent_manifests_only_if_something_is_due(cluster, tmp_path):
    names = take_chains(cluster, tmp_path)
    origin = origin_of(Catalog(open_target(tmp_path)).get(names[0]).timeline)
    for keep_ms, read, removed in (60_000, names[:1], []), (11_000, names[:2], []), (8_000, names, names[:2]):
        catalog = Catalog(open_target(tmp_path))
        assert list(Prune(catalog, keep_ms, origin).run().removed) == removed
        assert list(catalog._manifests) == read


def test_a_prune_that_ends_after_any_file_leaves_no_damage(cluster, tmp_path, monkeypatch):
    names = take_chains(cluster, tmp_path / "original")
    remove = FolderTarget._remove
    for last in range(4):
        target = shutil.copytree(tmp_path / "original", tmp_path / str(last))
        removals = count()

        def remove_and_end(self, path, removals=removals, last=last):
            remove(self, path)
            if next(removals) == last:
                raise SystemExit

        monkeypatch.setattr(FolderTarget, "_remove", remove_and_end)
        with pytest.raises(SystemExit):
            prune_after(WEEK_S, target)
        assert "damaged" not in {info.state for info in verify_backups(target)}
        prune_after(WEEK_S, target)
        assert sorted(path.name for path in target.iterdir()) == names[2:]


def test_a_running_backup_keeps_its_chain_although_it_has_no_file_yet(cluster, tmp_path):
    names = take_chains(cluster, tmp_path)

    async def prune_during_backup():
        running = asyncio.create_task(cluster.async_client().backup(tmp_path, incremental=True, follow=5))
        await asyncio.sleep(1)
        await cluster.async_client().backup(tmp_path)
        assert list(prune_after(60, tmp_path).removed) == names[:2]
        return await running

    assert cluster.run(prune_during_backup()).parent == names[3]
    assert {info.state for info in verify_backups(tmp_path)} == {"complete"}


def test_the_files_of_a_failed_backup_go_at_once(cluster, tmp_path, monkeypatch):
    good = cluster.client().backup(tmp_path)
    monkeypatch.setattr(blocks, "FILE_BYTES", 1)
    with pytest.raises(ZeroDivisionError):
        cluster.client().backup(tmp_path, progress=lambda _: 1 / 0)
    assert len(prune_after(0, tmp_path).removed) == 1
    assert [path.name for path in tmp_path.iterdir()] == [good.name]


def test_a_broken_chain_is_followed_by_a_full_backup_only_with_full_every(cluster, tmp_path):
    shutil.rmtree(tmp_path / take_chains(cluster, tmp_path)[2])
    with pytest.raises(errors.BackupError, match="take a full backup"):
        cluster.client().backup(tmp_path, incremental=True)
    info = cluster.client().backup(tmp_path, incremental=True, full_every="1d")
    assert not info.parent and "is missing" in info.warnings[0]


def archive(monkeypatch, prefix):
    """As in S3, the files keep their names and sizes."""
    read = FolderTarget._read

    def read_unless_archived(target, path, *part):
        if path.startswith(prefix):
            raise PermissionError("InvalidObjectState")
        return read(target, path, *part)

    monkeypatch.setattr(FolderTarget, "_read", read_unless_archived)


def test_an_archived_backup_is_kept_and_hides_no_other(cluster, tmp_path, monkeypatch):
    names = take_chains(cluster, tmp_path)
    archive(monkeypatch, names[0])
    for infos in (list_backups(tmp_path), verify_backups(tmp_path)):
        assert [info.state for info in infos] == ["unreadable", "unreadable", "complete", "complete"]
    pruned = prune_after(WEEK_S, tmp_path)
    assert pruned.removed == (names[1],) and pruned.problems


def test_archived_data_is_not_continued_and_replaces_no_backup(cluster, tmp_path, monkeypatch):
    names = take_chains(cluster, tmp_path)
    archive(monkeypatch, f"{names[2]}/0")
    assert not prune_after(WEEK_S, tmp_path).removed
    with pytest.raises(errors.BackupError, match="take a full backup"):
        cluster.client().backup(tmp_path, incremental=True)
    assert not cluster.client().backup(tmp_path, incremental=True, full_every="1d").parent
