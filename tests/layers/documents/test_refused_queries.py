"""Conditions that can never match, cursors of other queries, and the arguments that only look like such mistakes."""

from base64 import urlsafe_b64decode
from dataclasses import make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag, IntEnum
from itertools import count
from typing import Any, Literal, TypedDict
from uuid import UUID

import msgspec
import pytest

from kvstore.errors import InvalidRequest
from kvstore.testing import SimCluster

NUMBERS = count()
NOON = datetime(2030, 5, 1, 12, tzinfo=UTC)
ID = UUID(int=0xABC)
INF = float("inf")
Colour = Enum("Colour", {"RED": "red", "BLUE": "blue"})
Level = IntEnum("Level", ["LOW", "HIGH"])
Access = Flag("Access", ["READ", "WRITE"])
Place = make_dataclass("Place", [("city", str)])


@pytest.fixture(scope="module")
def client():
    with SimCluster(nodes=1, partitions=2) as cluster:
        yield cluster.client()


@pytest.fixture
def db(client):
    return client.space(f"{next(NUMBERS)}:")


def with_field(db, annotation, *values, library="msgspec"):
    """Return indexed documents with one field, and the keys 0, 1, and so on."""
    if library == "pydantic":
        kind = pytest.importorskip("pydantic").create_model("Thing", field=(annotation, ...))
    else:
        kind = msgspec.defstruct("Thing", [("field", annotation)])
    things = db.documents("t/", kind)
    things.create_index("field")
    things.put_many({str(at): kind(field=value) for at, value in enumerate(values)})
    return things


def walk(documents, where=None, **query):
    pages = [documents.page(where, **query)]
    while pages[-1].cursor:
        pages.append(documents.page(where, **query, after=pages[-1].cursor))
    return [key for page in pages for key in page]


# --- conditions -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("library", ["msgspec", "pydantic"])
@pytest.mark.parametrize(
    ("annotation", "value", "equal", "never"),
    [
        (int, 42, [42, 42.0], ["42", 1.5, True, None, INF]),
        (int | float, 1.5, [1.5], ["1.5"]),
        (int | None, None, [None], [""]),
        (bool, True, [True], [1, "true"]),
        (list[str], ["42"], ["42"], [42, None]),
        (str, str(ID), [ID], [1.5]),
        (bytes, b"abcd", [b"abcd"], [1]),
        (Decimal, Decimal("1.50"), [1.5, "1.5"], ["cheap", True]),
        (date, NOON.date(), [NOON.date(), "2030-05-01"], [NOON, "May"]),
        (datetime, NOON, [NOON, "2030-05-01T14:00:00+02:00"], [NOON.timestamp(), time(12)]),
        (timedelta, timedelta(1), [timedelta(hours=24)], [86_400]),
        (UUID, ID, [ID, str(ID)], ["abc", ID.int]),
        (Colour, Colour.RED, [Colour.RED, "red"], ["RED", 0]),
        (Level, Level.LOW, [Level.LOW, 1], ["LOW", 7]),
        (Access, Access.READ | Access.WRITE, [Access.READ | Access.WRITE], ["READ"]),
        (Literal["open", "closed"], "open", ["open"], ["opne", None]),
        (Place | None, None, [None], ["Rome"]),
    ],
)
def test_a_condition_is_refused_if_no_value_of_the_type_is_equal(db, library, annotation, value, equal, never):
    things = with_field(db, annotation, value, library=library)
    for argument in equal:
        assert list(things.find(field=argument)) == [b"0"], argument
    for argument in never:
        with pytest.raises(InvalidRequest, match="'field' is never equal to"):
            things.count({"field": argument})


@pytest.mark.parametrize(("annotation", "value", "argument"), [(str, "a", b"a"), (bytes, b"a", "a"), (Any, "a", b"a")])
def test_bytes_and_text_are_not_compared(db, annotation, value, argument):
    with pytest.raises(InvalidRequest, match=r"never equal|no declared type"):
        with_field(db, annotation, value).find(field=argument)


