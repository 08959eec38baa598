"""Group 0, which replicates the metadata of the cluster: its nodes, keyspaces and partitions.

The state, which is the same on every node. Start with the first:

    state.py              the metadata, and the commands that change it
    replica_state.py      the commands of changes of replicas
    plan_state.py         staged and committed changes of the cluster
    recovery.py           the command that recovers from a disaster
    group.py              the replica: keeps the metadata in rows, and proposes commands

What the leader decides:

    leader.py             passes requests and reports to the modules below
    keyspace_planning.py  the partitions of a new keyspace
    abandoned_drops.py    when the mark of an unfinished drop is removed
    level_raise.py        when the format level of the cluster rises
    hand_over.py          when a partition moves to another group
    replica_changes.py    when a change of replicas advances
    joining.py            which nodes may join, and their new addresses
    plan_coordinator.py   plans: `plan_actions.py` stages and commits them, `plan_view.py` shows them, and
                          `plan_executor.py` and `plan_tasks.py` begin their moves
"""
