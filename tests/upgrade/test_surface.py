"""The released Python API, commands, settings and messages still exist. This needs no git history."""

from pathlib import Path

import kvstore
from tests.upgrade.surface import promises

RELEASED = set((Path(__file__).parent / "data" / "surface.txt").read_text(encoding="utf-8").splitlines())


def broken_promises():
    present = promises()
    required = {words[1]: set(words[2:]) for words in map(str.split, present) if words[0] == "requires"}

    def requires_less(line):
        kind, name, *arguments = line.split()
        return kind == "requires" and name in required and required[name] <= set(arguments)

    return sorted(line for line in RELEASED - present if not requires_less(line))


def test_all_that_was_released_is_still_there():
    assert broken_promises() == []


def test_a_changed_signature_is_noticed(monkeypatch):
    monkeypatch.setattr(kvstore.Client, "explain", lambda self, zone, name: None)
    assert broken_promises() == [
        "argument Client.explain name@1",
        "argument Client.explain timeout",
        "requires Client.explain",
    ]
