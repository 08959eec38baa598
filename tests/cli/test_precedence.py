"""Arguments, URL, variables and profile have one order of precedence, in the library and on the command line."""

import os
from itertools import product

import pytest

import kvstore
from kvstore.cli.connection import connect
from kvstore.cli.global_options import GlobalOptions
from kvstore.client.aio.view import view_of
from kvstore.client.arguments.config import configured_target
from tests.support.cli.fake_shell import ShellDriver
from tests.support.cli.real_client import command_line_on

OWN, OTHER = "kv://127.0.0.1:1", "kv://127.0.0.1:3"
PROFILE = f'profile = "work"\n[profiles.work]\nurl = "{OWN},127.0.0.1:2"\nkeyspace = "profile"\nwrite = 4\n'


@pytest.fixture
def configured(tmp_path, monkeypatch):
    """There is a default profile, and clients do not connect."""
    (tmp_path / "kvstore").mkdir()
    (tmp_path / "kvstore" / "config.toml").write_text(PROFILE)
    for name in [name for name in os.environ if name.startswith("KVSTORE_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(kvstore.Client, "connect", lambda self: self)


def settings_of(space):
    view = view_of(space._inner)
    return view.keyspace, view.options.write


@pytest.mark.parametrize("url_from", ["argument", "variable", "both"])
@pytest.mark.parametrize(("in_argument", "in_url", "in_variable", "in_profile"), list(product([False, True], repeat=4)))
def test_the_first_source_wins(configured, monkeypatch, url_from, in_argument, in_url, in_variable, in_profile):
    arguments = {"keyspace": "argument", "write": "1"} if in_argument else {}
    url = (OWN if in_profile else OTHER) + ("/url?write=2" if in_url else "")
    if in_variable:
        monkeypatch.setenv("KVSTORE_KEYSPACE", "variable")
        monkeypatch.setenv("KVSTORE_WRITE", "3")
    if url_from != "argument":
        monkeypatch.setenv("KVSTORE_URL", url)
    cluster = None if url_from == "variable" else url

    order = [
        (in_argument, ("argument", 1)),
        (in_url and cluster, ("url", 2)),
        (in_variable, ("variable", 3)),
        (in_url, ("url", 2)),
        (in_profile, ("profile", 4)),
        (True, ("default", None)),
    ]
    expected = next(settings for is_given, settings in order if is_given)

    with kvstore.connect(cluster, **arguments) as db:
        assert settings_of(db) == expected

    options = GlobalOptions.from_environment().with_given({"cluster": cluster, **arguments})
    connection = connect(options)
    with connection.client:
        assert settings_of(connection.view(options)) == expected


def test_a_url_that_states_the_defaults_wins_too(configured, monkeypatch):
    for name, text in {"KEYSPACE": "carts", "CONSISTENCY": "follower", "MAX_STALENESS": "5s", "ZONE": "a"}.items():
        monkeypatch.setenv(f"KVSTORE_{name}", text)
    target = configured_target(f"{OWN}/default?consistency=linearizable&zone=b")
    assert (target.keyspace, target.options.consistency, target.zone) == ("default", "linearizable", "b")


def test_a_selected_profile_does_not_reach_another_cluster(configured, monkeypatch):
    monkeypatch.setenv("KVSTORE_PROFILE", "work")
    assert [configured_target(name).keyspace for name in (None, "work", OTHER)] == ["profile", "profile", "default"]


def test_an_empty_name_does_not_select_the_configured_cluster_or_keyspace(configured):
    for call in (lambda: kvstore.connect(""), lambda: kvstore.connect(keyspace="")):
        with pytest.raises(kvstore.errors.InvalidRequest, match=r"is empty: pass .*None"):
            call()


def test_use_default_leaves_the_keyspace_of_the_connection(tmp_path):
    with kvstore.open(tmp_path / "data") as db:
        db.create_keyspace("carts", partitions=1)
    with kvstore.open(tmp_path / "data", keyspace="carts") as db:
        shell = ShellDriver(command_line_on(db))
        shell.run_line("use default")
        shell.run_line("put k v")
        assert (db.get("k"), db.keyspace("default").get("k")) == (None, b"v")
