"""The order in which a backup tries the replicas of a partition."""

from types import SimpleNamespace

from kvstore.client.backup.calls import BUSY_OPERATIONS, Calls, Throttle


def test_followers_share_the_partitions_until_clients_are_busy():
    cluster_map = SimpleNamespace(leader_of=lambda group: "n2", replicas_of=lambda group: ("n1", "n2", "n3"))
    runtime = SimpleNamespace(cluster_map=cluster_map, clock=lambda: 100.0)
    throttle = Throttle(runtime.clock, 0, 0.1)
    calls = Calls(runtime, 1.0, throttle)
    assert [calls.replicas_of(group) for group in (8, 9)] == [["n1", "n3", "n2"], ["n3", "n1", "n2"]]
    throttle.on_reply("n1", 0, BUSY_OPERATIONS)
    assert [calls.replicas_of(group) for group in (8, 9)] == [["n1", "n3", "n2"]] * 2
