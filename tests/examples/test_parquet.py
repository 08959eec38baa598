"""`export --format parquet`, and `import` of Parquet files."""

import gzip
import io
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest

import kvstore
from tests.support.cli.real_client import command_line_on

pa, pq = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")


@pytest.fixture
def db(tmp_path):
    with kvstore.open(tmp_path / "db") as db:
        yield db


@pytest.fixture
def line(db):
    return command_line_on(db)


def file_of(table, **options):
    sink = io.BytesIO()
    pq.write_table(pa.table(table), sink, **options)
    return sink.getvalue()


def test_an_export_returns_with_expiry_siblings_and_types(db, line, tmp_path, monkeypatch):
    monkeypatch.setattr("kvstore.cli.file_formats.parquet.GROUP_BYTES", 1000)
    db.create_keyspace("carts", mode="leaderless")
    carts, path = db.keyspace("carts"), str(tmp_path / "all.parquet")
    db.put_many({b"\xff": b"\x00\xfe", "empty": b"", "a": b"1", "b": b"2"})
    db.put("session", b"Ada", ttl="1h")
    db.hash("hash").update({"a": b"1"})
    carts.put("42", b"milk")
    carts.put("42", b"tea", ttl="1h")
    before, expires = dict(db.scan()), db.read("session").expires
    assert line("export", "--all-keyspaces", "--to", path).code == 0
    assert pq.ParquetFile(path).num_row_groups > 1
    db.delete_range(everything=True)
    carts.delete("42")
    done = line("import", path)
    assert done.code == 0 and "left out" not in done.err
    assert dict(db.scan()) == before and db.hash("hash").value() == {b"a": b"1"}
    assert abs(db.read("session").expires - expires) < timedelta(seconds=5) and db.read("a").expires is None
    assert {(one.value, one.expires is None) for one in carts.read("42").siblings} == {(b"milk", True), (b"tea", False)}


def test_exports_to_a_pipe_of_a_prefix_and_of_the_past(db, line):
    version = db.put("a:1", b"old")
    db.put_many({"a:1": b"new", "b": b""})
    for words, values in [(["a:"], [b"new"]), (["--as-of", str(version)], [b"old"]), (["none"], [])]:
        out = line("export", "--format", "parquet", *words).out
        assert pq.read_table(io.BytesIO(out))["value"].to_pylist() == values
        assert line("import", "-", "--dry-run", stdin=gzip.compress(out)).code == 0
    assert "--to" in line("export", "--format", "parquet", is_terminal=True).err


def test_the_name_of_a_compressed_file_chooses_the_format(line, tmp_path):
    assert line("export", "--to", str(path := tmp_path / "all.Parquet.gz")).code == 0
    assert gzip.decompress(path.read_bytes()).startswith(b"PAR1")


def test_a_column_names_the_keyspace_as_in_csv(db, line):
    db.create_keyspace("other", partitions=1)
    table = {"keyspace": ["default", "other"], "key": ["a", "a"], "value": ["1", "2"]}
    assert line("import", "-", stdin=file_of(table)).code == 0
    assert (db.get("a"), db.keyspace("other").get("a")) == (b"1", b"2")


def test_a_keyspace_without_history_is_exported_while_it_is_not_written(db, line, tmp_path):
    db.alter_keyspace("default", history_versions=1)
    db.put("a", b"1")
    path = tmp_path / "a.parquet"
    assert line("export", "--to", str(path)).code == 0
    assert pq.read_table(path).num_rows == 1


@pytest.mark.parametrize(
    ("cells", "stored"),
    [
        (pa.array(["ä"]).dictionary_encode(), "ä".encode()),
        (pa.array([2**64 - 1], pa.uint64()), b"18446744073709551615"),
        ([True], b"true"),
        ([Decimal("1.50")], b"1.50"),
        ([datetime(2026, 1, 1, tzinfo=UTC)], b"2026-01-01T00:00:00Z"),
        (pa.array([1], pa.timestamp("ns")), b"1970-01-01 00:00:00.000000001"),
        (
            pa.array([{"at": [1]}], pa.struct([("at", pa.list_(pa.timestamp("ns")))])),
            b'{"at":["1970-01-01 00:00:00.000000001"]}',
        ),
        (pa.array([[("a", 1)]], pa.map_(pa.string(), pa.int8())), b'{"a":1}'),
    ],
)
def test_types_of_other_programs(db, line, cells, stored):
    file = file_of({"Key": [7], "VALUE": cells, "siblings": [1]})
    assert "kvstore import - --value-column VALUE\n" in line("import", "-", stdin=file).err and not db.exists("7")
    done = line("import", "-", "--value-column", "VALUE", stdin=file)
    assert done.code == 0 and "columns left out: siblings" in done.err and db.get("7") == stored


@pytest.mark.parametrize("engine", ["duckdb", "polars"])
def test_whole_rows_of_engines(db, line, tmp_path, engine):
    table, path = pa.table({"id": [1], "tags": [["cat"]], "ttl": [3600]}), str(tmp_path / "rows")
    module = pytest.importorskip(engine)
    module.from_arrow(table).write_parquet(path)
    assert line("import", path, "--key-column", "id", "--whole-rows", "--expiry-column", "ttl").code == 0
    assert db.get("1") == b'{"id":1,"tags":["cat"],"ttl":3600}' and db.read("1").expires is not None


def test_bad_rows_are_reported_and_the_others_written(db, line):
    naive = datetime(2030, 1, 1)
    table = {
        "key": ["a", None, "c", "d", "e"],
        "value": [1.0, 1.0, None, float("nan"), 1.0],
        "expires": [*[None] * 4, naive],
    }
    done = line("import", "-", stdin=file_of(table))
    assert done.code == 1 and dict(db.scan()) == {b"a": b"1.0"}
    for text in [
        "line 2: the key is NULL",
        "line 3: the value is NULL",
        "line 4: nan",
        "line 5: expires must be a time",
    ]:
        assert text in done.err


def test_bad_files_are_refused(db, line):
    good = file_of({"key": ["a"], "value": ["some text"]}, compression="none", write_page_checksum=True)
    twice = pa.table([["a"], ["b"], ["c"]], names=["key", "value", "value"])
    for data, why in [
        (good[:-20], "cannot be read"),
        (good.replace(b"some text", b"same text", 1), "cannot be read"),
        (b"key,value\n", "cannot be read"),
        (file_of({"id": [1]}), "--key-column"),
        (file_of(twice), "each once"),
    ]:
        done = line("import", "-", "--format", "parquet", stdin=data)
        assert done.code == 1 and why in done.err
    assert list(db.scan()) == []
