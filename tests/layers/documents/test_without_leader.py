"""Documents in keyspaces without a leader, whose replicas derive the indexes from their own rows."""

from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass, replace
from functools import partial
from random import Random
from uuid import uuid4

import pytest

from kvstore import codecs, errors
from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.core import format_levels
from kvstore.layers.documents.batches import BATCH_KEYS
from kvstore.layers.documents.layout import DocumentKey
from kvstore.node.causal import derived_indexes
from kvstore.replication import summaries
from kvstore.testing import SimCluster

MODES = ["leaderless", "multileader"]
UNION = "merge:json-union@1"
NEWEST_FIRST = ("status", "-created")


@dataclass
class Order:
    status: str = "open"
    created: int = 0
    tags: list[str] = field(default_factory=list)


@dataclass
class OldOrder:
    status: str


@pytest.fixture
def cluster():
    with SimCluster(seed=1, partitions=2) as cluster:
        yield cluster


def keyspace(cluster, mode="multileader", name="work", **settings):
    cluster.client().create_keyspace(name, **{"mode": mode, "partitions": 4} | settings)
    return cluster.client(near="n1").keyspace(name)


def orders_in(space):
    orders = space.documents("orders/", Order)
    orders.create_index(NEWEST_FIRST)
    return orders


def orders_at(cluster, node, **options):
    return cluster.client(near=node).keyspace("work").with_options(**options).documents("orders/", Order)


def add_sibling(space, key, order, **options):
    space.space("orders/doc/", codec=codecs.typed_json(Order)).put(key, order, **options)


def listed(orders, status="open", limit=3):
    page = orders.page({"status": status}, order_by="-created", limit=limit)
    keys = list(page)
    while page.cursor is not None:
        page = orders.page({"status": status}, order_by="-created", limit=limit, after=page.cursor)
        keys += page
    return [key.decode() for key in keys]


def scanned(space, status):
    newest = {}
    for record in space.space("orders/doc/", codec=codecs.typed_json(Order)).scan_records():
        if times := [each.value.created for each in record.siblings if each.value.status == status]:
            newest[record.key.decode()] = max(times)
    return sorted(newest, key=lambda key: (-newest[key], key))


@pytest.mark.parametrize("conflicts", ["siblings", "lww", UNION])
@pytest.mark.parametrize("mode", MODES)
def test_the_calls_give_the_results_and_cursors_of_leader_mode(cluster, mode, conflicts):
    def results_in(space):
        random = Random(0)
        orders = space.documents("orders/", Order)
        # The long values are cut in their entries.
        drawn = (
            Order(random.choice(["open", "done"]), random.randrange(9), ["x" * 500 + str(n % 7), "a"])
            for n in range(40)
        )
        orders.put_many({f"o{number}": order for number, order in enumerate(drawn)})
        for columns in (NEWEST_FIRST, "tags", "status"):
            orders.create_index(columns)

        yield orders.update("o1", lambda order: replace(order, created=20, tags=[]))
        yield orders.delete("o2"), orders.delete("o2"), orders.get("o2"), orders.get_many(["o3", "o2", "o1"])
        yield orders.expire("o4", 600), orders.read("o4").expires is None, orders.persist("o4"), orders.persist("o4")
        yield (
            orders.find(status="done", tags="a"),
            orders.count({"status": "open"}, order_by="-created", start=2, end=7),
        )
        for query in ({}, {"where": {"status": "open"}, "order_by": "-created"}, {"order_by": "tags", "start": "b"}):
            cursor = None
            while (page := orders.page(**query, after=cursor, limit=4)).cursor is not None:
                yield list(page.items()), (cursor := page.cursor), dict(page.conflicts)
            yield list(page.items())

        orders.drop_index("tags")
        with pytest.raises(errors.InvalidRequest, match="create_index"):
            orders.find(tags="a")
        yield orders.clear(), orders.find(status="open")

    assert list(results_in(keyspace(cluster, mode, conflicts=conflicts))) == list(results_in(cluster.client()))


