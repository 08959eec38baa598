"""Modules that a command must not import, because every command starts a new interpreter."""

import os
import subprocess
import sys
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path

import pytest

from kvstore.cli import main
from kvstore.cli.entry_point import is_short_command, make_registry, registry_for
from kvstore.cli.node_process import GRPC_EXPERIMENTS
from kvstore.cli.registry import Availability

ROOT = Path(__file__).parents[2]
HEAVY = {"rich", "prompt_toolkit", "aiohttp"}
CLIENT = {"grpc", "google", "asyncio", "uvloop", "lmdb"}
NOT_IN_NODES = {"cryptography", "fsspec", "numpy", "psutil", "pyarrow", "pydantic", "pydantic_core", "rich", "sqlite3"}

GET = """
import sys
from tests.support.cli.fake_client import CommandLine
kvstore = CommandLine()
kvstore.client.write(b"a", b"1")
run = kvstore({words})
assert run.code == 0, run.err
print(*sys.modules)
"""

NO_CLUSTER = """
import sys
from kvstore.cli import main
assert main({words}) == {code}
print(*sys.modules)
"""


def loaded(script: str) -> set[str]:
    """The packages a fresh interpreter has after a script that prints them last."""
    run = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr
    return {name.partition(".")[0] for name in run.stdout.splitlines()[-1].split()}


@pytest.mark.parametrize(
    "words", ['"get", "a"', '"get", "a", is_terminal=True', '"put", "a", "b"', '"scan", "-o", "json"']
)
def test_get_imports_neither_rich_nor_aiohttp_nor_prompt_toolkit(words: str) -> None:
    assert loaded(GET.format(words=words)) & HEAVY == set()


def test_a_table_on_a_terminal_imports_only_rich() -> None:
    assert loaded(GET.format(words='"scan", is_terminal=True')) & HEAVY == {"rich"}


@pytest.mark.parametrize(
    ("words", "code"), [(["--help"], 0), (["help", "put"], 0), (["version"], 0), (["gett"], 2), (["local", "ls"], 0)]
)
def test_help_loads_no_client(words: list[str], code: int) -> None:
    assert loaded(NO_CLUSTER.format(words=words, code=code)) & (HEAVY | CLIENT | {"sqlite3"}) == set()


def test_a_real_get_loads_the_client_and_nothing_heavier() -> None:
    """Uses a closed port, so the command ends after trying to connect."""
    script = NO_CLUSTER.format(words=["-c", "kv://127.0.0.1:1", "get", "a"], code=8)
    assert loaded(script) & (HEAVY | CLIENT) - {"uvloop"} == {"google", "asyncio"}


def test_a_get_loads_no_other_features_of_the_client(tmp_path) -> None:
    assert main(["-c", str(tmp_path), "put", "a", "1"]) == 0
    script = NO_CLUSTER.format(words=["-c", str(tmp_path), "get", "a"], code=0)
    run = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=True)

    administration = {"api.access_admin", "api.cluster_admin", "api.split_admin", "backup.results"}
    others = {"aio.causal_edits", "aio.causal_transaction", "arguments.key_replicas", "status.cluster_view"}
    unused = {f"kvstore.client.{name}" for name in administration | others}
    assert all(map(find_spec, unused)) and unused & set(run.stdout.split()) == set()


@pytest.mark.parametrize("line", ["get a", "-q -c demo put a b", "--cluster=demo get a", "increment a", "counter a"])
def test_a_short_command_loads_neither_other_verbs_nor_the_node(line):
    script = f"""
import gc, sys
from kvstore.cli import main
sys.argv[1:] = {line.split()} + ["--help"]
assert main() == 0 and not gc.isenabled()
import kvstore.client.rpc.framed_transport, kvstore.client.sync.client
assert not {{"kvstore.cli.verbs.local", "kvstore.node", "kvstore.layers.queues.queue"}} & sys.modules.keys()
print(*sys.modules)
"""
    assert "asyncio" in loaded(script)


@pytest.mark.parametrize("line", ["", "-k get scan", "--help get", "help get", "-c"])
def test_other_lines_are_not_taken_for_short_commands(line):
    assert not is_short_command(line.split())


