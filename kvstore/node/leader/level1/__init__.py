"""Format level 1, where each partition is a Raft group. Old data and clusters that hold their level need it.

group.py         the group of a single partition
state.py         its state machine
sealed_rows.py   its rows during the migration to a shared group
"""
