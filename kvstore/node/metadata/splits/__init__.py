"""What the leader of the metadata group decides about a split, which gives a keyspace more partitions.

    coordinator.py   answers requests, and proposes what the two pure modules decide; start here
    planning.py      what a requested split would do, and why it is refused
    tracker.py       when a split advances, begins another attempt, or is cancelled

`partitioning/split.py` describes the stages, and `commands/splits.py` has the commands that record them.
"""
