"""Users, logins and the audit log, with real clients and nodes on this event loop."""

import asyncio
import logging
from contextlib import AsyncExitStack, asynccontextmanager

import grpc
import pytest

from kvstore import AsyncClient
from kvstore.access.rights import Grant, Right
from kvstore.core.errors import (
    ChangeIncomplete,
    ConfigError,
    InvalidRequest,
    NotReady,
    PermissionDenied,
    Unauthenticated,
)
from kvstore.embedded.database import open_database_async
from kvstore.node.config import AuthConfig, RaftConfig
from kvstore.server.access import authentication, passwords
from kvstore.server.access.authentication import Credentials, parse_authorization
from kvstore.server.access.root_password import RESET_FILE
from kvstore.v1 import access_pb2 as pb
from kvstore.v1 import kv_pb2
from tests.support.server.real_nodes import InProcessCluster, refused, running_cluster, until

ROOT, ADA = "root:root-secret", "ada:ada-secret"
QUICK = RaftConfig(election_timeout_ms_min=100, election_timeout_ms_max=200, heartbeat_ms=20)


@pytest.fixture(autouse=True)
def cheap_logins(monkeypatch):
    monkeypatch.setattr(passwords, "SCRYPT_N", 2)
    monkeypatch.setattr(authentication, "FAILURE_DELAY_S", 0.0)


@pytest.fixture
def audit(monkeypatch):
    lines, handler = [], logging.Handler()
    handler.emit = lambda record: lines.append(record.getMessage())
    monkeypatch.setattr(logging.getLogger("kvstore.audit"), "handlers", [handler])
    return lines


@asynccontextmanager
async def started(folder, count=1, *, locked=True):
    """Yield a cluster, and a function that returns a client for `USER:PASSWORD`."""
    folder.mkdir(exist_ok=True)
    (folder / "password").write_text("root-secret\n")
    auth = AuthConfig(root_password_file=str(folder / "password") if locked else "")
    raft = QUICK if count == 1 else RaftConfig()
    async with running_cluster(folder, count, auth=auth, raft=raft) as cluster, AsyncExitStack() as stack:
        await until(lambda: all(each.gate.authenticator.access for each in cluster.runtimes.values()), "not locked")

        def client(login="", **options):
            made = AsyncClient(f"kv://{login}@{cluster.members[0].client}", timeout=30, **options)
            stack.push_async_callback(made.close)
            return made

        yield cluster, client


async def add_ada(admin):
    await admin.access.add_role("shop")
    await admin.access.grant("shop", ["read", "write"], "default", "cart:")
    await admin.access.add_user("ada", "ada-secret", roles=["shop"], connections=50)


async def test_an_open_cluster_is_locked_on_all_nodes_and_stays_locked_after_a_restart(tmp_path):
    async with started(tmp_path, 3, locked=False) as (cluster, client):
        anonymous = client()
        with pytest.raises(InvalidRequest, match="one user needs a password and `admin`"):
            await anonymous.access.enable()
        await anonymous.access.add_user("root", "root-secret", roles=["root"])
        await add_ada(anonymous)
        ada = client(ADA)
        await ada.put("anything", b"before the lock")
        assert await anonymous.access.enable() == []
        assert all(each.node.replicas.metadata_group.state.on_disk.access.enabled for each in cluster.runtimes.values())
        await ada.put("cart:1", b"milk")
        with pytest.raises(PermissionDenied):
            await ada.get("anything")
        with pytest.raises(Unauthenticated):
            await anonymous.get("cart:1")
        await cluster.stop("n3")
        root = client(ROOT)
        with pytest.raises(ChangeIncomplete, match="not confirmed by n3"):
            await root.access.set_password("root", "changed")
        with pytest.raises(ChangeIncomplete, match="not confirmed by n3"):  # the client has the new password
            await root.access.delete_user("ada")
        restarted = await cluster.start("n3")
        assert restarted.gate.authenticator.access.enabled
        await until(lambda: "ada" not in restarted.gate.authenticator.access.users, "n3 never caught up")


