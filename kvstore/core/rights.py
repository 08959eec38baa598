"""Rights: what a user may do with keys, keyspaces and the cluster."""

from enum import StrEnum


class Right(StrEnum):
    """What a grant allows."""

    READ = "read"
    WRITE = "write"
    ADMIN = "admin"
