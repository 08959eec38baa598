"""pydantic models as typed values, as documents and as rows of tables."""

import dataclasses
import pickle
from datetime import date, datetime, timedelta, tzinfo
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, Any, TypedDict

import msgspec
import pytest

from kvstore import codecs
from kvstore.errors import CodecError, InvalidRequest
from kvstore.testing import SimCluster

if TYPE_CHECKING:
    from fractions import Fraction

pydantic = pytest.importorskip("pydantic")
TYPED = [codecs.typed_json, codecs.msgpack]

type Due = str | date
type TextOr[T] = str | T
type Tree = int | list[Tree]


class Address(pydantic.BaseModel):
    zip_code: str = pydantic.Field(alias="zip")


class User(pydantic.BaseModel, strict=True):
    name: str = pydantic.Field(min_length=1)
    born: date
    homes: list[Address] = pydantic.Field(default_factory=list)
    pause: timedelta = timedelta(minutes=1)
    score: float | None = None


class Flat(Address):
    floor: int


class Picture(pydantic.BaseModel, ser_json_bytes="base64"):
    data: bytes


@dataclasses.dataclass
class Login:
    password: pydantic.SecretStr


ADA = User(name="Ada", born=date(1815, 12, 10), homes=[Address(zip="W1")])


@pytest.fixture
def db():
    with SimCluster(1, partitions=1) as cluster:
        yield cluster.client()


@pytest.mark.parametrize("typed", TYPED)
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (User, ADA),
        (dict[str, list[User]], {"a": [ADA]}),
        (User | None, None),
        (User | None, ADA),
        (list[User | Address | Flat], [ADA, Flat(zip="W1", floor=2), Address(zip="W1")]),
    ],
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
        ((list[pydantic.SecretStr], ...), ["secret"], r"value.field\[0\] would come back with another value"),
        ((int, pydantic.Field(0, serialization_alias="other")), 1, "another value"),
        ((Any, ...), {"a": pydantic.SecretStr("secret")}, "as str, not as SecretStr"),
        ((Login, ...), Login(pydantic.SecretStr("secret")), "value.field.password"),
        ((Any, ...), Login(pydantic.SecretStr("secret")), "value.field.password"),
        ((Address, ...), Flat(zip="W1", floor=2), "as Address, not as Flat"),
        ((Picture, ...), Picture(data=b"\xff"), "value.field.data"),
        ((list[str | date], ...), [date(2030, 1, 1)], "as str, not as date"),
        ((Due, ...), date(2030, 1, 1), "as str, not as date"),
        ((TextOr[date], ...), date(2030, 1, 1), "as str, not as date"),
        ((dict[str | int, int], ...), {1: 1}, "as str, not as int"),
        ((Annotated[int, pydantic.AfterValidator(lambda cents: cents * 100)], ...), 1, "another value"),
        ((float | None, None), float("nan"), "finite"),
        ((Any, ...), [Decimal(1)], "as text, not as Decimal"),
        ((str | None, pydantic.Field(None, exclude=True)), "secret", "value.field is excluded"),
        ((Any, pydantic.Field(0, exclude=True)), "secret", "value.field is excluded"),
        ((list[str], pydantic.Field(default_factory=list, exclude=True)), ["secret"], "value.field is excluded"),
    ],
)
def test_a_field_that_would_be_lost_is_refused(field, value, reason):
    kind = pydantic.create_model("Lossy", field=field)
    for codec in (codecs.typed_json(kind), codecs.typed_json(dict), codecs.json):
        with pytest.raises(CodecError, match=reason) as refusal:
            codec.encode(kind(field=value))
        assert "secret" not in str(refusal.value)


def test_an_alias_that_contains_itself_needs_a_model():
    kind = pydantic.create_model("Forest", tree=(Tree, ...))
    with SimCluster(nodes=1) as cluster:
        forests = cluster.client().documents("forest/", kind)
        forests.put("a", kind(tree=[1, [2]]))
        assert forests.get("a").tree == [1, [2]]
    with pytest.raises(InvalidRequest, match="a codec cannot have the type"):
        codecs.typed_json(Tree)


