"""Changes of users, roles and tokens. `apply_action` applies one to the state (`state.py`).

Actions are stored in the log of group 0, the Raft group of the metadata, so their msgspec tags must never change.
While authentication is enabled, no action leaves the cluster without an administrator.
"""

import re
from typing import Final

import msgspec
from msgspec.structs import replace

from kvstore.access.rights import Grant, Right
from kvstore.access.state import ROOT, Access, PasswordHash, Token, User, UserLimits
from kvstore.core.errors import InvalidRequest
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.core.text_format import format_names, quoted

NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}")
USERS_MAX: Final = 1_000
ROLES_MAX: Final = 1_000
USER_ROLES_MAX: Final = 32
GRANTS_MAX: Final = 4_000
"""Of all roles together."""
TOKENS_MAX: Final = 4_000
USER_TOKENS_MAX: Final = 100


class AddUser(msgspec.Struct, frozen=True, tag="add user"):
    name: str
    password: PasswordHash | None = None
    roles: tuple[str, ...] = ()
    limits: UserLimits = UserLimits()


class AlterUser(msgspec.Struct, frozen=True, tag="alter user"):
    """Change what is given."""

    name: str
    password: PasswordHash | None = None
    removes_password: bool = False
    add_roles: tuple[str, ...] = ()
    remove_roles: tuple[str, ...] = ()
    operations_per_s: int | None = None
    connections: int | None = None


class DeleteUser(msgspec.Struct, frozen=True, tag="delete user"):
    """Delete a user with all tokens."""

    name: str


class AddRole(msgspec.Struct, frozen=True, tag="add role"):
    name: str


class AlterRole(msgspec.Struct, frozen=True, tag="alter role"):
    name: str
    grant: tuple[Grant, ...] = ()
    revoke: tuple[Grant, ...] = ()


class DeleteRole(msgspec.Struct, frozen=True, tag="delete role"):
    """Delete a role, and take it from its users."""

    name: str


class AddToken(msgspec.Struct, frozen=True, tag="add token"):
    """Add a token, and delete those that had expired when it was created."""

    id: str
    token: Token


class DeleteToken(msgspec.Struct, frozen=True, tag="delete token"):
    id: str


class SetEnabled(msgspec.Struct, frozen=True, tag="enable"):
    enabled: bool


class SetRoot(msgspec.Struct, frozen=True, tag="root"):
    """Give the user `root` this password, the role `root` and no limits. Only nodes request this, from their files."""

    password: PasswordHash
    locks: bool
    """Also enable authentication. Then the action has no effect on a cluster in which it has ever been enabled."""


class RestoreAccess(msgspec.Struct, frozen=True, tag="restore"):
    """Add the roles and users of a backup whose names are free, with the tokens of these users."""

    saved: Access


AccessAction = (
    AddUser
    | AlterUser
    | DeleteUser
    | AddRole
    | AlterRole
    | DeleteRole
    | AddToken
    | DeleteToken
    | SetEnabled
    | SetRoot
    | RestoreAccess
)


def apply_action(state: Access, action: AccessAction) -> Access:
    """Return the state after an action; the same object if nothing changes. Raises InvalidRequest."""
    after = _after_action(state, action)
    if after == state:
        return state
    _check_sizes(after)
    if after.enabled and not after.administrators:
        raise InvalidRequest(
            "while authentication is enabled, one user needs a password and `admin` on the cluster; nothing was "
            f"changed. Add one first: `kvstore user add NAME --role {ROOT}`"
        )
    return replace(after, revision=state.revision + 1, was_enabled=state.was_enabled or after.enabled)


def without_grants_for(state: Access, keyspace: str) -> Access:
    """Return the state after the end of a keyspace; the same object if nothing changes.

    `admin` on the whole keyspace stays, because it is also the right to create one of that name.
    """
    right_to_create = Grant(Right.ADMIN, keyspace)
    roles = {
        name: tuple(grant for grant in grants if grant.keyspace != keyspace or grant == right_to_create)
        for name, grants in state.roles.items()
    }
    return state if roles == state.roles else replace(state, revision=state.revision + 1, roles=roles)


