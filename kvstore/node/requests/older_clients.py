"""Protects clients that do not know hash tags or splits, by the level that they announce (`core/format_levels.py`).

A client from before level 3 knows neither. It hashes whole keys. In a keyspace with hash tags it would ask the wrong
partition, and a watch would silently miss its events. So the node refuses it there.

It also takes a split keyspace for one that was dropped and created again. So each node remembers which keyspaces its
older clients use, and a split does not go on while there are any. One that first uses a keyspace after its split works,
except in a consumer group: it would not find the positions from before the split.

A client from before level 8 cannot follow a split in leader mode, and holds it up in the same way. It is refused in
such a keyspace afterwards, too: it would name other partitions in its versions than newer clients, and refuse theirs.

Only sessions and backups are checked. For single gRPC calls, HTTP and Redis, the node itself finds the partitions.

Backups and offline leaders (embedded databases that synchronize a keyspace) get records in the form of their release
(`replication/multileader/older_forms.py`). The `check_...` functions refuse them where there is no such form.
"""

from collections.abc import Callable
from math import ceil
from typing import Final, NamedTuple

import msgspec

from kvstore.core.errors import InvalidRequest, VersionSkew
from kvstore.core.format_levels import Feature
from kvstore.core.ids import KeyspaceId, Millis, PartitionId
from kvstore.core.text_format import format_names, quoted
from kvstore.data_model.commands import CommandBatch
from kvstore.data_model.watch_groups import WATCH_GROUPS, parse_state_key
from kvstore.node.requests.messages import DataRequest, WriteRequest
from kvstore.partitioning.keyspace_table import KeyspaceTable
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.replication.multileader.messages import Commits, StateFetched
from kvstore.replication.multileader.needed_levels import level_of_change_set, level_of_record
from kvstore.transactions.messages import decode_any, partitions_of_commit

REMEMBERED_MINUTES: Final = 15
"""For this long after the end of its connection, a client may be about to connect again."""
DISCONNECTED_MAX: Final = 8
"""How many disconnected clients are remembered for each keyspace. The latest one determines how long a split waits."""
_MINUTE_MS: Final = 60_000


def is_older(level: int) -> bool:
    """Return whether a client that announces this level is an older one. Released clients announce none, which is 0."""
    return not Feature.LEADER_SPLITS.is_at(level)


def follows_splits(level: int, keyspace: Keyspace) -> bool:
    """Return whether a client that announces this level can follow a split of a keyspace."""
    return (Feature.LEADER_SPLITS if keyspace.settings.mode == "leader" else Feature.SPLITS).is_at(level)


def check_offline_copy(keyspace: Keyspace, *, knows_id: bool, has_hash_tags: bool) -> None:
    """Refuse an offline leader whose folder may have keys in other partitions than the cluster.

    Raises InvalidRequest, because released leaders would dial again after VersionSkew.
    """
    if keyspace.settings.hash_tags and not has_hash_tags and len(keyspace.partitions) > 1:
        reason = "has hash tags"
    elif keyspace.ancestors and not knows_id:
        reason = "was split"
    else:
        return
    raise InvalidRequest(
        f"keyspace {quoted(keyspace.name)} {reason}, and this folder was made by a version that cannot follow that; "
        "its data is kept. Upgrade the kvstore package, and join from an empty folder"
    )


def check_offline_message(keyspace: Keyspace, message: object, level: int) -> None:
    """Keep the expiry of a CRDT from an offline leader before 0.5, which would end at it.

    Raises InvalidRequest, as `check_offline_copy` does.
    """
    if Feature.CRDT_EDITS.is_at(level) or not keyspace.settings.merges:
        return

    levels = []
    if isinstance(message, Commits):
        levels = [level_of_change_set(change_set, merges=True) for change_set in message.change_sets]
    elif isinstance(message, StateFetched):
        levels = [level_of_record(record, merges=True) for _, record in message.records]

    if any(map(Feature.CRDT_EDITS.is_at, levels)):
        raise InvalidRequest(
            f"keyspace {quoted(keyspace.name)} has CRDTs that expire, which this version cannot read; the data of "
            "this folder is kept. Upgrade the kvstore package, and open it again"
        )


def check_backup_data(keyspace: Keyspace, data: bytes, level: int, *, is_log: bool) -> None:
    """Keep the forms of level 6 from the backup of a client that reads only this level. Raises VersionSkew.

    A replica of version 0.6 does not convert them. The client would report such a CRDT as damaged, and its restore
    would replay a renewal as a delete or not at all.
    """
    settings = keyspace.settings
    if Feature.RENEWALS.is_at(level) or settings.mode == "leader":
        return

    items = msgspec.msgpack.decode(data)
    if is_log and settings.mode == "multileader":
        levels = (level_of_change_set(change_set, merges=settings.merges) for change_set in items)
    else:
        levels = (level_of_record(record, merges=settings.merges) for _, record in items)
    if any(map(Feature.RENEWALS.is_at, levels)):
        raise _refusal(keyspace, "has counters or changes of expiry that this client cannot back up")


def write_level(keyspace: Keyspace, cluster_level: int) -> int:
    """Return the format level that all replicas of a keyspace read, including its offline leaders.

    An older offline leader merges concurrent writes by the rules of its release. All leaders must use the same rules,
    or their values would differ.
    """
    if keyspace.home is not None:
        return min(cluster_level, keyspace.home.level)
    return min([cluster_level, *(leader.level for leader in keyspace.offline_leaders)])


