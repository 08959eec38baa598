"""kvstore local, over a fake cluster that records the calls to it."""

import json
import subprocess
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kvstore.cli.registry import Parsed
from kvstore.cli.verbs import local
from kvstore.core.errors import InvalidRequest, NotConnected, NotReady
from kvstore.local import clusters
from kvstore.local.clusters import LocalClusterStatus, LocalNodeStatus
from tests.support.cli.fake_client import CommandLine
from tests.support.cli.fake_shell import ShellDriver


@dataclass
class Cluster:
    """The fake that replaces the clusters of kvstore.local."""

    folder: Path
    name: str = "demo"
    keep: bool = False
    states: dict[str, str] = field(default_factory=lambda: {"n1": "up", "n2": "up", "n3": "up"})
    done: list[str] = field(default_factory=list)
    url: str = "kv://127.0.0.1:7401"

    @property
    def nodes(self) -> list[str]:
        return list(self.states)

    @property
    def record(self) -> Any:
        nodes = [
            SimpleNamespace(id=n, zone="z1", client=f"{n}:1", http=f"{n}:2", redis=f"{n}:3", ca="") for n in self.states
        ]
        for node in nodes:
            node.join, node.is_removed = node.id == "n4", False
        facts = {"alive": "up" in self.states.values(), "url": self.url, "redis_url": "redis://n1:3", "keep": self.keep}
        return SimpleNamespace(name=self.name, nodes=nodes, timeline=7, **facts)

    def node(self, n: str) -> Any:
        name = n if n in self.states else f"n{n}"
        if name not in self.states:
            raise InvalidRequest(f"there is no node {n}: expected one of n1, n2, n3 or 1 to 3")
        return SimpleNamespace(id=name, zone="z1", client=f"{name}:1", http=f"{name}:2", ca="")

    def add_node(self, name: str | None, zone: str | None) -> str:
        self._do(f"add in {zone}", "n4", "up")
        return "n4"

    def state(self, n: str) -> str:
        return self.states[n]

    def _do(self, what: str, n: str, state: str) -> None:
        self.done.append(f"{what} {n}")
        self.states[n] = state

    def kill(self, n: str) -> None:
        self._do("kill", n, "killed")

    def partition(self, *sides: list[str]) -> None:
        self.done.append("partition " + " | ".join(" ".join(self.node(n).id for n in side) for side in sides))

    def heal(self) -> None:
        self.done.append("heal")

    def stop(self, n: str) -> None:
        self._do("stop", n, "stopped")

    def start(self, n: str, wait: bool) -> None:
        if (self.folder / "broken").exists():
            raise NotReady("node n1 ended before it was ready; the end of its log:\nno reason", node=n)
        self._do("start", n, "up")

    def restart(self, n: str, wait: bool) -> None:
        self._do("restart", n, "up")

    def wait_ready(self, nodes: list[str]) -> None:
        self.done.append(f"wait for {' '.join(nodes)}")

    def pause(self, n: str) -> None:
        self._do("pause", n, "paused")

    def resume(self, n: str) -> None:
        self._do("resume", n, "up")

    def down(self) -> None:
        self.done.append("down")

    def logs(self, n: str, bytes_max: int) -> str:
        return "".join(f"line {number}\n" for number in range(100))

    def log_path(self, n: str) -> Path:
        return self.folder / f"{n}.log"


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    found = Cluster(tmp_path)
    requested: list[object] = []

    def attach(name: str | None = None) -> Cluster:
        requested.append(name)
        if name not in (None, "demo"):
            raise NotConnected(f"no local cluster is called {name}")
        return found

    def up(**given: Any) -> Cluster:
        found.done.append(f"up {given['n']} {given['name']} {given['keep']}")
        found.keep = given["keep"]
        return found

    monkeypatch.setattr(clusters, "attach", attach)
    monkeypatch.setattr(clusters, "up", up)
    monkeypatch.setattr(clusters, "list_clusters", list)
    monkeypatch.setattr(clusters, "existing", lambda name, dir: found if dir == "kept" else None)
    monkeypatch.setattr(local, "check_ports", lambda record, nodes: None)
    return found


@pytest.fixture
def kvstore() -> CommandLine:
    return CommandLine(unreachable=True)


def test_up_shows_a_running_cluster(cluster, kvstore):
    run = kvstore("local", "up", "--dir", "kept", "-o", "table")
    assert "running already\n  clients  kv://" in run.text and not run.err