@pytest.mark.parametrize("index", ["due", ("owner", "-due"), ("due", "owner"), "owner"])
@pytest.mark.parametrize("zone", [UTC, None])
def test_a_time_is_refused_if_only_it_or_only_the_documents_have_a_zone(db, index, zone):
    tasks = db.documents("t/", TypedDict("Task", {"owner": str, "due": datetime}))
    tasks.create_index(index)
    own, other = NOON.replace(tzinfo=zone), NOON.replace(tzinfo=None if zone else UTC)
    assert tasks.find(owner="ann", due=other) == {}

    tasks.put("a", {"owner": "ann", "due": own})
    assert tasks.find(owner="ann", due=own + timedelta(1)) == {}
    with pytest.raises(InvalidRequest, match=f"has times {'with' if zone else 'without'} a time zone"):
        tasks.find(owner="ann", due=other)

    tasks.put("b", {"owner": "ann", "due": other + timedelta(1)})
    assert tasks.find(owner="ann", due=other) == {}


@pytest.mark.parametrize("own", [NOON, NOON.timetz()], ids=["datetime", "time"])
def test_a_time_without_a_zone_is_refused_if_untyped_documents_have_one(db, own):
    naive = own.replace(tzinfo=None)
    tasks = db.documents("t/", dict)
    tasks.create_index("due")
    tasks.create_index("owner")
    tasks.put_many({"a": {"owner": "ann", "due": naive}, "b": {"owner": "ann", "due": ""}})
    assert list(tasks.find(due=naive)) == [b"a"]
    assert tasks.find(due=naive.replace(hour=1)) == {}

    tasks.put("a", {"owner": "ann", "due": own})
    for where in ({"due": naive}, {"owner": "ann", "due": naive}):
        with pytest.raises(InvalidRequest, match="its times have a time zone"):
            tasks.count(where)


@pytest.mark.parametrize("name", ["priority__gt", "priority__in", "priority >=", "priority.$gt"])
def test_a_name_with_an_operator_is_a_field_only_if_it_is_declared(db, name):
    orders = db.documents("o/", dict)
    orders.create_index("status")
    for call in (
        lambda: orders.find(**{name: 1}),
        lambda: orders.find(status="open", **{name: 1}),
        lambda: orders.create_index(name),
    ):
        with pytest.raises(InvalidRequest, match=r"a range is page\(order_by=") as refusal:
            call()
        assert "create_index" not in str(refusal.value)
    orders.drop_index(name)


def test_fields_may_have_the_names_of_operators_and_options(db):
    rules = db.documents("r/", TypedDict("Rule", {"size__gt": int, "limit": int}))
    rules.create_index("size__gt")
    rules.put("a", {"size__gt": 1, "limit": 5})
    assert list(rules.find(size__gt=1, limit=5)) == [b"a"]

    untyped = db.documents("r/", dict)
    untyped.create_index("limit")
    assert list(untyped.page({"limit": 5})) == [b"a"]
    with pytest.raises(InvalidRequest, match="find has no limit"):
        untyped.find(limit=5)


# --- orders and ranges ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("library", ["msgspec", "pydantic"])
@pytest.mark.parametrize("annotation", [float, int, Decimal, Any])
def test_a_bound_may_be_infinite(db, library, annotation):
    number = int if annotation is Any else annotation
    things = with_field(db, annotation, number(-5), number(5), library=library)
    ranges = [(-INF, INF), (0, INF), (-INF, 0), (INF, None)]
    assert [things.count(order_by="field", start=start, end=end) for start, end in ranges] == [2, 1, 1, 0]
    with pytest.raises(InvalidRequest, match="NaN is in no order"):
        things.count(order_by="field", end=float("nan"))


@pytest.mark.parametrize(
    ("annotation", "value", "wrong"), [(UUID, ID, 1), (Colour, Colour.RED, 1), (Level, Level.LOW, "1")]
)
def test_a_bound_has_the_kind_of_its_field(db, annotation, value, wrong):
    things = with_field(db, annotation, value)
    assert things.count(order_by="field", start=value) == 1
    with pytest.raises(InvalidRequest, match="cannot be compared"):
        things.count(order_by="field", start=wrong)


@pytest.mark.parametrize("kind", [bytes, bytearray, memoryview])
def test_binary_fields_are_ordered_by_their_bytes(db, kind):
    things = with_field(db, kind, *(kind(bytes([first])) for first in (0x01, 0x80, 0xD4, 0xFE)))
    assert list(things.page(order_by="field")) == [b"0", b"1", b"2", b"3"]
    assert things.count(order_by="field", start=kind(b"\x80")) == 3


