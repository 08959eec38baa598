"""The policy that spreads busy keyspaces, on a model of a cluster: reports come, and moves happen at once."""

from collections import Counter
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.node.metadata.commands.apply import apply_command
from kvstore.node.metadata.commands.cluster import RaiseLevel
from kvstore.node.metadata.commands.hand_overs import SetTrial
from kvstore.node.metadata.commands.keyspaces import DropKeyspace
from kvstore.node.metadata.keyspace_planning import plan_in_groups
from kvstore.node.metadata.state import Metadata
from kvstore.partitioning.keyspaces import Settings
from kvstore.planning.spreading import NodeUsage, PartitionMove, SpreadPolicy, UsageCounter, plan_moves
from tests.support.node.metadata_histories import FORM, NAMES, handed_over
from tests.support.seeds import heavy_after

HOUR_S = 3_600


class Model:
    """`usage(node, leaders)` returns used cores, idle cores and operations per second; None if no report arrives."""

    def __init__(self, usage, partitions=8):
        state = apply_command(apply_command(Metadata(), FORM), RaiseLevel(2))
        self.state = apply_command(state, plan_in_groups(state, Settings("k", partitions=partitions), if_absent=False))
        self.usage, self.policy, self.now_s, self.trials = usage, SpreadPolicy(), 1_000, []

    @property
    def leaders(self):
        keyspace = self.state.keyspaces.get("k")
        return Counter(each.replicas[0] for each in keyspace.partitions) if keyspace else Counter()

    def run(self, seconds):
        for _ in range(seconds // 5):
            self.now_s += 5
            for node in NAMES:
                if (usage := self.usage(node, self.leaders)) is not None:
                    used, idle, per_s = usage
                    per_s = per_s if isinstance(per_s, dict) else {1: per_s}
                    counts = {keyspace: 5 * count for keyspace, count in per_s.items()}
                    self.policy.on_usage(self.now_s * 1_000, node, NodeUsage(5_000, used, idle, counts))
            step = self.policy.next_step(self.now_s * 1_000, self.state.ring(), self.state.trial)
            if isinstance(step, PartitionMove):
                self.state = handed_over(self.state, step.partition.id, step.target)
            elif step != self.state.trial:
                self.trials += [self.now_s] if self.state.trial is None else []
                self.state = apply_command(self.state, SetTrial(step))
        return self


def saturated(spread_per_s, idle=3.0):
    """One leader does 9,000 operations per second; several do `spread_per_s` together."""

    def usage(node, leaders):
        total = 9_000 if len(leaders) == 1 else spread_per_s
        return (1.0, idle, total // len(leaders)) if node in leaders else (0.4, idle, 0)

    return usage


@pytest.mark.parametrize(("partitions", "shares"), [(1, [1]), (2, [1, 1]), (8, [2, 3, 3]), (512, [512])])
def test_a_keyspace_that_gains_stays_spread(partitions, shares):
    model = Model(saturated(20_000), partitions).run(25)
    assert not model.trials
    model.run(HOUR_S)
    assert sorted(model.leaders.values()) == shares
    assert (model.state.trial, model.state.spreads_kept, model.state.spreads_undone) == (None, len(shares) > 1, 0)


def test_no_partition_is_spread_to_a_node_outside_the_leader_zone():
    model = Model(saturated(20_000))
    model.policy.leader_zone = "elsewhere"
    assert not model.run(120).trials


def test_a_pinned_keyspace_ends_its_trial_and_gets_no_other():
    model = Model(saturated(20_000)).run(50)
    assert len(model.leaders) > 1
    model.policy.pinned = {1}
    model.run(3 * HOUR_S)
    assert (len(model.leaders), len(model.trials)) == (1, 1)


def test_a_keyspace_that_loses_goes_back_and_is_tried_ever_less_often():
    model = Model(saturated(6_000)).run(24 * HOUR_S)
    assert model.leaders == {"n1": 8} and model.state.spreads_undone == len(model.trials) == 5
    pauses = [later - earlier for earlier, later in zip(model.trials, model.trials[1:], strict=False)]
    assert [pause // HOUR_S for pause in pauses] == [1, 2, 4, 8]


@pytest.mark.parametrize("seed", heavy_after(3, range(10)))
def test_nodes_that_share_two_cores_never_spread(seed):
    rng = Random(seed)
    others = rng.choice([0.0, 0.1, 0.5])

    def usage(node, leaders):
        leader = rng.uniform(0.8, 1.1)
        idle = max(0.0, 2 - leader - rng.uniform(0, others))
        return (leader, idle, 9_000) if node in leaders else (rng.uniform(0, others), idle, 0)

    assert not Model(usage).run(HOUR_S).trials


REASONS_TO_STAY = {
    "the leader has time": lambda node, leaders: (0.7 if node in leaders else 0.3, 3, 9_000 * (node in leaders)),
    "all nodes are busy": lambda node, leaders: (1.0, 3, 9_000 * (node in leaders)),
    "a follower is busy": lambda node, leaders: (1.0, 3, 9_000) if node == "n2" else (0.3, 3, 0),
    "many keyspaces": lambda node, leaders: (1.0, 3, {1: 400, 2: 300, 3: 300}) if node in leaders else (0.3, 3, 0),
    "a node does not report": lambda node, leaders: None if node == "n3" else saturated(20_000)(node, leaders),
}


@pytest.mark.parametrize("reason", REASONS_TO_STAY)
def test_no_trial_begins(reason):
    assert not Model(REASONS_TO_STAY[reason]).run(600).trials


@pytest.mark.parametrize("pause", [(0.1, 3, 0), None])
def test_bursts_shorter_than_a_window_begin_no_trial(pause):
    model = Model(lambda node, leaders: pause if model.now_s % 40 < 15 else saturated(20_000)(node, leaders))
    assert not model.run(600).trials


def test_only_nodes_with_idle_cores_get_partitions():
    model = Model(lambda node, leaders: saturated(20_000, idle=0.5 if node == "n2" else 3)(node, leaders))
    assert model.run(600).leaders == {"n1": 4, "n3": 4}


def test_the_time_of_the_moves_is_not_measured():
    def usage(node, leaders):
        return saturated(9_000 if sorted(leaders.values()) == [2, 3, 3] else 0)(node, leaders)

    assert Model(usage).run(600).state.spreads_kept == 1


@pytest.mark.parametrize("after_s", range(30, 130, 10))
def test_a_new_leader_of_the_metadata_ends_the_trial(after_s):
    model = Model(saturated(6_000)).run(after_s)
    model.policy = SpreadPolicy()
    assert model.run(600).leaders == {"n1": 8} and model.state.trial is None


def test_a_trial_without_reports_goes_back():
    model = Model(saturated(20_000)).run(45)
    model.usage = lambda node, leaders: None
    assert model.run(700).leaders == {"n1": 8} and model.state.spreads_undone == 1


def test_a_trial_ends_with_its_keyspace():
    model = Model(saturated(20_000)).run(45)
    model.state = apply_command(model.state, DropKeyspace("k"))
    assert model.run(5).state.trial is None and model.state.spreads_kept == 0


@given(st.lists(st.sampled_from("abcd"), min_size=1), st.permutations("abcd"), st.integers(1, 4))
def test_moves_divide_evenly_and_the_plan_stays_the_same_while_they_happen(present, owners, count):
    moves = plan_moves(present, owners[:count])
    for done in range(len(moves)):
        index, owner = plan_moves(present, owners[:count])[0]
        present[index] = owner
        assert len(plan_moves(present, owners[:count])) == len(moves) - done - 1
    shares = [present.count(owner) for owner in owners[:count]]
    assert sum(shares) == len(present) and max(shares) - min(shares) <= 1


def test_dropped_keyspaces_leave_the_totals():
    counter = UsageCounter()
    counter.operations.update({1: 900, 2: 5})
    counter.take(1_000, 0.5, 1.0)
    counter.operations[2] += 1
    counter.operations[1] += 1
    counter.discard(1)
    assert counter.totals() == {2: 6}
