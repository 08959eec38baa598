"""What `node install` puts on a host, and what it refuses."""

import os
import shlex
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.core.errors import ConfigError
from kvstore.deploy import installation
from kvstore.deploy.cluster_folder import ClusterFolder
from kvstore.deploy.layout import Layout
from kvstore.deploy.service import service_of
from kvstore.deploy.wheel import write_wheel
from kvstore.tls.authority import make_authority
from tests.support.cluster.examples import ExampleRunner
from tests.support.private_system import run_in_private_system


@pytest.fixture
def new_host(tmp_path, monkeypatch):
    def create(folder, port=7401):
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / folder))
        cluster = ClusterFolder(tmp_path / folder)
        cluster.create("shop", ["127.0.0.1"], port=port, shared_hosts=[], authority=make_authority())
        return cluster.hosts()[0]

    return create


@pytest.fixture
def layout(tmp_path, monkeypatch):
    monkeypatch.setattr(installation, "check_installed", lambda layout: [])  # it takes a process
    home = tmp_path / "home"
    return Layout(settings=home, state=home, backups=home / "backups", is_system=False)


def test_a_repeated_installation_loses_nothing(new_host, layout):
    host = new_host("first")
    assert installation.install(host, layout) == installation.install(host, layout) == []
    with pytest.raises(ConfigError, match="another CA"):
        installation.install(new_host("second"), layout)
    text = layout.config_file.read_text()
    layout.config_file.write_text(f"{text}# edited")
    assert "node restart" in installation.install(host, layout)[0]
    assert (layout.settings / "node.toml.previous").read_text().endswith("# edited")
    (layout.state / "data/data").mkdir(parents=True)
    (host.path / "node.toml").write_text(text.replace('"data"', '"elsewhere"'))
    with pytest.raises(ConfigError, match="move it"):
        installation.install(host, layout)


def test_variables_stay_text(new_host, layout):
    host = new_host("shop")
    (host.path / "environment").write_bytes(b"\xef\xbb\xbfA=$(x)=\r\n# note\r\nB = 'y z'\r\n")
    installation.install(host, layout)
    assert layout.process_options()["env"].items() >= {"A": "$(x)=", "B": "y z"}.items()
    assert (layout.settings / "environment").stat().st_mode & 0o777 == 0o600


@pytest.mark.cluster
def test_a_failed_start_shows_its_cause(new_host, layout):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        installation.install(new_host("shop", taken.getsockname()[1] - 200), layout)
        with pytest.raises(ConfigError, match=r"listen\.peer: cannot listen"):
            service_of(layout).start()


def test_pip_installs_the_wheel(tmp_path):
    pytest.importorskip("pip")
    options = ["--no-deps", "--no-index", "--no-compile", "--disable-pip-version-check", "--target", tmp_path / "site"]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, write_wheel(tmp_path)], check=True)
    for file in ("bin/kvstore", "kvstore/deploy/kvstore.service", "kvstore/v1/kv_pb2.py"):
        assert (tmp_path / "site" / file).exists()


EMPTY_SYSTEM = f"""
mount -t tmpfs none /run
mkdir -p /run/upper /run/work /run/systemd/system
mount -t overlay none -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
mount -t tmpfs none /var
mount -t tmpfs none /srv
(cd /; env -i setpriv --reuid 12000 --regid 12000 --clear-groups {shlex.quote(sys.executable)} -c 'import kvstore')
"""
INSTALL = """
from pathlib import Path
from kvstore.cli import main
from kvstore.deploy import installation
installation.HIDDEN_BY_UNIT = ()  # the checkout may be in a home folder
installation.COMMAND_LINK = Path("link")
raise SystemExit(main(["node", "install", "shop/127.0.0.1"]))
"""
AS_ROOT = f"""
printf '#!/bin/sh\\necho "$*" >> calls\\n' > bin/systemctl
chmod +x bin/systemctl
umask 077
python -c '{INSTALL}'
systemd-analyze verify --man=no /etc/systemd/system/kvstore.service
systemd-analyze security --offline=true --threshold=20 /etc/systemd/system/kvstore.service > /dev/null
rmdir /run/systemd/system
kvstore node start
stat -c '%n %U %a' /etc/kvstore/* /var/backups/kvstore /srv/*/data/manifest.json
kvstore node stop
"""


@pytest.mark.cluster
@pytest.mark.timeout(300)
@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("systemd-analyze"), reason="needs root and systemd-analyze")
def test_root_installs_a_hardened_service(new_host, tmp_path):
    file = new_host("shop").path / "node.toml"
    file.write_text(file.read_text().replace('"data"', '"/srv/100% full/data"'))
    output = run_in_private_system(ExampleRunner(tmp_path), AS_ROOT, EMPTY_SYSTEM)
    assert "kvstore.service" not in output, "systemd-analyze has an objection"
    for line in ("node.key kvstore 600", "node.toml root 644", "kvstore kvstore 700", "manifest.json kvstore 600"):
        assert line in output
    calls = [line.split()[0] for line in Path(tmp_path, "calls").read_text().splitlines()]
    assert calls == ["daemon-reload", "enable", "is-active", "start"]
