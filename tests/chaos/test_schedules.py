"""A schedule written is the schedule read, and a mistake in a file is named with its line."""

from pathlib import Path
from random import Random
from textwrap import dedent

import pytest

from chaos import schedules
from chaos.schedules import Schedule, ScheduledFault
from kvstore.core.errors import ConfigError
from kvstore.core.ids import NodeId, ReplicaSetId
from kvstore.faults import BitRot, Crash, Heal, LeaderTransfer, Mend, NetworkFaults, Pause, Restart, Weather, halves

N1, N2, N3 = (NodeId(name) for name in ("n1", "n2", "n3"))
HALVES = halves([N1, N2, N3], Random(1))

EVERYTHING = Schedule(
    (
        ScheduledFault(0.5, Weather(NetworkFaults(loss_per_mille=20, in_order=False))),
        ScheduledFault(1.0, HALVES),
        ScheduledFault(1.25, Crash((N1, N2), torn=False)),
        ScheduledFault(2.0, Mend(HALVES)),
        ScheduledFault(2.5, BitRot(N1, b"vh\xff")),
        ScheduledFault(3.0, Restart((N1, N2))),
        ScheduledFault(3.5, LeaderTransfer(ReplicaSetId(3))),
        ScheduledFault(4.0, Pause(N3)),
        ScheduledFault(5.0, Heal()),
    ),
    seconds=6.0,
)


def test_what_is_written_is_read_again(tmp_path: Path) -> None:
    file = tmp_path / "bad-day.toml"
    file.write_text(schedules.to_toml(EVERYTHING, ["a comment"]), encoding="utf-8")
    assert schedules.read(file) == EVERYTHING
    assert file.read_text(encoding="utf-8").startswith("# a comment\n")


def test_a_fault_and_its_end_are_one_table() -> None:
    text = schedules.to_toml(EVERYTHING)
    assert text.count("[[fault]]") == len(EVERYTHING.faults) - 2
    assert "Mend" not in text and "Restart" not in text
    assert 'at = 1.0\nuntil = 2.0\ndo = "Partition"' in text


def test_every_fault_type_can_be_in_a_schedule() -> None:
    assert set(schedules.FAULT_TYPES) >= {"Partition", "Crash", "Pause", "SlowDisk", "ClockJump", "WipeDisk", "Heal"}


@pytest.mark.parametrize(
    "text, complaint",
    [
        ('[[fault]]\nat = 1\ndo = "Paus"', "line 1: do: there is no Paus; did you mean Pause?"),
        ('seconds = 3\n\n[[fault]]\nat = 1\ndo = "Pause"', "line 3: node: required by Pause (node, in_step)"),
        ('[[fault]]\nat = 1\ndo = "Pause"\nnod = "n1"', "nod: there is no nod; did you mean node?"),
        ('[[fault]]\nat = 1\ndo = "Crash"\nnodes = [1]', "nodes[0]: expected `str`, got `int`"),
        ('[[fault]]\nat = -1\ndo = "Heal"', "at: expected seconds, a number from 0 on, got -1"),
        ('[[fault]]\nat = 1\nuntil = 2\ndo = "Heal"', "until: a Heal cannot be reverted on its own; leave it out"),
        ('[[fault]]\nat = 3\nuntil = 2\ndo = "Pause"\nnode = "n1"', "until: expected a time from 3 on, got 2"),
        ("faults = 3", "faults: expected only seconds and [[fault]]"),
        ("fault = 3", "fault: expected tables [[fault]]"),
        ('seconds = "long"', "seconds: expected a number from 0 on"),
        ("[[fault", "not TOML"),
    ],
)
def test_a_mistake_is_named_with_its_line(text: str, complaint: str) -> None:
    with pytest.raises(ConfigError) as raised:
        schedules.parse(text, "day.toml")
    assert complaint in str(raised.value)
    assert str(raised.value).startswith("day.toml")


def test_the_example_in_the_docstring_is_a_schedule() -> None:
    assert schedules.__doc__ is not None
    example = dedent(schedules.__doc__.split("\n\n", 1)[1].split("In memory")[0])
    partition, mend, crash = schedules.parse(example).faults
    assert (partition.at, mend.at) == (2.5, 6.0)
    assert mend.fault == schedules.counterpart(partition.fault)
    assert crash.fault == Crash((N2,))


def test_a_missing_file_is_reported(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cannot be read"):
        schedules.read(tmp_path / "none.toml")
