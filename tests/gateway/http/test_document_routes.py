"""Documents over HTTP, beside a Python program that has their type."""

import asyncio
from datetime import UTC, datetime
from decimal import Decimal
from itertools import count

import msgspec
import pytest
import pytest_asyncio

from kvstore import errors
from kvstore.gateway.http import schema

pytestmark = pytest.mark.asyncio(loop_scope="module")
NUMBERS = count()


class Photo(msgspec.Struct):
    owner: str
    taken: datetime
    price: Decimal = Decimal(0)


def may(day):
    return datetime(2030, 5, day, tzinfo=UTC)


def keys_of(answer):
    return [each["key"] for each in answer.json["documents"]]


@pytest.fixture
def name():
    return f"photos{next(NUMBERS):03}"


@pytest.fixture
def path(name):
    return f"default/documents/{name}"


@pytest_asyncio.fixture(loop_scope="module")
async def photos(api, name):
    photos = api.db.documents(f"{name}/", Photo)
    await photos.create_index(("owner", "-taken"), unique=True)
    await photos.put_many({f"p{day}": Photo("bob" if day == 3 else "ann", may(day)) for day in range(1, 6)})
    return photos


async def test_a_document_is_stored_as_it_is_and_python_finds_it(api, path, photos):
    document = b'{"owner": "eve", "taken": "2030-05-09T02:00:00+02:00", "pi": 3.14159265358979323846264}'
    assert (await api.put(f"{path}/keys/a/b%FF?ttl=1h", document)).status == 204
    assert await photos.find(owner="eve", taken=may(9)) == {b"a/b\xff": Photo("eve", may(9))}

    read = await api.get(f"{path}/keys/a/b%FF")
    assert (read.body, read.headers["Content-Type"]) == (document, "application/json")
    assert "Kvstore-Expires" in read.headers
    found = await api.post(f"{path}/find", json={"where": {"owner": "eve"}})
    assert document in found.body and keys_of(found) == [{"b64": "YS9i/w=="}]

    assert (await api.delete(f"{path}/keys/a/b%FF")).json == {"deleted": True}
    assert (await api.get(f"{path}/keys/a/b%FF")).problem == (404, "NotFound")
    assert await photos.find(owner="eve") == {}


async def test_a_duplicate_is_refused_with_its_holder(api, path, photos):
    answer = await api.put(f"{path}/keys/new", json={"owner": "ann", "taken": "2030-05-01T01:00:00.000+01:00"})
    assert answer.problem == (409, "DuplicateValue")
    assert (answer.json["holder"], answer.json["maybe_applied"]) == ("p1", False)


async def test_pages_and_counts(api, path, photos):
    query = {"where": {"owner": "ann"}, "order_by": "-taken"}
    first = await api.post(f"{path}/page", json=query | {"limit": 3, "after": None})
    last = await api.post(f"{path}/page", json=query | {"limit": 3, "after": first.json["cursor"]})
    assert (keys_of(first), keys_of(last), "cursor" in last.json) == (["p5", "p4", "p2"], ["p1"], False)

    bounds = {"start": "2030-05-02T02:00:00+02:00", "end": "2030-05-05T00:00:00Z"}
    assert (await api.post(f"{path}/count", json=query | bounds)).json == {"count": 2}
    assert (await api.post(f"{path}/count")).json == {"count": 5}
    assert keys_of(await api.post(f"{path}/page", json={"after": "p3"})) == ["p4", "p5"]


async def test_a_decimal_in_a_query_keeps_its_digits(api, path, photos):
    await photos.create_index("price")
    await photos.put("exact", Photo("eve", may(1), Decimal("0.10000000000000000001")))

    assert keys_of(await api.post(f"{path}/find", b'{"where": {"price": 0.10000000000000000001}}')) == ["exact"]
    assert keys_of(await api.post(f"{path}/find", b'{"where": {"price": 0.1}}')) == []


async def test_concurrent_changes_with_if_match_lose_nothing(api, path):
    async def add_one():
        while True:
            read = await api.get(f"{path}/keys/1")
            condition = {"If-Match": read.headers["ETag"]}
            answer = await api.put(f"{path}/keys/1", json={"n": read.json["n"] + 1}, headers=condition)
            if answer.status == 204:
                return
            assert answer.problem == (412, "PreconditionFailed")

    assert (await api.put(f"{path}/keys/1", json={"n": 0}, headers={"If-None-Match": "*"})).status == 204
    await asyncio.gather(*(add_one() for _ in range(5)))

    again = await api.put(f"{path}/keys/1", json={"n": 0}, headers={"If-None-Match": "*"})
    assert (again.status, again.json["current"]["value"]) == (412, '{"n": 5}')
    tag = f'"{again.json["current"]["version"]}"'
    assert (await api.get(f"{path}/keys/1", headers={"If-None-Match": tag})).status == 304
    assert (await api.delete(f"{path}/keys/1", headers={"If-Match": '"other"'})).status == 412
    assert (await api.delete(f"{path}/keys/1", headers={"If-Match": tag})).json == {"deleted": True}


