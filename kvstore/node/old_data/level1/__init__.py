"""Format level 1, where each partition is a Raft group.

These groups run as live Raft groups until they are handed over: the logs of their replicas end differently, so only an
election can say what was committed, and open transactions need further entries. The level rises before the hand-overs,
so a cluster at any level may still have such groups.

group.py         the group of a single partition
state.py         its state machine
migration.py     chooses the next partition that moves to a shared group
sealed_rows.py   its rows during that move, and what is left of the group afterwards
"""