def is_revocation(action: AccessAction) -> bool:
    """Return whether a node that lacks this action may accept a login or a request that the others refuse."""
    match action:
        case DeleteUser() | DeleteRole() | DeleteToken():
            return True
        case AlterUser():
            return bool(action.password or action.removes_password or action.remove_roles)
        case AlterRole():
            return bool(action.revoke)
        case SetEnabled():
            return action.enabled
    return False


def _after_action(state: Access, action: AccessAction) -> Access:
    match action:
        case AddUser(name=name):
            _check_new("user", name, name in state.users)
            return _with_user(state, name, User(action.password, action.roles, action.limits, state.revision + 1))
        case AlterUser(name=name):
            return _with_user(state, name, _altered(_user_named(state, name), action))
        case DeleteUser(name=name):
            _user_named(state, name)  # raises an error if there is none
            users = {each: user for each, user in state.users.items() if each != name}
            tokens = {id: token for id, token in state.tokens.items() if token.user != name}
            return replace(state, users=users, tokens=tokens)

        case AddRole(name=name):
            _check_new("role", name, name in state.roles)
            return replace(state, roles=state.roles | {name: ()})
        case AlterRole():
            return _with_grants(state, action)
        case DeleteRole(name=name):
            return _without_role(state, name)

        case AddToken():
            return _with_token(state, action.id, action.token)
        case DeleteToken():
            if action.id not in state.tokens:
                raise InvalidRequest("there is no token with this id: `kvstore token list` shows the ids")
            return replace(state, tokens={id: each for id, each in state.tokens.items() if id != action.id})

        case SetEnabled(enabled=enabled):
            return replace(state, enabled=enabled)
        case SetRoot():
            return state if action.locks and state.was_enabled else _with_root(state, action)
        case RestoreAccess(saved=saved):
            return _restored(state, saved)


def _user_named(state: Access, name: str) -> User:
    """Return a user. Raises InvalidRequest."""
    if name not in state.users:
        raise InvalidRequest(f"there is no user {quoted(name)}: `kvstore user list` shows the users")
    return state.users[name]


def _check_role(state: Access, name: str) -> None:
    if name not in state.roles:
        raise InvalidRequest(f"there is no role {quoted(name)}; known: {format_names(state.roles)}")


def _check_own_role(state: Access, name: str) -> None:
    """Raise InvalidRequest unless the role exists and is not built in."""
    _check_role(state, name)
    if name == ROOT:
        raise InvalidRequest(f"the role {ROOT} is built in and cannot be changed or deleted")


def _check_new(kind: str, name: str, exists: bool) -> None:
    if not NAME.fullmatch(name):
        raise InvalidRequest(
            f'{quoted(name)} is no name for a {kind}: use 1 to 64 letters, digits, "_", ".", "@" or "-", and begin '
            'with a letter, a digit or "_"'
        )
    if exists:
        raise InvalidRequest(f"{kind} {quoted(name)} exists already")


def _check_sizes(state: Access) -> None:
    sizes = (
        ("users", len(state.users), USERS_MAX),
        ("roles", len(state.roles), ROLES_MAX),
        ("grants", sum(map(len, state.roles.values())), GRANTS_MAX),
        ("tokens", len(state.tokens), TOKENS_MAX),
    )
    for kind, count, limit in sizes:
        if count > limit:
            raise InvalidRequest(f"a cluster has at most {limit:,} {kind}: delete some first")


def _with_user(state: Access, name: str, user: User) -> Access:
    return replace(state, users=state.users | {name: _checked(state, user)})


