"""A typed space writes only what it can read, names the key of a value that it cannot, and can watch past it."""

from dataclasses import dataclass
from itertools import islice

import pytest

from kvstore import codecs
from kvstore.errors import CodecError, InvalidRequest
from kvstore.testing import SimCluster


@dataclass
class Job:
    count: int


@pytest.fixture
def db(request):
    with SimCluster(1, partitions=1, mode=getattr(request, "param", "leader")) as cluster:
        yield cluster.client()


@pytest.fixture
def jobs(db):
    return db.space("job:", codec=codecs.typed_json(Job))


def write_three(db):
    for key, value in {"a": b'{"count":1}', "b": b"broken", "c": b'{"count":3}'}.items():
        db.put(f"job:{key}", value)


@pytest.mark.parametrize("codec", [codecs.typed_json(Job), codecs.msgpack(Job)])
def test_a_put_refuses_what_a_get_would_refuse(db, codec):
    with pytest.raises(CodecError, match="count"):
        db.space(codec=codec).put("a", Job("3"))
    assert db.get("a") is None


def test_every_read_names_the_key(db, jobs):
    write_three(db)
    db.put("all:doc/b", b"broken")
    for read in [
        lambda: jobs.get("b"),
        lambda: jobs.read("b"),
        lambda: jobs.get_many(["a", "b", "c"]),
        lambda: list(jobs.scan()),
        lambda: list(jobs.history("b")),
        lambda: jobs.replicas("b"),
        lambda: jobs.run_transaction(lambda tx: tx.get("b")),
        lambda: jobs.run_transaction(lambda tx: list(tx.scan())),
        lambda: db.documents("all:", Job).get("b"),
        lambda: jobs.pop("b"),
    ]:
        with pytest.raises(CodecError, match="key b'b'") as caught:
            read()
        assert caught.value.key == b"b"
    assert caught.value.facts["value"] == b"broken", "pop has deleted it"


@pytest.mark.parametrize("snapshot", [False, True])
@pytest.mark.parametrize("db", ["leader", "leaderless", "multileader"], indirect=True)
def test_a_watch_stops_at_a_bad_value_or_skips_or_reports_it(db, jobs, snapshot, caplog):
    with jobs.watch() as events:
        start = {"snapshot": True} if snapshot else {"since": events.cursor}
    write_three(db)
    with jobs.watch(**start) as events:
        for _ in range(2):
            with pytest.raises(CodecError, match=r"key b'b'.*undecodable="):
                list(islice(events, 2))
    with jobs.watch(**start, undecodable="skip") as events:
        assert [event.value for event in islice(events, 2)] == [Job(1), Job(3)]
    assert "key b'b'" in caplog.text
    with jobs.watch(**start, undecodable="report") as events:
        _, bad, last = islice(events, 3)
    assert (bad.kind, bad.key, bad.value, bad.error.key) == ("undecodable", b"b", None, b"b")
    assert (bad.raw.kind, bad.raw.value, last.value) == (last.kind, b"broken", Job(3))


def test_a_write_ends_although_its_last_event_is_skipped(db, jobs):
    with jobs.watch(undecodable="skip") as events:
        with db.transaction() as tx:
            tx.put("job:a", b'{"count":1}')
            tx.put("job:b", b"broken")
        assert not next(events).more


@pytest.mark.parametrize(("way", "keys"), [("skip", [b"a", b"c"]), ("report", [b"a", b"b", b"c"])])
def test_a_blocked_group_gets_past_the_value_and_loses_no_other(db, jobs, way, keys):
    with pytest.raises(CodecError), jobs.watch(group="workers") as events:
        write_three(db)
        list(events)
    with jobs.watch(group="workers", undecodable=way) as events:
        assert [event.key for event in islice(events, len(keys))] == keys
        events.confirm()
    jobs.put("d", Job(4))
    with jobs.watch(group="workers") as events:
        assert next(events).key == b"d"


def test_an_unknown_choice_is_refused(jobs):
    with pytest.raises(InvalidRequest, match="undecodable"):
        jobs.watch(undecodable="ignore")
