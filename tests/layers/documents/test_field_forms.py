"""`find` encodes its arguments as the fields of the documents do."""

from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from decimal import Decimal, Inexact, localcontext
from enum import Enum
from itertools import count
from typing import Annotated

import msgspec
import pytest

from kvstore import codecs
from kvstore.core.errors import CodecError, InvalidRequest
from kvstore.testing import SimCluster

pydantic = pytest.importorskip("pydantic")
NUMBERS = count()
NINE = datetime(2030, 5, 6, 9, tzinfo=UTC)
Lower = Annotated[str, pydantic.BeforeValidator(lambda text: text.lower())]
Cents = Annotated[
    float,
    pydantic.PlainSerializer(lambda price: round(price * 100)),
    pydantic.BeforeValidator(lambda price: price / 100 if isinstance(price, int) else price),
]
IsoTime = Annotated[datetime, pydantic.PlainSerializer(datetime.isoformat)]
UtcTime = Annotated[datetime, pydantic.AfterValidator(lambda time: time.astimezone(UTC))]


class Autumn(tzinfo):
    """A zone whose clocks go back, so that a time occurs twice. Python takes it for unequal to those of other zones."""

    def utcoffset(self, time):
        return timedelta(hours=2 - time.fold)


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


@pytest.fixture(scope="module")
def client():
    with SimCluster(nodes=1, partitions=2) as cluster:
        yield cluster.client()


@pytest.fixture
def db(client):
    return client.space(f"{next(NUMBERS)}:")


def indexed(db, kind, field, *, unique=False, **documents):
    found = db.documents("d/", kind)
    found.create_index(field, unique=unique)
    for key, document in documents.items():
        found.put(key, document)
    return found


@pytest.mark.parametrize(
    ("annotation", "given", "other", "arguments"),
    [
        (IsoTime, NINE, NINE + timedelta(1), [NINE, NINE.isoformat()]),
        (datetime, NINE, NINE + timedelta(1), [NINE.replace(hour=11, tzinfo=Autumn())]),
        (IsoTime | None, None, NINE, [None]),
        (UtcTime, NINE, NINE + timedelta(1), [NINE.astimezone(timezone(timedelta(hours=2)))]),
        (pydantic.Base64Bytes, b"aGVsbG8=", b"aG8=", [b"hello"]),
        (pydantic.Base64Bytes, b"dGVzdA==", b"aG8=", [b"test"]),  # the value is valid Base64 itself
        (pydantic.Base64Str, "aGk=", "aG8=", ["hi"]),
        (list[pydantic.Base64Str], ["aGk="], ["aG8="], ["hi"]),
        (Lower, "Ada@Example.org", "bob", ["ADA@example.org", "ada@example.org"]),
        (list[Lower], ["Tea", "Cake"], ["Jam"], ["TEA", "cake"]),
        (set[IsoTime], {NINE}, set(), [NINE]),
        (Cents, 5.0, 0.05, [5.0, 5]),
        (Decimal, Decimal("1.50"), Decimal("1.51"), [Decimal("1.5"), Decimal("1.500"), 1.5, "1.50"]),
        (list[Decimal], [Decimal("100.00")], [Decimal(10)], [Decimal("1E+2"), 100]),
        (Colour, Colour.RED, Colour.BLUE, [Colour.RED, "red"]),
        (pydantic.HttpUrl, "http://EXAMPLE.org", "http://example.com", ["http://Example.org"]),
    ],
)
@pytest.mark.parametrize("unique", [False, True])
def test_a_field_of_a_model_is_found_by_its_value_and_its_input(db, annotation, given, other, arguments, unique):
    kind = pydantic.create_model("Thing", field=(annotation, pydantic.Field(alias="stored")))
    things = indexed(db, kind, "field", unique=unique, a=kind(stored=given), b=kind(stored=other))
    own = things.get("a").field

    for argument in [*(own if isinstance(own, list | set) else [own]), *arguments]:
        assert list(things.find(field=argument)) == [b"a"], argument


