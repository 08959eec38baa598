"""Interface of the cluster that a run uses, whether it consists of real processes or is simulated.

Coroutines run in the cluster's own time: `asyncio.sleep(1)` takes one second of it.
"""

from collections.abc import Sequence
from typing import Protocol

from kvstore.client.api.client import AsyncClient
from kvstore.core.ids import NodeId
from kvstore.faults import Fault


class Testbed(Protocol):
    """A running cluster."""

    name: str
    """`live` or `sim`."""
    timeout_s: float
    """The timeout of new clients."""

    @property
    def machines(self) -> Sequence[NodeId]:
        """All machines so far, in the order of their first start."""
        ...

    @property
    def nodes(self) -> Sequence[NodeId]:
        """Those that were neither removed nor lost."""
        ...

    def is_running(self, node: NodeId) -> bool:
        """Return whether the machine has a process, which may be paused or stopping."""
        ...

    def now(self) -> float:
        """Return the seconds since the run began; monotonic."""
        ...

    def client(self, near: NodeId | None = None) -> AsyncClient:
        """Return a new client, which the caller must close. It prefers the zone of `near` where any replica will do."""
        ...

    async def inject(self, fault: Fault) -> None:
        """Inject a fault now. Raise InvalidRequest if this cluster does not support it."""
        ...

    async def wait_ready(self) -> None:
        """Wait after healing until every node reports that it serves. Raise NotReady."""
        ...

    def crash_logs(self) -> Sequence[str]:
        """Return the last log lines of nodes that ended by themselves."""
        ...