async def test_a_change_keeps_the_expiry_if_it_says_so(api, path):
    await api.put(f"{path}/keys/1?ttl=1h", json={})
    read = await api.get(f"{path}/keys/1")
    condition = {"If-Match": read.headers["ETag"]}

    assert "keep_ttl" in (await api.put(f"{path}/keys/1", json={}, headers=condition)).json["detail"]
    assert (await api.put(f"{path}/keys/1?keep_ttl=true", json={}, headers=condition)).status == 204
    assert (await api.get(f"{path}/keys/1")).headers["Kvstore-Expires"] == read.headers["Kvstore-Expires"]


async def test_an_index_is_the_one_that_python_makes(api, name, path):
    index = {"fields": ["owner", "-price"], "kinds": {"price": "decimal"}, "defaults": {"price": 0}, "unique": True}
    assert (await api.post(f"{path}/indexes", json=index)).status == 204
    photos = api.db.documents(f"{name}/", Photo)
    await photos.create_index(("owner", "-price"), unique=True)

    stored = {"kinds": {"owner": "plain", "price": "decimal"}, "defaults": {"price": "0"}, "ready": True}
    assert (await api.get(f"{path}/indexes")).json == {"indexes": [index | stored | {"name": "owner, -price"}]}
    await api.put(f"{path}/keys/1", json={"owner": "ann", "taken": "2030-05-01T00:00:00Z"})
    with pytest.raises(errors.DuplicateValue):
        await photos.put("2", Photo("ann", may(2), Decimal("0.00")))

    for existed in (True, False):
        assert (await api.delete(f"{path}/indexes/owner,%20-price")).json == {"dropped": existed}


async def test_the_collections_with_an_index_are_listed(api, name, path, photos):
    await api.db.queue(f"{name}-jobs").put(b"job")
    await api.put(f"{path}-plain/keys/1", json={})

    assert f"{name}/" in (await api.get("default/documents")).json["prefixes"]
    assert (await api.get(f"default/documents?prefix={name}")).json == {"prefixes": [f"{name}/"]}


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
async def test_collections_are_listed_without_a_leader(api, name, mode):
    await api.db.create_keyspace(name, mode=mode, partitions=1)
    space = api.db.keyspace(name).with_options(write="all")
    for prefix in ("photos/", "albums/"):
        await space.documents(prefix, Photo).create_index("owner")
    await space.put("plain/indexes/" + "0" * 16, b"no index")

    assert (await api.get(f"{name}/documents")).json == {"prefixes": ["albums/", "photos/"]}
    assert (await api.get(f"{name}/documents?prefix=ph")).json == {"prefixes": ["photos/"]}


async def test_each_prefix_can_be_named(api, name):
    for collection, prefix in ((f"{name}%2Fa", f"{name}/a/"), (f"{name}%2F", f"{name}/")):
        await api.put(f"default/documents/{collection}/keys/1", json={"in": prefix})
        assert await api.db.documents(prefix, dict).get("1") == {"in": prefix}

    await api.put(f"default/documents/{name}:/keys/1?exact=true", json={})
    assert await api.db.documents(f"{name}:", dict).get("1") == {}


