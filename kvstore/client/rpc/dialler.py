"""Dialler: creates the transports of a client, and knows whether they end in this process."""

from collections.abc import Callable

from kvstore.client.rpc.transport import DirectNode, Transport


class Dialler:
    """All connections of a client get their transports from `dial`."""

    def __init__(self, connect: Callable[[str], Transport]) -> None:
        self.connect = connect
        self.host_node = ""
        """For the client of a gateway: the node at which all its connections end, whichever node they are named for."""
        self.direct_node: DirectNode | None = None
        """The node, if it runs in this process: it serves most reads of single keys without messages."""

    @property
    def is_inside_node(self) -> bool:
        """Whether all sessions end in this process, as those of a gateway or an embedded database do."""
        return bool(self.host_node) or self.direct_node is not None

    def dial(self, address: str) -> Transport:
        """Return a transport that is not open yet. Raises the errors of `connect`, such as ClientClosed."""
        transport = self.connect(address)
        if isinstance(transport, DirectNode):
            self.direct_node = transport
        return transport

    def on_fork(self) -> None:
        self.direct_node = None  # it runs in the parent
