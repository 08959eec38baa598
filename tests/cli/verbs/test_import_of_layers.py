"""`import` writes documents and jobs through their layer, on a real node."""

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import count

import pytest

import kvstore
from kvstore.cli.verbs import import_keys
from kvstore.server.admin.api import AdminApi
from tests.support.cli.real_client import command_line_on

NUMBERS = count()
MAY = datetime(2030, 5, 1, tzinfo=UTC)


@dataclass
class User:
    email: str
    joined: datetime = MAY


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        yield db


def new_keyspace(node, **settings):
    name = f"space{next(NUMBERS)}"
    node.create_keyspace(name, partitions=1, **settings)
    return node.keyspace(name)


@pytest.fixture
def source(node):
    return new_keyspace(node)


@pytest.fixture
def target(node):
    return new_keyspace(node)


@pytest.fixture
def run(node):
    line = command_line_on(node)
    return lambda space, *words, stdin=b"": line("-k", space.info().name, *words, stdin=stdin)


@pytest.fixture
def transfer(run, source, target):
    return lambda *options: run(target, "import", "-", *options, stdin=run(source, "export").out)


def users_of(space, **users):
    collection = space.documents("users/", User)
    collection.create_index("email", unique=True)
    collection.put_many({key: User(email) for key, email in users.items()})
    return collection


def rows(values):
    return "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in values.items()).encode()


@pytest.mark.parametrize("options", [(), ("--all-or-nothing",)])
def test_a_collection_joins_the_documents_of_the_target(source, target, transfer, options, monkeypatch):
    monkeypatch.setattr(import_keys, "BATCH_KEYS", 2)  # the catalog is in a later batch than the documents
    users_of(source, ada="a@x", eve="e@x").create_index("-joined")
    source.documents("users/", User).expire("eve", "1h")
    source.put("other", b"plain")
    users = users_of(target, bob="b@x")

    done = transfer("-o", "json", *options)
    assert (done.code, json.loads(done.text)["imported"]) == (0, 3), done.err
    assert [*users.find(email="a@x"), *users.find(email="b@x")] == [b"ada", b"bob"]
    assert list(users.page(order_by="-joined", start=MAY)) == [b"ada", b"bob", b"eve"]
    assert len(list(target.scan("users/index/"))) == 6
    assert target.read("users/doc/eve").expires == source.read("users/doc/eve").expires
    assert target.get("other") == b"plain"
    assert json.loads(transfer("-o", "json").text)["unchanged"] == 3


def test_a_new_collection_is_claimed_and_its_unique_index_holds(source, target, transfer):
    users_of(source, ada="a@x")
    assert transfer().code == 0
    assert target.claims() == source.claims() != []
    with pytest.raises(kvstore.errors.DuplicateValue):
        target.documents("users/", User).put("bob", User("a@x"))


def test_rows_without_a_catalog_use_that_of_the_target_and_each_failure_is_named(run, target):
    users = users_of(target, bob="b@x")
    exact = '{"email": "a@x",  "balance": 0.10000000000000000001}'
    values = {"doc/ada": exact, "doc/twin": '{"email": "b@x"}', "doc/list": "[1]", "doc/": "{}", "indexes": "none"}

    done = run(target, "import", "-", stdin=rows({f"users/{key}": value for key, value in values.items()}))
    assert done.code != 0
    assert "line 2: 'twin' has the 'email' of 'bob'" in done.err
    assert "lines: 3, 4: the document 'list'" in done.err and "line 5: users/indexes is the catalog" in done.err
    assert list(users.page()) == [b"ada", b"bob"] and list(users.find(email="a@x")) == [b"ada"]
    assert target.get("users/doc/ada") == exact.encode()


def test_keys_that_only_look_like_those_of_a_layer_stay_plain(run, target):
    values = {"a/doc/1": "text", "a/index/1": "1", "a/indexes": "{}", "b/indexes": "[1]", "dropped": "", "q/due/1": "x"}
    values |= {"q/dead/1": "x", "q/dead-notes/1": "x", f"overdue/{0:016}/1/000000/waiting": "x"}
    assert run(target, "import", "-", stdin=rows(values)).code == 0
    assert {key.decode(): value.decode() for key, value in target.scan()} == values
    assert target.claims() == []


