"""The clients of docs/clients run against real processes, and count exactly while the leader is killed."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.testing import LocalCluster

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]
ROOT = Path(__file__).parents[2]
CLIENTS = ROOT / "docs" / "clients"
PROTOS = [f"kvstore/v1/{name}.proto" for name in ("kv", "ring", "access", "admin", "coordination")]
DEBIAN_GOPATH = Path("/usr/share/gocode")


def require(*programs):
    for program in programs:
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed")


def build_node(folder):
    require("node", "npm")
    shutil.copytree(CLIENTS / "node", folder)
    subprocess.run(["npm", "install", "--silent", "--no-audit", "--no-fund"], cwd=folder, check=True)
    return ["node", folder / "example.js", ROOT / "proto"]


def build_go(folder):
    require("go", "protoc-gen-go", "protoc-gen-go-grpc")
    if not (DEBIAN_GOPATH / "src/google.golang.org/grpc").is_dir():
        pytest.skip("Debian's golang-google-grpc-dev is not installed")
    source = shutil.copytree(CLIENTS / "go", folder / "src" / "example")
    packages = ",".join(f"M{proto}=example/kvstorev1" for proto in PROTOS)
    outputs = [f"--{plugin}_out={packages}:{source.parent}" for plugin in ("go", "go-grpc")]
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", f"-I{ROOT / 'proto'}", *outputs, *PROTOS], check=True)
    settings = {"GO111MODULE": "off", "GOPATH": f"{folder}:{DEBIAN_GOPATH}", "CGO_ENABLED": "0"}
    subprocess.run(["go", "build", "-o", folder / "example"], cwd=source, env=os.environ | settings, check=True)
    return [folder / "example"]


@pytest.mark.parametrize("build", [build_node, build_go])
def test_the_example(tmp_path, build):
    command = build(tmp_path / "client")
    with LocalCluster(3) as cluster:
        db = cluster.client()
        db.create_keyspace("carts", mode="leaderless")
        address = cluster.url.removeprefix("kv://").split(",")[0]
        with subprocess.Popen([*command, address], stdout=subprocess.PIPE, text=True) as example:
            lines = [example.stdout.readline() for _ in range(4)]
            assert lines == ["user: Ada L.\n", "cart: eggs+milk\n", "lock: true\n", "balance: 30\n"]
            while not (record := db.read("visits")).exists:
                assert example.poll() is None
            cluster.kill(record.receipt.node)
            assert example.stdout.read() == "visits: 500\n"
        assert example.returncode == 0
