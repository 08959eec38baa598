"""The lexer finds the end of a command line by line, and reads each line once."""

from random import Random

import pytest

from kvstore.cli import lexer
from kvstore.cli.lexer import complete_commands

PIECES = ["{", "[", "]", "}", '"', "'", " ", " ", "\\", "a", "<<E", "E", "| ", "--a="]


def test_a_command_ends_where_its_whole_text_can_be_split():
    rng = Random(1)
    for _ in range(3_000):
        continuation = lexer.Continuation()
        lines = []
        for _ in range(8):
            lines.append("".join(rng.choices(PIECES, k=rng.randrange(5))))
            has_ended = continuation.ends_with(lines[-1])
            try:
                lexer.split("\n".join(lines))
            except lexer.IncompleteInput:
                assert not has_ended, lines
            except lexer.QuotingError:
                break
            else:
                assert has_ended, lines
                lines = []


@pytest.mark.parametrize("opener", ["{", "'", '"', '["', "<<END"])
def test_a_long_command_is_not_read_again_for_each_line(opener, monkeypatch):
    texts = []
    split = lexer.split
    monkeypatch.setattr(lexer, "split", lambda text: texts.append(text) or split(text))
    lines = [f"put a {opener}", *["put b [1, 2"] * 500]
    (command,) = complete_commands(lines)
    assert len(command) <= sum(map(len, texts)) < 3 * len(command)
