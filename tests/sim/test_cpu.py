"""A simulated machine with a finite CPU has a capacity, which depends only on the prices and the seed."""

from kvstore.sim.cpu import Cpu
from kvstore.testing import SimCluster


def seconds_for_writes(cpu):
    with SimCluster(1, seed=1) as cluster:
        db = cluster.client()
        db.put("warm", b"")
        cluster._cluster.machine("n1").cpu = cpu

        began = cluster.now
        for number in range(10):
            db.put(f"key{number}", bytes(50_000))
        return cluster.now - began


def test_logged_bytes_take_the_same_time_in_every_run():
    assert seconds_for_writes(None) < 0.2
    assert 0.5 < seconds_for_writes(Cpu()) == seconds_for_writes(Cpu()) < 0.7


def test_an_answer_leaves_at_the_end_of_its_step():
    with SimCluster(1, seed=1) as cluster:
        db = cluster.client()
        db.put("key", b"")
        cluster._cluster.machine("n1").cpu = Cpu(request_us=40_000)

        began = cluster.now
        db.get("key")
        assert 0.04 < cluster.now - began < 0.05
