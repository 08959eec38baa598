"""What a new user tries first either works, or fails with the advice that leads on."""

import importlib
import subprocess
import sys
import zipfile
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from io import BytesIO
from pathlib import Path

import msgspec
import pydantic
import pytest

import kvstore
from kvstore import codecs
from kvstore.deploy.wheel import pack_wheel
from kvstore.errors import CodecError, ConfigError, ConflictError, InvalidRequest, WrongMode, WrongType
from kvstore.testing import SimCluster

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def db():
    cluster = SimCluster(1, partitions=1)
    db = cluster.client()
    db.create_keyspace("carts", mode="leaderless", partitions=1)
    db.create_keyspace("notes", mode="multileader", partitions=1)
    yield db
    cluster.down()


GUESSES = [
    (lambda db: db.put("k", "text"), InvalidRequest, "codecs.text"),
    (lambda db: db.put("k", {"x": 1}), InvalidRequest, "codecs.json"),
    (lambda db: db.count("user:"), AttributeError, "keys_only=True"),
    (lambda db: db.delete_many(["k"]), AttributeError, "use batch()"),
    (lambda db: db.put("k", b"", ex=60), TypeError, "use ttl="),
    (lambda db: db.put("k", b"", tll=60), TypeError, "unexpected keyword argument 'tll'"),
    (lambda db: db.create_keyspace("carts", exist_ok=True), TypeError, "use if_absent=True"),
    (lambda db: db.create_keyspace("new", mode="leaderless", n=3, r=2, w=2), TypeError, "read_quorum=2"),
    (lambda db: db.scan(reverse=True), TypeError, "use reversed("),
    (lambda db: db.batch().counter("k"), AttributeError, "use db.counter("),
    (lambda db: db.create_keyspace("new", partitions=1).put("k", b""), AttributeError, "db.keyspace(name).put("),
    (lambda db: db.space(codec="json"), InvalidRequest, "codecs.json"),
    (lambda db: db.transaction().space(codec="json"), InvalidRequest, "codecs.json"),
    (lambda db: db.keyspace("notes").transaction(level="causal").space(codec="json"), InvalidRequest, "codecs.json"),
    (lambda db: db.keyspace("carts").counter("k").add(), WrongType, "conflicts=crdt"),
    (lambda db: db.alter_keyspace("carts", conflicts="crdt"), InvalidRequest, "new keyspace"),
    (lambda db: kvstore.connect("./data"), ConfigError, "kvstore.open("),
    (lambda db: kvstore.connect("file:///data"), ConfigError, "kvstore.open("),
    (lambda db: kvstore.connect(Path("data")), ConfigError, "kvstore.open("),
    (lambda db: kvstore.Client("./data"), InvalidRequest, "kvstore.open("),
]


@pytest.mark.parametrize(("guess", "error", "advice"), GUESSES)
def test_a_wrong_guess_gets_advice(db, guess, error, advice):
    with pytest.raises(error) as raised:
        guess(db)
    assert advice in str(raised.value)
    assert db.get("k") is None


def test_two_leaderless_puts_lead_to_the_way_to_overwrite(db):
    carts = db.keyspace("carts")
    carts.put("twice", b"1")
    carts.put("twice", b"2")
    with pytest.raises(ConflictError, match="context=record") as raised:
        carts.get("twice")
    carts.put("twice", b"3", context=raised.value.record)
    assert carts.get("twice") == b"3"


def test_a_hash_that_was_imported_without_a_leader_is_read_as_json(db):
    db.hash("ada").update({"age": "36"})
    carts = db.keyspace("carts")
    carts.space(codec=codecs.stored).put("ada", db.read_stored("ada").value)
    with pytest.raises(WrongMode, match=r"get\(key\) returns an imported hash"):
        carts.hash("ada").value()
    assert carts.space(codec=codecs.json).get("ada") == {"age": "36"}


def test_a_timeout_may_be_a_timedelta(db):
    second = timedelta(seconds=1)
    with db.with_options(timeout=second).transaction(timeout=second) as tx:
        tx.put("timed", b"1", timeout=second)
    assert db.get("timed", timeout=second, consistency="follower", max_staleness=second) == b"1"
    with pytest.raises(InvalidRequest, match="positive"):
        db.get("timed", timeout=-second)


@pytest.mark.parametrize("side", ["n1", 1])
def test_one_node_is_a_side_of_a_partition(side):
    with SimCluster(3, partitions=1) as cluster:
        cluster.partition(side)
        cluster.client(near=2).put("k", b"", timeout=30)
        with pytest.raises(kvstore.KvError):
            cluster.client(near=1).put("k", b"", timeout=1)


class Struct(msgspec.Struct, rename={"name": "userName"}, tag=True):
    name: str


class Model(pydantic.BaseModel):
    name: str = pydantic.Field(alias="userName")


@dataclass
class Plain:
    userName: str


