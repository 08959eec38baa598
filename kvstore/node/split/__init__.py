"""A node's part in a split: it divides its replicas of the parent partitions among their children.

The metadata group decides the stages (`partitioning/split.py`). `docs/internals/splits.md` explains why no write is
lost.

    member.py            follows the stages, paces the copy, and reports
    copies.py            all copies of the node, from their records on disk to their removal
    parent_copy.py       divides the rows of one parent while it serves clients
    agreement.py         decides when a parent can be fenced and sealed, and lets its replicas compare their records
    lagging_watches.py   delays the fence and the seal for watches that are catching up
    children.py          makes replicas of the copied rows, at the switch
    unsealed_parents.py  saves the keys of a parent on an older disk, which its children may lack
"""
