"""The Merkle tree of a leaderless replica counts its records, whenever they change, and skips unreadable ones."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, Term
from kvstore.data_model.log_entries import LogPosition
from kvstore.node.causal.merkle_tree import StateTree
from kvstore.node.causal.state import CausalState
from kvstore.partitioning.hashing import key_hash, record_digest
from kvstore.replication.merkle import Tree
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import value_prefix
from kvstore.storage.memory_engine import MemoryEngine
from tests.support.leaderless.exchange_cluster import leaf_of

DATA, BITS = 5, 10


def key(number: int) -> bytes:
    return b"key:%04d" % number


class Replica:
    """A state with a tree, and what it should count."""

    def __init__(self) -> None:
        self.engine = MemoryEngine()
        self.known: dict[bytes, bytes] = {}
        self.end = 0
        self.open()

    def open(self) -> None:
        self.state = CausalState(self.engine, DATA)
        self.tree = StateTree(self.state, BITS)

    def put(self, key: bytes, record: bytes) -> None:
        self.state.put(key, record)
        self.known[key] = record
        self.end += 1
        self.state.advance(LogPosition(Term(1), Index(self.end)))

    def flush(self) -> None:
        self.state.begin_flush()
        while self.state.is_flushing:
            batch = DiskBatch()
            self.state.flush_slice(batch, 10)
            self.engine.commit(batch)
            self.state.end_slice()

    def damage(self, key: bytes) -> None:
        batch = DiskBatch()
        batch.put(value_prefix(DATA) + key, b"rotten")
        self.engine.commit(batch)

    def count_all(self) -> None:
        while not self.tree.is_complete:
            assert self.tree.count(7) <= 7

    def is_right(self, *without: bytes) -> bool:
        wanted = Tree(BITS)
        for name, record in self.known.items():
            if name not in without:
                wanted.change(key_hash(name), 0, record_digest(key_hash(name), record))
        leaves = range(1 << BITS)
        return self.tree.is_complete and self.tree.tree.hashes(BITS, leaves) == wanted.hashes(BITS, leaves)


@pytest.fixture
def replica() -> Replica:
    """Thirty records, ten in memory and twenty in rows, not counted yet."""
    replica = Replica()
    for i in range(20):
        replica.put(key(i), b"row %d" % i)
    replica.flush()
    replica.open()
    for i in range(15, 25):
        replica.put(key(i), b"memory %d" % i)
    return replica


def test_records_in_rows_and_in_memory_are_counted_page_by_page(replica: Replica) -> None:
    assert not replica.tree.is_complete
    assert replica.tree.count(7) == 7
    assert not replica.tree.is_complete
    replica.count_all()
    assert replica.is_right()
    assert replica.tree.count(7) == 0


CHANGES = st.lists(st.tuples(st.integers(0, 30), st.binary(min_size=1, max_size=3)), max_size=15)


@given(first=CHANGES, counted=st.integers(0, 20), second=CHANGES, flushed=st.booleans(), third=CHANGES)
def test_changes_before_during_and_after_the_counting(
    first: list[tuple[int, bytes]], counted: int, second: list[tuple[int, bytes]], flushed: bool,
    third: list[tuple[int, bytes]],
) -> None:  # fmt: skip
    replica = Replica()
    for number, record in first:
        replica.put(key(number), record)
    if counted:
        replica.tree.count(counted)
    for number, record in second:
        replica.put(key(number), record)
    if flushed and replica.state.needs_flush:
        replica.flush()
    replica.count_all()
    assert replica.is_right()
    for number, record in third:
        replica.put(key(number), record)
    assert replica.is_right()


def test_replaying_changes_what_is_counted(replica: Replica) -> None:
    """The tree is there before the log is replayed, and nothing is counted until then."""
    replica.flush()
    replica.open()
    replica.put(key(3), b"from the log")
    replica.count_all()
    assert replica.is_right()


def test_a_damaged_row_counts_as_nothing_until_it_is_replaced(replica: Replica) -> None:
    replica.damage(key(3))
    replica.count_all()
    assert replica.is_right(key(3))
    with pytest.raises(Corruption):
        replica.state.record(key(3))
    replica.put(key(3), b"mended")
    assert replica.is_right()


def test_a_counted_row_that_is_damaged_later_causes_a_recount(replica: Replica) -> None:
    replica.count_all()
    replica.damage(key(3))
    replica.put(key(3), b"mended")
    assert not replica.tree.is_complete
    replica.count_all()
    assert replica.is_right()


def test_a_repaired_row_may_be_damaged_again(replica: Replica) -> None:
    replica.damage(key(3))
    replica.count_all()
    replica.put(key(3), b"mended")
    replica.flush()
    assert replica.is_right()
    replica.damage(key(3))
    replica.put(key(3), b"once more")
    replica.count_all()
    assert replica.is_right()


def test_damage_that_the_count_has_not_reached_causes_no_recount(replica: Replica) -> None:
    replica.tree.count(2)
    replica.damage(key(10))
    replica.put(key(10), b"mended")
    assert replica.tree.count(2) == 2
    replica.count_all()
    assert replica.is_right()


@pytest.mark.parametrize("limit", [1, 3, 100])
@pytest.mark.parametrize("damaged", [[], [0], [3, 4], [14]])
def test_pages_list_the_keys_of_leaves_around_damaged_rows(replica: Replica, limit: int, damaged: list[int]) -> None:
    for number in damaged:
        replica.damage(key(number))
    rng = Random(limit)
    leaves = {leaf_of(replica.tree.tree, key_hash(key(i))) for i in rng.sample(range(25), 12)}
    for wanted in (None, leaves):
        found, start, looked_at = list[tuple[bytes, int]](), b"", 0
        while True:
            page = replica.tree.page(wanted, start, limit)
            assert page.inspected <= limit + 1
            found, start, looked_at = found + page.entries, page.upto, looked_at + page.inspected
            if not start:
                break
        assert looked_at == 25
        assert found == [
            (name, record_digest(key_hash(name), record))
            for name, record in sorted(replica.known.items())
            if name not in map(key, damaged)
            and (wanted is None or leaf_of(replica.tree.tree, key_hash(name)) in leaves)
        ]


def test_a_damaged_row_of_which_memory_has_a_copy_counts_as_nothing_too(replica: Replica) -> None:
    sound = replica.state.record(key(3))
    replica.damage(key(3))
    replica.count_all()
    assert replica.state.record(key(3)) == sound
    replica.put(key(3), b"mended")
    assert replica.is_right()


def test_a_damaged_row_counts_as_nothing_when_many_change_at_once(replica: Replica) -> None:
    sound = replica.state.record(key(3))
    replica.damage(key(3))
    replica.count_all()
    hashed, root = key_hash(key(3)), replica.tree.tree.root
    repaired = record_digest(hashed, b"mended")
    replica.tree.on_changes([key(3)], [hashed], [record_digest(hashed, sound)], [repaired])
    assert replica.tree.tree.root == root ^ repaired


def test_a_flush_frees_the_records_of_each_slice_and_reads_find_their_rows(replica: Replica) -> None:
    replica.count_all()
    replica.put(key(0), b"memory 00")  # its old row is in the cache of reads
    state = replica.state
    state.begin_flush()
    size_bytes = state.flushing_bytes
    batch = DiskBatch()
    state.flush_slice(batch, 6)
    replica.engine.commit(batch)
    assert not state.end_slice()
    assert state.flushing_bytes == size_bytes * 5 // 11
    assert dict(state.page(b"", b"", 0, 1 << 20)[0]) == replica.known
    replica.put(key(0), b"again")
    assert replica.is_right()
