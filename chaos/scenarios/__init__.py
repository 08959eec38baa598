"""Scripted fault scenarios for the simulator: several faults in a row, each triggered by an event of the cluster.

`context` has what a scenario can observe and do. The scenarios are in `raft`, `leaderless` and `transactions`.
"""
