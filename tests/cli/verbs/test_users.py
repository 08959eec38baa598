"""The verbs for users, roles and tokens, on a real node in this process."""

import asyncio
import json
from dataclasses import replace

import pytest

from kvstore.cli import passwords as prompts
from kvstore.cli.connection import connect
from kvstore.cli.entry_point import names_for_tab
from kvstore.cli.shell.prompt import PrivateHistory
from kvstore.server.access import passwords
from tests.support.cli.fake_client import CommandLine
from tests.support.server.real_nodes import running_cluster


class OnNode(CommandLine):
    def connect(self, settings):
        return connect(replace(settings, timeout=30))


def lock_and_use(run, url, monkeypatch):
    assert run("user", "add", "root", "--role", "root").code == 2  # standard input has no password
    assert run("user", "add", "root", "--role", "root", stdin=b"root-secret\n").code == 0
    typed = iter(["one", "two", "ada-secret", "ada-secret", "ada-secret"])
    monkeypatch.setattr(prompts, "getpass", lambda prompt: next(typed))
    assert "differ" in run("user", "add", "ada", is_terminal=True).err
    for line in ("user add ada --connections 9", "role add shop", "user alter ada --add-role shop"):
        assert run(*line.split(), is_terminal=True).code == 0
    assert run("grant", "shop", "read").code == run("grant", "shop", "read", "default", "--all").code == 2
    assert run("grant", "shop", "read,write", "default", "--prefix", "cart:").code == 0
    assert run("revoke", "shop", "write", "default", "--prefix", "cart:").code == 0
    assert run("role", "list").text == "root\tadmin\t*\t\nshop\tread\tdefault\tcart:\n"
    assert run("user", "list").text == "ada\tyes\tshop\t\t9\nroot\tyes\troot\t\t\n"
    assert list(names_for_tab({"cluster": url}).roles()) == ["root", "shop"]
    token = run("token", "create", "root", "--ttl", "1h").text.strip()
    assert "--user USER" in run("auth", "enable").err
    assert run("auth", "status").code == 10

    monkeypatch.setenv("KVSTORE_TOKEN", token)
    monkeypatch.setattr(prompts.sys.stderr, "isatty", lambda: True)
    assert run("auth", "status").text == "enabled\n" and token[4:16] in run("token", "list").text
    assert "nothing was changed" in run("user", "delete", "root").err
    script = run("shell", "-o", "json", "-e", "\\login ada", "-e", "put cart:1 milk")
    assert json.loads(script.text)["grants"] == [{"right": "read", "keyspace": "default", "prefix": "cart:"}]
    assert script.code == 10 and "user 'ada' needs write" in script.err


async def test_a_cluster_is_locked_and_used(tmp_path, monkeypatch):
    monkeypatch.setattr(passwords, "SCRYPT_N", 2)
    monkeypatch.setattr("kvstore.cli.entry_point.TAB_TIMEOUT_S", 30)
    async with running_cluster(tmp_path, 1) as cluster:
        url = f"kv://{cluster.members[0].client}"
        await asyncio.to_thread(lock_and_use, OnNode(environment={"KVSTORE_CLUSTER": url}), url, monkeypatch)


@pytest.mark.parametrize("line", ["\\c kv://ada:secret@db", "\\c ada:secret@db", f"token delete kvt_{'0' * 12}_secret"])
def test_the_history_has_no_secrets(tmp_path, line):
    history = PrivateHistory(tmp_path / "history")
    for each in (line, "get user:ada@example.org"):
        history.append_string(each)
    assert list(history.load_history_strings()) == ["get user:ada@example.org"]


def add_application(run):
    for mistake in ("--grant read", "--grant read:default:", "--grant read:a/b", "--grant read:default --role none"):
        assert run("user", "add", "app", "--token", *mistake.split()).code == 2
        assert "app" not in run("role", "list").text + run("user", "list").text
    added = run("user", "add", "app", "--grant", "read:default", "--grant", "write:carts:eu:", "--token")
    assert added.text.startswith("kvt_") and added.text[4:16] in run("token", "list").text
    assert run("user", "list").text == "app\tno\tapp\t\t\n"
    assert "that exists" in run("user", "add", "app", "--grant", "admin:default", "--token").err
    grants = {line for line in run("role", "list").text.splitlines() if line.startswith("app")}
    assert grants == {"app\tread\tdefault\t", "app\twrite\tcarts\teu:"}


async def test_one_command_adds_a_user_with_its_rights(tmp_path):
    async with running_cluster(tmp_path, 1) as cluster:
        run = OnNode(environment={"KVSTORE_CLUSTER": f"kv://{cluster.members[0].client}"})
        await asyncio.to_thread(add_application, run)
