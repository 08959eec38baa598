"""The table of detected rules is written as Markdown, and read back."""

from pathlib import Path

from chaos.mutations.rules import RULES
from chaos.mutations.table import Detection, read_table, write_table

ONE = Detection("one-vote-a-term", 2, "one leader a term")
OTHER = Detection("logs-match", 99, "responses match the log")


def test_the_table_is_read_back_in_the_order_of_the_rules(tmp_path: Path) -> None:
    path = tmp_path / "table.md"
    write_table([OTHER, ONE], RULES, path)
    assert list(read_table(path).items()) == [(ONE.name, ONE), (OTHER.name, OTHER)]
    assert RULES["logs-match"].description in path.read_text("utf-8")


def test_undetected_and_removed_rules_are_left_out(tmp_path: Path) -> None:
    path = tmp_path / "table.md"
    write_table([ONE, Detection("logs-match", None, ""), Detection("gone", 0, "something")], RULES, path)
    assert list(read_table(path)) == [ONE.name]
    assert read_table(tmp_path / "none.md") == {}
