"""What a keyspace inherits from the one whose name it takes, in a restore or a `keyspace copy --replace`.

Its consumer groups get a start in the new keyspace before the switch, so they miss no write after it. A restore
also marks that as a gap, because it undoes writes without events. The node that makes the switch passes on the fencing
tokens (`server/admin/timestamp_floor.py`), except after a drop.
"""

from collections.abc import Collection
from typing import Final

from kvstore.client.backup.calls import Calls, run_all
from kvstore.client.backup.results import FailedStep
from kvstore.client.foundation.feeds import Feed, Keyspaces
from kvstore.client.foundation.foundation import keyspace_foundation
from kvstore.client.routes.routing import Route
from kvstore.clocks.hybrid_clock import timestamp_at
from kvstore.core.errors import ClockTooFarAhead, KvError, UnknownKeyspace
from kvstore.core.ids import Millis, PartitionId
from kvstore.core.staged_names import final_name
from kvstore.data_model.watch_groups import SUBSCRIPTION_KEY, WATCH_GROUPS
from kvstore.layers.groups.group_state import consumer_groups, group_rows, store_group_starts
from kvstore.v1 import admin_pb2 as pb

MARKS_AT_ONCE: Final = 32
TIMEOUT_S_MAX: Final = 10.0
"""For what a restore can do without. It may be the remedy for a cluster in which other keyspaces are unavailable."""


class Predecessor:
    """The keyspace that has a name now, if any. What cannot be passed on is added to `warnings`."""

    def __init__(self, calls: Calls, name: str, warnings: list[str]) -> None:
        self._calls = calls
        self._runtime = calls.runtime
        self._base = keyspace_foundation(calls.runtime, name)
        self._name = name
        self._warnings = warnings
        self._groups: dict[str, bytes | None] = {}
        """Its groups, with their stored subscriptions."""
        self._latest = 0
        """Its largest timestamp before it was dropped."""
        self._read_at = self._dropped_at = 0.0

    @property
    def _deadline(self) -> float:
        return self._runtime.clock() + min(self._calls.patience_s, TIMEOUT_S_MAX)

    async def before_drop(self) -> None:
        """Read what is passed on, because the keyspace will be gone when its heir is complete."""
        await self._read_groups()
        route = self._runtime.cluster_map.route(self._name)
        if route.info.mode == "leader":
            self._read_at = self._runtime.clock()
            self._latest = max(await self._marks(route, closes=0))

    def after_drop(self) -> None:
        self._dropped_at = self._runtime.clock()

    async def pass_on(self, heir: Route, *, is_restore: bool) -> None:
        """Prepare a keyspace that has all its keys, and is about to take the name. Raises KvError."""
        await self._read_groups()
        feed = Feed(self._runtime, heir)
        try:
            await store_group_starts(self._base, feed, self._groups, self._calls.patience_s, is_restore=is_restore)
        except KvError as error:  # the keys matter more
            self._warnings.append(_start_first(self._name, error))

        if self._latest and heir.info.mode == "leader":
            served_ms = Millis(int((self._dropped_at - self._read_at) * 1000) + 1)
            floor = self._latest + timestamp_at(served_ms)
            try:
                if min(await self._marks(heir, closes=0)) <= floor:
                    await self._marks(heir, closes=floor)
            except ClockTooFarAhead as error:
                self._warnings.append(FailedStep(f"{self._name}: fencing tokens may be lower than before: {error}"))

    async def _read_groups(self) -> None:
        if self._runtime.cluster_map.id_of(self._name) is None:
            return
        try:
            names = await consumer_groups(self._base, self._deadline)
            self._groups = dict.fromkeys(names) | self._groups
            first_id = Keyspaces(self._base).known_feed(self._name).keyspace_ids[0]
            for name in names:
                rows = group_rows(self._base, name, first_id, TIMEOUT_S_MAX)
                self._groups[name] = await rows.get(SUBSCRIPTION_KEY)
        except UnknownKeyspace:
            pass  # another client has dropped it
        except KvError as error:
            self._warnings.append(_start_first(self._name, error))

    async def _marks(self, route: Route, closes: int) -> list[int]:
        """Return the present timestamp of each partition. Its later writes get timestamps above `closes`."""
        timestamps = []

        async def mark(partition_id: PartitionId) -> None:
            reply = await self._calls.at_any(pb.BackupMarkRequest(group=partition_id, closes=closes))
            timestamps.append(reply.stamp)

        await run_all(mark, route.partition_ids, MARKS_AT_ONCE)
        return timestamps


async def begin_salvaged_groups(calls: Calls, route: Route, groups: Collection[str], warnings: list[str]) -> None:
    """Give a start to those groups of a salvaged keyspace whose positions the cluster has lost."""
    if not groups:
        return
    base = keyspace_foundation(calls.runtime, route.info.name)
    deadline = base.clock() + calls.patience_s
    try:
        await Keyspaces(base).create_if_absent(WATCH_GROUPS, deadline)
        known = await consumer_groups(base, deadline)
        lost = dict.fromkeys(sorted(set(groups).difference(known)))
        await store_group_starts(base, Feed(calls.runtime, route), lost, calls.patience_s, is_restore=True)
    except KvError as error:
        warnings.append(_start_first(final_name(route.info.name), error))


def _start_first(keyspace: str, error: KvError) -> FailedStep:
    advice = "start any consumer groups before the writers, because they could not be passed on"
    return FailedStep(f"{keyspace}: {advice}: {error}")