def test_the_claims_are_fetched_once_for_any_number_of_such_keys(run, target, monkeypatch):
    monkeypatch.setattr(import_keys, "BATCH_KEYS", 700)
    asked = []
    list_claims = AdminApi.list_claims
    monkeypatch.setattr(AdminApi, "list_claims", lambda *arguments: asked.append(1) or list_claims(*arguments))

    values = {key: "x" for n in range(600) for key in (f"u/{n}/doc/1", f"invoice/{n}/due/1")}
    assert run(target, "import", "-", stdin=rows(values)).code == 0
    assert len(asked) == 1 and len(list(target.scan())) == len(values)


@pytest.mark.parametrize("options", [(), ("--all-or-nothing",)])
def test_kinds_are_checked_unless_the_file_has_the_catalog(run, source, target, transfer, options):
    for space in (source, target):
        users_of(space).create_index("joined")
    document = {"email": "a@x", "joined": "soon"}

    done = run(target, "import", "-", *options, stdin=rows({"users/doc/ada": json.dumps(document)}))
    assert done.code != 0 and "does not fit the kind datetime" in done.err
    assert target.get("users/doc/ada") is None

    source.documents("users/", dict).put("ada", document)
    assert transfer(*options).code == 0
    assert json.loads(target.get("users/doc/ada")) == document


def test_documents_keep_their_expiry_beside_a_default_ttl(node, run):
    target = new_keyspace(node, ttl="1h")
    users_of(target)
    lines = ["key;value;ttl", "users/doc/a;{};never", "users/doc/b;{};", "users/doc/c;{};30d"]
    assert run(target, "import", "-", stdin="\n".join(lines).encode()).code == 0

    never, usual, long = (record.expires for record in target.scan_records("users/doc/"))
    assert never is None and (long - usual).days == 29
    assert [record.expires is None for record in target.scan_records("users/index/")] == [True, False, False]


def test_if_absent_keeps_a_document(source, target, transfer):
    users_of(source, ada="new@x", eve="e@x")
    users = users_of(target, ada="old@x")
    transfer("--if-absent")
    assert [*users.find(email="old@x"), *users.find(email="e@x")] == [b"ada", b"eve"]


def test_a_dry_run_creates_no_index(source, target, transfer):
    users_of(source, ada="a@x")
    assert json.loads(transfer("--dry-run", "-o", "json").text)["valid"] == 1
    assert list(target.scan()) == []


def test_all_or_nothing_writes_nothing_beside_a_duplicate(source, target, transfer, monkeypatch):
    users_of(source, ada="a@x", twin="b@x")
    source.put("other", b"plain")
    users_of(target, bob="b@x")
    before = list(target.scan())
    assert "must be unique" in transfer("--all-or-nothing").err

    monkeypatch.setattr(import_keys, "OPERATIONS_MAX", 2)
    assert "leave --all-or-nothing out" in transfer("--all-or-nothing").err
    assert list(target.scan()) == before


def test_a_unique_index_that_the_target_violates_stops_the_import(source, target, transfer):
    users_of(source, ada="a@x")
    users = target.documents("users/", User)
    users.put_many({"bob": User("b@x"), "twin": User("b@x")})
    done = transfer()
    assert done.code != 0 and "users/ cannot get an index" in done.err and users.get("ada") is None

    users.delete("twin")
    assert transfer().code == 0
    assert [*users.find(email="a@x"), *users.find(email="b@x")] == [b"ada", b"bob"]


def test_the_target_keeps_its_own_index_of_the_same_fields(source, target, transfer):
    users_of(source, ada="a@x")
    target.documents("users/", User).create_index("email")
    catalog = target.get("users/indexes")
    done = transfer()
    assert done.code == 0 and "keeps unique=False" in done.err
    assert target.get("users/indexes") == catalog


def indexed_users(node, mode):
    space = new_keyspace(node, mode=mode, replicas=1)
    users = space.documents("users/", User)
    users.create_index("email")
    users.create_index("-joined")
    users.put("ada", User("a@x"))
    return space


