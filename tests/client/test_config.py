"""The default connection settings."""

import json
import os
from pathlib import Path

import pytest

from kvstore import Client
from kvstore.client.arguments.config import config_path, configured_target, read_config_file
from kvstore.client.arguments.options import Acks, Consistency, Quorum
from kvstore.core.errors import ConfigError, InvalidRequest, WrongCluster


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """No cluster runs, nothing is configured."""
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    return tmp_path


def configure(home: Path, text: str) -> dict[str, str]:
    file = home / "kvstore" / "config.toml"
    file.parent.mkdir(mode=0o700, exist_ok=True)
    file.write_text(text)
    return {"XDG_CONFIG_HOME": str(home)}


def start(home: Path, name: str, pid: int = os.getpid()) -> None:
    folder = home / "kvstore"
    folder.mkdir(mode=0o700, exist_ok=True)
    entry = {"name": name, "url": f"kv://{name}:1", "pid": pid, "dir": str(home), "created": 1.0}
    (folder / f"{name}.json").write_text(json.dumps(entry))


PROFILES = """
profile = "work"
[profiles.work]
url = "kv://work?acks=all&timeout=9s"
keyspace = "carts"
timeout = 3
consistency = "leader"
[profiles.play]
url = "kv://play"
[shell]
vi = true
"""


def test_the_default_is_this_machine(home: Path) -> None:
    assert str(configured_target(environment={"XDG_CONFIG_HOME": str(home)})) == "kv://127.0.0.1:7401/"


def test_the_transport_comes_from_the_argument_then_the_url_then_the_variable(home: Path) -> None:
    environment = {"XDG_CONFIG_HOME": str(home), "KVSTORE_TRANSPORT": "grpc"}
    assert configured_target("kv://a:1", environment).transport == "grpc"
    assert configured_target("kv://a:1?transport=auto", environment).transport == "auto"
    for url, given, chosen in [
        ("", None, "auto"),
        ("?transport=grpc", None, "grpc"),
        ("?transport=grpc", "auto", "auto"),
    ]:
        with Client(f"kv://a:1{url}", transport=given) as db:
            assert db._inner._runtime.target.transport == chosen


@pytest.mark.parametrize("word", ["tcp", "", "GRPC", True, ["grpc"]])
def test_an_unknown_transport_is_refused(home: Path, word) -> None:
    with pytest.raises(InvalidRequest, match="choose one of: auto, grpc"):
        Client("kv://a:1", transport=word)
    with pytest.raises(InvalidRequest, match="choose one of: auto, grpc"):
        Client(f"kv://a:1?transport={word}")
    with pytest.raises(ConfigError, match="choose one of: auto, grpc"):
        configured_target(environment={"XDG_CONFIG_HOME": str(home), "KVSTORE_TRANSPORT": f"{word} "})


def test_a_byte_order_mark_is_skipped(home: Path) -> None:
    assert configured_target(environment=configure(home, f"\ufeff{PROFILES}")).endpoints == ("work:7401",)


def test_a_running_cluster_is_found(home: Path) -> None:
    start(home, "demo")
    nothing = {"XDG_CONFIG_HOME": str(home)}
    assert configured_target(environment=nothing).endpoints == ("demo:1",)
    assert configured_target("demo", environment=nothing).endpoints == ("demo:1",)
    assert configured_target(environment={**nothing, "KVSTORE_URL": "demo"}).endpoints == ("demo:1",)
    with pytest.raises(ConfigError, match="running: demo"):
        configured_target("dmeo", environment=nothing)


def test_one_of_several_running_clusters_must_be_named(home: Path) -> None:
    start(home, "mine")
    start(home, "demo")
    nothing = {"XDG_CONFIG_HOME": str(home)}
    with pytest.raises(ConfigError, match=r"several local clusters are running \(demo, mine\).*KVSTORE_URL"):
        configured_target(environment=nothing)
    assert configured_target("mine", environment=nothing).endpoints == ("mine:1",)
    assert configured_target(environment={**nothing, "KVSTORE_URL": "mine"}).endpoints == ("mine:1",)
    assert configured_target(environment=configure(home, PROFILES)).endpoints == ("work:7401",)


def test_a_local_cluster_that_is_down_is_not_exchanged_for_the_default_address(home: Path) -> None:
    """Another cluster may be there. A running one comes first, and a name finds one that is down, too."""
    nothing = {"XDG_CONFIG_HOME": str(home)}
    start(home, "old", pid=0)
    found = configured_target(environment=nothing)
    assert found.endpoints == ("old:1",) and found.local is not None and found.local.name == "old"
    start(home, "new")
    assert configured_target(environment=nothing).endpoints == ("new:1",)
    assert configured_target("old", environment=nothing).endpoints == ("old:1",)
    assert configured_target("kv://old:1", environment=nothing).local is None


