"""What follows the changes of the metadata one by one equals what is built from the whole."""

from collections import Counter
from random import Random

import pytest

from kvstore.client.routes.routing import ClusterMap
from kvstore.core.errors import NotConnected, UnknownKeyspace
from kvstore.core.format_levels import SERVED_LEVEL
from kvstore.data_model.log_entries import Entry
from kvstore.node.metadata.commands.apply import apply_command, encode_command
from kvstore.node.metadata.commands.cluster import RaiseLevel
from kvstore.node.metadata.commands.keyspaces import CreateKeyspace, DropKeyspace
from kvstore.node.metadata.keyspace_planning import plan_in_groups
from kvstore.node.metadata.state_machine import MetadataState
from kvstore.partitioning.keyspace_table import KeyspaceTable, Place
from kvstore.partitioning.keyspaces import Settings
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import VALUE, table_range
from kvstore.storage.memory_engine import MemoryEngine
from kvstore.wire.rings import RingFeed, encode_compact, encode_keyspace, encode_ring
from tests.support.node.metadata_histories import NAMES, handed_over, history
from tests.support.seeds import heavy_after

pytestmark = pytest.mark.parametrize("seed", heavy_after(5, range(8)))


def test_the_table_finds_what_a_search_of_all_keyspaces_finds(seed):
    for state in history(seed)[1][::19]:
        table, keyspaces = state.keyspaces, list(state.keyspaces)
        assert len(table) == len(keyspaces) and table == KeyspaceTable(keyspaces)
        places = {each.id: Place(space, n, each) for space in keyspaces for n, each in enumerate(space.partitions)}
        assert all(table.place_of(number) == places.get(number) for number in range(state.next_group + 2))
        by_id, by_name = {each.id: each for each in keyspaces}, {each.name: each for each in keyspaces}
        assert all(table.by_id(number) is by_id.get(number) for number in range(state.next_keyspace + 2))
        assert all(table.get(f"k{number}") is by_name.get(f"k{number}") for number in range(300))
        assert list(table.with_own_replicas) == [each for each in keyspaces if each.has_own_replicas]
        sizes = Counter(place.partition.shared_group for place in places.values())
        assert all(group.size == sizes[group.id] for group in state.groups)


def test_the_changes_between_any_two_versions_lead_from_one_to_the_other(seed):
    rng, (_, states) = Random(seed), history(seed)
    for _ in range(50):
        older, newer = rng.choice(states).keyspaces, rng.choice(states).keyspaces
        found = {each.id: each for each in older}
        for before, after in newer.changes_since(older):
            assert before is not after and found.pop((before or after).id, None) is before
            found |= {after.id: after} if after else {}
        assert found == {each.id: each for each in newer}


def flush(state, engine):
    batch = DiskBatch()
    state.begin_flush()
    rows = state.flush_slice(batch, 1)
    engine.commit(batch)
    state.end_slice()
    return rows


def test_a_restart_reads_the_flushed_state_and_a_flush_writes_only_changes(seed):
    rng, engine, (changes, states) = Random(seed), MemoryEngine(), history(seed)
    state = MetadataState(engine, 5)
    for index, change in enumerate(changes, 1):
        assert state.apply(Entry(1, index, encode_command(change))) is None
        if rng.random() < 0.2:
            unflushed, was_raised = index - state.flushed.index, states[state.flushed.index].level > 1
            assert flush(state, engine) <= 1 + unflushed or not was_raised
            reopened = MetadataState(engine, 5)
            assert reopened.now == states[index]
            state = rng.choice([state, reopened])


def test_damaged_rows_are_written_again(seed):
    engine, (changes, states) = MemoryEngine(), history(seed)
    state, batch = MetadataState(engine, 5), DiskBatch()
    for index, change in enumerate(changes, 1):
        state.apply(Entry(1, index, encode_command(change)))
    flush(state, engine)
    for key, _ in engine.scan(*table_range(VALUE, 5)):
        batch.put(key, b"damaged")
    engine.commit(batch)
    state.rewrite()
    flush(state, engine)
    assert MetadataState(engine, 5).now == states[-1]