@pytest.mark.parametrize("typed", TYPED)
def test_a_subclass_of_any_kind_of_record_is_refused(typed):
    for define in (dataclasses.make_dataclass, msgspec.defstruct):
        base = define("Base", [("a", int)])
        with pytest.raises(CodecError, match=r"value\[1\] would come back as Base, not as Derived"):
            typed(list[base]).encode([base(1), define("Derived", [("b", int)], bases=(base,))(1, 2)])


class Box[T](pydantic.BaseModel):
    content: T
    cache: int = pydantic.Field(0, exclude=True)
    _handle: object = pydantic.PrivateAttr(default_factory=object)


class RepeatedHour(tzinfo):
    def utcoffset(self, moment):
        return timedelta(hours=2 - moment.fold)


@pytest.mark.parametrize("typed", TYPED)
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Box[int], Box(content=1)),
        (Box[dict], Box(content={"a": (date(2030, 1, 1), ADA)})),
        (dict[str, Any], {"a": {date(2030, 1, 1)}, "b": ADA}),
        (dict[str, Address], {"a": {"zip": "W1"}}),
        (list[set[int]], ([2, 1, 2],)),
        (datetime, datetime(2030, 10, 27, 2, 30, tzinfo=RepeatedHour())),
        (list[Decimal], [Decimal("nan")]),
    ],
)
def test_an_unequal_value_that_loses_nothing_is_accepted(typed, kind, value):
    assert typed(kind).decode(typed(kind).encode(value)) != value


@pydantic.dataclasses.dataclass(frozen=True)
class Item:
    count: int = pydantic.Field(1, gt=0, alias="n")
    tags: list[bytes] = pydantic.Field(default_factory=list)


@pytest.mark.parametrize("typed", TYPED)
def test_a_pydantic_dataclass_has_its_defaults_and_constraints(typed):
    codec = typed(msgspec.defstruct("Cart", [("items", list[Item])]))
    stored = typed(Any).encode_unchecked({"items": [{}, {"count": 2, "tags": [b"\xff"]}]})
    assert codec.decode(stored).items == [Item(), Item(n=2, tags=[b"\xff"])]
    with pytest.raises(CodecError, match="greater than 0"):
        codec.decode(typed(Any).encode({"items": [{"count": 0}]}))


def test_a_pydantic_dataclass_is_a_document(db):
    db.documents("item:", dict).put("a", {})
    items = db.documents("item:", Item)
    items.create_index("count")
    items.put("b", Item(n=2))
    assert items.find(count=1) == {b"a": Item()}


def test_an_unsupported_type_is_a_typed_error(db):
    with pytest.raises(InvalidRequest, match="cannot have the type"):
        codecs.typed_json(str | bytes)
    with pytest.raises(InvalidRequest, match="of one type"):
        db.documents("any:", User | Address)


@pytest.mark.parametrize("extra", ["ignore", "forbid"])
def test_a_put_drops_the_former_name_of_a_field_and_keeps_unknown_fields(db, extra):
    class Contact(pydantic.BaseModel, extra=extra):
        email: str = pydantic.Field(validation_alias=pydantic.AliasChoices("mail", "email"))

    stored = db.documents("box:", dict)
    stored.put("a", {"content": {"mail": "old"}, "newer": 1, "newest": 2})
    boxes = db.documents("box:", Box[Contact])
    boxes.put("a", Box(content=Contact(email="new")))
    assert boxes.get("a").content.email == "new"
    assert stored.get("a") == {"content": {"email": "new"}, "newer": 1, "newest": 2}


