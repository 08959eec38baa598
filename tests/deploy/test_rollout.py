"""`cluster apply` on hosts whose files are real, and whose processes, pip and cluster are fakes."""

import shutil
import sys
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvstore.cli.verbs import deploy
from kvstore.core import format_levels
from kvstore.core.errors import ConfigError, Unavailable
from kvstore.deploy import live_cluster, rollout, wheel
from kvstore.deploy.host import builds, installation
from kvstore.deploy.host.builds import Build, Builds
from kvstore.deploy.host.layout import user_layout
from kvstore.deploy.ssh import Ssh
from tests.support.cli.fake_client import CommandLine

HOSTS = ["db1", "db2", "db3"]


class Killed(BaseException):
    pass


class FakeService:
    """A word in the file `environment` makes the node fail."""

    def __init__(self, world, name):
        self.world = world
        self.name = name
        self.layout = user_layout(Path(name).absolute())
        self.run_id = ""
        self.variables = ""
        self.code = ""

    def start(self):
        if self.run_id:
            return
        self.world.step()
        self.variables = self.layout.read_files().get("environment", "")
        if "crash" in self.variables:
            raise ConfigError("the node has not started")
        self.code = Path(self.layout.python).read_text()
        self.world.starts.append(self.name)
        self.run_id = "" if "ends" in self.variables else str(next(self.world.run_ids))
        self.world.step()

    def stop(self):
        self.world.step()
        self.run_id = ""
        down = sum(not each.run_id for each in self.world.services.values())
        assert down == 1 or self.world.may_all_stop, "two hosts are down"
        self.world.step()

    def log_tail(self):
        return "its log"


LEVELS = {"ancient": 8, "old": format_levels.NEWEST_LEVEL - 1}
"""The newest format level of each code. The tests pretend that all others read today's."""


class World:
    """Also stands in for LiveCluster."""

    def __init__(self):
        self.services = {name: FakeService(self, name) for name in HOSTS}
        self.code = "old"
        self.starts = []
        self.run_ids = count()
        self.steps_left = -1
        self.needed = set()
        self.removed = set()
        self.unreachable = set()
        self.visited = []
        self.may_all_stop = False
        self.is_held = False
        self.has_hold_end = False
        self.format_level = format_levels.NEWEST_LEVEL - 1

    def step(self):
        if not self.is_held and "old" not in self.codes() and all(self.codes()):
            self.format_level = format_levels.NEWEST_LEVEL
        self.steps_left -= 1
        if self.steps_left == 0:
            raise Killed

    def codes(self):
        return [each.run_id and each.code for each in self.services.values()]

    def files(self):
        return [each.layout.read_files() for each in self.services.values()]

    def run(self, line):
        self.starts.clear()
        self.visited.clear()
        return CommandLine(unreachable=True)("cluster", *line.split())

    def apply(self, options=""):
        return self.run(f"apply shop --yes --wait 10ms {options}")

    @contextmanager
    def connect(self, name):
        self.visited.append(name)
        if name in self.unreachable:
            raise ConfigError("No route to host", is_unreachable=True)
        host = installation.Installation(self.services[name].layout, sys.executable)
        with host.locked():
            yield host

    def run_tool(self, words, **options):
        if words[2] == "venv":
            Path(words[-1], "bin").mkdir(parents=True)
            Path(words[-1], "bin/python").write_text(self.code)
        if "--requirement=requirements.txt" in words:
            add_package(options["cwd"].parent, (options["cwd"] / "requirements.txt").read_text())

    def level(self):
        return self.format_level

    def hold_level(self):
        self.is_held = True
        self.has_hold_end = True

    def has_hold_without_end(self):
        return self.is_held and not self.has_hold_end

    def removed_nodes(self):
        return self.removed

    def members_on(self, host):
        return [node for node in (host.host, f"{host.host}-2") if node not in self.removed]

    def members_elsewhere(self, hosts):
        return sorted(set(HOSTS) - self.removed - {host.host for host in hosts})

    retired_hosts = live_cluster.LiveCluster.retired_hosts

    def stop_obstacles(self, host):
        return ["a quorum needs it"] if host.host in self.needed else []

    def readiness_problem(self, host, removed=()):
        return "not ready" if "hangs" in self.services[host.host].variables else ""

    def missing_merge_functions(self, host):
        return ["cart@1"] if "cannot-merge" in self.services[host.host].variables else []

    def close(self):
        pass


