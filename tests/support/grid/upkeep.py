"""Scenarios of the conformance grid that resolve conflicts, inspect replicas, and copy or split a keyspace."""

from kvstore.core.errors import InvalidRequest
from tests.support.grid import remedies
from tests.support.grid.cell import KEYSPACE, bulk_rows, keys_of, space_of
from tests.support.grid.features import Feature, Refusal, kinds_with
from tests.support.grid.values import NEEDS_PLAIN_VALUES, values_of

WITH_LEADER = kinds_with("leader")
CONTEXTS = Feature(
    "Replacing siblings (`context`)",
    (Refusal(WITH_LEADER, "use if_version", remedy=remedies.use_if_version), NEEDS_PLAIN_VALUES),
)
SIBLINGS = Feature(
    "[Listing the keys in conflict](../concepts/conflicts.md#find-the-keys-in-conflict) (`siblings_only`)"
)
LEDGER = Feature("Values that conflicts dropped")
TOMBSTONES = Feature("Explaining a tombstone", (Refusal(WITH_LEADER, "history", remedy=remedies.read_the_history),))
PLACES = Feature("Inspecting replicas")
BACKUPS = Feature("Backups")
SPLITS = Feature(
    "More partitions",
    (Refusal(kinds_with("offline"), "cluster forget", InvalidRequest, remedy=remedies.forget_the_offline_leader),),
)


@CONTEXTS.scenario("resolve")
def a_resolution_replaces_concurrent_values(cell):
    cell.race(lambda space, number: cell.add(space, "cart", number + 1))
    cell.settle()
    cell.here.resolve(cell.here.read("cart"), 0)
    cell.settle()
    assert values_of(cell.there.read("cart")) == [0]


@SIBLINGS.scenario()
def only_keys_that_keep_concurrent_values_are_listed(cell):
    cell.add_bulk({"a": 1, "z": 2})
    cell.race(lambda space, number: cell.add(space, "cart", number))
    cell.cluster.sleep(1)
    expected = [(b"cart", [0, 1])] if cell.kind.policy in {"siblings", "transactions"} else []

    async def search(space):
        return [record async for record in space.scan_records(siblings_only=True)]

    (awaited,) = cell.together(search(cell.async_space(cell.home)))
    for records in (awaited, cell.here.scan_records(siblings_only=True), cell.there.scan_records(siblings_only=True)):
        assert [(record.key, sorted(values_of(record))) for record in records] == expected
    assert [record.key for record in cell.here.scan_records()] == [b"a", b"cart", b"z"]


@LEDGER.scenario("conflicts")
def only_lww_drops_a_concurrent_value(cell):
    cell.race(lambda space, number: cell.add(space, "cart", number))
    cell.cluster.sleep(1)
    dropped = [lost.value for lost in cell.here.conflicts.list()]
    assert dropped == ([1 - cell.here.get("cart")] if cell.kind.policy == "lww" else [])


@TOMBSTONES.scenario("why_not_gc")
def a_tombstone_waits_for_the_node_that_is_down(cell):
    cell.add(cell.here, "a", 1)
    cell.settle()
    assert cell.here.why_not_gc("a").state == "alive"
    down = cell.there.where("a").replicas[-1].id
    cell.cluster.kill(down)
    cell.here.delete("a")
    cell.settle()
    answer = cell.there.why_not_gc("a")
    if cell.kind.mode == "leaderless" or cell.kind.policy == "lww":
        assert answer.state == "kept" and down in answer.objections
    else:
        assert answer.state == "absent", "causal delivery needs no tombstone"


@PLACES.scenario("where", "partitions", "replicas")
def each_replica_shows_its_copy(cell):
    cell.add(cell.here, "a", 1)
    cell.settle()
    assert len(cell.here.partitions()) == 2
    copies = {copy.node: list(copy.values) for copy in cell.here.replicas("a")}
    assert copies == {node.id: [1] for node in cell.here.where("a").replicas}


@BACKUPS.scenario("backup", "restore")
def a_backup_is_restored_while_a_node_is_down(cell):
    cell.add_bulk({"a": 1, "b": 2})
    cell.client.backup(cell.folder, keyspaces=[KEYSPACE])
    cell.here.delete("a")
    cell.settle()
    cell.cluster.kill("n3")
    cell.client.backup(cell.folder, keyspaces=[KEYSPACE], incremental=True)
    cell.admin.restore(cell.folder, rename="copy")
    assert dict(space_of(cell.admin, "copy").scan()) == {b"b": 2}


@BACKUPS.scenario()
def a_following_backup_copies_a_write_of_20_mb(cell):
    rows = bulk_rows()
    backup = cell.background(cell.cluster.async_client().backup(cell.folder, keyspaces=[KEYSPACE], follow=5))
    cell.cluster.sleep(1)
    cell.add_bulk(rows)
    cell.until(backup.done)
    cell.admin.restore(cell.folder, backup=backup.result().name, rename="copy")
    assert dict(space_of(cell.admin, "copy").scan()) == rows


@SPLITS.scenario()
def keys_and_watches_outlast_a_split(cell):
    rows = {b"key:%d" % number: number for number in range(20)}
    changes = cell.follow(cell.home)
    cell.add_bulk(rows)
    assert cell.admin.alter_keyspace(KEYSPACE, partitions=4).partitions == 4
    cell.add(cell.here, "later", 1)
    cell.until(lambda: keys_of(changes) == {*rows, b"later"})
    assert dict(cell.there.scan("key:")) == rows
