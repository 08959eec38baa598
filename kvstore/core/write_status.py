"""Whether a write was executed, and if not, why. All replication modes and data types report it in these terms."""

from enum import IntEnum


class Status(IntEnum):
    """The result of a command. It is stored, so that a retry gets the first response."""

    WRITTEN = 0
    NOT_FOUND = 1  # a delete of an absent key, or an edit that changed nothing
    FAILED_CONDITION = 2  # `timestamp` is the current version's timestamp, 0 if the key is absent
    NOT_EXECUTED = 3  # another command of its atomic batch failed
    TOO_MANY_SIBLINGS = 4  # leaderless: no further sibling is accepted; `timestamp` is their number
    # the update is for another type; `timestamp` is the current one (`crdt.updates.Type`), 0: a plain value
    WRONG_TYPE = 5
    TOO_LARGE = 6  # the update would make the value larger than allowed, to `timestamp` bytes
    OUT_OF_RANGE = 7  # an update would take a counter beyond 64 bits
    # a transaction lost against another one; `timestamp` is the index of the conflict in its checks (`key_at`)
    CONFLICT = 8
    ABORTED = 9  # a transaction whose coordinator was lost before it was decided
    REUSED = 10  # the operation id is known with another fingerprint; the first answer stays
    HOLDS_LOCK = 11  # the key holds a lock or an election, which only its own calls may write
