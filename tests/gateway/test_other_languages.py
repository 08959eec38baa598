"""The clients of docs/clients run against real processes, and count exactly while the leader is killed."""

import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import pytest

from kvstore import JobCounts, codecs
from kvstore.faults import ClientWeather, NetworkFaults
from kvstore.testing import LocalCluster

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]
ROOT = Path(__file__).parents[2]
CLIENTS = ROOT / "docs" / "clients"
PROTOS = [f"kvstore/v1/{name}.proto" for name in ("kv", "ring", "access", "admin", "coordination")]
DEBIAN_GOPATH = Path("/usr/share/gocode")


@dataclass
class Photo:
    owner: str
    taken: datetime


def require(*programs):
    for program in programs:
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed")


def build_node(folder, program=None):
    require("node", "npm")
    shutil.copytree(CLIENTS / "node", folder)
    if program is not None:
        (folder / "example.js").write_text(program)
    subprocess.run(["npm", "install", "--silent", "--no-audit", "--no-fund"], cwd=folder, check=True)
    return ["node", folder / "example.js", ROOT / "proto"]


def build_go(folder, program=None):
    require("go", "protoc-gen-go", "protoc-gen-go-grpc")
    if not (DEBIAN_GOPATH / "src/google.golang.org/grpc").is_dir():
        pytest.skip("Debian's golang-google-grpc-dev is not installed")
    source = shutil.copytree(CLIENTS / "go", folder / "src" / "example")
    if program is not None:
        (source / "example.go").write_text(program)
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


@pytest.mark.parametrize("protocol", ["http", "grpc"])
def test_the_worker_finishes_the_jobs_of_python_while_its_node_is_killed(tmp_path, protocol):
    node, example, proto = build_node(tmp_path / "client")
    with LocalCluster(3) as cluster:
        mails = cluster.client(timeout=30).space(codec=codecs.json).queue("mails")
        mails.put_many({"to": f"user{number}"} for number in range(100))
        addresses = cluster.url.removeprefix("kv://").split(",")
        http_addresses = [cluster.processes.node(name).http for name in cluster.nodes]
        arguments = [proto, *addresses] if protocol == "grpc" else http_addresses

        command = [node, example.with_name("worker.js"), protocol, *arguments]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as worker:
            lines = [worker.stdout.readline() for _ in range(10)]
            cluster.kill(1)  # the worker's first choice
            lines += worker.stdout
        assert worker.returncode == 0
        assert set(lines) == {f"sent to user{number}\n" for number in range(100)}
        assert mails.counts() == JobCounts()


def test_the_example_of_documents(tmp_path):
    node, example, proto = build_node(tmp_path / "client")
    with LocalCluster(3) as cluster:
        db = cluster.client()
        users, photos = db.documents("people/", dict), db.documents("photos/", Photo)
        users.create_index("account_name", unique=True)
        users.create_index("languages")
        users.put("2", {"account_name": "ada", "languages": ["en"]})
        photos.create_index(("owner", "-taken"))
        for day in range(1, 6):
            photos.put(f"p{day}", Photo("bob" if day == 3 else "ann", datetime(2030, 5, day, tzinfo=UTC)))

        address = cluster.url.removeprefix("kv://").split(",")[0]
        command = [node, example.with_name("documents.js"), proto, address, f"http://{cluster.processes.node(2).http}"]
        assert subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines() == [
            "http page: p5,p4,p2",
            "http page: p1",
            "http: taken by 2",
            "grpc page: p5,p4,p2",
            "grpc page: p1",
            "grpc: taken",
            "languages: en,fr,it,pt",
        ]
        assert list(users.find(languages="it")) == [b"2"]


ADDING_NODE = """
import { Client } from "./client.js";
const db = await new Client([process.argv[3]], { proto: process.argv[2] }).connect();
const one = { key: Buffer.from("n"), type: "VALUE_TYPE_COUNTER", verb: "VERB_ADD", arguments: [{ whole: 1 }] };
for (let count = 0; count < 40; count++) {
  const [method, fields] = count % 2 ? ["Update", one] : ["Increment", { key: one.key, amount: 1 }];
  console.log(await db.write(method, { keyspace: "counts", ...fields }).then(() => 0, (error) => error.code));
}
db.close();
"""
ADDING_GO = """
package main
import ("context"; "fmt"; "os"; "google.golang.org/grpc"; "google.golang.org/grpc/status"; pb "example/kvstorev1")
func main() {
    db, _ := Connect(context.Background(), os.Args[1], grpc.WithInsecure())
    for count := 0; count < 40; count++ {
        _, err := db.Update(context.Background(), &pb.UpdateRequest{
            Keyspace: "counts", Key: []byte("n"), Type: pb.ValueType_VALUE_TYPE_COUNTER, Verb: pb.Verb_VERB_ADD,
            Arguments: []*pb.Scalar{{Kind: &pb.Scalar_Whole{Whole: 1}}},
        })
        fmt.Println(int(status.Code(err)))
    }
}
"""


@pytest.mark.parametrize(("build", "program"), [(build_node, ADDING_NODE), (build_go, ADDING_GO)], ids=["node", "go"])
def test_an_addition_without_a_leader_is_not_repeated_after_a_broken_connection(tmp_path, build, program):
    command = build(tmp_path / "client", program)
    with LocalCluster(3) as cluster:
        db = cluster.client(timeout=30)
        db.create_keyspace("counts", mode="leaderless", conflicts="crdt")
        addresses = cluster.url.removeprefix("kv://").split(",")
        cluster.kill(1)  # the first choice of both clients: a call that was never sent may go to another node
        cluster.inject(ClientWeather(NetworkFaults(reset_per_mille=250)))
        codes = subprocess.run([*command, addresses[1]], capture_output=True, text=True, check=True).stdout.split()
        cluster.heal()

        ok, unknown = "0", "2"
        assert set(codes) == {ok, unknown}
        assert codes.count(ok) <= db.keyspace("counts").counter("n").value() <= len(codes)
