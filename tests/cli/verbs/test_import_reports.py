"""import says which keys expire, reads or refuses wrapped exports, and refuses damaged records one by one."""

import json
from pathlib import Path

import pytest

from kvstore.testing import SimCluster
from tests.support.cli.fake_client import CommandLine
from tests.support.cli.real_client import command_line_on

EXPORTS = Path(__file__).parents[1] / "exports"
HOSTS = [
    b"name,ttl\na,3600\nb,soon\n",
    b'{"name":"a","ttl":"3600"}\n{"name":"b","ttl":"soon"}\n',
    b"CREATE TABLE t (name, ttl);\nINSERT INTO t VALUES ('a', '3600'), ('b', 'soon')",
]


@pytest.fixture
def db():
    with SimCluster(1, partitions=1) as cluster:
        yield cluster.client()


def imported(file, *options):
    """Return the run, and the stored values."""
    line = CommandLine()
    run = line("import", "-", *options, stdin=file if isinstance(file, bytes) else json.dumps(file).encode())
    return run, dict(line.client.scan())


@pytest.mark.parametrize("file", HOSTS)
def test_a_column_called_ttl_is_named_and_can_be_data(db, file):
    line = command_line_on(db)
    command = ["import", "-", "--key-column", "name", "--whole-rows"]
    undecided = line(*command, stdin=file)
    assert undecided.code == 1 and "--expiry-column ttl" in undecided.err and not list(db.scan())

    for options in (["--dry-run"], []):
        run = line(*command, "--expiry-column", "ttl", *options, stdin=file)
        assert "1 key will expire because of the " in run.text and " ttl; --no-expiry" in run.text
        assert "got soon; if it is no expiry, add --no-expiry" in run.err
    assert db.read("a").expires
    run = line(*command, "--no-expiry", stdin=file)
    assert run.code == 0 and "expir" not in run.text + run.err
    assert [(json.loads(each.value)["ttl"], each.expires) for each in db.scan_records()] == [
        ("3600", None),
        ("soon", None),
    ]


@pytest.mark.parametrize("mode", ["leader", "multileader", "leaderless"])
def test_each_key_is_counted_once_under_its_last_cause(db, mode):
    db.create_keyspace("cache", mode=mode, partitions=1, ttl="1h")
    file = b"key,value,ttl\na,1,60\na,2,\nb,1,\nc,1,60\nc,2,60\n"
    run = command_line_on(db)("import", "-", "-k", "cache", "--all-or-nothing", stdin=file)
    assert "1 key will expire because of the column ttl; 2 keys will expire because of the default ttl" in run.text


def test_the_times_of_redis_can_be_ignored():
    script = b"SET a 1 EXAT 5\n"
    run, values = imported(script, "-o", "json")
    assert json.loads(run.out)["expiry_causes"] == ["the expiry in Redis"] and not values
    assert imported(script, "--no-expiry")[1] == {b"a": b"1"}


PAIR = {"key": "a", "value": "1"}
ITEM = {"key": {"S": "a"}, "value": {"N": "1"}}
ROW = {"id": "a", "key": "a", "value": {"rev": "1-0"}}
ETCD = {"header": {"raft_term": 2}, "kvs": [{"key": "YQ==", "mod_revision": 2, "value": "MQ=="}]}


@pytest.mark.parametrize(
    ("last", "more"),
    [
        (ETCD | {"more": False}, {"more": True}),
        ({"Count": 1, "Items": [ITEM], "NextToken": None}, {"LastEvaluatedKey": ITEM}),
        ({"total_rows": 1, "offset": 0, "rows": [ROW | {"doc": {"_id": "a"}}]}, {"total_rows": 2}),
    ],
)
def test_only_a_file_without_its_last_page_fails(last, more):
    for pages in ([last], [last | more], [last | more, last]):
        run, values = imported("\n".join(json.dumps(page, indent=1) for page in pages).encode())
        assert run.code == (pages[-1] != last) and values in ({b"a": b"1"}, {b"a": b'{"_id":"a"}'})
        assert ("the export is incomplete" in run.err) == (pages[-1] != last)


