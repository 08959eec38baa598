"""The metadata of groups round-trips, damage is reported, and no storage id is used twice."""

from random import Random

import pytest

from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, ReplicaSetId, Term
from kvstore.data_model.log_entries import LOG_START, LogPosition
from kvstore.storage.checksummed import with_checksum
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import (
    REPLICA_METADATA,
    deletion_key,
    history_key,
    meta_key,
    outcome_key,
    replica_metadata_key,
    value_prefix,
)
from kvstore.storage.memory_engine import MemoryEngine
from kvstore.storage.replica_metadata import (
    ReplicaMetadata,
    delete_metadata,
    load_all_metadata,
    load_metadata,
    next_storage_id,
    put_metadata,
)
from kvstore.storage.voter_status import VoterStatus

LAST_INCLUDED = LogPosition(Term(3), Index(400))
PLAIN = ReplicaMetadata(1)
BUSY = ReplicaMetadata(2, LogPosition(Term(2), Index(17)), 1).with_staging(9, LAST_INCLUDED, b"vkey")


def engine_with(places: dict[int, ReplicaMetadata]) -> MemoryEngine:
    engine, batch = MemoryEngine(), DiskBatch()
    for group, metadata in places.items():
        put_metadata(batch, ReplicaSetId(group), metadata)
    engine.commit(batch)
    return engine


def test_metadata_is_loaded_as_it_was_put_and_in_order() -> None:
    engine = engine_with({300: BUSY, 0: PLAIN, (1 << 32) - 1: PLAIN})
    assert load_metadata(engine, ReplicaSetId(300)) == BUSY
    assert load_metadata(engine, ReplicaSetId(1)) is None
    assert list(load_all_metadata(engine)) == [(0, PLAIN), (300, BUSY), ((1 << 32) - 1, PLAIN)]


def test_a_group_that_left() -> None:
    engine, batch = engine_with({1: PLAIN, 2: BUSY}), DiskBatch()
    delete_metadata(batch, ReplicaSetId(1))
    engine.commit(batch)
    assert list(load_all_metadata(engine)) == [(2, BUSY)]


@pytest.mark.detects("snapshot-starts-the-log")
def test_the_steps_of_a_snapshot() -> None:
    metadata = BUSY.with_voter_status(VoterStatus.VOTER).with_log_start(LogPosition(Term(2), Index(20)))
    assert (metadata.voter_status, metadata.log_start.index, metadata.staging) == (0, 20, 9)
    installed = metadata.with_installed_snapshot(LAST_INCLUDED)
    assert installed == ReplicaMetadata(9, LAST_INCLUDED)
    assert metadata.with_staging(0) == ReplicaMetadata(2, LogPosition(Term(2), Index(20)))
    assert PLAIN.log_start == PLAIN.staging_last_included == LOG_START


def test_what_was_never_received_cannot_be_installed() -> None:
    with pytest.raises(AssertionError, match="never received"):
        PLAIN.with_installed_snapshot(LAST_INCLUDED)


@pytest.mark.parametrize("seed", range(10))
def test_damaged_metadata_is_named(seed: int) -> None:
    engine = engine_with({5: BUSY})
    engine.flip_bit(Random(seed), [REPLICA_METADATA])
    with pytest.raises(Corruption, match="group 5: its metadata"):
        load_metadata(engine, ReplicaSetId(5))
    with pytest.raises(Corruption, match="group 5: its metadata"):
        list(load_all_metadata(engine))


@pytest.mark.parametrize("body", [b"", b"\x90", b"\x93\x01\x02\x03", b"\xc1"])
def test_invalid_metadata(body: bytes) -> None:
    engine, batch = MemoryEngine(), DiskBatch()
    batch.put(replica_metadata_key(ReplicaSetId(5)), with_checksum(body))
    engine.commit(batch)
    with pytest.raises(Corruption, match="group 5: its metadata cannot be decoded"):
        load_metadata(engine, ReplicaSetId(5))


def test_storage_ids_begin_at_one() -> None:
    assert next_storage_id(MemoryEngine()) == 1


@pytest.mark.parametrize(
    "row",
    [
        meta_key(6),
        value_prefix(6) + b"key",
        history_key(6, 99),
        outcome_key(6, 1, 2),
        deletion_key(6),
    ],
)
def test_an_id_is_not_given_out_while_any_row_mentions_it(row: bytes) -> None:
    engine, batch = engine_with({1: PLAIN}), DiskBatch()
    batch.put(row, b"")
    engine.commit(batch)
    assert next_storage_id(engine) == 7


def test_an_id_is_not_given_out_while_a_group_points_at_it() -> None:
    assert next_storage_id(engine_with({1: ReplicaMetadata(4), 2: ReplicaMetadata(3)})) == 5
    assert next_storage_id(engine_with({1: ReplicaMetadata(4), 2: BUSY})) == 10
