"""Which replica continues after a disaster. `tests/sim/test_disaster_recovery.py` runs whole recoveries."""

from kvstore.data_model.log_entries import LogPosition
from kvstore.planning.recovery_plan import ReplicaState, newest_replica


def replica(last, *, term, commit, is_usable=True):
    return ReplicaState(0, True, is_usable, term, LogPosition(*last), commit)


def test_a_longer_log_may_have_acknowledged_entries_that_are_not_known_to_be_committed():
    states = {"n1": replica((2, 9), term=2, commit=9), "n2": replica((2, 12), term=2, commit=8)}
    assert newest_replica(states) == "n2"


def test_a_log_of_a_later_leader_has_all_committed_entries():
    states = {"n1": replica((2, 12), term=2, commit=9), "n2": replica((3, 10), term=3, commit=0)}
    assert newest_replica(states) == "n2"


def test_the_log_of_a_deposed_leader_does_not_replace_applied_entries():
    """Figure 8 of the Raft paper: the leader of term 4 has committed entry 2 of term 2, and n5 has one of term 3."""
    states = {"n2": replica((2, 2), term=4, commit=2), "n5": replica((3, 2), term=3, commit=1)}
    assert newest_replica(states) == "n2"


def test_of_equal_logs_one_with_a_usable_state_continues():
    states = {"n1": replica((2, 9), term=2, commit=9, is_usable=False), "n2": replica((2, 9), term=2, commit=9)}
    assert newest_replica(states) == "n2"


def test_of_equal_logs_one_that_has_kept_its_disk_continues():
    """Only its node has the rows that a hand-over is about to adopt."""
    refilled = ReplicaState(0, False, True, 2, LogPosition(2, 9), 9)
    assert newest_replica({"n1": refilled, "n2": replica((2, 9), term=2, commit=9)}) == "n2"


def test_empty_replicas_do_not_continue():
    assert newest_replica({"n1": replica((0, 0), term=5, commit=0)}) is None
