"""`to_arrow` and `write_arrow` with the engines, on an embedded node."""

import enum
import pickle
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, NotRequired, TypedDict
from uuid import UUID

import msgspec
import pytest

import kvstore
from kvstore import codecs, errors

pa = pytest.importorskip("pyarrow")
NOON = datetime(2026, 1, 1, 12, 0, 0, 5, tzinfo=UTC)


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with kvstore.open(tmp_path_factory.mktemp("arrow")) as db:
        yield db


@pytest.fixture
def db(client):
    return new_keyspace(client)


def new_keyspace(client, **settings):
    name = f"k{len(client.list_keyspaces())}"
    client.create_keyspace(name, partitions=4, **settings)
    return client.keyspace(name)


def rows_of(source):
    return source.reader().read_all().to_pylist()


class Color(enum.Enum):
    RED = "red"


@dataclass
class Place:
    city: str
    since: datetime | None = None


class Node(msgspec.Struct):
    children: "list[Node]"


class Everything(msgspec.Struct, omit_defaults=True, rename={"number": "Number"}):
    number: int = 7
    ratio: float = 0.5
    blob: bytes = b"\xff"
    at: datetime = NOON
    local: Annotated[datetime, msgspec.Meta(tz=False)] = NOON.replace(tzinfo=None)
    day: date = NOON.date()
    took: timedelta = timedelta(seconds=3)
    price: Decimal = Decimal("1.10")
    uuid: UUID = UUID(int=1)
    color: Color = Color.RED
    places: list[Place] = []
    counts: dict[str, int] = {}
    either: int | str = "1"
    tree: Node | None = None


class Photo(msgspec.Struct):
    size: int
    at: datetime | None = None


def test_raw_values_a_prefix_and_a_snapshot(db):
    db.put_many({b"a:\xff": b"\x00", "a:1": b"one", "b:1": b"other"})
    source = db.to_arrow("a:")
    db.put("a:1", b"later")
    expected = [{"key": b"a:1", "value": b"one"}, {"key": b"a:\xff", "value": b"\x00"}]
    assert rows_of(source) == pa.table(source).to_pylist() == expected
    assert rows_of(db.space("a:").to_arrow(columns=["key"], as_of=source.instant)) == [{"key": b"1"}, {"key": b"\xff"}]
    parts = [row for part in source.partitions() for row in rows_of(part)]
    assert sorted(parts, key=lambda row: row["key"]) == expected and len(source.partitions()) == 4
    assert rows_of(db.to_arrow("none")) == []


@pytest.mark.parametrize("codec", [codecs.typed_json, codecs.msgpack])
def test_typed_values_keep_their_fields_there_and_back(db, codec):
    values = {
        b"1": Everything(),
        b"2": Everything(-(2**63), places=[Place("Rome", NOON)], counts={"a": 1}, either=1, tree=Node([Node([])])),
    }
    space, copy = db.space("a", codec=codec(Everything)), db.space("b", codec=codec(Everything))
    space.put_many(values)
    first, second = rows_of(space.to_arrow())
    assert (first["Number"], first["at"], first["price"], first["color"]) == (7, NOON, "1.10", "red")
    assert (first["either"], second["either"], second["tree"]) == ('"1"', "1", '{"children":[{"children":[]}]}')
    assert second["places"] == [{"city": "Rome", "since": NOON}]
    assert copy.write_arrow(space.to_arrow()) == 2 and dict(copy.scan()) == values


def test_a_missing_field_of_a_typed_dict_is_null(db):
    space = db.space(codec=codecs.typed_json(TypedDict("Row", {"a": NotRequired[int]})))
    space.put("1", {})
    assert rows_of(space.to_arrow()) == [{"key": b"1", "a": None}]
    assert space.write_arrow(space.to_arrow()) == 1 and space.get("1") == {}


@pytest.mark.parametrize("zone", ["UTC", "Europe/Rome"])
def test_times_in_nanoseconds_are_written(db, zone):
    space = db.space(codec=codecs.typed_json(Photo))
    space.write_arrow(pa.table({"key": [1], "size": [1], "at": pa.array([NOON], pa.timestamp("ns", zone))}))
    assert space.get("1") == Photo(1, NOON)


def test_what_is_no_table_is_refused(db):
    pandas = pytest.importorskip("pandas")
    for table in [[], pa.chunked_array([[1]]), pandas.Series([1]), pandas.DataFrame({"key": [1, "a"]})]:
        with pytest.raises(errors.InvalidRequest, match="no Arrow table"):
            db.write_arrow(table)


@pytest.mark.parametrize(
    "stored", [b'{"size": "big"}', b"text", b'{"size": 9223372036854775808}', b'{"size":1,"at":"2026-01-01T00:00:00"}']
)
def test_a_value_that_does_not_fit_is_named(db, stored):
    db.put_many({"good": b'{"size": 1}', "odd": stored})
    with pytest.raises(errors.CodecError, match="key b'odd'"):
        rows_of(db.space(codec=codecs.typed_json(Photo)).to_arrow())


