"""Runs the commands of "Deploy three machines" as a user without root.

All hosts are addresses of loopback in one private network, and a stand-in for ssh gives each its own home folder.
Their builds are the environment of the tests, because pip would need a package index. test_hosts.py has real ones.
"""

import re
import shlex
import sys
from pathlib import Path

import pytest

from tests.support.cluster.examples import ExampleRunner, examples_of
from tests.support.forks.servers import COMMANDS, NODES, forked_kvstore, socket_folder
from tests.support.private_system import run_in_private_system

PAGE = Path(__file__).parents[2] / "docs/operate/deploy.md"
SSH = """#!/bin/sh
export HOME="$HOME/hosts/$3"
cd "$HOME" && exec sh -c "$4"
"""
PYTHON = """#!/bin/sh
case "$*" in
    "-m venv "*) mkdir -p "$4/bin" && cp "$0" "$4/bin/python" ;;
    "-m pip "*) ;;
    "-P -m kvstore node check-config "*) shift 3 && exec {forked_kvstore} "$@" ;;
    *) exec {python} "$@" ;;
esac
"""
WITH_FORK_SERVERS = f"""
import subprocess, sys
from tests.support.forks.servers import running_servers
with running_servers(sys.argv[1], {[COMMANDS, NODES[0]]}):
    sys.exit(subprocess.call(sys.argv[2:]))
"""
"""Runs a command beside fork servers that share its network and its user."""
AFTERWARDS = """
cmp shop/db4/node.pem hosts/db4/kvstore-node/node.pem
mv shop lost
kvstore cluster adopt shop db1 db2 db3 db4
cmp shop/admin/ca.pem hosts/db4/kvstore-node/ca.pem
echo 'raft.lease_reads = false' >> shop/settings.toml
kvstore cluster apply shop db2 --yes
ssh -T -- db1 'kvstore node restart'
kvstore -c shop cluster members -o json
kvstore cluster uninstall shop db3 --yes && exit 1
kvstore cluster uninstall shop --delete-data --yes
test -z "$(find hosts -type f)"
"""


@pytest.fixture
def sockets():
    with socket_folder() as folder:
        yield folder


@pytest.mark.cluster
@pytest.mark.timeout(600)
def test_the_page_sets_up_four_hosts(tmp_path, sockets):
    shell = ExampleRunner(tmp_path, forked_kvstore(sockets))
    python = PYTHON.format(
        forked_kvstore=shlex.join(forked_kvstore(sockets, NODES[0])), python=shlex.quote(sys.executable)
    )
    for name, text in {"ssh": SSH, "python3": python}.items():
        (tmp_path / "bin" / name).write_text(text)
        (tmp_path / "bin" / name).chmod(0o700)
    steps = PAGE.read_text(encoding="utf-8").partition("## 2.")[2].partition("## Change a setting")[0]
    steps = re.sub(r"(?s)## Replace a dead host.*?(?=\n## )", "", steps)  # no host is dead here; see test_hosts.py
    script = ""
    for block in examples_of(steps.replace(" --sudo", "")):
        script += block.text if block.language == "bash" else f"{shlex.join([sys.executable, '-Pc', block.text])}\n"
    for number in range(1, 5):
        script = script.replace(f"db{number}", f"127.0.1.{number}")
        (tmp_path / f"hosts/127.0.1.{number}").mkdir(parents=True)
    shell.environment["KVSTORE_TIMEOUT"] = "60s"
    script += AFTERWARDS.replace("db", "127.0.1.")
    user = ["unshare", "--map-user=12000", "--map-group=12000"]
    servers = [sys.executable, "-P", "-c", WITH_FORK_SERVERS, sockets]
    output = run_in_private_system(shell, shlex.join([*user, *servers, "bash", "-ec", script]))
    assert "OK  ready: 127.0.1.1, 127.0.1.2, 127.0.1.3" in output
    assert "b'hello'" in output
    assert "127.0.1.4" in output.rpartition("the node has started")[2].partition("error")[0]
    assert "127.0.1.2: raft.lease_reads default -> false; restart" in output
    assert "still relies on 127.0.1.3" in output
