"""Ordered, ranged and compound queries: their results against `sorted()`, their cursors and their refusals."""

import asyncio
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from itertools import count
from random import Random
from typing import TypedDict
from urllib.parse import quote

import msgspec
import pytest

from kvstore import errors
from kvstore.layers.documents import batches as document_batches
from kvstore.layers.documents import search as document_search
from kvstore.testing import SimCluster
from tests.support.seeds import heavy_after

NUMBERS = count()
MONDAY = datetime(2030, 1, 7, tzinfo=UTC)
LONG = "x" * 600


class Photo(msgspec.Struct):
    owner: str = "ann"
    taken: datetime = MONDAY
    price: Decimal | None = None
    likes: int | msgspec.UnsetType = msgspec.UNSET
    title: str = ""
    tags: list[str] = []


@pytest.fixture(scope="module")
def cluster():
    with SimCluster(nodes=1, partitions=2) as cluster:
        yield cluster


@pytest.fixture
def db(cluster):
    with cluster.client() as client:
        yield client.space(f"{next(NUMBERS)}:")


@pytest.fixture
def photos(db):
    return db.documents("p/", Photo)


def day(number):
    return MONDAY + timedelta(number)


# --- against sorted() -------------------------------------------------------------------------------------------------

INDEXES = [("owner", "-taken"), ("tags", "-taken"), "-likes", ("price", "-title"), "title", "tags"]
QUERIES = [
    (["owner"], ["-taken"]),
    (["owner", "tags"], ["-taken"]),
    ([], ["owner", "-taken"]),
    ([], ["-likes"]),
    ([], ["price", "-title"]),
    (["price"], ["-title"]),
    ([], ["title"]),
    ([], ["tags"]),
    (["title"], []),
    (["tags", "title"], []),
    ([], []),
]


def value_for(field, random):
    if field == "taken":
        zone = timezone(timedelta(hours=random.randint(-5, 5)))
        return (MONDAY + timedelta(seconds=random.randrange(8) / 2)).astimezone(zone)
    return random.choice(
        {
            "owner": ["ann", "anna", LONG],
            "price": [None, *map(Decimal, ["-2", "1.5", "1.50", "9", "1E+1"])],
            "likes": [-(2**70), -1, 0, 9, 10, 2**53, 2**53 + 1],
            "title": ["", "a", "a\0", "é", *(LONG + end for end in "abcdef")],
            "tags": ["cat", "dog", "owl"],
        }[field]
    )


def generated_photo(random):
    fields = {name: value_for(name, random) for name in ("owner", "taken", "price", "title")}
    likes = random.choice([msgspec.UNSET, value_for("likes", random), value_for("likes", random)])
    return Photo(**fields, likes=likes, tags=[value_for("tags", random) for _ in range(random.randrange(3))])


def values_of(photo, field):
    value = getattr(photo, field)
    return value if isinstance(value, list) else [] if value is msgspec.UNSET else [value]


def expected_keys(model, where, order, start, end):
    def ranks(key, name):
        values = values_of(model[key], name.lstrip("-"))
        if name == order[0] and (start is not None or end is not None):
            values = [each for each in values if each is not None]
            return [(2, each) for each in values if (start is None or start <= each) and (end is None or each < end)]
        return [(1,) if each is None else (2, each) for each in values] or [(0,)]

    keys = sorted(key for key in model if all(value in values_of(model[key], name) for name, value in where.items()))
    keys = [key for key in keys if not order or ranks(key, order[0])]
    for name in reversed(order):
        first = max if name.startswith("-") else min
        keys = sorted(keys, key=lambda key: first(ranks(key, name)), reverse=name.startswith("-"))
    return keys


async def compare_queries(photos, model, random):
    for fields, order in QUERIES:
        where = {field: value_for(field, random) for field in fields}
        start = end = None
        if order and random.random() < 0.6:
            drawn = (value_for(order[0].lstrip("-"), random) for _ in range(9))
            low, high = sorted([each for each in drawn if each is not None][:2])
            start, end = random.choice([(low, high), (low, None), (None, high)])
        expected = [(key, model[key]) for key in expected_keys(model, where, order, start, end)]

        query, limit = {"order_by": order or None, "start": start, "end": end}, random.choice([2, 5, 100])
        pages = [await photos.page(where, **query, limit=limit)]
        while pages[-1].cursor:
            assert len(pages[-1]) == limit
            pages.append(await photos.page(where, **query, limit=limit, after=pages[-1].cursor))

        assert [pair for page in pages for pair in page.items()] == expected, (where, query)
        assert await photos.count(where, **query) == len(expected)
        if where:
            assert list(await photos.find(**where)) == expected_keys(model, where, [], None, None)


