"""The text of an error agrees with `maybe_applied`, and both with what happened."""

import asyncio
from types import SimpleNamespace

import pytest

from kvstore.cli.error_messages import error_lines
from kvstore.cli.verbs import data
from kvstore.client.aio import range_delete
from kvstore.client.rpc.retry_policy import as_unknown_outcome, expired_error
from kvstore.core.errors import BY_CODE, NoLeader, OutcomeUnknown, PreconditionFailed
from kvstore.testing import SimCluster

KEYS = [b"k%04d" % number for number in range(1_100)]


@pytest.fixture
def cluster():
    with SimCluster(3, partitions=4) as cluster:
        cluster.client().put_many(dict.fromkeys(KEYS, b"x"))
        yield cluster


@pytest.mark.parametrize("kind", [kind for kind in BY_CODE.values() if kind.definite])
def test_an_unknown_outcome_does_not_quote_that_nothing_was_written(kind):
    last = kind()
    for error in (
        as_unknown_outcome(last, maybe_applied=True),
        expired_error(sent=True, maybe_applied=False, is_connected=True, last=last),
    ):
        assert error.maybe_applied and "nothing was written" not in str(error).lower()


@pytest.mark.parametrize("steps", [0, 1])
def test_a_range_delete_fails_definitely_only_before_its_first_deletion(cluster, monkeypatch, steps):
    delete, done = range_delete._delete, []

    async def without_majority(*arguments):
        if len(done) == steps:
            cluster.partition([1], [2], [3])
            await asyncio.sleep(3)
        done.append(await delete(*arguments))
        return done[-1]

    monkeypatch.setattr(range_delete, "_delete", without_majority)
    with pytest.raises(OutcomeUnknown if steps else NoLeader) as caught:
        cluster.client(timeout=2).delete_range("k")
    assert caught.value.facts["deleted"] == sum(done) and len(done) == steps == any(done)
    assert ("nothing was written" in str(caught.value)) == (not steps)


def test_the_command_line_reports_the_keys_that_it_deleted_before_an_error(cluster):
    db, batches = cluster.client(timeout=2), []

    def batch():
        if batches:
            cluster.partition([1], [2], [3])
            cluster.sleep(3)
        batches.append(db.batch())
        return batches[-1]

    with pytest.raises(OutcomeUnknown) as caught:
        data._erase_all(SimpleNamespace(db=SimpleNamespace(batch=batch)), KEYS)
    first, advice = error_lines(caught.value, next(each for each in data.COMMANDS if each.name == "del"))
    assert "at least 500" in first and "nothing" not in first.lower() and "again" in advice


def test_a_batch_that_failed_in_part_names_the_written_keys(cluster):
    with pytest.raises(PreconditionFailed) as caught, cluster.client().batch() as batch:
        batch.put(KEYS[0], b"y", if_absent=True)
        batch.put(KEYS[1], b"y")
    assert str(caught.value).endswith("(1 of 2 failed); the other keys were written")
    assert "nothing was" not in str(caught.value)
    with pytest.raises(PreconditionFailed, match=r"failed\)$"), cluster.client().batch() as batch:
        batch.put(KEYS[0], b"y", if_absent=True)
        batch.delete("absent")