@pytest.mark.parametrize(
    ("cells", "kind", "expected"),
    [
        ([1, None, 2**63 - 1], "int64", [1, None, 2**63 - 1]),
        ([1, 0.5], "double", [1.0, 0.5]),
        ([2**53 + 1, 0.5], "string", ["9007199254740993", "0.5"]),
        ([2**64], "string", ["18446744073709551616"]),
        ([True, 1], "string", ["true", "1"]),
        (["1", 1], "string", ['"1"', "1"]),
        ([{"b": [1]}, None], "string", ['{"b":[1]}', None]),
    ],
)
def test_columns_of_json_hold_all_cells_exactly(db, cells, kind, expected):
    space, copy = db.space("a", codec=codecs.json), db.space("b", codec=codecs.json)
    space.put_many({str(number): {"a": cell} for number, cell in enumerate(cells)})
    column = pa.table(space.to_arrow())["a"]
    assert (str(column.type), column.to_pylist()) == (kind, expected)
    copy.write_arrow(space.to_arrow())
    assert dict(copy.scan()) == dict(space.scan())


@pytest.mark.parametrize("values", [[1, 2], [{"a": 1}, 2], [{"value": 1}], [{}], [None, "a"]])
def test_json_without_common_fields_returns_as_it_was(db, values):
    space, copy = db.space("a", codec=codecs.json), db.space("b", codec=codecs.json)
    space.put_many({str(number): value for number, value in enumerate(values)})
    copy.write_arrow(space.to_arrow())
    assert [value for _, value in copy.scan()] == values


def test_a_field_of_the_last_value_is_a_column_and_batches_are_bounded(db):
    space = db.space(codec=codecs.json)
    space.put_many({f"{number:03}": {"text": "x" * 100_000} for number in range(120)} | {"last": {"rare": 1}})
    batches = list(space.to_arrow().reader())
    assert batches[-1].to_pylist()[-1] == {"key": b"last", "text": None, "rare": 1}
    assert sum(map(len, batches)) == 121 and max(batch.nbytes for batch in batches) < 5 << 20


def test_batches_of_sparse_values_are_bounded(db):
    space = db.space(codec=codecs.json)
    space.put_many({str(number): {f"f{number % 1000}": 1} for number in range(1500)})
    assert [len(batch) for batch in space.to_arrow().reader()] == [1000, 500]


@pytest.mark.parametrize("later", [{"a": 1.5}, {"a": True}, {"a": 1, "b": 2}, 5])
def test_without_a_snapshot_a_changed_value_is_not_misread(db, later):
    space = db.space(codec=codecs.json)
    space.put("1", {"a": 1})
    source = space.to_arrow(snapshot=False)
    space.put("1", later)
    with pytest.raises(errors.CodecError, match="key b'1'"):
        rows_of(source)


def test_columns_are_chosen_and_checked(db):
    space = db.space(codec=codecs.msgpack(Any))
    space.put("1", {"key": 5, "at": NOON, **{f"f{number}": b"" for number in range(1000)}})
    assert rows_of(space.to_arrow(columns=["at", "id", "key"], key_column="id")) == [{"at": NOON, "id": b"1", "key": 5}]
    for columns, why in [
        (None, "1,000"),
        (["key"], "key_column"),
        (["b"], "no column b"),
        ("at", "list"),
        ([], "list"),
    ]:
        with pytest.raises(errors.InvalidRequest, match=why):
            space.to_arrow(columns=columns)


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_siblings_need_a_resolver_and_are_replaced_by_writes(client, mode):
    db = new_keyspace(client, mode=mode, conflicts="siblings")
    db.put("a", b"1")
    db.put("a", b"2")
    with pytest.raises(errors.ConflictError):
        rows_of(db.to_arrow())
    assert rows_of(db.space(resolver=lambda key, values: b"+".join(values)).to_arrow())[0]["value"] == b"1+2"
    with pytest.raises(errors.WrongMode):
        db.to_arrow(as_of="1s")
    for _ in range(2):
        db.write_arrow(pa.table({"key": ["a"], "value": ["3"]}))
    assert db.get("a") == b"3"


@pytest.mark.parametrize(
    ("table", "error"),
    [
        ({"id": [1], "size": [1]}, errors.InvalidRequest),
        ({"key": [1], "size": [1], "other": [1]}, errors.InvalidRequest),
        ({"key": [None], "size": [1]}, errors.InvalidRequest),
        ({"key": [1], "size": [1.5]}, errors.CodecError),
        ({"key": [1]}, errors.CodecError),
    ],
)
def test_rows_that_do_not_fit_are_refused(db, table, error):
    with pytest.raises(error):
        db.space(codec=codecs.typed_json(Photo)).write_arrow(pa.table(table))
    assert list(db.scan()) == []


def test_text_is_not_taken_as_base64(db):
    with pytest.raises(errors.CodecError, match="Expected `bytes`"):
        db.space(codec=codecs.msgpack(Everything)).write_arrow(pa.table({"key": [1], "blob": ["abcd"]}))


