"""The rights that the calls of the service Admin need. A call without a rule is refused, also without users.

`check_admin_call` finds the rule in `RULES`, at the end of this file. A right without a keyspace is one for the whole
cluster.
"""

from collections.abc import Callable
from typing import Any, Final

from google.protobuf.message import Message

from kvstore.access.rights import ALL_RIGHTS, Right
from kvstore.core.errors import PermissionDenied
from kvstore.core.ids import METADATA_GROUP, METADATA_PARTITION, KeyspaceId, PartitionId
from kvstore.core.staged_names import final_name, is_staged
from kvstore.core.text_format import quoted
from kvstore.data_model.watch_groups import WATCH_GROUPS
from kvstore.node.causal.client_records import decode_rows
from kvstore.node.node import Node
from kvstore.server.access.caller import Caller
from kvstore.server.access.timestamps import check_reached
from kvstore.v1 import access_pb2
from kvstore.v1 import admin_pb2 as pb

READ = Right.READ
ADMIN = Right.ADMIN
CREATE_WATCH_GROUPS: Final = pb.CreateKeyspaceRequest(name=WATCH_GROUPS, mode="leader", partitions=1, if_absent=True)
WITH_KNOWN_RIGHTS: Final = frozenset(
    {"get_ring", "status", "why_not_gc", "read_replica", "list_conflicts", "count_conflicts", "list_access", "who_am_i"}
    | {"show_split", "list_claims"}
)
"""Calls that only show something, and are checked like reads of keys. The others need the latest metadata."""
WITHOUT_METADATA_LEADER: Final = frozenset(
    {"recover", "acknowledge_loss", "hold_level", "repair", "scrub", "compact"}
    | {"backup_mark", "backup_marks", "backup_page", "backup_log", "backup_logs", "backup_access"}
)
"""Calls that an operator needs while the metadata has no leader. This node's copy of the rights decides then."""


def check_admin_call(caller: Caller, node: Node, request: Message) -> None:
    """Raise PermissionDenied unless the caller may make this call, or the errors of `Caller.check`."""
    rule = RULES.get(request.DESCRIPTOR.name.removesuffix("Request"))
    if rule is None:
        raise PermissionDenied(f"no right allows a {request.DESCRIPTOR.name}; nothing was done")
    rule(caller, node, request)


def _any_user(caller: Caller, node: Node, request: Message) -> None:
    caller.check()


def _cluster_admin(caller: Caller, node: Node, request: Message) -> None:
    caller.require(ADMIN)


def _status(caller: Caller, node: Node, request: pb.StatusRequest) -> None:
    """A node that does not know the users yet reports on itself: the report shows what it waits for."""
    if caller.is_refused or request.whole_cluster or request.sizes_of:
        caller.check()


def _create_keyspace(caller: Caller, node: Node, request: pb.CreateKeyspaceRequest) -> None:
    keyspaces = node.replicas.metadata.keyspaces
    # A restore fills a hidden keyspace, which later replaces the one with the final name (`core/staged_names.py`).
    if is_staged(request.name):
        _require_drop(caller, node, final_name(request.name))
    if request.if_absent and keyspaces.get(request.name) is not None and caller.sees(request.name):
        return
    # A user with any right in a keyspace may create the keyspace in which consumer groups keep their state.
    if request != CREATE_WATCH_GROUPS or not any(caller.sees(keyspace.name) for keyspace in keyspaces):
        caller.require(ADMIN, request.name)


def _alter_keyspace(caller: Caller, node: Node, request: pb.AlterKeyspaceRequest) -> None:
    caller.require(ADMIN, request.name)
    if request.HasField("quota_bytes"):
        caller.require(ADMIN)

    keyspace = node.replicas.metadata.keyspaces.get(request.name)
    changes_feed = request.HasField("feed_retention_ms") or request.HasField("feed_bytes_max")
    if changes_feed and keyspace is not None and keyspace.settings.quota_bytes:
        caller.require(ADMIN)  # the quota does not count the feed


