"""Users, roles and tokens in backups."""

import msgspec
from msgspec.structs import replace

from kvstore.access.reports import Identity
from kvstore.access.state import ROOT, Access, User
from kvstore.client.backup.manifest import Manifest
from kvstore.client.rpc.admin_calls import call_admin
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.core.errors import InvalidRequest, PermissionDenied
from kvstore.core.text_format import format_names
from kvstore.v1 import access_pb2 as pb


async def read_access(runtime: ClientRuntime, deadline: float) -> Access | None:
    """Return the users and roles of the cluster; None if it has never had any."""
    reply = await call_admin(runtime, pb.BackupAccessRequest(), deadline, repeatable=True)
    access = msgspec.msgpack.decode(reply.access, type=Access)
    return access if access.revision else None


async def is_locked(runtime: ClientRuntime, deadline: float) -> bool:
    """Return whether the cluster requires a login. Unlike `read_access`, this needs no right."""
    reply = await call_admin(runtime, pb.WhoAmIRequest(), deadline, repeatable=True)
    return msgspec.json.decode(reply.identity_json, type=Identity).enabled


async def check_protection(runtime: ClientRuntime, manifest: Manifest, deadline: float) -> None:
    """Raise InvalidRequest if the keys of the backup needed a login, and would need none in this cluster."""
    if manifest.needed_login and not await is_locked(runtime, deadline):
        raise InvalidRequest(
            f"the backup {manifest.name} is of a cluster that requires a login, and this one is open to every client; "
            f"nothing was changed. Secure it first (`kvstore user add NAME --role {ROOT}` and `kvstore auth enable`), "
            "or restore the keys without protection with users=False (--no-users)"
        )


async def restore_access(
    runtime: ClientRuntime, saved: Access, timeline: int, deadline: float
) -> tuple[list[str], list[str]]:
    """Add the users and roles that the cluster has never had. Return the names of these users, and warnings.

    Existing ones remain as they are, and so does whether the cluster is locked: the restoring user keeps access.
    `timeline` is that of the backup.
    """
    try:
        present = await read_access(runtime, deadline) or Access()
        lacking = saved.users.keys() - present.users.keys()
        if timeline == runtime.cluster_map.timeline:
            deleted = lacking  # the cluster has lost no change since the backup
        else:
            deleted = lacking.intersection(present.deleted_users)
            request = pb.ChangeAccessRequest(restore=msgspec.msgpack.encode(saved))
            await call_admin(runtime, request, deadline, repeatable=True)
    except (PermissionDenied, InvalidRequest) as error:
        return [], [f"users and roles were not restored: {error}"]

    warnings = []
    if deleted:
        warnings.append(
            f"these users were deleted in this cluster, and are not restored: {format_names(sorted(deleted))}"
        )
    if users := [name for name, user in saved.users.items() if _differs(present.users.get(name), user)]:
        warnings.append(f"these users exist, and remain as they are: {format_names(users)}")
    if roles := [name for name, grants in saved.roles.items() if present.roles.get(name, grants) != grants]:
        warnings.append(f"these roles exist with other grants, and remain as they are: {format_names(roles)}")
    return sorted(lacking - deleted), warnings


def _differs(present: User | None, saved: User) -> bool:
    return present is not None and replace(present, serial=saved.serial) != saved
