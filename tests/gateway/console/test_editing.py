"""The console's editor changes only what was edited, in every mode, and its lists have no whole values."""

import asyncio
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
import pytest_asyncio

from kvstore.core.errors import SiblingsExceeded
from kvstore.gateway.console import editing
from tests.support.gateway.api_client import api_of
from tests.support.server.real_nodes import running_cluster

pytestmark = pytest.mark.asyncio(loop_scope="module")
MODES = ["leader", "leaderless", "multileader"]
LWW = ["lww-leaderless", "lww-multileader"]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory):
    async with running_cluster(tmp_path_factory.mktemp("page"), 1) as cluster, api_of(cluster) as api:
        for mode in MODES:
            await api.db.create_keyspace(mode, mode=mode, partitions=1, replicas=1, ttl="1h")
        for mode in MODES[1:]:
            await api.db.create_keyspace(f"lww-{mode}", mode=mode, conflicts="lww", partitions=1, replicas=1, ttl="1h")
        yield api


async def opened(api, keyspace, key):
    return (await api.post(f"/page/keyspaces/{keyspace}/open", json={"key": key})).json["state"]


async def saved(api, keyspace, key, seen, **change):
    """Return None if the change was written, and otherwise the key as it is now."""
    answer = await api.post(f"/page/keyspaces/{keyspace}/save", json={"key": key, "seen": seen, **change})
    assert answer.status == 200, answer
    return answer.json["current"]


@pytest.mark.parametrize("mode", MODES)
async def test_a_new_value_keeps_the_expiry_and_a_new_expiry_the_value(api, mode):
    space = api.db.keyspace(mode)
    assert await saved(api, mode, "k", "", value="first", ttl="30d") is None
    first = await space.read("k")
    assert first.expires > datetime.now(UTC) + timedelta(days=29)

    assert await saved(api, mode, "k", await opened(api, mode, "k"), value="second") is None
    second = await space.read("k")
    assert (second.value, second.expires) == (b"second", first.expires)

    for change, value in (({"ttl": "never"}, b"second"), ({"value": "third"}, b"third")):
        assert await saved(api, mode, "k", await opened(api, mode, "k"), **change) is None
        record = await space.read("k")
        assert (record.value, record.expires) == (value, None), "the default ttl must not return"


@pytest.mark.parametrize("mode", MODES)
async def test_a_new_key_gets_the_default_ttl_or_none(api, mode):
    for key, ttl in (("usual", ""), ("lasting", "never")):
        assert await saved(api, mode, key, "", value="v", ttl=ttl) is None
        assert ((await api.db.keyspace(mode).read(key)).expires is None) == bool(ttl)
        assert (await saved(api, mode, key, "", value="other", ttl=ttl))["record"]["value"] == "v"


@pytest.mark.parametrize("mode", MODES)
async def test_an_empty_expiry_is_that_of_the_keyspace_also_for_a_key_that_exists(api, mode):
    space = api.db.keyspace(mode)
    await space.put("twice", b"first", ttl="10m")
    assert await saved(api, mode, "twice", await opened(api, mode, "twice"), value="second", ttl="") is None
    assert (await space.read("twice")).expires > datetime.now(UTC) + timedelta(minutes=50)


@pytest.mark.parametrize("key", ["plain", "notes/doc/1"])
async def test_an_empty_expiry_is_none_without_a_default_ttl(api, key):
    await api.db.documents("notes/", dict).create_index("name")
    assert await saved(api, "default", key, "", value="{}", ttl="10m") is None
    assert await saved(api, "default", key, await opened(api, "default", key), value="{}", ttl="") is None
    assert (await api.db.read(key)).expires is None


@pytest.mark.parametrize("ttl", ["6M", "soon", "0", "-5s", "600w"])
async def test_a_bad_expiry_is_refused_before_any_question(api, ttl):
    await api.db.put("kept", b"old")
    answer = await api.post("/page/keyspaces/default/save", json={"key": "kept", "seen": "", "value": "", "ttl": ttl})
    assert answer.problem == (422, "InvalidRequest")
    assert f"'{ttl}' is not valid: enter never, or a duration" in answer.json["detail"]


@pytest.mark.parametrize("keyspace", LWW)
@pytest.mark.parametrize("exists", [True, False])
async def test_the_loser_of_two_saves_at_once_is_a_lost_value(api, monkeypatch, keyspace, exists):
    space, key = api.db.keyspace(keyspace), f"race:{exists}"
    if exists:
        await space.put(key, b"first")
    seen, have_read, put = await opened(api, keyspace, key), asyncio.Barrier(2), editing._put

    async def put_together(*arguments):
        await have_read.wait()
        await put(*arguments)

    monkeypatch.setattr(editing, "_put", put_together)
    assert await asyncio.gather(*(saved(api, keyspace, key, seen, value=value) for value in "ab")) == [None, None]
    (lost,) = await space.conflicts.list(key)
    assert {lost.value, await space.get(key)} == {b"a", b"b"}


