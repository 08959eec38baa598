"""A retry has an old timestamp. All leaders agree on the key although only some have removed its newer tombstone."""

import pytest

from kvstore.data_model.commands import PutBatch
from kvstore.replication.attempts import Attempt
from kvstore.replication.events import TimePassed
from kvstore.replication.multileader.conflict_policies import LAST_WRITER_WINS
from kvstore.replication.multileader.effects import WriteRequested, WritesRequested
from tests.support.multileader.cluster import MultileaderCluster


@pytest.mark.parametrize(("leader", "values"), [("n1", [b"retried"]), ("n2", [])])
@pytest.mark.detects("retries-follow-removed-tombstones", "deleted-retries-have-no-value")
def test_leaders_agree_on_a_retry_beside_a_partly_removed_tombstone(leader, values):
    cluster = MultileaderCluster(policy=LAST_WRITER_WINS)
    cluster.check = lambda name: None  # its model expects the newest of two tombstones
    attempt = Attempt(first_sent_at=cluster.now)
    cluster.run(100)
    cluster.write("n1", b"k", None)
    cluster.run(500)
    cluster.now += 2_000
    cluster.handle_event("n1", TimePassed())
    assert [bool(table.record(b"k")) for table in cluster.tables.values()] == [False, True, True]

    put = PutBatch(8, 0, 1, [b"k"], [b"retried"], [])
    cluster.handle_event(leader, WritesRequested([WriteRequested(99, 8, put, 1, cluster.now + 1_000, attempt=attempt)]))
    cluster.run(5_000)
    assert [table.known(b"k").values for table in cluster.tables.values()] == [values] * 3
    assert len(cluster.lost) == 1, "the write that loses is reported"
