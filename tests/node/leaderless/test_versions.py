"""Dots, contexts and digests tell the versions of a key apart, in whole nodes."""

import pytest

from kvstore.clocks.encoding import decode_context
from kvstore.data_model.commands import decode_results
from tests.support.node.carts import N1, N2, N3, Carts


@pytest.mark.detects("answers-cover-what-was-seen")
def test_the_context_of_a_write_does_not_replace_a_sibling_that_its_client_has_not_seen():
    carts = Carts()
    carts.write(N1, b"k", b"theirs", {})
    (result,) = decode_results(carts.write(N2, b"k", b"mine", {}).results)
    carts.write(N2, b"k", b"mine again", decode_context(result.context))
    assert sorted(carts.read(N3, b"k").values) == [b"mine again", b"theirs"]


@pytest.mark.detects("dots-once")
def test_a_node_that_lost_its_disk_writes_as_another_actor():
    carts = Carts()
    carts.write(N1, b"before", b"v")
    carts.wipe(N1)
    carts.start(N1)
    carts.run(6_000)
    carts.write(N1, b"after", b"v")
    assert carts.read(N2, b"before").context.keys().isdisjoint(carts.read(N2, b"after").context)


@pytest.mark.detects("digests-differ")
def test_a_quorum_read_at_a_stale_replica_returns_the_newer_value():
    carts = Carts(exchange_ms=60_000)
    carts.write(N1, b"k", b"old" * 1_000)
    context = carts.read(N1, b"k").context
    carts.cut = {N3}
    carts.write(N1, b"k", b"new" * 1_000, context)
    carts.cut = set()
    assert carts.read(N3, b"k").values == [b"new" * 1_000]
