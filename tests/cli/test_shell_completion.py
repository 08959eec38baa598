"""The Tab key in bash, zsh and fish."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import click
import pytest
from click.shell_completion import CompletionItem

import kvstore
from kvstore.cli.completion import print_completions

KEYS = ["user:1", "user:two words", "a,b", "a@b", "it's", 'say "$x"']


def complete(command: click.Command, param: click.Parameter, begun: str) -> list[CompletionItem[str]]:
    return [CompletionItem(key) for key in KEYS if key.startswith(begun)]


COMMAND = click.Command(
    "kvstore",
    params=[click.Argument(["key"], shell_complete=complete), click.Option(["--other"], shell_complete=complete)],
)


@pytest.mark.parametrize(
    ("line", "inserted"),
    [
        ("user:1", ["1"]),  # bash keeps what stands before the colon
        ("user:t", ["two\\ words"]),
        ('"user:t', ["user:two words"]),
        ("us", ["user:1", "user:two\\ words"]),
        ("a@", ["@b"]),
        ("it", ["it\\'s"]),
        ('"say', ['say \\"\\$x\\"']),
        ("--other=a,", ["a,b"]),
        ("nothing", []),
    ],
)
def test_the_text_that_bash_inserts(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], line: str, inserted: list[str]
) -> None:
    monkeypatch.setenv("COMP_WORDS", f"kvstore {line}")
    monkeypatch.setenv("COMP_BREAKS", " \t\n\"'@><=;|&(:")
    print_completions("bash_complete", COMMAND)
    assert capsys.readouterr().out.split("\n")[:-1] == ([f"plain,{word}" for word in inserted] or [""])


def test_the_tab_key_never_fails(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.delenv("COMP_WORDS", raising=False)
    for request in ("bash_complete", "zsh_complete", "fish_complete", "nonsense"):
        print_completions(request, COMMAND)
    assert capsys.readouterr() == ("", "")


@pytest.mark.skipif(shutil.which("bash") is None, reason="bash is not installed")
def test_keys_in_real_bash(tmp_path: Path) -> None:
    with kvstore.open(tmp_path / "data") as db:
        db.put_many({"user:1": b"Ada", "user:two words": b"Eve", "other": b""})
    script = """
        eval "$(kvstore completion bash --quiet)"
        tab() { COMP_LINE="$1" COMP_POINT=${#1}; _kvstore_completion kvstore; printf '%s|' "${COMPREPLY[@]}"; echo; }
        tab "kvstore -c ./data get user:"
        tab "kvstore -c ./none get user:"
    """
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    done = subprocess.run(["bash", "-c", script], cwd=tmp_path, env={**os.environ, "PATH": path}, capture_output=True)
    assert (done.stdout, done.stderr) == (b"1|two\\ words|\n|\n", b"")
    assert not (tmp_path / "none").exists()
