"""AsyncAccessAdmin: users, roles and tokens, and whether the cluster requires a login."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from kvstore.access.reports import AccessReport, Identity
from kvstore.access.tokens import token_id
from kvstore.client.arguments.keys import Key, encode_key_part
from kvstore.client.arguments.options import RightName
from kvstore.client.arguments.times import Ttl, ttl_ms_of
from kvstore.client.basics.argument_checks import build_message, check_count
from kvstore.client.basics.deadlines import Duration
from kvstore.client.rpc.admin_calls import call_admin
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.core.errors import ChangeIncomplete, InvalidRequest
from kvstore.transport.credentials import Authorization
from kvstore.v1 import access_pb2 as pb


class AsyncAccessAdmin:
    """The users, roles and tokens of a cluster. `db.access` returns it.

        await db.access.add_role("shop")
        await db.access.grant("shop", "read", "carts", prefix="eu:")
        await db.access.add_user("ada", password, roles=["shop"])

    A change returns when all nodes have stored it, or after two seconds with the names of those that have not. It
    raises InvalidRequest with the reason of a refusal, PermissionDenied without `admin` on the cluster, and
    Unavailable while the metadata group has no majority.

    A node that lacks a change still accepts the earlier logins and rights. So in a cluster that requires a login, a
    change that ends any of them raises ChangeIncomplete unless all nodes confirm it. It is stored nevertheless, and
    `enable` returns once all nodes have it.
    """

    def __init__(
        self, runtime: ClientRuntime, deadline: Callable[[Duration | None], float], authorization: Authorization
    ) -> None:
        self._runtime = runtime
        self._deadline = deadline
        self._authorization = authorization

    async def whoami(self, *, timeout: Duration | None = None) -> Identity:
        """Return the user of this client, with roles, grants and limits."""
        reply = await call_admin(self._runtime, pb.WhoAmIRequest(), self._deadline(timeout), repeatable=True)
        return msgspec.json.decode(reply.identity_json, type=Identity)

    async def describe(self, *, timeout: Duration | None = None) -> AccessReport:
        """Return all users, roles and tokens; without `admin` on the cluster, only those of this client's user."""
        reply = await call_admin(self._runtime, pb.ListAccessRequest(), self._deadline(timeout), repeatable=True)
        return msgspec.json.decode(reply.access_json, type=AccessReport)

    async def enable(self, *, timeout: Duration | None = None) -> list[str]:
        """Require a login from all clients. One user needs a password and `admin` on the cluster.

        It can be repeated, and raises ChangeIncomplete until all nodes have this change and all earlier ones.
        """
        return await self._change(timeout, enabled=True)

    async def disable(self, *, timeout: Duration | None = None) -> list[str]:
        """Give every client all rights. Users and roles are kept."""
        return await self._change(timeout, enabled=False)

    async def add_user(
        self,
        name: str,
        password: str | None,
        *,
        roles: Sequence[str] = (),
        operations_per_s: int = 0,
        connections: int = 0,
        timeout: Duration | None = None,
    ) -> list[str]:
        """Add a user. Without a password it logs in with a token or a client certificate.

        The limits apply at each node; 0: none.
        """
        user = _user_change(name, password, roles, (), operations_per_s, connections)
        return await self._change(timeout, add_user=user)

    async def alter_user(
        self,
        name: str,
        *,
        add_roles: Sequence[str] = (),
        remove_roles: Sequence[str] = (),
        operations_per_s: int | None = None,
        connections: int | None = None,
        timeout: Duration | None = None,
    ) -> list[str]:
        """Change the roles or the limits of a user. Open connections get them at once."""
        user = _user_change(name, None, add_roles, remove_roles, operations_per_s, connections)
        return await self._change(timeout, alter_user=user)

    async def set_password(self, name: str, password: str | None, *, timeout: Duration | None = None) -> list[str]:
        """Replace the password of a user, or remove it. Connections with the old one end; tokens remain valid.

        Users may change their own password. This client then continues with the new one.
        """
        user = _user_change(name, password, (), (), None, None)
        user.remove_password = password is None
        if password is None:
            return await self._change(timeout, alter_user=user)

        try:
            unconfirmed = await self._change(timeout, alter_user=user)
        except ChangeIncomplete:  # the other nodes accept only the new password
            self._authorization.on_new_password(name, password)
            raise
        self._authorization.on_new_password(name, password)
        return unconfirmed

    async def delete_user(self, name: str, *, timeout: Duration | None = None) -> list[str]:
        """Delete a user with all tokens, and close all connections of the user."""
        return await self._change(timeout, delete_user=name)

    async def add_role(self, name: str, *, timeout: Duration | None = None) -> list[str]:
        """Add a role without grants."""
        return await self._change(timeout, add_role=name)

    async def delete_role(self, name: str, *, timeout: Duration | None = None) -> list[str]:
        """Delete a role, and take it from its users."""
        return await self._change(timeout, delete_role=name)

    async def grant(
        self,
        role: str,
        rights: RightName | Sequence[RightName],
        keyspace: str | None,
        prefix: Key = b"",
        *,
        timeout: Duration | None = None,
    ) -> list[str]:
        """Give a role rights for a keyspace, for its keys with a prefix, or with None for the cluster.

        `admin` includes `read` and `write`. The keyspace need not exist yet. When it is dropped, the grant ends,
        except for `admin` on the whole keyspace.
        """
        change = build_message(pb.RoleChange, name=role, grant=_grants(rights, keyspace, prefix))
        return await self._change(timeout, alter_role=change)

    async def revoke(
        self,
        role: str,
        rights: RightName | Sequence[RightName],
        keyspace: str | None,
        prefix: Key = b"",
        *,
        timeout: Duration | None = None,
    ) -> list[str]:
        """Take grants from a role, exactly as they were given."""
        change = build_message(pb.RoleChange, name=role, revoke=_grants(rights, keyspace, prefix))
        return await self._change(timeout, alter_role=change)

    async def create_token(
        self, user: str = "", *, ttl: Ttl | None = None, note: str = "", timeout: Duration | None = None
    ) -> str:
        """Return a new token with the rights of a user; default: this client's. It cannot be read again later.

        After a login with their password, users may create their own tokens.
        """
        request = pb.ChangeAccessRequest(
            create_token=build_message(pb.NewToken, user=user, ttl_ms=ttl_ms_of(ttl), note=note)
        )
        return str((await call_admin(self._runtime, request, self._deadline(timeout), repeatable=False)).token)

    async def delete_token(self, token: str, *, timeout: Duration | None = None) -> list[str]:
        """Delete a token, given by its id or as a whole, and close its connections. Users may delete their own."""
        return await self._change(timeout, delete_token=token_id(str(token)) or token)

    async def _change(self, timeout: Duration | None, **action: Any) -> list[str]:
        request = build_message(pb.ChangeAccessRequest, **action)
        return list((await call_admin(self._runtime, request, self._deadline(timeout), repeatable=False)).unconfirmed)


def _user_change(
    name: str,
    password: str | None,
    add_roles: Sequence[str],
    remove_roles: Sequence[str],
    operations_per_s: int | None,
    connections: int | None,
) -> Any:
    limits = {"operations_per_s": operations_per_s, "connections": connections}
    given = {name: check_count(name, limit) for name, limit in limits.items() if limit is not None}
    roles = {"add_roles": _listed(add_roles), "remove_roles": _listed(remove_roles)}
    return build_message(pb.UserChange, name=name, password=password, **roles, **given)


def _grants(rights: str | Sequence[str], keyspace: str | None, prefix: Key) -> list[Any]:
    if keyspace == "":
        raise InvalidRequest("the name of the keyspace is empty; None means the whole cluster")
    start = encode_key_part(prefix)
    return [build_message(pb.RoleGrant, right=right, keyspace=keyspace, prefix=start) for right in _listed(rights)]


def _listed(names: str | Sequence[str]) -> Sequence[str]:
    return [names] if isinstance(names, str) else names
