"""The loop in which a node follows the backup schedule. Without a schedule it only waits for changes of the ring.

The schedule is one key, which all nodes poll. When it is this node's turn (`turns.py`), the node writes a lease into
that key with a compare-and-set. It renews the lease while a worker process takes the backup, and then records the
outcome.
"""

import asyncio
import logging
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from kvstore.access.rights import BACKUP_SCHEDULE
from kvstore.client.api.space import AsyncSpace
from kvstore.client.backup.schedule_state import KEY, Lease, ScheduleState, decode_state
from kvstore.clocks.versions import Version
from kvstore.core.errors import BackupError, KvError, UnknownKeyspace
from kvstore.core.ids import origin_of
from kvstore.core.limits import REPLICAS_DEFAULT
from kvstore.gateway.backups import turns
from kvstore.gateway.backups.launcher import run_worker
from kvstore.gateway.backups.messages import Job, Outcome
from kvstore.gateway.backups.status import status_of
from kvstore.gateway.clients import LocalClients
from kvstore.node.status.document import BackupStatus
from kvstore.server.admin.api import AdminApi
from kvstore.server.runtime import NodeRuntime

log = logging.getLogger("kvstore.server")
audit_log = logging.getLogger("kvstore.audit")

POLL_S: Final = 3.0
"""Seconds between two reads of the schedule, and between two renewals of a lease. Shorter than a turn."""
RETRY_S: Final = 1.0


class Reading(NamedTuple):
    """The schedule as it was read or written last."""

    state: ScheduleState
    version: Version | None
    at_ms: int


class BackupScheduler:
    """Takes this node's turns, and supplies the schedule to its status report."""

    def __init__(self, runtime: NodeRuntime, clients: LocalClients) -> None:
        self._runtime = runtime
        self._clients = clients
        self._me = runtime.config.node.id
        self._reading: Reading | None = None
        self._decoding_error = ""
        self._has_keyspace = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._runtime.node.status.backup_status = self._status
        self._runtime.watch_ring(self._on_ring)
        self._on_ring()
        self._task = asyncio.create_task(self._follow_schedule())

    async def close(self) -> None:
        if self._task is not None:
            self._runtime.unwatch_ring(self._on_ring)
            self._task.cancel()
            await asyncio.wait([self._task])

    def _on_ring(self) -> None:
        if self._runtime.node.replicas.metadata.keyspaces.get(BACKUP_SCHEDULE) is None:
            self._has_keyspace.clear()
            self._reading = None
            self._decoding_error = ""
        else:
            self._has_keyspace.set()

    def _status(self) -> BackupStatus | None:
        now_ms = self._runtime.wall()
        if self._decoding_error:
            return BackupStatus(read_ms=now_ms, is_overdue=True, warning=self._decoding_error)
        keyspace = self._runtime.node.replicas.metadata.keyspaces.get(BACKUP_SCHEDULE)
        if self._reading is None or keyspace is None:
            return None
        members = self._members()
        return status_of(
            self._reading.state,
            self._reading.at_ms,
            now_ms,
            is_paused=turns.is_copy(self._reading.state, members.values()),
            lacks_replicas=keyspace.settings.replicas < REPLICAS_DEFAULT <= len(members),
        )

    def _members(self) -> dict[str, str]:
        """Return the address of each member."""
        ring = self._runtime.client_ring
        return {} if ring is None else {node.id: node.client_address for node in ring.nodes.values() if node.is_member}

    async def _follow_schedule(self) -> None:
        while await self._has_keyspace.wait():
            pause_s = POLL_S
            try:
                pause_s = await self._run_if_due()
            except KvError as error:  # another node was faster, or the keyspace is unavailable
                log.debug("the backup schedule was not read or changed: %s", error)
            except Exception:
                log.exception("the backup scheduler has failed, and tries again")
            await asyncio.sleep(pause_s)

    async def _run_if_due(self) -> float:
        """Return the seconds until the next call. Raises KvError."""
        reading = await self._read()
        members = self._members()
        if reading is None or self._runtime.draining or turns.is_copy(reading.state, members.values()):
            return POLL_S

        state = replace(reading.state, addresses=tuple(sorted(members.values())))
        now_ms = self._runtime.wall()
        wait_ms = turns.turn_ms(state, self._me, members, now_ms) - now_ms
        if wait_ms > 0:
            if state != reading.state and state.success is not None and state.lease is None:
                await self._write(reading, state)  # all nodes may be replaced between two backups
            return min(POLL_S, wait_ms / 1000)

        lease = Lease(self._me, began_ms=now_ms, renewed_ms=now_ms)
        await self._write(reading, turns.claimed(state, lease))
        await self._run(Job(state.settings, state.origin), lease)
        return 0

    async def _run(self, job: Job, lease: Lease) -> None:
        """Run a worker until its outcome is recorded, or the lease is lost."""
        worker = asyncio.create_task(self._run_logged(job))
        try:
            while True:
                await asyncio.wait([worker], timeout=POLL_S)
                try:
                    if not await self._update_lease(lease, worker.result() if worker.done() else None):
                        return
                except KvError:
                    await asyncio.sleep(RETRY_S)
        finally:
            worker.cancel()
            await asyncio.wait([worker])

    async def _run_logged(self, job: Job) -> Outcome:
        result = "cancelled"
        try:
            outcome = await run_worker(AdminApi(self._runtime), job)
            result = outcome.error_code or "ok"
        finally:
            line = "user=- address=local action=scheduled_backup result=%s request={target: %a}"
            audit_log.info(line, result, job.settings.target)
        for text in filter(None, (outcome.error, *outcome.warnings)):
            log.warning("scheduled backup: %s", text)
        return outcome

    async def _update_lease(self, lease: Lease, outcome: Outcome | None) -> bool:
        """Renew the lease, or end it with an outcome. Return whether this node still holds it. Raises KvError."""
        reading = await self._read()
        if reading is None or not turns.holds(reading.state, lease):
            return False
        if outcome is None:
            await self._write(reading, turns.renewed(reading.state, lease, self._runtime.wall()))
            return True
        await self._write(reading, turns.ended(reading.state, lease, outcome, self._runtime.wall()))
        return False

    async def _read(self) -> Reading | None:
        began_ms = self._runtime.wall()
        state = None
        try:
            with suppress(UnknownKeyspace):
                record = await (await self._space()).read(KEY)
                state = decode_state(record.content, origin_of(self._runtime.node.replicas.metadata.timeline))
            self._decoding_error = ""
        except BackupError as error:
            self._decoding_error = str(error)
        self._reading = None if state is None else Reading(state, record.version, began_ms)
        return self._reading

    async def _write(self, before: Reading, state: ScheduleState) -> None:
        version = await (await self._space()).put(KEY, msgspec.json.encode(state), if_version=before.version)
        self._reading = Reading(state, version, self._runtime.wall())

    async def _space(self) -> AsyncSpace[bytes]:
        client = await self._clients.of(self._runtime.gate.node_itself)
        return client.keyspace(BACKUP_SCHEDULE)
