"""Answers the requests of backups and restores from the replicas of this node."""

from typing import TYPE_CHECKING

from msgspec.msgpack import encode
from msgspec.structs import replace

from kvstore.core.backup_data import BackupAnswer
from kvstore.core.errors import NotReady, NotYetAvailable
from kvstore.core.hybrid_clock import Stamp, stamp_at
from kvstore.core.ids import METADATA_GROUP, GroupId, Millis
from kvstore.core.log_entries import GROUPS_LEVEL
from kvstore.node.backup.loading import load
from kvstore.node.backup.sources import source_of
from kvstore.node.feeds.decoded_entries import LogReader
from kvstore.node.feeds.first_readers import lacks_retention
from kvstore.node.requests.cluster_requests import (
    BackupLogRequest,
    BackupMarkRequest,
    BackupPageRequest,
    BackupRequest,
    RestorePageRequest,
)
from kvstore.node.requests.messages import AdminResult
from kvstore.node.requests.open_requests import check_bound
from kvstore.node.step_output import StepOutput
from kvstore.placement.ring import Ring

if TYPE_CHECKING:
    from kvstore.node.node import Node


def check_level(ring: Ring | None) -> None:
    """Check that all nodes know the requests of backups. Raises NotReady or NotYetAvailable."""
    if ring is None:
        raise NotReady("the node does not know the ring yet")
    if ring.level < GROUPS_LEVEL:
        raise NotYetAvailable("backups need format level 2: `kvstore cluster level` shows what it waits for")


class BackupService:
    """The requests of backups at one node."""

    def __init__(self, node: "Node", started_at: Millis) -> None:
        self._node, self._started_at = node, started_at
        self.bytes = {"pages": 0, "logs": 0, "restored": 0}
        """Bytes that were sent to backups, and received from restores."""
        self._readers: dict[GroupId, LogReader] = {}

    def on_heartbeat(self, now: Millis) -> None:
        for group, reader in list(self._readers.items()):
            reader.on_heartbeat(now)
            if reader.is_idle:
                del self._readers[group]

    def _reader_of(self, group: GroupId) -> LogReader:
        return self._readers.get(group) or self._readers.setdefault(group, LogReader(group))

    def on_request(self, out: StepOutput, handle: int, request: BackupRequest) -> None:
        """Answer when the disk has all that the answer contains: after a crash, a multileader replica gives the
        numbers of lost writes to other writes. Raises KvError.
        """
        node = self._node
        check_level(node.ring)
        boot, uptime_ms = node.identity.boot, out.now.monotonic - self._started_at
        try:
            answer = BackupAnswer() if request.group == METADATA_GROUP else self._execute(out, request)
        except NotReady as error:  # on an older disk the replica may never reach the position
            error.facts.update(boot=boot, uptime_ms=uptime_ms)
            raise
        stamp = max(answer.stamp, node.clock.latest, stamp_at(out.now.wall))
        operations = sum(node.operations.values())
        answer = replace(answer, stamp=stamp, operations=operations, boot=boot, uptime_ms=uptime_ms)
        node.reply_when_persisted(out, handle, AdminResult(encode(answer)))

    def _execute(self, out: StepOutput, request: BackupRequest) -> BackupAnswer:
        node = self._node
        place, host = node.replicas.place_of(request.group), node.replicas.partition(request.group)
        if host is None:
            raise NotReady(f"{node.me} holds no replica of partition {place.number} of {place.keyspace.name}")
        source = source_of(host, node.me, place, self._reader_of)
        if isinstance(request, BackupPageRequest | BackupLogRequest) and lacks_retention(host):
            node.first_readers.start_retention(out, host)  # it need not wait: after a gap it reads the rows again
        match request:
            case BackupMarkRequest():
                node.clock.check(out.now.wall, Stamp(request.closes))
                node.clock.observe(Stamp(request.closes))
                return source.mark()
            case BackupPageRequest():
                check_bound(max(request.start, request.end, key=len))
                answer = source.page(request)
                self.bytes["pages"] += len(answer.data)
                return answer
            case BackupLogRequest():
                answer = source.log(request.after)
                self.bytes["logs"] += len(answer.data)
                return answer
            case RestorePageRequest():
                source.check_applied(request.after)
                node.disk_space.check_write(len(request.rows), frees_space=False, place=place)
                load(out, host, place, request.rows)
                node.replicas.touch(request.group)
                self.bytes["restored"] += len(request.rows)
                return source.mark()