def leaders(ring, term):
    """Return the leaders of partitions and Raft groups in some term."""
    return lambda group: NAMES[((ring.keyspaces.shared_group_of(group) or group) + term) % 3]


def test_deltas_from_several_nodes_give_a_client_what_the_newest_whole_ring_gives(seed):
    rng, rings = Random(seed), [state.ring() for state in history(seed)[1] if state.level == SERVED_LEVEL]
    client, feeds, positions = ClusterMap(), [RingFeed() for _ in NAMES], [0, 0, 0]
    routes, term = {}, 0
    while min(positions) < len(rings) - 1:
        node, term = rng.randrange(3), term + (rng.random() < 0.2)
        positions[node] = min(len(rings) - 1, positions[node] + rng.choice([0, 1, 2, 9, 30]))
        ring = rings[positions[node]]
        for route in client.update(feeds[node].encode(ring, leaders(ring, term))).dropped:
            routes.pop(route.info.id, None)
        if ring.epoch < client.epoch:
            continue
        expected = ClusterMap()
        expected.update(encode_ring(ring, leaders(ring, term)))
        assert client.keyspaces() == expected.keyspaces()
        for name in rng.sample(client.names, min(2, len(client.names))):
            assert routes.setdefault(client.route(name).info.id, client.route(name)) is client.route(name)
        for route in routes.values():
            assert client.route(route.info.name) is route
            assert client.partitions(route.info.name) == expected.partitions(route.info.name)
            client.set_leader(rng.choice(route.partition_ids), rng.choice(NAMES))
            client.clear_leader(rng.choice(route.partition_ids), rng.choice(NAMES))


def test_a_delta_has_one_keyspace_and_is_refused_if_an_earlier_one_is_missing(seed):
    client, feed, rings = ClusterMap(), RingFeed(), [state.ring() for state in history(seed)[1][1:]]
    sent = [feed.encode(ring, leaders(ring, 0)) for ring in rings]
    assert all(len(delta.keyspaces) + len(delta.dropped) <= 1 for delta in sent[1:])
    client.update(sent[0])
    with pytest.raises(NotConnected, match="overtaken"):
        client.update(sent[-1])


def test_late_answers_to_create_and_drop_leave_no_wrong_keyspace_behind(seed):
    client, state = ClusterMap(), apply_command(history(seed, 50)[1][-1], RaiseLevel(SERVED_LEVEL))
    create = CreateKeyspace(Settings("late", partitions=1), (NAMES,))
    created = apply_command(state, create)
    dropped = apply_command(created, DropKeyspace("late"))
    client.update(encode_compact(dropped.ring(), lambda _: None))
    client.add_keyspace(encode_keyspace(created.keyspaces.get("late"), lambda _: None))
    with pytest.raises(UnknownKeyspace):
        client.route("late")

    again = encode_compact(apply_command(dropped, create).ring(), lambda _: None)
    client.update(again)
    client.remove_keyspace("late")
    client.update(again, is_latest=True)
    assert client.route("late").info.id == state.next_keyspace + 1


def test_a_delta_has_a_partition_that_went_to_another_group_and_back(seed):
    state = apply_command(history(seed, 1)[1][-1], RaiseLevel(SERVED_LEVEL))
    first = apply_command(state, plan_in_groups(state, Settings("k"), if_absent=False))
    partition = first.keyspaces.get("k").partitions[seed]
    away = handed_over(first, partition.id, partition.shared_group + 1)
    back = handed_over(away, partition.id, partition.shared_group)
    client, feed = ClusterMap(), RingFeed()
    for state, sender in ((first, feed), (away, RingFeed()), (back, feed)):
        client.update(sender.encode(state.ring(), lambda _: None))
    assert client.partitions("k")[seed].replicas == partition.replicas