def _refusal(keyspace: Keyspace, reason: str) -> VersionSkew:
    """Return an error that both released clients raise at once, without a retry."""
    return VersionSkew(f"keyspace {quoted(keyspace.name)} {reason}: upgrade its kvstore package; nothing was done")


class OlderClient(NamedTuple):
    """What an operator needs in order to find a client."""

    address: str
    software: str
    user: str = ""
    level: int = 0

    def __str__(self) -> str:
        user = f" as user {quoted(self.user)}" if self.user else ""
        return f"{quoted(self.software)} at {self.address}{user}"


class OlderSession:
    """The open session of an older client, with the keyspaces that it has used."""

    def __init__(
        self, client: OlderClient, keyspaces: Callable[[], KeyspaceTable], sees: Callable[[str], bool]
    ) -> None:
        self.client = client
        self.used: set[KeyspaceId] = set()
        self._keyspaces = keyspaces
        self._sees = sees

    def admit(self, request: DataRequest) -> None:
        """Record a request. Raises VersionSkew if this client cannot make it correctly, or MalformedFrame."""
        self.use(request.group)
        if isinstance(request, WriteRequest):
            for partition in partitions_of_commit(request.commands):  # they may be in other keyspaces
                self.use(PartitionId(partition))
            self._check_consumer_group(request)

    def _check_consumer_group(self, write: WriteRequest) -> None:
        """Refuse a group's consumer in a split keyspace. It joins by writing a key that begins with the id."""
        keyspaces = self._keyspaces()
        place = keyspaces.place_of(write.group)
        if place is None or place.keyspace.name != WATCH_GROUPS:
            return

        batch = decode_any(write.commands)
        for command in batch.commands if isinstance(batch, CommandBatch) else ():
            state = parse_state_key(command.key)
            watched = keyspaces.by_any_id(state.keyspace) if state else None
            if watched is None or not self._sees(watched.name) or follows_splits(self.client.level, watched):
                continue
            if watched.ancestors:
                raise _refusal(watched, "was split, and a consumer group of this client would skip events")
            self.use(watched.first_partition)  # also for a member that has no partition to read yet

    def use(self, partition: PartitionId) -> None:
        """Record a call to a partition. Raises VersionSkew if this client cannot use its keyspace."""
        keyspaces = self._keyspaces()
        place = keyspaces.place_of(partition)
        keyspace = place.keyspace if place is not None else keyspaces.successor_of(partition)
        if keyspace is None or not self._sees(keyspace.name):
            return  # the call fails for that reason
        if keyspace.settings.hash_tags and not Feature.HASH_TAGS.is_at(self.client.level):
            raise _refusal(keyspace, "has hash tags, which this client does not know")
        if follows_splits(self.client.level, keyspace):
            return
        if keyspace.ancestors and keyspace.settings.mode == "leader":
            raise _refusal(keyspace, "was split, and this client does not know its versions")
        self.used.add(keyspace.id)
        # Forget the keyspaces that no longer exist, so that the set stays bounded.
        if len(self.used) > 2 * len(keyspaces):
            self.used = set(filter(keyspaces.by_id, self.used))


class OlderClients:
    """The older clients of one node since its start. All times are those of its monotonic clock."""

    def __init__(self, keyspaces: Callable[[], KeyspaceTable]) -> None:
        self._keyspaces = keyspaces
        self._sessions: dict[OlderSession, None] = {}
        self._disconnected: dict[KeyspaceId, dict[OlderClient, Millis]] = {}
        """When each client is forgotten, the earliest first."""

    def connect(self, client: OlderClient, sees: Callable[[str], bool] = lambda _: True) -> OlderSession:
        """Begin a session. `sees` says whether its user has any right in a keyspace."""
        session = OlderSession(client, self._keyspaces, sees)
        self._sessions[session] = None
        return session

    def disconnect(self, session: OlderSession, now: Millis) -> None:
        del self._sessions[session]
        for keyspace in session.used:
            clients = self._disconnected.setdefault(keyspace, {})
            clients.pop(session.client, None)
            clients[session.client] = Millis(now + REMEMBERED_MINUTES * _MINUTE_MS)
            if len(clients) > DISCONNECTED_MAX:
                del clients[next(iter(clients))]
        keyspaces = self._keyspaces()
        if len(self._disconnected) > 2 * len(keyspaces):
            self._disconnected = {each: left for each, left in self._disconnected.items() if keyspaces.by_id(each)}

    def admit_single_call(self, client: OlderClient, partition: PartitionId, now: Millis) -> None:
        """Record a call that has no session. Raises VersionSkew if its keyspace has hash tags."""
        session = self.connect(client)
        try:
            session.use(partition)
        finally:
            self.disconnect(session, now)

    def obstacle(self, keyspace: KeyspaceId, now: Millis, *, force: bool = False) -> str:
        """Name the older clients that use or have lately used a keyspace, and say what to do. Empty without any.

        With `force`, only connected clients count.
        """
        connected = [str(session.client) for session in self._sessions if keyspace in session.used]
        if connected:
            return f"clients of an older version use the keyspace: {format_names(connected)}; upgrade them first"
        recent = {str(client): until for client, until in self._disconnected.get(keyspace, {}).items() if until > now}
        if not recent or force:
            return ""
        minutes = ceil((max(recent.values()) - now) / _MINUTE_MS)
        return (
            f"clients of an older version have used the keyspace and may connect again: {format_names(recent)}; "
            f"upgrade them, and try again in {minutes} min, or now with force (--force)"
        )
