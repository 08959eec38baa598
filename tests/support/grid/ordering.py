"""Scenarios of the conformance grid that depend on one order of the writes. Each begins with the call that it is about,
so that the grid sees the refusal of that call.
"""

import asyncio
from dataclasses import dataclass, replace

import pytest

from kvstore import codecs, edits, errors
from kvstore.core.limits import VALUE_BYTES_MAX
from kvstore.layers.documents.json_documents import JsonDocuments
from tests.support.cli.real_client import command_line_on
from tests.support.grid import remedies
from tests.support.grid.cell import KEYSPACE
from tests.support.grid.features import (
    LEADER,
    NEEDS_LEADER,
    NEEDS_TRANSACTIONS,
    NO_LEADER,
    Feature,
    Kind,
    Refusal,
    kinds_with,
)
from tests.support.grid.values import CRDTS

WITH_CRDTS = kinds_with("crdt")
CONDITIONS = Feature("Conditional writes (`if_absent`, `if_version`)", NEEDS_TRANSACTIONS)
TRANSACTIONS = Feature("Transactions", NEEDS_TRANSACTIONS)
TRANSACTION_SCANS = Feature("Scans in transactions", (NEEDS_LEADER,))
LOCKS = Feature("Locks, leases and elections", (NEEDS_LEADER,))
EDITS = Feature(
    "Atomic edits",
    (
        Refusal(WITH_CRDTS, r"set\(key\).add", remedy=remedies.update_a_crdt, elsewhere=LEADER),
        Refusal(NO_LEADER, r"update\(key, function\)", remedy=remedies.update_with_a_function, elsewhere=LEADER),
    ),
)
CONTAINERS = Feature("Hashes and sets of Redis", (NEEDS_LEADER,))
INCREMENTS = Feature(
    "Increments", (Refusal(NO_LEADER - WITH_CRDTS, "conflicts=crdt", elsewhere=Kind("leaderless", "crdt")),)
)
EXPIRY_CHANGES = Feature("Changing an expiry")
EXPIRING_COUNTERS = Feature("Counters with a `ttl`", CRDTS.refusals)
BOUNDED_COUNTERS = Feature("Counters with bounds", (NEEDS_LEADER,))
WITHOUT_CRDTS = Refusal(WITH_CRDTS, "siblings, lww or a merge function", elsewhere=Kind("multileader", "siblings"))
DOCUMENTS = Feature("Documents with indexes", (WITHOUT_CRDTS,))
UNIQUE_INDEXES = Feature(
    "Unique indexes, and claims of collections", (replace(WITHOUT_CRDTS, elsewhere=LEADER), NEEDS_LEADER)
)
JSON_DOCUMENTS = Feature("[Documents over HTTP and gRPC](../guides/documents.md#other-languages)", (WITHOUT_CRDTS,))
DOCUMENT_COMMANDS = Feature("Documents on the command line (`kvstore documents`)", (WITHOUT_CRDTS,))
PARAMETERS = Feature("Parameter server", (NEEDS_LEADER,))
RANGE_DELETES = Feature("Deleting a range")
ATOMIC_RANGE_DELETES = Feature(
    "Deleting a range atomically",
    (Refusal(NO_LEADER, "leave atomic out", remedy=remedies.leave_atomic_out, elsewhere=LEADER),),
)
HISTORY = Feature("History and `as_of`", (Refusal(NO_LEADER, "read the key", remedy=remedies.read_the_key),))


@CONDITIONS.scenario()
def one_of_two_clients_gets_a_name(cell):
    async def claim(space, number):
        try:
            return await space.put("name", number, if_absent=True)
        except errors.PreconditionFailed:
            return None

    assert cell.race(claim).count(None) == 1


@CONDITIONS.scenario()
def an_outdated_version_deletes_nothing(cell):
    first = cell.add(cell.here, "a", 1)
    cell.store(cell.here, "a", 2)
    with pytest.raises(errors.PreconditionFailed):
        cell.here.delete("a", if_version=first)


