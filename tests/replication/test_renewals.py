"""Renewals of plain values: the laws of the merge, and what concurrent writes leave of them."""

from functools import reduce
from itertools import product
from random import Random

import msgspec
import pytest

from kvstore.clocks.causality import EMPTY_VERSIONS, Sibling, Versions, after_write, merged
from kvstore.clocks.encoding import decode, encode
from kvstore.clocks.hybrid_clock import HybridClock
from kvstore.core.errors import RequestTooLarge
from kvstore.data_model import edits
from kvstore.data_model.commands import Command, CommandBatch, Kind
from kvstore.node.causal.collected_writes import renewed_bytes
from kvstore.replication.expired_values import with_tombstones
from kvstore.replication.multileader.conflict_policies import LAST_WRITER_WINS, SIBLINGS, rolled_back
from kvstore.replication.renewals import renewed_values, with_renewals

SESSION = Versions({1: 1}, (Sibling(1, 1, 1, b"ann", expires=50),))


def command_of(edit):
    return Command(0, Kind.EDIT, b"k", edits.encode(edit))


def renewed(known, timestamp, wall, **edit):
    copies = renewed_values(known, command_of(edits.Expire(**edit)), timestamp, wall)
    return Versions(known.context, with_renewals(known.siblings, copies))


@pytest.mark.detects("newest-renewal-stays")
def test_merges_obey_the_laws_and_bring_no_replaced_value_back():
    clock = HybridClock()
    for rng in map(Random, range(100)):
        replicas = dict.fromkeys((1, 2, 3), EMPTY_VERSIONS)
        states, replaced = [], set()
        for wall in range(1, 30):
            actor, kind = rng.randint(1, 3), rng.choice(("write", "renew", "renew", "free", "merge", "merge"))
            known = replicas[actor]
            if kind == "write":
                replaced.update(each.dot for each in known.siblings)
                known = after_write(known, Sibling(actor, wall, wall, rng.choice((b"a", b"b", None))), known.context)
            elif kind == "renew":
                known = renewed(known, rng.randint(1, 5), wall, ttl_ms=rng.choice((0, 2, 9)))
            elif kind == "free":
                known = with_tombstones(known, clock, wall + clock.ahead_ms_max)
            else:
                known = merged(known, replicas[rng.randint(1, 3)])
            assert decode(encode(known)) == known
            replicas[actor] = known
            states.append(known)

        for one, other, third in product(rng.sample(states, 4), repeat=3):
            assert merged(one, one) == one
            assert merged(one, other) == merged(other, one)
            assert merged(merged(one, other), third) == merged(one, merged(other, third))
        assert replaced.isdisjoint(each.dot for each in reduce(merged, states).siblings)


def test_a_later_renewal_wins_also_if_it_is_shorter_and_its_clock_is_behind():
    longer = renewed(SESSION, 900, 10, ttl_ms=500)
    shorter = renewed(longer, 20, 10, ttl_ms=5)
    assert merged(longer, shorter).siblings[0].expires == 15


def test_an_expired_value_is_not_renewed():
    assert renewed(SESSION, 9, 50, ttl_ms=500) == SESSION


def test_records_without_a_renewal_keep_the_bytes_of_earlier_versions():
    record = encode(Versions({1: 1}, (Sibling(1, 1, 2, b"v", 3, 4, fingerprint=5),)))
    assert msgspec.msgpack.decode(record) == [[[1, 1]], [[1, 1, 2, b"v", 3, 4, 0, 5]]]


@pytest.mark.parametrize("policy", [SIBLINGS, LAST_WRITER_WINS])
def test_a_state_transfer_keeps_a_renewal_unless_it_rolls_back(policy):
    later = renewed(SESSION, 9, 10, ttl_ms=500)
    assert policy.merged(SESSION, {1: 1}, later, {1: 2}) == policy.merged(later, {1: 2}, SESSION, {1: 1}) == later
    assert policy.merged(later, {1: 2}, EMPTY_VERSIONS, {1: 1, 2: 1}).is_deleted
    assert rolled_back(policy, later, {1: 1}, SESSION, {1: 1}) == SESSION


def test_the_values_of_a_batch_of_renewals_must_fit_into_a_message():
    record = bytes(9 << 20)
    one, two = (CommandBatch(1, 0, False, [command_of(edits.Expire(5))] * count) for count in (1, 2))
    assert renewed_bytes(one, lambda key: record) == len(record)
    with pytest.raises(RequestTooLarge, match="fewer at a time"):
        renewed_bytes(two, lambda key: record)
