"""PortableSpace: a space that can be pickled, for the tasks of other processes. Passwords and tokens are left out."""

import os
from dataclasses import replace
from functools import cache
from typing import Any
from uuid import uuid4

from kvstore.client.aio.view import KeyspaceView, view_of
from kvstore.client.api.space import AsyncSpace
from kvstore.client.arguments.config import ParsedUrl
from kvstore.client.sync.client import Client
from kvstore.client.sync.space import Space
from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import TimelineId


class PortableSpace:
    """In the process that created it, this uses the client of the space. A copy connects when it is first used."""

    def __init__(self, space: Space[Any]) -> None:
        self._space: Space[Any] | None = space
        self.token = uuid4().hex
        """Dask takes tasks with the same token for the same task."""

    def open(self) -> Space[Any]:
        if self._space is None:
            target, timeline, *settings = self._address
            client = _client_of(target, timeline)
            view = KeyspaceView(view_of(client).runtime, *settings)
            self._space = Space(AsyncSpace(view), client._thread)
        return self._space

    def __getstate__(self) -> tuple[Any, ...]:
        if self._space is None:
            return self._address

        view = view_of(self._space)
        target = view.runtime.target
        cluster = view.runtime.cluster_map
        if target is None:
            raise InvalidRequest("other processes cannot connect to an embedded or simulated node: use threads")
        endpoints = {*target.endpoints, *(node.client_address for node in cluster.nodes.values())} - {""}
        if view.options.session is not None:
            raise InvalidRequest("a session cannot be passed to other processes: use a space outside of it")
        target = replace(target, endpoints=tuple(sorted(endpoints)))
        return target, cluster.timeline, view.keyspace, view.prefix, view.codec, view.options

    def __setstate__(self, address: tuple[Any, ...]) -> None:
        self._space = None
        self._address = address
        self.token = uuid4().hex


@cache
def _client_of(target: ParsedUrl, timeline: TimelineId) -> Client:
    """Return the client that the tasks of this process share. It refuses other clusters at these addresses."""
    client = Client(replace(target, zone=os.environ.get("KVSTORE_ZONE") or target.zone))
    view_of(client).runtime.cluster_map.timeline = timeline
    return client