def _keyspace_admin(
    caller: Caller, node: Node, request: pb.AcceptKeyspaceRequest | pb.SplitKeyspaceRequest | pb.CancelSplitRequest
) -> None:
    caller.require(ADMIN, request.name)


def _hold_feed(caller: Caller, node: Node, request: pb.HoldFeedRequest) -> None:
    """The right to store the positions of a group suffices, because they hold the feed, too."""
    caller.check()
    keyspace = node.replicas.metadata.keyspaces.by_any_id(KeyspaceId(request.keyspace_id))
    name = "" if keyspace is None else final_name(keyspace.name)
    may_use_group = keyspace is not None and caller.may_use_group(name, request.consumer_group.encode())
    if not (may_use_group or caller.allows(Right.WRITE, WATCH_GROUPS)):
        raise caller.denied(f"read on the prefix {quoted(request.consumer_group)} of the watched keyspace")


def _list_claims(caller: Caller, node: Node, request: pb.ListClaimsRequest) -> None:
    if not caller.sees(final_name(request.keyspace)):
        caller.require(READ, final_name(request.keyspace))


def _change_claims(caller: Caller, node: Node, request: pb.ChangeClaimsRequest) -> None:
    for prefix in [claim.prefix for claim in (*request.added, *request.removed)] or [b""]:
        caller.require(Right.WRITE, final_name(request.keyspace), prefix)


def _show_split(caller: Caller, node: Node, request: pb.ShowSplitRequest) -> None:
    if not caller.allows(READ):
        caller.require(ADMIN, request.name)


def _drop_keyspace(caller: Caller, node: Node, request: pb.DropKeyspaceRequest) -> None:
    _require_drop(caller, node, request.name)


def _switch_keyspaces(caller: Caller, node: Node, request: pb.SwitchKeyspacesRequest) -> None:
    if not request.switches:
        caller.require(ADMIN)
    for switch in request.switches:
        _require_drop(caller, node, switch.name)
        # A copy loses its name, and the rights of the other one then give access to its keys.
        if (heir := node.replicas.metadata.keyspaces.by_any_id(KeyspaceId(switch.id))) is not None:
            caller.require(ADMIN, heir.name)


def _require_drop(caller: Caller, node: Node, name: str) -> None:
    caller.require(ADMIN, name)
    keyspace = node.replicas.metadata.keyspaces.get(name)
    if keyspace is not None and keyspace.settings.quota_bytes:
        caller.require(ADMIN)  # it could be created again without the quota


def _plan(caller: Caller, node: Node, request: pb.PlanRequest) -> None:
    caller.require(ADMIN if request.WhichOneof("action") else READ)


def _repair(caller: Caller, node: Node, request: pb.RepairRequest) -> None:
    caller.require(ADMIN, request.keyspace)


def _partition_admin(caller: Caller, node: Node, request: Any) -> None:
    if caller.allows(ADMIN):
        return
    caller.check()
    partition_id = PartitionId(request.group)
    if partition_id == METADATA_PARTITION or not caller.allows(
        ADMIN, node.replicas.place_of(partition_id).keyspace.name
    ):
        raise caller.denied(f"admin on the keyspace of partition {partition_id}")


def _restore_page(caller: Caller, node: Node, request: pb.RestorePageRequest) -> None:
    _partition_admin(caller, node, request)
    if not caller.allows(ADMIN):
        records = decode_rows(request.rows, merges=False).values()
        check_reached(
            node, caller.wall_ms(), max((each.timestamp for one in records for each in one.siblings), default=0)
        )