@pytest.mark.detects("derived-indexes-list-all-siblings")
@pytest.mark.parametrize("mode", MODES)
def test_a_document_with_siblings_is_marked_and_found_by_each(cluster, mode):
    space = keyspace(cluster, mode)
    orders = orders_in(space)
    orders.put_many({"a": Order("open", 5), "b": Order("open", 3)})
    add_sibling(space, "a", Order("done", 5))
    add_sibling(space, "a", Order("open", 1))

    assert listed(orders, limit=1) == ["a", "b"] and orders.count({"status": "open"}) == 2
    done = orders.find(status="done")
    assert done == {b"a": Order("done", 5)} and len(done.conflicts[b"a"].siblings) == 3
    assert list(orders.page().conflicts) == [b"a"]
    for call in (orders.get, lambda key: orders.update(key, lambda order: order)):
        with pytest.raises(errors.ConflictError) as raised:
            call("a")
        assert raised.value.record.siblings[0].value == Order("open", 5)

    add_sibling(space, "a", Order("late", 9))
    orders.resolve(done.conflicts[b"a"], done[b"a"])
    assert listed(orders) == ["b"] and listed(orders, "late") == ["a"]

    orders.update("a", lambda order: replace(order, tags=["seen"]), resolver=lambda values: values[-1])
    assert orders.get("a") == Order("done", 5, ["seen"]) and not orders.page().conflicts


@pytest.mark.parametrize("mode", MODES)
def test_a_put_overwrites_a_conflict_only_on_request(cluster, mode):
    space = keyspace(cluster, mode)
    orders = orders_in(space)
    for key in "abc":
        orders.put(key, Order("open"))
        add_sibling(space, key, Order("open" if key == "c" else "done"))

    with pytest.raises(errors.ConflictError, match=r"nothing was written.*replace") as raised:
        orders.put("a", Order("late"))
    with pytest.raises(errors.ConflictError, match="the other keys were written") as some:
        orders.put_many(dict.fromkeys([*"abc", *map(str, range(BATCH_KEYS))], Order("late")))
    assert list(some.value.failed) == ["a", "b"] and list(orders.find(status="done").conflicts) == [b"a", b"b"]
    assert orders.count({"status": "late"}) == BATCH_KEYS + 1

    orders.resolve(raised.value.record, Order("seen"))
    orders.put("b", Order("unseen"), replace=True)
    assert orders.get_many(["a", "b"]) == {"a": Order("seen"), "b": Order("unseen")}

    add_sibling(space, "a", Order("done"))
    orders.put_many({"a": Order("last")}, replace=True)
    assert orders.get("a") == Order("last")
    with pytest.raises(errors.InvalidRequest, match="excludes a condition"):
        orders.put("a", Order(), replace=True, if_absent=True)


@pytest.mark.parametrize("mode", MODES)
def test_a_put_keeps_a_sibling_that_arrives_after_its_read(cluster, mode, monkeypatch):
    keyspace(cluster, mode)
    mine, other = (cluster.async_client(near="n1").keyspace("work") for _ in range(2))
    write = AsyncDataSpace._write_with_receipt

    async def after_another(*arguments):
        await other.put("orders/doc/a", b'{"status": "done"}')
        return await write(*arguments)

    monkeypatch.setattr(AsyncDataSpace, "_write_with_receipt", after_another)
    cluster.run(mine.documents("orders/", Order).put("a", Order("open")))
    assert [each.value.status for each in orders_at(cluster, "n1").read("a").siblings] == ["done", "open"]


@pytest.mark.parametrize("mode", MODES)
def test_the_concurrent_puts_of_one_client_are_no_conflict(cluster, mode):
    orders = orders_in(keyspace(cluster, mode))

    def write(status):
        for number in range(5):
            orders.put("a", Order(status, number))

    cluster.concurrently(*(partial(write, status) for status in "xyz"))
    assert orders.get("a").created == 4


def test_a_write_keeps_the_fields_that_its_type_lacks(cluster):
    space = keyspace(cluster)
    orders, old = orders_in(space), space.documents("orders/", OldOrder)
    orders.put("a", Order("open", 7))

    old.put("a", OldOrder("put"))
    old.update("a", lambda order: OldOrder(order.status + ", updated"))
    old.resolve(old.read("a"), OldOrder(old.get("a").status + ", resolved"))
    assert orders.get("a") == Order("put, updated, resolved", 7)


@pytest.mark.parametrize("conflicts", ["siblings", "lww", UNION])
def test_indexes_that_both_sides_of_a_cut_create_all_remain(cluster, conflicts):
    keyspace(cluster, conflicts=conflicts, ttl=5)
    one, other = orders_at(cluster, "n1"), orders_at(cluster, "n3")
    one.get("a"), other.get("a")
    cluster.partition(["n3"])
    for orders, own in ((one, "tags"), (other, "created")):
        orders.create_index(own)
        orders.create_index(NEWEST_FIRST)
    other.put("a", Order("open", 1, ["red"]), ttl="1h")

    cluster.heal()
    cluster.settle()
    cluster.sleep(6)  # the default ttl does not apply to an index
    for orders in (one, other):
        assert list(orders.find(tags="red")) == list(orders.find(created=1)) == [b"a"] and listed(orders) == ["a"]