def test_an_argument_is_the_value_of_the_field_and_not_its_stored_form(db):
    to_seconds = pydantic.BeforeValidator(lambda time, info: time / 1000 if info.mode == "json" else time)
    to_milliseconds = pydantic.PlainSerializer(lambda seconds: seconds * 1000)
    kind = pydantic.create_model("Lap", lap_time=(Annotated[float, to_seconds, to_milliseconds], 2000.0))
    db.documents("d/", dict).put("default", {})
    laps = indexed(db, kind, "lap_time", a=kind(lap_time=2.0), b=kind(lap_time=2000.0))

    assert list(laps.find(lap_time=2000.0)) == list(laps.find(lap_time=2000)) == [b"b", b"default"]
    assert list(laps.find(lap_time=2)) == list(laps.page(order_by="lap_time", end=2000)) == [b"a"]


def test_text_is_not_taken_for_the_stored_form_of_other_text(db):
    kind = pydantic.create_model("Note", text=(pydantic.Base64Str, ...))
    notes = indexed(db, kind, "text", a=kind(text="aGk="), b=kind(text="YUdrPQ=="))
    assert list(notes.find(text="aGk=")) == [b"b"]


@pytest.mark.parametrize("order_by", ["price", "-price"])
def test_an_argument_is_not_rounded_by_the_serializer(db, order_by):
    kind = pydantic.create_model("Item", price=(Cents, ...))
    items = indexed(db, kind, order_by, a=kind(price=5.0))

    assert items.find(price=5.001) == {}
    assert [items.count(order_by=order_by, start=each) for each in (4.999, 5, 5.001)] == [1, 1, 0]
    assert [items.count(order_by=order_by, end=each) for each in (4.999, 5, 5.001)] == [0, 0, 1]


@pytest.mark.parametrize(
    ("annotation", "values"),
    [
        (pydantic.AwareDatetime, [NINE.astimezone(timezone(timedelta(hours=2))), NINE + timedelta(seconds=0.5)]),
        (IsoTime | None, [NINE, NINE + timedelta(seconds=0.5)]),
        (timedelta, [timedelta(-400), timedelta(seconds=-0.5), timedelta(hours=3), timedelta(364), timedelta(400)]),
        (Annotated[Decimal, pydantic.Field(gt=0)], [Decimal(9), Decimal(10)]),
        (bytes, [b"aaaa", b"zzzz", b"~~~~"]),
    ],
)
def test_the_fields_of_a_model_are_ordered_by_their_values(db, annotation, values):
    kind = pydantic.create_model("Thing", field=(annotation, ...))
    things = indexed(db, kind, "field", **{str(9 - at): kind(field=each) for at, each in enumerate(values)})
    assert [thing.field for thing in things.page(order_by="field", start=values[0]).values()] == values


@pytest.mark.parametrize(
    "annotation",
    [
        Annotated[int, pydantic.PlainSerializer(str)],
        Annotated[datetime, pydantic.PlainSerializer(lambda time: f"{time:%d.%m.%Y}")],
        pydantic.Base64Bytes,
    ],
)
def test_a_serializer_that_changes_the_order_is_refused(db, annotation):
    things = indexed(db, pydantic.create_model("Thing", field=(annotation, ...)), "field")
    with pytest.raises(InvalidRequest, match="sort differently"):
        things.page(order_by="field")


class Booking(pydantic.BaseModel, frozen=True, str_strip_whitespace=True):
    room: str
    seats: int = 1
    slot: datetime = NINE
    follows: "Booking | None" = None

    def text_of(self, time):
        return time.isoformat()

    @pydantic.field_serializer("slot")
    def write_slot(self, slot):
        return self.text_of(slot)

    @pydantic.field_validator("room")
    @classmethod
    def read_room(cls, room):
        return room.upper()

    @pydantic.model_validator(mode="after")
    def check(self):
        assert self.room and self.seats
        return self


def test_the_methods_and_settings_of_a_model_apply_also_below_a_struct(db):
    trip = msgspec.defstruct("Trip", [("stays", list[Booking])])
    trips = indexed(db, trip, "stays.slot", a=trip([Booking(room="a1", follows=Booking(room="b2"))]))
    assert list(trips.find(**{"stays.slot": NINE, "stays.room": " a1 ", "stays.follows.room": "b2"})) == [b"a"]


def test_documents_from_before_a_serializer_or_a_field_are_still_found(db):
    older = {"room": "A", "slot": "2030-05-06T09:00:00Z"}
    indexed(db, dict, "room", a=older, b={"room": "B"})
    bookings = indexed(db, Booking, "slot", c=Booking(room="C"))
    assert list(bookings.find(slot=NINE)) == [b"a", b"b", b"c"]
    assert list(bookings.page({"slot": NINE}, after="a", limit=1)) == [b"b"]


