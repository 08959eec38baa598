"""Each function follows the advice of a refusal in the keyspace that has refused, and checks that it has helped."""

import pytest

from kvstore import errors
from tests.support.grid.cell import DEVICE, KEYSPACE


def update_a_crdt(cell):
    cell.here.counter("visits").add(1)
    cell.here.set("tags").add("new")
    assert cell.here.increment("visits") == 2
    assert cell.here.get("tags") == ["new"]


def update_a_crdt_and_expire_it(cell):
    cell.here.set("short").add("tea")
    assert cell.here.expire("short", 1)
    cell.cluster.sleep(2)
    assert not cell.there.exists("short")


def update_with_a_function(cell):
    cell.here.put("log", [1])
    cell.here.update("log", lambda entries: [*entries, 2])
    assert cell.here.get("log") == [1, 2]


def enable_transactions(cell):
    cell.admin.alter_keyspace(KEYSPACE, transactions=True)
    cell.settle()
    cell.here.put("claim", 1, if_absent=True)
    with pytest.raises(errors.PreconditionFailed):
        cell.there.put("claim", 2, if_absent=True)
    leave_the_level_out(cell)


def ask_for_the_level_causal(cell):
    with cell.here.transaction(level="causal") as tx:
        cell.add(tx, "claim", 1)
    assert cell.here.get("claim") == 1
    if cell.kind.policy != "crdt":
        with pytest.raises(errors.PreconditionFailed):
            cell.here.put("claim", 2, if_absent=True, level="causal")


def leave_the_level_out(cell):
    with cell.here.transaction() as tx:
        tx.put("order", 1)
    assert cell.there.get("order") == 1


def compare_in_a_causal_transaction(cell):
    cell.here.register("state").assign("open")
    with cell.here.transaction(level="causal") as tx:
        if tx.register("state").value() == "open":
            tx.register("state").assign("closed")
    assert cell.here.get("state") == "closed"


def use_if_version(cell):
    cell.store(cell.here, "cart", 1)
    record = cell.here.read("cart")
    cell.here.put("cart", 2, if_version=record)
    assert cell.there.get("cart") == 2


def leave_atomic_out(cell):
    cell.add_bulk({"gone:1": 1, "gone:2": 2})
    assert cell.here.delete_range("gone:") == 2
    assert not list(cell.here.scan("gone:"))


def read_the_key(cell):
    cell.store(cell.here, "present", 1)
    assert cell.here.read("present").value == 1


def read_the_history(cell):
    cell.store(cell.here, "past", 1)
    cell.here.delete("past")
    assert [record.exists for record in cell.here.history("past")] == [False, True]


def watch_without_expirations(cell):
    with cell.here.watch() as events:
        cell.add(cell.here, "watched", 1)
        assert next(events).key == b"watched"


def forget_the_offline_leader(cell):
    cell.settle()
    rows = dict(cell.here.scan())
    cell.admin.forget_leader(DEVICE)
    assert cell.admin.alter_keyspace(KEYSPACE, partitions=4).partitions == 4
    assert dict(cell.there.scan()) == rows != {}