@pytest.mark.parametrize("mode", MODES)
def test_a_merged_value_is_found_until_a_part_of_it_expires(cluster, mode):
    space = keyspace(cluster, mode, conflicts=UNION)
    orders = orders_in(space)
    orders.put("a", Order("open", 1))
    add_sibling(space, "a", Order("done", 9))
    add_sibling(space, "a", Order("paused", 2), ttl=5)

    assert orders.find(status="paused", created=9) == {b"a": Order("paused", 9)} and listed(orders) == []
    cluster.sleep(6)
    assert orders.find(status="open", created=9) == {b"a": Order("open", 9)} and listed(orders, "paused") == []


def quorum_that_differs(cluster, keys):
    """Return the orders at n2, which has one sibling of each. The only other replica, n3, has another."""
    space = keyspace(cluster, "leaderless", conflicts=UNION, partitions=1)
    orders_in(space).put_many({f"same{number}": Order("open", number % 5) for number in range(50)})
    cut_off, orders = orders_at(cluster, "n3", read=1, write=1), orders_at(cluster, "n2")
    cluster.settle()
    assert listed(cut_off, "done") == listed(orders, "done") == []

    cluster.partition(["n3"])
    space.documents("orders/", Order).put_many(dict.fromkeys(keys, Order("open", 1)))
    cut_off.put_many(dict.fromkeys(keys, Order("done", 9)))
    cluster.kill("n1", "n3")  # with their hints
    cluster.heal()
    cluster.start("n3")
    return orders


@pytest.mark.detects("queries-read-where-a-quorum-differs")
def test_a_quorum_finds_a_merged_value_that_no_replica_has(cluster, monkeypatch):
    keys = [f"o{number}" for number in range(30)]
    orders = quorum_that_differs(cluster, keys)
    checked = []
    monkeypatch.setattr("kvstore.layers.documents.causal._stored", lambda record: checked.append(1) or record.value)

    assert orders.count({"status": "open"}, order_by="-created", start=5) == len(checked) == len(keys)
    checked.clear()  # these reads have repaired the replicas
    assert orders.page({"status": "open"}, order_by="-created", limit=1) == {b"o0": Order("open", 9)}
    assert len(checked) == 1


def test_a_query_is_refused_while_its_quorum_differs_in_too_many_documents(cluster, monkeypatch):
    monkeypatch.setattr(summaries, "SECTION_CELLS", 8)
    orders = quorum_that_differs(cluster, [f"o{number}" for number in range(30)])
    with pytest.raises(errors.NotReady, match="differ in too many documents"):
        listed(orders_at(cluster, "n2", timeout=1))

    cluster.sleep(10)  # anti-entropy
    assert orders.count({"status": "open"}, order_by="-created", start=5) == 30


@pytest.mark.parametrize("stale", [["n1"], ["n2"], ["n1", "n4"]], ids="-".join)
def test_a_query_uses_the_quorum_that_agrees_beside_stale_replicas(stale, monkeypatch):
    monkeypatch.setattr(summaries, "SECTION_CELLS", 8)
    size = 2 * len(stale) + 1
    with SimCluster(size, seed=1, partitions=1) as cluster:
        orders = orders_in(keyspace(cluster, "leaderless", conflicts=UNION, partitions=1, replicas=size))
        fresh = [node for node in cluster.nodes if node not in stale]
        cluster.pause_repair()
        cluster.kill(*stale)
        cluster.sleep(5)
        orders.put_many({f"o{number}": Order("open", number) for number in range(60)})
        for node in fresh:
            cluster.kill(node)  # with its hints
            cluster.start(node)
        for node in stale:
            cluster.start(node)
        cluster.sleep(5)

        for node in cluster.nodes:
            assert list(orders_at(cluster, node).page({"status": "open"}, order_by="-created", limit=1)) == [b"o59"]

        cluster.kill(fresh[-1])  # the coordinator still takes it for a spare
        with pytest.raises(errors.NotReady, match="differ in too many documents"):
            listed(orders)


