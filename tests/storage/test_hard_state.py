"""A hard state is never lost, and a damaged one is never guessed."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.errors import Corruption
from kvstore.core.ids import NodeId, ReplicaSetId, Term
from kvstore.data_model.log_entries import INITIAL_HARD_STATE, HardState
from kvstore.storage.checksummed import with_checksum
from kvstore.storage.engine import DiskBatch
from kvstore.storage.entry_log import load_hard_state, put_hard_state
from kvstore.storage.keys import HARD_STATE, hard_state_key
from kvstore.storage.memory_engine import MemoryEngine

GROUP = ReplicaSetId(3)
HARD_STATES = st.builds(HardState, st.integers(0, (1 << 64) - 1), st.none() | st.text(max_size=64))


def engine_with(*hard_states: HardState) -> MemoryEngine:
    engine = MemoryEngine()
    for state in hard_states:
        batch = DiskBatch()
        put_hard_state(batch, GROUP, state)
        engine.commit(batch)
    return engine


def test_a_group_that_never_voted() -> None:
    assert load_hard_state(MemoryEngine(), GROUP) == INITIAL_HARD_STATE
    assert load_hard_state(engine_with(HardState(Term(1), NodeId("n1"))), ReplicaSetId(4)) == INITIAL_HARD_STATE


@given(HARD_STATES, HARD_STATES)
def test_the_last_hard_state_counts(first: HardState, second: HardState) -> None:
    assert load_hard_state(engine_with(first, second), GROUP) == second


@pytest.mark.parametrize("seed", range(20))
def test_a_damaged_hard_state_is_named_and_not_guessed(seed: int) -> None:
    engine = engine_with(HardState(Term(4), NodeId("n2")))
    engine.flip_bit(Random(seed), [HARD_STATE])
    with pytest.raises(Corruption, match="group 3: its hard state"):
        load_hard_state(engine, GROUP)


@pytest.mark.parametrize("body", [b"", b"12345678", bytes(8) + b"\x01\xff\xfe"])
def test_an_invalid_hard_state(body: bytes) -> None:
    engine, batch = MemoryEngine(), DiskBatch()
    batch.put(hard_state_key(GROUP), with_checksum(body))
    engine.commit(batch)
    with pytest.raises(Corruption, match="group 3: its hard state cannot be decoded"):
        load_hard_state(engine, GROUP)
