"""Reads the test files of etcd's package `confchange`: changes of a Raft configuration, and their expected results.

    enter-joint autoleave=true      the command
    v2 l1 r3 u4                     makes 2 a voter and 1 a learner, removes 3, leaves 4 as it is
    ----
    voters=(2)&&(1) learners_next=(1) autoleave
    1: StateProbe match=0 next=1    the progress of each member, which is internal to etcd

The first line of the result is the new configuration, or the reason of a refusal. An empty line ends the result.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from chaos.readers.reading import MalformedHistory

SIMPLE, ENTER_JOINT, LEAVE_JOINT = COMMANDS = ("simple", "enter-joint", "leave-joint")
SEPARATOR: Final = "----"
_CHANGE: Final = re.compile(r"([vlru])(\d+)")
_IDS: Final = r"\(([\d ]*)\)"
_CONFIGURATION: Final = re.compile(
    rf"voters={_IDS}(?:&&{_IDS})?(?: learners={_IDS})?(?: learners_next={_IDS})?( autoleave)?"
)


class Members(NamedTuple):
    """A configuration, with its node numbers in rising order."""

    voters: tuple[int, ...]
    outgoing: tuple[int, ...]
    learners: tuple[int, ...]
    learners_next: tuple[int, ...]
    autoleave: bool

    def __str__(self) -> str:
        labels = ("voters=", "&&", " learners=", " learners_next=")
        sets = (f"{label}({' '.join(map(str, ids))})" for label, ids in zip(labels, self[:4], strict=True) if ids)
        return "".join(sets) + " autoleave" * self.autoleave


class ChangeCase(NamedTuple):
    """A command, and its expected result: a configuration, or the message of a refusal."""

    line: int
    command: str
    autoleave: bool
    changes: tuple[tuple[str, int], ...]
    """(letter, node number)."""
    expected: Members | str

    def __str__(self) -> str:
        return " ".join((self.command, *(f"{letter}{node}" for letter, node in self.changes)))


def read_cases(text: str) -> list[ChangeCase]:
    """Return the commands of a file, in order. Raises MalformedHistory."""
    return [_case(number, lines) for number, lines in _blocks(text)]


def _blocks(text: str) -> Iterator[tuple[int, list[str]]]:
    """Yield each command with its input and result, and the number of its first line."""
    first = 0
    block = list[str]()
    for number, line in enumerate((*map(str.strip, text.splitlines()), ""), 1):
        if line and not line.startswith("#"):
            first = first if block else number
            block.append(line)
        elif not line and SEPARATOR in block:
            yield first, block
            block = []
    if block:
        raise MalformedHistory(first, f"expected a line {SEPARATOR} and a result after the command")


def _case(line: int, block: list[str]) -> ChangeCase:
    command, *arguments = block[0].split()
    if command not in COMMANDS:
        raise MalformedHistory(line, f"expected one of {', '.join(COMMANDS)}, got {command!r}")
    if not set(arguments) <= {"autoleave=true", "autoleave=false"}:
        raise MalformedHistory(line, f"expected no argument but autoleave=true or false, got {' '.join(arguments)!r}")
    end = block.index(SEPARATOR)
    changes = tuple(_change(line, word) for word in " ".join(block[1:end]).split())
    return ChangeCase(line, command, "autoleave=true" in arguments, changes, _result(line, block[end + 1 :]))


def _change(line: int, word: str) -> tuple[str, int]:
    found = _CHANGE.fullmatch(word)
    if found is None:
        raise MalformedHistory(line, f"expected a change such as v1, l2, r3 or u4, got {word!r}")
    return found[1], int(found[2])


def _result(line: int, result: list[str]) -> Members | str:
    if not result:
        raise MalformedHistory(line, f"expected a configuration or an error after {SEPARATOR}")
    if not result[0].startswith("voters="):
        return result[0]
    found = _CONFIGURATION.fullmatch(result[0])
    if found is None:
        raise MalformedHistory(line, f"not a configuration: {result[0]!r}")
    voters, outgoing, learners, learners_next = (
        tuple(sorted(map(int, ids.split()))) for ids in found.groups(default="")[:4]
    )
    return Members(voters, outgoing, learners, learners_next, autoleave=bool(found[5]))