@pytest.mark.detects("queries-list-the-entries-of-a-quorum")
def test_a_quorum_finds_what_its_coordinator_has_missed(cluster):
    orders = orders_in(keyspace(cluster, "leaderless"))
    late = orders_at(cluster, "n3")
    orders.put("a", Order("done", 1))
    assert listed(late) == []

    cluster.partition(["n3"])
    orders.put_many({"a": Order("open", 1), "b": Order("open", 2)})
    cluster.sleep(3)  # otherwise the client may prefer n2, which has the writes
    cluster.kill("n1")  # with its hints
    cluster.heal()
    assert listed(late) == ["b", "a"]


@pytest.mark.parametrize("mode", MODES)
def test_indexes_follow_restarts_lost_disks_and_splits(cluster, mode, monkeypatch):
    monkeypatch.setattr(derived_indexes, "SLICE_EFFORT", 8)
    space = keyspace(cluster, mode)
    orders = orders_in(space)
    orders.put_many({f"o{number}": Order("open", number) for number in range(60)})
    cluster.settle()

    changes = (
        lambda: (cluster.kill("n1"), cluster.start("n1")),
        lambda: (cluster.kill("n1"), cluster.wipe("n1"), cluster.start("n1")),
        lambda: cluster.client().alter_keyspace("work", partitions=8),
    )
    for number, change in enumerate(changes):
        change()
        orders.put(f"o{number}", Order("done"))
        cluster.settle()
        assert listed(orders, limit=25) == [f"o{each}" for each in range(59, number, -1)]


@pytest.mark.parametrize(("mode", "conflicts"), [*((mode, "siblings") for mode in MODES), ("leaderless", UNION)])
def test_a_page_reads_no_more_among_many_other_and_expired_documents(cluster, mode, conflicts, monkeypatch):
    monkeypatch.setattr(derived_indexes, "EXPIRY_MARGIN_MS", 1_000)
    orders = orders_in(keyspace(cluster, mode, conflicts=conflicts))
    orders.put_many({f"o{number}": Order("open", number) for number in range(200)})
    orders.put_many({f"x{number}": Order("open", 500) for number in range(100)}, ttl=1)
    orders.put_many({f"o{number}": Order("done", number) for number in range(100, 200)})
    cluster.sleep(3)

    checked = []
    monkeypatch.setattr("kvstore.layers.documents.causal._stored", lambda record: checked.append(1) or record.value)
    pages = []
    page = derived_indexes.DerivedIndex.page
    monkeypatch.setattr(derived_indexes.DerivedIndex, "page", lambda *given: pages.append(1) or page(*given))
    assert list(orders.page({"status": "open"}, order_by="-created", limit=2)) == [b"o99", b"o98"]
    assert len(checked) == 2 and len(pages) <= 4 * 4


@pytest.mark.parametrize("mode", MODES)
def test_a_document_with_too_many_entries_is_still_found(cluster, mode, monkeypatch):
    monkeypatch.setattr(derived_indexes, "ENTRIES_MAX", 3)
    monkeypatch.setattr(derived_indexes, "UNLISTED_MAX", 1)
    orders = keyspace(cluster, mode, partitions=1).documents("orders/", Order)
    orders.create_index("tags")
    orders.put_many({"a": Order(tags=["x"]), "long": Order(tags=list("wxyz")), "z": Order(tags=["x"])})
    assert list(orders.find(tags="x")) == [b"a", b"long", b"z"] and not orders.find(tags="q")

    orders.put("second", Order(tags=list("wxyz")))
    with pytest.raises(errors.InvalidRequest, match=r"orders/doc/long.*replace or delete"):
        orders.find(tags="x")
    orders.delete("long")
    assert list(orders.find(tags="w")) == [b"second"]


@pytest.mark.parametrize("mode", MODES)
def test_an_index_that_does_not_fit_is_refused_until_another_is_idle(cluster, mode, monkeypatch):
    monkeypatch.setattr(derived_indexes, "DOCUMENT_BYTES", 20 << 20)
    monkeypatch.setattr(derived_indexes, "IN_USE_MS", 3_000)
    orders = orders_in(keyspace(cluster, mode))
    orders.put_many({f"o{number}": Order("open", number) for number in range(10)})

    with pytest.raises(errors.InvalidRequest, match=r"raise limits\.index_bytes_max"):
        orders.create_index("created")
    cluster.sleep(4)
    orders.create_index("created")
    assert list(orders.find(created=3)) == [b"o3"]


