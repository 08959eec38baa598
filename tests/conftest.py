"""Shared by all tests: the forks and order of real clusters, the settings of hypothesis, broken rules, CPU times."""

import gc
import logging
import os
import signal
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

import hypothesis
import pytest

from tests.support.cpu_times import CpuTimes
from tests.support.forks.servers import forked_nodes, shared_servers
from tests.support.outside_data.cases import MissingCases
from tests.support.plain_imports import import_kvstore_plainly
from tests.support.seeds import mark_further_combinations_heavy
from tests.support.skips import StrictSkips

if TYPE_CHECKING:
    from xdist.remote import Producer
    from xdist.scheduler import Scheduling
    from xdist.workermanage import WorkerController

ROOT = Path(__file__).parents[1]
INSTALLATION_TESTS = ("tests/docs/", "tests/deploy/", "tests/chaos/mixed_versions/", "tests/end_to_end/test_")
"""Prefixes of the files that install kvstore, or run other releases or the manual. Only these use the default ports."""
HEAVY_TIMEOUT_S = 600
"""Some heavy tests compute for over a minute, so the usual limit would fail them on a slow or busy machine."""
pytest.register_assert_rewrite("tests.support.grid")
import_kvstore_plainly()

# No deadline: a slow machine must not fail a property. Printed blobs make a failing example replayable.
# Every run tries the same examples, unless it has `--hypothesis-profile explore`.
hypothesis.settings.register_profile("explore", deadline=None, print_blob=True, derandomize=False)
hypothesis.settings.register_profile("kvstore", deadline=None, print_blob=True, derandomize=True)
hypothesis.settings.load_profile("kvstore")
hypothesis.settings.register_profile("quick", hypothesis.settings.get_profile("kvstore"), max_examples=20)
# `chaos mutants` needs only the first failure, not the smallest.
hypothesis.settings.register_profile(
    "mutants", hypothesis.settings.get_profile("kvstore"), phases=["explicit", "generate"], report_multiple_bugs=False
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--broken", metavar="RULE", help="Run the tests with this rule of chaos/mutations broken.")
    parser.addoption("--grpc-alone", action="store_true", help='Give clients transport="grpc" by default.')
    parser.addoption("--strict-skips", action="store_true", help="Fail on a skip that tests/expected_skips.txt lacks.")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--strict-skips"):
        config.pluginmanager.register(StrictSkips())
    config.pluginmanager.register(MissingCases())
    config.pluginmanager.register(CpuTimes(ROOT / ".cache" / "test-times.json"))
    separate_ports()
    gc.set_threshold(20_000, 10, 10)


def separate_ports() -> None:
    """Give each worker its own ports: one could take a port that another has chosen for a node that is not up."""
    if worker := os.environ.get("PYTEST_XDIST_WORKER"):
        count = int(os.environ["PYTEST_XDIST_WORKER_COUNT"])
        size = 22_000 // count
        first = 10_000 + int(worker.removeprefix("gw")) % count * size
        os.environ["KVSTORE_PORT_RANGE"] = f"{first}-{first + size - 1}"


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    mark_further_combinations_heavy(items)

    for item in items:
        if item.get_closest_marker("heavy") and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(HEAVY_TIMEOUT_S))


def pytest_collection_finish(session: pytest.Session) -> None:
    gc.collect()
    gc.freeze()  # otherwise each full collection visits all modules and tests again
    if name := session.config.getoption("--broken"):
        from chaos.mutations.rules import RULES

        stack = ExitStack()
        stack.enter_context(RULES[name].broken())
        session.config.add_cleanup(stack.close)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Fork the nodes of a test and of its fixtures. Heavy tests start them as users do, because some measure them."""
    if not item.get_closest_marker("cluster") or item.get_closest_marker("heavy"):
        return (yield)
    with forked_nodes(shared_servers()):
        return (yield)


@pytest.fixture(autouse=True)
def process_defaults() -> Iterator[None]:
    """Undo what the main function of a node leaves to all later tests: it takes over Ctrl-C and the log records."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    logger = logging.getLogger("kvstore")
    logger.handlers.clear()
    logger.setLevel(logging.NOTSET)
    logger.getChild("client").setLevel(logging.NOTSET)  # the commands of the harness silence it
    logger.propagate = True


@pytest.fixture(autouse=True, scope="session")
def default_transport(pytestconfig: pytest.Config) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if pytestconfig.getoption("--grpc-alone"):
            patch.setattr("kvstore.client.arguments.config.TRANSPORT_DEFAULT", "grpc")
            patch.setenv("KVSTORE_TRANSPORT", "grpc")  # for the programs that tests start
        yield


@pytest.fixture
def patient_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep clients with the node that they prefer. By default they retry elsewhere if it stalls for a tenth of a
    second, which changes the side of a network partition on which a request takes effect.
    """
    for name in ("TIMEOUT_S_MIN", "LEADER_TIMEOUT_S", "WELCOME_TIMEOUT_S"):
        monkeypatch.setattr(f"kvstore.client.rpc.request_timeouts.{name}", 10.0)
    monkeypatch.setattr("kvstore.client.routes.routing.ClusterMap.set_slow", lambda *_, **__: None)


@cache
def unit_of(path: str) -> str:
    """Return the unit of work of a test file. It is read as text: the process that hands out work imports no test."""
    if "mark.cluster" not in (ROOT / path).read_text(encoding="utf-8"):
        return path
    return "installations" if path.startswith(INSTALLATION_TESTS) else "clusters"


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: "Producer") -> "Scheduling":
    """Run the files that start real nodes in two sequences, so that at most two clusters compete for the cores.

    Other files go whole to any free worker: after each test, the scheduler visits all units that the worker ever had.
    `--dist loadgroup` does not work: pytest-xdist 3.8 writes the group into a field that pytest 9.2 no longer reads.
    """
    from xdist.scheduler import LoadScopeScheduling

    class ClustersTogether(LoadScopeScheduling):  # type: ignore[misc]
        def _split_scope(self, nodeid: str) -> str:
            return unit_of(nodeid.partition("::")[0])

        def _assign_work_unit(self, node: "WorkerController") -> None:
            for unit in ("installations", "clusters"):  # by far the longest units, so they must begin first
                if unit in self.workqueue:
                    self.workqueue.move_to_end(unit, last=False)
            super()._assign_work_unit(node)

    return ClustersTogether(config, log)


@pytest.fixture
def followed_jumps(monkeypatch):
    """Let nodes follow a forward jump of their clocks at once, as they do if the clocks of all callers jump, too."""
    monkeypatch.setattr("kvstore.clocks.held_jump.HOLD_MS", 0)


@pytest.fixture
def late_keyspace_flush(monkeypatch):
    """Widen the moment in which the metadata on disk lacks the creation or drop of a keyspace."""
    monkeypatch.setattr("kvstore.node.metadata.group.MetadataGroup._has_unstored_keyspaces", False)
