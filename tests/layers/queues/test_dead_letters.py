"""A dead letter says why its job failed, and returns to its queue exactly once."""

import asyncio
from datetime import UTC, datetime

import pytest

from kvstore import JobCounts, codecs
from kvstore.core import errors
from kvstore.layers.queues import dead_letters
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    with SimCluster(partitions=2, settings={"storage": {"flush_interval_ms": 200}}) as cluster:
        yield cluster


@pytest.fixture
def db(cluster):
    return cluster.client().space("app/", codec=codecs.json)


def reject_all(queue, values, error="no"):
    ids = queue.put_many(values)
    for _ in ids:
        queue.take().reject(error)
    return ids


def test_a_letter_has_the_error_of_the_last_attempt(db):
    queue = db.queue("q", attempts=3, backoff=0)
    job_id = queue.put({"to": "ada"})
    for _ in range(3):
        with pytest.raises(OSError), queue.take() as job:
            raise OSError(f"refused in attempt {job.attempt}")

    (letter,) = queue.list_dead_letters()
    assert (letter.id, letter.value, letter.attempts) == (job_id, {"to": "ada"}, 3)
    assert letter.error == "OSError: refused in attempt 3"
    assert letter.failed_at > datetime(2000, 1, 1, tzinfo=UTC)
    assert dict(queue.dead_letters.scan()) == {job_id.encode(): {"to": "ada"}}


def test_a_letter_says_that_its_worker_has_died(db):
    queue = db.queue("q", visibility=1, attempts=2)
    queue.put(1)
    assert [queue.take().attempt, queue.take().attempt, queue.take(timeout=2)] == [1, 2, None]

    (letter,) = queue.list_dead_letters()
    assert letter.attempts == 2
    assert "it died" in letter.error


class Unprintable(Exception):
    def __str__(self):
        raise ValueError


def test_any_error_becomes_bounded_text(db):
    queue = db.queue("q")
    for error in ("é" * 5_000, "\udcff\0\n", Unprintable(), ""):
        reject_all(queue, [1], error)
    long, odd, unprintable, empty = (letter.error for letter in queue.list_dead_letters())
    assert (long, odd, empty) == ("é" * 498 + "…", "\\udcff\0\n", "")
    assert "Unprintable" in unprintable

    queue.put(1)
    with queue.take() as job, pytest.raises(errors.InvalidRequest, match="text or an exception"):
        job.reject(404)
    assert queue.counts() == JobCounts(dead=4)


@pytest.mark.detects("dead-letters-pass-a-quota")
def test_jobs_become_letters_at_a_quota_and_with_small_values(cluster):
    client = cluster.client()
    client.create_keyspace("small", partitions=1, value_bytes_max=40)
    queue = client.keyspace("small").queue("q", visibility=1, attempts=1)
    reject_all(queue, [b"1"], "a reason that is too long")
    queue.put_many([b"2", b"3"])
    client.alter_keyspace("small", quota_bytes=1)
    cluster.sleep(3)

    queue.take().reject("x" * 100)
    queue.take()
    assert queue.take(timeout=2) is None
    assert queue.counts() == JobCounts(dead=3)
    assert [each.error for each in queue.list_dead_letters()] == ["a reason tha…", None, None]


def test_a_letter_without_a_note_is_listed_and_returned(db):
    """That is how release 0.9 stores one."""
    db.put("q/dead/00ff", "old")
    queue = db.queue("q")
    assert [(each.value, each.attempts, each.error) for each in queue.list_dead_letters()] == [("old", None, None)]
    assert queue.requeue("00ff")
    assert queue.take().value == "old"


def test_a_returned_job_keeps_its_id_and_leaves_no_key(db):
    queue = db.queue("q")
    first, second = reject_all(queue, ["a", "b"])
    assert [each.id for each in queue.list_dead_letters(limit=1)] == [first]
    assert [each.id for each in queue.list_dead_letters(after=first)] == [second]

    assert [queue.requeue(second), queue.requeue(second)] == [True, False]
    with queue.take() as job:
        assert (job.id, job.value, job.attempt) == (second, "b", 1)
    assert [queue.requeue_all(), queue.requeue_all()] == [1, 0]
    queue.take().finish()
    assert list(db.scan()) == []


@pytest.mark.detects("letters-return-once")
def test_competing_calls_return_each_letter_once(cluster, db, monkeypatch):
    monkeypatch.setattr(dead_letters, "BATCH_LETTERS", 4)
    reject_all(db.queue("q"), range(10))

    async def compete():
        queues = [cluster.async_client().queue("app/q") for _ in range(3)]
        return await asyncio.gather(*(queue.requeue_all() for queue in queues))

    assert sum(cluster.run(compete())) == 10
    assert db.queue("q").counts() == JobCounts(ready=10)


def test_large_letters_return_in_several_transactions(cluster):
    queue = cluster.client().queue("q")
    reject_all(queue, [bytes(1 << 20)] * 5)
    assert queue.requeue_all() == 5
    assert queue.counts() == JobCounts(ready=5)


def test_a_discarded_letter_leaves_no_error(db):
    queue = db.queue("q")
    discarded, deleted = reject_all(queue, range(2), "the card 4111 is blocked")
    assert queue.discard(discarded) and not queue.discard(discarded)
    assert [each.id for each in queue.list_dead_letters()] == [deleted]

    queue.dead_letters.delete(deleted)
    assert not queue.discard(deleted)
    assert list(db.scan()) == []
    with pytest.raises(errors.InvalidRequest, match="not the id of a job"):
        queue.discard("")


def test_the_notes_of_deleted_letters_do_not_accumulate(db):
    queue = db.queue("q")
    kept = reject_all(queue, range(10))
    for _ in range(20):
        queue.dead_letters.delete(*reject_all(db.queue("q"), [0]))  # as by a worker that runs for one job

    assert len(list(db.scan("q/dead-notes/"))) <= len(kept) + 4
    assert [each.error for each in queue.list_dead_letters()] == ["no"] * 10


def test_no_other_key_becomes_a_job(db):
    queue = db.queue("q")
    db.put("q/dead/other", 1)
    for job_id in ("other", "", b"00ff", None):
        with pytest.raises(errors.InvalidRequest, match="not the id of a job"):
            queue.requeue(job_id)
    with pytest.raises(errors.WrongType, match="not a dead letter"):
        queue.requeue_all()
    assert queue.take(timeout=0) is None


def test_a_key_that_is_no_letter_is_not_listed_as_one(db):
    """Its id would not lead to the next page."""
    db.put(b"q/dead/\xff", 1)
    with pytest.raises(errors.WrongType, match=r"'dead/\\xff' below the queue's name is not a dead letter"):
        db.queue("q").list_dead_letters()


def test_an_error_says_that_some_letters_were_returned(db, monkeypatch):
    monkeypatch.setattr(dead_letters, "BATCH_LETTERS", 2)
    queue = db.queue("q")
    reject_all(queue, range(2))
    db.put("q/dead/other", 1)

    with pytest.raises(errors.OutcomeUnknown, match=r"only a part .* at least 2: .*not a dead letter"):
        queue.requeue_all()
    assert queue.counts().ready == 2