@pytest.mark.parametrize("keyspace", LWW)
@pytest.mark.parametrize("ttl", ["never", "30d"])
async def test_a_restore_replaces_only_what_was_seen_and_keeps_the_expiry(api, keyspace, ttl):
    space, key = api.db.keyspace(keyspace), f"restored:{ttl}"
    absent = await space.read(key)
    await saved(api, keyspace, key, "", value="loser", ttl=ttl)
    loser = await space.read(key)
    await space.put(key, b"winner", context=absent)
    (lost,), seen = await space.conflicts.list(key), await opened(api, keyspace, key)

    await space.put(key, b"newer")
    current = await saved(api, keyspace, key, seen, lost=str(lost.id))
    assert current["record"]["value"] == "newer" and await space.get(key) == b"newer"

    assert await saved(api, keyspace, key, current["state"], lost=str(lost.id)) is None
    record = await space.read(key)
    assert (record.value, record.expires) == (b"loser", loser.expires)


async def test_a_lost_value_that_has_expired_or_is_of_another_key_is_not_restored(api, monkeypatch):
    space = api.db.keyspace(LWW[0])
    absent = await space.read("brief")
    for value in (b"loser", b"winner"):
        await space.put("brief", value, context=absent)
    (lost,) = await space.conflicts.list("brief")

    monkeypatch.setattr(editing, "datetime", SimpleNamespace(now=lambda zone: lost.loser.expires))
    for key, message in (("brief", "has expired"), ("brie", "no longer kept")):
        change = {"key": key, "seen": await opened(api, LWW[0], key), "lost": str(lost.id)}
        assert message in (await api.post(f"/page/keyspaces/{LWW[0]}/save", json=change)).json["detail"]
    assert await space.get_many(["brie", "brief"]) == {"brief": b"winner"}


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("change", [{"value": "mine"}, {"op": "delete"}])
async def test_a_changed_expiry_is_a_conflict(api, mode, change):
    space = api.db.keyspace(mode)
    await space.put("raced", b"theirs", replace=True, ttl="25m")
    seen = await opened(api, mode, "raced")
    await space.persist("raced")
    current = await saved(api, mode, "raced", seen, **change)
    assert "expires" not in current["record"] and await space.get("raced") == b"theirs"

    assert await saved(api, mode, "raced", current["state"], **change) is None
    record = await space.read("raced")
    assert (record.exists, record.expires) == ("value" in change, None)


@pytest.mark.parametrize(("change", "kept"), [({"sibling": 0}, 0), ({"sibling": 1}, 1), ({"value": "both"}, 1)])
async def test_a_decision_keeps_an_expiry_of_the_siblings(api, change, kept):
    space = api.db.keyspace("leaderless")
    await space.put("cart", b"milk", replace=True, ttl="2h")
    await space.put("cart", b"tea", ttl="3h")
    before = (await space.read("cart")).concurrent
    assert await saved(api, "leaderless", "cart", await opened(api, "leaderless", "cart"), **change) is None
    after = await space.read("cart")
    assert (after.value, after.expires) == (
        change.get("value", "").encode() or before[kept].value,
        before[kept].expires,
    )


async def test_a_list_has_only_the_beginning_of_each_value(api):
    await api.db.put_many({"large:text": b"x" * 500_000, "large:binary": b"\xff" * 500_000})
    answer = await api.get("/page/keyspaces/default/keys?prefix=large:")
    assert [row["size"] for row in answer.json["records"]] == [500_000] * 2 and len(answer.body) < 1_000


async def test_lost_values_come_in_pages_and_a_restored_one_is_marked(api):
    space = api.db.keyspace("leaderless")
    for number in range(100):
        await space.put("crowded", b"%d" % number)
    for number in range(26):
        with pytest.raises(SiblingsExceeded):
            await space.put("crowded", b"%d" % number + b"x" * 1_000)

    first = (await api.get("/page/keyspaces/leaderless/lost")).json
    last = (await api.get(f"/page/keyspaces/leaderless/lost?offset={first['next']}")).json
    assert (len(first["values"]), len(last["values"]), last["next"]) == (25, 1, None)

    ((lost, is_back),) = last["values"]
    whole = await api.post("/page/keyspaces/leaderless/open-lost", json={"key": "crowded", "id": lost["id"]})
    assert len(lost["loser"]["value"]) < 200 < len(whole.json["loser"]["value"]) and not is_back
    await space.conflicts.restore(lost["id"])
    rows = (await api.get("/page/keyspaces/leaderless/lost?offset=25")).json["values"]
    assert [is_back for each, is_back in rows if each["id"] == lost["id"]] == [True]


