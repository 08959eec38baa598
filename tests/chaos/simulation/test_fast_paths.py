"""Seeds switch the shortcuts for puts off on some nodes."""

from chaos.simulation.run import SimulationRun, config_of
from kvstore.node.leader.state.shared_state import SharedState


def is_mixed(run):
    config = run.config
    is_calm_start = not config.faults_from_start
    return is_calm_start and len(run.cluster.machines) == 3 and len(run.invariants.without_fast_paths) == 1


def test_the_replicas_of_a_run_apply_puts_in_both_ways():
    for seed in range(100):
        run = SimulationRun(config_of(seed, "leader"))
        if is_mixed(run):
            break
        run.testbed.close()
    assert run.execute(0, ending=False).valid
    nodes = [machine.node for machine in run.cluster.machines.values()]
    states = [group.state for node in nodes for group in node.replicas.raft_groups()]
    assert {state.partitions.uses_fast_paths for state in states if isinstance(state, SharedState)} == {False, True}