def test_duckdb_polars_and_dask_read_and_write(db):
    duckdb, polars, _ = map(pytest.importorskip, ["duckdb", "polars", "dask.dataframe"])
    space = db.space("a", codec=codecs.typed_json(Photo))
    space.put_many({str(number): Photo(2**53 + number, NOON) for number in range(10)})
    photos = space.to_arrow()
    assert duckdb.sql("SELECT count(*) FROM photos a JOIN photos b USING (size)").fetchall() == [(10,)]
    frame = photos.to_dask()
    assert (frame.npartitions, len(frame), frame["size"].max().compute()) == (4, 10, 2**53 + 9)
    for prefix, table in zip(
        "bcde", [duckdb.sql("FROM photos"), polars.DataFrame(photos), frame, frame.compute()], strict=True
    ):
        copy = db.space(prefix, codec=codecs.typed_json(Photo))
        assert copy.write_arrow(table, ttl="1h") == 10
        assert dict(copy.scan()) == dict(space.scan()) and copy.read("1").expires is not None
    with pytest.raises(errors.InvalidRequest, match="embedded"):
        pickle.dumps(photos)


def test_an_engine_reports_an_error_of_the_read(db):
    duckdb = pytest.importorskip("duckdb")
    db.put("odd", b"text")
    photos = db.space(codec=codecs.typed_json(Photo)).to_arrow()
    with pytest.raises(duckdb.Error, match="key b'odd'"):
        duckdb.from_arrow(photos).fetchall()


@pytest.mark.parametrize("kind", ["list_", "large_list", "list_view", "large_list_view"])
def test_lists_of_nanoseconds_keep_all_items(db, kind):
    times = pa.array([[9], [1, 2], None, [], [3]], getattr(pa, kind)(pa.time64("ns")))
    table = pa.table({"key": list("abcde"), "top": times, "inner": pa.StructArray.from_arrays([times], ["times"])})
    space = db.space(codec=codecs.json)
    space.write_arrow(table.slice(1))
    wanted = [["00:00:00.000000001", "00:00:00.000000002"], None, [], ["00:00:00.000000003"]]
    assert [value for _, value in space.scan()] == [{"top": each, "inner": {"times": each}} for each in wanted]


def test_maps_of_nanoseconds_are_kept_or_refused(db):
    space = db.space(codec=codecs.json)
    kind = pa.map_(pa.string(), pa.time64("ns"))
    table = pa.table({"key": ["a", "b"], "value": pa.array([[("x", 1), ("x", 2)], [("y", 3)]], kind)})
    space.write_arrow(table.slice(1))
    assert space.get("b") == {"y": "00:00:00.000000003"}
    with pytest.raises(errors.CodecError, match="same key twice"):
        space.write_arrow(table)


def test_a_key_column_that_is_not_unique_is_reported(db, caplog):
    assert db.write_arrow(pa.table({"key": ["a", "b", "a"], "value": ["1", "2", "3"]})) == 3
    assert "3 rows have 2 keys" in caplog.text and db.get("a") == b"3"


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
def test_a_table_changes_an_expiry_only_as_the_call_says(client, mode):
    sessions = new_keyspace(client, mode=mode).space(codec=codecs.text)
    sessions.put("ada", "old", ttl="1h")
    sessions.put("bob", "old")
    before = sessions.read("ada")
    table = pa.table({"key": ["ada", "bob", "eve"], "value": ["new"] * 3})

    def expiries():
        return [record.expires for record in sessions.scan_records()]

    with pytest.raises(errors.InvalidRequest, match=r"b'ada' expires.*nothing was written.*keep_ttl=True"):
        sessions.write_arrow(table)
    assert dict(sessions.scan()) == {b"ada": "old", b"bob": "old"}

    sessions.write_arrow(table, keep_ttl=True, ttl="1m")
    ada, bob, eve = expiries()
    assert (ada, bob) == (before.expires, None) and eve < ada
    assert [value for _, value in sessions.scan()] == ["new"] * 3
    sessions.write_arrow(table, keep_ttl=False)
    assert expiries() == [None] * 3


def test_a_refusal_says_if_earlier_rows_were_written(db):
    db.put("last", b"", ttl="1h")
    batches = [pa.record_batch({"key": [key], "value": [b"new"]}) for key in ("first", "last")]
    with pytest.raises(errors.InvalidRequest, match="only earlier rows were written"):
        db.write_arrow(pa.Table.from_batches(batches))
    assert dict(db.scan()) == {b"first": b"new", b"last": b""}


def test_a_table_may_repeat_a_key_beside_a_default_ttl(client):
    db = new_keyspace(client, ttl="1h")
    batches = [pa.record_batch({"key": ["a"], "value": [value]}) for value in (b"first", b"last")]
    assert db.write_arrow(pa.Table.from_batches(batches)) == 2
    assert db.get("a") == b"last"
