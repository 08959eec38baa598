"""What clients see of carts is enough to notice an element that was removed and comes back."""

from random import Random

from chaos.checkers.verdict import Answer
from chaos.history import Operation, Outcome
from chaos.runner.recording_client import Calls, RecordingClient
from chaos.workloads.crdt import Carts
from chaos.workloads.workload import LEADERLESS, WorkloadConfig
from kvstore.client.api.client import AsyncClient
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.fake_leaderless import FakeLeaderlessCluster
from tests.support.client.virtual_client import play
from tests.support.client.virtual_time import now


def shopped(*, forgets: bool) -> list[Operation]:
    """A client fills carts until it removes an element; then all replicas may lose that removal."""
    calls = Calls(now)

    async def state(cluster: FakeCluster, db: AsyncClient) -> None:
        assert isinstance(cluster, FakeLeaderlessCluster)
        me, before = RecordingClient("c1", db, "default", Random(1), calls), {}
        keys = [key.encode() for key in CARTS.all_keys()]  # it is no mapping
        while not any(each.kind == "exclude" and each.outcome is Outcome.OK for each in calls.history.operations()):
            before = {key: dict(cluster.partition(key).known) for key in keys}
            await CARTS.turn(me)
        for key, known in before.items() if forgets else ():
            cluster.partition(key).known = known
        await CARTS.finish(me)

    play(state, FakeLeaderlessCluster("crdt"))
    return list(calls.history.operations())


CARTS = Carts(WorkloadConfig(LEADERLESS, 3, Random(1)))


def test_a_removed_element_does_not_reappear() -> None:
    assert {each.verdict.answer for each in CARTS.check_history(shopped(forgets=False), lambda: False)} == {
        Answer.VALID
    }
    lost = {each.check: each.verdict for each in CARTS.check_history(shopped(forgets=True), lambda: False)}
    assert "is back" in str(lost["nothing acknowledged is lost"])