def add_package(environment, name):
    folder = Path(environment, f"lib/python3/site-packages/{name}-1.0.dist-info")
    folder.mkdir(parents=True)
    (folder / "METADATA").touch()
    (folder / "REQUESTED").touch()


def probe(self, name):
    python = Path(self.python(name))
    if not python.exists():
        return None
    code = python.read_text()
    return Build(name, code, LEVELS.get(code, format_levels.NEWEST_LEVEL))


def check_config(layout, python, folder, **variables):
    if any("refused" in file.read_text() for file in folder.glob("environment")):
        raise ConfigError("refused")
    if ":443" in (folder / "node.toml").read_text():
        return ["warning: listen.redis: cannot listen on port 443 of 0.0.0.0: Permission denied"]
    return []


@pytest.fixture(scope="module")
def initialized(tmp_path_factory):
    """A folder after `cluster init`. Tests get copies, because its certificates take longer than most of them."""
    folder = tmp_path_factory.mktemp("initialized")
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.chdir(folder)
        monkeypatch.setenv("XDG_CONFIG_HOME", str(folder))
        CommandLine(unreachable=True)("cluster", "init", "shop", *HOSTS, "--nodes", "2")
    return folder / "shop"


@pytest.fixture
def world(initialized, tmp_path, monkeypatch):
    """Three running hosts, whose environments are folders and not yet links."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    world = World()
    monkeypatch.setattr(Ssh, "connect", world.connect)
    monkeypatch.setattr(Builds, "probe", probe)
    monkeypatch.setattr(builds, "run_tool", world.run_tool)
    monkeypatch.setattr(installation, "check_config", check_config)
    monkeypatch.setattr(installation, "service_of", lambda layout, python: world.services[layout.state.name])
    monkeypatch.setattr(live_cluster, "LiveCluster", lambda folder, timeout_s=0: world)
    monkeypatch.setattr(deploy, "pack_wheel", lambda: wheel.Wheel("kvstore.whl", b"", world.code.encode()))
    monkeypatch.setattr(rollout, "POLL_S", 0.001)
    for name in HOSTS:
        world.run_tool(["python", "-m", "venv", f"{name}/venv"])
    shutil.copytree(initialized, "shop")
    with monkeypatch.context() as before_the_first_start:
        before_the_first_start.setattr(world, "removed_nodes", Mock(side_effect=Unavailable("no node runs")))
        assert world.run("install shop").code == 0
    world.code = "new"
    return world


def test_an_upgrade_can_be_taken_back_until_the_level_rises(world):
    assert "kvstore old -> " in world.run("apply shop").err
    assert not world.starts and not world.is_held
    for options, code in (("", "new"), ("--rollback", "old"), ("", "new")):
        assert world.apply(options).code == 0
        assert world.starts == HOSTS
        assert "nothing to change" in world.apply(options).text
        assert world.codes() == [code] * 3
    world.format_level = format_levels.NEWEST_LEVEL
    assert "the way back is a backup" in world.apply("--rollback --force").err
    assert not world.starts


def test_the_hold_of_an_upgrade_has_an_end(world):
    assert "ends by itself after 7 healthy days" in world.apply().text
    assert world.is_held and world.has_hold_end


def test_an_upgrade_after_a_rollback_says_that_its_hold_ends(world):
    assert world.apply().code == world.apply("--rollback").code == 0
    assert "ends by itself after 7 healthy days" in world.apply().text
    assert world.is_held and world.has_hold_end


def test_the_hold_of_an_operator_gets_no_end(world):
    world.is_held = True
    assert "was there before, and has no end" in world.apply().text
    assert world.codes() == ["new"] * 3 and not world.has_hold_end


@pytest.mark.parametrize("options", ["", "--force"])
@pytest.mark.parametrize(("code", "step"), [("old", "cluster level release"), ("ancient", "Upgrade to 1.0")])
def test_a_rolling_upgrade_that_would_stop_the_cluster_is_refused(world, options, code, step):
    world.format_level, world.is_held = 8, True
    for host in HOSTS:
        Path(host, "venv/bin/python").write_text(code)
    before = world.files()

    refused = world.apply(options)
    assert refused.code == 1 and step in refused.err and "stop the nodes of all hosts" in refused.err
    assert not world.starts and world.files() == before and not list(Path().glob("db*/builds/*/bin"))

    world.may_all_stop = True
    for service in world.services.values():
        service.stop()
    assert world.apply("--force").code == 0
    assert world.codes() == ["new"] * 3


def test_a_rollback_of_half_an_upgrade_leaves_the_other_half(world):
    world.apply()
    world.code = "newer"
    world.needed = {"db2"}
    assert "db2: it may not stop" in world.apply().err
    assert world.codes() == ["newer", "new", "new"]
    assert world.apply("--rollback").code == 0
    assert world.codes() == ["new"] * 3
    world.apply("--force")
    assert world.codes() == ["newer"] * 3
    assert len(list(Path("db1/builds").glob("*/bin"))) == 2


@pytest.mark.parametrize("fault", ["crash", "hangs", "ends", "cannot-merge"])
@pytest.mark.parametrize("is_installed", [False, True])
def test_a_failing_host_is_put_back_and_ends_the_rollout(world, fault, is_installed):
    before = world.files()
    Path("shop/environment").write_text(f"FAULT={fault}")
    if is_installed:
        world.run("install shop db1")
    outcome = world.apply()
    assert outcome.code == 1
    assert "put back as it was" in outcome.err
    assert world.files() == before
    assert world.codes() == ["old"] * 3
    assert set(world.starts) == {"db1"}


def test_a_restarted_node_is_asked_again_for_its_merge_functions(world):
    world.missing_merge_functions = Mock(side_effect=[Unavailable("no answer"), ["cart@1"]])
    assert "lacks the merge function cart@1" in world.run("apply shop --yes").err
    world.missing_merge_functions = Mock(side_effect=Unavailable("no answer"))
    assert "merge functions cannot be checked" in world.run("apply shop --yes").err
    assert world.codes() == ["old"] * 3


def test_builds_do_not_pile_up_when_only_packages_change(world):
    for package in "abcde":
        Path("shop/requirements.txt").write_text(package)
        assert world.apply().code == 0
    assert len(list(Path("db1/builds").glob("*/bin"))) == 3
    world.apply("--rollback")
    assert world.codes() == ["old"] * 3


def test_all_hosts_are_checked_before_the_first_changes(world):
    Path("shop/db3/environment").write_text("FAULT=refused")
    assert "db3: refused" in world.apply().err
    assert not world.starts and not world.is_held


@pytest.mark.parametrize("steps", range(1, 9))
@pytest.mark.parametrize(("fault", "code"), [("none", "new"), ("hangs", "old")])
def test_a_killed_rollout_is_finished_by_the_next(world, steps, fault, code):
    Path("shop/environment").write_text(f"FAULT={fault}")
    world.steps_left = steps
    with pytest.raises(Killed):
        world.apply()
    world.apply()
    assert world.codes() == [code] * 3
    assert not list(Path().glob("*/undo.json"))


def test_only_what_a_node_reads_at_its_start_restarts_it(world):
    world.apply()
    world.run("renew shop")
    assert "write node.pem" in world.apply().err
    assert not world.starts
    Path("shop/settings.toml").write_text("raft.lease_reads = false")
    assert "settings apply after" in world.run("install shop db2").err
    assert not world.starts
    world.apply()
    assert world.starts == HOSTS
    assert all("lease_reads = false" in files["node.toml"] for files in world.files())


def test_a_package_that_was_installed_by_hand_is_not_dropped(world):
    add_package("db2/venv", "s3fs")
    assert "would lack s3fs" in world.apply().err
    Path("shop/requirements.txt").write_text("s3fs")
    assert world.apply().code == 0
    Path("shop/requirements.txt").unlink()
    assert world.apply().code == 0
    world.apply("--rollback")
    assert world.codes() == ["old"] * 3


def test_members_are_not_dropped_with_their_processes(world):
    Path("shop/settings.toml").write_text("node.processes = 1")
    assert "remove db1-2" in world.apply().err
    assert "not installed: db1, db2, db3" in world.run("install shop").err


def test_a_removed_node_is_named(world):
    world.removed_nodes = lambda: {"db2-2", "db9"}
    assert "warning: db2-2 was removed" in world.apply().err


def test_unused_cores_and_space_are_named(world, monkeypatch):
    monkeypatch.setattr("os.cpu_count", lambda: 16)
    monkeypatch.setattr(installation.Installation, "volume_bytes", lambda self, data: 1 << 40)
    Path("shop/settings.toml").write_text(f"storage.map_bytes_max = {64 << 30}")
    notes = world.apply().err
    assert "2 of 16 cores" in notes
    assert "128 of 1024 GiB: storage.map_bytes_max = 0 allows all" in notes

    assert "Keep giving --rollback" in world.apply("--rollback").text


@pytest.mark.parametrize("command", ["apply shop --yes --wait 10ms", "install shop", "renew shop --install"])
def test_a_host_whose_nodes_were_removed_is_left_out(world, command):
    world.removed = {"db1", "db2", "db2-2"}
    key = Path("shop/db2/node.key").read_bytes()
    outcome = world.run(command)
    assert outcome.code == 0
    assert world.visited == ["db1", "db3"], "db1 still has the member db1-2"
    assert "db2 is left out, because the cluster has removed its node: delete shop/db2" in outcome.err
    assert Path("shop/db2/node.key").read_bytes() == key


def test_a_retired_host_is_not_installed_even_by_name(world):
    world.removed = {"db2", "db2-2"}
    outcome = world.run("install shop db2")
    assert (outcome.code, world.visited) == (1, [])
    assert "--id NEW" in outcome.err


def test_all_hosts_are_visited_while_the_cluster_does_not_answer(world):
    world.removed_nodes = Mock(side_effect=Unavailable("its certificates have expired"))
    assert world.run("renew shop --install").code == 0
    assert world.visited == HOSTS
    assert "OK  started: db1" in world.run("install shop db1").text


def test_a_founder_is_awaited_if_its_cluster_runs(world):
    assert "OK  ready: db1" in world.run("install shop db1").text


def test_a_member_without_a_folder_is_left_out_only_on_request(world):
    shutil.rmtree("shop/db3")
    assert "no folder for these members: db3" in world.run("renew shop --install").err
    assert "OK  ready: db1, db2" in world.run("install shop db1 db2").text


def test_a_plan_of_new_hosts_needs_a_confirmation(world):
    world.services["db4"] = FakeService(world, "db4")
    world.run("add-host shop db4")
    assert "add --yes" in world.run("apply shop db4").err
    assert not world.starts


def test_the_advice_for_an_unreachable_host_is_to_bring_it_back_or_replace_it(world):
    world.unreachable = {"db2"}
    outcome = world.apply()
    assert (outcome.code, world.starts) == (1, [])
    assert "db2: No route to host" in outcome.err
    assert "bring it back or replace it" in outcome.err


def test_an_uninstall_goes_on_past_a_dead_host_and_can_be_repeated(world):
    world.may_all_stop = True
    world.unreachable = {"db2"}
    outcome = world.run("uninstall shop --delete-data --yes")
    assert outcome.code == 1
    assert "not uninstalled: db2; uninstalled: db1, db3" in outcome.err
    assert [bool(files) for files in world.files()] == [False, True, False]

    world.unreachable = set()
    assert world.run("uninstall shop --delete-data --yes").code == 0
    assert not any(world.files())


@pytest.mark.parametrize("install", ["install shop --wait 0", "apply shop --yes --wait 0"])
def test_hosts_that_are_installed_anew_bootstrap_only_on_request(world, install, monkeypatch):
    def permits():
        return list(Path().glob("db?/**/data/bootstrap"))

    assert permits(), "the first installation has asked for it"
    world.may_all_stop = True
    assert "the cluster exists" in world.run("install shop --bootstrap").err
    assert world.run("uninstall shop --delete-data --yes").code == 0
    monkeypatch.setattr(world, "removed_nodes", Mock(side_effect=Unavailable("no node runs")))

    assert world.run(install).code == 0
    assert not permits()
    assert world.run("install shop --bootstrap --wait 0").code == 0
    assert permits()


def test_the_uninstall_of_a_retired_host_names_its_folder(world):
    world.removed = {"db2", "db2-2"}
    assert "Delete shop/db2" in world.run("uninstall shop db2 --delete-data --yes").text


def test_a_port_that_the_node_may_not_bind_changes_no_host(world):
    Path("shop/settings.toml").write_text('listen.redis = "0.0.0.0:443"')
    outcome = world.apply()
    assert (outcome.code, world.starts) == (1, [])
    assert "Permission denied; choose a port from 1024 on" in outcome.err
