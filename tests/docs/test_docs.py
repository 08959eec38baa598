"""Every example of docs/ does what the page says: all of them are run, on one real cluster.

The examples of the last release run on today's code, too. One that is broken on purpose must state the upgrade step.
"""

import json
import re
import socket
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

import pytest
from click.testing import CliRunner

import bench.__main__
import chaos.__main__
import kvstore
from kvstore.core.errors import ConfigError
from kvstore.local.cluster import ProcessCluster
from kvstore.local.cluster_files import registration
from tests.support.cli.fake_client import CommandLine
from tests.support.cluster.examples import CodeBlock, ExampleRunner, examples_of
from tests.support.forks.servers import forked_kvstore
from tests.support.last_release import REMOVED, released, upgrade_steps

ROOT = Path(__file__).parents[2]
RUN_ELSEWHERE = ("examples/*", "start/tour.md", "guides/testing.md")
OUR_PROGRAMS = {"chaos": chaos.__main__.main, "bench": bench.__main__.main}

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


def files_in(docs: Path) -> list[Path]:
    return [file for file in sorted(docs.glob("*/*.md")) if not any(map(file.match, RUN_ELSEWHERE))]


def pages_in(docs: Path) -> dict[str, list[CodeBlock]]:
    """Return the examples that are to run, by the name of their page."""
    pages = {f"{file.parent.name}/{file.stem}": examples_of(file.read_text("utf-8")) for file in files_in(docs)}
    runnable = {name: [each for each in examples if not each.is_exempt] for name, examples in pages.items()}
    return {name: examples for name, examples in runnable.items() if examples}


def released_pages() -> list[object]:
    try:
        return [pytest.param(*page, id=page[0]) for page in pages_in(released("docs")).items()]
    except pytest.skip.Exception as missing:  # it must not skip the tests of today's pages
        return [pytest.param("", [], marks=pytest.mark.skip(reason=str(missing)))]


PAGES = pages_in(ROOT / "docs")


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
        db.delete_range(everything=True)
        while not db.status().healthy:  # a cut heals within seconds
            time.sleep(0.1)


def run(shell: ExampleRunner, name: str, examples: list[CodeBlock], steps: Mapping[int, str]) -> None:
    """`steps` has the lines of the examples that must fail, each with the upgrade step that its error must state."""
    for example in examples:
        step = steps.get(example.line)
        try:
            shell.run(example)
        except (AssertionError, ConfigError) as error:
            if step is None or step not in " ".join(str(error).split()):
                pytest.fail(f"{name}, line {example.line}:\n{error}", pytrace=False)
        else:
            assert step is None, f"{name}, line {example.line} works: delete it from {REMOVED}"


@pytest.mark.parametrize("page", PAGES)
def test_page(empty: ExampleRunner, page: str) -> None:
    run(empty, f"docs/{page}.md", PAGES[page], {})


@pytest.mark.heavy
@pytest.mark.parametrize(("page", "examples"), released_pages())
def test_released_page(empty: ExampleRunner, page: str, examples: list[CodeBlock]) -> None:
    run(empty, f"docs/{page}.md of the last release", examples, upgrade_steps(f"docs/{page}.md"))


def test_a_listed_example_must_fail_with_its_upgrade_step(tmp_path: Path) -> None:
    shell = ExampleRunner(tmp_path)
    broken, working = examples_of("```bash\necho pass tx; false\n```\n```bash\ntrue\n```")
    run(shell, "page", [broken, working], {broken.line: "pass tx"})

    with pytest.raises(pytest.fail.Exception, match="exit status 1"):
        run(shell, "page", [broken], {broken.line: "pass ttl"})
    with pytest.raises(AssertionError, match="works"):
        run(shell, "page", [working], {working.line: "pass tx"})


def test_long_runs_have_the_options_that_pages_name() -> None:
    """Commands that would take minutes are not run, but their options are checked."""
    text = "".join(page.read_text(encoding="utf-8") for page in files_in(ROOT / "docs"))
    commands = re.findall(r"(python -m|^kvstore) (chaos|bench) ([a-z-][^#`\n]+)", text, re.MULTILINE)
    assert commands
    for starter, program, words in commands:
        if (starter, program) == ("kvstore", "bench"):
            assert CommandLine()(program, *words.split(), "--help").code == 0, f"kvstore bench {words}"
            continue
        result = CliRunner().invoke(OUR_PROGRAMS[program], [*words.split(), "--help"])
        assert result.exit_code == 0, f"python -m {program} {words}\n{result.output}"
