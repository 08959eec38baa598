"""`cluster init`, `add-host` and `renew`, and the profile. No host is contacted."""

import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvstore.client.arguments.config import config_path, configured_target
from kvstore.core.errors import ConfigError, Unavailable
from kvstore.deploy import live_cluster
from kvstore.deploy.host_folder import HostFolder
from kvstore.server.tls.node_certificates import NodeCertificates
from tests.support.certificate_files import CompanyPki
from tests.support.cli.fake_client import CommandLine


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(live_cluster, "connect", Mock(side_effect=Unavailable("no node runs")))
    return lambda line, *words: CommandLine(unreachable=True)("cluster", *line.split(), *words)


def files():
    return {file: file.read_bytes() for file in Path().rglob("*") if file.is_file()}


def certificates(node):
    return NodeCertificates.load(HostFolder(Path("shop", node)).config)


def test_secrets_are_private_and_never_overwritten(cluster):
    assert "kvstore cluster install shop" in cluster("init shop db.a.example db.b.example=b fd00::3").text
    assert {folder.name for folder in Path("shop").glob("*/")} == {"admin", "db", "db.b.example", "fd00__3"}
    written = files()
    secrets = [file for file in written if file.suffix == ".key" or file.name == "root-password"]
    assert [file.stat().st_mode & 0o777 for file in secrets] == [0o600] * 8
    assert "exists" in cluster("init shop db1").err
    assert "has a profile shop" in cluster("init shop db1 --dir other").err
    assert "in use" in cluster("add-host shop db.a.example").err
    assert "has no host" in cluster("install shop db9").err
    assert files() == written


@pytest.mark.parametrize(
    "words", ["shop a a", "shop admin", "shop me@a", "shop a:1", "shop a --host b:1", "../x a", "shop a --port 65500"]
)
def test_mistakes_write_nothing(cluster, words):
    assert cluster(f"init {words}").code == 2
    assert list(Path().iterdir()) == []


def test_the_profile_is_selected_by_name_and_leaves_others_alone(cluster):
    config_path().parent.mkdir()
    config_path().write_bytes(b'\xef\xbb\xbfprofile = "work"\r\n[profiles.work]\r\nurl = "kv://w"\r\nkeyspace = "k"')
    folder = Path('my "ü" & 100%+#@').absolute()
    cluster("init shop.eu db1 --dir", str(folder))
    shop = configured_target("shop.eu")
    assert str(shop) == "kvs://db1:7401/"
    assert shop.tls.ca == str(folder / "admin/ca.pem")
    assert shop.credentials.password_file == str(folder / "admin/root-password")
    assert str(configured_target()) == "kv://w:7401/k"
    assert not configured_target("kvs://other").credentials.has_secret
    with pytest.raises(ConfigError, match=r"profile: shop\.eu, work"):
        configured_target("shpo")


def test_added_and_renewed_hosts_keep_shared_names(cluster):
    cluster("init shop db1 --host lb.example")
    assert cluster("add-host shop db2").code == 0
    before = files()
    cluster("renew shop --host new.example")
    assert sorted(file.name for file, _ in files().items() - before.items()) == ["node.key"] * 2 + ["node.pem"] * 2
    names = {name for kind, name in certificates("db2").verify_own()["subjectAltName"] if kind == "DNS"}
    assert names == {"db2", "lb.example", "new.example", "localhost"}


def test_an_added_host_gets_the_settings_that_all_others_have(cluster):
    cluster("init shop db1 db2")
    for node, level in (("db1", "debug"), ("db2", "error")):
        file = Path("shop", node, "node.toml")
        text = file.read_text().replace('"data"', '"/srv/volume"')
        text += f'[raft]\nlease_reads = false\n[replacement]\nafter_s = 900\n[log]\nlevel = "{level}"\n'
        file.write_text(text, encoding="utf-8-sig", newline="\r\n")
        file.with_name("environment").write_text("SECRET=1\n")
    assert "differ: log.level\n" in cluster("add-host shop db3").err
    added = HostFolder(Path("shop/db3"))
    assert not added.config.raft.lease_reads
    assert added.config.replacement.after_s == 900
    assert added.config.node.data == "/srv/volume"
    assert added.config.log.level == "info"
    assert not added.config.auth.root_password_file
    assert added.environment == "SECRET=1\n"
    assert Path("shop/db3/environment").stat().st_mode & 0o777 == 0o600


def test_new_hosts_use_their_cores_and_volumes(cluster):
    for mistake in ("0", "51"):
        assert "1 to 100 nodes" in cluster("init shop db1 db2 --nodes", mistake).err
    cluster("init shop db1 db2 --nodes 2")
    cluster("add-host shop db3")
    added = HostFolder(Path("shop/db3"))
    assert [(node.client, node.machine) for node in added.nodes] == [("db3:7401", "db3"), ("db3:7402", "db3")]
    assert added.config.storage.map_bytes_max == 0


@pytest.mark.parametrize("line", ['node.id = "x"', "log.level = 5", "node.processes = 0", "no.such = 1", "["])
def test_a_mistake_in_the_shared_settings_names_their_file(cluster, line):
    cluster("init shop db1")
    Path("shop/settings.toml").write_text(line)
    assert "shop/settings.toml" in cluster("renew shop").err


def test_the_host_of_a_removed_node_returns_under_a_new_id(cluster):
    cluster("init shop db1 db2")
    assert "--id" in cluster("add-host shop db2").err
    shutil.rmtree("shop/db2")
    for mistake in ("../x", "admin", "db1"):
        assert cluster("add-host shop db2 --id", mistake).code == 2
    cluster("add-host shop db2 --id db2b")
    assert HostFolder(Path("shop/db2b")).member.client == "db2:7401"


def test_an_intermediate_signs_the_names_that_it_may(cluster, tmp_path):
    pki = CompanyPki(tmp_path, constraints="nameConstraints=critical,permitted;DNS:corp.example")
    options = ["--ca", pki.bundle("company.pem", "cluster.pem"), "--ca-key", "cluster.key"]
    assert "permitted subtree" in cluster("init shop db1.other.example", *options).err
    assert cluster("init shop db1.corp.example", *options).code == 0
    assert certificates("db1").authorities == Path("cluster.pem").read_text()


def test_the_authority_is_replaced_in_three_steps(cluster):
    cluster("init shop db1")
    cluster("init new db1")
    ca = Path("shop/admin/ca.pem")
    ca.write_text(ca.read_text() + Path("new/admin/ca.pem").read_text())
    for next_file in ("ca.key", "ca.pem"):
        cluster("renew shop")
        assert certificates("db1").authorities.count("BEGIN") == 2
        shutil.copy(f"new/admin/{next_file}", "shop/admin")
    cluster("renew shop")
    assert certificates("db1").authorities == Path("new/admin/ca.pem").read_text()
