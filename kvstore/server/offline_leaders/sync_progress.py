"""`sync` and `sync_status` of an offline leader, over real connections (`home_cluster.py`) or simulated ones."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Collection
from typing import Final

from kvstore.core.errors import (
    ClockTooFarAhead,
    DeadlineExceeded,
    DivergedLeader,
    InvalidRequest,
    KvError,
    NotConnected,
)
from kvstore.core.ids import NodeId
from kvstore.core.text_format import format_count
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.node import Node
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.partitioning.nodes import HomeCluster
from kvstore.server.offline_leaders.sync_barrier import SyncBarrier
from kvstore.server.offline_leaders.sync_status import Obstacles, SyncStatus

SYNC_POLL_S = 0.02
CONNECTING_S_MAX = 1.0
"""Seconds for which `sync` waits for replicas whose connection has neither opened nor failed."""
DIVERGED_AFTER_S = 3.0
"""Seconds for which all nodes must lack writes that cannot be sent from here. Their version vectors may be outdated, or
another offline leader may send the writes.
"""
SET_OFFLINE: Final = "the database is set offline; local writes are kept and sent later"


class SyncProgress(ABC):
    """Observes how far an embedded node and its home clusters have exchanged their writes. `name` is a keyspace."""

    def __init__(self) -> None:
        self._obstacles: dict[str, Obstacles] = {}
        self._is_offline = False
        """Whether the application has switched synchronization off."""

    @property
    @abstractmethod
    def _node(self) -> Node: ...

    @abstractmethod
    def _is_dialling(self, name: str) -> bool:
        """Return whether the keyspace has joined a cluster, and the database is not set offline."""

    @abstractmethod
    def _early_s(self, name: str) -> float:
        """Return the seconds until the cluster accepts the writes whose timestamps are too far ahead of its clock."""

    @abstractmethod
    def _ask_for_vectors(self, peers: Collection[NodeId]) -> None:
        """Let these replicas send their present version vectors."""

    def _partitions(self, name: str) -> list[MultileaderPartition]:
        keyspace, _ = self._keyspace(name)
        found = (self._node.replicas.multileader_partition(each.id) for each in keyspace.partitions)
        return [partition for partition in found if partition is not None]

    def _keyspace(self, name: str) -> tuple[Keyspace, HomeCluster]:
        ring = self._node.ring
        assert ring is not None, "only called for a keyspace of the ring"
        keyspace = ring.keyspace(name)
        if keyspace.home is None:
            raise InvalidRequest(f"{name!r} has not joined a cluster, or was dropped and created again since")
        return keyspace, keyspace.home

    def _lasting_error(self, name: str, outdated: Collection[KvError] = ()) -> KvError | None:
        """Return the cluster's refusal, or else the lasting error for which no replica can be reached."""
        obstacles = self._obstacles[name]
        return obstacles.refusal or obstacles.common_error(self._keyspace(name)[1].replica_addresses, outdated)

    def status(self, name: str) -> SyncStatus:
        """Report how many writes wait, and why. Raises InvalidRequest if the keyspace has not joined a cluster."""
        partitions = self._partitions(name)
        is_connected = self._is_dialling(name) and all(each.replica.state.sources for each in partitions)
        waiting = sum(each.count_waiting_writes() for each in partitions)

        error: KvError | None
        if not self._is_dialling(name):
            error = NotConnected(SET_OFFLINE)
        elif not is_connected:
            error = self._lasting_error(name) or self._obstacles[name].not_connected()
        elif waiting and (early_s := self._early_s(name)):
            error = too_early(early_s)
        else:
            error = self._obstacles[name].divergence

        return SyncStatus(
            name=self._keyspace(name)[1].name, connected=is_connected, waiting_writes=waiting, error=error
        )

    def _check_can_sync(self, name: str) -> None:
        if self._is_offline:
            raise NotConnected(SET_OFFLINE)
        if not self._is_dialling(name):
            raise InvalidRequest(f"{name!r} has not joined a cluster: there is nothing to synchronize with")

    async def sync(self, name: str, timeout_s: float) -> None:
        """Wait until the cluster has all local writes, and this database has all that the cluster had at the call.

        For each partition, at least one of its nodes must be connected, and all connected ones must be in sync. Raises
        KvError if the cluster refuses this leader or TLS fails, DivergedLeader if the cluster has lost writes that it
        cannot get from here, ClockTooFarAhead if writes are not due before the timeout, or DeadlineExceeded.
        """
        self._check_can_sync(name)
        ends_at = _now() + timeout_s
        try:
            async with asyncio.timeout_at(ends_at):
                await self._wait_in_sync(name, ends_at)
        except TimeoutError:
            status = self.status(name)
            raise DeadlineExceeded(
                f"{name!r} and its cluster were not in sync after {timeout_s:g} s; local writes are kept "
                f"({status.waiting_writes:,} waiting){f': {status.error}' if status.error else ''}"
            ) from None

    async def _wait_in_sync(self, name: str, ends_at: float) -> None:
        barriers = [SyncBarrier(each.replica) for each in self._partitions(name)]
        queried: set[NodeId] = set()
        outdated = list(self._obstacles[name].by_address.values())
        began = sendable_at = _now()
        connecting_until = began + min(CONNECTING_S_MAX, (ends_at - began) / 2)

        while True:
            _, home = self._keyspace(name)
            if (error := self._lasting_error(name, outdated)) is not None:
                raise error

            early_s = self._early_s(name)
            is_too_early = early_s > max(0.0, ends_at - _now())
            up = {peer for barrier in barriers for peer in barrier.replica.state.sources}

            # A replica that has come up is first asked for its present version vector. After that the wait ends with
            # an error if writes can never be sent, with success if all is exchanged, and with an error if only writes
            # are left whose timestamps the cluster will not accept before the deadline.
            if up - queried:
                self._ask_for_vectors(up - queried)
                queried |= up
            elif lost := sum(barrier.count_unsendable_writes() for barrier in barriers):
                if _now() - sendable_at > DIVERGED_AFTER_S:
                    raise diverged(home, lost)
            elif all(barrier.is_in_sync() for barrier in barriers):
                if _now() >= connecting_until or not self._is_connecting(name, up):
                    return
            elif is_too_early and all(barrier.has_received() for barrier in barriers):
                raise too_early(early_s)
            else:
                sendable_at = _now()

            await asyncio.sleep(SYNC_POLL_S)

    def _is_connecting(self, name: str, up: Collection[NodeId]) -> bool:
        """Return whether a replica is not connected yet, although no attempt to reach it has failed."""
        _, home = self._keyspace(name)
        expected = home.replica_addresses - self._obstacles[name].by_address.keys()
        return any(node.client_address in expected and home.peer(node.id) not in up for node in home.nodes)


def _now() -> float:
    return asyncio.get_running_loop().time()


def too_early(early_s: float) -> ClockTooFarAhead:
    return ClockTooFarAhead(
        f"this database has written with a clock that was ahead of the cluster's. Its writes are kept, and are sent in "
        f"{early_s:,.0f} s; or join from an empty folder, and copy them there",
        ahead_ms=round(early_s * 1000),
    )


def diverged(home: HomeCluster, lost: int) -> DivergedLeader:
    return DivergedLeader(
        f"{home.name} has {format_count(lost, 'write')} that the cluster has lost with a disk, and can no longer "
        "synchronize; its data is kept. Join from an empty folder, put there what only this one has, and "
        f"run `kvstore cluster forget {home.name}`",
        node=home.name,
    )
