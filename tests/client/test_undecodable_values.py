"""The error for a value that its codec cannot decode names the key."""

import pytest

import kvstore
from kvstore.testing import SimCluster


@pytest.mark.parametrize("mode", ["leader", "leaderless"])
def test_reads_name_the_key(mode):
    with SimCluster(1, mode=mode) as cluster:
        db = cluster.client()
        db.put_many({"item:jam": b"1", "item:tea": b"no JSON"})
        items = db.space("item:", codec=kvstore.codecs.json)
        reads = [items.get, items.read, lambda key: items.get_many(["jam", key]), lambda _: list(items.scan())]
        if mode == "leader":
            reads.append(lambda key: items.run_transaction(lambda tx: tx.get(key)))
        for read in reads:
            with pytest.raises(kvstore.errors.CodecError, match=r"key b'tea' cannot be read: .* not json") as caught:
                read("tea")
            assert caught.value.key == b"tea"
