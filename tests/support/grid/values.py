"""Scenarios of the conformance grid that read and write values."""

import asyncio

import pytest

from kvstore import errors
from kvstore.core.limits import VALUE_BYTES_MAX
from tests.support.grid import remedies
from tests.support.grid.cell import bulk_rows, keys_of
from tests.support.grid.features import Feature, Kind, Refusal, kinds_with

READS = Feature("Reads and scans")
CRDTS = Feature(
    "CRDTs",
    (
        Refusal(
            kinds_with("siblings", "transactions", "lww", "merge"),
            "conflicts=crdt",
            errors.WrongType,
            elsewhere=Kind("leaderless", "crdt"),
        ),
    ),
)
NEEDS_PLAIN_VALUES = Refusal(
    kinds_with("crdt"), r"counter\(key\)\.add", errors.WrongType, remedy=remedies.update_a_crdt
)
PUTS = Feature("Puts", (NEEDS_PLAIN_VALUES,))
DELETES = Feature("Deletes")
BATCHES = Feature("Batches, also atomic ones", (NEEDS_PLAIN_VALUES,))
EXPIRY = Feature(
    "Puts with a `ttl`",
    (Refusal(kinds_with("crdt"), "expire", errors.WrongType, remedy=remedies.update_a_crdt_and_expire_it),),
)
SESSIONS = Feature("Sessions")


@READS.scenario("get", "read", "exists", "get_many", "read_many", "scan", "scan_records", "mapping")
def all_reads_agree(cell):
    rows = {b"key:%d" % number: number for number in range(8)}
    cell.add_bulk(rows)
    cell.settle()
    for space in (cell.here, cell.there):
        assert space.get("key:3") == space.read("key:3").value == 3
        assert space.exists("key:3") and not space.exists("other")
        assert space.get_many([*rows, b"other"]) == rows
        assert {key: record.value for key, record in space.read_many(rows).items()} == rows
        assert list(space.scan("key:")) == list(rows.items())
        assert [record.value for record in space.scan_records(start="key:2", limit=3)] == [2, 3, 4]
        assert dict(space.mapping()) == rows


@READS.scenario("to_arrow")
def a_table_has_all_keys(cell):
    pyarrow = pytest.importorskip("pyarrow")
    cell.add_bulk({"a": 1, "b": 2})
    rows = pyarrow.table(cell.here.to_arrow()).sort_by("key").to_pydict()
    assert rows == {"key": [b"a", b"b"], "value": [1, 2]}


@READS.scenario()
def a_client_reads_its_writes_across_a_rolling_restart(cell):
    cell.add(cell.here, "count", 0)

    def count():
        for _ in range(3):
            cell.store(cell.here, "count", cell.here.get("count") + 1)

    for _ in cell.restart_each_node():
        count()
    count()
    assert cell.here.get("count") == 12
    cell.until(lambda: cell.there.get("count") == 12)


@READS.scenario()
def a_node_that_was_down_catches_up_with_20_mb(cell):
    rows = bulk_rows()
    cell.cluster.kill("n3")
    cell.add_bulk(rows)
    assert cell.here.get_many(rows) == rows
    cell.cluster.start("n3")
    cell.cluster.sleep(3)
    cell.cluster.kill("n1")
    assert dict(cell.together(scan_all(cell.async_space("n3")))[0]) == rows


async def scan_all(space):
    return [pair async for pair in space.scan()]


@PUTS.scenario("put", "put_many", "update")
def puts_reach_the_other_client(cell):
    cell.here.put("a", 1)
    cell.here.put_many({"b": 2, "c": 3})
    assert cell.here.update("c", lambda number: number - 1) == 2
    cell.settle()
    assert dict(cell.there.scan()) == {b"a": 1, b"b": 2, b"c": 2}


@PUTS.scenario("write", "outcome")
def the_outcome_of_a_write_outlasts_a_rolling_restart(cell):
    written = cell.here.write("a", 1)
    list(cell.restart_each_node())
    assert cell.here.outcome(written).written


@PUTS.scenario("write_arrow")
def a_table_replaces_values(cell):
    pyarrow = pytest.importorskip("pyarrow")
    for age in (2, 1):
        assert cell.here.write_arrow(pyarrow.table({"key": ["ada"], "age": [age]})) == 1
    assert cell.here.get("ada") == {"age": 1}


@PUTS.scenario()
def concurrent_puts_converge(cell):
    cell.race(lambda space, number: space.put("cart", [number]))
    cell.settle()
    found = values_of(cell.here.read("cart"))
    assert found == values_of(cell.there.read("cart"))
    by_policy = {"siblings": [[[0], [1]]], "transactions": [[[0], [1]]], "merge": [[[0, 1]]]}
    allowed = by_policy.get(cell.kind.policy, [[[0]], [[1]]])
    assert found in allowed


