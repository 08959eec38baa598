"""Documents for callers that have only JSON: they share a collection with Python, and compare as it does."""

import json
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from itertools import count

import msgspec
import pytest

from kvstore import errors
from kvstore.layers.documents import json_documents
from kvstore.layers.documents.json_documents import IndexInfo, JsonDocuments
from kvstore.layers.documents.json_values import exact_json
from kvstore.testing import SimCluster

NUMBERS = count()
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


class Order(msgspec.Struct):
    customer: str = "ann"
    price: Decimal | None = None
    placed: datetime | None = None
    opens: time | None = None
    takes: timedelta | None = None
    seal: bytes | None = None


class Blocking:
    """Runs the calls of an asynchronous object in the simulation."""

    def __init__(self, cluster, inner):
        self._cluster, self._inner = cluster, inner

    def __getattr__(self, name):
        return lambda *arguments, **options: self._cluster.run(getattr(self._inner, name)(*arguments, **options))


@pytest.fixture(scope="module")
def cluster():
    with SimCluster(nodes=1, partitions=2) as cluster:
        yield cluster


@pytest.fixture
def space(cluster):
    client = cluster.async_client()
    yield client.space(f"{next(NUMBERS)}/")
    cluster.run(client.close())


@pytest.fixture
def typed(cluster, space):
    return Blocking(cluster, space.documents("", Order))


@pytest.fixture
def texts(cluster, space):
    return Blocking(cluster, JsonDocuments(space))


@pytest.mark.parametrize(
    ("field", "kind", "value", "other_form"),
    [
        ("price", "decimal", Decimal("1.50"), '"1.5"'),
        ("price", "decimal", Decimal("19.90"), "19.9"),
        ("price", "decimal", Decimal(10**30 + 1), str(10**30 + 1)),
        ("placed", "datetime", NOON, '"2030-01-01T14:00:00.000000000+02:00"'),
        ("opens", "time", time(9), '"09:00:00.000"'),
        ("takes", "duration", timedelta(minutes=90), '"PT1H30M"'),
        ("takes", "duration", timedelta(days=-366), '"-P1Y1D"'),
        ("seal", "bytes", b"\xff", '"/w=="'),
    ],
)
@pytest.mark.parametrize("is_python_first", [True, False])
def test_json_and_python_share_one_index(typed, texts, field, kind, value, other_form, is_python_first):
    if is_python_first:
        typed.create_index(field, unique=True)
        texts.create_index(field, unique=True)
    else:
        texts.create_index(field, kinds={field: kind}, defaults={field: None}, unique=True)
        typed.create_index(field, unique=True)
    assert texts.indexes() == [IndexInfo(field, [field], {field: kind}, {field: None}, unique=True, ready=True)]

    document = f'{{"{field}": {other_form}}}'.encode()
    typed.put("python", Order(**{field: value}))
    assert list(texts.find(exact_json(document, "where"))) == [b"python"]
    with pytest.raises(errors.DuplicateValue):
        texts.put("json", document)

    assert texts.delete("python")
    texts.put("json", document)
    with pytest.raises(errors.DuplicateValue):
        typed.put("python", Order(**{field: value}))


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("price", '"cheap"'),
        ("price", "true"),
        ("placed", "1893499200000"),
        ("placed", '"2030-01-01"'),
        ("placed", '"2030-01-01T12:00:00.1234561Z"'),
        ("placed", '{"year": 2030}'),
        ("opens", '"9 am"'),
        ("takes", '"P"'),
        ("takes", '"PT1.5H"'),
        ("seal", '"no base64"'),
    ],
)
def test_a_value_that_does_not_fit_its_kind_is_refused(typed, texts, field, value):
    typed.create_index(field)
    document = f'{{"{field}": {value}}}'.encode()

    with pytest.raises(errors.InvalidRequest, match=f"'{field}' of '1' does not fit the kind"):
        texts.put("1", document)
    with pytest.raises(errors.InvalidRequest):
        texts.find(json.loads(document))
    assert texts.count() == 0


def test_a_stored_value_of_another_kind_can_be_put_back_and_copied(cluster, space, typed, texts):
    texts.put("1", b'{"placed": 5}')
    typed.create_index("placed")

    texts.put("1", b'{"placed": 5, "customer": "bob"}')
    cluster.run(JsonDocuments(space, checks_kinds=False).put_many({"2": b'{"placed": 5}'}))
    with pytest.raises(errors.InvalidRequest, match="does not fit"):
        texts.put_many({"3": b'{"placed": 5}'})


def test_numbers_keep_their_digits(typed, texts):
    typed.create_index("price")
    document = b'{"price": "0.10000000000000000001", "id": 12345678901234567890123, "pi": 3.14159265358979323846264}'
    texts.put("1", document)

    assert texts.read("1").value == document
    assert texts.find(exact_json('{"price": 0.10000000000000000001}', "where")) == {b"1": document}
    assert texts.find({"price": 0.1}) == {}
    with pytest.raises(errors.InvalidRequest, match="a number as text"):  # its entry would be that of 0.1
        texts.put("2", b'{"price": 0.10000000000000000001}')


