"""An export returns exactly, and import takes nothing for an expiry, a keyspace or base64 that it does not know."""

import base64
import json
import os
import stat

import pytest

import kvstore
from kvstore.testing import SimCluster
from tests.support.cli.real_client import command_line_on

PRODUCTS = b"sku,name,expiry,keyspace\np1,milk,2020-01-01T00:00:00Z,cold\np2,tea,2035-01-01T00:00:00Z,dry\n"


@pytest.fixture
def db():
    with SimCluster(nodes=1) as cluster:
        yield cluster.client()


@pytest.fixture
def embedded(tmp_path):
    """A database with this machine's clock, by which import tells what has expired."""
    with kvstore.open(tmp_path / "data") as opened:
        yield opened


def contents(space):
    return {record.key: (record.value, record.expires) for record in space.scan_records()}


def documents(*each):
    return json.dumps(each, indent=1).encode()


def consul(key, value, **others):
    return {"key": key, "flags": 0, "value": base64.b64encode(value).decode(), **others}


@pytest.mark.parametrize("form", ["jsonl", "csv", "parquet"])
@pytest.mark.parametrize(
    ("mode", "options"),
    [("leader", []), ("leader", ["--all-or-nothing"]), ("leader", ["--if-absent"]), ("leaderless", [])],
)
def test_every_expiry_returns_exactly_also_beside_a_default_ttl(embedded, form, mode, options):
    if form == "parquet":
        pytest.importorskip("pyarrow")
    for name in ("old", "new"):
        embedded.create_keyspace(name, mode=mode, ttl="1h", replicas=1, partitions=1)
    old = embedded.keyspace("old")
    old.put_many({"usual": b"1", "lasting": b"=2"})
    old.put("longer", b"3", ttl="30d")
    old.persist("lasting")

    line = command_line_on(embedded)
    exported = line("export", "-k", "old", "--format", form).out
    assert line("import", "-", "-k", "new", *options, stdin=exported).code == 0
    assert contents(embedded.keyspace("new")) == contents(old) and old.read("lasting").expires is None


def test_an_export_of_release_0_9_keeps_its_apostrophes(db):
    assert command_line_on(db)("import", "-", stdin=b"key,value\na,'=1\nb,=1\n").code == 0
    assert dict(db.scan()) == {b"a": b"'=1", b"b": b"=1"}


def test_a_new_export_is_private_and_a_replaced_one_keeps_its_mode(db, tmp_path):
    file = tmp_path / "all.jsonl"
    for mode in (0o600, 0o640):
        assert command_line_on(db)("export", "--to", str(file)).code == 0
        assert stat.S_IMODE(file.stat().st_mode) == mode
        file.chmod(0o640)


@pytest.mark.parametrize("columns", [["--whole-rows"], ["--value-column", "name"]])
def test_the_columns_of_a_product_are_data(db, columns):
    line = command_line_on(db)
    command = ["import", "-", "--key-column", "sku", *columns]
    assert line(*command, stdin=PRODUCTS).code == 1 and not contents(db)

    assert line(*command, "--no-expiry", stdin=PRODUCTS).code == 0
    assert [expires for _, expires in contents(db).values()] == [None, None]


def test_a_chosen_column_needs_a_unit_unless_its_name_has_one(db):
    run = command_line_on(db)("import", "-", "--expiry-column", "keep", stdin=b"key,value,keep\na,1,30d\nb,2,30\n")
    assert run.code == 1 and "a duration with a unit" in run.err
    assert list(contents(db)) == [b"a"] and db.read("a").expires


@pytest.mark.parametrize("file", [b"key,value,keep\na,1,30d\n", b'{"key": "a", "value": "1", "keep": "30d"}'])
def test_a_misspelt_expiry_column_fails(db, file):
    run = command_line_on(db)("import", "-", "--expiry-column", "kept", stdin=file)
    assert run.code == 1 and "kept" in run.err


