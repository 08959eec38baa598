"""Availability and recovery of recordings that can be reckoned by hand."""

from dataclasses import replace

import pytest

from chaos.availability import fault_free_period, is_acknowledged_write, recoveries, recovery_times
from chaos.history import REFUSED, Operation, Outcome
from chaos.recording import FaultInterval
from chaos.reporting.formatting import fault_free_sentence
from tests.support.chaos.made_recordings import operation, recording


def crash(began: float = 2.0, ended: float | None = 4.0) -> FaultInterval:
    return FaultInterval(what="Crash", nodes=("n1",), began=began, ended=ended)


def test_the_longest_wait_is_that_of_a_client_until_a_write_is_taken() -> None:
    history = (operation(1.0, 1.1), operation(2.4, 2.5), operation(3.0, 4.5), operation(5.0, 5.1))
    (found,) = recoveries(recording(*history))
    assert found.longest_outage == pytest.approx(1.5)
    assert found.served_share == 1.0
    assert found.recovered_after == pytest.approx(0.5)
    assert found.has_no_overlap


def test_the_wait_of_a_timed_out_client_ends_with_the_next_success() -> None:
    history = (operation(1.0, 1.1), operation(2.2, 2.4, outcome=Outcome.FAILED), operation(4.6, 4.7))
    (found,) = recoveries(recording(*history))
    assert found.longest_outage == pytest.approx(2.5)


def test_a_late_client_counts_as_answered() -> None:
    late = replace(operation(2.2, 2.4, outcome=Outcome.FAILED), receipt=REFUSED)
    (found,) = recoveries(recording(operation(1.0, 1.1), late, operation(4.6, 4.7)))
    assert found.served_share == 1.0 and found.longest_outage == pytest.approx(2.5)


def test_a_partition_without_requests_has_no_outage() -> None:
    history = (operation(1.0, 1.1, key="resting"), *(operation(at, at + 0.1) for at in (2.0, 3.0, 4.0)))
    (found,) = recoveries(recording(*history, operation(9.0, 9.1, key="resting")))
    assert found.longest_outage == pytest.approx(0.1)


def test_the_wait_of_a_client_that_never_retries_ends() -> None:
    """Workloads go on to other keys: half a minute later a client writes to the partition and is served at once."""
    tries = (operation(2.5, 5.5, outcome=Outcome.FAILED), operation(5.6, None, outcome=Outcome.UNKNOWN))
    (found,) = recoveries(recording(operation(1.0, 1.1), *tries, operation(30.0, 30.1)))
    assert found.longest_outage == pytest.approx(3.1)


def test_an_unending_outage_lasts_until_the_last_request() -> None:
    tries = (operation(2.5, 2.6, outcome=Outcome.FAILED), operation(9.0, 9.1, outcome=Outcome.FAILED))
    (found,) = recoveries(recording(operation(1.0, 1.1), *tries))
    assert (found.longest_outage, found.recovered_after, found.served_share) == (6.5, 5.0, 0.0)


def test_it_serves_again_when_every_key_does() -> None:
    history = (
        operation(4.1, 4.2, key="well"),
        operation(4.1, 4.3, key="ill", outcome=Outcome.FAILED),
        operation(4.5, None, key="ill", outcome=Outcome.UNKNOWN),
        operation(6.0, 6.5, key="ill"),
        operation(9.9, 9.95, key="only tried much later"),
    )
    (found,) = recoveries(recording(*history))
    assert found.recovered_after == pytest.approx(2.5)


def test_an_unaffected_key_counts_only_for_the_wait_of_its_client() -> None:
    (found,) = recoveries(recording(operation(7.0, 7.25)))
    assert found.recovered_after == pytest.approx(0.25)


def test_keys_of_one_partition_serve_for_each_other() -> None:
    def put(begun: float, ended: float | None, key: str, partition: int) -> Operation:
        outcome = Outcome.UNKNOWN if ended is None else Outcome.OK
        receipt = None if ended is None else (("partition", partition),)
        return Operation("c", "put", key, "v", None, begun, ended, outcome, receipt)

    history = (
        put(1, 1.1, "a", 1),
        put(1, 1.1, "b", 1),
        put(4.1, None, "a", 1),
        put(4.2, 4.7, "b", 1),
        put(9, 9.1, "a", 1),
    )
    (found,) = recoveries(recording(*history))
    assert found.recovered_after == pytest.approx(0.7)