def _backup_mark(caller: Caller, node: Node, request: pb.BackupMarkRequest) -> None:
    """For the metadata group the call returns only the time, which every backup needs."""
    keyspaces = node.replicas.metadata.keyspaces
    if request.group != METADATA_GROUP or caller.allows(ADMIN):
        _partition_admin(caller, node, request)
    elif not any(caller.allows(ADMIN, keyspace.name) for keyspace in keyspaces):
        raise caller.denied("admin on the keyspaces of the backup")
    if caller.rights is not ALL_RIGHTS:
        check_reached(node, caller.wall_ms(), request.closes)


def _each_request(caller: Caller, node: Node, batch: pb.BackupMarksRequest | pb.BackupLogsRequest) -> None:
    if not batch.requests:
        caller.require(ADMIN)
    for request in batch.requests:
        check_admin_call(caller, node, request)


def _read_key(caller: Caller, node: Node, request: pb.WhyNotGcRequest | pb.ReadReplicaRequest) -> None:
    caller.require(READ, request.keyspace, request.key)


def _read_prefix(caller: Caller, node: Node, request: pb.ListConflictsRequest | pb.CountConflictsRequest) -> None:
    caller.require(READ, request.keyspace, request.prefix)


def _list_conflicts(caller: Caller, node: Node, request: pb.ListConflictsRequest) -> None:
    """A client that asks for one lost value does not know its key. `views.py` removes it if it is not allowed."""
    if not request.operation:
        _read_prefix(caller, node, request)
    elif not caller.sees(request.keyspace):
        raise caller.denied(f"read in keyspace {quoted(request.keyspace)}")


def _change_access(caller: Caller, node: Node, request: access_pb2.ChangeAccessRequest) -> None:
    """Users may change their own secrets.

    New ones need a login with the password. Otherwise a user could keep access after a token or certificate expires.
    """
    caller.check()
    has_password = caller.login is not None and caller.login.password is not None
    match request.WhichOneof("action"):
        case "alter_user":
            only_password = access_pb2.UserChange(name=caller.name, password=request.alter_user.password)
            is_own = has_password and request.alter_user == only_password
        case "create_token":
            is_own = has_password and request.create_token.user in ("", caller.name)
        case "delete_token":
            token = node.replicas.metadata.access.tokens.get(request.delete_token)
            is_own = token is not None and token.user == caller.name
        case _:
            is_own = False
    if not is_own:
        caller.require(ADMIN)


RULES: Final[dict[str, Callable[[Caller, Node, Any], None]]] = {
    "GetRing": _any_user,
    "Status": _status,
    "CreateKeyspace": _create_keyspace,
    "AlterKeyspace": _alter_keyspace,
    "SplitKeyspace": _keyspace_admin,
    "ShowSplit": _show_split,
    "CancelSplit": _keyspace_admin,
    "AcceptKeyspace": _keyspace_admin,
    "SwitchKeyspaces": _switch_keyspaces,
    "HoldFeed": _hold_feed,
    "ListClaims": _list_claims,
    "ChangeClaims": _change_claims,
    "DropKeyspace": _drop_keyspace,
    "Repair": _repair,
    "WhyNotGc": _read_key,
    "ReadReplica": _read_key,
    "ListConflicts": _list_conflicts,
    "CountConflicts": _read_prefix,
    "BackupMark": _backup_mark,
    "BackupPage": _partition_admin,
    "BackupLog": _partition_admin,
    "BackupMarks": _each_request,
    "BackupLogs": _each_request,
    "RestorePage": _restore_page,
    "Plan": _plan,
    "TransferLeader": _cluster_admin,
    "MoveReplicas": _cluster_admin,
    "Recover": _cluster_admin,
    "AcknowledgeLoss": _cluster_admin,
    "Join": _cluster_admin,
    "Scrub": _cluster_admin,
    "Compact": _cluster_admin,
    "ForgetLeader": _cluster_admin,
    "HoldLevel": _cluster_admin,
    "ChangeAccess": _change_access,
    "ListAccess": _any_user,
    "WhoAmI": _any_user,
    "BackupAccess": _cluster_admin,
}
"""By the name of the call."""
