"""Transactions over several partitions, at the leader. `state/` applies their log entries.

one_phase_commit.py          in one group, with one entry
transaction_coordinator.py   in several groups, with two-phase commit
drop_fence.py                during the drop of a keyspace
"""