def test_the_url_of_a_local_cluster_means_no_other_cluster(home: Path) -> None:
    url = "kv://127.0.0.1:7401"
    environment = {"XDG_CONFIG_HOME": str(home), "KVSTORE_URL": url, "KVSTORE_URL_CLUSTER": f"one 7 {url}"}
    target = configured_target(environment=environment)
    assert target.endpoints == ("127.0.0.1:7401",) and target.local is not None
    target.local.check("one", 7)
    for other in (("two", 7), ("one", 0x107)):
        with pytest.raises(WrongCluster, match=r"local up --name one.* as in -c kv://127.0.0.1:7401/$"):
            target.local.check(*other)
    start(home, "one", pid=0)
    again = configured_target(environment=environment)
    assert again.endpoints == target.endpoints and again.local is not None
    again.local.check("one", 8)  # created anew
    with pytest.raises(WrongCluster, match="local start -c one"):
        again.local.check("two", 8)
    assert configured_target(url, environment=environment).local is None, "an address that is given means what is there"
    for changed in ({"KVSTORE_URL": "kv://h"}, {"KVSTORE_URL_CLUSTER": "?"}, {"KVSTORE_URL_CLUSTER": ""}):
        assert configured_target(environment={**environment, **changed}).local is None


def test_a_profile_comes_before_a_running_cluster(home: Path) -> None:
    start(home, "demo")
    environment = configure(home, PROFILES)
    target = configured_target(environment=environment)
    assert (target.endpoints, target.keyspace) == (("work:7401",), "carts")
    assert target.options.consistency is Consistency.LEADER and target.options.acks is Acks.ALL
    assert target.options.timeout_s == 9, "the URL is more particular than the profile"
    assert configured_target(environment={**environment, "KVSTORE_PROFILE": "play"}).endpoints == ("play:7401",)
    assert configured_target(environment=environment, profile="play").endpoints == ("play:7401",)


def test_arguments_override_the_environment_and_the_environment_the_profile(home: Path) -> None:
    environment = {
        **configure(home, PROFILES),
        "KVSTORE_URL": "kv://env",
        "KVSTORE_KEYSPACE": "orders",
        "KVSTORE_CONSISTENCY": "follower",
        "KVSTORE_MAX_STALENESS": "5s",
        "KVSTORE_ACKS": "leader",
        "KVSTORE_TIMEOUT": "700ms",
    }
    target = configured_target(environment=environment)
    assert (target.endpoints, target.keyspace) == (("env:7401",), "orders")
    options = target.options
    assert (options.consistency, options.max_staleness_ms) == (Consistency.FOLLOWER, 5000)
    assert (options.acks, options.timeout_s) == (Acks.LEADER, 0.7)
    quorums = {**environment, "KVSTORE_READ": "one", "KVSTORE_WRITE": "2", "KVSTORE_SLOPPY": "yes"}
    options = configured_target(environment=quorums).options
    assert (options.read, options.write, options.sloppy) == (Quorum.ONE, 2, True)
    assert configured_target("kv://named", environment=environment).endpoints == ("named:7401",)


@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("profile = [", "TOML"),
        ("profile = 7", "profile"),
        ("[profiles.a]\nurl = 7", r"\$\.profiles\[\.\.\.\]\.url"),
        ("[profiles.a]\ncolour = 'red'", "colour"),
        ("profile = 'nope'\n[profiles.work]\nurl='kv://a'", r"no \[profiles.nope\]; known: work"),
        ("profile = 'a'\n[profiles.a]\nurl = 'http://a'", "scheme"),
        ("profile = 'a'\n[profiles.a]\nconsistency = 'quorum'", "linearizable"),
        ("profile = 'a'\n[profiles.a]\ntimeout = 'soon'", "duration"),
        ("profile = 'a'\n[profiles.a]\nread = 'most'", "one, quorum, all"),
    ],
)
def test_an_invalid_file_is_explained(home: Path, text: str, word: str) -> None:
    with pytest.raises(ConfigError, match=word):
        configured_target(environment=configure(home, text))


def test_an_invalid_variable_is_explained(home: Path) -> None:
    for name, value in (
        ("KVSTORE_TIMEOUT", "soon"),
        ("KVSTORE_URL", "http://a"),
        ("KVSTORE_ACKS", "two"),
        ("KVSTORE_SLOPPY", "?"),
    ):
        with pytest.raises(ConfigError):
            configured_target(environment={"XDG_CONFIG_HOME": str(home), name: value})


def test_the_default_location_of_the_file(monkeypatch: pytest.MonkeyPatch) -> None:
    assert config_path({}) == Path("~/.config/kvstore/config.toml").expanduser()
    assert config_path({"XDG_CONFIG_HOME": "x"}) == Path("x/kvstore/config.toml")
    assert read_config_file(Path("no/such/file")).profiles == {}


def test_a_client_takes_a_plain_name_for_a_profile_or_else_for_a_host(home, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", configure(home, '[profiles.shop]\nurl = "kv://db1"')["XDG_CONFIG_HOME"])
    for name, host in {"shop": "db1", "kv://shop": "shop", "other": "other"}.items():
        client = Client(name)  # it does not connect yet
        assert f"{host}:7401" in repr(client)
        client.close()