def test_up_prints_the_address_and_first_commands(kvstore: CommandLine, cluster: Cluster) -> None:
    run = kvstore("local", "up", "-n", "5", "--name", "five", "--keep", "-o", "table")
    assert cluster.done == ["up 5 five True"]
    assert run.err == "starting 5 nodes ...\n"
    lines = run.text.splitlines()
    assert lines[0].startswith("demo: 3 nodes ready in ")
    assert lines.pop(2) == "  redis    redis://n1:3"
    assert lines[1:3] == ["  clients  kv://127.0.0.1:7401", "  page     http://n2:2/"]
    assert "kvstore put hello world" in lines[-1]  # a line that sets PATH may precede it
    assert kvstore("local", "up", "-q").text == "kv://127.0.0.1:7401\n"
    assert json.loads(kvstore("local", "up", "-o", "json").out)["nodes"][0]["state"] == "up"


def test_up_counts_the_nodes_of_an_existing_cluster(kvstore: CommandLine, cluster: Cluster) -> None:
    cluster.states["n1"] = "killed"
    cluster.add_node(None, None)
    refused = kvstore("local", "up", "-n", "2", "--dir", "kept")
    assert refused.code == 2 and "created with the nodes n1, n2, n3" in refused.err
    assert kvstore("local", "up", "-n", "4", "--dir", "kept").code == 0

    run = kvstore("local", "up", "-n", "3", "--dir", "kept")
    assert run.err == "starting 1 node of the existing cluster ...\n"


def test_zero_nodes_is_not_the_default_of_three(kvstore: CommandLine, cluster: Cluster) -> None:
    assert "got 0" in kvstore("local", "up", "-n", "0").err
    assert cluster.done == []


def test_up_connects_a_shell_that_has_no_connection(cluster: Cluster) -> None:
    shell = ShellDriver(is_terminal=True)
    assert "the shell is now connected to fake" in shell.run_line("local up")
    assert [settings.cluster for settings in shell.line.settings] == ["demo"]
    assert "\\c demo connects to it" in shell.run_line("local up")


def test_up_reconnects_a_shell_whose_cluster_had_these_addresses(cluster: Cluster) -> None:
    shell = ShellDriver(is_terminal=True)
    shell.run_line("get a")
    cluster.url = f"kv://{','.join(shell.shell.context.connection.endpoints)}"
    assert "the shell is now connected to fake" in shell.run_line("local up")
    assert [settings.cluster for settings in shell.line.settings] == [None, "demo"]
    assert shell.line.client.store.closed == 1


def test_up_takes_a_number_or_a_file(kvstore: CommandLine, cluster: Cluster) -> None:
    assert kvstore("local", "up", "-n", "5", "--file", "five.toml").code == 2
    assert cluster.done == []


@pytest.mark.parametrize(
    ("verb", "did", "state"),
    [("kill", "killed", "killed"), ("stop", "stopped", "stopped"), ("restart", "restarted", "up"),
     ("pause", "paused", "paused"), ("resume", "resumed", "up"), ("start", "started", "up")],
)  # fmt: skip
def test_verbs_for_single_nodes(kvstore: CommandLine, cluster: Cluster, verb: str, did: str, state: str) -> None:
    run = kvstore("local", verb, "2")
    assert run.code == 0
    assert [done for done in cluster.done if not done.startswith("wait")] == [f"{verb} n2"]
    assert ("wait for n2" in cluster.done) == (verb in ("start", "restart"))
    up = 3 if state == "up" else 2
    assert run.text.startswith(f"n2 {did} in ")
    assert run.text.endswith(f"; {up} of 3 nodes up\n")


@pytest.mark.parametrize(
    ("words", "done", "output"),
    [
        (["1", "/", "2,3"], "partition n1 | n2 n3", "the network is partitioned: n1 | n2 n3"),
        (["1|2", "3"], "partition n1 | n2 n3", "the network is partitioned: n1 | n2 n3"),
        (["n2"], "partition n2", "the network is partitioned: n2 | n1 n3"),
    ],
)
def test_the_network_is_cut_and_healed(
    kvstore: CommandLine, cluster: Cluster, words: list[str], done: str, output: str
) -> None:
    ran = kvstore("local", "partition", *words)
    assert ran.code == 0 and output in ran.out.decode() + ran.err
    assert kvstore("local", "heal").code == 0
    assert cluster.done == [done, "heal"]


def test_heal_waits_for_the_running_nodes_of_that_cluster(kvstore: CommandLine, cluster: Cluster) -> None:
    calls = []
    kvstore.unreachable = False
    kvstore.client.settle = lambda **arguments: calls.append(arguments)
    kvstore("local", "kill", "1")
    ran = kvstore("local", "heal", "--wait", "--timeout", "7s", is_terminal=True)
    assert "the replicas agree, apart from those on n1" in ran.text and ran.err == ""
    assert calls == [{"without": ["n1"], "timeout": 7}]
    assert kvstore.settings[-1].cluster == cluster.name


