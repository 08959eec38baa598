"""The import rules: a package imports only itself and lower tiers, and only a few packages may do I/O.

TIERS is the drawing in kvstore/__init__.py. A module belongs to the innermost package listed there; the package
`kvstore` itself contains only `__init__` and `__main__`. `test_node_order.py` and `test_client_order.py` have the
orders inside the node and the client.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.repository import imports_of

ROOT = Path(__file__).parents[2]

TIERS = (  # lowest tier first; packages of one tier do not import each other
    ("kvstore.core",),
    ("kvstore.system", "kvstore.clocks"),
    ("kvstore.crdt",),
    ("kvstore.data_model",),
    ("kvstore.storage", "kvstore.partitioning", "kvstore.replication", "kvstore.transactions", "kvstore.access"),
    (
        "kvstore.replication.raft",
        "kvstore.replication.multileader",
        "kvstore.replication.leaderless",
        "kvstore.planning",
        "kvstore.indexing",
    ),
    ("kvstore.node",),
    ("kvstore.tls", "kvstore.faults"),
    ("kvstore.transport",),
    ("kvstore.wire",),  # above the node, whose requests and effects it encodes; the node handles no encoded messages
    ("kvstore.server", "kvstore.client", "kvstore.sim"),
    ("kvstore.local", "kvstore.embedded"),
    ("kvstore.gateway", "kvstore.deploy", "kvstore.benchmark"),  # the page changes the faults of a local cluster
    ("kvstore.cli", "kvstore.testing"),
    ("kvstore",),
    ("kvstore.integrations",),  # like an application, it may use the public names
    ("chaos", "bench"),
    ("kvstore.testing.plugin",),  # pytest's entry point hands tests with seeds to the harness
    ("cluster",),  # its demo uses the workload and the checker of chaos
    ("tests",),
)
TIER_OF = {package: tier for tier, packages in enumerate(TIERS) for package in packages}

IO_INTERFACES = (
    "kvstore.system",
    "kvstore.storage.lmdb_engine",
    "kvstore.tls",
    "kvstore.transport",
    "kvstore.server",
    "kvstore.client",
)
PURE_SIMULATOR = ("kvstore.sim",)  # free of I/O although it is in a higher tier
PURE = (*(package for package in TIER_OF if TIER_OF[package] <= TIER_OF["kvstore.wire"]), *PURE_SIMULATOR)
IO_MODULES = frozenset(
    {"aiohttp", "grpc", "lmdb", "uvloop"}
    | {"asyncio", "concurrent", "multiprocessing", "queue", "signal", "subprocess", "threading"}
    | {"http", "select", "selectors", "socket", "socketserver", "ssl", "urllib"}
    | {"fcntl", "mmap", "os", "pathlib", "shutil", "tempfile"}
    # clocks and random numbers; logging uses a clock and a lock
    | {"datetime", "logging", "random", "secrets", "time", "uuid"}
)
ALLOWED_TYPES = ("random.Random",)  # the type may be imported for annotations; the generator is passed as an argument
PARSES_TIMES = "kvstore.indexing.index_terms"  # it reads the times in documents with `datetime`, and never a clock

CLIENT_LAYERS = "kvstore.layers"  # has its place inside the order of the client
GENERATED = "kvstore.v1"
# packages that may import the generated code
USES_PROTOBUF = ("kvstore.wire", "kvstore.server", "kvstore.client", "kvstore.gateway")

# Third-party packages that modules without I/O may import, and which of them.
PURE_DEPENDENCIES = {
    "mmh3": ("kvstore.partitioning",),  # hashes keys
    "msgspec": PURE,  # immutable records with a binary encoding
    "zlib_ng": ("kvstore.storage", "kvstore.wire", "kvstore.node.leader.rows.row_format"),  # checksums
    "google": ("kvstore.wire",),  # google.protobuf
}


def is_in(module: str, packages: tuple[str, ...]) -> bool:
    """Return whether a module is one of these packages or inside one."""
    return any(module == package or module.startswith(package + ".") for package in packages)


def package_of(module: str) -> str | None:
    """Return the innermost listed package of a module, or None for generated and third-party code."""
    if is_in(module, (GENERATED,)):
        return None
    if is_in(module, (CLIENT_LAYERS,)):
        return "kvstore.client"
    parts = module.split(".")
    names = (".".join(parts[:n]) for n in range(len(parts), 0, -1))
    return next((name for name in names if name in TIER_OF), None)


def is_pure(module: str) -> bool:
    """Return whether the module must not do I/O."""
    return is_in(module, PURE) and not is_in(module, IO_INTERFACES)


def violations_of(here: str, there: str) -> Iterator[str]:
    """Yield the rules that module `here` breaks by importing `there`."""
    home, package, top = package_of(here), package_of(there), there.split(".")[0]
    assert home is not None, f"{here} belongs to no tier"
    if there.startswith("."):
        yield f"{here} uses a relative import"
        return
    if home == "kvstore.node" and is_in(there, ("kvstore.node.node",)):
        yield f"{here} imports the whole node: give it the components that it uses"
    if package not in (None, home) and TIER_OF[package] >= TIER_OF[home]:
        yield f"{here} imports {there}, which is not in a lower tier"
    if is_in(there, (GENERATED,)) and TIER_OF[home] <= TIER_OF["kvstore.sim"] and not is_in(here, USES_PROTOBUF):
        yield f"{here} imports generated code: {there}"
    if not is_pure(here) or (here, top) == (PARSES_TIMES, "datetime"):
        return
    if (top in IO_MODULES or package == "kvstore.system") and there not in ALLOWED_TYPES:
        yield f"{here} imports an I/O module: {there}"
    elif top not in sys.stdlib_module_names and top != "kvstore" and not is_in(here, PURE_DEPENDENCIES.get(top, ())):
        yield f"{here} imports an undeclared dependency: {there}"


def modules(root: Path) -> Iterator[tuple[str, Path]]:
    """Yield our modules with their dotted names: kvstore, chaos, bench and cluster, without generated code."""
    for top in ("kvstore", "chaos", "bench", "cluster"):
        for path in sorted((root / top).rglob("*.py")):
            parts = path.relative_to(root).with_suffix("").parts
            name = ".".join(parts[:-1] if parts[-1] == "__init__" else parts)
            if not is_in(name, (GENERATED,)):
                yield name, path


def all_violations(root: Path) -> list[str]:
    """Return all violations below a folder."""
    return [wrong for here, path in modules(root) for there in imports_of(path) for wrong in violations_of(here, there)]


def test_all_imports_follow_the_rules() -> None:
    assert list(modules(ROOT)), "no modules found"
    assert all_violations(ROOT) == []


def test_a_step_never_imports() -> None:
    """An import reads files. An embedded node does not resolve lazy imports when it starts, so its code has none."""
    in_steps = [path for here, path in modules(ROOT) if is_pure(here) and not is_in(here, PURE_SIMULATOR)]
    assert [path for path in in_steps if defers_an_import(path.read_text(encoding="utf-8"))] == []


def defers_an_import(source: str) -> bool:
    """Return whether a module has a lazy import, or an import inside a function."""
    running = re.sub(r"(?m)^if TYPE_CHECKING:\n(?:    .*\n|\n)+", "", source)
    statement = r"(?:from [\w.]+ import |import [\w.]+(?: as \w+)?(?:  #.*)?$)"
    return re.search(f"(?m)^(?:lazy | +){statement}", running) is not None


def test_deferred_imports_are_detected() -> None:
    assert defers_an_import("lazy import zlib\n") and defers_an_import("def f():\n    from zlib import crc32\n")
    assert not defers_an_import("import zlib\nif TYPE_CHECKING:\n    from zlib import crc32\n")


def test_the_client_loads_nothing_of_the_node() -> None:
    names = "kvstore.client.sync.client, kvstore.client.rpc.framed_transport, kvstore.client.backup.restore"
    subprocess.run([sys.executable, "-c", f"import sys, {names}; assert 'kvstore.node' not in sys.modules"], check=True)


def test_only_a_few_hooks_know_the_readers_of_old_data():
    old_data = ("kvstore.node.old_data",)
    others = {here: path for here, path in modules(ROOT) if here.startswith("kvstore.") and not is_in(here, old_data)}
    importers = {here for here, path in others.items() if any(is_in(there, old_data) for there in imports_of(path))}
    assert importers == {
        "kvstore.node.metadata.hand_over",
        "kvstore.node.metadata.state_machine",
        "kvstore.node.replicas.replica_factory",
        "kvstore.node.replicas.replica_lifecycle",
        "kvstore.node.upkeep.stored_keys",
    }


@pytest.mark.parametrize(
    ("folder", "unknown"),
    [
        ("leader/state", "leader.group leader.serving leader.transactions"),
        ("leader/rows", "leader.group leader.serving leader.transactions leader.state"),
    ],
)
def test_the_parts_of_leader_mode_do_not_import_their_users(folder, unknown):
    imported = {there for path in (ROOT / "kvstore/node" / folder).rglob("*.py") for there in imports_of(path)}
    users = tuple(f"kvstore.node.{name}" for name in unknown.split())
    assert imported
    assert not {there for there in imported if is_in(there, users)}


def test_the_replication_protocols_know_only_the_messages_of_transactions():
    imported = {there for path in (ROOT / "kvstore/replication").rglob("*.py") for there in imports_of(path)}
    known = {there.split(".")[2] for there in imported if is_in(there, ("kvstore.transactions",))}
    assert known == {"causal_commits", "intents", "messages"}


def test_every_package_has_a_tier() -> None:
    """A package that is not listed would belong to `kvstore` in a top tier, where every import is allowed."""
    packages = {f"kvstore.{path.parent.name}" for path in (ROOT / "kvstore").glob("*/__init__.py")}
    assert packages - {GENERATED, CLIENT_LAYERS} <= set(TIER_OF)


VIOLATIONS = [
    ("kvstore/core/x.py", "import asyncio", "imports an I/O module: asyncio"),
    ("kvstore/core/x.py", "from time import monotonic", "imports an I/O module: time.monotonic"),
    ("kvstore/core/x.py", "import random", "imports an I/O module: random"),
    ("kvstore/core/x.py", "from random import choice", "imports an I/O module: random.choice"),
    ("kvstore/core/x.py", "def f():\n    import os.path", "imports an I/O module: os.path"),
    ("kvstore/core/x.py", "import requests", "imports an undeclared dependency: requests"),
    ("kvstore/core/x.py", "from . import ids", "uses a relative import"),
    ("kvstore/core/x.py", "from kvstore.storage.engine import Engine", "which is not in a lower tier"),
    ("kvstore/core/x.py", "import kvstore.storage", "which is not in a lower tier"),
    ("kvstore/core/x.py", "from kvstore import storage", "which is not in a lower tier"),
    ("kvstore/core/x.py", "from kvstore import Client", "which is not in a lower tier"),
    ("kvstore/node/peer_frames.py", "from kvstore.node.node import Node", "imports the whole node"),
    ("kvstore/node/node.py", "import kvstore.system.clock", "imports an I/O module"),
    ("kvstore/storage/engine.py", "import lmdb", "imports an I/O module: lmdb"),
    ("kvstore/storage/lmdb_engine.py", "from kvstore.node.node import Node", "which is not in a lower tier"),
    ("kvstore/storage/engine.py", "from kvstore.partitioning.ring import Ring", "which is not in a lower tier"),
    (
        "kvstore/replication/raft/x.py",
        "from kvstore.replication.leaderless import reads",
        "which is not in a lower tier",
    ),
    ("kvstore/replication/effects.py", "from kvstore.replication.raft import replica", "which is not in a lower tier"),
    ("kvstore/replication/raft/x.py", "from kvstore.v1 import peer_pb2", "imports generated code"),
    ("kvstore/node/node.py", "from kvstore.wire import translate", "which is not in a lower tier"),
    ("kvstore/node/node.py", "import threading", "imports an I/O module: threading"),
    ("kvstore/sim/recorded_environment.py", "import time", "imports an I/O module: time"),
    ("kvstore/sim/recorded_environment.py", "from kvstore.server import runtime", "which is not in a lower tier"),
    ("kvstore/client/sync/client.py", "from kvstore.server import runtime", "which is not in a lower tier"),
    ("kvstore/server/runtime.py", "from kvstore.local import processes", "which is not in a lower tier"),
    ("kvstore/local/cluster.py", "from kvstore.cli import main", "which is not in a lower tier"),
    ("kvstore/cli/shell.py", "import chaos", "which is not in a lower tier"),
    ("kvstore/cli/shell.py", "from kvstore import Client", "which is not in a lower tier"),
    ("chaos/__main__.py", "from cluster import demo", "which is not in a lower tier"),
    ("chaos/__main__.py", "from bench import load", "which is not in a lower tier"),
    ("chaos/__main__.py", "from tests.support.raft.raft_cluster import Lab", "which is not in a lower tier"),
]


@pytest.mark.parametrize(("file", "line", "wrong"), VIOLATIONS)
def test_a_violation_is_reported(tmp_path: Path, file: str, line: str, wrong: str) -> None:
    write_module(tmp_path, file, line)
    (found,) = all_violations(tmp_path)
    assert wrong in found
    assert found.startswith(file.removesuffix(".py").removesuffix("/__init__").replace("/", "."))


ALLOWED = [
    ("kvstore/core/x.py", "import zlib, struct, dataclasses, typing"),
    ("kvstore/core/x.py", "from random import Random"),
    ("kvstore/core/x.py", "from kvstore.core.ids import NodeId"),
    ("kvstore/partitioning/hashing.py", "import mmh3"),
    ("kvstore/replication/raft/replica.py", "from kvstore.replication.effects import Effects"),
    ("kvstore/replication/raft/replica.py", "from kvstore.storage.engine import Engine"),
    ("kvstore/storage/lmdb_engine.py", "import lmdb, threading, os, time"),
    ("kvstore/wire/translate.py", "from kvstore.v1 import peer_pb2\nfrom google.protobuf.message import Message"),
    (
        "kvstore/server/runtime.py",
        "import asyncio\nfrom kvstore.node.node import Node\nfrom kvstore.wire import frames",
    ),
    ("kvstore/sim/cluster.py", "import heapq\nfrom kvstore.node.node import Node"),
    ("kvstore/cli/shell.py", "import os\nfrom kvstore.client import Client\nfrom kvstore.local import processes"),
    ("kvstore/__init__.py", "from kvstore.client.sync.client import Client"),
    ("kvstore/wire/client_messages.py", "from kvstore.node.step.requests import Request"),
    ("cluster/demo.py", "from chaos.history import History\nfrom kvstore.local import processes"),
    ("chaos/__main__.py", "import time\nfrom kvstore.sim import world\nfrom chaos.history import History"),
]


@pytest.mark.parametrize(("file", "line"), ALLOWED)
def test_allowed_imports_pass(tmp_path: Path, file: str, line: str) -> None:
    write_module(tmp_path, file, line)
    assert all_violations(tmp_path) == []


def write_module(root: Path, file: str, line: str) -> None:
    path = root / file
    path.parent.mkdir(parents=True)
    path.write_text(line + "\n", encoding="utf-8")


def loaded_by(module: str, wanted: frozenset[str]) -> set[str]:
    """Return which of the wanted modules are loaded in a new interpreter after importing `module`.

    `-S` disables the start-up hooks of this machine; the search path is passed in the environment instead.
    """
    script = f"import sys, {module}; print(*sys.modules)"
    path = {"PYTHONPATH": os.pathsep.join([str(ROOT), *filter(None, sys.path)])}
    command = [sys.executable, "-S", "-c", script]
    run = subprocess.run(command, env={**os.environ, **path}, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr
    return {name.partition(".")[0] for name in run.stdout.split()} & wanted


def test_a_node_loads_no_io_modules() -> None:
    """Also covers indirect imports, which the rules above do not see."""
    io_modules = frozenset({"asyncio", "grpc", "lmdb", "aiohttp", "socket", "threading"})
    assert loaded_by("kvstore.node.node", io_modules) == set()


def test_loaded_modules_are_detected() -> None:
    assert loaded_by("asyncio", frozenset({"socket", "selectors"})) == {"socket", "selectors"}
