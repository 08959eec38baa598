"""The standing of a node's replica. The numbers are stored on disk (`storage/replica_metadata.py`)."""

from enum import IntEnum


class VoterStatus(IntEnum):
    """Whether a node's rows for a replica set are a complete replica. A running replica has one of the first two."""

    VOTER = 0
    """The disk holds everything that the replica has acknowledged. Modes without elections use this value, too."""
    RECOVERING = 1
    """The replica may have lost its vote or some writes. It counts for no quorum until it has caught up."""
    HINTS_ONLY = 2
    """The node has no replica, but stores hints for the replicas of a leaderless partition."""
    KEPT = 3
    """Rows from an older copy of the disk, which are kept under another number until the replica is complete again."""
    EMPTIED = 4
    """The group was of format level 1, and has handed its only partition over to a shared group."""
