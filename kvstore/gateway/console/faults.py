"""Shows and changes the injected faults. Only a node of a local cluster with `testing.faults` does either."""

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated

import msgspec
from google.protobuf.wrappers_pb2 import BytesValue

from kvstore.access.rights import Right
from kvstore.core.errors import PermissionDenied
from kvstore.gateway.http.routing import Call
from kvstore.gateway.http.schema import Input
from kvstore.node.config import NodeConfig
from kvstore.server.access.audit import audited

if TYPE_CHECKING:
    from kvstore.local.injected_faults import InjectedFaults
    from kvstore.local.own_cluster import LinkFaults, OwnCluster

Links = Annotated[tuple[tuple[str, str], ...], msgspec.Meta(max_length=100)]
DelayMs = Annotated[int, msgspec.Meta(ge=0, le=60_000)]


async def own_cluster(config: NodeConfig) -> "OwnCluster | None":
    """Return the local cluster of this node, if it has one and allows faults. No other node loads that code."""

    def read() -> "OwnCluster | None":
        from kvstore.local.own_cluster import read_own_cluster  # noqa: PLC0415  # every node resolves lazy ones

        return read_own_cluster(config)

    return await asyncio.to_thread(read) if config.testing.faults else None


class Faults(msgspec.Struct, frozen=True, kw_only=True):
    """The faults in force. `OwnCluster` describes the fields."""

    lines: list[str]
    links: "list[LinkFaults]"
    cut_off: list[str]
    """From the serving node."""
    loss_percent: float
    delay_ms: int
    reorder_ms: int
    is_repair_paused: bool
    may_change: bool


async def faults_for(call: Call) -> Faults | None:
    """Return the faults, if there can be any and the caller may monitor the cluster."""
    config = call.runtime.config
    cluster = await own_cluster(config) if call.caller.allows(Right.READ) else None
    if cluster is None:
        return None
    usual = cluster.conditions
    return Faults(
        lines=cluster.faults,
        links=cluster.links,
        cut_off=cluster.cut_off_from(config.node.id),
        loss_percent=usual.loss_per_mille / 10,
        delay_ms=usual.delay_us_min // 1000,
        reorder_ms=0 if usual.in_order else (usual.delay_us_max - usual.delay_us_min) // 1000,
        is_repair_paused=cluster.is_repair_paused,
        may_change=call.caller.allows(Right.ADMIN),
    )


class FaultChange(Input, omit_defaults=True):
    """Changes of the faults, which are made in this order."""

    heal_all: bool = False
    heal: Links = ()
    cut: Links = ()
    loss_percent: Annotated[float, msgspec.Meta(ge=0, le=100)] | None = None
    delay_ms: DelayMs | None = None
    reorder_ms: DelayMs | None = None
    is_repair_paused: bool | None = None

    def apply_to(self, faults: "InjectedFaults") -> None:
        if self.heal_all:
            faults.heal_network()
        for ends in self.heal:
            faults.set_link(*ends, is_cut=False)
        for ends in self.cut:
            faults.set_link(*ends, is_cut=True)
        if self.loss_percent is not None:
            per_mille = round(10 * self.loss_percent)
            faults.change_links((), lambda link: replace(link, loss_per_mille=per_mille))
        if (delay_ms := self.delay_ms) is not None:
            faults.change_links((), lambda link: link.with_delay(1000 * delay_ms))
        if (reorder_ms := self.reorder_ms) is not None:
            faults.change_links((), lambda link: link.with_reordering(1000 * reorder_ms))
        if self.is_repair_paused is not None:
            faults.set_repair_paused(self.is_repair_paused)


async def change_faults(call: Call, body: FaultChange) -> Faults | None:
    """The other nodes get the caller's credentials, and check them again."""
    with audited("change_faults", BytesValue(value=msgspec.json.encode(body)), call.caller.name):
        call.caller.require(Right.ADMIN)
        cluster = await own_cluster(call.runtime.config)
        if cluster is None:
            raise PermissionDenied("faults need a cluster of `kvstore local` with testing.faults; nothing was done")
        header = call.request.headers.get("authorization")
        login = (("authorization", header),) if header else ()
        await asyncio.to_thread(cluster.change_faults, body.apply_to, login)
    return await faults_for(call)