def test_the_loss_of_the_majority_is_reported(kvstore: CommandLine, cluster: Cluster) -> None:
    run = kvstore("local", "kill", "1", "n3")
    assert "1 of 3 nodes up: no majority, so reads and writes fail" in run.text
    assert cluster.done == ["kill n1", "kill n3"]


def test_a_cluster_that_is_down_starts_all_at_once(kvstore: CommandLine, cluster: Cluster) -> None:
    cluster.states = dict.fromkeys(cluster.states, "killed")
    assert "no majority" in kvstore("local", "start", "1").text
    assert cluster.done == ["start n1"]  # alone it would never be ready
    assert kvstore("local", "start", "2", "3").text.endswith("; 3 of 3 nodes up\n")
    assert cluster.done == ["start n1", "start n2", "start n3", "wait for n2 n3"]


def test_without_a_name_all_that_are_down_start(kvstore: CommandLine, cluster: Cluster) -> None:
    assert kvstore("local", "start").text == "3 of 3 nodes up\n"
    cluster.states |= {"n1": "paused", "n2": "killed"}
    assert kvstore("local", "start").text.startswith("n2 started in ")
    assert [done for done in cluster.done if done.startswith("start")] == ["start n2"]


def test_killing_all_nodes_prints_how_to_start_them_again(kvstore: CommandLine, cluster: Cluster) -> None:
    run = kvstore("local", "kill", "1", "2", "3")
    assert run.text.endswith("0 of 3 nodes up: `kvstore local start` restarts them with their data\n")


def test_several_restart_one_after_the_other(kvstore: CommandLine, cluster: Cluster) -> None:
    kvstore("local", "restart", "1", "2")
    assert cluster.done == ["restart n1", "wait for n1", "restart n2", "wait for n2"]


def test_an_unknown_node_stops_before_anything_is_done(kvstore: CommandLine, cluster: Cluster) -> None:
    run = kvstore("local", "kill", "1", "9")
    assert run.code == 2
    assert "there is no node 9" in run.err
    assert cluster.done == []


def test_a_node_that_does_not_come_up_names_its_log(kvstore: CommandLine, cluster: Cluster) -> None:
    (cluster.folder / "broken").touch()
    run = kvstore("local", "start", "1")
    assert run.code == 5
    assert run.err.endswith("no reason\n  see its log: kvstore local logs n1 --lines all\n")


def test_another_cluster_is_chosen_by_name(kvstore: CommandLine, cluster: Cluster) -> None:
    assert kvstore("local", "kill", "1", "-c", "demo").code == 0
    assert kvstore("local", "kill", "1", "-c", "other").code == 8
    assert kvstore("local", "down", "other").code == 8


def test_down(kvstore: CommandLine, cluster: Cluster) -> None:
    assert kvstore("local", "down").text == "demo is down; its data was deleted\n"
    cluster.keep = True
    assert kvstore("local", "down", "demo").text == f"demo is down; its data is kept in {cluster.folder}\n"


def test_logs(kvstore: CommandLine, cluster: Cluster) -> None:
    assert kvstore("local", "logs", "1", is_terminal=True).text.count("\n") == 40
    assert kvstore("local", "logs", "1").text.count("\n") == 100
    assert kvstore("local", "logs", "1", "--lines", "2").text == "line 98\nline 99\n"
    assert kvstore("local", "logs", "1", "--lines", "all").text.count("\n") == 100


