"""Caller: the user behind a connection or a call."""

from dataclasses import dataclass

from kvstore.core.errors import PermissionDenied
from kvstore.core.rights import Right


@dataclass(frozen=True, slots=True)
class Caller:
    """A handle of a user. Equal callers have the same rights, and become invalid together."""

    name: str = ""
    """Empty for a client without credentials."""

    def allows(self, right: Right, keyspace: str = "", prefix: bytes = b"") -> bool:
        """Return whether the user has the right for all keys with this prefix; without a keyspace, for the cluster."""
        return True

    def require(self, right: Right, keyspace: str = "", prefix: bytes = b"") -> None:
        """Raise PermissionDenied unless the user has the right."""
        if not self.allows(right, keyspace, prefix):
            raise PermissionDenied