@pytest.mark.parametrize("seed", heavy_after(1, range(30)))
@pytest.mark.detects("cut-entries-are-read-together")
def test_queries_agree_with_sorted_across_writes_expiry_a_backfill_and_a_split(seed, monkeypatch):
    monkeypatch.setattr(document_search, "ROUND_KEYS", 8)
    monkeypatch.setattr(document_batches, "BATCH_KEYS", 8)
    random, model = Random(seed), {}
    keys = [b"%d" % number for number in range(36)] + [b"\0", b"\xff", b"k" * 420, b"k" * 419 + b"a"]

    async def write(photos, times):
        for _ in range(times):
            some = {key: generated_photo(random) for key in random.sample(keys, random.choice([1, 1, 4]))}
            key, step = min(some), random.random()
            if step < 0.2:
                assert await photos.delete(key) == (model.pop(key, None) is not None)
            elif step < 0.4:  # its entries stay for two minutes
                await photos.put(key, some[key], ttl=0.01)
                await asyncio.sleep(0.1)
                model.pop(key, None)
            else:
                await photos.put_many(some)
                model.update(some)

    async def create_indexes(photos, names):
        for name in names:
            await photos.create_index(name)

    async def in_transaction(tx):
        await write_and_compare(tx.documents("p/", Photo))

    async def write_and_compare(photos):
        changed = {key: generated_photo(random) for key in random.sample(keys, 5)}
        await photos.put_many(changed)
        await compare_queries(photos, model | changed, random)

    async def scenario(client):
        await client.create_keyspace("album", partitions=1, transactions=random.choice(["optimistic", "pessimistic"]))
        db = client.keyspace("album")
        photos = db.documents("p/", Photo)
        await create_indexes(photos, INDEXES[:2])
        model.update({key: generated_photo(random) for key in keys})
        await photos.put_many(model)

        await asyncio.gather(write(photos, 10), create_indexes(photos, INDEXES[2:]))
        await compare_queries(photos, model, random)

        await asyncio.gather(write(photos, 10), client.alter_keyspace("album", partitions=2))
        assert (await db.info()).partitions == 2
        await compare_queries(photos, model, random)
        await db.run_transaction(in_transaction)

    with SimCluster(nodes=1, partitions=1, seed=seed) as cluster:
        cluster.run(scenario(cluster.async_client()))


# --- cursors ----------------------------------------------------------------------------------------------------------


def test_a_cursor_fits_a_url_and_outlives_its_document_and_its_index(photos):
    photos.create_index("-taken")
    photos.put_many({key: Photo(taken=day(-at)) for at, key in enumerate([b"a", b"\xff/?", b"c", b"d"])})
    page = photos.page(order_by="-taken", limit=2)
    assert list(page) == [b"a", b"\xff/?"] and quote(page.cursor, safe="") == page.cursor

    photos.delete(b"\xff/?")
    photos.drop_index("-taken")
    photos.create_index("-taken")
    rest = photos.page(order_by="-taken", limit=2, after=page.cursor)
    assert (list(rest), rest.cursor) == ([b"c", b"d"], None)

    for order_by, after in [(None, page.cursor), ("-taken", page.cursor[:-2]), ("-taken", "a"), ("-taken", "~c1.é")]:
        with pytest.raises(errors.InvalidRequest, match="no cursor of this order"):
            photos.page(order_by=order_by, after=after)


# --- unique indexes ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("field", "one", "equal", "other"),
    [
        ("price", Decimal("1.5"), Decimal("1.50"), Decimal("1.51")),
        ("taken", MONDAY, MONDAY.astimezone(timezone(timedelta(hours=1))), day(1)),
        ("title", LONG + "a", LONG + "a", LONG + "b"),
    ],
)
def test_a_unique_index_refuses_equal_values_of_all_its_fields(photos, field, one, equal, other):
    photos.create_index(("owner", f"-{field}"), unique=True)
    photos.put_many({"a": Photo(**{field: one}), "b": Photo(**{field: other}), "c": Photo("bob", **{field: one})})
    with pytest.raises(errors.DuplicateValue) as refusal:
        photos.put("d", Photo(**{field: equal}))

    assert refusal.value.key == b"a"
    assert list(photos.find(owner="ann", **{field: equal})) == [b"a"]
    first = photos.page({"owner": "ann"}, order_by=f"-{field}", limit=1)
    assert [*first, *photos.page({"owner": "ann"}, order_by=f"-{field}", after=first.cursor)] == [b"b", b"a"]


def test_null_and_missing_values_are_not_unique(photos):
    photos.create_index(("owner", "price", "likes"), unique=True)
    photos.put_many({key: Photo(likes=1) if key in "ab" else Photo(price=Decimal(1)) for key in "abcd"})
    assert photos.count({"owner": "ann"}) == 4


# --- refusals ---------------------------------------------------------------------------------------------------------


