"""The seeds of the corpus pass, and new ones can be added."""

from datetime import date
from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.campaigns.corpus import KnownSeed, add_seed, read_corpus
from chaos.simulation.run import DRAW_FUNCTIONS
from kvstore.core.errors import ConfigError

KEPT = read_corpus()


def test_the_seeds_of_the_corpus_pass() -> None:
    result = CliRunner().invoke(main, ["corpus"])
    assert result.exit_code == 0 and result.output.startswith("valid"), result.output


def test_every_seed_has_a_known_mode_and_is_listed_once() -> None:
    assert len({kept.parameters for kept in KEPT}) == len(KEPT)
    assert {kept.mode for kept in KEPT} <= set(DRAW_FUNCTIONS)


def test_a_seed_is_added_once(tmp_path: Path) -> None:
    file = tmp_path / "corpus.toml"
    file.write_text("# a line for people\n")
    first = KnownSeed("leader", 7, date(2026, 12, 17), 'it said "no"')
    second = KnownSeed("crdt", 8, date(2026, 12, 18), "lost", fixed_in="abc", seconds=5)
    assert add_seed(first, file) and add_seed(second, file) and not add_seed(first, file)
    assert read_corpus(file) == [first, second]
    assert file.read_text().startswith("# a line for people\n")


def test_a_malformed_corpus_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "corpus.toml"
    file.write_text("[[seed]]\nmode = 'leader'\n")
    with pytest.raises(ConfigError, match="seed"):
        read_corpus(file)


def test_the_command_refuses_an_unknown_mode() -> None:
    result = CliRunner().invoke(main, ["corpus", "--mode", "monarchy"])
    assert result.exit_code == 2
    assert "monarchy" in result.output
