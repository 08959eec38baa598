"""Rare but correct behaviour that checks of earlier revisions reported as a violation."""

import pytest
from msgspec.structs import replace

from chaos.nemesis.limits import FaultLimits
from chaos.simulation.checks.multileader_invariants import _is_as_expected
from chaos.simulation.checks.oracle import Violation
from kvstore.clocks.causality import Sibling
from kvstore.core.errors import Corruption
from kvstore.data_model.commands import Command, Kind, batch_of, encode
from kvstore.faults import BitRot, Crash, Heal, Pause, Restart, WipeDisk, isolated
from kvstore.faults.units import SECOND
from kvstore.node.step.requests import DropKeyspaceRequest, ReadRequest, WriteRequest
from kvstore.replication.multileader.conflict_policies import build_versions, encode_record
from kvstore.storage.voter_status import VoterStatus
from tests.support.chaos.checked_cluster import Checked


@pytest.mark.detects("dropped-groups-may-answer")
def test_a_response_may_come_from_a_group_that_the_same_step_has_dropped():
    run = Checked("leader")
    machine = run.machines[0]
    answer, unobserved = run.call(machine, run.write(1)), run.write(2)
    with pytest.raises(Violation, match="responses match the log"):
        run.invariants.replied(machine, unobserved, answer, run.cluster.now)
    run.call(machine, DropKeyspaceRequest("one"))
    run.cluster.run_for(SECOND)
    run.invariants.replied(machine, unobserved, answer, run.cluster.now)


@pytest.mark.detects("damaged-places-are-not-read")
def test_damaged_group_metadata_is_not_decoded_while_all_nodes_are_down():
    cluster = Checked("leader").cluster
    cluster.inject(Crash(tuple(cluster.names)))
    cluster.inject(BitRot(cluster.names[0], b"g"))
    assert not FaultLimits(cluster).may_flip_bits(cluster.names[0])


@pytest.mark.detects("founders-may-recover")
def test_a_node_that_counts_as_wiped_may_recover_on_an_intact_disk():
    """That happens to a founder whose heartbeats were lost. Here the simulator's record of a real loss is erased."""
    run = Checked("leader")
    cluster, machine = run.cluster, run.machines[0]

    def is_recovering():
        return any(each.raft.voter_status is not VoterStatus.VOTER for each in machine.node.replicas.raft_groups())

    cluster.inject(WipeDisk(machine.name))
    cluster.inject(Restart((machine.name,)))
    assert cluster.run_for(30 * SECOND, is_recovering)
    cluster.inject(isolated(machine.name, cluster.names))
    cluster.run_for(SECOND)
    machine.wipes = 0
    cluster.inject(Crash((machine.name,)))
    cluster.inject(Restart((machine.name,)))
    assert is_recovering()


@pytest.mark.detects("checks-pass-damaged-rows")
def test_a_coordinator_with_a_damaged_row_may_return_that_of_other_replicas():
    run = Checked("leaderless")
    machine, read = run.machines[0], ReadRequest(run.partition_id, [b"k"])
    run.call(machine, run.write(1))
    run.cluster.run_for(SECOND)
    answer = run.call(machine, read)
    state = machine.node.replicas.leaderless_partition(run.partition_id).state
    with pytest.raises(Corruption):
        for _ in range(100):
            machine.flip_bit(b"v")
            state._read_cache.clear()
            state.known(b"k")
    run.invariants.replied(machine, read, answer, run.cluster.now)


@pytest.mark.detects("collected-tombstones-were-on-disk")
def test_a_delete_was_on_the_disks_that_have_collected_its_tombstone():
    run = Checked("leaderless")
    run.call(run.machines[0], run.write(1))
    delete = run.write(2, Kind.DELETE)
    answer = run.call(run.machines[0], delete)

    def with_record():
        return [
            each
            for each in run.machines
            if each.node.replicas.leaderless_partition(run.partition_id).state.record(b"k")
        ]

    assert run.cluster.run_for(60 * SECOND, lambda: len(with_record()) == 1)
    (late,) = with_record()
    run.cluster.inject(Pause(late.name))
    other = next(each for each in run.machines if each is not late)
    for sequence in range(3, 60):  # until the logs no longer have the tombstone
        run.call(other, run.write(sequence, key=b"other"))
        run.cluster.run_for(SECOND // 20)
    run.invariants._views.clear()
    answer = replace(answer, receipt=replace(answer.receipt, node=late.name))
    run.invariants.replied(late, delete, answer, run.cluster.now)


def test_a_state_transfer_may_leave_a_tombstone_for_a_value_that_expires():
    def record(value, expires):
        return encode_record(build_versions([Sibling(1, 1, 5, value, 7, 1, expires)]))

    assert _is_as_expected(record(None, 0), record(b"v", 1_000))
    assert not _is_as_expected(record(None, 0), record(b"v", 0))


def test_a_write_that_only_a_lost_node_had_needs_no_entry_in_a_ledger():
    run = Checked("multileader", conflicts="lww")
    cluster, (staying, _, lost) = run.cluster, run.machines
    cluster.inject(isolated(lost.name, cluster.names))
    lost.request(cluster.new_request_id(), run.write(1), 10_000, lambda answer: None)
    cluster.run_for(SECOND)
    cluster.inject(Crash((lost.name,)))

    newer = Command(2, Kind.PUT.value, b"k", b"newer")
    run.call(staying, WriteRequest(run.partition_id, encode(batch_of(8, 0, [newer]))))
    run.invariants.check_ledgers()

    # If it returns, its value does meet the newer one.
    cluster.inject(Restart((lost.name,)))
    with pytest.raises(Violation, match="dropped values are in the ledger"):
        run.invariants.check_ledgers()
    cluster.inject(Heal())
    cluster.run_for(5 * SECOND)
    run.invariants.check_ledgers()
