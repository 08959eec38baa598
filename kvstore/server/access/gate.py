"""The gate of a node: admits callers."""

from typing import TYPE_CHECKING

from kvstore.server.access.authentication import Credentials
from kvstore.server.access.caller import Caller

if TYPE_CHECKING:
    from kvstore.server.runtime import NodeRuntime


class Gate:
    """Turns credentials into callers."""

    def __init__(self, runtime: "NodeRuntime") -> None:
        self._runtime = runtime
        self.anonymous = Caller()
        """The caller without credentials. It has every right until authentication is enabled, and none afterwards."""

    async def authenticate(self, credentials: Credentials, address: str) -> Caller:
        """Return the caller of a client at this address. Raises Unauthenticated or Overloaded."""
        return self.anonymous