@pytest.mark.detects("founded-locked-is-never-open")
async def test_a_node_admits_no_client_until_it_has_locked_a_new_cluster(tmp_path):
    cluster = InProcessCluster(tmp_path, 1, auth=AuthConfig(root_password_file=str(tmp_path / "password")), raft=QUICK)
    try:
        with pytest.raises(ConfigError, match=r"auth\.root_password_file: .* cannot be read"):
            await cluster.start("n1")
        await cluster.stop("n1")
        (tmp_path / "password").write_text("root-secret")
        runtime, seen = await cluster.start("n1"), []
        runtime.watch_ring(lambda: seen.append(runtime.gate.anonymous.allows(Right.READ, "default")))
        with pytest.raises(NotReady):
            await runtime.gate.authenticate(Credentials("root", "root-secret"), "")
        await until(lambda: runtime.gate.authenticator.access is not None, "never locked")
        assert seen and not any(seen)
        assert (await runtime.gate.authenticate(Credentials("root", "root-secret"), "")).allows(Right.ADMIN)
    finally:
        await cluster.close()


async def test_a_file_in_the_data_directory_resets_a_lost_password(tmp_path):
    async with started(tmp_path) as (cluster, client):
        await client(ROOT).access.set_password("root", "lost")
        await cluster.stop("n1")
        (tmp_path / "password").unlink()
        (reset := tmp_path / "n1" / RESET_FILE).write_text("found\n")
        await cluster.start("n1")
        await until(lambda: not reset.exists(), "the file is still there")
        assert (await client("root:found").access.whoami()).enabled
        with pytest.raises(Unauthenticated):
            await client("root:lost").connect()


@pytest.mark.parametrize("library", ["grpcio", "python"])
async def test_logins_end_with_their_password_token_or_user(tmp_path, monkeypatch, library):
    monkeypatch.setenv("KVSTORE_GRPC", library)
    async with started(tmp_path) as (_, client):
        root, ada, other = client(ROOT), client(ADA), client(ADA)
        await add_ada(root)
        token = await ada.access.create_token(ttl="1h", note="ci")
        by_token = client(token=token)
        await asyncio.gather(other.put("cart:1", b"milk"), by_token.connect())
        await ada.access.set_password("ada", "changed")
        assert await ada.get("cart:1") == await by_token.get("cart:1") == b"milk"
        with pytest.raises(Unauthenticated):
            await other.get("cart:1")
        await by_token.access.delete_token(token)
        with pytest.raises(Unauthenticated):
            await by_token.get("cart:1")
        await root.access.delete_user("ada")
        with pytest.raises(Unauthenticated):
            await ada.get("cart:1")


async def test_users_see_and_change_only_their_own_secrets(tmp_path):
    async with started(tmp_path) as (cluster, client):
        root, ada = client(ROOT), client(ADA)
        await add_ada(root)
        roots_token, by_token = await root.access.create_token(), client(token=await ada.access.create_token())
        report, identity = await ada.access.describe(), await by_token.access.whoami()
        assert ([user.name for user in report.users], list(report.roles), len(report.tokens)) == (["ada"], ["shop"], 1)
        assert (identity.user, identity.method, identity.limits.connections) == ("ada", "token", 50)
        assert identity.grants == [Grant(right, "default", b"cart:") for right in (Right.READ, Right.WRITE)]
        with_role = pb.ChangeAccessRequest(alter_user=pb.UserChange(name="ada", password="x", add_roles=["root"]))
        refusals = await asyncio.gather(
            ada.access.set_password("root", "mine"),
            ada.access.alter_user("ada", connections=0),
            ada.access.create_token("root"),
            ada.access.delete_token(roots_token),
            ada.access.disable(),
            ada._request(with_role, None, repeatable=False),
            ada._request(pb.BackupAccessRequest(), None, repeatable=False),
            by_token.access.create_token(),
            by_token.access.set_password("ada", "mine"),
            return_exceptions=True,
        )
        assert {type(each) for each in refusals} == {PermissionDenied}
        login = await cluster.one.gate.authenticator.authenticate(Credentials(certificate_name="ada"), "")
        assert (login.user, login.password) == ("ada", None)


