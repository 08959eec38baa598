"""Files of cases are read back unchanged, and malformed ones are refused."""

from dataclasses import replace
from pathlib import Path

import pytest

from chaos import schedules
from chaos.nemesis.recorder import RecordedFault, ScenarioRequest
from chaos.shrinking.case import Case, read, to_toml
from chaos.simulation.run import config_of
from kvstore.core.errors import ConfigError
from kvstore.core.ids import NodeId, ReplicaSetId
from kvstore.faults import Crash, Restart

N1 = NodeId("n1")


def test_a_case_is_read_back_unchanged(tmp_path: Path) -> None:
    load = replace(config_of(7, "leader").load, clients=1, mix=(("get", 2), ("put", 1)))
    recorded = (
        RecordedFault(1, Crash((N1,))),
        RecordedFault(1_500_000, ScenarioRequest("write", N1, "bystander3", ReplicaSetId(9), 2**61 + 1, 5)),
        RecordedFault(2_000_001, Restart((N1,))),
    )
    case = Case(
        mode="leader",
        seed=7,
        seconds=2.5,
        actions=recorded,
        load=load,
        random_stream=2,
        check="it holds",
        rule="lease-ends",
    )
    file = tmp_path / "case.toml"
    file.write_text(to_toml(case, ("a line for people",)), "utf-8")
    assert read(file) == case
    assert [planned.fault for planned in schedules.read(file).faults] == [Crash((N1,)), Restart((N1,))]


def test_a_schedule_alone_is_no_case(tmp_path: Path) -> None:
    file = tmp_path / "case.toml"
    file.write_text("seconds = 1.0\n", "utf-8")
    with pytest.raises(ConfigError, match="simulator"):
        read(file)
    file.write_text("[simulator]\nmode = 'leader'\nseed = 'seven'\n", "utf-8")
    with pytest.raises(ConfigError, match="seed"):
        read(file)