def _checked(state: Access, user: User) -> User:
    """Return the user with sorted roles. Raises InvalidRequest."""
    roles = tuple(sorted(set(user.roles)))
    if len(roles) > USER_ROLES_MAX:
        raise InvalidRequest(f"a user has at most {USER_ROLES_MAX} roles: put their grants into fewer roles")
    if min(user.limits.operations_per_s, user.limits.connections) < 0:
        raise InvalidRequest("a limit is a positive number, or 0 for none")
    for role in roles:
        _check_role(state, role)
    return replace(user, roles=roles)


def _altered(user: User, action: AlterUser) -> User:
    removed = set(action.remove_roles)
    if missing := removed.difference(user.roles):
        raise InvalidRequest(
            f"user {quoted(action.name)} does not have the role {quoted(min(missing))}: see `kvstore user list`"
        )

    # What the action leaves unset stays as it is.
    limits = UserLimits(
        user.limits.operations_per_s if action.operations_per_s is None else action.operations_per_s,
        user.limits.connections if action.connections is None else action.connections,
    )
    password = None if action.removes_password else action.password or user.password
    roles = (*(role for role in user.roles if role not in removed), *action.add_roles)
    return User(password, roles, limits, user.serial)


def _with_grants(state: Access, action: AlterRole) -> Access:
    _check_own_role(state, action.name)
    grants = set(state.roles[action.name])
    if missing := set(action.revoke) - grants:
        raise InvalidRequest(
            f"role {quoted(action.name)} has no grant of {min(missing)}: `kvstore role list` shows its grants"
        )
    grants = grants.difference(action.revoke).union(map(_checked_grant, action.grant))
    return replace(state, roles=state.roles | {action.name: tuple(sorted(grants))})


def _checked_grant(grant: Grant) -> Grant:
    if grant.keyspace and not NAME.fullmatch(grant.keyspace):
        raise InvalidRequest(f"{quoted(grant.keyspace)} is no name of a keyspace")
    if grant.prefix and not grant.keyspace:
        raise InvalidRequest("a grant for a prefix needs a keyspace")
    if len(grant.prefix) > KEY_BYTES_MAX:
        raise InvalidRequest(f"the prefix has {len(grant.prefix)} bytes, and a key has at most {KEY_BYTES_MAX}")
    return grant


def _without_role(state: Access, name: str) -> Access:
    _check_own_role(state, name)
    users = {
        each: replace(user, roles=tuple(role for role in user.roles if role != name))
        for each, user in state.users.items()
    }
    return replace(state, users=users, roles={each: grants for each, grants in state.roles.items() if each != name})


def _with_token(state: Access, token_id: str, token: Token) -> Access:
    _user_named(state, token.user)
    valid = {id: each for id, each in state.tokens.items() if not each.has_expired(token.created_ms)}
    if sum(each.user == token.user for each in valid.values()) >= USER_TOKENS_MAX:
        raise InvalidRequest(f"a user has at most {USER_TOKENS_MAX} tokens: delete some first")
    return replace(state, tokens={token_id: token} | valid)


def _with_root(state: Access, action: SetRoot) -> Access:
    serial = state.users[ROOT].serial if ROOT in state.users else state.revision + 1
    state = _with_user(state, ROOT, User(action.password, (ROOT,), serial=serial))
    return replace(state, enabled=state.enabled or action.locks)


def _restored(state: Access, saved: Access) -> Access:
    _check_sizes(saved)
    roles = {name: tuple(map(_checked_grant, each)) for name, each in saved.roles.items() if name not in state.roles}
    state = replace(state, roles=state.roles | roles)
    users = {
        name: _checked(state, replace(user, serial=state.revision + 1))
        for name, user in saved.users.items()
        if name not in state.users and name not in state.deleted_users
    }
    for kind, names in (("role", roles), ("user", users)):
        for name in names:
            _check_new(kind, name, exists=False)
    tokens = {id: token for id, token in saved.tokens.items() if token.user in users}
    return replace(state, users=state.users | users, tokens=tokens | state.tokens)