@TRANSACTIONS.scenario("transaction")
def a_transaction_commits_while_a_node_is_down(cell):
    cell.cluster.kill("n3")
    with cell.here.transaction() as tx:
        tx.put("a", 1)
        tx.put("b", 2)
    assert dict(cell.there.scan()) == {b"a": 1, b"b": 2}


@TRANSACTIONS.scenario("run_transaction", "transactional")
def concurrent_transactions_lose_no_update(cell):
    async def increment(tx):
        await tx.put("count", await tx.get("count", 0) + 1)

    async def count(space, number):
        for _ in range(5):
            await (space.run_transaction(increment) if number else space.transactional(increment)())

    cell.race(count)
    assert cell.here.get("count") == 10


@TRANSACTIONS.scenario()
def a_transaction_writes_the_largest_value(cell):
    value = "x" * (VALUE_BYTES_MAX - 2)
    with cell.here.transaction() as tx:
        tx.put("a", value)
    assert cell.there.get("a") == value


@TRANSACTION_SCANS.scenario()
def a_scan_includes_the_writes_of_its_transaction(cell):
    with cell.here.transaction() as tx:
        tx.put("a", 1)
        assert dict(tx.scan()) == {b"a": 1}


@LOCKS.scenario("lock")
def a_lock_has_one_holder(cell):
    holders = []

    async def hold(space, number):
        async with space.lock("report", ttl=10):
            holders.append(number)
            await asyncio.sleep(0.2)
            holders.append(number)

    cell.race(hold)
    assert holders in ([0, 0, 1, 1], [1, 1, 0, 0])


@LOCKS.scenario("lease")
def a_lease_keeps_its_keys_until_it_ends(cell):
    with cell.here.lease(ttl=2) as lease:
        lease.put("api", 80)
        assert not lease.wait_lost(2.5)
        assert cell.there.get("api") == 80
    assert not cell.there.exists("api")


@LOCKS.scenario("election")
def an_election_has_one_leader(cell):
    with cell.here.election("boss") as first, cell.there.election("boss") as second:
        token = first.campaign(1)
        with pytest.raises(errors.LockHeld):
            second.campaign(2, timeout=0)
        first.resign()
        assert second.campaign(2) > token
        assert first.leader().value == 2


@EDITS.scenario("append", "swap", "pop", "edit")
def edits_follow_each_other(cell):
    assert sorted(cell.race(lambda space, number: space.append("a", b"1"))) == [1, 2]
    assert sorted(cell.race(lambda space, number: space.increment("a"))) == [12, 13]
    assert cell.here.swap("a", 5) == 13
    assert cell.here.edit("a", edits.Assign(b"6", if_present=True)).changed
    assert cell.there.pop("a") == 6


@CONTAINERS.scenario("hash", "members", "read_stored")
def hashes_and_sets_take_concurrent_members(cell):
    assert cell.here.hash("hash").value() == {}
    cell.race(lambda space, number: space.hash("hash").update({str(number): "x"}))
    cell.race(lambda space, number: space.members("set").add(str(number)))
    assert cell.here.hash("hash").value().keys() == cell.here.members("set").value() == {b"0", b"1"}
    assert cell.here.read_stored("set") == cell.there.read_stored("set") != cell.here.read_stored("other")


@INCREMENTS.scenario("increment")
def a_rate_limit_counts_all_requests_and_begins_again(cell):
    cell.race(lambda space, number: space.increment("hits", ttl=1))
    cell.settle()
    assert cell.here.increment("hits", ttl=60) == 3
    cell.cluster.sleep(1)
    assert cell.there.increment("hits") == 1


@EXPIRY_CHANGES.scenario("expire", "persist")
def an_expiry_is_set_and_removed(cell):
    cell.add_bulk({"a": 1, "b": 2})
    assert cell.here.expire("a", 1) and cell.here.expire("b", 1)
    cell.settle()
    assert cell.there.persist("b")
    cell.cluster.sleep(2)
    assert dict(cell.here.scan()) == {b"b": 2}