def test_a_node_that_refuses_an_index_leaves_its_memory_to_other_keyspaces(cluster, monkeypatch):
    monkeypatch.setattr(derived_indexes, "DOCUMENT_BYTES", 10 << 20)  # 25 documents fit
    small, large = (keyspace(cluster, name=name, partitions=8).documents("orders/", Order) for name in ("a", "b"))
    small.put_many({f"o{number}": Order("open", number) for number in range(24)})
    large.put_many({f"o{number}": Order("open", number) for number in range(40)})
    cluster.settle()

    with pytest.raises(errors.InvalidRequest, match=r"raise limits\.index_bytes_max"):
        large.create_index("created")
    small.create_index("created")
    assert list(small.find(created=3)) == [b"o3"]


@pytest.mark.parametrize("mode", MODES)
def test_split_and_dropped_partitions_release_their_indexes(cluster, mode, monkeypatch):
    monkeypatch.setattr(derived_indexes, "DOCUMENT_BYTES", 20 << 20)  # 12 documents fit
    for _ in range(2):
        orders = orders_in(keyspace(cluster, mode, partitions=2))
        orders.put_many({f"o{number}": Order("open", number) for number in range(10)})
        assert len(listed(orders)) == 10

        cluster.client().alter_keyspace("work", partitions=4)
        assert len(listed(orders)) == 10
        cluster.client().drop_keyspace("work")


@pytest.mark.parametrize("mode", MODES)
def test_a_write_leaves_to_the_next_query_what_it_has_no_time_for(cluster, mode, monkeypatch):
    monkeypatch.setattr(derived_indexes, "SLICE_EFFORT", 8)
    orders = keyspace(cluster, mode, partitions=1).documents("orders/", Order)
    orders.create_index("tags")
    derived = []
    combinations = derived_indexes.Index.combinations
    monkeypatch.setattr(derived_indexes.Index, "combinations", lambda *given: derived.append(1) or combinations(*given))

    orders.put_many({f"o{number}": Order(tags=["old"]) for number in range(20)})
    assert len(derived) >= 20  # ordinary documents do not wait

    derived.clear()
    orders.put_many({f"o{number}": Order(tags=list(map(str, range(50)))) for number in range(20)})
    assert len(derived) < 20
    assert len(orders.find(tags="7")) == 20 and not orders.find(tags="old")


def test_an_index_has_a_limited_number_of_fields(cluster):
    names = [f"f{number}" for number in range(65)]
    wide = keyspace(cluster).documents("wide/", make_dataclass("Wide", [(name, int, 0) for name in names]))
    with pytest.raises(errors.InvalidRequest, match="at most 64 fields"):
        wide.create_index(names)

    wide.create_index(names[:64])
    assert not wide.find(f0=0)


@pytest.mark.parametrize("mode", MODES)
def test_only_the_indexes_of_one_collection_have_a_limited_number(cluster, mode, monkeypatch):
    monkeypatch.setattr(derived_indexes, "INDEXES_MAX", 1)
    monkeypatch.setattr(derived_indexes, "IN_USE_MS", 3_000)
    space = keyspace(cluster, mode, partitions=1)
    collections = [space.documents(prefix, Order) for prefix in ("", "orders/", "users/doc/ada/")]
    for orders in collections:
        orders.create_index(NEWEST_FIRST)
    with pytest.raises(errors.InvalidRequest, match="1 indexes in use"):
        collections[1].create_index("created")

    for orders in collections:
        orders.put("a", Order("open", 3))
    assert [listed(orders) for orders in collections] == [["a"]] * 3


def test_an_idle_index_gives_way_to_another_of_its_collection(cluster, monkeypatch):
    monkeypatch.setattr(derived_indexes, "INDEXES_MAX", 1)
    monkeypatch.setattr(derived_indexes, "IN_USE_MS", 3_000)
    orders = orders_in(keyspace(cluster, partitions=1))
    orders.put("a", Order("open", 3))

    cluster.sleep(4)
    orders.create_index("created")
    assert list(orders.find(created=3)) == [b"a"]


def test_an_index_of_a_part_of_a_collection_is_refused(cluster, monkeypatch):
    orders = orders_in(keyspace(cluster))
    monkeypatch.setattr(DocumentKey, "PREFIX", b"doc/a")
    with pytest.raises(errors.InvalidRequest, match="covers one collection"):
        orders.find(status="open")


