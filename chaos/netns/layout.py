"""Network layout of a run: each node is linked to a router, and so is this machine, where the clients run.

    n1 ──┐
    n2 ──┤ router ── clients
    n3 ──┘

The router is a namespace, too. So packets do not pass the machine's own firewall rules, and all faults are applied in
one place. The router's interfaces have the names of the nodes.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.core.ids import NodeId

CLIENTS: Final = NodeId("clients")
ADDRESS_RANGE: Final = "198.18.0.0/15"
"""Address range for network benchmarks (RFC 2544), which no other host should use. A run takes 256 addresses of it."""
SUBNETS: Final = tuple(f"198.{18 + number // 256}.{number % 256}" for number in range(512))
_ROUTER = 253
_CLIENTS = 254


@dataclass(frozen=True, slots=True)
class NetworkLayout:
    """The addresses, and the lines of `ip -batch` that create the network."""

    net: str
    """The first three numbers of every address."""
    nodes: tuple[NodeId, ...]

    def address(self, end: NodeId) -> str:
        """Return the address of a node, or of the clients."""
        return f"{self.net}.{_CLIENTS if end == CLIENTS else self.nodes.index(end) + 1}"

    @property
    def router(self) -> str:
        return f"{self.net}.{_ROUTER}"

    def client_commands(self, interface: str, router_pid: int) -> Sequence[str]:
        """Return the commands for the clients' side. They also start the loopback interface, in case this is a new
        namespace.
        """
        return (
            "link set lo up",
            f"link add {interface} type veth peer name {CLIENTS} netns {router_pid}",
            f"address add {self.address(CLIENTS)} dev {interface}",
            f"link set {interface} up",
            f"route add {self.net}.0/24 via {self.router} dev {interface} onlink src {self.address(CLIENTS)}",
        )

    def router_commands(self, pids: Mapping[NodeId, int]) -> Sequence[str]:
        """Return the commands for the router, to be run after `machine`. Segments are limited to the size of a
        packet, so that one loss does not drop forty packets.
        """
        wires = [f"link add {node} type veth peer name eth0 gso_max_segs 1 netns {pid}" for node, pid in pids.items()]
        ends = [
            (f"address add {self.router} dev {end}", f"link set {end} up", f"route add {self.address(end)} dev {end}")
            for end in (*self.nodes, CLIENTS)
        ]
        return (*wires, *(line for lines in ends for line in lines))

    def node_commands(self, node: NodeId) -> Sequence[str]:
        """Return the commands for a node's namespace, to be run after `router_commands`."""
        return (
            "link set lo up",
            f"address add {self.address(node)} dev eth0",
            "link set eth0 up",
            f"route add default via {self.router} dev eth0 onlink",
        )