def test_a_model_does_not_make_values_of_other_types_equal(db):
    bookings = indexed(db, Booking, "seats", a=Booking(room="A"))
    assert [list(bookings.find(seats=each)) for each in (1, 1.0, 2)] == [[b"a"], [b"a"], []]
    for argument in (True, "1", 1.5, None):
        with pytest.raises(InvalidRequest, match="never equal"):
            bookings.find(seats=argument)
    for argument in ([1], Booking(room="A")):
        with pytest.raises(InvalidRequest, match="single values"):
            bookings.find(seats=argument)


def test_a_validator_that_needs_other_fields_is_left_out(db):
    class Stay(pydantic.BaseModel):
        first: IsoTime
        last: IsoTime

        @pydantic.field_validator("last")
        @classmethod
        def check(cls, last, info):
            assert info.data["first"] <= last
            return last

    stays = indexed(db, Stay, "last", a=Stay(first=NINE, last=NINE))
    assert list(stays.find(last=NINE)) == [b"a"]


def test_a_pydantic_dataclass_validates_arguments(db):
    @pydantic.dataclasses.dataclass
    class Login:
        name: Lower
        salt: bytes

    logins = indexed(db, Login, "name", a=Login("Ada", b"\xff"))
    assert list(logins.find(name="ADA", salt=b"\xff")) == [b"a"]


@pytest.mark.parametrize("define", [make_dataclass, msgspec.defstruct])
def test_decimals_are_equal_by_value(db, define):
    kind = define("Item", [("price", Decimal | None)])
    prices = {"a": Decimal("1.5"), "b": Decimal("1.50"), "c": Decimal("15"), "d": None}
    items = indexed(db, kind, "price", **{key: kind(price) for key, price in prices.items()})

    for argument in (Decimal("1.500"), 1.5, "1.5"):
        assert list(items.find(price=argument)) == [b"a", b"b"]
    for argument in (Decimal("NaN"), Decimal("1E+999999")):
        assert items.find(price=argument) == {}


@pytest.mark.parametrize("kind", [dict, make_dataclass("Release", [("number", str)])])
def test_only_a_field_of_decimals_ignores_trailing_zeros(db, kind):
    releases = indexed(db, kind, "number", a=kind(number="3.1"), b=kind(number="3.10"))
    assert list(releases.find(number="3.10")) == [b"b"]


def test_a_unique_index_of_decimals_takes_as_many_values_as_any_other(db):
    kind = msgspec.defstruct("Tariff", [("prices", list[Decimal])])
    tariff = kind([Decimal(number) for number in range(1_100)])
    assert indexed(db, kind, "prices", unique=True, a=tariff).get("a") == tariff


def test_a_search_for_a_decimal_triggers_no_trap_of_the_program(db):
    kind = msgspec.defstruct("Item", [("price", Decimal)])
    items = indexed(db, kind, "price", a=kind(Decimal("12345.67")))
    with localcontext(prec=4, traps=[Inexact]):
        assert list(items.find(price=Decimal("12345.670"))) == [b"a"]


def test_the_advice_for_a_subclass_works():
    plain = make_dataclass("Payment", [("cents", int)])
    with pytest.raises(CodecError, match="structs with tag=True, or pydantic models throughout"):
        codecs.typed_json(plain).encode(make_dataclass("Card", [("card", str)], bases=(plain,))(450, "visa"))

    tagged = msgspec.defstruct("Payment", [("cents", int)], tag=True)
    tagged_card = msgspec.defstruct("Card", [("card", str)], bases=(tagged,))
    model = pydantic.create_model("Payment", cents=(int, ...))
    model_card = pydantic.create_model("Card", card=(str, ...), __base__=model)

    @dataclass
    class Order:
        payment: tagged_card | tagged

    class ModelOrder(pydantic.BaseModel):
        payment: model_card | model

    for order in (Order(tagged_card(450, "visa")), ModelOrder(payment=model_card(cents=450, card="visa"))):
        codec = codecs.typed_json(type(order))
        assert codec.decode(codec.encode(order)) == order
