"""Watching an embedded database, in each mode: a snapshot, then the rest, without a gap."""

from collections.abc import Iterator

import pytest

import kvstore
from kvstore.client.sync.client import Client
from kvstore.client.sync.space import Space
from kvstore.client.values.results import EventKind
from kvstore.core.errors import InvalidRequest

MODES = ("leader", "leaderless", "multileader")


@pytest.fixture(scope="module")
def database(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    with kvstore.open(str(tmp_path_factory.mktemp("data"))) as db:
        for mode in MODES:
            db.create_keyspace(mode, mode=mode, partitions=4)
        yield db


@pytest.fixture(params=MODES)
def space(database: Client, request: pytest.FixtureRequest) -> Space[bytes]:
    return database.keyspace(request.param)


def test_the_snapshot_comes_first_and_then_the_writes(space: Space[bytes]) -> None:
    space.put_many({f"s{number}": b"old" for number in range(20)})
    state: dict[bytes, bytes | None] = {}
    with space.watch(prefix="s", snapshot=True) as events:
        for number in range(10):
            event = next(events)
            state[event.key] = event.value
            space.update(f"s{number}", lambda value: b"new")
        space.delete("s19")
        while state != dict(space.scan("s")) | {b"s19": None}:
            event = next(events)
            state[event.key] = event.value


def test_a_cursor_resumes_within_a_snapshot(space: Space[bytes]) -> None:
    space.put_many({f"c{number}": b"old" for number in range(9)})
    with space.watch(prefix="c", snapshot=True) as events:
        seen = [next(events) for _ in range(4)]
    space.put("c-new", b"1")
    reported = {event.key for event in seen}
    with space.watch(prefix="c", since=seen[-1].cursor) as events:
        while len(reported) < 10:
            event = next(events)
            assert event.kind in (EventKind.SNAPSHOT, EventKind.PUT)
            reported.add(event.key)


def test_counters_are_delivered_as_numbers(database: Client) -> None:
    with database.watch("visits") as events:
        database.counter("visits").add(2)
        database.counter("visits").add(3)
        assert [next(events).value for _ in range(2)] == [b"2", b"5"]


def test_a_group_resumes_after_the_last_handled_event(database: Client) -> None:
    for first in (0, 2):
        with database.watch(prefix="mail:", group="mailer") as events:
            for number in (first, first + 1):
                database.put(f"mail:{number}", b"x")
                assert next(events).key == b"mail:%d" % number
            events.confirm()
    with pytest.raises(InvalidRequest, match="context manager"):
        next(database.watch(group="mailer"))
