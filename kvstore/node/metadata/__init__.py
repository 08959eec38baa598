"""Group 0, which replicates the metadata of the cluster: its nodes, keyspaces and partitions.

Start with `state.py`, which has the metadata and its changes. `group.py` keeps it in rows, and plans and
proposes changes. `level_raise.py` decides when the format level of the cluster rises, `hand_over.py` when a partition
moves to another group.

`joining.py` admits nodes, and records their new addresses.
"""
