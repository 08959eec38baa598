"""AsyncClient: the asyncio client of a cluster. `Client` runs it on a thread.

This module has connecting and administration. It inherits the methods for keys from `space.py` and
`aio/data_space.py`.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from os import fspath
from types import TracebackType
from typing import Any, Never, Self

from google.protobuf.message import Message

from kvstore.client.aio.view import KeyspaceView
from kvstore.client.api.origins import record_origin
from kvstore.client.api.space import AsyncSpace
from kvstore.client.arguments.config import ParsedUrl, TransportName, target_of, transport_of
from kvstore.client.arguments.options import (
    TIMEOUT_DEFAULT_S,
    AcksLevel,
    ConflictHandling,
    ConflictResolution,
    ConsistencyLevel,
    ReplicaCount,
    ReplicationMode,
    ReplicationTopology,
    TransactionStrategy,
    check_acks_apply,
)
from kvstore.client.arguments.times import AsOf, Ttl, retention_ms_of, ttl_ms_of
from kvstore.client.basics import deadlines
from kvstore.client.basics.argument_checks import build_message, check_count
from kvstore.client.basics.deadlines import Duration, seconds_of
from kvstore.client.basics.method_hints import unknown_argument
from kvstore.client.rpc.admin_calls import call_admin, fetch_ring, find_route, pin_drop
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.transport import NetworkTransport, Transport
from kvstore.client.status.convergence import SETTLE_TIMEOUT_S, wait_for_agreement
from kvstore.client.status.status_reports import fetch_reports
from kvstore.client.values import codecs
from kvstore.client.values.records import ClusterStatus, KeyspaceInfo
from kvstore.client.values.results import ALTER_TIMEOUT_S, MAINTENANCE_TIMEOUT_S, Explanation, RepairResult, ScrubResult
from kvstore.core.errors import InvalidRequest, KeyspaceExists, KvError, UnknownKeyspace
from kvstore.core.mode_names import MODE_ALIASES
from kvstore.core.text_format import format_names
from kvstore.partitioning.keyspaces import SERIALIZABLE, STRATEGIES
from kvstore.partitioning.nodes import NodeInfo
from kvstore.system.host_names import awaits_name_server
from kvstore.tls.certificates import ClientCertificates, FilePath
from kvstore.transport.credentials import Authorization, ClientCredentials
from kvstore.v1 import admin_pb2
lazy from kvstore.access.rights import BACKUP_SCHEDULE
lazy from kvstore.client.api.access_admin import AsyncAccessAdmin
lazy from kvstore.client.api.cluster_admin import AsyncClusterAdmin
lazy from kvstore.client.api.split_admin import AsyncSplitAdmin
lazy from kvstore.client.backup.restore import RestoreOptions, restore_backup
lazy from kvstore.client.backup.results import BackupInfo, Location, ProgressCallback, RestoreResult
lazy from kvstore.client.backup.schedule import BackupSchedule, read_schedule, set_schedule, settings_of
lazy from kvstore.client.backup.take import BackupOptions, take_backup
lazy from kvstore.client.rpc.framed_transport import FramedTransport
lazy from kvstore.client.rpc.grpc_transport import GrpcTransport

SLOW_LOOKUP_S = 2.0
SLOW_LOOKUP_TIMEOUT_S = 30.0
"""If a lookup takes that long, `connect` has this default timeout. A dead name server costs 5 s per search domain."""


def create_transport(address: str, tls: ClientCertificates | None = None, name: TransportName = "auto") -> Transport:
    """Return a transport over the network. An embedded database has none, so it is imported here."""
    kind = GrpcTransport if name == "grpc" else FramedTransport
    return kind(address, tls.reload() if tls else None)


def _authorized_transport(link: Callable[[str], Transport], authorization: Authorization, address: str) -> Transport:
    transport = link(address)
    if isinstance(transport, NetworkTransport):
        transport.send_with_calls(authorization.metadata)
    return transport


class AsyncClient(AsyncSpace[bytes]):
    """A client for a cluster of kvstore nodes, for asyncio. Values are bytes; see `space` for other types.

        async with kvstore.AsyncClient("kv://127.0.0.1:7401,127.0.0.1:7402") as db:
            version = await db.put("user:1", b"Ada")
            print(await db.get("user:1"))

    One endpoint is enough: the client learns the others from the cluster. It connects at the first call, or with
    `connect`. Concurrent operations share messages, so many tasks or `asyncio.gather` are much faster than one call
    after the other. A client belongs to the event loop that uses it first, and must not be used by other threads.

    Without a URL the cluster is found as described at `kvstore.connect`. Options can be given in the URL
    (`?consistency=leader&timeout=2s`) or as arguments; see `with_options`. `?zone=Z` is the zone of this client: where
    any replica can serve a request, replicas in this zone are preferred.

    A session begins on gRPC. With `transport="auto"`, the default, it moves to the node's framed endpoint if that can
    be reached. With `transport="grpc"` the client uses only the gRPC ports. `link` replaces both by another transport,
    for example that of an embedded node.

    A `kvs://` URL uses TLS. `tls_ca` is the PEM file of the cluster's CA; `tls_cert` and `tls_key` are those of this
    client, if it has a certificate.

    A locked cluster needs `user` with `password` or `password_file`, or a `token`. They may also be in the URL
    (`kv://USER:PASSWORD@HOST`) or in KVSTORE_USER, KVSTORE_PASSWORD, KVSTORE_PASSWORD_FILE and KVSTORE_TOKEN.
    """

    def __init__(
        self,
        url: str | ParsedUrl | None = None,
        *,
        keyspace: str | None = None,
        consistency: ConsistencyLevel | None = None,
        acks: AcksLevel | None = None,
        timeout: Duration | None = None,
        max_staleness: Duration | None = None,
        read: ReplicaCount | None = None,
        write: ReplicaCount | None = None,
        sloppy: bool | None = None,
        resolver: ConflictResolution | None = None,
        user: str = "",
        password: str = "",
        password_file: FilePath = "",
        token: str = "",
        tls_ca: FilePath | None = None,
        tls_cert: FilePath | None = None,
        tls_key: FilePath | None = None,
        transport: TransportName | str | None = None,
        link: Callable[[str], Transport] = create_transport,
    ) -> None:
        if keyspace == "":
            raise InvalidRequest("the name of the keyspace is empty: pass keyspace=None for the configured one")

        target = target_of(url)
        options = target.options.changed(
            consistency=consistency,
            acks=acks,
            timeout=timeout,
            max_staleness=max_staleness,
            read=read,
            write=write,
            sloppy=sloppy,
            resolver=resolver,
        )
        tls = target.tls_files(tls_ca, tls_cert, tls_key)
        transport = target.transport if transport is None else transport_of(transport)
        keyspace = keyspace or target.keyspace
        self._target = replace(target, keyspace=keyspace, options=options, tls=tls, transport=transport)

        is_networked = link is create_transport
        credentials = ClientCredentials(user, password, token, fspath(password_file)).or_else(target.credentials)
        if is_networked:
            credentials = credentials.or_environment()
        self._authorization = Authorization(credentials)

        if is_networked:
            link = partial(create_transport, tls=None if tls is None else ClientCertificates(tls), name=transport)
        if self._authorization.metadata():
            link = partial(_authorized_transport, link, self._authorization)

        runtime = self._create_runtime(target.endpoints, link)
        runtime.cluster_map.zone = target.zone
        runtime.cluster_map.local = target.local
        if is_networked:
            # Other processes may get this target (`arrow/portable.py`), so it has no password and no token.
            login = ClientCredentials(credentials.user, password_file=credentials.password_file)
            runtime.target = ParsedUrl(
                target.endpoints, zone=target.zone, tls=tls, credentials=login, transport=transport
            )
            record_origin(runtime, replace(runtime.target, is_default=target.is_default))
        super().__init__(KeyspaceView(runtime, self._target.keyspace, b"", codecs.raw, options, is_guarded=True))

    def _create_runtime(self, endpoints: Sequence[str], link: Callable[[str], Transport]) -> ClientRuntime:
        """Create the runtime. Tests override this to replace the clock and the random numbers."""
        return ClientRuntime(endpoints, link)

    async def connect(self, *, timeout: Duration | None = None) -> Self:
        """Connect now. Raises NotConnected (exit code 8) as soon as every endpoint has failed. One that does not
        respond is tried until the timeout. The default timeout is extended while a name server is slow.
        """
        deadline = self._view.admin_deadline(timeout)
        if timeout is None and self._view.options.timeout_s == TIMEOUT_DEFAULT_S:
            extended = self._view.admin_deadline(SLOW_LOOKUP_TIMEOUT_S)
            checked_at = self._view.admin_deadline(SLOW_LOOKUP_S)
            try:
                await self._runtime.ready(checked_at, keeps_trying=False)
            except KvError:
                if self._runtime.clock() < checked_at:
                    raise
                if any(map(awaits_name_server, self._target.endpoints)):
                    deadline = extended
        await self._runtime.ready(deadline, keeps_trying=False)
        return self

    async def route_to(self, *, node: str = "", zone: str = "", timeout: Duration | None = None) -> None:
        """Choose where the reads and writes of this client and its spaces go; without arguments, anywhere again.

            await db.route_to(node="n2")

        `node` gets all of them, and they fail while it cannot be reached. It forwards what it cannot serve itself, such
        as a write if it is a follower. `zone` is preferred wherever any replica may serve a request. Raises
        InvalidRequest if the cluster has no such node or zone.
        """
        await self._runtime.ready(self._view.admin_deadline(timeout))
        cluster_map = self._runtime.cluster_map
        zones = {name: each.zone for name, each in cluster_map.nodes.items() if each.is_member}
        if node and node not in zones:
            raise InvalidRequest(f"there is no node {node!r}; known: {format_names(zones)}")
        if zone and zone != self._target.zone and zone not in zones.values():
            raise InvalidRequest(f"there is no zone {zone!r}; known: {format_names(set(zones.values()))}")
        if node or zone:
            self._runtime.seen_positions.clear()
        cluster_map.only_node = node
        cluster_map.set_zone(zone or self._target.zone)

    async def close(self) -> None:
        """Close all connections. Pending calls raise ClientClosed, or OutcomeUnknown for writes that may have been
        executed.
        """
        await self._runtime.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    # --- keyspaces ----------------------------------------------------------------------------------------------------

    def keyspace(self, name: str) -> AsyncSpace[bytes]:
        """Return another keyspace of the cluster.

        carts = db.keyspace("carts")
        await carts.put("42", b"{}")
        """
        if not name or not isinstance(name, str):
            raise InvalidRequest(f"a keyspace name must be non-empty text, got {name!r}")
        return AsyncSpace(self._view.of_keyspace(name))

    async def create_keyspace(
        self,
        name: str,
        *,
        mode: ReplicationMode = "leader",
        replicas: int = 0,
        partitions: int = 0,
        hash_tags: bool = False,
        value_bytes_max: int = 0,
        history_versions: int | None = None,
        history_seconds: int | None = None,
        acks: AcksLevel = "",
        read_quorum: int = 0,
        write_quorum: int = 0,
        sloppy: bool = False,
        conflicts: ConflictHandling = "",
        topology: ReplicationTopology = "",
        hub: str = "",
        transactions: TransactionStrategy | bool = "",
        ttl: Ttl | None = None,
        quota_bytes: int = 0,
        feed_retention: Duration = 0,
        feed_bytes_max: int = 0,
        if_absent: bool = False,
        timeout: Duration | None = None,
        **unknown: Never,
    ) -> KeyspaceInfo:
        """Create a keyspace and return its settings. 0 and "" mean the cluster's defaults.

            await db.create_keyspace("users", partitions=16)
            await db.create_keyspace("carts", mode="leaderless", read_quorum=2, write_quorum=2)

        `mode` is `leader`, `leaderless` or `multileader`. Each of the `partitions` (a power of two) is stored on
        `replicas` nodes. Puts without a ttl get `ttl`. Soon after the keyspace has reached `quota_bytes`, writes that
        add data raise StorageFull.

        With `feed_retention`, such as `"7d"`, watches can pause for at least that long and get an event for each write
        (`explain` says which value it has). Consumer groups need no such setting, but have the same size limit. A
        partition drops changes sooner only if they take more than `feed_bytes_max` (default 1 GiB) on a replica, or if
        its disk is full. `kvstore status` then warns.

        With `if_absent` an existing keyspace of that name is returned unchanged. That costs a read, so each worker may
        call this at its start. A node that is cut off answers from its own list of keyspaces. It raises KeyspaceExists
        if the keyspace has another `mode`, or lacks the given `conflicts` or `hash_tags` and `alter_keyspace` cannot
        change that. Other settings may differ, because operators change them: the result has the present ones.

        With `hash_tags`, keys that have the same text in braces, such as `{ann}:cart` and `{ann}:orders`, share a
        partition. So they can be in one atomic batch, and a scan of the prefix `{ann}` asks only that partition.

        Leader mode: `acks` is the default acknowledgement level of writes, `transactions` the default strategy of
        transactions (`optimistic` or `pessimistic`). Old versions of a key are kept while they are among the newest
        `history_versions` and were replaced less than `history_seconds` ago. The other modes refuse a history.

        Leaderless mode: `read_quorum` and `write_quorum` are the numbers of replicas that a read and a write need (0: a
        majority). With `sloppy`, hints for replicas that are down count towards the write quorum. With
        `transactions=True` it has serializable transactions and conditional writes; that cannot be turned off again.

        `conflicts` defines how concurrent writes are handled in the modes leaderless and multileader: `siblings` keeps
        all values; `lww` keeps the last write; `crdt` merges values such as counters, sets and maps (`crdt:counter`
        allows one type only); `merge:json-union@1` calls a merge function.

        Multileader mode: `topology` defines how replicas forward changes: `all-to-all`, `ring`, or `star` with the node
        `hub` in the center. Without a `write_quorum`, a write waits for a second disk while a near replica is in
        contact; with 1 it never does.

        When this returns, all running nodes know the keyspace. Raises KeyspaceExists, UnknownMergeFunction,
        InvalidRequest.
        """
        if unknown:
            raise unknown_argument("create_keyspace", unknown)

        request = build_message(
            admin_pb2.CreateKeyspaceRequest,
            name=name,
            mode=MODE_ALIASES.get(str(mode), mode),
            replicas=check_count("replicas", replicas),
            partitions=check_count("partitions", partitions),
            hash_tags=hash_tags,
            value_bytes_max=check_count("value_bytes_max", value_bytes_max),
            acks=acks,
            if_absent=if_absent,
            read_quorum=check_count("read_quorum", read_quorum),
            write_quorum=check_count("write_quorum", write_quorum),
            sloppy=sloppy,
            conflicts=conflicts,
            topology=topology,
            hub=hub,
            transactions=_transactions_setting(transactions),
            ttl_ms=ttl_ms_of(ttl),
            quota_bytes=check_count("quota_bytes", quota_bytes, 64),
            feed_retention_ms=retention_ms_of(feed_retention),
            feed_bytes_max=check_count("feed_bytes_max", feed_bytes_max, 64),
        )

        if acks and not write_quorum:
            check_acks_apply(request.mode)

        if history_versions is not None:
            request.history_versions = check_count("history_versions", history_versions)
        if history_seconds is not None:
            request.history_seconds = check_count("history_seconds", history_seconds)

        try:
            made = await self._request(request, timeout, repeatable=if_absent)
        except KeyspaceExists as error:
            # A note stays out of the message, which the command line and the gateways show with their own remedy.
            if not if_absent:
                error.add_note("create_keyspace(name, if_absent=True) accepts an existing keyspace")
            raise

        self._runtime.cluster_map.add_keyspace(made)
        info = KeyspaceInfo.of(made)
        if info.has_intents:  # leaderless transactions use a second, internal keyspace, which the reply lacks
            await fetch_ring(self._runtime, self._view.admin_deadline(timeout), latest=True)
        return info

    async def alter_keyspace(
        self,
        name: str,
        *,
        partitions: int | None = None,
        hash_tags: bool | None = None,
        value_bytes_max: int | None = None,
        history_versions: int | None = None,
        history_seconds: int | None = None,
        acks: AcksLevel | None = None,
        read_quorum: int | None = None,
        write_quorum: int | None = None,
        sloppy: bool | None = None,
        conflicts: ConflictHandling | None = None,
        topology: ReplicationTopology | None = None,
        hub: str | None = None,
        transactions: TransactionStrategy | bool | None = None,
        ttl: Ttl | None = None,
        quota_bytes: int | None = None,
        feed_retention: Duration | None = None,
        feed_bytes_max: int | None = None,
        force: bool = False,
        timeout: Duration | None = ALTER_TIMEOUT_S,
    ) -> KeyspaceInfo:
        """Change settings of a keyspace while it is in use, and return all of them. See `create_keyspace`.

            await db.alter_keyspace("users", history_seconds=600, acks="all")
            await db.alter_keyspace("carts", partitions=8)

        The mode never changes; `cluster.set_replicas` changes the number of replicas. A longer
        history begins with the change. `conflicts` can change between `siblings` and merge functions, and from one CRDT
        type to all. A new `ttl` applies to later puts; 0 removes it, or the quota. `hash_tags` can change while the
        keyspace has one partition. A longer `feed_retention` covers the writes from now on; 0 removes it.

        Leaderless reads keep finding every acknowledged write if r + w > n before and after the change. For that, a
        quorum is lowered only once all nodes use the raised one, and the read quorum only after a repair. `force` skips
        those steps. You also need it to change to quorums that do not overlap.

        Raises UnknownKeyspace, InvalidRequest, UnknownMergeFunction, or ChangeIncomplete if a step needs a node that is
        down; then call it again.

        `partitions`, a larger power of two, splits a keyspace for good. Atomic batches, the order of events and
        causal order then hold only within each new partition. Of the other settings only `hash_tags` can change with
        it. The call returns at the switch, however long that takes, unless a `timeout` is given; `cluster.wait` waits
        until the partitions are spread. It raises InvalidRequest if the split is refused, and SplitCancelled if the
        cluster gives it up. After ChangeIncomplete the split continues: see `splits`.
        """
        counts = {
            "value_bytes_max": value_bytes_max,
            "history_versions": history_versions,
            "history_seconds": history_seconds,
            "read_quorum": read_quorum,
            "write_quorum": write_quorum,
        }
        request = build_message(
            admin_pb2.AlterKeyspaceRequest,
            name=name,
            hash_tags=hash_tags,
            acks=acks,
            sloppy=sloppy,
            conflicts=conflicts,
            topology=topology,
            hub=hub,
            transactions=_transactions_setting(transactions),
            ttl_ms=None if ttl is None else ttl_ms_of(ttl or None),
            quota_bytes=None if quota_bytes is None else check_count("quota_bytes", quota_bytes, 64),
            feed_retention_ms=None if feed_retention is None else retention_ms_of(feed_retention),
            feed_bytes_max=None if feed_bytes_max is None else check_count("feed_bytes_max", feed_bytes_max, 64),
            force=force,
        )
        for field, count in counts.items():
            if count is not None:
                setattr(request, field, check_count(field, count))

        if partitions is not None:
            return await self._split(request, partitions, hash_tags, None if timeout is ALTER_TIMEOUT_S else timeout)

        deadline = self._view.admin_deadline(timeout)
        if acks and not write_quorum:
            check_acks_apply((await self.describe_keyspace(name, timeout=timeout)).mode)

        changed = await call_admin(self._runtime, request, deadline, repeatable=True)
        await fetch_ring(self._runtime, deadline, latest=True)
        return KeyspaceInfo.of(changed)

    async def _split(
        self,
        request: admin_pb2.AlterKeyspaceRequest,
        partitions: int,
        hash_tags: bool | None,
        timeout: Duration | None,
    ) -> KeyspaceInfo:
        if request.force:
            raise InvalidRequest("a split cannot be forced: leave out `force`; nothing was changed")
        if others := {field.name for field, _ in request.ListFields()} - {"name", "hash_tags"}:
            raise InvalidRequest(f"change partitions and {format_names(others)} in separate calls; nothing was changed")
        with nullcontext() if timeout is None else deadlines.timeout(timeout):
            started = await self.splits.start(request.name, partitions, hash_tags=hash_tags)
            async for _ in self.splits.follow(started):
                pass
        return self._runtime.cluster_map.route(request.name).info

    async def list_keyspaces(self, *, latest: bool = False, timeout: Duration | None = None) -> list[KeyspaceInfo]:
        """Return all keyspaces, sorted by name.

        A node that has just started or is cut off may have an outdated list. `latest` excludes that, and needs a
        majority of the nodes.
        """
        await fetch_ring(self._runtime, self._view.admin_deadline(timeout), latest=latest)
        return self._runtime.cluster_map.keyspaces()

    async def describe_keyspace(self, name: str, *, timeout: Duration | None = None) -> KeyspaceInfo:
        """Return the settings of a keyspace. Raises UnknownKeyspace."""
        deadline = self._view.admin_deadline(timeout)
        await fetch_ring(self._runtime, deadline)
        return (await find_route(self._runtime, name, deadline)).info

    async def explain(self, name: str | None = None, *, timeout: Duration | None = None) -> Explanation:
        """Explain in words what the settings of a keyspace guarantee, and how stale its replicas were found. The
        default is the keyspace of this client. Raises UnknownKeyspace.

            print(await db.explain("carts"))
        """
        info = await self.describe_keyspace(self._view.keyspace if name is None else name, timeout=timeout)
        is_measured = info.mode == "leaderless" or info.wants_second_copy
        reports = (await self.status(timeout=timeout)).nodes if is_measured else ()
        return Explanation.of(info, reports)

    async def accept_keyspace(self, name: str, *, timeout: Duration | None = None) -> None:
        """Keep a keyspace whose restore was interrupted, with the keys that it has. `status` no longer reports it, and
        backups include it again. Its ttl and quota may be missing, because a restore sets them last.
        """
        request = build_message(admin_pb2.AcceptKeyspaceRequest, name=name)
        await call_admin(self._runtime, request, self._view.admin_deadline(timeout), repeatable=True)

    async def drop_keyspace(
        self,
        name: str,
        *,
        if_exists: bool = False,
        force: bool = False,
        keep_grants: bool = False,
        timeout: Duration | None = None,
    ) -> None:
        """Delete a keyspace with all its data. This cannot be undone. Raises UnknownKeyspace unless `if_exists` is
        set. A retry or a delayed request never drops a newer keyspace of that name.

        Its grants end, unless `keep_grants` lets them hold for the next keyspace of that name. Only `admin` on the
        whole keyspace always stays, because it is the right to create one.

        In leader mode it raises ChangeIncomplete, and drops nothing, while a partition has no leader or its
        transactions have not reached another keyspace. With `force` it is dropped anyway; other keyspaces may then lose
        their part of its last commits.

        In the other modes it raises ChangeIncomplete while nodes that do not answer could still accept writes: one
        replica of a default multi-leader keyspace, or else a write quorum. With `force` those writes are lost.
        """
        request = build_message(admin_pb2.DropKeyspaceRequest, name=name, force=force, keep_grants=keep_grants)
        deadline = self._view.admin_deadline(timeout)
        await pin_drop(self._runtime, request, deadline)  # adds the keyspace's id, so a retry drops no newer one

        dropped = self._runtime.cluster_map.id_of(name)
        try:
            await call_admin(self._runtime, request, deadline, repeatable=if_exists)
        except UnknownKeyspace:
            if not if_exists:
                raise

        if self._runtime.cluster_map.id_of(name) != dropped:
            return  # it may be a newer keyspace of that name, and no delta of the ring would repeat it
        route = self._runtime.cluster_map.remove_keyspace(name)
        if route is not None:
            route.invalidate()

    # --- backups ------------------------------------------------------------------------------------------------------

    async def backup(
        self,
        target: Location,
        *,
        keyspaces: Sequence[str] = (),
        incremental: bool = False,
        full_every: Duration = 0,
        follow: Duration = 0,
        rate: int = 0,
        share: float = 0.05,
        progress: ProgressCallback | None = None,
        timeout: Duration = MAINTENANCE_TIMEOUT_S,
    ) -> BackupInfo:
        """Copy the `keyspaces` (default: all) as of one instant to a folder or an fsspec URL, while clients write.

            info = await db.backup("/var/backups/kv", incremental=True)
            print(info.name, info.instant)

        An `incremental` backup stores the changes since the newest one in the target; if there is none, it is a full
        one. With `follow` it keeps copying writes for that long. It returns early, with a complete backup, if a
        keyspace is created or dropped, or a log cannot be read. Begin the next one at once then. Rows are read at
        `rate` bytes per second at most (0: no limit). While clients are busy, the backup reads only during the fraction
        `share` of the time. `progress` is called on the client's event loop. `timeout` is how long a partition may be
        unavailable.

        With `full_every`, an incremental backup begins a new chain if the present one is that old, or is broken.

        Raises BackupError, Corruption, Unavailable or UnknownKeyspace. The backup is incomplete then.
        """
        follow_s = seconds_of(follow, "follow") if follow else 0.0
        names = _check_names(keyspaces)
        full_every_s = seconds_of(full_every, "full_every") if full_every else 0.0
        options = BackupOptions(names, incremental, follow_s, rate, share, seconds_of(timeout), progress, full_every_s)
        return await take_backup(self._runtime, target, options)

    async def schedule_backups(
        self,
        target: Location,
        *,
        every: Duration,
        keep: Duration,
        full_every: Duration | None = None,
        rate: int = 0,
        timeout: Duration = MAINTENANCE_TIMEOUT_S,
    ) -> "BackupSchedule":
        """Let the nodes back up all keyspaces regularly, and prune the target. This replaces an earlier schedule.

            await db.schedule_backups("s3://backups/kv", every="1h", keep="14d")

        `target` is a URL without credentials, or an absolute path on the hosts of the nodes. The first backup there
        begins within seconds. Backups are incremental, with a full one after `full_every`: by default a seventh of
        `keep`, or 500 backups. `rate` is as in `backup`. Raises InvalidRequest, PermissionDenied or NotYetAvailable.
        """
        settings = settings_of(target, every, keep, full_every, rate)
        return await set_schedule(self._runtime, settings, self._view.admin_deadline(timeout))

    async def backup_schedule(self, *, timeout: Duration | None = None) -> "BackupSchedule | None":
        """Return the backup schedule with its last success and failure; None if the cluster has none.

        print(await db.backup_schedule())
        """
        return await read_schedule(self._runtime, self._view.admin_deadline(timeout))

    async def remove_backup_schedule(self, *, timeout: Duration | None = None) -> bool:
        """Cancel scheduled backups, also a running one. Returns whether there was a schedule. Its backups remain.

        await db.remove_backup_schedule()
        """
        try:
            await self.drop_keyspace(BACKUP_SCHEDULE, keep_grants=True, timeout=timeout)
        except UnknownKeyspace:
            return False
        return True

    async def restore(
        self,
        target: Location,
        *,
        backup: str = "",
        keyspaces: Sequence[str] | None = None,
        at: AsOf | None = None,
        rename: str = "",
        replicas: int = 0,
        partitions: int = 0,
        replace: bool = False,
        drop_first: bool = False,
        drop_siblings: bool = False,
        users: bool = True,
        progress: ProgressCallback | None = None,
        timeout: Duration = MAINTENANCE_TIMEOUT_S,
    ) -> RestoreResult:
        """Create the `keyspaces` of a backup (default: all) with their settings and keys.

            await db.restore("/var/backups/kv", keyspaces=["users"], at="10m", rename="users-before")

        The default is the newest complete `backup`. `at` is an instant that the backups cover, in any form of `as_of`.
        `rename` is a new name for the only keyspace, and `partitions` a new number of partitions if it is in leader
        mode. Keyspaces get as many `replicas` as before, if there are enough nodes. `progress` and `timeout` are as in
        `backup`.

        If backups of several clusters fit, `backup` is required, unless the newest of them is of this cluster.

        The keyspaces stay hidden until they are complete, and then replace those of the same names in one step. If
        those have keys, that needs `replace`. Where the disks have no room for both, `drop_first` verifies the backup
        and deletes those keys beforehand.

        With `users`, a restore of all keyspaces also adds the users and roles whose names are free. It does not bring
        back those that were deleted since the backup in its own cluster, nor users that another cluster has deleted.
        Keys of a cluster that requires a login are refused by an open cluster or an embedded database, unless `users`
        is False.

        A key whose siblings exceed 16 MiB together is refused, unless `drop_siblings` lets only the newest remain.

        The folder that `kvstore node salvage` writes is a backup, too. In the cluster that it came from, the restore
        fills only the partitions that were lost, and keys that were written since keep their values.

        Raises BackupError, KeyspaceExists, UnknownKeyspace, InvalidRequest, StorageFull or Unavailable. The message
        says whether anything was changed.
        """
        names = [] if keyspaces is None else _check_names(keyspaces)
        if replace and keyspaces is not None and not names:
            raise InvalidRequest("keyspaces is empty, so nothing was changed: leave it out to replace all keyspaces")

        options = RestoreOptions(
            backup=backup,
            keyspaces=names,
            at=at,
            rename=rename,
            replicas=check_count("replicas", replicas),
            partitions=check_count("partitions", partitions),
            replace=replace,
            drop_first=drop_first,
            drop_siblings=drop_siblings,
            users=users,
            progress=progress,
            patience_s=seconds_of(timeout),
        )
        return await restore_backup(self._runtime, target, options)

    # --- cluster ------------------------------------------------------------------------------------------------------

    @property
    def cluster(self) -> AsyncClusterAdmin:
        """The members of the cluster, and changes of them.

        await db.cluster.drain("n2")
        """
        return AsyncClusterAdmin(self._runtime, self._view.admin_deadline)

    @property
    def splits(self) -> AsyncSplitAdmin:
        """The splits that give keyspaces more partitions.

        print((await db.splits.show()).running)
        """
        return AsyncSplitAdmin(self._runtime, self._view.admin_deadline)

    @property
    def access(self) -> AsyncAccessAdmin:
        """The users, roles and tokens of the cluster.

        print(await db.access.whoami())
        """
        return AsyncAccessAdmin(self._runtime, self._view.admin_deadline, self._authorization)

    async def status(self, *, whole_cluster: bool = True, timeout: Duration | None = None) -> ClusterStatus:
        """Return the status reports of all nodes; `.healthy` summarizes them.

        status = await db.status()
        print(status.healthy)
        """
        return ClusterStatus(
            await fetch_reports(self._runtime, self._view.admin_deadline(timeout), whole_cluster=whole_cluster)
        )

    async def settle(self, *, without: Collection[str] = (), timeout: Duration = SETTLE_TIMEOUT_S) -> None:
        """Wait until the replicas of all keyspaces agree, for example after a network partition has healed.

            await db.settle()

        `without` names nodes that are known to be down. Raises Unavailable after the timeout, with what is missing.
        """
        ignored = [without] if isinstance(without, str) else without
        await wait_for_agreement(self._runtime, ignored, self._view.admin_deadline(timeout))

    async def repair(
        self,
        keyspace: str = "",
        *,
        partition: int | None = None,
        check: bool = False,
        timeout: Duration = MAINTENANCE_TIMEOUT_S,
    ) -> list[RepairResult]:
        """Compare the replicas of a leaderless keyspace (default: of all of them) and repair the differences.

            for pair in await db.repair("carts", check=True):
                print(pair)

        With `check` nothing is changed. The result also lists pairs that could not be compared, for example because a
        node is down, with the reason. Raises UnknownKeyspace, WrongMode, InvalidRequest.
        """
        request = admin_pb2.RepairRequest(keyspace=keyspace, check=check)
        if partition is not None:
            request.partition = check_count("partition", partition)
        reply = await self._request(request, timeout, repeatable=True)
        return [RepairResult.of(pair) for pair in reply.pairs]

    async def scrub(self, node: str = "", *, timeout: Duration = MAINTENANCE_TIMEOUT_S) -> list[ScrubResult]:
        """Let a node (default: every node) read and check all rows on its disk. Damaged rows are repaired from other
        nodes.

            print(sum(node.damaged for node in await db.scrub()))

        Nodes limit the speed of a scrub. If one does not finish within the timeout, it continues in the background, and
        its result says so. Raises InvalidRequest if the node does not exist.
        """
        request = admin_pb2.ScrubRequest(node=node)
        reply = await self._request(request, timeout, repeatable=True)
        return [ScrubResult.of(each) for each in reply.nodes]

    async def nodes(self, *, timeout: Duration | None = None) -> list[NodeInfo]:
        """Return all nodes of the cluster, running or not, sorted by name, with their zones and addresses."""
        await self._runtime.ready(self._view.admin_deadline(timeout))
        return sorted(self._runtime.cluster_map.nodes.values(), key=lambda node: node.id)

    async def transfer_leader(self, group: int, to: str = "", *, timeout: Duration | None = None) -> None:
        """Transfer the leadership of a group to a node; by default to the most up-to-date follower.

        All partitions that share the Raft group move along, until its preferred leader takes over again.
        """
        await self._request(
            admin_pb2.TransferLeaderRequest(group=check_count("group", group), to=to), timeout, repeatable=True
        )

    async def hand_over(self, group: int, to: str, *, timeout: Duration | None = None) -> None:
        """Move one partition to the Raft group on the same nodes that `to` leads. No data is copied.

        `group` is that of `partitions()` or `where()`. Requests for the partition pause for a moment. Under load the
        call takes seconds; the default `timeout` is 60 s. Raises Unavailable if a replica is down, InvalidRequest if
        `to` leads no such group.
        """
        request = admin_pb2.TransferLeaderRequest(group=check_count("group", group), to=to, hand_over=True)
        await self._request(request, MAINTENANCE_TIMEOUT_S if timeout is None else timeout, repeatable=True)

    async def forget_leader(self, name: str, *, timeout: Duration | None = None) -> None:
        """Remove an offline leader that will not return. The cluster then keeps no more changes for it.

        `name` is its name in `status()`. If it connects again, it is refused with instructions. Raises InvalidRequest
        if there is no offline leader of that name.
        """
        await self._request(admin_pb2.ForgetLeaderRequest(name=name), timeout, repeatable=False)

    async def hold_level(
        self, held: bool = True, *, ends_after: Duration | None = None, timeout: Duration | None = None
    ) -> list[str]:
        """Hold the format level of the cluster back, so that nodes can go back to an older version; or release it.

        Return the nodes that did not answer. A hold at one node is enough; a release needs all of them. `status()` has
        the level. With `ends_after` the hold ends by itself, once all nodes read a newer level and have been healthy
        for that long in all, counted in minutes. Each call replaces the earlier hold. Raises InvalidRequest.
        """
        request = admin_pb2.HoldLevelRequest(held=held)
        if ends_after is not None:
            if not held:
                raise InvalidRequest("ends_after is for a hold, and a release takes effect at once: leave it out")
            request.ends_after_ms = max(1, round(1000 * seconds_of(ends_after, "ends_after")))
        return list((await self._request(request, timeout, repeatable=True)).silent)

    async def _request(self, request: Message, timeout: Duration | None, *, repeatable: bool) -> Any:
        return await call_admin(self._runtime, request, self._view.admin_deadline(timeout), repeatable=repeatable)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._target}{' (closed)' if self._runtime.closed else ''}>"


def _check_names(names: Sequence[str]) -> list[str]:
    listed = list(names)  # an iterator yields its names only once, and no names mean all keyspaces
    if isinstance(names, str) or not all(isinstance(name, str) for name in listed):
        raise InvalidRequest(f"keyspaces must be a list of names, got {names!r}")
    return listed


def _transactions_setting(given: str | bool | None) -> str | None:
    if isinstance(given, bool):
        return SERIALIZABLE if given else STRATEGIES[0]
    return given
