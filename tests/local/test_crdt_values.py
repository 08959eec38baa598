"""CRDTs on a real node, with and without a leader: every type, sync and async, and refused updates."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

import kvstore
from kvstore.client.sync.space import Space
from kvstore.core.errors import PreconditionFailed, ValueTooLarge, WrongMode, WrongType

KEYSPACES = ("default", "merging", "leading")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[kvstore.Client]:
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        db.create_keyspace("merging", mode="leaderless", conflicts="crdt", value_bytes_max=10_000)
        db.create_keyspace("leading", mode="multileader", conflicts="crdt", value_bytes_max=10_000)
        db.create_keyspace("counters", mode="leaderless", conflicts="crdt:counter")
        db.create_keyspace("plain", mode="leaderless")
        yield db


@pytest.fixture(params=KEYSPACES)
def db(node: kvstore.Client, request: pytest.FixtureRequest) -> Space[bytes]:
    return node.keyspace(request.param).space(f"{request.node.name}:")


def test_counters(db: Space[bytes]) -> None:
    visits = db.counter("visits")
    assert visits.value() == 0 and db.get("visits") is None
    visits.add(3)
    visits.add()
    visits.add(-1)
    assert visits.value() == 3 and db.get("visits") == b"3" and db.exists("visits")
    assert repr(visits) == "<Counter 'visits'>"


def test_a_counter_stays_within_bounds_in_leader_mode(node: kvstore.Client) -> None:
    tickets = node.counter("tickets")
    tickets.add(2, at_most=2)
    for _ in range(2):
        tickets.add(-1, at_least=0)
    with pytest.raises(PreconditionFailed, match="would leave the range from 0 to"):
        tickets.add(-1, at_least=0)
    with pytest.raises(PreconditionFailed):
        node.counter("none").add(-1, at_least=0)
    assert tickets.value() == 0 and not node.exists("none")
    with pytest.raises(WrongMode, match="counter with bounds needs"):
        node.keyspace("merging").counter("tickets").add(-1, at_least=0)


def test_sets(db: Space[bytes]) -> None:
    cart = db.set("cart")
    cart.add("milk", "tea", 7)
    assert cart.remove("tea") and not cart.remove("tea")
    assert cart.value() == {"milk", 7}
    assert db.space(codec=kvstore.codecs.json).get("cart") == [7, "milk"]
    assert cart.remove("milk", 7) and cart.value() == frozenset() and not db.exists("cart")
    assert not db.delete("cart")


def test_registers_flags_and_extremes(db: Space[bytes]) -> None:
    name, names, dark = db.register("name"), db.multi_register("names"), db.flag("dark")
    assert (name.value(), names.value(), dark.value()) == (None, [], False)
    for register in (name, names):
        register.assign("Ada")
        register.assign("Eve")
    assert (name.value(), names.value()) == ("Eve", ["Eve"])
    assert not dark.disable()
    dark.enable()
    assert dark.value() and dark.disable() and not dark.value()
    for number in (3, 9, 5.5):
        db.maximum("high").assign(number)
        db.minimum("low").assign(number)
    assert (db.maximum("high").value(), db.minimum("low").value(), db.maximum("none").value()) == (9, 3, None)


def test_maps_of_all_types(db: Space[bytes]) -> None:
    user = db.map("user")
    user["tags"].add("admin", "staff")
    user["tags"].remove("staff")
    user.counter("visits").add(2)
    user["address"].register("city").assign("London")
    assert user.value() == {"tags": {"admin"}, "visits": 2, "address": {"city": "London"}}
    assert user["address"].register("city").value() == "London" and user["tags"].value() == {"admin"}
    assert user.map("address").value() == {"city": "London"}
    assert user.remove("visits", "nothing") and not user.remove("visits")
    assert db.get("user") == b'{"address":{"city":"London"},"tags":["admin"]}'
    assert list(db.scan()) == [(b"user", db.get("user"))]
    assert db.delete("user") and user.value() == {}


def test_the_asynchronous_client(tmp_path: Any) -> None:
    async def scenario() -> None:
        async with await kvstore.open_async(tmp_path / "node") as db:
            await asyncio.gather(*(db.counter("n").add(i) for i in range(100)))
            assert await db.counter("n").value() == 4950
            await db.map("m")["tags"].add("x")
            assert await db.map("m").value() == {"tags": {"x"}}

    asyncio.run(scenario())


def test_another_type_is_refused(db: Space[bytes]) -> None:
    db.counter("n").add(1)
    for wrong in (lambda: db.set("n").add("x"), lambda: db.set("n").value(), lambda: db.map("n")["a"].add("x")):
        with pytest.raises(WrongType, match="holds a counter"):
            wrong()
    assert db.counter("n").value() == 1


def test_a_value_that_would_be_too_large_is_refused(node: kvstore.Client) -> None:
    db = node.keyspace("merging")
    db.set("large").add("x" * 9_000)
    with pytest.raises(ValueTooLarge, match="value_bytes_max"):
        db.set("large").add("y" * 2_000)
    with pytest.raises(ValueTooLarge, match="an element has"):
        db.set("large").add("y" * 70_000)
    assert db.set("large").remove("x" * 9_000)


def test_plain_values_and_crdts_do_not_mix(node: kvstore.Client) -> None:
    node.put("plain", b"7")
    for wrong in (lambda: node.counter("plain").add(1), lambda: node.counter("plain").value()):
        with pytest.raises(WrongType, match="holds a plain value"):
            wrong()
    with pytest.raises(WrongType, match="holds CRDTs"):
        node.keyspace("merging").put("k", b"7")
    with pytest.raises(WrongType, match="create one with conflicts=crdt"):
        node.keyspace("plain").counter("k").add(1)
    with pytest.raises(WrongType, match="holds no set"):
        node.keyspace("counters").set("k").add("x")
    node.keyspace("counters").counter("k").add(1)
    node.counter("overwritten").add(5)
    node.put("overwritten", b"plain again")
    assert node.get("overwritten") == b"plain again"


def test_crdts_survive_reopening_the_node(tmp_path: Any) -> None:
    for opened in range(3):
        with kvstore.open(tmp_path / "node") as db:
            if not opened:
                db.create_keyspace("merging", mode="leaderless", conflicts="crdt")
                db.create_keyspace("leading", mode="multileader", conflicts="crdt")
            for space in (db, db.keyspace("merging"), db.keyspace("leading")):
                space.counter("opened").add()
                space.set("seen").add(opened)
                assert (space.counter("opened").value(), space.set("seen").value()) == (
                    opened + 1,
                    {*range(opened + 1)},
                )


def test_a_stored_form_that_is_put_back_restores_the_value(node: kvstore.Client, db: Space[bytes]) -> None:
    db.map("user")["tags"].add("admin", "staff")
    db.map("user").counter("visits").add(5)
    stored = db.space(codec=kvstore.codecs.stored).get("user")
    assert stored is not None and stored != db.get("user")
    db.map("user")["tags"].remove("staff")
    for keyspace in KEYSPACES:
        restored = node.keyspace(keyspace).space("restored:" + str(db))
        restored.put("user", stored)
        user = restored.map("user")
        user.counter("visits").add(1)
        assert user["tags"].remove("admin")
        assert user.value() == {"tags": {"staff"}, "visits": 6}
    node.keyspace("merging").put("expiring user", stored, ttl=500)
    assert node.keyspace("merging").read("expiring user").expires is not None
    with pytest.raises(WrongType):
        node.keyspace("counters").put("user", stored)


def test_a_stored_form_that_is_put_back_merges_with_the_current_value(node: kvstore.Client) -> None:
    db = node.keyspace("merging")
    db.set("basket").add("milk", "tea")
    stored = db.space(codec=kvstore.codecs.stored).get("basket")
    assert stored is not None
    db.set("basket").remove("tea")
    db.set("basket").add("salt")
    for _ in range(2):
        db.put("basket", stored)
    assert db.set("basket").value() == {"milk", "salt"}, "what was removed since then stays so"
