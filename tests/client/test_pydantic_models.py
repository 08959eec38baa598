"""pydantic models as typed values, as documents and as rows of tables."""

import pickle
from datetime import date, timedelta

import pytest
from kvstore.errors import CodecError, InvalidRequest

from kvstore import codecs
from kvstore.testing import SimCluster

pydantic = pytest.importorskip("pydantic")
TYPED = [codecs.typed_json, codecs.msgpack]


class Address(pydantic.BaseModel):
    zip_code: str = pydantic.Field(alias="zip")


class User(pydantic.BaseModel, strict=True):
    name: str = pydantic.Field(min_length=1)
    born: date
    homes: list[Address] = pydantic.Field(default_factory=list)
    pause: timedelta = timedelta(minutes=1)
    score: float | None = None


ADA = User(name="Ada", born=date(1815, 12, 10), homes=[Address(zip="W1")])


@pytest.fixture
def db():
    with SimCluster(1, partitions=1) as cluster:
        yield cluster.client()


@pytest.mark.parametrize("typed", TYPED)
@pytest.mark.parametrize(
    ("kind", "value"), [(User, ADA), (dict[str, list[User]], {"a": [ADA]}), (User | None, None), (User | None, ADA)]
)
def test_a_model_is_read_as_it_was_written(typed, kind, value):
    codec = pickle.loads(pickle.dumps(typed(kind)))
    assert codec.decode(codec.encode(value)) == value


@pytest.mark.parametrize("typed", TYPED)
def test_the_rules_of_a_model_hold_in_both_directions(typed):
    with pytest.raises(CodecError, match="at least 1 character"):
        typed(User).encode(ADA.model_copy(update={"name": ""}))
    with pytest.raises(CodecError, match="born"):
        typed(User).decode(typed(dict).encode({"name": "Ada"}))


@pytest.mark.parametrize(
    ("field", "value", "reason"),
    [
        ((list[pydantic.SecretStr], ...), ["secret"], "asterisks"),
        ((int, pydantic.Field(0, serialization_alias="other")), 1, "one alias"),
        ((float | None, None), float("nan"), "finite"),
    ],
)
def test_a_field_that_would_be_lost_is_refused(field, value, reason):
    kind = pydantic.create_model("Lossy", field=field)
    with pytest.raises(CodecError, match=reason):
        codecs.typed_json(kind).encode(kind(field=value))


def test_documents_are_found_by_the_fields_of_a_model(db):
    users = db.documents("user:", User)
    users.put("ada", ADA)
    users.put("ada", ADA)
    for field, value in {"born": ADA.born, "pause": ADA.pause, "homes.zip_code": "W1"}.items():
        users.create_index(field)
        assert users.find(**{field: value}) == {b"ada": ADA}
    with pytest.raises(InvalidRequest):
        users.create_index("homes.street")


def test_the_fields_of_a_model_are_columns(db):
    pyarrow = pytest.importorskip("pyarrow")
    users = db.space("user:", codec=codecs.typed_json(User))
    copies = db.space("copy:", codec=codecs.msgpack(User))
    users.put("ada", ADA)
    table = pyarrow.table(users.to_arrow())
    assert table.to_pylist() == [{"key": b"ada", **ADA.model_dump(by_alias=True)}]
    copies.write_arrow(table)
    assert copies.get("ada") == ADA
