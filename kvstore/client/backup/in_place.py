"""The destination of a restore below format level 4, where a keyspace cannot change its name.

The present keyspaces are dropped first. The new ones are created as incomplete, and accepted when all have their rows.
So the cluster knows of a restore whose process was killed: status reports its keyspaces, and backups leave them out.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from kvstore.client.backup.destination import CLEANUP_S, Destination
from kvstore.client.rpc.connection_pool import call_admin, fetch_ring
from kvstore.client.rpc.routing import Route
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.core.errors import ClientClosed, KeyspaceExists, KvError, UnknownKeyspace
from kvstore.core.text_format import format_names
from kvstore.v1 import admin_pb2 as pb

CREATIONS_MAX: Final = 10


class InPlaceDestination(Destination):
    """Other clients may take its names at any time, so each request has the id of its keyspace."""

    def __init__(self, runtime: ClientRuntime, patience_s: float, *, may_replace: bool) -> None:
        super().__init__(runtime, patience_s, may_replace=may_replace)
        self._created: dict[str, int | None] = {}
        """The ids of the keyspaces that it has created; None until a creation is answered."""
        self._marked: set[str] = set()
        """Those that the cluster knows as incomplete. Older nodes mark none."""

    async def create(self, requests: Sequence[pb.CreateKeyspaceRequest]) -> None:
        for request in requests:
            await self._create(request)

    async def _create(self, request: pb.CreateKeyspaceRequest) -> None:
        """Create a keyspace in place of any of that name. A client may create one in between, with other settings."""
        cluster_map = self._runtime.cluster_map
        name = request.name
        for _ in range(CREATIONS_MAX):
            if (present := cluster_map.id_of(name)) is not None:
                if not self._may_replace and present != self._created.get(name) and await self.has_keys(name):
                    break
                await self.drop(pb.DropKeyspaceRequest(name=name, id=present))

            self._created[name] = None
            with suppress(KeyspaceExists):
                created = await call_admin(self._runtime, request, self._deadline, repeatable=True)
                self._created[name] = created.id
                if created.is_incomplete:
                    self._marked.add(name)
                cluster_map.add_keyspace(created)
                return

            del self._created[name]
            await fetch_ring(self._runtime, self._deadline, latest=True)
        raise _name_taken_error(name)

    def route(self, name: str) -> Route:
        if self._runtime.cluster_map.id_of(name) not in (self._created[name], None):
            raise _name_taken_error(name)
        return self._runtime.cluster_map.route(name)

    async def publish(self) -> None:
        for name in sorted(self._marked):
            accept = pb.AcceptKeyspaceRequest(name=name, id=self._created[name])
            await call_admin(self._runtime, accept, self._deadline, repeatable=True)

    async def clean_up(self) -> str:
        existed: dict[str, bool] = {}
        with suppress(KvError):
            for name, keyspace_id in self._created.items():
                with suppress(UnknownKeyspace, ClientClosed):
                    if keyspace_id is None and await self.has_keys(name, CLEANUP_S):
                        raise _name_taken_error(name)  # the restore has not written them
                existed[name] = await self.drop(pb.DropKeyspaceRequest(name=name, id=keyspace_id), CLEANUP_S)
        outcomes = {
            "its keyspaces were dropped again": [name for name in existed if existed[name]],
            "these were gone already (any newer ones stay)": [name for name in existed if not existed[name]],
            "these keyspaces may be incomplete, so replace or drop them": list(self._created)[len(existed) :],
        }
        parts = [f"{outcome}: {format_names(names)}" for outcome, names in outcomes.items() if names]
        return "; ".join(parts) or "no keyspace was created"


def _name_taken_error(name: str) -> KvError:
    return KeyspaceExists(f"another client has created the keyspace {name} meanwhile: stop the clients first")
