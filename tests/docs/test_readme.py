"""README.md runs from top to bottom in one terminal. It installs kvstore as it says and works without the checkout."""

import sysconfig
from pathlib import Path

import pytest

from tests.support.cluster.examples import ExampleRunner, examples_of
from tests.support.last_release import todays_and_released

ROOT = Path(__file__).parents[2]
DEPENDENCIES = sysconfig.get_path("purelib")
"""pip need not install them again. The kvstore of the checkout is editable, so it is not in this folder."""
COMMANDS = {"bash": "{}", "python": "python -W error - <<'END'\n{}END\n"}
TEST_COMMAND = "cat > test_readme.py <<'END'\n{}END\npython -m pytest -q test_readme.py\n"

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
page = todays_and_released("README.md")


def content(package: Path) -> set[Path]:
    return {file.relative_to(package) for file in package.rglob("*") if file.is_file() and file.suffix != ".pyc"}


@pytest.fixture
def shell(tmp_path: Path) -> ExampleRunner:
    """A terminal that has `python3`, but neither `python` nor `kvstore` of the checkout."""
    shell = ExampleRunner(tmp_path)
    (tmp_path / "bin" / "kvstore").unlink()
    (tmp_path / "bin" / "python").rename(tmp_path / "bin" / "python3")
    shell.environment["PYTHONPATH"] = DEPENDENCIES
    return shell


def test_readme_from_top_to_bottom(shell: ExampleRunner, page: str) -> None:
    examples = [example for example in examples_of(page) if not example.is_exempt]
    commands = [TEST_COMMAND if "def test_" in example.text else COMMANDS[example.language] for example in examples]
    script = "".join(command.format(example.text) for command, example in zip(commands, examples, strict=True))
    try:
        printed = shell.script(script.replace("git+URL", str(ROOT)))
    finally:
        shell.script("kv/bin/kvstore local down || true")
    outputs = [example.output for example in examples if example.output]
    assert outputs and all(output in printed for output in outputs), printed
    assert "1 passed" in printed
    (installed,) = shell.home.glob("kv/lib/python*/site-packages/kvstore")
    assert content(installed) == content(ROOT / "kvstore") | content(ROOT / "proto" / "kvstore")
