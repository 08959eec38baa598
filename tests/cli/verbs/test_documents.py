"""`kvstore documents`, on a real node."""

import json
from dataclasses import dataclass
from datetime import UTC, datetime

import pytest

import kvstore
from kvstore.cli.verbs import documents
from tests.support.cli.real_client import command_line_on


@dataclass
class Photo:
    name: str
    owner: str
    taken: datetime


@pytest.fixture(scope="module")
def db(tmp_path_factory):
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        db.queue("mails").put(b"no collection")
        yield db


@pytest.fixture
def photos(db):
    photos = db.documents("photos/", Photo)
    photos.create_index("name", unique=True)
    photos.create_index(("owner", "-taken"))
    photos.clear()
    photos.put_many({f"p{day}": Photo(f"n{day}", "ann", datetime(2030, 5, day, tzinfo=UTC)) for day in (1, 2, 3)})
    return photos


@pytest.fixture
def line(db, photos):
    return command_line_on(db)


def found(line, *words):
    run = line("documents", "find", "photos/", *words)
    assert run.code == 0, run.err
    return [row.split("\t")[0] for row in run.text.splitlines()]


def photo(name, taken="2030-06-01T00:00:00Z"):
    return json.dumps({"name": name, "owner": "bob", "taken": taken})


def test_collections_and_indexes_are_listed(line):
    listed = json.loads(line("documents", "list", "-o", "json").text)
    assert listed == [{"collection": "photos/", "indexes": "name; owner, -taken"}]
    assert json.loads(line("documents", "indexes", "photos/", "-o", "json").text) == [
        {"fields": "name", "kinds": "plain", "unique": True, "ready": True},
        {"fields": "owner, -taken", "kinds": "plain, datetime", "unique": False, "ready": True},
    ]


def test_find_filters_sorts_and_continues_behind_a_page(line, monkeypatch):
    monkeypatch.setattr(documents, "PAGE_DOCUMENTS", 2)
    assert found(line) == found(line, '{"owner": "ann"}') == ["p1", "p2", "p3"]
    assert found(line, '{"owner": "ann"}', "--order-by=-taken") == ["p3", "p2", "p1"]
    assert found(line, '{"owner": "ann", "taken": "2030-05-02T02:00:00+02:00"}') == ["p2"]
    assert found(line, "--limit", "2") == ["p1", "p2"]
    assert "more than 2 documents" in line("documents", "find", "photos/", "--limit", "2").err


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["name=n1"], "WHERE is not valid JSON"),
        (["[1]"], "WHERE must be a JSON object"),
        (['{"size": 1}'], "index"),
        (["--order-by", "size"], "index"),
        (["--kinds", '{"name": []}'], "no kind of field"),
    ],
)
def test_a_wrong_query_is_refused_before_any_output(line, words, message):
    run = line("documents", "find", "photos/", *words, "-o", "json")
    assert (run.code, run.text) == (2, "") and message in run.err


def test_put_and_del_keep_the_indexes(line, photos):
    assert line("documents", "put", "photos/", "p4", "-", stdin=photo("new").encode()).code == 0
    assert line("documents", "get", "photos/", "p4").text == photo("new") + "\n"
    assert list(photos.find(name="new")) == [b"p4"]

    assert [line("documents", verb, "photos/", "p4").code for verb in ("del", "del", "get")] == [0, 3, 3]
    assert line("documents", "put", "photos/", "p5", photo("new")).code == 0


@pytest.mark.parametrize(
    ("document", "message"),
    [(photo("n1"), "must be unique"), ("{", "is not valid"), ("[]", "no object"), (photo("x", "May"), "datetime")],
)
def test_put_refuses_a_wrong_document(line, photos, document, message):
    run = line("documents", "put", "photos/", "p4", document)
    assert run.code != 0 and message in run.err and photos.get("p4") is None


def test_put_takes_a_condition_and_an_expiry(line, db):
    def put(*options):
        return line("documents", "put", "photos/", "p1", photo("n1"), *options).code

    assert put("--if-absent") != 0 and put("--ttl", "1h") == 0
    seen = json.loads(line("documents", "get", "photos/", "p1", "-o", "json").text)
    expires = db.read("photos/doc/p1").expires
    assert put("--if-version", seen["version"], "--keep-ttl") == 0
    assert put("--if-version", seen["version"], "--keep-ttl") != 0
    assert "expires" in seen and db.read("photos/doc/p1").expires == expires


@pytest.mark.parametrize("words", [["find", "photos"], ["indexes", "photos"], ["get", "photos", "p1"]])
def test_a_prefix_without_an_index_gets_a_hint(line, words):
    assert "a / at its end" in line("documents", *words).err


def test_the_shell_has_the_commands(line):
    script = f"""documents put photos/ p4 '{photo("new")}'\ndocuments find photos/ '{{"name": "new"}}'\n"""
    run = line("shell", stdin=script.encode())
    assert run.code == 0 and run.text.startswith("OK\np4\t"), run.err


def test_a_put_that_lacks_the_slash_of_a_collection_is_refused(db, line):
    done = line("documents", "put", "photos", "9", photo("n9"))
    assert done.code != 0 and "add the / at its end" in done.err
    assert db.get("photosdoc/9") is None


def test_a_collection_without_a_slash_may_be_beside_one_with_it(db, line):
    for prefix in ("both", "both/"):
        db.documents(prefix, Photo).create_index("name")
    try:
        assert line("documents", "put", "both", "9", photo("n9")).code == 0
        assert list(db.documents("both", Photo).find(name="n9")) == [b"9"]
    finally:
        db.delete_range("both")


def test_put_overwrites_siblings_only_with_replace(db):
    db.create_keyspace("sites", mode="multileader", partitions=1)
    sites = db.keyspace("sites")
    for name in "ab":
        sites.put("photos/doc/1", photo(name).encode())

    put = ("documents", "put", "photos/", "1", photo("c"), "--keyspace", "sites")
    refused = command_line_on(db)(*put)
    assert refused.code == 4 and "1 has 2 siblings" in refused.err and "--replace" in refused.err
    assert command_line_on(db)(*put, "--replace").code == 0 and sites.get("photos/doc/1") == photo("c").encode()


@pytest.mark.parametrize("mode", ["multileader", "leaderless"])
def test_without_a_leader_collections_are_listed_and_need_their_slash(db, mode):
    db.create_keyspace(mode, mode=mode, partitions=1)
    space = db.keyspace(mode)
    space.documents("photos/", Photo).create_index("name")
    space.put("plain/indexes/" + "0" * 16, b"no index")
    line = command_line_on(db)

    listed = line("documents", "list", "-k", mode, "-o", "json")
    assert json.loads(listed.text) == [{"collection": "photos/", "indexes": "name"}]

    refused = line("documents", "put", "photos", "9", photo("n9"), "-k", mode)
    assert refused.code != 0 and "add the / at its end" in refused.err and space.get("photosdoc/9") is None
