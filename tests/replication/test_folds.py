"""No write stores a merged value. The folds that release 1.0 has made lose no value, and bring back none."""

import asyncio
from random import Random

import pytest

from kvstore.errors import PreconditionFailed, SiblingsExceeded
from kvstore.replication import write_rules
from kvstore.replication.leaderless.settings import SIBLINGS_MAX
from kvstore.testing import SimCluster
from tests.support.old_folds import SURPLUS, fold_as_release_1_0
from tests.support.seeds import heavy_after

BOTH_MODES = pytest.mark.parametrize("mode", ["multileader", "leaderless"])


@pytest.fixture
def old_folds(monkeypatch):
    fold_as_release_1_0(monkeypatch)


def lists(mode, **options):
    return SimCluster(mode=mode, conflicts="merge:lines@1", **options)


def sites(cluster):
    return [cluster.client(near=name).connect() for name in ("n1", "n2", "n3")]


def add(db, word, count, **options):
    added = {f"{word}{number}".encode() for number in range(count)}
    for line in sorted(added):
        db.put("list", line + b"\n", **options)
    return added


def lines_at(db, **options):
    return set((db.get("list", **options) or b"").split())


@pytest.mark.detects("merged-values-are-not-stored")
@BOTH_MODES
def test_deletes_on_both_sides_of_a_cut_hold_however_much_each_side_adds(mode):
    with lists(mode) as cluster:
        london, _, tokyo = everywhere = sites(cluster)
        tea, jam = london.put("list", b"tea\n", write="all"), tokyo.put("list", b"jam\n", write="all")

        cluster.partition(["n3"])
        london.delete("list", context=tea)
        tokyo.delete("list", context=jam, write=1)
        new = add(london, "london", 70) | add(tokyo, "tokyo", 70, write=1)
        cluster.heal()
        cluster.settle()

        assert [lines_at(db) for db in everywhere] == [new] * 3


@BOTH_MODES
def test_a_key_at_its_limit_refuses_a_put_until_an_update_has_replaced_its_siblings(mode, monkeypatch):
    monkeypatch.setattr(write_rules, "MERGED_LIMIT_FACTOR", 1)
    with lists(mode) as cluster:
        db = cluster.client()
        added = add(db, "line", SIBLINGS_MAX)

        with pytest.raises(SiblingsExceeded, match="`update`"):
            db.put("list", b"more\n")
        db.update("list", lambda value: value + b"more\n")
        db.put("list", b"last\n")

        assert lines_at(db) == {b"more", b"last", *added}


# ── folds of release 1.0 ──────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.detects("folds-are-corrected")
@pytest.mark.parametrize("old", [4, 20])
def test_a_delete_holds_however_much_the_other_side_of_a_cut_adds(old, old_folds):
    with lists("multileader") as cluster:
        london, _, tokyo = everywhere = sites(cluster)
        add(london, "old", old)
        cluster.settle()

        cluster.partition(["n3"])
        tokyo.delete("list", context=tokyo.read("list"))
        new = add(london, "london", 30) | add(tokyo, "tokyo", 10)
        cluster.heal()
        cluster.settle()

        assert [lines_at(db) for db in everywhere] == [new] * 3


@pytest.mark.detects("corrections-contain-other-folds")
def test_sites_that_fold_the_same_values_lose_none(old_folds):
    with lists("multileader") as cluster:
        london, _, tokyo = everywhere = sites(cluster)
        shared = add(london, "shared", SURPLUS)
        cluster.settle()

        cluster.partition(["n3"])
        new = add(london, "london", 1) | add(tokyo, "tokyo", 1)
        cluster.heal()
        cluster.settle()

        assert [lines_at(db) for db in everywhere] == [shared | new] * 3


def test_sites_that_have_each_folded_what_the_other_deleted_stop_correcting(old_folds):
    with lists("multileader") as cluster:
        london, _, tokyo = everywhere = sites(cluster)
        first, second = london.put("list", b"first\n"), london.put("list", b"second\n")
        cluster.settle()

        cluster.partition(["n3"])
        london.delete("list", context=first)
        tokyo.delete("list", context=second)
        new = add(london, "london", 2 * SURPLUS) | add(tokyo, "tokyo", 2 * SURPLUS)
        cluster.heal()
        cluster.settle()

        found = lines_at(london)
        assert [lines_at(db) for db in everywhere] == [found] * 3
        assert new <= found