def test_a_query_says_that_its_index_is_still_being_built(cluster, monkeypatch):
    orders_in(keyspace(cluster)).put_many({f"o{number}": Order("open", number) for number in range(300)})
    cluster.settle()

    monkeypatch.setattr(derived_indexes, "SLICE_EFFORT", 1)
    with pytest.raises(errors.NotReady, match="still building"):
        listed(orders_at(cluster, "n2", timeout=0.2))
    assert len(listed(orders_at(cluster, "n2"), limit=500)) == 300


@pytest.mark.parametrize("mode", MODES)
def test_what_needs_a_leader_is_refused(cluster, mode, monkeypatch):
    space = keyspace(cluster, mode)
    orders = space.documents("orders/", Order)
    with pytest.raises(errors.WrongMode, match="two replicas could each accept the same value"):
        orders.create_index("status", unique=True)
    with pytest.raises(errors.WrongMode):
        orders.put("a", Order(), if_absent=True)
    with pytest.raises(errors.WrongMode), space.transaction() as tx:
        tx.documents("orders/", Order).put("a", Order())
    with pytest.raises(errors.InvalidRequest, match="session"):
        cluster.client().session().keyspace("work").documents("orders/", Order).get("a")

    monkeypatch.setattr(format_levels.Feature, "is_at", lambda feature, level: False)
    with pytest.raises(errors.NotYetAvailable, match="format level 10"):
        orders.create_index("status")
    assert list(space.scan()) == []


def test_a_device_without_a_network_has_its_own_indexes(cluster):
    space = keyspace(cluster)
    tablet = cluster.device("tablet", keyspace="work", prefix="orders/")
    with tablet.offline():
        mine = orders_in(tablet)
        mine.put("a", Order("open", 1))
        space.documents("orders/", Order).put_many({"a": Order("done", 1), "b": Order("open", 2)})
        cluster.kill("tablet")
        cluster.start("tablet")
        assert listed(mine) == ["a"]

    cluster.settle()
    for orders in (mine, space.documents("orders/", Order)):
        assert listed(orders) == ["b", "a"] and list(orders.find(status="done").conflicts) == [b"a"]


@pytest.mark.kvstore(nemesis="kill,partition", seeds=2)
def test_queries_agree_with_scans_at_sites_and_devices_after_faults(kv_sim):
    random = Random(uuid4().int)  # the seed decides it
    orders_in(keyspace(kv_sim, conflicts=random.choice(["siblings", "siblings", "lww", UNION])))
    devices = [kv_sim.device(name, keyspace="work") for name in ("ada", "bob")]
    spaces = [*devices, *(kv_sim.client(near=node).keyspace("work") for node in ("n1", "n3"))]
    kv_sim.settle()

    with kv_sim.chaos():
        for _ in range(60):
            space = random.choice(spaces).with_options(timeout=1)
            orders, key = space.documents("orders/", Order), f"o{random.randrange(8)}"
            with suppress(errors.Unavailable, errors.DeadlineExceeded, errors.OutcomeUnknown):
                if random.random() < 0.15:
                    orders.delete(key)
                else:
                    orders.put(key, Order(random.choice(["open", "done"]), random.randrange(5)), replace=True)
                assert all(order.status == "open" for order in orders.find(status="open").values())
            kv_sim.sleep(0.1)

    for space in spaces:
        for status in ("open", "done"):
            assert listed(space.documents("orders/", Order), status) == scanned(space, status)


@pytest.mark.parametrize("chosen", [0, 1])
def test_a_chosen_sibling_keeps_its_own_unknown_fields(cluster, chosen):
    space = keyspace(cluster)
    siblings = [Order("done", 1), Order("cancelled", 2, ["late"])]
    for order in siblings:
        add_sibling(space, "a", order)

    old = space.documents("orders/", OldOrder)
    record = old.read("a")
    old.resolve(record, record.siblings[chosen])
    assert space.documents("orders/", Order).get("a") == siblings[chosen]


def test_a_page_survives_a_sibling_that_does_not_fit_the_type(cluster):
    space = keyspace(cluster)
    orders = orders_in(space)
    add_sibling(space, "a", Order("open", 1))
    space.put("orders/doc/a", b'{"status": "done", "created": "never"}')

    page = orders.page({"status": "open"}, order_by="-created")
    assert page == {b"a": Order("open", 1)} and b"a" in page.conflicts
    with pytest.raises(errors.CodecError):
        page.conflicts[b"a"]
