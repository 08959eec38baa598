"""Change sets that have waited for another leader's write are applied in short steps."""

from kvstore.replication.multileader.causal_buffer import BYTES_PER_STEP
from tests.support.multileader.cluster import MultileaderCluster


def test_large_change_sets_leave_the_buffer_over_several_steps():
    cluster = MultileaderCluster()
    cluster.run(1_000)
    cluster.write("n1", b"cause", b"")
    cluster.sync("n1")
    delayed = [message for message in cluster.in_flight if message[1] == "n3"]
    cluster.in_flight = [message for message in cluster.in_flight if message[1] != "n3"]
    cluster.settle()

    for number in range(4):
        cluster.write("n2", b"effect%d" % number, bytes(BYTES_PER_STEP))
        cluster.settle()
    buffer = cluster.replicas["n3"].inbox.causal_buffer
    assert len(buffer) == 4

    cluster.in_flight = delayed
    cluster.deliver()
    assert len(buffer) == 3

    cluster.run(300)
    assert cluster.tables["n3"].rows == cluster.tables["n2"].rows