async def test_all_failed_logins_get_one_error_and_are_delayed_counted_and_logged(tmp_path, audit, monkeypatch):
    async with started(tmp_path) as (cluster, client):
        root, authenticator = client(ROOT), cluster.one.gate.authenticator
        await root.access.add_user("service", None)
        token, expired = await root.access.create_token("service"), await root.access.create_token(ttl="1ms")
        wrong = [Credentials("root", "x"), Credentials("typed-secret", "x"), Credentials("service", "x")]
        wrong += [Credentials("service"), Credentials("root", "\udcff" * 2000), Credentials(certificate_name="eve")]
        wrong += [Credentials(token=expired), Credentials(token=token[:-8] + "0" * 8), Credentials("root", token)]
        wrong += [Credentials("root", "x", certificate_name="root")]
        audit.clear()
        await asyncio.sleep(0.002)
        monkeypatch.setattr(authentication, "FAILURE_DELAY_S", 0.01)
        began = cluster.one.loop.time()
        attempts = (authenticator.authenticate(each, "127.0.0.9:5") for each in wrong)
        errors = await asyncio.gather(*attempts, return_exceptions=True)
        assert cluster.one.loop.time() - began > 0.09
        assert len({repr(error) for error in errors}) == 1 and isinstance(errors[0], Unauthenticated)
        assert cluster.one.metrics.registry.get_sample_value("kvstore_login_failures_total", {"method": "token"}) == 3
        assert len(audit) == len(wrong) and "login failed: user=root address=127.0.0.9:5 method=password" in audit
        assert "secret" not in "".join(audit)
        assert (await authenticator.authenticate(Credentials("service", token), "")).user == "service"


@pytest.mark.parametrize("header", ["Basic", "Basic !", "Basic YQ==", "Basic é", "Digest YTpi", "Bearer"])
def test_a_malformed_header_is_refused(header):
    with pytest.raises(Unauthenticated):
        parse_authorization(header)


async def test_the_audit_log_has_changes_and_refusals_without_secrets(tmp_path, audit):
    async with started(tmp_path) as (_, client):
        root = client(ROOT)
        await root.access.add_user("ada", "ada-secret")
        token = await root.access.create_token("ada")
        await asyncio.gather(root.status(), root.access.describe(), root.cluster.plan())
        with pytest.raises(InvalidRequest):
            await root.access.add_role(f"a\n{token}")
        with pytest.raises(PermissionDenied):
            await client(ADA).drop_keyspace("default")
    assert all(" address=127.0.0.1:" in line for line in audit)
    assert [" ".join(word for word in line.split(" ") if "address=" not in word) for line in audit] == [
        "user=root action=change_access result=ok request={add_user: {name: 'ada', password: ..., "
        "operations_per_s: 0, connections: 0}}",
        "user=root action=change_access result=ok request={create_token: {user: 'ada'}}",
        f"user=root action=change_access result=InvalidRequest request={{add_role: 'a\\n{token[:17]}...'}}",
        "user=ada action=drop_keyspace result=PermissionDenied request={name: 'default', id: 0}",
    ]


async def test_a_backup_brings_users_roles_and_tokens_back(tmp_path):
    async with started(tmp_path / "old") as (_, client):
        root = client(ROOT)
        await add_ada(root)
        await root.put("cart:1", b"milk")
        token, before = await root.access.create_token("ada"), await root.access.describe()
        await root.backup(tmp_path / "backups")
    async with started(tmp_path / "new") as (_, client):
        assert not (await client(ROOT).restore(tmp_path / "backups", users=False)).users
        assert (await client(ROOT).restore(tmp_path / "backups", replace=True)).users == ("ada",)
        assert await client(ROOT).access.describe() == before
        assert await client(ADA).get("cart:1") == await client(token=token).get("cart:1") == b"milk"


