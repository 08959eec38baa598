"""A client that waits for a lock repeats its request, and keeps its place meanwhile."""

from functools import partial
from math import inf

import pytest

from kvstore.testing import SimCluster


@pytest.mark.detects("waiting-requests-are-repeated")
def test_a_request_that_a_brief_partition_loses_is_sent_again():
    with SimCluster(partitions=1) as cluster:
        db = cluster.client()
        follower = next(node for node in cluster.nodes if node != db.read("door").receipt.node)
        db.route_to(node=follower)
        db.get("door")

        def cut_briefly():
            cluster.partition([follower])
            cluster.sleep(0.05)
            cluster.heal()

        began = cluster.now
        cluster.concurrently(cut_briefly, db.lock("door", timeout=20).acquire)
        assert 1 < cluster.now - began < 5


def test_waiters_keep_their_order_while_they_repeat_their_requests():
    order = []

    def hold(number):
        cluster.sleep(1.3 * (number + 1))
        with cluster.client().lock("door", timeout=inf):
            order.append(number)
            cluster.sleep(0.1 if number else 20)

    with SimCluster(1) as cluster:
        cluster.concurrently(*(partial(hold, number) for number in range(7)))
    assert order == list(range(7))
