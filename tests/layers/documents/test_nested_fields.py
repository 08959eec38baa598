"""Indexes on paths such as `owner.email`."""

import msgspec
import pytest

from kvstore import codecs, errors
from kvstore.testing import SimCluster


class Person(msgspec.Struct, rename="camel"):
    mail_address: str


class Car(msgspec.Struct, rename="camel"):
    first_owner: Person | None = None
    drivers: list[Person] = []


@pytest.fixture
def db():
    with SimCluster(nodes=1, partitions=2) as cluster:
        yield cluster.client()


@pytest.mark.parametrize("document", [{"a": {"b": 1}}, {"a": [{"b": 2}, 3, {"b": [1, 1]}]}, {"a.b": 1}])
def test_a_unique_path_finds_refuses_and_frees_its_values(db, document):
    documents = db.documents("d/", dict)
    documents.put("first", document)
    documents.put("scalar", {"a": 1})
    documents.create_index("a.b", unique=True)
    assert documents.find(**{"a.b": 1}) == {b"first": document}
    with pytest.raises(errors.DuplicateValue):
        documents.put("second", {"a": {"b": 1}})
    documents.delete("first")
    assert [key for _, key in db.scan("d/index/")] == [b"scalar"]
    documents.put("second", {"a": {"b": 1}})


def test_paths_of_a_type_are_checked_and_use_its_stored_names(db):
    cars = db.documents("d/", Car)
    cars.put("1", Car(Person("ada")))
    cars.put("2", Car(None, [Person("eve"), Person("ada")]))
    for path, key in (("first_owner.mail_address", b"1"), ("drivers.mail_address", b"2")):
        cars.create_index(path)
        assert list(cars.find(**{path: "ada"})) == [key]
    for wrong in ("drivers.mail", "drivers.", "drivers.mail_address.host"):
        with pytest.raises(errors.InvalidRequest, match="not the name of a field"):
            cars.create_index(wrong)


def test_the_empty_index_of_a_released_client_is_filled(db):
    documents = db.documents("d/", dict)
    documents.put("1", {"a": {"b": 1}})
    index = {"field": "a.b", "default": [], "unique": True, "id": "0" * 16, "ready": True}
    db.put("d/indexes", codecs.json.encode({"a.b": index}))
    assert list(documents.find(**{"a.b": 1})) == [b"1"]
    documents.create_index("a.b", unique=True)
    assert list(documents.find(**{"a.b": 1})) == [b"1"]


@pytest.mark.parametrize("engine", [{"number": 1}, [{"number": 1}], [[1]]], ids=str)
def test_a_unique_index_refuses_what_it_cannot_compare(db, engine):
    documents = db.documents("d/", dict)
    documents.create_index("engine", unique=True)
    with pytest.raises(errors.InvalidRequest, match=r"drop that index, and index a path such as engine\.NAME"):
        documents.put("1", {"engine": engine})
    assert documents.get("1") is None

    documents.drop_index("engine")
    documents.put("1", {"engine": engine})
    with pytest.raises(errors.InvalidRequest, match="cannot compare"):
        documents.create_index("engine", unique=True)
    assert documents.delete("1")


def test_another_index_finds_the_single_values_beside_objects(db, caplog):
    documents = db.documents("d/", dict)
    documents.create_index("engine")
    documents.put("1", {"engine": {"number": 1}})
    documents.put("2", {"engine": ["none", {"number": 2}]})

    assert list(documents.find(engine="none")) == [b"2"]
    with pytest.raises(errors.InvalidRequest, match="not lists or objects"):
        documents.find(engine={"number": 1})
    assert not caplog.messages
