"""The histories of other checkers, each with the verdict that its own project expects."""

import re
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.outside_data.cases import SAMPLE, published_cases, transcription
from tests.support.outside_data.sources import SOURCES


class JudgedHistory(NamedTuple):
    path: Path
    model: str
    """As `chaos check --model` calls it."""
    is_valid: bool


def _of_porcupine(clone):
    """Each of its tests is one call with a history and the verdict."""
    tests = (clone / "porcupine_test.go").read_text(encoding="utf-8")

    for number, verdict in re.findall(r"checkJepsen\(t, (\d+), (true|false)", tests):
        yield JudgedHistory(clone / f"test_data/jepsen/etcd_{int(number):03}.log", "cas-register", verdict == "true")
    for name, verdict in re.findall(r'checkKv\(t, "([\w-]+)", (true|false)', tests):
        yield JudgedHistory(clone / f"test_data/kv/{name}.txt", "kv", verdict == "true")


def _of_knossos(clone):
    """The folders name the model and the verdict."""
    for path in clone.glob("data/*/*/*.edn"):
        model, verdict = path.parts[-3:-1]
        yield JudgedHistory(path, model, {"good": True, "bad": False}[verdict])


def _of_elle_cli(clone):
    """Each of its tests is a command line with the exit status. Its copies of Knossos' histories are left out."""
    tests = (clone / "test.sh").read_text(encoding="utf-8")
    test = r'^run_test ([01]) "--model (\S+) .*?(histories/(?:elle|jepsen)/[\w.-]+)'

    for status, model, path in re.findall(test, tests, re.MULTILINE):
        yield JudgedHistory(clone / path, model, status == "0")


def _of_sample(source):
    for file, verdict in dict(transcription(f"{source}/verdicts.json")).items():
        model = verdict["model"].replace("kv-put-append-get", "kv")
        yield JudgedHistory(SAMPLE / source / file, model, verdict["expected"])


READERS = {"porcupine": (_of_porcupine, 108), "knossos": (_of_knossos, 122), "elle_cli": (_of_elle_cli, 16)}
"""The reader of each clone, and the number of histories that it must find."""


def judged_histories(source):
    """Return the histories that this machine has. One that a project tests several times counts once."""
    read, _ = READERS[source]
    clone = SOURCES[source].clone
    return sorted(set(read(clone) if clone.exists() else _of_sample(source)))


def judged_cases(source):
    """Return a case for each history of the source."""
    _, total = READERS[source]
    found = [pytest.param(history, id=f"{source}/{history.path.name}") for history in judged_histories(source)]
    return published_cases(source, found, total)