def test_only_commands_that_run_or_describe_others_get_all_commands():
    whole = make_registry()
    registries = {command.name: registry_for(command.path) for command in whole.at(Availability.CLI)}

    with_all = {name for name, registry in registries.items() if registry.commands == whole.commands}

    assert with_all == {"txn", "shell", "help", "completion"}, "name the new command in COMMAND_MODULES"
    assert all(registry.get(*name.split()) is whole.get(*name.split()) for name, registry in registries.items())


@pytest.mark.parametrize("line", ["", "gett a", "cluster", "cluster --help", "cluster heal", "keyspace ls", "begin"])
def test_a_line_without_the_exact_name_of_a_command_gets_all_commands(line):
    assert registry_for(line.split()).commands == make_registry().commands


def test_a_shell_script_loads_no_prompt() -> None:
    words = '"shell", "-e", "get a"'
    assert loaded(GET.format(words=words)) & HEAVY == set()


def test_a_node_chooses_grpcs_loop_before_it_loads_grpc(tmp_path) -> None:
    script = """
import os, sys
from kvstore.cli import main

class Witness:
    def find_spec(self, name, *_):
        if name == "grpc":
            print(os.environ.get("GRPC_EXPERIMENTS"), flush=True)
            os._exit(0)

sys.meta_path.insert(0, Witness())
main(["node", "run", "--data", sys.argv[1], "--id", "a", "--peers", "a=127.0.0.1"])
"""
    environment = {name: value for name, value in os.environ.items() if name != "GRPC_EXPERIMENTS"}
    ours = GRPC_EXPERIMENTS.get(version("grpcio").rpartition(".")[0], "None")
    for given, expected in (({}, ours), ({"GRPC_EXPERIMENTS": "ours"}, "ours")):
        run = subprocess.run(
            [sys.executable, "-c", script, tmp_path], cwd=ROOT, capture_output=True, text=True, check=False,
            env=environment | given,
        )  # fmt: skip
        assert run.stdout.split() == [expected], run.stderr


def test_a_node_survives_a_signal_during_its_imports(tmp_path) -> None:
    (config := tmp_path / "n1.toml").write_text(
        '[node]\nid = "n1"\ndata = "n1"\n[cluster]\nid = "c"\n'
        '[[cluster.nodes]]\nid = "n1"\nclient = "127.0.0.1:1"\npeer = "127.0.0.1:2"\nhttp = "127.0.0.1:3"\n'
    )
    script = f"""
import os, signal, sys
from kvstore.cli import main
from kvstore.server import main as server

def run(config, frontend):  # opens no port
    os.kill(os.getpid(), signal.SIGHUP)
    return signal.sigwait([signal.SIGHUP])

server.run = run
assert main(["node", "run", "--config", {str(config)!r}]) == signal.SIGHUP
assert [name for name in sys.modules if name.startswith("kvstore.cli.verbs.")] == ["kvstore.cli.verbs.nodes"]
print(*sys.modules)
"""
    assert "grpc" in loaded(script)


def test_a_node_resolves_lazy_imports_before_it_runs() -> None:
    script = """
import sys, types
from kvstore.gateway import run_node
from kvstore.server import main as server

server.run = lambda config, frontend: 0  # opens no port
run_node(None)
for name, module in sys.modules.items():
    if name.startswith("kvstore.") and name != "kvstore.client":
        unresolved = [repr(value) for value in vars(module).values() if type(value) is types.LazyImportType]
        assert all("kvstore.client.backup." in each for each in unresolved), (name, unresolved)
assert "kvstore.client.aio.causal_transaction" in sys.modules
assert not {"kvstore.client.backup.take", "kvstore.local", "kvstore.server.fault_injection"} & sys.modules.keys()
print(*sys.modules)
"""
    assert loaded(script) & {"grpc", *NOT_IN_NODES} == {"grpc"}


def test_the_parser_reports_a_wrong_configuration(tmp_path) -> None:
    (config := tmp_path / "n1.toml").write_text("[node")
    run = subprocess.run(
        [sys.executable, "-m", "kvstore", "node", "run", "--config", config],
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.returncode == 2 and "kvstore node check-config" in run.stderr
