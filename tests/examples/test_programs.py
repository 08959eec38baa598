"""CI runs each program of docs/examples once, by the tests with the marker `program`."""

import re
from pathlib import Path

from tests.support.examples.scripts import FOLDER

IN_THE_SIMULATION = {"help_desk", "siblings"}
"""They start no nodes, so the full suite has their tests."""


def test_each_program_has_a_marked_test():
    programs = {file.stem for file in FOLDER.glob("*.py") if '__name__ == "__main__"' in file.read_text("utf-8")}
    tests = "".join(file.read_text("utf-8") for file in Path(__file__).parent.glob("test_*.py"))
    marked = set(re.findall(r'(?:mark\.program|modes_of)\("(.+?)"\)', tests))
    assert marked == programs - IN_THE_SIMULATION | {"bench plan"}