def values_of(record):
    return sorted(sibling.value for sibling in record.siblings) or [record.value]


@PUTS.scenario()
def the_largest_value_is_replicated_and_watched(cell):
    changes = cell.follow("n2")
    value = "x" * (VALUE_BYTES_MAX - len('""'))
    cell.here.put("large", value)
    with pytest.raises(errors.ValueTooLarge):
        cell.here.put("larger", value + "x")
    cell.until(lambda: changes)
    assert {changes[0].value, cell.there.get("large")} == {value}


@DELETES.scenario("delete", "erase")
def a_node_that_was_down_revives_no_key(cell):
    cell.add_bulk({"a": 1, "b": 2, "c": 3})
    cell.settle()
    cell.cluster.kill("n2")
    assert cell.here.delete("a")
    assert cell.here.erase("b").found
    assert not cell.here.delete("a")
    cell.cluster.start("n2")
    cell.cluster.sleep(2)
    assert dict(cell.here.scan()) == dict(cell.there.scan()) == {b"c": 3}


@CRDTS.scenario("counter", "set", "map", "register", "multi_register", "flag", "maximum", "minimum")
def concurrent_updates_merge(cell):
    async def update(space, number):
        await space.counter("counter").add(number + 1)
        await space.set("set").add(number)
        await space.map("map").counter("visits").add()
        await space.register("register").assign("same")
        await space.multi_register("multi").assign("same")
        await space.flag("flag").enable()
        await space.maximum("maximum").assign(number)
        await space.minimum("minimum").assign(number)

    cell.race(update)
    list(cell.restart_each_node())
    for space in (cell.here, cell.there):
        assert space.counter("counter").value() == 3
        assert space.set("set").value() == {0, 1}
        assert space.map("map").value() == {"visits": 2}
        assert space.register("register").value() == "same"
        assert set(space.multi_register("multi").value()) == {"same"}
        assert space.flag("flag").value()
        assert space.maximum("maximum").value() == 1
        assert space.minimum("minimum").value() == 0


@BATCHES.scenario("batch")
def a_batch_puts_and_deletes(cell):
    for atomic in (False, True):
        with cell.here.batch(atomic=atomic) as batch:
            batch.put("{ada}:old", 1)
        with cell.here.batch(atomic=atomic) as batch:
            batch.put(f"{{ada}}:{atomic}", 2)
            batch.delete("{ada}:old")
    cell.settle()
    assert dict(cell.there.scan()) == {b"{ada}:False": 2, b"{ada}:True": 2}


@BATCHES.scenario()
def simultaneous_atomic_batches_do_not_mix(cell):
    pairs = [(f"{{{number}}}:a", f"{{{number}}}:b") for number in range(20)]

    async def write(space, number):
        for pair in pairs:
            await asyncio.sleep(0.05 - cell.cluster.now % 0.05)
            async with space.batch(atomic=True) as batch:
                for key in reversed(pair) if number else pair:
                    batch.put(key, [number])

    cell.race(write)
    cell.settle()
    for first, second in pairs:
        assert values_of(cell.here.read(first)) == values_of(cell.there.read(second))


@BATCHES.scenario()
def an_atomic_batch_of_16_mb_is_watched(cell):
    changes = cell.follow("n2")
    keys = {b"{ada}:%d" % number for number in range(16)}
    with cell.here.batch(atomic=True) as batch:
        for key in sorted(keys):
            batch.put(key, "x" * 1_000_000)
    cell.until(lambda: keys_of(changes) == keys)


@EXPIRY.scenario()
def values_expire_while_a_node_is_down(cell):
    cell.here.put("short", 1, ttl=2)
    cell.here.put_many({"long": 2}, ttl="1h")
    cell.settle()
    assert cell.there.get("short") == 1
    cell.cluster.kill("n2")
    cell.cluster.sleep(3)
    assert dict(cell.here.scan()) == {b"long": 2}
    cell.cluster.start("n2")
    assert dict(cell.there.scan()) == {b"long": 2}


@SESSIONS.scenario("session")
def a_session_reads_its_writes_after_its_node_has_stopped(cell):
    with cell.here.session() as session:
        cell.add(session, "a", 1)
        cell.cluster.stop("n1")
        assert session.get("a") == 1
        cell.store(session, "a", 2)
        token = session.token
    cell.cluster.start("n1")
    with cell.here.session(token) as session:
        assert dict(session.scan()) == {b"a": 2}
        assert session.get("a") == 2