def test_one_unavailable_partition_is_an_outage_although_others_are_written() -> None:
    def put(at: float, keyspace: str, partition: int, took: float = 0.1) -> Operation:
        receipt = (("node", "n1"), ("keyspace", keyspace), ("partition", partition))
        return Operation("c", "put", f"{at}", "v", None, at - took, at, Outcome.OK, receipt)

    busy = [put(at / 10, keyspace, 1) for at in range(10, 60) for keyspace in ("carts", "users")]
    (found,) = recoveries(recording(*busy, put(1.5, "users", 2), put(3.5, "users", 2, took=1.9), put(4.5, "users", 2)))
    assert found.longest_outage == pytest.approx(1.5)
    (found,) = recoveries(recording(*busy))
    assert found.longest_outage == pytest.approx(0.1)


def test_reads_and_refused_swaps_are_no_acknowledged_writes() -> None:
    assert is_acknowledged_write(operation(0, 1))
    assert not is_acknowledged_write(operation(0, 1, "get"))
    assert not is_acknowledged_write(operation(0, 1, "cas", seen=False))
    assert not is_acknowledged_write(operation(0, 1, outcome=Outcome.FAILED))
    reading, writing = (
        Operation("c", "txn", None, parts, None, 0, 1, Outcome.OK)
        for parts in ((("r", "x", None),), (("r", "x", None), ("append", "x", 1)))
    )
    assert is_acknowledged_write(writing) and not is_acknowledged_write(reading)


def test_faults_at_the_same_time_are_not_alone() -> None:
    one, other, late = crash(), crash(3.0, 5.0), crash(8.0, None)
    found = recoveries(recording(operation(1.0, 1.1), operation(5.0, 5.1), faults=(one, other, late)))
    assert [each.has_no_overlap for each in found] == [False, False, True]
    assert found[2].recovered_after is None
    assert recovery_times(found) == []


def test_waiting_for_the_next_fault_is_not_held_against_the_last() -> None:
    later = crash(5.0, 9.0)
    found = recoveries(recording(operation(4.1, 4.2), operation(6.0, 9.5, key="other"), faults=(crash(), later)))
    assert [each.recovered_after for each in found] == pytest.approx([0.1, 0.5])
    assert recovery_times(found) == pytest.approx([0.1, 0.5])


def test_an_outage_is_one_although_each_key_is_written_once() -> None:
    def put(at: float, ended: float, outcome: Outcome = Outcome.OK) -> Operation:
        receipt = (("partition", 3),) if outcome is Outcome.OK else None
        return replace(operation(at, ended, key=f"k{at}", outcome=outcome), receipt=receipt)

    tries = [put(at, at + 0.1, Outcome.FAILED) for at in (2.5, 4.5, 6.5)]
    (found,) = recoveries(recording(put(1.0, 1.1), *tries, put(7.0, 7.5), put(8.0, 8.1)))
    assert found.longest_outage == pytest.approx(5.0) and found.recovered_after == pytest.approx(3.5)


def test_a_partition_that_never_serves_again_is_not_left_out() -> None:
    dead = [operation(at, at + 0.1, key="dead", outcome=Outcome.FAILED) for at in (4.5, 6.0, 9.0)]
    (found,) = recoveries(recording(operation(1.0, 1.1, key="dead"), operation(4.2, 4.3), *dead))
    assert found.recovered_after == pytest.approx(5.0)


def test_a_watcher_counts_for_no_write() -> None:
    gap = operation(3.0, 3.0, "gap", key="w1")
    (found,) = recoveries(recording(operation(1.0, 1.1), operation(2.5, 2.6, outcome=Outcome.FAILED), gap))
    assert found.served_share is not None and found.recovered_after is None and not is_acknowledged_write(gap)


def test_waits_without_a_fault_are_counted_separately() -> None:
    faults = (crash(2.0, 4.0), crash(3.0, 5.0), crash(9.0, None))
    acknowledged = [operation(at, at + 0.1) for at in (1.0, 1.5, 3.5, 5.1, 5.2, 7.9, 8.9)]
    late = operation(5.4, None, outcome=Outcome.UNKNOWN)
    found = fault_free_period(recording(*acknowledged, late, faults=faults))
    assert (found.longest_outage, found.outage_began) == pytest.approx((2.6, 5.4))
    assert found.served_share == pytest.approx(6 / 7)
    assert found.previous_fault == faults[1]
    result = fault_free_sentence(found)
    assert "from 5.4 s on (400 ms after the end of Crash: nodes catch up" in result
    assert "was not the cause" in fault_free_sentence(replace(found, outage_began=12.0))
    assert "before the first fault" in fault_free_sentence(replace(found, previous_fault=None))
