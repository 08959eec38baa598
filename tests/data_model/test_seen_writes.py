"""The merge of the feeds of leaderless replicas: each write once, and the latest state last."""

from kvstore.clocks.causality import Sibling, Versions
from kvstore.clocks.vector_clocks import TRANSACTION_ACTOR
from kvstore.data_model import seen_writes
from kvstore.data_model.seen_writes import RecentWrites, SeenWrites


def written(counter, actor=1):
    return Versions({actor: counter}, (Sibling(actor, counter, counter, b"value"),))


def delivered(*states, is_crdt=False):
    recent = RecentWrites()
    events = []
    for state in states:
        events += recent.to_deliver(1, b"k", state, is_crdt=is_crdt)
        recent.trim()
    return events


def test_a_write_is_new_only_once_whichever_source_delivers_it():
    one, other = written(1), written(1, actor=3)
    both = Versions(one.context | other.context, one.siblings + other.siblings)
    assert delivered(one, one, other, both, other, both) == [one, other, both]


def test_a_replica_that_lags_by_many_writes_repeats_none():
    states = [written(counter) for counter in range(1, 5_000)]
    assert delivered(*states, *states) == states


def test_a_late_write_is_followed_by_the_later_state_unless_that_contains_it():
    old, new = written(1), written(2)
    assert delivered(new, old, new, old) == [new, old, new]
    assert delivered(new, old, is_crdt=True) == [new]


def test_a_later_state_that_is_too_large_to_remember_comes_again_from_the_replica(monkeypatch):
    monkeypatch.setattr(seen_writes, "RECENT_VALUE_BYTES_MAX", 1)
    old, new = written(1), written(2)
    assert delivered(new, new, old, new, old) == [new, old, new]


def test_the_keys_of_a_transaction_are_different_writes():
    seen, state = SeenWrites(), written(7, TRANSACTION_ACTOR)
    assert [seen.add(key, state) for key in (b"a", b"b", b"a")] == [True, True, False]
