"""The demo imports all names of unicodedata, except generated ones."""

import json
import unicodedata
from pathlib import Path
from random import Random

import pytest

from chaos.checkers.verdict import Answer
from chaos.demo.names import CHUNK, WELL_KNOWN, Names, encode_character, named_characters
from chaos.runner import run as run_module
from chaos.runner.run import Run
from chaos.workloads.workload import LEADER, WorkloadConfig
from tests.support.chaos.one_node import OneNode

FIRST_VERSION_COUNT = 33_513  # Unicode 14, Python 3.11; every later version knows more


def test_every_name_leads_back_to_its_character() -> None:
    found = dict(named_characters())
    assert len(found) >= FIRST_VERSION_COUNT
    assert all(unicodedata.lookup(name) == character for name, character in found.items())
    assert max(len(name.encode()) for name in found) <= 480, "they are keys"


def test_generated_names_are_left_out() -> None:
    names = [name for name, _ in named_characters()]
    assert not [name for name in names if "IDEOGRAPH-" in name and name.startswith("CJK")]
    assert not [name for name in names if name.startswith("HANGUL SYLLABLE ")]
    assert "HANGUL CHOSEONG KIYEOK" in names, "the letters of which the syllables are made are no generated range"


def test_values_match_unicodedata() -> None:
    half = json.loads(encode_character("½"))
    assert (half["character"], half["code"], half["category"], half["numeric"]) == ("½", "U+00BD", "No", 0.5)
    assert half["decomposition"] == unicodedata.decomposition("½")
    assert "numeric" not in json.loads(encode_character("☃"))


async def test_they_are_imported_and_read_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog) -> None:
    monkeypatch.setattr(run_module, "QUIET_PHASE_S", 0.0)
    testbed = OneNode(tmp_path)
    async with testbed.database:
        run = Run(testbed, Names(WorkloadConfig(LEADER, 1, Random(1))), seed=1)

        async def disturb(_: Run) -> None:
            assert await testbed.database.get(WELL_KNOWN) == encode_character("☃").encode(), (
                "it can be looked up at once"
            )

        history = (await run.execute(disturb)).history
    put, got = ([each.key for each in history if each.kind == kind] for kind in ("put", "get"))
    assert len(put) >= 1 + CHUNK and sorted(put) == sorted(got)
    assert [each.verdict.answer for each in run.workload.check_history(history, lambda: False)] == [Answer.VALID]
    assert "exists already" not in caplog.text, "the demo would print this warning"
