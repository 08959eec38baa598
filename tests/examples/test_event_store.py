"""The rules of the example's event store, one at a time, on an embedded node."""

import os
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest
import pytest_asyncio

import kvstore
from kvstore.core.errors import CodecError, DeadlineExceeded, InvalidRequest, NoLeader, PermissionDenied, WrongMode
from tests.support.examples.scripts import import_script

event_store, events = import_script("event_store"), import_script("events")
Account, Store, Uploaded, log_key = events.Account, events.Store, events.Uploaded, event_store.log_key
NUMBERS = count()

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def db(tmp_path_factory):
    async with await kvstore.open_async(tmp_path_factory.mktemp("node")) as db:
        yield db


@pytest_asyncio.fixture(loop_scope="module")
async def store(db, tmp_path):
    """Persons 1 and 11 have three commits each."""
    store = await Store.open(db.space(f"{next(NUMBERS)}:"), event_store.KeyFolder(tmp_path / "keys"), events.Event)
    for person in 1, 11:
        for version in range(3):
            await append(store, person, version)
    return store


async def append(store, person, expected, command="first"):
    return await store.append(person, expected, [Uploaded(f"/{expected}.jpg", expected + 1)], command)


def before_next(monkeypatch, space, method, action):
    """Run the action right before the next call of the method."""
    original = getattr(space, method)

    async def call(*arguments, **options):
        monkeypatch.setattr(space, method, original)
        await action()
        return await original(*arguments, **options)

    monkeypatch.setattr(space, method, call)


@pytest.mark.parametrize("expected", [-1, 0, 2, 4])
async def test_an_append_with_another_version_is_refused(store, expected):
    with pytest.raises(event_store.VersionConflict):
        await append(store, 1, expected, "second")
    assert [commit.command_id for commit in await store.commits(1)] == ["first"] * 3


async def test_only_the_same_command_with_the_same_events_is_a_repetition(store):
    assert await append(store, 1, 1) == 2
    with pytest.raises(event_store.VersionConflict):
        await store.append(1, 1, [Uploaded("/other.jpg", 2)], "first")
    assert len(await store.commits(1)) == 3


async def test_an_event_of_another_type_is_refused(store):
    with pytest.raises(CodecError):
        await store.append(1, 3, [{"type": "Unknown"}], "first")
    assert len(await store.commits(1)) == 3


async def test_retry_reports_an_unknown_outcome_that_a_definite_error_follows(monkeypatch):
    monkeypatch.setattr(event_store, "RETRY_DELAY_S", 0)
    errors = [NoLeader(), DeadlineExceeded(), PermissionDenied()]

    async def call():
        raise errors.pop(0)

    with pytest.raises(DeadlineExceeded):
        await event_store.retry(call)
    assert not errors


@pytest.mark.parametrize(
    ("settings", "error"),
    [({"mode": "leaderless"}, WrongMode), ({"mode": "multileader"}, WrongMode), ({"ttl": 60}, InvalidRequest)],
)
async def test_a_keyspace_that_cannot_keep_streams_is_refused(db, tmp_path, settings, error):
    info = await db.create_keyspace(f"other{next(NUMBERS)}", partitions=1, **settings)
    with pytest.raises(error, match=info.name):
        await Store.open(db.keyspace(info.name), event_store.KeyFolder(tmp_path), events.Event)


async def test_a_commit_that_the_scan_has_missed_is_read(store, monkeypatch):
    scan = store.db.scan
    rows = [row async for row in scan("log/1/")]

    async def scan_with_gap(**_):
        for row in rows[0], rows[2]:
            yield row

    monkeypatch.setattr(store.db, "scan", scan_with_gap)
    assert [commit.events[0].number for commit in await store.commits(1)] == [1, 2, 3]


@pytest.mark.parametrize("source", [log_key(1, 1), log_key(11, 2), None])
async def test_a_moved_or_missing_commit_is_an_error(store, source):
    await (store.db.put(log_key(1, 2), await store.db.get(source)) if source else store.db.delete(log_key(1, 2)))
    with pytest.raises(event_store.Unreadable, match=log_key(1, 2)):
        await store.load(Account, 1)