async def test_a_user_saves_only_where_the_rights_allow(tmp_path):
    async with running_cluster(tmp_path, 1) as cluster, api_of(cluster) as api:
        access = api.db.access
        await access.add_role("clerk")
        for mode in MODES:
            await api.db.create_keyspace(mode, mode=mode, partitions=1, replicas=1, ttl="1h")
            await api.db.keyspace(mode).put_many({"own:1": b"old", "shown:1": b"old", "hidden:1": b"secret"})
            await access.grant("clerk", "read", mode, "shown:")
            await access.grant("clerk", "read", mode, "own:")
            await access.grant("clerk", "write", mode, "own:")
        await access.add_user("root", "password of root", roles=["root"])
        await access.add_user("sam", None, roles=["clerk"])
        sam = {"Authorization": f"Bearer {await access.create_token('sam')}"}
        await access.enable()

        async def post(mode, route, key, **body):
            return await api.post(f"/page/keyspaces/{mode}/{route}", json={"key": key, **body}, headers=sam)

        for mode in MODES:
            for change in ({"value": "new"}, {"ttl": "never"}, {"ttl": "2h"}, {"op": "delete"}, {"value": "again"}):
                seen = (await post(mode, "open", "own:1")).json["state"]
                assert (await post(mode, "save", "own:1", seen=seen, **change)).json == {"current": None}

            seen = (await post(mode, "open", "shown:1")).json["state"]
            assert (await post(mode, "save", "shown:1", seen=seen, value="new")).status == 403
            hidden = await post(mode, "save", "hidden:1", seen="", value="new")
            assert hidden.status == 403 and b"secret" not in hidden.body
            for route in ("keys", "lost")[: 1 if mode == "leader" else 2]:
                listed = await api.get(f"/page/keyspaces/{mode}/{route}?prefix=own:", headers=sam)
                assert listed.status == 200, listed


async def people_of(api, prefix):
    people = api.db.keyspace("leader").documents(prefix, dict)
    await people.create_index("name", unique=True)
    await people.put_many({"1": {"name": "marigold"}, "2": {"name": "ada"}})
    return people


async def test_a_document_is_saved_and_deleted_with_its_index_entries(api):
    people, space, key = await people_of(api, "people/"), api.db.keyspace("leader"), "people/doc/1"
    first, seen = await space.read(key), await opened(api, "leader", key)
    assert await saved(api, "leader", key, seen, value='{"name":  "rose"}') is None
    assert (list(await people.find(name="rose")), await people.find(name="marigold")) == ([b"1"], {})
    assert (await space.read(key)).expires == first.expires

    current = await saved(api, "leader", key, seen, op="delete")
    assert current["record"]["value"] == '{"name":  "rose"}'
    assert await saved(api, "leader", key, current["state"], ttl="never") is None
    lasting = [each.key async for each in space.scan_records("people/") if each.expires is None]
    assert len(lasting) == 3 and key.encode() in lasting, "the catalog, the document and its entry"

    assert await saved(api, "leader", key, await opened(api, "leader", key), op="delete") is None
    assert [name async for _, name in space.scan("people/index/")] == [b"2"]
    assert await saved(api, "leader", "people/doc/3", "", value='{"name": "rose"}', ttl="30d") is None
    assert (await space.read("people/doc/3")).expires > datetime.now(UTC) + timedelta(days=29)


@pytest.mark.parametrize(
    ("value", "message"), [('{"name": "ada"}', "must be unique"), ('{"name": ', "is not valid"), ("7", "no object")]
)
async def test_a_duplicate_or_broken_json_is_an_error(api, value, message):
    people = await people_of(api, "refusing/")
    change = {"key": "refusing/doc/1", "seen": await opened(api, "leader", "refusing/doc/1"), "value": value}
    answer = await api.post("/page/keyspaces/leader/save", json=change)
    assert answer.status in (409, 422) and message in answer.json["detail"], answer
    assert await people.get("1") == {"name": "marigold"}


@pytest.mark.parametrize("mode", MODES)
async def test_a_key_outside_any_collection_is_no_document(api, mode):
    assert await saved(api, mode, "manual/doc/1", "", value="no JSON") is None


@pytest.mark.parametrize("keyspace", MODES[1:] + LWW)
async def test_broken_json_does_not_replace_a_document_without_a_leader(api, keyspace):
    people = api.db.keyspace(keyspace).documents("causal/", dict)
    await people.create_index("name")
    await people.put("1", {"name": "ada"})
    key, seen = "causal/doc/1", await opened(api, keyspace, "causal/doc/1")

    for value in ('{"name": ', "7"):
        answer = await api.post(f"/page/keyspaces/{keyspace}/save", json={"key": key, "seen": seen, "value": value})
        assert answer.status == 422 and "is not valid" in answer.json["detail"], answer

    assert await saved(api, keyspace, key, seen, value='{"name": "rose"}') is None
    assert list(await people.find(name="rose")) == [b"1"]