def test_a_followed_log_continues_in_the_next_file(
    kvstore: CommandLine, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = cluster.log_path("n1")
    log.write_text("one\n")
    naps = iter([True, False])

    def rotate(seconds: float) -> None:
        if not next(naps):
            raise KeyboardInterrupt
        with log.open("a") as file:
            file.write("two\n")
        log.rename(f"{log}.1")
        log.write_text("three\n")

    monkeypatch.setattr(local.time, "sleep", rotate)
    assert kvstore("local", "logs", "1", "-f").text == "one\ntwo\nthree\n"


def test_logs_follow_until_ctrl_c(kvstore: CommandLine, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    log = cluster.log_path("n1")
    log.write_text("one\ntwo\n")
    naps = iter(["three\n", None])

    def sleep(seconds: float) -> None:
        more = next(naps)
        if more is None:
            raise KeyboardInterrupt
        with log.open("a") as file:
            file.write(more)

    monkeypatch.setattr(local.time, "sleep", sleep)
    run = kvstore("local", "logs", "1", "-f", "--lines", "1")
    assert (run.text, run.code) == ("two\nthree\n", 130)


def test_env(kvstore: CommandLine, cluster: Cluster) -> None:
    url = "kv://127.0.0.1:7401"
    assert kvstore("local", "env").text == f"export KVSTORE_URL_CLUSTER='demo 7 {url}'\nexport KVSTORE_URL={url}\n"


def test_ls_and_rm(kvstore: CommandLine, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    info = clusters.ClusterInfo("demo", "kv://h:1", "somewhere", (("n1", "up"), ("n2", "killed")), True, 1.7e9)
    monkeypatch.setattr(clusters, "list_clusters", lambda: [info])
    removed: list[str] = []
    stub = SimpleNamespace(remove=lambda: removed.append("demo"))
    monkeypatch.setattr(local, "ProcessCluster", lambda folder: stub)
    assert kvstore("local", "ls").text == "demo\t1/2 up\tkv://h:1\tyes\t2023-11-14T22:13:20.000Z\tsomewhere\n"
    assert kvstore("local", "rm", "other", "--yes").code == 8
    assert kvstore("local", "rm", "demo").code == 2
    assert removed == []
    assert kvstore("local", "rm", "demo", "--yes").code == 0
    assert removed == ["demo"]
    monkeypatch.setattr(clusters, "list_clusters", list)
    assert "kvstore local up starts one" in kvstore("local", "ls", "-o", "table").text


def test_status(kvstore: CommandLine, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    states = {"n1": "up", "n2": "killed"}
    nodes = tuple(LocalNodeStatus(n, "z1", s, 1.7e9, "c:1", "h:2", 7, None) for n, s in states.items())
    monkeypatch.setattr(clusters, "status", lambda cluster: LocalClusterStatus("demo", "kv://c:1", "dir", nodes))
    run = kvstore("local", "status")
    assert run.code == 5
    assert run.text.splitlines()[0] == "demo: 1 of 2 nodes up"
    assert "n2\tz1\tDOWN (killed)\t2023-11-14T22:13:20.000Z\t7\tc:1\th:2" in run.text
    assert json.loads(kvstore("local", "status", "-o", "json").out)["healthy"] is False


def test_a_folder_that_cannot_be_made(kvstore: CommandLine, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def up(**given: Any) -> None:
        raise PermissionError(13, "Permission denied", "somewhere")

    monkeypatch.setattr(clusters, "up", up)
    run = kvstore("local", "up")
    assert run.code == 1
    assert "the cluster cannot be started" in run.err


def test_up_keeps_the_exit_code_of_a_node_that_does_not_start(
    kvstore: CommandLine, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def up(**given: Any) -> None:
        raise NotReady("node n1 ended before it was ready")

    monkeypatch.setattr(clusters, "up", up)
    run = kvstore("local", "up")
    assert run.code == NotReady.exit_code
    assert "error: node n1 ended before it was ready" in run.err


def test_last_lines() -> None:
    assert local._last_lines("a\nb\nc\n", 2) == "b\nc"
    assert Parsed({"lines": 0}).number("lines") == 0


def test_add_starts_a_node_if_a_majority_is_up(kvstore, cluster):
    assert "4 of 4 nodes up" in kvstore("local", "add", "--zone", "z9", "-o", "table").text
    cluster.states.update(n1="killed", n2="killed")
    assert "no node can join" in kvstore("local", "add").err
    assert cluster.done == ["add in z9 n4"]


def test_a_removed_node_is_not_started(kvstore, cluster):
    cluster.states["n3"] = "removed"
    assert "2 of 2 nodes up" in kvstore("local", "start", "-o", "table").text
    assert "n3 was removed" in kvstore("local", "start", "n3").err
    assert cluster.done == []


def test_a_url_selects_the_cluster_with_this_address_and_no_other(kvstore, cluster, monkeypatch):
    monkeypatch.setattr(clusters, "list_clusters", lambda: [SimpleNamespace(name="demo", url=cluster.url, running=3)])
    assert kvstore("local", "down", "-c", "kv://h:1").code == 8
    assert kvstore("local", "kill", "2", "-c", "kv://localhost:7401").code == 0
    assert cluster.done == ["kill n2"]


def test_up_tells_how_to_get_the_command_if_it_is_not_on_the_path(cluster, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    *_, first, then = CommandLine()("local", "up", "-o", "table").text.splitlines()
    assert then.startswith("try: kvstore")
    subprocess.run(["/bin/sh", "-c", f"{first.removeprefix('first: ')}; kvstore version"], check=True)
