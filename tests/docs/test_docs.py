"""Every example of docs/ does what the page says: all of them are run, on one real cluster."""

import json
import re
import socket
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from click.testing import CliRunner

import bench.__main__
import chaos.__main__
import kvstore
from kvstore.local.cluster import ProcessCluster
from kvstore.local.cluster_files import registration
from tests.support.cli.fake_client import CommandLine
from tests.support.cluster.examples import CodeBlock, ExampleRunner, examples_of
from tests.support.forks.servers import forked_kvstore

ROOT = Path(__file__).parents[2]
RUN_ELSEWHERE = ("examples/*", "start/tour.md", "guides/testing.md")
FILES = [file for file in sorted(ROOT.glob("docs/*/*.md")) if not any(map(file.match, RUN_ELSEWHERE))]
PAGES = {f"{file.parent.name}/{file.stem}": list(examples_of(file.read_text(encoding="utf-8"))) for file in FILES}
OUR_PROGRAMS = {"chaos": chaos.__main__.main, "bench": bench.__main__.main}

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


@pytest.fixture(scope="module", autouse=True)
def other_ports() -> Iterator[None]:
    """With one default port taken, clusters draw random ones, so two that start at the same time do not collide."""
    with socket.socket() as taken:
        with suppress(OSError):  # another cluster has it
            taken.bind(("127.0.0.1", 7401))
            taken.listen()
        yield


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ExampleRunner]:
    """One cluster for all pages."""
    shell = ExampleRunner(tmp_path_factory.mktemp("docs"), forked_kvstore())
    shell.script("kvstore local up")
    nodes = json.loads(shell.script("kvstore local status -o json"))["nodes"]
    for i, node in enumerate(nodes):
        shell.addresses |= {f"127.0.0.1:{7401 + i}": node["client"], f"127.0.0.1:{7501 + i}": node["http"]}
    yield shell
    shell.script("kvstore local down")


@pytest.fixture
def empty(shell: ExampleRunner) -> Iterator[ExampleRunner]:
    """No page sees what another one wrote or broke."""
    yield shell
    cluster = ProcessCluster(registration(shell.home / "run/kvstore/demo.json").dir)
    cluster.heal()
    with kvstore.Client(cluster.url) as db:
        for keyspace in db.list_keyspaces():
            if keyspace.name != "default":
                db.drop_keyspace(keyspace.name)
        with db.batch() as batch:
            for key in db.scan(keys_only=True):
                batch.delete(key)
        while not db.status().healthy:  # a cut heals within seconds
            time.sleep(0.1)


def run(shell: ExampleRunner, name: str, examples: list[CodeBlock]) -> None:
    for example in examples:
        if not example.is_exempt:
            try:
                shell.run(example)
            except AssertionError as error:
                pytest.fail(f"{name}, line {example.line}:\n{error}", pytrace=False)


@pytest.mark.parametrize(
    "page",
    [name for name, examples in PAGES.items() if not all(example.is_exempt for example in examples)],
)
def test_page(empty: ExampleRunner, page: str) -> None:
    run(empty, f"docs/{page}.md", PAGES[page])


def test_long_runs_have_the_options_that_pages_name() -> None:
    """Commands that would take minutes are not run, but their options are checked."""
    text = "".join(page.read_text(encoding="utf-8") for page in FILES)
    commands = re.findall(r"(python -m|^kvstore) (chaos|bench) ([a-z-][^#`\n]+)", text, re.MULTILINE)
    assert commands
    for starter, program, words in commands:
        if (starter, program) == ("kvstore", "bench"):
            assert CommandLine()(program, *words.split(), "--help").code == 0, f"kvstore bench {words}"
            continue
        result = CliRunner().invoke(OUR_PROGRAMS[program], [*words.split(), "--help"])
        assert result.exit_code == 0, f"python -m {program} {words}\n{result.output}"
