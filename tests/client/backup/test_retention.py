"""Properties of the decision of a prune, on random targets."""

from random import Random

import pytest

from kvstore.client.backup import retention
from kvstore.client.backup.retention import State, Stored

HOUR_MS = 3_600_000
WITH_MANIFEST = (State.COMPLETE, State.DAMAGED)


def random_target(rng):
    """Return backups, and their true parents, of which the prune knows only some."""
    backups, parents = [], {}
    for hour in range(rng.randrange(1, 14)):
        name, origin = f"{hour:02}", rng.choice([1, 1, 1, 2])
        state = rng.choice([State.COMPLETE] * 10 + list(State))
        earlier = [each for each in backups if each.state in WITH_MANIFEST][-1 if state is State.UNMARKED else -3 :]
        parents[name] = rng.choice(["", *(each.name for each in earlier if each.origin == origin)])
        if state in WITH_MANIFEST:
            only = rng.choice([None, None, None, frozenset("a"), frozenset("b")])
            backups.append(Stored(name, state, hour * HOUR_MS, parents[name], origin, only))
        else:
            backups.append(Stored(name, state, hour * HOUR_MS, parents[name] if state is State.RUNNING else ""))
    return backups, parents


def prunes():
    for seed in range(1_000):
        rng = Random(seed)
        backups, parents = random_target(rng)
        limits = (rng.choice([14, 30, 1_000]) * HOUR_MS, rng.randrange(10) * HOUR_MS, rng.choice([None, 1]))
        yield backups, parents, limits, retention.kept_backups(backups, *limits)


def newest_intact(backups, origin, keyspace):
    by_name = {each.name: each for each in backups}

    def is_intact(name):
        return not name or (
            name in by_name and by_name[name].state is State.COMPLETE and is_intact(by_name[name].parent)
        )

    names = [each.name for each in backups if each.origin == origin and (each.only is None or keyspace in each.only)]
    return max(filter(is_intact, names), default=None)


@pytest.mark.detects("prune-keeps-ancestors")
@pytest.mark.detects("prune-removes-children-first")
def test_no_step_of_a_prune_breaks_a_chain():
    for backups, parents, _, kept in prunes():
        left = set(parents)
        for name in retention.removal_order(backups, kept):
            left.remove(name)
            assert name not in {parents[each] for each in left}, backups
        assert left == set(kept)


@pytest.mark.detects("prune-keeps-an-intact-backup")
def test_the_newest_intact_backup_of_each_keyspace_and_cluster_stays():
    for backups, _, _, kept in prunes():
        left = [each for each in backups if each.name in kept]
        for wanted in [(origin, keyspace) for origin in (1, 2) for keyspace in "abc"]:
            assert newest_intact(left, *wanted) == newest_intact(backups, *wanted), backups


def test_recent_running_and_foreign_backups_stay_and_a_second_prune_removes_nothing():
    for backups, _, (now_ms, keep_ms, origin), kept in prunes():
        for each in backups:
            is_spared = each.time_ms >= now_ms - keep_ms or origin not in (None, each.origin)
            if each.state in (State.RUNNING, State.UNREADABLE) or (each.state in WITH_MANIFEST and is_spared):
                assert each.name in kept, backups
        left = [each for each in backups if each.name in kept]
        assert retention.kept_backups(left, now_ms, keep_ms, origin) == kept


def test_a_chain_goes_when_its_last_backup_is_too_old():
    backups = [Stored(str(n), State.COMPLETE, n * HOUR_MS, str(n - 1) if n % 3 else "", 1) for n in range(9)]
    kept = ["".join(retention.kept_backups(backups, 8 * HOUR_MS, hours * HOUR_MS)) for hours in (6, 5, 3, 2, 0)]
    assert kept == ["012345678", "345678", "345678", "678", "678"]


def test_a_backup_of_an_earlier_version_counts_as_running_for_a_day():
    backups = [Stored("0", State.UNMARKED, 0), Stored("1", State.INTERRUPTED, 0)]
    assert [list(retention.kept_backups(backups, hours * HOUR_MS, 1)) for hours in (24, 25)] == [["0"], []]