async def test_a_snapshot_replaces_the_commits_before_it(store):
    await store.project(Account, 1)
    await append(store, 1, 3)
    await store.db.put(log_key(1, 3), b"damaged")
    assert (await store.load(Account, 1)).state.uploads == 4


async def test_a_slow_projector_does_not_replace_a_newer_snapshot(store, monkeypatch):
    async def overtake():
        await append(store, 1, 3)
        await store.project(Account, 1)

    before_next(monkeypatch, store.db, "put", overtake)
    assert (await store.project(Account, 1)).version == 3
    assert [state.uploads async for state in store.states(Account)] == [4]


async def test_time_travel_reaches_before_the_snapshot_although_clocks_differ(store, monkeypatch):
    start = datetime(3000, 1, 1, tzinfo=UTC)
    times = iter(start + timedelta(seconds=second) for second in (10, 30, 20))
    monkeypatch.setattr(event_store, "datetime", type("Clock", (), {"now": lambda _: next(times)}))
    for version in range(3):
        await append(store, 2, version)
    await store.project(Account, 2)
    by_time = [await store.load(Account, 2, time=start + timedelta(seconds=second)) for second in (9, 10, 25, 30)]
    by_version = [await store.load(Account, 2, version=version) for version in range(5)]
    assert [then.state.uploads for then in by_time + by_version] == [0, 1, 1, 3, 0, 1, 2, 3, 3]


async def test_erasure_overwrites_the_key_and_deletes_the_rows_of_one_person(store, tmp_path):
    await store.catch_up(Account)
    os.link(store.keys.folder / "1.key", tmp_path / "same blocks")
    for _ in range(2):
        await store.erase(1)
    assert (tmp_path / "same blocks").read_bytes() == event_store.DESTROYED
    left = [key.decode() async for key in store.db.scan(keys_only=True)]
    assert left == ["erased/1", *(log_key(11, version) for version in (1, 2, 3)), "view/account/11"]
    with pytest.raises(event_store.Erased):
        await append(store, 1, 0)


async def test_a_key_that_a_restored_folder_has_again_is_destroyed_again(store):
    file = store.keys.folder / "1.key"
    copy = file.read_bytes()
    await store.erase(1)
    file.write_bytes(copy)
    await store.erase(1)
    assert file.read_bytes() == event_store.DESTROYED


async def test_a_process_that_ends_during_an_erasure_leaves_nothing_readable(store):
    await store.catch_up(Account)
    store.keys.destroy(1)
    assert len([state async for state in store.states(Account)]) == 1
    await store.rebuild(Account)
    assert [key async for key in store.db.scan("view/", keys_only=True)] == [b"view/account/11"]


async def test_an_append_that_an_erasure_overtakes_is_not_acknowledged(store, monkeypatch):
    before_next(monkeypatch, store.db, "put", lambda: store.erase(1))
    with pytest.raises(event_store.Erased):
        await append(store, 1, 1, "second")


async def test_another_key_folder_is_not_mistaken_for_an_erasure(store, tmp_path):
    lost = await Store.open(store.db, event_store.KeyFolder(tmp_path / "other"), events.Event)
    for call in lost.load(Account, 1), lost.erase(1), append(lost, 1, 0), append(lost, 1, 3), lost.erase(1):
        with pytest.raises(event_store.Unreadable):
            await call
    with pytest.raises(InvalidRequest, match="nothing was erased"):
        await store.erase(2)
    assert (await store.load(Account, 1)).version == 3


async def test_values_have_neither_text_nor_its_exact_length(store):
    await store.append(1, 3, [Uploaded("/a much longer path.jpg", 4)], "first")
    await store.catch_up(Account)
    values = [value async for _, value in store.db.scan()]
    assert len(values) == 9 and {len(value) for value in values} == {12 + 256 + 16}
    assert not any(b"uploads" in value.lower() or b"Uploaded" in value for value in values)
    assert len({value[:12] for value in values}) == 9
