"""Changes of users, roles and tokens, and the logins that they end."""

from contextlib import suppress
from functools import reduce
from random import Random

import pytest

from kvstore.access import actions
from kvstore.access.actions import (
    AddRole,
    AddToken,
    AddUser,
    AlterRole,
    AlterUser,
    DeleteRole,
    DeleteToken,
    DeleteUser,
    RestoreAccess,
    SetEnabled,
    SetRoot,
    apply_action,
)
from kvstore.access.rights import Grant, Right
from kvstore.access.state import Access, Login, PasswordHash, Token, UserLimits
from kvstore.core.errors import InvalidRequest

OLD, NEW = (PasswordHash(b"salt", digest, 2, 8, 1) for digest in (b"old digest", b"new digest"))
ADMIN, READ = Grant(Right.ADMIN), Grant(Right.READ, "shop", b"a")


def after(state, *steps):
    return reduce(apply_action, steps, state)


LOCKED = after(
    Access(),
    SetRoot(OLD, locks=True),
    AddRole("reader"),
    AlterRole("reader", grant=(READ,)),
    AddUser("ada", OLD, ("reader",), UserLimits(5, 6)),
    AddToken("t", Token("ada", b"token digest", 10, 100)),
)
SERIAL = LOCKED.users["ada"].serial
LOGINS = {"password": Login("ada", SERIAL, OLD), "token": Login("ada", SERIAL, token="t"), "cert": Login("ada", SERIAL)}


@pytest.mark.parametrize(
    ("steps", "now_ms", "valid"),
    [
        ([AlterUser("ada", remove_roles=("reader",))], 99, ["password", "token", "cert"]),
        ([], 100, ["password", "cert"]),
        ([AlterUser("ada", NEW)], 0, ["token", "cert"]),
        ([AlterUser("ada", removes_password=True)], 0, ["token", "cert"]),
        ([DeleteToken("t")], 0, ["password", "cert"]),
        ([DeleteUser("ada")], 0, []),
        ([DeleteUser("ada"), AddUser("ada", OLD)], 0, []),
    ],
)
@pytest.mark.detects("logins-end-with-their-secret")
def test_a_login_ends_with_its_user_password_or_token(steps, now_ms, valid):
    state = after(LOCKED, *steps)
    assert [kind for kind, login in LOGINS.items() if state.is_valid(login, now_ms)] == valid


@pytest.mark.detects("an-administrator-remains")
def test_no_sequence_of_actions_leaves_a_locked_cluster_without_an_administrator():
    steps = [SetEnabled(True), SetEnabled(False), AddRole("ops"), DeleteRole("ops"), DeleteRole("root")]
    steps += [AlterRole(role, **{how: (ADMIN,)}) for role in ("ops", "root") for how in ("grant", "revoke")]
    for name in ("root", "ada"):
        steps += [AddUser(name), DeleteUser(name), AlterUser(name, NEW), AlterUser(name, removes_password=True)]
        steps += [
            AlterUser(name, **{how: (role,)}) for role in ("ops", "root") for how in ("add_roles", "remove_roles")
        ]
    state, rng, locked = LOCKED, Random(1), 0
    for _ in range(3_000):
        with suppress(InvalidRequest):
            state = apply_action(state, rng.choice(steps))
        can_administer = [name for name, u in state.users.items() if u.password and ADMIN in state.grants_of(name)]
        assert can_administer or not state.enabled
        locked += state.enabled
    assert locked > 500


@pytest.mark.parametrize(
    ("action", "message"),
    [
        (AddUser("ada"), "exists already"),
        (AddUser("a:b"), "is no name for a user"),
        (AddUser("bob", roles=("writer",)), "no role 'writer'; known: reader, root"),
        (AlterUser("bob"), "no user 'bob'"),
        (AlterUser("ada", remove_roles=("root",)), "does not have the role 'root'"),
        (AlterUser("ada", connections=-1), "a limit is a positive number"),
        (AlterRole("reader", revoke=(Grant(Right.READ, "shop"),)), "has no grant of read on keyspace 'shop'"),
        (AlterRole("reader", grant=(Grant(Right.READ, "", b"a"),)), "needs a keyspace"),
        (AlterRole("reader", grant=(Grant(Right.READ, "*"),)), "no name of a keyspace"),
        (AlterRole("reader", grant=(Grant(Right.READ, "k", b"a" * 481),)), "at most 480"),
        (AddToken("u", Token("bob", b"")), "no user 'bob'"),
        (DeleteToken("u"), "no token"),
    ],
)
def test_invalid_actions_are_refused(action, message):
    with pytest.raises(InvalidRequest, match=message):
        apply_action(LOCKED, action)


@pytest.mark.parametrize("limit", ["TOKENS_MAX", "USER_TOKENS_MAX"])
def test_the_number_of_tokens_is_limited_and_expired_ones_make_room(monkeypatch, limit):
    monkeypatch.setattr(actions, limit, 1)
    with pytest.raises(InvalidRequest, match="at most 1 tokens"):
        apply_action(LOCKED, AddToken("u", Token("ada", b"", 99)))
    assert list(apply_action(LOCKED, AddToken("u", Token("ada", b"", 100))).tokens) == ["u"]


def test_a_role_or_user_that_is_created_again_inherits_nothing():
    assert after(LOCKED, DeleteRole("reader"), AddRole("reader")).users["ada"].roles == ()
    assert after(LOCKED, DeleteUser("ada"), AddUser("ada")).tokens == {}


def test_the_password_file_locks_a_cluster_only_once():
    opened = after(LOCKED, SetEnabled(False))
    assert apply_action(opened, SetRoot(NEW, locks=True)) is opened
    reset = apply_action(opened, SetRoot(NEW, locks=False))
    assert reset.users["root"].password == NEW and not reset.enabled


def test_a_restore_adds_what_is_missing_and_changes_nothing_else():
    saved = after(LOCKED, AddToken("r", Token("root", b"")))
    restored = after(Access(), SetRoot(NEW, locks=True), RestoreAccess(saved))
    assert restored.users["root"].password == NEW and list(restored.tokens) == ["t"]
    assert (restored.grants_of("ada"), restored.users["ada"].limits) == ([READ], UserLimits(5, 6))
    assert apply_action(restored, RestoreAccess(saved)) is restored


def test_no_repr_has_a_hash():
    assert "digest" not in repr([LOCKED, LOGINS, SetRoot(NEW, locks=True)])