@pytest.mark.parametrize("others", [{}, {"namespace": "default", "partition": "default"}, {"session": ""}])
@pytest.mark.parametrize("options", [[], ["--key-column", "key", "--value-column", "value"], ["--no-expiry"]])
def test_consul_is_decoded_with_further_fields_and_named_columns(db, others, options):
    assert command_line_on(db)("import", "-", *options, stdin=documents(consul("a", b"green", **others))).code == 0
    assert db.get("a") == b"green"


def test_a_file_that_only_resembles_consuls_is_refused_whole(db):
    switches = [{"key": key, "flags": 1, "value": value, "owner": "ann"} for key, value in (("a", "true"), ("b", "no"))]
    run = command_line_on(db)("import", "-", stdin=documents(*switches))
    assert run.code == 1 and "flags, owner" in run.err and not contents(db)
    assert command_line_on(db)("import", "-", "--value-column", "value", stdin=documents(*switches)).code == 0
    assert dict(db.scan()) == {b"a": b"true", b"b": b"no"}


@pytest.mark.parametrize(
    "file",
    [
        documents(
            *(
                consul(key, value, namespace=value.decode())
                for key, value in zip("aab", (b"1", b"2", b"2"), strict=True)
            )
        ),
        b"SET a 1\nSELECT 2\nSET a 2\nSET b 2\n",
    ],
)
def test_equal_keys_of_two_databases_do_not_replace_each_other(db, file):
    run = command_line_on(db)("import", "-", stdin=file)
    assert run.code == 1 and "is also in an earlier one" in run.err
    assert dict(db.scan()) == {b"a": b"1", b"b": b"2"}


@pytest.mark.parametrize("title", [b"Our goods\n", b"Our goods,\nin 2027,\n\n"])
@pytest.mark.parametrize("options", [["--whole-rows"], ["--value-column", "name"], ["--value-column", "2"]])
def test_a_title_may_stand_above_the_header(db, title, options):
    line = command_line_on(db)
    table = title + b"sku,name\np1,milk\np2,tea\n"
    command = ["import", "-", "--key-column", "sku", *options]
    header = str(title.count(b"\n") + 1)
    assert f"--header-line {header}\n" in line(*command, stdin=table).err and not contents(db)
    assert line(*command, "--header-line", header, stdin=table).code == 0
    assert list(contents(db)) == [b"p1", b"p2"]


def test_the_notation_of_mongodbs_shell_is_named(db):
    run = command_line_on(db)("import", "-", stdin=b'/* 1 */\n{\n  "_id" : ObjectId("65a0")\n}\n')
    assert run.code == 1 and "mongoexport" in run.err


@pytest.mark.parametrize(("before", "after"), [(b"// our keys\n", b""), (b"```json\n", b"\n```\n")])
def test_an_array_may_follow_a_remark(db, before, after):
    file = before + documents({"key": "a", "value": "1"}) + after
    assert command_line_on(db)("import", "-", "--format", "json", stdin=file).code == 0 and db.get("a") == b"1"


@pytest.mark.parametrize("file", [b"key,value,ttl\nk,v,0\n", b'{"key": "k", "value": "v", "ttl": 0}\n'])
def test_a_ttl_of_zero_is_not_taken_for_expired(db, file):
    run = command_line_on(db)("import", "-", stdin=file)
    assert run.code == 1 and "write never" in run.err


def test_an_export_is_read_alike_with_columns_chosen_by_position(embedded):
    embedded.create_keyspace("new", replicas=1, partitions=1)
    embedded.put("phone", b"+49 30", ttl="1h")
    line = command_line_on(embedded)
    exported = line("export", "--format", "csv").out
    assert line("import", "-", "-k", "new", "--key-column", "1", "--value-column", "2", stdin=exported).code == 0
    assert contents(embedded.keyspace("new")) == contents(embedded)


@pytest.mark.skipif(not os.path.isdir("/dev/fd"), reason="the system has no paths for descriptors")
def test_an_export_goes_to_the_pipe_of_a_process_substitution(db):
    db.put("k", b"v")
    reading, writing = os.pipe()
    with open(reading, "rb") as pipe:
        with open(writing, "wb"):
            assert command_line_on(db)("export", "--to", f"/dev/fd/{writing}").code == 0
        assert json.load(pipe) == {"key": "k", "value": "v"}