@pytest.mark.parametrize("modes", [("leader", "leaderless"), ("leaderless", "leader"), ("leaderless", "multileader")])
def test_a_collection_keeps_its_indexes_in_another_mode(node, run, modes):
    exported = run(indexed_users(node, modes[0]), "export").out
    target = new_keyspace(node, mode=modes[1], replicas=1)
    for _ in range(2):
        done = run(target, "import", "-", stdin=exported)
        assert done.code == 0 and "imported 1 key " in done.text + done.err, done.err

    assert list(target.documents("users/", User).find(email="a@x")) == [b"ada"]
    assert len(list(target.scan())) == len(list(indexed_users(node, modes[1]).scan()))


@pytest.mark.parametrize("options", [(), ("--dry-run",)])
def test_a_keyspace_without_a_leader_refuses_a_unique_index(node, run, source, options):
    users_of(source, ada="a@x")
    target = new_keyspace(node, mode="leaderless", replicas=1)
    done = run(target, "import", "-", *options, stdin=run(source, "export").out)
    assert done.code == 1 and "needs a keyspace with a leader" in done.err
    assert not list(target.scan())


@pytest.mark.parametrize("options", [(), ("--all-or-nothing",)])
def test_jobs_join_a_claimed_queue(source, target, transfer, options):
    source.queue("mails").put_many([b"dead", b"ada"])
    source.queue("mails").take().reject("no address")
    queue = target.queue("mails")
    queue.put(b"bob")

    done = transfer(*options)
    assert done.code == 0, done.err
    assert {queue.take(timeout=0).value for _ in range(2)} == {b"ada", b"bob"}
    assert [(letter.value, letter.error) for letter in queue.list_dead_letters()] == [(b"dead", "no address")]


@pytest.mark.parametrize("options", [(), ("--all-or-nothing",)])
@pytest.mark.parametrize("jobs", [[], [b"ada"]])
@pytest.mark.parametrize("exists", [False, True])
def test_a_queue_is_claimed_and_outlasts_a_default_ttl(node, run, source, options, jobs, exists, monkeypatch):
    monkeypatch.setattr(import_keys, "BATCH_KEYS", 1)
    source.queue("mails").put_many([b"dead", *jobs])
    source.queue("mails").take().reject("no address")
    source.put("cats/dead/1", b"plain")
    target = new_keyspace(node, ttl="1h")
    if exists:
        target.queue("mails").put(b"bob")

    done = run(target, "import", "-", *options, stdin=run(source, "export").out)
    assert done.code == 0, done.err
    assert target.claims() == source.claims() != []
    assert set(source.scan()) <= set(target.scan())
    assert [key for key in source.scan(keys_only=True) if target.read(key).expires] == [b"cats/dead/1"]


@pytest.mark.parametrize("options", [(), ("--all-or-nothing",)])
def test_a_new_queue_keeps_its_stray_keys(source, target, transfer, options, monkeypatch):
    monkeypatch.setattr(import_keys, "BATCH_KEYS", 1)
    source.put("bills/due/2027-01", b"stray")
    source.queue("bills").put(b"job")

    done = transfer(*options)
    assert done.code == 0, done.err
    assert dict(target.scan()) == dict(source.scan()) and target.claims() == source.claims()


@pytest.mark.parametrize("options", [(), ("--all-or-nothing",)])
def test_a_dead_letter_keeps_its_expiry(source, target, transfer, options):
    source.queue("mails").put(b"dead")
    source.queue("mails").take().reject("no address")
    (key,) = source.scan("mails/dead/", keys_only=True)
    source.expire(key, "30d")

    assert transfer(*options).code == 0
    assert target.read(key).expires == source.read(key).expires is not None


def test_a_row_that_is_no_job_does_not_enter_a_claimed_queue(run, target):
    target.queue("mails").put(b"bob")
    done = run(target, "import", "-", stdin=rows({"mails/due/0": "stray", "other": "plain"}))
    assert done.code != 0 and "line 1: " in done.err
    assert target.get("other") == b"plain" and target.queue("mails").take(timeout=0).value == b"bob"
