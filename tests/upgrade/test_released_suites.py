"""Runs the examples of a release's manual, and its own tests of the public API, against today's code.

`surface.py` compares names; this compares behaviour. Each suite runs in a copy of the release, in one of two ways:

    library   the packages are today's, so the release's programs run on today's library, commands and nodes
    nodes     the packages are the release's, but each node that they start is today's, at the newest format level

With today's library, a test may fail only if `data/differences.toml` gives the reason. With today's nodes, none may.
"""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from xml.etree import ElementTree

import pytest

from chaos.mixed_versions.revisions import ROOT, checkout
from tests.support.releases import LEVEL_6, LEVEL_7, VERSION_0_8

pytestmark = [pytest.mark.heavy, pytest.mark.cluster, pytest.mark.timeout(3600)]

VERSIONS = {"0.6": LEVEL_6, "0.7": LEVEL_7, "0.8": VERSION_0_8}
PACKAGES = ("kvstore", "chaos", "bench", "cluster", "proto")
MANUAL = ["docs/test_docs.py", "docs/test_tour.py"]
LIBRARY_SUITES = {
    "manual": MANUAL,
    "grid": ["grid/test_grid.py"],
    "client": ["client/aio", "client/sync", "client/documents", "client/recipes", "client/test_*.py"],
    "fixtures": ["testing", "embedded"],
    "commands": ["cli/verbs", "cli/shell"],
}
NODE_SUITES = {"manual": MANUAL, "clusters": ["end_to_end/data", "end_to_end/operations/test_backup_cluster.py"]}
FAKE_CLIENT = "tests/support/cli/fake_client.py"
FAKE_CLUSTER = re.compile(r"tests\.support\.(client\.(fake_|virtual_client)|cli\.leaderless)")
DIFFERENCES = tomllib.loads((Path(__file__).parent / "data" / "differences.toml").read_text(encoding="utf-8"))

WITHOUT_NEW_WARNINGS = "import logging; logging.getLogger('kvstore.client.siblings').setLevel('ERROR')"
START_OF_TODAYS_NODE = """
import os, pathlib, sys
if sys.argv[1:3] == ["node", "run"]:
    pathlib.Path({proof!r}).touch()
    os.environ["PYTHONPATH"] = os.pathsep.join([{root!r}, os.environ["PYTHONPATH"]])
    os.execv(sys.executable, [sys.executable, "-P", "-m", "kvstore", *sys.argv[1:]])
"""


@pytest.fixture
def tree(version):
    with checkout(VERSIONS[version], ".") as folder:
        yield folder


@pytest.mark.parametrize("suite", LIBRARY_SUITES)
@pytest.mark.parametrize("version", VERSIONS)
def test_with_todays_library(version, suite, tree):
    for package in PACKAGES:
        shutil.rmtree(tree / package)
        (tree / package).symlink_to(ROOT / package)

    # The tests of commands use a fake client, which must accept the calls that today's commands make.
    shutil.copy(ROOT / FAKE_CLIENT, tree / FAKE_CLIENT)
    shutil.copy(Path(__file__).with_name("moved_internals.py"), tree)
    with (tree / "tests" / "conftest.py").open("a") as conftest:
        conftest.write(f"import moved_internals\nmoved_internals.install({str(ROOT)!r}, {VERSIONS[version]!r})\n")

    if suite == "manual" and version in ("0.6", "0.7"):
        # The output of an example includes its log, to which 0.8 has added a warning. An entry in differences.toml
        # would hide the rest of its page.
        (tree / "sitecustomize.py").write_text(WITHOUT_NEW_WARNINGS)

    explained = [test for each in DIFFERENCES.values() if version in each["versions"] for test in each["tests"]]
    check_suite(tree, version, LIBRARY_SUITES[suite], explained)


@pytest.mark.parametrize("suite", NODE_SUITES)
@pytest.mark.parametrize("version", VERSIONS)
def test_with_todays_nodes(version, suite, tree):
    proof = tree / "a node was replaced"
    main = tree / "kvstore" / "__main__.py"
    main.write_text(START_OF_TODAYS_NODE.format(proof=str(proof), root=str(ROOT)) + main.read_text())

    check_suite(tree, version, NODE_SUITES[suite])
    assert proof.exists()


def check_suite(tree, version, patterns, explained=()):
    cases = run_pytest(tree, files_of(tree, patterns))
    failures = {name_of(case): each.text for case in cases for each in case if each.tag in ("failure", "error")}
    passed = [case for case in cases if len(case) == 0]
    print(f"{len(passed)} of {len(cases)} tests of {version} pass")

    unexplained = [name for name in failures if not any(is_case_of(name, test) for test in explained)]
    if unexplained:
        pytest.fail("\n\n".join(f"=== {name}\n{failures[name]}" for name in unexplained), pytrace=False)
    assert len(passed) > len(cases) / 2


def is_case_of(name, test):
    """No entry of differences.toml can cover more than one function."""
    name = name.removeprefix("tests.")
    return name.startswith(test) if "[" in test else name.partition("[")[0] == test


def files_of(tree, patterns):
    """Leave out the tests with a fake cluster, which is built from the internals of the release's nodes."""
    paths = [path for pattern in patterns for path in sorted(tree.glob(f"tests/{pattern}"))]
    files = [file for path in paths for file in (sorted(path.glob("test_*.py")) if path.is_dir() else [path])]
    return [file for file in files if not FAKE_CLUSTER.search(file.read_text(encoding="utf-8"))]


def run_pytest(tree, files):
    """Return the test cases of the report. A file that cannot be imported is one case."""
    report = tree / "report.xml"
    options = ["-q", "--tb=short", "-m", "not heavy", "--continue-on-collection-errors", f"--junit-xml={report}"]
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    run = subprocess.run(
        [sys.executable, "-m", "pytest", *options, *files],
        cwd=tree,
        env=variables | {"PYTHONPATH": str(tree)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.returncode in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED), run.stdout + run.stderr
    return list(ElementTree.parse(report).iter("testcase"))


def name_of(case):
    """Return a name such as tests.client.test_url.test_ports[0]."""
    return f"{case.get('classname')}.{case.get('name')}".removeprefix(".")