@pytest.mark.parametrize(
    ("fields", "has_more"),
    [
        ({"links": {"self": "/1", "next": "/2"}}, True),
        ({"links": {"self": "/1", "next": None}}, False),
        ({"meta": {"pageInfo": {"hasNextPage": True}}}, True),
        ({"response_metadata": {"next_cursor": ""}}, False),
        ({"song": {"next": "b"}}, False),
    ],
)
def test_a_nested_field_may_announce_a_further_page(fields, has_more):
    run, values = imported({"data": [PAIR]} | fields, "--records", "data")
    assert values == {b"a": b"1"}
    assert ("the export is incomplete" in run.err) == has_more


def test_answers_without_documents_write_nothing():
    run, values = imported({"header": ETCD["header"]})
    assert "no keys" in run.err and not values
    run, values = imported({"total_rows": 1, "rows": [ROW]})
    assert run.code == 1 and "include_docs=true" in run.err and not values


@pytest.mark.parametrize(
    ("file", "path"),
    [
        ({"data": [PAIR] * 3_000, "page": 1}, "data"),
        ({"data": [PAIR], "included": [ROW] * 9, "links": {}}, "data"),
        ({"took": 1, "hits": {"hits": [PAIR] * 3}}, "hits.hits"),
        ({"shop.users": [{"PutRequest": {"Item": ITEM}}]}, "shop.users"),
    ],
)
def test_the_user_chooses_how_an_unknown_wrapper_is_read(file, path):
    run, values = imported(file)
    assert run.code == 1 and f"--records {path}\n" in run.err and not values
    assert imported(file, "--records", path)[1] == {b"a": b"1"}
    assert imported(file, "--records", ".")[1].keys() == {name.encode() for name in file}
    assert "no list of items in a field other" in imported(file, "--records", "other")[0].err


@pytest.mark.parametrize("file", [{"cart:1": [PAIR]}, {"ada": [PAIR] * 3, "eve": [PAIR]}, {"header": {"title": "A"}}])
def test_lists_as_values_are_no_wrapper(file):
    assert imported(file)[1].keys() == {name.encode() for name in file}


@pytest.mark.parametrize("name", ["redis-6.rdb", "redis-8.rdb", "valkey-9.rdb"])
def test_a_dump_with_a_wrong_checksum_writes_nothing(name, monkeypatch):
    monkeypatch.setattr("kvstore.cli.verbs.import_keys.BATCH_KEYS", 1)
    damaged = (EXPORTS / name).read_bytes().replace(b"Ada", b"Ida")
    run, values = imported(damaged)
    assert run.code == 1 and "checksum is wrong" in run.err and not values
    assert imported(damaged[:-8] + bytes(8))[1][b"user:1"] == b"Ida"


DEEP = "[" * 100_000 + "]" * 100_000
JSON = json.dumps(PAIR)


@pytest.mark.parametrize(
    ("good", "bad"),
    [
        (JSON, '{"key":{"S":"b"},"value":{"M":0}}'),
        (JSON, '{"key":{"S":"b"},"value":{"N":"1,2"}}'),
        (JSON, '{"_id":"b","n":{"$numberLong":"x"}}'),
        (JSON, '{"_id":"b","at":{"$date":{"$numberLong":[]}}}'),
        (JSON, '{"key":"b","value":"1","ttl":1e21}'),
        (JSON, f'{{"key":"b","value":"1","ttl":{"9" * 400}}}'),
        (JSON, f'{{"key":"b","value":{"9" * 5_000}}}'),
        (JSON, f'{{"key":"b","value":{DEEP}}}'),
        ("SET a 1", f"SET b 1 EX {1 << 70}"),
        ("SET a 1", f"SELECT {1 << 70}"),
        ("SET a 1", "SET b 1 EX"),
    ],
    ids=lambda text: text[:40],
)
def test_a_malformed_record_is_refused_alone(good, bad):
    run, values = imported(f"{good}\n{bad}\n".encode())
    assert run.code == 1 and run.err.count("line 2: ") == 1 and values == {b"a": b"1"}


def test_a_command_for_another_type_of_collection_is_refused():
    assert "line 2: the key has a value of another type" in imported(b"ZADD a 1 m\nSADD a m\n")[0].err


def test_an_answer_may_be_copied_from_markdown():
    assert imported(f"```json\n{json.dumps(ETCD)}\n```\n".encode())[1] == {b"a": b"1"}