@pytest.mark.parametrize(
    ("method", "route", "body", "headers", "status"),
    [
        ("PUT", "keys/1", b'{"owner": ', {}, 422),
        ("PUT", "keys/1", b"[]", {}, 422),
        ("PUT", "keys/1", b"", {}, 422),
        ("PUT", "keys/1", b'{"taken": 1893499200000}', {}, 422),
        ("PUT", "keys/" + "k" * 450, b"{}", {}, 422),
        ("PUT", "keys/1", b"{}", {"If-Match": "*"}, 422),
        ("PUT", "keys/1", b"{}", {"If-None-Match": '"a"'}, 422),
        ("DELETE", "keys/p1", b"", {"If-Match": 'W/"a"'}, 422),
        ("POST", "find", b"{}", {}, 422),
        ("POST", "find", b'{"owner": "ann"}', {}, 400),
        ("POST", "find", b'{"where": {"price": 1}}', {}, 422),
        ("POST", "find", b'{"where": {"owner": {"$ne": "ann"}}}', {}, 422),
        ("POST", "find", b'{"where": {"owner": 1e999}}', {}, 422),
        ("POST", "find", b'{"where": {"owner": "\xff"}}', {}, 422),
        ("POST", "page", b'{"where": {"owner": "ann"}, "order_by": "-taken", "after": "p1"}', {}, 422),
        ("POST", "page", b'{"where": {"owner": "ann"}, "order_by": "-taken", "start": 5}', {}, 422),
        ("POST", "page", b'{"where": {"owner": "ann"}, "order_by": "-taken", "end": []}', {}, 422),
        ("POST", "page", b'{"order_by": []}', {}, 422),
        ("POST", "page", b'{"limit": 1001}', {}, 400),
        ("POST", "indexes", b'{"fields": "%s"}' % (b"a." * 200), {}, 422),
        ("POST", "indexes", b'{"fields": ""}', {}, 422),
        ("POST", "indexes", b'{"fields": "a", "kinds": {"a": "date"}}', {}, 400),
        ("DELETE", "indexes/%FF", b"", {}, 422),
    ],
    ids=lambda each: str(each)[:40],
)
async def test_a_mistake_is_refused_and_changes_nothing(api, name, path, photos, method, route, body, headers, status):
    before = [row async for row in api.db.scan(f"{name}/")]
    answer = await api.send(method, f"{path}/{route}", body, headers=headers)

    assert (answer.problem[0], answer.json["maybe_applied"]) == (status, False)
    assert [row async for row in api.db.scan(f"{name}/")] == before


async def test_a_stored_value_that_is_no_document_is_named_and_can_be_deleted(api, name, path):
    await api.db.put(f"{name}/doc/broken", b"{")
    for answer in (await api.get(f"{path}/keys/broken"), await api.post(f"{path}/page")):
        assert answer.problem == (409, "CodecError") and "broken" in answer.json["detail"]
    assert (await api.delete(f"{path}/keys/broken")).json == {"deleted": True}


async def test_a_result_has_a_limit(api, path, photos, monkeypatch):
    monkeypatch.setattr(schema, "REQUEST_BYTES_MAX", 200)
    assert (await api.post(f"{path}/page")).problem == (413, "RequestTooLarge")
    assert len(keys_of(await api.post(f"{path}/page", json={"limit": 2}))) == 2


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
async def test_without_a_leader_a_page_has_the_siblings_and_a_put_with_replace_settles_them(api, mode):
    photos = f"{mode}/documents/photos"
    assert (await api.send("POST", f"{photos}/indexes", b'{"fields": "owner"}')).status == 204
    assert (await api.send("PUT", f"{photos}/keys/1", b'{"owner": "ann"}')).status == 204
    await api.send("PUT", f"{mode}/keys/photos%2Fdoc%2F1", b'{"owner": "bob"}')  # a plain put adds a sibling

    async def found():
        return (await api.send("POST", f"{photos}/page", b'{"where": {"owner": "ann"}}')).json["documents"]

    assert await found() == [
        {"key": "1", "document": {"owner": "ann"}, "siblings": [{"owner": "ann"}, {"owner": "bob"}]}
    ]
    assert (await api.send("GET", f"{photos}/keys/1")).problem == (409, "ConflictError")

    refused = await api.send("PUT", f"{photos}/keys/1", b"{}")
    assert refused.problem == (409, "ConflictError") and len(refused.json["current"]["siblings"]) == 2

    await api.send("PUT", f"{photos}/keys/1?replace=true", b'{"owner": "ann", "seen": true}')
    assert await found() == [{"key": "1", "document": {"owner": "ann", "seen": True}}]
    assert (await api.send("DELETE", f"{photos}/keys/1")).json == {"deleted": True} and await found() == []

    unique = await api.send("POST", f"{photos}/indexes", b'{"fields": "name", "unique": true}')
    assert unique.problem == (422, "WrongMode")


@pytest.mark.parametrize("fields", ["shop, -sku", "shop,-sku", ["shop, -sku"]])
async def test_the_name_of_an_index_is_not_taken_for_one_field(api, path, fields):
    answer = await api.post(f"{path}/indexes", json={"fields": fields, "unique": True})
    assert answer.problem == (422, "InvalidRequest") and '["shop","-sku"]' in answer.json["detail"]
    assert (await api.get(f"{path}/indexes")).json == {"indexes": []}


async def test_too_long_a_name_of_a_collection_is_refused_with_the_limit(api):
    answer = await api.put(f"default/documents/{'c' * 2_000}/keys/1", json={})
    assert answer.problem[1] == "KeyTooLarge" and "at most 426 bytes together" in answer.json["detail"]
