"""Two people change one shopping cart on both sides of a network partition, and neither change is lost.

Run `python docs/examples/siblings.py`. The cluster is simulated; `LocalCluster` runs the same steps on real processes.
"""

from typing import Any

import kvstore
from kvstore.testing import SimCluster


def merge(carts: list[list[str]]) -> list[str]:
    return sorted({item for cart in carts for item in cart})


def carts_at(cluster: SimCluster, node: str) -> kvstore.Space[Any]:
    client = cluster.client(near=node)
    client.route_to(node=node)
    return client.space(codec=kvstore.codecs.json)


def main() -> None:
    with SimCluster(nodes=3, mode="multileader", seed=1) as cluster:
        ann = carts_at(cluster, "n1")
        bob = carts_at(cluster, "n3")
        ann.put("cart", ["milk"])
        cluster.settle()
        before = bob.read("cart")

        # Each write replaces the value that its client has read, and knows nothing of the other write.
        cluster.partition(["n3"])
        ann.put("cart", ["milk", "tea"], context=ann.read("cart"))
        bob.put("cart", ["milk", "jam"], context=before)
        cluster.heal()
        cluster.settle()

        record = ann.read("cart")
        first, second = record.siblings
        for sibling in record.siblings:
            print("sibling", sibling.value, "has the dot", sibling.dot)
        assert first.clock and second.clock and before.clock and record.clock
        print("concurrent:", first.clock.is_concurrent_with(second.clock))
        print("the key's clock", record.clock, "descends from", before.clock, record.clock > before.clock)

        # A write with the record as its context replaces both siblings.
        ann.resolve(record, merge([first.value, second.value]))
        cluster.settle()
        print("Bob reads", bob.get("cart"))


if __name__ == "__main__":
    main()
