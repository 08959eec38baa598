"""A cluster of real processes whose network is impaired below TCP."""

import asyncio

from chaos.netns.network import NamespaceNetwork
from chaos.runner.live_cluster import LiveTestbed
from kvstore.local.cluster import ProcessCluster
from kvstore.sim.faults import Fault

CUTS = "the network was cut below TCP: packets vanished, connections hung"
WITH_NETEM = "delay, loss and limited bandwidth were simulated there, too"
WITHOUT_NETEM = "delay and loss were simulated by the nodes, message by message: this kernel has no netem"


class NetnsCluster(LiveTestbed):
    """A running cluster and its network."""

    def __init__(self, cluster: ProcessCluster, network: NamespaceNetwork) -> None:
        super().__init__(cluster)
        self._network = network
        self.notes = (f"{CUTS}; {WITH_NETEM if network.has_netem else WITHOUT_NETEM}",)

    async def inject(self, fault: Fault) -> None:
        left = await asyncio.to_thread(self._network.inject, fault)
        if left is not None:
            await super().inject(left)
