"""Generated from kvstore/client/api/access_admin.py by tools/regenerate.py: do not edit."""

from collections.abc import Sequence

from kvstore.access.reports import AccessReport, Identity
from kvstore.client.api.access_admin import AsyncAccessAdmin
from kvstore.client.arguments.keys import Key
from kvstore.client.arguments.options import RightName
from kvstore.client.arguments.times import Ttl
from kvstore.client.basics.deadlines import Duration
from kvstore.client.sync.loop_thread import Handle


class AccessAdmin(Handle):
    """The users, roles and tokens of a cluster. `db.access` returns it.

        db.access.add_role("shop")
        db.access.grant("shop", "read", "carts", prefix="eu:")
        db.access.add_user("ada", password, roles=["shop"])

    A change returns when all nodes have stored it, or after two seconds with the names of those that have not. It
    raises InvalidRequest with the reason of a refusal, PermissionDenied without `admin` on the cluster, and
    Unavailable while the metadata group has no majority.

    A node that lacks a change still accepts the earlier logins and rights. So in a cluster that requires a login, a
    change that ends any of them raises ChangeIncomplete unless all nodes confirm it. It is stored nevertheless, and
    `enable` returns once all nodes have it.
    """

    _inner: AsyncAccessAdmin

    def whoami(self, *, timeout: Duration | None = None) -> Identity:
        """Return the user of this client, with roles, grants and limits."""
        return self._thread.run(self._inner.whoami(timeout=timeout))

    def describe(self, *, timeout: Duration | None = None) -> AccessReport:
        """Return all users, roles and tokens; without `admin` on the cluster, only those of this client's user."""
        return self._thread.run(self._inner.describe(timeout=timeout))

    def enable(self, *, timeout: Duration | None = None) -> list[str]:
        """Require a login from all clients. One user needs a password and `admin` on the cluster.

        It can be repeated, and raises ChangeIncomplete until all nodes have this change and all earlier ones.
        """
        return self._thread.run(self._inner.enable(timeout=timeout))

    def disable(self, *, timeout: Duration | None = None) -> list[str]:
        """Give every client all rights. Users and roles are kept."""
        return self._thread.run(self._inner.disable(timeout=timeout))

    def add_user(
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
        return self._thread.run(
            self._inner.add_user(
                name, password, roles=roles, operations_per_s=operations_per_s, connections=connections, timeout=timeout
            )
        )

    def alter_user(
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
        return self._thread.run(
            self._inner.alter_user(
                name,
                add_roles=add_roles,
                remove_roles=remove_roles,
                operations_per_s=operations_per_s,
                connections=connections,
                timeout=timeout,
            )
        )

    def set_password(self, name: str, password: str | None, *, timeout: Duration | None = None) -> list[str]:
        """Replace the password of a user, or remove it. Connections with the old one end; tokens remain valid.

        Users may change their own password. This client then continues with the new one.
        """
        return self._thread.run(self._inner.set_password(name, password, timeout=timeout))

    def delete_user(self, name: str, *, timeout: Duration | None = None) -> list[str]:
        """Delete a user with all tokens, and close all connections of the user."""
        return self._thread.run(self._inner.delete_user(name, timeout=timeout))

    def add_role(self, name: str, *, timeout: Duration | None = None) -> list[str]:
        """Add a role without grants."""
        return self._thread.run(self._inner.add_role(name, timeout=timeout))

    def delete_role(self, name: str, *, timeout: Duration | None = None) -> list[str]:
        """Delete a role, and take it from its users."""
        return self._thread.run(self._inner.delete_role(name, timeout=timeout))

    def grant(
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
        return self._thread.run(self._inner.grant(role, rights, keyspace, prefix, timeout=timeout))

    def revoke(
        self,
        role: str,
        rights: RightName | Sequence[RightName],
        keyspace: str | None,
        prefix: Key = b"",
        *,
        timeout: Duration | None = None,
    ) -> list[str]:
        """Take grants from a role, exactly as they were given."""
        return self._thread.run(self._inner.revoke(role, rights, keyspace, prefix, timeout=timeout))

    def create_token(
        self, user: str = "", *, ttl: Ttl | None = None, note: str = "", timeout: Duration | None = None
    ) -> str:
        """Return a new token with the rights of a user; default: this client's. It cannot be read again later.

        After a login with their password, users may create their own tokens.
        """
        return self._thread.run(self._inner.create_token(user, ttl=ttl, note=note, timeout=timeout))

    def delete_token(self, token: str, *, timeout: Duration | None = None) -> list[str]:
        """Delete a token, given by its id or as a whole, and close its connections. Users may delete their own."""
        return self._thread.run(self._inner.delete_token(token, timeout=timeout))