@pytest.mark.detects("folds-go-with-their-parts")
@BOTH_MODES
def test_a_context_from_before_a_fold_removes_it(mode, old_folds):
    with lists(mode) as cluster:
        db = cluster.client()
        add(db, "old", SURPLUS)
        record = db.read("list")
        new = add(db, "new", 2)

        db.delete("list", context=record)

        assert lines_at(db) == new


@pytest.mark.detects("partly-covered-folds-refuse")
@BOTH_MODES
def test_a_context_that_covers_a_part_of_a_fold_is_refused(mode, old_folds):
    with lists(mode) as cluster:
        db = cluster.client()
        version = db.put("list", b"mine\n")
        record = db.read("list")
        new = add(db, "new", SURPLUS)

        with pytest.raises(PreconditionFailed, match="read the key again"):
            db.delete("list", context=record)
        with pytest.raises(PreconditionFailed, match="read the key again"):
            db.put("list", b"better\n", context=version)

        assert lines_at(db) == {b"mine", *new}


@BOTH_MODES
def test_an_update_begins_again_if_what_it_has_read_was_folded(mode, old_folds):
    with lists(mode) as cluster:
        db, other = cluster.client(), cluster.client()
        db.put("list", b"mine\n")
        new = set()

        def change(value):
            if not new:
                new.update(add(other, "new", SURPLUS))
            return value.replace(b"mine\n", b"")

        db.update("list", change)

        assert lines_at(db) == new


async def replace_in_batch(db):
    async with db.batch() as batch:
        batch.put("list", b"new\n", replace=True)


@BOTH_MODES
@pytest.mark.parametrize(
    "overwrite",
    [lambda db: db.delete("list"), lambda db: db.put("list", b"new\n", replace=True), replace_in_batch],
    ids=["delete", "replace", "batch"],
)
def test_a_write_without_a_condition_succeeds_on_a_key_that_is_folded_all_the_time(mode, overwrite, old_folds):
    with lists(mode) as cluster:
        db, other = cluster.async_client(), cluster.async_client()
        is_done = asyncio.Event()

        async def keep_adding():
            while not is_done.is_set():
                await other.put("list", b"busy\n")

        async def run():
            adding = asyncio.gather(*(keep_adding() for _ in range(2 * SURPLUS)))
            try:
                for _ in range(5):
                    await other.put("list", b"old\n")
                    await overwrite(db)
                    assert b"old" not in (await db.get("list") or b"")
            finally:
                is_done.set()
                await adding

        cluster.run(run())


@pytest.mark.detects("writers-have-not-seen-the-parts")
@BOTH_MODES
def test_the_version_of_a_put_beside_a_fold_replaces_only_that_put(mode, old_folds):
    with lists(mode) as cluster:
        db = cluster.client()
        others = add(db, "other", SURPLUS + 1)

        db.put("list", b"better\n", context=db.put("list", b"mine\n"))

        assert lines_at(db) == {b"better", *others}


@pytest.mark.detects("merges-drop-obsolete-folds")
def test_a_leaderless_fold_goes_when_it_meets_the_delete_of_its_parts(old_folds):
    with lists("leaderless") as cluster:
        london, _, tokyo = sites(cluster)
        add(london, "old", SURPLUS, write=3)

        cluster.partition(["n3"])
        tokyo.delete("list", context=tokyo.read("list", read=1), write=1)
        new = add(london, "new", 2)
        cluster.heal()
        cluster.settle()

        assert lines_at(london, read=3) == new


@BOTH_MODES
@pytest.mark.parametrize("seed", heavy_after(1, range(6)))
def test_random_cuts_lose_no_line_and_return_none(mode, seed):
    """All sites add lines, and one of them deletes what it reads."""
    rng = Random(seed)
    added, deleted = set(), set()
    with lists(mode, seed=seed) as cluster:
        everywhere = sites(cluster)
        taker = everywhere[0]
        for turn in range(6):
            alone = rng.choice(["n1", "n2", "n3"])
            cluster.partition([alone])
            # A leaderless site that is alone has no quorum.
            writers = [db for n, db in enumerate(everywhere, 1) if mode == "multileader" or f"n{n}" != alone]
            for step in range(4):
                added |= add(rng.choice(writers), f"{turn}.{step}.", rng.randrange(2 * SURPLUS))
                if taker in writers and rng.random() < 0.3 and (record := taker.read("list")).exists:
                    taker.delete("list", context=record)
                    deleted.update(record.value.split())
            cluster.heal()
            cluster.settle()

            found = [lines_at(db) for db in everywhere]
            assert found == [added - deleted] * 3