@BOUNDED_COUNTERS.scenario()
def a_counter_stays_within_its_bounds(cell):
    cell.here.counter("stock").add(1, at_least=0)
    with pytest.raises(errors.PreconditionFailed):
        cell.there.counter("stock").add(-2, at_least=0)


@EXPIRING_COUNTERS.scenario()
def a_counter_expires(cell):
    assert cell.here.counter("hits", ttl=1).increment() == 1
    cell.cluster.sleep(3)
    assert cell.here.counter("hits").value() == 0


@dataclass
class Customer:
    city: str


@DOCUMENTS.scenario("documents")
def a_document_is_found_by_its_field(cell):
    customers = cell.here.documents("customers/", Customer)
    customers.create_index("city")
    customers.put("ada", Customer("London"))
    assert customers.find(city="London") == {b"ada": Customer("London")}


@UNIQUE_INDEXES.scenario("claims", "claim_of")
def a_unique_index_refuses_a_second_holder(cell):
    customers = cell.here.documents("customers/", Customer)
    customers.create_index("city", unique=True)
    customers.put("ada", Customer("London"))
    with pytest.raises(errors.DuplicateValue):
        customers.put("bob", Customer("London"))
    assert cell.there.claim_of("customers/doc/ada") in cell.there.claims()


@JSON_DOCUMENTS.scenario()
def a_document_of_json_text_is_found_by_its_field(cell):
    """A simulated node has no gateways, so this runs the collection that they serve."""
    customers = JsonDocuments(cell.async_space(cell.home).space("customers/", codec=codecs.raw))
    cell.together(customers.create_index("city"))
    cell.together(customers.put("ada", b'{"city": "London"}'))
    assert cell.here.documents("customers/", Customer).find(city="London") == {b"ada": Customer("London")}


@DOCUMENT_COMMANDS.scenario()
def a_command_puts_and_finds_a_document(cell):
    line = command_line_on(cell.client)
    put = line("-k", KEYSPACE, "documents", "put", "customers/", "ada", '{"city": "London"}')
    if put.code == errors.WrongMode.exit_code:
        raise errors.WrongMode(put.err)
    assert line("-k", KEYSPACE, "documents", "find", "customers/").text == 'ada\t{"city": "London"}\n'


@PARAMETERS.scenario("parameters")
def a_worker_adds_to_an_array(cell):
    numpy = pytest.importorskip("numpy")
    weights = cell.here.parameters("weights", shape=(2,), workers=1)
    weights.worker(0).push(numpy.array([1.0, 2.0]))
    assert weights.pull().tolist() == [1.0, 2.0]


@RANGE_DELETES.scenario("delete_range")
def a_range_is_deleted(cell):
    cell.add_bulk({"old:1": 1, "old:2": 2, "other": 3})
    assert cell.here.delete_range("old:") == 2
    cell.settle()
    assert dict(cell.there.scan()) == {b"other": 3}


@ATOMIC_RANGE_DELETES.scenario()
def a_range_is_deleted_in_one_transaction(cell):
    cell.add_bulk({"old:1": 1, "old:2": 2, "other": 3})
    assert cell.here.delete_range("old:", atomic=True) == 2
    assert dict(cell.there.scan()) == {b"other": 3}


@HISTORY.scenario("history")
def the_history_has_old_values(cell):
    for value in (1, 2):
        cell.store(cell.here, "a", value)
    assert [record.value for record in cell.here.history("a")] == [2, 1]


@HISTORY.scenario()
def a_snapshot_has_old_values(cell):
    cell.store(cell.here, "a", 1)
    cell.cluster.sleep(2)
    cell.store(cell.here, "a", 2)
    assert dict(cell.here.scan(as_of="1s")) == {b"a": 1}
