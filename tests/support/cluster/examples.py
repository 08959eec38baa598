"""Reads and runs the examples of a Markdown page. The language of a fenced block decides how it is run:

    bash      one script, which must succeed
    console   commands after `$`, each followed by its output
    python    a program; a `text` block right after it is its output. If it defines tests, pytest runs it
    toml      settings of a node, or a client's profiles

In bash and console blocks a command whose comment contains `exit status N` must end with N. In expected output `...`
stands for any text. The comment `<!-- not run: REASON -->` before a block exempts it.
"""

import re
import shlex
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from kvstore.client.arguments.config import ConfigFile
from kvstore.local.cluster import environment
from kvstore.node.config import config_from

_BLOCK = re.compile(
    r"^(?P<exempt><!-- not run: [^\n]+ -->\n\n?)?```(?P<language>\w+)\n(?P<text>.*?)^```$"
    r"(?:\n\n?```text\n(?P<output>.*?)^```$)?",
    re.MULTILINE | re.DOTALL,
)
_EXIT_STATUS = re.compile(r"^(?P<command>[^#\n]+?) +#[^\n]*exit status (?P<status>\d+)[^\n]*$", re.MULTILINE)
_END = "\x1e"
SECONDS_MAX = 200
PYTHON = (sys.executable, "-P")
NODE = {"node": {"id": "n1", "data": "./n1"}, "cluster": {"id": "example"}}
MEMBER = {"id": "n1", "client": "127.0.0.1:7401", "peer": "127.0.0.1:7601", "http": "127.0.0.1:7501"}


class CodeBlock(NamedTuple):
    """One fenced block."""

    language: str
    text: str
    output: str | None
    """What a program prints, if the page shows it."""
    line: int
    is_exempt: bool


def examples_of(page: str) -> Iterator[CodeBlock]:
    """Every block that could be run; `text`, `proto` and others are for reading."""
    for found in _BLOCK.finditer(page):
        line = page.count("\n", 0, found.start("language")) + 1
        if found["language"] in ("bash", "console", "python", "toml"):
            yield CodeBlock(found["language"], found["text"], found["output"], line, found["exempt"] is not None)


class ExampleRunner:
    """Runs examples in a folder of their own, with `kvstore` and `python` on the path and no other cluster in sight."""

    def __init__(self, home: Path, kvstore: Sequence[str] = (*PYTHON, "-m", "kvstore")) -> None:
        self.home = home
        programs = home / "bin"
        for folder in (home / "run", home / "tmp", programs):
            folder.mkdir(mode=0o700)
        for name, words in {"kvstore": kvstore, "python": PYTHON}.items():
            (programs / name).write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n', encoding="utf-8")
            (programs / name).chmod(0o700)
        ours = {name: value for name, value in environment().items() if not re.match("KVSTORE_(?!PORT_RANGE)", name)}
        self.environment = ours | {
            "PATH": f"{programs}:{ours['PATH']}", "XDG_RUNTIME_DIR": str(home / "run"), "XDG_STATE_HOME": str(home),
            "XDG_CONFIG_HOME": str(home), "HOME": str(home), "TMPDIR": str(home / "tmp"),
        }  # fmt: skip
        self.addresses: dict[str, str] = {}
        """Addresses on the pages, and their replacements, because a port may be taken."""

    def run(self, example: CodeBlock) -> None:
        """Raises AssertionError if the example does not do what the page says."""
        text = example.text
        for written, real in self.addresses.items():
            text = text.replace(written, real)
        match example.language:
            case "bash":
                self.script(text)
            case "console":
                self._transcript(text)
            case "python" if re.search(r"^def test_", text, re.MULTILINE):
                self._tests(text)
            case "python":
                status, output = self._execute([sys.executable, "-P", "-W", "error", "-c", text])
                assert status == 0, output
                assert example.output is None or matches(example.output, output), output
            case _:
                check_settings(text)

    def script(self, text: str) -> str:
        """Run lines of a shell up to the first that fails; what they print."""
        checked = _EXIT_STATUS.sub(r"status=0; \g<command> || status=$?; [ $status = \g<status> ]", text)
        status, output = self._execute(["bash", "-e", "-c", checked])
        assert status == 0, f"exit status {status}\n{output}"
        return output

    def _transcript(self, text: str) -> None:
        steps = [step.partition("\n")[::2] for step in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]]
        script = "".join(f"{command}\nprintf '{_END}'\n" for command, _ in steps)
        printed = self.script(script).split(_END)[:-1]
        assert steps, "a transcript has commands after `$`"
        for (command, expected), output in zip(steps, printed, strict=True):
            assert matches(expected, output), f"{command}\n{output}"

    def _tests(self, text: str) -> None:
        file = self.home / "test_example.py"
        file.write_text(text, encoding="utf-8")
        words = ["-q", "-W", "error", "-p", "kvstore.testing.plugin", "--rootdir", ".", str(file)]
        alone = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}  # the plugin is named, so it need not be installed
        status, output = self._execute([sys.executable, "-m", "pytest", *words], alone)
        assert status == 0 and " passed" in output, output

    def _execute(self, command: list[str], more: Mapping[str, str] | None = None) -> tuple[int, str]:
        run = subprocess.run(
            command, cwd=self.home, env=self.environment | dict(more or {}), stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, timeout=SECONDS_MAX,
        )  # fmt: skip
        return run.returncode, run.stdout


def matches(expected: str, output: str) -> bool:
    """Whether it is that text, where `...` stands for any."""
    pattern = ".*?".join(re.escape(part) for part in expected.strip().split("..."))
    return re.fullmatch(pattern, output.strip(), re.DOTALL) is not None


def check_settings(text: str) -> None:
    """Raises an error unless a client takes these profiles, or a node these tables with those that every node needs."""
    tables = tomllib.loads(text)
    if "profiles" in tables:
        msgspec.convert(tables, ConfigFile)
        return
    cluster = {"nodes": [MEMBER]} | NODE["cluster"] | tables.get("cluster", {})
    config_from(NODE | tables | {"cluster": cluster}, "example")