def test_a_union_of_models_passes_through_a_table(db):
    pyarrow = pytest.importorskip("pyarrow")
    codec = codecs.typed_json(User | Address)
    db.space("a:", codec=codec).put("home", Address(zip="W1"))
    db.space("b:", codec=codec).write_arrow(pyarrow.table(db.space("a:", codec=codec).to_arrow()))
    assert db.space("b:", codec=codec).get("home") == Address(zip="W1")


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


def test_a_codec_without_a_type_takes_a_model_that_is_only_written():
    class Login(pydantic.BaseModel):
        user: Any = pydantic.Field(alias="name")
        password: str = pydantic.Field("", exclude=True)

    assert codecs.json.encode(Login(name="ada")) == b'{"name":"ada"}'
    with pytest.raises(CodecError, match="SecretStr"):
        codecs.json.encode(Login(name=pydantic.SecretStr("ada")))


def test_an_excluded_field_is_accepted_only_if_it_comes_back():
    class Word(pydantic.BaseModel):
        text: str
        length: int = pydantic.Field(0, exclude=True)

        def model_post_init(self, context):
            self.length = len(self.text)

    codec = codecs.typed_json(Word)
    assert codec.decode(codec.encode(Word(text="tea"))).length == 3

    required = pydantic.create_model("Account", password=(str, pydantic.Field(exclude=True)))
    with pytest.raises(CodecError, match="password is excluded"):
        codecs.json.encode(required(password="x"))


class Offer(pydantic.BaseModel):
    price: Decimal


def test_the_decimals_of_a_model_need_its_type(db):
    pyarrow = pytest.importorskip("pyarrow")
    offer = Offer(price=Decimal("9.90"))
    with pytest.raises(CodecError, match=r"value.price would come back as text"):
        codecs.json.encode(offer)

    # A table has a tuple as JSON text, whose type the codec knows.
    shelf = msgspec.defstruct("Shelf", [("offer", tuple[int, Offer])])
    shelves, copies = (db.space(prefix, codec=codecs.typed_json(shelf)) for prefix in ("a:", "b:"))
    shelves.put("top", shelf((1, offer)))
    copies.write_arrow(pyarrow.table(shelves.to_arrow()))
    assert copies.get("top") == shelf((1, offer))


def test_a_column_of_decimals_is_written_only_with_a_type(db):
    table = pytest.importorskip("pyarrow").table({"key": ["tea"], "price": [Decimal("9.90")]})
    with pytest.raises(CodecError, match="not as Decimal"):
        db.space(codec=codecs.json).write_arrow(table)
    assert db.get("tea") is None

    db.space(codec=codecs.typed_json(Offer)).write_arrow(table)
    assert db.get("tea") == b'{"price":"9.90"}'


@pytest.mark.parametrize("base", [object, msgspec.Struct, TypedDict, pydantic.BaseModel])
def test_an_annotation_for_the_type_checker_alone_is_refused_with_its_name(db, base):
    class Recipe(base):
        name: str
        share: Fraction | None

    kind = dataclasses.dataclass(Recipe) if base is object else Recipe
    db.documents("r/", dict).put("a", {"name": "tea", "share": None})
    for use in (
        lambda: db.documents("r/", kind).get("a"),
        lambda: db.documents("r/", kind).create_index("name"),
        lambda: db.space(codec=codecs.typed_json(kind)).get("r/doc/a"),
    ):
        with pytest.raises(
            (InvalidRequest, CodecError), match=r"'Fraction' is not defined.*outside `if TYPE_CHECKING`"
        ):
            use()


class Basket(pydantic.BaseModel):
    line: BasketLine


class BasketLine(pydantic.BaseModel):
    price: Decimal


def test_a_model_may_name_a_class_that_is_defined_after_it(db):
    baskets = db.documents("b/", Basket)
    baskets.create_index("line.price")
    baskets.put_many({str(price): Basket(line=BasketLine(price=price)) for price in (10, 9)})
    assert list(baskets.page(order_by="line.price")) == [b"9", b"10"]
