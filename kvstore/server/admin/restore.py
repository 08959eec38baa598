"""Ends a restore. The keyspaces that it replaces in leader mode are prepared as for a drop (`drop_keyspace.py`)."""

import asyncio
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from kvstore.core.backup_data import SWITCHES_MAX
from kvstore.core.errors import ChangeIncomplete, InvalidRequest, KvError
from kvstore.core.ids import KeyspaceId
from kvstore.node.metadata.commands.restores import replaced_by
from kvstore.node.requests.cluster_requests import KeyspaceSwitch, SwitchKeyspacesRequest
from kvstore.node.requests.messages import Request
from kvstore.placement.ring import Ring
from kvstore.server.admin.drop_keyspace import DropPreparation
from kvstore.server.admin.maintenance import NodeHandle, now
from kvstore.v1 import admin_pb2 as pb


async def switch_keyspaces(
    host: NodeHandle,
    ring: Ring,
    commit: Callable[[Request, int], Awaitable[Ring]],
    request: pb.SwitchKeyspacesRequest,
    ends_at: float,
) -> None:
    """`commit` submits a change and returns the ring that has it. Raises KvError."""
    switches = _decode(request)
    preparations = {
        switch.name: DropPreparation(host, decider, commit, ends_at)
        for switch in switches
        if (replaced := replaced_by(ring.keyspaces, switch)) is not None
        and (decider := ring.keyspaces.decider_of(replaced)).settings.mode == "leader"
    }
    try:
        revisions = {name: await preparation.mark() for name, preparation in preparations.items()}
        obstacles = await asyncio.gather(*(each.wait_for_decisions() for each in preparations.values()))
        if obstacle := next(filter(None, obstacles), ""):
            raise ChangeIncomplete(f"{obstacle}, or first drop it with force (--force)")
        prepared = tuple(replace(switch, revision=revisions.get(switch.name)) for switch in switches)
        await commit(SwitchKeyspacesRequest(prepared), max(1, int((ends_at - now()) * 1000)))
    except KvError:
        for preparation in preparations.values():
            await preparation.unmark()
        raise


def _decode(request: pb.SwitchKeyspacesRequest) -> list[KeyspaceSwitch]:
    if not 0 < len(request.switches) <= SWITCHES_MAX:
        raise InvalidRequest(f"a call switches 1 to {SWITCHES_MAX} keyspaces; nothing was done")
    return [KeyspaceSwitch(each.name, KeyspaceId(each.id), each.replaced_id) for each in request.switches]
