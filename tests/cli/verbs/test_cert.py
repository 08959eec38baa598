"""kvstore cert: makes a CA and certificates, and replaces files only on request."""

import json
import os
import ssl
from errno import ENOSPC
from unittest.mock import Mock

import pytest

from kvstore.tls.certificates import TlsFiles, is_node_certificate
from tests.support.cli.fake_client import CommandLine

CONFIG = """
node = {id = "n1", data = "n1"}
tls = {ca = "certs/ca.pem", cert = "certs/node-n1.pem", key = "certs/node-n1.key"}
auth = {root_password_file = "root-password"}
[cluster]
id = "shop"
nodes = [
  {id = "n1", client = "10.0.0.1:7401", peer = "10.0.1.1:7601", http = "10.0.0.1:7501"},
  {id = "n2", client = "DB2.example:7401", peer = "[fd00::2]:7601", http = "DB2.example:7501"},
]
"""


@pytest.fixture
def kvstore(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "n1.toml").write_text(CONFIG)
    return CommandLine(unreachable=True)


def node(name):
    return TlsFiles("certs/ca.pem", f"certs/node-{name}.pem", f"certs/node-{name}.key").load()


def contents(folder):
    return {file.name: file.read_bytes() for file in folder.iterdir()}


def test_one_command_makes_all_files(kvstore, tmp_path):
    assert "ca.pem: cannot be read" in kvstore("node", "check-config", "n1.toml").err
    before = os.umask(0)
    try:
        made = kvstore("cert", "--config", "n1.toml", "--client", "ada", "--host", "*.lb.example", "-o", "jsonl")
    finally:
        os.umask(before)
    names = ["ca", "node-n1", "node-n2", "client-ada"]
    assert [json.loads(line)["key"] for line in made.text.splitlines()] == [f"certs/{name}.key" for name in names]
    modes = {file.name: file.stat().st_mode & 0o777 for file in (tmp_path / "certs").iterdir()}
    assert modes == {f"{name}.{end}": mode for name in names for end, mode in (("key", 0o600), ("pem", 0o644))}
    (tmp_path / "root-password").write_text("long enough")
    assert "is valid" in kvstore("node", "check-config", "n1.toml").text
    second = node("n2")
    second.client_context().verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
    for host in ("db2.example", "fd00::2", "a.lb.example", "localhost"):
        assert is_node_certificate(second.verify_own(host))
    with pytest.raises(ssl.SSLError):
        second.verify_own("10.0.0.1")


def test_files_are_replaced_only_with_renew_and_the_authority_never(kvstore, tmp_path):
    kvstore("cert", "n1=10.0.0.1")
    first = contents(tmp_path / "certs")
    assert "node-n1.pem exists" in kvstore("cert", "n0=10.0.0.9", "n1=10.0.0.1").err
    assert contents(tmp_path / "certs") == first
    kvstore("cert", "n1=10.0.0.1", "--renew")
    assert {name for name, _ in contents(tmp_path / "certs").items() - first.items()} == {"node-n1.pem", "node-n1.key"}
    assert node("n1").verify_own("10.0.0.1")
    (tmp_path / "certs" / "ca.key").unlink()
    assert "ca.key: cannot be read" in kvstore("cert", "n1=10.0.0.1", "--renew").err
    assert contents(tmp_path / "certs")["ca.pem"] == first["ca.pem"]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ([], "no node or client"),
        (["--config", "n1.toml", "--renew"], "has no CA"),
        (["n1"], "expected NODE=HOST"),
        (["n1=10.0.0.1:7401"], "without a port"),
        (["n1=a,,b"], "expected a host name"),
        (["n1=" + "ü" * 63], "expected a host name"),
        (["--client", "../ada"], "a name has letters"),
        (["--client", "a" * 65], "1 to 64 bytes"),
        (["--client", "ada", "--days", "0"], "--days"),
        (["--client", "ada", "--dir", "n1.toml/certs"], "cannot write"),
    ],
)
def test_mistakes_write_nothing(kvstore, tmp_path, words, message):
    assert message in kvstore("cert", *words).err
    assert [file.name for file in tmp_path.iterdir()] == ["n1.toml"]


def test_a_full_disk_leaves_no_key_without_its_certificate(kvstore, tmp_path, monkeypatch):
    def run_with_room_for_one_file(*words):
        with monkeypatch.context() as patch:
            patch.setattr(os, "fsync", Mock(side_effect=[None, OSError(ENOSPC, os.strerror(ENOSPC))]))
            assert "No space left on device" in kvstore("cert", "n1=localhost", *words).err

    run_with_room_for_one_file()
    assert contents(tmp_path / "certs") == {}
    assert kvstore("cert", "n1=localhost").code == 0
    before = contents(tmp_path / "certs")
    run_with_room_for_one_file("--renew")
    assert contents(tmp_path / "certs") == before


@pytest.mark.parametrize("words", [[], ["--config", "n1.toml"]])
def test_renewal_keeps_hosts_and_owners_and_covers_joined_nodes(kvstore, tmp_path, words):
    kvstore("cert", "--config", "n1.toml", "--host", "lb.example")
    kvstore("cert", "n4=10.0.0.4")
    key = tmp_path / "certs" / "node-n1.key"
    owner = os.geteuid() or 12_000
    os.chown(key, owner, -1)
    key.chmod(0o640)
    before = contents(tmp_path / "certs")
    assert kvstore("cert", *words, "--renew").code == 0
    assert {name for name, _ in contents(tmp_path / "certs").items() & before.items()} == {"ca.pem", "ca.key"}
    assert node("n1").verify_own("lb.example") and node("n4").verify_own("10.0.0.4")
    assert (key.stat().st_uid, key.stat().st_mode & 0o777) == (owner, 0o640)
