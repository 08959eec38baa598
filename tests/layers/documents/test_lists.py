"""Indexes of several fields below one list, the form that 1.0 gave them, and documents with many entries."""

import json
from dataclasses import dataclass
from itertools import count
from random import Random

import pytest

from kvstore import errors
from kvstore.indexing import index_format
from kvstore.layers.documents import entries as document_entries
from kvstore.layers.documents import search as document_search
from kvstore.testing import SimCluster
from tests.support.client.past_claims import past_claims
from tests.support.seeds import heavy_after

NUMBERS = count()
SEAT = ("seats.row", "seats.number")
PAIRED = "paired (upgrade this client to kvstore 2.0)"


@pytest.fixture(scope="module")
def client():
    with SimCluster(nodes=1, partitions=2) as cluster:
        yield cluster.client()


@pytest.fixture
def db(client):
    return client.space(f"{next(NUMBERS)}:")


@pytest.fixture
def bookings(db):
    return db.documents("", dict)


def booking(*seats):
    return {"seats": [{"row": seat[0], "number": int(seat[1:])} for seat in seats]}


def catalog(db):
    return list(json.loads(db.get("indexes")).values())


def entries(db):
    return len(list(db.scan("index/")))


def as_released(db):
    """Give the indexes of an empty collection the form that 1.0 creates."""
    indexes = {each["id"]: {name: value for name, value in each.items() if name != PAIRED} for each in catalog(db)}
    past_claims(db).put("indexes", json.dumps(indexes).encode())


@pytest.mark.detects("indexes-pair-the-fields-of-an-element")
def test_a_unique_index_takes_its_values_from_one_element(db, bookings):
    bookings.create_index(SEAT, unique=True)
    bookings.put_many({"a": booking("A1", "B2"), "b": booking("A2", "B1")})
    with pytest.raises(errors.DuplicateValue):
        bookings.put("c", booking("C3", "B2"))

    assert entries(db) == 4
    assert list(bookings.find(**{"seats.row": "A", "seats.number": 2})) == [b"b"]


def test_inner_lists_are_paired_and_separate_lists_are_combined(db, bookings):
    bookings.create_index(("legs.seats.row", "tags", "legs.train", "legs.seats.number"))
    legs = [{"train": 1, **booking("A1", "B2")}, {"train": 2, **booking("C3")}]
    bookings.put("a", {"legs": legs, "tags": ["x", "y"]})

    assert entries(db) == 6
    assert [bookings.count({"legs.seats.row": "C", "legs.train": train}) for train in (1, 2)] == [0, 1]


@pytest.mark.parametrize("seed", heavy_after(1, range(10)))
@pytest.mark.parametrize("form", ["paired", "released", "filtered"])
def test_one_element_meets_all_conditions_with_every_index(db, bookings, form, seed, monkeypatch):
    monkeypatch.setattr(document_search, "ROUND_KEYS", 3)
    random = Random(seed)
    bookings.create_index(("hall", "seats.number") if form == "filtered" else SEAT)
    if form == "released":
        as_released(db)

    def seat():
        fields = {"row": random.choice("AB"), "number": random.randrange(5)}
        return {name: value for name, value in fields.items() if random.random() < 0.8}

    model = {b"%02d" % key: {"hall": 1, "seats": [seat() for _ in range(random.randrange(4))]} for key in range(30)}
    bookings.put_many(model)
    where = {"hall": 1, "seats.row": "A"}
    numbers = {key: [each.get("number", -1) for each in model[key]["seats"] if each.get("row") == "A"] for key in model}

    def walk(**query):
        pages = [bookings.page(where, order_by="seats.number", limit=2, **query)]
        while pages[-1].cursor:
            pages.append(bookings.page(where, order_by="seats.number", limit=2, after=pages[-1].cursor, **query))
        return [key for page in pages for key in page]

    assert list(bookings.find(**where)) == sorted(walk()) == [key for key in model if numbers[key]]
    assert list(bookings.find(**where, **{"seats.number": 2})) == [key for key in model if 2 in numbers[key]]
    in_range = {key: found for key in model if (found := [each for each in numbers[key] if each >= 2])}
    assert walk(start=2) == sorted(in_range, key=lambda key: min(in_range[key]))
    if form == "paired":
        assert walk() == sorted((key for key in model if numbers[key]), key=lambda key: min(numbers[key]))