@pytest.mark.parametrize("kind", [Struct, Model, Plain])
@pytest.mark.parametrize("form", [codecs.typed_json, codecs.msgpack])
def test_a_typed_codec_refuses_the_undeclared_field_of_a_dict(form, kind):
    codec = form(dict[str, list[kind]])
    assert isinstance(codec.decode(codec.encode({"a": [{"userName": "Ada"}]}))["a"][0], kind)
    with pytest.raises(CodecError, match=r"value\['a'\]\[0\]\['age'\] is not declared"):
        codec.encode({"a": [{"userName": "Ada", "age": 36}]})


def test_a_dict_may_have_the_further_keys_that_its_type_reads():
    class Open(pydantic.BaseModel, extra="allow"):
        name: str = pydantic.Field(validation_alias=pydantic.AliasChoices("n", pydantic.AliasPath("names", 0)))

    class Migrating(pydantic.BaseModel):
        name: str

        @pydantic.model_validator(mode="before")
        @classmethod
        def rename(cls, data):
            return {"name": data["nick"]}

    for kind, value in [
        (Open, {"names": ["Ada"], "age": 36}),
        (Migrating, {"nick": "Ada"}),
        (Struct, {"type": "Struct", "userName": "Ada"}),
    ]:
        codec = codecs.typed_json(kind)
        assert codec.decode(codec.encode(value)).name == "Ada"


@pytest.mark.parametrize("home", ["core.errors", "data_model.edits", "client.values.codecs"])
def test_a_public_module_has_a_file_for_type_checkers(home):
    name = home.rpartition(".")[2]
    assert (ROOT / "kvstore" / f"{name}.py").exists()
    assert importlib.import_module(f"kvstore.{name}") is getattr(kvstore, name) is sys.modules[f"kvstore.{home}"]


TYPED = """
from datetime import timedelta

import kvstore
from kvstore.codecs import text
from kvstore.edits import Append
from kvstore.errors import LockHeld

error: type[kvstore.KvError] = LockHeld

def work(db: kvstore.Space, tx: kvstore.Transaction, other: kvstore.AsyncTransaction) -> str | None:
    tx.edit("k", Append(b""), timeout=timedelta(seconds=1))
    db.put("k", b"", ex=60)  # type: ignore[arg-type]
    kvstore.connect().create_keyspace("k", mode="leaderles")  # type: ignore[arg-type]
    return db.space(codec=text).get("k", timeout=timedelta(seconds=1))
"""


@pytest.mark.heavy
def test_mypy_accepts_ordinary_imports_and_annotations(tmp_path):
    (tmp_path / "application.py").write_text(TYPED)
    subprocess.run([sys.executable, "-m", "mypy", tmp_path / "application.py"], cwd=ROOT, check=True)


def test_wheels_contain_the_schemas(tmp_path):
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path], cwd=ROOT, check=True)
    for wheel in (next(tmp_path.glob("*.whl")), BytesIO(pack_wheel().content)):
        with zipfile.ZipFile(wheel) as archive:
            assert archive.read("kvstore/v1/kv.proto") == (ROOT / "proto/kvstore/v1/kv.proto").read_bytes()


def test_an_existing_keyspace_leads_to_if_absent(db):
    with pytest.raises(kvstore.errors.KeyspaceExists, match="if_absent=True"):
        db.create_keyspace("carts", mode="leaderless", partitions=1)
    assert db.create_keyspace("carts", mode="leaderless", partitions=1, if_absent=True).name == "carts"


@pytest.mark.parametrize(
    "resolver", [max, partial(max, key=len), lambda values: values[-1], lambda key, values: values[-1]]
)
def test_a_resolver_may_leave_out_the_key(db, resolver):
    carts = db.keyspace("carts")
    carts.delete("resolved")
    carts.put("resolved", b"jam")
    carts.put("resolved", b"milk")
    assert carts.get("resolved", resolver=resolver) == b"milk"
    assert carts.update("resolved", lambda cart: cart + b"!", resolver=resolver) == b"milk!"


def test_a_resolver_with_other_parameters_is_refused_before_any_conflict(db):
    with pytest.raises(InvalidRequest, match=r"takes \(values\) or \(key, values\)"):
        db.keyspace("carts").with_options(resolver=lambda key, values, clocks: None)


@pytest.mark.parametrize(("keyspace", "level"), [("default", "serializable"), ("notes", "causal")])
def test_a_transaction_has_the_operators_of_a_space(db, keyspace, level):
    accounts = db.keyspace(keyspace).space("operators:", codec=codecs.json)
    accounts["a"] = 10
    accounts["old"] = None
    with accounts.transaction(level=level) as tx:
        tx["a"] -= 1
        # The function runs on the caller's thread, so it may use the transaction.
        assert tx.update("b", lambda balance: (balance or 0) + 10 - tx["a"]) == 1
        assert "old" in tx and tx["old"] is None
        del tx["old"]
        assert "old" not in tx
        with pytest.raises(KeyError):
            tx["old"]
    assert dict(accounts.scan()) == {b"a": 9, b"b": 1}
