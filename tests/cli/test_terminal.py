"""Lines that fit the terminal."""

import io

from hypothesis import example, given
from hypothesis import strategies as st

from kvstore.cli.help import reflow
from kvstore.cli.terminal import Terminal, fold_line, visible_length


def test_a_line_that_fits_stays_as_it_is() -> None:
    assert fold_line("  put KEY     write a key", 40) == ["  put KEY     write a key"]


def test_the_second_column_continues_below_itself() -> None:
    lines = fold_line("  keyspace    create | list | drop", 32)
    assert lines == ["  keyspace    create | list |", "              drop"]


def test_folded_prose_is_indented() -> None:
    assert fold_line("One word after the other", 12) == ["One word", "  after the", "  other"]


def test_a_word_that_is_too_long_stays_whole() -> None:
    assert fold_line("a " + "x" * 30 + " b", 12) == ["a", "  " + "x" * 30, "  b"]


@example(["", "", "", "a", "dddd"], 8)
@example([""] * 30, 8)
@example([*[""] * 12, "a"], 8)
@given(st.lists(st.sampled_from(["a", "bb", "\x1b[1mccc\x1b[0m", "dddd", ""]), max_size=40), st.integers(8, 40))
def test_no_word_is_lost_and_no_line_too_long(words: list[str], width: int) -> None:
    line = " ".join(words)
    lines = fold_line(line, width)
    assert " ".join(lines).split() == line.split()
    assert all(visible_length(part) <= width for part in lines)


def test_nothing_is_folded_in_a_pipe() -> None:
    streams = io.BytesIO(), io.BytesIO(), io.BytesIO()
    text = "word " * 50
    assert Terminal(*streams, columns=20).fold(text) == text
    assert len(Terminal(*streams, stdout_is_terminal=True, columns=20).fold(text).split("\n")) > 10


def test_notes_are_folded_on_a_terminal_only() -> None:
    for is_terminal, lines in ((False, 1), (True, 3)):
        stderr = io.BytesIO()
        Terminal(io.BytesIO(), io.BytesIO(), stderr, stderr_is_terminal=is_terminal, columns=20).print_note("word " * 9)
        assert len(stderr.getvalue().splitlines()) == lines


def test_paragraphs_of_help_are_wrapped_and_columns_are_not() -> None:
    text = "One sentence that was\nwrapped. Another\none.\nThe next paragraph.\n  a    column\n  b    column"
    assert reflow(text, 24) == [
        "One sentence that was",
        "wrapped. Another one.",
        "The next paragraph.",
        "  a    column",
        "  b    column",
    ]