def test_an_index_of_1_0_keeps_its_form_until_it_is_rebuilt(db, bookings):
    bookings.create_index(SEAT, unique=True)
    as_released(db)
    released = catalog(db)
    bookings.create_index(SEAT, unique=True)
    bookings.put_many({"a": booking("A1", "B2"), "gone": booking("C3", "D4")})
    bookings.delete("gone")
    assert (catalog(db), entries(db)) == (released, 4)
    with pytest.raises(errors.DuplicateValue, match="rebuild=True"):
        bookings.put("b", booking("A2"))

    bookings.create_index(SEAT, unique=True, rebuild=True)
    bookings.put("b", booking("A2"))
    assert ([PAIRED in index for index in catalog(db)], entries(db)) == ([True], 3)


@dataclass
class Seat:
    row: str
    number: int


@dataclass
class Ticket:
    seat: Seat | None
    seats: list[Seat]


def test_only_an_index_that_may_pair_is_closed_to_clients_of_1_0(db):
    tickets = db.documents("", Ticket)
    for index in (SEAT, ("seat.row", "seat.number"), ("seat.row", "seats.number")):
        tickets.create_index(index)
    assert [PAIRED in index for index in catalog(db)] == [True, False, False]


# --- many entries -----------------------------------------------------------------------------------------------------


@pytest.mark.detects("documents-stay-deletable")
def test_the_entries_of_all_indexes_count_in_a_backfill_and_in_a_put(db, bookings, monkeypatch):
    monkeypatch.setattr(document_entries, "ENTRIES_MAX", 10)
    large = {"rows": [*range(5)], "tags": [*range(6)]}
    bookings.put_many({"a": {"tags": [1]}, "large": large})
    bookings.create_index("rows")
    with pytest.raises(errors.TransactionTooLarge, match=r"^'large' would have more than 10 .* for 'tags'"):
        bookings.create_index("tags")
    assert ([index["field"] for index in catalog(db)], entries(db)) == (["rows"], 6)

    assert bookings.delete("large")
    bookings.create_index("tags")
    with pytest.raises(errors.TransactionTooLarge) as refusal:
        bookings.put("large", large)
    assert refusal.value.facts["key"] == b"large"


def test_a_stored_document_above_the_limit_may_change_but_not_grow(db, bookings, monkeypatch):
    bookings.create_index(SEAT)
    as_released(db)
    bookings.put("a", booking("A1", "B2", "C3", "D4"))
    monkeypatch.setattr(document_entries, "ENTRIES_MAX", 10)

    bookings.put("a", booking("A1", "B2", "C3", "E5"))
    with pytest.raises(errors.TransactionTooLarge, match="rebuild=True"):
        bookings.put("a", booking("A1", "B2", "C3", "D4", "E5"))
    bookings.create_index(SEAT, rebuild=True)
    assert entries(db) == 4


@pytest.mark.parametrize("strategy", ["optimistic", pytest.param("pessimistic", marks=pytest.mark.heavy)])
def test_the_largest_document_can_be_deleted(db, bookings, strategy):
    bookings.create_index("tags", unique=True)
    bookings.put("a", {"tags": [*range(document_entries.ENTRIES_MAX)]})
    with db.transaction(strategy=strategy) as tx:
        assert tx.documents("", dict).delete("a")
    assert entries(db) == 0


def test_a_stored_document_that_is_too_large_to_delete_says_what_to_do(db, bookings):
    bookings.create_index("tags")
    past_claims(db).put("doc/a", json.dumps({"tags": [*range(10_000)]}).encode())
    with pytest.raises(errors.TransactionTooLarge, match=r"entries of 'a'.*drop an index"):
        bookings.delete("a")
    bookings.drop_index("tags")
    assert bookings.delete("a")


def test_too_many_entries_are_refused_before_any_is_built(bookings, monkeypatch):
    bookings.create_index(("rows", "tags", "text"))
    monkeypatch.setattr(index_format, "blake2b", lambda *arguments, **options: pytest.fail("a long entry was built"))
    with pytest.raises(errors.TransactionTooLarge):
        bookings.put("a", {"rows": [*range(200)], "tags": [*range(200)], "text": "x" * 1_000})