def test_a_query_without_a_fitting_index_names_the_call_that_it_needs(photos):
    photos.create_index("taken")
    photos.create_index(("owner", "likes"))
    photos.put("a", Photo())

    for where, order_by, needed in [
        (None, "-taken", "-taken"),
        ({"owner": "ann"}, "taken", ("owner", "taken")),
        ({"owner": "ann"}, None, "owner"),
    ]:
        with pytest.raises(errors.InvalidRequest) as refusal:
            photos.page(where, order_by=order_by)
        assert f"create_index({needed!r})" in str(refusal.value)
        photos.create_index(needed)
        assert list(photos.page(where, order_by=order_by)) == [b"a"]


def test_an_index_of_text_does_not_order_times(db, photos):
    db.documents("p/", dict).create_index("taken")
    photos.put_many({"a": Photo(taken=MONDAY + timedelta(seconds=0.5)), "b": Photo()})
    with pytest.raises(errors.InvalidRequest, match="create_index"):
        photos.page(order_by="taken")

    photos.create_index("taken")
    assert list(photos.page(order_by="taken")) == [b"b", b"a"]


@pytest.mark.parametrize(
    ("less", "greater"),
    [
        (MONDAY, MONDAY + timedelta(seconds=0.5)),
        (Decimal("9.5"), Decimal(10)),
        (timedelta(9), timedelta(10)),
        ("1", "2"),
    ],
)
@pytest.mark.detects("undeclared-text-is-not-ordered")
def test_dicts_are_ordered_by_text_that_may_be_another_value_only_with_a_declared_type(db, less, greater):
    untyped = db.documents("p/", dict)
    typed = db.documents("p/", TypedDict("Typed", {"kind": int, "value": type(less)}))
    typed.put_many({"a": {"kind": 1, "value": greater}, "b": {"kind": 1, "value": less}})
    for order_by in ("value", ("kind", "-value")):
        untyped.create_index(order_by)
        for limit in (1, 20):
            with pytest.raises(errors.InvalidRequest, match=r"'value' has no declared type.*TypedDict"):
                untyped.page(order_by=order_by, limit=limit)

    typed.create_index("value")
    assert list(typed.page(order_by="value")) == [b"b", b"a"]


@pytest.mark.parametrize(
    "values",
    [
        ["1984", "Emma", "Ulysses"],
        [9, 9.5, 10],
        [datetime(2030, 1, 1), datetime(2030, 1, 1, microsecond=1), datetime(2030, 1, 2)],
        [day(number).date() for number in range(3)],
    ],
)
def test_dicts_are_ordered_by_other_values(db, values):
    untyped = db.documents("p/", dict)
    untyped.create_index("-value")
    untyped.put_many({key: {"value": value} for key, value in zip("abc", values, strict=True)})

    first = untyped.page(order_by="-value", limit=2)
    assert [*first, *untyped.page(order_by="-value", after=first.cursor)] == [b"c", b"b", b"a"]


def test_a_query_of_dicts_does_not_miss_equal_times_or_decimals(db):
    untyped = db.documents("p/", dict)
    untyped.create_index("price")
    untyped.create_index("taken")
    untyped.put_many({"a": {"price": "1.50", "taken": MONDAY}, "b": {"price": 1}})

    for query in [
        {"where": {"price": Decimal("1.5")}},
        {"where": {"taken": MONDAY.astimezone(timezone(timedelta(hours=1)))}},
        {"order_by": "price", "start": 1},
    ]:
        with pytest.raises(errors.InvalidRequest, match="no declared type"):
            untyped.count(**query)
    assert list(untyped.find(price="1.50")) == [b"a"]


def test_bounds_that_cannot_be_compared_are_refused(db, photos):
    for name in ("taken", "-taken", "likes"):
        photos.create_index(name)
    photos.put("a", Photo())
    naive = datetime(2030, 1, 1)

    for message, query in [
        ("name it", {"start": 1}),
        ("with a str", {"order_by": "likes", "start": "1"}),
        ("with a bool", {"order_by": "likes", "start": True}),
        ("with a date", {"order_by": "taken", "end": MONDAY.date()}),
        ("with a time zone", {"order_by": "taken", "start": naive}),
        ("with a time zone", {"order_by": "-taken", "end": naive}),
        ("one kind", {"order_by": "taken", "start": naive, "end": MONDAY}),
        ("exchange", {"order_by": "-taken", "start": day(4), "end": MONDAY}),
        ("name of a field", {"order_by": ()}),
        ("twice", {"order_by": ("taken", "-taken")}),
        ("both in where", {"where": {"likes": 1}, "order_by": "likes"}),
    ]:
        with pytest.raises(errors.InvalidRequest, match=message):
            photos.page(**query)
    with pytest.raises(errors.InvalidRequest, match="no declared type"):
        db.documents("p/", dict).page(order_by="taken", start=MONDAY)


def test_too_many_combinations_of_lists_are_refused(db):
    things = db.documents("t/", dict)
    things.create_index(("a", "b", "c"))
    with pytest.raises(errors.TransactionTooLarge):
        things.put("1", {name: list(range(1000)) for name in "abc"})