@pytest.mark.detects("restores-keep-keys-locked")
async def test_an_open_cluster_takes_the_keys_of_a_locked_one_only_if_asked(tmp_path):
    async with started(tmp_path / "old") as (_, client):
        root = client(ROOT)
        await add_ada(root)
        await root.access.grant("shop", "admin", "default")
        await root.access.grant("shop", "read", None)
        await root.put("cart:1", b"milk")
        await root.backup(tmp_path / "whole")
        await root.backup(tmp_path / "named", keyspaces=["default"])
        await client(ADA).backup(tmp_path / "without-users")

    async with started(tmp_path / "new", locked=False) as (_, client):
        anonymous = client()
        for target in ("whole", "named", "without-users"):
            for options in ({}, {"keyspaces": ["default"], "rename": "copy"}, {"replace": True, "drop_first": True}):
                with pytest.raises(InvalidRequest, match=r"open to every client; nothing was changed.*--no-users"):
                    await anonymous.restore(tmp_path / target, **options)
        assert [each.name for each in await anonymous.list_keyspaces(latest=True)] == ["default"]
        assert await anonymous.get("cart:1") is None and not (await anonymous.access.describe()).users

        await anonymous.restore(tmp_path / "whole", users=False)
        assert await anonymous.get("cart:1") == b"milk"


@pytest.mark.detects("restores-revive-no-user")
async def test_a_restore_brings_back_no_user_that_the_cluster_has_deleted(tmp_path):
    async def restore_without_ada(client):
        await client(ROOT).access.delete_user("ada")
        result = await client(ROOT).restore(tmp_path / "backups", replace=True)
        assert not result.users and "not restored: ada" in str(result.warnings)
        for former in (client(ADA), client(token=token)):
            with pytest.raises(Unauthenticated):
                await former.get("cart:1")

    async with started(tmp_path / "old") as (_, client):
        await add_ada(client(ROOT))
        token = await client(ROOT).access.create_token("ada")
        await client(ROOT).backup(tmp_path / "backups")
        await restore_without_ada(client)
    async with started(tmp_path / "new") as (_, client):
        assert (await client(ROOT).restore(tmp_path / "backups")).users == ("ada",)
        await restore_without_ada(client)


async def test_an_offline_leader_logs_in_and_stores_no_password(tmp_path):
    async with started(tmp_path) as (cluster, client):
        root, folder = client(ROOT), tmp_path / "laptop"
        await root.create_keyspace("notes", mode="multileader")
        for number, password in enumerate(("wrong", "root-secret", "wrong", "root-secret")):
            url = f"kv://root:{password}@{cluster.members[0].client}/notes"
            try:
                async with await open_database_async(folder, join=url) as laptop:
                    await laptop.put(f"key {number}", b"value")
                    await laptop.sync(timeout=30)
                assert password != "wrong" and await root.keyspace("notes").get(f"key {number}") == b"value"
            except Unauthenticated:
                assert password == "wrong"
    stored = b"".join(file.read_bytes() for file in folder.rglob("*") if file.is_file())
    assert b"127.0.0.1" in stored and b"root-secret" not in stored


async def test_a_refusal_waits_for_the_first_message_of_a_stream(tmp_path, monkeypatch):
    """grpc.aio replaces the status by INTERNAL if a write finds the call ended."""
    async with started(tmp_path) as (cluster, _):
        monkeypatch.setattr("kvstore.server.grpc_api.errors.FIRST_MESSAGE_S_MAX", 60)
        stream = cluster.kv().Session()
        await asyncio.sleep(0.1)
        assert not stream.done()
        await stream.write(kv_pb2.SessionRequest())
        async with refused(Unauthenticated, grpc.StatusCode.UNAUTHENTICATED):
            await stream.read()