def test_a_path_leads_into_a_frozendict(db):
    things = with_field(db, frozendict[str, Decimal], frozendict(eur=Decimal(10)), frozendict(eur=Decimal(9)))
    things.create_index("field.eur")
    assert list(things.page(order_by="field.eur")) == [b"1", b"0"]


@pytest.mark.parametrize("limit", [1, 2, 100])
@pytest.mark.parametrize("order_by", ["title", "-title", ("shelf", "title")])
def test_text_without_a_type_is_judged_for_the_field_and_before_the_first_page(db, limit, order_by):
    books = db.documents("b/", dict)
    for index in (order_by, ("owner", "title")):
        books.create_index(index)
    titles = [None, None, "10", "9"]
    books.put_many({str(at): {"owner": "ann", "shelf": 1, "title": title} for at, title in enumerate(titles)})
    with pytest.raises(InvalidRequest, match="'title' has no declared type"):
        books.page(order_by=order_by, limit=limit)

    books.put("4", {"owner": "bob", "shelf": 1, "title": "Emma"})
    expected = b"43201" if order_by == "-title" else b"01234"
    assert b"".join(walk(books, order_by=order_by, limit=limit)) == expected
    assert b"".join(walk(books, {"owner": "ann"}, order_by="title", limit=limit)) == b"0123"


def test_times_without_a_type_are_refused_from_the_first_document_on(db):
    with pytest.raises(InvalidRequest, match="no declared type"):
        with_field(db, Any, NOON).page(order_by="field")


# --- cursors ----------------------------------------------------------------------------------------------------------


@pytest.fixture
def photos(db):
    photos = db.documents("p/", dict)
    for index in ("owner", "likes", ("owner", "likes")):
        photos.create_index(index)
    photos.put_many({f"p{likes}": {"owner": "ann", "kind": "raw", "likes": likes} for likes in range(4)})
    return photos


@pytest.mark.parametrize("order_by", [None, "likes"])
def test_a_cursor_may_be_bytes_or_escaped_and_is_never_taken_for_a_key(photos, order_by):
    cursor = photos.page(order_by=order_by, limit=2).cursor
    for after in (cursor.encode(), bytearray(cursor.encode()), cursor.replace("~", "%7E")):
        assert list(photos.page(order_by=order_by, after=after)) == [b"p2", b"p3"]
    for after in (cursor.encode()[:-1], f'"{cursor}"', str(cursor.encode())):
        with pytest.raises(InvalidRequest, match="no cursor"):
            photos.page(order_by=order_by, after=after)


@pytest.mark.parametrize("order_by", [None, "likes"])
@pytest.mark.detects("cursors-belong-to-their-query")
def test_a_cursor_continues_only_its_own_conditions_and_collection(db, photos, order_by):
    cursor = photos.page({"owner": "ann", "kind": "raw"}, order_by=order_by, limit=2).cursor
    assert list(photos.page({"kind": "raw", "owner": "ann"}, order_by=order_by, after=cursor)) == [b"p2", b"p3"]

    others = [(photos, None), (photos, {"owner": "ann"}), (photos, {"owner": "bob", "kind": "raw"})]
    for documents, where in [*others, (db.documents("other/", dict), {"owner": "ann", "kind": "raw"})]:
        with pytest.raises(InvalidRequest, match="cursor of another query"):
            documents.page(where, order_by=order_by, after=cursor)


def test_a_range_may_move_between_pages(photos):
    cursor = photos.page(order_by="likes", end=3, limit=2).cursor
    assert list(photos.page(order_by="likes", end=4, after=cursor)) == [b"p2", b"p3"]


def test_cursors_of_release_1_0_continue(photos):
    assert list(photos.page({"owner": "ann"}, after="~c1.PzhrM3Ax")) == [b"p2", b"p3"]
    assert list(photos.page({"owner": "ann"}, order_by="likes", after="~c1.tzqCFQQDgDEAcDE")) == [b"p2", b"p3"]


def test_release_1_0_continues_a_cursor_at_the_right_key(db):
    things = db.documents("t/", dict)
    keys = [b"a", b"a\0", b"a\0\0\1", b"a\1", b"b"]
    things.put_many({key: {} for key in keys})
    assert walk(things, limit=1) == keys

    for limit in range(1, len(keys)):
        text = things.page(limit=limit).cursor.removeprefix("~c1.")
        after = urlsafe_b64decode(text + "==")[4:]  # that release takes all behind the checksum for the last key
        assert [key for key in keys if key > after] == keys[limit:]
