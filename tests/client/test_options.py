"""Consistency words, durations and the options of a view."""

from dataclasses import replace
from datetime import UTC, datetime
from enum import StrEnum
from inspect import signature
from typing import get_args

import pytest

from kvstore.client.arguments.options import (
    Acks,
    AcksLevel,
    Consistency,
    ConsistencyLevel,
    Options,
    Quorum,
    ReplicaCount,
    acks_of,
    consistency_of,
)
from kvstore.client.basics.deadlines import seconds_of
from kvstore.client.routes.request_modes import ReadMode
from kvstore.client.sync.client import Client, connect
from kvstore.client.values.records import KeyspaceInfo
from kvstore.clocks.hybrid_clock import timestamp_at
from kvstore.clocks.versions import Version
from kvstore.core.errors import ConsistencyNotSupported, InvalidRequest, WrongMode, WrongTimeline
from kvstore.core.ids import Millis, PartitionId, TimelineId
from kvstore.partitioning.keyspaces import CONFLICTS, MODES, TOPOLOGIES
from kvstore.v1 import kv_pb2 as pb

TIMELINE = TimelineId(7)
LEADER = KeyspaceInfo(
    id=1, name="k", mode="leader", replicas=3, partitions=8, value_bytes_max=1, history_versions=0, history_seconds=0,
    acks="majority",
)  # fmt: skip


def test_words_become_members() -> None:
    assert consistency_of("leader") is Consistency.LEADER
    assert acks_of("all") is Acks.ALL
    assert consistency_of(Consistency.FOLLOWER) is Consistency.FOLLOWER


@pytest.mark.parametrize("parse", [lambda: consistency_of("quorum"), lambda: Options().changed(consistency="quorum")])
def test_a_wrong_level_names_the_allowed_ones(parse: object) -> None:
    with pytest.raises(ConsistencyNotSupported, match="linearizable, leader, follower"):
        parse()  # type: ignore[operator]


def test_wrong_acks_name_the_allowed_ones() -> None:
    with pytest.raises(ConsistencyNotSupported, match="majority, all, leader"):
        acks_of("one")


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("2s", 2.0),
        ("500ms", 0.5),
        (" 1.5m ", 90.0),
        ("3", 3.0),
        (2, 2.0),
        (0.25, 0.25),
        (".5", 0.5),
        ("2 days", 172_800.0),
    ],
)
def test_durations(text: str | float, seconds: float) -> None:
    assert seconds_of(text) == seconds


@pytest.mark.parametrize("wrong", ["", "2 moons", "-1s", 0, -1, float("inf"), float("nan"), True, "0", None])
def test_invalid_durations(wrong: object) -> None:
    with pytest.raises(InvalidRequest):
        seconds_of(wrong)  # type: ignore[arg-type]


def test_options_change_one_by_one() -> None:
    options = Options().changed(consistency="follower", max_staleness="2s", acks="leader", timeout=1)
    assert options == Options(Consistency.FOLLOWER, Acks.LEADER, 1.0, 2000)
    assert options.changed(timeout=9).timeout_s == 9
    assert options.read_mode(LEADER, TIMELINE) == ReadMode(pb.READ_LEVEL_FOLLOWER, 2000, 0, None, 0)


NOON = datetime(2023, 12, 17, 12, tzinfo=UTC)
NOON_MS = int(NOON.timestamp()) * 1000
VERSION = Version(TIMELINE, PartitionId(1), timestamp_at(Millis(NOON_MS)))


def test_a_snapshot_view_reads_at_its_instant_and_refuses_writes() -> None:
    past = Options().changed(consistency="follower", max_staleness=1).changed(as_of=VERSION)
    assert past.read_mode(LEADER, TIMELINE) == ReadMode(pb.READ_LEVEL_SNAPSHOT, 0, 0, None, VERSION.stamp)
    with pytest.raises(InvalidRequest, match="is read-only"):
        past.write_mode(LEADER)
    with pytest.raises(InvalidRequest, match="leave one of them out"):
        Options().changed(as_of=VERSION, consistency="leader")
    with pytest.raises(WrongTimeline):
        past.read_mode(LEADER, TimelineId(8))


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_only_a_leader_keeps_old_versions(mode: str) -> None:
    with pytest.raises(WrongMode, match="siblings"):
        Options().changed(as_of="5m").read_mode(replace(LEADER, mode=mode), TIMELINE)


def test_staleness_belongs_to_follower_reads() -> None:
    with pytest.raises(InvalidRequest, match="follower"):
        Options().changed(max_staleness=1)
    stale = Options().changed(consistency="follower", max_staleness=1)
    assert stale.changed(consistency="leader").read_mode(LEADER, TIMELINE) == ReadMode(
        pb.READ_LEVEL_LEADER, 0, 0, None, 0
    )
    assert stale.changed(max_staleness=0.0001).max_staleness_ms == 1  # never 0, which means no bound


@pytest.mark.parametrize(
    ("annotation", "words"), [(ConsistencyLevel, Consistency), (AcksLevel, Acks), (ReplicaCount, Quorum)]
)
def test_the_literal_types_have_exactly_the_valid_words(annotation: object, words: type[StrEnum]) -> None:
    known = {word for each in get_args(annotation) for word in get_args(each)}
    assert known == set(words) and str in get_args(annotation), "programs pass variables"


def test_every_method_declares_its_options_with_these_types() -> None:
    declared = {"consistency": ConsistencyLevel, "acks": AcksLevel, "read": ReplicaCount, "write": ReplicaCount}
    for method in (Client.__init__, Client.get, Client.put, Client.scan, Client.with_options, Client.batch, connect):
        for name, parameter in signature(method).parameters.items():
            assert name not in declared or parameter.annotation == declared[name] | None


def test_the_literal_types_of_create_keyspace_have_its_valid_values() -> None:
    parameters = signature(Client.create_keyspace).parameters
    for name, accepted in (("mode", MODES), ("conflicts", CONFLICTS), ("topology", TOPOLOGIES)):
        literal, other = get_args(parameters[name].annotation)
        assert set(get_args(literal)) == set(accepted) and other is str