@pytest.mark.parametrize(
    "document",
    [b"", b"{", b"[]", b"null", b'{"a": NaN}', b'{"a": 1e999}', b'{"a": "\xff"}', b'{"a":' * 201 + b"1" + b"}" * 201],
    ids=lambda document: repr(document[:12]),
)
def test_only_json_objects_are_documents(texts, document):
    with pytest.raises(errors.InvalidRequest, match="the document '1' is not valid; nothing was written"):
        texts.put("1", document)


def test_pages_follow_the_kind_and_continue_those_of_python(typed, texts):
    typed.create_index(("customer", "-price"))
    texts.put_many({price: b'{"price": "%s"}' % price.encode() for price in ("9", "10", "2.5", "100")})

    first = typed.page({"customer": "ann"}, order_by="-price", limit=2)
    rest = texts.page({"customer": "ann"}, order_by="-price", after=first.cursor)
    assert ([*first, *rest], rest.cursor) == ([b"100", b"10", b"9", b"2.5"], None)
    assert texts.count({"customer": "ann"}, order_by=["-price"], start=9, end="100") == 2


def test_text_that_may_be_a_time_needs_a_kind(texts):
    texts.create_index("customer")
    texts.create_index("zip")
    texts.put("1", b'{"customer": "ann", "placed": "2030-01-01T12:00:00Z", "zip": "10115"}')
    where = {"customer": "ann", "placed": "2030-01-01T13:00:00+01:00"}

    with pytest.raises(errors.InvalidRequest, match="name it in kinds"):
        texts.find(where)
    with pytest.raises(errors.InvalidRequest, match="name it in kinds"):
        texts.page(order_by="zip")
    assert list(texts.find(where, kinds={"placed": "datetime"})) == [b"1"]
    assert list(texts.page(order_by="zip", kinds={"zip": "plain"})) == [b"1"]


def test_a_field_with_two_kinds_needs_a_choice(texts):
    texts.create_index("at", kinds={"at": "time"})
    texts.create_index("at", kinds={"at": "datetime"})

    with pytest.raises(errors.InvalidRequest, match="kinds datetime and time"):
        texts.find({"at": "12:00:00"})
    assert (texts.drop_index("at"), texts.drop_index("at"), texts.indexes()) == (True, False, [])


@pytest.mark.parametrize(
    "options", [{"kinds": {"at": "date"}}, {"kinds": {"-at": "time"}}, {"defaults": {"at": []}}], ids=str
)
def test_mistakes_in_an_index_are_refused(texts, options):
    with pytest.raises(errors.InvalidRequest):
        texts.create_index("-at", **options)
    assert texts.indexes() == []


def test_conditions(texts):
    texts.put("1", b'{"n": 1}', if_version=texts.read("1").version)
    first = texts.read("1")
    texts.put("1", b'{"m": 2}', if_version=str(first.version))

    for condition in ({"if_absent": True}, {"if_version": None}, {"if_version": first.version}):
        with pytest.raises(errors.PreconditionFailed) as refusal:
            texts.put("1", b"{}", **condition)
        assert (refusal.value.current.key, refusal.value.current.value) == (b"1", b'{"m": 2}')
    with pytest.raises(errors.PreconditionFailed):
        texts.delete("1", if_version=first.version)

    assert texts.delete("1", if_version=texts.read("1").version)
    with pytest.raises(errors.PreconditionFailed, match="does not exist"):
        texts.put("1", b"{}", if_version=first.version)


def test_a_change_of_a_document_that_expires_says_what_becomes_of_that(texts):
    texts.put("1", b"{}", ttl="1h")
    read = texts.read("1")

    with pytest.raises(errors.InvalidRequest, match="keep_ttl"):
        texts.put("1", b'{"n": 1}', if_version=read.version)
    texts.put("1", b'{"n": 1}', if_version=read.version, keep_ttl=True)
    assert texts.read("1").expires == read.expires

    texts.put("1", b'{"n": 2}')
    assert texts.read("1").expires is None


@pytest.mark.parametrize("where", [None, {"customer": "ann"}])
def test_a_query_holds_a_limited_size_of_documents(texts, monkeypatch, where):
    monkeypatch.setattr(json_documents, "HELD_BYTES_MAX", 1_000)
    texts.create_index("customer")
    texts.put_many({str(number): b'{"customer": "ann"}'.ljust(200) for number in range(10)})

    with pytest.raises(errors.RequestTooLarge, match="lower limit"):
        texts.page(where)
    assert len(texts.page(where, limit=3)) == 3
