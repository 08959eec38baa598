"""An example that does not do what its page says is noticed."""

from pathlib import Path

import pytest

from kvstore.core.errors import ConfigError
from tests.support.cluster.examples import ExampleRunner, examples_of

RIGHT = [
    "```bash\nfalse  # exit status 1\ntrue\n```",
    "```console\n$ echo a b c\na ... c\n$ true\n```",
    "```python\nprint(1)\n```\n\n```text\n1\n```",
    "```toml\n[raft]\nheartbeat_ms = 50\n```",
]
WRONG = [
    "```bash\nfalse\ntrue\n```",
    "```bash\ntrue  # exit status 1\n```",
    "```console\n$ echo a\na\n$ echo b\nc\n```",
    "```console\nno command\n```",
    "```python\nprint(1)\n```\n\n```text\n2\n```",
    "```python\nimport kvstore.nothing\n```",
    "```toml\n[raft]\nheartbeat = 50\n```",
]


@pytest.mark.parametrize("page", RIGHT)
def test_right_examples_pass(tmp_path: Path, page: str) -> None:
    (example,) = examples_of(page)
    ExampleRunner(tmp_path).run(example)


@pytest.mark.parametrize("page", WRONG)
def test_wrong_examples_fail(tmp_path: Path, page: str) -> None:
    (example,) = examples_of(page)
    with pytest.raises((AssertionError, ConfigError)):
        ExampleRunner(tmp_path).run(example)


def test_exempt_examples_are_known() -> None:
    assert [e.is_exempt for e in examples_of("<!-- not run: slow -->\n```bash\nx\n```\n\n```bash\ny\n```")] == [
        True,
        False,
    ]
